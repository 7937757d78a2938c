//! Flow control for the output of one namespace's guests.
//!
//! The runtime handles a worker's messages in order, so output that is on its way delays the calls and logs of all guests.
//! Each namespace may therefore have only a window of output that the runtime has not confirmed. Further output waits
//! here, and its guests wait, too, without blocking a thread.

use std::{collections::VecDeque, mem, sync::Arc, time::Duration};

use naru_records::SpanId;
use naru_wasi_shim::{Backpressure, LogStream};
use naru_worker_protocol::{ContainerId, FromWorker, MAX_OUTPUT, MAX_OUTPUT_LINES, Report};
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::Notify};

use crate::outbox::Outbox;

/// The cost of the output that may be unconfirmed. Guests wait when as much again is queued.
const WINDOW: usize = 64 << 10;
/// A byte costs 1. Each line costs this in addition, for its timestamp and its record. The most lines of a message fill a window.
const LINE_COST: usize = 64;
/// The memory of the queue in bytes, beyond which output is dropped. Only guests that do not wait get there.
const MAX_QUEUED: usize = 8 << 20;
/// The longest time for which output delays the exit of its container. The runtime kills a worker that takes too long.
const EXIT_DELAY: Duration = Duration::from_secs(5);
const DROPPED: &[u8] =
    b"naru: output is dropped, because the namespace writes faster than the node can log\n";

pub struct LogQueue {
    outbox: Arc<Outbox>,
    runtime: Handle,
    window: Mutex<Window>,
    drained: Arc<Notify>,
}

/// Invariant: entries are queued only while the window is full, and then a task waits for the confirmation.
#[derive(Default)]
struct Window {
    unconfirmed: usize,
    queue: VecDeque<Entry>,
    queued_cost: usize,
    queued_bytes: usize,
    is_dropping: bool,
}

struct Entry {
    container: ContainerId,
    report: Report,
    cost: usize,
}

impl LogQueue {
    pub fn new(outbox: Arc<Outbox>) -> Self {
        Self { outbox, runtime: Handle::current(), window: Mutex::default(), drained: Arc::default() }
    }

    pub fn write(
        self: &Arc<Self>,
        container: ContainerId,
        request: Option<SpanId>,
        stream: LogStream,
        mut bytes: &[u8],
    ) {
        let window = &mut *self.window.lock();
        if window.queued_bytes + bytes.len() > MAX_QUEUED {
            if !mem::replace(&mut window.is_dropping, true) {
                let report = Report::Log { request: None, stream: LogStream::Stderr, bytes: DROPPED.into() };
                self.push(window, Entry { container, report, cost: DROPPED.len() });
            }
            return;
        }
        while !bytes.is_empty() {
            let lines = bytes[..bytes.len().min(MAX_OUTPUT)]
                .split_inclusive(|byte| *byte == b'\n')
                .take(MAX_OUTPUT_LINES);
            let (count, length) =
                lines.fold((0, 0), |(count, length), line| (count + 1, length + line.len()));
            let report = Report::Log { request, stream, bytes: bytes[..length].to_vec() };
            self.push(window, Entry { container, report, cost: length + count * LINE_COST });
            bytes = &bytes[length..];
        }
    }

    /// Sends the last report of a container, after its output.
    pub fn finish(self: &Arc<Self>, container: ContainerId, report: Report) {
        let window = &mut *self.window.lock();
        let entry = Entry { container, report, cost: 0 };
        if window.queue.iter().all(|queued| queued.container != container) {
            return self.send(entry);
        }
        window.enqueue(entry);
        let this = self.clone();
        self.runtime.spawn(async move {
            // A deadline, not a wait for a state: the container's entries that are still queued then bypass the window.
            tokio::time::sleep(EXIT_DELAY).await;
            let window = &mut *this.window.lock();
            for _ in 0..window.queue.len() {
                match window.dequeue().expect("they were counted") {
                    entry if entry.container == container => this.send(entry),
                    entry => window.enqueue(entry),
                }
            }
        });
    }

    pub fn backpressure(&self) -> Option<Backpressure> {
        let window = self.window.lock();
        (window.queued_cost >= WINDOW).then(|| Box::pin(self.drained.clone().notified_owned()) as _)
    }

    fn push(self: &Arc<Self>, window: &mut Window, entry: Entry) {
        if window.is_full() {
            return window.enqueue(entry);
        }
        window.unconfirmed += entry.cost;
        self.send(entry);
        if window.is_full() {
            self.runtime.spawn(self.clone().drain());
        }
    }

    fn send(&self, entry: Entry) {
        let is_urgent = matches!(entry.report, Report::Exited(..));
        self.outbox.send(&FromWorker::Report { container: entry.container, report: entry.report }, is_urgent);
    }

    /// Sends a window after each confirmation, until one is not full.
    async fn drain(self: Arc<Self>) {
        loop {
            self.outbox.barrier().await;
            let window = &mut *self.window.lock();
            window.unconfirmed = 0;
            while !window.is_full()
                && let Some(entry) = window.dequeue()
            {
                window.unconfirmed += entry.cost;
                self.send(entry);
            }
            if window.queued_cost < WINDOW {
                window.is_dropping = false;
                self.drained.notify_waiters();
            }
            if !window.is_full() {
                return window.queue.shrink_to_fit();
            }
        }
    }
}

impl Window {
    fn is_full(&self) -> bool {
        self.unconfirmed >= WINDOW
    }

    fn enqueue(&mut self, entry: Entry) {
        self.queued_cost += entry.cost;
        self.queued_bytes += entry.size();
        self.queue.push_back(entry);
    }

    fn dequeue(&mut self) -> Option<Entry> {
        let entry = self.queue.pop_front()?;
        self.queued_cost -= entry.cost;
        self.queued_bytes -= entry.size();
        Some(entry)
    }
}

impl Entry {
    /// Its memory in bytes.
    fn size(&self) -> usize {
        size_of::<Self>() + if let Report::Log { bytes, .. } = &self.report { bytes.len() } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use naru_worker_protocol::{self as protocol, socket_pair};
    use tokio::net::UnixStream;

    use super::*;

    /// The runtime's side of the connection.
    struct Peer {
        socket: UnixStream,
        outbox: Arc<Outbox>,
        unconfirmed: Vec<u64>,
    }

    impl Peer {
        fn new() -> Self {
            let (socket, theirs) = socket_pair().unwrap();
            Self { socket, outbox: Outbox::start(theirs).unwrap(), unconfirmed: Vec::new() }
        }

        fn queue(&self) -> Arc<LogQueue> {
            Arc::new(LogQueue::new(self.outbox.clone()))
        }

        /// The output up to a report of another kind.
        async fn output(&mut self, confirms: bool) -> Vec<u8> {
            let mut output = Vec::new();
            loop {
                for call in self.unconfirmed.extract_if(.., |_| confirms) {
                    self.outbox.deliver(call, Default::default());
                }
                match protocol::read(&mut self.socket).await.unwrap() {
                    FromWorker::Call { call, .. } => self.unconfirmed.push(call),
                    FromWorker::Report { report: Report::Log { bytes, .. }, .. } => output.extend(bytes),
                    _ => return output,
                }
            }
        }
    }

    fn last_report() -> Report {
        Report::DatagramFrom(([127, 0, 0, 1], 1).into())
    }

    #[tokio::test]
    async fn a_flood_waits_behind_the_output_of_others_and_arrives_whole() {
        let mut peer = Peer::new();
        let (flooding, neighbour) = (peer.queue(), peer.queue());
        let flood: String = (0..100_000).flat_map(|number| [number.to_string(), "\n".into()]).collect();
        flooding.write(1, None, LogStream::Stdout, flood.as_bytes());
        let waiting = flooding.backpressure().expect("its guests wait");
        flooding.finish(1, last_report());
        assert!(neighbour.backpressure().is_none());
        neighbour.finish(2, last_report());

        let first = peer.output(false).await;
        assert!(first.len() < WINDOW, "{}", first.len());
        assert!([first, peer.output(true).await].concat() == flood.as_bytes());
        waiting.await;
        assert!(flooding.backpressure().is_none());
    }

    #[tokio::test]
    async fn the_output_of_a_guest_that_does_not_wait_is_bounded_and_its_exit_gets_through() {
        let mut peer = Peer::new();
        let queue = peer.queue();
        for _ in 0..1000 {
            queue.write(1, None, LogStream::Stdout, &vec![b'x'; 64 << 10]);
        }
        queue.finish(1, last_report());
        let output = peer.output(false).await;
        assert!(output.len() < MAX_QUEUED + 2 * WINDOW && output.ends_with(DROPPED), "{}", output.len());
    }
}
