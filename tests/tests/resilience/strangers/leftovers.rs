//! A tenant that tries to keep an address or a volume after its pod or claim has ended.

use naru_tests::{applications::assert_matches, eventually};
use serde_json::json;

use super::fixture::Fixture;

pub async fn a_pod_that_has_ended_leaves_no_way_to_its_address(fixture: &mut Fixture) {
    let tenant = fixture.tenant("squatter", "");
    let kubectl = &tenant.kubectl;
    tenant.deploy("--replicas 1");
    let [pod, address] =
        [".items[0].metadata.name", ".items[0].status.podIP"].map(|path| kubectl.field("pods", path));
    kubectl.run(&["expose", "pod", &pod, "--name=kept", "--port=80"]).ok();
    kubectl.eventually_is("endpoints/kept", ".subsets[0].addresses[0].ip", &address).await;
    kubectl.run(&["patch", "service/kept", "-p", r#"{"spec": {"selector": null}}"#]).ok();
    kubectl.run(&["patch", "pod", &pod, "-p", r#"{"metadata": {"finalizers": ["example.com/keep"]}}"#]).ok();
    kubectl.run(&["delete", "pod", &pod, "--wait=false", "--grace-period=1"]).ok();
    eventually("the pod has ended", async || {
        let phase = kubectl.pod_field(&pod, ".status.phase");
        if phase == "Running" { Err(phase) } else { Ok(()) }
    })
    .await;
    eventually("no endpoint has the address", async || {
        let all = kubectl.run(&["get", "endpoints,endpointslices", "-o", "json"]).ok();
        if all.contains(&format!("{address:?}")) { Err(all) } else { Ok(()) }
    })
    .await;
    let proxy = format!("/api/v1/namespaces/squatter/pods/{pod}/proxy/");
    assert_matches(&kubectl.run(&["get", "--raw", &proxy]).refused(), "*has ended*");
}

pub async fn a_claim_stays_protected_and_off_tainted_nodes(fixture: &mut Fixture) {
    let (tenant, node) = (fixture.tenant("multiplier", ""), &fixture.hosts[0].name);
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } });
    let claim = json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "files" }, "spec": spec });
    tenant.kubectl.apply(&claim.to_string());
    let released = tenant.kubectl.run(&["patch", "pvc/files", "-p", r#"{"metadata": {"finalizers": null}}"#]);
    assert_matches(&released.refused(), "*cannot remove the finalizer*");

    fixture.kubectl.run(&["taint", "node", node, "reserved:NoSchedule"]).ok();
    let placed =
        tenant.kubectl.run(&["annotate", "pvc/files", &format!("volume.kubernetes.io/selected-node={node}")]);
    fixture.kubectl.run(&["taint", "node", node, "reserved-"]).ok();
    assert_matches(&placed.refused(), "*not one of this tenant's*");
    tenant.kubectl.run(&["delete", "pvc/files"]).ok();
}
