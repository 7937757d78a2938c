//! MutatingAdmissionPolicies: expressions that change objects when they are written.

use k8s_openapi::{
    api::admissionregistration::v1::{MutatingAdmissionPolicy, MutatingAdmissionPolicySpec, Mutation},
    jiff::Timestamp,
};
use naru_model::{
    ResourceInfo,
    admission_policy::PolicyFields,
    validation::{FieldErrors, Path},
};
use serde_json::Value;

use super::{
    REINVOCATION_POLICIES, matching, policy, required_choice, validate_expression, validate_new_name,
};
use crate::{
    Behavior, Column, Kind,
    expressions::{Environment, json_patch_type, object_type},
    podspec::OrEmpty,
    table,
};

pub struct MutatingPolicies;

const APPLY: &str = "ApplyConfiguration";
const JSON: &str = "JSONPatch";

static RESOURCE: ResourceInfo = ResourceInfo {
    group: "admissionregistration.k8s.io",
    namespaced: false,
    categories: &["api-extensions"],
    ..ResourceInfo::core(
        "MutatingAdmissionPolicy",
        "mutatingadmissionpolicies",
        "mutatingadmissionpolicy",
        &[],
    )
};

const COLUMNS: &[Column] = &policy::columns(table::column(
    "Mutations",
    "integer",
    0,
    "Mutation indicates the number of mutations rules defined in this configuration",
));

impl Kind for MutatingPolicies {
    type Object = MutatingAdmissionPolicy;

    fn resource(&self) -> &'static ResourceInfo {
        &RESOURCE
    }

    fn behavior(&self) -> Behavior {
        Behavior { requires_resource_version: true, ..Behavior::default() }
    }

    fn default(&self, policy: &mut MutatingAdmissionPolicy) {
        let spec = policy.spec.get_or_insert_default();
        policy::default(&mut spec.failure_policy, spec.match_constraints.as_mut());
    }

    fn validate(&self, policy: &MutatingAdmissionPolicy, errors: &mut FieldErrors) {
        let empty = MutatingAdmissionPolicySpec::default();
        validate_spec(policy.spec.as_ref().unwrap_or(&empty), &Path::new("spec"), errors);
    }

    fn validate_create(&self, policy: &MutatingAdmissionPolicy, errors: &mut FieldErrors) {
        validate_new_name(&policy.metadata, errors);
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn row(&self, policy: &MutatingAdmissionPolicy, now: Timestamp) -> Vec<Value> {
        let spec = policy.spec.as_ref();
        let count = spec.map_or(0, |spec| spec.mutations.or_empty().len());
        policy::row(&policy.metadata, count, spec.and_then(|spec| spec.param_kind.as_ref()), now)
    }
}

fn validate_spec(spec: &MutatingAdmissionPolicySpec, path: &Path, errors: &mut FieldErrors) {
    let environment =
        Environment { makes_patches: true, ..policy::validate(&PolicyFields::from(spec), path, errors) };
    if let Some(constraints) = &spec.match_constraints {
        matching::validate_mutable(constraints, &path.child("matchConstraints"), errors);
    }
    let mutations = spec.mutations.or_empty();
    if mutations.is_empty() {
        errors.required(&path.child("mutations"), "mutations must contain at least one item");
    }
    for (index, mutation) in mutations.iter().enumerate() {
        validate_mutation(mutation, &environment, &path.child("mutations").index(index), errors);
    }
    let policy = spec.reinvocation_policy.as_deref().filter(|policy| !policy.is_empty());
    required_choice(policy, REINVOCATION_POLICIES, &path.child("reinvocationPolicy"), errors);
}

/// Checks that only the expression for the given `patchType` is set.
fn validate_mutation(mutation: &Mutation, environment: &Environment, path: &Path, errors: &mut FieldErrors) {
    let kind = mutation.patch_type.as_str();
    let apply = mutation.apply_configuration.as_ref().map(|apply| apply.expression.or_empty());
    let json = mutation.json_patch.as_ref().map(|patch| patch.expression.or_empty());
    let fields = [(APPLY, "applyConfiguration", apply), (JSON, "jsonPatch", json)];
    match kind {
        "" => return errors.required(&path.child("patchType"), ""),
        APPLY | JSON => (),
        other => return errors.not_supported(&path.child("patchType"), other, &[APPLY, JSON]),
    }
    for (patch_type, field, expression) in fields {
        let at = path.child(field);
        match expression {
            Some(text) if patch_type == kind => {
                let wanted = if patch_type == APPLY { object_type() } else { json_patch_type() };
                validate_expression(text, (environment, &[wanted]), &at.child("expression"), "", errors);
            }
            None if patch_type == kind => {
                errors.required(&at, &format!("must be specified when patchType is {kind}"));
            }
            Some(_) => {
                let detail = format!("must not be specified when patchType is {kind}");
                errors.invalid(&at, format!("{{{field}}}"), &detail);
            }
            None => (),
        }
    }
}
