//! The shim's interface to the network of one pod.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use http::{Request, Response};
use naru_connections::real_address;
use naru_host_network::Namespace;
use naru_model::telemetry::PeerKind;
use naru_network::{Choice, DnsView, Frontend, Listen, Network, Protocol, ResolveError, Route, Traffic};
use naru_telemetry::PodRecorder;
use naru_wasi_shim::{ConnectionAccount, HttpBody, NetworkError, NetworkNamespace, PodNetwork, RequestEvent};
use parking_lot::Mutex;

use super::{
    local_containers::count,
    lookups::{self, Lookups},
    name_servers::NameServers,
    outgoing::Outgoing,
};

/// How long replies to a datagram are allowed, as in Linux' connection tracking.
const RESPONSE_WINDOW: Duration = Duration::from_mins(2);
/// The number of senders that a container's programs may reply to at a time, if its policies forbid other datagrams to
/// them.
const MAX_SENDERS: usize = 4096;
/// The number of a Service's endpoints that are tried to find one that the policies allow.
const MAX_TRIES: usize = 5;

#[derive(Clone)]
pub struct PodNet {
    pub network: Network,
    pub address: IpAddr,
    pub ipv6: Option<Ipv6Addr>,
    /// Whether CNI plugins set up the pod's network. If so, all its outgoing traffic must pass through that network.
    pub has_plugins: bool,
    pub dns: Arc<DnsView>,
    /// `None` if the pod uses the node's DNS.
    pub name_servers: Option<Arc<NameServers>>,
    pub lookups: Lookups,
    pub outgoing: Arc<Outgoing>,
    /// The network namespace shared with the pod's Linux containers, set once it may have any.
    pub namespace: Arc<OnceLock<Namespace>>,
    /// Counts the pod's incoming requests.
    pub traffic: Arc<Traffic>,
    /// The senders of datagrams, each with the time of its last one. Locked for a look-up, never over `.await`.
    pub senders: Arc<Mutex<HashMap<SocketAddr, Instant>>>,
    /// Counts the pod's calls.
    pub recorder: Arc<PodRecorder>,
}

impl PodNet {
    /// A copy of this network with additional host names, in the format of `/etc/hosts`.
    pub fn with_hosts(&self, text: &str) -> Self {
        Self { dns: Arc::new(DnsView { hosts: hosts(text), ..(*self.dns).clone() }), ..self.clone() }
    }

    /// Chooses the endpoint for an HTTP request to `address`, and returns it with the request counter of the Service at
    /// that address. `failed` lists endpoints that just refused the request. If the Service is scaled to zero, waits
    /// until it wakes.
    pub async fn route(
        &self,
        address: SocketAddr,
        failed: &[SocketAddr],
    ) -> Result<(Choice, Option<Arc<Traffic>>), NetworkError> {
        match self.network.route(self.address, Protocol::Tcp, address) {
            Route::To(endpoint) => {
                Ok((Choice { endpoint: self.check(Protocol::Tcp, endpoint)?, wake_up: None }, None))
            }
            Route::ToService(frontend) => {
                let choice = self.choose(Protocol::Tcp, &frontend, address, failed).await?;
                Ok((choice, Some(Arc::clone(frontend.traffic()))))
            }
            Route::Denied => Err(NetworkError::Denied(address)),
        }
    }

    /// Counts a request or connection: for its Service if it has one, else for `host:port`.
    pub fn record_call(&self, service: Option<&Traffic>, host: impl FnOnce() -> String, is_error: bool) {
        match service.and_then(Traffic::name) {
            Some(name) => self.recorder.record_call(PeerKind::Service, name, is_error),
            None => self.recorder.record_call(PeerKind::Host, &host(), is_error),
        }
    }

    /// Rejects traffic that NetworkPolicies forbid. The guest gets an error at once, instead of timing out as on a
    /// dropped packet.
    fn check(&self, protocol: Protocol, endpoint: SocketAddr) -> Result<SocketAddr, NetworkError> {
        let is_allowed = self.network.may_connect(self.address, protocol, endpoint)
            || protocol == Protocol::Udp && self.is_response(endpoint);
        if is_allowed { Ok(endpoint) } else { Err(NetworkError::Denied(endpoint)) }
    }

    fn is_response(&self, to: SocketAddr) -> bool {
        let senders = self.senders.lock();
        senders.get(&to).is_some_and(|sent| sent.elapsed() < RESPONSE_WINDOW)
    }

    /// An endpoint that NetworkPolicies allow.
    async fn choose(
        &self,
        protocol: Protocol,
        frontend: &Frontend,
        address: SocketAddr,
        failed: &[SocketAddr],
    ) -> Result<Choice, NetworkError> {
        let (mut failed, mut last_error) = (failed.to_vec(), None);
        for _ in 0..MAX_TRIES {
            let Some(choice) = self.network.choose(frontend, self.address, &failed).await else { break };
            match self.check(protocol, choice.endpoint) {
                Ok(_) => return Ok(choice),
                Err(error) => last_error = Some(error),
            }
            failed.push(choice.endpoint);
        }
        Err(last_error.unwrap_or_else(|| NetworkError::Refused(format!("{address} has no ready endpoint"))))
    }
}

#[async_trait::async_trait]
impl PodNetwork for PodNet {
    fn address(&self) -> IpAddr {
        self.address
    }

    fn ipv6(&self) -> Option<Ipv6Addr> {
        self.ipv6
    }

    fn namespace(&self) -> Option<&dyn NetworkNamespace> {
        self.namespace.get().map(|_| self as &dyn NetworkNamespace)
    }

    fn is_reserved(&self, protocol: naru_wasi_shim::Protocol, port: u16) -> bool {
        // With `hostNetwork`, a pod is a program of the host itself.
        self.namespace.get().is_none()
            && self.network.node_address() != Some(self.address)
            && self.network.is_reserved(of_network(protocol), port)
    }

    async fn resolve(&self, name: &str) -> Result<Vec<IpAddr>, NetworkError> {
        if let Some(servers) = &self.name_servers {
            // Boxed, so that the look-ups of all other pods stay small.
            return Box::pin(servers.resolve(self, name)).await;
        }
        let is_cluster_name =
            || self.dns.own_addresses(name).is_some() || self.network.is_cluster_name(&self.dns, name);
        let permit = self.lookups.permit(is_cluster_name).await?;
        let (network, dns, name) = (self.network.clone(), Arc::clone(&self.dns), name.to_owned());
        let found = lookups::finish(permit, async move { network.resolve(&dns, &name).await }).await?;
        found.map_err(|error| match error {
            ResolveError::NoSuchName(name) => NetworkError::NoSuchName(name),
            ResolveError::Failed { .. } => NetworkError::Other(error.to_string()),
        })
    }

    async fn connect(
        &self,
        protocol: naru_wasi_shim::Protocol,
        address: SocketAddr,
    ) -> Result<SocketAddr, NetworkError> {
        let protocol = of_network(protocol);
        let route = self.network.route(self.address, protocol, address);
        let (endpoint, service) = match &route {
            Route::To(endpoint) => (self.check(protocol, *endpoint), None),
            // The proxy counts the connection, too.
            Route::ToService(frontend) if self.network.must_count(frontend, Listen { address, protocol }) => {
                return Ok(if protocol == Protocol::Tcp { real_address(address) } else { address });
            }
            Route::ToService(frontend) => {
                let choice = self.choose(protocol, frontend, address, &[]).await;
                (choice.map(|choice| choice.endpoint), Some(&**frontend.traffic()))
            }
            Route::Denied => (Err(NetworkError::Denied(address)), None),
        };
        if protocol != Protocol::Tcp {
            return endpoint;
        }
        self.record_call(service, || address.to_string(), endpoint.is_err());
        endpoint.map(real_address)
    }

    async fn send(&self, request: Request<HttpBody>) -> Result<Response<HttpBody>, NetworkError> {
        self.outgoing.send(self, request).await
    }

    fn charge_connections_to(&self, account: ConnectionAccount) {
        self.outgoing.charge_connections_to(account);
    }

    fn record_sender(&self, sender: SocketAddr) {
        if !self.network.has_policies() {
            return;
        }
        let mut senders = self.senders.lock();
        if senders.len() >= MAX_SENDERS && !senders.contains_key(&sender) {
            senders.retain(|_, sent| sent.elapsed() < RESPONSE_WINDOW);
        }
        if senders.len() < MAX_SENDERS || senders.contains_key(&sender) {
            senders.insert(sender, Instant::now());
        }
    }

    fn observe(&self, event: RequestEvent) {
        count(&self.traffic, event);
    }

    fn observe_direct(&self, event: RequestEvent) {
        match event {
            RequestEvent::Began => self.traffic.begin_direct(),
            RequestEvent::Responded { .. } => count(&self.traffic, event),
            RequestEvent::Ended => self.traffic.end_direct(),
        }
    }
}

impl NetworkNamespace for PodNet {
    fn within(&self, create: &mut dyn FnMut()) -> io::Result<()> {
        match self.namespace.get() {
            Some(namespace) => namespace.within(create),
            None => {
                create();
                Ok(())
            }
        }
    }
}

fn of_network(protocol: naru_wasi_shim::Protocol) -> Protocol {
    match protocol {
        naru_wasi_shim::Protocol::Tcp => Protocol::Tcp,
        naru_wasi_shim::Protocol::Udp => Protocol::Udp,
    }
}

/// Parses a hosts file. Each line has an address and its names; `#` starts a comment.
fn hosts(text: &str) -> Vec<(String, IpAddr)> {
    let mut hosts = Vec::new();
    for line in text.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let Some(Ok(address)) = words.next().map(str::parse) else { continue };
        hosts.extend(words.map(|name| (name.to_ascii_lowercase(), address)));
    }
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hosts_file_has_several_names_a_line() {
        let text = "# ours\n10.0.0.1\tPrinter printer.office # on the left\n\nnonsense x\n::1 six\n";
        let expected = [("printer", "10.0.0.1"), ("printer.office", "10.0.0.1"), ("six", "::1")]
            .map(|(name, address)| (name.to_owned(), address.parse().unwrap()));
        assert_eq!(hosts(text), expected);
    }
}
