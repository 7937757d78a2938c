//! The scheduler's state and decisions, without clocks, tasks or writes. The driver reports events and
//! carries out the decisions; simulations and tests can do the same.

use std::{collections::BTreeMap, sync::Arc};

use ahash::{AHashMap, AHashSet};
use k8s_openapi::api::core::v1::{Node, Pod};
use naru_model::{PodBrief, pod};
use naru_store::{Meta, Snapshot};

use super::{
    Footprint, PodInfo, PodKey,
    cache::Cache,
    choose::{Search, fits_on_any},
    claims::{VolumeRequest, requests},
    framework::{ClusterView, Profile},
    is_ours, key_of,
    preparations::{Preparations, Progress},
    queue::{Moment, Queue},
};

/// If more nodes than this changed, unschedulable pods are retried without first checking whether they fit on a changed
/// node.
const MANY_NODES: usize = 64;

/// The scheduling decision for one pod.
#[derive(Debug)]
pub enum Decision {
    /// The pod is assumed to be on this node. The caller must bind it and report the result with
    /// [`Core::bound`].
    Bind { pod: Arc<PodInfo>, node: Arc<str> },
    /// The pod is assumed to be on this node, but needs volumes there first. The caller must make the requests
    /// and report the result: [`Core::requested`], or [`Core::bound`] if one failed.
    Prepare { pod: Arc<PodInfo>, node: Arc<str>, requests: Vec<VolumeRequest> },
    /// The pod did not get its volumes, and is tried again.
    NotPrepared { pod: Arc<PodInfo>, message: String },
    /// No node fits. `message` has the reasons.
    Unschedulable { pod: Arc<PodInfo>, message: String },
}

/// The result of a bind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BindResult {
    Done,
    /// The pod was not bound.
    Failed,
    /// The bind may still succeed, so the pod stays assumed on the node until it is retried.
    Unknown,
}

pub struct Core {
    profile: Profile,
    cache: Cache,
    queue: Queue,
    search: Search,
    /// Nodes that may now accept pods that they refused before.
    changed_nodes: AHashSet<Arc<str>>,
    preparations: Preparations,
    /// Whether a volume-related change may have made a pod with claims schedulable.
    have_volumes_changed: bool,
    /// Unschedulable pods whose placement depends on other pods, and whether those pods' rules kept them off a node.
    /// Some may no longer be waiting.
    near: AHashMap<PodKey, bool>,
    /// Pods taken from `near` to be retried, because a change may have made them schedulable.
    helped: Vec<PodKey>,
}

impl Core {
    /// `seed` is for the random choice among equally good nodes.
    pub fn new(profile: Profile, seed: u64) -> Self {
        Self {
            profile,
            cache: Cache::default(),
            queue: Queue::default(),
            search: Search::new(seed),
            changed_nodes: AHashSet::default(),
            preparations: Preparations::default(),
            have_volumes_changed: false,
            near: AHashMap::default(),
            helped: Vec::new(),
        }
    }

    /// The number of waiting pods, including those that are being bound.
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Whether the pod is waiting for a node, or for the result of its bind.
    pub fn is_waiting(&self, key: &str) -> bool {
        self.queue.get(key).is_some()
    }

    /// Whether the pod is bound or assumed.
    pub fn is_on_node(&self, key: &str) -> bool {
        self.cache.node_of(key).is_some()
    }

    pub fn node_added_or_changed(&mut self, node: Arc<Node>) {
        let name = node.metadata.name.as_deref().unwrap_or_default().into();
        if self.cache.set_node(node) {
            self.changed_nodes.insert(name);
            self.domains_changed();
        }
    }

    pub fn node_removed(&mut self, name: &str) {
        self.cache.remove_node(name);
        self.domains_changed();
    }

    /// Reports that a pod with these labels was added to a node, removed or changed. Pods whose placement depends on it
    /// are retried.
    pub fn neighbor_changed(&mut self, labels: Option<&BTreeMap<String, String>>) {
        let (queue, filters, helped) = (&self.queue, &self.profile.filters, &mut self.helped);
        let watches = |pod: &Arc<PodInfo>| filters.iter().any(|filter| filter.watches(pod, labels));
        self.near.retain(|key, is_repelled| {
            let is_helped = *is_repelled || queue.get(key).is_none_or(watches);
            if is_helped {
                helped.push(key.clone());
            }
            !is_helped
        });
    }

    /// Retries all pods whose placement depends on other pods, for example after a namespace's labels changed.
    pub fn domains_changed(&mut self) {
        self.helped.extend(self.near.drain().map(|(key, _)| key));
    }

    /// Reports a change of a claim (`namespace/name`).
    pub fn claim_changed(&mut self, key: &str) {
        self.preparations.claim_changed(key);
        self.have_volumes_changed = true;
    }

    /// Reports a change of a storage object other than a claim, such as a PersistentVolume or a StorageClass.
    pub fn volumes_changed(&mut self) {
        self.have_volumes_changed = true;
    }

    /// Updates a bound pod from its `PodBrief` if its spec is unchanged, which avoids decoding it. Returns false if the
    /// pod must be decoded, which is rare.
    pub fn update_from_brief(&mut self, meta: &Meta, brief: &PodBrief) -> bool {
        let Some(node) = brief.node_name.as_deref().filter(|_| !brief.is_terminal && !brief.is_resizing)
        else {
            return false;
        };
        let key = PodKey::from(format!("{}/{}", meta.namespace, meta.name));
        let known = self.cache.pod(&key).filter(|known| known.is_at(&meta.uid, meta.generation));
        let Some(known) = known.cloned() else { return false };
        self.queue.remove(&key);
        self.preparations.end(&key);
        if !self.cache.is_confirmed_on(&key, node) {
            self.cache.set_pod(known, node);
        }
        true
    }

    pub fn pod_added_or_changed(&mut self, pod: &Arc<Pod>, now: Moment) {
        let key = key_of(pod);
        if pod::is_terminal(pod) {
            return self.pod_removed(&key);
        }
        if let Some(node) = pod::node_name(pod) {
            self.update_bound_pod(pod, &key, node);
        } else if is_ours(pod) {
            if self.queue.get(&key).is_none() {
                if self.cache.pod(&key).is_some_and(|known| known.uid() == pod_uid(pod)) {
                    return; // An old event from before the bind.
                }
                self.remove_from_node(&key); // A pod with the same name was deleted before.
            }
            self.queue.put(Arc::new(PodInfo::new(pod.clone())), &*self.profile.queue_sort, now);
        } else {
            self.pod_removed(&key);
        }
    }

    /// Removes a pod that was deleted or has finished.
    pub fn pod_removed(&mut self, key: &str) {
        self.queue.remove(key);
        self.preparations.end(key);
        self.remove_from_node(key);
    }

    /// Updates everything from complete lists of nodes and pods. Binds in progress continue.
    pub fn resync(&mut self, nodes: Vec<Arc<Node>>, pods: &[Arc<Pod>], now: Moment) {
        let names: AHashSet<&str> = nodes.iter().filter_map(|node| node.metadata.name.as_deref()).collect();
        let known = self.cache.nodes().iter().map(|node| node.name.clone());
        for gone in known.filter(|name| !names.contains(&**name)).collect::<Vec<_>>() {
            self.cache.remove_node(&gone);
        }
        let listed: AHashMap<PodKey, &Arc<Pod>> = pods.iter().map(|pod| (key_of(pod), pod)).collect();
        let known = self.queue.keys().chain(self.cache.confirmed_pods());
        for gone in known.filter(|key| !listed.contains_key(*key)).cloned().collect::<Vec<_>>() {
            self.pod_removed(&gone);
        }
        for node in nodes {
            self.node_added_or_changed(node);
        }
        for pod in pods {
            self.pod_added_or_changed(pod, now);
        }
        self.preparations.recheck_all();
        self.have_volumes_changed = true;
        self.domains_changed();
    }

    /// Schedules the next pod against the snapshot `objects`. `None` if no pod is due.
    pub fn next(&mut self, now: Moment, objects: &Snapshot) -> Option<Decision> {
        self.retry_pods_that_fit(now, objects);
        for key in std::mem::take(&mut self.helped) {
            self.queue.retry(&key, &*self.profile.queue_sort, now);
        }
        if let Some(decision) = self.next_prepared(now, objects) {
            return Some(decision);
        }
        let pod = self.queue.pop(&*self.profile.queue_sort, now)?;
        self.cache.forget(&pod.key, pod.uid()); // Left over from a bind with an unknown result.
        let cluster = ClusterView { objects, cache: &self.cache, preparations: &self.preparations };
        match self.search.choose(&pod, cluster, &self.profile) {
            Ok(at) => {
                let node = self.cache.nodes()[at].name.clone();
                let requests = requests(&pod, &self.cache.nodes()[at], cluster);
                self.cache.assume(pod.footprint.clone(), &node);
                self.neighbor_changed(pod.labels());
                let Some(requests) = requests else { return Some(Decision::Bind { pod, node }) };
                self.preparations.start(pod.clone(), node.clone(), &requests, now);
                Some(Decision::Prepare { pod, node, requests })
            }
            Err(misfit) => {
                self.queue.set_unschedulable(&pod.key, now);
                if misfit.is_repelled() || pod.has_rules_about_pods() {
                    self.near.insert(pod.key.clone(), misfit.is_repelled());
                }
                Some(Decision::Unschedulable { pod, message: misfit.message() })
            }
        }
    }

    /// Reports that the pod's volume requests were written. The pod is bound once its volumes are ready.
    pub fn requested(&mut self, pod: &PodInfo) {
        self.preparations.requested(pod);
    }

    /// Reports the result of a bind. The watch may already have shown it, or the deletion of the pod.
    pub fn bound(&mut self, pod: &PodInfo, result: BindResult, now: Moment) {
        self.preparations.end(&pod.key);
        match result {
            BindResult::Done => {
                if self.queue.get(&pod.key).is_some_and(|waiting| waiting.uid() == pod.uid()) {
                    self.queue.remove(&pod.key);
                }
            }
            BindResult::Failed => {
                self.changed_nodes.extend(self.cache.forget(&pod.key, pod.uid()));
                self.neighbor_changed(pod.labels());
                self.queue.back_off(&pod.key, now);
            }
            BindResult::Unknown => self.queue.back_off(&pod.key, now),
        }
    }

    /// The time at which [`Core::next`] may return a pod again without any new event.
    pub fn next_change(&mut self) -> Option<Moment> {
        self.queue.next_change()
    }

    /// Retries pods that have been unschedulable for minutes. Call it regularly.
    pub fn retry_old(&mut self, now: Moment) {
        self.have_volumes_changed |= self.preparations.expire_backoffs(now);
        self.queue.retry_old(&*self.profile.queue_sort, now);
        self.preparations.recheck_all();
    }

    /// The decision for the next pod whose volumes are ready or have failed.
    fn next_prepared(&mut self, now: Moment, objects: &Snapshot) -> Option<Decision> {
        while let Some(preparation) = self.preparations.next() {
            let (pod, node) = (preparation.pod.clone(), preparation.node.clone());
            match preparation.progress(self.cache.node(&node), objects, now) {
                Progress::Waiting => (),
                Progress::Ready => {
                    self.preparations.end(&pod.key);
                    return Some(Decision::Bind { pod, node });
                }
                Progress::Refused { claim, message } => {
                    self.preparations.refuse(claim, node, now);
                    self.bound(&pod, BindResult::Failed, now);
                    return Some(Decision::NotPrepared { pod, message });
                }
                Progress::Failed(message) => {
                    self.bound(&pod, BindResult::Failed, now);
                    return Some(Decision::NotPrepared { pod, message });
                }
            }
        }
        None
    }

    fn update_bound_pod(&mut self, pod: &Arc<Pod>, key: &PodKey, node: &str) {
        self.queue.remove(key);
        self.preparations.end(key);
        let before = self.cache.pod(key).cloned();
        if self.cache.is_confirmed_on(key, node) && before.as_ref().is_some_and(|known| known.is_of(pod)) {
            // Only status or metadata changed, which is frequent, and matters only during a resize.
            return;
        }
        let footprint = Arc::new(Footprint::of(pod));
        if before.is_some_and(|before| before.requests != footprint.requests) {
            self.changed_nodes.insert(node.into());
        }
        self.cache.set_pod(footprint, node);
    }

    fn remove_from_node(&mut self, key: &str) {
        self.changed_nodes.extend(self.cache.remove_pod(key));
    }

    /// Retries the unschedulable pods that fit on one of the changed nodes, and those with claims if volumes
    /// changed.
    fn retry_pods_that_fit(&mut self, now: Moment, objects: &Snapshot) {
        if std::mem::take(&mut self.have_volumes_changed) {
            let with_claims = self.queue.unschedulable().filter(|pod| !pod.claims.is_empty());
            for key in with_claims.map(|pod| pod.key.clone()).collect::<Vec<_>>() {
                self.queue.retry(&key, &*self.profile.queue_sort, now);
            }
        }
        if self.changed_nodes.is_empty() {
            return;
        }
        let changed = std::mem::take(&mut self.changed_nodes);
        if !self.queue.has_unschedulable() {
            return;
        }
        let nodes: Vec<_> = changed.iter().filter_map(|name| self.cache.node(name)).collect();
        let cluster = ClusterView { objects, cache: &self.cache, preparations: &self.preparations };
        let is_hopeful = |pod: &&Arc<PodInfo>| {
            nodes.len() > MANY_NODES || fits_on_any(pod, nodes.clone(), cluster, &self.profile)
        };
        let hopeful: Vec<_> =
            self.queue.unschedulable().filter(is_hopeful).map(|pod| pod.key.clone()).collect();
        for key in hopeful {
            self.queue.retry_now(&key, &*self.profile.queue_sort);
        }
    }
}

fn pod_uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

#[cfg(test)]
mod tests;
