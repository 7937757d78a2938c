//! The workloads of a node, and the budget that their records share.
//!
//! When the budget is exceeded, each namespace is cut to its max-min fair share, and so is each workload within its namespace.
//! Whoever uses less than an equal share loses nothing.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use naru_records::Timestamp;
use parking_lot::Mutex;

use crate::{
    budget::Budget,
    drops::{Dropped, Drops},
    workload::{Records, Workload},
};

/// The bytes for the records of all workloads.
const BUDGET: usize = 40 << 20;
/// A workload takes from the budget in steps of this many bytes, so that most requests leave the shared counter alone.
const STEP: usize = 512;
/// How long the records of a workload without pods are kept after the last one.
const RETENTION: Duration = Duration::from_hours(24);
/// How long such a workload has metrics, so that a scrape gets its last requests.
const METRICS_RETENTION: Duration = Duration::from_mins(5);

pub struct Store {
    /// Locked for a look-up or a sweep, never by requests within the budget.
    workloads: Mutex<Workloads>,
    budget: usize,
    used: AtomicUsize,
    /// Held by the one thread that shrinks the records. The others do not wait for it.
    shrinking: Mutex<()>,
    pub drops: Arc<Drops>,
}

#[derive(Default)]
struct Workloads {
    by_name: BTreeMap<(String, String), Arc<Workload>>,
    /// The number of workloads that the last sweep has left.
    swept: usize,
}

impl Default for Store {
    fn default() -> Self {
        Self::with_budget(BUDGET)
    }
}

impl Store {
    pub fn with_budget(budget: usize) -> Self {
        let (workloads, used, shrinking, drops) = Default::default();
        Self { workloads, budget, used, shrinking, drops }
    }

    /// The workload of a pod. It is not forgotten while the result is held.
    pub fn workload(&self, namespace: &str, name: &str) -> Arc<Workload> {
        let mut workloads = self.workloads.lock();
        if workloads.by_name.len() > 2 * workloads.swept {
            self.sweep(&mut workloads, Timestamp::now());
        }
        let new = |(namespace, name): &(String, String)| {
            let (records, idle_pods, websockets, subscription_failures) = Default::default();
            Arc::new(Workload {
                namespace: namespace.clone(),
                name: name.clone(),
                records,
                idle_pods,
                websockets,
                subscription_failures,
            })
        };
        workloads.by_name.entry((namespace.to_owned(), name.to_owned())).or_insert_with_key(new).clone()
    }

    pub fn find(&self, namespace: &str, name: &str) -> Option<Arc<Workload>> {
        self.workloads.lock().by_name.get(&(namespace.to_owned(), name.to_owned())).cloned()
    }

    /// All workloads, in the order of their namespaces.
    pub fn all(&self, now: Timestamp) -> Vec<Arc<Workload>> {
        let mut workloads = self.workloads.lock();
        self.sweep(&mut workloads, now);
        workloads.by_name.values().cloned().collect()
    }

    /// As [`Self::all`], but only those that have a pod, or have just been active.
    pub fn current(&self, now: Timestamp) -> Vec<Arc<Workload>> {
        let is_recent = |records: &Records| now.since(records.last_active_at) < METRICS_RETENTION;
        let is_current = |workload: &&Arc<Workload>| {
            Arc::strong_count(workload) > 1 || workload.records.lock().as_deref().is_some_and(is_recent)
        };
        let mut workloads = self.workloads.lock();
        self.sweep(&mut workloads, now);
        workloads.by_name.values().filter(is_current).cloned().collect()
    }

    /// Changes the records of a workload, and keeps the node within its budget.
    pub fn update<T>(
        &self,
        workload: &Workload,
        now: Timestamp,
        change: impl FnOnce(&mut Records) -> T,
    ) -> T {
        let mut locked = workload.records.lock();
        let records = locked.get_or_insert_default();
        records.last_active_at = records.last_active_at.max(now);
        let result = change(records);
        let size = records.size();
        let has_grown = size > records.reserved;
        if has_grown || size + 4 * STEP < records.reserved {
            self.reserve(records, size);
        }
        drop(locked);
        if has_grown && self.used() > self.budget {
            self.shrink(now);
        }
        result
    }

    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    fn reserve(&self, records: &mut Records, size: usize) {
        let before = std::mem::replace(&mut records.reserved, size.next_multiple_of(STEP));
        self.used.fetch_add(records.reserved.wrapping_sub(before), Relaxed);
    }

    /// Forgets the workloads that have no pod and no recent records.
    fn sweep(&self, workloads: &mut Workloads, now: Timestamp) {
        workloads.by_name.retain(|_, workload| {
            let Some(unused) = Arc::get_mut(workload) else { return true };
            let Some(records) = unused.records.get_mut() else { return false };
            let is_kept = now.since(records.last_active_at) < RETENTION;
            if !is_kept {
                self.reserve(records, 0);
            }
            is_kept
        });
        workloads.swept = workloads.by_name.len();
    }

    /// Frees at least an eighth of the budget, so that this is rare.
    fn shrink(&self, now: Timestamp) {
        let Some(_shrinking) = self.shrinking.try_lock() else { return };
        let sized = |workload: Arc<Workload>| {
            let size = workload.records.lock().as_ref()?.reserved;
            Some((workload, size))
        };
        let all: Vec<_> = self.all(now).into_iter().filter_map(sized).collect();
        let budget = Budget { namespace: usize::MAX, node: self.budget / 8 * 7 };
        for ((workload, size), limit) in budget.limits(&all, |(workload, size)| (&workload.namespace, *size))
        {
            if *size > limit {
                self.shrink_workload(workload, limit / STEP * STEP);
            }
        }
    }

    fn shrink_workload(&self, workload: &Workload, size: usize) {
        let mut locked = workload.records.lock();
        let Some(records) = locked.as_mut() else { return };
        self.drops.count(Dropped::BufferEntry, records.shrink_to(size));
        match records.size() {
            remaining if remaining <= size => self.reserve(records, remaining),
            _ => {
                self.reserve(records, 0);
                *locked = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workload_without_pods_is_forgotten_after_the_retention() {
        let (store, now) = (Store::default(), Timestamp::now());
        store.update(&store.workload("shop", "pod.gone"), now, |_| ());
        let (_running, _) = (store.workload("shop", "pod.running"), store.workload("shop", "pod.silent"));
        let names = |now| store.all(now).iter().map(|workload| workload.name.clone()).collect::<Vec<_>>();
        assert_eq!(names(now), ["pod.gone", "pod.running"]);
        assert_eq!(names(Timestamp(now.0 + RETENTION.as_nanos() as u64)), ["pod.running"]);
        assert_eq!(store.used(), 0);
    }
}
