//! The runtime's side of the connection to one worker.

use std::{
    collections::HashMap,
    io,
    os::fd::OwnedFd,
    sync::{
        Arc, LazyLock, OnceLock, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use naru_linux_containers::{Cgroup, Resources};
use naru_shares::Pool;
use naru_tasks::{Hang, HangDetector, TICK};
use naru_wasi_shim::Descriptors;
use naru_worker_protocol::{
    self as protocol, Command, ContainerId, FromWorker, MAX_CALLS, MAX_DESCRIPTORS, ToWorker, Usage,
    WireError, socket_pair,
};
use parking_lot::Mutex;
use rustix::net::{AddressFamily, Shutdown, SocketFlags, SocketType, socketpair};
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, Interest},
    net::{
        UnixStream,
        unix::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::{OwnedSemaphorePermit, Semaphore, SetOnce, mpsc, oneshot},
    task::coop::consume_budget,
    time::Instant,
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    abandoned::AbandonedRequests,
    hosted::{HostedContainer, exited},
    supervisor::{self, Launch, WorkerEnds},
};

/// The connections that wait to be sent to any worker.
static CONNECTIONS: LazyLock<Pool> =
    LazyLock::new(|| Pool::new("connections on their way to a worker", 8192));
/// The most messages that wait to be sent to one worker: more than all calls, replies and connections that can be in flight.
/// A worker that guesses the numbers of calls can reply to them without reading any.
const MAX_QUEUED: usize = 1 << 16;
/// The most replies with a descriptor that wait to be sent to one worker.
const MAX_QUEUED_DESCRIPTORS: usize = 4;
/// The most lines of a worker's own messages that are logged in a minute, and the most bytes of each.
const STDERR: (usize, u64) = (200, 1000);
/// The time for a reply with the usage of containers. After it, the last known figures are used.
const STATS_TIMEOUT: Duration = Duration::from_secs(1);
/// For each container of a worker, its figures are reused this long. They are read one by one, and fetched all at once.
const STATS_LIFETIME: Duration = Duration::from_micros(100);
/// A worker's memory limit in bytes is this, plus twice the limits of its containers: the engine only estimates what the
/// host holds for them.
const BASE_MEMORY: u64 = 256 << 20;
/// How long the last messages of a worker that has exited are read.
const DRAIN: Duration = Duration::from_millis(200);

pub struct Link {
    /// For the log.
    group: String,
    is_shared: bool,
    /// The number of the worker's event loops.
    pub threads: usize,
    queue: mpsc::Sender<Queued>,
    /// The runtime's end of the socket for [`SocketQuery`](protocol::SocketQuery)s.
    sockets: OwnedFd,
    pid: SetOnce<u32>,
    cgroup: OnceLock<Cgroup>,
    /// The number of reports that were handled.
    reports: AtomicU64,
    /// Locked while a probe waits, so that all share its ping.
    probes: tokio::sync::Mutex<ProbeState>,
    pub abandoned: AbandonedRequests,
    /// `None` once the worker has exited. Locked only briefly.
    state: Mutex<Option<LinkState>>,
    last_call: AtomicU64,
    calls_of_worker: Arc<Semaphore>,
    replies_with_descriptors: Arc<Semaphore>,
    /// The last request for the usage of containers. Locked only briefly.
    stats: Mutex<Option<Arc<StatsRound>>>,
    /// As of that request.
    pub descriptors: Mutex<Option<Descriptors>>,
    /// Why the worker has exited, or is being killed.
    reason: OnceLock<ExitReason>,
    exited: CancellationToken,
}

enum ExitReason {
    /// The worker has no containers left.
    NotNeeded,
    Lost(String),
}

impl ExitReason {
    fn as_str(&self) -> &str {
        match self {
            Self::NotNeeded => "it is not needed any more",
            Self::Lost(reason) => reason,
        }
    }
}

#[derive(Default)]
struct LinkState {
    containers: HashMap<ContainerId, Weak<dyn HostedContainer>>,
    replies: HashMap<u64, oneshot::Sender<Vec<u8>>>,
}

struct ProbeState {
    /// The time of the last sign of life that a probe has waited for.
    seen_alive_at: Instant,
    /// The reply to the last ping. It outlives a probe that gives up, so that callers cannot pile up pings.
    reply: Option<oneshot::Receiver<Vec<u8>>>,
}

struct StatsRound {
    deadline: Instant,
    /// Set when the worker has replied.
    expires_at: SetOnce<Instant>,
}

enum Queued {
    /// The permit bounds the queue, for the messages whose number others choose.
    Message { frame: Frame, permit: Option<Box<dyn Send>> },
    /// A call with descriptors. Its caller owns the frame, so that a worker that does not read cannot keep them open here.
    Call { call: u64, frame: Weak<Mutex<Option<Frame>>> },
}

struct Frame {
    bytes: Vec<u8>,
    descriptors: Vec<OwnedFd>,
}

/// Keeps a worker running.
pub struct Worker(pub Arc<Link>);

impl Drop for Worker {
    fn drop(&mut self) {
        self.0.reason.get_or_init(|| ExitReason::NotNeeded);
        self.0.wake_supervisor();
    }
}

impl Link {
    /// Starts a worker in the background. Messages wait for it.
    pub fn start(launch: Launch) -> io::Result<Arc<Self>> {
        let ((control, its_control), (stderr, its_stderr)) = (socket_pair()?, socket_pair()?);
        let (sockets, its_sockets) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        let (queue, queued) = mpsc::channel(MAX_QUEUED);
        let link = Arc::new(Self {
            group: launch.settings.group.clone(),
            is_shared: launch.settings.is_shared,
            threads: launch.settings.threads(),
            queue,
            sockets,
            pid: SetOnce::new(),
            cgroup: OnceLock::new(),
            reports: AtomicU64::new(0),
            probes: tokio::sync::Mutex::new(ProbeState { seen_alive_at: Instant::now(), reply: None }),
            abandoned: AbandonedRequests::default(),
            state: Mutex::new(Some(LinkState::default())),
            last_call: AtomicU64::new(0),
            calls_of_worker: Arc::new(Semaphore::new(MAX_CALLS)),
            replies_with_descriptors: Arc::new(Semaphore::new(MAX_QUEUED_DESCRIPTORS)),
            stats: Mutex::default(),
            descriptors: Mutex::default(),
            reason: OnceLock::new(),
            exited: CancellationToken::new(),
        });
        let ((start, started), (reap, reaped)) = (oneshot::channel(), oneshot::channel());
        let ends = WorkerEnds { control: its_control, sockets: its_sockets, stderr: its_stderr };
        let supervised = link.clone();
        thread::Builder::new().name("naru-worker".into()).spawn(move || {
            let container = |id| supervised.container(id);
            let status = supervisor::run(&launch, ends, &supervised.sockets, &container, |pid, cgroup| {
                let _ = cgroup.map(|cgroup| supervised.cgroup.set(cgroup));
                supervised.update_cgroup();
                let _ = start.send(());
                let _ = supervised.pid.set(pid);
            });
            let _ = reap.send(status);
        })?;
        let (input, output) = control.into_split();
        let written = link.clone();
        let writer = AbortOnDropHandle::new(tokio::spawn(async move {
            let _ = started.await;
            written.write(output, queued).await
        }));
        let watched = link.clone();
        tokio::spawn(async move {
            watched.watch(input, stderr, reaped).await;
            drop(writer);
        });
        Ok(link)
    }

    pub fn is_alive(&self) -> bool {
        self.reason.get().is_none()
    }

    /// Whether the worker has exited, or is being killed, although it was needed.
    pub fn is_lost(&self) -> bool {
        matches!(self.reason.get(), Some(ExitReason::Lost(_)))
    }

    /// Completes when the process has been reaped, and its containers have exited.
    pub async fn exited(&self) {
        self.exited.cancelled().await;
    }

    /// Kills the worker, without waiting for that.
    pub fn kill(&self, reason: &str) {
        self.reason.get_or_init(|| ExitReason::Lost(reason.to_owned()));
        self.wake_supervisor();
    }

    fn wake_supervisor(&self) {
        let _ = rustix::net::shutdown(&self.sockets, Shutdown::Both);
    }

    /// The message for the containers of a worker that has exited.
    fn end_message(&self) -> String {
        let whose = if self.is_shared { "the node's shared" } else { "the container's" };
        format!("{whose} worker process has ended: {}", self.reason.get().map_or("", ExitReason::as_str))
    }

    pub fn add(&self, id: ContainerId, container: Weak<dyn HostedContainer>) {
        if let Some(state) = &mut *self.state.lock() {
            state.containers.insert(id, container);
        }
        self.update_cgroup();
    }

    pub fn remove(&self, id: ContainerId) {
        let was_known =
            self.state.lock().as_mut().is_some_and(|state| state.containers.remove(&id).is_some());
        if was_known {
            self.send(&ToWorker::Remove { container: id });
        }
    }

    pub fn container(&self, id: ContainerId) -> Option<Arc<dyn HostedContainer>> {
        self.state.lock().as_ref()?.containers.get(&id)?.upgrade()
    }

    /// Gives the worker the CPU weight and the limits of its containers together. Memory that has just been freed may
    /// still be in use, so this is not called when one exits.
    pub fn update_cgroup(&self) {
        let Some(cgroup) = self.cgroup.get() else { return };
        let containers: Vec<_> =
            self.state.lock().iter().flat_map(|state| state.containers.values().cloned()).collect();
        let limits: Vec<_> =
            containers.iter().filter_map(Weak::upgrade).map(|container| container.limits()).collect();
        // A container without a limit counts with the engine's default.
        let memory =
            limits.iter().map(|limits| limits.memory_bytes.unwrap_or(4 << 30).min(1 << 44)).sum::<u64>();
        // The engine cannot throttle SQLite within an expression. One more CPU is for the worker's own threads.
        let millis: Option<u64> =
            limits.iter().map(|limits| Some(limits.cpu_limit_millis?.min(1 << 20))).sum();
        let resources = Resources {
            cpu_quota: Some(millis.map_or(-1, |millis| (millis.cast_signed() + 1000) * 100)),
            cpu_shares: Some(limits.iter().map(|limits| limits.cpu_shares).sum::<u64>().clamp(2, 262_144)),
            memory_limit: Some((BASE_MEMORY + 2 * memory).cast_signed()),
            ..Resources::default()
        };
        if let Err(error) = cgroup.limit(&resources) {
            tracing::warn!(group = self.group, %error, "cannot set the limits of a worker");
        }
    }

    pub fn send(&self, message: &ToWorker) {
        self.enqueue(message, Vec::new(), None);
    }

    /// Hands a connection over. It is closed if too many of this namespace wait.
    pub fn send_connection(&self, message: &ToWorker, namespace: &str, connection: OwnedFd) -> bool {
        let Ok(permit) = CONNECTIONS.share(namespace).try_take(1) else { return false };
        self.enqueue(message, vec![connection], Some(Box::new(permit)));
        true
    }

    /// Waits until a descriptor may be created for a reply. A worker that does not read could otherwise pile them up.
    pub async fn turn_for_descriptor(&self) -> OwnedSemaphorePermit {
        self.replies_with_descriptors.clone().acquire_owned().await.expect("it is never closed")
    }

    /// Updates the usage of all containers, unless it is recent. Waits only once for a worker that does not reply.
    pub async fn update_stats(self: &Arc<Self>) {
        let round = {
            let (mut last, now) = (self.stats.lock(), Instant::now());
            last.take_if(|round| round.expires_at.get().is_some_and(|time| *time <= now));
            let begin = || {
                let round =
                    Arc::new(StatsRound { deadline: now + STATS_TIMEOUT, expires_at: SetOnce::new() });
                tokio::spawn(self.clone().fetch_stats(round.clone()));
                round
            };
            last.get_or_insert_with(begin).clone()
        };
        let _ = tokio::time::timeout_at(round.deadline, round.expires_at.wait()).await;
    }

    async fn fetch_stats(self: Arc<Self>, round: Arc<StatsRound>) {
        let usage: Option<Usage> = self.call(0, Command::Stats, Vec::new()).await.ok();
        *self.descriptors.lock() = usage.as_ref().map(|usage| usage.descriptors);
        let all = usage.map(|usage| usage.containers).unwrap_or_default();
        let count = u32::try_from(all.len()).unwrap_or(u32::MAX);
        for (id, stats) in all {
            if let Some(container) = self.container(id) {
                container.set_stats(stats);
            }
        }
        let _ = round.expires_at.set(Instant::now() + STATS_LIFETIME * count);
    }

    fn enqueue(&self, message: &ToWorker, descriptors: Vec<OwnedFd>, permit: Option<Box<dyn Send>>) {
        self.push(Queued::Message { frame: Frame::new(message, descriptors), permit });
    }

    fn push(&self, queued: Queued) {
        // If the worker has exited, its containers are notified.
        if let Err(mpsc::error::TrySendError::Full(_)) = self.queue.try_send(queued) {
            self.kill("it does not read its messages");
        }
    }

    /// Sends a command, and waits for the reply. Callers set a timeout. A command with descriptors is withdrawn if its caller
    /// gives up before it is sent.
    ///
    /// # Errors
    /// A user-facing message.
    pub async fn call<T: DeserializeOwned>(
        &self,
        container: ContainerId,
        command: Command,
        descriptors: Vec<OwnedFd>,
    ) -> Result<T, String> {
        let (call, reply) = self.register_call()?;
        let frame = Frame::new(&ToWorker::Call { call, container, command }, descriptors);
        let _unsent = if frame.descriptors.is_empty() {
            self.push(Queued::Message { frame, permit: None });
            None
        } else {
            let frame = Arc::new(Mutex::new(Some(frame)));
            self.push(Queued::Call { call, frame: Arc::downgrade(&frame) });
            Some(frame)
        };
        let reply = reply.await.map_err(|_| self.end_message())?;
        let reply = protocol::decode::<Result<T, String>>(&reply)
            .map_err(|error| format!("the worker's reply is invalid: {error}"))?;
        reply.map_err(|message| format!("{message:.2000}"))
    }

    /// Returns the number of a new call. It counts against the worker until that replies, even if the receiver is dropped.
    fn register_call(&self) -> Result<(u64, oneshot::Receiver<Vec<u8>>), String> {
        let (call, (sender, reply)) = (self.last_call.fetch_add(1, Relaxed), oneshot::channel());
        {
            let mut state = self.state.lock();
            let replies = &mut state.as_mut().ok_or_else(|| self.end_message())?.replies;
            if replies.len() >= 8 * MAX_CALLS {
                self.kill("it does not respond");
            }
            replies.insert(call, sender);
        }
        Ok((call, reply))
    }

    /// Removes a call from those in flight, and returns the sender for its reply.
    fn end_call(&self, call: u64) -> Option<oneshot::Sender<Vec<u8>>> {
        self.state.lock().as_mut()?.replies.remove(&call)
    }

    /// Handles the worker's messages until it has exited, and then terminates its containers.
    async fn watch(
        self: &Arc<Self>,
        input: OwnedReadHalf,
        stderr: UnixStream,
        reaped: oneshot::Receiver<String>,
    ) {
        let reading = async {
            // In one task, so that no time counts against the worker in which its replies cannot be read.
            tokio::select! {
                error = self.read(input) => {
                    if error.kind() == io::ErrorKind::InvalidData {
                        self.kill(&supervisor::broken_protocol(&error));
                    }
                }
                hang = self.until_hung() => self.kill(&hang.to_string()),
            }
            self.wake_supervisor();
        };
        let mut both = std::pin::pin!(futures::future::join(reading, self.log(stderr)));
        let mut reaped = std::pin::pin!(reaped);
        let (status, said) = tokio::select! {
            ((), said) = &mut both => (reaped.await, said),
            status = &mut reaped => (status, tokio::time::timeout(DRAIN, both).await.unwrap_or_default().1),
        };
        let reason = self.reason.get_or_init(|| {
            ExitReason::Lost(format!("{} {said}", status.unwrap_or_default()).trim_end().to_owned())
        });
        let state = self.state.lock().take().unwrap_or_default();
        if !state.containers.is_empty() {
            tracing::warn!(
                group = self.group,
                containers = state.containers.len(),
                reason = reason.as_str(),
                "a worker has exited"
            );
        }
        self.abandoned.record();
        for container in state.containers.values().filter_map(Weak::upgrade) {
            container.lose(self.end_message());
        }
        self.exited.cancel();
    }

    /// Waits until the worker has responded or exited, or turns out to be slow rather than frozen.
    pub async fn wait_for_sign_of_life(&self) {
        let (called_at, mut probes) = (Instant::now(), self.probes.lock().await);
        let Some(pid) = self.pid.get().filter(|_| probes.seen_alive_at < called_at) else { return };
        // A reply that has already arrived says nothing about the present.
        let is_in_flight = probes
            .reply
            .as_mut()
            .is_some_and(|reply| matches!(reply.try_recv(), Err(oneshot::error::TryRecvError::Empty)));
        if !is_in_flight {
            let Ok((call, reply)) = self.register_call() else { return };
            self.send(&ToWorker::Call { call, container: 0, command: Command::Ping });
            probes.reply = Some(reply);
        }
        let Some(reply) = probes.reply.as_mut() else { return };
        let mut detector = HangDetector::new(*pid);
        while tokio::time::timeout(TICK, &mut *reply).await.is_err() {
            detector.tick();
            if !detector.is_motionless() {
                break;
            }
        }
        probes.seen_alive_at = Instant::now();
    }

    async fn until_hung(&self) -> Hang {
        naru_tasks::until_hung(*self.pid.wait().await, || self.ping()).await
    }

    /// Waits for a sign of life. Reports count, too, as the reply may be queued behind many of them.
    async fn ping(&self) -> bool {
        let reports = self.reports.load(Relaxed);
        let mut reply = std::pin::pin!(self.call::<()>(0, Command::Ping, Vec::new()));
        while tokio::time::timeout(TICK, &mut reply).await.is_err() && self.reports.load(Relaxed) == reports {
        }
        self.abandoned.forget();
        true
    }

    async fn read(self: &Arc<Self>, input: OwnedReadHalf) -> io::Error {
        let mut input = BufReader::new(input);
        loop {
            if let Err(error) = protocol::read(&mut input).await.and_then(|message| self.handle(message)) {
                return error;
            }
            // Reads from the buffer never yield, so a flood of short messages would keep this thread from all other tasks.
            consume_budget().await;
        }
    }

    fn handle(self: &Arc<Self>, message: FromWorker) -> io::Result<()> {
        match message {
            FromWorker::Reply { call, value } => {
                let _ = self.end_call(call).map(|caller| caller.send(value));
            }
            FromWorker::Report { container, report } => {
                if report.is_too_long() {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, "too much output in one message"));
                }
                self.reports.fetch_add(1, Relaxed);
                if let Some(container) = self.container(container) {
                    container.handle_report(report);
                }
            }
            FromWorker::Call { call, container, query } => {
                let permit = self.calls_of_worker.clone().try_acquire_owned();
                let permit = permit.ok().filter(|_| !query.is_too_long());
                let permit = permit.ok_or_else(|| {
                    io::Error::new(io::ErrorKind::InvalidData, "too many or too long calls")
                })?;
                let (link, container) = (self.clone(), self.container(container));
                tokio::spawn(async move {
                    let served = match container {
                        Some(container) => container.serve_query(query).await,
                        None => Err(exited()),
                    };
                    let (value, passed) = served.unwrap_or_else(|error| {
                        (protocol::encode(&Err::<(), _>(WireError::from(error))), None)
                    });
                    let (descriptor, turn) = passed.unzip();
                    link.enqueue(
                        &ToWorker::Reply { call, value },
                        Vec::from_iter(descriptor),
                        Some(Box::new((permit, turn))),
                    );
                });
            }
        }
        Ok(())
    }

    /// Logs the worker's own messages, and returns the one that came just before its exit, if any.
    async fn log(&self, stderr: UnixStream) -> String {
        let (mut stderr, mut last) = (BufReader::new(stderr), (Instant::now(), String::new()));
        let (mut since, mut count) = (Instant::now(), 0);
        loop {
            let mut line = Vec::new();
            if (&mut stderr).take(STDERR.1).read_until(b'\n', &mut line).await.unwrap_or(0) == 0 {
                return if last.0.elapsed() < Duration::from_secs(1) { last.1 } else { String::new() };
            }
            last = (Instant::now(), String::from_utf8_lossy(&line).trim().replace(char::is_control, " "));
            if since.elapsed() > Duration::from_mins(1) {
                (since, count) = (last.0, 0);
            }
            count += 1;
            if count <= STDERR.0 {
                tracing::info!(group = self.group, "worker: {}", last.1);
            }
            consume_budget().await;
        }
    }

    async fn write(&self, output: OwnedWriteHalf, mut queued: mpsc::Receiver<Queued>) -> io::Result<()> {
        while let Some(next) = queued.recv().await {
            let frame = match next {
                Queued::Message { frame, permit } => {
                    // Before the worker can act on a reply, and make its next call.
                    drop(permit);
                    frame
                }
                Queued::Call { call, frame } => {
                    let Some(frame) = frame.upgrade().and_then(|frame| frame.lock().take()) else {
                        self.end_call(call);
                        continue;
                    };
                    frame
                }
            };
            frame.send(output.as_ref()).await?;
        }
        Ok(())
    }
}

impl Frame {
    fn new(message: &ToWorker, descriptors: Vec<OwnedFd>) -> Self {
        Self { bytes: protocol::frame(Vec::new(), message, descriptors.len()), descriptors }
    }

    async fn send(&self, socket: &UnixStream) -> io::Result<()> {
        let (mut rest, mut batches) = (&self.bytes[..], self.descriptors.chunks(MAX_DESCRIPTORS).peekable());
        while !rest.is_empty() {
            let batch = batches.next().unwrap_or_default();
            // Each batch needs a byte to travel with.
            let bytes = if batches.peek().is_some() { &rest[..1] } else { rest };
            rest =
                &rest[socket.async_io(Interest::WRITABLE, || protocol::send(socket, bytes, batch)).await?..];
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use futures::FutureExt as _;
    use naru_worker_protocol::WorkerSettings;

    use super::*;

    /// Starts a worker that neither reads nor writes.
    async fn frozen_worker() -> Arc<Link> {
        let settings = WorkerSettings {
            group: "frozen".to_owned(),
            user: None,
            is_shared: true,
            is_unconfined: false,
            max_instances: None,
        };
        let command = Vec::from(["/bin/sh", "-c", "exec sleep 600"].map(OsString::from));
        let link = Link::start(Launch { command, settings, cgroup: None }).unwrap();
        link.pid.wait().await;
        link
    }

    #[tokio::test]
    async fn a_call_that_is_given_up_keeps_no_descriptors_in_the_queue() {
        let link = frozen_worker().await;
        let (mut ours, theirs) = socket_pair().unwrap();
        // The socket's buffer cannot take this, so all later messages stay in the queue.
        link.send(&ToWorker::KillForMemory { container: 0, message: "x".repeat(8 << 20) });
        assert!(link.call::<()>(0, Command::JoinNamespace, vec![theirs]).now_or_never().is_none());
        let read = tokio::time::timeout(Duration::from_mins(1), ours.read(&mut [0])).await;
        assert_eq!((read.unwrap().unwrap(), link.is_alive()), (0, true));
        link.kill("the test is over");
        link.exited().await;
    }

    #[tokio::test]
    async fn a_worker_that_lets_its_messages_pile_up_is_killed() {
        let link = frozen_worker().await;
        // The test does not yield in between, so none is sent.
        for _ in 0..=MAX_QUEUED {
            link.send(&ToWorker::EndDrain { container: 0 });
        }
        assert_eq!(link.reason.get().map(ExitReason::as_str), Some("it does not read its messages"));
        link.exited().await;
    }

    #[tokio::test]
    async fn probes_that_give_up_leave_only_one_ping_in_flight() {
        let link = frozen_worker().await;
        let pings = || link.state.lock().as_ref().map_or(0, |state| state.replies.len());
        // The test does not yield in between, so the detector of hangs adds no ping of its own.
        let before = pings();
        let finished = (0..20).filter_map(|_| link.wait_for_sign_of_life().now_or_never()).count();
        let after = pings();
        link.kill("the test is over");
        link.exited().await;
        assert_eq!((finished, after), (0, before + 1));
    }
}
