//! The nftables rules for services: commands for `nft`, which [`super::nftables`] runs.
//!
//! Rules do not grow with the number of services: these are elements of maps, and a change of one service changes its
//! own elements only. A connection takes this path:
//!
//! 1. `services` maps address, protocol and port to the chain for that number of endpoints: `random-3`. With
//!    `externalTrafficPolicy: Local`, that is for clients outside the cluster. For pods and host programs, `inside` is
//!    checked first, and sends them to all endpoints of the service: `random-5-inside`.
//! 2. The chain picks a number below 3, and `endpoints` has the endpoint for it. With session affinity, `clients` is
//!    checked first, and records the choice afterwards. For IPv6, `nft` cannot write such a rule: there the client's
//!    address decides, so a client may get another endpoint when their number changes.
//! 3. The server sees the client's own address, with three exceptions, which get the node's: a pod that reaches itself;
//!    host programs, to which the kernel gives the service's address; and non-pod clients whose endpoint is on another
//!    host, as its replies would not return through this one. With `externalTrafficPolicy: Local`, clients outside the
//!    cluster get no such endpoints.
//!
//! Ports share the chains for a number of endpoints and for a timeout of session affinity. A chain that no port needs is
//! deleted in a later transaction: before Linux 6.2, it counts as in use for a moment after its last map element is deleted.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    fmt::Write as _,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use ipnet::IpNet;

use super::{
    frontend::Targets,
    table::{Listen, Protocol},
};

/// The maximum number of clients whose session affinity is remembered, per address family.
const MAX_CLIENTS: u32 = 65_536;

/// The index of the first endpoint for in-cluster clients, when they have separate endpoints.
pub(super) const FIRST_INSIDE: usize = 32_768;

/// The node's address and the cluster's address ranges for one IP family.
#[derive(Debug, Clone, Copy)]
pub struct Family {
    /// The node's address.
    pub node: IpAddr,
    /// The cluster's whole address range.
    pub cluster: IpNet,
    /// The Service address range.
    pub services: IpNet,
    /// The load balancer address range.
    pub balancers: IpNet,
    /// The pod address ranges, for all nodes.
    pub pods: [IpNet; 3],
}

/// The nftables rules that this process has installed for Services.
#[derive(Debug)]
pub(super) struct Rules {
    table: String,
    families: Vec<Family>,
    known: HashMap<Listen, Targets>,
    /// The number of service ports that forward to each address.
    uses: HashMap<IpAddr, usize>,
    /// The shared chains that have their rules.
    chains: HashSet<String>,
    /// The shared chains that are to be deleted. Those of an earlier process are empty, and not in `chains`.
    unused_chains: BTreeSet<String>,
}

/// Elements by the name of their map or set.
type Elements = BTreeMap<&'static str, BTreeSet<String>>;

/// Endpoints of a port of a service.
struct Group<'a> {
    /// The nftables map that selects this group.
    map: &'static str,
    /// The name suffix of the group's chains: `3`.
    size: String,
    /// The index of the group's first endpoint.
    first: usize,
    endpoints: &'a [SocketAddr],
}

impl Rules {
    pub(super) fn new(node: Ipv4Addr, families: Vec<Family>) -> Self {
        let table = naru_host_network::table_name(node);
        Self {
            table,
            families,
            known: HashMap::new(),
            uses: HashMap::new(),
            chains: HashSet::new(),
            unused_chains: BTreeSet::new(),
        }
    }

    /// The name of the table of each family, such as `ip naru-10-4-255-1`.
    pub(super) fn tables(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.families.iter().map(|family| (family.name(), self.table.as_str()))
    }

    /// Sets the desired state to `all`. [`Self::write`] turns it into commands.
    pub(super) fn set(&mut self, all: impl IntoIterator<Item = (Listen, Targets)>) {
        self.known = all.into_iter().filter(|(_, targets)| targets.has_endpoints()).collect();
    }

    /// Commands that replace all rules, whichever process has written them. Open connections and session affinity are
    /// kept.
    pub(super) fn write(&mut self) -> String {
        self.chains.clear();
        self.uses.clear();
        let mut text: String = self.families.iter().map(|family| family.frame(&self.table)).collect();
        let known = std::mem::take(&mut self.known);
        for (listen, targets) in &known {
            for group in groups(targets) {
                self.need_chains(&mut text, &group, targets.affinity);
            }
            debug_assert!(
                !listen.address.ip().is_loopback(),
                "the kernel does not forward loopback addresses"
            );
        }
        for family in self.families.clone() {
            let mut elements = Elements::new();
            for (listen, targets) in known.iter().filter(|(listen, _)| family.has(listen.address.ip())) {
                collect(*listen, targets, true, &mut elements);
                self.use_addresses(targets, &mut elements);
            }
            self.command(&mut text, "add", family, &elements);
        }
        self.known = known;
        text
    }

    /// Commands for the changed ports of services. A port without endpoints is removed.
    pub(super) fn change(&mut self, changes: Vec<(Listen, Targets)>) -> String {
        let mut text = String::new();
        let mut by_family: Vec<_> =
            self.families.iter().map(|family| (*family, Elements::new(), Elements::new())).collect();
        for (listen, new) in changes {
            let old = self.known.remove(&listen).unwrap_or_default();
            if old != new
                && let Some((_, gone, come)) =
                    by_family.iter_mut().find(|(family, ..)| family.has(listen.address.ip()))
            {
                collect(listen, &old, false, gone);
                collect(listen, &new, true, come);
                for address in addresses(&old) {
                    let uses = self.uses.entry(address).or_default();
                    *uses = uses.saturating_sub(1);
                    if *uses == 0 {
                        self.uses.remove(&address);
                        gone.entry("itself").or_default().insert(format!("{address} . {address}"));
                    }
                }
                self.use_addresses(&new, come);
                for group in groups(&new) {
                    self.need_chains(&mut text, &group, new.affinity);
                }
            }
            if new.has_endpoints() {
                self.known.insert(listen, new);
            }
        }
        for (family, gone, come) in by_family {
            self.command(&mut text, "delete", family, &gone);
            self.command(&mut text, "add", family, &come);
        }
        text
    }

    /// Marks the shared chains that [`Self::write`] has only emptied. `listing` is the output of `nft list chains`.
    pub(super) fn mark_leftover_chains(&mut self, listing: &str) {
        let mut is_own_table = false;
        for line in listing.lines() {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["table", _, name, ..] => is_own_table = name == self.table,
                ["chain", name, ..] if is_own_table && is_shared(name) && !self.chains.contains(name) => {
                    self.unused_chains.insert(name.to_owned());
                }
                _ => {}
            }
        }
    }

    /// Marks the shared chains that no port needs. A chain loses its mark when a port needs it again.
    pub(super) fn mark_unused_chains(&mut self) {
        let mut needed = HashSet::new();
        for targets in self.known.values() {
            for Group { size, .. } in groups(targets) {
                needed.insert(format!("random-{size}"));
                if let Some(affinity) = targets.affinity {
                    needed.extend([format!("sticky-{size}"), format!("remember-{}", affinity.as_secs())]);
                }
            }
        }
        self.unused_chains.extend(self.chains.difference(&needed).cloned());
    }

    /// Commands that delete the marked chains. Call [`Self::forget_marked_chains`] when they have succeeded.
    pub(super) fn delete_marked_chains(&self) -> String {
        let mut text = String::new();
        for (ip, table) in self.tables() {
            // In reverse order, because `sticky-3` refers to `random-3`.
            for name in self.unused_chains.iter().rev() {
                // The addition keeps a chain that is missing from failing the transaction.
                let _ = writeln!(text, "add chain {ip} {table} {name}\ndelete chain {ip} {table} {name}");
            }
        }
        text
    }

    /// Records that the marked chains are deleted.
    pub(super) fn forget_marked_chains(&mut self) {
        for name in std::mem::take(&mut self.unused_chains) {
            self.chains.remove(&name);
        }
    }

    /// Whether new connections of `client` to `listen` may go to this endpoint.
    pub(super) fn has(&self, client: IpAddr, listen: Listen, endpoint: SocketAddr) -> bool {
        self.known.get(&listen).is_some_and(|targets| targets.endpoints_for(client).contains(&endpoint))
    }

    pub(super) fn known(&self) -> &HashMap<Listen, Targets> {
        &self.known
    }

    fn use_addresses(&mut self, targets: &Targets, elements: &mut Elements) {
        for address in addresses(targets) {
            let uses = self.uses.entry(address).or_default();
            *uses += 1;
            if *uses == 1 {
                elements.entry("itself").or_default().insert(format!("{address} . {address}"));
            }
        }
    }

    /// Adds any missing chains that pick an endpoint from the group. There is one per endpoint count.
    fn need_chains(&mut self, text: &mut String, group: &Group<'_>, affinity: Option<Duration>) {
        let Group { size, first, endpoints, .. } = group;
        let choice = format!("mod {} offset {first}", endpoints.len());
        let mut need = |name: String, rules: &dyn Fn(&Family) -> String| {
            self.unused_chains.remove(&name);
            if self.chains.insert(name.clone()) {
                for family in &self.families {
                    let (ip, table) = (family.name(), &self.table);
                    let _ =
                        writeln!(text, "table {ip} {table} {{ chain {name} {{\n{}\n}}\n}}", rules(family));
                }
            }
        };
        need(format!("random-{size}"), &|family| {
            let ip = family.name();
            by_protocol(&format!(
                "dnat to {ip} daddr . meta l4proto . th dport . numgen random {choice} map @endpoints"
            ))
        });
        let Some(affinity) = affinity else { return };
        need(format!("sticky-{size}"), &|family| {
            let ip = family.name();
            if family.node.is_ipv6() {
                return by_protocol(&format!(
                    "dnat to {ip} daddr . meta l4proto . th dport . jhash {ip} saddr {choice} map @endpoints"
                ));
            }
            format!(
                "dnat to {ip} saddr . {ip} daddr . meta l4proto . th dport map @clients\ngoto random-{size}"
            )
        });
        let seconds = affinity.as_secs();
        need(format!("remember-{seconds}"), &|family| {
            let ip = family.name();
            if family.node.is_ipv6() {
                return String::new();
            }
            by_protocol(&format!(
                "update @clients {{ {ip} saddr . ct original {ip} daddr . meta l4proto . ct original proto-dst \
                 timeout {seconds}s : {ip} daddr . th dport }}"
            ))
        });
    }

    fn command(&self, text: &mut String, verb: &str, family: Family, elements: &Elements) {
        let (ip, table) = (family.name(), &self.table);
        for (name, elements) in elements {
            let _ = write!(text, "{verb} element {ip} {table} {name} {{ ");
            for element in elements {
                let _ = write!(text, "{element}, ");
            }
            text.push_str("}\n");
        }
    }
}

impl Family {
    pub(super) fn has(self, address: IpAddr) -> bool {
        self.node.is_ipv4() == address.is_ipv4()
    }

    /// The family, as `nft` names it.
    pub(super) fn name(self) -> &'static str {
        if self.node.is_ipv4() { "ip" } else { "ip6" }
    }

    /// The commands that create or flush the table, and add the static rules.
    fn frame(self, table: &str) -> String {
        let Self { node, cluster, .. } = self;
        let services = format!("{{ {}, {} }}", self.services, self.balancers);
        let pods = self.pods.map(|range| range.to_string()).join(", ");
        let all_served = format!("{{ {}, {}, {pods} }}", self.services, self.balancers);
        let ip = self.name();
        let address = if node.is_ipv4() { "ipv4_addr" } else { "ipv6_addr" };
        let port = format!("{address} . inet_proto . inet_service");
        // The connection's original destination, before the kernel chose an endpoint.
        let original = format!("ct original {ip} daddr . meta l4proto . ct original proto-dst");
        let seen = by_protocol(&format!("ct state new ct status dnat {original} vmap @sticky"));
        let leaving = by_protocol(&format!(
            "ct status dnat oifname != \"lo\" oifname != \"naru*\" {ip} saddr != {{ {pods} }} {original} @ports masquerade"
        ));
        format!(
            "table {ip} {table} {{
map services {{ type {port} : verdict; }}
map inside {{ type {port} : verdict; }}
map endpoints {{ typeof {ip} daddr . meta l4proto . tcp dport . numgen random mod 65536 : {ip} daddr . tcp dport; }}
map clients {{ type {address} . {port} : {address} . inet_service; flags dynamic,timeout; size {MAX_CLIENTS}; }}
map sticky {{ type {port} : verdict; }}
set ports {{ type {port}; }}
set itself {{ type {address} . {address}; }}
chain prerouting {{ type nat hook prerouting priority -100; }}
chain output {{ type nat hook output priority -100; }}
chain postrouting {{ type nat hook postrouting priority 100; }}
chain prerouting-seen {{ type filter hook prerouting priority -90; }}
chain output-seen {{ type filter hook output priority -90; }}
chain input {{ type filter hook input priority 0; }}
}}
flush table {ip} {table}
flush map {ip} {table} services
flush map {ip} {table} inside
flush map {ip} {table} endpoints
flush map {ip} {table} sticky
flush set {ip} {table} ports
flush set {ip} {table} itself
table {ip} {table} {{
chain prerouting {{
{ip} saddr {{ {pods} }} {ip} daddr . meta l4proto . th dport vmap @inside
{ip} daddr . meta l4proto . th dport vmap @services
}}
chain output {{
{ip} daddr . meta l4proto . th dport vmap @inside
{ip} daddr . meta l4proto . th dport vmap @services
}}
chain postrouting {{
# To another host: the names of pods' interfaces begin with naru. Others, such as Docker, lead connections elsewhere, too:
# only those to the ports of services are meant.
{leaving}
ct status dnat {ip} saddr . {ip} daddr @itself snat to {node}
ct status dnat {ip} saddr {services} {ip} daddr {cluster} snat to {node}
}}
chain prerouting-seen {{
{seen}
}}
chain output-seen {{
{seen}
}}
chain input {{
# Nobody serves here. A program of the host that listens on all addresses is not meant.
ct state new {ip} daddr {all_served} socket wildcard 1 meta l4proto tcp reject with tcp reset
ct state new {ip} daddr {all_served} socket wildcard 1 reject
}}
}}
"
        )
    }
}

/// Whether `chain` is one that [`Rules::need_chains`] adds.
fn is_shared(chain: &str) -> bool {
    ["random-", "sticky-", "remember-"].into_iter().any(|prefix| chain.starts_with(prefix))
}

/// Repeats a rule for each protocol, because `nft` cannot infer a port's type without one.
fn by_protocol(rule: &str) -> String {
    Protocol::ALL.map(|protocol| format!("meta l4proto {} {rule}", protocol.name())).join("\n")
}

fn addresses(targets: &Targets) -> BTreeSet<IpAddr> {
    targets.by_side().into_iter().flatten().map(SocketAddr::ip).collect()
}

/// The endpoints for all clients, or for those outside and those inside the cluster.
fn groups(targets: &Targets) -> impl Iterator<Item = Group<'_>> {
    let all = &*targets.endpoints;
    let outside = Group { map: "services", size: all.len().to_string(), first: 0, endpoints: all };
    let inside = targets.inside.as_ref().map(|inside| Group {
        map: "inside",
        size: format!("{}-inside", inside.endpoints.len()),
        first: FIRST_INSIDE,
        endpoints: &inside.endpoints,
    });
    [outside].into_iter().chain(inside).filter(|group| !group.endpoints.is_empty())
}

/// Collects the map and set elements of one Service port. For deletion, `nft` takes only their keys.
fn collect(listen: Listen, targets: &Targets, with_values: bool, elements: &mut Elements) {
    if !targets.has_endpoints() {
        return;
    }
    let Listen { address, protocol } = listen;
    let key = format!("{} . {} . {}", address.ip(), protocol.name(), address.port());
    elements.entry("ports").or_default().insert(key.clone());
    let mut add = |name, key: String, value: String| {
        let element = if with_values { format!("{key} : {value}") } else { key };
        elements.entry(name).or_default().insert(element);
    };
    let kind = if targets.affinity.is_some() { "sticky" } else { "random" };
    for Group { map, size, first, endpoints } in groups(targets) {
        for (number, endpoint) in (first..).zip(endpoints) {
            add("endpoints", format!("{key} . {number}"), format!("{} . {}", endpoint.ip(), endpoint.port()));
        }
        add(map, key.clone(), format!("goto {kind}-{size}"));
    }
    if let Some(affinity) = targets.affinity {
        add("sticky", key, format!("goto remember-{}", affinity.as_secs()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontend::Inside;

    fn rules() -> Rules {
        let family = Family {
            node: "10.4.255.1".parse().unwrap(),
            cluster: "10.4.0.0/14".parse().unwrap(),
            services: "10.4.0.0/17".parse().unwrap(),
            balancers: "10.4.128.0/18".parse().unwrap(),
            pods: ["10.5.0.0/16", "10.6.0.0/16", "10.7.0.0/16"].map(|range| range.parse().unwrap()),
        };
        Rules::new(Ipv4Addr::new(10, 4, 255, 1), vec![family])
    }

    fn port(address: &str, endpoints: &[&str]) -> (Listen, Targets) {
        let endpoints = endpoints.iter().map(|endpoint| endpoint.parse().unwrap()).collect();
        let listen = Listen { address: address.parse().unwrap(), protocol: Protocol::Tcp };
        (listen, Targets { endpoints, ..Targets::default() })
    }

    #[test]
    fn a_change_names_only_the_elements_of_its_service() {
        let mut rules = rules();
        rules.set([port("10.4.0.9:80", &["10.5.0.1:8080"]), port("10.4.0.10:80", &["10.5.0.9:8080"])]);
        rules.write();
        let text = rules.change(vec![port("10.4.0.9:80", &["10.5.0.1:8080", "10.5.0.2:8080"])]);
        let expected = "\
table ip naru-10-4-255-1 { chain random-2 {
meta l4proto tcp dnat to ip daddr . meta l4proto . th dport . numgen random mod 2 offset 0 map @endpoints
meta l4proto udp dnat to ip daddr . meta l4proto . th dport . numgen random mod 2 offset 0 map @endpoints
meta l4proto sctp dnat to ip daddr . meta l4proto . th dport . numgen random mod 2 offset 0 map @endpoints
}
}
delete element ip naru-10-4-255-1 endpoints { 10.4.0.9 . tcp . 80 . 0, }
delete element ip naru-10-4-255-1 itself { 10.5.0.1 . 10.5.0.1, }
delete element ip naru-10-4-255-1 ports { 10.4.0.9 . tcp . 80, }
delete element ip naru-10-4-255-1 services { 10.4.0.9 . tcp . 80, }
add element ip naru-10-4-255-1 endpoints { 10.4.0.9 . tcp . 80 . 0 : 10.5.0.1 . 8080, 10.4.0.9 . tcp . 80 . 1 : 10.5.0.2 . 8080, }
add element ip naru-10-4-255-1 itself { 10.5.0.1 . 10.5.0.1, 10.5.0.2 . 10.5.0.2, }
add element ip naru-10-4-255-1 ports { 10.4.0.9 . tcp . 80, }
add element ip naru-10-4-255-1 services { 10.4.0.9 . tcp . 80 : goto random-2, }
";
        assert_eq!(text, expected);
        assert_eq!(rules.change(vec![port("10.4.0.9:80", &["10.5.0.1:8080", "10.5.0.2:8080"])]), "");
    }

    #[test]
    fn only_pods_keep_their_address_on_the_way_to_another_host() {
        let text = rules().write();
        let rule = "oifname != \"lo\" oifname != \"naru*\" ip saddr != { 10.5.0.0/16, 10.6.0.0/16, 10.7.0.0/16 } \
                    ct original ip daddr . meta l4proto . ct original proto-dst @ports masquerade";
        // The first matching rule wins: the later ones choose an address that only works for this host's pods.
        let (masquerade, snat) = (text.find(rule), text.find("snat to 10.4.255.1"));
        assert!(masquerade.is_some() && masquerade < snat, "{text}");
    }

    #[test]
    fn clients_in_the_cluster_may_get_other_endpoints() {
        let mut rules = rules();
        let (listen, mut targets) = port("10.0.0.1:30080", &["10.5.0.1:8080"]);
        let (_, all) = port("10.0.0.1:30080", &["10.5.0.1:8080", "10.6.0.1:8080"]);
        let clients = ["10.4.0.0/14".parse().unwrap()].into();
        targets.inside = Some(Inside { clients, endpoints: all.endpoints });
        let text = rules.change(vec![(listen, targets.clone())]);
        for expected in [
            "numgen random mod 1 offset 0 map @endpoints",
            "numgen random mod 2 offset 32768 map @endpoints",
            "10.0.0.1 . tcp . 30080 . 32769 : 10.6.0.1 . 8080",
            "services { 10.0.0.1 . tcp . 30080 : goto random-1, }",
            "inside { 10.0.0.1 . tcp . 30080 : goto random-2-inside, }",
        ] {
            assert!(text.contains(expected), "{expected:?} is missing: {text}");
        }
        let may_reach =
            |client: &str| rules.has(client.parse().unwrap(), listen, "10.6.0.1:8080".parse().unwrap());
        assert!(may_reach("10.5.0.7") && !may_reach("10.0.0.2"));

        // Without endpoints on this node, the port is there for clients in the cluster alone.
        targets.endpoints = [].into();
        let text = rules.change(vec![(listen, targets)]);
        assert!(
            text.contains("delete element ip naru-10-4-255-1 services { 10.0.0.1 . tcp . 30080, }"),
            "{text}"
        );
        assert!(text.contains("goto random-2-inside") && !text.contains("goto random-1"), "{text}");
    }

    fn sticky_port(address: &str, endpoints: &[&str], seconds: u64) -> (Listen, Targets) {
        let (listen, targets) = port(address, endpoints);
        (listen, Targets { affinity: Some(Duration::from_secs(seconds)), ..targets })
    }

    /// The names of the marked chains, in the order of their deletion.
    fn delete_chains(rules: &mut Rules) -> Vec<String> {
        let text = rules.delete_marked_chains();
        rules.forget_marked_chains();
        let names = text.lines().filter_map(|line| line.strip_prefix("delete chain ip naru-10-4-255-1 "));
        names.map(str::to_owned).collect()
    }

    #[test]
    fn chains_that_no_port_needs_are_deleted_and_come_back_with_their_rules() {
        let mut rules = rules();
        let (one, two) = (["10.5.0.1:8080"], ["10.5.0.1:8080", "10.5.0.2:8080"]);
        rules.change(vec![sticky_port("10.4.0.9:80", &two, 7), sticky_port("10.4.0.10:80", &one, 8)]);
        rules.change(vec![sticky_port("10.4.0.9:80", &one, 8)]);
        rules.change(vec![sticky_port("10.4.0.9:80", &one, 9)]);
        rules.change(vec![port("10.4.0.9:80", &[])]);
        rules.mark_unused_chains();

        // A marked chain still has its rules.
        let text = rules.change(vec![sticky_port("10.4.0.9:80", &one, 9)]);
        assert!(!text.contains("chain"), "{text}");
        assert_eq!(delete_chains(&mut rules), ["sticky-2", "remember-7", "random-2"]);
        rules.mark_unused_chains();
        assert_eq!(rules.delete_marked_chains(), "");

        let text = rules.change(vec![sticky_port("10.4.0.9:80", &two, 7)]);
        for name in ["sticky-2", "remember-7", "random-2"] {
            assert!(text.contains(&format!("chain {name} {{")), "{name} is missing: {text}");
        }
    }

    #[test]
    fn the_unused_chains_of_an_earlier_process_are_deleted() {
        let mut rules = rules();
        rules.set([port("10.4.0.9:80", &["10.5.0.1:8080"])]);
        rules.write();
        rules.mark_leftover_chains(
            "table ip naru-10-4-255-1 {
                chain input {
                    type filter hook input priority filter; policy accept;
                }
                chain random-1 {
                }
                chain random-2 {
                }
                chain remember-7 {
                }
            }
            table ip naru-10-4-255-10 {
                chain remember-8 {
                }
            }",
        );
        let text = rules.change(vec![port("10.4.0.9:80", &["10.5.0.1:8080", "10.5.0.2:8080"])]);
        assert!(text.contains("chain random-2 {"), "{text}");
        assert_eq!(delete_chains(&mut rules), ["remember-7"]);
    }

    #[test]
    fn a_port_without_endpoints_goes() {
        let mut rules = rules();
        rules.change(vec![sticky_port("10.4.0.9:80", &["10.5.0.1:8080"], 60)]);
        let text = rules.change(vec![port("10.4.0.9:80", &[])]);
        assert!(text.contains("delete element ip naru-10-4-255-1 sticky { 10.4.0.9 . tcp . 80, }"), "{text}");
        assert!(!text.contains("add element"), "{text}");
        assert!(rules.known().is_empty());
    }
}
