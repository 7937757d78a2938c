//! The status of a DaemonSet.

use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetStatus};

use super::{placement::NodeEligibility, reconcile::Look};
use crate::{
    common::nonzero,
    framework::{Plan, Write},
};

/// Writes the status if it has changed, and schedules the next reconcile if it will change with time.
pub fn report(look: &Look<'_>, collisions: Option<i32>, plan: &mut Plan) {
    let pods = look.sites.iter().flat_map(|site| &site.pods);
    if let Some(soonest) = pods.filter_map(|pod| look.available_in(pod)).filter(|wait| !wait.is_zero()).min()
    {
        plan.look_again(soonest);
    }
    let new = DaemonSetStatus { collision_count: collisions, ..status(look) };
    if look.set.status.as_ref() != Some(&new) {
        let set = DaemonSet { status: Some(new), ..look.set.clone() };
        plan.at_once(Write::update_status(set));
    }
}

/// If a node has several pods, only the first one is counted.
fn status(look: &Look<'_>) -> DaemonSetStatus {
    let (wanted, unwanted): (Vec<_>, Vec<_>) =
        look.sites.iter().partition(|site| site.eligibility == NodeEligibility::MustRun);
    let count = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
    let pods: Vec<_> = wanted.iter().filter_map(|site| site.pods.first()).collect();
    let (desired, available) =
        (count(wanted.len()), count(pods.iter().filter(|pod| look.is_available(pod)).count()));
    DaemonSetStatus {
        collision_count: None,
        conditions: look.set.status.as_ref().and_then(|status| status.conditions.clone()),
        current_number_scheduled: count(pods.len()),
        desired_number_scheduled: desired,
        number_available: nonzero(available),
        number_misscheduled: count(unwanted.iter().filter(|site| !site.pods.is_empty()).count()),
        number_ready: count(pods.iter().filter(|pod| pod.brief.is_ready).count()),
        number_unavailable: nonzero(desired - available),
        observed_generation: look.set.metadata.generation,
        updated_number_scheduled: nonzero(count(pods.iter().filter(|pod| look.is_current(pod)).count())),
    }
}
