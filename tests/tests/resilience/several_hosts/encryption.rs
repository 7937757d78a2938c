//! Nodes that must encrypt their pods' traffic, but cannot. `tests/vm/hosts.sh` has those that can, because it brings a kernel.

use std::{net::UdpSocket, time::Duration};

use naru_tests::{
    eventually,
    hosts::{Host, Network},
};
use serde_json::json;

use super::real_networks::{doctor_says, is_reported, route_has, start_two_nodes};

/// The test's network has no way out, so nothing reaches the owner of this address.
const PUBLIC: &str = "11.0.0.2";

#[tokio::test]
async fn a_node_with_the_flag_is_cut_off_without_wireguard() {
    check_refusal("--wireguard", "10.0.0.2").await;
}

#[tokio::test]
async fn a_node_with_a_public_address_is_cut_off_without_wireguard() {
    check_refusal(&format!("--address={PUBLIC}"), PUBLIC).await;
}

/// Restarts one of two nodes with `flag`, after which it has this address.
async fn check_refusal(flag: &str, address: &str) {
    let mut network = Network::start();
    let [mut amber, mut birch] = ["amber", "birch"].map(|name| network.host(name));
    birch.run("ip", &["address", "add", PUBLIC, "dev", "eth0"]).ok();
    amber.run("ip", &["route", "add", PUBLIC, "dev", "eth0"]).ok();
    // Where the kernel has WireGuard, another program has its port.
    let has_wireguard = amber.run("ip", &["link", "add", "trial", "type", "wireguard"]).code == 0;
    let cause = if has_wireguard { "WireGuard interface cannot be set up" } else { "kernel lacks WireGuard" };
    let _port = amber.inside(|| UdpSocket::bind("0.0.0.0:10272").unwrap());

    start_two_nodes(&mut amber, &mut birch).await;
    let kubectl = amber.kubectl();
    let [on_amber, on_birch] = ["node/amber", "node/birch"].map(|node| kubectl.field(node, ".spec.podCIDR"));
    route_has(&amber, &on_birch, "dev eth0").await;
    route_has(&birch, &on_amber, "dev eth0").await;
    let [receiver, pod] = [&on_amber, &on_birch].map(|range| range.split('/').next().unwrap());
    let receives = |birch: &Host, source| receives_cleartext(&amber, receiver, birch, source);
    assert!(receives(&birch, pod) && receives(&birch, address));

    birch.stop("node").await;
    birch.start(&[birch.node_arguments(&amber.url(), &amber.token("node")), vec![flag.to_owned()]].concat());
    is_reported(
        &amber,
        &format!("{address} are blocked, because they must be encrypted and this host's {cause}"),
    )
    .await;
    route_has(&amber, &on_birch, "unreachable").await;
    assert!(!amber.run("ip", &["-6", "route", "show", "table", "local"]).ok().contains("via fe80"));
    assert!(!receives(&birch, pod) && !receives(&birch, address));

    let private_key = std::fs::read_to_string(birch.dir().join("node/wireguard.key")).unwrap();
    let node = kubectl.run(&["get", "node/birch", "-o", "json"]).ok();
    assert!(node.contains("naru.dev/wireguard-key") && !node.contains(private_key.trim()), "{node}");

    birch.stop("node").await;
    birch.naru(&["down", "--data-dir", &birch.dir().join("node").display().to_string()]).ok();
    let left = birch.run("sh", &["-c", "nft list tables && ip link"]).ok();
    assert!(!left.contains("wg-10"), "{left}");
}

/// Whether a datagram from `source` reaches `address` among the pods of `receiver`, if `sender` routes it there directly.
fn receives_cleartext(receiver: &Host, address: &str, sender: &Host, source: &str) -> bool {
    let host = receiver.address.to_string();
    sender.run("ip", &["route", "replace", address, "via", &host, "table", "local"]).ok();
    let [for_pods, for_host] =
        [address, &host].map(|address| receiver.inside(|| UdpSocket::bind((address, 0)).unwrap()));
    // The second datagram is not for pods, so its arrival shows that the first one has had its turn.
    for (from, to) in [(source, &for_pods), ("0.0.0.0", &for_host)] {
        let to = to.local_addr().unwrap();
        sender.inside(|| UdpSocket::bind((from, 0)).unwrap().send_to(b"secret", to).unwrap());
    }
    for_host.set_read_timeout(Some(naru_tests::DEADLINE)).unwrap();
    for_host.recv(&mut [0; 8]).expect("the hosts reach each other");
    sender.run("ip", &["route", "delete", address, "table", "local"]).ok();
    for_pods.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    for_pods.recv(&mut [0; 8]).is_ok()
}

#[tokio::test]
async fn only_a_node_of_an_older_release_is_reached_without_a_key() {
    let mut network = Network::start();
    let mut amber = network.host("amber");
    amber.serve(&[]).await;
    amber.join_as_node(&amber.url(), &amber.token("node"));
    let kubectl = amber.kubectl();
    super::nodes_are_ready(&kubectl, 1).await;
    let status = json!({ "addresses": [{ "type": "InternalIP", "address": PUBLIC }] });
    let node = json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": "old" }, "status": status });
    kubectl.run_with(&["create", "-f", "-"], &node.to_string()).ok();
    let pods = eventually("the node has a range", async || {
        Some(kubectl.field("node/old", ".spec.podCIDR")).filter(|range| !range.is_empty()).ok_or("none")
    })
    .await;
    route_has(&amber, &pods, "dev vxlan").await;
    doctor_says(&amber, "server", &format!("{PUBLIC} cross a public network in the clear"));

    let upgraded =
        json!({ "status": { "conditions": [{ "type": "RemotePodsUnreachable", "status": "False" }] } });
    kubectl.run(&["patch", "node/old", "--subresource=status", "--patch", &upgraded.to_string()]).ok();
    route_has(&amber, &pods, "unreachable").await;
    eventually("the node says that the key is missing", async || {
        let message =
            kubectl.field("node/amber", r#".status.conditions[?(@.type=="RemotePodsUnreachable")].message"#);
        if message.contains("has published no WireGuard key") { Ok(()) } else { Err(message) }
    })
    .await;
}
