//! Lets the requests for a space plan and write one after another, in the order of arrival.
//!
//! Without turns, a busy writer would always move the head before the last batch of an import is applied. They only save
//! retries: a request that is cancelled loses its turn while its batch is still in flight.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

/// A namespace and a space.
type Key = (Arc<str>, Arc<str>);

/// Has an entry only while a request uses it. The outer mutex is never held over `.await`.
#[derive(Default)]
pub struct Turns(Mutex<HashMap<Key, Line>>);

#[derive(Default)]
struct Line {
    mutex: Arc<AsyncMutex<()>>,
    requests: usize,
}

/// Ends the turn, or the wait for it, when it is dropped.
pub struct Turn<'a> {
    turns: &'a Turns,
    key: Key,
    guard: Option<OwnedMutexGuard<()>>,
}

impl Turns {
    pub async fn take(&self, namespace: &Arc<str>, space: &Arc<str>) -> Turn<'_> {
        let key = (namespace.clone(), space.clone());
        let mutex = {
            let mut lines = self.0.lock();
            let line = lines.entry(key.clone()).or_default();
            line.requests += 1;
            line.mutex.clone()
        };
        let mut turn = Turn { turns: self, key, guard: None };
        turn.guard = Some(mutex.lock_owned().await);
        turn
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        drop(self.guard.take());
        let mut lines = self.turns.0.lock();
        let line = lines.get_mut(&self.key).expect("the line counts this turn");
        line.requests -= 1;
        if line.requests == 0 {
            lines.remove(&self.key);
        }
    }
}
