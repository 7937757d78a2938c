//! Pods that the runtime still has, but the API does not.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Pod, PodSpec},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};

use crate::{identity::PodIdentity, pod::PodView};

/// A stub for an orphaned pod, known only from the runtime's labels. It is enough to stop the pod within its grace
/// period.
pub fn orphan(identity: &PodIdentity, grace_seconds: i64) -> PodView {
    let pod = Pod {
        metadata: ObjectMeta {
            name: Some(identity.name.clone()),
            namespace: Some(identity.namespace.clone()),
            uid: Some(identity.uid.clone()),
            deletion_timestamp: Some(Time(Timestamp::now())),
            deletion_grace_period_seconds: Some(grace_seconds),
            ..Default::default()
        },
        spec: Some(PodSpec { termination_grace_period_seconds: Some(grace_seconds), ..Default::default() }),
        status: None,
    };
    PodView::new(Arc::new(pod)).expect("it has a spec")
}
