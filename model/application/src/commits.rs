//! The version that an application had at a commit of its repository.
//!
//! A version has the commit at which it was built. A member of several keeps its version while later commits leave it as it is,
//! and [`record`] lists those.

use serde_json::json;

use crate::{Application, VersionRecord, manifest::annotation, names::COMMITS};

const MAX_COMMITS: usize = 100;

/// The value for the annotation [`COMMITS`], if the serving version is that of `commit` without saying so yet.
pub fn record(application: &Application, commit: &str) -> Option<String> {
    let number = application.status.as_ref()?.version?;
    let mut known = recorded(application);
    let is_known =
        application.serving()?.commit.as_deref() == Some(commit) || known.contains(&(commit.into(), number));
    if is_known || !is_hash(commit) {
        return None;
    }
    known.retain(|(other, _)| other != commit);
    known.push((commit.into(), number));
    Some(json!(known[known.len().saturating_sub(MAX_COMMITS)..]).to_string())
}

/// The latest good version of a commit, whose hash may be longer or shorter than the recorded one.
pub fn version_at<'a>(application: &'a Application, commit: &str) -> Option<&'a VersionRecord> {
    let status = application.status.as_ref()?;
    let is_meant = |other: &str| is_same(commit, other);
    let mut good = status.history.iter().filter(|record| record.has_served());
    let built = good.clone().rfind(|record| record.version.commit.as_deref().is_some_and(is_meant));
    let kept = recorded(application).into_iter().rfind(|(other, _)| is_meant(other));
    let found = built
        .into_iter()
        .chain(kept.and_then(|(_, number)| status.record(number)))
        .max_by_key(|record| record.number)?;
    // A rollback has repeated it under a new number.
    good.rfind(|record| record.version == found.version)
}

/// Whether the member `application` was added after `others` were deployed at `commit`. False if its history is too short to tell.
pub fn is_added_after(application: &Application, commit: &str, others: &[&Application]) -> bool {
    let (history, kept) = (history(application), recorded(application));
    let built = history.iter().filter_map(|record| record.version.commit.as_ref());
    let mut commits = built.chain(kept.iter().map(|(other, _)| other));
    let is_whole =
        history.iter().zip(1..).all(|(record, number)| record.number == number) && kept.len() < MAX_COMMITS;
    // A rollback repeats a version at a later time.
    let first_time = |other: &Application| {
        let version = &version_at(other, commit)?.version;
        self::history(other).iter().find(|record| record.version == *version)?.time.clone()
    };
    let deployed = others.iter().filter_map(|other| first_time(other)).max();
    is_whole
        && !commits.any(|other| is_same(commit, other))
        && deployed.is_some_and(|deployed| application.metadata.creation_timestamp >= Some(deployed))
}

fn history(application: &Application) -> &[VersionRecord] {
    application.status.as_ref().map_or(&[], |status| &status.history)
}

fn is_same(commit: &str, recorded: &str) -> bool {
    is_hash(recorded) && (recorded.starts_with(commit) || commit.starts_with(recorded))
}

/// A commit with changes beside it has a suffix, and cannot be returned to.
pub fn is_hash(text: &str) -> bool {
    (4..=64).contains(&text.len()) && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn recorded(application: &Application) -> Vec<(String, i64)> {
    annotation(&application.metadata, COMMITS)
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::typed;

    #[test]
    fn a_commit_leads_to_the_good_version_that_was_built_or_kept_at_it() {
        let history = [
            (1, "Good", "aaaa111"),
            (2, "Failed", "cccc333"),
            (3, "Good", "dddd444-dirty"),
            (4, "Good", "aaaa111"),
        ];
        let history = history.map(|(number, state, commit)| json!({ "number": number, "state": state, "version": { "commit": commit } }));
        let mut web: Application = typed(json!({ "status": { "version": 1, "history": history } }));
        assert_eq!([record(&web, "aaaa111"), record(&web, "bbbb222-dirty")], [None, None]);
        web.metadata.annotations = Some([(COMMITS.into(), record(&web, "bbbb222").unwrap())].into());
        assert_eq!(record(&web, "bbbb222"), None);
        let numbers = ["aaaa", "bbbb222ffff", "cccc333", "dddd444", "aaab"]
            .map(|commit| Some(version_at(&web, commit)?.number));
        assert_eq!(numbers, [Some(4), Some(4), None, None, None]);
    }

    #[test]
    fn a_member_is_newer_than_a_commit_only_if_its_whole_history_is() {
        let member = |day: u8, history: &[(i64, &str, &str)]| -> Application {
            let time = |number: i64| format!("2027-01-{:02}T00:00:00Z", i64::from(day) + 4 * (number - 1));
            let history = history.iter().map(|(number, state, commit)| {
                json!({ "number": number, "state": state, "time": time(*number), "version": { "commit": commit } })
            });
            let status = json!({ "history": Vec::from_iter(history) });
            typed(json!({ "metadata": { "creationTimestamp": time(1) }, "status": status }))
        };
        let web = member(2, &[(1, "Good", "aaaa"), (2, "Good", "bbbb"), (3, "Good", "aaaa")]);
        for (mail, commit, expected) in [
            (member(6, &[(1, "Good", "bbbb")]), "aaaa", true),
            (member(6, &[(1, "Good", "bbbb")]), "cccc", false),
            (member(1, &[(1, "Good", "bbbb")]), "aaaa", false),
            (member(2, &[(1, "Failed", "aaaa")]), "aaaa", false),
            (member(2, &[(2, "Good", "bbbb")]), "aaaa", false),
        ] {
            assert_eq!(is_added_after(&mail, commit, &[&web]), expected, "{}", json!(mail));
        }
    }
}
