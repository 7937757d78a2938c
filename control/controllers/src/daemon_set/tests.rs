mod history;
mod rollout;

use std::sync::Arc;

use k8s_openapi::{
    api::{
        apps::v1::{DaemonSet, DaemonSetSpec, DaemonSetStatus},
        core::v1::{Node, NodeSpec, Pod, Taint},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_model::{
    Object,
    owner::controller_of,
    pod::{is_ready, node_name},
};
use naru_store::{Entry, Key};

use super::{DaemonSets, placement::target};
use crate::{
    framework::{Change, Controller, Typed, key_of},
    testing::{SimulatedCluster, labels, named, pod, selector, template},
};

/// A DaemonSet with its controller, in a cluster with simulated scheduler and kubelets.
struct Fixture {
    cluster: SimulatedCluster,
    controller: Typed<DaemonSets>,
}

fn set() -> DaemonSet {
    DaemonSet {
        metadata: named("logs"),
        spec: DaemonSetSpec {
            selector: selector("logs"),
            template: template("logs", "logs:1"),
            revision_history_limit: Some(10),
            ..Default::default()
        },
        status: None,
    }
}

fn key() -> Key {
    key_of::<DaemonSet>("default", "logs")
}

impl Fixture {
    /// A new set, and nodes without taints.
    fn new(nodes: &[&str]) -> Self {
        let mut cluster = SimulatedCluster { pods_terminate_slowly: true, ..SimulatedCluster::default() };
        for node in nodes {
            cluster.add(Node { metadata: cluster_scoped(node), ..Default::default() });
        }
        cluster.add(set());
        Self { cluster, controller: Typed(DaemonSets::default()) }
    }

    /// A set with a ready pod on every node.
    fn running(nodes: &[&str]) -> Self {
        let mut fixture = Self::new(nodes);
        fixture.complete();
        fixture
    }

    fn settle(&mut self) {
        self.cluster.settle(&self.controller, &key());
    }

    /// Simulates the scheduler, which binds pods to the nodes that they were created for.
    fn bind(&mut self) {
        for pod in self.cluster.list::<Pod>() {
            if node_name(&pod).is_none()
                && let Some(node) = target(&pod).map(str::to_owned)
            {
                self.cluster.edit::<Pod>("default", pod.name(), |pod| {
                    pod.spec.get_or_insert_default().node_name = Some(node);
                });
            }
        }
    }

    /// Runs the controller, binds pods, removes deleted ones, and makes the others ready. Returns whether
    /// anything changed.
    fn turn(&mut self) -> bool {
        let has_decided = !self.cluster.reconcile(&self.controller, &key()).is_nothing();
        let is_moving = |pod: &Arc<Pod>| !is_ready(pod) || pod.metadata.deletion_timestamp.is_some();
        let is_busy = has_decided || self.cluster.list::<Pod>().iter().any(is_moving);
        self.bind();
        self.cluster.finish_pods();
        self.cluster.make_all_ready();
        self.cluster.advance(1);
        is_busy
    }

    fn complete(&mut self) {
        for _ in 0..100 {
            if !self.turn() {
                return;
            }
        }
        panic!("the set does not come to rest: {:?}", self.pods());
    }

    /// Node and image of each pod that is not being deleted.
    fn pods(&self) -> Vec<(String, String)> {
        let pods = self.cluster.list::<Pod>();
        let staying = pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
        let mut pods: Vec<_> =
            staying.map(|pod| (target(pod).unwrap_or_default().to_owned(), image(pod))).collect();
        pods.sort();
        pods
    }

    fn nodes(&self) -> Vec<String> {
        self.pods().into_iter().map(|(node, _)| node).collect()
    }

    fn pod_on(&self, node: &str) -> Arc<Pod> {
        let pods = self.cluster.list::<Pod>();
        pods.into_iter().find(|pod| target(pod) == Some(node)).expect("a pod on the node")
    }

    fn edit_set(&mut self, change: impl FnOnce(&mut DaemonSetSpec)) {
        self.cluster.edit::<DaemonSet>("default", "logs", |set| change(&mut set.spec));
    }

    fn taint(&mut self, node: &str, key: &str, effect: &str) {
        let taint = Taint { key: key.into(), effect: effect.into(), ..Default::default() };
        self.cluster.edit::<Node>("", node, |node| {
            node.spec.get_or_insert_with(NodeSpec::default).taints.get_or_insert_default().push(taint);
        });
    }

    fn status(&self) -> DaemonSetStatus {
        self.cluster.get::<DaemonSet>("default", "logs").status.clone().unwrap_or_default()
    }

    fn fail(&mut self, node: &str) {
        let name = self.pod_on(node).name().to_owned();
        self.cluster.report::<Pod>("default", &name, |pod| {
            pod.status.get_or_insert_default().phase = Some("Failed".into());
        });
    }
}

fn cluster_scoped(name: &str) -> ObjectMeta {
    ObjectMeta { namespace: None, ..named(name) }
}

fn image(pod: &Pod) -> String {
    pod.spec.as_ref().and_then(|spec| spec.containers[0].image.clone()).unwrap_or_default()
}

#[test]
fn a_daemon_set_creates_one_pod_per_node_with_affinity_to_it() {
    let mut fixture = Fixture::new(&["amber", "birch"]);
    let set = fixture.cluster.get::<DaemonSet>("default", "logs");
    fixture.settle();
    assert_eq!(fixture.nodes(), ["amber", "birch"]);
    let pod = fixture.pod_on("amber");
    assert!(pod.name().starts_with("logs-"));
    assert_eq!(controller_of(&pod.metadata).unwrap().uid, set.uid());
    assert!(node_name(&pod).is_none(), "the scheduler binds it");
    let tolerations = pod.spec.as_ref().unwrap().tolerations.as_ref().unwrap();
    assert_eq!(tolerations.len(), 6);
    assert!(tolerations.iter().all(|toleration| toleration.toleration_seconds.is_none()));
    assert_eq!(fixture.cluster.events.len(), 2);
    assert!(fixture.cluster.events[0].1.starts_with("Created pod: logs-"));
    let status = fixture.status();
    assert_eq!((status.desired_number_scheduled, status.current_number_scheduled), (2, 2));
    assert_eq!((status.number_ready, status.number_unavailable), (0, Some(2)));

    fixture.complete();
    let status = fixture.status();
    assert_eq!(
        (status.number_ready, status.number_available, status.updated_number_scheduled),
        (2, Some(2), Some(2))
    );
    assert_eq!((status.number_unavailable, status.observed_generation), (None, Some(1)));
}

#[test]
fn daemon_pods_follow_the_node_selector_and_changed_labels() {
    let mut fixture = Fixture::running(&["amber", "birch"]);
    fixture.edit_set(|spec| {
        let template = spec.template.spec.get_or_insert_default();
        template.node_selector = Some(labels("disk", "fast"));
    });
    fixture.complete();
    assert_eq!(fixture.nodes(), [] as [&str; 0]);
    fixture.cluster.edit::<Node>("", "birch", |node| node.metadata.labels = Some(labels("disk", "fast")));
    fixture.complete();
    assert_eq!(fixture.nodes(), ["birch"]);
    assert_eq!(fixture.status().desired_number_scheduled, 1);
}

#[test]
fn no_schedule_taints_prevent_daemon_pods_and_no_execute_evicts_them() {
    let mut fixture = Fixture::running(&["amber", "birch", "cedar"]);
    fixture.taint("amber", "team", "NoSchedule");
    fixture.taint("birch", "team", "NoExecute");
    fixture.taint("cedar", "node.kubernetes.io/unreachable", "NoExecute");
    fixture.complete();
    assert_eq!(fixture.nodes(), ["amber", "cedar"], "the pod that is there stays");
    let status = fixture.status();
    assert_eq!((status.desired_number_scheduled, status.number_misscheduled), (1, 1));

    let name = fixture.pod_on("amber").name().to_owned();
    fixture.cluster.delete(&key_of::<Pod>("default", &name), &Default::default());
    fixture.complete();
    assert_eq!(fixture.nodes(), ["cedar"], "but none takes its place");
}

#[test]
fn failed_daemon_pods_are_replaced_with_a_growing_delay() {
    let mut fixture = Fixture::running(&["amber", "birch"]);
    fixture.cluster.events.clear();
    let mut waits = Vec::new();
    for _ in 0..4 {
        fixture.fail("amber");
        let failed = fixture.pod_on("amber").name().to_owned();
        let mut waited = 0;
        while fixture.cluster.find::<Pod>("default", &failed).is_some() {
            let plan = fixture.cluster.reconcile(&fixture.controller, &key());
            fixture.cluster.finish_pods();
            if let Some(again) = plan.again {
                fixture.cluster.advance(again.as_secs().try_into().unwrap());
                waited += again.as_secs();
            }
        }
        waits.push(waited);
        fixture.settle();
        fixture.bind();
        assert_eq!(fixture.nodes(), ["amber", "birch"]);
    }
    assert_eq!(waits, [0, 1, 2, 4]);
    let (reason, message) = &fixture.cluster.events[0];
    assert_eq!(reason, "FailedDaemonPod");
    assert!(message.starts_with("Found failed daemon pod default/logs-"), "{message}");
    assert!(message.ends_with(" on node amber, will try to kill it"), "{message}");
}

#[test]
fn daemon_pods_are_adopted_and_released_and_duplicates_deleted() {
    let mut fixture = Fixture::running(&["amber"]);
    let first = fixture.pod_on("amber").name().to_owned();
    let mut orphan = pod("orphan", "logs");
    orphan.spec.get_or_insert_default().node_name = Some("amber".into());
    fixture.cluster.add(orphan);
    fixture.complete();
    assert!(fixture.cluster.find::<Pod>("default", "orphan").is_none(), "the older one stays");

    fixture.cluster.edit::<Pod>("default", &first, |pod| pod.metadata.labels = Some(labels("app", "other")));
    fixture.settle();
    let released = fixture.cluster.get::<Pod>("default", &first);
    assert!(controller_of(&released.metadata).is_none());
    assert_eq!(fixture.nodes(), ["amber", "amber"]);
}

#[test]
fn a_failed_pod_older_than_its_daemon_set_is_replaced() {
    let mut fixture = Fixture::new(&["amber"]);
    let mut left_over = pod("left-over", "logs");
    left_over.spec.get_or_insert_default().node_name = Some("amber".into());
    left_over.status.get_or_insert_default().phase = Some("Failed".into());
    fixture.cluster.add(left_over);
    fixture.settle();
    fixture.cluster.finish_pods();
    assert!(fixture.cluster.find::<Pod>("default", "left-over").is_none());
    assert_eq!(fixture.nodes(), ["amber"]);
}

#[test]
fn pods_for_a_node_that_is_gone_before_they_are_bound_are_deleted() {
    let mut fixture = Fixture::new(&["amber", "birch"]);
    fixture.settle();
    fixture.cluster.cache.remove(&key_of::<Node>("", "birch"), fixture.cluster.now);
    fixture.settle();
    assert_eq!(fixture.nodes(), ["amber"]);
}

#[test]
fn a_deleted_daemon_set_creates_and_deletes_nothing() {
    let mut fixture = Fixture::new(&["amber"]);
    fixture.cluster.edit::<DaemonSet>("default", "logs", |set| {
        set.metadata.finalizers = Some(vec!["foregroundDeletion".into()]);
    });
    fixture.cluster.delete(&key(), &Default::default());
    assert!(fixture.cluster.reconcile(&fixture.controller, &key()).is_nothing());
}

#[test]
fn a_node_change_wakes_only_affected_daemon_sets() {
    let mut fixture = Fixture::running(&["amber"]);
    let before: Arc<Entry> = fixture.cluster.cache.entry(&key_of::<Node>("", "amber")).unwrap().clone();
    let concerned = |fixture: &Fixture| {
        let entry = fixture.cluster.cache.entry(&key_of::<Node>("", "amber")).unwrap();
        let change = Change { entry, previous: Some(&before), is_deleted: false };
        let mut keys = Vec::new();
        fixture.controller.concerns(&change, &fixture.cluster.cache, &mut |key| keys.push(key));
        keys
    };
    fixture.cluster.edit::<Node>("", "amber", |node| node.metadata.labels = Some(labels("disk", "fast")));
    assert_eq!(concerned(&fixture), []);
    fixture.taint("amber", "team", "NoSchedule");
    assert_eq!(concerned(&fixture), [key()]);
}
