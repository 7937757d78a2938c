//! The registry of pod workers, through which other tasks reach a pod's inbox and its last report.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use parking_lot::RwLock;

use super::{
    inbox::{Eviction, Inbox, Report},
    observed_pod::ObservedPod,
    probe_stats::ProbeStats,
};
use crate::identity::PodIdentity;

type ByUid = HashMap<String, (PodIdentity, Arc<Inbox>)>;

/// The workers by pod uid: shared with the node API, which only reads.
#[derive(Clone, Default)]
pub struct Workers {
    by_uid: Arc<RwLock<ByUid>>,
    is_closed: Arc<AtomicBool>,
}

impl Workers {
    /// The newest pod of that name.
    pub fn find(&self, namespace: &str, name: &str) -> Option<Arc<Report>> {
        let by_uid = self.by_uid.read();
        let named = by_uid.values().filter(|(pod, _)| pod.namespace == namespace && pod.name == name);
        named
            .filter_map(|(_, inbox)| inbox.report())
            .max_by_key(|report| report.pod.pod().metadata.creation_timestamp.as_ref().map(|time| time.0))
    }

    pub fn reports(&self) -> Vec<Arc<Report>> {
        let by_uid = self.by_uid.read();
        by_uid.values().filter_map(|(_, inbox)| inbox.report()).collect()
    }

    /// The last state of each pod in the runtime.
    pub fn observed(&self) -> Vec<(PodIdentity, Arc<ObservedPod>)> {
        let by_uid = self.by_uid.read();
        by_uid.values().filter_map(|(_, inbox)| inbox.observed()).collect()
    }

    /// The statistics of all probes that have run.
    pub fn probe_stats(&self) -> Vec<(PodIdentity, Arc<ProbeStats>)> {
        let by_uid = self.by_uid.read();
        let pods = by_uid.values();
        pods.flat_map(|(pod, inbox)| inbox.probe_stats().into_iter().map(move |stats| (pod.clone(), stats)))
            .collect()
    }

    pub fn by_uid(&self, uid: &str) -> Option<Arc<Report>> {
        self.inbox(uid)?.report()
    }

    pub fn inbox(&self, uid: &str) -> Option<Arc<Inbox>> {
        let by_uid = self.by_uid.read();
        by_uid.get(uid).map(|(_, inbox)| inbox.clone())
    }

    /// Makes a pod's worker retry failed actions at once.
    pub fn retry(&self, uid: &str) {
        if let Some(inbox) = self.inbox(uid) {
            inbox.push_retry();
        }
    }

    /// Evicts a pod because this node is under pressure.
    pub fn evict(&self, uid: &str, why: String) {
        if let Some(inbox) = self.inbox(uid) {
            inbox.push_eviction(Eviction::NodePressure(why));
        }
    }

    pub fn has_tenant(&self) -> bool {
        self.by_uid.read().values().any(|(_, inbox)| inbox.is_tenant())
    }

    pub fn inboxes(&self) -> Vec<Arc<Inbox>> {
        let by_uid = self.by_uid.read();
        by_uid.values().map(|(_, inbox)| inbox.clone()).collect()
    }

    pub fn in_namespace(&self, namespace: &str) -> Vec<Arc<Inbox>> {
        let by_uid = self.by_uid.read();
        by_uid
            .values()
            .filter(|(pod, _)| pod.namespace == namespace)
            .map(|(_, inbox)| inbox.clone())
            .collect()
    }

    pub fn uids(&self) -> HashSet<String> {
        self.by_uid.read().keys().cloned().collect()
    }

    pub fn insert(&self, pod: PodIdentity, inbox: Arc<Inbox>) {
        self.by_uid.write().insert(pod.uid.clone(), (pod, inbox.clone()));
        if self.is_closed.load(SeqCst) {
            drop(inbox.push_shutdown(0));
        }
    }

    /// Keeps the pods that are inserted from now on from starting.
    pub fn close(&self) {
        self.is_closed.store(true, SeqCst);
    }

    /// Forgets the workers of an earlier manager, whose tasks stopped with it.
    pub fn clear(&self) {
        self.by_uid.write().clear();
    }

    pub fn remove(&self, uid: &str) {
        self.by_uid.write().remove(uid);
    }
}
