//! Counts what tenants use on this node, until the control plane has stored it.
//!
//! Requests and containers add to the atomics of a [`TenantMeter`]. [`Meter::sweep`] moves those into rows by the hour, and
//! [`Meter::batch`] moves rows into a batch, which is repeated until it is stored.
//!
//! **Invariant:** a count is in one of these places at a time, and enters at most one batch.

use std::{
    collections::{BTreeMap, HashMap},
    hash::{BuildHasher as _, RandomState},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use naru_model::usage::{Hour, MAX_BATCH_ROWS, UsageBatch, UsageCounts, UsageRow};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The maximum number of rows that wait for a batch, which take about 8 MiB. Beyond that, the oldest are dropped.
const MAX_ROWS: usize = 65_536;

/// The usage of all tenants on a node.
#[derive(Default)]
pub struct Meter {
    /// By the uid of the namespace. Neither lock is taken by requests, or held over `.await`.
    tenants: Mutex<HashMap<String, Arc<TenantMeter>>>,
    outbox: Mutex<Outbox>,
}

/// One tenant's usage since the last sweep.
#[derive(Debug, Default)]
pub struct TenantMeter {
    requests: AtomicU64,
    cpu_microseconds: AtomicU64,
    bytes_sent: AtomicU64,
}

/// Charges a tenant for the growth of one container's CPU time.
pub struct CpuMeter {
    tenant: Arc<TenantMeter>,
    /// The microseconds that have been charged. `None` while it is unknown what an earlier process has charged.
    charged: Mutex<Option<u64>>,
}

/// The usage that one process leaves to the next. Later releases must read its JSON.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UnstoredUsage {
    batch: Option<UsageBatch>,
    rows: Vec<UsageRow>,
}

#[derive(Default)]
struct Outbox {
    /// The control plane may have stored it.
    batch: Option<UsageBatch>,
    rows: BTreeMap<(Hour, String), UsageCounts>,
}

impl Meter {
    pub fn tenant(&self, namespace_uid: &str) -> Arc<TenantMeter> {
        self.tenants.lock().entry(namespace_uid.to_owned()).or_default().clone()
    }

    /// Assigns all that was counted since the last sweep to `hour`.
    pub fn sweep(&self, hour: Hour) {
        let (mut tenants, mut outbox) = (self.tenants.lock(), self.outbox.lock());
        tenants.retain(|tenant, meter| {
            // Checked first, because a holder may still add something before it lets go.
            let is_held = Arc::get_mut(meter).is_none();
            let counts = meter.take();
            if counts != UsageCounts::default() {
                outbox.add(UsageRow { hour, tenant: tenant.clone(), counts });
            }
            is_held
        });
    }

    /// The batch that comes after `last_stored`. `None` if there is nothing to store.
    pub(crate) fn batch(&self, last_stored: Option<u64>) -> Option<UsageBatch> {
        let mut outbox = self.outbox.lock();
        outbox.batch.take_if(|batch| Some(batch.id) == last_stored);
        if outbox.batch.is_none() && !outbox.rows.is_empty() {
            let rows = outbox.take_rows(MAX_BATCH_ROWS);
            let id = RandomState::new().hash_one(last_stored);
            outbox.batch = Some(UsageBatch { id, follows: last_stored, rows });
        }
        outbox.batch.clone()
    }

    /// Removes all swept usage. `None` if there is none.
    pub fn take_unstored(&self) -> Option<UnstoredUsage> {
        let mut outbox = self.outbox.lock();
        let unstored = UnstoredUsage { batch: outbox.batch.take(), rows: outbox.take_rows(usize::MAX) };
        (unstored != UnstoredUsage::default()).then_some(unstored)
    }

    /// Continues with the usage of the last process. To be called before the first query.
    pub fn resume(&self, unstored: UnstoredUsage) {
        let mut outbox = self.outbox.lock();
        outbox.batch = unstored.batch;
        for row in unstored.rows {
            outbox.add(row);
        }
    }
}

impl TenantMeter {
    pub fn add_request(&self) {
        self.requests.fetch_add(1, Relaxed);
    }

    pub fn add_bytes_sent(&self, bytes: usize) {
        self.bytes_sent.fetch_add(bytes as u64, Relaxed);
    }

    fn take(&self) -> UsageCounts {
        UsageCounts {
            requests: self.requests.swap(0, Relaxed),
            cpu_microseconds: self.cpu_microseconds.swap(0, Relaxed),
            bytes_sent: self.bytes_sent.swap(0, Relaxed),
        }
    }
}

impl CpuMeter {
    pub fn new(tenant: Arc<TenantMeter>) -> Self {
        Self { tenant, charged: Mutex::new(Some(0)) }
    }

    /// For a container of an earlier process. It is charged from its first reading on.
    pub fn adopted(tenant: Arc<TenantMeter>) -> Self {
        Self { tenant, charged: Mutex::new(None) }
    }

    /// Takes a reading of the container's CPU time since its start. Readings may arrive out of order, and a failed one is zero.
    pub fn record(&self, cpu_time: Duration) {
        let total = u64::try_from(cpu_time.as_micros()).unwrap_or(u64::MAX);
        let mut charged = self.charged.lock();
        if total > charged.unwrap_or(0)
            && let Some(before) = charged.replace(total)
        {
            self.tenant.cpu_microseconds.fetch_add(total - before, Relaxed);
        }
    }
}

impl Outbox {
    fn add(&mut self, row: UsageRow) {
        *self.rows.entry((row.hour, row.tenant)).or_default() += row.counts;
        if self.rows.len() > MAX_ROWS {
            self.rows.pop_first();
        }
    }

    /// Removes the oldest rows.
    fn take_rows(&mut self, limit: usize) -> Vec<UsageRow> {
        let oldest = std::iter::from_fn(|| self.rows.pop_first()).take(limit);
        oldest.map(|((hour, tenant), counts)| UsageRow { hour, tenant, counts }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(meter: &Meter, tenant: &str, hour: u32) {
        meter.tenant(tenant).add_request();
        meter.sweep(Hour(hour));
    }

    fn requests(batch: &UsageBatch) -> Vec<(u32, u64)> {
        batch.rows.iter().map(|row| (row.hour.0, row.counts.requests)).collect()
    }

    #[test]
    fn a_batch_is_repeated_until_it_is_stored_also_by_the_next_process() {
        let meter = Meter::default();
        for hour in [1, 1, 2] {
            request(&meter, "a", hour);
        }
        let first = meter.batch(None).unwrap();
        assert_eq!(requests(&first), [(1, 2), (2, 1)]);
        request(&meter, "a", 2);
        assert_eq!(meter.batch(None).as_ref(), Some(&first));

        let (saved, next) = (serde_json::to_string(&meter.take_unstored()).unwrap(), Meter::default());
        assert_eq!(meter.batch(None), None);
        next.resume(serde_json::from_str(&saved).unwrap());
        assert_eq!(next.batch(None).as_ref(), Some(&first));
        let second = next.batch(Some(first.id)).unwrap();
        assert_eq!((second.follows, requests(&second)), (Some(first.id), vec![(2, 1)]));
        assert_eq!(next.batch(Some(second.id)), None);
    }

    #[test]
    fn the_saved_form_stays_readable() {
        let row = r#"{"hour":7,"tenant":"a","counts":{"requests":2,"cpuMicroseconds":3,"bytesSent":4}}"#;
        let saved = format!(r#"{{"batch":{{"id":1,"follows":null,"rows":[{row}]}},"rows":[{row}]}}"#);
        let meter = Meter::default();
        meter.resume(serde_json::from_str(&saved).unwrap());
        assert_eq!(serde_json::to_string(&meter.take_unstored()).unwrap(), saved);
    }

    #[test]
    fn an_idle_tenant_has_no_row_and_is_forgotten_when_nothing_holds_its_meter() {
        let meter = Meter::default();
        let (_held, _) = (meter.tenant("idle"), meter.tenant("gone"));
        meter.sweep(Hour(1));
        assert_eq!((meter.batch(None), meter.tenants.lock().len()), (None, 1));
    }

    #[test]
    fn a_node_that_is_never_queried_keeps_its_newest_rows() {
        let meter = Meter::default();
        for hour in 0..=MAX_ROWS as u32 {
            request(&meter, "a", hour);
        }
        let rows = meter.batch(None).unwrap().rows;
        assert_eq!((rows[0].hour, rows.len()), (Hour(1), MAX_BATCH_ROWS));
    }

    #[test]
    fn cpu_time_is_charged_once() {
        let charged = |new: fn(Arc<TenantMeter>) -> CpuMeter| {
            let meter = new(Arc::default());
            for micros in [0, 10, 30, 20, 0, 30, 35] {
                meter.record(Duration::from_micros(micros));
            }
            meter.tenant.take().cpu_microseconds
        };
        assert_eq!([charged(CpuMeter::new), charged(CpuMeter::adopted)], [35, 25]);
    }
}
