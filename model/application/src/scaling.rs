//! The number of an application's pods, and their fate without requests or without their node.

use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{PodSpec, Toleration, Volume},
};
use naru_model::{
    sleep::IDLE_TIMEOUT,
    spread::{self, DEFAULT_REPLICAS},
};

use crate::{
    ApplicationSpec, Exposure, ProgramKind,
    http_server::is_http_server,
    manifest::{annotation, retain, volumes},
};

/// The pod annotation with the time after which its node unloads it.
pub(crate) const POD_IDLE_TIMEOUT: &str = "wasm.naru.dev/idle-timeout";

/// The idle timeout during a rollout. Without any, connections would not wait for the first pod.
const ROLLOUT_IDLE_TIMEOUT: &str = "1h";
const DEFAULT_IDLE_TIMEOUT: &str = "1m";
/// The time for which a pod without a claim stays on a node that counts as lost.
const LOST_NODE_SECONDS: i64 = 10;

/// The fate of pods that have had no requests for a time, such as `1m`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Idling<'a> {
    Never,
    /// Their nodes unload them.
    InPlace(&'a str),
    /// They are deleted.
    ToZero(&'a str),
}

impl<'a> Idling<'a> {
    pub fn of(spec: &'a ApplicationSpec, program: ProgramKind) -> Self {
        let exposure = spec.expose.unwrap_or_default();
        let is_chosen = spec.idle_timeout.is_some() || spec.scale_to_zero;
        let runs_by_default = exposure == Exposure::Tcp || program == ProgramKind::Process;
        let cannot_idle = matches!(program, ProgramKind::Subscriber | ProgramKind::WithService)
            || exposure == Exposure::None;
        let timeout = spec.idle_timeout.as_deref().unwrap_or(DEFAULT_IDLE_TIMEOUT);
        if cannot_idle || (runs_by_default && !is_chosen) {
            Self::Never
        } else if !spec.scale_to_zero && program != ProgramKind::Process {
            // This is in the pod template, so it must not depend on the number of pods.
            Self::InPlace(timeout)
        } else if spec.replicas == Some(0) {
            Self::Never
        } else {
            Self::ToZero(timeout)
        }
    }
}

/// Whether the Deployment has no pods while it is idle.
pub fn scales_to_zero(deployment: &Deployment) -> bool {
    annotation(&deployment.metadata, IDLE_TIMEOUT).is_some()
}

/// Gives the Deployment at least one pod, which may take longer to start than the idle timeout.
pub fn keep_awake(deployment: &mut Deployment) {
    let is_asleep = deployment.spec.replicas < Some(1);
    deployment.spec.replicas = deployment.spec.replicas.max(Some(1));
    for (name, value) in deployment.metadata.annotations.iter_mut().flatten() {
        match name.as_str() {
            DEFAULT_REPLICAS if is_asleep => *value = "1".into(),
            IDLE_TIMEOUT => *value = ROLLOUT_IDLE_TIMEOUT.into(),
            _ => {}
        }
    }
}

/// Sets the replicas and idling of a Deployment that has its template already. Unless the spec has a number, one that
/// kubectl, an autoscaler or the cluster has set stays.
pub(crate) fn apply(spec: &ApplicationSpec, program: ProgramKind, deployment: &mut Deployment) {
    let is_movable = !deployment.spec.template.spec.iter().flat_map(volumes).any(is_local_data);
    let is_stateless = is_movable && (program == ProgramKind::Stateless || is_http_server(spec, program));

    let annotations = deployment.metadata.annotations.get_or_insert_default();
    let default = annotations.remove(DEFAULT_REPLICAS).and_then(|replicas| replicas.parse::<i32>().ok());
    let did_scale_to_zero = annotations.remove(IDLE_TIMEOUT).is_some();
    let replicas = &mut deployment.spec.replicas;
    let has_default = default.is_some() && default == *replicas;
    let is_spread = match (spec.replicas, Idling::of(spec, program)) {
        (fixed, Idling::ToZero(timeout)) => {
            annotations.insert(IDLE_TIMEOUT.into(), timeout.into());
            let is_resumed = fixed.is_some() && !did_scale_to_zero;
            if *replicas != Some(0) || is_resumed {
                *replicas = fixed.or((*replicas).filter(|_| !has_default)).or(Some(1));
            }
            false
        }
        (Some(fixed), _) => {
            *replicas = Some(fixed);
            is_movable
        }
        (None, _) => {
            // The cluster adds the second replica.
            let kept = default.filter(|_| is_stateless || !has_default);
            if kept.is_none() {
                *replicas = (*replicas).filter(|_| did_scale_to_zero).max(Some(1));
            }
            annotations.insert(DEFAULT_REPLICAS.into(), kept.unwrap_or(1).to_string());
            is_stateless
        }
    };
    deployment.metadata.annotations.take_if(|annotations| annotations.is_empty());
    let labels = deployment.metadata.labels.get_or_insert_default();
    if is_spread {
        labels.insert(spread::LABEL.into(), "true".into());
    } else {
        labels.remove(spread::LABEL);
    }
}

/// Lets a pod without a claim leave a lost node soon. One with a claim gets Kubernetes' five minutes. The user's own
/// tolerations of these taints take precedence.
pub(crate) fn add_tolerations(pod: &mut PodSpec) {
    if volumes(pod).any(|volume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some()) {
        return;
    }
    let tolerations = pod.tolerations.get_or_insert_default();
    for own in own_tolerations() {
        if tolerations.iter().all(|toleration| toleration.key != own.key) {
            tolerations.push(own);
        }
    }
}

/// Undoes [`add_tolerations`].
pub(crate) fn remove_tolerations(pod: &mut PodSpec) {
    let own = own_tolerations();
    retain(&mut pod.tolerations, |toleration| !own.contains(toleration));
}

fn own_tolerations() -> [Toleration; 2] {
    ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"].map(|key| Toleration {
        key: Some(key.into()),
        operator: Some("Exists".into()),
        effect: Some("NoExecute".into()),
        toleration_seconds: Some(LOST_NODE_SECONDS),
        value: None,
    })
}

/// Whether a pod on another node might find other content in the volume.
fn is_local_data(volume: &Volume) -> bool {
    let Volume { config_map, secret, projected, downward_api, image, .. } = volume;
    volume.name != crate::workerd::VOLUME
        && config_map.is_none()
        && secret.is_none()
        && projected.is_none()
        && downward_api.is_none()
        && image.is_none()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::manifest::typed;

    /// A Deployment with these replicas and annotations.
    fn live(replicas: i32, annotations: Value) -> Deployment {
        typed(json!({
            "metadata": { "annotations": annotations },
            "spec": { "replicas": replicas, "selector": {}, "template": {} },
        }))
    }

    /// Applies the spec, and describes the result.
    fn applied(mut deployment: Deployment, spec: Value) -> String {
        let spec: ApplicationSpec = typed(spec);
        let program = spec.version.program.unwrap_or_default();
        apply(&spec, program, &mut deployment);
        let once = deployment.clone();
        apply(&spec, program, &mut deployment);
        assert_eq!(deployment, once, "a second reconcile changes nothing");
        let parts = [
            deployment.spec.replicas.map(|replicas| replicas.to_string()),
            deployment.metadata.labels.as_ref().unwrap().get(spread::LABEL).map(|_| "spread".to_owned()),
            matches!(Idling::of(&spec, program), Idling::InPlace(_)).then(|| "in place".to_owned()),
            annotation(&deployment.metadata, IDLE_TIMEOUT).map(|time| format!("zero after {time}")),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn the_default_follows_the_program_and_the_exposure() {
        for (spec, expected) in [
            (json!({ "program": "Stateless" }), "2, spread, in place"),
            (json!({ "program": "Stateful" }), "1, in place"),
            (json!({ "program": "Subscriber" }), "1"),
            (json!({}), "2, spread"),
            (json!({ "replicas": 1 }), "1, spread"),
            (json!({ "scaleToZero": true }), "1, zero after 1m"),
            (json!({ "idleTimeout": "5s" }), "1, zero after 5s"),
            (json!({ "expose": "TCP" }), "1"),
            (json!({ "expose": "TCP", "idleTimeout": "5s" }), "1, zero after 5s"),
            (json!({ "expose": "None" }), "1"),
            (json!({ "program": "Stateless", "scaleToZero": true }), "1, zero after 1m"),
            (json!({ "program": "Stateless", "replicas": 3 }), "3, spread, in place"),
            (json!({ "program": "Stateless", "replicas": 0 }), "0, spread, in place"),
            (json!({ "replicas": 3 }), "3, spread"),
            (json!({ "program": "Stateless", "replicas": 3, "idleTimeout": "5s" }), "3, spread, in place"),
            (json!({ "replicas": 3, "scaleToZero": true }), "3, zero after 1m"),
            (json!({ "replicas": 0, "scaleToZero": true }), "0, spread"),
        ] {
            assert_eq!(applied(live(2, json!({ DEFAULT_REPLICAS: "2" })), spec.clone()), expected, "{spec}");
        }
    }

    #[test]
    fn a_server_with_a_volume_has_one_replica() {
        let mut deployment = live(2, json!({ DEFAULT_REPLICAS: "2" }));
        let pod = json!({ "containers": [], "volumes": [{ "name": "cache", "emptyDir": {} }] });
        deployment.spec.template.spec = Some(typed(pod));
        assert_eq!(applied(deployment, json!({})), "1");
    }

    #[test]
    fn replicas_that_others_have_set_stay() {
        for replicas in [0, 1, 5] {
            let found =
                applied(live(replicas, json!({ DEFAULT_REPLICAS: "2" })), json!({ "program": "Stateless" }));
            assert_eq!(found, format!("{replicas}, spread, in place"));
        }
        let asleep = || live(0, json!({ IDLE_TIMEOUT: "1m" }));
        assert_eq!(applied(asleep(), json!({ "replicas": 3, "scaleToZero": true })), "0, zero after 1m");
        assert_eq!(applied(asleep(), json!({ "program": "Stateless" })), "1, spread, in place");
    }
}
