//! The paths of a resource, with their operations.

use serde_json::{Map, Value, json};

use super::{
    Dialect, connect, group_version_path, names,
    parameters::{self, Parameter},
    schemas::list_type,
};
use naru_apimachinery::Served;

use crate::api::discovery::Subresource;

/// Media types of container logs. Logs are text, but errors are a `Status`.
const LOG_TYPES: &[&str] =
    &["text/plain", "application/json", "application/yaml", "application/vnd.kubernetes.protobuf"];

/// All paths of a resource, with their operations.
pub(super) fn paths(resource: &Served, dialect: Dialect) -> Vec<(String, Value)> {
    let info = resource.info;
    let writer = Writer { resource, dialect };
    let base = format!("/{}", group_version_path(resource));
    let collection = if info.namespaced {
        format!("{base}/namespaces/{{namespace}}/{}", info.plural)
    } else {
        format!("{base}/{}", info.plural)
    };
    let item = format!("{collection}/{{name}}");
    let mut paths = Vec::new();
    let mut add = |path: String, actions: &[&str], scope: Scope| {
        if actions.iter().any(|action| writer.is_allowed(action)) {
            paths.push((path, writer.item(actions, scope)));
        }
    };
    add(collection, &["list", "post", "deletecollection"], Scope::Collection);
    add(item.clone(), &["get", "put", "patch", "delete"], Scope::Item);
    if info.namespaced {
        add(format!("{base}/{}", info.plural), &["list"], Scope::AllNamespaces);
    }
    for subresource in info.subresources {
        if connect::is_connection(subresource) {
            paths.extend(connect::paths(&writer, &item, subresource));
        } else {
            paths.push((format!("{item}/{subresource}"), writer.subresource(subresource)));
        }
    }
    paths
}

/// The objects that a path stands for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// All objects of one namespace, or of a cluster-scoped resource.
    Collection,
    /// The objects of all namespaces.
    AllNamespaces,
    /// One object.
    Item,
}

const STATUS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Status";
pub(super) const PATCH: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Patch";

/// Status codes and descriptions of successful responses.
fn success(action: &str, is_custom: bool) -> &'static [(&'static str, &'static str)] {
    match action {
        "post" => &[("200", "OK"), ("201", "Created"), ("202", "Accepted")],
        "patch" if is_custom => &[("200", "OK")],
        "put" | "patch" => &[("200", "OK"), ("201", "Created")],
        "delete" => &[("200", "OK"), ("202", "Accepted")],
        _ => &[("200", "OK")],
    }
}

/// An OpenAPI content map that gives each media type the same schema.
pub(super) fn content(types: &[&str], schema: &Value) -> Map<String, Value> {
    types.iter().map(|name| ((*name).to_owned(), json!({ "schema": schema }))).collect()
}

/// A path with its operations. As in Kubernetes, parameters that all operations share belong to the path, and
/// are sorted by name: that sets the order of arguments in generated clients.
pub(super) fn with_parameters(mut operations: Map<String, Value>, mut path_parameters: Vec<Value>) -> Value {
    let takes = |operation: &Value, name: &Value| {
        let list = operation["parameters"].as_array();
        list.is_some_and(|list| list.iter().any(|parameter| parameter["name"] == *name))
    };
    let is_shared = |parameter: &&Value| {
        parameter["in"] != "body" && operations.values().all(|operation| takes(operation, &parameter["name"]))
    };
    let first = operations.values().next().and_then(|operation| operation["parameters"].as_array());
    let shared: Vec<Value> = first.into_iter().flatten().filter(is_shared).cloned().collect();
    for operation in operations.values_mut().filter_map(Value::as_object_mut) {
        let Some(Value::Array(own)) = operation.get_mut("parameters") else { continue };
        own.retain(|parameter| !shared.iter().any(|common| common["name"] == parameter["name"]));
        sort_by_name(own);
        // An empty list is left out, since Go's types drop it as well, and documents are compared after
        // passing through these.
        if own.is_empty() {
            operation.remove("parameters");
        }
    }
    path_parameters.extend(shared);
    sort_by_name(&mut path_parameters);
    if !path_parameters.is_empty() {
        operations.insert("parameters".into(), path_parameters.into());
    }
    operations.into()
}

fn sort_by_name(parameters: &mut [Value]) {
    parameters.sort_by(|one, other| one["name"].as_str().cmp(&other["name"].as_str()));
}

/// Writes the operations of one resource in one version of OpenAPI.
pub(super) struct Writer<'a> {
    pub(super) resource: &'a Served,
    dialect: Dialect,
}

impl Writer<'_> {
    fn item(&self, actions: &[&str], scope: Scope) -> Value {
        let type_name = &self.resource.type_name;
        let mut item = Map::new();
        for action in actions.iter().filter(|action| self.is_allowed(action)) {
            let response = match *action {
                "list" => &list_type(self.resource),
                "deletecollection" => STATUS,
                "delete" if !self.resource.kind.behavior().returns_deleted_object => STATUS,
                _ => type_name,
            };
            let mut operation = self.operation(action, "", type_name, response);
            operation["operationId"] = self.operation_id(action, scope, "").into();
            item.insert(method(action).into(), operation);
        }
        let is_namespaced = self.resource.info.namespaced && scope != Scope::AllNamespaces;
        with_parameters(item, self.path_parameters(is_namespaced, scope == Scope::Item))
    }

    fn subresource(&self, name: &str) -> Value {
        let described = Subresource::new(self.resource.info, name);
        let type_name = match described.kind {
            "Scale" => "io.k8s.api.autoscaling.v1.Scale",
            "Eviction" => "io.k8s.api.policy.v1.Eviction",
            "Binding" => "io.k8s.api.core.v1.Binding",
            "TokenRequest" => "io.k8s.api.authentication.v1.TokenRequest",
            _ => &self.resource.type_name,
        };
        let mut item = Map::new();
        for verb in described.verbs {
            let action = match *verb {
                "create" => "post",
                "update" => "put",
                other => other,
            };
            let mut operation = self.operation(action, name, type_name, type_name);
            operation["operationId"] = self.operation_id(action, Scope::Item, name).into();
            operation["x-kubernetes-group-version-kind"] =
                json!({ "group": described.group, "version": described.version, "kind": described.kind });
            item.insert(action.into(), operation);
        }
        with_parameters(item, self.path_parameters(self.resource.info.namespaced, true))
    }

    fn operation_id(&self, action: &str, scope: Scope, subresource: &str) -> String {
        let info = self.resource.info;
        let (verb, collection) = match action {
            "post" => ("create", ""),
            "put" => ("replace", ""),
            "get" => ("read", ""),
            "deletecollection" => ("delete", "Collection"),
            other => (other, ""),
        };
        let (before, after) = match scope {
            Scope::AllNamespaces => ("", "ForAllNamespaces"),
            _ if info.namespaced => ("Namespaced", ""),
            _ => ("", ""),
        };
        let rest = format!("{collection}{before}{}{}{after}", info.kind, capital(subresource));
        names::operation_id(info, verb, &rest)
    }

    fn is_allowed(&self, action: &str) -> bool {
        let verb = match action {
            "post" => "create",
            "put" => "update",
            other => other,
        };
        self.resource.info.verbs.contains(&verb)
    }

    /// An operation without its operation id.
    fn operation(&self, action: &str, subresource: &str, body: &str, response: &str) -> Value {
        let (info, is_custom) = (self.resource.info, self.resource.kind.is_custom());
        let parameters = parameters::of(action, subresource, is_custom);
        let mut operation = json!({
            "description": format!("{action} {}", info.kind),
            "tags": [names::tag(info)],
            "x-kubernetes-action": action,
            "x-kubernetes-group-version-kind":
                { "group": info.group, "version": info.version, "kind": info.kind },
            "parameters": parameters.iter().map(|parameter| self.parameter(parameter)).collect::<Vec<_>>(),
        });
        self.add_body(&mut operation, action, body);
        let is_text = subresource == "log";
        let schema = if is_text { json!({ "type": "string" }) } else { self.reference(response) };
        let types = if is_text { LOG_TYPES } else { self.response_types(action) };
        let response = match self.dialect {
            Dialect::V2 => {
                operation["schemes"] = json!(["https"]);
                operation["produces"] = json!(types);
                json!({ "schema": schema })
            }
            Dialect::V3 => json!({ "content": content(types, &schema) }),
        };
        let mut responses = Map::new();
        for (code, description) in success(action, is_custom) {
            let mut response = response.clone();
            response["description"] = (*description).into();
            responses.insert((*code).into(), response);
        }
        responses.insert("401".into(), json!({ "description": "Unauthorized" }));
        operation["responses"] = responses.into();
        operation
    }

    fn add_body(&self, operation: &mut Value, action: &str, body: &str) {
        let is_custom = self.resource.kind.is_custom();
        let whole = if is_custom { &["application/json", "application/yaml"][..] } else { &["*/*"][..] };
        let (body, types) = match action {
            "post" | "put" => (body, whole),
            // Custom resources do not support strategic merge patches, and clients would send one if it were
            // listed. For an Application it would lose the directives in `podTemplatePatch`.
            "patch" if !self.resource.is_of_kubernetes() => (
                PATCH,
                &[
                    "application/json-patch+json",
                    "application/merge-patch+json",
                    "application/apply-patch+yaml",
                ][..],
            ),
            "patch" => (
                PATCH,
                &[
                    "application/json-patch+json",
                    "application/merge-patch+json",
                    "application/strategic-merge-patch+json",
                    "application/apply-patch+yaml",
                ][..],
            ),
            "deletecollection" if is_custom => return,
            "delete" | "deletecollection" => ("io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions", whole),
            _ => return,
        };
        let schema = self.reference(body);
        let is_required = matches!(action, "post" | "put" | "patch");
        match self.dialect {
            Dialect::V2 => {
                operation["consumes"] = json!(types);
                let mut parameter = json!({ "name": "body", "in": "body", "schema": schema });
                if is_required {
                    parameter["required"] = true.into();
                }
                operation["parameters"].as_array_mut().expect("parameters are an array").push(parameter);
            }
            Dialect::V3 => {
                operation["requestBody"] = json!({ "content": content(types, &schema) });
                if is_required {
                    operation["requestBody"]["required"] = true.into();
                }
            }
        }
    }

    /// The media types of a response, the default one first.
    fn response_types(&self, action: &str) -> &'static [&'static str] {
        let has_protobuf = self.resource.is_of_kubernetes();
        match (action, has_protobuf) {
            ("list", true) => &[
                "application/json",
                "application/yaml",
                "application/vnd.kubernetes.protobuf",
                "application/json;stream=watch",
                "application/vnd.kubernetes.protobuf;stream=watch",
            ],
            ("list", false) => &["application/json", "application/yaml", "application/json;stream=watch"],
            (_, true) => &["application/json", "application/yaml", "application/vnd.kubernetes.protobuf"],
            (_, false) => &["application/json", "application/yaml"],
        }
    }

    fn reference(&self, type_name: &str) -> Value {
        json!({ "$ref": self.dialect.reference(type_name) })
    }

    pub(super) fn path_parameter(&self, name: &str, description: &str) -> Value {
        let mut parameter =
            json!({ "name": name, "in": "path", "required": true, "description": description });
        self.set_type(&mut parameter, "string");
        parameter
    }

    /// Sets a plain string as the response, in any media type.
    pub(super) fn set_text_response(&self, operation: &mut Value) {
        let schema = json!({ "type": "string" });
        let response = match self.dialect {
            Dialect::V3 => json!({ "description": "OK", "content": { "*/*": { "schema": schema } } }),
            Dialect::V2 => {
                operation["produces"] = json!(["*/*"]);
                operation["consumes"] = json!(["*/*"]);
                json!({ "description": "OK", "schema": schema })
            }
        };
        operation["responses"] = json!({ "200": response, "401": { "description": "Unauthorized" } });
    }

    pub(super) fn path_parameters(&self, namespaced: bool, named: bool) -> Vec<Value> {
        let mut parameters = Vec::new();
        let mut add = |name: &str, description: &str| parameters.push(self.path_parameter(name, description));
        if named {
            add("name", &format!("name of the {}", self.resource.info.kind));
        }
        if namespaced {
            add("namespace", "object name and auth scope, such as for teams and projects");
        }
        parameters
    }

    pub(super) fn parameter(&self, (name, kind, description): &Parameter) -> Value {
        let mut parameter = json!({ "name": name, "in": "query", "description": description });
        self.set_type(&mut parameter, kind);
        parameter
    }

    fn set_type(&self, parameter: &mut Value, kind: &str) {
        match self.dialect {
            Dialect::V2 => parameter["type"] = kind.into(),
            Dialect::V3 => parameter["schema"] = json!({ "type": kind }),
        }
    }
}

fn method(action: &str) -> &str {
    match action {
        "list" => "get",
        "deletecollection" => "delete",
        other => other,
    }
}

pub(super) fn capital(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}
