//! Server-side apply and the ownership of fields.

use super::*;

#[tokio::test]
async fn an_apply_is_checked_before_it_is_merged() {
    let cluster = Cluster::start().await;
    let fine = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "tea" }, "data": { "a": "1" } });
    let but = |pointer: &str, value: Value| {
        let mut config = fine.clone();
        *config.pointer_mut(pointer).expect("it is there") = value;
        config
    };
    let tea = format!("{MAPS}/tea?fieldManager=x");
    for (path, kind, config, code, message) in [
        (
            &format!("{MAPS}/tea"),
            APPLY,
            &fine,
            422,
            "fieldManager: Required value: is required for apply patch",
        ),
        (
            &format!("{tea}&force=true"),
            MERGE,
            &fine,
            422,
            "force: Forbidden: may not be specified for non-apply patch",
        ),
        (
            &format!("{MAPS}/tea?fieldManager={}", "x".repeat(129)),
            APPLY,
            &fine,
            422,
            "fieldManager: Too long",
        ),
        (&tea, APPLY, &json!({}), 400, "error decoding YAML: Object 'Kind' is missing in '{}'"),
        (&tea, APPLY, &json!("- x: ["), 400, "Object 'Kind' is missing"),
        (&tea, APPLY, &but("/kind", "Secret".into()), 400, "invalid object type: /v1, Kind=Secret"),
        (&tea, APPLY, &but("/metadata", json!({})), 400, "name must be provided"),
        (
            &tea,
            APPLY,
            &but("/metadata", json!({ "name": "cake" })),
            400,
            "the name of the object (cake) does not match",
        ),
        (
            &tea,
            APPLY,
            &but("/metadata", json!({ "name": "tea", "managedFields": [] })),
            400,
            "metadata.managedFields must be nil",
        ),
        (
            &tea,
            APPLY,
            &but("/data", json!({ "a": 1 })),
            400,
            "failed to create typed patch object (/tea; /v1, Kind=ConfigMap): .data.a: expected string, got 1",
        ),
        (
            &format!("{MAPS}/tea/status?fieldManager=x"),
            APPLY,
            &fine,
            404,
            "the server could not find the requested resource",
        ),
    ] {
        let response = cluster.patch(path, kind, config).await;
        assert!(
            response.status == code && response.message().contains(message),
            "{message}: {}",
            response.body
        );
    }
    assert_eq!(cluster.get(&format!("{MAPS}/tea")).await.status, 404);
    let made = cluster.patch(&format!("{tea}&dryRun=All"), APPLY, &fine).await.expect(201);
    assert_eq!(made["metadata"]["managedFields"][0]["manager"], "x");
    assert_eq!(cluster.get(&format!("{MAPS}/tea")).await.status, 404);
    cluster.patch(&tea, APPLY, &fine).await.expect(201);
}

#[tokio::test]
async fn managed_fields_are_maintained_and_clients_can_reset_them() {
    let cluster = Cluster::start().await;
    let made = cluster
        .post(&format!("{MAPS}?fieldManager=maker"), &config_map("tea", json!({ "l": "1" })))
        .await
        .expect(201);
    let entry = &made["metadata"]["managedFields"][0];
    assert_eq!((&entry["manager"], &entry["operation"]), (&json!("maker"), &json!("Update")));
    assert_eq!(
        entry["fieldsV1"],
        json!({ "f:data": { ".": {}, "f:a": {} }, "f:metadata": { "f:labels": { ".": {}, "f:l": {} } } })
    );
    let tea = format!("{MAPS}/tea");
    // An update without `managedFields`, or with invalid ones, does not remove the managers.
    let mut plain = made.clone();
    plain["metadata"]["managedFields"] = json!([{ "manager": "broken" }]);
    plain["data"]["a"] = "2".into();
    // Sorted by name, because the order of the entries depends on whether a second has passed between them.
    let managers = |object: &Value| {
        let entries = object["metadata"]["managedFields"].as_array().into_iter().flatten();
        let mut names: Vec<_> =
            entries.map(|entry| entry["manager"].as_str().unwrap_or_default().to_owned()).collect();
        names.sort();
        names
    };
    let changed = cluster.put(&format!("{tea}?fieldManager=editor"), &plain).await.expect(200);
    assert_eq!(managers(&changed), ["editor", "maker"]);
    // The same update again changes nothing, not even times.
    let same = cluster.put(&format!("{tea}?fieldManager=editor"), &changed).await.expect(200);
    assert_eq!(same, changed);
    let table = cluster.get_as(MAPS, "application/json;as=Table;v=v1;g=meta.k8s.io").await.expect(200);
    assert_eq!(managers(&table["rows"][0]["object"]), ["editor", "maker"]);
    let patch = json!({ "metadata": { "managedFields": [{}] } });
    let cleared = cluster.patch(&tea, MERGE, &patch).await.expect(200);
    assert_eq!(managers(&cleared), [""; 0]);
    assert_ne!(cleared["metadata"]["resourceVersion"], changed["metadata"]["resourceVersion"]);
    // After that, updates are not tracked until somebody applies.
    let patch = json!({ "data": { "a": "3" } });
    assert_eq!(managers(&cluster.patch(&tea, MERGE, &patch).await.expect(200)), [""; 0]);
}

#[tokio::test]
async fn similar_objects_of_different_clients_have_different_managers() {
    let cluster = Cluster::start().await;
    let namespaces = ["shop", "other"];
    cluster.post("/api/v1/namespaces", &json!({ "metadata": { "name": "other" } })).await.expect(201);
    for number in 0..24 {
        let (manager, key, namespace) = (number % 2, number / 2 % 3, namespaces[number / 6 % 2]);
        let mut map =
            json!({ "metadata": { "name": format!("map-{number}") }, "data": { format!("k{key}"): "v" } });
        if number >= 12 {
            map["data"][format!("k{key}")] = "another".into();
            map["metadata"]["labels"] = json!({ "l": "1" });
        }
        let path = format!("/api/v1/namespaces/{namespace}/configmaps?fieldManager=m{manager}");
        let made = cluster.post(&path, &map).await.expect(201);
        let entries = made["metadata"]["managedFields"].as_array().expect("managers");
        assert_eq!((entries.len(), &entries[0]["manager"]), (1, &json!(format!("m{manager}"))));
        assert_eq!(entries[0]["time"], made["metadata"]["creationTimestamp"]);
        let mut expected = json!({ "f:data": { ".": {}, format!("f:k{key}"): {} } });
        if number >= 12 {
            expected["f:metadata"] = json!({ "f:labels": { ".": {}, "f:l": {} } });
        }
        assert_eq!(entries[0]["fieldsV1"], expected);
        assert_eq!(made["metadata"]["name"], format!("map-{number}"));
    }
}

#[tokio::test]
async fn an_applied_cluster_scoped_object_loses_its_namespace() {
    let cluster = Cluster::start().await;
    let metadata = json!({ "name": "tea", "namespace": "shop" });
    let role =
        json!({ "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": metadata });
    let path = "/apis/rbac.authorization.k8s.io/v1/clusterroles/tea?fieldManager=x";
    for code in [201, 200] {
        let stored = cluster.patch(path, APPLY, &role).await.expect(code);
        assert_eq!(stored["metadata"]["namespace"], Value::Null);
    }
}
