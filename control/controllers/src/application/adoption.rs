//! Takes over the Deployments that an application has before it has a history: those of an earlier release, or its own
//! after the object was created again.

use std::collections::BTreeMap;

use k8s_openapi::{
    ByteString,
    api::core::v1::{PodTemplateSpec, Secret},
};
use naru_application::{ApplicationStatus, Version, VersionState, adopted_version, names::Track, secrets};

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
    let Some(stable) = serving_version(inputs, Track::Stable) else { return };
    status.version = Some(history::add(status, stable, VersionState::Good, None, inputs.now));
    if let Some(canary) = serving_version(inputs, Track::Canary) {
        status.canary_version = Some(history::add(status, canary, VersionState::Canary, None, inputs.now));
    }
}

/// The last version that has been ready on the track.
fn serving_version(inputs: &Inputs<'_>, track: Track) -> Option<Version> {
    let rollout = Rollout::new(inputs, inputs.deployment(track)?);
    let current = || version_of(inputs, &rollout.deployment.spec.template);
    if rollout.has_completed() {
        return Some(current());
    }
    if let Some(template) = rollout.serving_old_set().and_then(|set| set.spec.template.as_ref()) {
        return Some(version_of(inputs, template));
    }
    // After a restore, no pod may be ready yet. The spec's canary must not replace the stable version because of that.
    let has_canary = track == Track::Stable && inputs.spec.canary.is_some();
    Some(current())
        .filter(|version| (rollout.has_ready_pod() || has_canary) && *version != inputs.spec.version)
}

/// The template's version. It is the spec's if that has the same pods, since a template lacks fields such as the commit.
fn version_of(inputs: &Inputs<'_>, template: &PodTemplateSpec) -> Version {
    let adopted = |template: &PodTemplateSpec| adopted_version(&inputs.name, inputs.spec, template);
    let (version, desired) = (adopted(template), &inputs.spec.version);
    let is_desired =
        inputs.template(desired, Track::Stable).is_ok_and(|template| adopted(&template) == version);
    if is_desired { desired.clone() } else { version }
}
