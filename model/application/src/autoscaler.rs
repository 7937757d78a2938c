//! The HorizontalPodAutoscaler of a track. It scales the Deployment, so the Application's spec stays the user's.

use k8s_openapi::{
    api::{apps::v1::Deployment, autoscaling::v2::HorizontalPodAutoscaler},
    apimachinery::pkg::api::resource::Quantity,
};
use naru_model::{Object as _, spread::DEFAULT_REPLICAS};
use serde_json::json;

use crate::{
    ApplicationSpec, ProgramKind, Version,
    manifest::{annotation, typed},
    names::ApplicationName,
    template::canonical,
};

const DEFAULT_TARGET_REQUESTS: i32 = 10;

/// The maximum number of pods that run `version`. `None` if they have no autoscaler.
pub fn max_replicas(spec: &ApplicationSpec, version: &Version) -> Option<i32> {
    // An earlier version with a service may still be serving.
    spec.max_replicas.filter(|_| version.program != Some(ProgramKind::WithService))
}

/// The number of pods that the Deployment has without load, while it is awake.
pub fn min_replicas(spec: &ApplicationSpec, deployment: &Deployment) -> i32 {
    let default = || annotation(&deployment.metadata, DEFAULT_REPLICAS)?.parse::<i32>().ok();
    spec.replicas.or_else(default).unwrap_or(1).max(1)
}

/// The autoscaler of `deployment`, which runs `version`, if it needs one. Other fields of `live`, such as `behavior`, stay.
pub fn manifest(
    name: &ApplicationName,
    spec: &ApplicationSpec,
    version: &Version,
    deployment: &Deployment,
    live: Option<&HorizontalPodAutoscaler>,
) -> Option<HorizontalPodAutoscaler> {
    let max = max_replicas(spec, version)?;
    let mut autoscaler = live.cloned().unwrap_or_else(|| HorizontalPodAutoscaler {
        metadata: name.metadata(deployment.name()),
        ..HorizontalPodAutoscaler::default()
    });
    let target = Quantity(spec.target_requests.unwrap_or(DEFAULT_TARGET_REQUESTS).to_string());
    autoscaler.spec.scale_target_ref =
        typed(json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": deployment.name() }));
    autoscaler.spec.min_replicas = Some(min_replicas(spec, deployment).min(max));
    autoscaler.spec.max_replicas = max;
    autoscaler.spec.metrics = Some(vec![typed(json!({
        "type": "Pods",
        "pods": {
            "metric": { "name": "requests_active" },
            "target": { "type": "AverageValue", "averageValue": canonical(&target) },
        },
    }))]);
    Some(autoscaler)
}
