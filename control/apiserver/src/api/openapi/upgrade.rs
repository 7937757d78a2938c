//! Converts OpenAPI v2 documents to v3, for servers that have only the former, as Kubernetes' aggregator
//! does.
//!
//! References to parameters and responses are replaced by what they refer to, so only schemas are referenced.
//! Form parameters are left out, as API servers have none.

use serde_json::{Map, Value, json};

use super::schemas::wrap_references;

/// The default media type.
const JSON: &str = "application/json";
/// Fields that a parameter keeps in v3. All others move to its schema.
const OF_PARAMETERS: [&str; 5] = ["name", "in", "description", "required", "allowEmptyValue"];

/// Converts the result of [`super::merge::part`] to a v3 document.
pub fn to_v3(part: &Value, info: &Value) -> Value {
    let paths = entries(&part["paths"]).map(|(path, item)| (path.clone(), path_item(item, part)));
    let schemas = entries(&part["definitions"]).map(|(name, definition)| (name.clone(), schema(definition)));
    json!({
        "openapi": "3.0.0",
        "info": info,
        "paths": paths.collect::<Map<_, _>>(),
        "components": { "schemas": schemas.collect::<Map<_, _>>() },
    })
}

fn path_item(item: &Value, part: &Value) -> Value {
    let converted = entries(item).map(|(key, value)| {
        let value = match key.as_str() {
            "parameters" => parameters(value, part),
            "get" | "put" | "post" | "delete" | "options" | "head" | "patch" => operation(value, part),
            _ => value.clone(),
        };
        (key.clone(), value)
    });
    Value::Object(converted.collect())
}

fn operation(operation: &Value, part: &Value) -> Value {
    let mut converted = Map::new();
    for (key, value) in entries(operation) {
        let value = match key.as_str() {
            "consumes" | "produces" | "schemes" => continue,
            "parameters" => {
                if let Some(body) = items(value)
                    .map(|parameter| resolved(parameter, part))
                    .find(|parameter| parameter["in"] == "body")
                {
                    let mut request = json!({ "content": content(&body["schema"], &operation["consumes"]) });
                    for key in ["description", "required"] {
                        if let Some(said) = body.get(key) {
                            request[key] = said.clone();
                        }
                    }
                    converted.insert("requestBody".into(), request);
                }
                parameters(value, part)
            }
            "responses" => {
                let responses = entries(value).map(|(code, original)| {
                    (code.clone(), response(resolved(original, part), &operation["produces"]))
                });
                Value::Object(responses.collect())
            }
            _ => value.clone(),
        };
        converted.insert(key.clone(), value);
    }
    Value::Object(converted)
}

/// Converts all parameters except the body, which is not a parameter in v3.
fn parameters(list: &Value, part: &Value) -> Value {
    let parameters = items(list).map(|parameter| resolved(parameter, part));
    let parameters =
        parameters.filter(|parameter| parameter["in"] != "body" && parameter["in"] != "formData");
    parameters.map(parameter).collect()
}

fn parameter(parameter: &Value) -> Value {
    let mut converted = Map::new();
    let mut value_schema = Map::new();
    for (key, value) in entries(parameter) {
        let is_own = OF_PARAMETERS.contains(&key.as_str()) || key.starts_with("x-");
        match key.as_str() {
            // Lists separated by commas are `explode: false` in v3, which is not the default for query
            // parameters.
            "collectionFormat" => {
                if parameter["in"] == "query" {
                    converted.insert("explode".into(), (value == "multi").into());
                }
            }
            "schema" => value_schema.extend(schema(value).as_object().cloned().unwrap_or_default()),
            _ if is_own => drop(converted.insert(key.clone(), value.clone())),
            _ => drop(value_schema.insert(key.clone(), value.clone())),
        }
    }
    converted.insert("schema".into(), schema(&Value::Object(value_schema)));
    Value::Object(converted)
}

fn response(response: &Value, produces: &Value) -> Value {
    let mut converted = Map::new();
    for (key, value) in entries(response) {
        match key.as_str() {
            "schema" => drop(converted.insert("content".into(), content(value, produces))),
            "headers" => {
                let headers = entries(value).map(|(name, header)| (name.clone(), parameter(header)));
                converted.insert("headers".into(), Value::Object(headers.collect()));
            }
            "examples" => (),
            _ => drop(converted.insert(key.clone(), value.clone())),
        }
    }
    Value::Object(converted)
}

/// An OpenAPI content map that gives each media type the same schema.
fn content(original: &Value, types: &Value) -> Value {
    let schema = schema(original);
    let mut types: Vec<&str> = items(types).filter_map(Value::as_str).collect();
    if types.is_empty() {
        types.push(JSON);
    }
    Value::Object(types.into_iter().map(|name| (name.to_owned(), json!({ "schema": schema }))).collect())
}

fn schema(original: &Value) -> Value {
    let mut converted = original.clone();
    move_references(&mut converted);
    wrap_references(&mut converted);
    converted
}

fn move_references(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            if let Some(Value::String(reference)) = fields.get_mut("$ref")
                && let Some(name) = reference.strip_prefix("#/definitions/")
            {
                *reference = format!("#/components/schemas/{name}");
            }
            fields.values_mut().for_each(move_references);
        }
        Value::Array(items) => items.iter_mut().for_each(move_references),
        _ => (),
    }
}

/// The parameter or response that `value` refers to, or else `value` itself.
fn resolved<'a>(value: &'a Value, part: &'a Value) -> &'a Value {
    let reference = value["$ref"].as_str().and_then(|reference| reference.strip_prefix('#'));
    reference.and_then(|pointer| part.pointer(pointer)).unwrap_or(value)
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_openapi_v2_document_is_converted_to_v3() {
        let cart = json!({ "$ref": "#/definitions/Cart" });
        let part = json!({
            "paths": { "/apis/shop/v1/carts/{name}": {
                "parameters": [{ "name": "name", "in": "path", "required": true, "type": "string", "uniqueItems": true }],
                "put": {
                    "consumes": ["application/json", "application/yaml"],
                    "produces": ["application/json"],
                    "operationId": "replaceCart",
                    "parameters": [
                        { "$ref": "#/parameters/body" },
                        { "name": "fields", "in": "query", "type": "array", "items": { "type": "string" },
                          "collectionFormat": "csv" },
                    ],
                    "responses": {
                        "200": { "description": "OK", "schema": cart },
                        "401": { "$ref": "#/responses/unauthorized" },
                    },
                    "x-kubernetes-action": "put",
                },
            } },
            "parameters": { "body": { "name": "body", "in": "body", "required": true, "schema": cart } },
            "responses": { "unauthorized": { "description": "Unauthorized" } },
            "definitions": { "Cart": { "type": "object", "properties": {
                "parent": { "$ref": "#/definitions/Cart", "description": "Where it stands in." },
                "$ref": { "type": "string" },
            } } },
        });
        let cart = json!({ "schema": { "$ref": "#/components/schemas/Cart" } });
        let name = json!({ "name": "name", "in": "path", "required": true,
            "schema": { "type": "string", "uniqueItems": true } });
        let fields = json!({ "name": "fields", "in": "query", "explode": false,
            "schema": { "type": "array", "items": { "type": "string" } } });
        let expected = json!({
            "openapi": "3.0.0",
            "info": { "title": "shop" },
            "paths": { "/apis/shop/v1/carts/{name}": {
                "parameters": [name],
                "put": {
                    "operationId": "replaceCart",
                    "requestBody": {
                        "required": true,
                        "content": { "application/json": cart, "application/yaml": cart },
                    },
                    "parameters": [fields],
                    "responses": {
                        "200": { "description": "OK", "content": { "application/json": cart } },
                        "401": { "description": "Unauthorized" },
                    },
                    "x-kubernetes-action": "put",
                },
            } },
            "components": { "schemas": { "Cart": { "type": "object", "properties": {
                "parent": {
                    "allOf": [{ "$ref": "#/components/schemas/Cart" }], "description": "Where it stands in.",
                },
                "$ref": { "type": "string" },
            } } } },
        });
        assert_eq!(to_v3(&part, &json!({ "title": "shop" })), expected);
    }

    #[test]
    fn all_references_resolve_after_conversion_to_v3() {
        let kinds = naru_kinds::builtin();
        let v2 = super::super::v2_document(kinds.all());
        let apps = super::super::merge::part(&v2, "apps", "v1").expect("a part");
        let v3 = to_v3(&apps, &v2["info"]);
        let response = &v3["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"]["get"]["responses"]
            ["200"]["content"][JSON]["schema"]["$ref"];
        let pointer = response.as_str().expect("a reference").trim_start_matches('#');
        assert_eq!(v3.pointer(pointer).expect("a schema")["type"], "object");
        assert!(!v3.to_string().contains("#/definitions/"));
    }

    #[test]
    fn malformed_openapi_v2_documents_are_converted_without_failing() {
        for part in [json!(null), json!({ "paths": 1 }), json!({ "paths": { "/a": [] }, "definitions": "x" })]
        {
            assert!(to_v3(&part, &Value::Null)["paths"].is_object(), "{part}");
        }
        let part =
            json!({ "paths": { "/a": { "get": { "parameters": [{ "$ref": "#/parameters/gone" }, 7] } } } });
        assert!(to_v3(&part, &Value::Null)["paths"]["/a"]["get"].is_object());
    }
}
