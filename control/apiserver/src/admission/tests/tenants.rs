//! The pods of tenants.

use super::*;

fn limited_pod() -> Pod {
    pod("web", &json!({ "limits": { "cpu": "1", "memory": "1Gi" } }))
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
            let refusal = text(client.create(&pod).await);
            assert!(refusal.contains(&format!("needs limits.{name} above zero")), "{refusal}");
        }
    }
    let resources =
        json!({ "limits": { "cpu": "1", "memory": "1Gi" }, "requests": { "cpu": "0", "memory": "0" } });
    let containers = ["one", "two"].map(|name| json!({ "name": name, "image": "x", "resources": resources }));
    let spec = object(json!({ "containers": containers, "resources": resources }));
    let refusal = text(client.create(&Pod { spec, ..limited_pod() }).await);
    assert!(refusal.contains("limits.cpu must be at least 2"), "{refusal}");
    client.create(&limited_pod()).await.expect("it has limits");
}

#[tokio::test]
async fn only_a_tenant_s_grace_periods_are_capped() {
    for (is_tenant, expected) in [("true", 300), ("false", 86_400)] {
        let client = cluster(json!({ "naru.dev/tenant": is_tenant })).await;
        let mut web = limited_pod();
        let spec = web.spec.get_or_insert_default();
        (spec.node_name, spec.termination_grace_period_seconds) = (Some("amber".into()), Some(86_400));
        client.create(&web).await.expect("created");
        let options = Delete { grace_period_seconds: Some(86_400), ..Delete::default() };
        client.delete::<Pod>("shop", "web", options).await.expect("deleted");
        let web = stored(&client, &Key::new("pods", "shop", "web"));
        assert_eq!(web["spec"]["terminationGracePeriodSeconds"], expected);
        assert_eq!(web["metadata"]["deletionGracePeriodSeconds"], expected);
    }
}

#[tokio::test]
async fn a_tenant_cannot_change_the_marks_of_its_pods() {
    let client = cluster(json!({ "naru.dev/tenant": "true", "naru.dev/isolation": "process" })).await;
    client.create(&limited_pod()).await.expect("created");
    let patch = json!({ "metadata": { "annotations": { "naru.dev/tenant": null, "naru.dev/namespace-uid": "other" } } });
    client.patch::<Pod>("shop", "web", "", Patch::Merge(patch)).await.expect("patched");
    let marks = &stored(&client, &Key::new("pods", "shop", "web"))["metadata"]["annotations"];
    let namespace = stored(&client, &Key::new("namespaces", "", "shop"));
    assert_eq!(marks["naru.dev/tenant"], "true");
    assert_eq!(marks["naru.dev/namespace-uid"], namespace["metadata"]["uid"]);
}
