//! Limits the instances that a container may have at the same time.
//!
//! All containers share the instance pool of an engine (see `engine_config`). Each may use a quarter of its slots.
//! Further requests wait for an instance of their own container to finish, so one container can neither fill the pool
//! nor delay the requests of others. The containers of one namespace together leave an eighth of the pool to other
//! namespaces (see `naru_shares`).

use std::{sync::Arc, time::Duration};

use naru_shares::{Permit, Pool, Share};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};

/// How long a request waits for an instance.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The most slots of one instance. A program takes one, and a composition about one for each of its components.
const MAX_INSTANCE_SLOTS: u32 = 32;

/// The instance pool of an engine.
pub struct InstancePool {
    shared: Pool,
    slots: u32,
}

impl InstancePool {
    pub fn new(slots: u32) -> Self {
        Self { shared: Pool::new("instance slots", slots.into()), slots }
    }

    /// The number of slots that one container may use.
    fn share(&self) -> u32 {
        (self.slots / 4).max(1)
    }

    /// The number of slots that one instance may take.
    pub fn max_instance_slots(&self) -> u32 {
        self.share().min(MAX_INSTANCE_SLOTS)
    }
}

/// A container's share of each pool that it uses. Its components draw from the same share.
#[derive(Default)]
pub struct PoolShares(Mutex<Vec<PoolShare>>);

/// A container's share of one pool, in slots.
#[derive(Clone)]
pub struct PoolShare {
    container_slots: Arc<Semaphore>,
    namespace_slots: Share,
    pool: Pool,
    /// The number of slots in the share.
    pub size: u32,
}

/// Permission to create one instance. Returned when dropped.
pub struct InstancePermit {
    _container_slots: Option<OwnedSemaphorePermit>,
    _namespace_slots: Permit,
}

/// Why a request got no instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoInstance {
    #[error("the container has as many instances as it may, and none became free")]
    ShareInUse,
    #[error("the namespace has its share of this node's instances, and none became free")]
    NamespaceShareInUse,
    #[error("no free instance on this node")]
    PoolInUse,
    #[error("other requests use the container's memory, and too little became free")]
    MemoryInUse,
    #[error("the container has as many requests as it may, and none finished in time")]
    ConcurrencyLimit,
    #[error("too many requests wait for the container")]
    QueueFull,
    #[error("WebSockets have half of the container's instances; raise its memory limit, or add replicas")]
    TooManySockets,
}

impl PoolShares {
    pub fn of(&self, pool: &InstancePool, namespace: &str) -> PoolShare {
        let mut shares = self.0.lock();
        if let Some(share) = shares.iter().find(|share| share.namespace_slots.is_of(&pool.shared)) {
            return share.clone();
        }
        let share = PoolShare {
            container_slots: Arc::new(Semaphore::new(pool.share() as usize)),
            namespace_slots: pool.shared.share(namespace),
            pool: pool.shared.clone(),
            size: pool.share(),
        };
        shares.push(share.clone());
        share
    }
}

impl PoolShare {
    /// Whether an idle instance may keep its slots: no request waits for them, and half of the pool is free.
    pub fn has_spare(&self, slots: u32) -> bool {
        self.container_slots.available_permits() >= slots as usize
            && self.pool.free() >= self.pool.capacity() / 2
    }

    /// Whether a request of any container waits for the pool.
    pub fn is_contended(&self) -> bool {
        self.namespace_slots.is_contended()
    }

    /// Returns a permit if an instance is free.
    pub fn try_permit(&self, slots: u32) -> Option<InstancePermit> {
        Some(InstancePermit {
            _container_slots: Some(self.container_slots.clone().try_acquire_many_owned(slots).ok()?),
            _namespace_slots: self.namespace_slots.try_take(slots.into()).ok()?,
        })
    }

    /// Waits for a free instance. The waiting requests of a namespace are served in order.
    ///
    /// # Errors
    /// No instance became free in time.
    pub async fn permit(&self, slots: u32) -> Result<InstancePermit, NoInstance> {
        let deadline = Instant::now() + TIMEOUT;
        let container_slots =
            timeout_at(deadline, self.container_slots.clone().acquire_many_owned(slots)).await;
        let container_slots = container_slots.ok().and_then(Result::ok).ok_or(NoInstance::ShareInUse)?;
        self.take_from_namespace(Some(container_slots), slots, deadline).await
    }

    /// As [`Self::permit`], but within the namespace's share only: for a call whose callers may have all of the container's.
    pub async fn permit_beyond_share(&self, slots: u32) -> Result<InstancePermit, NoInstance> {
        self.take_from_namespace(None, slots, Instant::now() + TIMEOUT).await
    }

    async fn take_from_namespace(
        &self,
        container_slots: Option<OwnedSemaphorePermit>,
        slots: u32,
        deadline: Instant,
    ) -> Result<InstancePermit, NoInstance> {
        // Boxed, so that the future of a request that does not wait stays small.
        match Box::pin(timeout_at(deadline, self.namespace_slots.take(slots.into()))).await {
            Ok(namespace_slots) => {
                Ok(InstancePermit { _container_slots: container_slots, _namespace_slots: namespace_slots })
            }
            Err(_) if self.pool.free() < u64::from(slots) => Err(NoInstance::PoolInUse),
            Err(_) => Err(NoInstance::NamespaceShareInUse),
        }
    }
}
