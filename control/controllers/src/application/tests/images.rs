//! Versions whose image is named by a tag.

use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    core::v1::Pod,
};
use naru_application::Application;
use naru_model::Object as _;
use serde_json::{Value, json};

use super::{Fixture, image_of};

fn spec(attempt: &str) -> Value {
    json!({ "image": "web:latest", "restartedAt": attempt })
}

/// Moves the tag, and returns the name of the new image.
fn push(fixture: &mut Fixture, digit: &str) -> String {
    format!("web:latest@{}", fixture.tagged.insert(format!("sha256:{}", digit.repeat(64))))
}

#[test]
fn a_version_keeps_its_first_image_for_new_pods_and_for_a_rollback() {
    let mut fixture = Fixture::new();
    let first = [push(&mut fixture, "1")];
    fixture.apply(spec("a"));
    fixture.run_checking(|fixture| assert!(fixture.status().version.is_none() || fixture.serving() == first));
    assert_eq!(
        json!(fixture.stable().spec.template)["spec"]["containers"][0]["imagePullPolicy"],
        "IfNotPresent"
    );

    let second = [push(&mut fixture, "2")];
    fixture.set_token("new");
    fixture.run();
    assert_eq!(fixture.serving(), first);
    fixture.deploy(spec("b"));
    assert_eq!(fixture.serving(), second);
    fixture.deploy(spec("a"));
    assert_eq!(fixture.serving(), first);
    assert_eq!(fixture.ready(), "Available: version 3 serves");
    fixture.assert_at_rest();
}

#[test]
fn the_first_pod_stays_and_later_ones_have_its_image() {
    let mut fixture = Fixture::new();
    let first = push(&mut fixture, "1");
    fixture.deploy(spec("a"));
    let pods = fixture.cluster.list::<Pod>();
    assert_eq!(Vec::from_iter(pods.iter().map(|pod| image_of(pod))), ["web:latest"]);
    assert_eq!(fixture.cluster.list::<ReplicaSet>().len(), 1);

    push(&mut fixture, "2");
    fixture.deploy(json!({ "image": "web:latest", "restartedAt": "a", "replicas": 2 }));
    assert_eq!(fixture.serving(), [first.as_str(); 2]);
    assert!(fixture.pod_names().iter().any(|name| name == pods[0].name()));
    fixture.assert_at_rest();
}

#[test]
fn a_pod_that_has_pulled_a_later_push_is_replaced() {
    let mut fixture = Fixture::new();
    let first = [push(&mut fixture, "1")];
    fixture.deploy(spec("a"));
    let later = push(&mut fixture, "2");
    fixture.cluster.report::<Pod>("default", &fixture.pod_names()[0], |pod| {
        pod.status.as_mut().unwrap().container_statuses.as_mut().unwrap()[0].image_id = later;
    });
    fixture.run();
    assert_eq!(fixture.serving(), first);
}

#[test]
fn the_image_that_was_the_canary_is_promoted() {
    let mut fixture = Fixture::with(json!({ "image": "v1" }));
    let (tried, mut canary) = (push(&mut fixture, "1"), spec("a"));
    canary["canary"] = json!({ "percent": 10 });
    fixture.deploy(canary);
    push(&mut fixture, "2");
    fixture.deploy(spec("a"));
    fixture.wait(2);
    assert_eq!(fixture.serving(), [tried]);
}

#[test]
fn a_lost_status_gets_the_digest_back_from_the_deployment() {
    let mut fixture = Fixture::new();
    push(&mut fixture, "1");
    fixture.deploy(spec("a"));
    // The API's default, with which Deployments report their progress.
    fixture
        .cluster
        .edit::<Deployment>("default", "web", |stable| stable.spec.progress_deadline_seconds = Some(600));
    fixture.run();
    let before = (fixture.pod_names(), fixture.history());
    push(&mut fixture, "2");
    fixture.cluster.report::<Application>("default", "web", |application| {
        application.status = Some(Default::default());
    });
    fixture.run();
    assert_eq!((fixture.pod_names(), fixture.history()), before);
}
