//! Pods that have a node, and wait for their volumes there.
//!
//! Their volumes and nodes count as taken, so that the next pods get others. **Invariant:** a pod that waits
//! here is in flight in the queue, and assumed to be on its node.

use std::{sync::Arc, time::Duration};

use ahash::AHashMap;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use naru_model::{
    Object,
    storage::{SELECTED_NODE, annotation, is_bound, is_reachable, volume_name},
};
use naru_store::Snapshot;
use naru_tasks::BackoffSchedule;

use super::{
    NodeInfo, PodInfo, PodKey,
    claims::{VolumeRequest, claim, volume},
    queue::Moment,
};

/// The timeout for a pod's volumes, after which it is rescheduled, possibly to another node.
const LONGEST_WAIT: Duration = Duration::from_mins(10);
/// The initial back-off before a node is tried again for a volume that it could not provide. It doubles with each
/// failure.
const BACKOFF: BackoffSchedule = BackoffSchedule::new(Duration::from_secs(30), Duration::from_mins(10));

/// All pods that wait for their volumes.
#[derive(Default)]
pub struct Preparations {
    pods: AHashMap<PodKey, Preparation>,
    /// The volumes chosen for claims: maps each volume's name to the pod that waits for it.
    volumes: AHashMap<String, PodKey>,
    /// The waiting pod and the selected node of each claim (`namespace/name`).
    nodes: AHashMap<String, (PodKey, Arc<str>)>,
    /// The nodes that could not provide a volume, by the uid of its claim.
    rejections: AHashMap<String, Vec<NodeRejection>>,
    /// Pods to check. Some may no longer be waiting.
    changed: Vec<PodKey>,
}

struct NodeRejection {
    node: Arc<str>,
    backoff: Duration,
    until: Moment,
    is_over: bool,
}

/// A pod that waits for its volumes.
pub struct Preparation {
    pub pod: Arc<PodInfo>,
    pub node: Arc<str>,
    since: Moment,
    /// Whether the volume requests were written. Until then, the claims and volumes do not reflect them.
    is_requested: bool,
}

pub enum Progress {
    Waiting,
    Ready,
    /// The node cannot provide the volume of the claim with this uid.
    Refused {
        claim: String,
        message: String,
    },
    Failed(String),
}

impl Preparations {
    pub fn start(&mut self, pod: Arc<PodInfo>, node: Arc<str>, requests: &[VolumeRequest], now: Moment) {
        for request in requests {
            match request {
                VolumeRequest::Reserve { volume, .. } => {
                    self.volumes.insert(volume.name().into(), pod.key.clone());
                }
                VolumeRequest::Provision { claim, .. } => {
                    let key = format!("{}/{}", claim.namespace(), claim.name());
                    self.nodes.insert(key, (pod.key.clone(), node.clone()));
                }
            }
        }
        let preparation = Preparation { pod: pod.clone(), node, since: now, is_requested: false };
        self.pods.insert(pod.key.clone(), preparation);
    }

    pub fn requested(&mut self, pod: &PodInfo) {
        if let Some(preparation) = self.pods.get_mut(&pod.key) {
            preparation.is_requested = true;
            self.changed.push(pod.key.clone());
        }
    }

    pub fn end(&mut self, pod: &str) {
        if self.pods.remove(pod).is_some() {
            self.volumes.retain(|_, user| **user != *pod);
            self.nodes.retain(|_, (user, _)| **user != *pod);
        }
    }

    pub fn claim_changed(&mut self, claim: &str) {
        let users =
            self.pods.values().filter(|waiting| waiting.pod.claims.iter().any(|name| **name == *claim));
        self.changed.extend(users.map(|waiting| waiting.pod.key.clone()));
    }

    /// Marks all pods as changed, in case an event was missed or a pod has waited too long.
    pub fn recheck_all(&mut self) {
        self.changed = self.pods.keys().cloned().collect();
    }

    /// The next pod to check.
    pub fn next(&mut self) -> Option<&Preparation> {
        while let Some(key) = self.changed.pop() {
            if self.pods.get(&key).is_some_and(|waiting| waiting.is_requested) {
                return self.pods.get(&key);
            }
        }
        None
    }

    /// Whether the volume was chosen for a pod's claim.
    pub fn is_taken(&self, volume: &str) -> bool {
        self.volumes.contains_key(volume)
    }

    /// Records that the node cannot provide the claim's volume.
    pub fn refuse(&mut self, claim: String, node: Arc<str>, now: Moment) {
        let rejections = self.rejections.entry(claim).or_default();
        let before = rejections.iter().position(|rejection| rejection.node == node);
        let before = before.map(|index| rejections.swap_remove(index));
        let backoff = before.map_or(BACKOFF.initial, |before| BACKOFF.next(before.backoff));
        rejections.push(NodeRejection { node, backoff, until: now + backoff, is_over: false });
    }

    /// Makes nodes eligible again whose back-off has expired. Returns whether there are any.
    pub fn expire_backoffs(&mut self, now: Moment) -> bool {
        let mut has_finished = false;
        self.rejections.retain(|_, rejections| {
            for rejection in
                rejections.iter_mut().filter(|rejection| !rejection.is_over && rejection.until <= now)
            {
                rejection.is_over = true;
                has_finished = true;
            }
            rejections.retain(|rejection| now < rejection.until + BACKOFF.max);
            !rejections.is_empty()
        });
        has_finished
    }

    /// Whether the node is in back-off for the volume of the claim with this uid.
    pub fn has_refused(&self, claim: &str, node: &str) -> bool {
        let mut rejections = self.rejections.get(claim).into_iter().flatten();
        rejections.any(|rejection| !rejection.is_over && *rejection.node == *node)
    }

    /// The node that was chosen for a claim (`namespace/name`).
    pub fn node_of(&self, claim: &str) -> Option<&str> {
        self.nodes.get(claim).map(|(_, node)| &**node)
    }
}

impl Preparation {
    pub fn progress(&self, node: Option<&NodeInfo>, objects: &Snapshot, now: Moment) -> Progress {
        let Some(node) = node.filter(|node| node.node.is_some()) else {
            return Progress::Failed(format!("binding volumes: node {:?} is gone", self.node));
        };
        for key in &self.pod.claims {
            let Some(claim) = claim(objects, key) else {
                return Progress::Failed(format!("binding volumes: persistentvolumeclaim {key:?} is gone"));
            };
            match check(&claim, node, objects) {
                Progress::Ready => (),
                Progress::Waiting if now.saturating_sub(self.since) > LONGEST_WAIT => {
                    return Progress::Failed(format!(
                        "binding volumes: persistentvolumeclaim {key:?} got no volume in {} minutes",
                        LONGEST_WAIT.as_secs() / 60
                    ));
                }
                other => return other,
            }
        }
        Progress::Ready
    }
}

fn check(claim: &PersistentVolumeClaim, node: &NodeInfo, objects: &Snapshot) -> Progress {
    let volume: Option<Arc<PersistentVolume>> = volume_name(claim).and_then(|name| volume(objects, name));
    if let Some(volume) = &volume
        && !is_reachable(volume, &node.name, node.labels())
    {
        return Progress::Failed(format!(
            "binding volumes: pv {:?} node affinity doesn't match node {:?}",
            volume.name(),
            node.name
        ));
    }
    if is_bound(claim) && volume.is_some() {
        return Progress::Ready;
    }
    let message = || format!("binding volumes: provisioning failed for PVC {:?}", claim.name());
    match annotation(&claim.metadata, SELECTED_NODE) {
        Some(selected) if selected == &*node.name => Progress::Waiting,
        Some(_) => Progress::Failed(message()),
        None if is_reserved_for(claim, objects) => Progress::Waiting,
        // A provisioner that has no space there removes the annotation, or the binder does when the node is gone.
        None => Progress::Refused { claim: claim.uid().into(), message: message() },
    }
}

fn is_reserved_for(claim: &PersistentVolumeClaim, objects: &Snapshot) -> bool {
    super::claims::volumes(objects).any(|volume| naru_model::storage::is_for(&volume, claim))
}
