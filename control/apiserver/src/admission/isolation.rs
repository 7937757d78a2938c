//! Marks the pods of a namespace that has a worker process, is `restricted` or is a tenant's, so that runtimes need not know namespaces.

use k8s_openapi::api::core::v1::Pod;
use naru_apimachinery::AnyObject;
use naru_model::{
    ApiError,
    pod::{NAMESPACE_UID, NO_LINK_LOCAL, PROCESS_ISOLATION, TENANT_MARK},
    telemetry::APPLICATION_VERSION,
};
use naru_store::Key;

use super::chain::{Plugin, Write};

/// A label or an annotation, and its value.
type Mark = (&'static str, &'static str);

/// Labels of namespaces, each with the annotation that their pods get.
const MARKS: [(Mark, Mark); 3] = [
    (TENANT_MARK, TENANT_MARK),
    (PROCESS_ISOLATION, PROCESS_ISOLATION),
    (("pod-security.kubernetes.io/enforce", "restricted"), NO_LINK_LOCAL),
];

pub(super) struct Isolation;

impl Plugin for Isolation {
    /// Also on updates: a pod without the annotation would lose its isolation at its next restart.
    fn mutate(&self, write: &Write<'_>, object: &mut dyn AnyObject) -> Result<(), ApiError> {
        let Some(pod) = object.get_mut::<Pod>() else { return Ok(()) };
        for (key, value) in missing(write, pod) {
            pod.metadata.annotations.get_or_insert_default().insert(key.into(), value);
        }
        Ok(())
    }

    /// Mutating webhooks run after this plugin.
    fn validate(&self, write: &Write<'_>, object: &dyn AnyObject) -> Result<(), ApiError> {
        if let Some((key, _)) = object.get::<Pod>().and_then(|pod| missing(write, pod).pop()) {
            let message = format!("the pods of this namespace must keep the annotation {key}");
            return Err(write.refuse(object, message));
        }
        Ok(())
    }
}

/// The annotations that the pod lacks, although its namespace has their labels.
fn missing(write: &Write<'_>, pod: &Pod) -> Vec<(&'static str, String)> {
    let Some(namespace) = write.view.get(&Key::new("namespaces", "", write.call.namespace)) else {
        return Vec::new();
    };
    let has_label = |(key, value): Mark| namespace.meta.labels.get(key).is_some_and(|found| found == value);
    let has_annotation = |(key, value): (&str, &str)| {
        pod.metadata.annotations.as_ref().and_then(|all| all.get(key)).is_some_and(|found| found == value)
    };
    let mut wanted: Vec<(&'static str, &str)> =
        MARKS.into_iter().filter(|(label, _)| has_label(*label)).map(|(_, annotation)| annotation).collect();
    let has_version =
        pod.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(APPLICATION_VERSION));
    if has_version || has_label(PROCESS_ISOLATION) || has_annotation(PROCESS_ISOLATION) {
        wanted.push((NAMESPACE_UID, &namespace.meta.uid));
    }
    wanted.retain(|annotation| !has_annotation(*annotation));
    wanted.into_iter().map(|(key, value)| (key, value.to_owned())).collect()
}
