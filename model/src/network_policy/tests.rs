//! A table of policies and connections: whether the compiled table allows them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use k8s_openapi::api::networking::v1::NetworkPolicy;
use serde_json::{Value, json};

use super::{
    Cluster, Compiled, Key, Labels, MAX_CHAIN_ENTRIES, MAX_RANGES, MAX_RULES, Names, NodeAddresses, Part,
    Pod, PodRules, PodTemplate, PolicyTable, Protocol, pod_part, with_twin,
};

fn pod(app: &str, address: &str, port: u16) -> Pod {
    let labels = Labels::from([("app".to_owned(), app.to_owned())]);
    let ports = BTreeMap::from([((Protocol::Tcp, "web".to_owned()), port)]);
    Pod {
        uid: format!("{app}-{address}").into(),
        template: Arc::new(PodTemplate { labels, ports }),
        addresses: with_twin(address.parse().unwrap()).into(),
        is_ruled: true,
    }
}

fn pods() -> BTreeMap<Key, Pod> {
    let all = [
        ("shop", "back", "10.5.0.1", 8080),
        ("shop", "front", "10.5.0.2", 80),
        ("shop", "other", "10.5.0.3", 80),
        ("office", "front", "10.5.0.4", 9090),
    ];
    let key = |namespace: &str, app: &str| (namespace.to_owned(), app.to_owned());
    all.map(|(namespace, app, address, port)| (key(namespace, app), pod(app, address, port))).into()
}

/// The table entries for one policy in the namespace `shop`, which selects the pod `back`.
fn parts(spec: &Value) -> BTreeMap<String, Part> {
    compile(spec, &pods(), &mut Names::default()).parts
}

fn compile(spec: &Value, pods: &BTreeMap<Key, Pod>, names: &mut Names) -> Compiled {
    let mut policy = json!({ "metadata": { "name": "p" }, "spec": spec });
    policy["spec"]["podSelector"] = json!({ "matchLabels": { "app": "back" } });
    let policy: NetworkPolicy = serde_json::from_value(policy).unwrap();
    let policies = BTreeMap::from([(("shop".to_owned(), "p".to_owned()), Arc::new(policy))]);
    let labels = |team: &str| Labels::from([("team".to_owned(), team.to_owned())]);
    let namespaces =
        BTreeMap::from([("shop".to_owned(), labels("sales")), ("office".to_owned(), labels("desk"))]);
    let node =
        NodeAddresses { own: [192, 168, 7, 2].into(), in_tunnel: [10, 5, 64, 0].into(), listed: Vec::new() };
    let nodes = BTreeMap::from([("birch".to_owned(), node)]);
    Cluster { policies: &policies, namespaces: &namespaces, pods, nodes: &nodes }.compile(names)
}

fn table(spec: &Value) -> PolicyTable {
    let mut table = PolicyTable::default();
    // Serialized, as a runtime receives the entries.
    let sent = serde_json::to_vec(&parts(spec)).unwrap();
    let received: BTreeMap<String, Part> = serde_json::from_slice(&sent).unwrap();
    table.change(received.into_iter().map(|(name, part)| (name, Some(part))));
    table
}

/// Checks which connections the policy allows. Each is written `CLIENT > SERVER:PORT`, followed by ` udp` for UDP.
#[track_caller]
fn check(spec: Value, allowed: &[&str], refused: &[&str]) {
    let table = table(&spec);
    let cases = allowed.iter().map(|case| (case, true)).chain(refused.iter().map(|case| (case, false)));
    for (case, expected) in cases {
        let (client, server) = case.split_once(" > ").unwrap();
        let (server, protocol) = match server.strip_suffix(" udp") {
            Some(server) => (server, Protocol::Udp),
            None => (server, Protocol::Tcp),
        };
        let is_allowed = table.allows(client.parse().unwrap(), protocol, server.parse().unwrap());
        assert_eq!(is_allowed, expected, "{case} with {spec}");
    }
}

fn ingress(rules: Value) -> Value {
    json!({ "policyTypes": ["Ingress"], "ingress": rules })
}

fn egress(rules: Value) -> Value {
    json!({ "policyTypes": ["Egress"], "egress": rules })
}

#[test]
fn ingress_rules_allow_their_peers_and_ports() {
    let from_front = json!([{ "from": [{ "podSelector": { "matchLabels": { "app": "front" } } }] }]);
    check(
        ingress(from_front),
        &[
            "10.5.0.2 > 10.5.0.1:8080",
            "10.5.0.2 > 10.5.0.1:53 udp",
            "fd6e:6172:7500::a05:2 > [fd6e:6172:7500::a05:1]:80",
            "10.5.0.1 > 10.5.0.1:80", // The pod connects to itself.
            "10.5.0.1 > 10.5.0.3:80", // Egress is unrestricted.
            "192.0.2.1 > 10.5.0.3:80",
        ],
        &[
            "10.5.0.3 > 10.5.0.1:8080",
            "10.5.0.4 > 10.5.0.1:8080", // In another namespace.
            "192.0.2.1 > 10.5.0.1:8080",
            "fd6e:6172:7500::a05:3 > [fd6e:6172:7500::a05:1]:80",
        ],
    );
    let from_office = json!([{ "from": [{ "namespaceSelector": { "matchLabels": { "team": "desk" } } }] }]);
    check(ingress(from_office), &["10.5.0.4 > 10.5.0.1:1"], &["10.5.0.2 > 10.5.0.1:1"]);
    let both = json!([{ "from": [{ "namespaceSelector": {}, "podSelector": { "matchLabels": { "app": "front" } } }] }]);
    check(ingress(both), &["10.5.0.2 > 10.5.0.1:1", "10.5.0.4 > 10.5.0.1:1"], &["10.5.0.3 > 10.5.0.1:1"]);
    let block = json!([{ "from": [{ "ipBlock": { "cidr": "192.0.2.0/24", "except": ["192.0.2.8/29"] } }] }]);
    check(
        ingress(block),
        &["192.0.2.7 > 10.5.0.1:1", "192.0.2.16 > 10.5.0.1:1"],
        &["192.0.2.8 > 10.5.0.1:1", "10.5.0.2 > 10.5.0.1:1"],
    );
    let ports =
        json!([{ "ports": [{ "port": "web" }, { "port": 90, "endPort": 95 }, { "protocol": "UDP" }] }]);
    check(
        ingress(ports),
        &["192.0.2.1 > 10.5.0.1:8080", "192.0.2.1 > 10.5.0.1:95", "192.0.2.1 > 10.5.0.1:53 udp"],
        &["192.0.2.1 > 10.5.0.1:80", "192.0.2.1 > 10.5.0.1:96"],
    );
}

#[test]
fn without_rules_a_selected_pod_is_isolated() {
    check(ingress(json!([])), &["10.5.0.1 > 10.5.0.2:80"], &["10.5.0.2 > 10.5.0.1:80"]);
    check(
        egress(json!([])),
        &["10.5.0.2 > 10.5.0.1:80"],
        &["10.5.0.1 > 10.5.0.2:80", "10.5.0.1 > 192.0.2.1:80"],
    );
    // An empty rule allows everything; a rule with an unknown port name allows nothing.
    check(ingress(json!([{}])), &["192.0.2.1 > 10.5.0.1:80"], &[]);
    check(ingress(json!([{ "ports": [{ "port": "none" }] }])), &[], &["10.5.0.2 > 10.5.0.1:80"]);
}

#[test]
fn a_port_s_name_is_that_of_the_server() {
    check(
        egress(json!([{ "to": [{ "namespaceSelector": {} }], "ports": [{ "port": "web" }] }])),
        &["10.5.0.1 > 10.5.0.2:80", "10.5.0.1 > 10.5.0.4:9090"],
        &["10.5.0.1 > 10.5.0.2:9090", "10.5.0.1 > 10.5.0.4:80", "10.5.0.1 > 192.0.2.1:80"],
    );
}

#[test]
fn a_pod_s_rules_hold_for_the_address_that_it_starts_with() {
    let mut table = table(&ingress(json!([])));
    let client = IpAddr::from([10, 5, 0, 2]);
    let is_open =
        |table: &PolicyTable, server: [u8; 4]| table.allows(client, Protocol::Tcp, (server, 80).into());
    table.start_pod("back-10.5.0.1", [10, 5, 0, 9].into());
    assert!(!is_open(&table, [10, 5, 0, 9]));
    assert!(is_open(&table, [10, 5, 0, 1]), "the old address may be another pod's");
    table.end_pod([10, 5, 0, 9].into());
    assert!(is_open(&table, [10, 5, 0, 9]));
}

#[test]
fn only_pods_of_the_node_get_rules() {
    let mut pods = pods();
    for ((_, name), pod) in &mut pods {
        pod.is_ruled = name != "front";
    }
    let parts = compile(&ingress(json!([{}])), &pods, &mut Names::default()).parts;
    assert_eq!(parts["pod other-10.5.0.3"], Part::Pod(PodRules::unrestricted("other-10.5.0.3")));
    assert_eq!(
        parts.into_keys().collect::<Vec<_>>(),
        ["1", "in use", "pod back-10.5.0.1", "pod other-10.5.0.3"]
    );
}

#[test]
fn rules_with_the_same_peers_share_their_addresses_and_names_stay() {
    let (mut pods, mut names) = (pods(), Names::default());
    let everybody = json!({ "from": [{ "namespaceSelector": {} }] });
    let spec = ingress(json!([everybody, everybody, everybody]));
    let before = compile(&spec, &pods, &mut names).parts;
    assert_eq!(before.values().filter(|part| matches!(part, Part::Peers(_))).count(), 1);
    pods.remove(&("shop".to_owned(), "other".to_owned()));
    let after = compile(&spec, &pods, &mut names).parts;
    let changed: Vec<_> = after.iter().filter(|(name, part)| before.get(*name) != Some(part)).collect();
    assert!(matches!(changed[..], [(_, Part::Peers(_))]), "{changed:?}");
}

#[test]
fn a_policy_with_too_many_rules_allows_nothing() {
    let ignored = |rules: usize| {
        let compiled = compile(&ingress(json!(vec![json!({}); rules])), &pods(), &mut Names::default());
        let rules = compiled.parts.into_values().find_map(|part| match part {
            Part::Rules(rules) => Some(rules.len()),
            _ => None,
        });
        (compiled.ignored.len(), rules)
    };
    assert_eq!(ignored(MAX_RULES - 1), (0, Some(MAX_RULES - 1)));
    assert_eq!(ignored(MAX_RULES), (1, None));
    check(ingress(json!(vec![json!({}); MAX_RULES])), &[], &["10.5.0.2 > 10.5.0.1:80"]);
}

#[test]
fn an_address_that_two_pods_seem_to_have_is_no_peer_s() {
    let mut pods = pods();
    let from_front = ingress(json!([{ "from": [{ "podSelector": { "matchLabels": { "app": "front" } } }] }]));
    let peers = |pods: &BTreeMap<Key, Pod>| {
        let parts = compile(&from_front, pods, &mut Names::default()).parts;
        let peers = parts.into_values().find_map(|part| match part {
            Part::Peers(peers) => Some(peers),
            _ => None,
        });
        peers.unwrap().ranges().len()
    };
    assert_ne!(peers(&pods), 0);
    pods.insert(("shop".to_owned(), "new".to_owned()), pod("new", "10.5.0.2", 80));
    assert_eq!(peers(&pods), 0);
}

/// Pods of `shop` with the label `app: back`, and one with their number. Each has another port `web`, and no addresses are adjacent.
fn many_pods(count: u16) -> BTreeMap<Key, Pod> {
    let numbered = |number: u16| {
        let mut pod = pod("back", &format!("10.5.{}.{}", number / 100, number % 100 * 2), 1000 + number);
        Arc::make_mut(&mut pod.template).labels.insert("number".to_owned(), number.to_string());
        (("shop".to_owned(), number.to_string()), pod)
    };
    (0..count).map(numbered).collect()
}

/// Compiles policies of `shop`. Returns the number of ignored ones, of address ranges, and of rules and ports in all chains.
fn cost(specs: Vec<Value>, pods: u16) -> (usize, usize, usize) {
    let policy = |(number, spec): (usize, Value)| {
        let policy: NetworkPolicy = serde_json::from_value(json!({ "metadata": {}, "spec": spec })).unwrap();
        (("shop".to_owned(), format!("{number:04}")), Arc::new(policy))
    };
    let policies: BTreeMap<_, _> = specs.into_iter().enumerate().map(policy).collect();
    let namespaces = BTreeMap::from([("shop".to_owned(), Labels::new())]);
    let pods = many_pods(pods);
    let Compiled { parts, ignored, .. } =
        Cluster { policies: &policies, namespaces: &namespaces, pods: &pods, nodes: &BTreeMap::new() }
            .compile(&mut Names::default());
    let (mut ranges, mut chains) = (0, BTreeSet::new());
    for part in parts.values() {
        match part {
            Part::Peers(addresses) => ranges += addresses.ranges().len(),
            Part::Pod(pod) => chains.extend(pod.ingress.iter().chain(&pod.egress)),
            _ => (),
        }
    }
    let entries = chains.into_iter().flatten().map(|name| match &parts[name] {
        Part::Rules(rules) => rules.iter().map(|rule| 1 + rule.ports.len()).sum::<usize>(),
        other => panic!("{other:?}"),
    });
    (ignored.len(), ranges, entries.sum())
}

#[test]
fn the_largest_accepted_policies_make_bounded_sets_and_chains() {
    fn selectors(count: usize) -> Vec<Value> {
        let all_pods = |number: usize| {
            let expression = json!({ "key": format!("k{number}"), "operator": "DoesNotExist" });
            json!({ "from": [{ "podSelector": { "matchExpressions": [expression] } }] })
        };
        vec![ingress((0..count).map(all_pods).collect())]
    }
    fn named_ports(count: usize) -> Vec<Value> {
        vec![ingress(json!(vec![json!({ "ports": [{ "port": "web" }] }); count]))]
    }
    fn servers(count: usize) -> Vec<Value> {
        vec![egress(json!(vec![json!({ "ports": [{ "port": "web" }] }); count]))]
    }
    /// One large policy for all pods, and small ones that each give a pod a chain of its own.
    fn combinations(count: usize) -> Vec<Value> {
        let for_one = |number: usize| json!({ "policyTypes": ["Ingress"], "podSelector": { "matchLabels": { "number": number.to_string() } } });
        std::iter::once(ingress(json!(vec![json!({}); 1000]))).chain((0..count).map(for_one)).collect()
    }
    fn requirements(count: usize) -> Vec<Value> {
        let expressions = vec![json!({ "key": "k", "operator": "Exists" }); count];
        vec![ingress(json!([{ "from": [{ "podSelector": { "matchExpressions": expressions } }] }]))]
    }
    fn blocks(count: usize) -> Vec<Value> {
        let block = json!({ "cidr": "192.0.2.0/24", "except": vec!["192.0.2.1/32"; count] });
        vec![ingress(json!([{ "from": [{ "ipBlock": block }] }]))]
    }
    type Generator = fn(usize) -> Vec<Value>;
    // Each pod has two addresses, and a rule with one port is two entries.
    let cases: [(&str, Generator, u16, usize); 6] = [
        ("selectors", selectors, 500, MAX_RANGES / 1000),
        ("named ports of ingress rules", named_ports, 50, MAX_CHAIN_ENTRIES / 100),
        ("named ports of egress rules", servers, 50, MAX_CHAIN_ENTRIES / 100),
        ("combinations of policies", combinations, 100, MAX_CHAIN_ENTRIES / 1000 - 1),
        ("requirements", requirements, 1, 9989),
        ("exceptions", blocks, 1, 99_948),
    ];
    for (name, specs, pods, largest) in cases {
        for (count, expected) in [(largest, 0), (largest + 1, 1)] {
            let (ignored, ranges, entries) = cost(specs(count), pods);
            assert_eq!(ignored, expected, "{count} {name}");
            assert!(ranges <= MAX_RANGES && entries <= MAX_CHAIN_ENTRIES, "{name}: {ranges}, {entries}");
        }
    }
}

#[test]
fn a_block_that_admits_a_node_admits_it_through_the_tunnel() {
    let block = |cidr: &str| json!([{ "ipBlock": { "cidr": cidr } }]);
    let (node, pod) = ("10.5.64.0 > 10.5.0.1:80", "10.5.64.1 > 10.5.0.1:80");
    check(ingress(json!([{ "from": block("192.168.7.0/24") }])), &[node], &[pod]);
    check(ingress(json!([{ "from": block("192.168.8.0/24") }])), &[], &[node]);
    check(egress(json!([{ "to": block("192.168.7.0/24") }])), &[], &["10.5.0.1 > 10.5.64.0:80"]);
}

const BACK: &str = "back-10.5.0.1";

/// A table in which the pod `back` runs, and may connect only to a public range.
fn table_with_running_pod() -> PolicyTable {
    let mut table = table(&egress(json!([{ "to": [{ "ipBlock": { "cidr": "192.0.2.0/24" } }] }])));
    table.start_pod(BACK, [10, 5, 0, 1].into());
    table
}

/// Whether the address of `back` reaches that range, and a private one.
fn reach(table: &PolicyTable) -> [bool; 2] {
    ["192.0.2.1:80", "192.168.0.1:80"]
        .map(|server| table.allows([10, 5, 0, 1].into(), Protocol::Tcp, server.parse().unwrap()))
}

#[test]
fn a_pod_that_has_left_the_api_keeps_its_rules_until_it_ends() {
    let mut table = table_with_running_pod();
    table.change([(pod_part(BACK), None)]);
    assert_eq!(reach(&table), [true, false]);

    // A new agent uses the same names for other rules.
    let mut others = parts(&egress(json!([{ "to": [{ "ipBlock": { "cidr": "0.0.0.0/0" } }] }])));
    others.remove(&pod_part(BACK));
    table.replace(others.into_iter().map(|(name, part)| (name, Some(part))));
    assert_eq!(reach(&table), [true, false]);

    // The cluster's last policy is deleted.
    table.replace([]);
    assert_eq!((reach(&table), table.is_in_use(), table.pods().count()), ([true, false], true, 2));
    table.end_pod([10, 5, 0, 1].into());
    assert_eq!((reach(&table), table.is_in_use()), ([true, true], false));
}

#[test]
fn no_rules_are_kept_for_a_pod_that_has_stopped_or_that_no_policy_selects() {
    let mut table = table_with_running_pod();
    table.replace([(pod_part(BACK), Some(Part::Pod(PodRules::unrestricted(BACK))))]);
    assert_eq!((reach(&table), table.is_in_use()), ([true, true], false));

    let mut table = table_with_running_pod();
    table.stop_pod([10, 5, 0, 1].into());
    table.replace([]);
    assert!(!table.is_in_use());
}

#[test]
fn a_running_pod_whose_rules_were_never_known_is_isolated() {
    let mut starting = table(&ingress(json!([])));
    starting.start_pod("deleted", [10, 5, 0, 1].into());
    assert_eq!(reach(&starting), [false, false]);

    let mut adopted = PolicyTable::default();
    adopted.start_pod("deleted", [10, 5, 0, 1].into());
    adopted.replace(parts(&ingress(json!([]))).into_iter().map(|(name, part)| (name, Some(part))));
    assert_eq!(reach(&adopted), [false, false]);
}

#[test]
fn the_label_closes_a_tenant_in_each_direction_that_no_policy_covers() {
    let label = Labels::from([(crate::tenant::LABEL.to_owned(), "true".to_owned())]);
    let namespaces = BTreeMap::from([("shop".to_owned(), label), ("office".to_owned(), Labels::new())]);
    let listed = vec![[203, 0, 113, 2].into()];
    let node = NodeAddresses { own: [192, 168, 7, 2].into(), in_tunnel: [10, 5, 64, 0].into(), listed };
    let spec = json!({ "podSelector": { "matchLabels": { "app": "other" } }, "policyTypes": ["Ingress"], "ingress": [{}] });
    let open = Arc::new(serde_json::from_value(json!({ "spec": spec })).unwrap());
    let policies = BTreeMap::from([(("shop".to_owned(), "open".to_owned()), open)]);
    let (mut pods, nodes) = (pods(), BTreeMap::from([("birch".to_owned(), node)]));
    pods.insert(("unknown".to_owned(), "early".to_owned()), pod("early", "10.5.0.5", 80));
    let cluster = Cluster { policies: &policies, namespaces: &namespaces, pods: &pods, nodes: &nodes };
    let mut table = PolicyTable::default();
    table.change(
        cluster.compile(&mut Names::default()).parts.into_iter().map(|(name, part)| (name, Some(part))),
    );
    for (client, server, expected) in [
        ("10.5.0.1", "10.5.0.2:80", true),
        ("10.5.0.1", "203.0.113.3:80", true),
        ("10.5.0.1", "[2001:db8::1]:80", true),
        ("192.168.7.2", "10.5.0.1:80", true),
        ("10.5.64.0", "10.5.0.1:80", true),
        ("10.5.0.4", "10.5.0.3:80", true),
        ("10.5.0.3", "10.5.0.4:80", false),
        ("10.5.0.4", "10.5.0.1:80", false),
        ("10.5.0.5", "10.5.0.4:80", false),
        ("192.168.7.3", "10.5.0.1:80", false),
        ("10.5.0.1", "203.0.113.2:80", false),
        ("10.5.0.1", "[::ffff:192.168.7.3]:80", false),
        ("10.5.0.1", "255.255.255.255:80", false),
    ] {
        let is_allowed = table.allows(client.parse().unwrap(), Protocol::Tcp, server.parse().unwrap());
        assert_eq!(is_allowed, expected, "{client} > {server}");
    }
    assert!(table.is_tenant("shop") && !table.is_tenant("office"));
    assert_eq!(table.tenant_of([10, 5, 0, 1].into()), Some("shop"));
}
