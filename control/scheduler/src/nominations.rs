//! The nodes on which pods wait for the victims of their preemption to terminate.
//!
//! A nominated pod counts on its node for all pods that have no higher priority, so that they do not take what it frees.

use std::sync::Arc;

use ahash::AHashMap;

use super::{Footprint, PodInfo, PodKey, cache::Cache};

#[derive(Default)]
pub struct Nominations(AHashMap<PodKey, Nomination>);

pub struct Nomination {
    pub pod: Arc<Footprint>,
    pub node: Arc<str>,
    /// Empty if an earlier scheduler has chosen them.
    pub victims: Vec<Arc<Footprint>>,
}

impl Nomination {
    /// Whether one of the victims is still on the node.
    pub fn has_victims(&self, cache: &Cache) -> bool {
        self.victims.iter().any(|victim| cache.pod(&victim.key).is_some_and(|pod| pod.uid() == victim.uid()))
    }
}

impl Nominations {
    pub fn get(&self, key: &str) -> Option<&Nomination> {
        self.0.get(key)
    }

    pub fn insert(&mut self, nomination: Nomination) {
        self.0.insert(nomination.pod.key.clone(), nomination);
    }

    /// Removes a pod's nomination, and returns its node.
    pub fn remove(&mut self, key: &str) -> Option<Arc<str>> {
        self.0.remove(key).map(|nomination| nomination.node)
    }

    pub fn on_node<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a Nomination> {
        self.0.values().filter(move |nomination| *nomination.node == *node)
    }

    /// Assumes the nominated pods that `pod` must leave their place, and returns them for [`Cache::forget`].
    pub fn assume_for(&self, pod: &PodInfo, cache: &mut Cache) -> Vec<Arc<Footprint>> {
        let others =
            self.0.values().filter(|other| other.pod.priority >= pod.priority && other.pod.key != pod.key);
        let assume = |other: &Nomination| {
            cache.assume(other.pod.clone(), &other.node);
            other.pod.clone()
        };
        others.map(assume).collect()
    }
}
