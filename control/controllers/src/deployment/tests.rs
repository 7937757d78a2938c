mod undone;

use k8s_openapi::{
    api::{
        apps::v1::{
            Deployment, DeploymentCondition, DeploymentSpec, DeploymentStrategy, ReplicaSet,
            RollingUpdateDeployment,
        },
        core::v1::Pod,
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use naru_model::{Object, condition, pod::is_active, validation::names::subdomain_name};

use super::{Deployments, revision::REVISION};
use crate::{
    framework::{Action, Controller, Typed, key_of},
    replica_set::ReplicaSets,
    testing::{SimulatedCluster, named, selector, template},
};

const DEPLOYMENTS: Typed<Deployments> = Typed(Deployments);
const SETS: Typed<ReplicaSets> = Typed(ReplicaSets::new());

fn deployment(replicas: i32) -> Deployment {
    Deployment {
        metadata: named("web"),
        spec: DeploymentSpec {
            replicas: Some(replicas),
            selector: selector("web"),
            template: template("web", "hello:1"),
            strategy: Some(rolling(IntOrString::String("25%".into()), IntOrString::String("25%".into()))),
            progress_deadline_seconds: Some(600),
            revision_history_limit: Some(10),
            ..Default::default()
        },
        status: None,
    }
}

fn rolling(max_surge: IntOrString, max_unavailable: IntOrString) -> DeploymentStrategy {
    let rolling =
        RollingUpdateDeployment { max_surge: Some(max_surge), max_unavailable: Some(max_unavailable) };
    DeploymentStrategy { type_: Some("RollingUpdate".into()), rolling_update: Some(rolling) }
}

fn web(cluster: &SimulatedCluster) -> std::sync::Arc<Deployment> {
    cluster.get::<Deployment>("default", "web")
}

fn set_image(cluster: &mut SimulatedCluster, image: &str) {
    let template = template("web", image);
    cluster.edit::<Deployment>("default", "web", |deployment| deployment.spec.template = template);
}

fn progressing(cluster: &SimulatedCluster) -> DeploymentCondition {
    let deployment = web(cluster);
    let conditions = deployment.status.as_ref().and_then(|status| status.conditions.as_ref());
    condition::find(conditions, "Progressing").expect("a Progressing condition").clone()
}

/// Image and desired replicas of each ReplicaSet, by revision.
fn sets(cluster: &SimulatedCluster) -> Vec<(String, i32)> {
    let mut sets = cluster.list::<ReplicaSet>();
    sets.sort_by_key(|set| revision(set).parse::<i32>().unwrap_or(0));
    sets.iter().map(|set| (image(set), set.spec.replicas.unwrap())).collect()
}

fn image(set: &ReplicaSet) -> String {
    set.spec.template.as_ref().unwrap().spec.as_ref().unwrap().containers[0].image.clone().unwrap()
}

fn revision(set: &ReplicaSet) -> String {
    set.metadata
        .annotations
        .as_ref()
        .and_then(|annotations| annotations.get(REVISION))
        .cloned()
        .unwrap_or_default()
}

/// Runs both controllers for all objects. Returns whether anything was written.
fn turn(cluster: &mut SimulatedCluster) -> bool {
    let mut is_busy = !cluster.reconcile(&DEPLOYMENTS, &key_of::<Deployment>("default", "web")).is_nothing();
    for set in cluster.list::<ReplicaSet>() {
        is_busy |= !cluster.reconcile(&SETS, &key_of::<ReplicaSet>("default", set.name())).is_nothing();
    }
    is_busy
}

fn rest(cluster: &mut SimulatedCluster) {
    for _ in 0..100 {
        if !turn(cluster) {
            return;
        }
    }
    panic!("the controllers do not come to rest: {:?}", sets(cluster));
}

/// Runs the controllers until nothing changes, with a kubelet that makes every pod ready.
fn complete(cluster: &mut SimulatedCluster) {
    for _ in 0..200 {
        let is_busy = turn(cluster);
        let unready = cluster.list::<Pod>().iter().any(|pod| !naru_model::pod::is_ready(pod));
        cluster.make_all_ready();
        cluster.advance(1);
        if !is_busy && !unready {
            return;
        }
    }
    panic!("the rollout does not complete: {:?}", sets(cluster));
}

fn deployed(replicas: i32) -> SimulatedCluster {
    let mut cluster = SimulatedCluster::default();
    cluster.add(deployment(replicas));
    complete(&mut cluster);
    cluster
}

#[test]
fn a_replica_set_that_cannot_be_updated_is_reported_until_it_can() {
    let mut cluster = SimulatedCluster::default();
    cluster.add(deployment(1));
    let key = key_of::<Deployment>("default", "web");
    let failure = |cluster: &mut SimulatedCluster| {
        for _ in 0..3 {
            cluster.reconcile(&DEPLOYMENTS, &key);
            cluster.now += std::time::Duration::from_secs(5);
        }
        let status = web(cluster).status.clone()?;
        condition::find(status.conditions.as_ref(), "ReplicaFailure")?.message.clone()
    };
    assert_eq!(failure(&mut cluster), None);
    cluster.is_broken = |action| matches!(action, Action::Update(_));
    cluster.edit::<Deployment>("default", "web", |deployment| deployment.spec.replicas = Some(2));
    assert!(failure(&mut cluster).unwrap().ends_with("no webhook"));
    cluster.is_broken = |_| false;
    assert_eq!(failure(&mut cluster), None);
}

#[test]
fn a_new_deployment_creates_one_replica_set_and_an_event() {
    let mut cluster = SimulatedCluster::default();
    cluster.add(deployment(3));
    cluster.reconcile(&DEPLOYMENTS, &key_of::<Deployment>("default", "web"));
    let set = cluster.list::<ReplicaSet>().remove(0);
    let hash = &set.metadata.labels.as_ref().unwrap()["pod-template-hash"];
    assert_eq!(set.name(), format!("web-{hash}"));
    assert_eq!(set.spec.selector.match_labels.as_ref().unwrap()["pod-template-hash"], *hash);
    assert_eq!(revision(&set), "1");
    assert_eq!(web(&cluster).metadata.annotations.as_ref().unwrap()[REVISION], "1");
    let condition = progressing(&cluster);
    assert_eq!(condition.reason.as_deref(), Some("NewReplicaSetCreated"));
    assert_eq!(condition.message, Some(format!("Created new replica set \"{}\"", set.name())));
    let event = ("ScalingReplicaSet".to_owned(), format!("Scaled up replica set {} from 0 to 3", set.name()));
    assert_eq!(cluster.events, [event]);
}

#[test]
fn a_complete_rollout_has_the_status_that_kubectl_rollout_waits_for() {
    let cluster = deployed(3);
    let deployment = web(&cluster);
    let status = deployment.status.as_ref().unwrap();
    assert_eq!(
        (status.replicas, status.updated_replicas, status.available_replicas, status.unavailable_replicas),
        (Some(3), Some(3), Some(3), None)
    );
    assert_eq!(status.observed_generation, Some(1));
    let condition = progressing(&cluster);
    assert_eq!(condition.reason.as_deref(), Some("NewReplicaSetAvailable"));
    let set = cluster.list::<ReplicaSet>().remove(0);
    assert_eq!(
        condition.message,
        Some(format!("ReplicaSet \"{}\" has successfully progressed.", set.name()))
    );
    let available = condition::find(status.conditions.as_ref(), "Available").unwrap();
    assert_eq!(available.status.as_deref(), Some("True"));
    assert_eq!(available.reason.as_deref(), Some("MinimumReplicasAvailable"));
    assert_eq!(available.message.as_deref(), Some("Deployment has minimum availability."));
}

#[test]
fn the_first_pods_of_a_deployment_come_before_its_status() {
    let mut cluster = deployed(0);
    cluster.edit::<Deployment>("default", "web", |deployment| deployment.spec.replicas = Some(1));
    let plan = cluster.reconcile(&DEPLOYMENTS, &key_of::<Deployment>("default", "web"));
    let actions: Vec<_> = plan.writes().map(|write| &write.action).collect();
    assert!(matches!(&actions[..], [Action::Update(_)]), "{actions:?}");
    complete(&mut cluster);
    let status = web(&cluster).status.clone().unwrap();
    assert_eq!((status.observed_generation, status.available_replicas), (Some(2), Some(1)));
}

#[test]
fn after_an_image_change_only_the_new_replica_set_has_pods() {
    let mut cluster = deployed(4);
    set_image(&mut cluster, "hello:2");
    complete(&mut cluster);
    assert_eq!(sets(&cluster), [("hello:1".into(), 0), ("hello:2".into(), 4)]);
    assert_eq!(web(&cluster).metadata.annotations.as_ref().unwrap()[REVISION], "2");
}

#[test]
fn an_old_template_reuses_its_replica_set_with_a_new_revision() {
    let mut cluster = deployed(2);
    set_image(&mut cluster, "hello:2");
    complete(&mut cluster);
    set_image(&mut cluster, "hello:1");
    complete(&mut cluster);
    assert_eq!(sets(&cluster), [("hello:2".into(), 0), ("hello:1".into(), 2)]);
    let set = cluster.list::<ReplicaSet>().into_iter().find(|set| image(set) == "hello:1").unwrap();
    assert_eq!(revision(&set), "3");
    assert_eq!(set.metadata.annotations.as_ref().unwrap()["deployment.kubernetes.io/revision-history"], "1");
}

#[test]
fn a_stuck_rollout_reports_progress_deadline_exceeded() {
    let mut cluster = SimulatedCluster::default();
    let mut deployment = deployment(2);
    deployment.spec.progress_deadline_seconds = Some(60);
    cluster.add(deployment);
    rest(&mut cluster);
    let again = cluster.reconcile(&DEPLOYMENTS, &key_of::<Deployment>("default", "web")).again.unwrap();
    assert_eq!(again.as_secs(), 61);
    cluster.advance(61);
    rest(&mut cluster);
    let condition = progressing(&cluster);
    assert_eq!(
        (condition.status.as_deref(), condition.reason.as_deref()),
        (Some("False"), Some("ProgressDeadlineExceeded"))
    );
    let set = cluster.list::<ReplicaSet>().remove(0);
    assert_eq!(condition.message, Some(format!("ReplicaSet \"{}\" has timed out progressing.", set.name())));
    // The rollout continues, and later progress clears the condition.
    complete(&mut cluster);
    assert_eq!(progressing(&cluster).reason.as_deref(), Some("NewReplicaSetAvailable"));
}

#[test]
fn a_paused_deployment_scales_but_does_not_roll() {
    let mut cluster = deployed(2);
    cluster.edit::<Deployment>("default", "web", |deployment| deployment.spec.paused = Some(true));
    rest(&mut cluster);
    assert_eq!(progressing(&cluster).reason.as_deref(), Some("DeploymentPaused"));
    set_image(&mut cluster, "hello:2");
    cluster.edit::<Deployment>("default", "web", |deployment| deployment.spec.replicas = Some(5));
    complete(&mut cluster);
    assert_eq!(sets(&cluster), [("hello:1".into(), 5)]);
    cluster.edit::<Deployment>("default", "web", |deployment| deployment.spec.paused = Some(false));
    turn(&mut cluster);
    complete(&mut cluster);
    assert_eq!(sets(&cluster), [("hello:1".into(), 0), ("hello:2".into(), 5)]);
}

#[test]
fn recreate_starts_new_pods_only_when_no_old_pod_is_left() {
    let mut cluster = SimulatedCluster { pods_terminate_slowly: true, ..SimulatedCluster::default() };
    let mut deployment = deployment(3);
    deployment.spec.strategy =
        Some(DeploymentStrategy { type_: Some("Recreate".into()), rolling_update: None });
    cluster.add(deployment);
    complete(&mut cluster);
    set_image(&mut cluster, "hello:2");
    rest(&mut cluster);
    assert_eq!(sets(&cluster), [("hello:1".into(), 0)]);
    cluster.finish_pods();
    complete(&mut cluster);
    assert_eq!(sets(&cluster), [("hello:1".into(), 0), ("hello:2".into(), 3)]);
}

#[test]
fn scaling_during_a_rollout_is_shared_in_proportion() {
    let mut cluster = SimulatedCluster::default();
    let mut deployment = deployment(10);
    deployment.spec.strategy = Some(rolling(IntOrString::Int(3), IntOrString::Int(2)));
    cluster.add(deployment);
    complete(&mut cluster);
    set_image(&mut cluster, "hello:broken");
    rest(&mut cluster);
    assert_eq!(sets(&cluster), [("hello:1".into(), 8), ("hello:broken".into(), 5)]);
    cluster.edit::<Deployment>("default", "web", |deployment| deployment.spec.replicas = Some(15));
    turn(&mut cluster);
    // The example in Kubernetes' documentation: of five more replicas, three go to the old set and two to the
    // new one.
    assert_eq!(sets(&cluster), [("hello:1".into(), 11), ("hello:broken".into(), 7)]);
}

#[test]
fn history_beyond_the_limit_is_deleted_oldest_first() {
    let mut cluster = SimulatedCluster::default();
    let mut deployment = deployment(1);
    deployment.spec.revision_history_limit = Some(1);
    cluster.add(deployment);
    complete(&mut cluster);
    for image in ["hello:2", "hello:3", "hello:4"] {
        set_image(&mut cluster, image);
        complete(&mut cluster);
    }
    assert_eq!(sets(&cluster), [("hello:3".into(), 0), ("hello:4".into(), 1)]);
}

#[test]
fn a_replica_set_name_collision_leads_to_another_name() {
    let mut cluster = SimulatedCluster::default();
    let mut probe = SimulatedCluster::default();
    probe.add(deployment(1));
    rest(&mut probe);
    let name = probe.list::<ReplicaSet>()[0].name().to_owned();
    let mut stranger = (*probe.list::<ReplicaSet>()[0]).clone();
    stranger.metadata = named(&name);
    stranger.spec.template = Some(template("other", "other"));
    stranger.spec.selector = selector("other");
    cluster.add(stranger);
    cluster.add(deployment(1));
    complete(&mut cluster);
    assert_eq!(web(&cluster).status.as_ref().unwrap().collision_count, Some(1));
    let ours = cluster.list::<ReplicaSet>().into_iter().filter(|set| set.name() != name).collect::<Vec<_>>();
    assert_eq!((ours.len(), ours[0].spec.replicas), (1, Some(1)));
}

#[test]
fn an_orphaned_set_of_the_same_template_is_adopted() {
    let mut cluster = deployed(2);
    let set = cluster.list::<ReplicaSet>().remove(0);
    cluster.edit::<ReplicaSet>("default", set.name(), |set| set.metadata.owner_references = None);
    rest(&mut cluster);
    assert_eq!(cluster.list::<ReplicaSet>().len(), 1);
    let set = cluster.get::<ReplicaSet>("default", set.name());
    assert!(naru_model::owner::is_controlled_by(&set.metadata, &*web(&cluster)));
}

#[test]
fn annotations_of_a_deployment_are_copied_to_its_replica_sets() {
    let mut cluster = deployed(1);
    cluster.edit::<Deployment>("default", "web", |deployment| {
        let annotations = deployment.metadata.annotations.get_or_insert_default();
        annotations.insert("kubernetes.io/change-cause".into(), "because".into());
        annotations.insert("kubectl.kubernetes.io/last-applied-configuration".into(), "{}".into());
    });
    rest(&mut cluster);
    let set = cluster.list::<ReplicaSet>().remove(0);
    let annotations = set.metadata.annotations.as_ref().unwrap();
    assert_eq!(annotations["kubernetes.io/change-cause"], "because");
    assert!(!annotations.contains_key("kubectl.kubernetes.io/last-applied-configuration"));
}

/// A simple random number generator. Equal seeds give equal tests.
struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % sides.max(1)
    }
}

fn one_thing_happens(cluster: &mut SimulatedCluster, dice: &mut Dice) {
    let pick = |dice: &mut Dice, count: usize| usize::try_from(dice.roll(count as u64)).unwrap();
    match dice.roll(5) {
        0 | 1 => {
            drop(cluster.reconcile(&DEPLOYMENTS as &dyn Controller, &key_of::<Deployment>("default", "web")));
        }
        2 | 3 => {
            let sets = cluster.list::<ReplicaSet>();
            let set = &sets[pick(dice, sets.len())];
            cluster.reconcile(&SETS, &key_of::<ReplicaSet>("default", set.name()));
        }
        _ => {
            let pods = cluster.list::<Pod>();
            if let Some(pod) = pods.get(pick(dice, pods.len())).filter(|pod| !naru_model::pod::is_ready(pod))
            {
                cluster.set_ready("default", pod.name(), true);
            }
            if dice.roll(3) == 0 {
                cluster.finish_pods();
            }
        }
    }
    cluster.advance(1);
}

#[test]
fn a_deployment_with_a_long_name_gets_pods() {
    // One of these has a dot where the name is cut, whatever the length of the hash.
    for name in ["a".repeat(253), "a.".repeat(126) + "a", "a".to_owned() + &"a.".repeat(125) + "a"] {
        let mut cluster = SimulatedCluster::default();
        cluster.add(Deployment { metadata: named(&name), ..deployment(1) });
        cluster.reconcile(&DEPLOYMENTS, &key_of::<Deployment>("default", &name));
        let set = cluster.list::<ReplicaSet>().remove(0);
        assert!(subdomain_name(set.name(), false).is_empty(), "{}", set.name());
        cluster.reconcile(&SETS, &key_of::<ReplicaSet>("default", set.name()));
        let prefix = cluster.list::<Pod>()[0].metadata.generate_name.clone().unwrap();
        assert!(subdomain_name(&prefix, true).is_empty(), "{prefix}");
    }
}

mod system {
    use super::*;

    /// Random rollouts, with slow kubelets, changes in between, and controllers running in any order.
    #[test]
    fn random_rollouts_never_exceed_max_surge_or_max_unavailable() {
        for seed in 0..60 {
            let mut dice = Dice(seed);
            let replicas = i32::try_from(dice.roll(12)).unwrap() + 1;
            let surge = i32::try_from(dice.roll(4)).unwrap();
            let unavailable = i32::try_from(dice.roll(4)).unwrap();
            let mut cluster =
                SimulatedCluster { pods_terminate_slowly: dice.roll(2) == 0, ..SimulatedCluster::default() };
            let mut deployment = deployment(replicas);
            deployment.spec.strategy = Some(rolling(IntOrString::Int(surge), IntOrString::Int(unavailable)));
            cluster.add(deployment);
            complete(&mut cluster);
            cluster.finish_pods();
            complete(&mut cluster);
            let unavailable = if surge == 0 && unavailable == 0 { 1 } else { unavailable.min(replicas) };
            for version in 2..5 {
                set_image(&mut cluster, &format!("hello:{version}"));
                for _ in 0..dice.roll(60) {
                    one_thing_happens(&mut cluster, &mut dice);
                    let active =
                        i32::try_from(cluster.list::<Pod>().iter().filter(|pod| is_active(pod)).count())
                            .unwrap();
                    let ready = cluster.list::<Pod>();
                    let ready =
                        ready.iter().filter(|pod| is_active(pod) && naru_model::pod::is_ready(pod)).count();
                    assert!(active <= replicas + surge, "seed {seed}: {active} pods for {replicas}+{surge}");
                    let least = replicas - unavailable;
                    assert!(
                        i32::try_from(ready).unwrap() >= least,
                        "seed {seed}: {ready} ready, {least} are due"
                    );
                }
            }
            for _ in 0..3 {
                cluster.finish_pods();
                complete(&mut cluster);
            }
            let last = sets(&cluster).pop().unwrap();
            assert_eq!(last, ("hello:4".into(), replicas), "seed {seed}");
            assert_eq!(
                progressing(&cluster).reason.as_deref(),
                Some("NewReplicaSetAvailable"),
                "seed {seed}"
            );
        }
    }
}
