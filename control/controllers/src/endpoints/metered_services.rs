//! Services whose requests must be counted for an autoscaler.
//!
//! When the kernel forwards connections, requests to Linux containers are not counted. So the slices of these Services
//! get the label [`COUNTS_REQUESTS`](naru_model::sleep::COUNTS_REQUESTS), and nodes proxy their connections in user
//! space.

use k8s_openapi::api::{
    autoscaling::v2::{CrossVersionObjectReference, HorizontalPodAutoscaler, MetricSpec},
    core::v1::Service,
};
use naru_apimachinery::pod_traffic::METRICS;
use naru_model::Object;
use naru_store::Key;

use crate::{
    autoscaler::group_of,
    framework::{Cache, Change, decoded, key_of, leads_to_pods_of},
};

/// Whether an autoscaler needs the Service's request count.
pub fn has_counted_requests(service: &Service, cache: &Cache) -> bool {
    let mut autoscalers = cache.list::<HorizontalPodAutoscaler>(Some(service.namespace()));
    autoscalers.any(|autoscaler| {
        counted_objects(&autoscaler).into_iter().any(|object| leads_to(service, object, cache))
    })
}

/// Enqueues the Services whose request count an autoscaler starts or stops needing. If its target is created later, the
/// target's first pod triggers a reconcile.
pub fn services_of_autoscalers(change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
    if !change.is::<HorizontalPodAutoscaler>() {
        return;
    }
    let old = change.previous.and_then(decoded::<HorizontalPodAutoscaler>);
    let new = decoded::<HorizontalPodAutoscaler>(change.entry).filter(|_| !change.is_deleted);
    let before: Vec<_> = old.iter().flat_map(|old| counted_objects(old)).collect();
    let after: Vec<_> = new.iter().flat_map(|new| counted_objects(new)).collect();
    if before == after {
        return;
    }
    for service in cache.list::<Service>(Some(change.entry.key.namespace())) {
        if before.iter().chain(&after).any(|object| leads_to(&service, object, cache)) {
            enqueue(key_of::<Service>(service.namespace(), service.name()));
        }
    }
}

/// The objects whose traffic metrics the autoscaler scales on, and its scale target.
fn counted_objects(autoscaler: &HorizontalPodAutoscaler) -> Vec<&CrossVersionObjectReference> {
    let spec = &autoscaler.spec;
    let mut objects = Vec::new();
    for metric in spec.metrics.iter().flatten() {
        let (metric, described) = match metric {
            MetricSpec { pods: Some(source), .. } => (&source.metric, None),
            MetricSpec { object: Some(source), .. } => (&source.metric, Some(&source.described_object)),
            MetricSpec { external: Some(source), .. } => (&source.metric, None),
            _ => continue,
        };
        if METRICS.iter().any(|(name, _)| *name == metric.name) {
            objects.push(&spec.scale_target_ref);
            objects.extend(described);
        }
    }
    objects
}

/// Whether the Service is this object, or selects its pods.
fn leads_to(service: &Service, object: &CrossVersionObjectReference, cache: &Cache) -> bool {
    let group = group_of(object);
    if group.is_empty() && object.kind == "Service" {
        return object.name == service.name();
    }
    let Some((resource, _)) = cache.resource_of_kind(group, &object.kind) else { return false };
    let workload = cache.entry(&Key::new(resource, service.namespace(), &object.name));
    workload.is_some_and(|entry| {
        cache.scaled(entry).is_some_and(|served| leads_to_pods_of(service, entry, served))
    })
}
