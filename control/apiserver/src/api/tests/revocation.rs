//! Open requests of users whose roles change.

use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use naru_model::{Delete, Patch};

use super::*;

fn rules(resources: &[&str]) -> Value {
    json!([{ "apiGroups": [""], "resources": resources, "verbs": ["watch"] }])
}

async fn is_broken_off(mut watch: Frames) -> bool {
    let frame = tokio::time::timeout(DEADLINE, watch.body.frame()).await.expect("in time");
    matches!(frame, Some(Err(_)))
}

#[tokio::test]
async fn a_watch_ends_with_the_permission_for_it() {
    let cluster = Cluster::start_for(Some(User::new("alice", Vec::new()))).await;
    let client = &cluster.client;
    let refresh = || client.registry().authorizer().rbac.refresh(&client.store().snapshot());
    let metadata = json!({ "namespace": "shop", "name": "reader" });
    let role = json!({ "metadata": metadata, "rules": rules(&["configmaps", "secrets"]) });
    let binding = json!({
        "metadata": metadata,
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "reader" },
        "subjects": [{ "kind": "User", "name": "alice" }],
    });
    client.create(&serde_json::from_value::<Role>(role).expect("a role")).await.expect("created");
    client
        .create(&serde_json::from_value::<RoleBinding>(binding).expect("a binding"))
        .await
        .expect("created");
    refresh();
    let mut maps = cluster.watch(&format!("{MAPS}?watch=true")).await;
    let secrets = cluster.watch("/api/v1/namespaces/shop/secrets?watch=true").await;

    let narrower = Patch::Merge(json!({ "rules": rules(&["configmaps"]) }));
    client.patch::<Role>("shop", "reader", "", narrower).await.expect("patched");
    refresh();
    assert!(is_broken_off(secrets).await);
    let map = json!({ "metadata": metadata });
    let map: k8s_openapi::api::core::v1::ConfigMap = serde_json::from_value(map).expect("a map");
    client.create(&map).await.expect("created");
    assert_eq!(maps.event().await.1, "reader");

    client.delete::<RoleBinding>("shop", "reader", Delete::default()).await.expect("deleted");
    refresh();
    assert!(is_broken_off(maps).await);
}
