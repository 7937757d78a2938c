//! OpenAPI v2 and v3 documents, made from the schemas of the served types and the model's merge keys.
//!
//! `kubectl explain` shows them, `kubectl apply` merges lists by them, and clients are generated from them.
//! They are made on first use, as most clusters never need them. Not here: HTTP and caching.
//!
//! Specifications:
//! - <https://spec.openapis.org/oas/v2.0>
//! - <https://spec.openapis.org/oas/v3.0.0>

mod connect;
pub mod merge;
mod names;
mod operations;
mod parameters;
pub mod protobuf;
mod roots;
mod schemas;
pub mod upgrade;

use std::{collections::BTreeMap, sync::Arc};

use naru_apimachinery::Served;
use serde_json::{Map, Value, json};

/// The OpenAPI version. The versions differ in where schemas are kept and how parameters are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Dialect {
    V2,
    V3,
}

impl Dialect {
    fn reference(self, type_name: &str) -> String {
        match self {
            Self::V2 => format!("#/definitions/{type_name}"),
            Self::V3 => format!("#/components/schemas/{type_name}"),
        }
    }
}

/// The index `/openapi/v3` with the URLs of all documents. `hash` returns a hash that changes with the
/// document of a path.
pub fn v3_index<E>(served: &[Arc<Served>], hash: &dyn Fn(&str) -> Result<String, E>) -> Result<Value, E> {
    let mut paths = Map::new();
    let resource_paths = served.iter().map(|resource| group_version_path(resource));
    for path in resource_paths.chain(roots::document_paths(served)) {
        if paths.contains_key(&path) {
            continue;
        }
        let url = format!("/openapi/v3/{path}?hash={}", hash(&path)?);
        paths.insert(path, json!({ "serverRelativeURL": url }));
    }
    Ok(json!({ "paths": paths }))
}

/// The path `api/v1` or `apis/apps/v1`.
pub fn group_version_path(resource: &Served) -> String {
    let root = if resource.info.group.is_empty() { "api" } else { "apis" };
    format!("{root}/{}", resource.api_version)
}

/// The v3 document of one group version with these resources.
pub fn v3_document(served: &[Arc<Served>]) -> Value {
    v3(paths(served, Dialect::V3), schemas::of(served, Dialect::V3))
}

/// The v3 document of a discovery path such as `apis/apps`; `None` if there is no such path.
pub fn v3_root_document(served: &[Arc<Served>], path: &str) -> Option<Value> {
    let paths = BTreeMap::from_iter(roots::paths(served, Dialect::V3, Some(path)));
    (!paths.is_empty()).then(|| v3(paths, schemas::of_roots(Dialect::V3)))
}

fn v3(paths: BTreeMap<String, Value>, schemas: Map<String, Value>) -> Value {
    json!({
        "openapi": "3.0.0",
        "info": info(),
        "paths": paths,
        "components": { "schemas": schemas, "securitySchemes": credentials() },
        "security": [{ "BearerToken": [] }],
    })
}

/// The v2 document, which contains all resources.
pub fn v2_document(served: &[Arc<Served>]) -> Value {
    let mut paths = paths(served, Dialect::V2);
    paths.extend(roots::paths(served, Dialect::V2, None));
    let mut definitions = schemas::of(served, Dialect::V2);
    definitions.extend(schemas::of_roots(Dialect::V2));
    json!({
        "swagger": "2.0",
        "info": info(),
        "paths": paths,
        "definitions": definitions,
        "securityDefinitions": credentials(),
        "security": [{ "BearerToken": [] }],
    })
}

/// The OpenAPI security schemes.
fn credentials() -> Value {
    json!({
        "BearerToken": {
            "description": "Bearer Token authentication",
            "in": "header",
            "name": "authorization",
            "type": "apiKey",
        },
    })
}

fn info() -> Value {
    json!({ "title": "Kubernetes", "version": naru_model::version::git_version() })
}

fn paths(served: &[Arc<Served>], dialect: Dialect) -> BTreeMap<String, Value> {
    let group_versions = served.iter().map(|resource| roots::group_version(resource, dialect));
    served.iter().flat_map(|resource| operations::paths(resource, dialect)).chain(group_versions).collect()
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    fn document(group: &str) -> Value {
        let kinds = naru_kinds::builtin();
        let served: Vec<_> =
            kinds.all().iter().filter(|served| served.info.group == group).cloned().collect();
        v3_document(&served)
    }

    #[test]
    fn every_openapi_reference_resolves() {
        fn references(value: &Value, found: &mut Vec<String>) {
            match value {
                Value::Object(map) => {
                    if let Some(Value::String(reference)) = map.get("$ref") {
                        found.push(reference.clone());
                    }
                    map.values().for_each(|value| references(value, found));
                }
                Value::Array(items) => items.iter().for_each(|value| references(value, found)),
                _ => {}
            }
        }
        let kinds = naru_kinds::builtin();
        let root = v3_root_document(kinds.all(), "apis").expect("a document");
        for document in [document(""), document("apps"), root, v2_document(kinds.all())] {
            let mut found = Vec::new();
            references(&document, &mut found);
            assert!(!found.is_empty());
            for reference in found {
                let pointer = reference.trim_start_matches('#');
                assert!(document.pointer(pointer).is_some(), "{reference} leads nowhere");
            }
        }
    }

    #[test]
    fn fields_named_like_schema_keywords_are_kept() {
        let document = document("apiextensions.k8s.io");
        let name = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";
        let fields = &document["components"]["schemas"][name]["properties"];
        assert_eq!(fields["$ref"]["type"], "string");
        assert_eq!(fields["allOf"]["type"], "array");
    }

    #[test]
    fn paths_without_parameters_omit_the_list() {
        let document = document("apps");
        assert_eq!(document["paths"]["/apis/apps/v1/"].get("parameters"), None);
        let item = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"];
        assert_eq!(item["get"].get("parameters"), None);
    }

    #[test]
    fn list_schemas_have_list_type_and_patch_extensions() {
        let document = document("apps");
        let containers =
            &document["components"]["schemas"]["io.k8s.api.core.v1.PodSpec"]["properties"]["containers"];
        assert_eq!(containers["x-kubernetes-patch-merge-key"], "name");
        assert_eq!(containers["x-kubernetes-patch-strategy"], "merge");
    }

    #[test]
    fn a_kind_is_found_by_its_path_and_by_its_schema() {
        let document = document("apps");
        let gvk = json!({ "group": "apps", "version": "v1", "kind": "Deployment" });
        let path = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"];
        assert_eq!(path["patch"]["x-kubernetes-group-version-kind"], gvk);
        let parameters = path["patch"]["parameters"].as_array().expect("parameters");
        for name in ["dryRun", "fieldValidation", "fieldManager"] {
            assert!(parameters.iter().any(|parameter| parameter["name"] == name), "{name}");
        }
        let schema = &document["components"]["schemas"]["io.k8s.api.apps.v1.Deployment"];
        assert_eq!(schema["x-kubernetes-group-version-kind"], json!([gvk]));
        let list = &document["components"]["schemas"]["io.k8s.api.apps.v1.DeploymentList"];
        assert_eq!(list["x-kubernetes-group-version-kind"][0]["kind"], "DeploymentList");
    }

    #[test]
    fn int_or_string_has_the_right_types_in_openapi_v2_and_v3() {
        let types = |document: &Value, parent: &str, name: &str| {
            let schema = &document[parent][name];
            let mut said = schema.as_object().expect(name).clone();
            assert!(said.remove("description").is_some_and(|text| text.is_string()), "{schema}");
            Value::Object(said)
        };
        let (either, quantity) = (
            "io.k8s.apimachinery.pkg.util.intstr.IntOrString",
            "io.k8s.apimachinery.pkg.api.resource.Quantity",
        );
        let v2 = v2_document(naru_kinds::builtin().all());
        let expected = json!({ "type": "string", "format": "int-or-string" });
        assert_eq!(types(&v2, "definitions", either), expected);
        assert_eq!(types(&v2, "definitions", quantity), json!({ "type": "string" }));
        let schemas = &document("apps")["components"];
        let expected =
            json!({ "oneOf": [{ "type": "integer" }, { "type": "string" }], "format": "int-or-string" });
        assert_eq!(types(schemas, "schemas", either), expected);
        let expected = json!({ "oneOf": [{ "type": "string" }, { "type": "number" }] });
        assert_eq!(types(schemas, "schemas", quantity), expected);
    }

    #[test]
    fn operation_ids_are_unique_and_operations_have_parameters_and_responses() {
        let document = v2_document(naru_kinds::builtin().all());
        let mut names = std::collections::BTreeSet::new();
        for (path, item) in document["paths"].as_object().expect("paths") {
            for (method, operation) in item.as_object().expect("operations") {
                let Some(name) = operation["operationId"].as_str() else {
                    assert_eq!(method, "parameters", "{path}");
                    continue;
                };
                assert!(names.insert(name), "{name} twice");
            }
        }
        let check = |path: &str, method: &str, name: &str, response: &str| {
            let operation = &document["paths"][path][method];
            assert_eq!(operation["operationId"], name, "{path}");
            let reference = operation["responses"]["200"]["schema"]["$ref"].as_str().unwrap_or_default();
            assert_eq!(reference.rsplit('.').next(), Some(response), "{path}");
        };
        let (pod, node) = ("/api/v1/namespaces/{namespace}/pods", "/api/v1/nodes/{name}");
        check("/api/v1/pods", "get", "listCoreV1PodForAllNamespaces", "PodList");
        check(pod, "get", "listCoreV1NamespacedPod", "PodList");
        check(pod, "delete", "deleteCoreV1CollectionNamespacedPod", "Status");
        check(&format!("{pod}/{{name}}"), "delete", "deleteCoreV1NamespacedPod", "Pod");
        check(node, "delete", "deleteCoreV1Node", "Status");
        check(&format!("{pod}/{{name}}/resize"), "patch", "patchCoreV1NamespacedPodResize", "Pod");
        check(
            "/api/v1/namespaces/{namespace}/serviceaccounts/{name}/token",
            "post",
            "createCoreV1NamespacedServiceAccountToken",
            "TokenRequest",
        );
        check("/api/v1/namespaces/{name}/finalize", "put", "replaceCoreV1NamespaceFinalize", "Namespace");
        let roles = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
        check(roles, "post", "createRbacAuthorizationV1ClusterRole", "ClusterRole");
        assert_eq!(document["paths"][roles]["post"]["tags"], json!(["rbacAuthorization_v1"]));
        check("/apis/apps/", "get", "getAppsAPIGroup", "APIGroup");
        check("/apis/apps/v1/", "get", "getAppsV1APIResources", "APIResourceList");
        check("/version/", "get", "getCodeVersion", "Info");
        let create = &document["paths"][pod]["post"];
        let codes: Vec<_> = create["responses"].as_object().expect("responses").keys().collect();
        assert_eq!(codes, ["200", "201", "202", "401"]);
        assert_eq!(
            create["produces"],
            json!(["application/json", "application/yaml", "application/vnd.kubernetes.protobuf"])
        );
    }

    /// The order of parameters determines the order of function arguments in generated clients.
    #[test]
    fn parameters_are_sorted_by_name_and_common_ones_belong_to_the_path() {
        let document = v2_document(naru_kinds::builtin().all());
        let names = |path: &str, method: &str| -> Vec<String> {
            let item = &document["paths"][path];
            let owner = if method.is_empty() { item } else { &item[method] };
            let parameters = owner["parameters"].as_array().unwrap_or_else(|| panic!("{path} {method}"));
            parameters.iter().filter_map(|parameter| parameter["name"].as_str().map(str::to_owned)).collect()
        };
        let pods = "/api/v1/namespaces/{namespace}/pods";
        assert_eq!(names(pods, ""), ["namespace", "pretty"]);
        assert_eq!(names(pods, "post"), ["body", "dryRun", "fieldManager", "fieldValidation"]);
        let pod = format!("{pods}/{{name}}");
        assert_eq!(names(&pod, ""), ["name", "namespace", "pretty"]);
        assert_eq!(
            names(&pod, "delete"),
            [
                "body",
                "dryRun",
                "gracePeriodSeconds",
                "ignoreStoreReadErrorWithClusterBreakingPotential",
                "orphanDependents",
                "propagationPolicy",
            ]
        );
        // Parameters of a path's only operation belong to the path, except the body.
        let binding = format!("{pod}/binding");
        assert_eq!(names(&binding, "post"), ["body"]);
        assert!(names(&binding, "").starts_with(&["dryRun".into(), "fieldManager".into()]));
        assert!(names(&format!("{pod}/log"), "").contains(&"tailLines".into()));
        assert_eq!(names(&format!("{pod}/attach"), "")[..3], ["container", "name", "namespace"]);
        assert_eq!(document["paths"][&pod]["put"]["consumes"], json!(["*/*"]));
    }

    #[test]
    fn each_group_version_has_its_own_openapi_v3_document() {
        let kinds = naru_kinds::builtin();
        let Ok(index) = v3_index(kinds.all(), &|_| Ok::<_, Infallible>("0".into()));
        for path in ["api", "apis", "apis/apps", "apis/apps/v1", "version"] {
            assert!(index["paths"][path].is_object(), "{path}: {index}");
        }
        let apps = v3_root_document(kinds.all(), "apis/apps").expect("a document");
        assert_eq!(apps["paths"].as_object().expect("paths").keys().collect::<Vec<_>>(), ["/apis/apps/"]);
        assert!(v3_root_document(kinds.all(), "apis/nobody").is_none());
    }

    #[test]
    fn the_schemas_of_applications_have_only_what_kubectl_understands() {
        let document = document("naru.dev");
        let schemas = document["components"]["schemas"].as_object().expect("schemas");
        for (name, schema) in schemas.iter().filter(|(name, _)| name.starts_with("dev.naru.")) {
            for keyword in ["anyOf", "oneOf", "nullable", "default"] {
                assert!(!schema.to_string().contains(&format!("\"{keyword}\":")), "{name}: {schema}");
            }
        }
        let application = &schemas["dev.naru.v1alpha1.Application"];
        assert_eq!(application["x-kubernetes-group-version-kind"][0]["kind"], "Application");
        let spec = &schemas["dev.naru.v1alpha1.ApplicationSpec"]["properties"];
        assert_eq!((&spec["image"]["type"], &spec["port"]["type"]), (&json!("string"), &json!("integer")));
        assert_eq!(spec["expose"]["allOf"][0]["$ref"], "#/components/schemas/dev.naru.v1alpha1.Exposure");
        assert_eq!(
            schemas["dev.naru.v1alpha1.Exposure"]["enum"],
            json!(["Public", "Private", "TCP", "None"])
        );
        assert_eq!(schemas["dev.naru.v1alpha1.Queue"]["x-kubernetes-group-version-kind"][0]["kind"], "Queue");
        let paths = document["paths"].to_string();
        assert!(!paths.contains("kubernetes.protobuf") && !paths.contains("strategic-merge-patch+json"));
    }

    #[test]
    fn events_k8s_io_has_its_own_event_schema() {
        let document = document("events.k8s.io");
        let event = &document["components"]["schemas"]["io.k8s.api.events.v1.Event"];
        assert!(event["properties"]["regarding"].is_object(), "{event}");
    }
}
