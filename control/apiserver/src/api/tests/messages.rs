//! Messages that are sent to subresources and not stored: bindings, evictions and token requests.

use super::*;

const PODS: &str = "/api/v1/namespaces/shop/pods";

/// Creates a policy that refuses every create at `resource`.
async fn refuse(cluster: &Cluster, resource: &str) {
    let group = "/apis/admissionregistration.k8s.io/v1";
    let rule = json!({ "operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": [resource] });
    let policy = json!({
        "metadata": { "name": "stop" },
        "spec": {
            "matchConstraints": { "resourceRules": [rule] },
            "validations": [{ "expression": "false", "message": "the policy says no" }],
        },
    });
    cluster.post(&format!("{group}/validatingadmissionpolicies"), &policy).await.expect(201);
    let binding = json!({
        "metadata": { "name": "stop" }, "spec": { "policyName": "stop", "validationActions": ["Deny"] },
    });
    cluster.post(&format!("{group}/validatingadmissionpolicybindings"), &binding).await.expect(201);
}

fn binding(name: &str, node: &str) -> Value {
    json!({ "metadata": { "name": name }, "target": { "kind": "Node", "name": node } })
}

#[tokio::test]
async fn bindings_and_evictions_are_validated_before_policies_run() {
    let cluster = Cluster::start().await;
    cluster.post(PODS, &pod("web")).await.expect(201);
    for (subresource, wrong, right) in [
        ("pods/binding", binding("web", ""), binding("web", "amber")),
        ("pods/binding", binding("other", "amber"), binding("web", "amber")),
        (
            "pods/eviction",
            json!({ "metadata": { "name": "other" } }),
            json!({ "metadata": { "name": "web" } }),
        ),
    ] {
        refuse(&cluster, subresource).await;
        let path = format!("{PODS}/web/{}", subresource.trim_start_matches("pods/"));
        let response = cluster.post(&path, &wrong).await;
        assert!(!response.message().contains("the policy says no"), "{wrong}: {}", response.body);
        assert!(matches!(response.status, 400 | 500), "{wrong}: {}", response.body);
        let response = cluster.post(&path, &right).await;
        assert!(response.message().contains("the policy says no"), "{right}: {}", response.body);
        for what in ["policies", "policybindings"] {
            let path = format!("/apis/admissionregistration.k8s.io/v1/validatingadmission{what}/stop");
            cluster.delete(&path, &json!({})).await.expect(200);
        }
    }
    // The policy is not evaluated for token requests that are invalid anyway.
    refuse(&cluster, "serviceaccounts/token").await;
    let path = "/api/v1/namespaces/shop/serviceaccounts/default/token";
    let response = cluster.post(path, &json!({ "spec": { "expirationSeconds": 1 } })).await;
    assert_eq!(
        response.message(),
        "TokenRequest.authentication.k8s.io \"\" is invalid: spec.expirationSeconds: Invalid value: 1: may not specify a \
         duration less than 10 minutes"
    );
    let response = cluster.post(path, &json!({ "spec": { "expirationSeconds": 600 } })).await;
    assert!(response.message().contains("the policy says no"), "{}", response.body);
}

#[tokio::test]
async fn a_binding_must_match_name_namespace_and_version_of_the_pod() {
    let cluster = Cluster::start().await;
    cluster.post(PODS, &pod("web")).await.expect(201);
    let nominated = json!({ "status": { "nominatedNodeName": "birch" } });
    let seen = cluster.patch(&format!("{PODS}/web/status"), MERGE, &nominated).await.expect(200);
    let path = format!("{PODS}/web/binding");

    let response = cluster.post(&path, &binding("other", "amber")).await;
    assert_eq!(
        (response.status, response.message()),
        (400, "name in URL does not match name in Binding object")
    );
    let mut elsewhere = binding("web", "amber");
    elsewhere["metadata"]["namespace"] = "lab".into();
    let response = cluster.post(&path, &elsewhere).await;
    assert_eq!(response.status, 400, "{}", response.body);
    let mut outdated = binding("web", "amber");
    outdated["metadata"]["resourceVersion"] = "1".into();
    let response = cluster.post(&path, &outdated).await;
    assert_eq!((response.status, &response.body["reason"]), (409, &json!("Conflict")));

    let mut elsewhere = binding("web", "");
    elsewhere["target"]["kind"] = "Pod".into();
    let response = cluster.post(&path, &elsewhere).await;
    assert_eq!(
        (response.status, response.message()),
        (
            500,
            "[target.kind: Unsupported value: \"Pod\": supported values: \"Node\", \"<empty>\", target.name: Required value]"
        )
    );
    assert_eq!(response.body.get("reason"), None);

    let mut latest = binding("web", "amber");
    latest["metadata"]["resourceVersion"] = seen["metadata"]["resourceVersion"].clone();
    cluster.post(&path, &latest).await.expect(201);
    let bound = cluster.get(&format!("{PODS}/web")).await.expect(200);
    assert_eq!(bound["spec"]["nodeName"], "amber");
    // A bound pod no longer needs a nominated node.
    assert_eq!(bound["status"].get("nominatedNodeName"), None);
}

#[tokio::test]
async fn binding_a_pod_copies_region_and_zone_labels_of_the_node() {
    let cluster = Cluster::start().await;
    let (region, zone) = ("topology.kubernetes.io/region", "topology.kubernetes.io/zone");
    let labels = json!({ region: "north", zone: "north-1", "disk": "fast" });
    let node = json!({ "metadata": { "name": "amber", "labels": labels } });
    cluster.post("/api/v1/nodes", &node).await.expect(201);
    let mut own = pod("own");
    own["metadata"]["labels"] = json!({ zone: "mine" });
    let mut placed = pod("placed");
    placed["spec"]["nodeName"] = "amber".into();
    for object in [&pod("web"), &own] {
        cluster.post(PODS, object).await.expect(201);
        let name = object["metadata"]["name"].as_str().expect("a name");
        cluster.post(&format!("{PODS}/{name}/binding"), &binding(name, "amber")).await.expect(201);
    }
    cluster.post(PODS, &placed).await.expect(201);
    let labels = async |name: &str| {
        cluster.get(&format!("{PODS}/{name}")).await.expect(200)["metadata"]["labels"].clone()
    };
    assert_eq!(labels("web").await, json!({ region: "north", zone: "north-1" }));
    assert_eq!(labels("placed").await, json!({ region: "north", zone: "north-1" }));
    assert_eq!(labels("own").await, json!({ region: "north", zone: "mine" }));
}

#[tokio::test]
async fn a_body_with_100_000_unknown_fields_is_handled_quickly() {
    let cluster = Cluster::start().await;
    let mut map = config_map("odd", json!({}));
    for index in 0..100_000 {
        map[format!("f{index}")] = json!(1);
    }
    let response = cluster.post(MAPS, &map).await;
    let warnings: Vec<_> = response.headers.get_all(header::WARNING).into_iter().collect();
    assert_eq!((response.status, warnings.len()), (201, 64));
}

#[tokio::test]
async fn an_update_repeats_warnings_only_if_the_spec_changed() {
    let cluster = Cluster::start().await;
    let path = "/apis/apps/v1/namespaces/shop/deployments";
    let mut web = deployment("web", json!(1));
    web["spec"]["template"]["spec"]["nodeSelector"] = json!({ "beta.kubernetes.io/os": "linux" });
    let created = cluster.post(path, &web).await;
    let warnings = |response: &TestResponse| response.headers.get_all(header::WARNING).iter().count();
    assert_eq!((created.status, warnings(&created)), (201, 1));
    let patch = async |patch: Value| cluster.patch(&format!("{path}/web"), MERGE, &patch).await;
    let labelled = patch(json!({ "metadata": { "labels": { "tier": "front" } } })).await;
    assert_eq!((labelled.status, warnings(&labelled)), (200, 0));
    let scaled = patch(json!({ "spec": { "replicas": 2 } })).await;
    assert_eq!((scaled.status, warnings(&scaled)), (200, 1));
}

#[tokio::test]
async fn deprecated_fields_are_warned_of() {
    let cluster = Cluster::start().await;
    let shop = "/api/v1/namespaces/shop";
    let storage =
        json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1500m" } } });
    let fraction = "fractional byte value \"1500m\" is invalid, must be an integer";
    let os = "deprecated since v1.14; use \"kubernetes.io/os\" instead";
    let template = deployment("db", json!(1))["spec"]["template"].take();
    for (path, mut body, expected) in [
        (
            format!("{shop}/persistentvolumeclaims"),
            json!({ "spec": storage }),
            format!("spec.resources.requests[storage]: {fraction}"),
        ),
        (
            "/apis/apps/v1/namespaces/shop/statefulsets".into(),
            json!({ "spec": {
                "selector": { "matchLabels": { "app": "db" } },
                "template": template,
                "volumeClaimTemplates": [{ "metadata": { "name": "data" }, "spec": storage }],
            } }),
            format!("spec.volumeClaimTemplates[0].resources.requests[storage]: {fraction}"),
        ),
        (
            format!("{shop}/secrets"),
            json!({ "type": "kubernetes.io/tls", "stringData": { "tls.crt": "", "tls.key": "" } }),
            "tls: failed to find any PEM data in certificate input".into(),
        ),
        (
            "/api/v1/nodes".into(),
            json!({ "spec": { "externalID": "i-1" } }),
            "spec.externalID: this field is deprecated, and is unused by Kubernetes".into(),
        ),
        (
            "/apis/node.k8s.io/v1/runtimeclasses".into(),
            json!({ "handler": "wasm", "scheduling": { "nodeSelector": { "beta.kubernetes.io/os": "linux" } } }),
            format!("scheduling.nodeSelector: {os}"),
        ),
        (
            "/apis/storage.k8s.io/v1/namespaces/shop/csistoragecapacities".into(),
            json!({
                "storageClassName": "fast",
                "nodeTopology": { "matchLabels": { "beta.kubernetes.io/os": "linux" } },
            }),
            format!("nodeTopology.matchLabels.beta.kubernetes.io/os: {os}"),
        ),
        (
            "/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices".into(),
            json!({ "addressType": "FQDN", "endpoints": [] }),
            "spec.addressType: FQDN endpoints are deprecated".into(),
        ),
    ] {
        body["metadata"] = json!({ "name": "old" });
        let response = cluster.post(&path, &body).await;
        let text = format!("299 - \"{}\"", expected.replace('"', "\\\""));
        let warnings = response.headers.get_all(header::WARNING).iter();
        let warnings: Vec<_> = warnings.map(|value| value.to_str().expect("text").to_owned()).collect();
        assert_eq!((response.status, warnings), (201, vec![text]), "{}", response.body);
    }
}
