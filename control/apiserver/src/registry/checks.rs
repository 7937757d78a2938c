//! Checks that hold for writes of every kind: names, finalizers, and whether the update matches the stored
//! object.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use naru_model::{
    ApiError,
    validation::{self, FieldError, FieldErrors},
};
use naru_store::Entry;
use serde_json::Value;

use super::{AnyObject, ApiCall, Preparation, Subresource};

pub(super) fn validate_name(call: &ApiCall<'_>, meta: &ObjectMeta, errors: &mut FieldErrors) {
    let prefix = meta.generate_name.as_deref().unwrap_or_default();
    if !prefix.is_empty() {
        validate_prefix(call, prefix, errors);
    }
    match meta.name.as_deref().unwrap_or_default() {
        "" => errors
            .required(&validation::Path::new("metadata").child("name"), "name or generateName is required"),
        name => call.served.kind.validate_name(name, errors),
    }
}

/// Checks `generateName`. As in Kubernetes, a dash at its end is replaced by a letter before it is checked as
/// a name.
fn validate_prefix(call: &ApiCall<'_>, prefix: &str, errors: &mut FieldErrors) {
    let mut found = FieldErrors::default();
    let stem = prefix.strip_suffix('-').filter(|stem| !stem.is_empty());
    let name = stem.map_or(prefix.to_owned(), |stem| format!("{stem}a"));
    call.served.kind.validate_name(&name, &mut found);
    let (shown, meant) = (Value::from(name).to_string(), Value::from(prefix).to_string());
    errors.0.extend(found.0.into_iter().map(|error| FieldError {
        field: "metadata.generateName".into(),
        message: error.message.replacen(&shown, &meant, 1),
        ..error
    }));
}

/// Checks a `generateName` that an update changes. It has no effect any more, but stays in the object.
fn validate_changed_prefix(call: &ApiCall<'_>, new: &ObjectMeta, old: &ObjectMeta, errors: &mut FieldErrors) {
    /// For these kinds and custom resources, Kubernetes applies the kind's rule for names on creation only.
    const LENIENT: &[&str] = &[
        "CSIDriver",
        "CronJob",
        "CustomResourceDefinition",
        "DaemonSet",
        "Deployment",
        "Event",
        "HorizontalPodAutoscaler",
        "Lease",
        "PodDisruptionBudget",
        "PodTemplate",
        "PriorityClass",
        "ReplicaSet",
        "ResourceQuota",
        "Service",
        "StatefulSet",
    ];
    let prefix = new.generate_name.as_deref().unwrap_or_default();
    if prefix.is_empty() || new.generate_name == old.generate_name {
        return;
    }
    if call.served.kind.is_custom() || LENIENT.contains(&call.served.info.kind) {
        let path = validation::Path::new("metadata").child("generateName");
        errors.problems(&path, prefix, validation::names::path_segment_name(prefix, true));
    } else {
        validate_prefix(call, prefix, errors);
    }
}

/// Kubernetes' own finalizers, which need no domain prefix.
const STANDARD_FINALIZERS: &[&str] = &["kubernetes", "orphan", "foregroundDeletion"];

/// Whether the finalizer has no domain, so that different controllers might use the same name.
fn is_ambiguous(finalizer: &str) -> bool {
    !finalizer.contains('/') && !STANDARD_FINALIZERS.contains(&finalizer)
}

/// Refuses finalizers without a domain. As in Kubernetes, custom resources, core Events and some API groups are
/// exempt.
pub(super) fn validate_finalizers(call: &ApiCall<'_>, meta: &ObjectMeta, errors: &mut FieldErrors) {
    const EXEMPT: &[&str] = &[
        "admissionregistration.k8s.io",
        "apiextensions.k8s.io",
        "apiregistration.k8s.io",
        "coordination.k8s.io",
        "node.k8s.io",
        "policy",
    ];
    let (group, kind) = (call.served.info.group, call.served.info.kind);
    if call.served.kind.is_custom() || EXEMPT.contains(&group) || (group, kind) == ("", "Event") {
        return;
    }
    let path = validation::Path::new("metadata").child("finalizers");
    for (index, finalizer) in meta.finalizers.iter().flatten().enumerate() {
        if is_ambiguous(finalizer) {
            let rule = "name is neither a standard finalizer name nor is it fully qualified";
            errors.invalid(&path.index(index), finalizer.as_str(), rule);
        }
    }
}

/// Warnings about new finalizers without a domain in custom resources, where they are allowed.
pub(super) fn finalizer_warnings<'a>(
    call: &ApiCall<'_>,
    new: &'a ObjectMeta,
    old: Option<&'a ObjectMeta>,
) -> impl Iterator<Item = String> {
    let had = move |finalizer: &String| {
        old.is_some_and(|old| old.finalizers.iter().flatten().any(|other| other == finalizer))
    };
    let finalizers = new.finalizers.iter().flatten().filter(|_| call.served.kind.is_custom());
    finalizers.filter(move |finalizer| is_ambiguous(finalizer) && !had(finalizer)).map(|finalizer| {
        format!(
            "metadata.finalizers: {finalizer:?}: prefer a domain-qualified finalizer name including a path (/) to avoid \
             accidental conflicts with other finalizer writers"
        )
    })
}

/// Validates an update, by the rules for the whole object or for the subresource that it changes.
pub(super) fn check_update(
    preparation: &Preparation<'_>,
    object: &dyn AnyObject,
    old: &dyn AnyObject,
) -> Result<(), ApiError> {
    let call = preparation.call;
    let kind = &call.served.kind;
    let mut errors = FieldErrors::default();
    match preparation.subresource() {
        Subresource::Whole | Subresource::Scale => {
            validation::meta::object_meta_update(object.meta(), old.meta(), &mut errors);
            validate_finalizers(call, object.meta(), &mut errors);
            validate_changed_prefix(call, object.meta(), old.meta(), &mut errors);
            if kind.behavior().revalidates {
                kind.validate(object, &mut errors);
            }
            kind.validate_update(object, old, &mut errors);
            call.served.validate_version(object, Some(old), &mut errors);
        }
        Subresource::Status | Subresource::Approval => {
            validation::meta::object_meta_update(object.meta(), old.meta(), &mut errors);
            validate_finalizers(call, object.meta(), &mut errors);
            if preparation.subresource() == Subresource::Approval {
                kind.validate_subresource("approval", object, old, &mut errors);
            } else {
                kind.validate_status_update(object, old, &mut errors);
            }
        }
        Subresource::Spec(name) => {
            kind.validate(object, &mut errors);
            kind.validate_subresource(name, object, old, &mut errors);
        }
        Subresource::Finalize => kind.validate(object, &mut errors),
    }
    call.check(call.name, errors)
}

/// Checks that an object has the same name as the URL.
pub fn check_name(call: &ApiCall<'_>, name: &str) -> Result<(), ApiError> {
    if name == call.name {
        return Ok(());
    }
    Err(ApiError::BadRequest(if name.is_empty() {
        format!(
            "the name of the object ({} based on URL) was undeterminable: name must be provided",
            call.name
        )
    } else {
        format!("the name of the object ({name}) does not match the name on the URL ({})", call.name)
    }))
}

/// Checks that an update is for the object in the URL, and that `uid` and `resourceVersion` match if they are
/// given.
pub(super) fn check_identity(call: &ApiCall<'_>, entry: &Entry, meta: &ObjectMeta) -> Result<(), ApiError> {
    check_name(call, meta.name.as_deref().unwrap_or_default())?;
    let namespace = meta.namespace.as_deref().unwrap_or_default();
    if !namespace.is_empty() && namespace != call.namespace && call.served.info.namespaced {
        return Err(ApiError::BadRequest(format!(
            "the namespace of the object ({namespace}) does not match the namespace on the request ({})",
            call.namespace
        )));
    }
    let uid = meta.uid.as_deref().unwrap_or_default();
    if !uid.is_empty() && uid != entry.meta.uid {
        return Err(call.conflict(format!(
            "Precondition failed: UID in precondition: {uid}, UID in object meta: {}",
            entry.meta.uid
        )));
    }
    match meta.resource_version.as_deref().unwrap_or_default() {
        "" | "0" if call.served.kind.behavior().requires_resource_version => {
            let mut errors = FieldErrors::default();
            let path = validation::Path::new("metadata").child("resourceVersion");
            errors.invalid(&path, Value::from(0), "must be specified for an update");
            // As in Kubernetes, this error has the resource in the place of the kind.
            let kind = call.served.qualified.clone();
            Err(ApiError::Invalid { kind, name: call.name.into(), errors: errors.0 })
        }
        "" | "0" => Ok(()),
        version => match version.parse::<u64>() {
            Err(_) => {
                let mut errors = FieldErrors::default();
                let path = validation::Path::new("metadata").child("resourceVersion");
                errors.invalid(&path, version, "must be an unsigned integer");
                Err(call.invalid(call.name, errors))
            }
            Ok(version) if version == entry.revision.0 => Ok(()),
            Ok(_) => Err(call.modified()),
        },
    }
}
