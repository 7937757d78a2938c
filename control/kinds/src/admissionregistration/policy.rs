//! The parts that validating and mutating policies share.

use k8s_openapi::{
    api::admissionregistration::v1::{MatchResources, ParamKind},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
    jiff::Timestamp,
};
use naru_model::{
    admission_policy::PolicyFields,
    validation::{FieldErrors, Path},
};
use serde_json::Value;

use super::{FAILURE_POLICIES, bindings::param_kind, matching, required_choice};
use crate::{
    Column,
    expressions::Environment,
    podspec::OrEmpty,
    table::{self, column},
};

/// Reports errors. Returns the variables that the policy's expressions may use.
pub(super) fn validate(common: &PolicyFields<'_>, path: &Path, errors: &mut FieldErrors) -> Environment {
    required_choice(common.failure_policy, FAILURE_POLICIES, &path.child("failurePolicy"), errors);
    if let Some(kind) = common.param_kind {
        matching::validate_param_kind(kind, &path.child("paramKind"), errors);
    }
    let at = path.child("matchConstraints");
    match common.constraints {
        None => errors.required(&at, ""),
        Some(constraints) => {
            matching::validate_resources(constraints, &at, errors);
            if constraints.resource_rules.or_empty().is_empty() {
                errors.required(&at.child("resourceRules"), "");
            }
        }
    }
    let has_params = common.param_kind.is_some();
    let at = path.child("matchConditions");
    matching::validate_conditions(common.conditions, has_params, &at, errors);
    let mut environment = Environment::of_policy(has_params);
    matching::validate_variables(common.variables, &mut environment, &path.child("variables"), errors);
    environment
}

/// Sets defaults.
pub(super) fn default(failure_policy: &mut Option<String>, constraints: Option<&mut MatchResources>) {
    matching::default_policy(failure_policy, "Fail");
    constraints.into_iter().for_each(matching::default_resources);
}

/// The table columns. `count` is the column with the number of expressions.
pub(super) const fn columns(count: Column) -> [Column; 4] {
    const KIND: Column = column(
        "ParamKind",
        "string",
        0,
        "ParamKind specifies the kind of resources used to parameterize this policy",
    );
    [table::NAME, count, KIND, table::AGE]
}

pub(super) fn row(meta: &ObjectMeta, count: usize, kind: Option<&ParamKind>, now: Timestamp) -> Vec<Value> {
    vec![table::name(meta), count.into(), param_kind(kind).into(), table::age(meta, now)]
}
