//! The pods that get a version's first request.

use std::{cell::RefCell, collections::BTreeMap};

use k8s_openapi::api::core::v1::Pod;
use naru_application::first_request::FIRST_REQUEST;
use naru_model::Object as _;
use serde_json::{Value, json};

use super::Fixture;

fn spec(image: &str, other: Value) -> Value {
    let mut spec = json!({ "image": format!("{image}@sha256:1"), "program": "Stateless", "replicas": 3 });
    spec.as_object_mut().unwrap().extend(other.as_object().unwrap().clone());
    spec
}

fn annotated(fixture: &Fixture) -> BTreeMap<String, Value> {
    let request =
        |pod: &Pod| serde_json::from_str(pod.metadata.annotations.as_ref()?.get(FIRST_REQUEST)?).ok();
    let pods = fixture.cluster.list::<Pod>();
    pods.iter().filter_map(|pod| Some((pod.name().to_owned(), request(pod)?))).collect()
}

/// Runs until nothing changes, and returns the `serving` of each request.
fn requests(fixture: &mut Fixture) -> Vec<Value> {
    let seen = RefCell::new(BTreeMap::new());
    fixture.has_timer = true;
    fixture.run_checking(|fixture| seen.borrow_mut().extend(annotated(fixture)));
    assert!(annotated(fixture).is_empty());
    assert!(fixture.ready().starts_with("Available"), "{}", fixture.ready());
    seen.into_inner()
        .into_values()
        .map(|request| request.get("server").unwrap_or(&request)["serving"].clone())
        .collect()
}

fn deploy(fixture: &mut Fixture, image: &str, other: Value) -> Vec<Value> {
    fixture.apply(spec(image, other));
    requests(fixture)
}

#[test]
fn one_pod_of_a_new_version_gets_the_request_and_none_of_a_version_that_was_ready() {
    let fixture = &mut Fixture::new();
    assert_eq!(deploy(fixture, "v1", json!({})), [Value::Null]);
    assert_eq!(fixture.serving().len(), 3);
    assert_eq!(deploy(fixture, "v2", json!({})), ["web"]);

    fixture.set_token("new");
    assert!(requests(fixture).is_empty());
    for (image, other) in [
        ("v2", json!({ "replicas": 5 })),
        ("v2", json!({ "restartedAt": "noon" })),
        ("v1", json!({})),
        ("v3", json!({ "firstRequest": false })),
        ("v4", json!({ "healthPath": "/up" })),
        ("v5", json!({ "program": "Process", "firstRequest": false })),
    ] {
        assert!(deploy(fixture, image, other.clone()).is_empty(), "{image} {other}");
    }
}

#[test]
fn a_new_version_with_migrations_is_marked_even_without_a_request() {
    let fixture = &mut Fixture::with(spec("v1", json!({})));
    let mount = json!({ "name": "sql", "mountPath": "/.naru/migrations" });
    let pod = json!({
        "containers": [{ "name": "main", "volumeMounts": [mount] }],
        "volumes": [{ "name": "sql", "configMap": { "name": "sql" } }],
    });
    let other = json!({ "firstRequest": false, "podTemplatePatch": { "spec": pod } });
    assert_eq!(deploy(fixture, "v2", other), [Value::Null]);
}

#[test]
fn only_a_new_version_of_a_linux_server_has_its_start_checked() {
    let server = json!({ "program": "Process" });
    let fixture = &mut Fixture::with(spec("v1", server.clone()));
    assert_eq!(deploy(fixture, "v2", server.clone()), ["web"]);
    assert!(deploy(fixture, "v1", server).is_empty());
}

#[test]
fn a_canary_gets_the_request_and_its_promotion_does_not() {
    let fixture = &mut Fixture::with(spec("v1", json!({})));
    assert_eq!(deploy(fixture, "v2", json!({ "canary": { "percent": 10 } })), ["web"]);
    fixture.apply(spec("v2", json!({})));
    fixture.run_checking(|fixture| assert!(annotated(fixture).is_empty()));
    assert_eq!(fixture.status().version, Some(2));
}
