//! Checks the rules of `x-kubernetes-validations` when a definition is written: whether they compile, and
//! what they cost.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::ValidationRule;
use naru_model::{
    json::to_go_text,
    validation::{FieldErrors, Path},
};
use serde::Serialize;

use super::{
    costs::{Bounds, Costs},
    rules::{REASONS, field_path, type_of, variables},
    schema::{Additional, ListKind, Schema},
};
use crate::{
    cel::{CompileError, Program, Type},
    podspec::OrEmpty as _,
};

/// The context in which a schema's CEL rules are checked.
struct Node<'a> {
    type_of: Type,
    bounds: Bounds,
    /// The innermost list whose items cannot be matched with their old values, if the schema is inside one.
    uncorrelated: Option<&'a Path>,
}

/// The errors and costs collected so far.
struct Findings<'a> {
    errors: &'a mut FieldErrors,
    costs: Costs,
    /// The paths of malformed rules.
    malformed: Vec<String>,
}

/// A rule as error messages show it, with the field names of Kubernetes' Go type.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct GoRule<'a> {
    rule: &'a str,
    message: &'a str,
    message_expression: &'a str,
    reason: Option<&'a str>,
    field_path: &'a str,
    optional_old_self: Option<bool>,
}

/// The context that a schema gets from the schemas around it.
#[derive(Clone, Copy)]
struct SchemaContext<'a> {
    is_resource: bool,
    uncorrelated: Option<&'a Path>,
    /// The maximum cardinality: how many values of this schema one object can hold. `None` if unbounded.
    count: Option<u64>,
}

/// Reports CEL rules that are invalid or whose estimated cost is too high.
pub fn check(schema: &Schema, path: &Path, errors: &mut FieldErrors) {
    let before = errors.0.len();
    check_forms(schema, path, errors);
    let malformed = errors.0.iter().skip(before).map(|error| error.field.clone()).collect();
    let mut findings = Findings { errors, costs: Costs::default(), malformed };
    let place = SchemaContext { is_resource: true, uncorrelated: None, count: Some(1) };
    check_schema(schema, place, path, &mut findings);
    let Findings { errors, costs, .. } = findings;
    costs.check_total(path, errors);
}

/// Checks that rules are well-formed, without compiling them.
fn check_forms(schema: &Schema, path: &Path, errors: &mut FieldErrors) {
    if !schema.has_rules {
        return;
    }
    for (index, rule) in schema.rules.iter().enumerate() {
        check_form(rule, schema, &path.child("x-kubernetes-validations").index(index), errors);
    }
    for (name, field) in &schema.properties {
        check_forms(field, &path.child("properties").key(name), errors);
    }
    if let Additional::Schema(values) = &schema.additional {
        check_forms(values, &path.child("additionalProperties"), errors);
    }
    if let Some(items) = &schema.items {
        check_forms(items, &path.child("items"), errors);
    }
}

fn check_form(rule: &ValidationRule, schema: &Schema, path: &Path, errors: &mut FieldErrors) {
    let is_blank = |text: &str| !text.is_empty() && text.trim().is_empty();
    let has_breaks = |text: &str| text.contains(['\n', '\r']);
    let (text, message, at) = (rule.rule.trim(), rule.message.or_empty(), path.child("message"));
    if text.is_empty() {
        errors.required(&path.child("rule"), "rule is not specified");
    } else if is_blank(message) {
        errors.invalid(&at, message, "must be non-empty if specified");
    } else if has_breaks(message.trim()) {
        errors.invalid(&at, message, "must not contain line breaks");
    } else if has_breaks(text) && message.is_empty() {
        errors.required(&at, "message must be specified if rule contains line breaks");
    }
    if is_blank(rule.message_expression.or_empty()) {
        let detail = "messageExpression must be non-empty if specified";
        errors.required(&path.child("messageExpression"), detail);
    }
    if let Some(reason) = rule.reason.as_deref().filter(|reason| !REASONS.contains(reason)) {
        errors.not_supported(&path.child("reason"), reason, &REASONS);
    }
    let (field, at) = (rule.field_path.or_empty(), path.child("fieldPath"));
    if is_blank(field) {
        errors.invalid(&at, field, "must be non-empty if specified");
    }
    if has_breaks(field) {
        errors.invalid(&at, field, "must not contain line breaks");
    }
    if field_path(field, schema, path).is_none() {
        errors.invalid(&at, field, "must be a valid path");
    }
}

fn check_schema(schema: &Schema, place: SchemaContext<'_>, path: &Path, findings: &mut Findings<'_>) {
    if !schema.has_rules {
        return;
    }
    let below = |schema: &Schema| SchemaContext { is_resource: schema.is_embedded, ..place };
    let many = |most: Option<i64>| {
        let most = u64::try_from(most?).unwrap_or(0);
        place.count.map(|count| count.saturating_mul(most))
    };
    let node = Node {
        type_of: type_of(schema, place.is_resource),
        bounds: Bounds::of(schema, place.is_resource, place.count),
        uncorrelated: place.uncorrelated,
    };
    // Do not compile rules next to formal errors: the messages would be misleading.
    if !findings.malformed.iter().any(|field| field.starts_with(path.as_str())) {
        for (index, rule) in schema.rules.iter().enumerate() {
            check_rule(rule, &node, &path.child("x-kubernetes-validations").index(index), findings);
        }
    }
    for (name, field) in &schema.properties {
        check_schema(field, below(field), &path.child("properties").key(name), findings);
    }
    if let Additional::Schema(values) = &schema.additional {
        let place = SchemaContext { count: many(schema.max_properties), ..below(values) };
        check_schema(values, place, &path.child("additionalProperties"), findings);
    }
    if let Some(items) = &schema.items {
        let uncorrelated = match schema.list_kind {
            ListKind::Map(_) => place.uncorrelated,
            _ => place.uncorrelated.or(Some(path)),
        };
        let place = SchemaContext { uncorrelated, count: many(schema.max_items), ..below(items) };
        check_schema(items, place, &path.child("items"), findings);
    }
}

fn check_rule(rule: &ValidationRule, node: &Node<'_>, path: &Path, findings: &mut Findings<'_>) {
    let Findings { errors, costs, .. } = findings;
    let variables = variables(&node.type_of, rule.optional_old_self == Some(true));
    let at = path.child("rule");
    let program = match Program::compile(&rule.rule, &variables) {
        Err(error) => Err(error.to_string()),
        Ok(program) if !program.result().fits(&Type::Bool) => {
            Err("cel expression must evaluate to a bool".to_owned())
        }
        Ok(program) => Ok(program),
    };
    match &program {
        Err(problem) => errors.invalid_whole(&at, &format!("{}: {problem}", shown(rule))),
        Ok(program) => {
            costs.add(&node.bounds, program, &at, "estimated rule cost", errors);
            message_expression(rule, &variables, (node, path), findings);
        }
    }
    let errors = &mut *findings.errors;
    if !program.is_ok_and(|program| program.uses("oldSelf")) {
        if let Some(is_optional) = rule.optional_old_self {
            let detail = "may not be set if oldSelf is not used in rule";
            errors.invalid(&path.child("optionalOldSelf"), is_optional, detail);
        }
    } else if let Some(list) = node.uncorrelated {
        let detail = format!(
            "oldSelf cannot be used on the uncorrelatable portion of the schema within {}",
            list.as_str()
        );
        errors.invalid(&at, rule.rule.as_str(), &detail);
    }
}

fn message_expression(
    rule: &ValidationRule,
    variables: &[(&'static str, Type)],
    (node, path): (&Node<'_>, &Path),
    findings: &mut Findings<'_>,
) {
    let Findings { errors, costs, .. } = findings;
    let (expression, path) = (rule.message_expression.or_empty(), path.child("messageExpression"));
    if expression.is_empty() {
        return;
    }
    let problem = match Program::compile(expression, variables) {
        Err(CompileError::Source(problem)) => format!("compilation failed: {problem}"),
        Err(CompileError::Constant(problem)) => format!("instantiation failed: {problem}"),
        Ok(program) if !program.result().fits(&Type::String) => "must evaluate to a string".to_owned(),
        Ok(program) => {
            return costs.add(&node.bounds, &program, &path, "estimated messageExpression cost", errors);
        }
    };
    errors.invalid_whole(&path, &format!("{}: messageExpression {problem}", shown(rule)));
}

/// The rule as Kubernetes' error messages show it.
fn shown(rule: &ValidationRule) -> String {
    let shown = GoRule {
        rule: &rule.rule,
        message: rule.message.or_empty(),
        message_expression: rule.message_expression.or_empty(),
        reason: rule.reason.as_deref(),
        field_path: rule.field_path.or_empty(),
        optional_old_self: rule.optional_old_self,
    };
    to_go_text(&shown)
}
