//! The slots with which unfinished uploads hold instances, and the eviction of slow ones.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Waker},
};

use parking_lot::Mutex;
use tokio::sync::{Notify, futures::Notified};

use super::upload::{Upload, UploadError, UploadSlot};

#[derive(Default)]
pub struct Slots {
    /// See [`UploadSlot`].
    has_guest_run: Arc<AtomicBool>,
    freed: Arc<Notify>,
    /// The uploads with a slot, oldest first. Others are removed lazily. Never locked while an upload is locked.
    holders: Mutex<Vec<Weak<Upload>>>,
}

impl Slots {
    pub fn used(&self) -> usize {
        Arc::strong_count(&self.has_guest_run) - 1
    }

    /// Completes when a slot is freed after this call.
    pub fn freed(&self) -> Notified<'_> {
        self.freed.notified()
    }

    /// A new slot, unless `limit` are in use.
    pub fn try_take(&self, limit: usize) -> Option<Arc<UploadSlot>> {
        let _exclusive = self.holders.lock();
        // The limit depends on the memory of an instance, which is unknown until one has loaded its application.
        let limit = if self.has_guest_run.load(Relaxed) { limit } else { 1 };
        (self.used() < limit).then(|| self.force())
    }

    /// A new slot, whatever the limit.
    pub fn force(&self) -> Arc<UploadSlot> {
        UploadSlot::new(self.has_guest_run.clone(), self.freed.clone())
    }

    pub fn assign(&self, slot: Arc<UploadSlot>, upload: &Arc<Upload>) {
        upload.set_slot(slot);
        let mut holders = self.holders.lock();
        holders.retain(|holder| holder.strong_count() > 0 && holder.as_ptr() != Arc::as_ptr(upload));
        holders.push(Arc::downgrade(upload));
    }

    /// Frees the slots of bodies that have arrived, but that their guests do not read.
    pub fn release_finished(&self) {
        for holder in self.holders() {
            let _ = holder.poll_read_ahead(&mut Context::from_waker(Waker::noop()));
        }
    }

    /// Aborts the slow uploads of one slot, and returns whether there were any. The youngest go first and streams last, so that
    /// an attack displaces its own uploads.
    pub fn evict(&self, includes_streams: bool) -> bool {
        let mut slow = self.holders();
        slow.retain(|holder| holder.is_slow() && (includes_streams || !holder.is_stream()));
        let Some(victim) = slow.iter().rev().min_by_key(|holder| holder.is_stream()) else { return false };
        let identify = |upload: &Upload| (upload.slot().as_ref().map(Arc::as_ptr), upload.is_stream());
        let victim = identify(victim);
        for holder in slow.iter().filter(|holder| identify(holder) == victim) {
            holder.abort(UploadError::TooSlow);
        }
        true
    }

    fn holders(&self) -> Vec<Arc<Upload>> {
        self.holders
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|holder| holder.slot().is_some())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[test]
    fn a_slot_that_is_vacated_or_dropped_wakes_the_waiting_uploads() {
        let (slots, mut context) = (Slots::default(), Context::from_waker(Waker::noop()));
        for is_dropped in [false, true] {
            let (slot, mut freed) = (slots.try_take(1).unwrap(), pin!(slots.freed()));
            assert!(slots.try_take(1).is_none() && freed.as_mut().poll(&mut context).is_pending());
            if is_dropped {
                drop(slot);
            } else {
                slot.vacate();
            }
            assert!(freed.poll(&mut context).is_ready() && slots.used() == 0);
        }
    }
}
