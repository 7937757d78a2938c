//! Marks the pods of a namespace that has a worker process, so that runtimes need not know namespaces.

use k8s_openapi::api::core::v1::{Namespace, Pod};
use naru_apimachinery::AnyObject;
use naru_model::{ApiError, pod::PROCESS_ISOLATION};
use naru_store::Key;

use super::chain::{Plugin, Write};

pub(super) struct ProcessIsolation;

impl Plugin for ProcessIsolation {
    /// Also on updates: a pod without the annotation would run in the shared process after its next restart.
    fn mutate(&self, write: &Write<'_>, object: &mut dyn AnyObject) -> Result<(), ApiError> {
        if let Some(pod) = object.get_mut::<Pod>().filter(|pod| is_missing(write, pod)) {
            let (key, value) = PROCESS_ISOLATION;
            pod.metadata.annotations.get_or_insert_default().insert(key.into(), value.into());
        }
        Ok(())
    }

    /// Mutating webhooks run after this plugin.
    fn validate(&self, write: &Write<'_>, object: &dyn AnyObject) -> Result<(), ApiError> {
        if object.get::<Pod>().is_some_and(|pod| is_missing(write, pod)) {
            let message =
                format!("the pods of this namespace must keep the annotation {}", PROCESS_ISOLATION.0);
            return Err(write.refuse(object, message));
        }
        // A misspelt value would look like isolation.
        let (key, value) = PROCESS_ISOLATION;
        let label =
            object.get::<Namespace>().and_then(|namespace| namespace.metadata.labels.as_ref()?.get(key));
        if label.is_some_and(|found| found != value) {
            return Err(write.refuse(object, format!("the label {key} can only be {value:?}")));
        }
        Ok(())
    }
}

/// Whether the pod's namespace has the label, and the pod lacks the annotation.
fn is_missing(write: &Write<'_>, pod: &Pod) -> bool {
    let (key, value) = PROCESS_ISOLATION;
    let namespace = write.view.get(&Key::new("namespaces", "", write.call.namespace));
    let annotation = pod.metadata.annotations.as_ref().and_then(|all| all.get(key));
    namespace.is_some_and(|namespace| namespace.meta.labels.get(key).is_some_and(|found| found == value))
        && annotation.is_none_or(|found| found != value)
}
