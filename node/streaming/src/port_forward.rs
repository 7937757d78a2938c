//! Port-forward: bytes between a client's streams and a port of a pod.
//!
//! Each forwarded connection is two streams: the data, and an error stream that tells the client why the connection
//! failed, if it did.
//!
//! Specification: <https://github.com/kubernetes/enhancements/tree/master/keps/sig-api-machinery/4006-transition-spdy-to-websockets>

use std::{collections::HashMap, io, net::IpAddr, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use naru_connections::real_address;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream},
    net::{TcpSocket, TcpStream},
    sync::mpsc,
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use super::{
    channel::{self, Input, Output, Queue, Stream},
    negotiation::KnownProtocols,
    spdy, tunnel,
    websocket::{self, Dialect},
};

/// The port-forward protocols: SPDY, plain or tunnelled in a WebSocket (kubectl), and WebSocket channels (most client
/// libraries).
pub const PROTOCOLS: KnownProtocols = KnownProtocols {
    websocket: &[SPDY_IN_WEBSOCKET, "v4.channel.k8s.io", "v4.base64.channel.k8s.io", "portforward.k8s.io"],
    spdy: &["portforward.k8s.io"],
};
pub const SPDY_IN_WEBSOCKET: &str = "SPDY/3.1+portforward.k8s.io";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const PIECE: usize = 32 << 10;

/// The pod whose ports are forwarded.
#[derive(Clone)]
pub struct Target {
    pub address: IpAddr,
    /// Creates the sockets if `address` is in another network namespace.
    pub new_socket: Option<NewSocket>,
    /// Stands in for the pod's [`tunnel::PORT`].
    pub tunnel: Option<OpenTunnel>,
    /// `name_namespace`, as the kubelet calls pods.
    pub pod: String,
    pub uid: String,
}

pub type NewSocket = Arc<dyn Fn() -> io::Result<TcpSocket> + Send + Sync>;
/// Returns a new stream of a pod's [`tunnel`].
pub type OpenTunnel = Arc<dyn Fn() -> Result<DuplexStream, OpenTunnelError> + Send + Sync>;

/// A pod's tunnel is at its limit of streams. The client gets this message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the pod's tunnel has {max_streams} streams already")]
pub struct OpenTunnelError {
    pub max_streams: usize,
}

impl Target {
    async fn connect(&self, port: u16) -> Result<TcpStream, String> {
        let Self { address, new_socket, pod, uid, .. } = self;
        let connect = async {
            match new_socket {
                Some(new_socket) => new_socket()?.connect((*address, port).into()).await,
                None => TcpStream::connect(real_address((*address, port).into())).await,
            }
        };
        let cause = match tokio::time::timeout(CONNECT_TIMEOUT, connect).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                "connect: connection refused".into()
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "i/o timeout".into(),
        };
        Err(format!(
            "error forwarding port {port} to pod {pod}, uid {uid}: dial tcp4 {address}:{port}: {cause}"
        ))
    }
}

/// Serves a client that opens a pair of streams per connection, until it disconnects.
pub async fn over_spdy(reader: impl AsyncRead + Unpin, writer: impl AsyncWrite + Unpin, target: Target) {
    let (queue, outgoing) = Queue::new();
    let (sender, mut streams) = mpsc::channel(8);
    let pairing = async {
        let mut waiting = HashMap::new();
        let mut connections = JoinSet::new();
        while let Some(stream) = streams.recv().await {
            while connections.try_join_next().is_some() {}
            if let Some(connection) = pair(&mut waiting, stream).await {
                connections.spawn(connection.serve(target.clone()));
            }
        }
    };
    // When the client disconnects, its forwarded connections are closed, too.
    tokio::select! {
        () = spdy::serve(reader, writer, sender, (queue, outgoing)) => {}
        () = pairing => {}
    }
}

/// Data or error streams that are not paired yet, by the client's request id.
type Waiting = HashMap<String, Stream>;
/// The maximum number of unpaired streams. Well-behaved clients stay far below it.
const MAX_WAITING: usize = 256;

async fn pair(waiting: &mut Waiting, stream: Stream) -> Option<Connection> {
    let port = stream.header("port").parse().ok().filter(|port| *port != 0);
    let is_known = matches!(stream.header("streamtype"), "data" | "error");
    let id = stream.header("requestid").to_owned();
    let Some(port) = port.filter(|_: &u16| is_known && !id.is_empty()) else {
        let _ = stream.output.reset().await; // The client may have disconnected, which the connection detects by itself.
        return None;
    };
    match waiting.remove(&id) {
        Some(other) if other.header("streamtype") != stream.header("streamtype") => {
            let (data, error) =
                if stream.header("streamtype") == "data" { (stream, other) } else { (other, stream) };
            let Stream { input, output, is_reset, .. } = data;
            Some(Connection { port, input, data: output, error: error.output, is_reset })
        }
        _ if waiting.len() >= MAX_WAITING => {
            let _ = stream.output.reset().await;
            None
        }
        _ => {
            waiting.insert(id, stream);
            None
        }
    }
}

/// Serves a WebSocket client that listed its ports in the request, with one connection per port.
pub async fn over_websocket<S: AsyncRead + AsyncWrite + Unpin>(
    connection: S,
    dialect: Dialect,
    ports: Vec<u16>,
    target: Target,
) {
    let socket = websocket::accept(connection).await;
    let (queue, outgoing) = Queue::new();
    let mut inputs = Vec::new();
    let mut connections = JoinSet::new();
    for (index, port) in (0..).zip(ports) {
        let (sender, input) = channel::input();
        inputs.extend([Some(sender), None]);
        let (data, error) = (queue.channel(2 * index), queue.channel(2 * index + 1));
        let target = target.clone();
        connections.spawn(async move {
            // The port number tells the client which channel belongs to which port.
            let number = Bytes::copy_from_slice(&port.to_le_bytes());
            if data.send(number.clone()).await.is_ok() && error.send(number).await.is_ok() {
                let is_reset = Arc::new(CancellationToken::new());
                Connection { port, input, data, error, is_reset }.serve(target).await;
            }
        });
    }
    drop(queue);
    websocket::channels(socket, inputs, dialect, outgoing).await;
}

/// One connection that is forwarded.
struct Connection {
    port: u16,
    input: Input,
    data: Output,
    error: Output,
    is_reset: Arc<CancellationToken>,
}

impl Connection {
    async fn serve(self, target: Target) {
        let Self { port, input, data, error, is_reset } = self;
        let forwarded = is_reset.run_until_cancelled(async {
            if let Some(open) = target.tunnel.as_ref().filter(|_| port == tunnel::PORT) {
                let stream = open().map_err(|error| error.to_string())?;
                copy(tokio::io::split(stream), input, &data).await;
            } else {
                let stream = target.connect(port).await?;
                copy(stream.into_split(), input, &data).await;
            }
            Ok::<_, String>(())
        });
        let failure = forwarded.await.and_then(Result::err);
        // Whether the client is still there makes no difference any more.
        if let Some(message) = failure {
            let _ = error.send(message).await;
        }
        let _ = data.end().await;
        let _ = error.end().await;
    }
}

async fn copy(
    (reader, writer): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
    input: Input,
    data: &Output,
) {
    // Once the pod has closed its side, further input is of no use.
    tokio::select! {
        () = from_pod(reader, data) => {}
        () = async { to_pod(input, writer).await; std::future::pending().await } => {}
    }
}

async fn from_pod(mut reader: impl AsyncRead + Unpin, data: &Output) {
    let mut buffer = BytesMut::new();
    loop {
        buffer.reserve(PIECE);
        match reader.read_buf(&mut buffer).await {
            Ok(0) | Err(_) => return,
            Ok(_) if data.send(buffer.split().freeze()).await.is_err() => return,
            Ok(_) => {}
        }
    }
}

/// Forwards the input to the pod, including EOF: many servers respond only then.
async fn to_pod(mut input: Input, mut writer: impl AsyncWrite + Unpin) {
    while let Some(bytes) = input.recv().await {
        if writer.write_all(&bytes).await.is_err() {
            return;
        }
    }
    let _ = writer.shutdown().await; // The other side may have closed already.
}
