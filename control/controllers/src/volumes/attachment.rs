//! Decides which volumes are attached to which node, with VolumeAttachments. The driver's attacher does the work.
//!
//! A volume stays attached while a pod on the node needs it, or the node reports that it uses it. A node that is
//! silent keeps its volumes: only its deletion, or the taint `out-of-service`, says that it really is down.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use k8s_openapi::{
    api::{
        core::v1::{AttachedVolume, Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod},
        storage::v1::{CSIDriver, VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
    jiff::SignedDuration,
};
use naru_model::{
    Object,
    storage::{claim_ref, is_bound, volume_name},
};
use naru_store::{Entry, Key};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::{
    common::{is_deleting, reference, until},
    framework::{
        Action, Cache, Change, ClusterView, Controller, Event, Plan, Report, Write, brief, decoded, key_of,
    },
};

const IN_USE: &str = "kubernetes.io/csi/";
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// The grace period after a Node is deleted, since the node may be registering again.
const QUARANTINE: SignedDuration = SignedDuration::from_secs(40);
/// The retry delay for a volume that is still attached to another node.
const RETRY: Duration = Duration::from_secs(15);

/// Attaches and detaches the volumes of one node at a time. The key is the node.
pub struct Attachments;

/// A volume that pods on the node need.
struct NeededVolume {
    volume: Arc<PersistentVolume>,
    driver: String,
    handle: String,
    pods: Vec<ObjectReference>,
}

impl Controller for Attachments {
    fn name(&self) -> &'static str {
        "attachdetach-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if change.is::<Pod>() {
            for pod in change.states().filter_map(|state| brief(state)) {
                if let Some(node) = pod.node_name.as_deref().filter(|_| !pod.claims.is_empty()) {
                    enqueue(key_of::<Node>("", node));
                }
            }
        } else if change.is::<Node>() {
            let reports = |node: Arc<Node>| {
                let in_use = node.status.as_ref().and_then(|status| status.volumes_in_use.clone());
                (in_use.unwrap_or_default(), is_out_of_service(&node))
            };
            let now = decoded(change.entry).map(reports);
            if change.is_deleted || change.previous.and_then(decoded).map(reports) != now {
                enqueue(change.entry.key.clone());
            }
        } else if change.is::<VolumeAttachment>() {
            let Some(attachment) = decoded::<VolumeAttachment>(change.entry) else { return };
            enqueue(key_of::<Node>("", &attachment.spec.node_name));
            // Another node may be waiting for the volume.
            let volume =
                attachment.spec.source.persistent_volume_name.as_deref().filter(|_| change.is_deleted);
            let volume = volume.and_then(|name| cache.get::<PersistentVolume>("", name));
            if let Some(claim) = volume.as_deref().and_then(claim_ref) {
                let (namespace, name) = (claim.namespace.as_deref(), claim.name.as_deref());
                enqueue_users(namespace.unwrap_or_default(), name.unwrap_or_default(), cache, enqueue);
            }
        } else if change.is::<PersistentVolumeClaim>() {
            // A pod can be on a node before its claim is bound, if it was created there.
            let has_volume = |entry: &Arc<Entry>| {
                decoded::<PersistentVolumeClaim>(entry).is_some_and(|claim| is_bound(&claim))
            };
            if has_volume(change.entry) && !change.previous.is_some_and(has_volume) {
                enqueue_users(&change.entry.meta.namespace, &change.entry.meta.name, cache, enqueue);
            }
        }
    }

    fn reconcile(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        let (name, cache) = (key.name(), view.cache);
        let mut plan = Plan::nothing();
        let (wanted, present) = (wanted(name, cache), present(name, cache));
        if wanted.is_empty() && present.is_empty() {
            return plan;
        }
        let node = cache.get::<Node>("", name);
        if node.is_none()
            && let Some(since) = cache.missing_since(name)
            && since + QUARANTINE > view.now
        {
            plan.requeue_after(until(since + QUARANTINE, view.now));
            return plan;
        }
        let missing = wanted.iter().filter(|(name, _)| !present.contains_key(*name));
        let missing =
            missing.filter_map(|(id, wanted)| wanted.attach(id, name, cache, &mut plan)).collect::<Vec<_>>();
        let used = node.as_deref().map(used).unwrap_or_default();
        let is_unneeded = |attachment: &&Arc<VolumeAttachment>| {
            !wanted.contains_key(attachment.name()) && !used.contains(&attachment.metadata.name)
        };
        let unneeded = present.values().filter(is_unneeded).cloned().collect::<Vec<_>>();
        if let Some(node) = &node {
            report(node, &wanted, &present, &unneeded, &mut plan);
        }
        let unneeded = unneeded.iter().filter(|attachment| !is_deleting(&***attachment));
        plan.then(unneeded.map(|attachment| Write::delete(&**attachment)));
        plan.then(missing);
        plan
    }

    /// One node at a time, so that two nodes never get the same volume.
    fn concurrency(&self) -> usize {
        1
    }
}

impl NeededVolume {
    /// Creates the attachment, unless the volume is attached exclusively to another node.
    fn attach(&self, id: &str, node: &str, cache: &Cache, plan: &mut Plan) -> Option<Write> {
        let volume = self.volume.name();
        let modes = self.volume.spec.as_ref().and_then(|spec| spec.access_modes.clone()).unwrap_or_default();
        let is_shared = modes.iter().any(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany");
        let mut others = cache.list::<VolumeAttachment>(None);
        if !is_shared
            && others.any(|other| other.spec.source.persistent_volume_name.as_deref() == Some(volume))
        {
            let message = format!(
                "Multi-Attach error for volume {volume:?} Volume is already exclusively attached to one node and \
                 can't be attached to another"
            );
            plan.then(self.report_to_pods(&Event::warning("FailedAttachVolume", message)));
            plan.requeue_after(RETRY);
            return None;
        }
        let attachment = VolumeAttachment {
            metadata: ObjectMeta { name: Some(id.into()), ..ObjectMeta::default() },
            spec: VolumeAttachmentSpec {
                attacher: self.driver.clone(),
                node_name: node.into(),
                source: VolumeAttachmentSource {
                    persistent_volume_name: Some(volume.into()),
                    inline_volume_spec: None,
                },
            },
            status: None,
        };
        Some(Write::create(attachment))
    }

    /// Events for all pods that need the volume.
    fn report_to_pods(&self, event: &Event) -> Vec<Write> {
        let report = |pod: &ObjectReference| Report {
            about: pod.clone(),
            success: Some(event.clone()),
            failure: None,
        };
        self.pods.iter().map(|pod| Write::from(Action::EmitEvent).reported(report(pod))).collect()
    }
}

/// Updates `volumesAttached` of the node, and writes events for the pods about new and failed attachments.
fn report(
    node: &Node,
    wanted: &BTreeMap<String, NeededVolume>,
    present: &BTreeMap<String, Arc<VolumeAttachment>>,
    unneeded: &[Arc<VolumeAttachment>],
    plan: &mut Plan,
) {
    let known = node.status.as_ref().and_then(|status| status.volumes_attached.clone()).unwrap_or_default();
    let mut attached = Vec::new();
    for (id, attachment) in present {
        let status = attachment.status.clone().unwrap_or_default();
        let Some(wanted) = wanted.get(id) else {
            // The node may still use the volume, in which case it stays listed in the status.
            let kept = known.iter().filter(|_| !unneeded.iter().any(|other| other.name() == id));
            attached.extend(
                kept.filter(|volume| attachment_of(&volume.name, node.name()).as_ref() == Some(id)).cloned(),
            );
            continue;
        };
        let name = format!("{IN_USE}{}^{}", wanted.driver, wanted.handle);
        if status.attached && !is_deleting(&**attachment) {
            if !known.iter().any(|volume| volume.name == name) {
                let message = format!("AttachVolume.Attach succeeded for volume {:?} ", wanted.volume.name());
                plan.then(wanted.report_to_pods(&Event::normal("SuccessfulAttachVolume", message)));
            }
            attached.push(AttachedVolume { name, device_path: String::new() });
        } else if let Some(error) = status.attach_error.and_then(|error| error.message) {
            let message =
                format!("AttachVolume.Attach failed for volume {:?} : {error}", wanted.volume.name());
            plan.then(wanted.report_to_pods(&Event::warning("FailedAttachVolume", message)));
        }
    }
    attached.sort_by(|left, right| left.name.cmp(&right.name));
    if attached != known {
        let patch = json!({ "metadata": { "uid": node.uid() }, "status": { "volumesAttached": attached } });
        plan.then([Write::merge_patch(key_of::<Node>("", node.name()), "status", patch)]);
    }
}

/// The volumes that the node's non-terminal pods need, by VolumeAttachment name.
fn wanted(node: &str, cache: &Cache) -> BTreeMap<String, NeededVolume> {
    let mut wanted = BTreeMap::<String, NeededVolume>::new();
    for entry in cache.pods_on_node(node) {
        let Some(pod) = brief(entry).filter(|pod| !pod.is_terminal && !pod.claims.is_empty()) else {
            continue;
        };
        let claims = pod.claims.iter().filter_map(|name| {
            cache.get::<PersistentVolumeClaim>(&entry.meta.namespace, name).filter(|claim| is_bound(claim))
        });
        for claim in claims {
            let volume = volume_name(&claim).and_then(|name| cache.get::<PersistentVolume>("", name));
            let Some(volume) = volume else { continue };
            let Some(csi) = volume.spec.as_ref().and_then(|spec| spec.csi.clone()) else { continue };
            let driver = cache.get::<CSIDriver>("", &csi.driver);
            if driver.is_some_and(|driver| driver.spec.attach_required == Some(false)) {
                continue;
            }
            let id = attachment_name(&csi.driver, &csi.volume_handle, node);
            let (driver, handle) = (csi.driver, csi.volume_handle);
            let pods = Vec::new();
            let wanted = wanted.entry(id).or_insert_with(|| NeededVolume { volume, driver, handle, pods });
            wanted.pods.extend(decoded::<Pod>(entry).map(|pod| reference(&*pod)));
        }
    }
    wanted
}

/// The node's VolumeAttachments that this controller created, by name. It leaves all others alone.
fn present(node: &str, cache: &Cache) -> BTreeMap<String, Arc<VolumeAttachment>> {
    let is_on_node = |attachment: &Arc<VolumeAttachment>| {
        let digest = attachment.name().strip_prefix("csi-").unwrap_or_default();
        attachment.spec.node_name == node
            && attachment.spec.source.persistent_volume_name.is_some()
            && digest.len() == 2 * Sha256::output_size()
    };
    let attachments = cache.list::<VolumeAttachment>(None).filter(is_on_node);
    attachments.map(|attachment| (attachment.name().to_owned(), attachment)).collect()
}

/// The VolumeAttachment names for the node's `volumesInUse`. Empty if the node is out of service.
fn used(node: &Node) -> Vec<Option<String>> {
    let volumes = node.status.as_ref().and_then(|status| status.volumes_in_use.as_ref());
    let volumes = volumes.into_iter().flatten().filter(|_| !is_out_of_service(node));
    volumes.map(|volume| attachment_of(volume, node.name())).collect()
}

/// The VolumeAttachment name for an entry of a node's `volumesInUse`.
fn attachment_of(volume: &str, node: &str) -> Option<String> {
    let (driver, handle) = volume.strip_prefix(IN_USE)?.split_once('^')?;
    Some(attachment_name(driver, handle, node))
}

/// The VolumeAttachment name that node agents expect.
fn attachment_name(driver: &str, handle: &str, node: &str) -> String {
    format!("csi-{}", hex::encode(Sha256::digest([handle, driver, node].concat())))
}

fn enqueue_users(namespace: &str, claim: &str, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
    let pods = cache.pods_in(namespace);
    let users = pods.filter(|pod| pod.brief.uses_claim(claim));
    users.filter_map(|pod| pod.brief.node_name.clone()).for_each(|node| enqueue(key_of::<Node>("", &node)));
}

fn is_out_of_service(node: &Node) -> bool {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    taints.into_iter().flatten().any(|taint| taint.key == OUT_OF_SERVICE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::SimulatedCluster;
    use serde_json::Value;

    fn add<T: Object>(cluster: &mut SimulatedCluster, value: Value) {
        cluster.add::<T>(serde_json::from_value(value).expect("a valid object"));
    }

    /// A cluster with a CSI volume, its claim and two nodes.
    fn cluster() -> SimulatedCluster {
        let mut cluster = SimulatedCluster::default();
        let csi = json!({"driver": "example.com", "volumeHandle": "1"});
        let reference = json!({"namespace": "default", "name": "data"});
        add::<PersistentVolume>(
            &mut cluster,
            json!({"metadata": {"name": "disk"}, "spec": {"csi": csi, "claimRef": reference, "accessModes": ["ReadWriteOnce"]}}),
        );
        let bound = json!({"pv.kubernetes.io/bind-completed": "yes"});
        add::<PersistentVolumeClaim>(
            &mut cluster,
            json!({"metadata": {"name": "data", "namespace": "default", "annotations": bound}, "spec": {"volumeName": "disk"}}),
        );
        for name in ["amber", "birch"] {
            add::<Node>(&mut cluster, json!({"metadata": {"name": name}}));
        }
        cluster
    }

    fn start_pod(cluster: &mut SimulatedCluster, name: &str, node: &str) {
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
        add::<Pod>(
            cluster,
            json!({"metadata": {"name": name, "namespace": "default"}, "spec": {"nodeName": node, "containers": [], "volumes": volumes}}),
        );
    }

    fn reconcile(cluster: &mut SimulatedCluster, node: &str) {
        for _ in 0..3 {
            cluster.reconcile(&Attachments, &key_of::<Node>("", node));
        }
    }

    /// The nodes with an attachment.
    fn attached(cluster: &SimulatedCluster) -> Vec<String> {
        let attachments = cluster.list::<VolumeAttachment>();
        attachments.iter().map(|attachment| attachment.spec.node_name.clone()).collect()
    }

    fn set_in_use(cluster: &mut SimulatedCluster, volumes: &[&str]) {
        cluster.report::<Node>("", "amber", |node| {
            let volumes = volumes.iter().map(|volume| (*volume).to_owned()).collect();
            node.status.get_or_insert_default().volumes_in_use = Some(volumes);
        });
    }

    #[test]
    fn a_volume_moves_only_when_its_node_has_let_it_go() {
        let mut cluster = cluster();
        start_pod(&mut cluster, "a", "amber");
        reconcile(&mut cluster, "amber");
        assert_eq!(attached(&cluster), ["amber"]);
        let name = cluster.list::<VolumeAttachment>()[0].name().to_owned();
        cluster.report::<VolumeAttachment>("", &name, |attachment| {
            attachment.status.get_or_insert_default().attached = true;
        });
        reconcile(&mut cluster, "amber");
        let status = cluster.get::<Node>("", "amber").status.clone().expect("a status");
        let volumes = status.volumes_attached.unwrap_or_default();
        assert_eq!(
            volumes.iter().map(|volume| &*volume.name).collect::<Vec<_>>(),
            ["kubernetes.io/csi/example.com^1"]
        );

        // The pod is deleted by force, and the node still uses the volume.
        set_in_use(&mut cluster, &["kubernetes.io/csi/example.com^1"]);
        cluster.delete(&key_of::<Pod>("default", "a"), &Default::default());
        start_pod(&mut cluster, "b", "birch");
        reconcile(&mut cluster, "amber");
        reconcile(&mut cluster, "birch");
        assert_eq!(attached(&cluster), ["amber"]);
        let (reason, message) = cluster.events.last().expect("an event");
        assert!(reason == "FailedAttachVolume" && message.contains("Multi-Attach error"), "{message}");

        set_in_use(&mut cluster, &[]);
        reconcile(&mut cluster, "amber");
        reconcile(&mut cluster, "birch");
        assert_eq!(attached(&cluster), ["birch"]);
        let status = cluster.get::<Node>("", "amber").status.clone().expect("a status");
        assert!(status.volumes_attached.unwrap_or_default().is_empty());
    }

    #[test]
    fn a_node_out_of_service_or_deleted_loses_its_volumes() {
        for is_deleted in [false, true] {
            let mut cluster = cluster();
            start_pod(&mut cluster, "a", "amber");
            reconcile(&mut cluster, "amber");
            set_in_use(&mut cluster, &["kubernetes.io/csi/example.com^1"]);
            cluster.delete(&key_of::<Pod>("default", "a"), &Default::default());
            cluster.advance(3600);
            reconcile(&mut cluster, "amber");
            assert_eq!(attached(&cluster), ["amber"], "it is only silent");
            if is_deleted {
                cluster.delete(&key_of::<Node>("", "amber"), &Default::default());
                reconcile(&mut cluster, "amber");
                assert_eq!(attached(&cluster), ["amber"], "it may register again");
                cluster.advance(60);
            } else {
                let taint = json!({"key": OUT_OF_SERVICE, "effect": "NoExecute"});
                let taint = serde_json::from_value(taint).expect("a taint");
                cluster.edit::<Node>("", "amber", |node| {
                    node.spec.get_or_insert_default().taints = Some(vec![taint]);
                });
            }
            reconcile(&mut cluster, "amber");
            assert_eq!(attached(&cluster), [] as [&str; 0]);
        }
    }

    #[test]
    fn attachments_that_others_made_stay() {
        let mut cluster = cluster();
        let spec = json!({"attacher": "example.com", "nodeName": "amber", "source": {"persistentVolumeName": "disk"}});
        add::<VolumeAttachment>(&mut cluster, json!({"metadata": {"name": "mine"}, "spec": spec}));
        reconcile(&mut cluster, "amber");
        assert_eq!(attached(&cluster), ["amber"]);
    }

    #[test]
    fn drivers_without_attachment_get_none() {
        let mut cluster = cluster();
        add::<CSIDriver>(
            &mut cluster,
            json!({"metadata": {"name": "example.com"}, "spec": {"attachRequired": false}}),
        );
        start_pod(&mut cluster, "a", "amber");
        reconcile(&mut cluster, "amber");
        assert_eq!(attached(&cluster), [] as [&str; 0]);
    }
}
