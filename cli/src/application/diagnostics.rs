//! Shows on stderr what the pods of a rollout have to say: warning events, the progress of migrations, and the
//! log of one that has failed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use k8s_openapi::api::core::v1::{Event, Pod};
use kube::api::{ListParams, LogParams};
use naru_application::{
    Application, ReleaseState, VersionRecord, VersionState,
    conditions::WRITE_FAILED,
    names::{CONTAINER, Track},
    task,
};
use naru_model::{
    Object as _,
    pod::{is_ready, phase},
};
use naru_sqlite_vfs::Progress;

use super::{api::ApplicationApi, logs, progress::revision, retry::ATTEMPT_TIMEOUT};
use crate::output;

const LOG_LINES: usize = 20;
const LOG_BYTES: i64 = 64 << 10;
/// The time between two searches of the logs for the progress of migrations, and the timeout of one.
const MIGRATION_INTERVAL: Duration = Duration::from_secs(4);
/// The time for which a pod may fail its probes without a warning. Every server does so until it listens.
const STARTUP_TIME: Duration = Duration::from_secs(15);

/// Prints each message about a rollout once.
pub struct Reporter<'a> {
    api: &'a ApplicationApi,
    /// Events up to this revision are older than the command's write.
    since: Option<u64>,
    /// Whether the write replaces a version that has failed, whose pods may repeat their error until they are deleted.
    follows_failure: bool,
    shown: BTreeSet<String>,
    /// When this command first saw a failed probe, by the name of the pod.
    unhealthy_since: BTreeMap<String, Instant>,
    /// The last search for migrations. `None` if the version has neither those nor a release command.
    searched: Option<Instant>,
}

impl<'a> Reporter<'a> {
    pub fn new(api: &'a ApplicationApi, written: &Application) -> Self {
        let latest = written.status.as_ref().and_then(|status| status.history.last());
        let follows_failure = latest.is_some_and(|record| record.state == VersionState::Failed);
        let version = &written.spec.version;
        Self {
            api,
            follows_failure,
            since: revision(written.metadata.resource_version.as_deref()),
            shown: BTreeSet::new(),
            unhealthy_since: BTreeMap::new(),
            searched: (version.migrations.is_some() || !version.release.is_empty()).then(Instant::now),
        }
    }

    pub fn show(&mut self, message: String) {
        if !self.shown.contains(&message) {
            eprintln!("naru: {}", output::printable(&message, &[]));
            self.shown.insert(message);
        }
    }

    /// Shows the warning events of the application's pods and of its failed writes. Errors are ignored: the rollout does not depend on this.
    pub async fn show_warnings(&mut self) {
        let warnings = tokio::time::timeout(ATTEMPT_TIMEOUT, self.warnings()).await;
        for warning in warnings.ok().flatten().unwrap_or_default() {
            self.show(format!("warning: {warning}"));
        }
    }

    /// Shows how far a large transaction of a migration or a release command is. Errors are ignored.
    pub async fn show_migrations(&mut self) {
        if self.searched.is_some_and(|time| time.elapsed() >= MIGRATION_INTERVAL) {
            if let Ok(Some(line)) = tokio::time::timeout(MIGRATION_INTERVAL, self.migration_progress()).await
            {
                self.show(line);
            }
            self.searched = Some(Instant::now());
        }
    }

    async fn migration_progress(&self) -> Option<String> {
        let mut pods = self.api.list_of_tasks::<Pod>().await.ok()?;
        pods.extend(self.api.list::<Pod>().await.ok()?);
        pods.retain(|pod| phase(pod) == "Running" && !is_ready(pod));
        let params = LogParams { tail_lines: Some(1), ..tail(false) };
        for pod in &pods {
            let log = self.api.namespaced::<Pod>().logs(pod.name(), &params).await.unwrap_or_default();
            if let Some(start) = log.find(&format!("naru: {}", Progress::PREFIX)) {
                return log[start..].trim_end().strip_prefix("naru: ").map(str::to_owned);
            }
        }
        None
    }

    async fn warnings(&mut self) -> Option<Vec<String>> {
        let params = ListParams::default().fields("type=Warning");
        let mut events = self.api.namespaced::<Event>().list(&params).await.ok()?.items;
        let revision_of = |event: &Event| revision(event.metadata.resource_version.as_deref());
        events.retain(|event| revision_of(event) > self.since);
        if self.follows_failure {
            events.retain(|event| event.reason.as_deref() != Some("Failed") || event.count <= Some(1));
        }
        events.retain(|event| {
            let pod = event.involved_object.name.clone().unwrap_or_default();
            event.reason.as_deref() != Some("Unhealthy")
                || self.unhealthy_since.entry(pod).or_insert_with(Instant::now).elapsed() >= STARTUP_TIME
        });
        if events.is_empty() {
            return None;
        }
        events.sort_by_key(revision_of);
        let mut pods = self.api.list::<Pod>().await.ok()?;
        pods.extend(self.api.list_of_tasks::<Pod>().await.ok()?);
        let release_prefix = format!("{}-release-", self.api.application.name);
        let is_relevant = |event: &Event| {
            if event.reason.as_deref() == Some("FailedCreate") {
                return event
                    .involved_object
                    .name
                    .as_ref()
                    .is_some_and(|name| name.starts_with(&release_prefix));
            }
            if event.involved_object.kind.as_deref() != Some("Pod") {
                return event.reason.as_deref() == Some(WRITE_FAILED)
                    && event.involved_object.name.as_ref() == Some(&self.api.application.name);
            }
            let pod = pods.iter().find(|pod| event.involved_object.name.as_deref() == Some(pod.name()));
            // A pod that is ready now had only failed its probe while it started.
            let is_transient = matches!(event.reason.as_deref(), Some("Unhealthy" | "FailedScheduling"));
            pod.is_some_and(|pod| {
                pod.metadata.deletion_timestamp.is_none() && !(is_transient && is_ready(pod))
            })
        };
        Some(events.into_iter().filter(is_relevant).filter_map(|event| event.message).collect())
    }
}

/// Shows the end of the log of a version that has failed. A container that never ran has none.
pub async fn show_log(api: &ApplicationApi, record: &VersionRecord, track: Track) {
    let log = match record.log.clone().filter(|log| !log.is_empty()) {
        Some(log) => Some(log),
        None if !record.is_released() => None,
        None => tokio::time::timeout(ATTEMPT_TIMEOUT, find_log(api, record, track)).await.ok().flatten(),
    };
    show_end(&format!("version {}", record.number), &log.unwrap_or_default());
}

/// Shows the end of the output of a release command that has succeeded since `written`.
pub async fn show_release_log(api: &ApplicationApi, written: &Application, live: &Application) {
    let released = |application: &Application| {
        let status = application.status.as_ref()?;
        let record = status.record(status.desired_version?)?;
        (record.release == Some(ReleaseState::Succeeded)).then_some(record.number)
    };
    let known = written.status.iter().flat_map(|status| &status.history).map(|record| record.number).max();
    let Some(number) = released(live).filter(|number| Some(*number) > known) else { return };
    let (pods, pod, params) = (api.namespaced::<Pod>(), task::release_name(live, number), tail(false));
    if let Ok(Ok(log)) = tokio::time::timeout(ATTEMPT_TIMEOUT, pods.logs(&pod, &params)).await {
        show_end("the release command", &log);
    }
    eprintln!("naru: the release command of version {number} has succeeded");
}

fn tail(previous: bool) -> LogParams {
    LogParams {
        container: Some(CONTAINER.into()),
        previous,
        tail_lines: Some(LOG_LINES as i64),
        limit_bytes: Some(LOG_BYTES),
        ..LogParams::default()
    }
}

fn show_end(subject: &str, log: &str) {
    let lines: Vec<_> = log.lines().collect();
    if !lines.is_empty() {
        eprintln!("naru: the log of {subject} ends with:");
    }
    for line in &lines[lines.len().saturating_sub(LOG_LINES)..] {
        eprintln!("  {}", output::printable(line, &['\t']));
    }
}

/// The log of a pod that is not ready. If those are gone, the lines that their nodes keep.
async fn find_log(api: &ApplicationApi, record: &VersionRecord, track: Track) -> Option<String> {
    let since = record.time.as_ref()?.0;
    let (ready, others): (Vec<_>, Vec<_>) = api.list::<Pod>().await.ok()?.into_iter().partition(is_ready);
    let is_new = |pod: &&Pod| pod.metadata.creation_timestamp.as_ref().is_some_and(|time| time.0 >= since);
    for pod in others.iter().filter(is_new) {
        for previous in [false, true] {
            let log = api.namespaced::<Pod>().logs(pod.name(), &tail(previous)).await.unwrap_or_default();
            if !log.is_empty() {
                return Some(log);
            }
        }
    }
    let mut lines = logs::kept_lines(api, track, since).await.ok()?;
    lines.retain(|line| ready.iter().all(|pod| pod.name() != line.pod));
    Some(lines.into_iter().map(|line| line.text).collect::<Vec<_>>().join("\n"))
}
