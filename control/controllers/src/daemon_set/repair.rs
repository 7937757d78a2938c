//! Finds missing, failed and surplus pods on each node.

use super::{
    placement::NodeEligibility,
    reconcile::{Reconciliation, Site, Steps},
};
use crate::{
    common::emit_event,
    framework::{Event, Member},
};

impl Reconciliation<'_> {
    /// The changes that are necessary regardless of a rollout.
    pub fn repair(&self) -> Steps {
        let mut steps = Steps { delete: self.lost.clone(), ..Steps::default() };
        let may_be_two = self.max_surge() > 0;
        for site in &self.sites {
            match site.eligibility {
                NodeEligibility::MustNotRun => steps.delete.extend(staying(site).cloned()),
                NodeEligibility::MustRun if site.pods.is_empty() => steps.create.push(site.node.clone()),
                NodeEligibility::MustRun | NodeEligibility::MayStay => {
                    self.remove_surplus(site, may_be_two, &mut steps);
                }
            }
        }
        steps
    }

    fn remove_surplus(&self, site: &Site, may_be_two: bool, steps: &mut Steps) {
        let (terminated, running): (Vec<_>, Vec<_>) = staying(site).partition(|pod| pod.brief.is_terminal);
        let mut is_waiting = false;
        for pod in terminated {
            is_waiting |= !self.delete_finished_pod(site, pod, steps);
        }
        if !may_be_two {
            steps.delete.extend(running.into_iter().skip(1).cloned());
        } else if running.is_empty() {
            // If two pods per node are allowed, a new one need not wait until the old one is deleted.
            if site.eligibility == NodeEligibility::MustRun && !is_waiting {
                steps.create.push(site.node.clone());
            }
        } else {
            self.remove_duplicates(&running, steps);
        }
    }

    /// Keeps at most one pod of the current template and one older pod. Both stay only while the new one is
    /// not available and the old one is ready.
    fn remove_duplicates(&self, running: &[&Member], steps: &mut Steps) {
        let (new, old): (Vec<&Member>, Vec<&Member>) =
            running.iter().copied().partition(|pod| self.is_current(pod));
        steps.delete.extend(new.iter().skip(1).chain(old.iter().skip(1)).map(|pod| (*pod).clone()));
        if let (Some(new), Some(old)) = (new.first(), old.first())
            && (!old.brief.is_ready || self.is_available(new))
        {
            steps.delete.push((*old).clone());
        }
    }

    /// Deletes a finished pod, so that it can be replaced. Returns false if that must wait, because pods on
    /// this node have failed recently.
    fn delete_finished_pod(&self, site: &Site, pod: &Member, steps: &mut Steps) -> bool {
        let (node, now) = (&site.node, self.view.now);
        let path = format!("{}/{}", pod.entry.meta.namespace, pod.name());
        let event = if pod.brief.has_succeeded {
            let message = format!("Found succeeded daemon pod {path} on node {node}, will try to delete it");
            Event::normal("SucceededDaemonPod", message)
        } else {
            let wait = self.failures.wait(self.set, node, now);
            if !wait.is_zero() {
                steps.again = Some(steps.again.map_or(wait, |again| again.min(wait)));
                return false;
            }
            steps.records.push(self.failures.record(self.set, node, now));
            let message = format!("Found failed daemon pod {path} on node {node}, will try to kill it");
            Event::warning("FailedDaemonPod", message)
        };
        steps.records.push(emit_event(self.set, event));
        steps.delete.push(pod.clone());
        true
    }
}

fn staying(site: &Site) -> impl Iterator<Item = &Member> {
    site.pods.iter().filter(|pod| !pod.is_deleting())
}
