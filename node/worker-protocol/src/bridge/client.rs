//! The end of a bridge that sends requests.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response, Version};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use naru_connections::BodyWith;
use naru_shares::Permit;
use naru_tasks::event_loops;
use naru_wasi_shim::{ConnectDeadline, HttpBody, NetworkError};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::{
    io::Interest,
    net::UnixStream,
    sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit},
};

use super::{
    broken,
    channel::{Channel, MAX_HEAD, Receiver},
    closed, head,
};

/// A lane without requests is closed after this time, or twice that. A node has thousands of idle containers.
const IDLE: Duration = Duration::from_secs(15);
/// How long a request waits while the maximum number is in flight.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// Sends a request on a lane that its event loop has opened, so that it stays on its thread. Without such a lane, it takes the
/// one with the fewest requests, or opens another if all are busy.
pub struct Client {
    lanes: Arc<Lanes>,
    max_lanes: usize,
    max_requests: usize,
    requests: Arc<Semaphore>,
    /// Held while a lane is opened.
    connecting: tokio::sync::Mutex<()>,
}

/// An extension of a response whose body had already failed when its head was read.
#[derive(Clone, Copy)]
pub struct CutOff;

/// The socket for a new lane, and the permit that is held until the lane is closed.
pub type LaneSocket = (UnixStream, Option<Permit>);

/// Locked only briefly.
type Lanes = Mutex<Vec<Arc<Lane>>>;

/// The list of lanes holds a reference, and so does each request.
struct Lane {
    number: usize,
    /// The event loop that reads and writes the socket. `None` for the shared runtime.
    event_loop: Option<usize>,
    channel: Arc<Channel>,
    was_used: AtomicBool,
}

/// Held until a request's body is sent and its response is dropped.
struct InFlight {
    lane: Arc<Lane>,
    _permit: OwnedSemaphorePermit,
}

impl Client {
    /// Requests beyond `max_requests` wait for up to ten seconds. The server must allow as many.
    pub fn new(max_requests: usize, max_lanes: usize) -> Self {
        let requests = Arc::new(Semaphore::new(max_requests));
        Self {
            lanes: Arc::default(),
            max_lanes,
            max_requests,
            requests,
            connecting: tokio::sync::Mutex::default(),
        }
    }

    /// Sends a request. The handler of [`serve`](super::serve) gets `sender` with it. If a socket is needed, `connect` gets the
    /// number of its lane, from 0.
    ///
    /// # Errors
    /// [`NetworkError::Refused`] if the request has not left this process, or the handler's error.
    pub async fn send<F: Future<Output = Result<LaneSocket, NetworkError>>>(
        &self,
        connect: impl FnOnce(usize) -> F,
        sender: impl Serialize,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        // The streams of one HTTP/2 connection are concurrent requests, which need all threads of the server.
        let event_loop = event_loops::current().filter(|_| request.version() != Version::HTTP_2);
        let deadline = request.extensions().get().copied();
        let permit = match self.requests.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => Box::pin(self.wait_for_permit(deadline)).await?,
        };
        let (head, body) = (head::encode_request(&sender, &request), request.into_body());
        if head.len() > MAX_HEAD {
            return Err(NetworkError::Other("the request's headers are too large".into()));
        }
        let lane = match self.choose(event_loop) {
            (Some(lane), None) => lane,
            // Boxed, so that all other requests stay small.
            (busy, _) => Box::pin(self.add_lane(event_loop, busy, connect)).await?,
        };
        // The permit outlives the receiver, so the server learns of this request's end before it gets the next.
        let in_flight = Arc::new(InFlight { lane, _permit: permit });
        let space = in_flight.lane.channel.reserve(head.len()).await.ok_or_else(closed)?;
        let mut response = in_flight.begin(space, head, body)?;
        let head = poll_fn(|context| response.poll_head(context)).await?;
        in_flight.response(&head, response)
    }

    async fn wait_for_permit(
        &self,
        deadline: Option<ConnectDeadline>,
    ) -> Result<OwnedSemaphorePermit, NetworkError> {
        let waiting = pin!(tokio::time::timeout(MAX_WAIT, self.requests.clone().acquire_owned()));
        let permit = ConnectDeadline::limit(deadline, || false, waiting).await?.ok().and_then(Result::ok);
        permit.ok_or(NetworkError::TooManyRequests { limit: self.max_requests, waited: MAX_WAIT })
    }

    /// Whether another request would have to wait.
    pub fn is_full(&self) -> bool {
        self.requests.available_permits() == 0
    }

    /// Whether a request is in flight.
    pub fn is_in_use(&self) -> bool {
        self.lanes.lock().iter().any(|lane| Arc::strong_count(lane) > 1)
    }

    /// Closes each lane when its requests have ended.
    pub fn close(&self) {
        self.lanes.lock().clear();
    }

    /// The best lane for a request that should stay on `event_loop`, and the number for a new one if that would be better.
    fn choose(&self, event_loop: Option<usize>) -> (Option<Arc<Lane>>, Option<usize>) {
        let mut lanes = self.lanes.lock();
        lanes.retain(|lane| !lane.channel.is_closed());
        // A lane that is left from the container's start would take the place of an event loop's for as long as requests come.
        let is_left_over = |lane: &Arc<Lane>| lane.event_loop.is_none() && Arc::strong_count(lane) == 1;
        if event_loop.is_some() && self.max_lanes > 1 && lanes.iter().all(is_left_over) {
            lanes.clear();
        }
        let is_foreign = |lane: &Lane| event_loop.is_none() || lane.event_loop != event_loop;
        let best = lanes.iter().min_by_key(|lane| (is_foreign(lane), Arc::strong_count(lane)));
        let is_short = lanes.len() < self.max_lanes
            && best.is_none_or(|lane| is_foreign(lane) && Arc::strong_count(lane) > 1);
        let is_free = |number: &usize| lanes.iter().all(|lane| lane.number != *number);
        if let Some(lane) = best {
            lane.was_used.store(true, Relaxed);
        }
        (best.cloned(), is_short.then(|| (0..self.max_lanes).find(is_free)).flatten())
    }

    /// Returns a new lane, or else a `busy` one if that is not possible at once.
    async fn add_lane<F: Future<Output = Result<LaneSocket, NetworkError>>>(
        &self,
        event_loop: Option<usize>,
        busy: Option<Arc<Lane>>,
        connect: impl FnOnce(usize) -> F,
    ) -> Result<Arc<Lane>, NetworkError> {
        let _turn = match (self.connecting.try_lock(), busy) {
            (Ok(turn), _) => turn,
            (Err(_), Some(busy)) => return Ok(busy),
            (Err(_), None) => self.connecting.lock().await,
        };
        let (busy, number) = self.choose(event_loop);
        let Some(number) = number else { return busy.ok_or_else(closed) };
        let opened = async { self.open(number, connect(number).await?).await };
        opened.await.or_else(|error| busy.ok_or(error))
    }

    async fn open(&self, number: usize, (socket, permit): LaneSocket) -> Result<Arc<Lane>, NetworkError> {
        // The server speaks first. Until it has, a request can still go elsewhere if that process exits.
        if socket.ready(Interest::READABLE).await.map_err(broken)?.is_read_closed() {
            return Err(closed());
        }
        let lane = Arc::new(Lane {
            number,
            event_loop: event_loops::current(),
            channel: Channel::of_client(),
            was_used: AtomicBool::new(true),
        });
        self.lanes.lock().push(lane.clone());
        spawn_tasks(&self.lanes, &lane, socket, permit);
        Ok(lane)
    }
}

/// Not async, so that the tasks are compiled with this crate's optimisation, and not with that of the caller.
fn spawn_tasks(lanes: &Arc<Lanes>, lane: &Arc<Lane>, socket: UnixStream, permit: Option<Permit>) {
    let channel = lane.channel.clone();
    tokio::spawn(async move {
        channel.run(socket, |_| async {}).await;
        drop(permit);
    });
    tokio::spawn(close_when_idle(Arc::downgrade(lanes), Arc::downgrade(lane)));
}

async fn close_when_idle(lanes: Weak<Lanes>, own: Weak<Lane>) {
    while own.strong_count() > 0 {
        tokio::time::sleep(IDLE).await;
        let Some(lanes) = lanes.upgrade() else { return };
        lanes.lock().retain(|lane| {
            Arc::as_ptr(lane) != own.as_ptr()
                || lane.was_used.swap(false, Relaxed)
                || Arc::strong_count(lane) > 1
        });
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        self.channel.finish();
    }
}

impl InFlight {
    /// Queues the head. The body gets a task of its own, because it may outlast the response.
    fn begin(
        self: &Arc<Self>,
        space: SemaphorePermit<'_>,
        head: Vec<u8>,
        body: HttpBody,
    ) -> Result<Receiver, NetworkError> {
        let (response, upload) =
            self.lane.channel.open(space, &head, !body.is_end_stream()).ok_or_else(closed)?;
        if let Some(mut upload) = upload {
            let in_flight = self.clone();
            tokio::spawn(async move {
                upload.send_body(body).await;
                drop((upload, in_flight));
            });
        }
        Ok(response)
    }

    fn response(
        self: &Arc<Self>,
        head: &Bytes,
        mut body: Receiver,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let (mut response, length) = head::decode_response(head)?;
        body.length = length;
        if body.is_cut_off() {
            response.extensions_mut().insert(CutOff);
        }
        Ok(response.map(|()| BodyWith::new(body, self.clone()).boxed_unsync()))
    }
}
