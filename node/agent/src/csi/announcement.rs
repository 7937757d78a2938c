//! Announces the node's drivers to the cluster: in its CSINode object, and by labels of its Node for the topology that the
//! drivers report.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::{
    api::{
        core::v1::Node,
        storage::v1::{CSINode, CSINodeDriver, VolumeNodeResources},
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use kube::api::Patch;
use naru_csi::Driver;
use serde_json::json;

use crate::cluster::{ClusterError, KubeClient};

/// The Node annotation with each driver's id for the node, as JSON.
const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";

pub struct Announcer {
    client: KubeClient,
    node: String,
}

impl Announcer {
    pub fn new(client: KubeClient, node: String) -> Self {
        Self { client, node }
    }

    /// Publishes `drivers` in the Node and CSINode objects. With `is_complete`, previously published drivers that are
    /// not listed are removed.
    pub async fn announce(&self, drivers: &[Arc<Driver>], is_complete: bool) -> Result<(), String> {
        let node: Node = self.client.get(None, &self.node).await.map_err(|error| error.to_string())?;
        if !drivers.is_empty() {
            let labels = topology(drivers, node.metadata.labels.as_ref())?;
            let ids: BTreeMap<_, _> = drivers.iter().map(|driver| (&driver.name, &driver.node_id)).collect();
            let ids = serde_json::to_string(&ids).expect("texts are JSON");
            let patch = json!({ "metadata": { "labels": labels, "annotations": { NODE_IDS: ids } } });
            let patched = self.client.patch::<Node>(None, &self.node, &Patch::Merge(&patch)).await;
            patched.map_err(|error| error.to_string())?;
        }
        self.write_object(&node, drivers, is_complete).await.map_err(|error| error.to_string())
    }

    async fn write_object(
        &self,
        node: &Node,
        drivers: &[Arc<Driver>],
        is_complete: bool,
    ) -> Result<(), ClusterError> {
        let old = match self.client.get::<CSINode>(None, &self.node).await {
            Ok(old) => old,
            Err(ClusterError::NotFound(_)) => {
                let owner = OwnerReference {
                    api_version: "v1".into(),
                    kind: "Node".into(),
                    name: self.node.clone(),
                    uid: node.metadata.uid.clone().unwrap_or_default(),
                    ..OwnerReference::default()
                };
                let metadata = ObjectMeta {
                    name: Some(self.node.clone()),
                    owner_references: Some(vec![owner]),
                    ..ObjectMeta::default()
                };
                self.client.create(None, &CSINode { metadata, ..CSINode::default() }).await?
            }
            Err(error) => return Err(error),
        };
        let controllers = json!({ "metadata": { "annotations": {
            naru_model::csi::CONTROLLERS: controllers(drivers),
        } } });
        for list in steps(&old.spec.drivers, drivers, is_complete) {
            let mut patch = controllers.clone();
            patch["spec"] = json!({ "drivers": list });
            self.client.patch::<CSINode>(None, &self.node, &Patch::Merge(&patch)).await?;
        }
        Ok(())
    }
}

/// The drivers' topology labels for the Node.
///
/// # Errors
/// Two drivers, or a driver and an existing label, disagree about the node's topology.
fn topology(
    drivers: &[Arc<Driver>],
    labels: Option<&BTreeMap<String, String>>,
) -> Result<BTreeMap<String, String>, String> {
    let mut topology = BTreeMap::new();
    for (key, value) in drivers.iter().flat_map(|driver| &driver.topology) {
        let known = topology.get(key).or_else(|| labels?.get(key));
        if let Some(known) = known.filter(|known| *known != value) {
            return Err(format!(
                "detected topology value collision: driver reported {key:?}:{value:?} but existing label is {key:?}:{known:?}"
            ));
        }
        topology.insert(key.clone(), value.clone());
    }
    Ok(topology)
}

/// The drivers whose controller service runs on this node, with its capabilities, as JSON for the control plane.
fn controllers(drivers: &[Arc<Driver>]) -> Option<String> {
    let names = |driver: &Arc<Driver>| {
        let rpcs = driver.controller.as_ref()?.iter().map(|rpc| rpc.as_str_name());
        Some((driver.name.clone(), rpcs.collect::<Vec<_>>()))
    };
    let controllers: BTreeMap<_, _> = drivers.iter().filter_map(names).collect();
    (!controllers.is_empty()).then(|| serde_json::to_string(&controllers).expect("texts are JSON"))
}

/// The successive driver lists to write to the CSINode. Entries are immutable, so a changed entry is first removed and
/// then added again.
fn steps(old: &[CSINodeDriver], drivers: &[Arc<Driver>], is_complete: bool) -> Vec<Vec<CSINodeDriver>> {
    let is_ours = |name: &str| drivers.iter().any(|driver| driver.name == name);
    let others = old.iter().filter(|entry| !is_complete && !is_ours(&entry.name));
    let new: Vec<_> = others.cloned().chain(drivers.iter().map(|driver| entry(driver))).collect();
    let fixed = |entry: &CSINodeDriver| CSINodeDriver { allocatable: None, ..entry.clone() };
    let is_kept = |entry: &CSINodeDriver| {
        let before = old.iter().find(|before| before.name == entry.name);
        before.is_none_or(|before| fixed(before) == fixed(entry))
    };
    let kept: Vec<_> = new.iter().filter(|entry| is_kept(entry)).cloned().collect();
    if kept.len() == new.len() { vec![new] } else { vec![kept, new] }
}

fn entry(driver: &Driver) -> CSINodeDriver {
    let keys: Vec<_> = driver.topology.keys().cloned().collect();
    CSINodeDriver {
        name: driver.name.clone(),
        node_id: driver.node_id.clone(),
        topology_keys: (!keys.is_empty()).then_some(keys),
        allocatable: driver.max_volumes.map(|count| VolumeNodeResources { count: Some(count) }),
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, path::Path};

    use naru_csi::{Client, ControllerRpc};

    use super::*;

    fn driver(name: &str, node_id: &str, zone: &str) -> Arc<Driver> {
        Arc::new(Driver {
            name: name.into(),
            client: Client::new(Path::new("/none")).expect("a path"),
            node_id: node_id.into(),
            max_volumes: Some(3),
            topology: [("example.com/zone".to_owned(), zone.to_owned())].into(),
            node: BTreeSet::new(),
            controller: Some([ControllerRpc::CreateDeleteVolume].into()),
        })
    }

    #[tokio::test]
    async fn a_driver_that_names_the_node_anew_is_left_out_first() {
        let names = |steps: &[Vec<CSINodeDriver>]| -> Vec<Vec<String>> {
            let name = |entry: &CSINodeDriver| format!("{}={}", entry.name, entry.node_id);
            steps.iter().map(|list| list.iter().map(name).collect()).collect()
        };
        let old = [entry(&driver("a", "1", "z")), entry(&driver("b", "1", "z"))];
        let now = [driver("a", "2", "z")];
        assert_eq!(names(&steps(&old, &now, true)), [vec![], vec!["a=2".to_owned()]]);
        assert_eq!(names(&steps(&old, &now, false)), [vec!["b=1"], vec!["b=1", "a=2"]]);
        assert_eq!(names(&steps(&old, &[driver("a", "1", "z")], true)), [vec!["a=1"]]);
        assert_eq!(controllers(&now).as_deref(), Some(r#"{"a":["CREATE_DELETE_VOLUME"]}"#));
    }

    #[tokio::test]
    async fn drivers_must_agree_about_where_the_node_is() {
        let labels = [("example.com/zone".to_owned(), "z1".to_owned())].into();
        assert!(topology(&[driver("a", "1", "z1")], Some(&labels)).is_ok());
        assert!(topology(&[driver("a", "1", "z2")], Some(&labels)).is_err());
        assert!(topology(&[driver("a", "1", "z1"), driver("b", "1", "z2")], None).is_err());
    }
}
