//! The pods of tenants.

use super::*;

fn limited_pod() -> Pod {
    restricted(pod("web", &json!({ "limits": { "cpu": "1", "memory": "1Gi" } })))
}

fn restricted(mut pod: Pod) -> Pod {
    let spec = pod.spec.get_or_insert_default();
    spec.security_context =
        object(json!({ "runAsNonRoot": true, "seccompProfile": { "type": "RuntimeDefault" } }));
    for container in spec.init_containers.iter_mut().flatten().chain(&mut spec.containers) {
        container.security_context =
            object(json!({ "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } }));
    }
    pod
}

fn stored(client: &TestClient, key: &Key) -> Value {
    serde_json::from_slice(&client.store().snapshot().get(key).expect("it exists").json).expect("json")
}

#[tokio::test]
async fn a_tenant_s_containers_need_limits_that_its_quota_counts() {
    let client = cluster(json!({ "naru.dev/tenant": "true" })).await;
    for (name, limits) in [
        ("cpu", json!({ "cpu": "0", "memory": "1Gi" })),
        ("memory", json!({ "cpu": "1", "memory": "0Mi" })),
        ("memory", json!({ "cpu": "1" })),
        ("ephemeral-storage", json!({ "cpu": "1", "memory": "1Gi", "ephemeral-storage": "0" })),
    ] {
        let resources = json!({ "limits": limits });
        let mut with_init = limited_pod();
        with_init.spec.get_or_insert_default().init_containers =
            object(json!([{ "name": "init", "image": "x", "resources": resources }]));
        for pod in [pod("web", &resources), with_init] {
            let refusal = text(client.create(&restricted(pod)).await);
            assert!(refusal.contains(&format!("needs limits.{name} above zero")), "{refusal}");
        }
    }
    let resources =
        json!({ "limits": { "cpu": "1", "memory": "1Gi" }, "requests": { "cpu": "0", "memory": "0" } });
    let containers = ["one", "two"].map(|name| json!({ "name": name, "image": "x", "resources": resources }));
    let spec = object(json!({ "containers": containers, "resources": resources }));
    let refusal = text(client.create(&restricted(Pod { spec, ..limited_pod() })).await);
    assert!(refusal.contains("limits.cpu must be at least 2"), "{refusal}");
    client.create(&limited_pod()).await.expect("it has limits");
}

#[tokio::test]
async fn only_a_tenant_s_grace_periods_are_capped() {
    for (is_tenant, expected) in [("true", 300), ("false", 86_400)] {
        let client = cluster(json!({ "naru.dev/tenant": is_tenant })).await;
        let mut web = limited_pod();
        web.spec.get_or_insert_default().termination_grace_period_seconds = Some(86_400);
        client.create(&web).await.expect("created");
        client.bind("shop", "web", "", "amber").await.expect("bound");
        let options = Delete { grace_period_seconds: Some(86_400), ..Delete::default() };
        client.delete::<Pod>("shop", "web", options).await.expect("deleted");
        let web = stored(&client, &Key::new("pods", "shop", "web"));
        assert_eq!(web["spec"]["terminationGracePeriodSeconds"], expected);
        assert_eq!(web["metadata"]["deletionGracePeriodSeconds"], expected);
    }
}

#[tokio::test]
async fn a_tenant_cannot_change_the_marks_of_its_pods() {
    let client = cluster(json!({ "naru.dev/tenant": "true" })).await;
    client.create(&limited_pod()).await.expect("created");
    let patch = json!({ "metadata": { "annotations": { "naru.dev/tenant": null, "naru.dev/namespace-uid": "other" } } });
    client.patch::<Pod>("shop", "web", "", Patch::Merge(patch)).await.expect("patched");
    let marks = &stored(&client, &Key::new("pods", "shop", "web"))["metadata"]["annotations"];
    let namespace = stored(&client, &Key::new("namespaces", "", "shop"));
    assert_eq!(marks["naru.dev/tenant"], "true");
    assert_eq!(marks["naru.dev/isolation"], "process");
    assert_eq!(marks["naru.dev/link-local"], "deny");
    assert_eq!(marks["naru.dev/namespace-uid"], namespace["metadata"]["uid"]);
}

#[tokio::test]
async fn the_label_confines_new_pods_and_never_marks_older_ones() {
    let client = cluster(json!({ "pod-security.kubernetes.io/enforce": "privileged" })).await;
    let mut old = pod("old", &json!({}));
    old.spec.get_or_insert_default().host_pid = Some(true);
    client.create(&old).await.expect("created");
    let mark = |map: &str| Patch::Merge(json!({ "metadata": { map: { "naru.dev/tenant": "true" } } }));
    client.patch::<Namespace>("", "shop", "", mark("labels")).await.expect("labelled");
    client.patch::<Pod>("shop", "old", "", mark("annotations")).await.expect("the spec is unchanged");
    let old = stored(&client, &Key::new("pods", "shop", "old"));
    assert_eq!(old["metadata"]["annotations"]["naru.dev/tenant"], Value::Null);
    assert!(text(client.create(&pod("new", &json!({}))).await).contains("restricted:latest"));
}

#[tokio::test]
async fn a_tenant_s_claim_selects_only_its_own_nodes() {
    let client = cluster(json!({ "naru.dev/tenant": "true" })).await;
    let patch = json!({ "metadata": { "annotations": { naru_model::tenant::NODE_SELECTOR: "pool=amber" } } });
    client.patch::<Namespace>("", "shop", "", Patch::Merge(patch)).await.expect("annotated");
    for (name, is_refused) in [("amber", false), ("birch", true)] {
        let node: Node = object(json!({ "metadata": { "name": name, "labels": { "pool": name } } }));
        client.create(&node).await.expect("a node");
        let claim: PersistentVolumeClaim = object(json!({
            "metadata": { "name": name, "namespace": "shop", "annotations": { naru_model::storage::SELECTED_NODE: name } },
            "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } },
        }));
        assert_eq!(text(client.create(&claim).await).contains("not one of this tenant's"), is_refused);
    }
}
