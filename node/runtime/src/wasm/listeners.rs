//! The listening sockets of wasi:http containers.
//!
//! The runtime binds them, and the container's worker accepts on a duplicate. The runtime never accepts: while the container
//! is unloaded, connections wait in the socket's queue.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::{AsRawFd, OwnedFd, RawFd},
    sync::Arc,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use naru_connections::real_address;
use naru_shares::Permit;
use naru_wasi_shim::{ConnectionAccount, Protocol};
use socket2::{Domain, SockFilter, Socket, Type};
use tokio::io::{Interest, unix::AsyncFd};

use super::pod_network::PodNet;

const BACKLOG: i32 = 1024;
/// A classic BPF program that drops every segment.
const DROP_ALL: [SockFilter; 1] = [SockFilter::new(0x06, 0, 0, 0)];

/// The listeners of one container. Clones share the sockets.
#[derive(Clone, Default)]
pub struct Listeners(Vec<Arc<Listener>>);

struct Listener {
    socket: Socket,
    _counted: Permit,
}

impl AsRawFd for Listener {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

impl Listeners {
    /// Listens on the pod's addresses and, if the pod has a network namespace, on its localhost.
    ///
    /// # Errors
    /// A user-facing message, for example that a port is taken.
    pub fn bind(pod: &PodNet, ports: &[u16]) -> Result<Self, String> {
        if let Some(port) = ports.iter().find(|port| pod.is_reserved(Protocol::Tcp, **port)) {
            return Err(format!(
                "cannot listen on port {port}: it is reserved for a program of the host; choose another"
            ));
        }
        let (first, second) = match pod.namespace.get() {
            Some(_) => (Ipv4Addr::UNSPECIFIED.into(), pod.ipv6.map(|_| Ipv6Addr::UNSPECIFIED)),
            None => (pod.address, pod.ipv6),
        };
        let addresses: Vec<_> = [Some(first), second.map(IpAddr::V6)].into_iter().flatten().collect();
        Self::bind_all(pod, &addresses, ports)
    }

    /// Listens on `127.0.0.1`, once the namespace in which the container already listens has become the pod's.
    ///
    /// # Errors
    /// As [`Self::bind`].
    pub fn bind_localhost(pod: &PodNet, ports: &[u16]) -> Result<Self, String> {
        Self::bind_all(pod, &[Ipv4Addr::LOCALHOST.into()], ports)
    }

    /// Listens where only the pod's own containers can connect. A pod without a network namespace has no such address.
    ///
    /// # Errors
    /// As [`Self::bind`].
    pub fn bind_private(pod: &PodNet, ports: &[u16]) -> Result<Self, String> {
        if pod.namespace.get().is_some() { Self::bind_localhost(pod, ports) } else { Ok(Self::default()) }
    }

    fn bind_all(pod: &PodNet, addresses: &[IpAddr], ports: &[u16]) -> Result<Self, String> {
        let on = |port: &u16| {
            let port = *port;
            addresses.iter().map(move |address| SocketAddr::new(*address, port))
        };
        let bound = ports.iter().flat_map(on).map(|address| Listener::bind(pod, address).map(Arc::new));
        bound.collect::<Result<_, _>>().map(Self)
    }

    pub fn extend(&mut self, others: Self) {
        self.0.extend(others.0);
    }

    /// The descriptors for a worker.
    ///
    /// # Errors
    /// A user-facing message.
    pub fn duplicate(&self) -> Result<Vec<OwnedFd>, String> {
        let duplicates = self.0.iter().map(|listener| listener.socket.try_clone().map(OwnedFd::from));
        duplicates
            .collect::<io::Result<_>>()
            .map_err(|error| format!("cannot pass a listener to the container's worker process: {error}"))
    }

    /// Completes when a connection waits, or at once if the sockets cannot be watched.
    #[allow(
        unsafe_code,
        reason = "tokio watches a socket safely only if it owns the descriptor, and accepts on it"
    )]
    pub async fn wait_for_connection(&self) {
        let readable = self.0.iter().cloned().map(|listener| async move {
            // SAFETY: the result holds the listener, whose socket is never replaced or closed before it is dropped.
            let registered = unsafe { AsyncFd::register_with_interest(listener, Interest::READABLE) };
            if let Ok(watched) = registered {
                let _ = watched.readable().await;
            }
        });
        let mut readable: FuturesUnordered<_> = readable.collect();
        if readable.next().await.is_none() {
            std::future::pending::<()>().await;
        }
    }

    /// Ignores further handshakes, for good. Their clients retry, and are refused once the sockets are closed.
    pub fn ignore_handshakes(&self) {
        for listener in &self.0 {
            if let Err(error) = listener.socket.attach_filter(&DROP_ALL) {
                tracing::debug!(%error, "connections that come just now may be reset");
            }
        }
    }
}

impl Listener {
    fn bind(pod: &PodNet, address: SocketAddr) -> Result<Self, String> {
        let failed = |reason: &dyn std::fmt::Display| format!("cannot listen on {address}: {reason}");
        let counted = ConnectionAccount::of_worker(pod.recorder.namespace()).count_listener();
        let counted =
            counted.ok_or_else(|| failed(&"the namespace has its share of the node's file descriptors"))?;
        let socket = match pod.namespace.get() {
            Some(namespace) => namespace.within(|| listen(address)).flatten(),
            None => listen(address),
        };
        match socket {
            Ok(socket) => Ok(Self { socket, _counted: counted }),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                Err(failed(&"the port is already in use"))
            }
            Err(error) => Err(failed(&error)),
        }
    }
}

fn listen(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?; // Otherwise `::` takes the port for IPv4, too.
    }
    socket.bind(&real_address(address).into())?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}
