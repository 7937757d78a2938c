//! Client connections: TCP, TLS, HTTP/1.1 and HTTP/2, and their resource limits.

use std::{
    convert::Infallible,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use http::{HeaderValue, Request, Version, header};
use hyper::{
    body::{Body as _, Incoming},
    service::service_fn,
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::conn::auto,
};
use naru_connections::{BodyWith, Connection, Linger, LingeringStream};
use naru_network::ServesConnections;
use naru_routing::{Protocol, entrance};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    sync::Notify,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;

use super::{
    Gateways, client_certificates::ClientChain, forward, proxy_protocol, shares::ConnectionPermits,
    stalled_streams::StreamExecutor, tls,
};

/// The timeout for a TLS handshake, and for a request's headers.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The time without requests after which a connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The time that a connection has to close after a graceful shutdown begins.
const GOAWAY_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that a new connection has for its first request when the gateways are drained.
const FIRST_REQUEST_TIME: Duration = Duration::from_secs(1);
/// The maximum size of a request's headers, in bytes.
pub(super) const MAX_HEADERS: usize = 64 << 10;
/// The maximum number of concurrent requests on a connection.
const MAX_STREAMS: u32 = 256;
/// The maximum number of connections over all gateways of the node. Beyond that, idle ones are closed. Each may need
/// two descriptors.
pub const MAX_CONNECTIONS: usize = 4096;
/// The interval between keep-alive pings to idle HTTP/2 clients.
const PING: Duration = Duration::from_secs(30);

/// Serves the gateway connections that arrive on one node port.
pub struct Entrance {
    pub gateways: Gateways,
    pub node_port: u16,
}

/// A client, and how it connected.
#[derive(Clone)]
pub struct Client {
    pub address: SocketAddr,
    /// The client's IP address, as a header value for backends.
    pub address_header: HeaderValue,
    pub node_port: u16,
    /// Whether the client is on this host or in the cluster, and so may use names under `.localhost`.
    pub is_local: bool,
    /// `None` without TLS.
    pub handshake: Option<Arc<Handshake>>,
    /// Closes the connection once its listener no longer accepts it.
    pub outdated: Arc<Notify>,
    /// Counts against [`MAX_CONNECTIONS`] until the last clone is dropped.
    pub connection: Arc<Connection>,
    pub permits: Arc<ConnectionPermits>,
}

/// The server name and certificates that a client sent in the TLS handshake.
pub struct Handshake {
    /// The server name (SNI) that the client requested, in lower case.
    pub server_name: String,
    pub chain: ClientChain,
}

impl Client {
    /// The client at `address`, for which this one is a proxy.
    pub fn proxied_for(&self, address: SocketAddr, gateways: &Gateways) -> Self {
        // A proxy on this host may have remote clients. A remote one cannot make a client local.
        let is_local = self.is_local && gateways.shared.network.is_local_client(address.ip());
        Self { address, address_header: address_header(address), is_local, ..self.clone() }
    }
}

impl ServesConnections for Entrance {
    fn serve(&self, stream: TcpStream) -> Result<(), TcpStream> {
        let Ok(address) = stream.peer_addr() else { return Ok(()) }; // The client is gone.
        let is_tenant = self.gateways.shared.network.may_be_tenant(address.ip());
        let address = if is_tenant { outside_address(address) } else { address };
        let _ = stream.set_nodelay(true);
        let _ = naru_connections::close_if_silent(&stream);
        let (Some(connection), _) = self.gateways.shared.connections.open() else {
            tracing::debug!(client = %address, "the gateways have too many connections");
            return Ok(());
        };
        let (address_header, node_port) = (address_header(address), self.node_port);
        // A host that connects to one of its own addresses does so from that address.
        let is_local = self.gateways.shared.network.is_local_client(address.ip())
            || stream.local_addr().is_ok_and(|own| own.ip() == address.ip());
        let client = Client {
            address,
            address_header,
            node_port,
            is_local,
            handshake: None,
            outdated: Arc::default(),
            connection,
            permits: Arc::default(),
        };
        // Tracked from here on, so that a drain also waits for a connection that has not reached its event loop yet.
        let (gateways, tracked) = (self.gateways.clone(), self.gateways.shared.connection_tasks.token());
        let served = self.gateways.shared.event_loops.serve(stream, move |stream| async move {
            let _tracked = tracked;
            serve(gateways, client, stream).await;
        });
        if let Err(error) = served {
            tracing::warn!(client = %address, %error, "the gateways cannot serve a connection");
        }
        Ok(())
    }
}

/// The address under which a tenant's pod appears: the end of its own, in the reserved range `240.0.0.0/8`. Source ranges, lists of
/// proxies, and backends that read `X-Forwarded-For` often trust private addresses.
fn outside_address(pod: SocketAddr) -> SocketAddr {
    let [.., second, third, fourth] = match pod.ip() {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    };
    SocketAddr::from(([240, second, third, fourth], pod.port()))
}

fn address_header(client: SocketAddr) -> HeaderValue {
    let address = client.ip().to_canonical().to_string();
    HeaderValue::try_from(address).expect("an address is a valid header")
}

async fn serve(gateways: Gateways, mut client: Client, mut stream: TcpStream) {
    let port = gateways.shared.router.load().port(client.node_port).map(|port| {
        (port.is_tls, port.options.has_balancer, port.proxies.admits_balancer(client.address.ip()))
    });
    let Some((is_tls, has_balancer, is_trusted)) = port else { return };
    if has_balancer {
        if !is_trusted {
            return tracing::debug!(client = %client.address, "a connection is not from a trusted proxy");
        }
        match tokio::time::timeout(TIMEOUT, proxy_protocol::read(&mut stream)).await {
            Ok(Ok(Some(address))) => client = client.proxied_for(address, &gateways),
            Ok(Ok(None)) => {}
            Ok(Err(error)) => {
                return tracing::debug!(client = %client.address, %error, "a connection is refused");
            }
            Err(_) => return,
        }
    }
    if !is_tls {
        let tcp_rule = gateways.shared.router.load().port(client.node_port).and_then(|port| {
            let listener = port.listener("").filter(|listener| listener.protocol == Protocol::Tcp)?;
            Some(listener.stream("").cloned())
        });
        return match tcp_rule {
            Some(rule) => forward::stream(&gateways, &client, rule, stream).await,
            None => serve_http(gateways, client, stream).await,
        };
    }
    let hello = match tokio::time::timeout(TIMEOUT, tls::read_hello(stream)).await {
        Ok(Ok(hello)) => hello,
        Ok(Err(error)) => return tracing::debug!(client = %client.address, %error, "no TLS handshake"),
        Err(_) => return tracing::debug!(client = %client.address, "the TLS handshake takes too long"),
    };
    let (name, stream) = hello;
    if !client.is_local && entrance::is_local(name.trim_end_matches('.')) {
        return refuse_name(&gateways, &client, stream).await;
    }
    // A connection must not keep an old table.
    let found =
        gateways.shared.router.load().port(client.node_port).and_then(|port| port.listener(&name)).map(
            |listener| {
                (
                    listener.protocol,
                    listener.identity(&name).cloned(),
                    listener.validator.clone(),
                    listener.stream(&name).cloned(),
                )
            },
        );
    let Some((protocol, identity, validator, rule)) = found else {
        tracing::debug!(client = %client.address, name, "no listener has this name");
        return refuse_name(&gateways, &client, stream).await;
    };
    if protocol == (Protocol::Tls { is_ended_here: false }) {
        return forward::stream(&gateways, &client, rule, stream).await;
    }
    let Some(identity) = identity else {
        tracing::debug!(client = %client.address, name, "no certificate for this name");
        return refuse_name(&gateways, &client, stream).await;
    };
    let is_http = protocol == Protocol::Https;
    let config = match &validator {
        Some(validator) => validator.config(&identity),
        None => Arc::clone(if is_http { &identity.configs().http } else { &identity.configs().stream }),
    };
    let accepting = TlsAcceptor::from(config).accept(stream);
    match tokio::time::timeout(TIMEOUT, accepting).await {
        Ok(Ok(stream)) if is_http => {
            let chain = ClientChain::new(stream.get_ref().1.peer_certificates(), validator.as_ref());
            drop(validator);
            client.handshake = Some(Arc::new(Handshake { server_name: name, chain }));
            serve_http(gateways, client, stream).await;
        }
        Ok(Ok(stream)) => forward::stream(&gateways, &client, rule, stream).await,
        Ok(Err(error)) => tracing::debug!(client = %client.address, %error, "the TLS handshake failed"),
        Err(_) => tracing::debug!(client = %client.address, "the TLS handshake takes too long"),
    }
}

/// Rejects a connection with an unknown server name (SNI). Ports with only TLS listeners close without an alert, as the
/// Gateway API conformance tests expect.
async fn refuse_name(gateways: &Gateways, client: &Client, stream: tls::Replayed) {
    let is_https =
        gateways.shared.router.load().port(client.node_port).is_some_and(|port| port.has_https_listener);
    if is_https {
        stream.refuse_name().await;
    }
}

async fn serve_http(
    gateways: Gateways,
    client: Client,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) {
    let mut server = auto::Builder::new(StreamExecutor);
    server.http1().timer(TokioTimer::new()).header_read_timeout(TIMEOUT).max_buf_size(MAX_HEADERS);
    server
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING)
        .max_header_list_size(MAX_HEADERS as u32)
        .max_concurrent_streams(MAX_STREAMS);
    let (address, connection) = (client.address, Arc::clone(&client.connection));
    let (outdated, draining) = (Arc::clone(&client.outdated), gateways.shared.draining.clone());
    let client = Arc::new(client);
    let linger = Linger::default();
    let (stream, on_request) = (LingeringStream::new(stream, linger.clone()), linger.clone());
    let service = service_fn(move |request: Request<Incoming>| {
        // After an upgrade, the client's data still matters when the other direction is closed.
        on_request.set(
            !request.body().is_end_stream()
                && request.version() != Version::HTTP_2
                && !request.headers().contains_key(header::UPGRADE),
        );
        let (gateways, client) = (gateways.clone(), Arc::clone(&client));
        async move {
            let active = client.connection.request();
            let response = forward::handle(&gateways, &client, request).await;
            Ok::<_, Infallible>(response.map(|body| BodyWith::new(body, active)))
        }
    });
    // The idle timer has its own task, so that requests do not poll it.
    let mut ending = AbortOnDropHandle::new(tokio::spawn(async move {
        tokio::select! {
            () = connection.idle(TIMEOUT, IDLE_TIMEOUT) => {}
            () = outdated.notified() => {}
            () = draining.cancelled() => {
                // Clients repeat a request that finds a reused connection closed, but not one on a new connection.
                if !connection.is_used() {
                    tokio::time::sleep(FIRST_REQUEST_TIME).await;
                }
            }
        }
    }));
    let mut served = pin!(server.serve_connection_with_upgrades(TokioIo::new(stream), service));
    let result = tokio::select! {
        biased;
        result = &mut served => result,
        _ = &mut ending => {
            linger.set(false);
            served.as_mut().graceful_shutdown();
            tokio::time::timeout(GOAWAY_TIMEOUT, served).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = result {
        tracing::debug!(client = %address, %error, "a connection failed");
    }
}
