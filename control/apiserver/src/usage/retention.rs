//! Finds the records that have expired, and those of deleted tenants.

use std::collections::HashSet;

use naru_clock::ClockHistory;
use naru_model::usage::RETENTION_DAYS;
use naru_store::{Change, Entry, Key, Op, Precondition, Scope, Snapshot};

use super::records::{self, COUNTS, CURSORS, Cursor, STORAGE};

const DAY_MILLIS: u64 = 86_400_000;

/// Whether the end of the day is older than the retention.
pub fn is_expired(day: u32, clock: &ClockHistory) -> bool {
    clock.age((u64::from(day) + 1) * DAY_MILLIS) > RETENTION_DAYS * DAY_MILLIS
}

pub fn deletions(view: &Snapshot, clock: &ClockHistory) -> Vec<Op> {
    let all = |resource| view.range(&Scope::all(resource), None).collect::<Vec<_>>();
    let namespaces: HashSet<_> = all("namespaces").iter().map(|entry| entry.meta.uid.clone()).collect();
    let mut deletions = Vec::new();
    let mut delete = |entry: &Entry| {
        let precondition = Precondition::At(entry.revision);
        deletions.push(Op { key: entry.key.clone(), precondition, change: Change::Delete });
    };
    for resource in [COUNTS, STORAGE] {
        let entries = all(resource);
        for (index, entry) in entries.iter().enumerate() {
            let Some((tenant, day)) = records::parse_day_key(&entry.key) else { continue };
            // A tenant's newest expired sizes still hold for the hours after them.
            let next = entries.get(index + 1).and_then(|next| records::parse_day_key(&next.key));
            let is_superseded = next.is_some_and(|(other, day)| other == tenant && is_expired(day, clock));
            let is_outdated = if resource == STORAGE { is_superseded } else { is_expired(day, clock) };
            if is_outdated || !namespaces.contains(tenant) {
                delete(entry);
            }
        }
    }
    // A removed node may return with its last batch, so its cursor stays until the rows of that have expired.
    for entry in all(CURSORS) {
        if view.get(&Key::new("nodes", "", entry.key.name())).is_none()
            && records::decode::<Cursor>(&entry).is_ok_and(|cursor| is_expired(cursor.hour.day(), clock))
        {
            delete(&entry);
        }
    }
    deletions
}
