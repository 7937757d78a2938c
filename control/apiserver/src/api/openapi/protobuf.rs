//! Encodes the v2 document in the protobuf message `openapi.v2` of gnostic, which is all that kubectl requests.
//!
//! Only definitions are complete. Of the paths, clients read only the query parameters of PATCH operations: older kubectl
//! and Helm learn there whether a kind supports `dryRun` and `fieldValidation`.

use prost::Message;
use serde_json::Value;

/// Encodes a v2 document.
pub fn encode(document: &Value) -> Vec<u8> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let definitions = document["definitions"].as_object().into_iter().flatten().map(named_schema).collect();
    let paths = document["paths"].as_object().into_iter().flatten().filter_map(patch_path).collect();
    let document = Document {
        swagger: "2.0".into(),
        info: Some(Info {
            title: text(&document["info"]["title"]),
            version: text(&document["info"]["version"]),
        }),
        paths: Some(Paths { path: paths }),
        definitions: Some(NamedSchemas { additional_properties: definitions }),
    };
    document.encode_to_vec()
}

/// A path with its PATCH operation, if it has one.
fn patch_path((name, item): (&String, &Value)) -> Option<NamedPathItem> {
    let operation = item.get("patch")?;
    let parameters = operation["parameters"].as_array().into_iter().flatten().filter_map(query_parameter);
    let patch = Operation { parameters: parameters.collect(), vendor_extension: extensions(operation) };
    Some(NamedPathItem { name: name.clone(), value: Some(PathItem { patch: Some(patch) }) })
}

fn query_parameter(value: &Value) -> Option<ParametersItem> {
    let text = |key: &str| value[key].as_str().unwrap_or_default().to_owned();
    let query = QueryParameter { location: text("in"), name: text("name"), value_type: text("type") };
    let non_body = NonBodyParameter { query: Some(query).filter(|query| query.location == "query") };
    non_body
        .query
        .is_some()
        .then_some(ParametersItem { parameter: Some(Parameter { non_body: Some(non_body) }) })
}

fn extensions(value: &Value) -> Vec<NamedAny> {
    let extensions = value.as_object().into_iter().flatten().filter(|(key, _)| key.starts_with("x-"));
    // JSON is valid YAML.
    extensions
        .map(|(key, value)| NamedAny { name: key.clone(), value: Some(Any { yaml: value.to_string() }) })
        .collect()
}

fn named_schema((name, value): (&String, &Value)) -> NamedSchema {
    NamedSchema { name: name.clone(), value: Some(schema(value)) }
}

fn schema(value: &Value) -> Schema {
    let text = |key: &str| value[key].as_str().unwrap_or_default().to_owned();
    let list = |key: &str| value[key].as_array().into_iter().flatten();
    let strings = |key: &str| list(key).filter_map(Value::as_str).map(str::to_owned).collect::<Vec<_>>();
    let types = match &value["type"] {
        Value::String(one) => vec![one.clone()],
        _ => strings("type"),
    };
    let additional_properties = match &value["additionalProperties"] {
        Value::Object(_) => {
            Some(AdditionalProperties { schema: Some(Box::new(schema(&value["additionalProperties"]))) })
        }
        _ => None,
    };
    let items = value.get("items").map(|items| Items { schema: vec![schema(items)] });
    let properties = value["properties"]
        .as_object()
        .map(|all| NamedSchemas { additional_properties: all.iter().map(named_schema).collect() });
    Schema {
        reference: text("$ref"),
        format: text("format"),
        description: text("description"),
        required: strings("required"),
        additional_properties,
        types: (!types.is_empty()).then_some(Types { value: types }),
        items,
        all_of: list("allOf").map(schema).collect(),
        properties,
        vendor_extension: extensions(value),
    }
}

#[derive(Clone, PartialEq, Message)]
struct Document {
    #[prost(string, tag = "1")]
    swagger: String,
    #[prost(message, optional, tag = "2")]
    info: Option<Info>,
    #[prost(message, optional, tag = "8")]
    paths: Option<Paths>,
    #[prost(message, optional, tag = "9")]
    definitions: Option<NamedSchemas>,
}

#[derive(Clone, PartialEq, Message)]
struct Info {
    #[prost(string, tag = "1")]
    title: String,
    #[prost(string, tag = "2")]
    version: String,
}

#[derive(Clone, PartialEq, Message)]
struct Paths {
    #[prost(message, repeated, tag = "2")]
    path: Vec<NamedPathItem>,
}

#[derive(Clone, PartialEq, Message)]
struct NamedPathItem {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "2")]
    value: Option<PathItem>,
}

#[derive(Clone, PartialEq, Message)]
struct PathItem {
    #[prost(message, optional, tag = "8")]
    patch: Option<Operation>,
}

#[derive(Clone, PartialEq, Message)]
struct Operation {
    #[prost(message, repeated, tag = "8")]
    parameters: Vec<ParametersItem>,
    #[prost(message, repeated, tag = "13")]
    vendor_extension: Vec<NamedAny>,
}

#[derive(Clone, PartialEq, Message)]
struct ParametersItem {
    #[prost(message, optional, tag = "1")]
    parameter: Option<Parameter>,
}

#[derive(Clone, PartialEq, Message)]
struct Parameter {
    #[prost(message, optional, tag = "2")]
    non_body: Option<NonBodyParameter>,
}

#[derive(Clone, PartialEq, Message)]
struct NonBodyParameter {
    #[prost(message, optional, tag = "3")]
    query: Option<QueryParameter>,
}

#[derive(Clone, PartialEq, Message)]
struct QueryParameter {
    #[prost(string, tag = "2")]
    location: String,
    #[prost(string, tag = "4")]
    name: String,
    #[prost(string, tag = "6")]
    value_type: String,
}

#[derive(Clone, PartialEq, Message)]
struct NamedSchemas {
    #[prost(message, repeated, tag = "1")]
    additional_properties: Vec<NamedSchema>,
}

#[derive(Clone, PartialEq, Message)]
struct NamedSchema {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "2")]
    value: Option<Schema>,
}

#[derive(Clone, PartialEq, Message)]
struct Schema {
    #[prost(string, tag = "1")]
    reference: String,
    #[prost(string, tag = "2")]
    format: String,
    #[prost(string, tag = "4")]
    description: String,
    #[prost(string, repeated, tag = "19")]
    required: Vec<String>,
    #[prost(message, optional, tag = "21")]
    additional_properties: Option<AdditionalProperties>,
    #[prost(message, optional, tag = "22")]
    types: Option<Types>,
    #[prost(message, optional, tag = "23")]
    items: Option<Items>,
    #[prost(message, repeated, tag = "24")]
    all_of: Vec<Schema>,
    #[prost(message, optional, tag = "25")]
    properties: Option<NamedSchemas>,
    #[prost(message, repeated, tag = "31")]
    vendor_extension: Vec<NamedAny>,
}

#[derive(Clone, PartialEq, Message)]
struct AdditionalProperties {
    #[prost(message, optional, boxed, tag = "1")]
    schema: Option<Box<Schema>>,
}

#[derive(Clone, PartialEq, Message)]
struct Types {
    #[prost(string, repeated, tag = "1")]
    value: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
struct Items {
    #[prost(message, repeated, tag = "1")]
    schema: Vec<Schema>,
}

#[derive(Clone, PartialEq, Message)]
struct NamedAny {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "2")]
    value: Option<Any>,
}

#[derive(Clone, PartialEq, Message)]
struct Any {
    #[prost(string, tag = "2")]
    yaml: String,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_patch_operation_of_a_kind_lists_dry_run() {
        let document = super::super::v2_document(naru_kinds::builtin().all());
        let paths = Document::decode(encode(&document).as_slice()).unwrap().paths.unwrap().path;
        let kind = json!({ "group": "apps", "version": "v1", "kind": "Deployment" });
        let is_kind = |extension: &NamedAny| {
            extension.name == "x-kubernetes-group-version-kind"
                && serde_yaml::from_str::<Value>(&extension.value.as_ref().unwrap().yaml).unwrap() == kind
        };
        // kubectl takes the first operation of the kind.
        let mut patches = paths.into_iter().filter_map(|path| path.value?.patch);
        let parameters = patches.find(|patch| patch.vendor_extension.iter().any(is_kind)).unwrap().parameters;
        let names: Vec<_> =
            parameters.into_iter().filter_map(|item| Some(item.parameter?.non_body?.query?.name)).collect();
        assert_eq!(names, ["dryRun", "fieldManager", "fieldValidation", "force"]);
    }

    #[test]
    fn definitions_are_complete_in_the_protobuf_document() {
        let document = json!({
            "info": { "title": "Kubernetes", "version": "v1" },
            "definitions": { "a.B": {
                "type": "object",
                "properties": { "c": { "type": "array", "items": { "$ref": "#/definitions/a.C" } } },
                "additionalProperties": { "type": "string" },
                "required": ["c"],
                "x-kubernetes-group-version-kind": [{ "group": "", "version": "v1", "kind": "B" }],
            } },
        });
        let decoded = Document::decode(encode(&document).as_slice()).expect("what was encoded decodes");
        let definitions = decoded.definitions.expect("definitions");
        let [NamedSchema { name, value: Some(schema) }] = definitions.additional_properties.as_slice() else {
            panic!("one definition");
        };
        assert_eq!(name, "a.B");
        assert_eq!(schema.required, ["c"]);
        assert_eq!(schema.vendor_extension[0].name, "x-kubernetes-group-version-kind");
        let properties = schema.properties.as_ref().expect("properties");
        let items =
            properties.additional_properties[0].value.as_ref().and_then(|schema| schema.items.as_ref());
        assert_eq!(items.map(|items| items.schema[0].reference.as_str()), Some("#/definitions/a.C"));
    }
}
