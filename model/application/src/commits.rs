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
    let is_meant = |other: &str| is_hash(other) && (other.starts_with(commit) || commit.starts_with(other));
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
}
