//! Defaults and validation of pod specs, in pods and in the templates of workloads.
//!
//! [`defaults`] sets missing fields. [`Check`] reports errors by field, in Kubernetes' words. All fields of
//! the API are checked, even those that have no effect here: a manifest that is invalid elsewhere is invalid
//! here.
//!
//! **Invariant:** pure functions of the spec. They do not look up ConfigMaps, claims or classes.

use k8s_openapi::api::core::v1::{Container, EphemeralContainer, PodSpec, PodTemplateSpec, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use naru_model::validation::{FieldErrors, Path};
use std::collections::{BTreeMap, BTreeSet};

mod affinity;
mod annotations;
pub(super) mod check;
mod claim_template;
mod containers;
pub mod defaults;
mod disabled;
mod dns;
mod env;
mod ephemeral;
mod limits;
mod mounts;
mod network_disks;
mod operating_system;
mod overlaps;
mod probes;
mod projected;
pub mod resources;
mod scheduling;
mod security;
mod spec;
mod volume_defaults;
mod volumes;
pub mod warnings;

#[cfg(test)]
mod tests;

pub(super) use affinity::node_selector;
pub(super) use annotations::{
    annotated_list, annotation_updates, match_profiles, pod_annotations, profiles_from_annotations,
};
pub(super) use claim_template::{access_modes, claim_spec};
pub(super) use containers::protocol;
pub(super) use disabled::{drop_disabled, drop_disabled_in_template};
pub(super) use resources::{
    canonical_quantities, canonical_quantity, container_amount, container_resource_name, resource_amount,
};
pub(super) use scheduling::{taint_effect, tolerations};
pub(super) use volume_defaults::default_pod_volume;
pub(super) use volumes::storage_source;

/// Reads a missing list or string as an empty one. The API does not distinguish between them.
pub(super) trait OrEmpty {
    type Target: ?Sized;
    fn or_empty(&self) -> &Self::Target;
}

impl OrEmpty for Option<String> {
    type Target = str;
    fn or_empty(&self) -> &str {
        self.as_deref().unwrap_or_default()
    }
}

impl<T> OrEmpty for Option<Vec<T>> {
    type Target = [T];
    fn or_empty(&self) -> &[T] {
        self.as_deref().unwrap_or_default()
    }
}

/// Whether the spec belongs to a pod or a template. Some rules apply to only one of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpecOwner<'a> {
    /// A pod with this name; "" if it will be generated.
    Pod {
        name: &'a str,
    },
    Template,
}

/// The context for checking the parts of a spec.
pub(super) struct Check<'a> {
    spec: &'a PodSpec,
    owner: SpecOwner<'a>,
    /// The valid volumes by name, for checking mounts.
    volumes: BTreeMap<&'a str, &'a Volume>,
    /// The names of `spec.resourceClaims`.
    claims: BTreeSet<&'a str>,
}

impl<'a> Check<'a> {
    fn new(spec: &'a PodSpec, owner: SpecOwner<'a>) -> Self {
        let claims = spec.resource_claims.or_empty().iter().map(|claim| claim.name.as_str());
        let claims = claims.filter(|name| !name.is_empty()).collect();
        Self { spec, owner, volumes: BTreeMap::new(), claims }
    }

    fn is_pod(&self) -> bool {
        self.owner != SpecOwner::Template
    }

    fn shares_host_users(&self) -> bool {
        self.spec.host_users != Some(false)
    }

    fn uses_host_network(&self) -> bool {
        self.spec.host_network == Some(true)
    }
}

/// Checks the spec of a pod or template at `path`.
pub fn validate_spec(spec: &PodSpec, owner: SpecOwner<'_>, path: &Path, errors: &mut FieldErrors) {
    errors.check(path, |path, errors| {
        if limits::check(spec, path, errors) {
            Check::new(spec, owner).spec(path, errors);
        }
    });
}

/// Checks the template of a workload at `path`.
pub fn validate_template(template: &PodTemplateSpec, path: &Path, errors: &mut FieldErrors) {
    let empty_meta = ObjectMeta::default();
    let meta = template.metadata.as_ref().unwrap_or(&empty_meta);
    // As in Kubernetes, these paths do not have `metadata`.
    check::labels(meta.labels.as_ref(), &path.child("labels"), errors);
    check::annotations(meta.annotations.as_ref(), &path.child("annotations"), errors);
    let empty_spec = PodSpec::default();
    let spec = template.spec.as_ref().unwrap_or(&empty_spec);
    pod_annotations(meta, spec, &path.child("annotations"), errors);
    let spec_path = path.child("spec");
    validate_spec(spec, SpecOwner::Template, &spec_path, errors);
    annotations::match_profiles(meta, spec, &spec_path, errors);
    if !spec.ephemeral_containers.or_empty().is_empty() {
        errors.forbidden(
            &spec_path.child("ephemeralContainers"),
            "ephemeral containers not allowed in pod template",
        );
    }
}

/// Sets the defaults of a template.
pub fn default_template(template: &mut PodTemplateSpec) {
    defaults::default_spec(template.spec.get_or_insert_default());
}

/// Calls `visit` for every container with its path: init, ordinary and ephemeral ones.
fn visit_containers<'a>(spec: &'a PodSpec, path: &Path, mut visit: impl FnMut(Visited<'a>, &Path)) {
    let init = path.child("initContainers");
    for (index, container) in spec.init_containers.or_empty().iter().enumerate() {
        visit(Visited::from(container), &init.index(index));
    }
    let ordinary = path.child("containers");
    for (index, container) in spec.containers.iter().enumerate() {
        visit(Visited::from(container), &ordinary.index(index));
    }
    let ephemeral = path.child("ephemeralContainers");
    for (index, container) in spec.ephemeral_containers.or_empty().iter().enumerate() {
        visit(Visited::from(container), &ephemeral.index(index));
    }
}

/// The fields that all types of containers have.
#[derive(Clone, Copy)]
struct Visited<'a> {
    name: &'a str,
    security_context: Option<&'a k8s_openapi::api::core::v1::SecurityContext>,
    resources: Option<&'a k8s_openapi::api::core::v1::ResourceRequirements>,
    env: &'a [k8s_openapi::api::core::v1::EnvVar],
    env_from: &'a [k8s_openapi::api::core::v1::EnvFromSource],
    volume_mounts: &'a [k8s_openapi::api::core::v1::VolumeMount],
    ports: &'a [k8s_openapi::api::core::v1::ContainerPort],
    volume_devices: &'a [k8s_openapi::api::core::v1::VolumeDevice],
}

impl<'a> From<&'a Container> for Visited<'a> {
    fn from(container: &'a Container) -> Self {
        Self {
            name: &container.name,
            security_context: container.security_context.as_ref(),
            resources: container.resources.as_ref(),
            env: container.env.or_empty(),
            env_from: container.env_from.or_empty(),
            volume_mounts: container.volume_mounts.or_empty(),
            ports: container.ports.or_empty(),
            volume_devices: container.volume_devices.or_empty(),
        }
    }
}

impl<'a> From<&'a EphemeralContainer> for Visited<'a> {
    fn from(container: &'a EphemeralContainer) -> Self {
        Self {
            name: &container.name,
            security_context: container.security_context.as_ref(),
            resources: container.resources.as_ref(),
            env: container.env.or_empty(),
            env_from: container.env_from.or_empty(),
            volume_mounts: container.volume_mounts.or_empty(),
            ports: container.ports.or_empty(),
            volume_devices: container.volume_devices.or_empty(),
        }
    }
}
