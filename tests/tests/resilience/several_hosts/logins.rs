//! Frameworks with their own logins, in Chromium. `tests/clients/logins` has the applications and the browser's steps.

use std::{path::Path, process::Command};

use naru_tests::{
    Namespace,
    applications::Postgres,
    checkout, eventually,
    javascript::cache_home,
    members::{leader_among, three_members},
    naru_binary, needs_tools, tool,
};

use super::nodes_are_ready;

/// The test's own address in the hosts' network.
pub const OWN_ADDRESS: &str = "10.0.0.254";

/// Runs a phase of `logins.mjs` for the projects in `dir`.
fn run_phase(dir: &Path, kubeconfig: &Path, postgres: Option<&str>, args: &[&str]) {
    let (mut command, wheels) = (Command::new("node"), tool("wheels"));
    command.arg(checkout("tests/clients/logins.mjs")).args(args).current_dir(dir).envs([cache_home()]);
    command
        .env("NARU", naru_binary())
        .env("NARU_TOOLS", wheels.parent().unwrap())
        .env("KUBECONFIG", kubeconfig);
    command
        .env("PIP_NO_INDEX", "1")
        .env("PIP_FIND_LINKS", &wheels)
        .envs(postgres.map(|url| ("POSTGRES_URL", url)));
    assert!(command.status().unwrap().success(), "the phase {args:?} failed");
}

#[tokio::test]
async fn a_user_registers_logs_in_and_writes_a_row_that_outlives_its_host_in_soak() {
    naru_test_needs::root();
    naru_test_needs::programs(&["node", "npm", "python3", "chromium"]);
    needs_tools(&["playwright/.version", "wheels"]);
    let projects = tempfile::tempdir().unwrap();
    // The interpreters' builds download tools, and the hosts' network has no way out.
    run_phase(projects.path(), &Namespace::create().kubeconfig(), None, &["build"]);

    let (_network, mut hosts) = three_members().await;
    let postgres = Postgres::start_with(&["-F", "-h", OWN_ADDRESS]).await;
    let url = format!(
        "postgres://app:{}@{OWN_ADDRESS}:{}/postgres",
        Postgres::PASSWORD,
        postgres.server.address.port()
    );
    let token = hosts[0].token("node");
    let leader = leader_among(&hosts).await;
    hosts.swap(0, leader);
    for host in &mut hosts {
        host.join_as_node(&host.url(), &token);
    }
    let [lost, survivor, spare] = &mut hosts;
    let (kubectl, kubeconfig) = (survivor.kubectl(), survivor.kubeconfig());
    let run = |args: &[&str]| run_phase(projects.path(), &kubeconfig, Some(&url), args);
    nodes_are_ready(&kubectl, 3).await;
    // This way, each application has one of its two replicas on the host that is lost.
    kubectl.run(&["cordon", &spare.name]).ok();
    run(&["deploy"]);
    run(&["before", &lost.address.to_string()]);

    lost.crash();
    eventually("the loss is noticed", async || {
        let node = kubectl.run(&["get", "node", &lost.name]).stdout;
        if node.contains("NotReady") { Ok(()) } else { Err(node) }
    })
    .await;
    run(&["after", &survivor.address.to_string()]);
}
