//! Reads one tenant's usage from the ledger.

use naru_model::usage::{Hour, HourlyUsage, RETENTION_DAYS, StorageSizes, UsageCounts, UsageReport};
use naru_store::{Meta, Snapshot};

use super::records::{self, COUNTS, CountsOfDay, LedgerError, STORAGE, StorageOfDay};

/// The hours from `since` to `now`, apart from those before the namespace's creation or beyond the retention.
pub fn report(view: &Snapshot, namespace: &Meta, since: Hour, now: Hour) -> Result<UsageReport, LedgerError> {
    let (mut counts, mut changes) = (CountsOfDay::new(), StorageOfDay::new());
    for entry in records::days(view, COUNTS, &namespace.uid, now) {
        counts.append(&mut records::decode(&entry)?);
    }
    for entry in records::days(view, STORAGE, &namespace.uid, now) {
        changes.append(&mut records::decode(&entry)?);
    }
    // A node whose clock is behind may have counted for an hour before the creation.
    let created = namespace.creation_timestamp.map_or(Hour(0), Hour::of);
    let first = counts.keys().next().map_or(created, |counted| created.min(*counted));
    let first = first.max(since).max(Hour(now.0.saturating_sub(RETENTION_DAYS as u32 * 24)));

    let mut report =
        UsageReport { name: namespace.name.clone(), hours: Vec::new(), total: UsageCounts::default() };
    for hour in (first.0..=now.0).map(Hour) {
        let [requests, cpu_microseconds, bytes_sent] = counts.get(&hour).copied().unwrap_or_default();
        let [data_bytes, key_value_bytes, volume_bytes] = match changes.range(..=hour).next_back() {
            Some((changed, (largest, _))) if *changed == hour => *largest,
            Some((_, (_, last))) => *last,
            None => Default::default(),
        };
        let counts = UsageCounts { requests, cpu_microseconds, bytes_sent };
        let storage = StorageSizes { data_bytes, key_value_bytes, volume_bytes };
        report.total += counts;
        report.hours.push(HourlyUsage { start: hour.start(), counts, storage });
    }
    Ok(report)
}
