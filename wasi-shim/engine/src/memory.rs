//! The memory limit of a container, for all of its live instances together.
//!
//! wasmtime calls the instance's [`MemoryMeter`] before a memory or table grows. All meters of a container take from
//! the same [`MemoryAccount`], and return their share when the instance is dropped.

use std::sync::{
    Arc,
    atomic::{
        AtomicU64,
        Ordering::{Relaxed, SeqCst},
    },
};

use wasmtime::ResourceLimiter;

/// Bytes of host memory per table element.
const TABLE_ELEMENT_BYTES: u64 = 8;

/// The container has reached its memory limit. This error terminates the guest.
#[derive(Debug, thiserror::Error)]
#[error(
    "out of memory: the container may use {limit} bytes, {used} are in use and {wanted} more were requested"
)]
pub struct OutOfMemory {
    pub limit: u64,
    pub used: u64,
    pub wanted: u64,
}

#[derive(Debug)]
pub struct MemoryAccount {
    limit: AtomicU64,
    used: AtomicU64,
}

impl MemoryAccount {
    pub fn new(limit: u64) -> Self {
        Self { limit: AtomicU64::new(limit), used: AtomicU64::new(0) }
    }

    pub fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    /// Sets the limit.
    ///
    /// # Errors
    /// The bytes in use, if they exceed `limit`. The old limit then remains, because guests cannot return memory.
    pub fn set_limit(&self, limit: u64) -> Result<(), u64> {
        let old = self.limit.swap(limit, SeqCst);
        // Read after the swap, so that no growth is missed.
        let used = self.used.load(SeqCst);
        if used <= limit {
            return Ok(());
        }
        self.limit.store(old, SeqCst);
        Err(used)
    }

    fn take(&self, wanted: u64) -> Result<(), OutOfMemory> {
        let limit = self.limit.load(SeqCst);
        let fits = |used: u64| used.checked_add(wanted).filter(|total| *total <= limit);
        match self.used.fetch_update(Relaxed, Relaxed, fits) {
            Ok(_) => Ok(()),
            Err(used) => Err(OutOfMemory { limit, used, wanted }),
        }
    }

    fn give_back(&self, bytes: u64) {
        self.used.fetch_sub(bytes, Relaxed);
    }

    /// Counts host memory that is used for a guest. `None` if that exceeds the limit.
    pub fn hold(self: &Arc<Self>, bytes: u64) -> Option<HeldMemory> {
        self.take(bytes).ok()?;
        Some(HeldMemory { account: self.clone(), bytes })
    }
}

/// Host memory that counts towards a container's limit until this is dropped.
pub struct HeldMemory {
    account: Arc<MemoryAccount>,
    bytes: u64,
}

impl Drop for HeldMemory {
    fn drop(&mut self) {
        self.account.give_back(self.bytes);
    }
}

/// The memory of one instance.
pub struct MemoryMeter {
    account: Arc<MemoryAccount>,
    taken: u64,
    /// The size of the last growth in bytes. It is refunded if wasmtime then fails to grow the memory.
    pending: u64,
    /// Host memory that is used for the guest.
    in_host: Option<HeldMemory>,
}

impl MemoryMeter {
    pub fn new(account: Arc<MemoryAccount>) -> Self {
        Self { account, taken: 0, pending: 0, in_host: None }
    }

    /// Sets the host memory that is used for the guest.
    pub fn set_in_host(&mut self, bytes: u64) -> Result<(), OutOfMemory> {
        if bytes == self.in_host.as_ref().map_or(0, |held| held.bytes) {
            return Ok(());
        }
        self.in_host = None;
        self.account.take(bytes)?;
        self.in_host = Some(HeldMemory { account: self.account.clone(), bytes });
        Ok(())
    }

    fn grow(
        &mut self,
        current: usize,
        desired: usize,
        unit: u64,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        self.pending = 0;
        if maximum.is_some_and(|maximum| desired > maximum) {
            return Ok(false);
        }
        let wanted = (desired.saturating_sub(current) as u64).saturating_mul(unit);
        self.account.take(wanted).map_err(wasmtime::Error::from)?;
        self.taken += wanted;
        self.pending = wanted;
        Ok(true)
    }

    fn undo(&mut self) {
        let bytes = std::mem::take(&mut self.pending);
        self.taken -= bytes;
        self.account.give_back(bytes);
    }
}

impl Drop for MemoryMeter {
    fn drop(&mut self) {
        self.account.give_back(self.taken);
    }
}

impl ResourceLimiter for MemoryMeter {
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        self.grow(current, desired, 1, maximum)
    }

    fn memory_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        tracing::debug!(%error, "a guest's memory could not grow");
        self.undo();
        Ok(())
    }

    fn table_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        self.grow(current, desired, TABLE_ELEMENT_BYTES, maximum)
    }

    fn table_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        tracing::debug!(%error, "a guest's table could not grow");
        self.undo();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_instances_of_a_container_share_one_limit() {
        let account = Arc::new(MemoryAccount::new(100));
        let (mut one, mut two) = (MemoryMeter::new(account.clone()), MemoryMeter::new(account.clone()));
        assert!(one.memory_growing(0, 60, None).unwrap());
        let refused = two.memory_growing(0, 60, None).unwrap_err();
        assert_eq!(refused.downcast_ref::<OutOfMemory>().unwrap().used, 60);
        drop(one);
        assert!(two.memory_growing(0, 60, None).unwrap());
        assert_eq!(account.used(), 60);
    }

    #[test]
    fn a_memory_limit_cannot_be_lowered_below_the_current_use() {
        let account = Arc::new(MemoryAccount::new(100));
        let mut meter = MemoryMeter::new(account.clone());
        assert!(meter.memory_growing(0, 60, None).unwrap());
        assert_eq!(account.set_limit(50), Err(60));
        assert!(meter.memory_growing(60, 100, None).unwrap(), "a refused limit changes nothing");
        account.set_limit(200).unwrap();
        assert!(meter.memory_growing(100, 200, None).unwrap());
    }

    #[test]
    fn failed_memory_growth_is_returned_to_the_limit() {
        let account = Arc::new(MemoryAccount::new(100));
        let mut meter = MemoryMeter::new(account.clone());
        assert!(meter.memory_growing(0, 60, None).unwrap());
        meter.memory_grow_failed(wasmtime::format_err!("no more pages")).unwrap();
        assert_eq!(account.used(), 0);
        assert!(!meter.memory_growing(0, 200, Some(50)).unwrap());
    }
}
