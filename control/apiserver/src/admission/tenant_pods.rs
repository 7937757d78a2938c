//! Keeps a tenant's pods within its quota: their limits are real, and they stop soon after their deletion.
//!
//! A LimitRange could demand a minimum, but it would not hold for a tenant whose LimitRange is older or was edited.

use k8s_openapi::api::core::v1::{Pod, PodSpec, ResourceRequirements};
use naru_apimachinery::AnyObject;
use naru_model::{ApiError, pod, quantity::Quantity};
use naru_store::Snapshot;
use naru_tenant_profile::MAX_GRACE_SECONDS;

use super::{
    chain::{Plugin, Write},
    tenant_egress::is_tenant,
};
use crate::registry::ApiCall;

/// The resources for which each container needs a limit.
const LIMITED: [&str; 2] = ["cpu", "memory"];

pub(super) struct TenantPods;

impl Plugin for TenantPods {
    fn mutate(&self, write: &Write<'_>, object: &mut dyn AnyObject) -> Result<(), ApiError> {
        if write.is_create()
            && let Some(spec) = object.get_mut::<Pod>().and_then(|pod| pod.spec.as_mut())
            && let Some(seconds) = &mut spec.termination_grace_period_seconds
        {
            *seconds = cap_grace_period(write.view, write.call, *seconds);
        }
        Ok(())
    }

    fn validate(&self, write: &Write<'_>, object: &dyn AnyObject) -> Result<(), ApiError> {
        if let Some(spec) = object.get::<Pod>().and_then(|pod| pod.spec.as_ref())
            && write.sets_resources()
            && is_tenant(write.view, write.call.namespace)
            && let Some(violation) = container_violation(spec).or_else(|| pod_violation(spec))
        {
            return Err(write.refuse(object, format!("in a tenant's namespace, {violation}")));
        }
        Ok(())
    }
}

/// The grace period that the object of `call` gets instead of `seconds`. Warns the client if it is shorter.
pub fn cap_grace_period(view: &Snapshot, call: &ApiCall<'_>, seconds: i64) -> i64 {
    if seconds <= MAX_GRACE_SECONDS || !is_tenant(view, call.namespace) {
        return seconds;
    }
    call.warn([format!(
        "the grace period is shortened to {MAX_GRACE_SECONDS} seconds, the maximum for a tenant"
    )]);
    MAX_GRACE_SECONDS
}

/// A quota counts a limit of zero as nothing, and a node takes it for no limit.
fn container_violation(spec: &PodSpec) -> Option<String> {
    spec.init_containers.iter().flatten().chain(&spec.containers).find_map(|container| {
        let is_unlimited = |name: &&str| match limit(container.resources.as_ref(), name) {
            Some(limit) => limit.is_zero(),
            None => LIMITED.contains(name),
        };
        let name = LIMITED.into_iter().chain(["ephemeral-storage"]).find(is_unlimited)?;
        Some(format!("the container {} needs limits.{name} above zero", container.name))
    })
}

/// A quota counts the pod's own limit instead of its containers', but each WebAssembly container can use all of its own.
fn pod_violation(spec: &PodSpec) -> Option<String> {
    let own = spec.resources.as_ref()?;
    let totals = pod::limits(&PodSpec { resources: None, overhead: None, ..spec.clone() });
    LIMITED.into_iter().find_map(|name| {
        let total = *totals.get(name)?;
        (limit(Some(own), name)? < total)
            .then(|| format!("the pod's limits.{name} must be at least {total}, the sum for its containers"))
    })
}

fn limit(resources: Option<&ResourceRequirements>, name: &str) -> Option<Quantity> {
    Quantity::try_from(resources?.limits.as_ref()?.get(name)?).ok()
}
