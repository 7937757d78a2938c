//! Gives new pods their priority (see `priority`), and tolerations for nodes that are not ready or
//! unreachable.

use k8s_openapi::api::core::v1::{Pod, Toleration};

use super::priority::{self, DefaultClass};
use naru_model::ApiError;
use naru_store::Store;

use crate::registry::ApiCall;

/// Time that a pod may stay on a node that is not ready or unreachable, in seconds.
const TOLERATED_SECONDS: i64 = 300;

pub(super) fn admit_create(
    store: &Store,
    default: &DefaultClass,
    call: &ApiCall<'_>,
    pod: &mut Pod,
) -> Result<(), ApiError> {
    add_default_tolerations(pod);
    let name = pod.metadata.name.clone().unwrap_or_default();
    priority::of_pod(store, default, call, &name, pod.spec.get_or_insert_default())
}

/// Adds the default not-ready and unreachable tolerations, unless the pod already tolerates these taints.
pub(super) fn add_default_tolerations(pod: &mut Pod) {
    let Some(spec) = pod.spec.as_mut() else { return };
    for key in ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"] {
        let tolerations = spec.tolerations.get_or_insert_default();
        let is_tolerated = tolerations.iter().any(|toleration| {
            toleration.key.as_deref().is_none_or(|tolerated| tolerated.is_empty() || tolerated == key)
                && toleration
                    .effect
                    .as_deref()
                    .is_none_or(|effect| effect.is_empty() || effect == "NoExecute")
        });
        if !is_tolerated {
            tolerations.push(Toleration {
                key: Some(key.into()),
                operator: Some("Exists".into()),
                effect: Some("NoExecute".into()),
                toleration_seconds: Some(TOLERATED_SECONDS),
                value: None,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodSpec;

    use super::*;

    fn keys(pod: &Pod) -> Vec<(String, Option<i64>)> {
        let tolerations = pod.spec.as_ref().and_then(|spec| spec.tolerations.clone()).unwrap_or_default();
        tolerations
            .into_iter()
            .map(|toleration| (toleration.key.unwrap_or_default(), toleration.toleration_seconds))
            .collect()
    }

    #[test]
    fn default_tolerations_are_added_unless_the_pod_has_its_own() {
        let own = Toleration {
            key: Some("node.kubernetes.io/unreachable".into()),
            operator: Some("Exists".into()),
            toleration_seconds: Some(7),
            ..Toleration::default()
        };
        let spec = PodSpec { tolerations: Some(vec![own]), ..PodSpec::default() };
        let mut pod = Pod { spec: Some(spec), ..Pod::default() };
        add_default_tolerations(&mut pod);
        add_default_tolerations(&mut pod);
        let expected = [
            ("node.kubernetes.io/unreachable".to_owned(), Some(7)),
            ("node.kubernetes.io/not-ready".to_owned(), Some(300)),
        ];
        assert_eq!(keys(&pod), expected);
    }
}
