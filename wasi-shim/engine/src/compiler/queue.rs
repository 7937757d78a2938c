//! Decides which file is compiled next.
//!
//! Compiling uses all CPUs and much memory, so there are three lanes, and each compiles one file at a time. Small files
//! do not wait for large ones, which may take a minute. Nor does the baseline code of a large file, without which its
//! container cannot start. The threads of both have a higher priority. In each lane, the smallest file comes first.

use std::collections::BTreeSet;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// The largest file for the fast lane, in bytes. Such a file compiles in one or two seconds.
const SMALL: usize = 1 << 20;

/// The niceness of threads that compile large files, which leaves CPU time for small files and for guests.
const LARGE_NICENESS: i32 = 10;
/// The niceness of threads that make baseline code of large files.
const BASELINE_NICENESS: i32 = 3;
/// The speed of the baseline compiler, as a multiple of the optimizing one's.
const BASELINE_SPEEDUP: usize = 10;

#[derive(Default)]
pub struct CompileQueue {
    small: Lane,
    baseline: Lane,
    large: Lane,
}

#[derive(Default)]
struct Lane {
    /// Locked only briefly.
    queue: Mutex<Queue>,
    moved: Condvar,
}

#[derive(Default)]
struct Queue {
    is_busy: bool,
    /// The waiting files, ordered by size in bytes, then by arrival.
    waiting: BTreeSet<(usize, u64)>,
    last_number: u64,
}

impl CompileQueue {
    /// Queues a file of `size` bytes, blocks until its turn, and runs `compile`.
    pub fn take<T: Send>(&self, size: usize, compile: impl FnOnce() -> T + Send) -> T {
        let (lane, niceness) = if size <= SMALL { (&self.small, 0) } else { (&self.large, LARGE_NICENESS) };
        lane.run(size, niceness, compile)
    }

    /// As [`CompileQueue::take`], for the baseline compiler.
    pub fn take_baseline<T: Send>(&self, size: usize, compile: impl FnOnce() -> T + Send) -> T {
        match size / BASELINE_SPEEDUP {
            work @ ..=SMALL => self.take(work, compile),
            work => self.baseline.run(work, BASELINE_NICENESS, compile),
        }
    }
}

/// Lowers the priority of the calling thread.
fn give_way(niceness: i32) {
    if niceness > 0
        && let Err(error) = rustix::process::setpriority_process(None, niceness)
    {
        tracing::debug!(%error, "a compiler's thread has the priority of all others");
    }
}

struct Turn<'a>(&'a Lane);

impl Lane {
    fn run<T: Send>(&self, size: usize, niceness: i32, compile: impl FnOnce() -> T + Send) -> T {
        let _turn = self.wait(size);
        // Each file has its own threads. In a shared pool, they would finish the large file first.
        let threads = rayon::ThreadPoolBuilder::new()
            .thread_name(|number| format!("compiler-{number}"))
            .start_handler(move |_| give_way(niceness))
            .build();
        match threads {
            Ok(threads) => threads.install(compile),
            Err(_) => compile(),
        }
    }

    fn wait(&self, size: usize) -> Turn<'_> {
        let mut queue = self.lock();
        queue.last_number += 1;
        let place = (size, queue.last_number);
        queue.waiting.insert(place);
        while queue.is_busy || queue.waiting.first() != Some(&place) {
            self.moved.wait(&mut queue);
        }
        queue.waiting.remove(&place);
        queue.is_busy = true;
        Turn(self)
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.lock().is_busy = false;
        self.0.moved.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::mpsc::{Receiver, Sender, channel},
        thread::{Scope, scope},
    };

    use super::*;

    /// Starts a job that runs until the returned sender is used or dropped.
    fn long<'a>(scope: &'a Scope<'a, '_>, queue: &'a CompileQueue, size: usize) -> Sender<()> {
        let (end, ended) = channel();
        let (begin, begun) = channel();
        scope.spawn(move || {
            queue.take(size, move || {
                begin.send(()).unwrap();
                let _ = ended.recv();
            });
        });
        begun.recv().unwrap();
        end
    }

    fn wait_for(lane: &Lane, waiting: usize) {
        while lane.lock().waiting.len() < waiting {
            std::thread::yield_now();
        }
    }

    #[test]
    fn compiling_a_small_file_does_not_wait_for_a_large_one() {
        let queue = CompileQueue::default();
        scope(|scope| {
            let end = long(scope, &queue, SMALL + 1);
            assert_eq!(queue.take(SMALL, || 7), 7);
            end.send(()).unwrap();
        });
    }

    #[test]
    fn baseline_code_does_not_wait_for_optimized_code_or_hold_up_small_files() {
        let queue = CompileQueue::default();
        scope(|scope| {
            let end = long(scope, &queue, 20 * SMALL);
            assert_eq!(queue.take_baseline(20 * SMALL, || queue.take(SMALL, || 7)), 7);
            end.send(()).unwrap();
        });
    }

    #[test]
    fn the_smallest_waiting_file_is_compiled_first() {
        let queue = CompileQueue::default();
        let (done, order): (Sender<usize>, Receiver<usize>) = channel();
        scope(|scope| {
            let end = long(scope, &queue, 1);
            for (waiting, size) in [30, 10, 20].into_iter().enumerate() {
                let (queue, done) = (&queue, done.clone());
                scope.spawn(move || queue.take(size, move || done.send(size).unwrap()));
                wait_for(&queue.small, waiting + 1);
            }
            end.send(()).unwrap();
        });
        assert_eq!(order.try_iter().collect::<Vec<_>>(), [10, 20, 30]);
    }

    #[test]
    fn a_compilation_that_panics_frees_its_place_in_the_queue() {
        let queue = CompileQueue::default();
        let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            queue.take(1, || panic!("a compiler's fault"));
        }));
        assert!(panicked.is_err());
        assert_eq!(queue.take(1, || 7), 7);
    }
}
