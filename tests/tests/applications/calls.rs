//! Every kind of container calls every kind: itself, on its node and on another, by address and by Service.

use naru_tests::{
    Options,
    applications::{Fixture, Pod, SpinApp, assert_matches},
    eventually, external_service, linux, prepared,
};
use serde_json::json;

use crate::spin::check_clients_of_gateway;

/// Each calls `AUTHORITY` for the path `/get/AUTHORITY`. `relay` is a command.
const GUESTS: [&str; 3] = ["service02", "service03", "relay"];
const LINUX: &str = "busybox";

fn pod(kind: &str, name: &str) -> Pod {
    let pod = Pod::new(name, &format!("{kind}:v1"));
    let server = "mkdir /www; cd /www; echo hello | tee index.html from-a-guest; exec httpd -f -p 8080";
    if kind == LINUX { pod.container(json!({"command": ["sh", "-c", server]})) } else { pod }
}

async fn check_all_pairs(fixture: &Fixture, kinds: &[&str]) {
    let mut names = Vec::new();
    for kind in kinds {
        for (suffix, node) in [("", "naru-1"), ("-near", "naru-1"), ("-far", "naru-2")] {
            let name = format!("{kind}{suffix}");
            fixture.create(pod(kind, &name).on_node(node)).await;
            names.push(name);
        }
    }
    let mut callees = Vec::new();
    for name in &names {
        callees.extend([fixture.ready(name).await.address, format!("{name}:8080")]);
    }

    for kind in GUESTS {
        let caller = fixture.ready(kind).await;
        let success = if kind == "relay" { "Ok(200)" } else { "200 hello*" };
        for callee in &callees {
            let call = caller.path(&format!("/get/{callee}"));
            call.eventually("", success).await;
            // Now that the callee listens and its Service is known, no call may fail.
            for _ in 0..3 {
                assert_matches(&call.call("").await, success);
            }
        }
    }
    if kinds.contains(&LINUX) {
        let script = format!("for to in {}; do wget -qO- http://$to/ || exit; done", callees.join(" "));
        eventually("a Linux container reaches all callees", async || {
            let output = fixture.cluster.kubectl().run(&["exec", LINUX, "--", "sh", "-c", &script]);
            if output.stdout.matches("hello").count() == callees.len() { Ok(()) } else { Err(output.stderr) }
        })
        .await;
    }
    assert!(!fixture.cluster.log().contains("panicked"));
}

/// One node's gateway serves localhost, so it reaches the pods of the other node over TCP.
async fn check_calls_of_gateway(fixture: &Fixture) {
    let app = SpinApp::new("app").component("app", "spin5", json!({})).route("/...", "app");
    fixture.import("app:v1", &app.image());
    for node in ["naru-1", "naru-2"] {
        let (spin, plain) = (format!("spin-{node}"), format!("plain-{node}"));
        fixture.run(Pod::spin(&spin, "app:v1").on_node(node)).await;
        check_clients_of_gateway(fixture, &spin, "/a").await;

        fixture.run(Pod::new(&plain, "wasmcloud:v1").on_node(node)).await;
        fixture.route(&plain);
        let client = fixture.through_gateway(&plain, [127, 0, 0, 2].into()).await;
        client.eventually("header | spin-gateway-client", "none").await;
    }
}

/// The front ends of two nodes call each other.
async fn check_loop_across_nodes(fixture: &Fixture) {
    for (name, other, node) in [("ping", "pong:8080", "naru-1"), ("pong", "ping:8080", "naru-2")] {
        fixture.create(Pod::new(name, "front:v1").env("BACK_URL", other).on_node(node)).await;
    }
    let ping = fixture.ready("ping").await;
    eventually("the loop is stopped", async || {
        let _ = ping.send("").await;
        let log = fixture.cluster.kubectl().run(&["logs", "ping"]).ok();
        if log.contains("(pong -> ping -> pong) was stopped at a depth of 32") { Ok(()) } else { Err(log) }
    })
    .await;
}

/// The kernel accepts the connection, but nobody completes the TLS handshake.
async fn check_connect_timeout(fixture: &Fixture) {
    let mute = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    fixture.apply(&external_service("mute", 8443, mute.local_addr().unwrap()));
    let call = fixture.ready("service02").await.path("/get-tls-impatiently/mute:8443");
    mute.set_nonblocking(true).unwrap();
    // The lookup of a Service that the node does not know yet can time out, too.
    eventually("the server has had a connection", async || {
        call.eventually("", "ErrorCode::ConnectionTimeout").await;
        mute.accept().map(drop).map_err(|error| error.to_string())
    })
    .await;
    fixture.logged("service02", "no connection within the request's connect timeout").await;
}

#[tokio::test]
async fn services_and_commands_call_each_other() {
    let guests = [&GUESTS[..], &["front", "spin5", "wasmcloud"]].concat();
    let fixture = Fixture::start_with(Options { nodes: 2, ..Options::default() }, &guests).await;
    check_all_pairs(&fixture, &GUESTS).await;
    check_calls_of_gateway(&fixture).await;
    check_loop_across_nodes(&fixture).await;
    check_connect_timeout(&fixture).await;
}

#[tokio::test]
async fn services_commands_and_linux_containers_call_each_other() {
    linux::leave_network();
    let fixture =
        Fixture::start_with(Options { nodes: 2, is_on_host: true, ..Options::default() }, &GUESTS).await;
    fixture.cluster.import(&prepared::linux_image(LINUX), "busybox:v1");
    check_all_pairs(&fixture, &[&GUESTS[..], &[LINUX]].concat()).await;
}
