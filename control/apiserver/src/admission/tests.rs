//! Admission in the path that every write takes.

mod applications;
mod domains;
mod object_bytes;
mod tenants;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    ConfigMap, LimitRange, Namespace, Node, PersistentVolumeClaim, Pod, ResourceQuota, ServiceAccount,
};
use k8s_openapi::api::{apps::v1::Deployment, scheduling::v1::PriorityClass, storage::v1::StorageClass};
use naru_access::{auth::User, notes::Notes};
use naru_apimachinery::Subresource;
use naru_model::{ApiError, Delete, Object, Patch};
use naru_store::{Change, Draft, Key, Op, Precondition, Scope, Store};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::registry::ApiCall;
use crate::testing::TestClient;

fn object<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("a valid object")
}

/// A cluster with the namespace `shop`.
async fn cluster(labels: Value) -> TestClient {
    let client = crate::testing::client();
    let namespace: Namespace = object(json!({ "metadata": { "name": "shop", "labels": labels } }));
    client.create(&namespace).await.expect("a namespace");
    let account: ServiceAccount = object(json!({ "metadata": { "name": "default", "namespace": "shop" } }));
    client.create(&account).await.expect("an account");
    client
}

/// Writes an object directly to the store.
async fn put<T: Object>(client: &TestClient, resource: &str, object: &T) {
    let key = Key::new(resource, object.namespace(), object.name());
    let change = Change::Put(Draft::new(object).expect("objects serialize"));
    client.store().transact(vec![Op { key, precondition: Precondition::Any, change }]).await.expect("stored");
}

fn pod(name: &str, resources: &Value) -> Pod {
    let containers = json!([{ "name": "web", "image": "hello.wasm", "resources": resources }]);
    object(json!({ "metadata": { "name": name, "namespace": "shop" }, "spec": { "containers": containers } }))
}

fn quota(hard: Value) -> ResourceQuota {
    object(json!({ "metadata": { "name": "all", "namespace": "shop" }, "spec": { "hard": hard } }))
}

fn used(client: &TestClient) -> Value {
    let entry = client.store().snapshot().get(&Key::new("resourcequotas", "shop", "all")).expect("a quota");
    let value: Value = serde_json::from_slice(&entry.json).expect("json");
    value["status"]["used"].clone()
}

fn text<T>(outcome: Result<T, ApiError>) -> String {
    outcome.err().map(|error| error.to_string()).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_creates_never_exceed_a_quota_and_deletes_free_it() {
    let client = cluster(json!({})).await;
    put(&client, "resourcequotas", &quota(json!({ "pods": "20", "requests.cpu": "1" }))).await;
    let creates = (0..64).map(|index| {
        let client = client.clone();
        // Three creations each compete for one name.
        let name = format!("web-{}", if index % 3 == 0 { index } else { index - index % 3 });
        let pod = pod(&name, &json!({ "requests": { "cpu": "50m" } }));
        tokio::spawn(async move { client.create(&pod).await })
    });
    let mut created = 0;
    for create in creates.collect::<Vec<_>>() {
        match create.await.expect("no panic") {
            Ok(_) => created += 1,
            Err(ApiError::AlreadyExists { .. }) => (),
            Err(error) => assert!(error.to_string().contains("exceeded quota: all"), "{error}"),
        }
    }
    assert_eq!(created, 20);
    assert_eq!(used(&client), json!({ "pods": "20", "requests.cpu": "1" }));
    let refused = text(client.create(&pod("more", &json!({ "requests": { "cpu": "50m" } }))).await);
    assert_eq!(
        refused,
        "pods \"more\" is forbidden: exceeded quota: all, requested: pods=1,requests.cpu=50m, used: \
         pods=20,requests.cpu=1, limited: pods=20,requests.cpu=1"
    );
}

#[tokio::test]
async fn a_memory_limit_quota_requires_pods_to_set_memory_limits() {
    let client = cluster(json!({})).await;
    put(&client, "resourcequotas", &quota(json!({ "limits.memory": "1Gi", "count/configmaps": "1" }))).await;
    assert_eq!(
        text(client.create(&pod("web", &json!({}))).await),
        "pods \"web\" is forbidden: failed quota: all: must specify limits.memory for: web"
    );
    let map =
        |name: &str| -> ConfigMap { object(json!({ "metadata": { "name": name, "namespace": "shop" } })) };
    client.create(&map("first")).await.expect("there is capacity");
    assert_eq!(
        text(client.create(&map("second")).await),
        "configmaps \"second\" is forbidden: exceeded quota: all, requested: count/configmaps=1, used: \
         count/configmaps=1, limited: count/configmaps=1"
    );
    client.delete::<ConfigMap>("shop", "first", Delete::default()).await.expect("deleted");
    assert_eq!(
        used(&client),
        json!({ "count/configmaps": "1", "limits.memory": "0" }),
        "until it is recounted"
    );
}

#[tokio::test]
async fn limit_ranges_set_defaults_and_refuse_excess() {
    let client = cluster(json!({})).await;
    let limits = json!([{ "type": "Container", "default": { "cpu": "1" }, "max": { "cpu": "2" } }]);
    let range: LimitRange = object(
        json!({ "metadata": { "name": "bounds", "namespace": "shop" }, "spec": { "limits": limits } }),
    );
    put(&client, "limitranges", &range).await;
    let entry = client.create(&pod("web", &json!({}))).await.expect("created");
    let stored: Value = serde_json::from_slice(&entry.json).expect("json");
    assert_eq!(stored["spec"]["containers"][0]["resources"]["limits"], json!({ "cpu": "1" }));
    assert_eq!(
        text(client.create(&pod("big", &json!({ "limits": { "cpu": "3" } }))).await),
        "pods \"big\" is forbidden: maximum cpu usage per Container is 2, but limit is 3"
    );
}

#[tokio::test]
async fn an_update_without_the_admitted_priority_keeps_it() {
    let client = cluster(json!({})).await;
    let mut web = pod("web", &json!({}));
    let spec = web.spec.get_or_insert_default();
    spec.service_account_name = Some("default".into());
    spec.automount_service_account_token = Some(false);
    client.create(&web).await.expect("created");
    web.metadata.labels = Some([("tier".into(), "front".into())].into());
    let entry = client.update(&web).await.expect("only the label is new");
    let stored: Value = serde_json::from_slice(&entry.json).expect("json");
    assert_eq!(stored["metadata"]["labels"]["tier"], "front");
    assert_eq!(
        (&stored["spec"]["priority"], &stored["spec"]["preemptionPolicy"]),
        (&json!(0), &json!("PreemptLowerPriority"))
    );
}

#[tokio::test]
async fn new_pods_get_the_current_default_priority() {
    let client = cluster(json!({})).await;
    let mut priorities = Vec::new();
    for value in [None, Some(7), Some(8)] {
        if let Some(value) = value {
            let class: PriorityClass =
                object(json!({ "metadata": { "name": "usual" }, "value": value, "globalDefault": true }));
            put(&client, "priorityclasses.scheduling.k8s.io", &class).await;
        }
        let name = format!("web-{}", priorities.len());
        let entry = client.create(&pod(&name, &json!({}))).await.expect("created");
        let stored: Value = serde_json::from_slice(&entry.json).expect("json");
        priorities.push(stored["spec"]["priority"].clone());
    }
    assert_eq!(priorities, [0, 7, 8]);
}

const RESTRICTED: &str = "violates PodSecurity \"restricted:latest\": allowPrivilegeEscalation != false (container \
                          \"web\" must set securityContext.allowPrivilegeEscalation=false), unrestricted capabilities \
                          (container \"web\" must set securityContext.capabilities.drop=[\"ALL\"]), runAsNonRoot != \
                          true (pod or container \"web\" must set securityContext.runAsNonRoot=true), seccompProfile \
                          (pod or container \"web\" must set securityContext.seccompProfile.type to \
                          \"RuntimeDefault\" or \"Localhost\")";

#[tokio::test]
async fn a_restricted_namespace_admits_only_pods_with_a_restricted_security_context() {
    let client = cluster(json!({ "pod-security.kubernetes.io/enforce": "restricted" })).await;
    let mut web = pod("web", &json!({}));
    assert_eq!(text(client.create(&web).await), format!("pods \"web\" is forbidden: {RESTRICTED}"));
    let user = User::internal("system:apiserver");
    let served = Arc::clone(client.registry().kinds().of::<Deployment>().expect("served"));
    let template = json!({ "metadata": { "labels": { "app": "web" } }, "spec": web.spec });
    let spec = json!({ "selector": { "matchLabels": { "app": "web" } }, "template": template });
    let deployment: Deployment =
        object(json!({ "metadata": { "name": "web", "namespace": "shop" }, "spec": spec }));
    let notes = Notes::new(true);
    let call = ApiCall { notes: Some(&notes), ..ApiCall::of(&user, &served, "shop", "") };
    client.registry().create(&call, Box::new(deployment)).await.expect("workloads are let in");
    assert_eq!(notes.take_warnings(), [format!("would {}", RESTRICTED.replacen("violates", "violate", 1))]);
    let spec = web.spec.get_or_insert_default();
    spec.security_context =
        Some(object(json!({ "runAsNonRoot": true, "seccompProfile": { "type": "RuntimeDefault" } })));
    spec.containers[0].security_context =
        Some(object(json!({ "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } })));
    client.create(&web).await.expect("nothing is wrong with it");

    let link_local = || {
        let entry = client.store().snapshot().get(&Key::new("pods", "shop", "web")).expect("a pod");
        let stored: Value = serde_json::from_slice(&entry.json).expect("json");
        stored["metadata"]["annotations"]["naru.dev/link-local"].clone()
    };
    assert_eq!(link_local(), "deny");
    let patch = json!({ "metadata": { "annotations": { "naru.dev/link-local": "allow" } } });
    client.patch::<Pod>("shop", "web", "", Patch::Merge(patch)).await.expect("patched");
    assert_eq!(link_local(), "deny");
}

#[tokio::test]
async fn a_namespace_with_unreadable_labels_is_refused() {
    let client = cluster(json!({})).await;
    let patch = json!({ "metadata": { "labels": { "pod-security.kubernetes.io/warn": "strict" } } });
    assert_eq!(
        text(client.patch::<Namespace>("", "shop", "", Patch::Merge(patch)).await),
        "Namespace \"shop\" is invalid: metadata.labels[pod-security.kubernetes.io/warn]: Invalid value: \"strict\": \
         must be one of privileged, baseline, restricted"
    );
}

#[tokio::test]
async fn claims_get_the_newest_default_class_and_a_protection_finalizer() {
    let client = cluster(json!({})).await;
    for (name, created) in [("old", "2026-01-01T00:00:00Z"), ("new", "2026-01-02T00:00:00Z")] {
        let annotations = json!({ "storageclass.kubernetes.io/is-default-class": "true" });
        let metadata = json!({ "name": name, "creationTimestamp": created, "annotations": annotations });
        let class: StorageClass = object(json!({ "metadata": metadata, "provisioner": "example.com/disk" }));
        put(&client, "storageclasses.storage.k8s.io", &class).await;
    }
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } });
    let claim: PersistentVolumeClaim =
        object(json!({ "metadata": { "name": "data", "namespace": "shop" }, "spec": spec }));
    let entry = client.create(&claim).await.expect("created");
    let stored: Value = serde_json::from_slice(&entry.json).expect("json");
    assert_eq!(stored["spec"]["storageClassName"], "new");
    assert_eq!(stored["metadata"]["finalizers"], json!(["kubernetes.io/pvc-protection"]));
    let bound = Patch::Merge(json!({ "status": { "phase": "Bound" } }));
    client.patch::<PersistentVolumeClaim>("shop", "data", "status", bound).await.expect("it is bound");
    let grow = json!({ "spec": { "resources": { "requests": { "storage": "2Gi" } } } });
    assert_eq!(
        text(client.patch::<PersistentVolumeClaim>("shop", "data", "", Patch::Merge(grow)).await),
        "persistentvolumeclaims \"data\" is forbidden: only dynamically provisioned pvc can be resized and the \
         storageclass that provisions the pvc must support resize"
    );
}

/// The cluster with a store on disk, where writes take time.
async fn durable_cluster(dir: &std::path::Path) -> TestClient {
    let client = TestClient::over(Store::open(dir).await.expect("a store"));
    let namespace: Namespace = object(json!({ "metadata": { "name": "shop" } }));
    client.create(&namespace).await.expect("a namespace");
    client
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_creates_share_log_entries_and_never_exceed_a_quota() {
    const CREATORS: usize = 64;
    let dir = tempfile::tempdir().expect("a directory");
    let client = durable_cluster(dir.path()).await;
    put(&client, "resourcequotas", &quota(json!({ "count/configmaps": "40", "pods": "1" }))).await;
    // Each name is created twice, so that some of the transactions that others build on fail.
    let creators: Vec<_> = (0..CREATORS * 2)
        .map(|index| {
            let name = format!("map-{}", index / 2);
            let map: ConfigMap = object(json!({ "metadata": { "name": name, "namespace": "shop" } }));
            let client = client.clone();
            tokio::spawn(
                async move { client.create(&map).await.map(drop).map_err(|error| error.to_string()) },
            )
        })
        .collect();
    let mut created = 0;
    for creator in creators {
        match creator.await.expect("no panic") {
            Ok(()) => created += 1,
            Err(rejection) => assert!(
                rejection.contains(
                    "exceeded quota: all, requested: count/configmaps=1, used: count/configmaps=40"
                ) || rejection.ends_with("already exists"),
                "{rejection}"
            ),
        }
    }
    let stored = client.store().snapshot().count(&Scope::namespace("configmaps", "shop"));
    assert_eq!((created, stored), (40, 40));
    assert_eq!(used(&client)["count/configmaps"], "40");
    client.store().close().await;
    drop(client);
    // The state is the same after a restart, as nothing was only in memory.
    let store = Store::open(dir.path()).await.expect("the same store");
    let entry = store.snapshot().get(&Key::new("resourcequotas", "shop", "all")).expect("the quota");
    assert!(String::from_utf8_lossy(&entry.json).contains(r#""count/configmaps":"40""#));
    assert_eq!(store.snapshot().count(&Scope::namespace("configmaps", "shop")), 40);
}

#[tokio::test]
async fn a_pod_update_that_needs_a_feature_its_node_lacks_is_refused() {
    let client = cluster(json!({})).await;
    let declares = async |features: Value| {
        let status = json!({ "declaredFeatures": features });
        let node: Node = object(json!({ "metadata": { "name": "amber" }, "status": status }));
        put(&client, "nodes", &node).await;
    };
    declares(json!([])).await;
    let mut web = pod("web", &json!({}));
    let spec = web.spec.get_or_insert_default();
    spec.node_name = Some("amber".into());
    spec.resources = Some(object(json!({ "requests": { "cpu": "1" } })));
    client.create(&web).await.expect("created");

    let user = User::internal("system:apiserver");
    let served = Arc::clone(client.registry().kinds().of::<Pod>().expect("served"));
    let call = ApiCall::of(&user, &served, "shop", "web");
    let patch = Patch::Merge(json!({ "spec": { "resources": { "requests": { "cpu": "2" } } } }));
    let resize = || client.registry().patch(&call, Subresource::Spec("resize"), &patch, &[]);
    assert_eq!(
        text(resize().await),
        "pods \"web\" is forbidden: pod update requires features InPlacePodLevelResourcesVerticalScaling which are \
         not available on node \"amber\""
    );
    declares(json!(["InPlacePodLevelResourcesVerticalScaling"])).await;
    resize().await.expect("its node can do it");
}

#[tokio::test]
async fn derived_fields_of_a_pod_are_set_at_creation_and_kept_by_updates() {
    let client = cluster(json!({})).await;
    let quota = quota(json!({ "requests.cpu": "2", "limits.memory": "1Gi" }));
    put(&client, "resourcequotas", &quota).await;
    let spread = json!({
        "maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": { "matchLabels": { "app": "web" } }, "matchLabelKeys": ["pod-template-hash"],
    });
    let pod: Pod = object(json!({
        "metadata": {
            "name": "web", "namespace": "shop", "labels": { "app": "web", "pod-template-hash": "7d" },
            "annotations": { "container.apparmor.security.beta.kubernetes.io/web": "localhost/tight" },
        },
        "spec": {
            "containers": [{
                "name": "web", "image": "hello.wasm",
                "resources": { "limits": { "cpu": "100m", "memory": "64Mi" } },
            }],
            "topologySpreadConstraints": [spread],
            "resources": { "limits": { "cpu": "1" } },
        },
    }));
    let made = client.create(&pod).await.expect("created").typed::<Pod>().expect("a pod");
    let at = |pod: &Pod, path: &str| serde_json::to_value(pod).expect("JSON").pointer(path).cloned();
    assert_eq!(
        at(&made, "/spec/topologySpreadConstraints/0/labelSelector/matchExpressions"),
        Some(json!([{ "key": "pod-template-hash", "operator": "In", "values": ["7d"] }]))
    );
    assert_eq!(
        at(&made, "/spec/containers/0/securityContext/appArmorProfile"),
        Some(json!({ "type": "Localhost", "localhostProfile": "tight" }))
    );
    let resources = json!({
        "limits": { "cpu": "1", "memory": "64Mi" }, "requests": { "cpu": "100m", "memory": "64Mi" },
    });
    assert_eq!(at(&made, "/spec/resources"), Some(resources.clone()));

    // A later update adds nothing, and an update without the field does not remove it.
    let label = Patch::Merge(json!({ "metadata": { "labels": { "a": "b" } } }));
    client.patch::<Pod>("shop", "web", "", label).await.expect("labelled");
    let mut old = (*made).clone();
    old.spec.as_mut().expect("a spec").resources = None;
    old.metadata.resource_version = None;
    let updated = client.update(&old).await.expect("updated").typed::<Pod>().expect("a pod");
    assert_eq!(at(&updated, "/spec/resources"), Some(resources));
}
