//! A container's connections of one kind, to all of its databases together.

use std::{
    collections::VecDeque,
    ops::{Deref, DerefMut},
    sync::Arc,
    time::Duration,
};

use naru_wasm_engine::ContainerContext;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep_until, timeout},
};

use crate::{DatabaseError, error::with_timeout};

const RESET_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection that can be reused.
pub trait Poolable: Send + 'static {
    const MAX_OPEN: usize;
    /// How long a call waits if all connections are in use.
    const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
    /// Unused connections are closed after this time.
    const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

    /// The most idle connections of this kind.
    fn max_idle(&self) -> usize {
        Self::MAX_OPEN
    }

    /// Whether an idle connection still works.
    fn is_alive(&mut self) -> bool;

    /// Whether the connection is in the same state as a new one.
    fn is_clean(&self) -> bool;

    /// Tries to make the connection clean. It is closed if it is not clean afterwards.
    fn reset(&mut self) -> impl Future<Output = ()> + Send {
        async {}
    }
}

pub struct Pool<C> {
    pub context: Arc<ContainerContext>,
    /// A permit for each connection that is in use, connecting or being reset.
    permits: Arc<Semaphore>,
    idle: Mutex<IdleConnections<C>>,
}

struct IdleConnections<C> {
    /// With the times at which they expire, the earliest first.
    queue: VecDeque<(C, Instant)>,
    has_expiry_task: bool,
}

/// A connection in exclusive use. It returns to its pool when dropped.
pub struct Pooled<C: Poolable> {
    /// `None` only while this is dropped.
    held: Option<(C, OwnedSemaphorePermit)>,
    pool: Arc<Pool<C>>,
    /// Instances are also dropped on threads without a runtime.
    runtime: Handle,
}

impl<C: Poolable> Pool<C> {
    pub fn new(context: &Arc<ContainerContext>) -> Self {
        Self {
            context: context.clone(),
            permits: Arc::new(Semaphore::new(C::MAX_OPEN)),
            idle: Mutex::new(IdleConnections { queue: VecDeque::new(), has_expiry_task: false }),
        }
    }

    /// Takes an idle connection that `is_wanted`, or else makes a new one.
    pub async fn acquire<F: Future<Output = Result<C, DatabaseError>>>(
        self: &Arc<Self>,
        is_wanted: impl Fn(&C) -> bool,
        connect: impl FnOnce() -> F,
    ) -> Result<Pooled<C>, DatabaseError> {
        let Ok(Ok(permit)) = timeout(C::QUEUE_TIMEOUT, self.permits.clone().acquire_owned()).await else {
            return Err(DatabaseError::TooManyConnections);
        };
        let connection = match self.take_idle(is_wanted) {
            Some(connection) => connection,
            // Boxed, so that waiting calls stay small.
            None => with_timeout(Box::pin(connect())).await?,
        };
        Ok(Pooled { held: Some((connection, permit)), pool: self.clone(), runtime: Handle::current() })
    }

    /// Prefers the most recently used connection, so that surplus ones expire.
    fn take_idle(&self, is_wanted: impl Fn(&C) -> bool) -> Option<C> {
        let queue = &mut self.idle.lock().queue;
        while let Some(index) = queue.iter().rposition(|(connection, _)| is_wanted(connection)) {
            let (mut connection, _) = queue.remove(index)?;
            if connection.is_alive() {
                return Some(connection);
            }
        }
        // The new connection replaces one to another database if the pool is full.
        if queue.len() > self.permits.available_permits() {
            queue.pop_front();
        }
        None
    }

    fn put_idle(self: &Arc<Self>, connection: C, runtime: &Handle) {
        let mut idle = self.idle.lock();
        if idle.queue.len() >= connection.max_idle() {
            idle.queue.pop_front();
        }
        idle.queue.push_back((connection, Instant::now() + C::IDLE_TIMEOUT));
        if !std::mem::replace(&mut idle.has_expiry_task, true) {
            let pool = self.clone();
            // The container owns this task through `killed`, which empties the queue.
            runtime.spawn(async move {
                while let Some(next) = pool.close_expired() {
                    pool.context.killed.run_until_cancelled(sleep_until(next)).await;
                }
            });
        }
    }

    /// Returns when the next connection expires. All of them expire when the container exits.
    fn close_expired(&self) -> Option<Instant> {
        let (mut idle, now) = (self.idle.lock(), Instant::now());
        idle.queue.retain(|(_, expiry)| *expiry > now && !self.context.killed.is_cancelled());
        idle.has_expiry_task = !idle.queue.is_empty();
        idle.queue.front().map(|(_, expiry)| *expiry)
    }
}

impl<C: Poolable> Deref for Pooled<C> {
    type Target = C;

    fn deref(&self) -> &C {
        &self.held.as_ref().expect("held until dropped").0
    }
}

impl<C: Poolable> DerefMut for Pooled<C> {
    fn deref_mut(&mut self) -> &mut C {
        &mut self.held.as_mut().expect("held until dropped").0
    }
}

impl<C: Poolable> Drop for Pooled<C> {
    fn drop(&mut self) {
        let Some((mut connection, permit)) = self.held.take() else { return };
        if connection.is_clean() {
            return self.pool.put_idle(connection, &self.runtime);
        }
        // The reset does not wait for the next user, because an open transaction holds locks.
        let pool = self.pool.clone();
        self.runtime.spawn(async move {
            if timeout(RESET_TIMEOUT, connection.reset()).await.is_ok() && connection.is_clean() {
                pool.put_idle(connection, &Handle::current());
            }
            drop(permit);
        });
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::testing::{Fixture, eventually};

    /// A connection to a server, whose reference count shows the open connections.
    struct Fake(Arc<()>);

    impl Poolable for Fake {
        const MAX_OPEN: usize = 2;
        const QUEUE_TIMEOUT: Duration = Duration::ZERO;
        const IDLE_TIMEOUT: Duration = Duration::from_millis(10);

        fn is_alive(&mut self) -> bool {
            true
        }

        fn is_clean(&self) -> bool {
            true
        }
    }

    #[tokio::test]
    async fn a_pool_is_bounded_and_shrinks() {
        let fixture = Fixture::new();
        let pool = Arc::new(Pool::<Fake>::new(&fixture.context));
        let servers = [Arc::new(()), Arc::new(())];
        let open = || servers.each_ref().map(|server| Arc::strong_count(server) - 1);
        let acquire = async |index: usize| {
            let server = &servers[index];
            pool.acquire(|fake| Arc::ptr_eq(&fake.0, server), || async { Ok(Fake(server.clone())) }).await
        };

        let both = (acquire(0).await.unwrap(), acquire(0).await.unwrap());
        assert!(matches!(acquire(1).await, Err(DatabaseError::TooManyConnections)));
        drop(both);
        assert_eq!(open(), [2, 0]);
        acquire(1).await.unwrap();
        assert_eq!(open(), [1, 1]);

        let _in_use = acquire(1).await.unwrap();
        eventually("the idle connection is closed", || open() == [0, 1]).await;
    }
}
