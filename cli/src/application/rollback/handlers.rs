//! Gives an application the queues and schedules of the version to which it returns.
//!
//! Newer ones stay: others may send to such a queue, and the versions of older releases have recorded none.

use naru_application::{ApplicationSpec, VersionRecord};

/// Returns the notes for the user.
pub fn restore(application: &str, spec: &mut ApplicationSpec, record: &VersionRecord) -> Vec<String> {
    let queues = merge(&mut spec.queues, &record.queues, |queue| &queue.name);
    let schedules = merge(&mut spec.schedules, &record.schedules, |schedule| &schedule.name);
    let note = |(kind, name): (&str, &String)| {
        format!("{application} gets the {kind} {name} back, as version {} had it", record.number)
    };
    let queues = queues.into_iter().map(|name| ("queue", name));
    queues.chain(schedules.into_iter().map(|name| ("schedule", name))).map(note).collect()
}

/// Adds the `earlier` entries, in place of those with their names. Returns the names of those that have changed.
fn merge<'a, T: Clone + PartialEq>(
    entries: &mut Vec<T>,
    earlier: &'a [T],
    name: fn(&T) -> &String,
) -> Vec<&'a String> {
    let changed: Vec<_> = earlier.iter().filter(|entry| !entries.contains(entry)).collect();
    entries.retain(|entry| changed.iter().all(|other| name(other) != name(entry)));
    entries.extend(changed.iter().copied().cloned());
    changed.into_iter().map(name).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn renamed_changed_and_dropped_handlers_come_back_and_newer_ones_stay() {
        let [same, renamed, moved] = ["same", "old", "moved"].map(|name| json!({ "name": name }));
        let nightly = json!([{ "name": "nightly", "cron": "0 3 * * *" }]);
        let record = json!({ "number": 2, "queues": [same, renamed, moved], "schedules": nightly });
        let spec = json!({ "queues": [same, { "name": "new" }, { "name": "moved", "path": "/new" }] });
        let (record, mut spec) = (from_value(record).unwrap(), from_value(spec).unwrap());
        let notes = restore("shop", &mut spec, &record);
        assert_eq!(json!(spec.queues), json!([same, { "name": "new" }, renamed, moved]));
        assert_eq!(json!(spec.schedules), nightly);
        assert_eq!(notes.len(), 3);
        assert_eq!(notes[0], "shop gets the queue old back, as version 2 had it");
        assert!(restore("shop", &mut spec, &record).is_empty());
    }
}
