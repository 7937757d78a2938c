//! The memory that all connections of a namespace share, so that a client that sends too much or stops reading delays only
//! its own namespace.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A namespace's budget for requests in flight, and again for large responses.
const BUDGET_BYTES: usize = 32 << 20;
/// The size that a small request counts as, together with a small response. It allows 1024 of them.
pub const SMALL_BYTES: usize = 32 << 10;

/// The budgets that are in use, by the uid of the namespace.
#[derive(Default)]
pub struct Budgets(Mutex<HashMap<String, Weak<Budget>>>);

/// Each permit is a byte.
pub struct Budget {
    pub requests: Arc<Semaphore>,
    pub responses: Arc<Semaphore>,
    /// Replaces `requests` for those that wait for a lock. They must not hold up the request that releases it.
    pub waiters: Arc<Semaphore>,
}

/// One request's share of a [`Budget`], until its response is written.
pub struct Permits {
    pub request: OwnedSemaphorePermit,
    /// For a response of more than [`SMALL_BYTES`].
    pub response: Option<OwnedSemaphorePermit>,
}

impl Budgets {
    /// The budget lasts as long as the returned handle or a clone.
    pub fn get(&self, uid: &str) -> Arc<Budget> {
        let mut budgets = self.0.lock();
        if let Some(budget) = budgets.get(uid).and_then(Weak::upgrade) {
            return budget;
        }
        budgets.retain(|_, budget| budget.strong_count() > 0);
        let full = || Arc::new(Semaphore::new(BUDGET_BYTES));
        let budget = Arc::new(Budget { requests: full(), responses: full(), waiters: full() });
        budgets.insert(uid.to_owned(), Arc::downgrade(&budget));
        budget
    }
}
