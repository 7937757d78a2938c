//! The data from a StorageClass and a claim that a driver gets: parameters, secrets, capabilities and topology. The
//! parameters that begin with `csi.storage.k8s.io/` are for the driver's caller.

use std::collections::BTreeMap;

use k8s_openapi::api::{
    core::v1::{
        Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolumeClaim, Secret,
        SecretReference,
    },
    storage::v1::{CSINode, StorageClass},
};
use naru_csi::{
    capability,
    v1::{Topology, TopologyRequirement, VolumeCapability, volume_capability::MountVolume},
};
use naru_model::{Object, csi::TRUSTED_NODES, storage::is_allowed_in, validation::names};

use super::service::Service;
use crate::framework::Cache;

const PREFIX: &str = "csi.storage.k8s.io/";

/// The StorageClass parameters to pass to the driver.
pub fn parameters(class: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    class.iter().filter(|(key, _)| !key.starts_with(PREFIX)).map(|(k, v)| (k.clone(), v.clone())).collect()
}

pub fn fs_type(class: &BTreeMap<String, String>) -> Option<String> {
    class.get(&format!("{PREFIX}fstype")).cloned()
}

/// The reference to the StorageClass's Secret for one purpose (`node-stage`). Placeholders in its name and namespace
/// are filled in from the claim and its volume.
pub fn secret(
    class: &BTreeMap<String, String>,
    purpose: &str,
    claim: &PersistentVolumeClaim,
    volume: &str,
) -> Result<Option<SecretReference>, String> {
    let parameter = |what: &str| class.get(&format!("{PREFIX}{purpose}-secret-{what}"));
    match (parameter("name"), parameter("namespace")) {
        (None, None) => Ok(None),
        (Some(name), Some(namespace)) => {
            let (name, namespace) = (complete(name, claim, volume)?, complete(namespace, claim, volume)?);
            if !names::dns1123_subdomain(&name).is_empty() || !names::dns1123_label(&namespace).is_empty() {
                return Err(format!(
                    "the {purpose} secret {namespace}/{name} has an invalid name or namespace"
                ));
            }
            Ok(Some(SecretReference { name: Some(name), namespace: Some(namespace) }))
        }
        _ => Err(format!("the StorageClass needs both name and namespace of the {purpose} secret")),
    }
}

fn complete(template: &str, claim: &PersistentVolumeClaim, volume: &str) -> Result<String, String> {
    let mut text = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once("${") {
        let (name, after) =
            after.split_once('}').ok_or_else(|| format!("{template:?} has a ${{ without }}"))?;
        let annotation = name.strip_prefix("pvc.annotations['").and_then(|key| key.strip_suffix("']"));
        let value = match (name, annotation) {
            ("pv.name", _) => Some(volume),
            ("pvc.name", _) => Some(claim.name()),
            ("pvc.namespace", _) => Some(claim.namespace()),
            (_, Some(key)) => naru_model::storage::annotation(&claim.metadata, key),
            _ => None,
        };
        text.push_str(before);
        text.push_str(value.ok_or_else(|| format!("{template:?}: {name:?} is not known"))?);
        rest = after;
    }
    Ok(text + rest)
}

/// The secret's data, for a call to this service.
pub fn read_secret(
    cache: &Cache,
    reference: Option<&SecretReference>,
    service: &Service,
) -> Result<BTreeMap<String, String>, String> {
    let Some(SecretReference { name: Some(name), namespace }) = reference else { return Ok(BTreeMap::new()) };
    if !service.is_trusted {
        return Err(format!(
            "this needs a secret, which node {} may not have: add it to the annotation {TRUSTED_NODES} of the CSIDriver {}",
            service.node, service.driver
        ));
    }
    let namespace = namespace.as_deref().unwrap_or_default();
    let secret = cache.get::<Secret>(namespace, name);
    let secret = secret.ok_or_else(|| format!("secrets \"{name}\" not found in namespace {namespace:?}"))?;
    let text = |(key, value): (&String, &k8s_openapi::ByteString)| match std::str::from_utf8(&value.0) {
        Ok(value) => Ok((key.clone(), value.to_owned())),
        Err(_) => Err(format!("key {key:?} of secret {namespace}/{name} is not text")),
    };
    secret.data.iter().flatten().map(text).collect()
}

/// The CSI volume capabilities, one for each access mode.
pub fn capabilities(
    access_modes: &[String],
    volume_mode: Option<&str>,
    fs_type: Option<&str>,
    mount_options: &[String],
    knows_writers: bool,
) -> Vec<VolumeCapability> {
    let mount = (volume_mode != Some("Block")).then(|| MountVolume {
        fs_type: fs_type.unwrap_or_default().into(),
        mount_flags: mount_options.to_vec(),
        volume_mount_group: String::new(),
    });
    access_modes.iter().map(|mode| capability(mode, mount.clone(), knows_writers)).collect()
}

/// The topology requirement for a new volume, preferring the node selected for its pod. `None` if the driver's volumes
/// are accessible everywhere.
pub fn topology(
    cache: &Cache,
    driver: &str,
    class: &StorageClass,
    claim: &str,
    selected_node: Option<&str>,
) -> Option<TopologyRequirement> {
    let topologies = cache
        .list::<CSINode>(None)
        .filter_map(|node| Some((node.name().to_owned(), place(cache, &node, driver)?)));
    let topologies: Vec<_> = topologies.filter(|(_, place)| is_allowed_in(class, Some(place))).collect();
    let selected = topologies.iter().find(|(node, _)| Some(node.as_str()) == selected_node);
    let selected = selected.map(|(_, place)| place.clone());
    let mut distinct: Vec<_> = topologies.into_iter().map(|(_, place)| place).collect();
    distinct.sort_unstable();
    distinct.dedup();
    if distinct.is_empty() {
        return None;
    }
    let requisite = distinct.clone();
    let first = match &selected {
        Some(place) => distinct.iter().position(|other| other == place).unwrap_or_default(),
        // Claims without a selected node are spread over the topologies.
        None => claim.bytes().map(usize::from).sum::<usize>() % distinct.len(),
    };
    distinct.rotate_left(first);
    let to_topologies = |topologies: Vec<BTreeMap<String, String>>| {
        topologies.into_iter().map(|segments| Topology { segments }).collect()
    };
    Some(TopologyRequirement { requisite: to_topologies(requisite), preferred: to_topologies(distinct) })
}

/// The node's topology, as the driver reports it. `None` if the node has no such driver, or the driver no topology.
pub fn place(cache: &Cache, node: &CSINode, driver: &str) -> Option<BTreeMap<String, String>> {
    let keys = node.spec.drivers.iter().find(|entry| entry.name == driver)?.topology_keys.as_ref()?;
    let labels = cache.get::<Node>("", node.name())?.metadata.labels.clone()?;
    let segment = |key: &String| Some((key.clone(), labels.get(key)?.clone()));
    keys.iter().map(segment).collect()
}

/// A selector for the nodes in any of these topologies.
pub fn affinity(topologies: &[Topology]) -> Option<NodeSelector> {
    let requirement = |(key, value): (&String, &String)| NodeSelectorRequirement {
        key: key.clone(),
        operator: "In".into(),
        values: Some(vec![value.clone()]),
    };
    let term = |place: &Topology| NodeSelectorTerm {
        match_expressions: Some(place.segments.iter().map(requirement).collect()),
        match_fields: None,
    };
    let terms: Vec<_> = topologies.iter().filter(|place| !place.segments.is_empty()).map(term).collect();
    (!terms.is_empty()).then_some(NodeSelector { node_selector_terms: terms })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_of_secrets_are_completed_from_the_claim() {
        let claim =
            json!({"metadata": {"name": "data", "namespace": "shop", "annotations": {"team": "red"}}});
        let claim: PersistentVolumeClaim = serde_json::from_value(claim).expect("a claim");
        let check = |template: &str, expected: Result<&str, ()>| {
            let completed = complete(template, &claim, "pvc-1").ok();
            assert_eq!(completed.as_deref(), expected.ok(), "{template}");
        };
        check("plain", Ok("plain"));
        check("${pvc.namespace}-${pvc.name}-${pv.name}", Ok("shop-data-pvc-1"));
        check("${pvc.annotations['team']}-key", Ok("red-key"));
        check("${pvc.annotations['none']}", Err(()));
        check("${pod.name}", Err(()));
        check("${pv.name", Err(()));
    }
}
