//! The commits at which all members of a project were deployed together, for `naru rollback --commit`.
//!
//! A version's own commit cannot tell that: a member keeps its version while later commits leave it as it is, and it may be in a
//! submodule. So each member has a list, which gets an entry once all members serve.

use std::collections::BTreeSet;

use naru_application::{
    Application, Version, VersionRecord,
    commits::{self, Period, periods},
    names::COMMITS,
};
use serde_json::json;

const MAX_COMMITS: usize = 100;
/// Fewer commits are kept if their lists of members would be larger than this, in bytes.
const MAX_BYTES: usize = 32 << 10;

/// The new value of the annotation [`COMMITS`], after a deployment of `members`. `None` if it stays.
pub fn record(application: &Application, commit: Option<&str>, members: &BTreeSet<String>) -> Option<String> {
    let (mut periods, checksum) = (periods(application), checksum(application.serving()?));
    for period in &mut periods {
        period.commits.retain(|(other, _)| Some(other.as_str()) != commit);
    }
    periods.retain(|period| !period.commits.is_empty());
    let entry = commit.map(|commit| (commit.to_owned(), checksum));
    match periods.last_mut().filter(|last| last.members == *members) {
        Some(last) => last.commits.extend(entry),
        None => periods.push(Period { members: members.clone(), commits: Vec::from_iter(entry) }),
    }
    if periods.iter().map(|period| period.commits.len()).sum::<usize>() > MAX_COMMITS {
        periods[0].commits.remove(0);
    }
    while periods.len() > 1 && json!(periods).to_string().len() > MAX_BYTES {
        periods.remove(0);
    }
    let old = application.metadata.annotations.as_ref().and_then(|annotations| annotations.get(COMMITS));
    Some(json!(periods).to_string()).filter(|new| Some(new) != old)
}

/// The members that were deployed at `commit`, if `application` was one of them.
pub fn members_at(application: &Application, commit: &str) -> Option<BTreeSet<String>> {
    find(application, commit).map(|(members, _)| members)
}

/// The version that the member had at `commit`, if its history still has that.
pub fn version_at<'a>(application: &'a Application, commit: &str) -> Option<&'a VersionRecord> {
    let (_, wanted) = find(application, commit)?;
    let mut history = application.status.as_ref()?.history.iter();
    history.rfind(|record| record.has_served() && checksum(&record.version) == wanted)
}

fn find(application: &Application, commit: &str) -> Option<(BTreeSet<String>, u32)> {
    periods(application).into_iter().rev().find_map(|Period { members, commits }| {
        let (_, checksum) = commits.into_iter().rfind(|(other, _)| commits::is_same(commit, other))?;
        Some((members, checksum))
    })
}

fn checksum(version: &Version) -> u32 {
    crc32fast::hash(json!(version).to_string().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Its history has these images, and the last one serves.
    fn web(images: &[&str], earlier: Option<&Application>) -> Application {
        let record =
            |(image, number)| json!({ "number": number, "state": "Good", "version": { "image": image } });
        let history: Vec<_> = images.iter().zip(1..).map(record).collect();
        let annotations = earlier.map(|earlier| &earlier.metadata.annotations);
        let status = json!({ "version": images.len(), "history": history });
        serde_json::from_value(json!({ "metadata": { "annotations": annotations }, "status": status }))
            .unwrap()
    }

    fn deploy(application: &mut Application, commit: &str, members: &[&str]) {
        let members = members.iter().map(|&name| name.to_owned()).collect();
        let list = record(application, Some(commit), &members).unwrap();
        application.metadata.annotations = Some([(COMMITS.into(), list)].into());
        assert_eq!(record(application, Some(commit), &members), None);
    }

    #[test]
    fn a_commit_leads_to_its_members_and_to_the_latest_repeat_of_its_version() {
        let mut first = web(&["a"], None);
        deploy(&mut first, "aaaa111", &["web"]);
        deploy(&mut first, "bbbb222", &["web", "mail"]);
        let mut later = web(&["b", "a", "c"], Some(&first));
        deploy(&mut later, "cccc333", &["web", "mail"]);
        let at = |application, commit| {
            (
                members_at(application, commit).map(|all| all.len()),
                version_at(application, commit).map(|record| record.number),
            )
        };
        let found = ["aaaa", "bbbb222ffff", "cccc333", "dddd"].map(|commit| at(&later, commit));
        assert_eq!(found, [(Some(1), Some(2)), (Some(2), Some(2)), (Some(2), Some(3)), (None, None)]);
        let trimmed = web(&["c"], Some(&later));
        assert_eq!(at(&trimmed, "aaaa"), (Some(1), None));
    }

    #[test]
    fn the_oldest_commits_are_forgotten() {
        let mut application = web(&["a"], None);
        for number in 0..=MAX_COMMITS {
            deploy(&mut application, &format!("{number:07}"), &["web"]);
        }
        assert!(
            members_at(&application, "0000000").is_none() && members_at(&application, "0000001").is_some()
        );
    }
}
