//! The names of snapshots in a bucket, and the choice of those to delete and to restore.
//!
//! A name is `CLUSTER-SERIES-TIME.snapshot.enc`. `CLUSTER` is a hash of the cluster's CA, which a restored cluster keeps.
//! `SERIES` is random, and a restored cluster begins a new one. **Invariant:** a cluster deletes only from its own series.

use jiff::{Timestamp, civil::DateTime, tz::TimeZone};

/// The time in a name, in UTC.
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
pub const EXTENSION: &str = ".snapshot.enc";

/// A snapshot in a bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredSnapshot {
    /// `CLUSTER-SERIES`.
    pub series: String,
    pub time: Timestamp,
    /// In bytes.
    pub size: u64,
}

pub fn name(series: &str, time: Timestamp) -> String {
    stem(series, time) + EXTENSION
}

/// A name without its extension.
pub fn stem(series: &str, time: Timestamp) -> String {
    format!("{series}-{}", time.strftime(TIME_FORMAT))
}

/// The inverse of [`stem`].
pub fn parse_stem(stem: &str) -> Option<(&str, Timestamp)> {
    let (series, time) = stem.rsplit_once('-')?;
    Some((series, TimeZone::UTC.to_timestamp(DateTime::strptime(TIME_FORMAT, time).ok()?).ok()?))
}

impl StoredSnapshot {
    /// `None` if the object is no snapshot.
    pub(super) fn parse(name: &str, size: u64) -> Option<Self> {
        let (series, time) = parse_stem(name.strip_suffix(EXTENSION)?)?;
        Some(Self { series: series.into(), time, size }).filter(|parsed| parsed.name() == name)
    }

    pub fn name(&self) -> String {
        name(&self.series, self.time)
    }

    fn cluster(&self) -> Option<&str> {
        self.series.split('-').next()
    }
}

/// The snapshots to delete once that of `time` is complete. `stored` has the newest first. Later ones are from a clock that
/// was ahead, or the clock is behind now: they neither count, nor are they deleted.
pub fn expired<'a>(
    stored: &'a [StoredSnapshot],
    series: &str,
    time: Timestamp,
    retention: usize,
) -> Vec<&'a StoredSnapshot> {
    let is_older = |old: &&StoredSnapshot| old.series == series && old.time.as_second() < time.as_second();
    stored.iter().filter(is_older).skip(retention.saturating_sub(1)).collect()
}

/// The snapshot to restore. `stored` has the newest first.
///
/// # Errors
/// The newest of each series, if the newest of all may be the wrong one: that of another cluster, such as an empty one on a
/// replaced host, or that of a copy which ran beside the original.
pub fn newest(stored: &[StoredSnapshot]) -> Result<&StoredSnapshot, Vec<&StoredSnapshot>> {
    let newest = stored.first().ok_or_else(Vec::new)?;
    let mut earlier = stored.iter().skip_while(|other| other.series == newest.series);
    if earlier.all(|other| other.cluster() == newest.cluster() && other.series != newest.series) {
        return Ok(newest);
    }
    let mut candidates = Vec::<&StoredSnapshot>::new();
    for snapshot in stored {
        if candidates.iter().all(|candidate| candidate.series != snapshot.series) {
            candidates.push(snapshot);
        }
    }
    Err(candidates)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(hour: i64) -> Timestamp {
        Timestamp::from_second(hour * 3600).unwrap()
    }

    fn stored(snapshots: &[(&str, i64)]) -> Vec<StoredSnapshot> {
        let parse =
            |(series, hour): &(&str, i64)| StoredSnapshot::parse(&name(series, at(*hour)), 0).unwrap();
        snapshots.iter().map(parse).collect()
    }

    fn hours(snapshots: Vec<&StoredSnapshot>) -> Vec<i64> {
        snapshots.iter().map(|snapshot| snapshot.time.as_second() / 3600).collect()
    }

    #[test]
    fn other_objects_are_no_snapshots() {
        assert_eq!(name("a-1", at(1)), "a-1-19700101T010000Z.snapshot.enc");
        for name in ["a-1-19700101T010000Z.snapshot", "before-upgrade.snapshot.enc", "notes"] {
            assert_eq!(StoredSnapshot::parse(name, 0), None);
        }
    }

    #[test]
    fn only_older_snapshots_of_the_own_series_expire() {
        let all =
            stored(&[("a-2", 99), ("a-2", 6), ("b-1", 5), ("a-2", 4), ("a-2", 3), ("a-1", 2), ("a-2", 1)]);
        assert_eq!(hours(expired(&all, "a-2", at(6), 2)), [3, 1]);
        assert_eq!(hours(expired(&all, "a-2", at(6), 1)), [4, 3, 1]);
        // An empty cluster, and one that has just been restored.
        for series in ["c-1", "a-3"] {
            assert!(expired(&all, series, at(100), 1).is_empty());
        }
    }

    #[test]
    fn the_newest_is_restored_unless_it_may_be_of_the_wrong_cluster() {
        let choose =
            |snapshots: &[(&str, i64)]| newest(&stored(snapshots)).map(|chosen| chosen.time).map_err(hours);
        assert_eq!(choose(&[]), Err(vec![]));
        assert_eq!(choose(&[("a-1", 2), ("a-1", 1)]), Ok(at(2)));
        assert_eq!(
            choose(&[("a-2", 4), ("a-2", 3), ("a-1", 2), ("a-1", 1)]),
            Ok(at(4)),
            "it was restored before"
        );
        assert_eq!(
            choose(&[("b-1", 3), ("a-1", 2), ("a-1", 1)]),
            Err(vec![3, 2]),
            "an empty cluster came later"
        );
        assert_eq!(choose(&[("a-2", 3), ("a-1", 2), ("a-2", 1)]), Err(vec![3, 2]), "a copy ran beside it");
    }
}
