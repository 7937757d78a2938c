//! Connections to services: each goes to one endpoint for its whole life.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use naru_connections::real_address;
use naru_model::telemetry::PeerKind;
use tokio::{
    io::Interest,
    net::{TcpListener, TcpSocket, TcpStream},
};
use tokio_util::io::{InspectReader, InspectWriter};

use super::{
    Choice, EndpointWatch, Listen, Network, Progress, Protocol,
    traffic::{RequestDetector, Traffic},
};

/// The connect timeout per endpoint, after which the next endpoint is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of endpoints to try per connection.
const MAX_TRIES: usize = 5;
/// The delay before the next connection is accepted when file descriptors or memory have run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(20);

/// Accepts connections while the Service has endpoints. Accepted connections outlive this task.
pub(super) async fn accept(network: Network, listener: Arc<TcpListener>, listen: Listen) {
    loop {
        match listener.accept().await {
            // The remaining descriptors are reserved for the runtime. The node's status reports the shortage.
            Ok((stream, _)) if network.is_short_of_descriptors() => refuse(&stream),
            Ok((stream, client)) => {
                tokio::spawn(serve(network.clone(), stream, client, listen));
            }
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                tracing::warn!(address = %listen.address, %error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

pub(super) async fn serve(network: Network, mut stream: TcpStream, client: SocketAddr, listen: Listen) {
    let Some(frontend) = network.frontend(listen) else { return refuse(&stream) };
    if let Some(health) = frontend.health() {
        return health.serve(stream, network.is_proxy_healthy()).await;
    }
    let _ = stream.set_nodelay(true);
    // A gateway is an endpoint on each node: the connection has arrived, and must not be forwarded to the gateway of
    // another node.
    if frontend.has_endpoint(listen.address)
        && frontend.admits(client.ip())
        && let Some(gateway) = network.local(listen.address)
    {
        match gateway.serve_for(frontend.traffic(), None, stream) {
            Ok(()) => return,
            Err(back) => stream = back,
        }
    }
    if let (Some(pod), Some(service)) = (network.recorder(client.ip()), frontend.traffic().name()) {
        pod.record_call(PeerKind::Service, service, false);
    }
    let _sockets = match network.socket_share(client.ip(), &frontend).try_take(2) {
        Ok(permit) => permit,
        Err(error) => {
            tracing::debug!(%client, %error, "a connection is refused");
            return refuse(&stream);
        }
    };
    let mut failed = Vec::new();
    while failed.len() < MAX_TRIES {
        let choice = tokio::select! {
            biased;
            choice = network.choose_checked(&frontend, client.ip(), &failed) => choice,
            () = gone(&stream) => None,
        };
        let Some(Choice { endpoint, wake_up }) = choice else { break };
        if !network.may_connect(client.ip(), Protocol::Tcp, endpoint) {
            failed.push(endpoint); // Another pod may have other policies.
            continue;
        }
        if let Some(container) = network.local(endpoint) {
            match container.serve_for(frontend.traffic(), wake_up, stream) {
                Ok(()) => return,
                Err(back) => stream = back,
            }
        }
        if endpoint == listen.address {
            break; // The port of a gateway that has no usable listener. The proxy would connect to itself without end.
        }
        let watch = network.watch(&frontend, endpoint);
        let connected = {
            let connecting =
                pin!(tokio::time::timeout(CONNECT_TIMEOUT, connect(&network, client.ip(), endpoint)));
            watch.wait(client.ip(), &failed, || Progress::Unsent, connecting).await
        };
        match connected {
            Some(Ok(Ok(upstream))) => {
                let counters = network.counters(frontend.traffic(), endpoint);
                return splice(stream, upstream, counters, &watch).await;
            }
            Some(Ok(Err(error))) => tracing::debug!(%endpoint, %error, "an endpoint refuses"),
            Some(Err(_)) | None => tracing::debug!(%endpoint, "an endpoint does not respond"),
        }
        watch.report_refusal();
        failed.push(endpoint);
    }
    refuse(&stream);
}

async fn connect(network: &Network, client: IpAddr, endpoint: SocketAddr) -> io::Result<TcpStream> {
    let create = |source: IpAddr| -> io::Result<TcpSocket> {
        let socket = if source.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if !source.is_unspecified() {
            socket.bind((source, 0).into())?;
        }
        Ok(socket)
    };
    network.socket_for(client, endpoint.ip(), create)?.connect(real_address(endpoint)).await
}

/// Waits until the client has disconnected, without reading. A client that has sent data and then half-closes may still
/// wait for the response, as `echo PING | nc` does. The kernel cannot tell that from a full close, so such a client
/// stays unless it resets the connection.
async fn gone(stream: &TcpStream) {
    // This interest is in urgent data and in the end of all data. The socket is not registered for the former, and unlike
    // `READABLE`, it ignores a request that waits to be read.
    let _ = stream.ready(Interest::PRIORITY).await;
    if stream.peek(&mut [0]).await.is_ok_and(|length| length > 0) {
        let _ = stream.ready(Interest::ERROR).await;
    }
}

async fn splice(
    client: TcpStream,
    mut upstream: TcpStream,
    counters: Arc<[Arc<Traffic>]>,
    watch: &EndpointWatch,
) {
    let _ = upstream.set_nodelay(true);
    let detector = RequestDetector::new(counters);
    let client = InspectReader::new(client, |bytes: &[u8]| detector.client_says(bytes));
    let mut client = InspectWriter::new(client, |bytes: &[u8]| detector.server_says(bytes));
    let copied = tokio::select! {
        biased;
        copied = tokio::io::copy_bidirectional(&mut client, &mut upstream) => copied,
        () = watch.lost() => Err(io::ErrorKind::HostUnreachable.into()),
    };
    if let Err(error) = copied {
        tracing::trace!(%error, "a connection was cut");
        // Both sides see a reset, not a clean close.
        refuse(&client.into_inner().into_inner());
        refuse(&upstream);
    }
}

/// Closes with a reset, which is the closest to "connection refused" for an accepted connection.
fn refuse(stream: &TcpStream) {
    let _ = socket2::SockRef::from(stream).set_linger(Some(Duration::ZERO));
}
