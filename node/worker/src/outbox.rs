//! Sends the worker's messages to the runtime, in order, from a thread of its own.
//!
//! The events of requests are summed up instead. The sums go out with the next batch, and before any urgent message.

use std::{
    collections::HashMap,
    io::{self, Write as _},
    mem,
    os::{fd::OwnedFd, unix::net::UnixStream},
    sync::Arc,
    thread,
    time::Duration,
};

use naru_shares::{Permit, Pool};
use naru_wasi_shim::RequestEvent;
use naru_worker_protocol::{
    self as protocol, ContainerId, Counter, Counts, FromWorker, MAX_CALLS, MAX_MESSAGE, Query, Report,
};
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

/// The bytes that are sent without waiting for more.
const BATCH: usize = 128 << 10;
/// The bytes that may be buffered before senders block. Output has its own flow control (see `log_queue`).
const MAX_BUFFERED: usize = 8 << 20;
/// How long a message that is not urgent waits for others. A request leaves several, and each write wakes the runtime.
const DELAY: Duration = Duration::from_millis(2);
/// The most responses in one report, if the runtime falls behind.
const MAX_RESPONSES: usize = 4096;

pub struct Outbox {
    buffer: Mutex<Buffer>,
    filled: Condvar,
    emptied: Condvar,
    calls: Pool,
    /// The last call's number, and those that wait for their replies. A call counts until then, even if its caller is gone.
    pending: Mutex<(u64, HashMap<u64, Pending>)>,
}

/// An encoded value, and its descriptor.
pub type Reply = (Vec<u8>, Option<OwnedFd>);
type Pending = (oneshot::Sender<Reply>, Permit);

/// The events of one container's requests that are not reported yet.
pub struct RequestCounters {
    container: ContainerId,
    /// Locked for single statements, also while the outbox's buffer is.
    counts: Mutex<Vec<(Counter, Counts)>>,
}

#[derive(Default)]
struct Buffer {
    frames: Vec<u8>,
    /// Those that have events.
    counters: Vec<Arc<RequestCounters>>,
    is_urgent: bool,
}

impl RequestCounters {
    pub fn new(container: ContainerId) -> Arc<Self> {
        Arc::new(Self { container, counts: Mutex::default() })
    }
}

impl Buffer {
    fn is_empty(&self) -> bool {
        self.frames.is_empty() && self.counters.is_empty()
    }

    fn push(&mut self, message: &FromWorker) {
        let before = self.frames.len();
        self.frames = protocol::frame(mem::take(&mut self.frames), message, 0);
        // The runtime would kill this process for it, with the guests of others.
        if self.frames.len() - before > MAX_MESSAGE {
            self.frames.truncate(before);
        }
    }

    fn push_counts(&mut self) {
        for counters in mem::take(&mut self.counters) {
            let all = mem::take(&mut *counters.counts.lock());
            for (counter, counts) in all {
                let report = Report::Counts(counter, counts);
                self.push(&FromWorker::Report { container: counters.container, report });
            }
        }
    }
}

impl Outbox {
    pub fn start(control: OwnedFd) -> io::Result<Arc<Self>> {
        let outbox = Arc::new(Self {
            buffer: Mutex::default(),
            filled: Condvar::new(),
            emptied: Condvar::new(),
            calls: Pool::new("calls to the runtime", MAX_CALLS as u64),
            pending: Mutex::default(),
        });
        let (own, mut control) = (outbox.clone(), UnixStream::from(control));
        // If the runtime is gone, the thread that reads exits the process.
        thread::Builder::new()
            .name("naru-outbox".into())
            .spawn(move || while control.write_all(&own.next_batch()).is_ok() {})?;
        Ok(outbox)
    }

    fn next_batch(&self) -> Vec<u8> {
        let mut buffer = self.buffer.lock();
        self.filled.wait_while(&mut buffer, |buffer| buffer.is_empty());
        self.filled.wait_while_for(&mut buffer, |buffer| !buffer.is_urgent, DELAY);
        buffer.push_counts();
        self.emptied.notify_all();
        mem::take(&mut *buffer).frames
    }

    pub fn send(&self, message: &FromWorker, is_urgent: bool) {
        self.change(|buffer| {
            if is_urgent {
                buffer.push_counts();
            }
            buffer.push(message);
            buffer.is_urgent |= is_urgent;
        });
    }

    pub fn count(&self, counters: &Arc<RequestCounters>, counter: Counter, event: RequestEvent) {
        let (is_first, is_full) = {
            let mut all = counters.counts.lock();
            let is_first = all.is_empty();
            let index = all.iter().position(|(known, _)| *known == counter).unwrap_or(all.len());
            if index == all.len() {
                all.push((counter, Counts::default()));
            }
            all[index].1.add(event);
            (is_first, all[index].1.responses.len() >= MAX_RESPONSES)
        };
        if is_first || is_full {
            self.change(|buffer| {
                buffer.counters.push(counters.clone());
                if is_full {
                    buffer.push_counts();
                }
            });
        }
    }

    /// Blocks while the buffer is full.
    fn change(&self, change: impl FnOnce(&mut Buffer)) {
        let mut buffer = self.buffer.lock();
        self.emptied.wait_while(&mut buffer, |buffer| buffer.frames.len() >= MAX_BUFFERED);
        let was_empty = buffer.is_empty();
        change(&mut buffer);
        buffer.is_urgent |= buffer.frames.len() >= BATCH;
        if was_empty || buffer.is_urgent {
            self.filled.notify_one();
        }
    }

    pub fn reply(&self, call: u64, value: Vec<u8>) {
        self.send(&FromWorker::Reply { call, value }, true);
    }

    pub async fn call(&self, container: ContainerId, namespace: &str, query: Query) -> Reply {
        let permit = self.calls.share(namespace).take(1).await;
        let (sender, reply) = oneshot::channel();
        let call = {
            let (last, pending) = &mut *self.pending.lock();
            *last += 1;
            pending.insert(*last, (sender, permit));
            *last
        };
        self.send(&FromWorker::Call { call, container, query }, true);
        reply.await.unwrap_or_default()
    }

    /// Waits until the runtime has handled all earlier reports.
    pub async fn barrier(&self) {
        // It has a share of its own, so that it does not wait behind a namespace's slow look-ups.
        self.call(0, "", Query::Barrier).await;
    }

    /// Passes a reply to its caller.
    pub fn deliver(&self, call: u64, reply: Reply) {
        if let Some((caller, _)) = self.pending.lock().1.remove(&call) {
            let _ = caller.send(reply);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_events_arrive_in_sums_before_an_urgent_message() {
        let (mut ours, theirs) = protocol::socket_pair().unwrap();
        let (outbox, counters) = (Outbox::start(theirs).unwrap(), RequestCounters::new(7));
        let responded = RequestEvent::Responded { after: Duration::ZERO, status: 200 };
        for _ in 0..3 * MAX_RESPONSES {
            for event in [RequestEvent::Began, responded, RequestEvent::Ended] {
                outbox.count(&counters, Counter::Pod, event);
            }
        }
        outbox.count(&counters, Counter::Pod, RequestEvent::Began);
        outbox.reply(1, Vec::new());
        let mut sums = [0; 3];
        while let FromWorker::Report { container: 7, report: Report::Counts(Counter::Pod, counts) } =
            protocol::read(&mut ours).await.unwrap()
        {
            assert!(counts.responses.len() <= MAX_RESPONSES);
            sums[0] += counts.begun as usize;
            sums[1] += counts.responses.len();
            sums[2] += counts.ended as usize;
        }
        assert_eq!(sums, [3 * MAX_RESPONSES + 1, 3 * MAX_RESPONSES, 3 * MAX_RESPONSES]);
    }
}
