//! Lets a member's writers of one key take turns, where they would otherwise undo each other's attempts.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use naru_store::Key;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// The locks of the requests in flight.
#[derive(Default)]
pub struct KeyLocks(parking_lot::Mutex<HashMap<Key, Weak<Mutex<()>>>>);

impl KeyLocks {
    pub async fn lock(&self, key: &Key) -> OwnedMutexGuard<()> {
        self.get(key).lock_owned().await
    }

    fn get(&self, key: &Key) -> Arc<Mutex<()>> {
        let mut locks = self.0.lock();
        if let Some(lock) = locks.get(key).and_then(Weak::upgrade) {
            return lock;
        }
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = Arc::new(Mutex::new(()));
        locks.insert(key.clone(), Arc::downgrade(&lock));
        lock
    }
}
