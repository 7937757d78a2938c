//! Writes the Deployment and the Service of a track, and the claim.

use std::sync::Arc;

use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{PersistentVolumeClaim, PodTemplateSpec, Service},
};
use naru_application::{
    KUBECTL_RESTARTED_AT, Version, canary_share, claim, first_request::FIRST_REQUEST, is_equivalent,
    keep_awake, names::Track,
};
use naru_model::{Object as _, telemetry::APPLICATION_VERSION};
use serde_json::json;

use super::{
    autoscaling, earlier_requests, first_request,
    history::Target,
    inputs::Inputs,
    rollout::{Rollout, RolloutState, is_observed},
    stop,
};
use crate::{
    common::{reference, template_hash},
    framework::{Event, Plan, Report, Write},
};

/// The Deployment annotation with the time since which the canary has had no share.
pub const RETIRED_AT: &str = "deploy.naru.dev/retired-at";
/// The Deployment annotation `GENERATION/HASH`: the generation that the last write of the template made, and the hash of
/// the template as it was sent. Webhooks may have changed that, and writing it again would not undo their changes.
const WRITTEN: &str = "deploy.naru.dev/template";

/// The pod template that the target's Deployment must have.
///
/// One that differs only by the requests of an earlier release stays, so that an upgrade of Naru replaces no pod. The next
/// change of the version or its secrets brings the present requests.
pub fn template(inputs: &Inputs<'_>, target: &Target) -> Result<PodTemplateSpec, String> {
    let template = inputs.target_template(target)?;
    // A new version may differ from the last one in nothing but its requests.
    let live = inputs.deployment(target.track).filter(|live| !target.is_trial || has_version(live, target));
    let earlier = live.and_then(|live| {
        let earlier = earlier_requests::restore(&template)?;
        (!has_template(&live, &template) && has_template(&live, &earlier)).then_some(earlier)
    });
    Ok(earlier.unwrap_or(template))
}

/// The rollout of the track's Deployment, if that has `template` and is not stopped.
pub fn rollout_of<'a>(
    inputs: &'a Inputs<'a>,
    track: Track,
    template: &PodTemplateSpec,
) -> Option<Rollout<'a>> {
    let live = inputs
        .deployment(track)
        .filter(|live| has_template(live, template) && stop::resumed(live).is_none())?;
    Some(Rollout::new(inputs, live))
}

/// Whether the track's Deployment runs the version `serving`, and has outdated pods whose replacement has not failed. False
/// with files in a claim, where any change of the template stops the old pod at once.
pub fn is_replacing_pods(inputs: &Inputs<'_>, serving: &Target, plan: &mut Plan) -> bool {
    let (Some(live), Ok(template)) = (inputs.deployment(serving.track), template(inputs, serving)) else {
        return false;
    };
    if !has_version(&live, serving)
        || live.status.as_ref().and_then(|status| status.ready_replicas) < Some(1)
        || template.spec.as_ref().is_some_and(|pod| claim::is_exclusive(&inputs.name, pod))
    {
        return false;
    }
    match rollout_of(inputs, serving.track, &template) {
        Some(rollout) => {
            !rollout.has_only_current_pods() && matches!(rollout.state(None, plan), RolloutState::Waiting(_))
        }
        None => inputs.write_problem().is_none(),
    }
}

/// The write that brings the track's Deployment closer to the target, whose pod template is `template`.
pub fn deployment_write(inputs: &Inputs<'_>, target: &Target, template: &PodTemplateSpec) -> Option<Write> {
    let stored = inputs.deployment(target.track);
    // One write resumes the Deployment and updates its template, so that no pod of an outdated one starts.
    let resumed = stored.as_deref().and_then(stop::resumed);
    let live = resumed.as_ref().or(stored.as_deref());
    let must_run = target.is_trial && inputs.spec.replicas != Some(0);
    let first_request = first_request::annotation(inputs, target, template);
    let with_template = |template: PodTemplateSpec| {
        let version = &target.record.version;
        let mut wanted =
            naru_application::deployment(&inputs.name, inputs.spec, version, target.track, template, live);
        let annotations = wanted.metadata.annotations.get_or_insert_default();
        annotations.insert(APPLICATION_VERSION.into(), target.record.number.to_string());
        match &first_request {
            Some(request) => annotations.insert(FIRST_REQUEST.into(), request.clone()),
            None => annotations.remove(FIRST_REQUEST),
        };
        wanted
    };
    let mut wanted = match live {
        Some(live) if has_template(live, template) => with_template(live.spec.template.clone()),
        Some(live) if must_run && resumed.is_none() && must_wake_first(inputs, live) => live.clone(),
        _ => {
            let mut wanted = with_template(with_restart_of(live, template));
            let generation = live.and_then(|live| live.metadata.generation).unwrap_or(0) + 1;
            let written = format!("{generation}/{}", template_hash(template, None));
            wanted.metadata.annotations.get_or_insert_default().insert(WRITTEN.into(), written);
            wanted
        }
    };
    if let Some(live) = live {
        wanted.spec.replicas = autoscaling::replicas(inputs, target, live.spec.replicas, &wanted);
    }
    if must_run {
        keep_awake(&mut wanted);
    }
    if let Some(annotations) = &mut wanted.metadata.annotations {
        annotations.remove(RETIRED_AT);
    }
    inputs.own(&mut wanted.metadata);
    let Some(live) = stored.as_deref() else { return Some(Write::create(wanted)) };
    if wanted == *live {
        return None;
    }
    let report = unmount_report(inputs, live, &wanted);
    Some(Write { report, ..Write::update(wanted) })
}

/// The write that gives the track the Service for `version`, or deletes one that has no port to lead to.
pub fn service_write(
    inputs: &Inputs<'_>,
    track: Track,
    version: &Version,
    canary_percent: Option<i32>,
) -> Option<Write> {
    let live = inputs.get::<Service>(&inputs.name.name_of(track));
    let live = live.as_deref();
    let Some(mut wanted) = naru_application::service(&inputs.name, inputs.spec, version, track, live) else {
        return live.map(Write::delete);
    };
    canary_share::set_percent(&mut wanted, canary_percent.filter(|_| track == Track::Stable));
    inputs.own(&mut wanted.metadata);
    match live {
        Some(live) => (wanted != *live).then(|| Write::update(wanted)),
        None => Some(Write::create(wanted)),
    }
}

/// The writes while no version may run: the route needs its Service, and an earlier attempt must stop trying.
pub fn writes_without_version(inputs: &Inputs<'_>) -> Vec<Write> {
    let is_unready =
        |live: &Arc<Deployment>| live.status.as_ref().and_then(|status| status.ready_replicas) < Some(1);
    let deletion = inputs.deployment(Track::Stable).filter(is_unready).as_deref().map(Write::delete);
    service_write(inputs, Track::Stable, &inputs.spec.version, None).into_iter().chain(deletion).collect()
}

/// The claim that the spec needs, if any.
pub fn wanted_claim(inputs: &Inputs<'_>) -> Option<PersistentVolumeClaim> {
    claim::manifest(&inputs.name, inputs.spec.storage.as_ref()?)
}

/// The write that creates the claim, or records its content. It has no owner, so it outlives the application.
pub fn claim_write(inputs: &Inputs<'_>) -> Option<Write> {
    let Some(live) = inputs.claim() else { return wanted_claim(inputs).map(Write::create) };
    let paths = &inputs.spec.storage.as_ref()?.paths;
    (!paths.is_empty() && *paths != claim::recorded_paths(&live)).then(|| {
        let annotations = json!({ claim::PATHS: json!(paths).to_string() });
        let patch = json!({ "metadata": { "uid": live.uid(), "annotations": annotations } });
        Write::merge_patch(inputs.key::<PersistentVolumeClaim>(live.name()), "", patch)
    })
}

fn has_version(live: &Deployment, target: &Target) -> bool {
    let number = live.metadata.annotations.as_ref().and_then(|all| all.get(APPLICATION_VERSION));
    number == Some(&target.record.number.to_string())
}

fn has_template(live: &Deployment, template: &PodTemplateSpec) -> bool {
    let written = live.metadata.annotations.as_ref().and_then(|annotations| annotations.get(WRITTEN));
    match written.and_then(|written| written.split_once('/')) {
        Some((_, hash)) if hash != template_hash(template, None) => false,
        Some((generation, _)) if generation.parse::<i64>().ok() == live.metadata.generation => true,
        _ => is_equivalent(&live.spec.template, template),
    }
}

/// Whether the serving version must get a pod before the template changes. Otherwise requests would wait for the new
/// version, which may never start.
fn must_wake_first(inputs: &Inputs<'_>, live: &Deployment) -> bool {
    let pod = live.spec.template.spec.as_ref();
    let is_exclusive = pod.is_some_and(|pod| claim::is_exclusive(&inputs.name, pod));
    !is_exclusive && (live.spec.replicas == Some(0) || !is_observed(live))
}

/// `template` with the mark of the last `kubectl rollout restart`, so that a return to a version finds its pods again.
fn with_restart_of(live: Option<&Deployment>, template: &PodTemplateSpec) -> PodTemplateSpec {
    let mut template = template.clone();
    let annotations = live.and_then(|live| live.spec.template.metadata.as_ref()?.annotations.as_ref());
    if let Some(time) = annotations.and_then(|annotations| annotations.get(KUBECTL_RESTARTED_AT)) {
        let annotations = template.metadata.get_or_insert_default().annotations.get_or_insert_default();
        annotations.entry(KUBECTL_RESTARTED_AT.into()).or_insert_with(|| time.clone());
    }
    template
}

/// A warning if the new pods lack a directory of the claim that the old ones have.
fn unmount_report(inputs: &Inputs<'_>, old: &Deployment, new: &Deployment) -> Option<Report> {
    let paths = |deployment: &Deployment| -> Vec<String> {
        let mounts = deployment.spec.template.spec.iter().flat_map(|pod| claim::mounts(&inputs.name, pod));
        mounts.map(|mount| mount.mount_path.clone()).collect()
    };
    let (mut lost, kept) = (paths(old), paths(new));
    lost.retain(|path| !kept.contains(path));
    (!lost.is_empty()).then(|| {
        let message = format!(
            "new files in {} are temporary from now on; the claim {} keeps the old ones until spec.storage names them again",
            lost.join(", "),
            inputs.name.data_name()
        );
        let success = Some(Event::warning("DataUnmounted", message));
        Report { about: reference(inputs.application), success, failure: None }
    })
}
