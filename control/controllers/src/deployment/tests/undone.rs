//! Rollouts that are undone. Controllers run only when an event or a timer of theirs causes it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::util::intstr::IntOrString};
use naru_model::{Object, pod::is_active};
use naru_store::{Entry, Key};

use super::{DEPLOYMENTS, Dice, SETS, complete, deployment, progressing, rest, rolling, set_image, sets};
use crate::{
    framework::{Change, Controller},
    testing::SimulatedCluster,
};

/// Controllers that reconcile a key only because something relevant has changed, or because they scheduled it.
struct Woken {
    seen: BTreeMap<Key, Arc<Entry>>,
    /// The keys to reconcile, each with its controller (0: Deployments).
    queue: BTreeSet<(usize, Key)>,
}

impl Woken {
    fn new() -> Self {
        Self { seen: BTreeMap::new(), queue: BTreeSet::new() }
    }

    fn controller(index: usize) -> &'static dyn Controller {
        [&DEPLOYMENTS as &dyn Controller, &SETS][index]
    }

    /// Queues the keys that are affected by the changes since the last call.
    fn notice(&mut self, cluster: &SimulatedCluster) {
        let resources = ["deployments.apps", "replicasets.apps", "pods"];
        let entries = resources.iter().flat_map(|resource| cluster.cache.entries(resource, None));
        let now: BTreeMap<_, _> = entries.map(|entry| (entry.key.clone(), entry.clone())).collect();
        let mut changes = Vec::new();
        for (key, entry) in &now {
            let previous = self.seen.get(key);
            if previous.is_none_or(|previous| previous.revision != entry.revision) {
                changes.push(Change { entry, previous, is_deleted: false });
            }
        }
        let gone = self.seen.iter().filter(|(key, _)| !now.contains_key(*key));
        changes.extend(gone.map(|(_, entry)| Change { entry, previous: None, is_deleted: true }));
        for change in changes {
            for index in 0..2 {
                let queue = &mut self.queue;
                let enqueue = &mut |key| {
                    queue.insert((index, key));
                };
                Self::controller(index).concerns(&change, &cluster.cache, enqueue);
            }
        }
        self.seen = now;
    }

    /// Runs one of the queued reconciles. Returns false if there was none.
    fn step(&mut self, cluster: &mut SimulatedCluster, dice: &mut Dice) -> bool {
        self.notice(cluster);
        let count = self.queue.len() as u64;
        if count == 0 {
            return false;
        }
        let at = usize::try_from(dice.roll(count)).unwrap();
        let (index, key) = self.queue.iter().nth(at).unwrap().clone();
        self.queue.remove(&(index, key.clone()));
        cluster.reconcile(Self::controller(index), &key);
        true
    }

    fn rest(&mut self, cluster: &mut SimulatedCluster, dice: &mut Dice) {
        for _ in 0..2000 {
            if !self.step(cluster, dice) {
                return;
            }
        }
        panic!("the controllers do not come to rest: {:?}", sets(cluster));
    }
}

/// As in Kubernetes: after a rollback, no pods of the other set are deleted until those of the restored
/// template are available.
#[test]
fn an_undone_rollout_keeps_the_newer_pods_until_the_older_are_available() {
    let mut cluster = SimulatedCluster::default();
    cluster.add(deployment(3));
    rest(&mut cluster);
    set_image(&mut cluster, "hello:2");
    rest(&mut cluster);
    assert_eq!(sets(&cluster), [("hello:1".into(), 3), ("hello:2".into(), 1)]);
    set_image(&mut cluster, "hello:1");
    rest(&mut cluster);
    assert_eq!(sets(&cluster), [("hello:2".into(), 1), ("hello:1".into(), 3)]);
    complete(&mut cluster);
    assert_eq!(sets(&cluster), [("hello:2".into(), 0), ("hello:1".into(), 3)]);
}

mod system {
    use super::*;

    /// Rollouts of an image that never becomes ready, undone at random moments. Nothing is reconciled without an event, so
    /// anything that a controller misses would never be corrected.
    #[test]
    fn an_undone_rollout_deletes_all_pods_that_never_became_available() {
        for seed in 0..200 {
            let mut dice = Dice(seed);
            let replicas = i32::try_from(dice.roll(6)).unwrap() + 1;
            let (surge, unavailable) = (dice.roll(3), dice.roll(3));
            let mut cluster =
                SimulatedCluster { pods_terminate_slowly: dice.roll(2) == 0, ..SimulatedCluster::default() };
            let mut deployment = deployment(replicas);
            let [surge, unavailable] =
                [surge, unavailable].map(|count| IntOrString::Int(i32::try_from(count).unwrap()));
            deployment.spec.strategy = Some(rolling(surge, unavailable));
            cluster.add(deployment);
            let mut woken = Woken::new();
            // Sometimes, the first image is not ready either when the second one comes.
            let is_first_ready = dice.roll(3) > 0;
            let good_pods_get_ready = |cluster: &mut SimulatedCluster| {
                for pod in cluster.list::<Pod>() {
                    let is_good =
                        pod.spec.as_ref().unwrap().containers[0].image.as_deref() == Some("hello:1");
                    if is_good && is_active(&pod) && !naru_model::pod::is_ready(&pod) {
                        cluster.set_ready("default", pod.name(), true);
                    }
                }
            };
            woken.rest(&mut cluster, &mut dice);
            if is_first_ready {
                good_pods_get_ready(&mut cluster);
                woken.rest(&mut cluster, &mut dice);
            }
            set_image(&mut cluster, "hello:broken");
            for _ in 0..dice.roll(30) {
                woken.step(&mut cluster, &mut dice);
            }
            set_image(&mut cluster, "hello:1");
            for _ in 0..20 {
                woken.rest(&mut cluster, &mut dice);
                good_pods_get_ready(&mut cluster);
                cluster.finish_pods();
            }
            woken.rest(&mut cluster, &mut dice);
            let left = sets(&cluster);
            assert!(
                left.iter().all(|(image, count)| *count == if image == "hello:1" { replicas } else { 0 }),
                "seed {seed}: {left:?}"
            );
            let pods = cluster.list::<Pod>();
            assert_eq!(pods.len(), usize::try_from(replicas).unwrap(), "seed {seed}");
            assert_eq!(
                progressing(&cluster).reason.as_deref(),
                Some("NewReplicaSetAvailable"),
                "seed {seed}"
            );
        }
    }
}
