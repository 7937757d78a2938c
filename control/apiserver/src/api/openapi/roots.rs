//! Non-resource paths: discovery, the version, and the documents for checking service account tokens. Generated clients
//! have a class for each.

use std::{collections::BTreeSet, sync::Arc};

use naru_model::schemas;
use schemars::SchemaGenerator;
use serde_json::{Value, json};

use super::{Dialect, group_version_path, names, operations::content};
use naru_apimachinery::Served;

const JSON: &[&str] = &["application/json"];
const KEY_SET: &[&str] = &["application/jwk-set+json"];
const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";

/// A non-resource path.
struct Root {
    /// The path without slashes at its ends, as in the index of OpenAPI v3.
    path: String,
    operation_id: String,
    tag: String,
    description: &'static str,
    /// The type of the response; `None` for a string.
    response: Option<String>,
    media_types: &'static [&'static str],
}

impl Root {
    fn discovery(path: &str, operation_id: String, tag: String, response: &str) -> Self {
        Self {
            path: path.into(),
            operation_id,
            tag,
            description: "what is served below this path",
            response: Some(format!("{META}.{response}")),
            media_types: &["application/json", "application/yaml"],
        }
    }

    fn path_and_item(&self, dialect: Dialect) -> (String, Value) {
        let schema = match &self.response {
            Some(response) => json!({ "$ref": dialect.reference(response) }),
            None => json!({ "type": "string" }),
        };
        let mut operation = json!({
            "operationId": self.operation_id,
            "description": self.description,
            "tags": [self.tag],
        });
        let unauthorized = json!({ "description": "Unauthorized" });
        match dialect {
            Dialect::V2 => {
                operation["schemes"] = json!(["https"]);
                operation["produces"] = json!(self.media_types);
                operation["responses"] =
                    json!({ "200": { "description": "OK", "schema": schema }, "401": unauthorized });
            }
            Dialect::V3 => {
                let content = content(self.media_types, &schema);
                operation["responses"] =
                    json!({ "200": { "description": "OK", "content": content }, "401": unauthorized });
            }
        }
        // The paths of the two documents about tokens, which have no type, do not end in a slash.
        let end = if self.response.is_some() { "/" } else { "" };
        (format!("/{}{end}", self.path), json!({ "get": operation }))
    }
}

/// The discovery paths above the group versions, such as /apis. In OpenAPI v3, each has its own document.
fn of(served: &[Arc<Served>]) -> Vec<Root> {
    let groups: BTreeSet<_> = served.iter().map(|resource| resource.info.group).collect();
    let mut roots = vec![
        Root::discovery("api", "getCoreAPIVersions".into(), "core".into(), "APIVersions"),
        Root::discovery("apis", "getAPIVersions".into(), "apis".into(), "APIGroupList"),
    ];
    for group in groups.into_iter().filter(|group| !group.is_empty()) {
        let operation_id = format!("get{}APIGroup", names::group(group, true));
        let tag = names::group(group, false);
        roots.push(Root::discovery(&format!("apis/{group}"), operation_id, tag, "APIGroup"));
    }
    roots.push(Root {
        path: "version".into(),
        operation_id: "getCodeVersion".into(),
        tag: "version".into(),
        description: "the version of the server",
        response: Some("io.k8s.apimachinery.pkg.version.Info".into()),
        media_types: JSON,
    });
    for (path, name, tag, media_types, description) in [
        (
            ".well-known/openid-configuration",
            "Configuration",
            "WellKnown",
            JSON,
            "how tokens of service accounts are checked",
        ),
        (
            "openid/v1/jwks",
            "Keyset",
            "openid",
            KEY_SET,
            "the keys by which tokens of service accounts are checked",
        ),
    ] {
        roots.push(Root {
            path: path.into(),
            operation_id: format!("getServiceAccountIssuerOpenID{name}"),
            tag: tag.into(),
            description,
            response: None,
            media_types,
        });
    }
    roots
}

/// The paths of the v3 documents about non-resource paths, below `/openapi/v3/`.
pub(super) fn document_paths(served: &[Arc<Served>]) -> Vec<String> {
    of(served).into_iter().map(|root| root.path).collect()
}

/// The non-resource paths with their operations; only those of the document `only`, if that is given.
pub(super) fn paths(served: &[Arc<Served>], dialect: Dialect, only: Option<&str>) -> Vec<(String, Value)> {
    let roots = of(served);
    let wanted = roots.iter().filter(|root| only.is_none_or(|only| root.path == only));
    wanted.map(|root| root.path_and_item(dialect)).collect()
}

/// The path of a group version itself, with its operation.
pub(super) fn group_version(resource: &Served, dialect: Dialect) -> (String, Value) {
    let info = resource.info;
    let operation_id = names::operation_id(info, "get", "APIResources");
    let path = group_version_path(resource);
    Root::discovery(&path, operation_id, names::tag(info), "APIResourceList").path_and_item(dialect)
}

/// Adds the response types of the group versions' discovery paths.
pub(super) fn add_group_version_types(generator: &mut SchemaGenerator) {
    schemas::add("io.k8s.apimachinery.pkg.apis.meta.v1.APIResourceList", generator);
    schemas::add("io.k8s.apimachinery.pkg.apis.meta.v1.WatchEvent", generator);
}

/// Adds the response types of the discovery paths above the group versions.
pub(super) fn add_types(generator: &mut SchemaGenerator) {
    schemas::add("io.k8s.apimachinery.pkg.apis.meta.v1.APIVersions", generator);
    schemas::add("io.k8s.apimachinery.pkg.apis.meta.v1.APIGroup", generator);
    schemas::add("io.k8s.apimachinery.pkg.apis.meta.v1.APIGroupList", generator);
    schemas::add("io.k8s.apimachinery.pkg.version.Info", generator);
}
