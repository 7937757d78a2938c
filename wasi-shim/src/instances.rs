//! Limits the instances that a container may have at the same time.
//!
//! All containers share the instance pool of an engine (see `engine_config`). Each may use a quarter of its slots.
//! Further requests wait for an instance of their own container to finish, so one container can neither fill the pool
//! nor delay the requests of others.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};

use crate::Module;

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

/// A container's module, and its permits to create instances.
pub struct Instances {
    module: Arc<Module>,
    /// One permit per slot that the container may use.
    free: Arc<Semaphore>,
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
}

impl Instances {
    pub fn new(module: Arc<Module>) -> Self {
        let free = Arc::new(Semaphore::new(module.engine.pool().share() as usize));
        Self { module, free }
    }

    pub fn module(&self) -> &Arc<Module> {
        &self.module
    }

    /// The number of live instances.
    pub fn count(&self) -> u64 {
        let used = u64::from(self.module.engine.pool().share()) - self.free.available_permits() as u64;
        used / u64::from(self.module.slots())
    }

    /// Whether another instance would have to wait.
    pub fn are_exhausted(&self) -> bool {
        let slots = self.module.slots() as usize;
        [&self.free, &self.module.engine.pool().free].iter().any(|free| free.available_permits() < slots)
    }

    /// Returns a permit if an instance is free.
    pub fn try_permit(&self) -> Option<InstancePermit> {
        let take = |free: &Arc<Semaphore>| free.clone().try_acquire_many_owned(self.module.slots()).ok();
        Some(InstancePermit {
            _of_container: take(&self.free)?,
            _of_pool: take(&self.module.engine.pool().free)?,
        })
    }

    /// Waits for a free instance. Requests are served in order.
    ///
    /// # Errors
    /// No instance became free in time.
    pub async fn permit(&self) -> Result<InstancePermit, NoInstance> {
        let deadline = Instant::now() + TIMEOUT;
        let take = async |free: &Arc<Semaphore>| {
            let permit = timeout_at(deadline, free.clone().acquire_many_owned(self.module.slots())).await;
            permit.ok().and_then(Result::ok)
        };
        Ok(InstancePermit {
            _of_container: take(&self.free).await.ok_or(NoInstance::ShareInUse)?,
            _of_pool: take(&self.module.engine.pool().free).await.ok_or(NoInstance::PoolInUse)?,
        })
    }
}
