//! Adds a node's batch to the ledger, at most once.

use std::collections::{BTreeMap, HashSet, btree_map::Entry};

use naru_clock::ClockHistory;
use naru_model::usage::{Hour, MAX_BATCH_ROWS, UsageBatch, UsageCounts};
use naru_store::{Op, Snapshot};

use super::{
    records::{self, COUNTS, CountsOfDay, Cursor, LedgerError},
    retention::is_expired,
};

/// The id of the node's last stored batch.
pub fn last_stored(view: &Snapshot, node: &str) -> Result<Option<u64>, LedgerError> {
    Ok(records::read::<Cursor>(view, &records::cursor_key(node))?.map(|cursor| cursor.batch))
}

/// The transaction that stores `batch`. Empty if it is stored already.
///
/// A batch that follows another than the last stored one may have been counted, as after a restore, so only its id is stored.
/// Rows of unknown tenants and of expired days are dropped, and those from the future count for the present hour.
pub fn add(
    view: &Snapshot,
    node: &str,
    batch: &UsageBatch,
    clock: &ClockHistory,
) -> Result<Vec<Op>, LedgerError> {
    if batch.rows.len() > MAX_BATCH_ROWS {
        return Err(LedgerError::OversizedBatch(batch.rows.len()));
    }
    let (last, now) = (last_stored(view, node)?, Hour::of_millis(clock.agreed_now()));
    if last == Some(batch.id) {
        return Ok(Vec::new());
    }
    let cursor = records::put(view, records::cursor_key(node), &Cursor { batch: batch.id, hour: now });
    if last != batch.follows {
        return Ok(vec![cursor]);
    }
    let tenants: HashSet<_> = records::tenants(view).map(|namespace| namespace.meta.uid.clone()).collect();
    let mut days = BTreeMap::<_, CountsOfDay>::new();
    for row in &batch.rows {
        let hour = row.hour.min(now);
        if !tenants.contains(&row.tenant) || is_expired(hour.day(), clock) {
            continue;
        }
        let day = match days.entry(records::day_key(COUNTS, &row.tenant, hour.day())) {
            Entry::Occupied(day) => day.into_mut(),
            Entry::Vacant(day) => {
                let stored = records::read(view, day.key())?;
                day.insert(stored.unwrap_or_default())
            }
        };
        let UsageCounts { requests, cpu_microseconds, bytes_sent } = row.counts;
        for (sum, amount) in
            day.entry(hour).or_default().iter_mut().zip([requests, cpu_microseconds, bytes_sent])
        {
            *sum = sum.saturating_add(amount);
        }
    }
    Ok(days.into_iter().map(|(key, day)| records::put(view, key, &day)).chain([cursor]).collect())
}
