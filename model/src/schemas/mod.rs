//! The JSON schemas of Kubernetes' types, by name.
//!
//! They are data, from `tools/api-schemas.py`: as code, they are three quarters of `k8s-openapi`. A type that derives its
//! schema names a stand-in for each field of a Kubernetes type: `#[schemars(with = "Option<schemas::Time>")]`.

use std::{borrow::Cow, collections::HashMap, sync::LazyLock};

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Value, json};

static SCHEMAS: LazyLock<HashMap<&str, &str>> = LazyLock::new(|| {
    let lines = include_str!("kubernetes.txt").lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_once(' ')).collect()
});

macro_rules! stand_ins {
    ($($name:ident in $package:literal),* $(,)?) => {$(
        #[doc = concat!("Has the schema of Kubernetes' `", stringify!($name), "`.")]
        pub struct $name;

        impl JsonSchema for $name {
            fn schema_name() -> Cow<'static, str> {
                concat!("io.k8s.apimachinery.pkg.", $package, ".", stringify!($name)).into()
            }

            // `subschema` decides whether to refer to a definition.
            fn inline_schema() -> bool {
                true
            }

            fn json_schema(generator: &mut SchemaGenerator) -> Schema {
                subschema(&Self::schema_name(), generator).try_into().expect("a schema is an object")
            }
        }
    )*};
}

stand_ins! {
    Condition in "apis.meta.v1",
    IntOrString in "util.intstr",
    ObjectMeta in "apis.meta.v1",
    Quantity in "api.resource",
    RawExtension in "runtime",
    Time in "apis.meta.v1",
}

/// Adds the type `name`, such as `io.k8s.api.core.v1.Pod`, and all types in it to the definitions of `generator`.
///
/// # Panics
/// If Kubernetes has no stable type of that name.
pub fn add(name: &str, generator: &mut SchemaGenerator) {
    if !generator.definitions().contains_key(name) {
        // The placeholder ends the recursion of a type that contains itself.
        generator.definitions_mut().insert(name.into(), true.into());
        let schema = definition(name, generator);
        generator.definitions_mut().insert(name.into(), schema);
    }
}

/// A reference to the type `name`, or its whole schema if `generator` inlines schemas.
fn subschema(name: &str, generator: &mut SchemaGenerator) -> Value {
    if generator.settings().inline_subschemas {
        return definition(name, generator);
    }
    add(name, generator);
    json!({ "$ref": format!("#{}/{name}", generator.settings().definitions_path) })
}

fn definition(name: &str, generator: &mut SchemaGenerator) -> Value {
    let text = SCHEMAS.get(name).unwrap_or_else(|| panic!("Kubernetes has no type {name}"));
    let mut schema = serde_json::from_str(text).expect("the generated schemas are JSON");
    resolve_references(&mut schema, generator);
    schema
}

fn resolve_references(schema: &mut Value, generator: &mut SchemaGenerator) {
    // The schema of schemas has a property called `$ref`, whose value is an object.
    if let Some(Value::String(name)) = schema.get("$ref") {
        let mut resolved = subschema(name, generator);
        if let Some(description) = schema.get_mut("description") {
            resolved["description"] = description.take();
        }
        *schema = resolved;
    } else if let Value::Object(fields) = schema {
        for field in fields.values_mut() {
            resolve_references(field, generator);
        }
    } else if let Value::Array(alternatives) = schema {
        for alternative in alternatives {
            resolve_references(alternative, generator);
        }
    }
}

#[cfg(test)]
mod tests {
    use schemars::generate::SchemaSettings;

    use super::*;

    #[test]
    fn every_reference_leads_to_a_definition() {
        let mut generator = SchemaSettings::openapi3().into_generator();
        for name in SCHEMAS.keys() {
            add(name, &mut generator);
        }
        assert_eq!(generator.definitions().len(), SCHEMAS.len());
        assert!(!json!(generator.definitions()).to_string().contains(r#""$ref":"io."#));
        let spec = &generator.definitions()["io.k8s.api.core.v1.Pod"]["properties"]["spec"];
        assert_eq!(spec["$ref"], "#/components/schemas/io.k8s.api.core.v1.PodSpec");
        assert!(spec["description"].is_string());
    }

    #[test]
    fn a_generator_that_inlines_gets_no_references() {
        let settings = SchemaSettings::openapi3().with(|settings| settings.inline_subschemas = true);
        let condition = settings.into_generator().subschema_for::<Condition>().to_value();
        assert_eq!(condition["properties"]["lastTransitionTime"]["format"], "date-time");
    }
}
