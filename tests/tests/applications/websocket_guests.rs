//! WebSockets in each language, judged by workerd, uvicorn and Autobahn. The projects are in `tests/projects/websockets`.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use futures::{SinkExt as _, StreamExt as _};
use naru_tests::{
    Cluster,
    applications::Server,
    checkout, finish,
    javascript::{JavaScriptProject, LIBRARIES, Site, build_interpreter, cache_home, copy_into},
    linux::{LinuxCluster, image, push},
    naru_command, needs_tools, sample, tool,
};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_tungstenite::{client_async, tungstenite::Message};

/// The number of cases in Autobahn's sections 1 to 10. Section 9 measures large messages and many round trips.
const AUTOBAHN_CASES: usize = 301;
const SECTION_9_CASES: usize = 54;

fn start() -> JavaScriptProject {
    naru_test_needs::programs(&["python3"]);
    needs_tools(&["wheels"]);
    JavaScriptProject::start_with_libraries("websockets")
}

fn deploy(project: &JavaScriptProject, language: &str) -> Site {
    let mut command = project.command(&["deploy", language, "--timeout", "8m"]);
    Site::at(&finish(command.env("PIP_NO_INDEX", "1").env("PIP_FIND_LINKS", tool("wheels"))).ok())
}

/// Without the URL of a `reference`, the script starts workerd.
fn compare(project: &JavaScriptProject, language: &str, site: &Site, reference: Option<String>) {
    fs::copy(checkout("tests/projects/probes/workerd.mjs"), project.dir.join("workerd.mjs")).unwrap();
    let node = project.cluster.kubectl().field("nodes", ".items[0].status.addresses[0].address");
    let mut command = Command::new("node");
    command.args(["../transcripts.mjs", language, site.url.as_str(), &node]).args(reference);
    let output = finish(command.current_dir(project.dir.join(language)));
    let log = project.naru(&["logs", language]).ok();
    assert_eq!(output.code, 0, "{}\n{log}", output.stderr);
    assert!(log.contains("the handler has failed"), "{log}");
}

async fn check_rust_sample(project: &JavaScriptProject) {
    let site = project.deploy(&[sample("websocket").to_str().unwrap()]);
    let stream = TcpStream::connect(("127.0.0.1", site.url.port().unwrap())).await.unwrap();
    let (mut socket, _) = client_async(site.url.as_str().replacen("http", "ws", 1), stream).await.unwrap();
    let binary = [0, 125, 126, 65_535, 65_536].map(|length| Message::binary(vec![7_u8; length]));
    for message in binary.into_iter().chain([Message::text("안녕")]) {
        socket.send(message.clone()).await.unwrap();
        assert_eq!(socket.next().await.unwrap().unwrap(), message);
    }
    socket.close(None).await.unwrap();
    let last = socket.next().await.unwrap().unwrap();
    assert!(matches!(&last, Message::Close(Some(frame)) if u16::from(frame.code) == 1000), "{last:?}");
}

#[tokio::test]
async fn javascript_has_the_transcripts_of_workerd_python_those_of_uvicorn_and_rust_echoes() {
    needs_tools(&["uvicorn/.version"]);
    let project = start();
    check_rust_sample(&project).await;

    let site = deploy(&project, "javascript");
    compare(&project, "javascript", &site, None);
    let errors = site.get("/outgoing").await;
    assert_eq!(errors.matches("NotSupportedError: an outgoing WebSocket").count(), 2, "{errors}");

    let site = deploy(&project, "python");
    let uvicorn = Server::launch("Uvicorn running", |_, port| {
        let mut command = Command::new("python3");
        command.args(["-m", "uvicorn", "app:app", "--port", port, "--app-dir"]);
        command.arg(project.dir.join("python")).env("PYTHONPATH", tool("uvicorn"));
        command
    })
    .await;
    compare(&project, "python", &site, Some(format!("http://{}", uvicorn.address)));
}

/// Deploys the project `back` in `dir`, and then the Worker `front` with a binding to it. `reference` is the address of a copy of
/// `back` for workerd, unless that is a Worker.
fn compare_through_binding(cluster: &Cluster, dir: &Path, back: &str, reference: Option<String>) {
    let naru = |args: &[&str]| {
        let mut command = naru_command();
        command.args(args).current_dir(dir).env("KUBECONFIG", cluster.kubeconfig());
        finish(command.envs([cache_home()]).env("npm_config_offline", "true")).ok()
    };
    let config = dir.join("front/wrangler.json");
    fs::write(&config, fs::read_to_string(&config).unwrap().replace("javascript", back)).unwrap();
    fs::copy(checkout("tests/projects/probes/workerd.mjs"), dir.join("workerd.mjs")).unwrap();
    naru(&["deploy", back, "--timeout", "8m"]);
    let url = naru(&["deploy", "front", "--timeout", "8m"]);
    let node = cluster.kubectl().field("nodes", ".items[0].status.addresses[0].address");
    let mut command = Command::new("node");
    let output = finish(command.args(["bindings.mjs", url.trim(), &node]).args(reference).current_dir(dir));
    assert_eq!(output.code, 0, "{}\n{}\n{}", output.stderr, naru(&["logs", "front"]), naru(&["logs", back]));
}

#[test]
fn a_service_binding_to_a_worker_has_the_transcripts_of_workerd() {
    let project = JavaScriptProject::start_with_libraries("websockets");
    build_interpreter();
    compare_through_binding(&project.cluster, &project.dir, "javascript", None);
}

#[tokio::test]
async fn a_service_binding_to_a_linux_container_has_the_transcripts_of_workerd() {
    naru_test_needs::programs(&["node", "npm"]);
    needs_tools(&[LIBRARIES]);
    build_interpreter();
    let cluster = LinuxCluster::start().await;
    cluster.restore_modules();
    push(&["node"]);
    let dir = cluster.temp_dir().join("websockets");
    copy_into(&checkout("tests/projects/websockets"), &dir);
    copy_into(&tool(LIBRARIES).join("ws"), &dir.join("server/ws"));
    std::os::unix::fs::symlink(tool(LIBRARIES), dir.join("node_modules")).unwrap();
    fs::write(dir.join("server/naru.toml"), format!("build.base = '{}'", image("node"))).unwrap();
    let reference = Server::launch("listening", |_, port| {
        let mut command = Command::new("node");
        command.arg(dir.join("server/server.js")).env("PORT", port);
        command
    })
    .await;
    compare_through_binding(&cluster, &dir, "server", Some(reference.address.to_string()));
}

#[test]
fn an_older_compatibility_date_has_the_transcripts_of_workerd_in_soak() {
    let project = start();
    project.edit("javascript/wrangler.json", "2026-07-01", "2026-03-16");
    compare(&project, "javascript", &deploy(&project, "javascript"), None);
}

/// Runs Autobahn's client through the gateway. `sections` must have `count` cases.
fn check_autobahn(language: &str, sections: &[u8], count: usize) {
    needs_tools(&["autobahn/.version"]);
    let project = start();
    let url = deploy(&project, language).url.join("echo").unwrap().as_str().replacen("http", "ws", 1);
    let cases: Vec<_> = sections.iter().map(|section| format!("{section}.*")).collect();
    let spec = json!({ "outdir": "reports", "servers": [{ "agent": "naru", "url": url }], "cases": cases });
    project.write("fuzzingclient.json", &spec.to_string());
    let mut command = Command::new(tool("autobahn/python"));
    command.args(["wstest.py", "--mode", "fuzzingclient"]).env("PYTHONPATH", tool("autobahn/packages"));
    let output = finish(command.current_dir(&project.dir)).ok();

    let report = fs::read(project.dir.join("reports/index.json")).unwrap();
    let report: BTreeMap<String, BTreeMap<String, Value>> = serde_json::from_slice(&report).unwrap();
    let results: Vec<_> = report.values().flatten().collect();
    assert_eq!(results.len(), count, "{output}");
    let passes = |outcome: &Value| matches!(outcome.as_str(), Some("OK" | "NON-STRICT" | "INFORMATIONAL"));
    let failed: Vec<_> = results
        .iter()
        .filter(|(_, result)| !(passes(&result["behavior"]) && passes(&result["behaviorClose"])))
        .map(|(case, result)| format!("{case}: {result}"))
        .collect();
    assert!(failed.is_empty(), "{}\n{}", failed.join("\n"), project.naru(&["logs", language]).stdout);
}

#[test]
fn autobahn_finds_no_protocol_failure_in_soak() {
    for language in ["javascript", "python"] {
        check_autobahn(language, &[1, 2, 3, 4, 5, 6, 7, 8, 10], AUTOBAHN_CASES - SECTION_9_CASES);
    }
}

#[test]
fn autobahn_section_9_passes_for_javascript_in_soak() {
    check_autobahn("javascript", &[9], SECTION_9_CASES);
}

#[test]
fn autobahn_section_9_passes_for_python_in_soak() {
    check_autobahn("python", &[9], SECTION_9_CASES);
}
