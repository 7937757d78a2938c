//! Compiles NetworkPolicies, pods and namespaces into rules.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet, btree_map::Entry},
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
    addresses::{AddressRange, AddressSet, ranges_of},
    budget::{Direction, Grant, MAX_CHAIN_ENTRIES, MAX_RANGES, Usage},
    table::{IN_USE, Part, PodRules, PortRange, Protocol, Rule, pod_part, with_twin},
    tenants,
};
use crate::{selector::Selector, tenant::is_tenant};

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

/// The source addresses of a node's own connections to pods of other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeAddresses {
    pub own: IpAddr,
    /// Used for packets that take the tunnel: the first address of the node's pod CIDR.
    pub in_tunnel: IpAddr,
    /// All addresses in the node's status.
    pub listed: Vec<IpAddr>,
}

/// The API objects from which rules are compiled.
#[derive(Debug, Clone, Copy)]
pub struct Cluster<'a> {
    pub policies: &'a BTreeMap<Key, Arc<NetworkPolicy>>,
    /// The labels of each namespace.
    pub namespaces: &'a BTreeMap<String, Labels>,
    pub pods: &'a BTreeMap<Key, Pod>,
    pub nodes: &'a BTreeMap<String, NodeAddresses>,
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
    /// The policies beyond the budget of their namespace, sorted. Their pods are isolated, but their rules allow nothing.
    pub ignored: Vec<Key>,
    /// Addresses that several pods seem to have. After a node restart, the API server still reports the old address of
    /// some pods, which may be another pod's by now. Such an address belongs to no pod until the conflict is resolved.
    pub contested: HashSet<IpAddr>,
}

impl<'a> Cluster<'a> {
    /// Compiles the policies. Pass the `names` from the previous call, so that table entries keep their names.
    pub fn compile(self, names: &mut Names) -> Compiled {
        let mut compiler = Compiler {
            cluster: self,
            contested: contested(self.pods),
            names,
            parts: BTreeMap::new(),
            stems: HashSet::new(),
            added: Vec::new(),
            ranges: 0,
        };
        let mut pods = BTreeMap::new();
        let mut usages = BTreeMap::<&str, Usage<'a>>::new();
        let mut ignored = Vec::new();
        for (key, policy) in self.policies {
            compiler.parts.insert(IN_USE.to_owned(), Part::InUse);
            let Some(spec) = &policy.spec else { continue };
            let usage = usages.entry(key.0.as_str()).or_default();
            let fits = usage.charge_rules(spec);
            let selected = selector(spec.pod_selector.as_ref());
            let is_ruled = |pod: &&Pod| pod.is_ruled && selected.matches(&pod.template.labels);
            let ruled: Vec<&Pod> = self.pods_in(&key.0).filter(is_ruled).collect();
            if ruled.is_empty() {
                continue;
            }
            for (policy_type, direction) in [("Ingress", Direction::Ingress), ("Egress", Direction::Egress)] {
                for &pod in ruled.iter().filter(|_| has_type(spec, policy_type)) {
                    isolate(&mut pods, pod, direction);
                }
            }
            let grants = if fits { compiler.policy(key, spec, &ruled, usage) } else { None };
            let Some(grants) = grants else {
                ignored.push(key.clone());
                continue;
            };
            for grant in grants {
                isolate(&mut pods, grant.pod, grant.direction).insert(grant.part);
            }
        }
        compiler.confine_tenants(&mut pods);
        // A pod without an entry keeps its last rules, as those of a deleted namespace should.
        let is_deleted = |name: &String| !self.namespaces.is_empty() && !self.namespaces.contains_key(name);
        for (_, pod) in
            self.pods.iter().filter(|((namespace, _), pod)| pod.is_ruled && !is_deleted(namespace))
        {
            pods.entry(&*pod.uid).or_insert_with(|| PodRules::unrestricted(&pod.uid));
        }
        let Compiler { names, mut parts, contested, stems, .. } = compiler;
        names.known.retain(|_, name| parts.contains_key(name) || stems.contains(name));
        parts.extend(pods.into_iter().map(|(uid, rules)| (pod_part(uid), Part::Pod(rules))));
        Compiled { parts, ignored, contested }
    }

    fn pods_in(self, namespace: &str) -> impl Iterator<Item = &'a Pod> {
        let from_there = self.pods.range((namespace.to_owned(), String::new())..);
        from_there.take_while(move |((pod_namespace, _), _)| pod_namespace == namespace).map(|(_, pod)| pod)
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
    /// The names that stand for no entry, but for a rule whose named ports have one entry for each number.
    stems: HashSet<String>,
    /// The entries that the current policy has added.
    added: Vec<String>,
    /// The address ranges of the current policy's namespace, with those of the policy so far.
    ranges: usize,
}

impl<'a> Compiler<'a, '_> {
    /// Adds the default rules of tenants' pods to those from policies.
    fn confine_tenants(&mut self, pods: &mut BTreeMap<&'a str, PodRules>) {
        let cluster = self.cluster;
        let labelled = cluster.namespaces.iter().filter(|(_, labels)| is_tenant(*labels));
        let mut names: BTreeSet<_> = labelled.map(|(name, _)| name.as_str()).collect();
        if names.is_empty() && cluster.policies.is_empty() {
            return;
        }
        // The watches may report a pod before its namespace, or a namespace's deletion before that of its pods.
        let with_pods = cluster.pods.keys().map(|(namespace, _)| namespace.as_str());
        names.extend(with_pods.filter(|name| !cluster.namespaces.contains_key(*name)));
        if names.is_empty() {
            return;
        }
        let addresses = |name: &str| cluster.pods_in(name).flat_map(|pod| self.ranges(pod)).collect();
        let all: BTreeMap<_, AddressSet> = names.into_iter().map(|name| (name, addresses(name))).collect();
        let nodes =
            cluster.nodes.values().flat_map(|node| node.listed.iter().chain([&node.own, &node.in_tunnel]));
        let nodes = nodes.copied().flat_map(with_twin).map(|address| (address, address)).collect();
        let all_pods = cluster.pods.values().flat_map(|pod| self.ranges(pod)).collect();
        tenants::add_shared_parts(&mut self.parts, &all, nodes, &all_pods);
        for (namespace, own_pods) in &all {
            for pod in cluster.pods_in(namespace).filter(|pod| pod.is_ruled) {
                tenants::confine(&mut self.parts, rules_of(pods, pod), namespace, own_pods);
            }
        }
    }

    /// Adds the entries of a policy for the pods that it selects. Adds none, and returns `None`, if they exceed the budget.
    fn policy(
        &mut self,
        key: &Key,
        spec: &NetworkPolicySpec,
        pods: &[&'a Pod],
        usage: &mut Usage<'a>,
    ) -> Option<Vec<Grant<'a>>> {
        self.ranges = usage.ranges;
        let grants = self.grants(key, spec, pods).filter(|grants| usage.charge_chains(grants));
        let added = std::mem::take(&mut self.added);
        if grants.is_some() {
            usage.ranges = self.ranges;
        } else {
            for name in added {
                self.parts.remove(&name);
            }
        }
        grants
    }

    /// Stops with `None` as soon as the policy is known to exceed the budget, like the functions that it calls.
    fn grants(&mut self, key: &Key, spec: &NetworkPolicySpec, pods: &[&'a Pod]) -> Option<Vec<Grant<'a>>> {
        let mut grants = Vec::new();
        if has_type(spec, "Ingress") {
            let rules = spec.ingress.as_deref().unwrap_or_default();
            let ports = rules.iter().map(|rule| Ports::new(rule.ports.as_deref().unwrap_or_default()));
            let names: BTreeSet<_> = ports.flat_map(|ports| ports.names).collect();
            // A named port is resolved separately for each pod.
            let (mut variants, mut total) = (BTreeMap::<NamedPorts, (String, usize)>::new(), 0);
            for &pod in pods {
                let named = pod.template.ports.iter().filter(|(name, _)| names.contains(*name));
                let named: NamedPorts = named.map(|(name, number)| (name.clone(), *number)).collect();
                let (part, entries) = match variants.entry(named) {
                    Entry::Occupied(known) => known.get().clone(),
                    Entry::Vacant(unknown) => {
                        let variant = self.ingress(key, rules, unknown.key())?;
                        total += variant.1;
                        unknown.insert(variant).clone()
                    }
                };
                if total > MAX_CHAIN_ENTRIES {
                    return None;
                }
                grants.push(Grant { pod, direction: Direction::Ingress, part, entries });
            }
        }
        if has_type(spec, "Egress") {
            let (part, entries) = self.egress(key, spec.egress.as_deref().unwrap_or_default())?;
            for &pod in pods {
                grants.push(Grant { pod, direction: Direction::Egress, part: part.clone(), entries });
            }
        }
        Some(grants)
    }

    /// Adds a policy's ingress rules for pods with these named ports. Returns as [`Self::add_rules`].
    fn ingress(
        &mut self,
        key: &Key,
        rules: &[NetworkPolicyIngressRule],
        named: &NamedPorts,
    ) -> Option<(String, usize)> {
        let (namespace, name) = key;
        let mut compiled = Vec::new();
        for rule in rules {
            let ports = Ports::new(rule.ports.as_deref().unwrap_or_default());
            let named = ports.names.iter().filter_map(|name| port_of(named, name));
            if let Some(ports) = ports.with(named) {
                compiled.push(self.rule(
                    Direction::Ingress,
                    namespace,
                    rule.from.as_deref().unwrap_or_default(),
                    ports,
                )?);
            }
        }
        Some(self.add_rules(format!("ingress {namespace}/{name} {named:?}"), compiled))
    }

    /// Adds a policy's egress rules. Returns as [`Self::add_rules`].
    fn egress(&mut self, key: &Key, rules: &[NetworkPolicyEgressRule]) -> Option<(String, usize)> {
        let (namespace, name) = key;
        let mut compiled = Vec::new();
        for rule in rules {
            let to = rule.to.as_deref().unwrap_or_default();
            let ports = Ports::new(rule.ports.as_deref().unwrap_or_default());
            if !ports.names.is_empty() {
                // The text of the peers can be long, so the numbers share a short name for it.
                let stem = self.names.of(format!("servers {:?} {}", ports.names, meaning(namespace, to)));
                for (range, servers) in self.servers(namespace, to, &ports.names) {
                    let peers =
                        self.add_peers(format!("{range} {stem}"), |_| servers.into_iter().collect())?;
                    compiled.push(Rule { peers: Some(peers), ports: vec![range] });
                }
                self.stems.insert(stem);
            }
            if let Some(ports) = ports.with([]) {
                compiled.push(self.rule(Direction::Egress, namespace, to, ports)?);
            }
            if compiled.len() > MAX_CHAIN_ENTRIES {
                return None;
            }
        }
        Some(self.add_rules(format!("egress {namespace}/{name}"), compiled))
    }

    /// Returns the name of the new table entry, and the number of its rules and ports.
    fn add_rules(&mut self, meaning: String, rules: Vec<Rule>) -> (String, usize) {
        let entries: usize = rules.iter().map(|rule| 1 + rule.ports.len()).sum();
        let name = self.names.of(meaning);
        self.parts.insert(name.clone(), Part::Rules(rules));
        self.added.push(name.clone());
        (name, entries)
    }

    /// The name of the table entry for a set of peers, which is added unless another rule has it already.
    fn add_peers(&mut self, meaning: String, find: impl FnOnce(&Self) -> AddressSet) -> Option<String> {
        let name = self.names.of(meaning);
        if !self.parts.contains_key(&name) {
            let addresses = find(self);
            self.ranges += addresses.ranges().len();
            self.parts.insert(name.clone(), Part::Peers(addresses));
            self.added.push(name.clone());
        }
        (self.ranges <= MAX_RANGES).then_some(name)
    }

    /// A rule for these peers, or for any peer if there are none.
    fn rule(
        &mut self,
        direction: Direction,
        namespace: &str,
        peers: &[NetworkPolicyPeer],
        ports: Vec<PortRange>,
    ) -> Option<Rule> {
        if peers.is_empty() {
            return Some(Rule { peers: None, ports });
        }
        // A block that admits a node does so on every route, although its address in the tunnel is among those of pods.
        let admits_nodes =
            direction == Direction::Ingress && peers.iter().any(|peer| peer.ip_block.is_some());
        let name = self.add_peers(format!("{} {admits_nodes}", meaning(namespace, peers)), |compiler| {
            let blocks: AddressSet =
                peers.iter().filter_map(|peer| peer.ip_block.as_ref()).flat_map(ranges_of).collect();
            let nodes =
                compiler.cluster.nodes.values().filter(|node| admits_nodes && blocks.contains(node.own));
            let nodes = nodes.flat_map(|node| with_twin(node.in_tunnel)).map(|address| (address, address));
            let pods =
                compiler.cluster.pods_of(namespace, peers).into_iter().flat_map(|pod| compiler.ranges(pod));
            blocks.ranges().iter().copied().chain(nodes).chain(pods).collect()
        })?;
        Some(Rule { peers: Some(name), ports })
    }

    /// Resolves named ports: for each port number, the addresses of the peer pods on which one of `names` maps to it.
    fn servers(
        &self,
        namespace: &str,
        peers: &[NetworkPolicyPeer],
        names: &[(Protocol, String)],
    ) -> BTreeMap<PortRange, Vec<AddressRange>> {
        let mut servers = BTreeMap::<_, Vec<_>>::new();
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

fn has_type(spec: &NetworkPolicySpec, wanted: &str) -> bool {
    spec.policy_types.iter().flatten().any(|policy_type| policy_type == wanted)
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
        names.sort_unstable();
        names.dedup();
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
    let new = || PodRules { addresses: pod.addresses.to_vec(), ..PodRules::unrestricted(&pod.uid) };
    pods.entry(&*pod.uid).or_insert_with(new)
}

/// Isolates a pod in one direction. Returns the names of the rules that it has there.
fn isolate<'a, 'b>(
    pods: &'a mut BTreeMap<&'b str, PodRules>,
    pod: &'b Pod,
    direction: Direction,
) -> &'a mut BTreeSet<String> {
    let rules = rules_of(pods, pod);
    match direction {
        Direction::Ingress => rules.ingress.get_or_insert_default(),
        Direction::Egress => rules.egress.get_or_insert_default(),
    }
}
