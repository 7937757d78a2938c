//! The debugging tables of kube-apiserver under `/debug/api_priority_and_fairness/`: levels, queues and
//! requests.
//!
//! Cells are padded to their columns and end in commas, as Go's tabwriter makes them. Two things differ from
//! Kubernetes, because taking a free seat is one atomic exchange and leaves no entry in a list:
//! - requests that got a seat at once are not listed;
//! - a running request counts as many times as it has seats.

use std::fmt::Write as _;

use k8s_openapi::jiff::Timestamp;

use super::{Fairness, level::WaitingRequest};

/// Kubernetes' initial estimate of a request's duration, in seconds.
const GUESS: f64 = 0.003;

const LEVELS: &[&str] = &[
    "PriorityLevelName",
    "ActiveQueues",
    "IsIdle",
    "IsQuiescing",
    "WaitingRequests",
    "ExecutingRequests",
    "DispatchedRequests",
    "RejectedRequests",
    "TimedoutRequests",
    "CancelledRequests",
];
const QUEUES: &[&str] = &[
    "PriorityLevelName",
    "Index",
    "PendingRequests",
    "ExecutingRequests",
    "SeatsInUse",
    "NextDispatchR",
    "InitialSeatsSum",
    "MaxSeatsSum",
    "TotalWorkSum",
];
const REQUESTS: &[&str] = &[
    "PriorityLevelName",
    "FlowSchemaName",
    "QueueIndex",
    "RequestIndexInQueue",
    "FlowDistingsher",
    "ArriveTime",
    "InitialSeats",
    "FinalSeats",
    "AdditionalLatency",
    "StartTime",
];
const DETAILS: &[&str] =
    &["UserName", "Verb", "APIPath", "Namespace", "Name", "APIVersion", "Resource", "SubResource"];

impl Fairness {
    /// Renders the debug table `name` (the last segment of its URL path); `None` for an unknown name.
    pub fn dump(&self, name: &str, with_details: bool) -> Option<String> {
        let rows = match name {
            "dump_priority_levels" => self.dump_levels(),
            "dump_queues" => self.dump_queues(),
            "dump_requests" => self.dump_requests(with_details),
            _ => return None,
        };
        Some(table(&rows))
    }

    fn dump_levels(&self) -> Vec<Vec<String>> {
        let mut rows = vec![cells(LEVELS)];
        for configured in self.plan.load().levels.values() {
            let level = &configured.level;
            let (load, state) = (level.load(), level.queues());
            let (mut dispatched, mut rejected, mut timed_out) = (0, 0, 0);
            for counts in level.counts().values() {
                dispatched += counts.dispatched();
                for (reason, count) in counts.rejected() {
                    *if reason == "time-out" { &mut timed_out } else { &mut rejected } += count;
                }
            }
            let active = state.iter().filter(|queue| !queue.waiting.is_empty()).count();
            let is_idle = load.seats_in_use == 0 && load.waiting == 0;
            rows.push(vec![
                level.name.clone(),
                active.to_string(),
                is_idle.to_string(),
                // `IsQuiescing` is never true, since a level that is no longer configured is dropped with its
                // queues.
                false.to_string(),
                load.waiting.to_string(),
                load.seats_in_use.to_string(),
                dispatched.to_string(),
                rejected.to_string(),
                timed_out.to_string(),
                level.cancelled().to_string(),
            ]);
        }
        rows
    }

    fn dump_queues(&self) -> Vec<Vec<String>> {
        let mut rows = vec![cells(QUEUES)];
        for configured in self.plan.load().levels.values() {
            for queue in configured.level.queues() {
                let seats: u32 = queue.waiting.iter().map(|(width, _)| width).sum();
                rows.push(vec![
                    configured.level.name.clone(),
                    queue.index.to_string(),
                    queue.waiting.len().to_string(),
                    queue.seats_in_use.to_string(),
                    queue.seats_in_use.to_string(),
                    seat_seconds(queue.used.as_secs_f64()),
                    seats.to_string(),
                    seats.to_string(),
                    seat_seconds(f64::from(seats) * GUESS),
                ]);
            }
        }
        rows
    }

    fn dump_requests(&self, with_details: bool) -> Vec<Vec<String>> {
        let mut rows = vec![cells(REQUESTS)];
        if with_details {
            rows[0].extend(cells(DETAILS));
        }
        for configured in self.plan.load().levels.values() {
            for queue in configured.level.queues() {
                for (position, (width, request)) in queue.waiting.iter().enumerate() {
                    let mut row = vec![
                        configured.level.name.clone(),
                        request.schema.clone(),
                        queue.index.to_string(),
                        position.to_string(),
                        request.distinguisher.replace(char::is_control, " "),
                        nanos(request.since),
                        width.to_string(),
                        "0".into(),
                        "0s".into(),
                        "0001-01-01T00:00:00Z".into(),
                    ];
                    if with_details {
                        row.extend(details(request));
                    }
                    rows.push(row);
                }
            }
        }
        rows
    }
}

fn details(request: &WaitingRequest) -> [String; 8] {
    let segments: Vec<&str> = request.path.trim_matches('/').split('/').collect();
    let version = match segments.as_slice() {
        ["api", version, ..] => (*version).to_owned(),
        ["apis", group, version, ..] => format!("{group}/{version}"),
        _ => String::new(),
    };
    let WaitingRequest { user, verb, path, namespace, name, resource, subresource, .. } = request;
    let texts = [user, verb, path, namespace, name, &version, resource, subresource];
    // User names may hold any character, but must not break the table into more lines.
    texts.map(|text| text.replace(char::is_control, " "))
}

fn cells(names: &[&str]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}

/// Seat-seconds as Kubernetes prints them: `0.81000000ss`.
fn seat_seconds(seconds: f64) -> String {
    format!("{seconds:.8}ss")
}

/// The time with all digits of its fraction, as Go's `RFC3339Nano`.
fn nanos(time: Timestamp) -> String {
    time.to_string()
}

/// Cells end in commas, are padded to their columns, and are at least eight wide; the last of a row is not padded.
fn table(rows: &[Vec<String>]) -> String {
    const LEAST: usize = 8;
    let columns = rows.first().map_or(0, Vec::len);
    let widths: Vec<usize> = (0..columns)
        .map(|column| {
            let widest = rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
            // Two more: the comma, and a space between columns.
            (widest + 2).max(LEAST)
        })
        .collect();
    let mut text = String::new();
    for row in rows {
        for (column, cell) in row.iter().enumerate() {
            if column + 1 == columns {
                text.push_str(cell);
            } else {
                let _ = write!(text, "{:width$}", format!("{cell},"), width = widths[column]);
            }
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_aligned_like_gos_tabwriter() {
        let rows = [
            cells(&["PriorityLevelName", "Index", "SeatsInUse"]),
            cells(&["catch-all", "0", "12"]),
            cells(&["x", "1048576", ""]),
        ];
        assert_eq!(
            table(&rows),
            "PriorityLevelName, Index,   SeatsInUse\n\
             catch-all,         0,       12\n\
             x,                 1048576, \n"
        );
        assert_eq!(seat_seconds(0.81), "0.81000000ss");
    }
}
