//! Limits the instances that a container may have at the same time.
//!
//! All containers share the instance pool of an engine (see `engine_config`). Each may use a quarter of its slots.
//! Further requests wait for an instance of their own container to finish, so one container can neither fill the pool
//! nor delay the requests of others.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};

/// How long a request waits for an instance.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The instance pool of an engine.
pub struct InstancePool {
    free: Arc<Semaphore>,
    slots: u32,
}

impl InstancePool {
    pub fn new(slots: u32) -> Self {
        Self { free: Arc::new(Semaphore::new(slots as usize)), slots }
    }

    /// The number of slots that one container may use.
    pub fn share(&self) -> u32 {
        (self.slots / 4).max(1)
    }
}

/// A container's share of each pool that it uses. Its components draw from the same share.
#[derive(Default)]
pub struct PoolShares(Mutex<Vec<PoolShare>>);

/// A container's share of one pool. Both semaphores have one permit per free slot.
#[derive(Clone)]
pub struct PoolShare {
    of_container: Arc<Semaphore>,
    of_pool: Arc<Semaphore>,
    pool_slots: u32,
}

/// Permission to create one instance. Returned when dropped.
pub struct InstancePermit {
    _of_container: OwnedSemaphorePermit,
    _of_pool: OwnedSemaphorePermit,
}

/// Why a request got no instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoInstance {
    #[error("the container has as many instances as it may, and none became free")]
    ShareInUse,
    #[error("no free instance on this node")]
    PoolInUse,
    #[error("other requests use the container's memory, and too little became free")]
    MemoryInUse,
    #[error("the container has as many requests as it may, and none finished in time")]
    ConcurrencyLimit,
    #[error("too many requests wait for the container")]
    QueueFull,
}

impl PoolShares {
    pub fn of(&self, pool: &InstancePool) -> PoolShare {
        let mut shares = self.0.lock();
        if let Some(share) = shares.iter().find(|share| Arc::ptr_eq(&share.of_pool, &pool.free)) {
            return share.clone();
        }
        let share = PoolShare {
            of_container: Arc::new(Semaphore::new(pool.share() as usize)),
            of_pool: pool.free.clone(),
            pool_slots: pool.slots,
        };
        shares.push(share.clone());
        share
    }
}

impl PoolShare {
    /// Whether an idle instance may keep its slots: no request waits for them, and half of the pool is free.
    pub fn has_spare(&self, slots: u32) -> bool {
        self.of_container.available_permits() >= slots as usize
            && self.of_pool.available_permits() >= self.pool_slots as usize / 2
    }

    /// Returns a permit if an instance is free.
    pub fn try_permit(&self, slots: u32) -> Option<InstancePermit> {
        let take = |free: &Arc<Semaphore>| free.clone().try_acquire_many_owned(slots).ok();
        Some(InstancePermit { _of_container: take(&self.of_container)?, _of_pool: take(&self.of_pool)? })
    }

    /// Waits for a free instance. Requests are served in order.
    ///
    /// # Errors
    /// No instance became free in time.
    pub async fn permit(&self, slots: u32) -> Result<InstancePermit, NoInstance> {
        let deadline = Instant::now() + TIMEOUT;
        let take = async |free: &Arc<Semaphore>| {
            let permit = timeout_at(deadline, free.clone().acquire_many_owned(slots)).await;
            permit.ok().and_then(Result::ok)
        };
        Ok(InstancePermit {
            _of_container: take(&self.of_container).await.ok_or(NoInstance::ShareInUse)?,
            _of_pool: take(&self.of_pool).await.ok_or(NoInstance::PoolInUse)?,
        })
    }
}
