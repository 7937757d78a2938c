//! The rows of `naru status` as the API serves them, with the facts that the console shows beside each.

use jiff::Timestamp;
use naru_application::{
    Application, Exposure, ProgramKind, Version,
    names::{COMMITS, PROCESS},
};
use naru_model::Object as _;
use serde::Serialize;

use super::{
    namespace::namespace_findings,
    objects::NamespaceObjects,
    rows::{TrackStatus, rows},
};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedTrack {
    #[serde(flatten)]
    row: TrackStatus,
    /// The application's problems that the row lacks, such as those of its queues.
    other_problems: Vec<String>,
    data_notes: Vec<String>,
    created_at: Option<Timestamp>,
    is_public: bool,
    engine: Option<Engine>,
    /// The commit at which it was last deployed. The members of a project have the same.
    commit: Option<String>,
}

/// The program that runs a version.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Engine {
    Wasmtime,
    Workerd,
    Linux,
}

pub fn listed_tracks(objects: &NamespaceObjects) -> Vec<ListedTrack> {
    let problems = namespace_findings(objects).problems;
    let list = |row: TrackStatus| {
        let application = objects.applications.iter().find(|application| application.name() == row.name);
        let serving =
            application.and_then(|found| Some((found, found.status.as_ref()?.record(row.version?)?)));
        ListedTrack {
            other_problems: row.other_problems(&problems).cloned().collect(),
            data_notes: row.data_notes.clone(),
            created_at: application.and_then(|found| Some(found.metadata.creation_timestamp.as_ref()?.0)),
            is_public: application
                .is_some_and(|found| found.spec.expose.unwrap_or_default() == Exposure::Public),
            engine: serving.and_then(|(application, record)| engine(application, &record.version)),
            commit: serving.and_then(|(application, record)| {
                kept_at(application, record.number).or_else(|| record.version.commit.clone())
            }),
            row,
        }
    };
    rows(objects).into_iter().map(list).collect()
}

/// `None` for a version that does not name its kind of program, since only its image says that.
fn engine(application: &Application, version: &Version) -> Option<Engine> {
    Some(match version.program? {
        _ if version.workerd.is_some() => Engine::Workerd,
        ProgramKind::Process if application.recorded(PROCESS).is_empty() => Engine::Linux,
        _ => Engine::Wasmtime,
    })
}

/// The latest commit that has left a member's version as it was.
fn kept_at(application: &Application, number: i64) -> Option<String> {
    let list = application.metadata.annotations.as_ref()?.get(COMMITS)?;
    let commits: Vec<(String, i64)> = serde_json::from_str(list).ok()?;
    commits.into_iter().rfind(|(_, version)| *version == number).map(|(commit, _)| commit)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::rows::tests::objects;

    fn listed(version: &Value, annotation: (&str, &str)) -> ListedTrack {
        let status = json!({ "version": 1, "history": [{ "number": 1, "version": version }] });
        let mut objects = objects(status, json!({}), &[]);
        objects.applications[0].metadata.annotations =
            Some([(annotation.0.into(), annotation.1.into())].into());
        listed_tracks(&objects).remove(0)
    }

    #[test]
    fn the_engine_is_that_of_the_serving_version() {
        for (version, process, expected) in [
            (json!({}), "[]", None),
            (json!({ "program": "Stateless" }), "[]", Some(Engine::Wasmtime)),
            (json!({ "program": "Process" }), r#"["wasm"]"#, Some(Engine::Wasmtime)),
            (json!({ "program": "Process" }), "[]", Some(Engine::Linux)),
            (json!({ "program": "Process", "workerd": {} }), "[]", Some(Engine::Workerd)),
        ] {
            assert_eq!(listed(&version, (PROCESS, process)).engine, expected, "{version}");
        }
    }

    #[test]
    fn an_unchanged_member_has_the_commit_of_the_last_deployment() {
        let check = |kept| listed(&json!({ "commit": "aaaa" }), (COMMITS, kept)).commit.unwrap();
        assert_eq!([check("[]"), check(r#"[["bbbb",1],["cccc",1],["dddd",2]]"#)], ["aaaa", "cccc"]);
    }
}
