//! The objects that controllers read, with indexes that make decisions independent of the cluster's size.
//!
//! **Invariant:** for all watched resources, the cache has the state of the store at one revision. Changes
//! are applied in the store's order. The entries are shared with the store, so the cache needs little extra
//! memory.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    ops::Bound,
    sync::Arc,
};

use k8s_openapi::{
    api::{
        batch::v1::CronJob,
        core::v1::{Node, Pod, Service},
        policy::v1::PodDisruptionBudget,
    },
    apimachinery::pkg::apis::meta::v1::OwnerReference,
    jiff::{SignedDuration, Timestamp},
};
use naru_apimachinery::{Kinds, Served};
use naru_model::{Object, PodBrief, ResourceInfo};
use naru_routing::HttpRoute;
use naru_store::{Entry, Key, Meta, Revision};

use super::{
    Sleeper, brief,
    countdowns::Countdowns,
    decoded,
    index::{Entries, drop_from, label_key},
    key_of, resource_of,
    selectors::ServiceSelectors,
    sleepers::selects,
};

const BUDGETS: &str = "poddisruptionbudgets.policy";
const HTTP_ROUTES: &str = "httproutes.gateway.networking.k8s.io";
const LEASES: &str = "leases.coordination.k8s.io";
const NODE_LEASE_NAMESPACE: &str = "kube-node-lease";
/// How long the time of a node's deletion is remembered. Controllers wait for less than a minute after it.
const VANISHED_LIFETIME: SignedDuration = SignedDuration::from_mins(10);

/// A change of an object. If `is_deleted`, `entry` has the last state.
#[derive(Debug, Clone)]
pub struct Change<'a> {
    pub entry: &'a Arc<Entry>,
    pub previous: Option<&'a Arc<Entry>>,
    pub is_deleted: bool,
}

impl Change<'_> {
    /// Whether the object has the type `T`.
    pub fn is<T: Object>(&self) -> bool {
        // Called dozens of times per change, so it avoids parsing the key.
        let rest = self.entry.key.as_str().strip_prefix(T::URL_PATH_SEGMENT);
        let rest = match T::GROUP {
            "" => rest,
            group => rest.and_then(|rest| rest.strip_prefix('.')?.strip_prefix(group)),
        };
        rest.is_some_and(|rest| rest.starts_with('/'))
    }

    /// The object's new and previous state, where they exist.
    pub fn states(&self) -> impl Iterator<Item = &Arc<Entry>> {
        std::iter::once(self.entry).chain(self.previous)
    }
}

/// A pod's store entry with a decoded summary, for decisions about many pods.
#[derive(Clone)]
pub struct Member {
    pub entry: Arc<Entry>,
    pub brief: Arc<PodBrief>,
}

impl Member {
    fn of(entry: &Arc<Entry>) -> Option<Self> {
        Some(Self { brief: brief(entry)?, entry: entry.clone() })
    }

    pub fn name(&self) -> &str {
        &self.entry.meta.name
    }

    pub fn labels(&self) -> &BTreeMap<String, String> {
        &self.entry.meta.labels
    }

    pub fn is_deleting(&self) -> bool {
        self.entry.meta.deletion_timestamp.is_some()
    }

    /// Whether the pod is neither finished nor being deleted. Controllers count these pods.
    pub fn is_active(&self) -> bool {
        !self.brief.is_terminal && !self.is_deleting()
    }

    /// The whole pod, decoded again if it was not used for a while.
    pub fn pod(&self) -> Option<Arc<Pod>> {
        decoded(&self.entry)
    }
}

/// Entries by resource, so that access to one does not depend on the size of others.
#[derive(Default)]
struct Resources(BTreeMap<Box<str>, Entries>);

impl Resources {
    fn get(&self, key: &Key) -> Option<&Arc<Entry>> {
        self.0.get(key.resource())?.get(key)
    }

    /// Inserts `entry`, and returns the one that it replaces.
    fn insert(&mut self, entry: Arc<Entry>) -> Option<Arc<Entry>> {
        let key = entry.key.clone();
        if let Some(entries) = self.0.get_mut(key.resource()) {
            return entries.insert(key, entry);
        }
        self.0.insert(key.resource().into(), BTreeMap::from([(key, entry)]));
        None
    }

    fn remove(&mut self, key: &Key) -> Option<Arc<Entry>> {
        let entries = self.0.get_mut(key.resource())?;
        let entry = entries.remove(key);
        if entries.is_empty() {
            self.0.remove(key.resource());
        }
        entry
    }

    fn keys(&self) -> impl Iterator<Item = &Key> {
        self.0.values().flat_map(BTreeMap::keys)
    }

    /// The entries of a resource, or of one of its namespaces, sorted by key.
    fn in_scope(
        &self,
        resource: &str,
        namespace: Option<&str>,
    ) -> impl Iterator<Item = &Arc<Entry>> + use<'_> {
        let entries = self.0.get(resource).map(|entries| {
            let prefix = namespace.map(|namespace| [resource, "/", namespace, "/"].concat());
            starting_with(entries, prefix.unwrap_or_default())
        });
        entries.into_iter().flatten()
    }
}

/// All watched objects at one revision.
#[derive(Default)]
pub struct Cache {
    objects: Resources,
    followed: Followed,
    /// Objects by the uid of each of their owners.
    by_owner: HashMap<String, Entries>,
    by_uid: HashMap<String, Key>,
    /// Objects without a controlling owner, which can be adopted.
    uncontrolled: Resources,
    pods_by_node: HashMap<String, Entries>,
    /// Pods by [`label_key`].
    pods_by_label: HashMap<String, Entries>,
    service_selectors: ServiceSelectors,
    /// HTTPRoutes by [`host_key`].
    routes_by_host: HashMap<String, Entries>,
    /// PodDisruptionBudgets by namespace, because every change of a pod needs them.
    budgets: HashMap<String, Entries>,
    /// The entries of each budget's `status.disruptedPods`, by pod name.
    evictions: HashMap<Key, HashMap<String, Eviction>>,
    /// Workloads that scale to zero when idle, by namespace.
    sleepers: HashMap<String, BTreeMap<Key, Sleeper>>,
    /// When a node's heartbeat (its Lease or its Ready condition) last changed, by this process's clock. The timestamps
    /// in those objects come from another host, and may be older than this process.
    heartbeats: HashMap<String, Timestamp>,
    countdowns: Countdowns,
    /// The time at which a node's deletion was seen.
    vanished: HashMap<String, Timestamp>,
    /// The time at which a change of a CronJob's schedule was seen.
    rescheduled: HashMap<Key, Timestamp>,
    started: Option<Timestamp>,
    /// The highest revision of the store or of any object so far.
    revision: Revision,
}

/// An eviction that a PodDisruptionBudget has recorded.
struct Eviction {
    /// The recorded time, in seconds since 1970.
    second: i64,
    /// The uid of the pod that had the name when the record appeared.
    uid: Option<String>,
}

/// The watched resources.
#[derive(Default)]
struct Followed {
    by_name: BTreeMap<String, ResourceInfo>,
    /// The kinds with a scale subresource, by qualified name.
    scaled: HashMap<String, Arc<Served>>,
    /// Qualified resource names by group and kind, as in owner references.
    by_kind: HashMap<String, HashMap<String, String>>,
    /// Group, version and kind of everything served, including other versions and resources that are not
    /// stored.
    versions: HashSet<(&'static str, &'static str, &'static str)>,
}

impl Cache {
    /// Sets the watched resources: all `kinds` that are stored.
    pub fn follow(&mut self, kinds: &Kinds) {
        self.followed = Followed::default();
        let version = |served: &Arc<Served>| (served.info.group, served.info.version, served.info.kind);
        self.followed.versions = kinds.all().iter().map(version).collect();
        for served in kinds.stored() {
            if served.has_subresource("scale") {
                self.followed.scaled.insert(served.qualified.clone(), served.clone());
            }
            let info = served.info.clone();
            let kinds = self.followed.by_kind.entry(info.group.into()).or_default();
            kinds.insert(info.kind.into(), info.qualified());
            self.followed.by_name.insert(info.qualified(), info);
        }
    }

    /// Records that the store has reached `revision`. Right after a restore, no object is as new as the store.
    pub fn advance_to(&mut self, revision: Revision) {
        self.revision = self.revision.max(revision);
    }

    /// All watched resources, by qualified name.
    pub fn resources(&self) -> impl Iterator<Item = (&str, &ResourceInfo)> {
        self.followed.by_name.iter().map(|(name, info)| (name.as_str(), info))
    }

    /// A watched resource, by its qualified name.
    pub fn resource(&self, qualified: &str) -> Option<&ResourceInfo> {
        self.followed.by_name.get(qualified)
    }

    /// The qualified name and description of a watched kind.
    pub fn resource_of_kind(&self, group: &str, kind: &str) -> Option<(&str, &ResourceInfo)> {
        let name = self.followed.by_kind.get(group)?.get(kind)?;
        Some((name, self.followed.by_name.get(name)?))
    }

    /// Whether a kind is served in this version.
    pub fn serves(&self, group: &str, version: &str, kind: &str) -> bool {
        self.followed.versions.contains(&(group, version, kind))
    }

    /// Adds or updates an object, and returns its previous state.
    pub fn put(&mut self, entry: Arc<Entry>, now: Timestamp) -> Option<Arc<Entry>> {
        self.started.get_or_insert(now);
        self.revision = self.revision.max(entry.revision);
        let previous = self.objects.insert(entry.clone());
        if let Some(previous) = &previous {
            self.unindex(previous, Some(&entry));
        }
        self.record_heartbeat(&entry, previous.as_ref(), now);
        self.record_schedule(&entry, previous.as_ref(), now);
        if let Some(served) = self.scaled(&entry) {
            let sleeper = Sleeper::of(&entry, served);
            self.record_sleeper(&entry.key, sleeper);
        }
        self.index(&entry);
        match entry.key.resource() {
            "pods" => self.countdowns.set_pod(&entry, now),
            "nodes" => self.record_taints(entry.key.name(), decoded::<Node>(&entry).as_deref(), now),
            "services" => self.service_selectors.put(&entry),
            BUDGETS => self.record_evictions(&entry),
            _ => (),
        }
        previous
    }

    /// Removes an object, and returns its last state.
    pub fn remove(&mut self, key: &Key, now: Timestamp) -> Option<Arc<Entry>> {
        let previous = self.objects.remove(key)?;
        self.unindex(&previous, None);
        if key.resource() == "nodes" {
            self.heartbeats.remove(key.name());
            self.vanished.retain(|_, seen| now.duration_since(*seen) < VANISHED_LIFETIME);
            self.vanished.insert(key.name().into(), now);
            self.record_taints(key.name(), None, now);
        }
        self.countdowns.remove_pod(key);
        self.service_selectors.remove(key);
        self.evictions.remove(key);
        self.rescheduled.remove(key);
        self.record_sleeper(key, None);
        Some(previous)
    }

    fn record_taints(&mut self, name: &str, node: Option<&Node>, now: Timestamp) {
        if self.countdowns.set_node(name, node) {
            for pod in self.pods_by_node.get(name).into_iter().flat_map(BTreeMap::values) {
                self.countdowns.set_pod(pod, now);
            }
        }
    }

    fn record_evictions(&mut self, entry: &Arc<Entry>) {
        let mut known = self.evictions.remove(&entry.key).unwrap_or_default();
        let Some(budget) = decoded::<PodDisruptionBudget>(entry) else { return };
        let Some(pods) = budget.status.as_ref().and_then(|status| status.disrupted_pods.as_ref()) else {
            return;
        };
        let evictions = pods.iter().map(|(name, time)| {
            let second = time.0.as_second();
            let eviction = known.remove(name).filter(|known| known.second == second).unwrap_or_else(|| {
                let pod = self.entry(&key_of::<Pod>(entry.key.namespace(), name));
                Eviction { second, uid: pod.map(|pod| pod.meta.uid.clone()) }
            });
            (name.clone(), eviction)
        });
        let evictions = evictions.collect();
        self.evictions.insert(entry.key.clone(), evictions);
    }

    fn record_sleeper(&mut self, key: &Key, sleeper: Option<Sleeper>) {
        match sleeper {
            Some(sleeper) => {
                self.sleepers.entry(key.namespace().into()).or_default().insert(key.clone(), sleeper);
            }
            None => {
                if let Some(sleepers) = self.sleepers.get_mut(key.namespace()) {
                    sleepers.remove(key);
                    if sleepers.is_empty() {
                        self.sleepers.remove(key.namespace());
                    }
                }
            }
        }
    }

    /// The object's kind, if it has a scale subresource.
    pub fn scaled(&self, entry: &Entry) -> Option<&Served> {
        self.followed.scaled.get(entry.key.resource()).map(AsRef::as_ref)
    }

    /// The workload with this key, if it scales to zero when idle.
    pub fn sleeper(&self, key: &Key) -> Option<&Sleeper> {
        self.sleepers.get(key.namespace())?.get(key)
    }

    /// The workloads behind a Service that scale to zero when idle.
    pub fn sleepers_of<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a Sleeper> {
        let sleepers = self.sleepers.get(service.namespace()).into_iter().flat_map(BTreeMap::values);
        sleepers.filter(|sleeper| sleeper.is_behind(service))
    }

    pub fn entry(&self, key: &Key) -> Option<&Arc<Entry>> {
        self.objects.get(key)
    }

    pub fn get<T: Object>(&self, namespace: &str, name: &str) -> Option<Arc<T>> {
        self.entry(&key_of::<T>(namespace, name)).and_then(decoded::<T>)
    }

    /// The entry with this uid, of any resource.
    pub fn by_uid(&self, uid: &str) -> Option<&Arc<Entry>> {
        self.objects.get(self.by_uid.get(uid)?)
    }

    /// All entries of a resource, or of one of its namespaces, sorted by key.
    pub fn entries(
        &self,
        resource: &str,
        namespace: Option<&str>,
    ) -> impl Iterator<Item = &Arc<Entry>> + use<'_> {
        self.objects.in_scope(resource, namespace)
    }

    /// The entries of a resource in a namespace whose names begin with `prefix`, sorted by key.
    pub fn entries_named(
        &self,
        resource: &str,
        namespace: &str,
        prefix: &str,
    ) -> impl Iterator<Item = &Arc<Entry>> + use<'_> {
        let prefix = [resource, "/", namespace, "/", prefix].concat();
        self.objects.0.get(resource).map(|entries| starting_with(entries, prefix)).into_iter().flatten()
    }

    /// The objects of a kind, in all namespaces or in one.
    pub fn list<T: Object>(&self, namespace: Option<&str>) -> impl Iterator<Item = Arc<T>> + use<'_, T> {
        self.objects.in_scope(&resource_of::<T>(), namespace).filter_map(decoded::<T>)
    }

    /// The number of all objects.
    pub fn object_count(&self) -> usize {
        self.objects.0.values().map(BTreeMap::len).sum()
    }

    /// The keys of all objects.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.objects.keys()
    }

    /// All objects with this uid among their owners, whether it controls them or not.
    pub fn owned_by(&self, uid: &str) -> impl Iterator<Item = &Arc<Entry>> {
        self.by_owner.get(uid).into_iter().flat_map(BTreeMap::values)
    }

    /// The objects of a kind whose controlling owner has this uid.
    pub fn controlled_by<'a, T: Object>(&'a self, uid: &'a str) -> impl Iterator<Item = Arc<T>> + 'a {
        self.entries_controlled_by(resource_of::<T>(), uid).filter_map(decoded::<T>)
    }

    /// The pods whose controlling owner has this uid.
    pub fn pods_controlled_by<'a>(&'a self, uid: &'a str) -> impl Iterator<Item = Member> + 'a {
        self.entries_controlled_by(resource_of::<Pod>(), uid).filter_map(Member::of)
    }

    fn entries_controlled_by<'a>(
        &'a self,
        resource: String,
        uid: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Entry>> + 'a {
        self.owned_by(uid)
            .filter(move |entry| entry.key.resource() == resource)
            .filter(move |entry| controller_of(&entry.meta).is_some_and(|owner| owner.uid == uid))
    }

    /// The objects of a kind in a namespace that have no controlling owner.
    pub fn uncontrolled<T: Object>(&self, namespace: &str) -> impl Iterator<Item = Arc<T>> + use<'_, T> {
        self.uncontrolled.in_scope(&resource_of::<T>(), Some(namespace)).filter_map(decoded::<T>)
    }

    /// The pods in a namespace that have no controlling owner.
    pub fn uncontrolled_pods(&self, namespace: &str) -> impl Iterator<Item = Member> + use<'_> {
        self.uncontrolled.in_scope(&resource_of::<Pod>(), Some(namespace)).filter_map(Member::of)
    }

    pub fn pods_on_node(&self, node: &str) -> impl Iterator<Item = &Arc<Entry>> {
        self.pods_by_node.get(node).into_iter().flat_map(BTreeMap::values)
    }

    /// The pods that have all of `labels`. Searches by the rarest label. Without labels, returns no pods.
    pub fn pods_with_labels<'a>(
        &'a self,
        namespace: &str,
        labels: &'a BTreeMap<String, String>,
    ) -> impl Iterator<Item = Member> + 'a {
        static NONE: Entries = BTreeMap::new();
        let rarest = labels
            .iter()
            .map(|(label, value)| {
                self.pods_by_label.get(&label_key(namespace, label, value)).unwrap_or(&NONE)
            })
            .min_by_key(|entries| entries.len())
            .unwrap_or(&NONE);
        rarest
            .values()
            .filter(|entry| labels.iter().all(|(label, value)| entry.meta.labels.get(label) == Some(value)))
            .filter_map(Member::of)
    }

    /// The Services that select pods with these labels, sorted by name.
    pub fn services_selecting(
        &self,
        namespace: &str,
        pod_labels: &BTreeMap<String, String>,
    ) -> Vec<Arc<Service>> {
        let candidates = self.service_selectors.candidates(namespace, pod_labels).into_iter();
        candidates.filter_map(decoded::<Service>).filter(|service| selects(service, pod_labels)).collect()
    }

    /// All pods in a namespace.
    pub fn pods_in(&self, namespace: &str) -> impl Iterator<Item = Member> + use<'_> {
        self.objects.in_scope(&resource_of::<Pod>(), Some(namespace)).filter_map(Member::of)
    }

    /// The HTTPRoutes of a namespace that list this hostname, sorted by name.
    pub fn routes_with_host(
        &self,
        namespace: &str,
        host: &str,
    ) -> impl Iterator<Item = &Arc<Entry>> + use<'_> {
        self.routes_by_host.get(&host_key(namespace, host)).into_iter().flat_map(BTreeMap::values)
    }

    /// Whether there are any PodDisruptionBudgets.
    pub fn has_budgets(&self) -> bool {
        !self.budgets.is_empty()
    }

    /// The PodDisruptionBudgets in a namespace.
    pub fn budgets_in(&self, namespace: &str) -> impl Iterator<Item = &Arc<Entry>> {
        self.budgets.get(namespace).into_iter().flat_map(BTreeMap::values)
    }

    /// The uid of the pod that a name in the budget's `status.disruptedPods` stands for, if this process has seen that pod.
    pub fn evicted_uid(&self, budget: &Key, pod: &str) -> Option<&str> {
        self.evictions.get(budget)?.get(pod)?.uid.as_deref()
    }

    /// The time at which this process last saw the node's heartbeat change.
    pub fn heartbeat(&self, node: &str) -> Option<Timestamp> {
        self.heartbeats.get(node).copied()
    }

    /// Whether the node's Lease was last renewed before the cluster was restored from a snapshot.
    pub fn is_silent_since_restore(&self, node: &str) -> bool {
        self.is_unchanged_since_restore(&Key::new(LEASES, NODE_LEASE_NAMESPACE, node))
    }

    /// Whether the object was last written before the cluster was restored from a snapshot.
    pub fn is_unchanged_since_restore(&self, key: &Key) -> bool {
        self.entry(key).is_some_and(|entry| entry.revision.is_before_restore(self.revision))
    }

    /// The time at which the pod no longer tolerates its node's `NoExecute` taints; `None` if it may stay.
    pub fn tolerated_until(&self, pod: &Key) -> Option<Timestamp> {
        self.countdowns.deadline(pod)
    }

    /// The time at which the cache got its first object, which is when this member became the leader.
    pub fn started(&self) -> Option<Timestamp> {
        self.started
    }

    /// Since when a node has been missing: the time its recent deletion was seen, or else the cache's start time.
    pub fn missing_since(&self, node: &str) -> Option<Timestamp> {
        self.vanished.get(node).copied().or(self.started)
    }

    /// The time at which the CronJob's schedule changed; `None` if this process has not seen a change.
    pub fn rescheduled(&self, cron_job: &Key) -> Option<Timestamp> {
        self.rescheduled.get(cron_job).copied()
    }

    fn index(&mut self, entry: &Arc<Entry>) {
        let key = &entry.key;
        for owner in entry.meta.owner_references.iter() {
            self.by_owner.entry(owner.uid.clone()).or_default().insert(key.clone(), entry.clone());
        }
        if controller_of(&entry.meta).is_none() {
            self.uncontrolled.insert(entry.clone());
        }
        if !entry.meta.uid.is_empty() && self.by_uid.get(&entry.meta.uid) != Some(key) {
            self.by_uid.insert(entry.meta.uid.clone(), key.clone());
        }
        for host in host_keys(entry) {
            self.routes_by_host.entry(host).or_default().insert(key.clone(), entry.clone());
        }
        if key.resource() == BUDGETS {
            self.budgets.entry(key.namespace().into()).or_default().insert(key.clone(), entry.clone());
        }
        if key.resource() != "pods" {
            return;
        }
        for (label, value) in entry.meta.labels.iter() {
            let label = label_key(&entry.meta.namespace, label, value);
            self.pods_by_label.entry(label).or_default().insert(key.clone(), entry.clone());
        }
        if let Some(node) = node_of(entry) {
            self.pods_by_node.entry(node).or_default().insert(key.clone(), entry.clone());
        }
    }

    /// Removes `old` from the indexes, except where the entry of `new` will replace it.
    fn unindex(&mut self, old: &Arc<Entry>, new: Option<&Arc<Entry>>) {
        let key = &old.key;
        for owner in old.meta.owner_references.iter() {
            let stays =
                new.is_some_and(|new| new.meta.owner_references.iter().any(|other| other.uid == owner.uid));
            if !stays {
                drop_from(&mut self.by_owner, &owner.uid, key);
            }
        }
        if new.is_none_or(|new| controller_of(&new.meta).is_some()) {
            self.uncontrolled.remove(key);
        }
        if new.is_none_or(|new| new.meta.uid != old.meta.uid) {
            self.by_uid.remove(&old.meta.uid);
        }
        for host in host_keys(old) {
            drop_from(&mut self.routes_by_host, &host, key);
        }
        if key.resource() == BUDGETS && new.is_none() {
            drop_from(&mut self.budgets, key.namespace(), key);
        }
        if key.resource() != "pods" {
            return;
        }
        for (label, value) in old.meta.labels.iter() {
            if new.is_none_or(|new| new.meta.labels.get(label) != Some(value)) {
                drop_from(&mut self.pods_by_label, &label_key(&old.meta.namespace, label, value), key);
            }
        }
        if let Some(node) = node_of(old)
            && new.and_then(node_of).is_none_or(|other| other != node)
        {
            drop_from(&mut self.pods_by_node, &node, key);
        }
    }

    fn record_schedule(&mut self, entry: &Arc<Entry>, previous: Option<&Arc<Entry>>, now: Timestamp) {
        let is_cron_job = entry.key.resource() == "cronjobs.batch";
        if is_cron_job && previous.is_some_and(|previous| schedule_of(previous) != schedule_of(entry)) {
            self.rescheduled.insert(entry.key.clone(), now);
        }
    }

    fn record_heartbeat(&mut self, entry: &Arc<Entry>, previous: Option<&Arc<Entry>>, now: Timestamp) {
        let node = entry.key.name();
        match entry.key.resource() {
            "nodes" => {
                self.vanished.remove(node);
                let beat = |entry: &Arc<Entry>| ready_heartbeat(&*decoded::<Node>(entry)?);
                if previous.is_none_or(|previous| beat(previous) != beat(entry)) {
                    self.heartbeats.insert(node.into(), now);
                }
            }
            LEASES if entry.key.namespace() == NODE_LEASE_NAMESPACE => {
                self.heartbeats.insert(node.into(), now);
            }
            _ => (),
        }
    }
}

/// The schedule and time zone of a CronJob.
fn schedule_of(entry: &Arc<Entry>) -> Option<(String, Option<String>)> {
    let cron_job = decoded::<CronJob>(entry)?;
    Some((cron_job.spec.schedule.clone(), cron_job.spec.time_zone.clone()))
}

/// The owner that controls the object.
pub fn controller_of(meta: &Meta) -> Option<&OwnerReference> {
    naru_model::owner::controller_among(&meta.owner_references)
}

fn ready_heartbeat(node: &Node) -> Option<Timestamp> {
    let conditions = node.status.as_ref()?.conditions.as_ref();
    naru_model::condition::find(conditions, "Ready")?.last_heartbeat_time.as_ref().map(|time| time.0)
}

fn node_of(pod: &Arc<Entry>) -> Option<String> {
    brief(pod)?.node_name.as_deref().map(Into::into)
}

fn host_key(namespace: &str, host: &str) -> String {
    [namespace, "/", host].concat()
}

/// The [`host_key`] of each hostname, if the entry is an HTTPRoute.
fn host_keys(entry: &Entry) -> Vec<String> {
    if entry.key.resource() != HTTP_ROUTES {
        return Vec::new();
    }
    let Ok(route) = entry.brief::<HttpRoute>() else { return Vec::new() };
    route.spec.hostnames.iter().map(|host| host_key(entry.key.namespace(), host)).collect()
}

/// The entries whose keys start with `prefix`. They are adjacent, because keys are sorted as text.
fn starting_with(entries: &Entries, prefix: String) -> impl Iterator<Item = &Arc<Entry>> + use<'_> {
    entries
        .range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded))
        .take_while(move |(key, _)| key.as_str().starts_with(&prefix))
        .map(|(_, entry)| entry)
}
