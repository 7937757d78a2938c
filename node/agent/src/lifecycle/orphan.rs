//! Pods that the runtime still has, but the API does not.

use std::{collections::HashMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Pod, PodSpec},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};

use crate::{
    identity::{ANNOTATION_POD_GRACE, PodIdentity},
    pod::{PodView, reconcile::Termination},
};

/// The grace period of an orphan whose sandbox has these annotations.
pub fn grace_seconds(annotations: &HashMap<String, String>) -> i64 {
    let (key, value) = naru_model::pod::TENANT_MARK;
    if annotations.get(key).is_some_and(|found| found == value) {
        return Termination::FORCED_GRACE_SECONDS;
    }
    annotations.get(ANNOTATION_POD_GRACE).and_then(|text| text.parse().ok()).unwrap_or(30)
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tenant_s_orphan_loses_its_grace_period() {
        let mut annotations = HashMap::from([(ANNOTATION_POD_GRACE.to_owned(), "300".to_owned())]);
        assert_eq!(grace_seconds(&annotations), 300);
        annotations.insert("naru.dev/tenant".into(), "true".into());
        assert_eq!(grace_seconds(&annotations), 1);
    }
}
