//! Enforces the tenant profile (`naru_tenant_profile`), and keeps a tenant's pods and volumes on its nodes.
//!
//! The rules for pods hold for every user, because controllers create pods from a tenant's templates. Administrators are
//! exempt from those for kinds, Services and claims. An unchanged spec passes, so that older objects can lose their finalizers.

use std::sync::Arc;

use k8s_openapi::api::{
    apps::v1::{DaemonSet, StatefulSet},
    core::v1::{Namespace, Node, PersistentVolumeClaim, Pod, PodSpec, Service},
};
use naru_access::auth::{Attributes, Authorizer};
use naru_apimachinery::{AnyObject, Subresource};
use naru_model::{
    ApiError,
    storage::{CLAIM_FINALIZER, SELECTED_NODE},
    tenant::{self, NODE_SELECTOR, NodeSelectorError},
};
use naru_store::Key;
use naru_tenant_profile::{
    MAX_GRACE_SECONDS, RESOURCES, Violation, check_bound_pod, check_claim, check_pod, check_service,
    may_place_on,
};

use super::{
    chain::{Plugin, Write},
    templates,
    tenant_egress::is_tenant,
};

#[derive(Debug, thiserror::Error)]
enum ProfileError {
    #[error("a tenant cannot write objects of this kind")]
    Kind,
    #[error("a tenant's namespace cannot have DaemonSets, whose pods ignore cordons: use a Deployment")]
    DaemonSet,
    #[error(transparent)]
    Field(#[from] Violation),
    #[error("{0}: {1}")]
    Template(&'static str, Violation),
    #[error("the namespace's annotation {NODE_SELECTOR} is invalid: {0}")]
    InvalidSelector(#[from] NodeSelectorError),
    #[error("this tenant runs only on nodes with the label {key}={value}: leave {key} out of nodeSelector")]
    SelectorConflict { key: String, value: String },
    #[error("the node {0} is not one of this tenant's")]
    ForeignNode(String),
    #[error("a tenant cannot remove the finalizer {CLAIM_FINALIZER}: delete the pods that use the claim")]
    ClaimFinalizer,
}

pub(super) struct TenantProfile;

impl Plugin for TenantProfile {
    fn mutate(&self, write: &Write<'_>, object: &mut dyn AnyObject) -> Result<(), ApiError> {
        if write.is_create()
            && let Some(spec) = object.get_mut::<Pod>().and_then(|pod| pod.spec.as_mut())
            && let Some(namespace) = tenant_namespace(write)?
        {
            add_node_selector(&namespace, spec);
        }
        Ok(())
    }

    fn validate(&self, write: &Write<'_>, object: &dyn AnyObject) -> Result<(), ApiError> {
        let outcome = if let Some(namespace) = object.get::<Namespace>() {
            check_namespace(write, namespace)
        } else if let Some(namespace) = tenant_namespace(write)? {
            check_object(write, &namespace, object)
        } else {
            Ok(())
        };
        outcome.map_err(|error| write.refuse(object, error.to_string()))
    }
}

/// Checks the kind, and the fields of Services and claims. Call it before addresses are allocated, to see those that the user chose.
pub(super) fn admit(
    authorizer: &Authorizer,
    write: &Write<'_>,
    object: &dyn AnyObject,
) -> Result<(), ApiError> {
    let call = write.call;
    if call.user.is_own || write.subresource != Subresource::Whole || !is_in_tenant(write) {
        return Ok(());
    }
    match check_kind_and_fields(write, object) {
        Err(error) if !is_administrator(authorizer, write) => Err(write.refuse(object, error.to_string())),
        _ => Ok(()),
    }
}

fn check_kind_and_fields(write: &Write<'_>, object: &dyn AnyObject) -> Result<(), ProfileError> {
    let namespace = write.call.namespace;
    if !RESOURCES.contains(&write.call.served.qualified.as_str()) {
        return Err(ProfileError::Kind);
    }
    if let Some(spec) = object.get::<Service>().and_then(|service| service.spec.as_ref()) {
        let old = write.old.and_then(|old| old.get::<Service>()?.spec.as_ref());
        if old != Some(spec) {
            check_service(spec, old, namespace)?;
        }
    } else if let Some(spec) = object.get::<PersistentVolumeClaim>().and_then(|claim| claim.spec.as_ref()) {
        let old = write.old.and_then(|old| old.get::<PersistentVolumeClaim>()?.spec.as_ref());
        check_claim(spec, old, namespace)?;
        // Without its claim, a mounted volume would count towards no quota.
        if write.old.is_some_and(is_protected) && !is_protected(object) {
            return Err(ProfileError::ClaimFinalizer);
        }
    } else if let Some(set) = object.get::<StatefulSet>().filter(|_| write.is_create()) {
        // These templates cannot change later.
        for spec in set.spec.volume_claim_templates.iter().flatten().filter_map(|claim| claim.spec.as_ref()) {
            check_claim(spec, None, namespace)
                .map_err(|violation| ProfileError::Template("spec.volumeClaimTemplates", violation))?;
        }
    }
    Ok(())
}

fn is_protected(claim: &dyn AnyObject) -> bool {
    claim.meta().finalizers.iter().flatten().any(|name| name == CLAIM_FINALIZER)
}

/// Whether the user could make such a write in `kube-system`, as operators of the whole cluster can.
fn is_administrator(authorizer: &Authorizer, write: &Write<'_>) -> bool {
    let info = &write.call.served.info;
    ["create", "update", "patch"].into_iter().any(|verb| {
        let (group, resource, namespace) = (info.group, info.plural, "kube-system");
        let attributes = Attributes { verb, group, resource, namespace, ..Attributes::default() };
        authorizer.is_allowed(write.call.user, &attributes)
    })
}

fn is_in_tenant(write: &Write<'_>) -> bool {
    !write.call.namespace.is_empty() && is_tenant(write.view, write.call.namespace)
}

/// The namespace of the write, if it is a tenant's.
fn tenant_namespace(write: &Write<'_>) -> Result<Option<Arc<Namespace>>, ApiError> {
    let entry = write.view.get(&Key::new("namespaces", "", write.call.namespace));
    let entry = entry.filter(|entry| tenant::is_tenant(&*entry.meta.labels));
    entry.map(|entry| entry.typed()).transpose().map_err(|error| ApiError::Internal(error.to_string()))
}

fn check_namespace(write: &Write<'_>, namespace: &Namespace) -> Result<(), ProfileError> {
    if tenant::is_tenant(&namespace.metadata.labels) && !write.call.user.is_own {
        tenant::node_selector(&namespace.metadata.annotations)?;
    }
    Ok(())
}

fn check_object(
    write: &Write<'_>,
    namespace: &Namespace,
    object: &dyn AnyObject,
) -> Result<(), ProfileError> {
    if let Some(spec) = object.get::<Pod>().and_then(|pod| pod.spec.as_ref()) {
        match write.old.and_then(|old| old.get::<Pod>()?.spec.as_ref()) {
            None => {
                check_pod(spec, write.call.namespace)?;
                check_node_selector(namespace, spec)
            }
            Some(old) if old == spec => Ok(()),
            Some(_) => Ok(check_bound_pod(spec, write.call.namespace)?),
        }
    } else if object.get::<PersistentVolumeClaim>().is_some() {
        check_selected_node(write, namespace, object)
    } else if object.get::<DaemonSet>().is_some() && write.is_create() {
        Err(ProfileError::DaemonSet)
    } else if write.call.user.is_own {
        Ok(())
    } else {
        check_template(write, namespace, object)
    }
}

/// Refuses a workload whose pods would be refused, so that its author gets the error.
fn check_template(
    write: &Write<'_>,
    namespace: &Namespace,
    object: &dyn AnyObject,
) -> Result<(), ProfileError> {
    let Some((path, template)) = templates::of(write.view, object) else { return Ok(()) };
    let old = write.old.and_then(|old| templates::of(write.view, old));
    if old.is_some_and(|(_, old)| old.spec == template.spec) {
        return Ok(());
    }
    let mut spec = template.into_owned().spec.unwrap_or_default();
    // Admission changes the pods in the same ways.
    spec.termination_grace_period_seconds =
        spec.termination_grace_period_seconds.min(Some(MAX_GRACE_SECONDS));
    add_node_selector(namespace, &mut spec);
    check_pod(&spec, write.call.namespace).map_err(|violation| ProfileError::Template(path, violation))?;
    check_node_selector(namespace, &spec)
}

/// A node provides a volume for each claim that selects it, even without a pod.
fn check_selected_node(
    write: &Write<'_>,
    namespace: &Namespace,
    claim: &dyn AnyObject,
) -> Result<(), ProfileError> {
    let Some(name) = selected_node(claim) else { return Ok(()) };
    let node = write.view.get(&Key::new("nodes", "", name)).and_then(|entry| entry.typed::<Node>().ok());
    if write.old.and_then(selected_node) == Some(name)
        || node.is_some_and(|node| may_place_on(namespace, &node))
    {
        return Ok(());
    }
    Err(ProfileError::ForeignNode(name.into()))
}

fn selected_node(claim: &dyn AnyObject) -> Option<&str> {
    claim.meta().annotations.as_ref()?.get(SELECTED_NODE).map(String::as_str)
}

/// Leaves an invalid selector and conflicting labels to [`check_node_selector`].
fn add_node_selector(namespace: &Namespace, spec: &mut PodSpec) {
    for (key, value) in tenant::node_selector(&namespace.metadata.annotations).unwrap_or_default() {
        spec.node_selector.get_or_insert_default().entry(key).or_insert(value);
    }
}

fn check_node_selector(namespace: &Namespace, spec: &PodSpec) -> Result<(), ProfileError> {
    for (key, value) in tenant::node_selector(&namespace.metadata.annotations)? {
        if spec.node_selector.as_ref().and_then(|own| own.get(&key)) != Some(&value) {
            return Err(ProfileError::SelectorConflict { key, value });
        }
    }
    Ok(())
}
