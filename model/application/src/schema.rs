//! Rewrites derived schemas into the subset of OpenAPI that Kubernetes publishes. kubectl and generated clients know neither
//! `null` as a type nor `anyOf` and `oneOf`.

use schemars::Schema;
use serde_json::Value;

/// For a struct: optional fields get their plain type, and lists are replaced as a whole unless they say otherwise.
pub(crate) fn object(schema: &mut Schema) {
    unwrap_lines(schema.get_mut("description"));
    let Some(Value::Object(properties)) = schema.get_mut("properties") else { return };
    for property in properties.values_mut().filter_map(Value::as_object_mut) {
        // The first alternative is the type, and the second is `null`.
        if let Some(Value::Array(alternatives)) = property.remove("anyOf")
            && let Some(Value::Object(plain)) = alternatives.into_iter().next()
        {
            property.extend(plain);
        }
        if let Some(plain) = property.get("type").and_then(|types| types.get(0)).cloned() {
            property.insert("type".into(), plain);
        }
        if property.get("type").is_some_and(|plain| plain == "array") {
            property.entry("x-kubernetes-list-type").or_insert_with(|| "atomic".into());
        }
        // The API server sets no defaults.
        property.remove("default");
        unwrap_lines(property.get_mut("description"));
    }
}

/// For an enum of documented unit variants: a string with a list of values, whose meanings go into the description.
pub(crate) fn enumeration(schema: &mut Schema) {
    let Some(Value::Array(variants)) = schema.remove("oneOf") else { return };
    let text = |value: &Value| value.as_str().unwrap_or_default().replace('\n', " ");
    let mut lines =
        vec![schema.get("description").map(text).unwrap_or_default(), "\nPossible enum values:".into()];
    lines.extend(
        variants.iter().map(|variant| format!(" - `{}` {}", variant["const"], text(&variant["description"]))),
    );
    schema.insert("description".into(), lines.join("\n").into());
    schema.insert("type".into(), "string".into());
    schema.insert("enum".into(), variants.iter().map(|variant| variant["const"].clone()).collect());
}

/// Joins the lines of a docstring, because kubectl wraps them at its own width.
fn unwrap_lines(description: Option<&mut Value>) {
    if let Some(Value::String(text)) = description {
        *text = text.replace('\n', " ");
    }
}
