//! Inputs that expand: each is accepted at its limit, and refused beyond it.

use super::*;

const PODS: &str = "/api/v1/namespaces/shop/pods";

fn list(len: usize, item: impl Fn(usize) -> Value) -> Value {
    (0..len).map(item).collect()
}

fn containers(len: usize) -> Value {
    list(len, |index| json!({ "name": format!("k{index}"), "image": "i" }))
}

/// The fields of a spec with one container, which has the list `field`.
fn in_container(field: &str, items: Value) -> Value {
    json!({ "containers": [{ "name": "c", "image": "i", field: items }], "volumes": [{ "name": "v", "emptyDir": {} }] })
}

/// A selector whose term or constraint has `entries` entries in all.
fn selector(entries: usize) -> Value {
    let values = list(entries - 2, |index| json!(format!("v{index}")));
    json!({ "matchExpressions": [{ "key": "app", "operator": "In", "values": values }] })
}

#[tokio::test]
async fn the_lists_of_a_pod_are_accepted_up_to_their_limits() {
    type Fields = fn(usize) -> Value;
    let cases: [(&str, usize, Fields); 15] = [
        ("spec.containers", 250, |len| json!({ "containers": containers(len) })),
        ("spec.initContainers", 250, |len| json!({ "initContainers": containers(len) })),
        (
            "spec.volumes",
            500,
            |len| json!({ "volumes": list(len, |index| json!({ "name": format!("v{index}"), "emptyDir": {} })) }),
        ),
        ("spec.volumes", 250, |len| {
            let sources = list(len, |_| json!({ "configMap": { "name": "big" } }));
            json!({ "volumes": [{ "name": "v", "projected": { "sources": sources } }] })
        }),
        (
            "spec.imagePullSecrets",
            100,
            |len| json!({ "imagePullSecrets": list(len, |index| json!({ "name": format!("s{index}") })) }),
        ),
        (
            "spec.schedulingGates",
            1000,
            |len| json!({ "schedulingGates": list(len, |index| json!({ "name": format!("g{index}") })) }),
        ),
        ("spec.containers[0].env", 5000, |len| {
            in_container("env", list(len, |index| json!({ "name": format!("V{index}") })))
        }),
        ("spec.containers[0].envFrom", 1000, |len| {
            in_container("envFrom", list(len, |_| json!({ "configMapRef": { "name": "big" } })))
        }),
        ("spec.containers[0].volumeMounts", 1000, |len| {
            in_container(
                "volumeMounts",
                list(len, |index| json!({ "name": "v", "mountPath": format!("/m{index}") })),
            )
        }),
        ("spec.affinity", 1000, |len| {
            let terms = json!([{ "topologyKey": "zone", "labelSelector": selector(len) }]);
            json!({ "affinity": { "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": terms } } })
        }),
        ("spec.affinity", 32, |len| {
            let terms =
                list(len, |_| json!({ "topologyKey": "zone", "labelSelector": {}, "namespaceSelector": {} }));
            json!({ "affinity": { "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": terms } } })
        }),
        ("spec.affinity.nodeAffinity", 1000, |len| {
            let required = json!({ "nodeSelectorTerms": [selector(len)] });
            json!({ "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": required } } })
        }),
        ("spec.nodeSelector", 1000, |len| {
            let labels: Value = (0..len).map(|index| (format!("k{index}"), "v")).collect();
            json!({ "nodeSelector": labels })
        }),
        ("spec.topologySpreadConstraints", 32, |len| {
            let constraint = |index: usize| json!({ "maxSkew": 1, "topologyKey": format!("k{index}"), "whenUnsatisfiable": "DoNotSchedule" });
            json!({ "topologySpreadConstraints": list(len, constraint) })
        }),
        ("spec.topologySpreadConstraints", 1000, |len| {
            json!({ "topologySpreadConstraints": [
                { "maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector(len) },
            ] })
        }),
    ];
    let cluster = Cluster::start().await;
    let path = format!("{PODS}?dryRun=All");
    for (field, limit, fields) in cases {
        let with = |len: usize| {
            let mut object = pod("p");
            // The token's volume and mount would count, too.
            object["spec"]["automountServiceAccountToken"] = false.into();
            for (name, value) in fields(len).as_object().expect("fields") {
                object["spec"][name] = value.clone();
            }
            object
        };
        let accepted = cluster.post(&path, &with(limit)).await;
        assert_eq!(accepted.status, 201, "{field}: {}", accepted.message());
        let bytes = accepted.body.to_string().len();
        assert!(bytes < 1 << 20, "{field}: {bytes} bytes would be stored");
        let refused = cluster.post(&path, &with(limit + 1)).await;
        let message = refused.message();
        assert_eq!(refused.status, 422, "{field}: {message}");
        assert!(
            message.contains(&format!("{field}: ")) && message.contains(&format!("at most {limit} ")),
            "{message}"
        );
    }
}

#[tokio::test]
async fn bodies_that_expand_are_refused() {
    let cluster = Cluster::start().await;
    let mut volumes = pod("p");
    volumes["spec"]["volumes"] = list(100_000, |_| json!({}));
    let mut claims = deployment("d", json!(1));
    claims["kind"] = "StatefulSet".into();
    claims["spec"]["volumeClaimTemplates"] = list(101, |_| json!({}));
    // 20,000 maps from 2 kB.
    let aliases =
        format!("a: &a {{k: v}}\nb: &b [{}]\nc: [{}]\n", ["*a"; 200].join(","), ["*b"; 100].join(","));
    let aliased_keys = format!("a: &a {}\nb: [{}]\n", "k".repeat(100_000), ["{*a : 1}"; 100].join(","));
    let sets = "/apis/apps/v1/namespaces/shop/statefulsets";
    for (path, kind, body, status, expected) in [
        (PODS, JSON, volumes.to_string(), 400, "lists take more than 32 MiB once decoded"),
        (sets, JSON, claims.to_string(), 422, "spec.volumeClaimTemplates: Too many: 101"),
        (MAPS, "application/yaml", aliases, 400, "repeats too much of itself"),
        (MAPS, "application/yaml", aliased_keys, 400, "repeats too much of itself"),
    ] {
        let response = cluster.exchange("POST", path, kind, JSON, body.into()).await;
        assert_eq!(response.status, status, "{expected}");
        assert!(response.message().contains(expected), "{}", response.message());
    }
}

/// A length-delimited field of protobuf, with a length of four bytes.
fn protobuf_field(number: u8, content: &[u8]) -> Vec<u8> {
    let septet = |index: usize| (content.len() >> (7 * index)) as u8 & 0x7f;
    let head = [(number << 3) | 2, septet(0) | 0x80, septet(1) | 0x80, septet(2) | 0x80, septet(3)];
    [head.as_slice(), content].concat()
}

fn protobuf_body(api_version: &str, kind: &str, object: &[u8]) -> Vec<u8> {
    let type_meta = [protobuf_field(1, api_version.as_bytes()), protobuf_field(2, kind.as_bytes())].concat();
    [b"k8s\0".to_vec(), protobuf_field(1, &type_meta), protobuf_field(2, object)].concat()
}

#[tokio::test]
async fn tiny_maps_are_refused_before_they_are_parsed() {
    const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
    const JSON_PATCH: &str = "application/json-patch+json";
    const TOO_MANY: &str = "maps and lists take more than 60 MiB once parsed";
    let cluster = Cluster::start().await;
    cluster.post(MAPS, &config_map("m", json!({}))).await.expect(201);
    let one = format!("{MAPS}/m");
    let revisions = "/apis/apps/v1/namespaces/shop/controllerrevisions";
    let maps = format!("[{}0]", r#"{"a":0},"#.repeat(100_000));
    let object = format!(r#"{{"metadata":{{"name":"m"}},"unknown":{maps}}}"#).into_bytes();
    let add = format!(r#"[{{"op":"add","path":"/unknown","value":{maps}}}]"#).into_bytes();
    // `metadata.ownerReferences`, each with a name.
    let owners = protobuf_field(1, &protobuf_field(13, &protobuf_field(3, b"a")).repeat(100_000));
    // `data`, which is JSON inside of protobuf.
    let raw = protobuf_field(2, &protobuf_field(1, maps.as_bytes()));
    // 32,768 maps from 1 kB.
    let mut copies = vec![json!({ "op": "add", "path": "/unknown", "value": { "a": 0 } })];
    copies.extend(
        (0..15).map(|at| json!({ "op": "copy", "from": "/unknown", "path": format!("/unknown/k{at}") })),
    );
    let copies = Value::from(copies).to_string().into_bytes();
    for (method, path, kind, body, status, expected) in [
        ("POST", MAPS, JSON, object.clone(), 400, TOO_MANY),
        ("PUT", one.as_str(), JSON, object.clone(), 400, TOO_MANY),
        ("PATCH", one.as_str(), MERGE, object, 400, TOO_MANY),
        ("PATCH", one.as_str(), JSON_PATCH, add, 400, TOO_MANY),
        ("PATCH", one.as_str(), JSON_PATCH, copies, 422, "copies take more than 8 MiB once parsed"),
        ("POST", MAPS, PROTOBUF, protobuf_body("v1", "ConfigMap", &owners), 400, TOO_MANY),
        ("POST", revisions, PROTOBUF, protobuf_body("apps/v1", "ControllerRevision", &raw), 400, TOO_MANY),
    ] {
        let response = cluster.exchange(method, path, kind, JSON, body.into()).await;
        assert_eq!(response.status, status, "{method} {kind}");
        assert!(response.message().contains(expected), "{method} {kind}: {}", response.message());
    }
}

#[tokio::test]
async fn patches_cannot_grow_an_object_without_limit() {
    let cluster = Cluster::start().await;
    let (all, path) =
        ("/apis/apps/v1/namespaces/shop/deployments", "/apis/apps/v1/namespaces/shop/deployments/d");
    cluster.post(all, &deployment("d", json!(1))).await.expect(201);
    for (field, status) in [("command", 200), ("args", 413)] {
        let pointer = format!("/spec/template/spec/containers/0/{field}");
        let patch = json!([{ "op": "add", "path": pointer, "value": ["x".repeat(1_600_000)] }]);
        let response = cluster.patch(path, "application/json-patch+json", &patch).await;
        assert_eq!(response.status, status, "{field}");
    }
}
