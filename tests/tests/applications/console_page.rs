//! The page of `naru console`, under Node.js and in a real browser.

use std::process::Command;

use naru_tests::{Options, applications::Fixture, checkout, guest, naru_binary, sample, tool};

fn assert_succeeds(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?} failed");
}

#[test]
fn the_console_passes_the_unit_tests_of_its_page() {
    naru_test_needs::programs(&["node"]);
    assert_succeeds(Command::new("node").arg("--test").current_dir(checkout("console/page")));
}

/// Both stories use one cluster. The first needs it empty, and the second ends by freezing it.
#[tokio::test]
async fn the_console_shows_a_cluster_and_agrees_with_the_commands_in_chromium() {
    naru_test_needs::programs(&["node", "chromium", "git"]);
    naru_tests::needs_tools(&["playwright/.version"]);
    let options = Options { args: vec!["--snapshot-interval=1h".into()], ..Options::default() };
    let cluster = Fixture::start_with(options, &["service02"]).await.cluster;
    cluster.import(&guest("wasmcloud"), "wasmcloud:v1");
    for story in ["console.mjs", "console_applications.mjs"] {
        assert_succeeds(
            Command::new("node")
                .arg(checkout("tests/clients").join(story))
                .env("KUBECONFIG", cluster.kubeconfig())
                .env("HOME", cluster.temp_dir())
                .env("NARU", naru_binary())
                .env("KUBECTL", tool("kubectl-1.34"))
                .env("NODE_MODULES", tool("playwright"))
                .env("GUEST", guest("wasmcloud"))
                .env("COMMAND_GUEST", sample("worker"))
                .env("CLUSTER_PID", cluster.pid().to_string()),
        );
    }
}
