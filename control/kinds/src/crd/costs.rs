//! Estimates the cost of a schema's rules from the sizes that the schema allows.
//!
//! Source: the cost limits of Kubernetes' apiextensions. Its error messages tell authors which sizes to
//! limit.

use std::collections::BTreeMap;

use naru_model::validation::{FieldErrors, Path};
use serde_json::Value;

use super::schema::{Additional, Schema, Type};
use crate::cel::{Extent, MAX_REQUEST_BYTES, Program};

/// The cost limit for one CEL expression, summed over all values in an object that it applies to.
const RULE_LIMIT: u64 = 10_000_000;
/// The cost limit for all CEL expressions of a schema together.
const TOTAL_LIMIT: u64 = 100_000_000;
/// How many of the most expensive expressions are reported when the total cost is too high.
const NAMED: usize = 4;

/// Minimum sizes of values in JSON, in bytes.
const MIN_TEXT: u64 = 2;
const MIN_BOOLEAN: u64 = 4;
const MIN_NUMBER: u64 = 1;
const MIN_DURATION: u64 = 3;
const DATE: u64 = 12;
const MIN_TIME: u64 = 21;
/// Maximum sizes of values in JSON, in bytes.
const MAX_DURATION: u64 = 32;
const MAX_TIME: u64 = 32;
/// The maximum length of an object's name. The server appends at least one character to a `generateName`.
const MAX_NAME: u64 = 253;
const MAX_GENERATE_NAME: u64 = MAX_NAME - 1;

/// The maximum size of a schema's values, and their maximum number per object.
#[derive(Debug)]
pub struct Bounds {
    extent: Extent,
    count: u64,
}

/// The costs of all expressions of a schema.
#[derive(Debug, Default)]
pub struct Costs {
    total: u64,
    /// The most expensive expressions, in descending order.
    most: Vec<(u64, Path)>,
}

impl Bounds {
    /// `count` is the number of values in one object. `None` means as many as fit into a request.
    pub fn of(schema: &Schema, is_resource: bool, count: Option<u64>) -> Self {
        let (extent, min_bytes) = extent(schema, is_resource);
        Self { extent, count: count.unwrap_or(MAX_REQUEST_BYTES / (min_bytes + 1)) }
    }
}

impl Costs {
    /// Adds the estimated cost of `program`. Reports it if it is too high by itself.
    pub fn add(
        &mut self,
        bounds: &Bounds,
        program: &Program,
        path: &Path,
        what: &str,
        errors: &mut FieldErrors,
    ) {
        let variables = [("self", bounds.extent.clone()), ("oldSelf", bounds.extent.clone())];
        let cost = program.estimated_cost(&variables).saturating_mul(bounds.count);
        if cost > RULE_LIMIT {
            errors.forbidden(path, &excess(what, cost, RULE_LIMIT));
        }
        self.total = self.total.saturating_add(cost);
        let at = self.most.partition_point(|(other, _)| *other >= cost);
        self.most.insert(at, (cost, path.clone()));
        self.most.truncate(NAMED);
    }

    /// Reports a total that is too high, for the schema at `path`.
    pub fn check_total(&self, path: &Path, errors: &mut FieldErrors) {
        if self.total <= TOTAL_LIMIT {
            return;
        }
        for (_, path) in &self.most {
            let detail = "contributed to estimated rule & messageExpression cost total exceeding cost limit for entire \
                          OpenAPIv3 schema";
            errors.forbidden(path, detail);
        }
        let what = "estimated rule & messageExpression cost total for entire OpenAPIv3 schema";
        errors.forbidden(path, &excess(what, self.total, TOTAL_LIMIT));
    }
}

fn excess(what: &str, cost: u64, limit: u64) -> String {
    let factor = cost as f64 / limit as f64;
    let factor = match factor {
        // Kubernetes does not show larger factors.
        factor if factor > 100.0 => "more than 100x".to_owned(),
        factor if factor < 1.5 => format!("{factor:.6}x"),
        factor => format!("{factor:.1}x"),
    };
    format!(
        "{what} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and \
         maxLength where arrays, maps, and strings are declared)"
    )
}

/// The maximum size of the schema's values, and their minimum size in bytes of JSON.
fn extent(schema: &Schema, is_resource: bool) -> (Extent, u64) {
    let most = |bound: Option<i64>| bound.map(|bound| u64::try_from(bound).unwrap_or(0));
    let longest = MAX_REQUEST_BYTES - 2;
    // A character takes up to four bytes.
    let characters = most(schema.max_length).map(|length| length.saturating_mul(4));
    if schema.is_int_or_string {
        return (Extent::Text(characters.unwrap_or(longest)), MIN_NUMBER);
    }
    match schema.kind {
        None => (Extent::Unknown, MIN_NUMBER),
        Some(Type::Boolean) => (Extent::Scalar(0), MIN_BOOLEAN),
        Some(Type::Integer | Type::Number) => (Extent::Scalar(0), MIN_NUMBER),
        Some(Type::String) => match schema.format.as_deref() {
            Some("byte") => (Extent::Text(most(schema.max_length).unwrap_or(longest)), MIN_TEXT),
            Some("duration") => (Extent::Scalar(MAX_DURATION), MIN_DURATION),
            Some("date") => (Extent::Scalar(DATE), DATE),
            Some("date-time") => (Extent::Scalar(MAX_TIME), MIN_TIME),
            _ => {
                let choices = schema.choices.iter().filter_map(Value::as_str).map(|text| text.len() as u64);
                (Extent::Text(characters.or(choices.max()).unwrap_or(longest)), MIN_TEXT)
            }
        },
        Some(Type::Array) => {
            let items = schema.items.as_deref().map(|items| extent(items, items.is_embedded));
            let (item, min_bytes) = items.unwrap_or((Extent::Unknown, MIN_NUMBER));
            let count = most(schema.max_items).unwrap_or(longest / (min_bytes + 1));
            (Extent::List(count, Box::new(item)), 2)
        }
        Some(Type::Object) => {
            if let Additional::Schema(values) = &schema.additional {
                let (value, min_bytes) = extent(values, values.is_embedded);
                let count = most(schema.max_properties).unwrap_or(longest / (min_bytes + 6));
                return (Extent::Map(count, Box::new(value)), 2);
            }
            fields(schema, is_resource)
        }
    }
}

fn fields(schema: &Schema, is_resource: bool) -> (Extent, u64) {
    let mut fields = BTreeMap::new();
    let mut min_bytes = 2;
    for (name, field) in &schema.properties {
        let (extent, own) = extent(field, field.is_embedded);
        if field.default.is_none() && schema.required.contains(name) {
            min_bytes += name.len() as u64 + own + 4;
        }
        fields.insert(name.clone(), extent);
    }
    if is_resource {
        let text = || Extent::Text(MAX_REQUEST_BYTES - 2);
        let metadata = schema.properties.get("metadata");
        let names = [("name", MAX_NAME), ("generateName", MAX_GENERATE_NAME)].map(|(name, longest)| {
            // The schema may set a lower limit.
            let own = metadata.and_then(|metadata| metadata.properties.get(name)?.max_length);
            let length = own.map_or(longest, |own| u64::try_from(own).unwrap_or(0).min(longest));
            (name.to_owned(), Extent::Text(length * 4))
        });
        fields.insert("metadata".into(), Extent::Fields(names.into()));
        fields.insert("apiVersion".into(), text());
        fields.insert("kind".into(), text());
    }
    (Extent::Fields(fields), min_bytes)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;
    use serde_json::json;

    use super::{super::check_rules::check, *};

    fn errors(spec: Value) -> Vec<String> {
        let props = json!({ "type": "object", "properties": { "spec": spec } });
        let props: JSONSchemaProps = serde_json::from_value(props).expect("a schema");
        let schema = Schema::build(&props).expect("it compiles");
        let mut errors = FieldErrors::default();
        check(&schema, &Path::new("schema"), &mut errors);
        errors.0.iter().map(ToString::to_string).collect()
    }

    fn list(bounds: Value, item: Value, rule: &str) -> Value {
        let mut spec = json!({
            "type": "array", "items": item, "x-kubernetes-validations": [{ "rule": rule }],
        });
        spec.as_object_mut().expect("an object").extend(bounds.as_object().cloned().unwrap_or_default());
        spec
    }

    const PLACE: &str = "schema.properties[spec].x-kubernetes-validations[0].rule: Forbidden: estimated rule cost exceeds \
                         budget by factor of ";
    const ADVICE: &str = " (try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, \
                          and strings are declared)";

    #[test]
    fn validation_rules_over_unbounded_lists_are_refused_as_too_costly() {
        let text = || json!({ "type": "string" });
        let nested = "self.all(a, self.all(b, a != b))";
        assert_eq!(
            errors(list(json!({}), text(), nested)),
            [
                format!("{PLACE}more than 100x{ADVICE}"),
                "schema.properties[spec].x-kubernetes-validations[0].rule: Forbidden: contributed to estimated rule & \
                     messageExpression cost total exceeding cost limit for entire OpenAPIv3 schema".to_owned(),
                format!(
                    "schema: Forbidden: estimated rule & messageExpression cost total for entire OpenAPIv3 schema exceeds \
                     budget by factor of more than 100x{ADVICE}"
                )
            ]
        );
        assert_eq!(
            errors(list(json!({ "maxItems": 100 }), json!({ "type": "string", "maxLength": 50 }), nested)),
            [] as [&str; 0]
        );
        // A rule that reads each of many items once is cheap enough, since a request limits their number.
        assert_eq!(errors(list(json!({}), text(), "self.all(a, a != '')")), [] as [&str; 0]);
        assert_eq!(
            errors(list(
                json!({}),
                text(),
                "self.all(a, a.startsWith('abc') && a.endsWith('def') && a.size() > 1)"
            )),
            [format!("{PLACE}1.048575x{ADVICE}")]
        );
    }

    /// The rule is that of Istio's ServiceEntry.
    #[test]
    fn a_conditional_with_an_empty_list_keeps_the_size_limit() {
        let rule = "!((has(self.addresses) ? self.addresses : []).exists(k, k.contains('/')) && \
                    !((has(self.resolution) ? self.resolution : 'NONE') in ['STATIC', 'NONE']))";
        let spec = json!({
            "type": "object",
            "properties": {
                "addresses": { "type": "array", "maxItems": 256, "items": { "type": "string", "maxLength": 64 } },
                "resolution": { "type": "string", "enum": ["NONE", "STATIC", "DNS", "DNS_ROUND_ROBIN"] },
            },
            "x-kubernetes-validations": [{ "rule": rule }],
        });
        assert_eq!(errors(spec), [] as [&str; 0]);
    }

    #[test]
    fn metadata_name_counts_with_its_maximum_length_in_rule_costs() {
        for (field, described, characters) in [
            ("name", json!({}), 253),
            ("generateName", json!({}), 252),
            ("name", json!({ "name": { "type": "string", "maxLength": 63 } }), 63),
            ("name", json!({ "name": { "type": "string", "maxLength": 1000 } }), 253),
        ] {
            let metadata = json!({ "type": "object", "properties": described });
            let props = json!({ "type": "object", "properties": { "metadata": metadata } });
            let props: JSONSchemaProps = serde_json::from_value(props).expect("a schema");
            let bounds = Bounds::of(&Schema::build(&props).expect("it compiles"), true, Some(1));
            let Extent::Fields(fields) = bounds.extent else { panic!("a resource has fields") };
            let Some(Extent::Fields(names)) = fields.get("metadata") else { panic!("and metadata") };
            assert_eq!(names.get(field), Some(&Extent::Text(characters * 4)), "{field}");
        }
    }

    #[test]
    fn the_cost_of_a_rule_is_multiplied_by_the_number_of_values() {
        let ruled = |bounds: Value| {
            let item = json!({
                "type": "string", "maxLength": 1000, "x-kubernetes-validations": [{ "rule": "self.matches('^[a-z]+$')" }],
            });
            let mut spec = json!({ "type": "array", "items": item });
            spec.as_object_mut().expect("an object").extend(bounds.as_object().cloned().unwrap_or_default());
            errors(spec)
        };
        assert_eq!(ruled(json!({ "maxItems": 100 })), [] as [&str; 0]);
        assert!(
            ruled(json!({})).first().is_some_and(|error| error.contains("exceeds budget by factor of 84.2x"))
        );
    }
}
