//! The kinds of admissionregistration.k8s.io: webhooks and policies that check or change objects when they
//! are written.
//!
//! Expressions are compiled during validation, with the variables that `expressions` provides.

mod bindings;
mod matching;
mod mutating_policy;
pub mod policy;
mod validating_policy;
mod webhooks;

#[cfg(test)]
mod tests;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use naru_model::validation::{FieldErrors, Path};

use super::{
    Kinds,
    podspec::{OrEmpty as _, check},
};
use crate::{
    cel::{CompileError, Type},
    expressions::{CheckError, Environment},
};

const FAILURE_POLICIES: &[&str] = &["Fail", "Ignore"];
const REINVOCATION_POLICIES: &[&str] = &["IfNeeded", "Never"];

/// Adds all kinds of this group.
pub(super) fn add(kinds: &mut Kinds) {
    kinds.add(webhooks::MutatingWebhooks);
    kinds.add(webhooks::ValidatingWebhooks);
    kinds.add(mutating_policy::MutatingPolicies);
    kinds.add(validating_policy::ValidatingPolicies);
    kinds.add(bindings::MutatingBindings);
    kinds.add(bindings::ValidatingBindings);
}

/// Checks a CEL expression. Its result must have one of the types in `wanted`, or any type if that list is empty.
fn validate_expression(
    text: &str,
    (environment, wanted): (&Environment, &[Type]),
    path: &Path,
    detail: &str,
    errors: &mut FieldErrors,
) {
    if text.trim().is_empty() {
        errors.required(path, detail);
    } else if let Err(error) = environment.check(text, wanted) {
        if matches!(error, CheckError::Compile(CompileError::Constant(_))) {
            errors.internal(path, &error.to_string());
        } else {
            errors.invalid(path, text, &error.to_string());
        }
    }
}

/// Checks an enum field that must be set, since defaulting fills it in.
fn required_choice(value: Option<&str>, supported: &[&str], path: &Path, errors: &mut FieldErrors) {
    match value {
        None => errors.required(path, ""),
        Some(value) => check::one_of(value, supported, path, errors),
    }
}

/// Rejects names with the suffix that is reserved for configuration loaded from files.
fn validate_new_name(meta: &ObjectMeta, errors: &mut FieldErrors) {
    const RESERVED: &str = ".static.k8s.io";
    let name = meta.name.or_empty();
    if name.ends_with(RESERVED) {
        let detail = format!(
            "names ending with {RESERVED:?} are reserved for static manifest-based configurations and cannot be \
             managed via the API"
        );
        errors.invalid(&Path::new("metadata").child("name"), name, &detail);
    }
}
