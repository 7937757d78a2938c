//! Writes containers' logs on a thread of their own, so that a stalled disk stops no request.
//!
//! A slow disk still slows containers down that write much. Output is dropped only while the queue is full and the disk
//! finishes nothing.

use std::{collections::VecDeque, io, sync::Arc, thread, time::Duration};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// The bytes of queued writes, beyond which callers wait.
const MAX_BYTES: usize = 1 << 20;
/// The memory of a write apart from its text.
const OVERHEAD_BYTES: usize = 128;
/// The disk has stalled after this many ticks without a finished write. A pause of this process uses up only one.
const STALL_TICKS: u32 = 8;
const TICK: Duration = Duration::from_millis(250);

type QueuedWrite = Box<dyn FnOnce() + Send>;

#[derive(Default)]
pub struct WriteQueue {
    backlog: Mutex<Backlog>,
    filled: Condvar,
    finished: Condvar,
}

#[derive(Default)]
struct Backlog {
    writes: VecDeque<(usize, QueuedWrite)>,
    /// The bytes of all writes ever queued, and of those that have finished.
    queued: u64,
    finished: u64,
    is_stalled: bool,
    has_thread: bool,
}

impl WriteQueue {
    /// Starts the thread, unless it runs. It never exits.
    pub fn start(self: &Arc<Self>) -> io::Result<()> {
        let mut backlog = self.backlog.lock();
        if !backlog.has_thread {
            let queue = self.clone();
            thread::Builder::new().name("naru-logs".into()).spawn(move || queue.run())?;
            backlog.has_thread = true;
        }
        Ok(())
    }

    /// Queues a write of this size. Blocks while the queue is full. Returns false if the write is dropped.
    pub fn push(&self, bytes: usize, write: impl FnOnce() + Send + 'static) -> bool {
        let mut backlog = self.backlog.lock();
        let needed = backlog.queued.saturating_sub(MAX_BYTES as u64);
        if !self.wait_for(&mut backlog, needed) {
            return false;
        }
        backlog.queued += (bytes + OVERHEAD_BYTES) as u64;
        backlog.writes.push_back((bytes + OVERHEAD_BYTES, Box::new(write)));
        self.filled.notify_one();
        true
    }

    /// Blocks until all earlier writes have finished, or the disk has stalled.
    pub fn flush(&self) {
        let mut backlog = self.backlog.lock();
        let needed = backlog.queued;
        self.wait_for(&mut backlog, needed);
    }

    /// Waits until so many bytes have finished. Returns false if the disk has stalled.
    fn wait_for(&self, backlog: &mut MutexGuard<'_, Backlog>, bytes: u64) -> bool {
        let mut ticks = 0;
        while backlog.finished < bytes && !backlog.is_stalled {
            let before = backlog.finished;
            self.finished.wait_for(backlog, TICK);
            ticks = if backlog.finished == before { ticks + 1 } else { 0 };
            backlog.is_stalled |= ticks >= STALL_TICKS;
        }
        backlog.finished >= bytes
    }

    fn run(&self) {
        let mut backlog = self.backlog.lock();
        loop {
            while let Some((bytes, write)) = backlog.writes.pop_front() {
                MutexGuard::unlocked(&mut backlog, write);
                backlog.finished += bytes as u64;
                backlog.is_stalled = false;
                self.finished.notify_all();
            }
            self.filled.wait(&mut backlog);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_stalled_disk_costs_only_the_writes_that_do_not_fit() {
        let queue = Arc::<WriteQueue>::default();
        queue.start().unwrap();
        let ((resume, stall), (sender, written)) = (mpsc::channel::<()>(), mpsc::channel());
        let push = |number, bytes| {
            let sender = sender.clone();
            queue.push(bytes, move || sender.send(number).unwrap())
        };
        assert!(queue.push(0, move || stall.recv().unwrap()));
        assert!(push(1, MAX_BYTES) && !push(2, 1));
        queue.flush();
        resume.send(()).unwrap();
        assert_eq!(written.recv(), Ok(1));
        assert!(push(3, 1));
        assert_eq!(written.recv(), Ok(3));
    }
}
