use std::{collections::BTreeMap, sync::Arc};

use futures::future::BoxFuture;
use k8s_openapi::{
    api::core::v1::{ConfigMap, Namespace, NamespaceSpec, Pod},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
    kube_aggregator::pkg::apis::apiregistration::v1::APIService,
};
use naru_model::condition;
use naru_store::Key;
use parking_lot::Mutex;
use serde_json::json;

use super::{AggregatedContents, Namespaces, OtherServers, RemainingContent};
use crate::{
    framework::{Typed, key_of},
    testing::{SimulatedCluster, named, pod},
};

fn controller() -> Typed<Namespaces> {
    Typed(Namespaces { aggregated: None })
}

/// A simulated API server for carts, with the number of requests so far and its response.
#[derive(Default)]
struct Shop {
    received: Mutex<Vec<Vec<String>>>,
    found: Mutex<RemainingContent>,
}

impl OtherServers for Shop {
    fn empty<'a>(&'a self, namespace: &'a str, versions: &'a [String]) -> BoxFuture<'a, RemainingContent> {
        assert_eq!(namespace, "default");
        self.received.lock().push(versions.to_vec());
        Box::pin(async { self.found.lock().clone() })
    }
}

/// The controller, with access to the shop's API server.
fn controller_beside(shop: &Arc<Shop>) -> Typed<Namespaces> {
    let aggregated = AggregatedContents::new(shop.clone(), || SimulatedCluster::default().now);
    Typed(Namespaces { aggregated: Some(aggregated) })
}

/// The shop's APIService, with this status of its condition `Available`.
fn api_service(available: &str) -> APIService {
    let service = json!({
        "metadata": { "name": "v1.shop.example.com" },
        "spec": {
            "group": "shop.example.com", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1,
            "service": { "name": "shop", "namespace": "shop" },
        },
        "status": { "conditions": [{ "type": "Available", "status": available }] },
    });
    serde_json::from_value(service).unwrap()
}

fn key() -> Key {
    key_of::<Namespace>("", "default")
}

/// The namespace `default`, which is being deleted, with a pod and a ConfigMap.
fn cluster() -> SimulatedCluster {
    let mut cluster = SimulatedCluster { pods_terminate_slowly: true, ..SimulatedCluster::default() };
    cluster.add(Namespace {
        metadata: ObjectMeta { name: Some("default".into()), ..Default::default() },
        spec: Some(NamespaceSpec { finalizers: Some(vec!["kubernetes".into()]) }),
        status: Some(Default::default()),
    });
    cluster.add(pod("web", "web"));
    cluster.add(ConfigMap { metadata: named("prices"), ..Default::default() });
    cluster.delete(&key(), &Default::default());
    cluster
}

fn reason(cluster: &SimulatedCluster, kind: &str) -> Option<String> {
    let namespace = cluster.get::<Namespace>("", "default");
    condition::find(namespace.status.as_ref()?.conditions.as_ref(), kind)?.reason.clone()
}

/// The reason and message of a condition, which must be true.
fn complaint(cluster: &SimulatedCluster, kind: &str) -> (String, String) {
    let namespace = cluster.get::<Namespace>("", "default");
    let conditions = namespace.status.as_ref().and_then(|status| status.conditions.as_ref());
    let condition = condition::find(conditions, kind).expect("it is told of");
    assert_eq!(condition.status, "True", "{condition:?}");
    (condition.reason.clone().unwrap(), condition.message.clone().unwrap())
}

#[test]
fn a_terminating_namespace_deletes_its_pods_first() {
    let mut cluster = cluster();
    cluster.settle(&controller(), &key());
    assert!(cluster.get::<Pod>("default", "web").metadata.deletion_timestamp.is_some());
    assert!(cluster.find::<ConfigMap>("default", "prices").is_some());
    assert_eq!(reason(&cluster, "NamespaceContentRemaining").as_deref(), Some("SomeResourcesRemain"));
    cluster.finish_pods();
    cluster.settle(&controller(), &key());
    assert!(cluster.find::<ConfigMap>("default", "prices").is_none());
    assert!(cluster.find::<Namespace>("", "default").is_none());
}

#[test]
fn objects_with_finalizers_are_reported_in_the_namespace_conditions() {
    let mut cluster = cluster();
    cluster.edit::<ConfigMap>("default", "prices", |map| {
        map.metadata.finalizers = Some(vec!["shop.example/audit".into()]);
    });
    cluster.settle(&controller(), &key());
    cluster.finish_pods();
    cluster.settle(&controller(), &key());
    let namespace = cluster.get::<Namespace>("", "default");
    let conditions = namespace.status.as_ref().unwrap().conditions.as_ref();
    let held = condition::find(conditions, "NamespaceFinalizersRemaining").unwrap();
    let message =
        "Some content in the namespace has finalizers remaining: shop.example/audit in 1 resource instances";
    assert_eq!((held.status.as_str(), held.message.as_deref()), ("True", Some(message)));
}

#[test]
fn a_namespace_that_is_not_being_deleted_is_left_alone() {
    let mut cluster = SimulatedCluster::default();
    cluster.add(Namespace {
        metadata: ObjectMeta { name: Some("default".into()), ..Default::default() },
        ..Default::default()
    });
    cluster.add(pod("web", "web"));
    assert!(cluster.plan(&controller(), &key()).is_nothing());
}

#[test]
fn resources_that_remain_are_named_with_their_groups() {
    let mut cluster = cluster();
    cluster.settle(&controller(), &key());
    let expected =
        "Some resources are remaining: configmaps. has 1 resource instances, pods. has 1 resource instances";
    assert_eq!(
        complaint(&cluster, "NamespaceContentRemaining"),
        ("SomeResourcesRemain".into(), expected.into())
    );
}

#[test]
fn objects_of_aggregated_api_servers_keep_a_namespace_terminating() {
    let shop = Arc::new(Shop::default());
    let controller = controller_beside(&shop);
    let mut cluster = cluster();
    cluster.add(api_service("True"));
    *shop.found.lock() = RemainingContent {
        undiscovered: Default::default(),
        failures: vec!["carts are locked".into()],
        remaining: BTreeMap::from([("carts.shop.example.com".into(), 2)]),
        finalizers: BTreeMap::from([("shop.example.com/checkout".into(), 2)]),
    };
    // While there are pods, the other server is not queried.
    cluster.settle(&controller, &key());
    assert!(shop.received.lock().is_empty());
    cluster.finish_pods();
    cluster.settle(&controller, &key());
    assert_eq!(*shop.received.lock(), [["shop.example.com/v1".to_owned()]]);
    let message = |cluster: &SimulatedCluster, kind| complaint(cluster, kind).1;
    assert_eq!(
        complaint(&cluster, "NamespaceDeletionContentFailure"),
        (
            "ContentDeletionFailed".into(),
            "Failed to delete all resource types, 1 remaining: carts are locked".into()
        )
    );
    assert_eq!(
        message(&cluster, "NamespaceContentRemaining"),
        "Some resources are remaining: carts.shop.example.com has 2 resource instances"
    );
    assert_eq!(
        message(&cluster, "NamespaceFinalizersRemaining"),
        "Some content in the namespace has finalizers remaining: shop.example.com/checkout in 2 resource instances"
    );
    // It is queried again when the result is old, not earlier.
    assert!(cluster.plan(&controller, &key()).again.is_some_and(|again| !again.is_zero()));
    *shop.found.lock() = RemainingContent::default();
    cluster.settle(&controller, &key());
    assert!(cluster.find::<Namespace>("", "default").is_some());
    cluster.advance(6);
    let again = cluster.reconcile(&controller, &key()).again;
    assert_eq!((again, shop.received.lock().len()), (Some(std::time::Duration::ZERO), 2));
    cluster.now = SimulatedCluster::default().now;
    cluster.settle(&controller, &key());
    assert!(cluster.find::<Namespace>("", "default").is_none());
}

#[test]
fn failed_discovery_of_an_aggregated_api_server_keeps_namespaces_terminating() {
    let shop = Arc::new(Shop::default());
    let controller = controller_beside(&shop);
    let mut cluster = cluster();
    cluster.finish_pods();
    cluster.add(api_service("False"));
    cluster.settle(&controller, &key());
    cluster.finish_pods();
    cluster.settle(&controller, &key());
    let version = "shop.example.com/v1";
    assert_eq!(
        complaint(&cluster, "NamespaceDeletionDiscoveryFailure"),
        (
            "DiscoveryFailed".into(),
            format!(
                "Discovery failed for some groups, 1 failing: unable to retrieve the complete list of server APIs: \
                 {version}: stale GroupVersion discovery: {version}"
            )
        )
    );
    assert!(cluster.find::<ConfigMap>("default", "prices").is_none());
    assert_eq!(*shop.received.lock(), [Vec::<String>::new()]);
    // When the server is available again, it is queried at once.
    cluster.report::<APIService>("", "v1.shop.example.com", |service| {
        service.status = api_service("True").status;
    });
    cluster.settle(&controller, &key());
    assert!(cluster.find::<Namespace>("", "default").is_none());
}
