//! How many pods an application has, and what becomes of them without requests or without their node.
//!
//! The user's choice ([`Scaling`]) belongs to the application, and its effect depends on the version's [`ProgramKind`].
//! The pod template records the kind, so that a promotion or a rollback needs no image.

use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{PodSpec, PodTemplateSpec, Toleration, Volume},
};
use naru_model::{
    sleep::IDLE_TIMEOUT,
    spread::{self, DEFAULT_REPLICAS},
};

use crate::program::{DataUse, Trigger};

/// The pod annotation with the time after which its node unloads it.
const POD_IDLE_TIMEOUT: &str = "wasm.naru.dev/idle-timeout";
/// The pod annotation with the [`ProgramKind`].
const PROGRAM: &str = "deploy.naru.dev/program";
/// Marks that the user has chosen scaling to zero. Earlier releases did so for every application.
const SCALE_TO_ZERO: &str = "deploy.naru.dev/scale-to-zero";
/// Holds the idle timeout while a rollout keeps the Deployment awake.
const SUSPENDED_IDLE_TIMEOUT: &str = "deploy.naru.dev/suspended-idle-timeout";
/// The idle timeout during a rollout. It is finite, so that the application sleeps even if the command is killed.
const ROLLOUT_IDLE_TIMEOUT: &str = "1h";
const DEFAULT_IDLE_TIMEOUT: &str = "1m";
/// How long a pod without a claim stays on a node that counts as lost.
const LOST_NODE_SECONDS: i64 = 10;

/// The scaling that the user has chosen. The times are those without requests, such as `1m`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scaling {
    /// Pods idle in place after this time. A [`ProgramKind::Process`] cannot, and scales to zero.
    Idles(String),
    /// No pods after this time.
    ScalesToZero(String),
    /// This many pods, which never idle.
    Fixed(i32),
}

/// The properties of a program that decide about its default scaling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgramKind {
    /// A `wasi:http` service of which several replicas may run.
    Stateless,
    /// A `wasi:http` service that has local data or a message trigger, or may have.
    Stateful,
    /// A Linux container or a WebAssembly command, which a node cannot unload.
    Process,
}

impl ProgramKind {
    /// The kind of a program that replaces one of the kind `previous`. If it cannot be read, it is taken to be the same.
    pub fn new(data_use: &DataUse, previous: Option<Self>) -> Self {
        match data_use {
            DataUse::Wasm { trigger: Trigger::Command, .. } | DataUse::Linux { .. } => Self::Process,
            DataUse::Wasm { trigger: Trigger::Http, volumes, .. } if volumes.is_empty() => Self::Stateless,
            DataUse::Wasm { .. } => Self::Stateful,
            DataUse::WasmImage => previous.unwrap_or(Self::Stateful),
            DataUse::Unknown { .. } => previous.unwrap_or(Self::Process),
        }
    }

    /// `None` for a version that an earlier release has deployed.
    pub fn of(template: &PodTemplateSpec) -> Option<Self> {
        let recorded = pod_annotation(template, PROGRAM)?;
        [Self::Stateless, Self::Stateful, Self::Process].into_iter().find(|kind| kind.as_str() == recorded)
    }

    pub fn record(self, template: &mut PodTemplateSpec) {
        let annotations = template.metadata.get_or_insert_default().annotations.get_or_insert_default();
        annotations.insert(PROGRAM.into(), self.as_str().into());
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Stateless => "stateless",
            Self::Stateful => "stateful",
            Self::Process => "process",
        }
    }
}

impl Default for Scaling {
    fn default() -> Self {
        Self::Idles(DEFAULT_IDLE_TIMEOUT.into())
    }
}

impl Scaling {
    pub fn of(deployment: &Deployment) -> Self {
        let in_place = pod_annotation(&deployment.spec.template, POD_IDLE_TIMEOUT);
        let to_zero = annotation(deployment, IDLE_TIMEOUT).map(|timeout| {
            let suspended = annotation(deployment, SUSPENDED_IDLE_TIMEOUT);
            suspended.filter(|_| timeout == ROLLOUT_IDLE_TIMEOUT).unwrap_or(timeout)
        });
        match (to_zero, in_place) {
            // With both annotations, the user has added one with kubectl.
            (Some(timeout), _) if in_place.is_some() || annotation(deployment, SCALE_TO_ZERO).is_some() => {
                Self::ScalesToZero(timeout.into())
            }
            (Some(timeout), _) | (None, Some(timeout)) => Self::Idles(timeout.into()),
            (None, None) => Self::Fixed(deployment.spec.replicas.unwrap_or(1)),
        }
    }

    /// The scaling after `--idle-timeout` and `--scale-to-zero`, at least one of which is given.
    pub fn with_idling(self, timeout: Option<String>, scale_to_zero: Option<bool>) -> Self {
        let scale_to_zero = scale_to_zero.unwrap_or(matches!(self, Self::ScalesToZero(_)));
        let timeout = timeout.unwrap_or_else(|| match self {
            Self::Idles(timeout) | Self::ScalesToZero(timeout) => timeout,
            Self::Fixed(_) => DEFAULT_IDLE_TIMEOUT.into(),
        });
        if scale_to_zero { Self::ScalesToZero(timeout) } else { Self::Idles(timeout) }
    }

    /// Sets the part of the scaling that is in the pod template, which must have its kind and its volumes already.
    pub fn apply_to_template(&self, template: &mut PodTemplateSpec) {
        let can_idle = ProgramKind::of(template).is_some_and(|kind| kind != ProgramKind::Process);
        let annotations = template.metadata.get_or_insert_default().annotations.get_or_insert_default();
        match self {
            Self::Idles(timeout) if can_idle => annotations.insert(POD_IDLE_TIMEOUT.into(), timeout.clone()),
            _ => annotations.remove(POD_IDLE_TIMEOUT),
        };
        set_tolerations(template.spec.get_or_insert_default());
    }

    /// Sets the rest, after [`Self::apply_to_template`]. Leaves the template as it is, and so starts no rollout.
    pub fn apply(&self, deployment: &mut Deployment) {
        let template = &deployment.spec.template;
        let idles_in_place = pod_annotation(template, POD_IDLE_TIMEOUT).is_some();
        let is_movable = !template.spec.iter().flat_map(volumes).any(is_local_data);
        let is_stateless = is_movable && ProgramKind::of(template) == Some(ProgramKind::Stateless);

        let annotations = deployment.metadata.annotations.get_or_insert_default();
        let default = annotations.remove(DEFAULT_REPLICAS).and_then(|replicas| replicas.parse::<i32>().ok());
        let did_scale_to_zero = annotations.remove(IDLE_TIMEOUT).is_some();
        annotations.retain(|name, _| name != SUSPENDED_IDLE_TIMEOUT && name != SCALE_TO_ZERO);
        let replicas = &mut deployment.spec.replicas;
        let has_default = default.is_some() && default == *replicas;
        let is_spread = match self {
            Self::Fixed(fixed) => {
                *replicas = Some(*fixed);
                is_movable
            }
            Self::Idles(_) if idles_in_place => {
                // The cluster adds the second replica. A number that kubectl or an autoscaler has set stays.
                let kept = default.filter(|_| is_stateless || !has_default);
                if kept.is_none() {
                    *replicas = (*replicas).filter(|_| did_scale_to_zero).max(Some(1));
                }
                annotations.insert(DEFAULT_REPLICAS.into(), kept.unwrap_or(1).to_string());
                is_stateless
            }
            Self::Idles(timeout) | Self::ScalesToZero(timeout) => {
                annotations.insert(IDLE_TIMEOUT.into(), timeout.clone());
                if let Self::ScalesToZero(_) = self {
                    annotations.insert(SCALE_TO_ZERO.into(), "true".into());
                }
                if has_default {
                    *replicas = Some(1);
                }
                false
            }
        };
        let labels = deployment.metadata.labels.get_or_insert_default();
        if is_spread {
            labels.insert(spread::LABEL.into(), "true".into());
        } else {
            labels.remove(spread::LABEL);
        }
    }

    /// As [`Self::apply`], but with at least one pod, which may take longer to start than the idle timeout.
    pub fn apply_awake(&self, deployment: &mut Deployment) {
        self.apply(deployment);
        let annotations = deployment.metadata.annotations.get_or_insert_default();
        if deployment.spec.replicas < Some(1) {
            deployment.spec.replicas = Some(1);
            if let Some(default) = annotations.get_mut(DEFAULT_REPLICAS) {
                *default = "1".into();
            }
        }
        if let Some(timeout) = annotations.get(IDLE_TIMEOUT).cloned() {
            annotations.insert(SUSPENDED_IDLE_TIMEOUT.into(), timeout);
            annotations.insert(IDLE_TIMEOUT.into(), ROLLOUT_IDLE_TIMEOUT.into());
        }
    }

    /// Gives `live`, which has the template of `previous` again, its scaling too.
    pub fn restore(previous: &Deployment, live: &mut Deployment) {
        if let Some(default) = annotation(previous, DEFAULT_REPLICAS)
            && annotation(live, DEFAULT_REPLICAS).is_none()
        {
            live.spec.replicas = previous.spec.replicas;
            live.metadata.annotations.get_or_insert_default().insert(DEFAULT_REPLICAS.into(), default.into());
        }
        Self::of(previous).apply(live);
    }
}

/// Whether the Deployment has no pods while it is idle.
pub fn scales_to_zero(deployment: &Deployment) -> bool {
    annotation(deployment, IDLE_TIMEOUT).is_some()
}

/// Lets a pod without a claim leave a lost node soon. One with a claim gets Kubernetes' five minutes. Tolerations that the
/// user has changed stay.
fn set_tolerations(pod: &mut PodSpec) {
    let has_claim =
        volumes(pod).any(|volume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some());
    let mut tolerations = pod.tolerations.take().unwrap_or_default();
    for key in ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"] {
        let own = Toleration {
            key: Some(key.into()),
            operator: Some("Exists".into()),
            effect: Some("NoExecute".into()),
            toleration_seconds: Some(LOST_NODE_SECONDS),
            value: None,
        };
        if has_claim {
            tolerations.retain(|toleration| *toleration != own);
        } else if tolerations.iter().all(|toleration| toleration.key != own.key) {
            tolerations.push(own);
        }
    }
    pod.tolerations = Some(tolerations).filter(|tolerations| !tolerations.is_empty());
}

fn volumes(pod: &PodSpec) -> impl Iterator<Item = &Volume> {
    pod.volumes.iter().flatten()
}

/// Whether a pod on another node might find other content in the volume.
fn is_local_data(volume: &Volume) -> bool {
    let Volume { config_map, secret, projected, downward_api, image, .. } = volume;
    config_map.is_none()
        && secret.is_none()
        && projected.is_none()
        && downward_api.is_none()
        && image.is_none()
}

fn annotation<'a>(deployment: &'a Deployment, name: &str) -> Option<&'a str> {
    deployment.metadata.annotations.as_ref()?.get(name).map(String::as_str)
}

fn pod_annotation<'a>(template: &'a PodTemplateSpec, name: &str) -> Option<&'a str> {
    template.metadata.as_ref()?.annotations.as_ref()?.get(name).map(String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::application::{
        objects::Application,
        storage::{self, Data},
    };

    fn web() -> Application {
        Application::new("shop", "web").unwrap()
    }

    /// Deploys a version, and describes the result.
    fn deploy(deployment: &mut Deployment, kind: ProgramKind, scaling: Option<Scaling>) -> String {
        let scaling = scaling.unwrap_or_else(|| Scaling::of(deployment));
        kind.record(&mut deployment.spec.template);
        scaling.apply_to_template(&mut deployment.spec.template);
        scaling.apply_awake(deployment);
        assert_eq!(Scaling::of(deployment), scaling, "the command may be killed in the rollout");
        scaling.apply(deployment);
        let is_spread = deployment.metadata.labels.as_ref().unwrap().contains_key(spread::LABEL);
        let parts = [
            deployment.spec.replicas.map(|replicas| replicas.to_string()),
            is_spread.then(|| "spread".to_owned()),
            pod_annotation(&deployment.spec.template, POD_IDLE_TIMEOUT)
                .map(|time| format!("idle after {time}")),
            annotation(deployment, IDLE_TIMEOUT).map(|time| format!("zero after {time}")),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }

    fn annotate(deployment: &mut Deployment, name: &str, value: &str) {
        deployment.metadata.annotations.get_or_insert_default().insert(name.into(), value.into());
    }

    /// A stateless application to which the cluster has added the second replica.
    fn on_two_nodes() -> Deployment {
        let mut deployment = web().first_deployment();
        let first = deploy(&mut deployment, ProgramKind::Stateless, Some(Scaling::default()));
        assert_eq!(first, "1, spread, idle after 1m");
        deployment.spec.replicas = Some(2);
        annotate(&mut deployment, DEFAULT_REPLICAS, "2");
        deployment
    }

    #[test]
    fn the_default_follows_the_program_and_a_choice_stays() {
        use ProgramKind::{Process, Stateful, Stateless};
        for (kind, scaling, expected) in [
            (Stateless, None, "2, spread, idle after 1m"),
            (Stateful, None, "1, idle after 1m"),
            (Process, None, "1, zero after 1m"),
            (Stateless, Some(Scaling::ScalesToZero("5s".into())), "1, zero after 5s"),
            (Stateless, Some(Scaling::Fixed(3)), "3, spread"),
        ] {
            let (mut deployment, previous) = (on_two_nodes(), on_two_nodes());
            assert_eq!(deploy(&mut deployment, kind, scaling), expected);
            assert_eq!(deploy(&mut deployment, kind, None), expected, "a second time");
            if kind == Stateless {
                deployment.spec.template = previous.spec.template.clone();
                Scaling::restore(&previous, &mut deployment);
                assert_eq!(deployment, previous, "{expected}, undone");
            }
        }
    }

    #[test]
    fn changes_with_kubectl_stay() {
        for (replicas, default) in [(1, "2"), (5, "2"), (0, "1")] {
            let mut deployment = on_two_nodes();
            deployment.spec.replicas = Some(replicas);
            deploy(&mut deployment, ProgramKind::Stateless, None);
            let found = (deployment.spec.replicas, annotation(&deployment, DEFAULT_REPLICAS));
            assert_eq!(found, (Some(replicas.max(1)), Some(default)));
        }
        let mut deployment = on_two_nodes();
        annotate(&mut deployment, IDLE_TIMEOUT, "30s");
        assert_eq!(deploy(&mut deployment, ProgramKind::Stateless, None), "1, zero after 30s");
    }

    #[test]
    fn an_application_of_an_earlier_release_idles_in_place_from_its_next_version_on() {
        let mut deployment = web().first_deployment();
        deployment.spec.replicas = Some(0);
        annotate(&mut deployment, IDLE_TIMEOUT, "10m");
        assert_eq!(deploy(&mut deployment, ProgramKind::Stateless, None), "1, spread, idle after 10m");
    }

    #[test]
    fn a_claim_leaves_one_replica_with_the_usual_tolerations() {
        let mut deployment = on_two_nodes();
        let tolerations =
            |deployment: &Deployment| deployment.spec.template.spec.clone().unwrap().tolerations;
        assert_eq!(tolerations(&deployment).unwrap()[1].toleration_seconds, Some(10));
        storage::keep(&web(), &mut deployment.spec.template, vec![Data::Blobs]).unwrap();
        assert_eq!(deploy(&mut deployment, ProgramKind::Stateless, None), "1, idle after 1m");
        assert_eq!(tolerations(&deployment), None);
    }
}
