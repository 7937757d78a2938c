//! The rows of `naru status` as the API serves them, with the facts that the console shows beside each.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use jiff::Timestamp;
use naru_application::{Application, Exposure, ProgramKind, Version, commits, names::PROCESS};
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
    /// A key that the members of one project have in common, within one response.
    project: Option<String>,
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
            project: application.and_then(project),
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

/// The names themselves would make a list's size quadratic.
fn project(application: &Application) -> Option<String> {
    let members = commits::periods(application).pop()?.members;
    Some(format!("{:x}", BuildHasherDefault::<DefaultHasher>::default().hash_one(members)))
}

#[cfg(test)]
mod tests {
    use naru_application::names::COMMITS;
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
    fn members_have_one_key_until_one_of_them_leaves() {
        let key = |periods: &[&[&str]]| {
            let periods = periods.iter().map(|members| json!({ "members": members, "commits": [] }));
            listed(&json!({}), (COMMITS, &json!(Vec::from_iter(periods)).to_string())).project
        };
        assert_eq!(key(&[]), None);
        assert_eq!(key(&[&["a"], &["a", "b"]]), key(&[&["b", "a"]]));
        assert_ne!(key(&[&["a", "b"], &["a"]]), key(&[&["a", "b"]]));
    }
}
