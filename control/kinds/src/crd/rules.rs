//! Evaluates the rules of `x-kubernetes-validations`. They are compiled once for each schema.

mod changes; // Finds old values for `oldSelf`.
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::ValidationRule;
use naru_model::validation::{FieldError, FieldErrorKind, FieldErrors, Path};
use serde_json::Value as Json;

use changes::{Node, TypedJson};

use super::{
    jsonpath::JsonPath,
    schema::{Additional, ListKind, Schema, Type as SchemaType},
};
use crate::{
    cel::{Budget, EvalError, Key, ObjectType, Program, Type, Value, parse_time},
    podspec::OrEmpty as _,
};

/// Cost limits in steps: for one rule, and for all rules of a write.
const RULE_STEPS: u64 = 1_000_000;
const WRITE_STEPS: u64 = 10_000_000;
/// Longest message that a `messageExpression` may give, in bytes.
const MAX_MESSAGE_BYTES: usize = 5 << 10;

pub(super) const REASONS: [&str; 4] =
    ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

/// The compiled CEL rules of a schema and its nested schemas.
#[derive(Debug, Default)]
pub struct Rules {
    own: Vec<Rule>,
    properties: BTreeMap<String, Self>,
    additional: Option<Box<Self>>,
    items: Option<Box<Self>>,
}

#[derive(Debug)]
struct Rule {
    source: ValidationRule,
    program: Result<Program, String>,
    message: Option<Program>,
    uses_old: bool,
}

/// The types of `self` and `oldSelf`.
pub(super) fn variables(type_: &Type, is_old_optional: bool) -> [(&'static str, Type); 2] {
    let old = if is_old_optional { Type::optional(type_.clone()) } else { type_.clone() };
    [("self", type_.clone()), ("oldSelf", old)]
}

/// The CEL type of a schema's values. Fields without a type are left out.
pub(super) fn type_of(schema: &Schema, is_resource: bool) -> Type {
    known_type(schema, is_resource).unwrap_or(Type::Dyn)
}

fn known_type(schema: &Schema, is_resource: bool) -> Option<Type> {
    if schema.is_int_or_string {
        return Some(Type::Dyn);
    }
    Some(match schema.kind? {
        SchemaType::Boolean => Type::Bool,
        SchemaType::Integer => Type::Int,
        SchemaType::Number => Type::Double,
        SchemaType::String => match schema.format.as_deref() {
            Some("byte") => Type::Bytes,
            Some("date" | "date-time") => Type::Timestamp,
            Some("duration") => Type::Duration,
            _ => Type::String,
        },
        SchemaType::Array => {
            let items = schema.items.as_deref()?;
            Type::list(known_type(items, items.is_embedded)?)
        }
        SchemaType::Object => {
            if let Additional::Schema(values) = &schema.additional {
                return Some(Type::map(Type::String, known_type(values, values.is_embedded)?));
            }
            let fields = schema.properties.iter();
            let mut fields: BTreeMap<String, Type> = fields
                .filter_map(|(name, field)| Some((name.clone(), known_type(field, field.is_embedded)?)))
                .collect();
            if is_resource {
                let names = [("name".to_owned(), Type::String), ("generateName".to_owned(), Type::String)];
                let metadata = ObjectType { name: "object".into(), fields: names.into() };
                fields.insert("apiVersion".into(), Type::String);
                fields.insert("kind".into(), Type::String);
                fields.insert("metadata".into(), Type::Object(metadata.into()));
            }
            Type::Object(ObjectType { name: "object".into(), fields }.into())
        }
    })
}

/// Appends a rule's `fieldPath`, such as `.spec['a.b']`, to `base`. `None` if it names no field of `schema`.
pub(super) fn field_path(text: &str, mut schema: &Schema, base: &Path) -> Option<Path> {
    let (steps, mut path) = (JsonPath::parse(text).ok()?, base.clone());
    for name in steps.fields()? {
        path = if schema.properties.contains_key(name) { path.child(name) } else { path.key(name) };
        schema = schema.child(name)?;
    }
    Some(path)
}

/// Converts `json` to a CEL value.
fn value_of(schema: Option<&Schema>, json: &Json) -> Value {
    let Some(schema) = schema else { return Value::from_json(json) };
    match (json, schema.kind) {
        (Json::Number(number), Some(SchemaType::Number)) => {
            Value::Double(number.as_f64().unwrap_or(f64::NAN))
        }
        (Json::Number(number), Some(SchemaType::Integer)) if number.is_f64() => {
            Value::Int(number.as_f64().unwrap_or_default() as i64)
        }
        (Json::String(text), Some(SchemaType::String)) => formatted(schema.format.as_deref(), text),
        (Json::Array(items), _) => {
            let items = items.iter().map(|item| value_of(schema.items.as_deref(), item)).collect();
            match &schema.list_kind {
                ListKind::Atomic => Value::list(items),
                ListKind::Set => Value::set(items),
                ListKind::Map(keys) => Value::map_list(items, keys.clone()),
            }
        }
        (Json::Object(map), _) => {
            // In expressions, a field with the value null is missing. Entries of maps may be null.
            let has_fields = !schema.properties.is_empty() || schema.is_embedded;
            let entries = map
                .iter()
                .filter(|(_, value)| !(has_fields && value.is_null()))
                .map(|(key, value)| (Key::text(key), value_of(schema.child(key), value)));
            Value::Map(Arc::new(entries.collect()))
        }
        _ => Value::from_json(json),
    }
}

fn formatted(format: Option<&str>, text: &str) -> Value {
    let value = match format {
        Some("byte") => naru_cel::formats::decode_base64(text).map(|bytes| Value::Bytes(bytes.into())),
        Some("date") => parse_time(&format!("{text}T00:00:00Z")).map(Value::Timestamp),
        Some("date-time") => parse_time(text).map(Value::Timestamp),
        Some("duration") => naru_cel::formats::parse_duration(text).map(Value::Duration),
        _ => None,
    };
    value.unwrap_or_else(|| Value::text(text))
}

impl Rules {
    /// Compiles the rules of a version's schema; `None` if there are none.
    pub fn compile(schema: &Schema) -> Option<Self> {
        schema.has_rules.then(|| Self::of(schema, true))
    }

    fn of(schema: &Schema, is_resource: bool) -> Self {
        let type_of = type_of(schema, is_resource);
        let own = schema.rules.iter().map(|rule| {
            let variables = variables(&type_of, rule.optional_old_self == Some(true));
            let program = Program::compile(&rule.rule, &variables);
            let message = rule.message_expression.as_deref().filter(|text| !text.is_empty());
            Rule {
                uses_old: program.as_ref().is_ok_and(|program| program.uses("oldSelf")),
                program: program.map_err(|error| error.to_string()),
                message: message.and_then(|message| Program::compile(message, &variables).ok()),
                source: rule.clone(),
            }
        });
        let with_rules = |schema: &&Schema| schema.has_rules;
        let properties = schema.properties.iter().filter(|(_, field)| field.has_rules);
        let additional = match &schema.additional {
            Additional::Schema(values) => Some(&**values).filter(with_rules),
            _ => None,
        };
        let items = schema.items.as_deref().filter(with_rules);
        let boxed = |schema: &Schema| Box::new(Self::of(schema, schema.is_embedded));
        Self {
            own: own.collect(),
            properties: properties
                .map(|(name, field)| (name.clone(), Self::of(field, field.is_embedded)))
                .collect(),
            additional: additional.map(boxed),
            items: items.map(boxed),
        }
    }

    /// Reports the rules that an object breaks. `old` is its state before an update.
    pub fn validate(&self, schema: &Schema, object: &Json, old: Option<&Json>, errors: &mut FieldErrors) {
        let value = value_of(Some(schema), object);
        let old_value = old.map(|old| value_of(Some(schema), old));
        let old = old.zip(old_value.as_ref()).map(|(json, value)| TypedJson { json, value });
        let mut run = Run { budget: Budget::new(WRITE_STEPS), is_over: false, errors };
        self.walk(
            &Node::root(schema, TypedJson { json: object, value: &value }, old),
            &Path::default(),
            &mut run,
        );
    }

    fn walk(&self, node: &Node<'_>, path: &Path, run: &mut Run<'_>) {
        for rule in &self.own {
            if run.is_over {
                return;
            }
            rule.validate(node, path, run);
        }
        for (name, rules) in &self.properties {
            if let Some(field) = node.child(name) {
                rules.walk(&field, &path.child(name), run);
            }
        }
        if let (Some(rules), Json::Object(map)) = (&self.additional, node.new.json) {
            for key in map.keys() {
                if let Some(value) = node.child(key) {
                    rules.walk(&value, &path.key(key), run);
                }
            }
        }
        if let (Some(rules), Json::Array(items)) = (&self.items, node.new.json) {
            for index in 0..items.len() {
                if let Some(item) = node.item(index) {
                    rules.walk(&item, &path.index(index), run);
                }
            }
        }
    }
}

struct Run<'a> {
    budget: Budget,
    /// Whether the remaining rules are skipped, because one was too expensive.
    is_over: bool,
    errors: &'a mut FieldErrors,
}

impl Run<'_> {
    /// Reports a rule that could not be evaluated. As in Kubernetes, the message has the value's type in
    /// place of the value.
    fn without_result(&mut self, path: &Path, schema: &Schema, detail: &str) {
        let shown = schema.kind.map_or("", SchemaType::name);
        self.push(FieldErrorKind::Invalid, path, format!("Invalid value: \"{shown}\": {detail}"));
    }

    fn push(&mut self, kind: FieldErrorKind, path: &Path, message: String) {
        let field = if path.as_str().is_empty() { "<nil>" } else { path.as_str() };
        self.errors.0.push(FieldError { kind, field: field.into(), message });
    }

    /// Evaluates a CEL program within the per-rule and per-write cost limits.
    fn evaluate(&mut self, program: &Program, values: Vec<Value>) -> Result<Value, EvalError> {
        program.evaluate_within(RULE_STEPS, values, &mut self.budget)
    }
}

impl Rule {
    fn validate(&self, node: &Node<'_>, path: &Path, run: &mut Run<'_>) {
        let (schema, old) = (node.schema, node.old.map(|old| old.value));
        let is_optional = self.source.optional_old_self == Some(true);
        if self.uses_old && old.is_none() && !is_optional {
            return;
        }
        let program = match &self.program {
            Ok(program) => program,
            Err(error) => return run.without_result(path, schema, &format!("rule compile error: {error}")),
        };
        let old_value = match (is_optional, old) {
            (true, old) => Value::Optional(old.cloned().map(Box::new)),
            (false, old) => old.cloned().unwrap_or(Value::Null),
        };
        let values = vec![node.new.value.clone(), old_value];
        let text = self.text();
        match run.evaluate(program, values.clone()) {
            Ok(Value::Bool(true)) => return,
            Ok(_) => (),
            Err(EvalError::TooExpensive) => {
                run.is_over = true;
                let detail = if run.budget.left() == 0 {
                    "validation failed due to running out of cost budget, no further validation rules will be run".into()
                } else {
                    format!(
                        "'{}': no further validation rules will be run due to call cost exceeds limit for rule: {text}",
                        EvalError::TooExpensive
                    )
                };
                return run.without_result(path, schema, &detail);
            }
            Err(error @ EvalError::NoOverload(_)) => {
                let detail = format!(
                    "'{error}': call arguments did not match a supported operator, function or macro signature for rule: {text}"
                );
                return run.without_result(path, schema, &detail);
            }
            Err(error) => {
                return run.without_result(path, schema, &format!("{error} evaluating rule: {text}"));
            }
        }
        // An unchanged value may break a rule that was added later.
        if !self.uses_old && node.is_unchanged() {
            return;
        }
        let detail = self.message.as_ref().and_then(|message| match run.evaluate(message, values) {
            Ok(Value::String(text)) => {
                let text = text.trim().to_owned();
                (!text.is_empty() && text.len() <= MAX_MESSAGE_BYTES && !text.contains('\n')).then_some(text)
            }
            _ => None,
        });
        let detail = detail.unwrap_or_else(|| match self.source.message.or_empty() {
            "" => format!("failed rule: {text}"),
            message => message.trim().to_owned(),
        });
        let path =
            field_path(self.source.field_path.or_empty(), schema, path).unwrap_or_else(|| path.clone());
        let shown = match schema.kind {
            // Objects and lists are not shown, because they may be large.
            Some(SchemaType::Object | SchemaType::Array) => String::new(),
            _ => format!(": {}", node.new.json),
        };
        match self.source.reason.as_deref() {
            Some("FieldValueForbidden") => {
                run.push(FieldErrorKind::Forbidden, &path, format!("Forbidden: {detail}"));
            }
            Some("FieldValueRequired") => {
                run.push(FieldErrorKind::Required, &path, format!("Required value: {detail}"));
            }
            Some("FieldValueDuplicate") => {
                run.push(FieldErrorKind::Duplicate, &path, format!("Duplicate value{shown}"));
            }
            _ => run.push(FieldErrorKind::Invalid, &path, format!("Invalid value{shown}: {detail}")),
        }
    }

    /// The rule's text in messages: its `message`, or else the expression.
    fn text(&self) -> &str {
        let message = self.source.message.or_empty().trim();
        if message.is_empty() { self.source.rule.trim() } else { message }
    }
}
