//! The version that an application had at a commit of its repository.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Application, VersionRecord, manifest::annotation, names::COMMITS};

/// Consecutive deployments of a project with the same members.
#[derive(Serialize, Deserialize)]
pub struct Period {
    pub members: BTreeSet<String>,
    /// Each with the checksum of this member's version. A rollback repeats a version under a new number.
    pub commits: Vec<(String, u32)>,
}

/// A member's annotation [`COMMITS`], the oldest first.
pub fn periods(application: &Application) -> Vec<Period> {
    annotation(&application.metadata, COMMITS)
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

/// The latest good version that was built at a commit.
pub fn version_at<'a>(application: &'a Application, commit: &str) -> Option<&'a VersionRecord> {
    let mut good = application.status.as_ref()?.history.iter().filter(|record| record.has_served());
    good.rfind(|record| record.version.commit.as_deref().is_some_and(|built| is_same(commit, built)))
}

/// The hash `commit` may be longer or shorter than the recorded one.
pub fn is_same(commit: &str, recorded: &str) -> bool {
    is_hash(recorded) && (recorded.starts_with(commit) || commit.starts_with(recorded))
}

/// A commit with changes beside it has a suffix, and cannot be returned to.
pub fn is_hash(text: &str) -> bool {
    (4..=64).contains(&text.len()) && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::manifest::typed;

    #[test]
    fn a_commit_leads_to_the_last_good_version_that_was_built_at_it() {
        let history = [
            (1, "Good", "aaaa111"),
            (2, "Failed", "cccc333"),
            (3, "Good", "dddd444-dirty"),
            (4, "Good", "aaaa111"),
        ];
        let history = history.map(|(number, state, commit)| json!({ "number": number, "state": state, "version": { "commit": commit } }));
        let web: Application = typed(json!({ "status": { "version": 1, "history": history } }));
        let numbers = ["aaaa", "aaaa111ffff", "cccc333", "dddd444", "aaab"]
            .map(|commit| Some(version_at(&web, commit)?.number));
        assert_eq!(numbers, [Some(4), Some(4), None, None, None]);
    }
}
