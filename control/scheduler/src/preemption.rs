//! Chooses pods of lower priority whose deletion lets a pod fit, as kube-scheduler does ("Pod Priority and Preemption" in
//! Kubernetes' documentation).
//!
//! On each node, all pods of lower priority are taken out of the cache. If the pod then fits, they are put back one by one,
//! and those with which it no longer fits are the victims. The filters decide, so every rule counts. **Invariant:** the cache
//! is unchanged afterwards.
//!
//! Specification: <https://kubernetes.io/docs/concepts/scheduling-eviction/pod-priority-preemption/>

use std::{cmp::Reverse, sync::Arc};

use k8s_openapi::{api::policy::v1::PodDisruptionBudget, jiff::Timestamp};
use naru_model::selector;
use naru_store::{Entry, Key, Meta, Scope, Snapshot};

use super::{
    Footprint, PodInfo,
    cache::{Cache, Lifted},
    choose::fits_on_any,
    framework::{ClusterView, Profile},
    preparations::Preparations,
};

/// The search ends when this many nodes are found on which no disruption budget is violated.
const ENOUGH_CANDIDATES: usize = 100;
const BUDGETS: &str = "poddisruptionbudgets.policy";

/// A node, and the pods to delete there. Never without a victim.
#[derive(Debug)]
pub struct Candidate {
    pub node: Arc<str>,
    pub victims: Vec<Arc<Footprint>>,
    /// The number of victims beyond what their disruption budgets allow.
    violations: usize,
}

/// One search for victims.
pub struct Preemption<'a> {
    pub pod: &'a PodInfo,
    pub cache: &'a mut Cache,
    pub objects: &'a Snapshot,
    pub preparations: &'a Preparations,
    pub profile: &'a Profile,
}

impl Preemption<'_> {
    /// The node on which preemption does the least harm. `None` if it helps nowhere, or if the pod may not preempt.
    pub fn find(mut self) -> Option<Candidate> {
        let policy = self.pod.pod.spec.as_ref().and_then(|spec| spec.preemption_policy.as_deref());
        if policy == Some("Never") || self.cache.lowest_priority()? >= self.pod.priority {
            return None;
        }
        let budgets = self.objects.list::<PodDisruptionBudget>(&Scope::all(BUDGETS));
        let nodes = self.cache.nodes().iter().filter(|node| node.node.is_some());
        let (mut candidates, mut harmless) = (Vec::new(), 0);
        for node in nodes.map(|node| node.name.clone()).collect::<Vec<_>>() {
            let Some(candidate) = self.on_node(node, &budgets) else { continue };
            harmless += usize::from(candidate.violations == 0);
            candidates.push(candidate);
            if harmless == ENOUGH_CANDIDATES {
                break;
            }
        }
        candidates.into_iter().min_by_key(|candidate| self.harm(candidate))
    }

    fn on_node(&mut self, node: Arc<str>, budgets: &[Arc<PodDisruptionBudget>]) -> Option<Candidate> {
        let pods = self.cache.node(&node)?.pods.values().filter(|other| other.priority < self.pod.priority);
        let mut lower: Vec<_> = pods.cloned().collect();
        lower.sort_by_cached_key(|other| (Reverse(other.priority), self.created(other), other.key.clone()));
        let violates = violations(lower.iter().map(|other| stored(self.objects, other)), budgets);
        let mut lifted: Vec<_> =
            lower.iter().filter_map(|other| self.cache.lift(&other.key)).zip(violates).collect();
        // Pods that a budget protects get the first chance to stay. Then come the most important ones.
        lifted.sort_by_key(|(_, violates)| !violates);
        let mut victims = Vec::new();
        if self.fits(&node) {
            self.reprieve(&node, &lifted, &mut victims);
        }
        self.put_back(&lifted);
        let violations = victims.iter().filter(|(_, violates)| *violates).count();
        let victims: Vec<_> = victims.into_iter().map(|(victim, _)| victim).collect();
        (!victims.is_empty()).then_some(Candidate { node, victims, violations })
    }

    /// Puts back each of `pods`, in order, with which the pod still fits. Whole halves are tried at once, because a node can
    /// have thousands of pods, and few are victims.
    fn reprieve(&mut self, node: &str, pods: &[(Lifted, bool)], victims: &mut Vec<(Arc<Footprint>, bool)>) {
        self.put_back(pods);
        if self.fits(node) {
            return;
        }
        for (pod, _) in pods {
            self.cache.lift(&pod.footprint.key);
        }
        if let [(only, violates)] = pods {
            return victims.push((only.footprint.clone(), *violates));
        }
        let (first, second) = pods.split_at(pods.len() / 2);
        self.reprieve(node, first, victims);
        self.reprieve(node, second, victims);
    }

    fn put_back(&mut self, pods: &[(Lifted, bool)]) {
        for (pod, _) in pods {
            self.cache.put_back(pod);
        }
    }

    fn fits(&self, node: &str) -> bool {
        let cluster =
            ClusterView { objects: self.objects, cache: self.cache, preparations: self.preparations };
        fits_on_any(self.pod, Vec::from_iter(self.cache.node(node)), cluster, self.profile)
    }

    /// The order of candidates: fewest violated budgets, lowest top priority, lowest sum of priorities, fewest victims, and
    /// then the youngest.
    fn harm(&self, candidate: &Candidate) -> impl Ord + use<> {
        let victims = || candidate.victims.iter();
        let top = victims().map(|victim| victim.priority).max();
        // Priorities can be negative, and one more victim must never lower the sum.
        let sum: i64 = victims().map(|victim| i64::from(victim.priority) - i64::from(i32::MIN)).sum();
        let oldest =
            victims().filter(|victim| Some(victim.priority) == top).map(|victim| self.created(victim)).min();
        (candidate.violations, top, sum, candidate.victims.len(), Reverse(oldest))
    }

    fn created(&self, pod: &Footprint) -> Timestamp {
        stored(self.objects, pod).and_then(|pod| pod.meta.creation_timestamp).unwrap_or(Timestamp::MAX)
    }
}

/// The stored pod, for the metadata that its footprint lacks.
pub fn stored(objects: &Snapshot, pod: &Footprint) -> Option<Arc<Entry>> {
    objects.get(&Key::new("pods", pod.namespace(), pod.name()))
}

/// For each pod, whether deleting it and all before it exceeds one of its disruption budgets.
fn violations(
    pods: impl Iterator<Item = Option<Arc<Entry>>>,
    budgets: &[Arc<PodDisruptionBudget>],
) -> Vec<bool> {
    let allowed = |budget: &Arc<PodDisruptionBudget>| {
        budget.status.as_ref().and_then(|status| status.disruptions_allowed)
    };
    let mut remaining: Vec<i32> = budgets.iter().map(|budget| allowed(budget).unwrap_or(0)).collect();
    let violates = |pod: Option<Arc<Entry>>| {
        let mut violates = false;
        for (budget, remaining) in budgets.iter().zip(&mut remaining) {
            if pod.as_ref().is_some_and(|pod| counts_against(&pod.meta, budget)) {
                *remaining -= 1;
                violates |= *remaining < 0;
            }
        }
        violates
    };
    pods.map(violates).collect()
}

/// Whether the budget covers the pod, and has not counted it as disrupted already.
fn counts_against(pod: &Meta, budget: &PodDisruptionBudget) -> bool {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let disrupted = budget.status.as_ref().and_then(|status| status.disrupted_pods.as_ref());
    budget.metadata.namespace.as_deref() == Some(&pod.namespace)
        && selector.is_some_and(|selector| selector::matches_api(selector, Some(&*pod.labels)))
        && !disrupted.is_some_and(|pods| pods.contains_key(&pod.name))
}
