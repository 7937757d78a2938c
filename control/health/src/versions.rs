//! Derives the rows of `naru history`: the state of each version, and how it differs from the one before.

use std::collections::BTreeSet;

use naru_application::{Application, ApplicationStatus, VersionRecord, VersionState, rollback::is_reverted};
use serde::Serialize;

/// The hexadecimal digits that are shown of a digest or a commit.
pub const SHORT_DIGITS: usize = 12;

/// One row of `naru history`, and one item of `-o json`. It has no values of variables, which may be confidential.
#[derive(Serialize)]
pub struct VersionSummary<'a> {
    pub version: i64,
    pub time: Option<String>,
    pub author: Option<&'a str>,
    pub commit: Option<&'a str>,
    pub state: &'static str,
    /// The reason for which it failed.
    pub problem: Option<&'a str>,
    /// With its digest, once that is known.
    pub image: String,
    pub changes: Vec<String>,
}

/// The oldest version is first.
pub fn summaries(application: &Application) -> Vec<VersionSummary<'_>> {
    let Some(status) = &application.status else { return Vec::new() };
    let before = std::iter::once(None).chain(status.history.iter().map(Some));
    let pairs = status.history.iter().zip(before);
    pairs
        .map(|(record, before)| VersionSummary {
            version: record.number,
            time: record.time.as_ref().map(|time| time.0.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()),
            author: record.author.as_deref(),
            commit: record.version.commit.as_deref(),
            state: state(application, status, record),
            problem: record.message.as_deref().filter(|_| record.state == VersionState::Failed),
            image: pinned_image(record),
            changes: changes(before, record),
        })
        .collect()
}

fn state(application: &Application, status: &ApplicationStatus, record: &VersionRecord) -> &'static str {
    let is_stopped = application.spec.stopped;
    match record.state {
        _ if is_stopped && status.version == Some(record.number) => "stopped",
        VersionState::Starting if is_stopped => "waiting",
        _ if status.version == Some(record.number) => "serving",
        _ if status.canary_version == Some(record.number) => "canary",
        VersionState::Good | VersionState::Reverted if record.failed_requests => "failing",
        VersionState::Good if !is_reverted(application, record) => "good",
        VersionState::Good | VersionState::Reverted => "reverted",
        VersionState::Starting => "starting",
        VersionState::Canary => "withdrawn",
        VersionState::Failed => "failed",
        VersionState::Superseded => "superseded",
    }
}

/// The differences in words. The oldest version has only its image.
fn changes(old: Option<&VersionRecord>, new: &VersionRecord) -> Vec<String> {
    let image = format!("image {}", short_image(&pinned_image(new)));
    let Some(old) = old else { return vec![image] };
    let mut changes = Vec::from_iter((pinned_image(old) != pinned_image(new)).then_some(image));
    let (old, new) = (&old.version, &new.version);
    for name in old.env.keys().chain(new.env.keys()).collect::<BTreeSet<_>>() {
        match (old.env.get(name), new.env.get(name)) {
            (None, _) => changes.push(format!("added {name}")),
            (_, None) => changes.push(format!("removed {name}")),
            (old, new) if old != new => changes.push(format!("changed {name}")),
            _ => {}
        }
    }
    let fields = [
        ("arguments", old.args != new.args),
        ("memory limit", old.limits.memory != new.limits.memory),
        ("CPU limit", old.limits.cpu != new.limits.cpu),
        ("request timeout", old.limits.request_timeout != new.limits.request_timeout),
        ("kind of program", old.program != new.program),
        ("port", old.port != new.port),
        ("health path", old.health_path != new.health_path),
        ("first request", old.first_request != new.first_request),
        ("migrations", old.migrations != new.migrations),
        ("release command", old.release != new.release),
        ("key-value stores", old.key_value_stores != new.key_value_stores),
        ("queues to send to", old.send_to != new.send_to),
        ("pod template", old.pod_template_patch != new.pod_template_patch),
    ];
    changes.extend(fields.into_iter().filter(|(_, differs)| *differs).map(|(field, _)| field.to_owned()));
    if changes.is_empty() && old.restarted_at != new.restarted_at {
        changes.push("restarted".into());
    }
    changes
}

/// The version's image, with the digest that its tag has meant.
pub fn pinned_image(record: &VersionRecord) -> String {
    let image = &record.version.image;
    record.image_digest.as_ref().map_or_else(|| image.clone(), |digest| format!("{image}@{digest}"))
}

/// An image with a digest as its last path segment and the digest's beginning.
fn short_image(image: &str) -> String {
    match image.split_once("@sha256:") {
        Some((name, digest)) => {
            format!("{}@{digest:.SHORT_DIGITS$}", name.rsplit('/').next().unwrap_or(name))
        }
        None => image.to_owned(),
    }
}
