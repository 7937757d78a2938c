//! Policies that refuse requests, warn, or add audit annotations.

use std::collections::BTreeMap;

use k8s_openapi::api::admissionregistration::v1::{ValidatingAdmissionPolicySpec, Validation};
use serde::Serialize;

use super::{
    PolicyContext,
    hook::{Hook, Invocation, invocations},
    rejection,
};
use naru_access::{
    audit::Level,
    expressions::{Environment, Expression, ExpressionError, Input, POLICY_STEPS},
};
use naru_cel::{Budget, Type, Value};
use naru_model::ApiError;

use crate::{
    admission::webhooks::{Content, facts},
    registry::ApiCall,
};

/// Largest result of a message expression, in bytes.
const MAX_MESSAGE_BYTES: usize = 5 << 10;
const MAX_ANNOTATION_BYTES: usize = 10 << 10;
/// The audit annotation for a violated policy whose binding has the action `Audit`.
const FAILURE_ANNOTATION: &str = "validation.policy.admission.k8s.io/validation_failure";
/// Maximum number of violations in the audit annotation.
const MAX_FAILURES: usize = 50;

/// The expressions of a validating policy.
#[derive(Debug)]
pub(in crate::admission) struct Rules {
    validations: Vec<Rule>,
    annotations: Vec<(String, Expression)>,
}

#[derive(Debug)]
struct Rule {
    expression: Expression,
    message_expression: Option<Expression>,
    message: String,
    reason: Option<String>,
}

/// A violated validation.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Violation {
    message: String,
    /// The `reason` of the rejection; `Invalid` if the policy names none.
    reason: Option<String>,
    /// The position of the expression in `spec.validations`.
    index: usize,
}

impl Rules {
    pub fn compile(spec: &ValidatingAdmissionPolicySpec, environment: &Environment) -> Self {
        let silent = environment.without_authorizer();
        let rule = |validation: &Validation| {
            let message = validation.message_expression.as_deref().filter(|text| !text.trim().is_empty());
            Rule {
                expression: environment.compile(&validation.expression, &[Type::Bool]),
                message_expression: message.map(|text| silent.compile(text, &[Type::String])),
                message: validation.message.as_deref().unwrap_or_default().trim().into(),
                reason: validation.reason.clone(),
            }
        };
        let annotations = spec.audit_annotations.iter().flatten().map(|annotation| {
            let expression = environment.compile(&annotation.value_expression, &[Type::String, Type::Null]);
            (annotation.key.clone(), expression)
        });
        Self {
            validations: spec.validations.iter().flatten().map(rule).collect(),
            annotations: annotations.collect(),
        }
    }

    /// The violated validations. An expression that fails counts as violated, unless the policy
    /// `is_optional`.
    fn violations(&self, input: &Input, is_optional: bool) -> Vec<Violation> {
        let mut budget = Budget::new(POLICY_STEPS);
        let mut violations = Vec::new();
        for (index, rule) in self.validations.iter().enumerate() {
            let failed =
                |failure: &ExpressionError| Violation { message: failure.to_string(), reason: None, index };
            match rule.expression.evaluate(input, &mut budget) {
                Ok(Value::Bool(true)) => (),
                Ok(_) => match rule.message(input, &mut budget) {
                    Ok(message) => violations.push(Violation { message, reason: rule.reason.clone(), index }),
                    Err(_) if is_optional => (),
                    Err(failure) => {
                        let message = format!("failed messageExpression: {failure}");
                        violations.push(Violation { message, reason: None, index });
                    }
                },
                Err(failure @ ExpressionError::OutOfBudget) => {
                    return if is_optional { Vec::new() } else { vec![failed(&failure)] };
                }
                Err(_) if is_optional => (),
                Err(failure) => violations.push(failed(&failure)),
            }
        }
        violations
    }

    /// The audit annotations, each with its value or the reason why it has none.
    fn annotations(&self, input: &Input) -> Vec<(&str, Result<String, String>)> {
        let mut budget = Budget::new(POLICY_STEPS);
        let mut found = Vec::new();
        for (key, expression) in &self.annotations {
            match expression.evaluate(input, &mut budget) {
                Ok(Value::String(text)) if !text.trim().is_empty() => {
                    let mut text = text.trim().to_owned();
                    text.truncate(text.floor_char_boundary(MAX_ANNOTATION_BYTES));
                    found.push((&**key, Ok(text)));
                }
                Ok(_) => (),
                Err(failure) => found.push((&**key, Err(failure.to_string()))),
            }
        }
        found
    }
}

impl Rule {
    /// The message for a client whose request violates the rule.
    fn message(&self, input: &Input, budget: &mut Budget) -> Result<String, ExpressionError> {
        let evaluated = match &self.message_expression {
            None => None,
            Some(expression) => match expression.evaluate(input, budget) {
                Ok(Value::String(text)) => Some(text.trim().to_owned()),
                Err(failure @ ExpressionError::OutOfBudget) => return Err(failure),
                Ok(_) | Err(_) => None,
            },
        };
        let fits =
            |text: &String| !text.is_empty() && text.len() <= MAX_MESSAGE_BYTES && !text.contains('\n');
        Ok(evaluated.filter(fits).unwrap_or_else(|| {
            if self.message.is_empty() {
                format!("failed expression: {}", self.expression.source().trim())
            } else {
                self.message.clone()
            }
        }))
    }
}

/// Evaluates the validating policies for a request; `content` is the new object.
///
/// # Errors
/// The rejection by the first violated policy whose binding has the action `Deny`.
pub(in crate::admission) fn validate(
    hooks: &[Hook<Rules>],
    context: &PolicyContext<'_>,
    content: Content<'_>,
) -> Result<(), ApiError> {
    let request = context.request;
    let (invocations, broken) = invocations(hooks, context, content)?;
    let mut denials: Vec<(String, Option<String>)> = Vec::new();
    let mut audit_annotations = AuditAnnotations::default();
    let mut failures = Vec::new();
    for invocation in &invocations {
        let Invocation { policy, binding, param, served } = invocation;
        let input =
            Input::new(&facts(request, served, content, false)?, request.call.user, request.authorizer);
        let input = policy.input(input, param.as_ref());
        let denial = |message: &str| {
            let (policy, binding) = (&policy.name, &binding.name);
            format!("ValidatingAdmissionPolicy '{policy}' with binding '{binding}' denied request: {message}")
        };
        let rules = &policy.rules;
        let (violations, annotations) = match policy.conditions.hold(&input) {
            Ok(true) => (rules.violations(&input, policy.is_optional), rules.annotations(&input)),
            Ok(false) => continue,
            Err(_) if policy.is_optional => continue,
            Err(error) => {
                (vec![Violation { message: error.to_string(), reason: None, index: 0 }], Vec::new())
            }
        };
        for violation in violations {
            if binding.has_action("Deny") {
                denials.push((denial(&violation.message), violation.reason.clone()));
            }
            if binding.has_action("Warn") {
                request.call.warn([format!(
                    "Validation failed for ValidatingAdmissionPolicy '{}' with binding '{}': {}",
                    policy.name, binding.name, violation.message
                )]);
            }
            if binding.has_action("Audit") && failures.len() < MAX_FAILURES {
                failures.push(ReportedViolation {
                    message: violation.message,
                    policy: &policy.name,
                    binding: &binding.name,
                    expression_index: violation.index,
                    validation_actions: &binding.actions,
                });
            }
        }
        for (key, value) in annotations {
            match value {
                Ok(value) => audit_annotations.add(&policy.name, key, value),
                Err(_) if policy.is_optional => (),
                Err(problem) => denials.push((denial(&problem), None)),
            }
        }
    }
    audit_annotations.publish(request.call);
    if !failures.is_empty() {
        request.call.annotate(Level::Metadata, || {
            (FAILURE_ANNOTATION.to_owned(), naru_model::json::to_go_text(&failures))
        });
    }
    let broken = broken.into_iter().map(|entry| {
        let with = entry.binding.map(|binding| format!(" with binding '{binding}'")).unwrap_or_default();
        (
            format!("ValidatingAdmissionPolicy '{}'{with} denied request: {}", entry.policy, entry.problem),
            None,
        )
    });
    denials.extend(broken);
    let Some((message, reason)) = denials.into_iter().next() else { return Ok(()) };
    let name = content.name().unwrap_or(&request.name);
    let mut status = rejection(request, name, &[message], true);
    let reason = reason.filter(|reason| !reason.is_empty()).unwrap_or_else(|| "Invalid".into());
    status.code = Some(match reason.as_str() {
        "Unauthorized" => 401,
        "Forbidden" => 403,
        "RequestEntityTooLarge" => 413,
        _ => 422,
    });
    status.reason = Some(reason);
    Err(ApiError::Denied(Box::new(status)))
}

/// Audit annotations by policy and key. Values from several bindings and parameters are joined.
#[derive(Default)]
struct AuditAnnotations<'a>(BTreeMap<(&'a str, &'a str), Vec<String>>);

impl<'a> AuditAnnotations<'a> {
    fn add(&mut self, policy: &'a str, key: &'a str, value: String) {
        let values = self.0.entry((policy, key)).or_default();
        if !values.contains(&value) {
            values.push(value);
        }
    }

    fn publish(self, call: &ApiCall<'_>) {
        for ((policy, key), values) in self.0 {
            call.annotate(Level::Metadata, || (format!("{policy}/{key}"), values.join(", ")));
        }
    }
}

/// One violation in the audit annotation.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ReportedViolation<'a> {
    message: String,
    policy: &'a str,
    binding: &'a str,
    expression_index: usize,
    validation_actions: &'a [String],
}
