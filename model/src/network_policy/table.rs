//! The compiled policies, which decide whether a connection is allowed.
//!
//! **Invariant:** only a new entry lifts a running pod's restrictions. A pod that is deleted by force loses its entry while it
//! still runs, so the table keeps a copy of its last rules.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{AddressSet, MAX_RANGES};
use crate::loopback;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// Parses the protocol name that API objects use. The default is TCP.
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "" | "TCP" => Some(Self::Tcp),
            "UDP" => Some(Self::Udp),
            "SCTP" => Some(Self::Sctp),
            _ => None,
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        })
    }
}

/// Ports from `first` to `last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortRange {
    pub protocol: Protocol,
    pub first: u16,
    pub last: u16,
}

impl PortRange {
    /// All ports of a protocol.
    pub fn all(protocol: Protocol) -> Self {
        Self { protocol, first: 0, last: u16::MAX }
    }

    pub fn is_all(self) -> bool {
        self == Self::all(self.protocol)
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { protocol, first, last } = self;
        write!(formatter, "{protocol} {first}-{last}")
    }
}

/// A rule that allows connections by peer and port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The sources of an ingress rule or the destinations of an egress rule: the name of a [`Part::Peers`], or `None`
    /// for any peer.
    pub peers: Option<String>,
    /// The destination ports, which do not overlap. Empty for all ports of all protocols.
    pub ports: Vec<PortRange>,
}

impl Rule {
    fn has_port(&self, protocol: Protocol, port: u16) -> bool {
        let has_port =
            |range: &PortRange| range.protocol == protocol && (range.first..=range.last).contains(&port);
        self.ports.is_empty() || self.ports.iter().any(has_port)
    }
}

/// The rules for one pod: the names of [`Part::Rules`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodRules {
    pub uid: String,
    /// The pod's IPs according to the API server.
    pub addresses: Vec<IpAddr>,
    /// `None` if the pod is not isolated for ingress.
    pub ingress: Option<BTreeSet<String>>,
    /// `None` if the pod is not isolated for egress.
    pub egress: Option<BTreeSet<String>>,
    /// The pod's namespace, if that is a tenant's. Empty if the namespace is unknown.
    pub tenant: Option<String>,
}

impl PodRules {
    /// The rules of a pod that no policy selects.
    pub fn unrestricted(uid: &str) -> Self {
        Self { uid: uid.to_owned(), addresses: Vec::new(), ingress: None, egress: None, tenant: None }
    }

    /// Rules that allow nothing.
    pub fn isolated(uid: &str) -> Self {
        Self {
            ingress: Some(BTreeSet::new()),
            egress: Some(BTreeSet::new()),
            tenant: Some(String::new()),
            ..Self::unrestricted(uid)
        }
    }

    fn is_restricted(&self) -> bool {
        self.ingress.is_some() || self.egress.is_some()
    }
}

/// The name of the entry [`Part::InUse`].
pub(super) const IN_USE: &str = "in use";
/// The name of the entry [`Part::Tenants`].
pub(super) const TENANTS: &str = "tenants";
/// The name of the entry with the addresses of all tenants' pods.
pub(super) const TENANT_PODS: &str = "tenant pods";
/// The name of the entry with the addresses of all nodes.
pub(super) const NODES: &str = "nodes";

/// An entry of the table. Agents send only the entries that change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    /// Marks that the cluster has NetworkPolicies or tenants, even if they only select pods on other nodes.
    InUse,
    /// The addresses that a list of peers selects. Rules with the same list share them.
    Peers(AddressSet),
    /// The rules of one policy, for one direction.
    Rules(Vec<Rule>),
    /// The rules for one pod. The entry is named by [`pod_part`].
    Pod(PodRules),
    /// The namespaces of all tenants.
    Tenants(BTreeSet<String>),
}

/// The rules of a started pod that has no entry.
#[derive(Debug, Clone)]
struct KeptRules {
    /// The pod's entry, and those that it refers to. These are renamed to `POD/NAME`, because agents reuse names.
    parts: HashMap<String, Arc<Part>>,
    /// The number of rules, ports and address ranges.
    size: usize,
}

impl KeptRules {
    fn new(pod: PodRules) -> Self {
        Self { parts: HashMap::from([(pod_part(&pod.uid), Arc::new(Part::Pod(pod)))]), size: 0 }
    }

    fn copy(pod: &PodRules, table: &PolicyTable) -> Self {
        let rename = |name: &String| format!("{}/{name}", pod_part(&pod.uid));
        let [ingress, egress] = [&pod.ingress, &pod.egress]
            .map(|names| names.as_ref().map(|names| names.iter().map(rename).collect::<BTreeSet<_>>()));
        let mut kept = Self::new(PodRules {
            ingress,
            egress,
            tenant: pod.tenant.clone(),
            ..PodRules::unrestricted(&pod.uid)
        });
        for name in pod.ingress.iter().chain(&pod.egress).flatten() {
            let mut rules = table.rules(name).to_vec();
            for rule in &mut rules {
                kept.size += 1 + rule.ports.len();
                if let Some(peers) = &rule.peers
                    && let Some(part) = table.parts.get(peers)
                    && kept.parts.insert(rename(peers), part.clone()).is_none()
                {
                    kept.size += table.peers(peers).map_or(0, |peers| peers.ranges().len());
                }
                rule.peers = rule.peers.as_ref().map(rename);
            }
            kept.parts.insert(rename(name), Arc::new(Part::Rules(rules)));
        }
        kept
    }
}

/// The NetworkPolicy rules that one node needs.
#[derive(Debug, Clone, Default)]
pub struct PolicyTable {
    parts: BTreeMap<String, Arc<Part>>,
    /// The addresses of pods that this node has started, by uid. The API server learns of them later.
    started: HashMap<String, Ipv4Addr>,
    /// The addresses in `started` whose sandboxes have stopped.
    stopped: HashSet<Ipv4Addr>,
    /// By the name of the pod's entry.
    kept: HashMap<String, KeptRules>,
    is_in_use: bool,
    /// The entry name for the pod at each address. The entry need not exist while there are no policies.
    by_address: HashMap<IpAddr, String>,
}

impl PolicyTable {
    /// As [`Self::change`], but also removes all other entries.
    pub fn replace(&mut self, changes: impl IntoIterator<Item = (String, Option<Part>)>) {
        let removals: Vec<_> = self.parts.keys().map(|name| (name.clone(), None)).collect();
        self.change(removals.into_iter().chain(changes));
    }

    /// Replaces entries by name; `None` removes one.
    pub fn change(&mut self, changes: impl IntoIterator<Item = (String, Option<Part>)>) {
        // The last change of each entry counts.
        let changes: HashMap<_, _> = changes.into_iter().collect();
        for (name, part) in &changes {
            match part {
                Some(_) => _ = self.kept.remove(name),
                None => self.keep_rules(name),
            }
        }
        for (name, part) in changes {
            match part {
                Some(part) => _ = self.parts.insert(name, Arc::new(part)),
                None => _ = self.parts.remove(&name),
            }
        }
        let unknown: Vec<_> = self.started.keys().filter(|uid| self.is_unknown(uid)).cloned().collect();
        for uid in &unknown {
            self.isolate(uid);
        }
        self.find_addresses();
        self.update_in_use();
    }

    /// Copies the rules of the entry `name`, if it is that of a running pod. Copies are in no namespace's budget, so they
    /// have one of their own, beyond which the pod is isolated.
    fn keep_rules(&mut self, name: &str) {
        let Some(Part::Pod(pod)) = self.parts.get(name).map(|part| &**part) else { return };
        if !self.is_running(&pod.uid) {
            return;
        }
        let mut copy = KeptRules::copy(pod, self);
        if copy.size + self.kept.values().map(|kept| kept.size).sum::<usize>() > MAX_RANGES {
            copy = KeptRules::new(PodRules::isolated(&pod.uid));
        }
        self.kept.insert(name.to_owned(), copy);
    }

    fn is_running(&self, uid: &str) -> bool {
        self.started.get(uid).is_some_and(|address| !self.stopped.contains(address))
    }

    /// Whether a running pod left the API before this table got its rules. While there are policies, all others have an entry.
    fn is_unknown(&self, uid: &str) -> bool {
        self.parts.contains_key(IN_USE) && self.is_running(uid) && self.part(&pod_part(uid)).is_none()
    }

    fn isolate(&mut self, uid: &str) {
        self.kept.insert(pod_part(uid), KeptRules::new(PodRules::isolated(uid)));
    }

    fn update_in_use(&mut self) {
        let mut parts = self.parts.values().chain(self.kept.values().flat_map(|kept| kept.parts.values()));
        self.is_in_use = parts.any(|part| !matches!(&**part, Part::Pod(pod) if !pod.is_restricted()));
    }

    /// Applies the rules of the pod `uid` to `address` from now on.
    pub fn start_pod(&mut self, uid: &str, address: Ipv4Addr) {
        let name = pod_part(uid);
        let earlier = self.started.insert(uid.to_owned(), address).into_iter().map(IpAddr::from);
        let known = match self.parts.get(&name).map(|part| &**part) {
            Some(Part::Pod(pod)) => pod.addresses.clone(),
            _ => Vec::new(),
        };
        for old in earlier.flat_map(with_twin).chain(known) {
            if self.by_address.get(&old) == Some(&name) {
                self.by_address.remove(&old);
            }
        }
        self.by_address.extend(with_twin(address.into()).into_iter().map(|address| (address, name.clone())));
        self.stopped.remove(&address);
        if self.is_unknown(uid) {
            self.isolate(uid);
        }
    }

    /// Records that nothing runs at the address any more, so that its pod's rules need not outlive their entry.
    pub fn stop_pod(&mut self, address: Ipv4Addr) {
        self.stopped.insert(address);
    }

    /// Records that the address no longer belongs to a pod.
    pub fn end_pod(&mut self, address: Ipv4Addr) {
        let ended: Vec<_> = self.started.extract_if(|_, started| *started == address).collect();
        for (uid, _) in ended {
            if self.kept.remove(&pod_part(&uid)).is_some() {
                self.update_in_use();
            }
        }
        self.stopped.remove(&address);
        for address in with_twin(address.into()) {
            self.by_address.remove(&address);
        }
    }

    /// Whether there are policies in the cluster, or a pod has kept the rules of some.
    pub fn is_in_use(&self) -> bool {
        self.is_in_use
    }

    /// Whether a policy selects the pod.
    pub fn has_rules(&self, uid: &str) -> bool {
        matches!(self.part(&pod_part(uid)), Some(Part::Pod(pod)) if pod.is_restricted())
    }

    /// Whether the namespace is a tenant's.
    pub fn is_tenant(&self, namespace: &str) -> bool {
        matches!(self.part(TENANTS), Some(Part::Tenants(all)) if all.contains(namespace))
    }

    /// As [`PodRules::tenant`], for the pod at this address. Only knows the pods that have rules on this node.
    pub fn tenant_of(&self, address: IpAddr) -> Option<&str> {
        self.pod(address.to_canonical())?.tenant.as_deref()
    }

    /// Whether a tenant's pod has this address, on any node.
    pub fn is_tenant_pod(&self, address: IpAddr) -> bool {
        if self.by_address.contains_key(&address) {
            return self.tenant_of(address).is_some();
        }
        self.peers(TENANT_PODS).is_some_and(|pods| pods.contains(address))
    }

    /// Whether this node has started the pod.
    pub fn is_started(&self, uid: &str) -> bool {
        self.started.contains_key(uid)
    }

    /// The addresses of all nodes. `None` in a cluster without tenants.
    pub fn nodes(&self) -> Option<&AddressSet> {
        self.peers(NODES)
    }

    /// The entry with this name.
    pub fn part(&self, name: &str) -> Option<&Part> {
        let kept = || self.kept.get(name.split('/').next()?)?.parts.get(name);
        self.parts.get(name).or_else(kept).map(|part| &**part)
    }

    /// The rules of a policy, by entry name.
    pub fn rules(&self, name: &str) -> &[Rule] {
        match self.part(name) {
            Some(Part::Rules(rules)) => rules,
            _ => &[],
        }
    }

    /// The peers of a rule, by entry name.
    pub fn peers(&self, name: &str) -> Option<&AddressSet> {
        match self.part(name) {
            Some(Part::Peers(peers)) => Some(peers),
            _ => None,
        }
    }

    /// Every address of a pod that has rules.
    pub fn pods(&self) -> impl Iterator<Item = (IpAddr, &PodRules)> {
        self.by_address.keys().filter_map(|address| Some((*address, self.pod(*address)?)))
    }

    /// Whether `client` may connect to `server`, or send it the first datagram.
    pub fn allows(&self, client: IpAddr, protocol: Protocol, server: SocketAddr) -> bool {
        let (client, address) = (client.to_canonical(), server.ip().to_canonical());
        let allows = |policies: Option<&BTreeSet<String>>, peer: IpAddr| {
            let has_peer = |rule: &Rule| {
                let peers = rule.peers.as_ref().map(|name| self.peers(name));
                peers.is_none_or(|peers| peers.is_some_and(|peers| peers.contains(peer)))
            };
            let fits = |rule: &Rule| rule.has_port(protocol, server.port()) && has_peer(rule);
            policies.is_none_or(|policies| policies.iter().any(|name| self.rules(name).iter().any(fits)))
        };
        client == address
            || allows(self.pod(client).and_then(|pod| pod.egress.as_ref()), address)
                && allows(self.pod(address).and_then(|pod| pod.ingress.as_ref()), client)
    }

    fn pod(&self, address: IpAddr) -> Option<&PodRules> {
        match self.part(self.by_address.get(&address)?)? {
            Part::Pod(pod) if pod.is_restricted() => Some(pod),
            _ => None,
        }
    }

    fn find_addresses(&mut self) {
        self.by_address.clear();
        for (name, part) in &self.parts {
            if let Part::Pod(pod) = &**part
                && !self.started.contains_key(&pod.uid)
            {
                let addresses = pod.addresses.iter().map(|address| (*address, name.clone()));
                self.by_address.extend(addresses);
            }
        }
        // Locally started pods come last, as their addresses are certain: the API server may still report the address
        // of an earlier sandbox, which is another pod's by now.
        for (uid, started) in &self.started {
            let addresses = with_twin((*started).into()).into_iter();
            self.by_address.extend(addresses.map(|address| (address, pod_part(uid))));
        }
    }
}

/// The name of a pod's table entry.
pub fn pod_part(uid: &str) -> String {
    format!("pod {uid}")
}

/// The address, and the same pod's address in the other IP family.
pub fn with_twin(address: IpAddr) -> Vec<IpAddr> {
    let Some(first) = loopback::ipv4(address) else { return vec![address] };
    let second = loopback::ipv6(first).map(IpAddr::V6);
    std::iter::once(first.into()).chain(second).collect()
}
