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
    choose::{Misfit, Search, fits_on_any},
    claims::{VolumeRequest, requests},
    framework::{ClusterView, Profile},
    is_ours, key_of,
    nominations::{Nomination, Nominations},
    preemption::{Candidate, Preemption, stored},
    preparations::{Preparations, Progress},
    queue::{Attempt, Moment, Pending, Queue},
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
    /// No node fits. `message` has the reasons. With `nominated`, the pod waits for preempted pods to leave that node. The
    /// caller must delete the `victims`, and call [`Core::preemption_failed`] if it cannot.
    Unschedulable {
        pod: Arc<PodInfo>,
        message: String,
        nominated: Option<Arc<str>>,
        victims: Vec<Arc<Footprint>>,
    },
}

impl Decision {
    pub fn pod(&self) -> &Arc<PodInfo> {
        let (Self::Bind { pod, .. }
        | Self::Prepare { pod, .. }
        | Self::NotPrepared { pod, .. }
        | Self::Unschedulable { pod, .. }) = self;
        pod
    }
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
    nominations: Nominations,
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
            nominations: Nominations::default(),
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

    pub(super) fn pending(&self) -> Pending {
        self.queue.pending()
    }

    /// The latest attempt of a pod that is waiting.
    pub(super) fn attempt(&self, key: &str) -> Option<Attempt> {
        self.queue.attempt(key)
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
        self.helped.extend(self.nominations.on_node(name).map(|nomination| nomination.pod.key.clone()));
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
        let Some(known) = known.filter(|known| known.has_owner(&meta.owner_references)).cloned() else {
            return false;
        };
        self.stop_waiting(&key);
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
            let pod = Arc::new(PodInfo::new(pod.clone()));
            if self.queue.get(&key).is_none_or(|known| known.uid() != pod.uid()) {
                self.nominate(&pod, pod.nominated_node().map(Arc::from), Vec::new());
            }
            self.queue.put(pod, &*self.profile.queue_sort, now);
        } else {
            self.pod_removed(&key);
        }
    }

    /// Removes a pod that was deleted or has finished.
    pub fn pod_removed(&mut self, key: &str) {
        self.stop_waiting(key);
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
        let nominated = self.nominations.assume_for(&pod, &mut self.cache);
        let chosen = self.choose(&pod, objects);
        let is_waiting = chosen.is_err() && self.waits_for_victims(&pod, objects);
        let candidate =
            (chosen.is_err() && !is_waiting).then(|| self.preemption(&pod, objects).find()).flatten();
        for other in &nominated {
            self.cache.forget(&other.key, other.uid());
        }
        let misfit = match chosen {
            // The pod's affinity must not rest on a nominated pod, which may never come.
            Ok(node) if nominated.is_empty() || self.fits(&pod, &node, objects) => {
                return Some(self.assume(pod, node, now, objects));
            }
            Ok(_) => {
                let rejection = Some("waiting for a nominated pod".into());
                Misfit { nodes: self.cache.nodes().len(), rejection, ..Misfit::default() }
            }
            Err(misfit) => misfit,
        };
        self.queue.set_unschedulable(&pod.key, now);
        if misfit.is_repelled() || pod.has_rules_about_pods() {
            self.near.insert(pod.key.clone(), misfit.is_repelled());
        }
        let victims = if is_waiting { Vec::new() } else { self.preempt(&pod, candidate) };
        let nominated = self.nominations.get(&pod.key).map(|nomination| nomination.node.clone());
        Some(Decision::Unschedulable { pod, message: misfit.message(), nominated, victims })
    }

    /// The best node for the pod. Its nominated node comes first, since pods were deleted there for it.
    fn choose(&mut self, pod: &PodInfo, objects: &Snapshot) -> Result<Arc<str>, Misfit> {
        if let Some(own) = self.nominations.get(&pod.key).filter(|own| self.fits(pod, &own.node, objects)) {
            return Ok(own.node.clone());
        }
        let cluster = ClusterView { objects, cache: &self.cache, preparations: &self.preparations };
        let at = self.search.choose(pod, cluster, &self.profile)?;
        Ok(self.cache.nodes()[at].name.clone())
    }

    fn fits(&self, pod: &PodInfo, node: &str, objects: &Snapshot) -> bool {
        let cluster = ClusterView { objects, cache: &self.cache, preparations: &self.preparations };
        fits_on_any(pod, Vec::from_iter(self.cache.node(node)), cluster, &self.profile)
    }

    fn assume(&mut self, pod: Arc<PodInfo>, node: Arc<str>, now: Moment, objects: &Snapshot) -> Decision {
        let cluster = ClusterView { objects, cache: &self.cache, preparations: &self.preparations };
        let requests = self.cache.node(&node).and_then(|node| requests(&pod, node, cluster));
        self.nominate(&pod, None, Vec::new());
        self.cache.assume(pod.footprint.clone(), &node);
        self.neighbor_changed(pod.labels());
        let Some(requests) = requests else { return Decision::Bind { pod, node } };
        self.preparations.start(pod.clone(), node.clone(), &requests, now);
        Decision::Prepare { pod, node, requests }
    }

    fn preemption<'a>(&'a mut self, pod: &'a PodInfo, objects: &'a Snapshot) -> Preemption<'a> {
        Preemption {
            pod,
            cache: &mut self.cache,
            objects,
            preparations: &self.preparations,
            profile: &self.profile,
        }
    }

    /// Whether the pod's nominated node still has terminating pods of lower priority. It then preempts no others.
    fn waits_for_victims(&self, pod: &PodInfo, objects: &Snapshot) -> bool {
        let Some(own) = self.nominations.get(&pod.key) else { return false };
        let Some(node) = self.cache.node(&own.node).filter(|node| node.node.is_some()) else { return false };
        let is_terminating = |other: &Arc<Footprint>| {
            other.priority < pod.priority
                && stored(objects, other).is_some_and(|other| other.meta.deletion_timestamp.is_some())
        };
        own.has_victims(&self.cache) || node.pods.values().any(is_terminating)
    }

    /// Nominates the candidate's node, or none, and returns the pods to delete.
    fn preempt(&mut self, pod: &PodInfo, candidate: Option<Candidate>) -> Vec<Arc<Footprint>> {
        let Some(Candidate { node, victims, .. }) = candidate else {
            self.nominate(pod, None, Vec::new());
            return Vec::new();
        };
        // Nominated pods of lower priority may have lost their place.
        let lower = self.nominations.on_node(&node).filter(|other| other.pod.priority < pod.priority);
        for key in lower.map(|other| other.pod.key.clone()).collect::<Vec<_>>() {
            self.nominations.remove(&key);
            self.helped.push(key);
        }
        self.nominate(pod, Some(node), victims.clone());
        victims
    }

    fn nominate(&mut self, pod: &PodInfo, node: Option<Arc<str>>, victims: Vec<Arc<Footprint>>) {
        self.changed_nodes.extend(self.nominations.remove(&pod.key));
        if let Some(node) = node {
            self.nominations.insert(Nomination { pod: pod.footprint.clone(), node, victims });
        }
    }

    /// Reports that not all victims of the pod could be deleted. It is tried again after its back-off.
    pub fn preemption_failed(&mut self, pod: &PodInfo) {
        self.nominate(pod, None, Vec::new());
        self.helped.push(pod.key.clone());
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
        self.stop_waiting(key);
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

    /// Forgets a pod that is bound or gone as one that waits.
    fn stop_waiting(&mut self, key: &str) {
        self.queue.remove(key);
        self.preparations.end(key);
        self.changed_nodes.extend(self.nominations.remove(key));
    }

    fn remove_from_node(&mut self, key: &str) {
        let Some(node) = self.cache.remove_pod(key) else { return };
        // A pod whose victims are gone may have to preempt again, if another has taken their place.
        let waiting =
            self.nominations.on_node(&node).filter(|nomination| !nomination.has_victims(&self.cache));
        self.helped.extend(waiting.map(|nomination| nomination.pod.key.clone()));
        self.changed_nodes.insert(node);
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
        // The change may also let a preemption succeed.
        let Some(lowest) = self.cache.lowest_priority() else { return };
        let may_preempt =
            |pod: &&Arc<PodInfo>| pod.priority > lowest && self.nominations.get(&pod.key).is_none();
        self.helped.extend(self.queue.unschedulable().filter(may_preempt).map(|pod| pod.key.clone()));
    }
}

fn pod_uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

#[cfg(test)]
mod tests;
