//! Passes [the first request](naru_application::first_request) of an application's version on to one pod.

use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSetSpec},
    core::v1::Pod,
};
use naru_application::first_request::FIRST_REQUEST;
use naru_model::{Object, owner::controller_of, telemetry::APPLICATION_VERSION};
use serde_json::json;

use crate::{
    deployment::is_same_template,
    framework::{Cache, Member, Write, key_of},
};

/// The annotation for the set's next pod. While there is one, the set has a single pod, so that no other serves unchecked.
pub fn pending<T: Object>(
    set: &T,
    spec: &ReplicaSetSpec,
    active: &[Member],
    cache: &Cache,
) -> Option<String> {
    if !is_of_application(set) || active.iter().any(|pod| pod.brief.is_ready) {
        return None;
    }
    let deployment = cache.get::<Deployment>(set.namespace(), &controller_of(set.metadata())?.name)?;
    let request = deployment.metadata.annotations.as_ref()?.get(FIRST_REQUEST)?;
    is_same_template(spec.template.as_ref()?, &deployment.spec.template).then(|| request.clone())
}

/// The writes that take the annotation from pods that have passed, whose containers may be restarted later.
pub fn removals<T: Object>(set: &T, active: &[Member]) -> Vec<Write> {
    if !is_of_application(set) {
        return Vec::new();
    }
    let ready = active.iter().filter(|pod| pod.brief.is_ready).filter_map(Member::pod);
    ready
        .filter(|pod| pod.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(FIRST_REQUEST)))
        .map(|pod| {
            let patch = json!({ "metadata": { "uid": pod.uid(), "annotations": { FIRST_REQUEST: null } } });
            Write::merge_patch(key_of::<Pod>(pod.namespace(), pod.name()), "", patch)
        })
        .collect()
}

fn is_of_application<T: Object>(set: &T) -> bool {
    set.metadata().annotations.as_ref().is_some_and(|all| all.contains_key(APPLICATION_VERSION))
}
