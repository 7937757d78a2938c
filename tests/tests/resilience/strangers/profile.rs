//! The tenant profile, in admission and on the nodes.

use std::{fs, process::Command};

use naru_tests::{CommandOutput, Kubectl, eventually, finish, prepared, tool};
use serde_json::{Value, json};

use super::fixture::{Fixture, Tenant};

const ONLY_WASM: &str = "this tenant may run only WebAssembly";

/// The security context that the Pod Security Standard `restricted` demands.
fn restricted() -> Value {
    json!({
        "runAsNonRoot": true, "runAsUser": 1000, "allowPrivilegeEscalation": false,
        "capabilities": { "drop": ["ALL"] }, "seccompProfile": { "type": "RuntimeDefault" },
    })
}

/// Adds a container that is within the profile to a pod's spec.
fn pod_spec(mut spec: Value) -> Value {
    let resources = json!({ "limits": { "cpu": "100m", "memory": "64Mi" } });
    spec["containers"] = json!([{ "name": "main", "image": "guest:v1", "securityContext": restricted(), "resources": resources }]);
    spec
}

fn workload(pod: Value) -> Value {
    let labels = json!({ "app": "probe" });
    json!({ "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod_spec(pod) } })
}

/// Creates the object `probe`. `kind` is like `apps/v1 Deployment`.
fn create(kubectl: &Kubectl, namespace: &str, kind: &str, spec: Value) -> CommandOutput {
    let (version, kind) = kind.split_once(' ').unwrap();
    let object =
        json!({ "apiVersion": version, "kind": kind, "metadata": { "name": "probe" }, "spec": spec });
    kubectl.run_with(&["create", "-n", namespace, "--validate=false", "-f", "-"], &object.to_string())
}

/// Waits until the field at `path` has `text` for some pod of the namespace.
pub async fn some_pod_has(fixture: &Fixture, namespace: &str, path: &str, text: &str) {
    let format = format!("jsonpath={{.items[*]{path}}}");
    eventually(text, async || {
        let found = fixture.kubectl.run(&["get", "pods", "-n", namespace, "-o", &format]).ok();
        found.contains(text).then_some(()).ok_or(found)
    })
    .await;
}

pub async fn a_tenant_stays_within_the_profile_and_on_its_nodes(fixture: &mut Fixture) {
    let tenant = fixture.tenant("confined", "");
    let [_, other, own] = fixture.hosts.each_ref().map(|host| host.name.as_str());
    let selector = format!("scheduler.alpha.kubernetes.io/node-selector=kubernetes.io/hostname={own}");
    fixture.kubectl.run(&["annotate", "--overwrite", "namespace/confined", &selector]).ok();
    let ports = json!([{ "port": 80 }]);
    let patch = json!({ "spec": { "nodeSelector": { "kubernetes.io/hostname": other } } });
    let mut set = workload(json!({}));
    set["volumeClaimTemplates"] = json!([{ "spec": { "selector": {} } }]);
    for (kind, spec, expected) in [
        ("apps/v1 StatefulSet", set, "spec.selector must not be set"),
        ("v1 PersistentVolumeClaim", json!({ "volumeName": "disk" }), "spec.volumeName must not be set"),
        ("v1 Pod", pod_spec(json!({ "nodeName": other })), "spec.nodeName must not be set"),
        (
            "apps/v1 Deployment",
            workload(json!({ "tolerations": [{ "operator": "Exists" }] })),
            "tolerations[0].key",
        ),
        (
            "naru.dev/v1alpha1 Application",
            json!({ "image": "guest:v1", "podTemplatePatch": patch }),
            "only on nodes",
        ),
        ("apps/v1 DaemonSet", workload(json!({})), "cannot write objects of this kind"),
        ("v1 Service", json!({ "type": "NodePort", "ports": ports }), "spec.type may only be"),
        ("v1 Service", json!({ "clusterIP": "10.0.0.9", "ports": ports }), "spec.clusterIP may only be"),
    ] {
        let refusal = create(&tenant.kubectl, "confined", kind, spec).refused();
        assert!(refusal.contains(expected), "{refusal}");
    }
    create(&tenant.kubectl, "confined", "v1 Service", json!({ "ports": ports })).ok();
    tenant.kubectl.run(&["set", "selector", "service/probe", "app=probe"]).ok();

    // With one node, an application has one replica.
    tenant.deploy("");
    assert_eq!(tenant.kubectl.field("pods", ".items[*].spec.nodeName"), own);
}

/// Installs the chart of `helm create`, with a Linux image.
fn install_chart(tenant: &Tenant) {
    let helm = |line: &str| {
        let mut command = Command::new(tool("helm"));
        command.env("KUBECONFIG", tenant.user.kubeconfig()).env("HOME", tenant.user.project());
        finish(command.current_dir(tenant.user.project()).args(line.split(' '))).ok()
    };
    helm("create site");
    let path = "site/templates/deployment.yaml";
    let template = fs::read_to_string(tenant.user.project().join(path)).unwrap();
    tenant.user.write(
        path,
        template.replace("imagePullPolicy:", "command: [sleep, '600']\n          imagePullPolicy:"),
    );
    let values = json!({
        "image": { "repository": "profile-busybox", "tag": "v1" }, "securityContext": restricted(),
        "livenessProbe": null, "readinessProbe": null,
    });
    tenant.user.write("values.json", values.to_string());
    helm("install site ./site --values values.json --disable-openapi-validation");
}

pub async fn linux_runs_only_while_the_administrator_allows_it(fixture: &mut Fixture) {
    fixture.hosts[0].import(&prepared::linux_image("busybox"), "profile-busybox:v1");
    let tenant = fixture.tenant("charts", "");
    let label = |label| fixture.kubectl.run(&["label", "--overwrite", "namespace/charts", label]).ok();
    install_chart(&tenant);
    some_pod_has(fixture, "charts", ".status.containerStatuses[*].state.waiting.message", ONLY_WASM).await;
    label("naru.dev/allow-linux=true");
    some_pod_has(fixture, "charts", ".status.phase", "Running").await;
    label("naru.dev/allow-linux-");
    some_pod_has(fixture, "charts", ".status.phase", "Failed").await;
    some_pod_has(fixture, "charts", ".status.message", ONLY_WASM).await;
    tenant.kubectl.run(&["delete", "deployment/site"]).ok();
}

pub async fn the_label_replaces_older_pods_with_confined_ones(fixture: &mut Fixture) {
    fixture.kubectl.run(&["create", "namespace", "converted"]).ok();
    let mut deployment = workload(json!({}));
    deployment["template"]["metadata"]["annotations"] = json!({ "naru.dev/tenant": "true" });
    create(&fixture.kubectl, "converted", "apps/v1 Deployment", deployment).ok();
    some_pod_has(fixture, "converted", ".status.phase", "Running").await;
    fixture.kubectl.run(&["label", "namespace/converted", "naru.dev/tenant=true"]).ok();
    some_pod_has(fixture, "converted", ".status.message", "before its namespace became a tenant's").await;
    eventually("the new pod has a worker process of its own", async || {
        let mut arguments = fixture.hosts.iter().flat_map(|host| host.processes()).flat_map(|(_, line)| line);
        arguments.find(|argument| argument.contains("namespace/converted")).ok_or("there is none")
    })
    .await;
    fixture.kubectl.run(&["delete", "-n", "converted", "deployment/probe"]).ok();
}
