//! Host memory that grows while a result arrives.

use std::{fmt, sync::Arc};

use naru_wasm_engine::{HeldMemory, MemoryAccount};

use crate::DatabaseError;

/// The fewest bytes that are taken from the account at once.
const MIN_STEP: usize = 1024;

/// Bytes that count towards a container's memory limit until this is dropped.
pub struct Reservation {
    account: Arc<MemoryAccount>,
    steps: Vec<HeldMemory>,
    reserved: usize,
    used: usize,
}

impl Reservation {
    pub(crate) fn new(account: &Arc<MemoryAccount>, bytes: usize) -> Result<Self, DatabaseError> {
        let mut reservation = Self { account: account.clone(), steps: Vec::new(), reserved: 0, used: 0 };
        reservation.grow(bytes)?;
        Ok(reservation)
    }

    /// A new reservation from the same account.
    pub(crate) fn another(&self) -> Self {
        Self { account: self.account.clone(), steps: Vec::new(), reserved: 0, used: 0 }
    }

    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), DatabaseError> {
        let used = self.used.saturating_add(bytes);
        if used > self.reserved {
            let step = (used - self.reserved).max(self.reserved / 16).max(MIN_STEP);
            self.steps.push(self.account.hold(step as u64).ok_or(DatabaseError::OutOfMemory)?);
            self.reserved += step;
        }
        self.used = used;
        Ok(())
    }

    /// An empty vector whose capacity is counted.
    pub(crate) fn vec<T>(&mut self, capacity: usize) -> Result<Vec<T>, DatabaseError> {
        self.grow(capacity.saturating_mul(size_of::<T>()))?;
        let mut vec = Vec::new();
        vec.try_reserve_exact(capacity).map_err(|_| DatabaseError::OutOfMemory)?;
        Ok(vec)
    }
}

impl fmt::Debug for Reservation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} bytes", self.reserved)
    }
}
