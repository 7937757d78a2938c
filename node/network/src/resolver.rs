//! Resolves cluster names for a pod in process, as cluster DNS would.
//!
//! Pure, over the Services that the client sees; the caller queries the host's resolver for names outside the cluster. Linux
//! containers use the DNS server ([`super::dns`]), which looks up single names here ([`records`]).
//!
//! Specification: <https://github.com/kubernetes/dns/blob/master/docs/specification.md>

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use super::{table::Entry, zone::Zone};

/// The maximum length of a chain of `ExternalName` services that is followed.
pub(super) const MAX_ALIASES: usize = 8;
/// The maximum number of records in a response. More do not fit into the 64 KiB of a DNS message.
pub(super) const MAX_RECORDS: usize = 4096;

/// The parts of a pod's DNS configuration that matter for look-ups.
#[derive(Debug, Clone, Default)]
pub struct DnsView {
    pub address: Option<IpAddr>,
    pub hostname: String,
    /// The pod's name servers. Empty if the node resolves its names.
    pub servers: Vec<IpAddr>,
    /// Search domains, in order.
    pub searches: Vec<String>,
    /// A name with fewer dots is tried with the search domains first.
    pub ndots: usize,
    /// The pod's hosts entries, in lower case. They take precedence over DNS.
    pub hosts: Vec<(String, IpAddr)>,
}

impl DnsView {
    /// The configuration of pods in the namespace with `dnsPolicy: ClusterFirst`.
    pub fn cluster_first(namespace: &str, cluster_domain: &str) -> Self {
        let searches = vec![
            format!("{namespace}.svc.{cluster_domain}"),
            format!("svc.{cluster_domain}"),
            cluster_domain.to_owned(),
        ];
        Self { searches, ndots: 5, ..Self::default() }
    }

    /// Resolves a name without a DNS query: an IP literal, the pod's own name, or an entry in its hosts file.
    pub fn own_addresses(&self, name: &str) -> Option<Vec<IpAddr>> {
        let lower = name.to_ascii_lowercase();
        if let Ok(address) = lower.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Some(vec![address]);
        }
        let bare = lower.trim_end_matches('.');
        let is_own = bare == "localhost" || bare.ends_with(".localhost") || bare == self.hostname;
        if let Some(address) = self.address.filter(|_| is_own && !bare.is_empty()) {
            return Some(vec![address]);
        }
        let listed = self.hosts.iter().filter(|(host, _)| host == bare).map(|(_, address)| *address);
        Some(listed.collect::<Vec<_>>()).filter(|addresses| !addresses.is_empty())
    }

    /// The absolute names to try, in the resolver library's order. They are in lower case, and have no dot at the end.
    pub fn candidates(&self, name: &str) -> Vec<String> {
        let name = name.to_ascii_lowercase();
        let bare = name.trim_end_matches('.');
        if bare.is_empty() || bare.len() > 253 {
            return Vec::new();
        }
        if bare != name {
            return vec![bare.to_owned()];
        }
        let in_domain = |domain: &String| format!("{name}.{}", domain.trim_matches('.').to_ascii_lowercase());
        let mut candidates: Vec<_> = self.searches.iter().map(in_domain).collect();
        let dots = name.bytes().filter(|byte| *byte == b'.').count();
        let position = if dots >= self.ndots { 0 } else { candidates.len() };
        candidates.insert(position, name);
        candidates
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Resolution {
    Addresses(Vec<IpAddr>),
    /// Not a cluster name: query the host's resolver for these names, in turn.
    Forward(Vec<String>),
    NoSuchName,
}

/// A record in a DNS response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Record {
    Address(IpAddr),
    /// A CNAME record. Its target is in lower case, without a final dot.
    Alias(String),
    /// An SRV record: a Service port at the host `target`.
    Service {
        port: u16,
        target: String,
    },
    /// A PTR record.
    Name(String),
    /// The SOA record of the cluster's domain.
    StartOfAuthority,
}

/// The cluster's data about one name.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Records {
    /// The name exists. It has no records if only names below it have some.
    Found(Vec<Record>),
    NoSuchName,
    /// The cluster is not authoritative for the name.
    External,
}

/// The result of a look-up of one name.
enum LookupResult {
    Addresses(Vec<IpAddr>),
    Alias(String),
    Nothing,
    External,
}

pub(super) fn resolve(zone: &Zone<'_>, view: &DnsView, name: &str) -> Resolution {
    if let Some(addresses) = view.own_addresses(name) {
        return Resolution::Addresses(addresses);
    }
    let mut outside = Vec::new();
    for candidate in view.candidates(name) {
        let is_searched = candidate.len() > name.len();
        match follow(zone, candidate.clone()) {
            Resolution::Addresses(addresses) => return Resolution::Addresses(addresses),
            // An ExternalName has the name, so the search ends here.
            Resolution::Forward(names) if !names.contains(&candidate) => {
                return Resolution::Forward([outside, names].concat());
            }
            // The dot keeps the host from adding its own search domains to the pod's.
            Resolution::Forward(_) if is_searched => outside.push(candidate + "."),
            Resolution::Forward(names) => outside.extend(names),
            Resolution::NoSuchName => {}
        }
    }
    if outside.is_empty() { Resolution::NoSuchName } else { Resolution::Forward(outside) }
}

/// Whether the name is in the cluster's domain, or a search domain makes it the name of a Service or pod.
pub(super) fn is_cluster_name(zone: &Zone<'_>, view: &DnsView, name: &str) -> bool {
    let exists =
        |name: &String| matches!(look_up(zone, name), LookupResult::Addresses(_) | LookupResult::Alias(_));
    !matches!(look_up(zone, name.to_ascii_lowercase().trim_end_matches('.')), LookupResult::External)
        || view.candidates(name).iter().any(exists)
}

/// All records of an absolute name in lower case, without the trailing dot.
pub(super) fn records(zone: &Zone<'_>, name: &str) -> Records {
    if let Some(address) = reverse(name) {
        return name_of(zone, address)
            .map_or(Records::External, |name| Records::Found(vec![Record::Name(name)]));
    }
    match look_up(zone, name) {
        LookupResult::External => Records::External,
        LookupResult::Addresses(addresses) => {
            Records::Found(addresses.into_iter().map(Record::Address).collect())
        }
        LookupResult::Alias(target) => {
            let target = target.trim_end_matches('.').to_ascii_lowercase();
            Records::Found(vec![target.parse().map_or(Record::Alias(target), Record::Address)])
        }
        LookupResult::Nothing => other_records(zone, name).map_or(Records::NoSuchName, Records::Found),
    }
}

/// The records of a name in the cluster's domain that has no address. `None` if it does not exist.
///
/// A name with children exists: NXDOMAIN would tell resolvers that nothing is below it (RFC 8020).
fn other_records(zone: &Zone<'_>, name: &str) -> Option<Vec<Record>> {
    let domain = zone.domain();
    let service_records = |port: Option<&str>, protocol: &str, service: &str, namespace: &str| {
        let base = format!("{service}.{namespace}.svc.{domain}.");
        let records = ports(zone.service(namespace, service)?, port, protocol.strip_prefix('_')?, &base);
        Some(records).filter(|records| !records.is_empty())
    };
    match *name.strip_suffix(domain)?.split_terminator('.').collect::<Vec<_>>() {
        [] => Some(vec![Record::StartOfAuthority]),
        ["svc" | "pod"] | [_, "pod"] => Some(Vec::new()),
        [namespace, "svc"] => zone.has_services_in(namespace).then(Vec::new),
        [protocol, service, namespace, "svc"] => {
            service_records(None, protocol, service, namespace).map(|_| Vec::new())
        }
        [port, protocol, service, namespace, "svc"] => {
            service_records(Some(port.strip_prefix('_')?), protocol, service, namespace)
        }
        _ => None,
    }
}

/// The SRV records for a Service's ports called `name`, or for all named ones. They point to the Service, or to its pods
/// if it is headless.
fn ports(entry: &Entry, name: Option<&str>, protocol: &str, base: &str) -> Vec<Record> {
    let Some(service) = &entry.service else { return Vec::new() };
    let is_requested = |port_name: &str, port_protocol: &str| {
        let port_protocol = if port_protocol.is_empty() { "TCP" } else { port_protocol };
        !port_name.is_empty()
            && name.is_none_or(|name| name == port_name)
            && port_protocol.eq_ignore_ascii_case(protocol)
    };
    if !service.cluster_ips.is_empty() {
        let ports = service.ports.iter().filter(|port| is_requested(&port.name, &port.protocol));
        return ports
            .map(|port| Record::Service { port: port.port as u16, target: base.to_owned() })
            .collect();
    }
    let all = service.publish_not_ready_addresses;
    let mut records = Vec::new();
    for slice in entry.slices() {
        let ports: Vec<_> =
            slice.ports.iter().filter(|port| is_requested(&port.name, &port.protocol)).collect();
        for endpoint in slice.endpoints.iter().filter(|endpoint| !ports.is_empty() && (all || endpoint.ready))
        {
            for address in &endpoint.addresses {
                let dashed = address.replace(['.', ':'], "-");
                let host = if endpoint.hostname.is_empty() { &dashed } else { &endpoint.hostname };
                for port in &ports {
                    // One slice can have billions of combinations.
                    if records.len() == MAX_RECORDS {
                        return records;
                    }
                    records
                        .push(Record::Service { port: port.port as u16, target: format!("{host}.{base}") });
                }
            }
        }
    }
    records
}

/// The address in a reverse look-up name such as `9.0.4.10.in-addr.arpa`.
fn reverse(name: &str) -> Option<IpAddr> {
    if let Some(digits) = name.strip_suffix(".in-addr.arpa") {
        return digits.split('.').rev().collect::<Vec<_>>().join(".").parse().ok();
    }
    let digits: String = name.strip_suffix(".ip6.arpa")?.split('.').rev().collect();
    let number = (digits.len() == 32).then(|| u128::from_str_radix(&digits, 16).ok())??;
    Some(IpAddr::from(number.to_be_bytes()))
}

/// The name of the service that has this address.
fn name_of(zone: &Zone<'_>, address: IpAddr) -> Option<String> {
    let key = zone.service_at(address)?.key.as_ref()?;
    Some(format!("{}.{}.svc.{}.", key.name, key.namespace, zone.domain()))
}

fn follow(zone: &Zone<'_>, mut name: String) -> Resolution {
    for _ in 0..MAX_ALIASES {
        match look_up(zone, &name) {
            LookupResult::Addresses(addresses) => return Resolution::Addresses(addresses),
            LookupResult::Alias(target) => name = target.trim_end_matches('.').to_ascii_lowercase(),
            LookupResult::Nothing => return Resolution::NoSuchName,
            LookupResult::External => {
                return name
                    .parse()
                    .map_or(Resolution::Forward(vec![name]), |address| Resolution::Addresses(vec![address]));
            }
        }
    }
    Resolution::NoSuchName
}

fn look_up(zone: &Zone<'_>, name: &str) -> LookupResult {
    let domain = zone.domain();
    let Some(inside) = name.strip_suffix(domain).and_then(|rest| rest.strip_suffix('.')) else {
        return if name == domain { LookupResult::Nothing } else { LookupResult::External };
    };
    match inside.split('.').collect::<Vec<_>>().as_slice() {
        [service, namespace, "svc"] => {
            zone.service(namespace, service).map_or(LookupResult::Nothing, service_records)
        }
        [host, service, namespace, "svc"] => {
            zone.service(namespace, service).map_or(LookupResult::Nothing, |entry| host_records(entry, host))
        }
        // A pod's address written as a name, which cluster DNS resolves by default.
        [dashed, _, "pod"] => dashed
            .replace('-', ".")
            .parse::<Ipv4Addr>()
            .map_or(LookupResult::Nothing, |address| addresses([address.into()])),
        _ => LookupResult::Nothing,
    }
}

fn service_records(entry: &Entry) -> LookupResult {
    let Some(service) = &entry.service else { return LookupResult::Nothing };
    if service.r#type == "ExternalName" {
        return LookupResult::Alias(service.external_name.clone());
    }
    let own: Vec<_> =
        service.cluster_ips.iter().filter_map(|address| address.parse::<IpAddr>().ok()).collect();
    if own.is_empty() { addresses(ready(entry, |_, _| true)) } else { LookupResult::Addresses(own) }
}

/// Looks up a Service's pod by hostname, or by its dashed IP address if it has no hostname.
fn host_records(entry: &Entry, host: &str) -> LookupResult {
    addresses(ready(entry, |hostname, address| {
        if hostname.is_empty() {
            address.replace(['.', ':'], "-") == host
        } else {
            hostname.eq_ignore_ascii_case(host)
        }
    }))
}

fn ready(entry: &Entry, is_wanted: impl Fn(&str, &str) -> bool) -> BTreeSet<IpAddr> {
    let all = entry.service.as_ref().is_some_and(|service| service.publish_not_ready_addresses);
    entry
        .endpoints()
        .filter(|endpoint| all || endpoint.ready)
        .flat_map(|endpoint| endpoint.addresses.iter().map(|address| (&endpoint.hostname, address)))
        .filter(|(hostname, address)| is_wanted(hostname, address))
        .filter_map(|(_, address)| address.parse().ok())
        .collect()
}

fn addresses(found: impl IntoIterator<Item = IpAddr>) -> LookupResult {
    let found: Vec<_> = found.into_iter().collect();
    if found.is_empty() { LookupResult::Nothing } else { LookupResult::Addresses(found) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{
        Settings, Table,
        tests::{endpoint, service, slice},
    };

    #[test]
    fn the_largest_slice_makes_a_bounded_number_of_records() {
        let mut pod = endpoint("10.5.0.1", "ready");
        pod.addresses = vec!["10.5.0.1".to_owned(); 100];
        let mut large = slice("db", "db-a", 5432, vec![pod; 1000]);
        if let crate::table::Change::Slice(slice) = &mut large {
            slice.ports = vec![slice.ports[0].clone(); 20_000];
        }
        let mut table = Table::default();
        table.apply(vec![service("db", "", |_| {}), large]);
        let found = records(&zone(&table), "_http._tcp.db.shop.svc.cluster.local");
        assert!(matches!(found, Records::Found(found) if found.len() == MAX_RECORDS));
    }

    fn table() -> Table {
        let mut db0 = endpoint("127.65.0.1", "ready");
        db0.hostname = "db-0".to_owned();
        let mut table = Table::default();
        table.replace(
            Settings::default(),
            vec![
                service("back", "127.64.0.9", |_| {}),
                service("db", "", |_| {}),
                slice(
                    "db",
                    "db-a",
                    5432,
                    vec![db0, endpoint("127.65.0.2", "ready"), endpoint("127.65.0.3", "down")],
                ),
                service("empty", "", |_| {}),
                service("alias", "", |service| {
                    service.r#type = "ExternalName".to_owned();
                    service.external_name = "Back.shop.svc.cluster.local.".to_owned();
                }),
                service("outside", "", |service| {
                    service.r#type = "ExternalName".to_owned();
                    service.external_name = "www.example.com".to_owned();
                }),
                service("circle", "", |service| {
                    service.r#type = "ExternalName".to_owned();
                    service.external_name = "circle.shop.svc.cluster.local".to_owned();
                }),
            ],
        );
        table
    }

    fn zone(table: &Table) -> Zone<'_> {
        Zone::new(table, None, &|_| false)
    }

    #[test]
    fn a_tenant_s_names_exist_only_for_its_own_pods() {
        let (table, is_tenant) = (table(), |namespace: &str| namespace != "default");
        for (tenant, is_found) in [(Some("shop"), true), (Some("bank"), false), (None, false)] {
            let zone = Zone::new(&table, tenant, &is_tenant);
            for prefix in ["", "back.", "outside.", "db-0.db.", "_http._tcp.db.", "_tcp.db."] {
                let found = records(&zone, &format!("{prefix}shop.svc.cluster.local"));
                assert_eq!(found != Records::NoSuchName, is_found, "{prefix} for {tenant:?}");
            }
            assert_eq!(records(&zone, "9.0.64.127.in-addr.arpa") != Records::External, is_found);
            // `shop` is a top-level domain, too.
            let view = view(tenant.unwrap_or("default"));
            assert_eq!(
                resolve(&zone, &view, "back.shop") != Resolution::Forward(vec!["back.shop".into()]),
                is_found
            );
            assert_eq!(is_cluster_name(&zone, &view, "back.shop"), is_found);
        }
    }

    #[test]
    fn a_tenant_finds_the_platform_s_services_only_by_name() {
        let (table, is_tenant) = (table(), |namespace: &str| namespace == "bank");
        let zone = Zone::new(&table, Some("bank"), &is_tenant);
        assert_eq!(
            resolve(&zone, &view("bank"), "back.shop"),
            Resolution::Addresses(vec![[127, 64, 0, 9].into()])
        );
        assert_eq!(records(&zone, "9.0.64.127.in-addr.arpa"), Records::External);
    }

    fn view(namespace: &str) -> DnsView {
        DnsView {
            address: Some(IpAddr::from([127, 65, 0, 7])),
            hostname: "front-1".to_owned(),
            hosts: [("printer", 1), ("back.other", 2), ("back.other", 3)]
                .map(|(host, last)| (host.to_owned(), IpAddr::from([10, 0, 0, last])))
                .into(),
            ..DnsView::cluster_first(namespace, "cluster.local")
        }
    }

    #[track_caller]
    fn check(namespace: &str, name: &str, expected: &[&str]) {
        let response = resolve(&zone(&table()), &view(namespace), name);
        let expected = match expected {
            [] => Resolution::NoSuchName,
            [forward] if forward.starts_with('?') => Resolution::Forward(vec![forward[1..].to_owned()]),
            addresses => {
                Resolution::Addresses(addresses.iter().map(|address| address.parse().unwrap()).collect())
            }
        };
        assert_eq!(response, expected, "{name} in {namespace}");
    }

    #[test]
    fn a_service_has_four_names() {
        for name in [
            "back",
            "back.shop",
            "back.shop.svc",
            "back.shop.svc.cluster.local",
            "BACK.shop.svc.cluster.local.",
        ] {
            check("shop", name, &["127.64.0.9"]);
        }
        check("other", "back.shop", &["127.64.0.9"]);
        check("other", "back", &["?back"]);
        check("shop", "back.shop.svc.", &["?back.shop.svc"]);
    }

    #[test]
    fn a_headless_service_is_its_ready_endpoints() {
        check("shop", "db", &["127.65.0.1", "127.65.0.2"]);
        check("shop", "db-0.db", &["127.65.0.1"]);
        check("shop", "127-65-0-2.db.shop.svc.cluster.local", &["127.65.0.2"]);
        check("shop", "db-1.db.shop.svc.cluster.local", &[]);
        check("shop", "empty.shop.svc.cluster.local", &[]);
    }

    #[test]
    fn external_names_lead_on() {
        check("shop", "alias", &["127.64.0.9"]);
        check("shop", "outside", &["?www.example.com"]);
        check("shop", "circle.shop.svc.cluster.local", &[]);
    }

    #[test]
    fn what_is_not_of_the_cluster_is_queried_as_written() {
        check("shop", "example.com", &["?example.com"]);
        check("shop", "example.com.", &["?example.com"]);
        check("shop", "nothing.shop.svc.cluster.local", &[]);
        check("shop", "cluster.local", &[]);
        check("shop", "", &[]);
    }

    #[test]
    fn search_domains_outside_of_the_cluster_are_queried_in_their_order() {
        let mut view = view("shop");
        view.searches.push("corp.example".to_owned());
        let forward = |names: [&str; 2]| Resolution::Forward(names.map(str::to_owned).into());
        assert_eq!(resolve(&zone(&table()), &view, "wiki"), forward(["wiki.corp.example.", "wiki"]));
        view.ndots = 1;
        assert_eq!(resolve(&zone(&table()), &view, "a.b"), forward(["a.b", "a.b.corp.example."]));
    }

    #[test]
    fn a_pod_s_own_names_come_first() {
        check("shop", "Printer", &["10.0.0.1"]);
        check("shop", "back.other.", &["10.0.0.2", "10.0.0.3"]);
        check("shop", "printer.shop", &["?printer.shop"]);
    }

    #[test]
    fn a_pod_knows_itself() {
        for name in ["localhost", "front-1", "a.localhost"] {
            check("shop", name, &["127.65.0.7"]);
        }
        check("shop", "127.65.0.9", &["127.65.0.9"]);
        check("shop", "127-65-0-9.shop.pod.cluster.local", &["127.65.0.9"]);
    }
}
