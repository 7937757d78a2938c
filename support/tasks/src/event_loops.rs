//! The threads that serve connections: one per CPU, each with its own event loop.
//!
//! A connection stays on its thread, and its requests prefer that thread's resources, such as reused instances. Requests
//! take microseconds, so waking another thread and filling its caches would cost more than waiting.
//!
//! **Invariant:** no task blocks or computes for long on an event loop, because no other thread takes over its connections.

use std::{
    cell::Cell,
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread,
};

use tokio::{net::TcpStream, runtime::Handle, sync::oneshot};

/// A busy loop takes a task from other threads, such as a new connection, once in this many polls. With tokio's default of
/// 31, its own connections would leave those tasks only 3% of the polls.
const REMOTE_TASK_INTERVAL: u32 = 4;

thread_local! {
    static OWN: Cell<Option<usize>> = const { Cell::new(None) };
}

/// The event loops, started with the first connection. When dropped, the threads exit, and their connections are
/// closed.
#[derive(Default)]
pub struct EventLoops(OnceLock<Vec<EventLoop>>);

struct EventLoop {
    handle: Handle,
    connections: Arc<AtomicUsize>,
    /// Stops the thread when dropped.
    _stop: oneshot::Sender<()>,
}

/// A guard that counts one connection towards an event loop's load.
struct Counted(Arc<AtomicUsize>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

static COUNT: OnceLock<usize> = OnceLock::new();

/// Sets the number of event loops of this process. Has no effect after the first call of [`count`].
pub fn set_count(count: usize) {
    let _ = COUNT.set(count);
}

/// The number of event loops: one for each CPU, unless it was set.
pub fn count() -> usize {
    *COUNT.get_or_init(|| thread::available_parallelism().map_or(1, std::num::NonZero::get))
}

/// The index of the event loop on this thread; 0 on other threads.
#[inline]
pub fn own() -> usize {
    current().unwrap_or(0)
}

/// The index of the event loop on this thread, if it has one.
#[inline]
pub fn current() -> Option<usize> {
    OWN.get()
}

impl EventLoops {
    /// Serves a connection on the event loop with the fewest connections.
    ///
    /// # Errors
    /// The system refuses threads or file descriptors. The connection is then closed.
    pub fn serve<F>(
        &self,
        stream: TcpStream,
        serve: impl FnOnce(TcpStream) -> F + Send + 'static,
    ) -> io::Result<()>
    where
        F: Future<Output = ()> + Send,
    {
        let event_loop = self.all()?.iter().min_by_key(|event_loop| event_loop.connections.load(Relaxed));
        let stream = stream.into_std()?;
        event_loop.expect("there is a CPU").spawn(async move {
            match TcpStream::from_std(stream) {
                Ok(stream) => serve(stream).await,
                Err(error) => tracing::warn!(%error, "cannot serve a connection"),
            }
        });
        Ok(())
    }

    /// Runs the task of a connection on the event loop `number`, modulo their count.
    ///
    /// # Errors
    /// The system refuses threads or file descriptors.
    pub fn spawn(&self, number: usize, task: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        let all = self.all()?;
        all[number % all.len()].spawn(task);
        Ok(())
    }

    /// Completes when each event loop has run a task, which shows that none hangs. It starts no thread.
    pub async fn ping(&self) {
        let started = self.0.get().into_iter().flatten();
        let pings: Vec<_> =
            started.map(|event_loop| event_loop.handle.spawn(std::future::ready(()))).collect();
        futures::future::join_all(pings).await;
    }

    fn all(&self) -> io::Result<&[EventLoop]> {
        if let Some(started) = self.0.get() {
            return Ok(started);
        }
        let started = (0..count()).map(EventLoop::start).collect::<io::Result<_>>()?;
        // If two first connections race, one set of threads exits at once.
        Ok(self.0.get_or_init(|| started))
    }
}

impl EventLoop {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.connections.fetch_add(1, Relaxed);
        let counted = Counted(self.connections.clone());
        // Boxed, or else the new future would have the size of two.
        let task = Box::pin(task);
        self.handle.spawn(async move {
            let _counted = counted;
            task.await;
        });
    }

    fn start(number: usize) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .global_queue_interval(REMOTE_TASK_INTERVAL)
            .enable_all()
            .build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel();
        thread::Builder::new().name("naru-http".into()).spawn(move || {
            OWN.set(Some(number));
            let _ = runtime.block_on(stopped);
        })?;
        Ok(Self { handle, connections: Arc::default(), _stop: stop })
    }
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, sync::mpsc, time::Duration};

    use super::*;

    #[tokio::test]
    async fn a_ping_starts_no_loop_and_waits_for_a_blocked_one() {
        let loops = EventLoops::default();
        loops.ping().await;
        assert!(loops.0.get().is_none());

        let (release, released) = mpsc::channel();
        loops.spawn(count() - 1, async move { released.recv().unwrap() }).unwrap();
        let mut ping = pin!(loops.ping());
        assert!(tokio::time::timeout(Duration::from_millis(100), &mut ping).await.is_err());
        release.send(()).unwrap();
        ping.await;
    }
}
