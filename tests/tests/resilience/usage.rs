//! A tenant's usage while hosts fail.

use std::fs;

use naru_tests::{
    eventually, guest,
    hosts::{Host, Network},
    members::{NAMES, leader_among},
};
use serde_json::Value;

use crate::{
    several_hosts::nodes_are_ready,
    team::{User, switch_on, visit},
};

/// Makes a request at each host's gateway. It counts whatever its status.
fn visit_all(hosts: &[Host]) {
    for host in hosts {
        let _ = visit(host.address, "http://web.shop.apps.test/", "path");
    }
}

async fn assert_requests(admin: &User, expected: u64) {
    let requests = eventually(&format!("{expected} requests are stored"), async || {
        let output = admin.naru("tenant usage shop -o json");
        let usage: Value = serde_json::from_str(&output.stdout).map_err(|_| output.stderr)?;
        usage["total"]["requests"].as_u64().filter(|requests| *requests >= expected).ok_or(output.stdout)
    })
    .await;
    assert_eq!(requests, expected);
}

#[tokio::test]
async fn usage_outlives_the_host_of_the_leader_in_soak() {
    let mut network = Network::start();
    let mut hosts = NAMES.map(|name| network.host(name));
    hosts[0].serve(&["--domain", "apps.test"]).await;
    let (url, member_token, node_token) = (hosts[0].url(), hosts[0].token("member"), hosts[0].token("node"));
    for host in &mut hosts[1..] {
        host.join_as_member(&url, &member_token).await;
    }
    for host in &mut hosts {
        host.join_as_node(&url, &node_token);
    }
    nodes_are_ready(&hosts[0].kubectl(), 3).await;
    let leader = leader_among(&hosts).await;
    hosts.swap(0, leader);
    let admin = User::admin(&hosts[1]);
    admin.naru("tenant create shop").ok();
    admin.write("web.wasm", fs::read(guest("spin7")).unwrap());
    admin.naru("deploy web.wasm --name web -n shop").ok();
    visit_all(&hosts);
    assert_requests(&admin, 3).await;

    visit_all(&hosts[1..]);
    hosts[0].crash();
    assert_requests(&admin, 5).await;

    switch_on(&mut hosts[0]);
    hosts[0].server_is_ready().await;
    visit_all(&hosts[1..]);
    assert_requests(&admin, 7).await;
}
