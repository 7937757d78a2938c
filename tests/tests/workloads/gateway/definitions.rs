//! The definitions of the Gateway API: their rules, their upgrade, and their replacement by the upstream ones.

use naru_tests::{Kubectl, eventually};
use serde_json::{Value, json};

use super::GATEWAY;

const REVISION: &str = "gateway.naru.dev/revision";

/// Needs the Gateway `edge`.
pub async fn check(kubectl: &Kubectl) {
    let twice = GATEWAY.replace("}]", "}, {name: copy, port: 80, protocol: HTTP}]");
    let error = kubectl.run_with(&["apply", "-f", "-"], &twice).refused();
    assert!(error.contains("two listeners have the same port, protocol and hostname"), "{error}");

    // Another definition is applied on the server side, as the upstream instructions say. It is not upgraded.
    let revision = stored(kubectl, "tlsroutes")["metadata"]["annotations"][REVISION].take();
    let mut upstream = without_schema(kubectl, "tlsroutes");
    upstream["metadata"]["annotations"] =
        json!({ "api-approved.kubernetes.io": "https://example.com/approval", REVISION: revision });
    until_released(kubectl, "tlsroutes").await;
    kubectl.run_with(&["apply", "--server-side", "-f", "-"], &upstream.to_string()).ok();
    kubectl.run(&["annotate", "crd/tlsroutes.gateway.networking.k8s.io", &format!("{REVISION}-")]).ok();

    // A definition as an earlier build left it.
    let current = stored(kubectl, "grpcroutes");
    let old = without_schema(kubectl, "grpcroutes");
    let patch = json!({ "metadata": { "annotations": { REVISION: null } }, "spec": old["spec"] }).to_string();
    kubectl.run(&["patch", "crd/grpcroutes.gateway.networking.k8s.io", "--type=merge", "-p", &patch]).ok();
    eventually("the old definition is upgraded", async || {
        if stored(kubectl, "grpcroutes")["spec"] == current["spec"] { Ok(()) } else { Err("it is still old") }
    })
    .await;
    until_released(kubectl, "grpcroutes").await;
    assert_eq!(stored(kubectl, "tlsroutes")["spec"], upstream["spec"]);
}

fn stored(kubectl: &Kubectl, plural: &str) -> Value {
    let path =
        format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{plural}.gateway.networking.k8s.io");
    serde_json::from_str(&kubectl.run(&["get", "--raw", &path]).ok()).unwrap()
}

/// The definition with a schema that allows everything.
fn without_schema(kubectl: &Kubectl, plural: &str) -> Value {
    let mut definition = stored(kubectl, plural);
    definition["metadata"] = json!({ "name": definition["metadata"]["name"] });
    definition.as_object_mut().unwrap().remove("status");
    definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"] =
        json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
    definition
}

async fn until_released(kubectl: &Kubectl, plural: &str) {
    eventually(&format!("nobody owns the spec of {plural}"), async || {
        let managers = stored(kubectl, plural)["metadata"]["managedFields"].to_string();
        if managers.contains("f:spec") { Err(managers) } else { Ok(()) }
    })
    .await;
}
