//! The quota for the bytes of objects.

use k8s_openapi::api::core::v1::Event;
use naru_access::auth::MASTERS;

use super::*;

const EXCEEDED: &str = "exceeded quota: naru.dev/object-bytes";

fn map(name: &str, kibibytes: usize) -> ConfigMap {
    let metadata = json!({ "name": name, "namespace": "shop", "finalizers": ["example.com/hold"] });
    object(json!({ "metadata": metadata, "data": { "k": "x".repeat(kibibytes << 10) } }))
}

/// Unlike the test's client, a user gets no headroom.
async fn create_as_user(client: &TestClient, map: ConfigMap) -> Result<(), ApiError> {
    let (user, kinds) = (User::new("alice", vec![MASTERS.into()]), client.registry().kinds().clone());
    let call = ApiCall::of(&user, kinds.of::<ConfigMap>().unwrap(), "shop", "");
    client.registry().create(&call, Box::new(map)).await.map(drop)
}

async fn limited_cluster() -> TestClient {
    let client = cluster(json!({})).await;
    client.create(&quota(json!({ "naru.dev/object-bytes": "1Mi" }))).await.unwrap();
    client
}

#[tokio::test]
async fn a_full_namespace_refuses_users_first_and_still_lets_objects_go() {
    let client = limited_cluster().await;
    let resize = async |name: &str, kibibytes: usize| {
        let patch = Patch::Merge(json!({ "data": map(name, kibibytes).data }));
        client.patch::<ConfigMap>("shop", name, "", patch).await
    };
    create_as_user(&client, map("a", 900)).await.unwrap();
    assert!(text(create_as_user(&client, map("b", 300)).await).contains(EXCEEDED));
    client.create(&map("b", 300)).await.unwrap();
    client.create(&map("c", 300)).await.unwrap();
    assert!(text(client.create(&map("d", 300)).await).contains(EXCEEDED));
    resize("b", 700).await.unwrap();
    assert!(text(resize("c", 700).await).contains(EXCEEDED));

    let set_limit = async |limit: &str| {
        let patch = Patch::Merge(json!({ "spec": { "hard": { "naru.dev/object-bytes": limit } } }));
        client.patch::<ResourceQuota>("shop", "all", "", patch).await.unwrap();
    };
    set_limit("1Ki").await;
    resize("b", 1).await.unwrap();
    client.delete::<ConfigMap>("shop", "a", Delete::default()).await.unwrap();
    let release = Patch::Merge(json!({ "metadata": { "finalizers": null } }));
    client.patch::<ConfigMap>("shop", "a", "", release).await.unwrap();
    set_limit("1000Ki").await;
    create_as_user(&client, map("d", 600)).await.unwrap();
}

#[tokio::test]
async fn writes_in_flight_and_small_maps_count() {
    let client = limited_cluster().await;
    let (user, kinds) = (User::new("alice", Vec::new()), client.registry().kinds().clone());
    let call = ApiCall::of(&user, kinds.of::<ConfigMap>().unwrap(), "shop", "a");
    let budgets = crate::admission::quota::ObjectBudgets::default();
    let reserve = |object: Value| {
        budgets.reserve(client.store(), &call, (&call.key(), &Draft::from_value(&object).unwrap()), None)
    };
    let first = reserve(json!(map("a", 600))).unwrap();
    assert!(text(reserve(json!(map("a", 600)))).contains(EXCEEDED));
    drop(first);
    assert!(reserve(json!(map("a", 600))).is_ok());
    assert!(text(reserve(json!({ "spec": vec![json!({ "a": 0 }); 10_000] }))).contains(EXCEEDED));
}

#[tokio::test]
async fn events_get_a_quarter_of_a_tenant_s_limit_even_without_a_quota() {
    for (is_tenant, expected) in [("true", 3), ("false", 5)] {
        let client = cluster(json!({ "naru.dev/tenant": is_tenant })).await;
        let mut stored = 0;
        for index in 0..5 {
            let event: Event = object(json!({
                "metadata": { "name": format!("e{index}"), "namespace": "shop" },
                "involvedObject": { "namespace": "shop" },
                "message": "x".repeat(2 << 20),
            }));
            stored += usize::from(client.create(&event).await.is_ok());
        }
        assert_eq!(stored, expected);
        create_as_user(&client, map("a", 900)).await.unwrap();
    }
}

#[tokio::test]
async fn the_end_of_a_pod_is_recorded_far_above_the_limit() {
    let client = cluster(json!({})).await;
    let spec = json!({ "containers": [{ "name": "main", "image": "web" }] });
    let pod: Pod = object(json!({ "metadata": { "name": "web", "namespace": "shop" }, "spec": spec }));
    client.create(&pod).await.unwrap();
    client.create(&quota(json!({ "naru.dev/object-bytes": "1" }))).await.unwrap();
    let ended =
        Patch::Merge(json!({ "status": { "phase": "Failed", "message": "the node has evicted it" } }));
    client.patch::<Pod>("shop", "web", "status", ended).await.unwrap();
}
