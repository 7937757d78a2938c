//! Connects a guest that calls localhost to this host, through port-forward streams ([`naru_streaming::tunnel`]).
//!
//! **Invariant:** this process alone decides which ports a cluster reaches. Others may be able to change the pod, so those
//! are the ports that the user's settings name, unless the cluster is this command's own.

use std::{
    convert::Infallible,
    io,
    net::{Ipv4Addr, Ipv6Addr},
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use futures::{StreamExt as _, stream::FuturesUnordered};
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use naru_streaming::tunnel;
use naru_tasks::BackoffSchedule;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream},
    net::TcpStream,
};

use super::{named_ports::NamedPorts, notices::Notices};
use crate::output;

/// The number of streams that wait for a connection.
const IDLE_STREAMS: usize = 2;
/// The most connections at a time. The runtime allows 128 streams.
const MAX_CONNECTIONS: usize = 100;
const RETRY: BackoffSchedule = BackoffSchedule::new(Duration::from_millis(50), Duration::from_secs(2));
/// The number of failures in a row at which the user is notified. The first ones may come from a pod that is exiting.
const REPORTED_FAILURES: u32 = 8;

/// The tunnel of one pod.
#[derive(Clone)]
pub struct LocalhostTunnel {
    pub pods: Api<Pod>,
    pub pod: String,
    /// The name by which the user knows the program.
    pub program: String,
    /// The port on which the program itself listens. It stays the pod's.
    pub own_port: u16,
    pub named: NamedPorts,
    /// The port at which workerd gets deliveries from the pod. It is forwarded without a notice.
    pub workerd_port: Option<u16>,
    /// Whether ports that are not named are forwarded, too.
    pub allows_all: bool,
    /// Whether the pod has a service. Ports that are not named may then be the service's, and stay the pod's.
    pub has_service: bool,
    pub notices: Arc<Notices>,
}

impl LocalhostTunnel {
    /// Notifies the user of the named ports, before their first use.
    pub fn announce(&self) {
        for address in self.named.addresses() {
            self.notices.print(&format!("forwarding {address} to this host"));
        }
    }

    /// Serves the guest's connections. Dropping the future closes them.
    pub async fn serve(&self) -> Infallible {
        let (mut idle, mut connections) = (FuturesUnordered::new(), FuturesUnordered::new());
        loop {
            while idle.len() < IDLE_STREAMS && idle.len() + connections.len() < MAX_CONNECTIONS {
                idle.push(self.next_request());
            }
            tokio::select! {
                Some((stream, port)) = idle.next() => connections.push(self.forward(stream, port)),
                // Guests and servers may break off as they like.
                Some(_) = connections.next() => {}
            }
        }
    }

    /// Opens a stream, and waits until a guest wants a port. Retries for ever.
    async fn next_request(&self) -> (DuplexStream, u16) {
        let mut failures = 0;
        loop {
            let request = async {
                let mut forwarder = self.pods.portforward(&self.pod, &[tunnel::PORT]).await?;
                let mut stream =
                    forwarder.take_stream(tunnel::PORT).context("the cluster forwards another port")?;
                let port = stream
                    .read_u16()
                    .await
                    .ok()
                    .context("the node has closed the tunnel, and may need an upgrade")?;
                anyhow::Ok((stream, port))
            };
            let error = match request.await {
                Ok(request) => return request,
                Err(error) => error,
            };
            failures += 1;
            if failures == REPORTED_FAILURES && (!self.named.is_empty() || self.workerd_port.is_some()) {
                self.notices.print(&format!("cannot forward localhost: {}", output::sentence(&error)));
            }
            tokio::time::sleep(RETRY.after_failures(failures)).await;
        }
    }

    async fn forward(&self, mut stream: DuplexStream, port: u16) -> io::Result<()> {
        let connection = self.connect(port).await;
        stream.write_u8(connection.is_some().into()).await?;
        if let Some(connection) = connection {
            connection.set_nodelay(true)?;
            tunnel::relay(&mut stream, connection).await?;
        }
        // The runtime closes first, since it would drop what it has not passed on yet.
        let _ = stream.read_u8().await;
        Ok(())
    }

    /// Connects to a port of this host if the program may, and notifies the user.
    async fn connect(&self, port: u16) -> Option<TcpStream> {
        let program = &self.program;
        if Some(port) == self.workerd_port {
            return TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.ok();
        }
        if port == self.own_port || (self.has_service && !self.named.contains(port)) {
            return None;
        }
        if !self.named.contains(port) && !self.allows_all {
            self.notices.print(&format!(
                "localhost:{port} is not forwarded for {program}: to reach this host's, name it in any variable, such as --env SERVER=localhost:{port}"
            ));
            return None;
        }
        let connection = match TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await {
            Ok(connection) => Some(connection),
            Err(_) => TcpStream::connect((Ipv6Addr::LOCALHOST, port)).await.ok(),
        };
        self.notices.print(&match connection {
            Some(_) => format!("forwarding localhost:{port} to this host"),
            None => format!("{program} has called localhost:{port}, where nothing listens on this host"),
        });
        connection
    }
}
