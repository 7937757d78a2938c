//! Leads the connections of a pod's guests to the localhost of a port-forward's client, as `naru dev` wants it.
//!
//! **Invariant:** a connection leads only into a stream of its own pod, never to a port of the node. It enters by a
//! listener on 127.0.0.1, which no other pod can address, and which accepts the pod's address only, once.
//! Not here: the protocol ([`naru_streaming::tunnel`]).

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use naru_host_network::Namespace;
use naru_streaming::{OpenTunnelError, tunnel};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream},
    net::{TcpSocket, TcpStream},
    sync::{Mutex, Semaphore, mpsc, oneshot},
    time::timeout,
};

/// The most streams of a pod, idle or in use.
const MAX_STREAMS: usize = 128;
/// The buffer of a stream for each direction, in bytes.
const BUFFER: usize = 32 << 10;
/// The timeout for the client's response. It covers a guest that connects before the client has opened a stream.
const TIMEOUT: Duration = Duration::from_secs(8);

/// The tunnel of one pod.
pub struct LocalhostTunnel {
    requests: mpsc::Sender<ConnectRequest>,
    /// Locked by the idle stream whose turn it is.
    next_request: Mutex<mpsc::Receiver<ConnectRequest>>,
    streams: Arc<Semaphore>,
}

/// A port of the client's localhost, as a pod connects to it.
#[derive(Clone)]
pub struct TunnelPort {
    pub tunnel: Arc<LocalhostTunnel>,
    pub port: u16,
    pub pod: IpAddr,
    pub namespace: Option<Namespace>,
}

struct ConnectRequest {
    port: u16,
    /// The source address of the guest's connection.
    source: IpAddr,
    namespace: Option<Namespace>,
    /// Gets the listener's address. Dropped if the client has not connected.
    reply: oneshot::Sender<SocketAddr>,
}

impl LocalhostTunnel {
    pub fn new() -> Arc<Self> {
        let (requests, receiver) = mpsc::channel(1);
        Arc::new(Self {
            requests,
            next_request: Mutex::new(receiver),
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
        })
    }

    /// Returns a stream for a client. Its task stops when either side closes it.
    pub fn open_stream(self: &Arc<Self>) -> Result<DuplexStream, OpenTunnelError> {
        let permit = Arc::clone(&self.streams).try_acquire_owned();
        let permit = permit.map_err(|_| OpenTunnelError { max_streams: MAX_STREAMS })?;
        let (tunnel, (ours, theirs)) = (Arc::clone(self), tokio::io::duplex(BUFFER));
        tokio::spawn(async move {
            if let Err(error) = tunnel.serve(ours).await {
                tracing::debug!(%error, "a stream of a localhost tunnel broke off");
            }
            drop(permit);
        });
        Ok(theirs)
    }

    async fn serve(&self, mut stream: DuplexStream) -> io::Result<()> {
        let request = tokio::select! {
            biased;
            // A client sends nothing first, so it has disconnected.
            _ = stream.read_u8() => return Ok(()),
            request = self.next_request() => request,
        };
        let Some(ConnectRequest { port, source, namespace, reply }) = request else { return Ok(()) };
        stream.write_u16(port).await?;
        if timeout(TIMEOUT, stream.read_u8()).await?? == 0 {
            return Ok(());
        }
        let socket = new_socket(namespace.as_ref())?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let listener = socket.listen(8)?;
        if reply.send(listener.local_addr()?).is_err() {
            return Ok(());
        }
        let accept = async move {
            loop {
                let (connection, peer) = listener.accept().await?;
                if peer.ip() == source {
                    return io::Result::Ok(connection);
                }
            }
        };
        let connection = timeout(TIMEOUT, accept).await??;
        connection.set_nodelay(true)?;
        tunnel::relay(stream, connection).await
    }

    /// The next request for which a guest still waits.
    async fn next_request(&self) -> Option<ConnectRequest> {
        let mut requests = self.next_request.lock().await;
        loop {
            let request = requests.recv().await?;
            if !request.reply.is_closed() {
                return Some(request);
            }
        }
    }
}

impl TunnelPort {
    /// Has the client connect to its port, and returns the address that leads there for one connection of the pod. `None` if
    /// the client refuses, or does not respond.
    pub async fn open(&self) -> Option<SocketAddr> {
        let (reply, address) = oneshot::channel();
        let request = ConnectRequest {
            port: self.port,
            source: self.source(),
            namespace: self.namespace.clone(),
            reply,
        };
        let opened = async {
            self.tunnel.requests.send(request).await.ok()?;
            address.await.ok()
        };
        timeout(TIMEOUT, opened).await.ok()?
    }

    /// As [`Self::open`], and connects on the pod's behalf.
    pub async fn connect(&self) -> io::Result<Option<TcpStream>> {
        let Some(address) = self.open().await else { return Ok(None) };
        let socket = new_socket(self.namespace.as_ref())?;
        socket.bind((self.source(), 0).into())?;
        socket.set_nodelay(true)?;
        socket.connect(address).await.map(Some)
    }

    fn source(&self) -> IpAddr {
        if self.namespace.is_some() { Ipv4Addr::LOCALHOST.into() } else { self.pod }
    }
}

fn new_socket(namespace: Option<&Namespace>) -> io::Result<TcpSocket> {
    match namespace {
        Some(namespace) => namespace.within(TcpSocket::new_v4)?,
        None => TcpSocket::new_v4(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port_of(tunnel: &Arc<LocalhostTunnel>) -> TunnelPort {
        TunnelPort { tunnel: Arc::clone(tunnel), port: 5432, pod: [127, 0, 0, 2].into(), namespace: None }
    }

    /// Opens a stream, and responds to its request.
    async fn respond(tunnel: &Arc<LocalhostTunnel>, response: u8) -> DuplexStream {
        let mut stream = tunnel.open_stream().unwrap();
        assert_eq!(stream.read_u16().await.unwrap(), 5432);
        stream.write_u8(response).await.unwrap();
        stream
    }

    #[tokio::test]
    async fn only_the_pod_gets_the_connection_that_the_client_has_accepted() {
        let tunnel = LocalhostTunnel::new();
        let port = port_of(&tunnel);
        // The guest is first.
        assert_eq!(tokio::join!(port.open(), respond(&tunnel, 0)).0, None);
        let (address, mut stream) = tokio::join!(port.open(), respond(&tunnel, 1));

        let mut stranger = TcpStream::connect(address.unwrap()).await.unwrap();
        assert!(stranger.read_u8().await.is_err());
        let guest = TcpSocket::new_v4().unwrap();
        guest.bind((port.pod, 0).into()).unwrap();
        let mut guest = guest.connect(address.unwrap()).await.unwrap();
        guest.write_u8(7).await.unwrap();
        assert_eq!((stream.read_u16().await.unwrap(), stream.read_u8().await.unwrap()), (1, 7));
    }

    #[tokio::test]
    async fn streams_are_bounded_and_a_closed_one_makes_way() {
        let tunnel = LocalhostTunnel::new();
        let mut streams: Vec<_> = (0..MAX_STREAMS).map(|_| tunnel.open_stream().unwrap()).collect();
        assert!(tunnel.open_stream().is_err());
        streams.pop();
        drop(timeout(TIMEOUT, tunnel.streams.acquire()).await.unwrap());
        assert!(tunnel.open_stream().is_ok());
    }
}
