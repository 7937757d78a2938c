//! The version that an application had at a commit of its repository.
//!
//! A version has the commit at which it was built. A member of several keeps its version while later commits leave it as it is, so
//! [`record`] lists each commit at which the members were deployed. That list outlasts the history of versions.

use serde_json::json;

use crate::{Application, VersionRecord, manifest::annotation, names::COMMITS};

const MAX_COMMITS: usize = 100;

/// The value for the annotation [`COMMITS`], unless that says already that the serving version is the one of `commit`.
pub fn record(application: &Application, commit: &str) -> Option<String> {
    let number = application.status.as_ref()?.version?;
    let mut known = recorded(application);
    if known.contains(&(commit.into(), number)) || !is_hash(commit) {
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

/// Whether `application` became a member after one of `others` was deployed at `commit`. False if its list is too old to tell.
pub fn is_added_after(application: &Application, commit: &str, others: &[&Application]) -> bool {
    let own = recorded(application);
    let is_before = |other: &&Application| {
        let theirs = recorded(other);
        let end = theirs.iter().position(|(listed, _)| is_same(commit, listed));
        end.is_some_and(|end| {
            theirs[..=end].iter().all(|(earlier, _)| own.iter().all(|(listed, _)| listed != earlier))
        })
    };
    own.len() < MAX_COMMITS && version_at(application, commit).is_none() && others.iter().any(is_before)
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
        assert_eq!(record(&web, "bbbb222-dirty"), None);
        web.metadata.annotations = Some([(COMMITS.into(), record(&web, "bbbb222").unwrap())].into());
        assert_eq!(record(&web, "bbbb222"), None);
        let numbers = ["aaaa", "bbbb222ffff", "cccc333", "dddd444", "aaab"]
            .map(|commit| Some(version_at(&web, commit)?.number));
        assert_eq!(numbers, [Some(4), Some(4), None, None, None]);
    }

    #[test]
    fn a_member_is_newer_than_a_commit_if_all_its_commits_are() {
        let member = |commits: &str| -> Application {
            let list = json!(Vec::from_iter(commits.split_whitespace().map(|commit| (commit, 1))));
            typed(json!({ "metadata": { "annotations": { COMMITS: list.to_string() } } }))
        };
        let web = member("aaaa bbbb cccc dddd");
        for (mail, commit, expected) in [
            ("cccc dddd", "bbbb", true),
            ("cccc eeee", "bbbb", true),
            ("", "bbbb", true),
            ("cccc", "eeee", false),
            ("bbbb cccc", "bbbb", false),
            // The deployment of that commit has failed before it came to this member.
            ("aaaa cccc", "bbbb", false),
        ] {
            assert_eq!(is_added_after(&member(mail), commit, &[&web]), expected, "{mail}");
        }
    }
}
