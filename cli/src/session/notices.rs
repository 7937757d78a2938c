//! Lines on stderr that a session prints once each, such as the Warning events of its pods.

use std::{
    collections::HashSet,
    convert::Infallible,
    pin::pin,
    sync::atomic::{AtomicBool, Ordering},
};

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Event;
use kube::{
    Api,
    api::ListParams,
    runtime::{WatchStreamExt as _, watcher},
};
use parking_lot::Mutex;

use crate::output;

/// The most lines that are remembered. Then all may be printed again.
const MAX_REMEMBERED: usize = 10_000;
/// How long a probe may fail before that is reported, in seconds.
const PROBE_GRACE_SECONDS: i64 = 3;
const WARNINGS_OF_PODS: &str = "type=Warning,involvedObject.kind=Pod";
/// The reasons of events that the command reports in its own words.
const UNREPORTED: [&str; 4] = ["BackOff", "Failed", "FailedScheduling", "InspectFailed"];

#[derive(Default)]
pub struct Notices {
    /// Locked for one look-up.
    printed: Mutex<HashSet<String>>,
    /// Whether the project may have probes of its own. The default probe only waits for a port to open.
    has_own_probes: AtomicBool,
}

/// The Warning events of the pods whose names begin with `prefix`.
pub struct PodWarnings {
    pub events: Api<Event>,
    pub prefix: String,
}

impl Notices {
    pub fn set_own_probes(&self, has_own_probes: bool) {
        self.has_own_probes.store(has_own_probes, Ordering::Relaxed);
    }

    /// Prints a line, unless that was done before.
    pub fn print(&self, line: &str) {
        let mut printed = self.printed.lock();
        if printed.len() >= MAX_REMEMBERED {
            printed.clear();
        }
        if printed.insert(line.to_owned()) {
            eprintln!("naru: {}", output::printable(line, &['\n']));
        }
    }
}

impl PodWarnings {
    /// Prints the events as they come. A user who may not read events gets none.
    pub async fn follow(&self, notices: &Notices) -> Infallible {
        let config = watcher::Config::default().fields(WARNINGS_OF_PODS);
        let mut events = pin!(watcher(self.events.clone(), config).default_backoff().applied_objects());
        while let Some(event) = events.next().await {
            if let Some(line) = event.ok().and_then(|event| line(&event, &self.prefix, notices)) {
                notices.print(&line);
            }
        }
        std::future::pending().await
    }

    /// Prints the events that exist now. A short program may exit before the watch has them.
    pub async fn print_remaining(&self, notices: &Notices) {
        let events = self.events.list(&ListParams::default().fields(WARNINGS_OF_PODS)).await;
        for line in events.into_iter().flatten().filter_map(|event| line(&event, &self.prefix, notices)) {
            notices.print(&line);
        }
    }
}

fn line(event: &Event, prefix: &str, notices: &Notices) -> Option<String> {
    event.involved_object.name.as_ref().filter(|pod| pod.starts_with(prefix))?;
    let (reason, message) = (event.reason.as_deref()?, event.message.as_deref()?);
    // A program fails its probe until it listens, and need not be a server at all.
    let times = event.first_timestamp.as_ref().zip(event.last_timestamp.as_ref());
    let has_lasted =
        times.is_some_and(|(first, last)| last.0.duration_since(first.0).as_secs() >= PROBE_GRACE_SECONDS);
    let is_starting =
        reason == "Unhealthy" && !(has_lasted && notices.has_own_probes.load(Ordering::Relaxed));
    // Guests choose parts of messages, and must not control the terminal.
    let message = message.replace(char::is_control, " ");
    (!is_starting && !UNREPORTED.contains(&reason)).then(|| format!("warning: {message} ({reason})"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_news_of_the_session_s_own_pods_is_printed() {
        let check = |pod: &str, reason: &str, message: &str| {
            let event = json!({ "metadata": {}, "involvedObject": { "name": pod }, "reason": reason, "message": message });
            line(&serde_json::from_value(event).unwrap(), "web-run-a-", &Notices::default())
        };
        assert_eq!(check("web-run-a-1", "EgressDenied", "a\nb").unwrap(), "warning: a b (EgressDenied)");
        assert_eq!(check("web-run-b-1", "EgressDenied", "a"), None);
    }

    #[test]
    fn only_a_probe_of_the_project_that_keeps_failing_is_reported() {
        let check = |has_own_probes: bool, seconds: u8| {
            let event = json!({
                "metadata": {}, "involvedObject": { "name": "web" }, "reason": "Unhealthy", "message": "no",
                "firstTimestamp": "2026-01-01T00:00:00Z", "lastTimestamp": format!("2026-01-01T00:00:0{seconds}Z"),
            });
            let notices = Notices::default();
            notices.set_own_probes(has_own_probes);
            line(&serde_json::from_value(event).unwrap(), "web", &notices).is_some()
        };
        assert_eq!([check(true, 4), check(true, 1), check(false, 4)], [true, false, false]);
    }
}
