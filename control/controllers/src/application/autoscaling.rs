//! Writes the autoscaler of a track, and leaves the number of pods to whichever autoscaler the track has.

use std::sync::Arc;

use k8s_openapi::api::{apps::v1::Deployment, autoscaling::v2::HorizontalPodAutoscaler};
use naru_application::{autoscaler, names::Track};
use naru_model::Object as _;

use super::{
    history::Target,
    inputs::{Inputs, NotReady},
};
use crate::framework::Write;

/// The application's own autoscaler of the track.
pub fn live(inputs: &Inputs<'_>, track: Track) -> Option<Arc<HorizontalPodAutoscaler>> {
    inputs.get(&inputs.name.name_of(track))
}

/// The write that creates, updates or deletes the track's autoscaler. The Deployment must be up to date: the minimum
/// depends on it, and [`replicas`] undoes the scaling only while the autoscaler exists.
///
/// # Errors
/// If another autoscaler has the name or the pods. Two autoscalers of the same pods would both stop working.
pub fn write(inputs: &Inputs<'_>, target: &Target) -> Result<Option<Write>, NotReady> {
    let Some(deployment) = inputs.deployment(target.track) else { return Ok(None) };
    let live = live(inputs, target.track);
    let (name, version, live) = (deployment.name(), &target.record.version, live.as_deref());
    let Some(mut wanted) = autoscaler::manifest(&inputs.name, inputs.spec, version, &deployment, live) else {
        return Ok(live.map(Write::delete));
    };
    let key = inputs.key::<HorizontalPodAutoscaler>(name);
    if let Some(conflict) = inputs.name_conflict("HorizontalPodAutoscaler", &key) {
        return Err(conflict);
    }
    if let Some(other) = foreign(inputs, target.track, &["Deployment", "Application"]) {
        return Err(NotReady::refused(format!(
            "the HorizontalPodAutoscaler {} scales {name} already: delete it, or remove the maximum of replicas",
            other.name()
        )));
    }
    inputs.own(&mut wanted.metadata);
    Ok(match live {
        Some(live) => (wanted != *live).then(|| Write::update(wanted)),
        None => Some(Write::create(wanted)),
    })
}

/// The replicas of the track's Deployment, which has `current` ones, and would be `wanted` without any autoscaler.
pub fn replicas(
    inputs: &Inputs<'_>,
    target: &Target,
    current: Option<i32>,
    wanted: &Deployment,
) -> Option<i32> {
    let (unscaled, min) = (wanted.spec.replicas, Some(autoscaler::min_replicas(inputs.spec, wanted)));
    if current.min(unscaled) < Some(1) {
        return unscaled;
    }
    let max = autoscaler::max_replicas(inputs.spec, &target.record.version);
    let scaled = match live(inputs, target.track) {
        _ if max.is_some() => current.max(min).min(max),
        Some(_) => unscaled.min(min),
        None => unscaled,
    };
    if scaled != current && foreign(inputs, target.track, &["Deployment"]).is_some() {
        current
    } else {
        scaled
    }
}

/// An autoscaler that is not the application's, and whose target has the track's name and one of `kinds`.
fn foreign(inputs: &Inputs<'_>, track: Track, kinds: &[&str]) -> Option<Arc<HorizontalPodAutoscaler>> {
    let (name, own) = (inputs.name.name_of(track), live(inputs, track));
    inputs.cache.list::<HorizontalPodAutoscaler>(Some(&inputs.name.namespace)).find(|other| {
        let target = &other.spec.scale_target_ref;
        target.name == name
            && kinds.contains(&target.kind.as_str())
            && own.as_ref().is_none_or(|own| own.name() != other.name())
    })
}
