//! Tests of the table through its look-ups.

use naru_protocol::dataplane::{Endpoint, EndpointPort, Reset, ServicePort};

use super::*;

pub(crate) fn service(name: &str, address: &str, edit: impl FnOnce(&mut Service)) -> Change {
    let mut service = Service {
        key: Some(ServiceKey { namespace: "shop".to_owned(), name: name.to_owned() }),
        r#type: "ClusterIP".to_owned(),
        cluster_ips: vec![address.to_owned()],
        ports: vec![ServicePort { name: "http".to_owned(), port: 80, ..ServicePort::default() }],
        ..Service::default()
    };
    service.cluster_ips.retain(|address| !address.is_empty());
    edit(&mut service);
    Change::Service(service)
}

pub(crate) fn endpoint(address: &str, state: &str) -> Endpoint {
    Endpoint {
        addresses: vec![address.to_owned()],
        ready: state == "ready",
        serving: state != "down",
        terminating: state == "ending",
        node_name: if address.ends_with(".1") { "amber" } else { "birch" }.to_owned(),
        ..Endpoint::default()
    }
}

pub(crate) fn slice(service: &str, name: &str, port: u32, endpoints: Vec<Endpoint>) -> Change {
    Change::Slice(EndpointSlice {
        key: Some(SliceKey { namespace: "shop".to_owned(), name: name.to_owned() }),
        service: Some(ServiceKey { namespace: "shop".to_owned(), name: service.to_owned() }),
        ports: vec![EndpointPort { name: "http".to_owned(), protocol: "TCP".to_owned(), port }],
        endpoints,
        ..EndpointSlice::default()
    })
}

fn table(changes: Vec<Change>) -> Table {
    let mut table = Table::default();
    let reset = Reset {
        cluster_domain: String::new(),
        node_name: "amber".to_owned(),
        node_addresses: vec!["127.64.255.1".to_owned()],
        ..Reset::default()
    };
    table.replace(Settings::from_reset(&reset), changes);
    table
}

fn reached(table: &Table, address: &str) -> Vec<String> {
    reached_by("127.0.0.1", table, address)
}

fn reached_by(client: &str, table: &Table, address: &str) -> Vec<String> {
    let listen = Listen { address: address.parse().unwrap(), protocol: Protocol::Tcp };
    let Some(frontend) = table.frontend(listen) else { return Vec::new() };
    let client = client.parse().unwrap();
    let mut failed = Vec::new();
    while let Some(endpoint) = frontend.choose(client, &failed) {
        failed.push(endpoint);
    }
    failed.sort();
    failed.iter().map(ToString::to_string).collect()
}

/// The sockets that should be open, among those that may have changed.
fn sockets(table: &mut Table) -> Vec<String> {
    let listens = table.take_listens().listens;
    let wanted = listens.into_iter().filter(|listen| table.wanted(*listen, false).is_some());
    wanted.map(|listen| listen.address.to_string()).collect()
}

const BACK: &str = "127.64.0.9:80";

#[test]
fn ready_endpoints_are_used_and_terminating_ones_only_when_none_is_ready() {
    let change = service("back", "127.64.0.9", |_| {});
    let mut table = table(vec![
        change,
        slice("back", "a", 8080, vec![endpoint("127.65.0.1", "ready"), endpoint("127.65.0.2", "ending")]),
        slice("back", "b", 9090, vec![endpoint("127.65.0.3", "ready"), endpoint("127.65.0.4", "down")]),
    ]);
    assert_eq!(reached(&table, BACK), ["127.65.0.1:8080", "127.65.0.3:9090"]);
    table.apply(vec![slice("back", "b", 9090, vec![])]);
    table.apply(vec![slice("back", "a", 8080, vec![endpoint("127.65.0.2", "ending")])]);
    assert_eq!(reached(&table, BACK), ["127.65.0.2:8080"]);
    table.apply(vec![slice("back", "a", 8080, vec![endpoint("127.65.0.5", "cut off")])]);
    assert_eq!(reached(&table, BACK), ["127.65.0.5:8080"]);
    table.apply(vec![Change::NoSlice(SliceKey { namespace: "shop".to_owned(), name: "a".to_owned() })]);
    assert!(reached(&table, BACK).is_empty());
    assert_eq!(sockets(&mut table), [] as [&str; 0]);
}

#[test]
fn local_policies_keep_to_this_node() {
    let change = service("back", "127.64.0.9", |service| {
        service.internal_traffic_policy = "Local".to_owned();
        service.external_traffic_policy = "Cluster".to_owned();
        service.ports[0].node_port = 30_080;
    });
    let endpoints = vec![endpoint("127.65.0.1", "ready"), endpoint("127.65.0.2", "ready")];
    let table = table(vec![change, slice("back", "a", 8080, endpoints)]);
    assert_eq!(reached(&table, BACK), ["127.65.0.1:8080"]);
    assert_eq!(reached(&table, "127.64.255.1:30080").len(), 2);
    assert_eq!(reached(&table, "127.0.0.1:30080").len(), 2);
    assert!(reached(&table, "10.0.0.1:30080").is_empty());
}

#[test]
fn a_published_port_yields_to_a_host_port_and_admits_only_the_allowed_sources() {
    let front = |sources: &[&str]| {
        service("front", "127.64.0.9", |service| {
            service.is_published = true;
            service.load_balancer_source_ranges = sources.iter().map(ToString::to_string).collect();
        })
    };
    let mut table = table(vec![front(&[]), slice("front", "a", 8080, vec![endpoint("127.65.0.1", "ready")])]);
    assert_eq!(reached_by("::1", &table, "[::1]:80"), ["127.65.0.1:8080"]);
    assert!(table.shadowed().is_empty());

    let (host, pod) =
        (HostPort { ip: None, port: 80, protocol: Protocol::Tcp }, "127.65.0.7:80".parse().unwrap());
    table.set_host_port(host, pod);
    assert_eq!(reached(&table, "127.0.0.1:80"), ["127.65.0.7:80"]);
    assert_eq!(table.shadowed()[0].message, "port 80 is not available: a pod or another Service has it");
    table.remove_host_port(host, pod);
    assert_eq!(reached(&table, "127.0.0.1:80"), ["127.65.0.1:8080"]);

    table.apply(vec![front(&["192.0.2.0/24"])]);
    assert!(reached(&table, "127.0.0.1:80").is_empty());
}

#[test]
fn a_port_is_served_on_the_host_s_ipv6_addresses_as_far_as_on_its_ipv4_address() {
    let front = |sources: &[&str]| {
        service("front", "10.4.0.9", |service| {
            service.load_balancer_ips = vec!["10.0.0.1".to_owned()];
            service.host_addresses = vec!["2001:db8::1".to_owned()];
            service.load_balancer_source_ranges = sources.iter().map(ToString::to_string).collect();
        })
    };
    let mut table = Table::default();
    table.replace(
        Settings { node_addresses: vec![[10, 0, 0, 1].into()], ..Settings::default() },
        vec![front(&[]), slice("front", "a", 30_080, vec![endpoint("10.0.0.1", "ready")])],
    );
    let listen = Listen { address: "[2001:db8::1]:80".parse().unwrap(), protocol: Protocol::Tcp };
    assert_eq!(table.published_on_ipv6(), [listen]);
    assert_eq!(reached_by("2001:db8::2", &table, "[2001:db8::1]:80"), ["10.0.0.1:30080"]);
    assert!(table.wanted(listen, true).is_some() && reached(&table, "[::1]:80").is_empty());
    assert!(!table.is_closed_for_ipv4(listen, |taken| taken.address.is_ipv6()));
    assert!(table.is_closed_for_ipv4(listen, |taken| taken.address.is_ipv4()));

    table.apply(vec![front(&["192.0.2.0/24"])]);
    assert!(reached_by("2001:db8::2", &table, "[2001:db8::1]:80").is_empty());

    let mut reserved = crate::reserved_ports::ReservedPorts::default();
    reserved.named.insert(80);
    table.set_reserved(Arc::new(reserved));
    assert!(table.is_closed_for_ipv4(listen, |_| false));
}

/// The node `amber` on the host 10.0.0.1, and a Service with `externalTrafficPolicy: Local`.
fn table_with_local_policy(endpoints: Change) -> Table {
    let reset = Reset {
        node_name: "amber".to_owned(),
        node_addresses: vec!["10.0.0.1".to_owned()],
        ..Reset::default()
    };
    let change = service("back", "10.4.0.9", |service| {
        service.external_traffic_policy = "Local".to_owned();
        service.ports[0].node_port = 30_080;
        service.load_balancer_ips = vec!["192.168.1.240".to_owned(), "fd6e:6172:7500::a04:8001".to_owned()];
    });
    let mut table = Table::default();
    table.replace(Settings::from_reset(&reset), vec![change, endpoints]);
    table
}

#[test]
fn an_external_policy_does_not_apply_to_clients_in_the_cluster() {
    let (here, there) = (endpoint("10.5.0.1", "ready"), endpoint("10.6.0.2", "ready"));
    let mut table = table_with_local_policy(slice("back", "a", 8080, vec![here, there.clone()]));
    let external = ["10.0.0.1:30080", "192.168.1.240:80"];
    // Pods of both nodes, and programs on this host.
    let inside = ["10.5.0.7", "10.6.0.7", "10.0.0.1", "127.0.0.1", "192.168.1.240"];
    for address in external {
        assert_eq!(reached_by("10.0.0.2", &table, address), ["10.5.0.1:8080"]);
        for client in inside {
            assert_eq!(reached_by(client, &table, address), ["10.5.0.1:8080", "10.6.0.2:8080"], "{client}");
        }
    }
    table.apply(vec![slice("back", "a", 8080, vec![there])]);
    for address in external {
        assert!(reached_by("10.0.0.2", &table, address).is_empty());
        assert_eq!(reached_by("10.5.0.7", &table, address), ["10.6.0.2:8080"]);
        let listen = Listen { address: address.parse().unwrap(), protocol: Protocol::Tcp };
        assert!(table.wanted(listen, false).is_some() && table.wanted(listen, true).is_none());
    }
    table.apply(vec![slice("back", "a", 8080, vec![endpoint("fd6e:6172:7500::a06:2", "ready")])]);
    let address = "[fd6e:6172:7500::a04:8001]:80";
    assert!(reached_by("fd00::2", &table, address).is_empty());
    assert_eq!(reached_by("fd6e:6172:7500::a05:7", &table, address), ["[fd6e:6172:7500::a06:2]:8080"]);
}

#[test]
fn a_gateway_keeps_the_connections_of_its_node() {
    let nodes = vec![endpoint("10.0.0.1", "ready"), endpoint("10.0.0.2", "ready")];
    let table = table_with_local_policy(slice("back", "a", 30_080, nodes));
    assert_eq!(reached_by("10.5.0.7", &table, "192.168.1.240:80"), ["10.0.0.1:30080"]);
}

#[test]
fn a_pod_that_serves_at_the_load_balancer_s_address_gets_no_listener_in_its_way() {
    let table = table_with_local_policy(slice("back", "a", 80, vec![endpoint("192.168.1.240", "ready")]));
    let listen = Listen { address: "192.168.1.240:80".parse().unwrap(), protocol: Protocol::Tcp };
    assert_eq!(table.wanted(listen, true), None);
}

#[test]
fn an_external_address_leads_to_the_first_service_that_names_it_and_then_to_the_next() {
    let mut table = table_with_local_policy(slice("back", "a", 8080, vec![endpoint("10.5.0.1", "ready")]));
    let naming = |name: &str, own: &str, pod: &str| {
        let addresses = ["192.0.2.1", "10.4.0.77"].map(str::to_owned);
        let named = service(name, own, |service| service.external_ips = addresses.into());
        vec![named, slice(name, name, 8080, vec![endpoint(pod, "ready")])]
    };
    table.apply(naming("old", "10.4.0.10", "10.5.0.10"));
    table.apply(naming("new", "10.4.0.11", "10.5.0.11"));
    table.apply([naming("old", "10.4.0.10", "10.5.0.10"), naming("new", "10.4.0.11", "10.5.0.11")].concat());
    assert_eq!(reached(&table, "192.0.2.1:80"), ["10.5.0.10:8080"]);
    assert!(reached(&table, "10.4.0.77:80").is_empty());
    table.apply(vec![service("old", "10.4.0.10", |_| {})]);
    assert_eq!(reached(&table, "192.0.2.1:80"), ["10.5.0.11:8080"]);
}

/// The given endpoints that a Service may forward to, on a node with this address.
fn allowed(node: &str, endpoints: &[&str]) -> Vec<String> {
    let reset = Reset {
        node_addresses: vec![node.to_owned(), "127.0.0.1".to_owned()],
        api_address: "127.0.0.1:6443".to_owned(),
        ..Reset::default()
    };
    let endpoints = endpoints.iter().map(|address| endpoint(address, "ready")).collect();
    let mut table = Table::default();
    let both = |service: &mut Service| service.cluster_ips.push("fd00::9".to_owned());
    table.replace(
        Settings::from_reset(&reset),
        vec![service("back", "10.4.0.9", both), slice("back", "a", 6000, endpoints)],
    );
    // Check the nftables rules too, which get only endpoints with an address of their family.
    let found: BTreeSet<_> =
        ["10.4.0.9:80", "[fd00::9]:80"].iter().flat_map(|address| reached(&table, address)).collect();
    let ports = table.take_changes().ports;
    let nftables_endpoints = ports.iter().flat_map(|(_, targets)| targets.endpoints.iter());
    assert!(nftables_endpoints.into_iter().all(|endpoint| found.contains(&endpoint.to_string())));
    found.into_iter().collect()
}

#[test]
fn services_do_not_lead_to_the_localhost_of_a_node_nor_to_its_link() {
    let local = ["127.0.0.1", "127.9.0.1", "::1", "::ffff:127.0.0.1"];
    let never = ["0.0.0.0", "::", "169.254.169.254", "::ffff:169.254.1.1", "fe80::1", "224.0.0.1", "ff02::1"];
    let others = ["10.5.0.1", "fd00::1"];
    let all = [&local[..], &never, &others].concat();
    assert_eq!(allowed("10.4.255.1", &all), ["10.5.0.1:6000", "[fd00::1]:6000"]);
    let on_loopback = ["10.5.0.1:6000", "127.0.0.1:6000", "127.9.0.1:6000", "[::1]:6000", "[fd00::1]:6000"];
    assert_eq!(allowed("127.4.255.1", &all), on_loopback);
}

#[test]
fn the_api_server_may_be_on_the_node_s_localhost() {
    let reset = Reset {
        node_addresses: vec!["10.4.255.1".to_owned()],
        api_address: "127.0.0.1:6443".to_owned(),
        ..Reset::default()
    };
    let mut table = Table::default();
    let endpoints = || vec![endpoint("127.0.0.1", "ready")];
    let changes = vec![
        service("kubernetes", "10.4.0.1", |_| {}),
        slice("kubernetes", "a", 6443, endpoints()),
        service("other", "10.4.0.2", |_| {}),
        slice("other", "b", 6444, endpoints()),
    ];
    table.replace(Settings::from_reset(&reset), changes);
    assert_eq!(reached(&table, "10.4.0.1:80"), ["127.0.0.1:6443"]);
    assert!(reached(&table, "10.4.0.2:80").is_empty());
}

#[test]
fn an_api_server_on_another_host_is_reached_there() {
    let reset = Reset {
        node_addresses: vec!["10.0.0.2".to_owned()],
        api_address: "10.0.0.1:6443".to_owned(),
        ..Reset::default()
    };
    for advertised in ["127.0.0.1", "10.4.255.254"] {
        let mut table = Table::default();
        let changes = vec![
            service("kubernetes", "10.4.0.1", |_| {}),
            slice("kubernetes", "a", 6443, vec![endpoint(advertised, "ready")]),
        ];
        table.replace(Settings::from_reset(&reset), changes);
        assert_eq!(reached(&table, "10.4.0.1:80"), ["10.0.0.1:6443"], "{advertised}");
    }
}

#[test]
fn a_new_state_drops_what_it_does_not_repeat_and_keeps_the_turn() {
    let endpoints = || vec![endpoint("127.65.0.1", "ready"), endpoint("127.65.0.2", "ready")];
    let all = vec![
        service("back", "127.64.0.9", |_| {}),
        slice("back", "a", 8080, endpoints()),
        service("gone", "127.64.0.10", |_| {}),
        slice("gone", "b", 8080, endpoints()),
    ];
    let mut table = table(all.clone());
    let listen = Listen { address: BACK.parse().unwrap(), protocol: Protocol::Tcp };
    let before = table.frontend(listen).unwrap();
    table.replace(table.settings.clone(), all[..2].to_vec());
    assert!(Arc::ptr_eq(&before, &table.frontend(listen).unwrap()));
    assert!(reached(&table, "127.64.0.10:80").is_empty());
    assert!(table.service("shop", "gone").is_none());
    assert_eq!(sockets(&mut table), [BACK]);
}

#[test]
fn the_kernel_forwards_no_requests_that_have_to_be_counted() {
    let mut endpoints = slice("back", "a", 8080, vec![endpoint("10.5.0.1", "ready")]);
    let mut table = table(vec![service("back", "10.4.0.9", |_| {}), endpoints.clone()]);
    let listen = Listen { address: "10.4.0.9:80".parse().unwrap(), protocol: Protocol::Tcp };
    let forwarded = |table: &mut Table| {
        let ports = table.take_changes().ports;
        let endpoints = ports.iter().map(|(_, targets)| targets.endpoints.len()).sum::<usize>();
        (table.wanted(listen, true).is_some(), endpoints)
    };
    assert_eq!(forwarded(&mut table), (false, 1));
    if let Change::Slice(slice) = &mut endpoints {
        slice.counts_requests = true;
    }
    table.apply(vec![endpoints.clone()]);
    assert_eq!(forwarded(&mut table), (true, 0));
    // Only the kernel can forward SCTP.
    if let Change::Slice(slice) = &mut endpoints {
        slice.ports[0].protocol = "SCTP".to_owned();
    }
    let sctp = service("back", "10.4.0.9", |service| service.ports[0].protocol = "SCTP".to_owned());
    table.apply(vec![sctp, endpoints]);
    assert_eq!(forwarded(&mut table), (false, 1));
}

#[test]
fn health_checks_are_served_in_both_network_modes() {
    for node in ["127.4.255.1", "10.4.255.1"] {
        let reset = Reset { node_addresses: vec![node.to_owned()], ..Reset::default() };
        let mut table = Table::default();
        let change = service("back", "10.4.0.9", |service| service.health_check_node_port = 30_999);
        table.replace(Settings::from_reset(&reset), vec![change]);
        let listen = Listen { address: format!("{node}:30999").parse().unwrap(), protocol: Protocol::Tcp };
        assert!(table.wanted(listen, !listen.address.ip().is_loopback()).is_some());
        assert!(table.take_changes().ports.iter().all(|(_, targets)| targets.endpoints.is_empty()));
    }
}

#[test]
fn requests_of_gateways_to_a_headless_service_go_round() {
    let endpoints = vec![endpoint("127.65.0.1", "ready"), endpoint("127.65.0.2", "ready")];
    let mut table = table(vec![service("back", "", |_| {}), slice("back", "a", 8080, endpoints)]);
    let choose = |table: &Table| {
        let frontend = table.service_port("shop", "back", 80, Protocol::Tcp).unwrap();
        frontend.choose(IpAddr::from([127, 0, 0, 1]), &[]).unwrap()
    };
    let first = choose(&table);
    assert_ne!(choose(&table), first);
    // The round-robin position and session affinity survive changes.
    let sticky = |service: &mut Service| service.session_affinity = "ClientIP".to_owned();
    table.apply(vec![service("back", "", sticky)]);
    assert_eq!(choose(&table), first);
    assert_eq!(choose(&table), first);
}

#[test]
fn a_service_with_thousands_of_ports_delays_no_other() {
    let ready = || vec![endpoint("10.5.0.1", "ready")];
    let mut table = table(vec![]);
    table.take_changes();
    let many = 2 * PIECE as u32 + 1;
    let large = service("large", "10.4.0.9", |service| {
        let port = |port: u32| ServicePort { name: port.to_string(), port, ..ServicePort::default() };
        service.ports = (1..=many).map(port).collect();
    });
    let mut slice_of_large = slice("large", "a", 80, ready());
    if let Change::Slice(slice) = &mut slice_of_large {
        let port = |port: u32| EndpointPort { name: port.to_string(), port, ..EndpointPort::default() };
        slice.ports = (1..=many).map(port).collect();
    }
    table.apply(vec![large, slice_of_large]);
    assert_eq!(table.take_changes().ports.len(), PIECE);
    // Another service changes in between.
    table.apply(vec![service("small", "10.4.0.10", |_| {}), slice("small", "b", 80, ready())]);
    let ports = table.take_changes().ports;
    let is_small = |listen: &Listen| listen.address == "10.4.0.10:80".parse().unwrap();
    assert!(ports.len() <= PIECE && ports.iter().any(|(listen, _)| is_small(listen)));
    let mut rest = 0;
    while table.has_pending_changes() {
        rest += table.take_changes().ports.len();
        table.take_listens();
    }
    assert_eq!(rest + ports.len(), PIECE + 2);
}

#[test]
fn an_address_may_move_to_another_service_in_one_batch() {
    let mut table = table(vec![
        service("old", "127.64.0.9", |_| {}),
        slice("old", "a", 8080, vec![endpoint("127.65.0.1", "ready")]),
    ]);
    table.apply(vec![
        service("new", "127.64.0.9", |_| {}),
        slice("new", "b", 8080, vec![endpoint("127.65.0.2", "ready")]),
        Change::NoService(ServiceKey { namespace: "shop".to_owned(), name: "old".to_owned() }),
    ]);
    assert_eq!(reached(&table, BACK), ["127.65.0.2:8080"]);
}
