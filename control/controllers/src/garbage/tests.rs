use k8s_openapi::{
    api::{
        apps::v1::{Deployment, ReplicaSet},
        core::v1::{ConfigMap, Namespace, Node, Pod},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_model::{
    Delete,
    owner::{controller_reference, reference},
};
use naru_store::Key;

use super::GarbageCollector;
use crate::{
    framework::{Controller, key_of},
    testing::{SimulatedCluster, named, pod},
};

/// Runs the garbage collector for all objects until nothing changes.
fn collect(cluster: &mut SimulatedCluster) {
    let collector = GarbageCollector;
    for _ in 0..20 {
        let keys = cluster.cache.keys().cloned().collect::<Vec<_>>();
        let writes =
            keys.iter().map(|key| cluster.reconcile(&collector, key).writes().count()).sum::<usize>();
        if writes == 0 {
            return;
        }
    }
    panic!("the collector does not come to rest");
}

/// A Deployment that owns a ReplicaSet that owns a pod.
fn family() -> SimulatedCluster {
    let mut cluster = SimulatedCluster::default();
    let deployment = cluster.add(Deployment { metadata: named("web"), ..Default::default() });
    let mut set = ReplicaSet { metadata: named("web-1"), ..Default::default() };
    set.metadata.owner_references = Some(vec![controller_reference(&*deployment)]);
    let set = cluster.add(set);
    let mut child = pod("web-1-a", "web");
    child.metadata.owner_references = Some(vec![controller_reference(&*set)]);
    cluster.add(child);
    cluster
}

fn delete(cluster: &mut SimulatedCluster, key: &Key, policy: &str) {
    let options = Delete { propagation_policy: Some(policy.into()), ..Delete::default() };
    cluster.delete(key, &options);
}

fn names(cluster: &SimulatedCluster) -> Vec<String> {
    cluster.cache.keys().map(|key| key.name().to_owned()).collect()
}

#[test]
fn objects_with_existing_owners_are_kept() {
    let mut cluster = family();
    collect(&mut cluster);
    assert_eq!(names(&cluster), ["web", "web-1-a", "web-1"]);
}

#[test]
fn background_deletion_deletes_the_owner_first() {
    let mut cluster = family();
    delete(&mut cluster, &key_of::<Deployment>("default", "web"), "Background");
    assert_eq!(names(&cluster).len(), 2);
    collect(&mut cluster);
    assert_eq!(names(&cluster), Vec::<String>::new());
}

#[test]
fn foreground_deletion_deletes_the_owner_last() {
    let mut cluster = family();
    cluster.pods_terminate_slowly = true;
    delete(&mut cluster, &key_of::<Deployment>("default", "web"), "Foreground");
    collect(&mut cluster);
    assert_eq!(names(&cluster).len(), 3, "all wait for the pod");
    assert!(cluster.get::<Pod>("default", "web-1-a").metadata.deletion_timestamp.is_some());
    cluster.finish_pods();
    collect(&mut cluster);
    assert_eq!(names(&cluster), Vec::<String>::new());
}

#[test]
fn foreground_deletion_only_waits_for_blocking_dependents() {
    let mut cluster = family();
    cluster.pods_terminate_slowly = true;
    cluster.edit::<Pod>("default", "web-1-a", |pod| {
        pod.metadata.owner_references.as_mut().unwrap()[0].block_owner_deletion = None;
    });
    delete(&mut cluster, &key_of::<ReplicaSet>("default", "web-1"), "Foreground");
    collect(&mut cluster);
    assert!(cluster.find::<ReplicaSet>("default", "web-1").is_none());
}

#[test]
fn orphan_deletion_keeps_dependents_and_removes_their_owner_references() {
    let mut cluster = family();
    delete(&mut cluster, &key_of::<Deployment>("default", "web"), "Orphan");
    collect(&mut cluster);
    assert_eq!(names(&cluster), ["web-1-a", "web-1"]);
    assert_eq!(cluster.get::<ReplicaSet>("default", "web-1").metadata.owner_references, None);
}

#[test]
fn an_owner_with_another_uid_does_not_count() {
    let mut cluster = family();
    delete(&mut cluster, &key_of::<ReplicaSet>("default", "web-1"), "Orphan");
    cluster.cache.remove(&key_of::<ReplicaSet>("default", "web-1"), cluster.now);
    cluster.add(ReplicaSet { metadata: named("web-1"), ..Default::default() });
    collect(&mut cluster);
    assert!(cluster.find::<Pod>("default", "web-1-a").is_none());
}

#[test]
fn an_object_is_kept_while_one_of_its_owners_exists() {
    let mut cluster = SimulatedCluster::default();
    let [first, second] = ["first", "second"]
        .map(|name| cluster.add(ConfigMap { metadata: named(name), ..Default::default() }));
    let mut child = ConfigMap { metadata: named("child"), ..Default::default() };
    child.metadata.owner_references = Some(vec![reference(&*first), reference(&*second)]);
    cluster.add(child);
    delete(&mut cluster, &key_of::<ConfigMap>("default", "first"), "Background");
    collect(&mut cluster);
    let owners = cluster.get::<ConfigMap>("default", "child").metadata.owner_references.clone().unwrap();
    assert_eq!(owners, [reference(&*second)]);
    delete(&mut cluster, &key_of::<ConfigMap>("default", "second"), "Background");
    collect(&mut cluster);
    assert_eq!(names(&cluster), Vec::<String>::new());
}

#[test]
fn namespaced_objects_may_belong_to_cluster_scoped_ones_but_not_across_namespaces() {
    let mut cluster = SimulatedCluster::default();
    let node = cluster.add(Node {
        metadata: ObjectMeta { name: Some("amber".into()), ..Default::default() },
        ..Default::default()
    });
    let elsewhere = ObjectMeta { namespace: Some("elsewhere".into()), ..named("owner") };
    let owner = cluster.add(ConfigMap { metadata: elsewhere, ..Default::default() });
    for (name, owner) in [("of-node", reference(&*node)), ("of-elsewhere", reference(&*owner))] {
        let mut child = ConfigMap { metadata: named(name), ..Default::default() };
        child.metadata.owner_references = Some(vec![owner]);
        cluster.add(child);
    }
    collect(&mut cluster);
    assert!(cluster.find::<ConfigMap>("default", "of-node").is_some());
    assert!(cluster.find::<ConfigMap>("default", "of-elsewhere").is_none());
    assert!(cluster.events.iter().any(|(reason, _)| reason == "OwnerRefInvalidNamespace"));
}

#[test]
fn a_cluster_scoped_object_is_never_deleted_with_a_namespaced_owner() {
    let mut cluster = SimulatedCluster::default();
    let owner = cluster.add(ConfigMap { metadata: named("owner"), ..Default::default() });
    let mut gone = reference(&*owner);
    (gone.name, gone.uid) = ("gone".into(), "none".into());
    let metadata = |name: &str, owners| ObjectMeta {
        name: Some(name.into()),
        owner_references: Some(owners),
        ..Default::default()
    };
    let mut blocking = controller_reference(&*owner);
    blocking.controller = None;
    cluster.add(Namespace { metadata: metadata("of-living", vec![blocking]), ..Default::default() });
    cluster.add(Namespace { metadata: metadata("of-gone", vec![gone]), ..Default::default() });
    for policy in ["none", "Foreground"] {
        for name in ["of-living", "of-gone"] {
            let key = key_of::<Namespace>("", name);
            assert!(
                cluster.reconcile(&GarbageCollector, &key).writes().all(|write| write.report.is_some()),
                "{policy}"
            );
            assert!(
                cluster.find::<Namespace>("", name).is_some_and(|it| it.metadata.owner_references.is_some())
            );
        }
        delete(&mut cluster, &key_of::<ConfigMap>("default", "owner"), policy);
    }
    assert!(cluster.events.iter().all(|(reason, _)| reason == "OwnerRefInvalidNamespace"));
    assert_eq!(cluster.events.len(), 4);
}

#[test]
fn an_object_stays_as_it_is_while_one_of_its_owners_cannot_be_resolved() {
    for (api_version, kind) in
        [("example.com/v1", "Shop"), ("v2", "ConfigMap"), ("apps/v1beta1", "Deployment")]
    {
        let mut cluster = SimulatedCluster::default();
        let mut child = ConfigMap { metadata: named("child"), ..Default::default() };
        let gone = reference(&child);
        let mut owner = gone.clone();
        (owner.api_version, owner.kind, owner.uid) = (api_version.into(), kind.into(), "1".into());
        child.metadata.owner_references = Some(vec![gone, owner]);
        cluster.add(child);
        collect(&mut cluster);
        let owners = cluster.get::<ConfigMap>("default", "child").metadata.owner_references.clone();
        assert_eq!(owners.map(|owners| owners.len()), Some(2), "{api_version} {kind}");
    }
}

#[test]
fn a_cycle_of_owners_is_deleted() {
    let mut cluster = SimulatedCluster::default();
    let first = cluster.add(ConfigMap { metadata: named("first"), ..Default::default() });
    let mut second = ConfigMap { metadata: named("second"), ..Default::default() };
    second.metadata.owner_references = Some(vec![controller_reference(&*first)]);
    let second = cluster.add(second);
    cluster.edit::<ConfigMap>("default", "first", |first| {
        first.metadata.owner_references = Some(vec![controller_reference(&*second)]);
    });
    delete(&mut cluster, &key_of::<ConfigMap>("default", "first"), "Foreground");
    collect(&mut cluster);
    assert_eq!(names(&cluster), Vec::<String>::new());
}

/// Checks which keys the collector enqueues because of a change.
#[test]
fn status_changes_do_not_wake_the_garbage_collector() {
    let mut cluster = family();
    let key = key_of::<Pod>("default", "web-1-a");
    let before = cluster.cache.entry(&key).unwrap().clone();
    cluster.set_ready("default", "web-1-a", true);
    let after = cluster.cache.entry(&key).unwrap().clone();
    let change = crate::framework::Change { entry: &after, previous: Some(&before), is_deleted: false };
    let mut enqueued = Vec::new();
    GarbageCollector.concerns(&change, &cluster.cache, &mut |key| enqueued.push(key));
    assert_eq!(enqueued, []);
}
