//! Turns NetworkPolicies into rules for the pods of this node.
//!
//! Most clusters have no policies, so pods and nodes are only watched once there is one. A tenant counts as a policy.
//! Of a pod, little is kept: pods with the
//! same labels and ports share them.
//!
//! The data plane lets a running pod keep its rules unless it gets others. So without policies, the node's own pods are
//! listed once, to lift the restrictions of those that are still in the API.
//!
//! No pod starts before the data plane knows the rules for it, and no container before the rules for others name the pod's address:
//! workers wait at the [`PolicyGate`].

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use futures::{
    StreamExt as _,
    stream::{BoxStream, SelectAll},
};
use k8s_openapi::api::{
    core::v1::{Namespace, Node, ObjectReference, Pod as ApiPod},
    networking::v1::NetworkPolicy,
};
use kube::{api::ApiResource, runtime::watcher};
use naru_model::network_policy::{
    Cluster, Compiled, Key, Labels, MAX_CHAIN_ENTRIES, MAX_RANGES, MAX_RULES, Names, NodeAddresses, Part,
    Pod, PodTemplate, Protocol, with_twin,
};
use naru_model::tenant::is_tenant;
use naru_protocol::dataplane::{self as wire, update_request::Update};
use serde::Deserialize;
use tokio::{sync::watch, task::JoinHandle, time::Instant};

use super::{node_feed, single_objects::apply_event};
use crate::{
    cluster::{KubeClient, Listed},
    status::{EventKind, Events},
};

/// The debounce delay: changes within it are compiled together.
const DELAY: Duration = Duration::from_millis(20);
/// In large clusters, the delay is the duration of the last compilation times this factor.
const REST: u32 = 4;
/// The maximum size of a message to the data plane, in bytes. gRPC allows 4 MiB by default.
const MAX_PIECE: usize = 1 << 20;

/// Applies an event of a watch, and returns whether rules may have changed.
type ApplyEvent = Box<dyn FnOnce(&mut Objects) -> bool + Send>;

/// The pods whose NetworkPolicy rules the data plane has applied.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum RuledPods {
    #[default]
    None,
    /// All pods, because there are no policies or tenants. It has the namespaces that the node knows.
    All(Arc<HashSet<String>>),
    /// These pods, by uid, each with the addresses under which it appears in other pods' rules.
    Some(Arc<HashMap<Box<str>, Box<[IpAddr]>>>),
}

/// Delays a pod's start until the data plane has applied its NetworkPolicy rules.
#[derive(Default)]
pub struct PolicyGate(watch::Sender<RuledPods>);

impl PolicyGate {
    /// `tenant` is the pod's namespace, if that was a tenant's when the pod was created. The node may not know it yet.
    pub async fn wait(&self, uid: &str, tenant: Option<&str>) {
        self.wait_for(uid, tenant, |_| true).await;
    }

    /// Waits until the rules of this node's other pods include the address of the pod `uid`, so that it may connect to
    /// them.
    pub async fn wait_for_address(&self, uid: &str, address: IpAddr) {
        self.wait_for(uid, None, |known| known.contains(&address)).await;
    }

    async fn wait_for(&self, uid: &str, tenant: Option<&str>, is_enough: impl Fn(&[IpAddr]) -> bool) {
        let is_ruled = |ruled: &RuledPods| match ruled {
            RuledPods::None => false,
            RuledPods::All(namespaces) => tenant.is_none_or(|name| namespaces.contains(name)),
            RuledPods::Some(pods) => pods.get(uid).is_some_and(|known| is_enough(known)),
        };
        let _ = self.0.subscribe().wait_for(is_ruled).await; // The sender lives as long as `self`.
    }

    /// Whether there are policies in the cluster, or that is still unknown.
    pub fn is_closed(&self) -> bool {
        !matches!(*self.0.borrow(), RuledPods::All(_))
    }

    pub fn open_for(&self, pods: RuledPods) {
        self.0.send_replace(pods);
    }
}

/// The cluster's NetworkPolicies and the rules compiled from them.
pub struct Policies {
    client: KubeClient,
    events: Events,
    scope: Scope,
    /// The watched objects. Moved out during a compilation.
    objects: Objects,
    /// Events of policies and namespaces.
    policy_events: BoxStream<'static, ApplyEvent>,
    /// Whether `other_events` are those for a cluster with policies.
    has_policies: bool,
    /// Events of pods and nodes. Without policies, only those of one list of this node's pods.
    other_events: SelectAll<BoxStream<'static, ApplyEvent>>,
    /// When the next compilation is due.
    compile_at: Option<Instant>,
    compiling: Option<JoinHandle<Compilation>>,
    /// The time that the last compilation took.
    compile_time: Duration,
    /// The rules, as they were last compiled. `None` before the first time.
    parts: Option<Arc<Parts>>,
    /// The pods that the last compilation covered.
    ruled: RuledPods,
    /// The policies that are ignored because they exceed the budget of their namespace, sorted.
    ignored: Vec<Key>,
}

type Parts = BTreeMap<String, Part>;

/// The result of a compilation.
struct Compilation {
    objects: Objects,
    parts: Parts,
    ignored: Vec<Key>,
    ruled: RuledPods,
    /// The changes relative to the previous rule table.
    updates: Vec<Update>,
    time: Duration,
}

/// Selects the pods for which rules are compiled.
#[derive(Debug, Clone)]
pub struct Scope {
    pub node_name: String,
    /// Whether pods of other nodes get rules here, too. In network mode `loopback`, only the client's side can refuse a
    /// connection. And the nodes of one host accept connections to Services for each other.
    pub has_all_pods: bool,
}

#[derive(Default)]
struct Objects {
    policies: Listed<Key, Arc<NetworkPolicy>>,
    namespaces: Listed<String, Labels>,
    terminating_namespaces: HashSet<String>,
    nodes: Listed<String, NodeAddresses>,
    /// The policies of the last compilation.
    in_force: BTreeMap<Key, Arc<NetworkPolicy>>,
    pods: Listed<Key, Pod>,
    templates: HashSet<Arc<PodTemplate>>,
    names: Names,
}

impl Objects {
    fn are_complete(&self) -> bool {
        self.policies.is_complete()
            && self.pods.is_complete()
            && self.namespaces.is_complete()
            && (self.nodes.is_complete() || !self.has_policies())
    }

    fn has_policies(&self) -> bool {
        !self.policies.objects().is_empty() || self.namespaces.objects().values().any(is_tenant)
    }

    /// Updates the policies in force. The deletion of a namespace removes its pods before its policies, but their watches
    /// may report that in the other order, which would free a pod that still runs.
    fn update_in_force(&mut self) {
        let Self { policies, namespaces, terminating_namespaces, in_force, pods, .. } = self;
        terminating_namespaces.retain(|name| namespaces.objects().contains_key(name));
        in_force.retain(|(namespace, _), _| {
            let first_pod = || pods.objects().range((namespace.clone(), String::new())..).next();
            let is_deleted =
                terminating_namespaces.contains(namespace) || !namespaces.objects().contains_key(namespace);
            is_deleted && first_pod().is_some_and(|(key, _)| key.0 == *namespace)
        });
        in_force.extend(policies.objects().clone());
    }
}

impl Policies {
    pub fn new(client: KubeClient, scope: Scope, events: Events) -> Self {
        let policy_events = client.watch::<NetworkPolicy>(config());
        let policy_events = policy_events.map(|event| -> ApplyEvent {
            Box::new(move |objects| {
                // 403: a cluster other than Naru's may not let nodes read policies, and enforces them by other means.
                // After the first list it is an error, and the known policies stay in force.
                let absent: &[u16] = if objects.policies.is_complete() { &[] } else { &[403, 404] };
                apply_event(&mut objects.policies, event, absent, |policy: NetworkPolicy| {
                    let key = (
                        policy.metadata.namespace.clone().unwrap_or_default(),
                        policy.metadata.name.clone().unwrap_or_default(),
                    );
                    (key, Some(Arc::new(policy)))
                })
            })
        });
        Self {
            policy_events: futures::stream::select(policy_events, Self::watch_namespaces(&client)).boxed(),
            client,
            events,
            scope,
            objects: Objects::default(),
            has_policies: false,
            other_events: SelectAll::new(),
            compile_at: None,
            compiling: None,
            compile_time: Duration::ZERO,
            parts: None,
            ruled: RuledPods::None,
            ignored: Vec::new(),
        }
    }

    /// Waits for new rules, and returns the changes; `None` when the first policy appears, whose rules are not known
    /// yet. Cancel-safe.
    pub async fn changed(&mut self) -> Option<Vec<Update>> {
        loop {
            if let Some(compiling) = &mut self.compiling {
                let compiled = compiling.await.expect("compiling does not panic");
                self.compiling = None;
                return Some(self.take(compiled));
            }
            let apply = tokio::select! {
                Some(apply) = self.policy_events.next() => apply,
                Some(apply) = self.other_events.next(), if !self.other_events.is_empty() => apply,
                () = tokio::time::sleep_until(self.compile_at.unwrap_or_else(Instant::now)),
                    if self.compile_at.is_some() =>
                {
                    self.compile_at = None;
                    if self.objects.are_complete() {
                        let (objects, old) = (std::mem::take(&mut self.objects), self.parts.clone());
                        let compile = move || objects.compile(old.as_deref());
                        // Off the async threads: in large clusters, it takes a while.
                        self.compiling = Some(tokio::task::spawn_blocking(compile));
                    }
                    continue;
                }
            };
            if apply(&mut self.objects) {
                let is_first = self.follow_others();
                if is_first {
                    self.ruled = RuledPods::None;
                }
                // Pods wait for the first rules.
                let is_urgent = self.ruled == RuledPods::None;
                let delay = if is_urgent { Duration::ZERO } else { DELAY.max(self.compile_time * REST) };
                self.compile_at.get_or_insert_with(|| Instant::now() + delay);
                if is_first {
                    return None;
                }
            }
        }
    }

    fn take(&mut self, compiled: Compilation) -> Vec<Update> {
        let Compilation { objects, parts, ignored, ruled, updates, time } = compiled;
        for key in ignored.iter().filter(|key| self.ignored.binary_search(key).is_err()) {
            let uid = objects.policies.objects().get(key).and_then(|policy| policy.metadata.uid.clone());
            let policy = ObjectReference {
                api_version: Some("networking.k8s.io/v1".to_owned()),
                kind: Some("NetworkPolicy".to_owned()),
                namespace: Some(key.0.clone()),
                name: Some(key.1.clone()),
                uid,
                ..ObjectReference::default()
            };
            let message = format!(
                "The rules are ignored, so that they allow nothing: the policies of this namespace have more than {MAX_RULES} rules, \
                 ports and selectors, or need more than {MAX_RANGES} address ranges or {MAX_CHAIN_ENTRIES} rules and ports for \
                 their pods on this node; merge or remove some"
            );
            self.events.object(policy, EventKind::Warning, "TooManyRules", message);
        }
        (self.objects, self.parts, self.ignored) = (objects, Some(Arc::new(parts)), ignored);
        (self.ruled, self.compile_time) = (ruled, time);
        updates
    }

    /// Starts and stops the other watches. Returns whether the first policy has just appeared.
    fn follow_others(&mut self) -> bool {
        let has_policies = self.objects.has_policies();
        let is_changed = std::mem::replace(&mut self.has_policies, has_policies) != has_policies;
        if is_changed {
            self.other_events.clear();
            let Objects { policies, namespaces, terminating_namespaces, .. } =
                std::mem::take(&mut self.objects);
            self.objects = Objects { policies, namespaces, terminating_namespaces, ..Objects::default() };
        }
        if has_policies {
            if is_changed {
                let watches = [self.watch_pods(config()), self.watch_nodes()];
                self.other_events.extend(watches);
            }
        } else if self.objects.pods.is_complete() {
            self.other_events.clear();
        } else if self.other_events.is_empty() {
            let own = config().fields(&format!("spec.nodeName={}", self.scope.node_name));
            self.other_events.push(self.watch_pods(own));
        }
        has_policies && is_changed
    }

    fn watch_nodes(&self) -> BoxStream<'static, ApplyEvent> {
        let events = self.client.watch::<Node>(config()).map(|event| -> ApplyEvent {
            // 403: a cluster other than Naru's may not let a node read the others.
            Box::new(move |objects| apply_event(&mut objects.nodes, event, &[403], node_addresses))
        });
        events.boxed()
    }

    fn watch_pods(&self, config: watcher::Config) -> BoxStream<'static, ApplyEvent> {
        let events = self.client.watch_custom::<WatchedPod>(&ApiResource::erase::<ApiPod>(&()), config);
        let scope = self.scope.clone();
        let events = events.map(move |event| -> ApplyEvent {
            let scope = scope.clone();
            Box::new(move |objects| {
                let Objects { pods, templates, .. } = objects;
                apply_event(pods, event, &[], |pod| pod.read(&scope, templates))
            })
        });
        events.boxed()
    }

    fn watch_namespaces(client: &KubeClient) -> BoxStream<'static, ApplyEvent> {
        let events = client.watch::<Namespace>(config());
        let events = events.map(|event| -> ApplyEvent {
            Box::new(move |objects| {
                // 403: as for policies.
                let absent: &[u16] = if objects.namespaces.is_complete() { &[] } else { &[403] };
                apply_event(&mut objects.namespaces, event, absent, |namespace: Namespace| {
                    let name = namespace.metadata.name.unwrap_or_default();
                    if namespace.metadata.deletion_timestamp.is_none() {
                        objects.terminating_namespaces.remove(&name);
                    } else {
                        objects.terminating_namespaces.insert(name.clone());
                    }
                    (name, Some(namespace.metadata.labels.unwrap_or_default()))
                })
            })
        });
        events.boxed()
    }

    /// All compiled rules, for a new stream. Empty before the first compilation: the data plane then keeps the rules
    /// from an earlier agent.
    pub fn all(&self) -> Vec<Update> {
        self.parts.as_deref().map(all).unwrap_or_default()
    }

    /// The pods that may start once the data plane has got [`Self::all`].
    pub fn ruled_pods(&self) -> RuledPods {
        self.ruled.clone()
    }
}

impl Objects {
    fn compile(mut self, old: Option<&Parts>) -> Compilation {
        let began = Instant::now();
        self.templates.retain(|template| Arc::strong_count(template) > 1);
        self.update_in_force();
        let cluster = Cluster {
            policies: &self.in_force,
            nodes: self.nodes.objects(),
            namespaces: self.namespaces.objects(),
            pods: self.pods.objects(),
        };
        let Compiled { parts, ignored, contested } = cluster.compile(&mut self.names);
        let updates = match old {
            Some(old) => {
                let gone = old.keys().filter(|name| !parts.contains_key(*name)).cloned();
                let changed = parts.iter().filter(|(name, part)| old.get(*name) != Some(part));
                gone.map(Update::DeletePolicy).chain(changed.flat_map(upsert)).collect()
            }
            None => all(&parts),
        };
        let ruled = if self.has_policies() {
            // The rules of a pod are not final while its namespace is unknown.
            let pods =
                self.pods.objects().iter().filter(|(key, _)| self.namespaces.objects().contains_key(&key.0));
            let pods = pods.map(|(_, pod)| pod).filter(|pod| pod.is_ruled);
            let known = |pod: &Pod| {
                let addresses = pod.addresses.iter().filter(|address| !contested.contains(*address));
                (pod.uid.clone(), addresses.copied().collect())
            };
            RuledPods::Some(Arc::new(pods.map(known).collect()))
        } else {
            RuledPods::All(Arc::new(self.namespaces.objects().keys().cloned().collect()))
        };
        Compilation { objects: self, parts, ignored, ruled, updates, time: began.elapsed() }
    }
}

fn all(parts: &Parts) -> Vec<Update> {
    let reset = Update::ResetPolicies(wire::PoliciesReset {});
    std::iter::once(reset).chain(parts.iter().flat_map(upsert)).collect()
}

/// The table entry, split into chunks that fit into a message.
fn upsert((name, part): (&String, &Part)) -> Vec<Update> {
    let json = serde_json::to_vec(part).expect("a part has only text keys");
    let pieces = json.chunks(MAX_PIECE);
    let last = pieces.len() - 1;
    let piece = |(index, json): (usize, &[u8])| {
        let (name, json) = (name.clone(), json.to_vec());
        Update::UpsertPolicy(wire::PolicyPart { name, json, has_more: index < last })
    };
    pieces.enumerate().map(piece).collect()
}

fn node_addresses(node: Node) -> (String, Option<NodeAddresses>) {
    let listed = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    let listed = listed.filter_map(|entry| entry.address.parse().ok()).collect();
    let (name, range) = node_feed::node_range(node);
    let addresses = range.and_then(|range| {
        let (first, _) = range.pod_cidr.split_once('/')?;
        Some(NodeAddresses { own: range.address.parse().ok()?, in_tunnel: first.parse().ok()?, listed })
    });
    (name, addresses)
}

fn config() -> watcher::Config {
    watcher::Config::default().page_size(2000)
}

/// The fields of a pod that NetworkPolicies need.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct WatchedPod {
    metadata: Metadata,
    spec: Spec,
    status: Status,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Metadata {
    namespace: String,
    name: String,
    uid: String,
    labels: Labels,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Spec {
    node_name: String,
    host_network: bool,
    containers: Vec<Container>,
    init_containers: Vec<Container>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Container {
    ports: Vec<Port>,
    restart_policy: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Port {
    name: String,
    protocol: String,
    container_port: u16,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Status {
    phase: String,
    #[serde(rename = "podIPs")]
    pod_ips: Vec<PodIp>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PodIp {
    ip: String,
}

impl WatchedPod {
    fn read(self, scope: &Scope, templates: &mut HashSet<Arc<PodTemplate>>) -> (Key, Option<Pod>) {
        let Self { metadata, spec, status } = self;
        let is_over = matches!(status.phase.as_str(), "Succeeded" | "Failed");
        let addresses = status.pod_ips.iter().filter(|_| !is_over && !spec.host_network);
        let addresses = addresses.filter_map(|address| address.ip.parse::<IpAddr>().ok());
        let mut addresses: Vec<_> = addresses.flat_map(with_twin).collect();
        addresses.sort_unstable();
        addresses.dedup();
        let sidecars = spec.init_containers.iter().filter(|container| container.restart_policy == "Always");
        let mut template = PodTemplate { labels: metadata.labels, ports: BTreeMap::new() };
        for port in spec.containers.iter().chain(sidecars).flat_map(|container| &container.ports) {
            let protocol = Protocol::parse(&port.protocol).filter(|_| !port.name.is_empty());
            if let Some(protocol) = protocol {
                // If several ports have the same name, the first wins.
                template.ports.entry((protocol, port.name.clone())).or_insert(port.container_port);
            }
        }
        let template = templates.get(&template).cloned().unwrap_or_else(|| {
            let template = Arc::new(template);
            templates.insert(template.clone());
            template
        });
        let pod = Pod {
            uid: metadata.uid.into(),
            template,
            addresses: addresses.into(),
            is_ruled: scope.has_all_pods || spec.node_name == scope.node_name,
        };
        ((metadata.namespace, metadata.name), Some(pod))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use naru_model::network_policy::Rule;
    use serde_json::json;

    use super::*;

    #[test]
    fn pods_with_the_same_labels_share_them() {
        let scope = Scope { node_name: "amber".to_owned(), has_all_pods: false };
        let mut templates = HashSet::new();
        let mut read = |name: &str, node: &str, phase: &str| {
            let pod = json!({
                "metadata": { "name": name, "namespace": "shop", "uid": name, "labels": { "app": "back" } },
                "spec": { "nodeName": node, "containers": [{ "ports": [{ "name": "web", "containerPort": 80 }] }] },
                "status": { "phase": phase, "podIP": "127.5.0.1", "podIPs": [{ "ip": "127.5.0.1" }] },
            });
            let pod: WatchedPod = serde_json::from_value(pod).unwrap();
            pod.read(&scope, &mut templates).1.unwrap()
        };
        let (one, two) = (read("one", "amber", "Running"), read("two", "birch", "Failed"));
        assert!(Arc::ptr_eq(&one.template, &two.template));
        assert_eq!(one.template.ports[&(Protocol::Tcp, "web".to_owned())], 80);
        assert_eq!((one.addresses.len(), two.addresses.len()), (1, 0));
        assert!(one.is_ruled && !two.is_ruled);
    }

    #[test]
    fn a_pod_waits_for_its_rules() {
        let gate = PolicyGate::default();
        let may_start = |uid| gate.wait(uid, None).now_or_never().is_some();
        let is_known =
            |address: [u8; 4]| gate.wait_for_address("one", address.into()).now_or_never().is_some();
        assert!(!may_start("one"));
        let known: Box<[IpAddr]> = [IpAddr::from([10, 5, 0, 1])].into();
        gate.open_for(RuledPods::Some(Arc::new([(Box::from("one"), known)].into())));
        assert!(may_start("one") && !may_start("two"));
        assert!(is_known([10, 5, 0, 1]) && !is_known([10, 5, 0, 2]));
        gate.open_for(RuledPods::None);
        assert!(!may_start("one"));
        gate.open_for(RuledPods::All(Arc::new(["former".to_owned()].into())));
        let has_rules = |tenant| gate.wait("two", Some(tenant)).now_or_never().is_some();
        assert!(has_rules("former") && !has_rules("new"));
        assert!(may_start("two") && is_known([10, 5, 0, 2]));
    }

    #[test]
    fn a_large_part_comes_in_pieces() {
        let name = "x".repeat(MAX_PIECE * 2);
        let rule = Rule { peers: Some(name), ports: Vec::new() };
        let updates = upsert((&"1".to_owned(), &Part::Rules(vec![rule])));
        let pieces = updates.iter().map(|update| match update {
            Update::UpsertPolicy(piece) => (piece.json.len() <= MAX_PIECE, piece.has_more),
            _ => panic!("{update:?}"),
        });
        assert_eq!(pieces.collect::<Vec<_>>(), [(true, true), (true, true), (true, false)]);
    }

    #[test]
    fn the_policies_of_a_terminating_namespace_outlast_its_pods() {
        for is_terminating in [false, true] {
            let (mut objects, key) = (Objects::default(), ("shop".to_owned(), "web".to_owned()));
            let pod =
                Pod { uid: "u".into(), template: Arc::default(), addresses: Box::default(), is_ruled: true };
            objects.namespaces.set(key.0.clone(), Some(Labels::new()));
            objects.terminating_namespaces.extend(is_terminating.then(|| key.0.clone()));
            objects.pods.set(key.clone(), Some(pod));
            objects.policies.set(key.clone(), Some(Arc::default()));
            objects.update_in_force();
            objects.policies.set(key.clone(), None);
            objects.update_in_force();
            assert_eq!(objects.in_force.contains_key(&key), is_terminating);
            objects.pods.set(key, None);
            objects.update_in_force();
            assert!(objects.in_force.is_empty());
        }
    }
}
