//! The one `GET /` that a new version gets before it serves.
//!
//! The annotation is on the Deployment while its version has yet to be ready. The ReplicaSet then starts one pod, which
//! has the annotation until it is ready, and that pod's node makes the request. It is not in the pod template, so later pods
//! and later runs of the container get none.
//!
//! By the same annotation, the node knows that it must refuse an edited migration.

use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde_json::json;

use crate::{ApplicationSpec, Exposure, ProgramKind, Version};

/// The annotation of a Deployment or a pod. Its value is that of [`annotation`].
pub const FIRST_REQUEST: &str = "deploy.naru.dev/first-request";
/// The value for a version that has migrations, but gets no request.
pub const WITHOUT_REQUEST: &str = "{}";

/// Whether the pods mount migrations, also by a patch.
pub fn has_migrations(template: &PodTemplateSpec) -> bool {
    let containers = template
        .spec
        .iter()
        .flat_map(|pod| pod.containers.iter().chain(pod.init_containers.iter().flatten()));
    let mut mounts = containers.flat_map(|container| container.volume_mounts.iter().flatten());
    mounts.any(|mount| mount.mount_path.starts_with("/.naru/migrations"))
}

/// Whether the version's program listens by itself.
pub fn is_server(version: &Version) -> bool {
    version.program.unwrap_or_default() == ProgramKind::Process && version.workerd.is_none()
}

/// Whether the version's settings call for the request. `template` is that of its pods.
pub fn is_wanted(spec: &ApplicationSpec, version: &Version, template: &PodTemplateSpec) -> bool {
    version.first_request != Some(false)
        && version.health_path.is_none()
        && matches!(spec.expose.unwrap_or_default(), Exposure::Public | Exposure::Private)
        // The handler may need another container of its pod, which starts later.
        && template.spec.as_ref().is_some_and(|pod| pod.containers.len() == 1)
}

/// The request's `Host`, and the Service of the version that serves meanwhile, if one does.
pub fn annotation(host: &str, serving: Option<&str>) -> String {
    json!({ "host": host, "serving": serving }).to_string()
}

/// As [`annotation`], for a program that listens by itself. Only a Linux server in `/app` then gets the request.
pub fn server_annotation(host: &str, serving: Option<&str>) -> String {
    json!({ "server": { "host": host, "serving": serving } }).to_string()
}
