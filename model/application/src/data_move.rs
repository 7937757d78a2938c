//! Where an application's SQLite databases and blobs are, and the pod that moves them from its claim to the data store.
//!
//! **Invariant:** only a move changes their place. Its outcome is recorded in the status, and then on the claim, which
//! outlives the application; either record suffices.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, PodTemplateSpec};
use naru_model::validation::{FieldErrors, Path};
use naru_wasm_options::PREFIX;

use crate::{
    Application, DataMove, MoveState, Storage, claim,
    names::{ApplicationName, CONTAINER},
};

/// The start of the termination message of a container that has copied all. A program that has run instead lacks it.
pub const COPIED: &str = "copied ";
/// The annotation of the pod that copies.
pub const COPY_DATA_TO: &str = "wasm.naru.dev/copy-data-to";

/// The command that moves the application's data, in backticks.
pub fn command(name: &ApplicationName) -> String {
    format!("`naru db import --from-claim --app {}`", name.arguments())
}

/// The state of the application's last move.
pub fn state(application: &Application) -> Option<MoveState> {
    Some(application.status.as_ref()?.data_move.as_ref()?.state)
}

/// The data that the application's pods have in its claim: `spec.storage`, without that which has been moved.
pub fn current_storage(application: &Application, claim: Option<&PersistentVolumeClaim>) -> Option<Storage> {
    let storage = application.spec.storage.as_ref()?;
    let is_moved = state(application) == Some(MoveState::Done)
        || claim.and_then(claim::recorded_stores).is_some_and(|recorded| !recorded.has_stores());
    if is_moved && storage.has_stores() { storage.without_stores() } else { Some(storage.clone()) }
}

/// Refuses a spec with which guests would find other databases or blobs than before. `claim` is the application's, unless
/// that is being deleted. `is_adoption` says that the application has a Deployment already.
pub fn check_place(
    new: &Application,
    old: Option<&Application>,
    claim: Option<&PersistentVolumeClaim>,
    is_adoption: bool,
    errors: &mut FieldErrors,
) {
    let name = ApplicationName {
        namespace: new.metadata.namespace.clone().unwrap_or_default(),
        name: new.metadata.name.clone().unwrap_or_default(),
    };
    let (path, claim_name) = (Path::new("spec").child("storage"), name.data_name());
    let (allowed, required) = match (old, claim) {
        (Some(old), _) => (old.spec.storage.clone(), claim.and_then(|_| current_storage(old, claim))),
        (None, None) => return,
        (None, Some(claim)) => {
            let Some(recorded) = claim::recorded_stores(claim) else {
                // A claim of an earlier build that has no directories has databases or blobs.
                if new.spec.storage.is_none() && !is_adoption && claim::recorded_paths(claim).is_empty() {
                    let detail = format!(
                        "the claim {claim_name} has the data of an earlier {}: set sqlite and blobs to use it, delete the claim, \
                         or choose another name",
                        name.name
                    );
                    errors.required(&path, &detail);
                }
                return;
            };
            (Some(recorded.clone()), Some(recorded))
        }
    };
    let flags =
        |storage: Option<&Storage>| storage.map_or([false; 2], |storage| [storage.sqlite, storage.blobs]);
    let [wanted, allowed, required] =
        [&new.spec.storage, &allowed, &required].map(|storage| flags(storage.as_ref()));
    for (index, (field, data)) in [("sqlite", "SQLite databases"), ("blobs", "blobs")].into_iter().enumerate()
    {
        if wanted[index] && !allowed[index] {
            let detail = format!(
                "the application's {data} are in the cluster's data store, and the claim would hide them: remove this, or \
                 upgrade the naru command that has set it"
            );
            errors.forbidden(&path.child(field), &detail);
        } else if required[index] && !wanted[index] {
            let detail = format!(
                "the claim {claim_name} has the application's {data}: keep this until {} has moved them",
                command(&name)
            );
            errors.required(&path.child(field), &detail);
        }
    }
}

/// The name of the attempt's pod. It has the time, so that the pod of an earlier attempt is never taken for it.
pub fn pod_name(name: &ApplicationName, attempt: &DataMove) -> String {
    format!("{}-move-{}", name.name, attempt.time.as_ref().map_or(0, |time| time.0.as_second()))
}

/// The pod that copies the data, without an owner. It is made from the `template` of a version, so that it is admitted and
/// scheduled as that is. It runs no guest, and no Service selects it.
pub fn pod(name: &ApplicationName, attempt: &DataMove, template: PodTemplateSpec) -> Pod {
    let mut annotations = template.metadata.and_then(|metadata| metadata.annotations).unwrap_or_default();
    annotations.retain(|key, _| !key.starts_with(PREFIX));
    annotations.insert(COPY_DATA_TO.into(), name.name.clone());
    let mut metadata = name.metadata(&pod_name(name, attempt));
    metadata.annotations = Some(annotations);

    let mut spec = template.spec.unwrap_or_default();
    spec.containers.retain(|container| container.name == CONTAINER);
    (spec.init_containers, spec.readiness_gates, spec.restart_policy) = (None, None, Some("Never".into()));
    for container in &mut spec.containers {
        (container.readiness_probe, container.liveness_probe, container.startup_probe) = (None, None, None);
        (container.ports, container.lifecycle, container.restart_policy) = (None, None, None);
        container.restart_policy_rules = None;
        container.termination_message_policy = None; // The log has only the progress.
    }
    Pod { metadata, spec: Some(spec), status: None }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::manifest::typed;

    /// The refused fields. `recorded` is the claim's annotation, or `null` for a claim without it.
    fn refused(new: &Value, old: Option<Value>, recorded: Option<Value>) -> String {
        let new = Application::new("shop", "web", typed(json!({ "storage": new })));
        let claim = recorded.map(|text| -> PersistentVolumeClaim {
            let annotations = if text.is_null() { json!({}) } else { json!({ claim::STORES: text }) };
            typed(json!({ "metadata": { "annotations": annotations } }))
        });
        let mut errors = FieldErrors::default();
        check_place(&new, old.map(typed::<Application>).as_ref(), claim.as_ref(), false, &mut errors);
        errors.0.iter().map(|error| error.field.trim_start_matches("spec.")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_a_move_changes_the_place_of_databases_and_blobs() {
        let (none, sqlite) = (Value::Null, json!({ "sqlite": true }));
        let with = |storage: &Value, state: &str| {
            Some(json!({ "spec": { "storage": storage }, "status": { "move": { "state": state } } }))
        };
        for (new, old, recorded, expected) in [
            (&sqlite, None, None, ""),
            (&sqlite, None, Some(Value::Null), ""),
            (&none, None, Some(Value::Null), "storage"),
            (&none, None, Some(json!("sqlite,blobs")), "storage.sqlite storage.blobs"),
            (&none, None, Some(json!("")), ""),
            (&sqlite, None, Some(json!("")), "storage.sqlite"),
            (&sqlite, with(&none, "Done"), None, "storage.sqlite"),
            (&none, with(&sqlite, "Failed"), Some(json!("sqlite")), "storage.sqlite"),
            (&none, with(&sqlite, "Copying"), Some(Value::Null), "storage.sqlite"),
            (&none, with(&sqlite, "Failed"), None, ""),
            (&none, with(&sqlite, "Done"), Some(json!("sqlite")), ""),
            (&sqlite, with(&sqlite, "Done"), Some(json!("")), ""),
        ] {
            assert_eq!(refused(new, old.clone(), recorded.clone()), expected, "{new} {old:?} {recorded:?}");
        }
    }
}
