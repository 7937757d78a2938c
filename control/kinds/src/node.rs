//! Nodes. A node agent registers its own node, and then updates the status through the subresource.

use k8s_openapi::{
    api::core::v1::{Node, NodeSpec, NodeStatus, Taint},
    jiff::Timestamp,
};
use naru_model::{
    ResourceInfo,
    validation::{
        FieldErrors, Path,
        network::{cidr_warning, parse_cidr},
    },
};
use serde_json::{Value, json};
use std::{cmp::Ordering, collections::BTreeSet};

use super::{
    Behavior, Column, Kind,
    kind::Context,
    podspec::{OrEmpty, annotated_list, canonical_quantities, check, resource_amount, taint_effect},
    table,
};

pub struct Nodes;

const ROLE_PREFIX: &str = "node-role.kubernetes.io/";
const OLD_ROLE: &str = "kubernetes.io/role";
/// The annotation for taints, from before there was a field. It has no effect.
const OLD_TAINTS: &str = "scheduler.alpha.kubernetes.io/taints";

static RESOURCE: ResourceInfo = ResourceInfo {
    namespaced: false,
    subresources: &["proxy", "status"],
    ..ResourceInfo::core("Node", "nodes", "node", &["no"])
};

const COLUMNS: &[Column] = &[
    table::NAME,
    table::column("Status", "string", 0, "The status of the node"),
    table::column("Roles", "string", 0, "The roles of the node"),
    table::AGE,
    table::column("Version", "string", 0, "Kubelet Version reported by the node."),
    table::column("Internal-IP", "string", 1, ADDRESSES),
    table::column("External-IP", "string", 1, ADDRESSES),
    table::column(
        "OS-Image",
        "string",
        1,
        "OS Image reported by the node from /etc/os-release (e.g. Debian GNU/Linux 7 (wheezy)).",
    ),
    table::column(
        "Kernel-Version",
        "string",
        1,
        "Kernel Version reported by the node from 'uname -r' (e.g. 3.16.0-0.bpo.4-amd64).",
    ),
    table::column(
        "Container-Runtime",
        "string",
        1,
        "ContainerRuntime Version reported by the node through runtime remote API (e.g. containerd://1.4.2).",
    ),
];
const ADDRESSES: &str = "List of addresses reachable to the node. Queried from cloud provider, if available. More info: https://kubernetes.io/docs/reference/node/node-status/#addresses Note: This field is declared as mergeable, but the merge key is not sufficiently unique, which can cause data corruption when it is merged. Callers should instead use a full-replacement patch. See https://pr.k8s.io/79391 for an example. Consumers should assume that addresses can change during the lifetime of a Node. However, there are some exceptions where this may not be possible, such as Pods that inherit a Node's address in its own status or consumers of the downward API (status.hostIP).";

impl Kind for Nodes {
    type Object = Node;

    fn resource(&self) -> &'static ResourceInfo {
        &RESOURCE
    }

    fn behavior(&self) -> Behavior {
        Behavior { has_generation: false, ..Behavior::default() }
    }

    fn default(&self, node: &mut Node) {
        let spec = node.spec.get_or_insert_default();
        one_range_in_both_fields(spec);
        spec.unschedulable.take_if(|on| !*on);
        spec.taints.take_if(|taints| taints.is_empty());
        let status = node.status.get_or_insert_default();
        status.daemon_endpoints.get_or_insert_default().kubelet_endpoint.get_or_insert_default();
        status.node_info.get_or_insert_default();
        canonical_quantities(status.capacity.as_mut());
        canonical_quantities(status.allocatable.as_mut());
        if status.allocatable.is_none() {
            status.allocatable.clone_from(&status.capacity);
        }
    }

    fn prepare_create(&self, node: &mut Node, _context: &Context<'_>) {
        drop_disabled(node.spec.get_or_insert_default(), None);
        drop_disabled_status(node.status.get_or_insert_default(), None);
    }

    fn prepare_update(&self, new: &mut Node, old: &Node, _context: &Context<'_>) {
        new.status.clone_from(&old.status);
        drop_disabled(new.spec.get_or_insert_default(), old.spec.as_ref());
    }

    fn prepare_status_update(&self, new: &mut Node, old: &Node, _context: &Context<'_>) {
        new.spec.clone_from(&old.spec);
        drop_disabled_status(new.status.get_or_insert_default(), old.status.as_ref());
    }

    fn validate(&self, node: &Node, errors: &mut FieldErrors) {
        let empty = NodeSpec::default();
        let spec = node.spec.as_ref().unwrap_or(&empty);
        // Kubernetes reports taints below the metadata.
        taints(spec.taints.or_empty(), &Path::new("metadata").child("taints"), errors);
        let annotations = Path::new("metadata").child("annotations");
        let annotated = annotated_list::<Taint>(&node.metadata, OLD_TAINTS, &annotations, errors);
        taints(&annotated, &annotations.child(OLD_TAINTS), errors);
        status(node.status.as_ref(), errors);
        pod_ranges(spec.pod_cidrs.or_empty(), &Path::new("spec").child("podCIDRs"), errors);
    }

    fn validate_update(&self, new: &Node, old: &Node, errors: &mut FieldErrors) {
        let empty = NodeSpec::default();
        let (new, old) = (new.spec.as_ref().unwrap_or(&empty), old.spec.as_ref().unwrap_or(&empty));
        let path = Path::new("spec");
        let before = old.pod_cidrs.or_empty();
        if !before.is_empty() && before != new.pod_cidrs.or_empty() {
            let detail = "node updates may not change podCIDR except from \"\" to valid";
            errors.forbidden(&path.child("podCIDRs"), detail);
        }
        let before = old.provider_id.or_empty();
        if !before.is_empty() && before != new.provider_id.or_empty() {
            let detail = "node updates may not change providerID except from \"\" to valid";
            errors.forbidden(&path.child("providerID"), detail);
        }
        if new.external_id.or_empty() != old.external_id.or_empty() {
            errors.forbidden(&path.child("externalID"), "may not be updated");
        }
    }

    fn validate_status_update(&self, new: &Node, _old: &Node, errors: &mut FieldErrors) {
        status(new.status.as_ref(), errors);
    }

    fn warnings(&self, node: &Node, _old: Option<&Node>) -> Vec<String> {
        let Some(spec) = &node.spec else { return Vec::new() };
        let mut texts: Vec<String> = [
            (spec.config_source.is_some(), "spec.configSource: the feature is removed"),
            (
                !spec.external_id.or_empty().is_empty(),
                "spec.externalID: this field is deprecated, and is unused by Kubernetes",
            ),
        ]
        .into_iter()
        .filter(|(is_so, _)| *is_so)
        .map(|(_, text)| text.into())
        .collect();
        let path = Path::new("spec").child("podCIDRs");
        for (index, range) in spec.pod_cidrs.or_empty().iter().enumerate() {
            texts.extend(cidr_warning(&path.index(index), range));
        }
        texts
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn row(&self, node: &Node, now: Timestamp) -> Vec<Value> {
        let empty = NodeStatus::default();
        let status = node.status.as_ref().unwrap_or(&empty);
        let info = status.node_info.clone().unwrap_or_default();
        let known = |text: String| if text.is_empty() { "<unknown>".into() } else { text };
        let mut kernel = known(info.kernel_version);
        if !info.architecture.is_empty() {
            kernel = format!("{kernel} ({})", info.architecture);
        }
        vec![
            table::name(&node.metadata),
            readiness(node, status).into(),
            roles(node).into(),
            table::age(&node.metadata, now),
            info.kubelet_version.into(),
            address(status, "InternalIP").into(),
            address(status, "ExternalIP").into(),
            known(info.os_image).into(),
            kernel.into(),
            known(info.container_runtime_version).into(),
        ]
    }

    fn field_names(&self) -> &'static [&'static str] {
        &["spec.unschedulable"]
    }

    fn field(&self, node: &Node, name: &str) -> String {
        match name {
            "spec.unschedulable" => is_unschedulable(node).to_string(),
            _ => String::new(),
        }
    }
}

/// Drops fields that were removed from Kubernetes or are off by default, unless the node already had them.
fn drop_disabled(spec: &mut NodeSpec, old: Option<&NodeSpec>) {
    spec.config_source.take_if(|_| old.is_none_or(|old| old.config_source.is_none()));
    // InPlacePodVerticalScalingSchedulerPreemption
    spec.pod_preemption_policy.take_if(|_| old.is_none_or(|old| old.pod_preemption_policy.is_none()));
}

fn drop_disabled_status(status: &mut NodeStatus, old: Option<&NodeStatus>) {
    status.config.take_if(|_| old.is_none_or(|old| old.config.is_none()));
}

fn is_unschedulable(node: &Node) -> bool {
    node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true)
}

/// Keeps `podCIDR` the same as the first of `podCIDRs`. If they differ, `podCIDR` wins, because old clients
/// only set that.
fn one_range_in_both_fields(spec: &mut NodeSpec) {
    let first = spec.pod_cidr.take().filter(|range| !range.is_empty());
    if first.is_some() && first.as_ref() != spec.pod_cidrs.or_empty().first() {
        spec.pod_cidrs = first.map(|range| vec![range]);
    }
    spec.pod_cidr = spec.pod_cidrs.or_empty().first().cloned();
}

fn taints(taints: &[Taint], path: &Path, errors: &mut FieldErrors) {
    let mut seen = BTreeSet::new();
    for (index, taint) in taints.iter().enumerate() {
        let path = path.index(index);
        check::label_name(&taint.key, &path.child("key"), errors);
        let value = taint.value.or_empty();
        let messages = check::label_value_messages(value);
        if !messages.is_empty() {
            errors.invalid(&path.child("value"), value, &messages.join(";"));
        }
        taint_effect(&taint.effect, &path.child("effect"), errors);
        if !seen.insert((&taint.effect, &taint.key)) {
            let value = serde_json::to_value(taint).unwrap_or_default();
            check::duplicate_with(&path, value, "taints must be unique by key and effect pair", errors);
        }
    }
}

fn status(status: Option<&NodeStatus>, errors: &mut FieldErrors) {
    let Some(status) = status else { return };
    let path = Path::new("status");
    for (name, list) in [("capacity", &status.capacity), ("allocatable", &status.allocatable)] {
        for (resource, quantity) in list.iter().flatten() {
            resource_amount(resource, quantity, &path.child(name).child(resource), errors);
        }
    }
    declared_features(status.declared_features.or_empty(), &path.child("declaredFeatures"), errors);
    let mut seen = BTreeSet::new();
    for (index, address) in status.addresses.or_empty().iter().enumerate() {
        if !seen.insert((&address.type_, &address.address)) {
            let value = json!({ "type": address.type_, "address": address.address });
            errors.duplicate(&path.child("addresses").index(index), value);
        }
    }
}

/// Checks that names, such as `Feature` or `Feature/part`, are valid and sorted.
fn declared_features(features: &[String], path: &Path, errors: &mut FieldErrors) {
    for (index, feature) in features.iter().enumerate() {
        if let Some(problem) = problem_of_feature(feature) {
            let detail = format!("invalid feature name {feature:?}: {problem}");
            errors.invalid(&path.index(index), feature.as_str(), &detail);
        }
        let Some(next) = features.get(index + 1) else { continue };
        let path = path.index(index + 1);
        match feature.cmp(next) {
            Ordering::Less => (),
            Ordering::Equal => errors.duplicate(&path, next.as_str()),
            Ordering::Greater => errors.invalid(&path, next.as_str(), "list must be sorted alphabetically"),
        }
    }
}

fn problem_of_feature(name: &str) -> Option<&'static str> {
    if name.len() > 253 {
        return Some("must be no more than 253 characters");
    }
    let is_word = |word: &str| {
        word.starts_with(|first: char| first.is_ascii_alphabetic())
            && word.chars().all(|character| character.is_ascii_alphanumeric())
    };
    let is_fine = name.starts_with(|first: char| first.is_ascii_uppercase()) && name.split('/').all(is_word);
    (!is_fine).then_some(
        "must start with an UpperCamelCase segment, with subsequent segments separated by '/' (e.g., MyFeature or \
         MyFeature/mySubFeature), and contain only alphanumeric characters and slashes",
    )
}

/// Checks that there is at most one pod CIDR per IP family.
fn pod_ranges(ranges: &[String], path: &Path, errors: &mut FieldErrors) {
    let mut seen = BTreeSet::new();
    for (index, range) in ranges.iter().enumerate() {
        check::cidr(range, &path.index(index), errors);
        if !seen.insert(range) {
            errors.duplicate(&path.index(index), range.as_str());
        }
    }
    let families: Vec<bool> =
        ranges.iter().filter_map(|range| parse_cidr(range)).map(|range| range.addr().is_ipv4()).collect();
    if ranges.len() > 2 || matches!(families[..], [first, second] if first == second) {
        errors.invalid(path, ranges, "may specify no more than one CIDR for each IP family");
    }
}

fn readiness(node: &Node, status: &NodeStatus) -> String {
    let ready = status.conditions.or_empty().iter().find(|condition| condition.type_ == "Ready");
    let word = match ready.map(|condition| condition.status.as_str()) {
        Some("True") => "Ready",
        Some(_) => "NotReady",
        None => "Unknown",
    };
    if is_unschedulable(node) { format!("{word},SchedulingDisabled") } else { word.into() }
}

fn roles(node: &Node) -> String {
    let labels = node.metadata.labels.iter().flatten();
    let roles: BTreeSet<&str> = labels
        .filter_map(|(key, value)| match key.strip_prefix(ROLE_PREFIX) {
            Some(role) => Some(role),
            None if key == OLD_ROLE => Some(value.as_str()),
            None => None,
        })
        .filter(|role| !role.is_empty())
        .collect();
    table::or_none(&roles.into_iter().collect::<Vec<_>>().join(",")).into()
}

fn address<'a>(status: &'a NodeStatus, kind: &str) -> &'a str {
    let address = status.addresses.or_empty().iter().find(|address| address.type_ == kind);
    address.map_or("<none>", |address| address.address.as_str())
}
