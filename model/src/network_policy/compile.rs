//! Compiles NetworkPolicies, pods and namespaces into rules.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::IpAddr,
    sync::Arc,
};

use k8s_openapi::{
    api::networking::v1::{
        NetworkPolicy, NetworkPolicyEgressRule, NetworkPolicyIngressRule, NetworkPolicyPeer,
        NetworkPolicyPort, NetworkPolicySpec,
    },
    apimachinery::pkg::{apis::meta::v1::LabelSelector, util::intstr::IntOrString},
};

use super::{
    addresses::{AddressRange, ranges_of},
    table::{Part, PodRules, PortRange, Protocol, Rule, pod_part},
};
use crate::selector::Selector;

/// The limit per namespace on the total number of policies, rules, ports and selectors. Each selector is matched
/// against all pods, and no user may overload the nodes with that.
pub const MAX_RULES: usize = 2000;

pub type Labels = BTreeMap<String, String>;

/// Namespace and name.
pub type Key = (String, String);

/// The fields of a pod that NetworkPolicies need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    pub uid: Box<str>,
    pub template: Arc<PodTemplate>,
    /// Empty if the pod has no addresses of its own, or no longer uses them.
    pub addresses: Box<[IpAddr]>,
    /// Whether rules are compiled for this pod, because it runs on the node that the table is for.
    pub is_ruled: bool,
}

/// The labels and named ports of a pod, which many pods share.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct PodTemplate {
    pub labels: Labels,
    /// The named container ports.
    pub ports: NamedPorts,
}

type NamedPorts = BTreeMap<(Protocol, String), u16>;

/// The API objects from which rules are compiled.
#[derive(Debug, Clone, Copy)]
pub struct Cluster<'a> {
    pub policies: &'a BTreeMap<Key, Arc<NetworkPolicy>>,
    /// The labels of each namespace.
    pub namespaces: &'a BTreeMap<String, Labels>,
    pub pods: &'a BTreeMap<Key, Pod>,
}

/// Short names for table entries. An entry keeps its name as long as it stands for the same policy or peers.
#[derive(Debug, Default)]
pub struct Names {
    /// Names by the policy or peers that they stand for.
    known: HashMap<String, String>,
    last: u64,
}

impl Names {
    fn of(&mut self, meaning: String) -> String {
        let Self { known, last } = self;
        let new = || {
            *last += 1;
            last.to_string()
        };
        known.entry(meaning).or_insert_with(new).clone()
    }
}

/// The rule table compiled from the NetworkPolicies.
#[derive(Debug, Default)]
pub struct Compiled {
    pub parts: BTreeMap<String, Part>,
    /// Policies beyond [`MAX_RULES`]. Their pods are isolated, but their rules allow nothing.
    pub ignored: Vec<Key>,
    /// Addresses that several pods seem to have. After a node restart, the API server still reports the old address of
    /// some pods, which may be another pod's by now. Such an address belongs to no pod until the conflict is resolved.
    pub contested: HashSet<IpAddr>,
}

impl<'a> Cluster<'a> {
    /// Compiles the policies. Pass the `names` from the previous call, so that table entries keep their names.
    pub fn compile(self, names: &mut Names) -> Compiled {
        let mut compiler =
            Compiler { cluster: self, contested: contested(self.pods), names, parts: BTreeMap::new() };
        let mut pods = BTreeMap::new();
        let mut sizes = BTreeMap::<_, usize>::new();
        let mut ignored = Vec::new();
        for (key, policy) in self.policies {
            compiler.parts.insert("in use".to_owned(), Part::InUse);
            let Some(spec) = &policy.spec else { continue };
            let (size, total) = (size(spec), sizes.entry(&key.0).or_default());
            let is_ignored = *total + size > MAX_RULES;
            *total += if is_ignored { 0 } else { size };
            let selected = selector(spec.pod_selector.as_ref());
            let is_ruled = |pod: &&Pod| pod.is_ruled && selected.matches(&pod.template.labels);
            let ruled: Vec<&Pod> = self.pods_in(&key.0).filter(is_ruled).collect();
            if ruled.is_empty() {
                continue;
            }
            if is_ignored {
                ignored.push(key.clone());
            }
            let has_type =
                |wanted: &str| spec.policy_types.iter().flatten().any(|policy_type| policy_type == wanted);
            if has_type("Ingress") {
                let rules = spec.ingress.as_deref().filter(|_| !is_ignored).unwrap_or_default();
                let mut ports = rules.iter().flat_map(|rule| rule.ports.iter().flatten());
                let has_names = ports.any(|port| matches!(port.port, Some(IntOrString::String(_))));
                // A named port is resolved separately for each pod.
                let (unnamed, mut parts) = (NamedPorts::new(), BTreeMap::new());
                for &pod in &ruled {
                    let ports = if has_names { &pod.template.ports } else { &unnamed };
                    let part = parts.entry(ports).or_insert_with(|| compiler.ingress(key, rules, ports));
                    rules_of(&mut pods, pod).ingress.get_or_insert_default().insert(part.clone());
                }
            }
            if has_type("Egress") {
                let rules = spec.egress.as_deref().filter(|_| !is_ignored).unwrap_or_default();
                let part = compiler.egress(key, rules);
                for &pod in &ruled {
                    rules_of(&mut pods, pod).egress.get_or_insert_default().insert(part.clone());
                }
            }
        }
        let Compiler { names, mut parts, contested, .. } = compiler;
        names.known.retain(|_, name| parts.contains_key(name));
        parts.extend(pods.into_iter().map(|(uid, rules)| (pod_part(uid), Part::Pod(rules))));
        Compiled { parts, ignored, contested }
    }

    fn pods_in(self, namespace: &str) -> impl Iterator<Item = &'a Pod> {
        let from_there = self.pods.range((namespace.to_owned(), String::new())..);
        from_there.take_while(move |((of, _), _)| of == namespace).map(|(_, pod)| pod)
    }

    /// The pods that these peers select; all if there are no peers.
    fn pods_of(self, namespace: &str, peers: &[NetworkPolicyPeer]) -> Vec<&'a Pod> {
        if peers.is_empty() {
            return self.pods.values().collect();
        }
        let selectors = peers.iter().filter(|peer| peer.ip_block.is_none()).map(|peer| {
            let namespaces = peer.namespace_selector.as_ref().map(|namespaces| selector(Some(namespaces)));
            (namespaces, selector(peer.pod_selector.as_ref()))
        });
        let selectors: Vec<_> = selectors.collect();
        let mut found = Vec::new();
        for (name, labels) in self.namespaces {
            let is_selected = |namespaces: Option<&Selector>| {
                namespaces.map_or(name == namespace, |namespaces| namespaces.matches(labels))
            };
            let here = selectors.iter().filter(|(namespaces, _)| is_selected(namespaces.as_ref()));
            let here: Vec<_> = here.map(|(_, pods)| pods).collect();
            if !here.is_empty() {
                let is_peer = |pod: &&Pod| here.iter().any(|pods| pods.matches(&pod.template.labels));
                found.extend(self.pods_in(name).filter(is_peer));
            }
        }
        found
    }
}

/// Builds the table entries that pods share.
struct Compiler<'a, 'b> {
    cluster: Cluster<'a>,
    /// As in [`Compiled`].
    contested: HashSet<IpAddr>,
    names: &'b mut Names,
    parts: BTreeMap<String, Part>,
}

impl Compiler<'_, '_> {
    /// Adds a policy's ingress rules for pods with these named ports. Returns the name of the table entry.
    fn ingress(&mut self, key: &Key, rules: &[NetworkPolicyIngressRule], named: &NamedPorts) -> String {
        let (namespace, name) = key;
        let mut compiled = Vec::new();
        for rule in rules {
            let ports = Ports::new(rule.ports.as_deref().unwrap_or_default());
            let named = ports.names.iter().filter_map(|name| port_of(named, name));
            if let Some(ports) = ports.with(named) {
                let peers = self.peers(namespace, rule.from.as_deref().unwrap_or_default());
                compiled.push(Rule { peers, ports });
            }
        }
        self.add(format!("ingress {namespace}/{name} {named:?}"), Part::Rules(compiled))
    }

    /// Adds a policy's egress rules. Returns the name of the table entry.
    fn egress(&mut self, key: &Key, rules: &[NetworkPolicyEgressRule]) -> String {
        let (namespace, name) = key;
        let mut compiled = Vec::new();
        for rule in rules {
            let to = rule.to.as_deref().unwrap_or_default();
            let ports = Ports::new(rule.ports.as_deref().unwrap_or_default());
            for (range, servers) in self.servers(namespace, to, &ports.names) {
                let meaning = format!("{range} {:?} {}", ports.names, meaning(namespace, to));
                let peers = self.add(meaning, Part::Peers(servers.into_iter().collect()));
                compiled.push(Rule { peers: Some(peers), ports: vec![range] });
            }
            if let Some(ports) = ports.with([]) {
                compiled.push(Rule { peers: self.peers(namespace, to), ports });
            }
        }
        self.add(format!("egress {namespace}/{name}"), Part::Rules(compiled))
    }

    fn add(&mut self, meaning: String, part: Part) -> String {
        let name = self.names.of(meaning);
        self.parts.insert(name.clone(), part);
        name
    }

    /// The name of the table entry with the addresses of these peers. `None` if any peer is allowed.
    fn peers(&mut self, namespace: &str, peers: &[NetworkPolicyPeer]) -> Option<String> {
        if peers.is_empty() {
            return None;
        }
        let name = self.names.of(meaning(namespace, peers));
        if !self.parts.contains_key(&name) {
            let blocks = peers.iter().filter_map(|peer| peer.ip_block.as_ref()).flat_map(ranges_of);
            let pods = self.cluster.pods_of(namespace, peers);
            let pods = pods.into_iter().flat_map(|pod| self.ranges(pod));
            let addresses = blocks.chain(pods).collect();
            self.parts.insert(name.clone(), Part::Peers(addresses));
        }
        Some(name)
    }

    /// Resolves named ports: for each port number, the addresses of the peer pods on which one of `names` maps to it.
    fn servers(
        &self,
        namespace: &str,
        peers: &[NetworkPolicyPeer],
        names: &[(Protocol, String)],
    ) -> BTreeMap<PortRange, Vec<AddressRange>> {
        let mut servers = BTreeMap::<_, Vec<_>>::new();
        if names.is_empty() {
            return servers;
        }
        for pod in self.cluster.pods_of(namespace, peers) {
            for range in names.iter().filter_map(|name| port_of(&pod.template.ports, name)) {
                servers.entry(range).or_default().extend(self.ranges(pod));
            }
        }
        servers
    }

    fn ranges(&self, pod: &Pod) -> impl Iterator<Item = AddressRange> {
        let certain = pod.addresses.iter().filter(move |address| !self.contested.contains(*address));
        certain.map(|address| (*address, *address))
    }
}

fn contested(pods: &BTreeMap<Key, Pod>) -> HashSet<IpAddr> {
    let mut seen = HashSet::new();
    let addresses = pods.values().flat_map(|pod| pod.addresses.iter().copied());
    addresses.filter(|address| !seen.insert(*address)).collect()
}

/// How much the policy counts towards its namespace's [`MAX_RULES`]. IP blocks are cheap and do not count.
fn size(spec: &NetworkPolicySpec) -> usize {
    let size = |peers: Option<&[NetworkPolicyPeer]>, ports: Option<&[NetworkPolicyPort]>| {
        let selectors = peers.unwrap_or_default().iter().filter(|peer| peer.ip_block.is_none());
        1 + selectors.count() + ports.unwrap_or_default().len()
    };
    let ingress = spec.ingress.iter().flatten().map(|rule| size(rule.from.as_deref(), rule.ports.as_deref()));
    let egress = spec.egress.iter().flatten().map(|rule| size(rule.to.as_deref(), rule.ports.as_deref()));
    1 + ingress.chain(egress).sum::<usize>()
}

/// A key that is equal for identical peer lists. It includes the namespace only if the peers depend on it.
fn meaning(namespace: &str, peers: &[NetworkPolicyPeer]) -> String {
    let is_local = peers.iter().any(|peer| peer.ip_block.is_none() && peer.namespace_selector.is_none());
    let peers = serde_json::to_string(peers).expect("peers have only text keys");
    format!("peers {} {peers}", if is_local { namespace } else { "" })
}

/// The ports of a rule.
struct Ports {
    is_any: bool,
    ranges: Vec<PortRange>,
    names: Vec<(Protocol, String)>,
}

impl Ports {
    fn new(ports: &[NetworkPolicyPort]) -> Self {
        let (mut ranges, mut names) = (Vec::new(), Vec::new());
        for port in ports {
            let protocol = Protocol::parse(port.protocol.as_deref().unwrap_or_default());
            let Some(protocol) = protocol else { continue };
            match &port.port {
                None => ranges.push(PortRange::all(protocol)),
                Some(IntOrString::Int(first)) => {
                    let last = port.end_port.unwrap_or(*first) as u16;
                    ranges.push(PortRange { protocol, first: *first as u16, last });
                }
                Some(IntOrString::String(name)) => names.push((protocol, name.clone())),
            }
        }
        Self { is_any: ports.is_empty(), ranges, names }
    }

    /// The rule's numeric port ranges, merged with the resolved named ports. `None` if there is no port.
    fn with(&self, named: impl IntoIterator<Item = PortRange>) -> Option<Vec<PortRange>> {
        let mut ranges = self.ranges.clone();
        ranges.extend(named);
        ranges.sort_unstable();
        let mut merged = Vec::<PortRange>::new();
        for range in ranges {
            match merged.last_mut() {
                Some(before) if before.protocol == range.protocol && range.first <= before.last => {
                    before.last = before.last.max(range.last);
                }
                _ => merged.push(range),
            }
        }
        (self.is_any || !merged.is_empty()).then_some(merged)
    }
}

/// Converts a NetworkPolicy selector. An absent one selects everything.
fn selector(selector: Option<&LabelSelector>) -> Selector {
    match selector {
        None => Selector::everything(),
        some => Selector::from_api(some).unwrap_or_else(|_| Selector::nothing()),
    }
}

fn port_of(ports: &NamedPorts, name: &(Protocol, String)) -> Option<PortRange> {
    let port = *ports.get(name)?;
    Some(PortRange { protocol: name.0, first: port, last: port })
}

fn rules_of<'a, 'b>(pods: &'a mut BTreeMap<&'b str, PodRules>, pod: &'b Pod) -> &'a mut PodRules {
    pods.entry(&*pod.uid).or_insert_with(|| PodRules {
        uid: pod.uid.to_string(),
        addresses: pod.addresses.to_vec(),
        ingress: None,
        egress: None,
    })
}
