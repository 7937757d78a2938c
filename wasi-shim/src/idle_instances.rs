//! Instances that wait for their next request, in containers that reuse instances.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};

use crate::{Reuse, container::ContainerState, event_loops, serve::Instance};

/// How long an instance may be idle.
const MAX_IDLE: Duration = Duration::from_secs(10);
const MAX_INSTANCES: usize = 64;

/// A container's idle instances; empty if it does not reuse them. There is one list per event loop, because an instance
/// is fastest on the thread where it last ran.
pub struct IdleInstances {
    lists: Box<[Mutex<Vec<Instance>>]>,
    has_cleaner: AtomicBool,
    is_closed: AtomicBool,
}

impl IdleInstances {
    pub fn new(reuse: Reuse) -> Self {
        let lists = if reuse == Reuse::Never { 0 } else { event_loops::count() };
        Self {
            lists: std::iter::repeat_with(Mutex::default).take(lists).collect(),
            has_cleaner: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
        }
    }

    /// Takes an idle instance, preferably one that last ran on this thread.
    pub fn take(&self) -> Option<Instance> {
        let (before, from) = self.lists.split_at_checked(event_loops::own())?;
        from.iter().chain(before).find_map(|list| lock(list).pop())
    }

    /// Adds an instance. Drops it if there are enough, or if the container is stopping.
    pub fn put(&self, instance: Instance, container: &Arc<ContainerState>) {
        let Some(list) = self.lists.get(event_loops::own()) else { return };
        let mut list = lock(list);
        if self.is_closed.load(SeqCst) || list.len() >= MAX_INSTANCES.div_ceil(self.lists.len()) {
            return;
        }
        list.push(instance);
        drop(list);
        if !self.has_cleaner.load(SeqCst) && !self.has_cleaner.swap(true, SeqCst) {
            container.engine.cpu().threads().spawn(remove_expired(container.clone()));
        }
    }

    /// Drops all instances, and those that are added later.
    pub fn close(&self) {
        // `put` checks `is_closed` while it holds the lock of a list. So it either sees this, or adds its instance
        // before the list is cleared.
        self.is_closed.store(true, SeqCst);
        self.lists.iter().for_each(|list| lock(list).clear());
    }

    fn is_empty(&self) -> bool {
        self.lists.iter().all(|list| lock(list).is_empty())
    }
}

fn lock(list: &Mutex<Vec<Instance>>) -> MutexGuard<'_, Vec<Instance>> {
    list.lock()
}

/// Drops instances that were idle for too long. Returns when there are none.
async fn remove_expired(container: Arc<ContainerState>) {
    let idle = &container.idle_instances;
    while !container.killed.is_cancelled() {
        tokio::select! {
            () = tokio::time::sleep(MAX_IDLE / 2) => {}
            () = container.stopping.cancelled() => idle.close(),
        }
        for list in &idle.lists {
            lock(list).retain(|instance| instance.idle_since.elapsed() < MAX_IDLE);
        }
        if idle.is_empty() {
            idle.has_cleaner.store(false, SeqCst);
            // An instance that was added in between relies on this task.
            if idle.is_empty() || idle.has_cleaner.swap(true, SeqCst) {
                return;
            }
        }
    }
}
