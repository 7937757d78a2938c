//! Lines on stderr that a session prints once each, such as the Warning events of its pods.

use std::{collections::HashSet, convert::Infallible, pin::pin};

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Event;
use kube::{
    Api,
    api::ListParams,
    runtime::{WatchStreamExt as _, watcher},
};
use parking_lot::Mutex;

/// The most lines that are remembered. Then all may be printed again.
const MAX_REMEMBERED: usize = 10_000;
const WARNINGS_OF_PODS: &str = "type=Warning,involvedObject.kind=Pod";
/// The reasons of events that the command reports in its own words.
const UNREPORTED: [&str; 4] = ["BackOff", "Failed", "FailedScheduling", "InspectFailed"];

#[derive(Default)]
pub struct Notices {
    /// Locked for one look-up.
    printed: Mutex<HashSet<String>>,
}

/// The Warning events of the pods whose names begin with `prefix`.
pub struct PodWarnings {
    pub events: Api<Event>,
    pub prefix: String,
}

impl Notices {
    /// Prints a line, unless that was done before.
    pub fn print(&self, line: &str) {
        let mut printed = self.printed.lock();
        if printed.len() >= MAX_REMEMBERED {
            printed.clear();
        }
        if printed.insert(line.to_owned()) {
            eprintln!("naru: {line}");
        }
    }
}

impl PodWarnings {
    /// Prints the events as they come. A user who may not read events gets none.
    pub async fn follow(&self, notices: &Notices) -> Infallible {
        let config = watcher::Config::default().fields(WARNINGS_OF_PODS);
        let mut events = pin!(watcher(self.events.clone(), config).default_backoff().applied_objects());
        while let Some(event) = events.next().await {
            if let Some(line) = event.ok().and_then(|event| line(&event, &self.prefix)) {
                notices.print(&line);
            }
        }
        std::future::pending().await
    }

    /// Prints the events that exist now. A short program may exit before the watch has them.
    pub async fn print_remaining(&self, notices: &Notices) {
        let events = self.events.list(&ListParams::default().fields(WARNINGS_OF_PODS)).await;
        for line in events.into_iter().flatten().filter_map(|event| line(&event, &self.prefix)) {
            notices.print(&line);
        }
    }
}

fn line(event: &Event, prefix: &str) -> Option<String> {
    event.involved_object.name.as_ref().filter(|pod| pod.starts_with(prefix))?;
    let (reason, message) = (event.reason.as_deref()?, event.message.as_deref()?);
    // A program fails its probe until it listens, and need not be a server at all.
    let is_starting =
        reason == "Unhealthy" && message.starts_with("Readiness") && !message.contains("statuscode");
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
            line(&serde_json::from_value(event).unwrap(), "web-run-a-")
        };
        assert_eq!(check("web-run-a-1", "EgressDenied", "a\nb").unwrap(), "warning: a b (EgressDenied)");
        assert_eq!(check("web-run-b-1", "EgressDenied", "a"), None);
        assert_eq!(check("web-run-a-1", "Unhealthy", "Readiness probe failed: connection refused"), None);
        assert!(
            check(
                "web-run-a-1",
                "Unhealthy",
                "Readiness probe failed: HTTP probe failed with statuscode: 500"
            )
            .is_some()
        );
    }
}
