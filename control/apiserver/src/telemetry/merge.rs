//! Merges the shares of several nodes.

use std::{collections::BTreeMap, fmt, str::FromStr};

use jiff::Timestamp;
use naru_model::telemetry::{Call, INTERVAL_SECONDS, Interval, LogLine, Page, RequestRecord, Workload};

/// Workloads by namespace and name.
#[derive(Default)]
pub struct Workloads(BTreeMap<(String, String), Workload>);

impl Workloads {
    /// Adds one node's share of a workload, without what precedes `since`.
    pub fn add(&mut self, mut share: Workload, since: Timestamp) {
        let has_records = share.last_active_at >= since;
        if !has_records && !share.has_pod_state() {
            return;
        }
        let sum = self.0.entry((share.namespace, share.name)).or_default();
        sum.idle_pods = sum.idle_pods.saturating_add(share.idle_pods);
        sum.websockets = sum.websockets.saturating_add(share.websockets);
        sum.subscription_failure = sum.subscription_failure.take().or(share.subscription_failure);
        if !has_records {
            return;
        }
        share.intervals.retain(|interval| interval.start > since.as_second() - INTERVAL_SECONDS);
        sum.last_active_at = sum.last_active_at.max(share.last_active_at);
        merge(&mut sum.intervals, share.intervals, |a, b| a.start.cmp(&b.start), add_interval);
        for (sum, share) in [(&mut sum.calls, share.calls), (&mut sum.routes, share.routes)] {
            merge(sum, share, |a, b| (a.peer_kind, &a.peer).cmp(&(b.peer_kind, &b.peer)), add_call);
        }
    }

    pub fn into_sorted(self) -> Vec<Workload> {
        self.0.into_iter().map(|((namespace, name), sum)| Workload { namespace, name, ..sum }).collect()
    }
}

/// Adds `share` to `sum`, which stays sorted and has each key once.
fn merge<T>(sum: &mut Vec<T>, share: Vec<T>, order: fn(&T, &T) -> std::cmp::Ordering, add: fn(&mut T, &T)) {
    sum.extend(share);
    sum.sort_by(order);
    sum.dedup_by(|next, kept| order(next, kept).is_eq().then(|| add(kept, next)).is_some());
}

fn add_interval(sum: &mut Interval, share: &Interval) {
    sum.requests = sum.requests.saturating_add(share.requests);
    sum.errors = sum.errors.saturating_add(share.errors);
    sum.cold_starts = sum.cold_starts.saturating_add(share.cold_starts);
    sum.durations.resize(sum.durations.len().max(share.durations.len()), 0);
    for (sum, share) in sum.durations.iter_mut().zip(&share.durations) {
        *sum = sum.saturating_add(*share);
    }
}

fn add_call(sum: &mut Call, share: &Call) {
    sum.requests = sum.requests.saturating_add(share.requests);
    sum.errors = sum.errors.saturating_add(share.errors);
}

/// An entry of a node's buffer.
pub trait Sequenced {
    fn sequence(&self) -> u64;
}

impl Sequenced for RequestRecord {
    fn sequence(&self) -> u64 {
        self.sequence
    }
}

impl Sequenced for LogLine {
    fn sequence(&self) -> u64 {
        self.sequence
    }
}

/// The last sequence that a client has seen of each node, written as `NODE:SEQUENCE,…`. With one number for all nodes,
/// the entries of a node whose clock is behind would be skipped.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cursor(BTreeMap<String, u64>);

impl Cursor {
    pub fn set(&mut self, node: &str, sequence: u64) {
        self.0.insert(node.into(), sequence);
    }

    pub fn of(&self, node: &str) -> u64 {
        self.0.get(node).copied().unwrap_or_default()
    }
}

impl FromStr for Cursor {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let position = |text: &str| {
            let (node, sequence) = text.split_once(':')?;
            Some((node.to_owned(), sequence.parse().ok()?))
        };
        let positions = text.split_terminator(',').map(position).collect::<Option<_>>();
        positions.map(Self).ok_or_else(|| "the cursor is not that of an earlier response".into())
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let positions: Vec<_> = self.0.iter().map(|(node, sequence)| format!("{node}:{sequence}")).collect();
        formatter.write_str(&positions.join(","))
    }
}

/// The newest entries of all shares so far.
pub struct NewestEntries<T> {
    entries: Vec<T>,
    cursor: Cursor,
    limit: usize,
}

impl<T: Sequenced> NewestEntries<T> {
    pub fn new(cursor: Cursor, limit: usize) -> Self {
        Self { entries: Vec::new(), cursor, limit }
    }

    pub fn add(&mut self, node: &str, share: Vec<T>) {
        let Some(last) = share.iter().map(T::sequence).max() else { return };
        self.cursor.set(node, last);
        self.entries.extend(share);
        self.entries.sort_by_key(T::sequence);
        self.entries.drain(..self.entries.len().saturating_sub(self.limit));
    }

    pub fn into_page(self, unreachable_nodes: Vec<String>) -> Page<T> {
        Page { items: self.entries, cursor: self.cursor.to_string(), unreachable_nodes }
    }
}

#[cfg(test)]
mod tests {
    use naru_model::telemetry::PeerKind;

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn share(last_active: i64, intervals: &[(i64, &[u64])], peers: &[&str]) -> Workload {
        let interval = |(start, durations): &(i64, &[u64])| Interval {
            start: *start,
            requests: durations.iter().sum(),
            durations: durations.to_vec(),
            ..Interval::default()
        };
        let call =
            |peer: &&str| Call { peer_kind: PeerKind::Host, peer: (*peer).into(), requests: 1, errors: 0 };
        Workload {
            namespace: "shop".into(),
            name: "deployment.web".into(),
            intervals: intervals.iter().map(interval).collect(),
            calls: peers.iter().map(call).collect(),
            routes: Vec::new(),
            last_active_at: at(last_active),
            idle_pods: 0,
            websockets: 0,
            subscription_failure: None,
        }
    }

    #[test]
    fn shares_are_summed_without_those_of_an_earlier_namespace() {
        let mut workloads = Workloads::default();
        workloads.add(share(111, &[(95, &[9]), (100, &[1]), (110, &[2])], &["b:80"]), at(102));
        workloads.add(share(108, &[(100, &[1, 3]), (105, &[4])], &["b:80", "a:80"]), at(102));
        workloads.add(share(101, &[(100, &[7])], &["old:80"]), at(102));
        workloads.add(Workload { idle_pods: 2, ..share(101, &[(100, &[7])], &["old:80"]) }, at(102));
        let mut sum = share(111, &[(100, &[2, 3]), (105, &[4]), (110, &[2])], &["a:80", "b:80"]);
        (sum.calls[1].requests, sum.idle_pods) = (2, 2);
        assert_eq!(workloads.into_sorted(), [sum]);
    }

    #[test]
    fn a_page_has_the_newest_entries_and_a_position_for_each_node() {
        let lines = |sequences: &[u64]| -> Vec<_> {
            sequences.iter().map(|&sequence| LogLine { sequence, ..LogLine::default() }).collect()
        };
        let mut newest = NewestEntries::new("amber:1,quiet:2".parse().unwrap(), 3);
        newest.add("amber", lines(&[3, 7, 9]));
        newest.add("quiet", Vec::new());
        newest.add("birch", lines(&[4, 8]));
        let page = newest.into_page(Vec::new());
        assert_eq!((page.items, page.cursor.as_str()), (lines(&[7, 8, 9]), "amber:9,birch:8,quiet:2"));
        assert_eq!("".parse(), Ok(Cursor::default()));
        assert!("amber".parse::<Cursor>().is_err());
    }
}
