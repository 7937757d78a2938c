//! Reports whether this node's gateways follow a route, without sending a request to its backends.

use std::time::Duration;

use http::Request;
use naru_network::Protocol;
use naru_routing::{
    Filter, INGRESS_PORTS, INGRESS_SERVICE, Login, LoginTarget, Match, Part, PathMatch, Route,
    default_gateway, is_wildcard, part_name,
    route_check::{ClosedPort, RouteQuery, RouteState},
};
use tokio::time::Instant;

use super::{
    Gateways,
    paths::MatchBudget,
    router::{Listener, ReadyPart, Router},
};

/// The time for which a check waits for the route. The API server gives up on the node after twice as long.
const WAIT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Gateways {
    /// Waits until requests go where the HTTPRoute says, and its backends take them. Gives up after half a second.
    pub async fn check_route(&self, query: &RouteQuery) -> RouteState {
        let deadline = Instant::now() + WAIT;
        loop {
            match self.check_now(query) {
                Ok(()) => return self.followed(),
                Err(state) if Instant::now() >= deadline => return state,
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn followed(&self) -> RouteState {
        let closed = self.shared.network.closed_ports(INGRESS_SERVICE).into_iter();
        let closed: Vec<_> = closed.map(|(port, node_port)| ClosedPort { port, node_port }).collect();
        if closed.is_empty() { RouteState::Followed } else { RouteState::FollowedExcept(closed) }
    }

    pub(super) fn check_now(&self, query: &RouteQuery) -> Result<(), RouteState> {
        // The entry is read first. The router is then at least as new.
        let ready = self.part(&part_name("HTTPRoute", &query.route));
        if query.version.is_empty() {
            return ready.map_or(Ok(()), |_| Err(RouteState::Refused("it still has the route".to_owned())));
        }
        let router = self.shared.router.load_full();
        let route = match ready.as_ref().map(ReadyPart::part) {
            Some(Part::Route(route)) if route.version == query.version => route,
            _ => return Err(RouteState::Pending("it does not have the current route".to_owned())),
        };
        for attachment in &route.attachments {
            for listener in self.open_listeners(&router, &attachment.listener)? {
                check_hosts(route, &attachment.hostnames, listener)?;
            }
        }
        let logins = route.rules.iter().flat_map(|rule| &rule.filters).filter_map(Filter::login);
        for login in logins {
            if let Login::Service(login) = login
                && let LoginTarget::Service(service) = &login.target
            {
                self.check_service((&service.key.namespace, &service.key.name), service.port)?;
            }
        }
        if route.rules.iter().any(|rule| rule.is_closed) {
            return Err(RouteState::Pending("a rule is closed: see the route's status".to_owned()));
        }
        let backends = route.rules.iter().flat_map(|rule| &rule.backends);
        backends.filter(|backend| backend.weight > 0).try_for_each(|backend| match &backend.service {
            Some(service) => self.check_service((&service.key.namespace, &service.key.name), service.port),
            None => Err(RouteState::Pending("a backend is missing or invalid".to_owned())),
        })
    }

    /// The listener with this name, and those that share its routes, once they get connections.
    fn open_listeners<'a>(&self, router: &'a Router, name: &str) -> Result<Vec<&'a Listener>, RouteState> {
        let closed = || RouteState::Pending("its gateway has not opened all ports".to_owned());
        let own: &Listener = router.listeners.get(name).ok_or_else(closed)?;
        if name == default_gateway::LISTENER_PART {
            self.check_service((default_gateway::NAMESPACE, default_gateway::SERVICE), own.port)?;
        }
        if !own.has_default_routes() {
            return Ok(vec![own]);
        }
        INGRESS_PORTS.into_iter().try_for_each(|port| self.check_service(INGRESS_SERVICE, port))?;
        let all: Vec<&Listener> = router
            .listeners
            .values()
            .map(|listener| &**listener)
            .filter(|listener| listener.has_default_routes())
            .collect();
        if all.len() > INGRESS_PORTS.len() { Ok(all) } else { Err(closed()) }
    }

    fn check_service(&self, (namespace, name): (&str, &str), port: u16) -> Result<(), RouteState> {
        match self.shared.network.service_port(namespace, name, port, Protocol::Tcp) {
            Some(frontend) if frontend.accepts() => Ok(()),
            _ => Err(RouteState::Pending(format!("the Service {namespace}/{name} has no ready endpoint"))),
        }
    }
}

/// Fails if a route for all paths does not get the requests for `/`. Other routes are meant to share their hosts.
fn check_hosts(route: &Route, hosts: &[String], listener: &Listener) -> Result<(), RouteState> {
    let all_paths = Match {
        path: PathMatch::Prefix("/".to_owned()),
        method: None,
        headers: Vec::new(),
        query: Vec::new(),
    };
    if !route.rules.iter().any(|rule| rule.matches.contains(&all_paths)) {
        return Ok(());
    }
    for host in hosts.iter().filter(|host| !host.is_empty() && !is_wildcard(host)) {
        let found = listener.find(host, "/", &Request::new(()), &MatchBudget::default());
        if found.is_none_or(|(rule, _)| rule.route != route.name) {
            let message =
                format!("another route gets the requests for {host} (choose another host with --host)");
            return Err(RouteState::Refused(message));
        }
    }
    Ok(())
}
