//! The cluster's gateways, as clients of the API see them.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, bail};
use http::Request;
use naru_routing::{
    GATEWAY_GROUP, ObjectKey,
    route_check::{self, ClosedPort, RouteReport, RouteState},
};
use naru_terminal::output;
use tokio::time::Instant;

use crate::retry::{ATTEMPT_TIMEOUT, BACKOFF, retry};

/// The time that gateways get to follow a route. A node that is cut off stops counting within it.
const CONFIRM_TIMEOUT: Duration = Duration::from_mins(1);
/// The time for which a refusal must last. It may come from a node or a status that lags behind another object.
const REFUSAL_TIME: Duration = Duration::from_secs(1);
/// The time for which nodes that do not respond are queried again, once all others follow the route. They may only be busy.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The places where a confirmed route may not be in effect.
#[derive(Default)]
pub struct RouteExceptions {
    /// The ports that some node lacks.
    pub closed_ports: Vec<ClosedPort>,
    pub unreachable_nodes: Vec<String>,
}

/// Waits until the gateways of all responsive nodes send requests where the HTTPRoute says, and its backends take them.
///
/// It needs only the API and the role `view`, and no request reaches a backend.
///
/// # Errors
/// The route does not exist or is not accepted, or another route gets the requests for one of its hosts. Also if the
/// gateways do not confirm it in time.
pub async fn confirm_route(
    client: &kube::Client,
    namespace: &str,
    route: &str,
) -> anyhow::Result<RouteExceptions> {
    let (key, deadline) = (ObjectKey::new(namespace, route), Instant::now() + CONFIRM_TIMEOUT);
    let (mut refused_at, mut followed_at) = (None, None);
    loop {
        let (state, unreachable_nodes) = match route_report(client, &key).await {
            Ok(report) => (Ok(report.state), report.unreachable_nodes),
            Err(error) => (Err(error), Vec::new()),
        };
        let (reason, is_final) = match state {
            Ok(state @ (RouteState::Followed | RouteState::FollowedExcept(_))) => {
                if unreachable_nodes.is_empty()
                    || followed_at.get_or_insert_with(Instant::now).elapsed() >= UNREACHABLE_AFTER
                {
                    return Ok(RouteExceptions { closed_ports: closed_ports(state), unreachable_nodes });
                }
                refused_at = None;
                tokio::time::sleep(BACKOFF.max).await;
                continue;
            }
            Ok(RouteState::Refused(message)) => {
                if refused_at.get_or_insert_with(Instant::now).elapsed() >= REFUSAL_TIME {
                    bail!("{}", output::printable(&message, &[]));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            Ok(RouteState::Pending(reason)) => (reason, false),
            Err(kube::Error::Api(status)) => (status.message.clone(), status.code == 403),
            Err(error) => (error.to_string(), false),
        };
        if is_final || Instant::now() >= deadline {
            let reason = output::printable(&reason, &[]);
            bail!(
                "the change is stored, but not all gateways have confirmed the route {route}, so requests may fail: {reason}"
            );
        }
        refused_at = None;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The nodes whose gateways may have an earlier state of the route, which may be a deleted one.
pub async fn unconfirmed_nodes(
    client: &kube::Client,
    namespace: &str,
    route: &str,
) -> anyhow::Result<BTreeSet<String>> {
    let key = ObjectKey::new(namespace, route);
    let report = retry(|| route_report(client, &key)).await;
    let report = report.context("the change is stored, but the gateways have not confirmed it")?;
    Ok(report.unreachable_nodes.into_iter().collect())
}

/// The ports that some node lacks. They are the same for all routes, but known only for one that the gateways follow.
pub async fn find_closed_ports(client: &kube::Client, namespace: &str, route: &str) -> Vec<ClosedPort> {
    let key = ObjectKey::new(namespace, route);
    match tokio::time::timeout(ATTEMPT_TIMEOUT, route_report(client, &key)).await {
        Ok(Ok(report)) => closed_ports(report.state),
        _ => Vec::new(),
    }
}

/// The port of an application's URL, unless it names one.
pub fn implied_port(url: &str) -> Option<u16> {
    let (scheme, host) = url.split_once("://")?;
    (!host.contains(':')).then_some(if scheme == "https" { 443 } else { 80 })
}

/// Adds a node port to each URL whose port is among the `closed` ones, with one warning on stderr for each port.
pub fn avoid_closed_ports(urls: &mut [&mut String], closed: &[ClosedPort]) {
    for ClosedPort { port, node_port } in closed {
        for (index, url) in urls.iter_mut().filter(|url| implied_port(url) == Some(*port)).enumerate() {
            if index == 0 {
                eprintln!(
                    "naru: warning: another program has port {port} of a host, or --no-host-ingress leaves it alone: {} works \
                     there only through a proxy to port {node_port}",
                    output::printable(url, &[])
                );
            }
            let path = url.match_indices('/').nth(2).map_or(url.len(), |(slash, _)| slash);
            url.insert_str(path, &format!(":{node_port}"));
        }
    }
}

fn closed_ports(state: RouteState) -> Vec<ClosedPort> {
    if let RouteState::FollowedExcept(ports) = state { ports } else { Vec::new() }
}

async fn route_report(client: &kube::Client, route: &ObjectKey) -> kube::Result<RouteReport> {
    let get = |path: String| Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError);
    // A consistent read brings the member up to date, whose copy of the route the check uses.
    let path = format!("/apis/{GATEWAY_GROUP}/v1/namespaces/{}/httproutes/{}", route.namespace, route.name);
    match client.request_text(get(path)?).await {
        Err(kube::Error::Api(status)) if status.code == 404 => (),
        read => _ = read?,
    }
    client.request(get(route_check::path(route))?).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_url_with_a_closed_port_gets_the_node_port() {
        let check = |url: &str, port| {
            let mut url = url.to_owned();
            avoid_closed_ports(&mut [&mut url], &[ClosedPort { port, node_port: 30001 }]);
            url
        };
        assert_eq!(check("http://shop.org", 80), "http://shop.org:30001");
        assert_eq!(check("https://shop.org", 443), "https://shop.org:30001");
        assert_eq!(check("https://shop.org/api", 443), "https://shop.org:30001/api");
        assert_eq!(check("https://shop.org", 80), "https://shop.org");
        assert_eq!(check("http://shop.org:8800", 80), "http://shop.org:8800");
    }
}
