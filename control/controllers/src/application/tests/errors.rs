//! Writes that fail, and the advice for pods that do not start.

use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    core::v1::{LimitRange, Pod, ResourceQuota},
};
use naru_model::Object as _;
use serde_json::json;

use super::{APPLICATIONS, Fixture, from, key};
use crate::framework::{Action, Body};

const ERROR: &str = "Internal error occurred: no webhook";

#[test]
fn any_error_is_shown_once_it_lasts_and_until_it_ends() {
    let mut fixture = Fixture::new();
    fixture.cluster.is_broken = |action| matches!(action, Action::Create(Body::Deployment(_)));
    fixture.deploy(json!({ "image": "v1" }));
    assert_eq!(fixture.ready(), "Progressing: version 1 is starting");
    fixture.wait(5);
    assert_eq!(fixture.ready(), format!("WriteFailed: {ERROR}"));
    fixture.wait(180);
    assert_eq!(
        fixture.ready(),
        format!("VersionFailed: version 1 did not start: {ERROR}; no version serves yet")
    );

    fixture.cluster.is_broken = |_| false;
    fixture.wait(10);
    assert_eq!(fixture.ready(), "Available: version 1 serves");
}

#[test]
fn an_error_that_keeps_the_old_version_from_stopping_is_shown() {
    let mut fixture = Fixture::with(json!({ "image": "v1" }));
    fixture.cluster.is_broken = |action| matches!(action, Action::Update(Body::ReplicaSet(_)));
    fixture.deploy(json!({ "image": "v2" }));
    let deployment = fixture.cluster.list::<Deployment>().remove(0);
    let failure = json!([{ "type": "ReplicaFailure", "status": "True", "message": ERROR }]);
    fixture.cluster.report::<Deployment>("default", deployment.name(), |deployment| {
        deployment.status.get_or_insert_default().conditions = from(failure);
    });
    fixture.cluster.reconcile(&APPLICATIONS, &key());
    assert!(fixture.ready().ends_with(ERROR), "{}", fixture.ready());
}

#[test]
fn a_status_that_cannot_be_written_becomes_an_event() {
    let mut fixture = Fixture::new();
    fixture.cluster.is_broken = |action| matches!(action, Action::UpdateStatus(_));
    fixture.deploy(json!({ "image": "v1" }));
    assert!(fixture.cluster.events.is_empty());
    fixture.wait(5);
    assert_eq!(fixture.cluster.events, [("WriteFailed".to_owned(), ERROR.to_owned())]);
}

#[test]
fn a_quota_that_demands_limits_fails_a_version_at_once_unless_they_have_defaults() {
    let check = |defaults: serde_json::Value| {
        let mut fixture = Fixture::new();
        let (metadata, hard) =
            (json!({ "namespace": "default", "name": "all" }), json!({ "hard": { "limits.cpu": "1" } }));
        fixture
            .cluster
            .add::<ResourceQuota>(from(json!({ "metadata": metadata, "spec": hard, "status": hard })));
        let limits = json!([{ "type": "Container", "default": defaults }]);
        fixture
            .cluster
            .add::<LimitRange>(from(json!({ "metadata": metadata, "spec": { "limits": limits } })));
        fixture.cluster.is_broken = |action| matches!(action, Action::Create(Body::Pod(_)));
        fixture.deploy(json!({ "image": "v1" }));
        let set = fixture.cluster.list::<ReplicaSet>().remove(0);
        let failure = json!([{ "type": "ReplicaFailure", "status": "True", "message": "no" }]);
        fixture.cluster.report::<ReplicaSet>("default", set.name(), |set| {
            set.status.get_or_insert_default().conditions = from(failure);
        });
        fixture.cluster.reconcile(&APPLICATIONS, &key());
        fixture.ready()
    };
    assert!(check(json!({})).starts_with("VersionFailed: version 1 did not start: no (set the limits"));
    assert_eq!(check(json!({ "cpu": "1" })), "Progressing: version 1 is starting: no");
}

#[test]
fn advice_does_not_depend_on_the_text_of_the_error() {
    let patch = json!({ "spec": { "securityContext": { "runAsNonRoot": true } } });
    let mut fixture = Fixture::with(json!({ "image": "hangs", "podTemplatePatch": patch }));
    let pod = fixture.pod_with("hangs");
    let unscheduled =
        json!([{ "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "no" }]);
    fixture.cluster.report::<Pod>("default", &pod, |pod| {
        pod.status.get_or_insert_default().conditions = from(unscheduled);
    });
    fixture.run();
    assert!(fixture.ready().contains("`naru doctor`"), "{}", fixture.ready());

    fixture.set_container_state(&pod, json!({ "waiting": { "reason": "CreateContainerConfigError" } }));
    fixture.run();
    assert!(fixture.ready().contains("runAsUser"), "{}", fixture.ready());
}
