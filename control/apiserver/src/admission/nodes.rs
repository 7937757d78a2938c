//! NodeRestriction: a node's agent may only write objects that concern its own node.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, Pod};
use naru_apimachinery::{AnyObject, Subresource};
use naru_model::{
    ApiError, Object, node_key,
    node_volumes::{self, NODE_LABEL, node_label},
    storage::{DIRECTORY_PROVISIONER, SELECTED_NODE, annotation, claim_ref},
};
use naru_store::{Key, Snapshot, Store};

use super::refused;
use crate::{registry::ApiCall, removed_nodes};

pub(super) const MIRROR: &str = "kubernetes.io/config.mirror";
const RESTRICTED: &str = "node-restriction.kubernetes.io";
/// Labels in Kubernetes' own domains that an agent may set on its Node.
const AGENTS_LABELS: &[&str] = &[
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "beta.kubernetes.io/os",
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "kubernetes.io/arch",
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "node.kubernetes.io/instance-type",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
];
const AGENTS_DOMAINS: &[&str] = &["kubelet.kubernetes.io", "node.kubernetes.io"];

/// Makes a Node name the key to which its creator's certificate is bound, which kubelets would not do themselves. Keeps an update
/// from locking that host out: only a user without a bound certificate can change the key, and nobody can remove it.
pub(super) fn record_key(call: &ApiCall<'_>, new: &mut dyn AnyObject, old: Option<&dyn AnyObject>) {
    let Some(node) = new.get_mut::<Node>() else { return };
    let key = match old {
        None => call.user.node_key(),
        Some(_) if call.user.node_key().is_none() && node_key::digest(&node.metadata).is_some() => None,
        Some(old) => node_key::digest(old.meta()),
    };
    if let Some(key) = key {
        node.metadata.annotations.get_or_insert_default().insert(node_key::ANNOTATION.into(), key.into());
    }
}

pub(super) fn admit_create(
    store: &Store,
    call: &ApiCall<'_>,
    object: &dyn AnyObject,
) -> Result<(), ApiError> {
    let Some(node) = call.user.node() else { return Ok(()) };
    let refuse = |message: String| Err(refused(call, object.name(), message));
    if let Some(pod) = object.get::<Pod>() {
        return check_mirror_pod(node, pod).or_else(refuse);
    }
    if let Some(volume) = object.get::<PersistentVolume>() {
        return check_provided(&store.snapshot(), node, volume).or_else(refuse);
    }
    match call.served.qualified.as_str() {
        "nodes" if object.name() != node => {
            refuse(format!("node {node:?} is not allowed to modify node {:?}", object.name()))
        }
        "nodes" => {
            // A certificate that is bound to a removed key does not get this far.
            if let Some(key) = node_key::digest(object.meta()) {
                removed_nodes::check(store, node, key)?;
            }
            let labels = forbidden_labels(object.meta().labels.as_ref(), None);
            if labels.is_empty() {
                return Ok(());
            }
            refuse(format!("node {node:?} is not allowed to set the following labels: {labels}"))
        }
        "leases.coordination.k8s.io"
            if ![node, naru_model::version::RUNTIME_UPGRADE_LEASE].contains(&object.name()) =>
        {
            refuse("can only access node lease with the same name as the requesting node".into())
        }
        "csinodes.storage.k8s.io" if object.name() != node => {
            refuse("can only access CSINode with the same name as the requesting node".into())
        }
        _ => Ok(()),
    }
}

pub(super) fn admit_update(
    call: &ApiCall<'_>,
    subresource: Subresource,
    new: &dyn AnyObject,
    old: &dyn AnyObject,
) -> Result<(), ApiError> {
    let Some(node) = call.user.node() else { return Ok(()) };
    let refuse = |message: String| Err(refused(call, call.name, message));
    if let Some(pod) = old.get::<Pod>() {
        return match subresource {
            Subresource::Status if node_of(pod) != node => refuse(format!(
                "node {node:?} can only update pod status for pods with spec.nodeName set to itself"
            )),
            Subresource::Status if new.meta().labels != old.meta().labels => {
                refuse(format!("node {node:?} cannot update labels through pod status"))
            }
            Subresource::Status => Ok(()),
            _ => refuse(format!(
                "unexpected operation \"UPDATE\", node {node:?} can only create and delete mirror pods"
            )),
        };
    }
    if let (Some(new), Some(old)) = (new.get::<PersistentVolume>(), old.get::<PersistentVolume>()) {
        let is_fine = node_volumes::provider(old) == Some(node) && is_same_but_size(new, old);
        let message =
            format!("node {node:?} can only resize and finalize persistentvolumes that it provides");
        return if is_fine { Ok(()) } else { refuse(message) };
    }
    if let (Some(new), Some(old)) = (new.get::<PersistentVolumeClaim>(), old.get::<PersistentVolumeClaim>()) {
        let is_fine = if subresource == Subresource::Status {
            has_same_binding(new, old)
        } else {
            is_given_back(node, new, old)
        };
        let message = format!(
            "node {node:?} is not allowed to update fields other than status.quantity and status.conditions"
        );
        return if is_fine { Ok(()) } else { refuse(message) };
    }
    // Nodes share the Leases of floating addresses. With an owner that does not exist, the garbage collector would delete one.
    if call.served.qualified == "leases.coordination.k8s.io"
        && call.name != node
        && (new.meta().owner_references != old.meta().owner_references
            || new.meta().finalizers != old.meta().finalizers)
    {
        return refuse(format!("node {node:?} cannot change the owners or finalizers of a shared lease"));
    }
    let (Some(new), Some(old)) = (new.get::<Node>(), old.get::<Node>()) else { return Ok(()) };
    if call.name != node {
        return refuse(format!("node {node:?} is not allowed to modify node {:?}", call.name));
    }
    let taints = |node: &Node| node.spec.as_ref().and_then(|spec| spec.taints.clone()).unwrap_or_default();
    if taints(new) != taints(old) {
        return refuse(format!("node {node:?} is not allowed to modify taints"));
    }
    let labels = forbidden_labels(new.metadata.labels.as_ref(), old.metadata.labels.as_ref());
    if labels.is_empty() {
        return Ok(());
    }
    refuse(format!("is not allowed to modify labels: {labels}"))
}

pub(super) fn admit_delete(call: &ApiCall<'_>, object: &dyn AnyObject) -> Result<(), ApiError> {
    let Some(node) = call.user.node() else { return Ok(()) };
    if let Some(volume) = object.get::<PersistentVolume>()
        && node_volumes::provider(volume) != Some(node)
    {
        let message = format!("node {node:?} can only delete persistentvolumes that it provides");
        return Err(refused(call, call.name, message));
    }
    match object.get::<Pod>() {
        Some(pod) if node_of(pod) != node => {
            let message = format!("node {node:?} can only delete pods with spec.nodeName set to itself");
            Err(refused(call, call.name, message))
        }
        _ => Ok(()),
    }
}

/// Checks that the node may provision this volume: its claim must be waiting for this node, and its files must be local
/// to it.
fn check_provided(view: &Snapshot, node: &str, volume: &PersistentVolume) -> Result<(), String> {
    let label = volume.metadata.labels.as_ref().and_then(|labels| labels.get(NODE_LABEL));
    if node_volumes::provider(volume) != Some(node) || label.map(String::as_str) != Some(node_label(node)) {
        return Err(format!(
            "node {node:?} can only create persistentvolumes of the provisioner {DIRECTORY_PROVISIONER} for itself"
        ));
    }
    let reference = claim_ref(volume).cloned().unwrap_or_default();
    let (namespace, name) = (reference.namespace.unwrap_or_default(), reference.name.unwrap_or_default());
    let claim = view.get(&Key::new("persistentvolumeclaims", &namespace, &name));
    let claim = claim.and_then(|entry| entry.typed::<PersistentVolumeClaim>().ok());
    let waits = |claim: &PersistentVolumeClaim| {
        reference.uid.as_deref() == Some(claim.uid())
            && node_volumes::is_wanted_from(node, claim)
            && volume.name() == format!("pvc-{}", claim.uid())
    };
    if claim.is_some_and(|claim| waits(&claim)) {
        return Ok(());
    }
    Err(format!("claim \"{namespace}/{name}\" does not wait for a volume of node {node:?}"))
}

fn is_same_but_size(new: &PersistentVolume, old: &PersistentVolume) -> bool {
    let sizeless = |volume: &PersistentVolume| {
        let spec = volume.spec.clone().unwrap_or_default();
        PersistentVolumeSpec { capacity: None, ..spec }
    };
    (sizeless(new), &new.metadata.labels, &new.metadata.annotations)
        == (sizeless(old), &old.metadata.labels, &old.metadata.annotations)
}

fn has_same_binding(new: &PersistentVolumeClaim, old: &PersistentVolumeClaim) -> bool {
    let binding = |claim: &PersistentVolumeClaim| {
        let status = claim.status.clone().unwrap_or_default();
        (status.phase, status.access_modes)
    };
    binding(new) == binding(old) && new.metadata.annotations == old.metadata.annotations
}

/// Whether the update only removes the claim's selected-node annotation for this node.
fn is_given_back(node: &str, new: &PersistentVolumeClaim, old: &PersistentVolumeClaim) -> bool {
    let compared = |claim: &PersistentVolumeClaim| {
        let metadata = claim.metadata.clone();
        let mut annotations = metadata.annotations.unwrap_or_default();
        annotations.remove(SELECTED_NODE);
        (claim.spec.clone(), annotations, metadata.labels, metadata.finalizers, metadata.owner_references)
    };
    node_volumes::is_wanted_from(node, old)
        && annotation(&new.metadata, SELECTED_NODE).is_none()
        && compared(new) == compared(old)
}

fn node_of(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
}

fn check_mirror_pod(node: &str, pod: &Pod) -> Result<(), String> {
    let is_mirror =
        pod.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(MIRROR));
    if !is_mirror {
        return Err(format!(
            "pod does not have {MIRROR:?} annotation, node {node:?} can only create mirror pods"
        ));
    }
    if node_of(pod) != node {
        return Err(format!("node {node:?} can only create pods with spec.nodeName set to itself"));
    }
    let owners = pod.metadata.owner_references.as_deref().unwrap_or_default();
    let is_own = |owner: &k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference| {
        (&*owner.api_version, &*owner.kind, &*owner.name) == ("v1", "Node", node)
    };
    if owners.len() != 1 || !owners.iter().all(is_own) {
        return Err(format!("node {node:?} can only create pods with an owner reference set to itself"));
    }
    let spec = pod.spec.clone().unwrap_or_default();
    if spec.service_account_name.is_some_and(|account| !account.is_empty()) {
        return Err(format!("node {node:?} can not create pods that reference a service account"));
    }
    for volume in spec.volumes.iter().flatten() {
        if volume.secret.is_some() || volume.config_map.is_some() || volume.persistent_volume_claim.is_some()
        {
            return Err(format!(
                "node {node:?} can not create pods that reference other objects ({})",
                pod.name()
            ));
        }
    }
    Ok(())
}

/// The changed labels that an agent may not set, joined by commas.
fn forbidden_labels(
    new: Option<&BTreeMap<String, String>>,
    old: Option<&BTreeMap<String, String>>,
) -> String {
    let empty = BTreeMap::new();
    let (new, old) = (new.unwrap_or(&empty), old.unwrap_or(&empty));
    let mut changed: Vec<&str> = new
        .keys()
        .chain(old.keys())
        .filter(|key| new.get(*key) != old.get(*key))
        .map(String::as_str)
        .collect();
    changed.sort_unstable();
    changed.dedup();
    changed.retain(|key| is_forbidden(key));
    changed.join(", ")
}

fn is_forbidden(label: &str) -> bool {
    let Some((domain, _)) = label.split_once('/') else { return false };
    let is_of =
        |parent: &str| domain.strip_suffix(parent).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    let is_agents = AGENTS_LABELS.contains(&label) || AGENTS_DOMAINS.iter().any(|domain| is_of(domain));
    is_of(RESTRICTED) || ((is_of("kubernetes.io") || is_of("k8s.io")) && !is_agents)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_node_agent_cannot_set_restricted_node_labels() {
        let cases = [
            ("shop.example/rack", false),
            ("rack", false),
            ("kubernetes.io/hostname", false),
            ("node.kubernetes.io/anything", false),
            ("topology.kubernetes.io/zone", false),
            ("node-restriction.kubernetes.io/tenant", true),
            ("a.node-restriction.kubernetes.io/tenant", true),
            ("node-role.kubernetes.io/control-plane", true),
            ("x.k8s.io/y", true),
        ];
        for (label, expected) in cases {
            assert_eq!(is_forbidden(label), expected, "{label}");
        }
    }

    #[test]
    fn a_node_agent_may_only_give_a_claim_back() {
        let claim = |change: Value| -> PersistentVolumeClaim {
            let mut claim = json!({
                "metadata": { "name": "data", "annotations": {
                    "volume.kubernetes.io/storage-provisioner": DIRECTORY_PROVISIONER, SELECTED_NODE: "amber",
                } },
                "spec": { "volumeName": null },
            });
            json_patch::merge(&mut claim, &change);
            serde_json::from_value(claim).expect("a claim")
        };
        let given_back = json!({ "metadata": { "annotations": { SELECTED_NODE: null } } });
        let check =
            |node: &str, change: &Value| is_given_back(node, &claim(change.clone()), &claim(json!({})));
        assert!(check("amber", &given_back));
        assert!(!check("birch", &given_back));
        assert!(!check("amber", &json!({ "metadata": { "annotations": { SELECTED_NODE: "birch" } } })));
        let mut more = given_back;
        more["spec"] = json!({ "volumeName": "mine" });
        assert!(!check("amber", &more));
    }

    #[test]
    fn a_node_agent_creates_mirror_pods_only_for_its_own_node() {
        let check = |pod: Value| {
            let mut mirror = json!({
                "metadata": {
                    "annotations": { MIRROR: "x" },
                    "ownerReferences": [{ "apiVersion": "v1", "kind": "Node", "name": "amber", "uid": "1" }],
                },
                "spec": { "nodeName": "amber", "containers": [] },
            });
            json_patch::merge(&mut mirror, &pod);
            let pod: Pod = serde_json::from_value(mirror).expect("a pod");
            check_mirror_pod("amber", &pod).err().unwrap_or_default()
        };
        assert_eq!(check(json!({})), "");
        let refused = [
            (json!({ "metadata": { "annotations": null } }), "pod does not have"),
            (
                json!({ "spec": { "nodeName": "birch" } }),
                "node \"amber\" can only create pods with spec.nodeName",
            ),
            (
                json!({ "metadata": { "ownerReferences": null } }),
                "node \"amber\" can only create pods with an owner",
            ),
            (
                json!({ "spec": { "serviceAccountName": "a" } }),
                "node \"amber\" can not create pods that reference a",
            ),
            (
                json!({ "spec": { "volumes": [{ "name": "v", "secret": { "secretName": "s" } }] } }),
                "node \"amber\" can not create pods that reference other",
            ),
        ];
        for (pod, expected) in refused {
            let error = check(pod.clone());
            assert!(error.starts_with(expected), "{pod}: {error}");
        }
    }
}
