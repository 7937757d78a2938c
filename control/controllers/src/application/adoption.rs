//! Takes over the Deployments that an application has before it has a history: those of an earlier release, or its own
//! after the object was created again.

use std::collections::BTreeMap;

use k8s_openapi::{
    ByteString,
    api::core::v1::{PodTemplateSpec, Secret},
};
use naru_application::{
    ApplicationStatus, MoveState, Version, VersionState, adopted_version, claim, has_data_store,
    names::Track, secrets,
};

use super::{
    history,
    inputs::{Inputs, NotReady},
    rollout::Rollout,
};
use crate::framework::Write;

/// The write that copies the values of the Secrets that earlier releases made for each version into the application's
/// Secret. Keys that it has stay.
///
/// # Errors
/// If the stable version and the canary differ in a value. Either choice could break one of them, and would lose a value.
pub fn secrets_write(inputs: &Inputs<'_>) -> Result<Option<Write>, NotReady> {
    let mut values = old_secrets(inputs, Track::Stable);
    for (key, value) in old_secrets(inputs, Track::Canary) {
        if *values.entry(key.clone()).or_insert_with(|| value.clone()) != value {
            return Err(NotReady::refused(format!(
                "its stable version and its canary differ in the secret {key}, and all versions now share secrets: choose the \
                 value with `naru secret set {key} --app {}`",
                inputs.name.arguments()
            )));
        }
    }
    Ok(copy(inputs, values))
}

/// The track's values from Secrets of one version, without the keys that the application's Secret has.
fn old_secrets(inputs: &Inputs<'_>, track: Track) -> BTreeMap<String, ByteString> {
    let Some(deployment) = inputs.deployment(track) else { return BTreeMap::new() };
    let rollout = Rollout::new(inputs, deployment);
    // The values of a rollout that was interrupted may never have worked, so those that serve come last.
    let serving = rollout.serving_old_set().and_then(|set| set.spec.template.as_ref());
    let templates = std::iter::once(&rollout.deployment.spec.template).chain(serving);
    let value = |(key, source): (&str, &str)| {
        let source = inputs.cache.get::<Secret>(&inputs.name.namespace, source)?;
        Some((key.to_owned(), source.data.as_ref()?.get(key)?.clone()))
    };
    let values =
        templates.flat_map(|template| secrets::of_versions(&inputs.name, template)).filter_map(value);
    values.filter(|(key, _)| !inputs.context.secret_keys.contains(key)).collect()
}

fn copy(inputs: &Inputs<'_>, values: BTreeMap<String, ByteString>) -> Option<Write> {
    if values.is_empty() {
        return None;
    }
    let Some(live) = inputs.secret.as_deref() else {
        let mut metadata = inputs.name.metadata(&inputs.name.secrets());
        inputs.own(&mut metadata);
        return Some(Write::create(Secret { metadata, data: Some(values), ..Secret::default() }));
    };
    let mut secret = live.clone();
    secret.data.get_or_insert_default().extend(values);
    Some(Write::update(secret))
}

/// Begins the empty history with the versions that serve.
pub fn record_versions(inputs: &Inputs<'_>, status: &mut ApplicationStatus) {
    (status.version, status.canary_version, status.desired_version) = (None, None, None);
    let add = |status: &mut ApplicationStatus, track: Track, state: VersionState| {
        let template = serving_template(inputs, track)?;
        let number = history::add(status, version_of(inputs, &template), state, None, inputs.now);
        status.history.last_mut()?.data_store = has_data_store(&template);
        Some(number)
    };
    status.version = add(status, Track::Stable, VersionState::Good);
    if status.version.is_some() {
        status.canary_version = add(status, Track::Canary, VersionState::Canary);
    }
}

/// Gives the data store to the versions of an earlier build once they need it. Until then, they keep their pods.
pub fn extend_data_store(inputs: &Inputs<'_>, status: &mut ApplicationStatus) {
    if status.history.iter().all(|record| record.data_store) {
        return;
    }
    let is_moved = status.data_move.as_ref().is_some_and(|attempt| attempt.state == MoveState::Done);
    // A server of an earlier build drops all marks when it writes the Application.
    let mut deployments =
        [Track::Stable, Track::Canary].into_iter().filter_map(|track| inputs.deployment(track));
    let has_lost_marks = status.history.iter().all(|record| !record.data_store)
        && deployments.any(|live| has_data_store(&live.spec.template));
    if is_moved || has_lost_marks || !inputs.spec.queues.is_empty() || loses_stores(inputs) {
        for record in &mut status.history {
            record.data_store = true;
        }
    }
}

/// Whether the stable pods have databases or blobs in the claim, and the next ones will not.
fn loses_stores(inputs: &Inputs<'_>) -> bool {
    let Some(stable) = inputs.deployment(Track::Stable) else { return false };
    let mut mounts = stable.spec.template.spec.iter().flat_map(|pod| claim::mounts(&inputs.name, pod));
    inputs.spec.storage.as_ref().is_none_or(|storage| !storage.has_stores())
        && mounts.any(|mount| [claim::SQLITE_PATH, claim::BLOBS_PATH].contains(&mount.mount_path.as_str()))
}

/// The template of the last version that has been ready on the track.
fn serving_template(inputs: &Inputs<'_>, track: Track) -> Option<PodTemplateSpec> {
    let rollout = Rollout::new(inputs, inputs.deployment(track)?);
    let current = &rollout.deployment.spec.template;
    if rollout.has_completed() {
        return Some(current.clone());
    }
    if let Some(template) = rollout.serving_old_set().and_then(|set| set.spec.template.as_ref()) {
        return Some(template.clone());
    }
    // After a restore, no pod may be ready yet. The spec's canary must not replace the stable version because of that.
    let has_canary = track == Track::Stable && inputs.spec.canary.is_some();
    let is_other =
        (rollout.has_ready_pod() || has_canary) && version_of(inputs, current) != inputs.spec.version;
    is_other.then(|| current.clone())
}

/// The template's version. It is the spec's if that has the same pods, since a template lacks fields such as the commit.
fn version_of(inputs: &Inputs<'_>, template: &PodTemplateSpec) -> Version {
    let adopted = |template: &PodTemplateSpec| adopted_version(&inputs.name, inputs.spec, template);
    let (version, desired) = (adopted(template), &inputs.spec.version);
    let is_desired =
        inputs.template(desired, Track::Stable).is_ok_and(|template| adopted(&template) == version);
    if is_desired { desired.clone() } else { version }
}
