//! Rolling updates: decides which outdated pods are replaced next, and which keep the old template.

use k8s_openapi::{
    api::apps::v1::RollingUpdateStatefulSetStrategy, apimachinery::pkg::util::intstr::IntOrString,
};
use naru_model::{
    Object,
    intstr::{Rounding, scaled},
};

use super::reconcile::{Reconciliation, Steps, revision_of};
use crate::framework::Member;

impl Reconciliation<'_> {
    /// Deletes outdated pods from the highest ordinal down, within `maxUnavailable`. With parallel pod management,
    /// outdated pods that are already unavailable are deleted at once.
    pub fn roll(&self, steps: &mut Steps) {
        if self.strategy() == Some("OnDelete") {
            return;
        }
        let available = self.pods.values().filter(|pod| self.is_available(pod)).count();
        let unavailable = self.ordinals.len() - available;
        let first = self.ordinals.start.saturating_add(self.partition().unwrap_or(0));
        let outdated = self.pods.range(first.min(self.ordinals.end)..).rev().map(|(_, pod)| pod);
        let outdated = outdated.filter(|pod| {
            revision_of(pod) != Some(self.latest.name()) && !pod.is_deleting() && !pod.brief.is_terminal
        });
        let (standing, idle): (Vec<&Member>, Vec<&Member>) = outdated.partition(|pod| self.is_available(pod));
        if !self.is_ordered() {
            steps.delete.extend(idle.into_iter().filter_map(|pod| self.delete(pod)));
        }
        let budget = self.max_unavailable().saturating_sub(unavailable);
        steps.delete.extend(standing.into_iter().take(budget).filter_map(|pod| self.delete(pod)));
    }

    /// Whether a new pod with this ordinal gets the old template. It does below the partition or, if no partition was
    /// ever set, until the rollout reaches the ordinal.
    pub fn is_held_back(&self, ordinal: i32) -> bool {
        match self.rolling() {
            Some(rolling) => ordinal < self.ordinals.start.saturating_add(rolling.partition.unwrap_or(0)),
            None if self.strategy() == Some("OnDelete") || !self.is_ordered() => false,
            None => {
                let mut above = self.pods.range(ordinal + 1..).map(|(_, pod)| pod);
                above.any(|pod| revision_of(pod) == Some(self.current.name()))
            }
        }
    }

    fn partition(&self) -> Option<i32> {
        self.rolling()?.partition
    }

    fn max_unavailable(&self) -> usize {
        let one = IntOrString::Int(1);
        let most = self.rolling().and_then(|rolling| rolling.max_unavailable.as_ref()).unwrap_or(&one);
        let replicas = self.set.spec.replicas.unwrap_or(1);
        let count = scaled(most, replicas, Rounding::Down).unwrap_or(1).max(1);
        usize::try_from(count).unwrap_or(1)
    }

    fn strategy(&self) -> Option<&str> {
        self.set.spec.update_strategy.as_ref()?.type_.as_deref()
    }

    fn rolling(&self) -> Option<&RollingUpdateStatefulSetStrategy> {
        self.set.spec.update_strategy.as_ref()?.rolling_update.as_ref()
    }
}
