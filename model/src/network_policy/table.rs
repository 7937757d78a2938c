//! The compiled policies, which decide whether a connection is allowed.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::AddressSet;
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
}

/// An entry of the table. Agents send only the entries that change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    /// Marks that the cluster has NetworkPolicies, even if they only select pods on other nodes.
    InUse,
    /// The addresses that a list of peers selects. Rules with the same list share them.
    Peers(AddressSet),
    /// The rules of one policy, for one direction.
    Rules(Vec<Rule>),
    /// The rules for one pod. The entry is named by [`pod_part`].
    Pod(PodRules),
}

/// The NetworkPolicy rules that one node needs.
#[derive(Debug, Clone, Default)]
pub struct PolicyTable {
    parts: BTreeMap<String, Arc<Part>>,
    /// The addresses of pods that this node has started, by uid. The API server learns of them later.
    started: HashMap<String, Ipv4Addr>,
    /// The entry name for the pod at each address. The entry does not exist if the pod has no rules.
    by_address: HashMap<IpAddr, String>,
}

impl PolicyTable {
    /// Drops all entries, before a full set is loaded.
    pub fn clear(&mut self) {
        self.parts.clear();
    }

    /// Replaces entries by name; `None` removes one.
    pub fn change(&mut self, changes: impl IntoIterator<Item = (String, Option<Part>)>) {
        for (name, part) in changes {
            match part {
                Some(part) => _ = self.parts.insert(name, Arc::new(part)),
                None => _ = self.parts.remove(&name),
            }
        }
        self.find_addresses();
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
    }

    /// Records that the address no longer belongs to a pod.
    pub fn end_pod(&mut self, address: Ipv4Addr) {
        self.started.retain(|_, started| *started != address);
        for address in with_twin(address.into()) {
            self.by_address.remove(&address);
        }
    }

    /// Whether there are policies in the cluster.
    pub fn is_in_use(&self) -> bool {
        !self.parts.is_empty()
    }

    /// Whether a policy selects the pod.
    pub fn has_rules(&self, uid: &str) -> bool {
        self.parts.contains_key(&pod_part(uid))
    }

    /// The entry with this name.
    pub fn part(&self, name: &str) -> Option<&Part> {
        self.parts.get(name).map(|part| &**part)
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
        match &**self.parts.get(self.by_address.get(&address)?)? {
            Part::Pod(pod) => Some(pod),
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
