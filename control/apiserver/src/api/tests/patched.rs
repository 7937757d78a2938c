//! Patches with values that only Go reads in this way, and the errors of patches that cannot be applied.

use super::*;

const JSON_PATCH: &str = "application/json-patch+json";
const STRATEGIC: &str = "application/strategic-merge-patch+json";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/shop/leases";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/shop/deployments";

#[tokio::test]
async fn a_null_quantity_in_a_patch_becomes_zero() {
    let cluster = Cluster::start().await;
    cluster.post(DEPLOYMENTS, &deployment("web", json!(1))).await.expect(201);
    let path = format!("{DEPLOYMENTS}/web");
    let limits = |amounts: Value| json!({ "limits": amounts });
    let container = |amounts: Value| json!({ "name": "web", "image": "a", "resources": limits(amounts) });
    let spec = |amounts: Value| json!({ "template": { "spec": { "containers": [container(amounts)] } } });
    let shown = |object: &Value| object["spec"]["template"]["spec"]["containers"][0]["resources"].clone();

    let add = |amounts: Value| json!([{ "op": "add", "path": "/spec/template/spec/containers/0/resources", "value": limits(amounts) }]);
    let null = json!({ "cpu": null, "memory": "1Gi" });
    let zero = limits(json!({ "cpu": "0", "memory": "1Gi" }));
    assert_eq!(shown(&cluster.patch(&path, JSON_PATCH, &add(null.clone())).await.expect(200)), zero);

    // As in Kubernetes, other patches drop null values.
    let none = limits(json!({ "memory": "1Gi" }));
    for kind in [MERGE, STRATEGIC] {
        let patched = cluster.patch(&path, kind, &json!({ "spec": spec(null.clone()) })).await.expect(200);
        assert_eq!(shown(&patched), none, "{kind}");
    }

    let config = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "web" }, "spec": spec(null),
    });
    let apply = format!("{path}?fieldManager=me&force=true");
    assert_eq!(shown(&cluster.patch(&apply, APPLY, &config).await.expect(200)), zero);
    let wrong = cluster.patch(&path, JSON_PATCH, &add(json!({ "cpu": null, "memory": [] }))).await;
    assert_eq!(wrong.status, 422, "{}", wrong.body);
}

#[tokio::test]
async fn timestamps_in_patches_are_parsed_as_in_go() {
    let cluster = Cluster::start().await;
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": { "name": "a" }, "spec": {},
    });
    cluster.post(LEASES, &lease).await.expect(201);
    let path = format!("{LEASES}/a?fieldManager=me");
    let with = |time: &str| {
        let mut lease = lease.clone();
        lease["spec"]["renewTime"] = time.into();
        lease
    };
    for (second, kind) in [MERGE, STRATEGIC, APPLY, JSON_PATCH].into_iter().enumerate() {
        let make = |time: &str| match kind {
            JSON_PATCH => json!([{ "op": "add", "path": "/spec/renewTime", "value": time }]),
            _ => with(time),
        };
        let path = if kind == APPLY { format!("{path}&force=true") } else { path.clone() };
        let odd = make(&format!("2026-01-02T3:04:0{second},000006Z"));
        let patched = cluster.patch(&path, kind, &odd).await.expect(200);
        assert_eq!(patched["spec"]["renewTime"], format!("2026-01-02T03:04:0{second}.000006Z"), "{kind}");
        let refused = cluster.patch(&path, kind, &make("2026-01-02T25:04:05.000006Z")).await;
        assert!(refused.status >= 400 && refused.message().contains("hour out of range"), "{}", refused.body);
    }
}

#[tokio::test]
async fn malformed_patches_are_400_and_inapplicable_ones_422() {
    let cluster = Cluster::start().await;
    cluster.post(DEPLOYMENTS, &deployment("web", json!(1))).await.expect(201);
    let path = format!("{DEPLOYMENTS}/web");
    let retain = |keys: Value| json!({ "spec": { "strategy": { "$retainKeys": keys, "type": "Recreate" } } });
    let operation = |op: Value, path: Value| json!([{ "op": op, "path": path, "value": 1 }]);
    for (kind, patch, code, message) in [
        (STRATEGIC, retain("type".into()), 400, "invalid patch format of retainKeys"),
        (STRATEGIC, retain(json!(["rollingUpdate"])), 400, "invalid patch format of retainKeys"),
        (
            STRATEGIC,
            json!({ "spec": { "$setElementOrder": [] } }),
            400,
            "invalid patch format of setElementOrder list",
        ),
        (JSON_PATCH, operation("jump".into(), "/spec/replicas".into()), 422, "Unexpected kind: jump"),
        (
            JSON_PATCH,
            operation("add".into(), "spec".into()),
            422,
            "add operation does not apply: doc is missing path: \"spec\": missing value",
        ),
        (
            JSON_PATCH,
            operation("add".into(), 7.into()),
            400,
            "error decoding patch: json: cannot unmarshal number into Go struct field jsonPatchOp.path of type string",
        ),
        (
            JSON_PATCH,
            json!(["jump"]),
            400,
            "error decoding patch: json: cannot unmarshal string into Go value of type jsonpatch.Operation",
        ),
    ] {
        let refused = cluster.patch(&path, kind, &patch).await;
        assert_eq!(refused.status, code, "{patch}: {}", refused.body);
        assert!(
            refused.body.to_string().contains(&message.replace('"', "\\\"")),
            "{patch}: {}",
            refused.body
        );
    }
}

#[tokio::test]
async fn a_patched_value_of_the_wrong_type_has_the_error_message_of_kubernetes() {
    let cluster = Cluster::start().await;
    cluster.post(DEPLOYMENTS, &deployment("web", json!(1))).await.expect(201);
    for (patch, shown, why) in [
        (
            json!({ "spec": { "replicas": "many" } }),
            "map[spec:map[replicas:many]]",
            "unrecognized type: int32",
        ),
        (
            json!({ "spec": { "replicas": 1.5, "paused": null } }),
            "map[spec:map[paused:<nil> replicas:1.5]]",
            "cannot convert float64 to int32",
        ),
        (
            json!({ "metadata": { "labels": "front" } }),
            "map[metadata:map[labels:front]]",
            "cannot restore map from string",
        ),
        (json!({ "spec": ["a", 7] }), "map[spec:[a 7]]", "cannot restore struct from: slice"),
        (json!({ "spec": { "paused": "no" } }), "map[spec:map[paused:no]]", "unrecognized type: bool"),
    ] {
        let refused = cluster.patch(&format!("{DEPLOYMENTS}/web"), STRATEGIC, &patch).await;
        let message = format!(" \"\" is invalid: patch: Invalid value: \"{shown}\": {why}");
        assert_eq!((refused.status, refused.message()), (422, message.as_str()));
    }
}

/// Patches that only change metadata take a faster path, which does not decode the rest of the object. Both
/// paths must have the same result.
#[tokio::test]
async fn a_metadata_only_patch_has_the_same_result_as_the_full_path() {
    let cluster = Cluster::start().await;
    for name in ["short", "long"] {
        let mut object = deployment("web", json!(1));
        object["metadata"] = json!({ "name": name, "labels": { "a": "1" }, "annotations": { "b": "2" } });
        cluster.post(DEPLOYMENTS, &object).await.expect(201);
    }
    let owner = json!({ "apiVersion": "v1", "kind": "ConfigMap", "name": "x", "uid": "1-2" });
    for metadata in [
        json!({ "labels": { "a": null, "c": "2026-01-02T3:04:05Z" }, "annotations": { "n": "1" } }),
        json!({ "labels": { "c": null } }),
        json!({ "annotations": null, "finalizers": ["example.com/a"] }),
        json!({ "ownerReferences": [owner], "finalizers": ["example.com/b"] }),
        json!({ "finalizers": [] , "generation": 0 }),
        json!({ "labels": { "d": "4" }, "labelz": { "d": "4" } }),
        json!({ "labels": { "d": 4 } }),
        json!({ "labels": { "d": "not/a/label" } }),
        json!({ "deletionTimestamp": "2026-01-02T3:04:05Z", "creationTimestamp": null }),
        json!({ "name": "other" }),
        json!({ "resourceVersion": "1" }),
        json!({ "labels": { "$patch": "replace", "e": "5" } }),
        json!({ "managedFields": [] }),
        json!({ "labels": { "f": "6" } }),
        Value::Null,
    ] {
        for kind in [MERGE, STRATEGIC] {
            let mut responses = Vec::new();
            for (name, patch) in [
                ("short", json!({ "metadata": metadata })),
                ("long", json!({ "metadata": metadata, "spec": { "replicas": 1 } })),
            ] {
                let mut response = cluster.patch(&format!("{DEPLOYMENTS}/{name}"), kind, &patch).await;
                if response.status >= 300 {
                    // The error text contains the patch, which differs.
                    response.body = response.body["reason"].take();
                } else {
                    let meta = response.body["metadata"].as_object_mut().expect("metadata");
                    for own in ["name", "uid", "resourceVersion", "creationTimestamp"] {
                        assert!(meta.remove(own).is_some(), "{own}");
                    }
                    for manager in
                        meta.get_mut("managedFields").and_then(Value::as_array_mut).into_iter().flatten()
                    {
                        manager["time"].take();
                    }
                }
                let warnings = response.headers.get_all(header::WARNING).iter().cloned().collect::<Vec<_>>();
                responses.push((response.status, warnings, response.body));
            }
            assert_eq!(responses[0], responses[1], "{kind} {metadata}");
        }
    }
}

#[tokio::test]
async fn a_null_patch_changes_nothing() {
    let cluster = Cluster::start().await;
    let created = cluster.post(MAPS, &config_map("a", json!({ "a": "b" }))).await.expect(201);
    for kind in [JSON_PATCH, STRATEGIC] {
        let patched = cluster.patch(&format!("{MAPS}/a"), kind, &Value::Null).await.expect(200);
        assert_eq!(patched, created, "{kind}");
    }
}

#[tokio::test]
async fn the_prefix_of_a_name_and_an_uncounted_generation_belong_to_the_client() {
    let cluster = Cluster::start().await;
    let object = json!({ "metadata": { "name": "a", "generateName": "a-", "generation": 7 } });
    assert_eq!(cluster.post(MAPS, &object).await.expect(201)["metadata"]["generation"], 7);
    cluster.post(LEASES, &object).await.expect(201);
    for (collection, prefix, status) in [
        (MAPS, json!("b-"), 200),
        (MAPS, json!("b c"), 422),
        (MAPS, Value::Null, 200),
        (LEASES, json!("b c"), 200),
        (LEASES, json!("b/c"), 422),
    ] {
        let patch = json!({ "metadata": { "generateName": prefix } });
        let patched = cluster.patch(&format!("{collection}/a"), MERGE, &patch).await;
        assert_eq!(patched.status, status, "{collection} {prefix}: {}", patched.body);
        assert!(status != 200 || patched.body["metadata"]["generateName"] == prefix, "{}", patched.body);
    }
}
