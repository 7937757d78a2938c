//! The move of SQLite databases and blobs from the claim to the data store.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use naru_application::{MoveState, claim};
use naru_model::{Delete, Object as _};
use serde_json::{Value, json};

use super::{Fixture, from, web};
use crate::{framework::key_of, testing::named};

fn spec(attempt: Option<&str>) -> Value {
    json!({ "image": "v1", "storage": { "sqlite": true, "paths": ["/files"], "move": attempt } })
}

fn copier(fixture: &Fixture) -> Option<Arc<Pod>> {
    fixture.cluster.list::<Pod>().into_iter().find(|pod| pod.name().starts_with("web-move-"))
}

/// Adds a pod that has the claim, and is not the application's.
fn add_shell(fixture: &mut Fixture) {
    let volumes = json!([{ "name": "data", "persistentVolumeClaim": { "claimName": "web-data" } }]);
    let pod = json!({ "containers": [{ "name": "main", "image": "shell" }], "volumes": volumes });
    fixture.cluster.add::<Pod>(from(json!({ "metadata": named("shell"), "spec": pod })));
}

fn exit(fixture: &mut Fixture, code: i32, message: &str) {
    let pod = copier(fixture).unwrap();
    fixture
        .set_container_state(pod.name(), json!({ "terminated": { "exitCode": code, "message": message } }));
    fixture.run();
}

fn state(fixture: &Fixture) -> Option<MoveState> {
    fixture.status().data_move.map(|attempt| attempt.state)
}

/// The paths at which the application's pods have the claim.
fn mounts(fixture: &Fixture) -> Vec<String> {
    let stable = fixture.stable();
    let mounts = claim::mounts(&web(), stable.spec.template.spec.as_ref().unwrap());
    mounts.iter().map(|mount| mount.mount_path.clone()).collect()
}

fn claim_has_stores(fixture: &Fixture) -> bool {
    let claim = fixture.cluster.get::<PersistentVolumeClaim>("default", "web-data");
    claim::recorded_stores(&claim).unwrap().has_stores()
}

#[test]
fn the_copy_waits_for_the_last_pod_and_the_claim_is_never_current_again() {
    let mut fixture = Fixture::with(spec(None));
    add_shell(&mut fixture);
    fixture.deploy(spec(Some("1")));
    assert!(
        copier(&fixture).is_none() && fixture.ready().contains("still has the claim"),
        "{}",
        fixture.ready()
    );
    fixture.cluster.delete(&key_of::<Pod>("default", "shell"), &Delete::default());
    fixture.run();
    assert!(copier(&fixture).is_some() && fixture.pod_names().len() == 1 && claim_has_stores(&fixture));

    exit(&mut fixture, 0, "copied 1 database");
    assert_eq!(
        (state(&fixture), fixture.ready()),
        (Some(MoveState::Done), "Available: version 1 serves".into())
    );
    assert!(copier(&fixture).is_none() && !claim_has_stores(&fixture));
    // As a repository would, that still has the old manifest.
    fixture.deploy(spec(None));
    assert_eq!(mounts(&fixture), ["/files"]);
    fixture.assert_at_rest();
}

#[test]
fn after_a_copy_that_does_not_count_the_application_serves_from_its_claim() {
    let mut fixture = Fixture::with(spec(None));
    let check = |fixture: &Fixture, expected: Option<&str>| {
        let attempt = fixture.status().data_move.map(|attempt| (attempt.state, attempt.message.unwrap()));
        assert_eq!(attempt, expected.map(|message| (MoveState::Failed, message.to_owned())));
        assert_eq!(mounts(fixture), ["/.naru/sqlite", "/files"]);
        assert_eq!(fixture.ready(), "Available: version 1 serves");
        assert!(copier(fixture).is_none() && claim_has_stores(fixture));
    };
    fixture.deploy(spec(Some("full")));
    exit(&mut fixture, 1, "the quota is reached");
    check(&fixture, Some("the quota is reached"));

    fixture.deploy(spec(Some("a guest has run")));
    exit(&mut fixture, 0, "");
    check(&fixture, Some("its node cannot copy data: upgrade the node"));

    fixture.deploy(spec(Some("cancelled")));
    assert_eq!(state(&fixture), Some(MoveState::Copying));
    fixture.deploy(spec(None));
    check(&fixture, None);

    fixture.deploy(spec(Some("disturbed")));
    add_shell(&mut fixture);
    exit(&mut fixture, 0, "copied 1 database");
    check(&fixture, Some("the pod shell began to use the claim during the copy"));
}
