//! Rebuilds the history from the live Deployments, for an Application that was created again or has lost its status.

use k8s_openapi::api::core::v1::PodTemplateSpec;
use naru_application::{
    ApplicationStatus, Version, VersionRecord, VersionState, adopted_version, image, names::Track, seccomp,
};

use super::{history, inputs::Inputs, rollout::Rollout};

/// Begins the empty history with the versions that serve.
pub fn record_versions(inputs: &Inputs<'_>, status: &mut ApplicationStatus) {
    (status.version, status.canary_version, status.desired_version) = (None, None, None);
    let add = |status: &mut ApplicationStatus, track: Track, state: VersionState| {
        let template = serving_template(inputs, track)?;
        let version = version_of(inputs, &template);
        let digest = image::named_digest(&template).filter(|digest| !version.image.ends_with(*digest));
        let number = history::add(status, version, state, None, inputs.now);
        let record = history::record_mut(status, number)?;
        record.image_digest = digest.map(str::to_owned);
        record.default_seccomp = seccomp::has_default(&template);
        Some(number)
    };
    status.version = add(status, Track::Stable, VersionState::Good);
    if status.version.is_some() {
        status.canary_version = add(status, Track::Canary, VersionState::Canary);
    }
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
    let adopted = |template: &PodTemplateSpec| {
        adopted_version(&inputs.name, inputs.spec, template, inputs.context.host.as_deref())
    };
    let (version, desired) = (adopted(template), &inputs.spec.version);
    let record = VersionRecord {
        version: desired.clone(),
        image_digest: image::named_digest(template).map(str::to_owned),
        ..VersionRecord::default()
    };
    let is_desired =
        inputs.template(&record, Track::Stable).is_ok_and(|template| adopted(&template) == version);
    if is_desired { desired.clone() } else { version }
}
