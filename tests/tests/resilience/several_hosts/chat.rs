//! The chat of the guide to WebSockets, word for word, in Chromium on three hosts.

use std::{fs, path::Path, process::Command, time::Duration};

use naru_tests::{
    Foreground,
    applications::Redis,
    checkout, eventually_within, finish,
    javascript::{LIBRARIES, build_interpreter, cache_home},
    members::three_members,
    naru_command, needs_tools, tool,
};

use super::{logins::OWN_ADDRESS, nodes_are_ready};

const STEP_TIMEOUT: Duration = Duration::from_mins(4);

/// All of the guide's code blocks in one language.
fn guide_code(language: &str) -> String {
    let page = fs::read_to_string(checkout("docs/guides/websockets.md")).unwrap();
    page.split("```").filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

fn write_project(dir: &Path) {
    for (path, language) in [("src/index.js", "js"), ("public/index.html", "html"), ("naru.toml", "toml")] {
        let file = dir.join(path);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, guide_code(language)).unwrap();
    }
    std::os::unix::fs::symlink(tool(LIBRARIES), dir.join("node_modules")).unwrap();
}

#[tokio::test]
async fn two_tabs_chat_through_different_hosts_across_a_deployment_and_a_lost_host_in_soak() {
    naru_test_needs::root();
    naru_test_needs::programs(&["node", "npm", "chromium"]);
    needs_tools(&["playwright/.version", LIBRARIES]);
    build_interpreter();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("chat");
    write_project(&dir);

    let (_network, mut hosts) = three_members().await;
    let redis = Redis::start(&["--bind", "127.0.0.1", OWN_ADDRESS]).await;
    let token = hosts[0].token("node");
    for host in &mut hosts {
        host.join_as_node(&host.url(), &token);
    }
    let (kubectl, kubeconfig) = (hosts[1].kubectl(), hosts[1].kubeconfig());
    nodes_are_ready(&kubectl, 3).await;
    let secret = format!("--secret=REDIS_URL=redis://{OWN_ADDRESS}:{}", redis.server.address.port());
    let deploy = || {
        let mut command = naru_command();
        command.args(["deploy", "--timeout=8m", "--replicas=3", "--host=chat.test", &secret]);
        finish(command.current_dir(&dir).envs([cache_home(), ("KUBECONFIG", kubeconfig.clone())])).ok();
    };
    deploy();

    let mut command = Command::new("node");
    command.arg(checkout("tests/clients/chat.mjs")).env("NODE_MODULES", tool("playwright"));
    let mut browser = Foreground::start(command.args(hosts.iter().map(|host| host.address.to_string())));
    browser.deadline = STEP_TIMEOUT;

    let pid = browser.prints("please deploy, and signal ").await;
    let pods = || kubectl.run(&["get", "pods", "--output=name"]).ok();
    let old_pods = pods();
    fs::write(dir.join("src/index.js"), guide_code("js").replace(": ${data}", " says ${data}")).unwrap();
    deploy();
    eventually_within(STEP_TIMEOUT, "the old pods are gone", async || {
        let current = pods();
        if old_pods.lines().any(|pod| current.contains(pod)) { Err(current) } else { Ok(()) }
    })
    .await;
    finish(Command::new("kill").args(["-USR2", &pid])).ok();

    browser.prints("please cut the power").await;
    hosts[0].crash();
    browser.prints("the chat has survived").await;
}
