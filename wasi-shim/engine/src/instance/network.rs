//! The network that a guest has access to, and the other services of its pod. The runtime implements them.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::FutureExt as _;
use http::{Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use naru_data_client::AccessError;
use naru_records::RecordSink;
use naru_wasm_settings::KeyValueAccess;

use super::network_error::NetworkError;

/// A streamed body. Its errors are shown in the guest's log.
pub type HttpBody = UnsyncBoxBody<Bytes, NetworkError>;

/// An extension of an outgoing request: the end of the guest's `connect-timeout`. It covers every step until the request has
/// a connection, or has been passed to a container of this node.
#[derive(Debug, Clone, Copy)]
pub struct ConnectDeadline(tokio::time::Instant);

impl ConnectDeadline {
    pub fn after(timeout: Duration) -> Self {
        Self(tokio::time::Instant::now() + timeout)
    }

    pub fn remaining(self) -> Duration {
        self.0.saturating_duration_since(tokio::time::Instant::now())
    }

    /// Runs one step of a request.
    ///
    /// # Errors
    /// [`NetworkError::TimedOut`] at the deadline, unless the request `is_connected` by then.
    pub async fn limit<F: Future>(
        deadline: Option<Self>,
        is_connected: impl FnOnce() -> bool,
        mut step: Pin<&mut F>,
    ) -> Result<F::Output, NetworkError> {
        if let Some(Self(deadline)) = deadline {
            // Boxed, so that all other requests stay small.
            if let Ok(output) = Box::pin(tokio::time::timeout_at(deadline, step.as_mut())).await {
                return Ok(output);
            }
            if !is_connected() {
                return Err(NetworkError::TimedOut(
                    "no connection within the request's connect timeout".into(),
                ));
            }
        }
        Ok(step.await)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Protocol {
    Tcp,
    Udp,
}

/// A lifecycle event of a request to a wasi:http container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestEvent {
    Began,
    /// The response begins.
    Responded {
        after: Duration,
        status: u16,
    },
    /// The guest and the response body have finished. Sent once after each `Began`.
    Ended,
}

/// Called for each request of one client of a container.
pub type RequestObserver = Arc<dyn Fn(RequestEvent) + Send + Sync>;

/// The network of a pod, as its guests see it.
#[async_trait::async_trait]
pub trait PodNetwork: Send + Sync + 'static {
    /// The pod's address. Listeners and outgoing connections use it, even if the guest requests `0.0.0.0` or
    /// `localhost`.
    fn address(&self) -> IpAddr;
    /// The pod's IPv6 address, on which wasi:http containers also listen. Guest sockets are IPv4 only.
    fn ipv6(&self) -> Option<Ipv6Addr> {
        None
    }
    /// The pod's own network namespace, which it shares with Linux containers. There, `0.0.0.0` and `localhost` behave
    /// as on any host. `None` if the pod only has an address.
    fn namespace(&self) -> Option<&dyn NetworkNamespace> {
        None
    }
    /// Whether guests may not listen on this port, because a program of the host needs it.
    fn is_reserved(&self, _protocol: Protocol, _port: u16) -> bool {
        false
    }
    /// Resolves a name with the pod's search domains.
    async fn resolve(&self, name: &str) -> Result<Vec<IpAddr>, NetworkError>;
    /// Checks whether a guest may connect or send datagrams to `address`. Returns the address to use instead, since a
    /// Service's address is replaced by that of an endpoint.
    async fn connect(&self, protocol: Protocol, address: SocketAddr) -> Result<SocketAddr, NetworkError>;
    /// The address to use for one TCP connection to this port of localhost, if a tunnel leads it out of the pod.
    async fn tunnel(&self, _port: u16) -> Option<SocketAddr> {
        None
    }
    /// Sends an HTTP request: by a function call to wasm containers on this node, otherwise over TCP.
    async fn send(&self, request: Request<HttpBody>) -> Result<Response<HttpBody>, NetworkError>;
    /// Called for each sender of datagrams that a guest receives. The guest may reply to it, even if
    /// [`PodNetwork::connect`] would otherwise reject the address.
    fn record_sender(&self, _sender: SocketAddr) {}
    /// Called for the requests that keep the pod awake: those through a Service or gateway, and subscriptions.
    fn observe(&self, _event: RequestEvent) {}
    /// Called for the pod's other requests, except for probes.
    fn observe_direct(&self, _event: RequestEvent) {}
}

/// The services that a container gets from its node, apart from network and log.
#[async_trait::async_trait]
pub trait PodHost: Send + Sync + 'static {
    /// Reports a warning event of the pod, without blocking. Repeated and frequent ones are dropped. `reason` is in
    /// `UpperCamelCase`.
    fn warn(&self, reason: &'static str, message: String);
    /// The pod's current credentials for the cluster's key-value store.
    async fn key_value_access(&self) -> Result<KeyValueAccess, AccessError>;
    /// The receiver of the container's records. With `None`, nothing is recorded.
    fn records(&self) -> Option<&Arc<dyn RecordSink>> {
        None
    }
}

/// A network namespace of Linux.
pub trait NetworkNamespace: Send + Sync {
    /// Calls `create` on this thread, inside the namespace. The sockets that it creates belong to the namespace.
    ///
    /// # Errors
    /// The namespace cannot be entered.
    fn within(&self, create: &mut dyn FnMut()) -> io::Result<()>;
}

/// Calls `create`, which creates a socket, in the pod's namespace if it has one.
///
/// # Errors
/// The namespace cannot be entered.
pub fn create_socket<T>(network: &dyn PodNetwork, create: impl FnOnce() -> T) -> io::Result<T> {
    let Some(namespace) = network.namespace() else { return Ok(create()) };
    let (mut create, mut created) = (Some(create), None);
    namespace.within(&mut || created = create.take().map(|create| create()))?;
    created.ok_or_else(|| io::Error::other("the pod's network namespace was not entered"))
}

/// As [`create_socket`], for functions that create the socket when they are polled first and may wait after that.
///
/// # Errors
/// The namespace cannot be entered.
pub async fn create_socket_and_wait<T>(
    network: &dyn PodNetwork,
    creation: impl Future<Output = T>,
) -> io::Result<T> {
    let mut creation = pin!(creation);
    match create_socket(network, || creation.as_mut().now_or_never())? {
        Some(created) => Ok(created),
        None => Ok(creation.await),
    }
}

/// The address to bind an unbound socket to before it connects to `remote`. It is the pod's address, so that the
/// other side sees which pod it is. `None` if the kernel would refuse that: a loopback address cannot connect to
/// other hosts.
pub fn source_address(network: &dyn PodNetwork, remote: SocketAddr) -> Option<SocketAddr> {
    let pod = network.address();
    if pod.is_ipv4() != remote.is_ipv4() {
        return None;
    }
    if network.namespace().is_some() {
        let any = if pod.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        return Some(SocketAddr::new(any, 0)); // The kernel chooses.
    }
    (!pod.is_loopback() || remote.ip().is_loopback()).then(|| SocketAddr::new(pod, 0))
}
