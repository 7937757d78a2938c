//! The status of a DaemonSet.

use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetStatus};

use super::{placement::NodeEligibility, reconcile::Reconciliation};
use crate::{
    common::nonzero,
    framework::{Plan, Write},
};

/// Writes the status if it has changed, and schedules the next reconcile if it will change with time.
pub fn report(reconciliation: &Reconciliation<'_>, collisions: Option<i32>, plan: &mut Plan) {
    let pods = reconciliation.sites.iter().flat_map(|site| &site.pods);
    if let Some(soonest) =
        pods.filter_map(|pod| reconciliation.available_in(pod)).filter(|wait| !wait.is_zero()).min()
    {
        plan.requeue_after(soonest);
    }
    let new = DaemonSetStatus { collision_count: collisions, ..status(reconciliation) };
    if reconciliation.set.status.as_ref() != Some(&new) {
        let set = DaemonSet { status: Some(new), ..reconciliation.set.clone() };
        plan.at_once(Write::update_status(set));
    }
}

/// Computes the DaemonSet's status. If a node has several pods, only the first is counted.
fn status(reconciliation: &Reconciliation<'_>) -> DaemonSetStatus {
    let (wanted, unwanted): (Vec<_>, Vec<_>) =
        reconciliation.sites.iter().partition(|site| site.eligibility == NodeEligibility::MustRun);
    let count = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
    let pods: Vec<_> = wanted.iter().filter_map(|site| site.pods.first()).collect();
    let (desired, available) =
        (count(wanted.len()), count(pods.iter().filter(|pod| reconciliation.is_available(pod)).count()));
    DaemonSetStatus {
        collision_count: None,
        conditions: reconciliation.set.status.as_ref().and_then(|status| status.conditions.clone()),
        current_number_scheduled: count(pods.len()),
        desired_number_scheduled: desired,
        number_available: nonzero(available),
        number_misscheduled: count(unwanted.iter().filter(|site| !site.pods.is_empty()).count()),
        number_ready: count(pods.iter().filter(|pod| pod.brief.is_ready).count()),
        number_unavailable: nonzero(desired - available),
        observed_generation: reconciliation.set.metadata.generation,
        updated_number_scheduled: nonzero(count(
            pods.iter().filter(|pod| reconciliation.is_current(pod)).count(),
        )),
    }
}
