//! An authenticated connection to one server, on which requests are pipelined.

use std::{collections::HashMap, io, time::Duration};

use bytes::Bytes;
use naru_tasks::TICK;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufStream},
    sync::{Notify, OwnedSemaphorePermit, mpsc, oneshot},
    time::{Instant, sleep},
};
use tokio_rustls::TlsConnector;

use crate::{
    protocol::{Protocol, Reply, ServiceError},
    tcp::connect_with_small_packets,
    wire::{self, Header},
};

/// The TLS server name in every server's certificate.
const SERVER_NAME: &str = "kubernetes";
/// The time after which a server that owes a response counts as dead. Longer than the server's own timeouts.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The time after which a host that acknowledges no data counts as dead, as after a loss of power.
const HOST_TIMEOUT: Duration = Duration::from_secs(4);
/// The idle time after which the connection is closed.
pub const IDLE_TIMEOUT: Duration = Duration::from_mins(1);
const PING_ID: u32 = 0;

/// A handle on the connection's task, which exits when all handles are dropped and all responses have arrived.
pub struct Connection<P: Protocol>(mpsc::UnboundedSender<(Bytes, Waiter<P>)>);

struct Waiter<P: Protocol> {
    response: oneshot::Sender<Reply<P>>,
    /// Bounds the queue and the requests in flight, including those whose caller was cancelled.
    _permit: OwnedSemaphorePermit,
}

/// The requests that were sent, by id, with the time of sending.
struct InFlight<P: Protocol> {
    waiters: HashMap<u32, (Instant, Waiter<P>)>,
    /// `None` once no more requests can come.
    last_sent: Option<Instant>,
    /// Whether the server has sent anything since the last tick.
    has_heard: bool,
}

impl<P: Protocol> Clone for Connection<P> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<P: Protocol> Connection<P> {
    /// Connects and authenticates. The inner error is the server's response to the token.
    ///
    /// The connection is closed if the server sends nothing for `ping_timeout` after a ping.
    pub(crate) async fn open(
        server: &str,
        tls: &TlsConnector,
        token: String,
        ping_timeout: Duration,
    ) -> io::Result<Result<Self, P::Error>> {
        let stream = connect_with_small_packets(server).await?;
        stream.set_nodelay(true)?;
        rustix::net::sockopt::set_tcp_user_timeout(&stream, HOST_TIMEOUT.as_millis() as u32)?;
        let name = SERVER_NAME.try_into().expect("it is a host name");
        Self::over(tls.connect(name, stream).await?, token, ping_timeout).await
    }

    /// Authenticates on a stream that is connected already. The inner error is the server's response to the token.
    pub async fn over<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
        stream: S,
        token: String,
        ping_timeout: Duration,
    ) -> io::Result<Result<Self, P::Error>> {
        let mut stream = BufStream::new(stream);
        wire::write_frame(&mut stream, 0, &wire::encode(&token)).await?;
        stream.flush().await?;
        let (_, response) = read_response::<P>(&mut stream).await?;
        Ok(response.map(|_| {
            let (sender, queue) = mpsc::unbounded_channel();
            // The handles own the task through its queue. Aborting it would lose the responses in flight.
            tokio::spawn(run::<P>(stream, queue, ping_timeout));
            Self(sender)
        }))
    }

    pub fn is_open(&self) -> bool {
        !self.0.is_closed()
    }

    pub fn is_same(&self, other: &Self) -> bool {
        self.0.same_channel(&other.0)
    }

    /// Sends an encoded request. The outcome is unknown if the connection fails after that.
    pub async fn call(&self, request: Bytes, permit: OwnedSemaphorePermit) -> Reply<P> {
        let (response, received) = oneshot::channel();
        self.0.send((request, Waiter { response, _permit: permit })).map_err(|_| closed::<P::Error>())?;
        received.await.unwrap_or(Err(ServiceError::OUTCOME_UNKNOWN))
    }
}

fn closed<E: ServiceError>() -> E {
    E::unavailable("the connection to the server was lost".into())
}

async fn run<P: Protocol>(
    stream: impl AsyncRead + AsyncWrite,
    mut queue: mpsc::UnboundedReceiver<(Bytes, Waiter<P>)>,
    ping_timeout: Duration,
) {
    let (reader, writer) = tokio::io::split(stream);
    let in_flight = Mutex::new(InFlight::<P> {
        waiters: HashMap::new(),
        last_sent: Some(Instant::now()),
        has_heard: true,
    });
    let ping = Notify::new();
    tokio::select! {
        // Reading comes first, so that no write is sent to a server that has already closed the connection.
        biased;
        _ = receive(reader, &in_flight) => (),
        Err(_) = send(writer, &mut queue, &ping, &in_flight) => (),
        () = timed_out(&in_flight, &ping, ping_timeout) => (),
    }
    queue.close();
    while let Some((_, unsent)) = queue.recv().await {
        let _ = unsent.response.send(Err(closed()));
    }
}

async fn send<P: Protocol>(
    mut writer: impl AsyncWrite + Unpin,
    queue: &mut mpsc::UnboundedReceiver<(Bytes, Waiter<P>)>,
    ping: &Notify,
    in_flight: &Mutex<InFlight<P>>,
) -> io::Result<()> {
    let (mut id, mut is_open) = (PING_ID, true);
    loop {
        let queued = tokio::select! {
            biased;
            queued = queue.recv(), if is_open => Some(queued),
            () = ping.notified() => None,
        };
        match queued {
            Some(Some((request, waiter))) => {
                id = id.checked_add(1).unwrap_or(PING_ID + 1);
                {
                    let (mut in_flight, now) = (in_flight.lock(), Instant::now());
                    in_flight.waiters.insert(id, (now, waiter));
                    in_flight.last_sent = Some(now);
                }
                wire::write_frame(&mut writer, id, &request).await?;
            }
            Some(None) => {
                in_flight.lock().last_sent = None;
                is_open = false;
            }
            None => wire::write_frame(&mut writer, PING_ID, &P::ping()).await?,
        }
        if queue.is_empty() {
            writer.flush().await?;
        }
    }
}

async fn receive<P: Protocol>(
    mut reader: impl AsyncRead + Unpin,
    in_flight: &Mutex<InFlight<P>>,
) -> io::Result<()> {
    loop {
        let (id, response) = read_response::<P>(&mut reader).await?;
        let mut in_flight = in_flight.lock();
        in_flight.has_heard = true;
        if id != PING_ID {
            let (_, waiter) = in_flight.waiters.remove(&id).ok_or(io::ErrorKind::InvalidData)?;
            let _ = waiter.response.send(response);
        }
    }
}

async fn read_response<P: Protocol>(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<(u32, Reply<P>)> {
    let header = Header::read(reader, P::MAX_PAYLOAD_BYTES).await?;
    let payload = header.read_bytes(reader).await?;
    Ok((header.id, P::decode_reply(payload).ok_or_else(wire::malformed)?))
}

/// Waits until a response is overdue, or the connection is no longer used. Requests need no timers of their own.
///
/// An unused connection is pinged, too: a write to a server that is already frozen would have an unknown outcome.
async fn timed_out<P: Protocol>(in_flight: &Mutex<InFlight<P>>, ping: &Notify, ping_timeout: Duration) {
    // In ticks, so that a stall of this process does not count against the server.
    let mut silence = Duration::ZERO;
    loop {
        sleep(TICK).await;
        let mut in_flight = in_flight.lock();
        silence = if std::mem::take(&mut in_flight.has_heard) { Duration::ZERO } else { silence + TICK };
        if silence == TICK {
            ping.notify_one();
        }
        let is_over = match in_flight.waiters.values().map(|(sent, _)| sent).min() {
            Some(oldest) => oldest.elapsed() > RESPONSE_TIMEOUT,
            None => in_flight.last_sent.is_none_or(|sent| sent.elapsed() > IDLE_TIMEOUT),
        };
        if is_over || silence >= TICK + ping_timeout {
            return;
        }
    }
}
