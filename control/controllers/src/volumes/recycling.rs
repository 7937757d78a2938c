//! Empties released volumes with the policy `Recycle`, so that other claims can have them.
//!
//! The recycler is a pod with a small WebAssembly program, so it can run on every node. `scrub.wasm` is built from
//! `scrub.wat`.
//!
//! A failed pod is kept until the next attempt is due, as the record of the last one. So no other state is needed.

use std::{collections::BTreeMap, fmt, sync::Arc};

use futures::{FutureExt as _, future::BoxFuture};
use k8s_openapi::{
    api::core::v1::{Affinity, Container, NodeAffinity, PersistentVolume, Pod, PodSpec, Volume, VolumeMount},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
    jiff::{SignedDuration, Timestamp},
};
use naru_model::{
    Object,
    owner::{controller_reference, is_controlled_by},
    pod::phase,
};

use super::{
    binding::{set_volume_phase, unbind},
    emit_event,
};
use crate::{
    common::until,
    framework::{ClusterView, Effect, Event, Plan, Write},
};

pub const NAMESPACE: &str = "kube-system";
const FAILED: &str = "VolumeFailedRecycle";
const PREFIX: &str = "recycler-for-";
const IMAGE: &str = "naru.dev/scrub:v1";
const SCRUB: &[u8] = include_bytes!("scrub.wasm");
/// The deadline of a recycler pod, after which it has failed.
const DEADLINE_SECONDS: i64 = 300;
const INITIAL_BACKOFF: SignedDuration = SignedDuration::from_secs(10);
const MAX_BACKOFF: SignedDuration = SignedDuration::from_mins(30);

/// Why an [`ImageStore`] did not import an image.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ImportImageError(pub String);

/// The cluster's image store, to which the recycler image is added on first use.
pub trait ImageStore: Send + Sync {
    fn import(
        &self,
        name: &'static str,
        module: &'static [u8],
    ) -> BoxFuture<'_, Result<(), ImportImageError>>;
}

struct Import(Arc<dyn ImageStore>);

impl fmt::Debug for Import {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Import({IMAGE})")
    }
}

impl Effect for Import {
    fn run(&self) -> BoxFuture<'_, ()> {
        async {
            // Without the image the pod fails, and its volume says so.
            if let Err(error) = self.0.import(IMAGE, SCRUB).await {
                tracing::warn!(%error, "cannot import the program that empties volumes");
            }
        }
        .boxed()
    }
}

/// The name of the volume that this recycler pod empties.
pub fn volume_of(pod: &str) -> Option<&str> {
    pod.strip_prefix(PREFIX)
}

/// Plans the next step in recycling a released volume.
pub fn recycle(
    volume: &PersistentVolume,
    view: &ClusterView<'_>,
    images: Option<&Arc<dyn ImageStore>>,
) -> Plan {
    let mut plan = Plan::nothing();
    if volume.spec.as_ref().is_none_or(|spec| spec.host_path.is_none() && spec.nfs.is_none()) {
        fail(volume, "No recycler plugin found for the volume!", &mut plan);
        return plan;
    }
    let name = format!("{PREFIX}{}", volume.name());
    if name.len() > 253 {
        fail(
            volume,
            "Recycle failed: the volume's name is too long for the pod that would empty it",
            &mut plan,
        );
        return plan;
    }
    let Some(pod) = view.cache.get::<Pod>(NAMESPACE, &name) else {
        plan.then(images.map(|images| Write::effect(Import(images.clone()))));
        plan.then([Write::create(recycler(name, volume))]);
        return plan;
    };
    match phase(&pod) {
        // The pod emptied an earlier volume of this name. The garbage collector removes it.
        _ if !is_controlled_by(&pod.metadata, volume) => (),
        // Delete the pod first: if this process exits in between, the volume is just emptied again.
        "Succeeded" => {
            plan.then([Write::delete(&*pod)]);
            plan.then([emit_event(volume, Event::normal("VolumeRecycled", "Volume recycled"))]);
            plan.stages.extend(unbind(volume).stages);
        }
        "Failed" => {
            let message = pod.status.as_ref().and_then(|status| status.message.clone());
            let message = message.unwrap_or_else(|| "some files could not be deleted".into());
            let message = format!("Recycle failed: {message}");
            match next_try(volume, &pod) {
                None => fail(volume, &message, &mut plan),
                Some(due) if due > view.now => plan.requeue_after(until(due, view.now)),
                Some(_) => {
                    plan.then([emit_event(volume, Event::warning(FAILED, message)), Write::delete(&*pod)]);
                }
            }
        }
        _ => (),
    }
    plan
}

/// When to replace a failed recycler pod. The back-off is how long the volume had been `Failed` when the pod was
/// created, so it doubles each time. `None` until the volume's status records the failure.
fn next_try(volume: &PersistentVolume, pod: &Pod) -> Option<Timestamp> {
    let status = volume.status.as_ref().filter(|status| status.phase.as_deref() == Some("Failed"))?;
    let failed = status.last_phase_transition_time.as_ref()?.0;
    let created = pod.metadata.creation_timestamp.as_ref()?.0;
    Some(created + created.duration_since(failed).clamp(INITIAL_BACKOFF, MAX_BACKOFF))
}

/// Marks the volume as failed, unless it already is.
fn fail(volume: &PersistentVolume, why: &str, plan: &mut Plan) {
    if let Some(write) = set_volume_phase(volume, "Failed", why) {
        plan.then([write]);
        plan.then([emit_event(volume, Event::warning(FAILED, why))]);
    }
}

fn recycler(name: String, owner: &PersistentVolume) -> Pod {
    let volume = owner.spec.clone().unwrap_or_default();
    let source =
        Volume { name: "volume".into(), host_path: volume.host_path, nfs: volume.nfs, ..Volume::default() };
    let mount = VolumeMount { name: "volume".into(), mount_path: "/scrub".into(), ..VolumeMount::default() };
    let container = Container {
        name: "recycler".into(),
        image: Some(IMAGE.into()),
        volume_mounts: Some(vec![mount]),
        ..Container::default()
    };
    let affinity = volume.node_affinity.and_then(|affinity| affinity.required).map(|required| Affinity {
        node_affinity: Some(NodeAffinity {
            required_during_scheduling_ignored_during_execution: Some(required),
            ..NodeAffinity::default()
        }),
        ..Affinity::default()
    });
    let labels = BTreeMap::from([("app.kubernetes.io/name".to_owned(), "recycler".to_owned())]);
    Pod {
        metadata: ObjectMeta {
            name: Some(name),
            namespace: Some(NAMESPACE.into()),
            labels: Some(labels),
            owner_references: Some(vec![controller_reference(owner)]),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec {
            containers: vec![container],
            volumes: Some(vec![source]),
            restart_policy: Some("Never".into()),
            active_deadline_seconds: Some(DEADLINE_SECONDS),
            automount_service_account_token: Some(false),
            affinity,
            ..PodSpec::default()
        }),
        status: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_is_made_from_its_text() {
        let made = wat::parse_str(include_str!("scrub.wat")).expect("it is valid");
        // The names in the WAT source become an additional section at the end.
        assert!(made.starts_with(SCRUB), "make it again: wat2wasm scrub.wat");
    }
}
