//! The pod template as Naru wrote it before pods that idle in place had requests of their own.

use k8s_openapi::{
    api::core::v1::{PodTemplateSpec, ResourceRequirements},
    apimachinery::pkg::api::resource::Quantity,
};
use naru_application::names::CONTAINER;

/// For each resource, the request of a pod that idles, and the one that a limit brought along before.
const REQUESTS: [(&str, &str, &str); 2] = [("cpu", "0", "10m"), ("memory", "256Ki", "1Mi")];

/// `template` with the earlier requests. `None` if it has none of the smaller ones.
pub fn restore(template: &PodTemplateSpec) -> Option<PodTemplateSpec> {
    let containers = &template.spec.as_ref()?.containers;
    let index = containers.iter().position(|container| container.name == CONTAINER)?;
    let present = containers[index].resources.as_ref()?;
    let mut requests = present.requests.clone()?;
    for (name, idle, earlier) in REQUESTS {
        if requests.get(name).is_none_or(|request| request.0 != idle) {
            continue;
        }
        if present.limits.as_ref().is_some_and(|limits| limits.contains_key(name)) {
            requests.insert(name.into(), Quantity(earlier.into()));
        } else {
            requests.remove(name);
        }
    }
    let earlier =
        ResourceRequirements { requests: Some(requests).filter(|all| !all.is_empty()), ..present.clone() };
    if earlier == *present {
        return None;
    }
    let mut template = template.clone();
    template.spec.as_mut()?.containers[index].resources =
        Some(earlier).filter(|earlier| *earlier != ResourceRequirements::default());
    Some(template)
}
