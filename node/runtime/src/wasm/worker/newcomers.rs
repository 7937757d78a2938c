//! Bounds the memory of the workers that exist only because their services have just started.
//!
//! After a reboot, the idle applications of a thousand tenants start at once, and each tenant needs a worker until they idle
//! again. That is too quick for the agent's check of memory. So a group needs a place to start a service that can idle, and
//! while another waits for one, the holders unload theirs early. A group takes one place, however many pods it has.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore, watch};

use super::{MAX_WORKERS, TrustGroup};

/// The bytes of a node's memory for each place: eight times what a worker with a small service needs.
const BYTES_PER_PLACE: u64 = 64 << 20;

pub struct Newcomers {
    free: Arc<Semaphore>,
    places: Mutex<HashMap<TrustGroup, Weak<OnceCell<OwnedSemaphorePermit>>>>,
    /// The number of groups that wait for a place.
    waiting: watch::Sender<usize>,
}

/// A group's place, which is free again when all of its containers have dropped this.
pub struct Place {
    _permit: Arc<OnceCell<OwnedSemaphorePermit>>,
    waiting: watch::Receiver<usize>,
}

struct Waiting<'a>(&'a watch::Sender<usize>);

impl Newcomers {
    pub fn for_memory(bytes: u64) -> Self {
        let places = (bytes / BYTES_PER_PLACE).clamp(1, u64::from(MAX_WORKERS / 2));
        let free = Arc::new(Semaphore::new(places as usize));
        Self { free, places: Mutex::default(), waiting: watch::Sender::new(0) }
    }

    pub async fn admit(&self, group: &TrustGroup) -> Place {
        let permit = self.place_of(group);
        let acquire = async || {
            if let Ok(permit) = self.free.clone().try_acquire_owned() {
                return permit;
            }
            self.waiting.send_modify(|count| *count += 1);
            let _waiting = Waiting(&self.waiting);
            self.free.clone().acquire_owned().await.expect("it is never closed")
        };
        permit.get_or_init(acquire).await;
        Place { _permit: permit, waiting: self.waiting.subscribe() }
    }

    fn place_of(&self, group: &TrustGroup) -> Arc<OnceCell<OwnedSemaphorePermit>> {
        let mut places = self.places.lock();
        places.retain(|_, place| place.strong_count() > 0);
        places.get(group).and_then(Weak::upgrade).unwrap_or_else(|| {
            let place = Arc::default();
            places.insert(group.clone(), Arc::downgrade(&place));
            place
        })
    }
}

impl Place {
    /// Completes while another group waits.
    pub async fn wanted(&mut self) {
        let _ = self.waiting.wait_for(|count| *count > 0).await;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::{FutureExt as _, poll};

    use super::*;

    #[tokio::test]
    async fn a_group_waits_until_all_containers_of_another_have_left() {
        let newcomers = Newcomers::for_memory(BYTES_PER_PLACE);
        let [ann, bob] = ["ann", "bob"].map(|id| TrustGroup::Pod(id.into()));
        let (mut first, second) = (newcomers.admit(&ann).await, newcomers.admit(&ann).await);
        assert!(newcomers.admit(&bob).now_or_never().is_none());
        assert!(first.wanted().now_or_never().is_none(), "a cancelled start does not wait");

        let mut next = pin!(newcomers.admit(&bob));
        assert!(poll!(&mut next).is_pending() && first.wanted().now_or_never().is_some());
        drop(first);
        assert!(poll!(&mut next).is_pending());
        drop(second);
        assert!(next.await.wanted().now_or_never().is_none());
    }
}
