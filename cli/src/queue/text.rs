//! Tables and lines about queues. Texts of guests and handlers are escaped here.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use naru_application::queue::{Queue, ScheduleStatus};
use naru_data_client::{
    UnixMillis,
    queues::{QueueSummary, StoredMessage},
};
use naru_model::{Object as _, duration::human};
use serde_json::json;

use super::name::{Member, member};
use crate::output::{self, printable};

pub const FAILURE_COLUMNS: [&str; 5] = ["ID", "FAILED", "ATTEMPTS", "ERROR", "BODY"];
const SHOWN_BODY_CHARS: usize = 60;

/// With an `owner`, the names are those of its `naru.toml`.
pub fn queues_table(
    owner: Option<&str>,
    summaries: &[QueueSummary],
    objects: &[Queue],
    now: Timestamp,
) -> String {
    let row = |summary: &QueueSummary| {
        let name = match owner.and_then(|owner| member(owner, &summary.name)) {
            Some(Member::Queue(name) | Member::Schedule(name)) => name,
            None => summary.name.as_str(),
        };
        let notes = match objects.iter().find(|queue| queue.name() == summary.name) {
            Some(queue) => notes(queue, now).join("; "),
            None => "has no Queue, so nothing is delivered".into(),
        };
        [name.to_owned(), summary.backlog.to_string(), summary.failed.to_string(), notes]
    };
    output::table(["NAME", "BACKLOG", "FAILED", "STATUS"], summaries.iter().map(row))
}

/// `None` if the Queue is not one of this application.
pub fn status_line(owner: &str, queue: &Queue, now: Timestamp) -> Option<(String, String)> {
    let (backlog, failed) = queue.status.as_ref().map_or((0, 0), |status| (status.backlog, status.failed));
    let mut items = notes(queue, now);
    let (label, name) = match member(owner, queue.name())? {
        Member::Queue(name) => {
            items.insert(0, format!("{backlog} in the backlog"));
            ("queue", name)
        }
        Member::Schedule(name) => ("schedule", name),
    };
    if failed > 0 {
        items.push(format!(
            "{failed} failed (see `naru queue failed {} -n {}`)",
            queue.name(),
            queue.namespace()
        ));
    }
    Some((format!("{label} {name}"), items.join("; ")))
}

pub fn failure_row(stored: &StoredMessage, now: Timestamp) -> [String; 5] {
    let body = String::from_utf8_lossy(&stored.message.body);
    let ellipsis = if body.chars().nth(SHOWN_BODY_CHARS).is_some() { "..." } else { "" };
    [
        stored.message.id.to_string(),
        relative(timestamp(stored.due), now),
        stored.attempts.to_string(),
        printable(stored.last_error.as_deref().unwrap_or_default(), &[]),
        printable(&format!("{body:.SHOWN_BODY_CHARS$}{ellipsis}"), &[]),
    ]
}

/// A body that is not UTF-8, or has characters that JSON would pass to the terminal, is in `bodyBase64`.
pub fn failure_json(stored: &StoredMessage) -> String {
    let mut object = json!({
        "id": stored.message.id.to_string(),
        "sent": timestamp(stored.sent).to_string(),
        "failed": timestamp(stored.due).to_string(),
        "attempts": stored.attempts,
        "error": stored.last_error,
        "contentType": stored.message.content_type,
    });
    let body: &[u8] = &stored.message.body;
    match std::str::from_utf8(body)
        .ok()
        .filter(|text| !text.contains(|letter: char| letter > ' ' && letter.is_control()))
    {
        Some(text) => object["body"] = text.into(),
        None => object["bodyBase64"] = STANDARD.encode(body).into(),
    }
    object.to_string()
}

pub fn messages(count: u64) -> String {
    if count == 1 { "1 message".into() } else { format!("{count} messages") }
}

/// The reason for which nothing is delivered, and the runs of the schedules.
fn notes(queue: &Queue, now: Timestamp) -> Vec<String> {
    let status = queue.status.as_ref();
    let reason = status.and_then(|status| status.not_delivering());
    let reason = reason.map(|condition| format!("not delivering: {}", condition.message));
    let schedules = queue.spec.schedules.iter().map(|schedule| {
        let runs = status.and_then(|status| status.schedules.iter().find(|runs| runs.name == schedule.name));
        format!("\"{}\"{}", schedule.cron, runs.map(|runs| describe_runs(runs, now)).unwrap_or_default())
    });
    reason.into_iter().chain(schedules).map(|note| printable(&note, &[])).collect()
}

fn describe_runs(runs: &ScheduleStatus, now: Timestamp) -> String {
    let result = runs.last_result.as_deref().unwrap_or_default();
    let last = runs.last_run.as_ref().map(|time| format!(", last run {} ({result})", relative(time.0, now)));
    let next = runs.next_run.as_ref().map(|time| {
        if time.0 > now {
            format!(", next run {}", relative(time.0, now))
        } else {
            ", next run is due".into()
        }
    });
    last.into_iter().chain(next).collect()
}

fn relative(time: Timestamp, now: Timestamp) -> String {
    let distance = human(time.duration_since(now).abs());
    if time > now { format!("in {distance}") } else { format!("{distance} ago") }
}

fn timestamp(time: UnixMillis) -> Timestamp {
    Timestamp::from_millisecond(time as i64).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use naru_data_client::queues::Message;

    use super::*;

    #[test]
    fn the_status_of_a_schedule_has_its_last_and_next_run() {
        let runs = json!({
            "name": "nightly", "lastRun": "2026-01-01T03:00:00Z", "lastResult": "status 500", "nextRun": "2026-01-02T03:00:00Z",
        });
        let queue: Queue = serde_json::from_value(json!({
            "metadata": { "name": "shop.schedule.nightly", "namespace": "team" },
            "spec": { "schedules": [{ "name": "nightly", "cron": "0 3 * * *" }] },
            "status": { "failed": 1, "schedules": [runs] },
        }))
        .unwrap();
        let now = "2026-01-01T12:00:00Z".parse().unwrap();
        let expected = "\"0 3 * * *\", last run 9h ago (status 500), next run in 15h; \
                        1 failed (see `naru queue failed shop.schedule.nightly -n team`)";
        assert_eq!(status_line("shop", &queue, now), Some(("schedule nightly".into(), expected.into())));
        assert_eq!(status_line("blog", &queue, now), None);
    }

    #[test]
    fn the_body_of_a_message_cannot_control_the_terminal() {
        let body = format!("\u{1b}[2J\u{9b}{}", "a".repeat(100)).into_bytes().into();
        let stored =
            StoredMessage { message: Message { body, ..Message::default() }, ..StoredMessage::default() };
        let [.., shown] = failure_row(&stored, Timestamp::UNIX_EPOCH);
        assert!(shown.starts_with("\\u{1b}[2J\\u{9b}a") && shown.ends_with("a..."), "{shown}");
        assert!(!failure_json(&stored).contains(char::is_control));
    }
}
