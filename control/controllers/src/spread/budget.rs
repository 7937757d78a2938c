//! The PodDisruptionBudget that lets a drain take all but one of a Deployment's pods.
//!
//! There is none with one replica or one node, where a drain would wait for ever. There is none beside a user's own
//! budget either, since a pod with two budgets cannot be evicted at all.

use std::sync::Arc;

use k8s_openapi::{
    api::{
        apps::v1::Deployment,
        policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec},
    },
    apimachinery::pkg::{apis::meta::v1::ObjectMeta, util::intstr::IntOrString},
};
use naru_model::{
    Object as _,
    owner::{controller_reference, is_controlled_by},
    selector::matches_api,
    spread::LABEL,
};
use naru_store::Entry;

use super::{SuitableNodes, is_marked, mark};
use crate::{
    common::{is_deleting, reference},
    framework::{Cache, Event, Report, Write, controller_of, decoded},
};

/// Creates or deletes the Deployment's budget, which has the Deployment's name.
pub fn write(deployment: &Deployment, nodes: &SuitableNodes, cache: &Cache) -> Option<Write> {
    let is_wanted =
        nodes.count > 1 && deployment.spec.replicas > Some(1) && !has_other_budget(deployment, cache);
    match cache.get::<PodDisruptionBudget>(deployment.namespace(), deployment.name()) {
        None => is_wanted.then(|| create(deployment)),
        Some(budget) => {
            let is_own = is_marked(&budget.metadata)
                && is_controlled_by(&budget.metadata, deployment)
                && !is_deleting(&*budget);
            (is_own && !is_wanted).then(|| Write::delete(&*budget))
        }
    }
}

/// Whether a budget is one of those that [`write`] creates.
pub fn is_of_deployment(budget: &Entry) -> bool {
    budget.meta.labels.contains_key(LABEL)
        && controller_of(&budget.meta).is_some_and(|owner| owner.kind == "Deployment")
}

fn has_other_budget(deployment: &Deployment, cache: &Cache) -> bool {
    let labels = deployment.spec.template.metadata.as_ref().and_then(|metadata| metadata.labels.as_ref());
    let selects = |budget: Arc<PodDisruptionBudget>| {
        let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        selector.is_some_and(|selector| matches_api(selector, labels))
    };
    let others = cache.budgets_in(deployment.namespace()).filter(|budget| !is_of_deployment(budget));
    others.filter_map(decoded::<PodDisruptionBudget>).any(selects)
}

fn create(deployment: &Deployment) -> Write {
    let mut metadata = ObjectMeta {
        name: deployment.metadata.name.clone(),
        namespace: deployment.metadata.namespace.clone(),
        owner_references: Some(vec![controller_reference(deployment)]),
        ..ObjectMeta::default()
    };
    mark(&mut metadata);
    let spec = PodDisruptionBudgetSpec {
        selector: Some(deployment.spec.selector.clone()),
        min_available: Some(IntOrString::Int(1)),
        max_unavailable: None,
        // A version that fails on all nodes must not block a drain.
        unhealthy_pod_eviction_policy: Some("AlwaysAllow".into()),
    };
    Write::create(PodDisruptionBudget { metadata, spec: Some(spec), status: None }).reported(Report {
        about: reference(deployment),
        success: None,
        failure: Some(Event::warning("FailedCreate", "Error creating a PodDisruptionBudget: {error}")),
    })
}
