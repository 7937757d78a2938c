//! Marks the pods of a namespace that has a worker process, is `restricted` or is a tenant's, so that runtimes need not know namespaces.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use naru_apimachinery::AnyObject;
use naru_model::{
    ApiError,
    pod::{NAMESPACE_UID, NO_LINK_LOCAL, PROCESS_ISOLATION, TENANT_MARK},
    telemetry::APPLICATION_VERSION,
    tenant,
};
use naru_store::Key;

use super::chain::{Plugin, Write};

pub(super) struct Isolation;

impl Plugin for Isolation {
    /// Also on updates: a pod without the annotation would lose its isolation at its next restart.
    fn mutate(&self, write: &Write<'_>, object: &mut dyn AnyObject) -> Result<(), ApiError> {
        let Some(pod) = object.get_mut::<Pod>() else { return Ok(()) };
        for (key, value) in corrections(write, pod) {
            let annotations = pod.metadata.annotations.get_or_insert_default();
            match value {
                Some(value) => annotations.insert(key.into(), value),
                None => annotations.remove(key),
            };
        }
        Ok(())
    }

    /// Mutating webhooks run after this plugin.
    fn validate(&self, write: &Write<'_>, object: &dyn AnyObject) -> Result<(), ApiError> {
        if let Some((key, _)) = object.get::<Pod>().and_then(|pod| corrections(write, pod).pop()) {
            let message = format!("the pods of this namespace must keep the annotation {key} as it is");
            return Err(write.refuse(object, message));
        }
        Ok(())
    }
}

/// The annotations that the pod lacks, and with `None` those that it must not have.
fn corrections(write: &Write<'_>, pod: &Pod) -> Vec<(&'static str, Option<String>)> {
    let Some(namespace) = write.view.get(&Key::new("namespaces", "", write.call.namespace)) else {
        return Vec::new();
    };
    let (labels, annotations) = (&*namespace.meta.labels, pod.metadata.annotations.as_ref());
    // Nodes take this mark as proof that the pod has passed the tenant profile, so it never changes.
    let is_tenant = has(write.old.map_or(Some(labels), |old| old.meta().annotations.as_ref()), TENANT_MARK);
    let is_isolated = is_tenant || has(Some(labels), PROCESS_ISOLATION);
    let has_version = annotations.is_some_and(|all| all.contains_key(APPLICATION_VERSION));
    let needs_uid = has_version || is_isolated || has(annotations, PROCESS_ISOLATION);
    let marks: [(bool, (&'static str, &str)); 4] = [
        (is_tenant, TENANT_MARK),
        (is_isolated, PROCESS_ISOLATION),
        (tenant::is_restricted(labels), NO_LINK_LOCAL),
        (needs_uid, (NAMESPACE_UID, &*namespace.meta.uid)),
    ];
    let missing = marks.into_iter().filter(|(is_needed, mark)| *is_needed && !has(annotations, *mark));
    let forged = (!is_tenant && has(annotations, TENANT_MARK)).then_some((TENANT_MARK.0, None));
    missing.map(|(_, (key, value))| (key, Some(value.to_owned()))).chain(forged).collect()
}

fn has(map: Option<&BTreeMap<String, String>>, (key, value): (&str, &str)) -> bool {
    map.and_then(|all| all.get(key)).is_some_and(|found| found == value)
}
