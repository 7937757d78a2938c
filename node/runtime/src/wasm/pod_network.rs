//! The network of a pod, as one of its containers sees it: routes, NetworkPolicies and counters.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Acquire},
    },
    time::{Duration, Instant},
};

use naru_connections::real_address;
use naru_host_network::Namespace;
use naru_model::telemetry::PeerKind;
use naru_network::{Choice, DnsView, EndpointWatch, Frontend, Listen, Network, Protocol, Route, Traffic};
use naru_telemetry::PodRecorder;
use naru_wasi_shim::NetworkError;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::lookups::Lookups;
use crate::{
    localhost_tunnel::{LocalhostTunnel, TunnelPort},
    sandbox::Sandbox,
};

/// How long replies to a datagram are allowed, as in Linux' connection tracking.
const RESPONSE_WINDOW: Duration = Duration::from_mins(2);
/// The number of senders that a container's programs may reply to at a time, if its policies forbid other datagrams to
/// them.
const MAX_SENDERS: usize = 4096;
/// The number of a Service's endpoints that are tried to find one that the policies allow.
const MAX_TRIES: usize = 5;
/// The number of a container's look-ups that its pod's own name servers get at a time. Each has two sockets.
const MAX_SERVER_LOOKUPS: usize = 16;

pub struct PodNet {
    pub network: Network,
    pub address: IpAddr,
    pub ipv6: Option<Ipv6Addr>,
    /// See [`Sandbox::has_shortcuts`].
    has_shortcuts: Arc<AtomicBool>,
    pub dns: Arc<DnsView>,
    pub has_host_network: bool,
    pub lookups: Lookups,
    /// Bounds the look-ups that go to the pod's own name servers.
    pub server_lookups: Semaphore,
    /// The network namespace shared with the pod's Linux containers, set once it may have any.
    pub namespace: Arc<OnceLock<Namespace>>,
    /// Counts the pod's incoming requests.
    pub traffic: Arc<Traffic>,
    /// The senders of datagrams, each with the time of its last one. Locked for a look-up, never over `.await`.
    senders: Mutex<HashMap<SocketAddr, Instant>>,
    /// Counts the pod's calls.
    pub recorder: Arc<PodRecorder>,
    pub tunnel: Option<Arc<LocalhostTunnel>>,
}

/// The endpoint for an HTTP request.
pub struct RoutedRequest {
    pub choice: Choice,
    /// The request counter of the Service that the request is for.
    pub service: Option<Arc<Traffic>>,
    /// Set if this process has chosen the endpoint among those of a Service.
    pub watch: Option<EndpointWatch>,
    /// Whether requests to the same address are divided between two Services.
    pub has_canary: bool,
}

/// The use that an endpoint is chosen for.
#[derive(Clone, Copy)]
enum Purpose {
    Request,
    /// The guest connects itself, so no other endpoint can be tried later.
    Socket(Protocol),
}

impl PodNet {
    pub fn new(network: Network, sandbox: &Sandbox) -> Self {
        Self {
            traffic: network.traffic(sandbox.address),
            network,
            address: sandbox.address,
            ipv6: sandbox.ipv6,
            has_shortcuts: Arc::clone(&sandbox.has_shortcuts),
            dns: Arc::clone(&sandbox.dns),
            has_host_network: sandbox.own_address.is_none(),
            lookups: Lookups::new(&sandbox.metadata().namespace),
            server_lookups: Semaphore::new(MAX_SERVER_LOOKUPS),
            namespace: Arc::clone(&sandbox.namespace),
            senders: Mutex::default(),
            recorder: Arc::clone(&sandbox.recorder),
            tunnel: sandbox.tunnel.clone(),
        }
    }

    /// This port of the localhost behind the pod's tunnel, if it has one.
    pub fn tunnel_port(&self, port: u16) -> Option<TunnelPort> {
        let tunnel = self.tunnel.clone()?;
        Some(TunnelPort { tunnel, port, pod: self.address, namespace: self.namespace.get().cloned() })
    }

    /// Without shortcuts, all traffic passes the pod's network namespace. It is addressed to Services, not to their
    /// endpoints, because a service mesh routes by that.
    pub fn has_shortcuts(&self) -> bool {
        self.has_shortcuts.load(Acquire)
    }

    /// Adds host names, in the format of `/etc/hosts`.
    pub fn with_hosts(self, text: &str) -> Self {
        Self { dns: Arc::new(DnsView { hosts: hosts(text), ..(*self.dns).clone() }), ..self }
    }

    /// Chooses the endpoint for an HTTP request to `address`. `failed` lists endpoints on which the request has failed. If the
    /// Service is scaled to zero, waits until it wakes.
    pub async fn route(
        &self,
        address: SocketAddr,
        failed: &[SocketAddr],
    ) -> Result<RoutedRequest, NetworkError> {
        match self.network.route(self.address, Protocol::Tcp, address) {
            Route::To(endpoint) => {
                let choice = Choice { endpoint: self.check(Protocol::Tcp, endpoint)?, wake_up: None };
                Ok(RoutedRequest { choice, service: None, watch: None, has_canary: false })
            }
            Route::ToService(frontend) => {
                // A request that the canary cannot take, or that is sent again, goes to the stable version.
                if failed.is_empty()
                    && let Some((address, canary)) = self.network.choose_canary(&frontend, address)
                    && let Ok(routed) = self.route_to_service(&canary, address, failed).await
                {
                    return Ok(RoutedRequest { has_canary: true, ..routed });
                }
                self.route_to_service(&frontend, address, failed).await
            }
            Route::Denied => Err(NetworkError::Denied(address)),
        }
    }

    async fn route_to_service(
        &self,
        frontend: &Arc<Frontend>,
        address: SocketAddr,
        failed: &[SocketAddr],
    ) -> Result<RoutedRequest, NetworkError> {
        let (choice, watch) = if self.has_shortcuts() {
            let choice = self.choose(Purpose::Request, frontend, address, failed).await?;
            (choice, Some(self.network.watch(frontend, choice.endpoint)))
        } else {
            let endpoint = SocketAddr::new(address.ip().to_canonical(), address.port());
            (Choice { endpoint, wake_up: None }, None)
        };
        let service = Some(Arc::clone(frontend.traffic()));
        Ok(RoutedRequest { choice, service, watch, has_canary: frontend.has_canary() })
    }

    /// The counters for a request to a Service, which [`Self::route`] has sent to `endpoint`.
    pub fn counters(&self, service: Arc<Traffic>, endpoint: SocketAddr) -> Arc<[Arc<Traffic>]> {
        if self.has_shortcuts() {
            return self.network.counters(&service, endpoint);
        }
        let listen = Listen { address: endpoint, protocol: Protocol::Tcp };
        let is_counted_by_proxy =
            self.network.frontend(listen).is_some_and(|frontend| self.network.must_count(&frontend, listen));
        (!is_counted_by_proxy).then_some(service).into_iter().collect()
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
        purpose: Purpose,
        frontend: &Arc<Frontend>,
        address: SocketAddr,
        failed: &[SocketAddr],
    ) -> Result<Choice, NetworkError> {
        let protocol = match purpose {
            Purpose::Request => Protocol::Tcp,
            Purpose::Socket(protocol) => protocol,
        };
        let (mut failed, mut last_error) = (failed.to_vec(), None);
        for _ in 0..MAX_TRIES {
            let choice = match purpose {
                // Boxed, so that requests stay small.
                Purpose::Socket(Protocol::Tcp) => {
                    Box::pin(self.network.choose_checked(frontend, self.address, &failed)).await
                }
                _ => self.network.choose(frontend, self.address, &failed).await,
            };
            let Some(choice) = choice else { break };
            match self.check(protocol, choice.endpoint) {
                Ok(_) => return Ok(choice),
                Err(error) => last_error = Some(error),
            }
            failed.push(choice.endpoint);
        }
        Err(last_error.unwrap_or_else(|| NetworkError::Refused(format!("{address} has no ready endpoint"))))
    }

    /// Whether the pod may not listen on this port, because the host needs it.
    pub fn is_reserved(&self, protocol: naru_wasi_shim::Protocol, port: u16) -> bool {
        // With `hostNetwork`, a pod is a program of the host itself.
        self.namespace.get().is_none()
            && self.network.node_address() != Some(self.address)
            && self.network.is_reserved(network_protocol(protocol), port)
    }

    /// The address that a guest's socket for `address` connects to, if it may.
    pub async fn connect(
        &self,
        protocol: naru_wasi_shim::Protocol,
        address: SocketAddr,
    ) -> Result<SocketAddr, NetworkError> {
        let protocol = network_protocol(protocol);
        let route = self.network.route(self.address, protocol, address);
        if let Route::ToService(frontend) = &route
            && let Some((address, canary)) = self.network.choose_canary(frontend, address)
            && let Ok(endpoint) = self.connect_by(Route::ToService(canary), protocol, address).await
        {
            return Ok(endpoint);
        }
        self.connect_by(route, protocol, address).await
    }

    async fn connect_by(
        &self,
        route: Route,
        protocol: Protocol,
        address: SocketAddr,
    ) -> Result<SocketAddr, NetworkError> {
        let (endpoint, service) = match &route {
            Route::To(endpoint) => (self.check(protocol, *endpoint), None),
            // The proxy counts the connection, too.
            Route::ToService(frontend)
                if self.network.must_count(frontend, Listen { address, protocol })
                    && self.can_proxy_check(address) =>
            {
                return Ok(if protocol == Protocol::Tcp { real_address(address) } else { address });
            }
            Route::ToService(frontend) if !self.has_shortcuts() => (Ok(address), Some(&**frontend.traffic())),
            Route::ToService(frontend) => {
                let choice = self.choose(Purpose::Socket(protocol), frontend, address, &[]).await;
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

    /// Whether the Service proxy at `address` can apply the pod's policies to a guest's socket. It takes one that cannot have the
    /// pod's address for the node's.
    fn can_proxy_check(&self, address: SocketAddr) -> bool {
        let keeps_address = self.address.is_ipv4() == address.is_ipv4()
            && self.address.is_loopback() == address.ip().is_loopback();
        keeps_address || self.namespace.get().is_some() || !self.network.has_policies()
    }

    /// Lets the guest reply to the sender of a datagram.
    pub fn record_sender(&self, sender: SocketAddr) {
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
}

fn network_protocol(protocol: naru_wasi_shim::Protocol) -> Protocol {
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
