mod claims;
mod rollout;

use std::sync::Arc;

use k8s_openapi::{
    api::{
        apps::v1::{
            ControllerRevision, RollingUpdateStatefulSetStrategy, StatefulSet, StatefulSetOrdinals,
            StatefulSetSpec, StatefulSetStatus, StatefulSetUpdateStrategy,
        },
        core::v1::Pod,
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use naru_model::{Object, owner::controller_of, pod::is_ready};
use naru_store::Key;

use super::{StatefulSets, identity};
use crate::{
    framework::{Typed, key_of},
    testing::{SimulatedCluster, labels, named, pod, selector, template},
};

const CONTROLLER: Typed<StatefulSets> = Typed(StatefulSets);

fn set(replicas: i32) -> StatefulSet {
    StatefulSet {
        metadata: named("db"),
        spec: StatefulSetSpec {
            replicas: Some(replicas),
            selector: selector("db"),
            service_name: Some("data".into()),
            template: template("db", "db:1"),
            revision_history_limit: Some(10),
            update_strategy: Some(rolling(0, 1)),
            ..Default::default()
        },
        status: None,
    }
}

fn rolling(partition: i32, max_unavailable: i32) -> StatefulSetUpdateStrategy {
    StatefulSetUpdateStrategy {
        type_: Some("RollingUpdate".into()),
        rolling_update: Some(RollingUpdateStatefulSetStrategy {
            partition: Some(partition),
            max_unavailable: Some(IntOrString::Int(max_unavailable)),
        }),
    }
}

fn parallel(replicas: i32) -> StatefulSet {
    let mut set = set(replicas);
    set.spec.pod_management_policy = Some("Parallel".into());
    set
}

fn key() -> Key {
    key_of::<StatefulSet>("default", "db")
}

/// A cluster with the set, in which kubelets are slow.
fn cluster(set: StatefulSet) -> SimulatedCluster {
    let mut cluster = SimulatedCluster { pods_terminate_slowly: true, ..SimulatedCluster::default() };
    cluster.add(set);
    cluster
}

/// A cluster with the set, in which all its pods are ready.
fn running(set: StatefulSet) -> SimulatedCluster {
    let mut cluster = cluster(set);
    complete(&mut cluster);
    cluster
}

fn edit(cluster: &mut SimulatedCluster, change: impl FnOnce(&mut StatefulSetSpec)) {
    cluster.edit::<StatefulSet>("default", "db", |set| change(&mut set.spec));
}

fn complete(cluster: &mut SimulatedCluster) {
    for _ in 0..100 {
        let has_decided = !cluster.reconcile(&CONTROLLER, &key()).is_nothing();
        let is_moving = |pod: &Arc<Pod>| !is_ready(pod) || pod.metadata.deletion_timestamp.is_some();
        let is_moving = cluster.list::<Pod>().iter().any(is_moving);
        cluster.finish_pods();
        cluster.make_all_ready();
        cluster.advance(1);
        if !has_decided && !is_moving {
            return;
        }
    }
    panic!("the set does not come to rest: {:?}", pods(cluster));
}

/// Name and image of each pod. Those that are being deleted are in brackets.
fn pods(cluster: &SimulatedCluster) -> Vec<String> {
    let describe = |pod: &Arc<Pod>| {
        let image = pod.spec.as_ref().unwrap().containers[0].image.clone().unwrap();
        let text = format!("{} {image}", pod.name());
        if pod.metadata.deletion_timestamp.is_some() { format!("({text})") } else { text }
    };
    cluster.list::<Pod>().iter().map(describe).collect()
}

fn status(cluster: &SimulatedCluster) -> StatefulSetStatus {
    cluster.get::<StatefulSet>("default", "db").status.clone().unwrap()
}

#[test]
fn a_stateful_set_creates_its_pods_in_order() {
    let mut cluster = cluster(set(3));
    for names in [&["db-0 db:1"][..], &["db-0 db:1", "db-1 db:1"], &["db-0 db:1", "db-1 db:1", "db-2 db:1"]] {
        cluster.settle(&CONTROLLER, &key());
        assert_eq!(pods(&cluster), names, "the next one waits until this one is ready");
        cluster.make_all_ready();
    }
    cluster.settle(&CONTROLLER, &key());
    let status = status(&cluster);
    assert_eq!(
        (status.replicas, status.ready_replicas, status.available_replicas, status.updated_replicas),
        (3, Some(3), Some(3), Some(3))
    );
    assert_eq!((status.current_replicas, status.observed_generation), (Some(3), Some(1)));
    assert_eq!(status.current_revision, status.update_revision);
    let created = ("SuccessfulCreate".to_owned(), "create Pod db-0 in StatefulSet db successful".to_owned());
    assert_eq!(cluster.events[0], created);
}

#[test]
fn a_stateful_pod_has_labels_for_name_index_and_revision() {
    let cluster = running(set(1));
    let pod = cluster.get::<Pod>("default", "db-0");
    let revision = cluster.list::<ControllerRevision>().remove(0);
    let pod_labels = pod.metadata.labels.clone().unwrap();
    assert_eq!(pod_labels["statefulset.kubernetes.io/pod-name"], "db-0");
    assert_eq!(pod_labels["apps.kubernetes.io/pod-index"], "0");
    assert_eq!(pod_labels["controller-revision-hash"], revision.name());
    let hash = &revision.metadata.labels.as_ref().unwrap()["controller.kubernetes.io/hash"];
    assert_eq!(revision.name(), format!("db-{hash}"));
    let spec = pod.spec.as_ref().unwrap();
    assert_eq!((spec.hostname.as_deref(), spec.subdomain.as_deref()), (Some("db-0"), Some("data")));
    assert_eq!(controller_of(&pod.metadata).unwrap().kind, "StatefulSet");
}

#[test]
fn the_ordinal_is_parsed_only_from_names_of_the_set() {
    let found = ["db-0", "db-12", "db-01", "db--1", "db-x", "db", "other-0"];
    let found = found.map(|name| identity::ordinal(&set(1), name));
    assert_eq!(found, [Some(0), Some(12), None, None, None, None, None]);
}

#[test]
fn the_start_ordinal_can_be_set_and_changed() {
    let mut from_five = set(2);
    from_five.spec.ordinals = Some(StatefulSetOrdinals { start: Some(5) });
    let mut cluster = running(from_five);
    assert_eq!(pods(&cluster), ["db-5 db:1", "db-6 db:1"]);
    edit(&mut cluster, |spec| spec.ordinals = Some(StatefulSetOrdinals { start: Some(6) }));
    complete(&mut cluster);
    assert_eq!(pods(&cluster), ["db-6 db:1", "db-7 db:1"]);
}

#[test]
fn scaling_down_a_stateful_set_deletes_the_highest_ordinals_in_order() {
    let mut cluster = running(set(3));
    edit(&mut cluster, |spec| spec.replicas = Some(1));
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster), ["db-0 db:1", "db-1 db:1", "(db-2 db:1)"]);
    cluster.finish_pods();
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster), ["db-0 db:1", "(db-1 db:1)"]);
}

#[test]
fn scaling_down_a_stateful_set_waits_for_unready_pods() {
    let mut cluster = running(set(3));
    cluster.set_ready("default", "db-0", false);
    edit(&mut cluster, |spec| spec.replicas = Some(1));
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster), ["db-0 db:1", "db-1 db:1", "db-2 db:1"]);
    cluster.set_ready("default", "db-0", true);
    // An unavailable surplus pod is not deleted while one with a lower ordinal is unavailable, too.
    cluster.set_ready("default", "db-1", false);
    cluster.set_ready("default", "db-2", false);
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster), ["db-0 db:1", "db-1 db:1", "db-2 db:1"]);
    cluster.set_ready("default", "db-1", true);
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster), ["db-0 db:1", "db-1 db:1", "(db-2 db:1)"]);
}

#[test]
fn parallel_pod_management_creates_and_deletes_all_pods_at_once() {
    let mut cluster = cluster(parallel(3));
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster).len(), 3);
    edit(&mut cluster, |spec| spec.replicas = Some(1));
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster), ["db-0 db:1", "(db-1 db:1)", "(db-2 db:1)"]);
}

#[test]
fn finished_stateful_pods_are_recreated_with_a_delay() {
    for phase in ["Failed", "Succeeded"] {
        let mut cluster = running(set(2));
        let before = cluster.get::<Pod>("default", "db-0").uid().to_owned();
        let end = |cluster: &mut SimulatedCluster| {
            cluster.report::<Pod>("default", "db-0", |pod| {
                pod.status.get_or_insert_default().phase = Some(phase.into());
            });
        };
        end(&mut cluster);
        cluster.settle(&CONTROLLER, &key());
        assert_eq!(pods(&cluster), ["(db-0 db:1)", "db-1 db:1"]);
        cluster.finish_pods();
        cluster.settle(&CONTROLLER, &key());
        assert_ne!(cluster.get::<Pod>("default", "db-0").uid(), before);

        end(&mut cluster);
        let plan = cluster.reconcile(&CONTROLLER, &key());
        assert_eq!(plan.again.map(|wait| wait.as_secs()), Some(1));
        assert_eq!(pods(&cluster), ["db-0 db:1", "db-1 db:1"]);
        cluster.advance(1);
        cluster.settle(&CONTROLLER, &key());
        assert_eq!(pods(&cluster), ["(db-0 db:1)", "db-1 db:1"]);
    }
}

#[test]
fn a_stateful_set_adopts_only_pods_with_its_names() {
    let mut cluster = cluster(set(1));
    cluster.add(pod("db-0", "db"));
    cluster.add(pod("stranger", "db"));
    cluster.settle(&CONTROLLER, &key());
    let adopted = cluster.get::<Pod>("default", "db-0");
    assert_eq!(controller_of(&adopted.metadata).unwrap().name, "db");
    assert!(controller_of(&cluster.get::<Pod>("default", "stranger").metadata).is_none());
    complete(&mut cluster);
    // Its template is in no revision, so it is replaced.
    assert_eq!(pods(&cluster), ["db-0 db:1", "stranger hello"]);

    cluster.edit::<Pod>("default", "db-0", |pod| pod.metadata.labels = Some(labels("app", "other")));
    cluster.reconcile(&CONTROLLER, &key());
    assert!(controller_of(&cluster.get::<Pod>("default", "db-0").metadata).is_none(), "and released");
}

#[test]
fn a_finished_foreign_pod_with_a_name_of_the_set_is_deleted() {
    let mut cluster = cluster(set(1));
    let mut left_over = pod("db-0", "db");
    left_over.status.get_or_insert_default().phase = Some("Failed".into());
    cluster.add(left_over);
    cluster.advance(1);
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster), ["(db-0 hello)"]);
    cluster.finish_pods();
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster), ["db-0 db:1"]);
}

#[test]
fn a_terminating_stateful_set_only_updates_its_status() {
    let mut cluster = running(set(2));
    cluster.edit::<StatefulSet>("default", "db", |set| {
        set.metadata.finalizers = Some(vec!["foregroundDeletion".into()]);
    });
    cluster.delete(&key(), &Default::default());
    cluster.cache.remove(&key_of::<Pod>("default", "db-1"), cluster.now);
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster), ["db-0 db:1"]);
    assert_eq!((status(&cluster).replicas, status(&cluster).ready_replicas), (1, Some(1)));
}

#[test]
fn a_stateful_set_of_two_billion_replicas_makes_a_bounded_plan() {
    let mut cluster = cluster(parallel(i32::MAX));
    let plan = cluster.plan(&CONTROLLER, &key());
    assert!(plan.writes().count() < 1000);
    edit(&mut cluster, |spec| spec.pod_management_policy = None);
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster), ["db-0 db:1"]);
}
