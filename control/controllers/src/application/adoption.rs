//! Takes over the Deployments that an application has before it has a history: those of an earlier release, or its own
//! after the object was created again.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PodTemplateSpec, Secret};
use naru_application::{ApplicationStatus, Version, VersionState, adopted_version, names::Track, secrets};

use super::{history, inputs::Inputs, rollout::Rollout};
use crate::framework::Write;

/// The write that copies the values of the Secrets that earlier releases made for each version into the application's
/// Secret. Keys that it has stay, and the canary's values are newer than the stable version's.
pub fn secrets_write(inputs: &Inputs<'_>) -> Option<Write> {
    let mut templates = Vec::new();
    for deployment in [Track::Stable, Track::Canary].into_iter().filter_map(|track| inputs.deployment(track))
    {
        let rollout = Rollout::new(inputs, deployment);
        templates.push(rollout.deployment.spec.template.clone());
        // The values of a rollout that was interrupted may never have worked.
        templates.extend(rollout.serving_old_set().and_then(|set| set.spec.template.clone()));
    }
    let mut values = BTreeMap::new();
    for (key, source) in templates.iter().flat_map(|template| secrets::of_versions(&inputs.name, template)) {
        let source = inputs.cache.get::<Secret>(&inputs.name.namespace, source);
        if let Some(value) = source.and_then(|source| source.data.as_ref()?.get(key).cloned())
            && !inputs.context.secret_keys.contains(key)
        {
            values.insert(key.to_owned(), value);
        }
    }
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
