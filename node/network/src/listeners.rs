//! The listening sockets of the data plane. They follow the table of services.
//!
//! All nodes of a host listen on service addresses (with `SO_REUSEPORT`, the kernel spreads connections over them). A
//! node port belongs to one node. A service without endpoints has no listener, so that the kernel refuses connections.

use std::{collections::HashMap, io, net::Shutdown, sync::Arc};

use socket2::{Domain, SockRef, Socket, Type};
use tokio::{
    net::{TcpListener, TcpStream, UdpSocket},
    task::JoinHandle,
};

use super::{
    Network,
    table::{Listen, Listens, Protocol, SocketRules},
    tcp, udp,
};

/// The listen backlog. The kernel caps it at its own limit.
const BACKLOG: i32 = 4096;

#[derive(Debug, Default)]
pub(super) struct Listeners {
    running: HashMap<Listen, Running>,
    /// The sockets that the last attempt could not open.
    failed: HashMap<Listen, BindFailure>,
}

#[derive(Debug)]
struct Running {
    task: JoinHandle<()>,
    /// Shared with the task, which may keep running briefly after it is aborted.
    tcp: Option<Arc<TcpListener>>,
    /// Whether this host had the address when the socket was opened.
    is_local: bool,
}

/// A socket that could not be opened.
#[derive(Debug)]
struct BindFailure {
    kind: io::ErrorKind,
    /// The error to report; `None` if the failure is harmless.
    message: Option<String>,
}

impl Listeners {
    /// Opens and closes sockets to match the table's changes, and retries earlier failures. Returns an error for each
    /// socket that cannot be opened.
    pub(super) fn reconcile(
        &mut self,
        network: &Network,
        changed: Listens,
        has_nftables: bool,
    ) -> Vec<(Listen, String)> {
        if changed.is_whole {
            let gone = |listen: &Listen| !changed.listens.contains(listen);
            for (listen, running) in self.running.extract_if(|listen, _| gone(listen)) {
                running.close(network, listen);
            }
            self.failed.retain(|listen, _| !gone(listen));
        }
        let mut listens = changed.listens;
        listens.extend(self.failed.keys());
        for listen in listens {
            let wanted = network.table().wanted(listen, has_nftables);
            match (wanted, self.running.contains_key(&listen)) {
                (Some(wanted), false) => self.open(network, listen, wanted, has_nftables),
                (None, true) => {
                    self.running.remove(&listen).inspect(|running| running.close(network, listen));
                }
                (None, false) => _ = self.failed.remove(&listen),
                (Some(_), true) => {}
            }
        }
        let failed = self.failed.iter();
        let mut errors: Vec<_> =
            failed.filter_map(|(listen, failure)| Some((*listen, failure.message.clone()?))).collect();
        errors.sort_by_key(|(listen, _)| *listen);
        errors
    }

    fn open(&mut self, network: &Network, listen: Listen, wanted: SocketRules, has_nftables: bool) {
        // A floating address may move to this host at any time.
        let may_be_foreign = has_nftables && wanted.is_shared;
        let error = match open(network, listen, wanted.is_shared, may_be_foreign) {
            Ok(running) => {
                self.running.insert(listen, running);
                self.failed.remove(&listen);
                return;
            }
            Err(error) => error,
        };
        // Attempts are repeated, but each error is reported once.
        if self.failed.get(&listen).is_some_and(|failure| failure.kind == error.kind()) {
            return;
        }
        let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
        let service = is_denied.then(|| network.table().service_at(listen)).flatten();
        let message = explain(listen, &error, service.as_deref());
        // Every cluster has the API's Service, and programs of the host use the kubeconfig instead.
        let is_harmless = wanted.is_best_effort || service.as_deref() == Some("default/kubernetes");
        if is_harmless {
            tracing::debug!("{message}");
        } else {
            tracing::warn!("{message}");
        }
        let message = (!is_harmless).then_some(message);
        self.failed.insert(listen, BindFailure { kind: error.kind(), message });
    }

    /// Whether a connection from this host to `listen` is known to reach a listener.
    pub(super) fn has(&self, listen: Listen) -> bool {
        self.running.get(&listen).is_some_and(|running| running.is_local)
    }

    pub(super) fn close(&mut self, network: &Network) {
        for (listen, running) in self.running.drain() {
            running.close(network, listen);
        }
    }
}

impl Running {
    /// Serves the connections in the accept queue, then releases the port at once: it may be needed again, and other
    /// nodes of the host take over.
    fn close(&self, network: &Network, listen: Listen) {
        self.task.abort();
        let Some(listener) = &self.tcp else { return };
        let socket = SockRef::from(&**listener);
        while let Ok((stream, client)) = socket.accept() {
            let stream = stream.set_nonblocking(true).and_then(|()| TcpStream::from_std(stream.into()));
            if let (Ok(stream), Some(client)) = (stream, client.as_socket()) {
                tokio::spawn(tcp::serve(network.clone(), stream, client, listen));
            }
        }
        let _ = socket.shutdown(Shutdown::Both);
    }
}

/// The error text for a socket that could not be opened. For a port that needs root, it explains the
/// consequences for the Service.
fn explain(listen: Listen, error: &io::Error, service: Option<&str>) -> String {
    let Listen { address, protocol } = listen;
    let message = format!("cannot listen on {address} ({protocol:?}): {error}");
    match service {
        Some(service) if error.kind() == io::ErrorKind::PermissionDenied => format!(
            "{message}; WebAssembly containers reach the Service {service} all the same, other programs do not, \
             because Linux keeps ports below 1024 for root"
        ),
        _ => message,
    }
}

fn open(network: &Network, listen: Listen, is_shared: bool, may_be_foreign: bool) -> io::Result<Running> {
    let Listen { address, protocol } = listen;
    let kind = match protocol {
        Protocol::Tcp => Type::STREAM,
        Protocol::Udp => Type::DGRAM,
        Protocol::Sctp => return Err(io::ErrorKind::Unsupported.into()), // Only the kernel forwards SCTP.
    };
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    socket.set_nonblocking(true)?;
    if protocol == Protocol::Tcp {
        socket.set_reuse_address(true)?;
    }
    socket.set_reuse_port(is_shared)?;
    let is_local = match socket.bind(&address.into()) {
        Err(error) if may_be_foreign && error.kind() == io::ErrorKind::AddrNotAvailable => {
            // The option applies to IPv6 sockets, too.
            socket.set_freebind_v4(true)?;
            socket.bind(&address.into()).map(|()| false)?
        }
        bound => bound.map(|()| true)?,
    };
    let network = network.clone();
    if protocol == Protocol::Udp {
        let socket = Arc::new(UdpSocket::from_std(socket.into())?);
        let task = keep(network, move |network| udp::serve(network, Arc::clone(&socket), listen));
        return Ok(Running { task, tcp: None, is_local });
    }
    socket.listen(BACKLOG)?;
    let listener = Arc::new(TcpListener::from_std(socket.into())?);
    let accepting = Arc::clone(&listener);
    let task = keep(network, move |network| tcp::accept(network, Arc::clone(&accepting), listen));
    Ok(Running { task, tcp: Some(listener), is_local })
}

/// Runs the future that `serve` returns until the task is aborted.
fn keep<F>(network: Network, serve: impl Fn(Network) -> F + Send + Sync + 'static) -> JoinHandle<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    tokio::spawn(async move { network.supervisor().finish("service proxy", || serve(network.clone())).await })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listen_error_explains_its_consequence() {
        let listen = Listen { address: "127.64.0.1:443".parse().unwrap(), protocol: Protocol::Tcp };
        let denied = io::ErrorKind::PermissionDenied.into();
        let message = explain(listen, &denied, Some("default/kubernetes"));
        let start =
            "cannot listen on 127.64.0.1:443 (Tcp): permission denied; WebAssembly containers reach the ";
        assert!(message.starts_with(&format!("{start}Service default/kubernetes all the same")), "{message}");
        let taken = explain(listen, &io::ErrorKind::AddrInUse.into(), Some("default/kubernetes"));
        assert_eq!(taken, "cannot listen on 127.64.0.1:443 (Tcp): address in use");
    }
}
