//! The page of `naru console`, under Node.js and in a real browser.

use std::process::Command;

use naru_tests::{applications::Fixture, checkout, guest, naru_binary, tool};

fn assert_succeeds(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?} failed");
}

#[test]
fn the_console_passes_the_unit_tests_of_its_page() {
    naru_test_needs::programs(&["node"]);
    assert_succeeds(Command::new("node").arg("--test").current_dir(checkout("console/page")));
}

#[tokio::test]
async fn the_console_shows_a_cluster_and_its_traffic_in_chromium() {
    naru_test_needs::programs(&["node", "chromium"]);
    naru_tests::needs_tools(&["playwright/.version"]);
    let cluster = Fixture::start(&["service02"]).await.cluster;
    cluster.import(&guest("wasmcloud"), "wasmcloud:v1");
    assert_succeeds(
        Command::new("node")
            .arg(checkout("tests/clients/console.mjs"))
            .env("KUBECONFIG", cluster.kubeconfig())
            .env("HOME", cluster.temp_dir())
            .env("NARU", naru_binary())
            .env("KUBECTL", tool("kubectl-1.34"))
            .env("NODE_MODULES", tool("playwright")),
    );
}
