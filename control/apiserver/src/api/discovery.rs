//! API discovery, in both forms: a list of resources per group version, and all of them at once
//! ("aggregated").
//!
//! Specification: <https://kubernetes.io/docs/concepts/overview/kubernetes-api/#discovery-api>

use std::{cmp::Reverse, collections::BTreeSet};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use naru_apimachinery::{Kinds, Served};
use naru_model::ResourceInfo;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::traffic_metrics;

/// The version of `apidiscovery.k8s.io` that `accept` prefers; `None` if it does not request aggregated discovery.
pub fn aggregated_version(accept: &str) -> Option<&'static str> {
    accept.split(',').find_map(|clause| {
        let has = |part: &str| clause.split(';').any(|parameter| parameter.trim() == part);
        if !has("application/json") || !has("g=apidiscovery.k8s.io") || !has("as=APIGroupDiscoveryList") {
            return None;
        }
        ["v2", "v2beta1"].into_iter().find(|version| has(&format!("v={version}")))
    })
}

/// The content type of an aggregated response.
pub fn aggregated_content_type(version: &str) -> String {
    format!("application/json;g=apidiscovery.k8s.io;v={version};as=APIGroupDiscoveryList")
}

/// The aggregated discovery document of `/api` (`is_legacy`) or `/apis`.
pub fn aggregated(kinds: &Kinds, is_legacy: bool, version: &str) -> Value {
    let mut items: Vec<Value> = groups_of(kinds)
        .into_iter()
        .filter(|group| group.is_empty() == is_legacy)
        .map(|group| {
            let versions = versions_of(kinds, group).into_iter().map(|version| {
                let resources: Vec<_> =
                    of_version(kinds, group, version).into_iter().map(aggregated_resource).collect();
                json!({ "version": version, "freshness": "Current", "resources": resources })
            });
            let metadata = if group.is_empty() { json!({}) } else { json!({ "name": group }) };
            json!({ "metadata": metadata, "versions": versions.collect::<Vec<_>>() })
        })
        .collect();
    if !is_legacy {
        items.extend(traffic_metrics::GROUPS.map(aggregated_metrics));
    }
    json!({
        "kind": "APIGroupDiscoveryList",
        "apiVersion": format!("apidiscovery.k8s.io/{version}"),
        "metadata": {},
        "items": items,
    })
}

fn aggregated_metrics((group, versions): (&str, &[&str])) -> Value {
    let versions = versions.iter().map(|version| {
        let resources = aggregated_resources(group, version, &traffic_metrics::resources(group, version));
        json!({ "version": version, "freshness": "Current", "resources": resources })
    });
    json!({ "metadata": { "name": group }, "versions": versions.collect::<Vec<_>>() })
}

fn aggregated_resource(served: &Served) -> Value {
    let info = served.info;
    let kind = |group: &str, version: &str, kind: &str| {
        // Built-in resources name their group and version only if these differ from those of the document;
        // custom resources always do.
        let is_plain = (group, version) == (info.group, info.version) && !served.kind.is_custom();
        let (group, version) = if is_plain { ("", "") } else { (group, version) };
        json!({ "group": group, "version": version, "kind": kind })
    };
    let subresources: Vec<Value> = info
        .subresources
        .iter()
        .map(|name| {
            let described = Subresource::new(info, name);
            json!({
                "subresource": name,
                "responseKind": kind(described.group, described.version, described.kind),
                "verbs": described.verbs,
            })
        })
        .collect();
    let mut resource = json!({
        "resource": info.plural,
        "responseKind": kind(info.group, info.version, info.kind),
        "scope": if info.namespaced { "Namespaced" } else { "Cluster" },
        "singularResource": info.singular,
        "verbs": info.verbs,
    });
    add_lists(&mut resource, info);
    if !subresources.is_empty() {
        resource["subresources"] = subresources.into();
    }
    resource
}

/// The document `/api`.
pub fn legacy_versions(address: &str) -> Value {
    json!({
        "kind": "APIVersions",
        "versions": ["v1"],
        "serverAddressByClientCIDRs": [{ "clientCIDR": "0.0.0.0/0", "serverAddress": address }],
    })
}

/// The document `/apis`.
pub fn groups(kinds: &Kinds) -> Value {
    let groups = groups_of(kinds).into_iter().filter(|group| !group.is_empty());
    let groups = groups.map(|group| group_value(group, &versions_of(kinds, group)));
    let metrics = traffic_metrics::GROUPS.map(|(group, versions)| group_value(group, versions));
    let groups: Vec<Value> = groups.chain(metrics).collect();
    json!({ "kind": "APIGroupList", "apiVersion": "v1", "groups": groups })
}

/// The document `/apis/GROUP`.
pub fn group(kinds: &Kinds, group: &str) -> Option<Value> {
    let all = groups(kinds);
    let mut value = all["groups"].as_array()?.iter().find(|listed| listed["name"] == group)?.clone();
    value["kind"] = "APIGroup".into();
    value["apiVersion"] = "v1".into();
    Some(value)
}

fn group_value(group: &str, versions: &[&str]) -> Value {
    let version =
        |version: &&str| json!({ "groupVersion": format!("{group}/{version}"), "version": version });
    let versions: Vec<Value> = versions.iter().map(version).collect();
    let preferred = versions.first().cloned();
    json!({ "name": group, "versions": versions, "preferredVersion": preferred })
}

/// The document `/api/v1` or `/apis/GROUP/VERSION`.
pub fn resources(kinds: &Kinds, group: &str, version: &str) -> Option<Value> {
    let mut resources = Vec::new();
    for served in of_version(kinds, group, version) {
        let info = served.info;
        let mut resource = json!({
            "name": info.plural,
            "singularName": info.singular,
            "namespaced": info.namespaced,
            "kind": info.kind,
            "verbs": info.verbs,
        });
        add_lists(&mut resource, info);
        if !served.is_virtual {
            resource["storageVersionHash"] = storage_version_hash(served).into();
        }
        resources.push(resource);
        for name in info.subresources {
            let described = Subresource::new(info, name);
            let mut subresource = json!({
                "name": format!("{}/{name}", info.plural),
                "singularName": "",
                "namespaced": info.namespaced,
                "kind": described.kind,
                "verbs": described.verbs,
            });
            if (described.group, described.version) != (info.group, info.version) {
                subresource["group"] = described.group.into();
                subresource["version"] = described.version.into();
            }
            resources.push(subresource);
        }
    }
    if resources.is_empty() {
        return None;
    }
    if group.is_empty() {
        return Some(json!({ "kind": "APIResourceList", "groupVersion": version, "resources": resources }));
    }
    Some(json!({
        "kind": "APIResourceList",
        "apiVersion": "v1",
        "groupVersion": format!("{group}/{version}"),
        "resources": resources,
    }))
}

/// A hash that changes when objects are stored in another version, so that tools know when to migrate them.
fn storage_version_hash(served: &Served) -> String {
    let stored = format!("{}/{}", served.kind.stored_as(), served.info.kind);
    STANDARD.encode(&Sha256::digest(stored)[..8])
}

fn add_lists(resource: &mut Value, info: &ResourceInfo) {
    if !info.short_names.is_empty() {
        resource["shortNames"] = json!(info.short_names);
    }
    if !info.categories.is_empty() {
        resource["categories"] = json!(info.categories);
    }
}

/// The type that a subresource takes and returns, and its verbs.
pub(super) struct Subresource {
    pub(super) group: &'static str,
    pub(super) version: &'static str,
    pub(super) kind: &'static str,
    pub(super) verbs: &'static [&'static str],
}

impl Subresource {
    pub(super) fn new(info: &ResourceInfo, name: &str) -> Self {
        let describe = |group, version, kind, verbs| Self { group, version, kind, verbs };
        match name {
            "scale" => describe("autoscaling", "v1", "Scale", &["get", "patch", "update"]),
            "eviction" => describe("policy", "v1", "Eviction", &["create"]),
            "binding" => describe("", "v1", "Binding", &["create"]),
            "token" => describe("authentication.k8s.io", "v1", "TokenRequest", &["create"]),
            "log" => describe(info.group, info.version, info.kind, &["get"]),
            "attach" => describe("", "v1", "PodAttachOptions", &["create", "get"]),
            "exec" => describe("", "v1", "PodExecOptions", &["create", "get"]),
            "portforward" => describe("", "v1", "PodPortForwardOptions", &["create", "get"]),
            "proxy" => {
                describe("", "v1", proxy_options(info.kind), &["create", "delete", "get", "patch", "update"])
            }
            "finalize" => describe(info.group, info.version, info.kind, &["update"]),
            _ => describe(info.group, info.version, info.kind, &["get", "patch", "update"]),
        }
    }
}

fn proxy_options(kind: &str) -> &'static str {
    match kind {
        "Pod" => "PodProxyOptions",
        "Service" => "ServiceProxyOptions",
        _ => "NodeProxyOptions",
    }
}

/// The priorities of a group and a version in Kubernetes' APIServices. Greater numbers are preferred.
pub(super) fn priorities(group: &str, version: &str) -> (i32, i32) {
    let group = match group {
        "" => return (18000, 1),
        "apiregistration.k8s.io" => 20001,
        "apps" => 17800,
        "events.k8s.io" => 17750,
        "authentication.k8s.io" => 17700,
        "authorization.k8s.io" => 17600,
        "autoscaling" => 17500,
        "batch" => 17400,
        "certificates.k8s.io" => 17300,
        "networking.k8s.io" => 17200,
        "policy" => 17100,
        "rbac.authorization.k8s.io" => 17000,
        "storage.k8s.io" => 16800,
        "apiextensions.k8s.io" | "admissionregistration.k8s.io" => 16700,
        "scheduling.k8s.io" => 16600,
        "coordination.k8s.io" => 16500,
        "node.k8s.io" => 16300,
        "discovery.k8s.io" => 16200,
        "resource.k8s.io" => return (16200, 21),
        "flowcontrol.apiserver.k8s.io" => return (16100, 21),
        "storagemigration.k8s.io" => 15800,
        // As in the manifests of metrics-server and prometheus-adapter.
        "metrics.k8s.io" | traffic_metrics::CUSTOM | traffic_metrics::EXTERNAL => return (100, 100),
        // Custom resources, and `naru.dev`: where Argo CD is installed, `kubectl get app` goes on meaning its kind.
        _ => return (1000, 100),
    };
    (group, if version == "v2" { 30 } else { 15 })
}

/// The served groups, most preferred first. If several have a resource of the same name, clients use the
/// first.
fn groups_of(kinds: &Kinds) -> Vec<&'static str> {
    let groups: BTreeSet<_> = kinds.all().iter().map(|served| served.info.group).collect();
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|group| Reverse(priorities(group, "").0));
    groups
}

/// The versions of a group, the preferred one first.
fn versions_of(kinds: &Kinds, group: &str) -> Vec<&'static str> {
    let mut versions: Vec<_> = kinds
        .all()
        .iter()
        .filter(|served| served.info.group == group)
        .map(|served| served.info.version)
        .collect();
    versions.sort_unstable_by_key(|version| Reverse((priority(version), Reverse(*version))));
    versions.dedup();
    versions
}

/// The rank of a version: stable before beta before alpha before other names, and newer before older.
fn priority(version: &str) -> (u8, u32, u32) {
    let number = |text: &str| text.parse::<u32>().ok();
    let parse = || -> Option<(u8, u32, u32)> {
        let rest = version.strip_prefix('v')?;
        for (mark, stability) in [("beta", 2), ("alpha", 1)] {
            if let Some((major, minor)) = rest.split_once(mark) {
                return Some((stability, number(major)?, number(minor)?));
            }
        }
        Some((3, number(rest)?, 0))
    };
    parse().unwrap_or((0, 0, 0))
}

/// The resources of a version, sorted by name; `kubectl get all` lists them in this order.
fn of_version<'a>(kinds: &'a Kinds, group: &str, version: &str) -> Vec<&'a Served> {
    let is_of = |served: &&Served| served.info.group == group && served.info.version == version;
    let mut served: Vec<&Served> = kinds.all().iter().map(AsRef::as_ref).filter(is_of).collect();
    served.sort_by_key(|served| served.info.plural);
    served
}

/// Converts the resources of an `APIResourceList` to the aggregated discovery format.
pub fn aggregated_resources(group: &str, version: &str, list: &Value) -> Vec<Value> {
    let listed = list["resources"].as_array().map(Vec::as_slice).unwrap_or_default();
    let whole = listed.iter().filter(|resource| !name(resource).contains('/'));
    let mut whole: Vec<Value> = whole.cloned().collect();
    // Metrics are subresources of resources that the list lacks. As in Kubernetes, these get neither a kind nor verbs.
    for subresource in listed {
        if let Some((parent, _)) = name(subresource).split_once('/')
            && !whole.iter().any(|resource| resource["name"] == parent)
        {
            let namespaced = &subresource["namespaced"];
            whole.push(json!({ "name": parent, "namespaced": namespaced, "singularName": "", "verbs": [] }));
        }
    }
    let mut resources: Vec<Value> = Vec::new();
    for resource in &whole {
        let mut item = json!({
            "resource": resource["name"],
            "responseKind": kind(group, version, resource),
            "scope": if resource["namespaced"] == true { "Namespaced" } else { "Cluster" },
            "singularResource": resource["singularName"],
            "verbs": resource["verbs"],
        });
        for list in ["shortNames", "categories"] {
            if resource[list].is_array() {
                item[list] = resource[list].clone();
            }
        }
        let prefix = format!("{}/", name(resource));
        let subresources: Vec<Value> = listed
            .iter()
            .filter_map(|sub| Some((sub, name(sub).strip_prefix(&prefix)?)))
            .map(|(sub, name)| {
                json!({ "subresource": name, "responseKind": kind(group, version, sub), "verbs": sub["verbs"] })
            })
            .collect();
        if !subresources.is_empty() {
            item["subresources"] = subresources.into();
        }
        resources.push(item);
    }
    resources
}

fn name(resource: &Value) -> &str {
    resource["name"].as_str().unwrap_or_default()
}

fn kind(group: &str, version: &str, resource: &Value) -> Value {
    if resource["kind"].is_null() {
        return json!({ "group": "", "version": "", "kind": "" });
    }
    let own = |field: &str, default: &str| {
        resource[field].as_str().filter(|text| !text.is_empty()).unwrap_or(default).to_owned()
    };
    json!({ "group": own("group", group), "version": own("version", version), "kind": resource["kind"] })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_accept_header_of_kubectl_selects_aggregated_discovery_v2() {
        let accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json;\
                      g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";
        assert_eq!(aggregated_version(accept), Some("v2"));
        assert_eq!(aggregated_version("application/json"), None);
        assert_eq!(
            aggregated_version("application/vnd.kubernetes.protobuf;g=apidiscovery.k8s.io;v=v2"),
            None
        );
    }

    #[test]
    fn aggregated_and_legacy_discovery_list_the_same_resources() {
        let kinds = naru_kinds::builtin();
        let all = aggregated(&kinds, false, "v2");
        for group in all["items"].as_array().expect("groups") {
            let name = group["metadata"]["name"].as_str().expect("a name");
            let version = group["versions"][0]["version"].as_str().expect("a version");
            let metrics = || traffic_metrics::resources(name, version);
            let list = resources(&kinds, name, version).unwrap_or_else(metrics);
            let count = |value: &Value| value.as_array().map_or(0, Vec::len);
            let listed = list["resources"].as_array().expect("resources").iter();
            let whole: BTreeSet<_> =
                listed.filter_map(|resource| resource["name"].as_str()?.split('/').next()).collect();
            assert_eq!(whole.len(), count(&group["versions"][0]["resources"]), "{name}");
        }
    }

    #[test]
    fn discovery_lists_groups_and_resources_in_order_of_preference() {
        let mut kinds = naru_kinds::builtin();
        crate::resource_metrics::add_kinds(&mut kinds);
        let groups = groups(&kinds);
        let names = groups["groups"].as_array().expect("groups").iter().map(|group| &group["name"]);
        assert_eq!(
            names.collect::<Vec<_>>(),
            [
                "apiregistration.k8s.io",
                "apps",
                "events.k8s.io",
                "authentication.k8s.io",
                "authorization.k8s.io",
                "autoscaling",
                "batch",
                "certificates.k8s.io",
                "networking.k8s.io",
                "policy",
                "rbac.authorization.k8s.io",
                "storage.k8s.io",
                "admissionregistration.k8s.io",
                "apiextensions.k8s.io",
                "scheduling.k8s.io",
                "coordination.k8s.io",
                "node.k8s.io",
                "discovery.k8s.io",
                "resource.k8s.io",
                "flowcontrol.apiserver.k8s.io",
                "storagemigration.k8s.io",
                "naru.dev",
                "metrics.k8s.io",
                "custom.metrics.k8s.io",
                "external.metrics.k8s.io",
            ]
        );
        let apps: Vec<_> = of_version(&kinds, "apps", "v1").iter().map(|served| served.info.plural).collect();
        assert_eq!(apps, ["controllerrevisions", "daemonsets", "deployments", "replicasets", "statefulsets"]);
    }

    #[test]
    fn discovery_shows_the_group_of_a_subresource_of_another_group() {
        let list = resources(&naru_kinds::builtin(), "apps", "v1").expect("apps is served");
        let scale = list["resources"]
            .as_array()
            .and_then(|list| list.iter().find(|resource| resource["name"] == "deployments/scale"));
        let scale = scale.expect("deployments have a scale");
        assert_eq!(
            (&scale["group"], &scale["version"], &scale["kind"]),
            (&json!("autoscaling"), &json!("v1"), &json!("Scale"))
        );
        let all = aggregated(&naru_kinds::builtin(), true, "v2");
        let pods = all["items"][0]["versions"][0]["resources"].as_array().expect("resources");
        let pods = pods.iter().find(|resource| resource["resource"] == "pods").expect("pods");
        assert_eq!(pods["responseKind"], json!({ "group": "", "version": "", "kind": "Pod" }));
        let eviction = pods["subresources"].as_array().expect("subresources");
        let eviction = eviction
            .iter()
            .find(|subresource| subresource["subresource"] == "eviction")
            .expect("pods are evicted");
        let expected = json!({ "group": "policy", "version": "v1", "kind": "Eviction" });
        assert_eq!(eviction["responseKind"], expected);
    }

    #[test]
    fn discovery_has_a_storage_version_hash() {
        let kinds = naru_kinds::builtin();
        let hash = |group: &str, version: &str, name: &str| {
            let list = resources(&kinds, group, version).expect("it is served");
            let all = list["resources"].as_array().expect("resources").iter();
            all.clone().find(|resource| resource["name"] == name).expect("it is listed")["storageVersionHash"]
                .clone()
        };
        assert_eq!(hash("", "v1", "pods"), "xPOwRZ+Yhw8=");
        assert_eq!(hash("apps", "v1", "deployments"), "8aSe+NMegvE=");
        // Objects of both versions are stored as the second one.
        assert_eq!(hash("autoscaling", "v1", "horizontalpodautoscalers"), "qwQve8ut294=");
        assert_eq!(hash("autoscaling", "v2", "horizontalpodautoscalers"), "qwQve8ut294=");
        assert_eq!(hash("", "v1", "pods/status"), Value::Null);
        assert_eq!(hash("authentication.k8s.io", "v1", "tokenreviews"), Value::Null);
    }

    #[test]
    fn unknown_groups_are_not_found() {
        assert_eq!(group(&naru_kinds::builtin(), "nonsense"), None);
        assert_eq!(group(&naru_kinds::builtin(), ""), None);
        assert_eq!(resources(&naru_kinds::builtin(), "apps", "v2"), None);
    }
}
