//! The parts that validating and mutating admission policies share.

use k8s_openapi::api::admissionregistration::v1::{
    MatchCondition, MatchResources, MutatingAdmissionPolicySpec, ParamKind, ValidatingAdmissionPolicySpec,
    Variable,
};

/// The fields that validating and mutating admission policies share.
#[derive(Debug, Clone, Copy)]
pub struct PolicyFields<'a> {
    pub constraints: Option<&'a MatchResources>,
    pub param_kind: Option<&'a ParamKind>,
    pub failure_policy: Option<&'a str>,
    pub conditions: &'a [MatchCondition],
    pub variables: &'a [Variable],
}

/// A macro, because the two types have the same fields but no common trait.
macro_rules! common {
    ($spec:expr) => {
        Self {
            constraints: $spec.match_constraints.as_ref(),
            param_kind: $spec.param_kind.as_ref(),
            failure_policy: $spec.failure_policy.as_deref(),
            conditions: $spec.match_conditions.as_deref().unwrap_or_default(),
            variables: $spec.variables.as_deref().unwrap_or_default(),
        }
    };
}

impl<'a> From<&'a ValidatingAdmissionPolicySpec> for PolicyFields<'a> {
    fn from(spec: &'a ValidatingAdmissionPolicySpec) -> Self {
        common!(spec)
    }
}

impl<'a> From<&'a MutatingAdmissionPolicySpec> for PolicyFields<'a> {
    fn from(spec: &'a MutatingAdmissionPolicySpec) -> Self {
        common!(spec)
    }
}
