//! Networks as VPNs and clouds make them: with wide routes, small packets and filters.

use naru_tests::{
    ANY_DISK, DEADLINE, eventually, eventually_within,
    hosts::{Host, Network},
    linux,
};

use super::{check_pod_network, nodes_are_ready};

/// The subnets of AWS and Azure carry only the addresses that they have given out.
const ONLY_ADDRESSES_OF_HOSTS: [&str; 2] = ["ip saddr != 10.0.0.0/24", "ip daddr != 10.0.0.0/24"];
const TUNNEL: &str = "udp dport 4789";

/// Drops the packets between hosts that match any of the nftables expressions. Replaces an earlier filter.
fn drop_packets(expressions: &[&str]) {
    let mut commands = vec![
        "add table bridge cloud; flush table bridge cloud".to_owned(),
        "add chain bridge cloud forward { type filter hook forward priority 0; }".to_owned(),
    ];
    commands
        .extend(expressions.iter().map(|matched| format!("add rule bridge cloud forward {matched} drop")));
    linux::run("nft", &[&commands.join("; ")]);
}

#[tokio::test]
async fn pods_reach_each_other_in_a_subnet_that_drops_their_addresses() {
    let mut network = Network::start();
    let mut hosts = ["amber", "birch"].map(|name| network.host(name));
    drop_packets(&ONLY_ADDRESSES_OF_HOSTS);
    check_pod_network(&mut hosts).await;
}

#[test]
fn a_route_to_all_of_ten_is_named_and_leaves_a_cluster_for_webassembly() {
    let mut network = Network::start();
    let amber = network.host("amber");
    amber.run("ip", &["route", "add", "10.0.0.0/8", "via", "10.0.0.254"]).ok();
    let named = |text: String| assert!(text.contains("this host routes 10.0.0.0/8"), "{text}");
    named(amber.naru(&amber.server_arguments(&[])).refused());

    let [data, kubelet] = ["up", "kubelet"].map(|name| amber.dir().join(name).display().to_string());
    named(amber.naru(&["doctor", "--data-dir", &data]).stdout);
    let logs = format!("NARU_LOG_DIR={}", amber.dir().join("var-log").display());
    let naru = amber.binary.display().to_string();
    let up = [logs.as_str(), &naru, "up", "--detach", "--data-dir", &data, "--kubelet-dir", &kubelet];
    let started = amber.run("env", &[&up[..], &ANY_DISK[..]].concat());
    named(started.stderr.clone());
    started.ok();
    amber.naru(&["down", "--data-dir", &data]).ok();
}

/// Waits until `naru status` and `naru doctor` both name the fault.
pub async fn is_reported(host: &Host, fault: &str) {
    // Several probes in a row must time out first.
    eventually_within(DEADLINE * 2, &format!("naru status says {fault:?}"), async || {
        let status = host.naru(&["status", "-A", "--check"]);
        if status.code != 0 && status.stderr.contains(fault) {
            Ok(())
        } else {
            Err(status.stdout + &status.stderr)
        }
    })
    .await;
    doctor_says(host, "server", fault);
}

/// `program` is `server` or `node`, whose data directory is checked.
pub fn doctor_says(host: &Host, program: &str, expected: &str) {
    let doctor = host.naru(&["doctor", "--data-dir", &host.dir().join(program).display().to_string()]).stdout;
    assert!(doctor.contains(expected), "{expected:?} is missing: {doctor}");
}

/// Starts a server on `amber`, and a node on both hosts.
pub async fn start_two_nodes(amber: &mut Host, birch: &mut Host) {
    amber.serve(&[]).await;
    let (url, token) = (amber.url(), amber.token("node"));
    amber.join_as_node(&url, &token);
    birch.join_as_node(&url, &token);
    nodes_are_ready(&amber.kubectl(), 2).await;
}

/// Waits until the route from `host` to the range `pods` has this text, such as `dev eth0`.
pub async fn route_has(host: &Host, pods: &str, expected: &str) {
    eventually(&format!("the route from {} to {pods} has {expected:?}", host.name), async || {
        let routes = host.run("ip", &["route", "show", "table", "local", pods]).ok();
        if routes.starts_with(expected) || routes.contains(&format!(" {expected}")) {
            Ok(())
        } else {
            Err(routes)
        }
    })
    .await;
}

#[tokio::test]
async fn packets_take_the_tunnel_unless_probes_pass_the_direct_route() {
    let mut network = Network::start();
    let [mut amber, mut birch] = ["amber", "birch"].map(|name| network.host(name));
    // No probe passes either way, so the routes stay as they begin.
    drop_packets(&[&ONLY_ADDRESSES_OF_HOSTS[..], &[TUNNEL]].concat());
    start_two_nodes(&mut amber, &mut birch).await;
    let [on_amber, on_birch] =
        ["node/amber", "node/birch"].map(|node| amber.kubectl().field(node, ".spec.podCIDR"));
    for (dropped, interface) in [
        (&[ONLY_ADDRESSES_OF_HOSTS[0], TUNNEL][..], "dev vxlan"),
        (&[TUNNEL], "dev eth0"),
        (&["ip saddr != 10.0.0.0/24 meta length > 1300"], "dev vxlan"),
        (&[], "dev eth0"),
        (&ONLY_ADDRESSES_OF_HOSTS, "dev vxlan"),
    ] {
        drop_packets(dropped);
        route_has(&amber, &on_birch, interface).await;
        route_has(&birch, &on_amber, interface).await;
    }
}

#[tokio::test]
async fn doctor_names_the_closed_tcp_ports_of_other_hosts() {
    let mut network = Network::start();
    let [mut amber, mut birch] = ["amber", "birch"].map(|name| network.host(name));
    amber.serve(&[]).await;
    birch.start(
        &[birch.node_arguments(&amber.url(), &amber.token("node")), vec!["--node-api-port=10260".into()]]
            .concat(),
    );
    nodes_are_ready(&amber.kubectl(), 1).await;
    doctor_says(&amber, "server", "this host connects to 10.0.0.2:10260");
    doctor_says(&birch, "node", "this host connects to 10.0.0.1:6443");
    drop_packets(&["tcp dport { 6443, 10260 }"]);
    doctor_says(&amber, "server", "cannot connect to 10.0.0.2:10260 (no response)");
    doctor_says(&birch, "node", "cannot connect to 10.0.0.1:6443 (no response)");
}

#[tokio::test]
async fn a_network_that_fails_pods_is_reported_until_a_way_works() {
    let mut network = Network::start();
    let [mut amber, mut birch] = ["amber", "birch"].map(|name| network.host(name));
    drop_packets(&[&ONLY_ADDRESSES_OF_HOSTS[..], &[TUNNEL]].concat());
    start_two_nodes(&mut amber, &mut birch).await;
    is_reported(&amber, "does not carry pods' packets to and from 10.0.0.2").await;

    // Direct routes need no tunnel, so firewalls that have never let it through can stay as they are.
    drop_packets(&[TUNNEL]);
    eventually("naru status finds no problem", async || {
        let status = amber.naru(&["status", "-A", "--check"]);
        if status.code == 0 { Ok(()) } else { Err(status.stdout + &status.stderr) }
    })
    .await;

    drop_packets(&[TUNNEL, "ip saddr != 10.0.0.0/24 meta length > 1300"]);
    is_reported(&amber, "loses pods' large packets to or from 10.0.0.2").await;
}
