//! The APIs of the JavaScript interpreter, and how it serves requests: the project in `tests/projects/probes`.

use std::{
    fs,
    process::Command,
    time::{SystemTime, UNIX_EPOCH},
};

use naru_tests::{
    eventually, finish,
    javascript::{JavaScriptProject, Site},
};
use reqwest::Method;
use serde_json::Value;

async fn status(site: &Site, path: &str) -> reqwest::StatusCode {
    site.request(Method::GET, path).send().await.unwrap().status()
}

/// Runs the probes, with `further` arguments of `run.mjs`.
pub fn compare_with_workerd(project: &JavaScriptProject, site: &Site, further: &[&str]) {
    let node = project.cluster.kubectl().field("nodes", ".items[0].status.addresses[0].address");
    let arguments = ["run.mjs", "--url", site.url.as_str(), "--host", &node];
    let output = finish(Command::new("node").args(arguments).args(further).current_dir(&project.dir));
    assert_eq!(output.code, 0, "{}{}", output.stdout, output.stderr);
}

pub async fn check_bodies(site: &Site) {
    let echo = site.request(Method::POST, "/echo").send().await.unwrap();
    assert_eq!(echo.headers()["x-url"], site.url.join("/echo").unwrap().as_str());

    // The stream never ends, so an event can only arrive if the response is streamed.
    let mut events = site.request(Method::GET, "/events").send().await.unwrap();
    let mut received = Vec::new();
    while !received.starts_with(b"data: tick\n\ndata: tick\n\n") {
        received.extend(events.chunk().await.unwrap().expect("a further event"));
    }
}

/// The values that the modules of an instance have read while they loaded.
async fn at_load(site: &Site) -> Value {
    serde_json::from_str(&site.get("/load").await).unwrap()
}

#[tokio::test]
async fn each_probe_has_the_result_of_workerd_or_a_listed_difference() {
    let project = JavaScriptProject::start_with_libraries("probes");
    // Each new instance would take seconds to parse the libraries, so they come in a second version.
    let (libraries, aside) = (project.dir.join("src/areas/libraries.js"), project.dir.join("libraries.js"));
    fs::rename(&libraries, &aside).unwrap();
    let site = project.deploy(&[]);

    // An instance is reused, and none starts with the random numbers or the time of the build.
    let first = at_load(&site).await;
    assert_eq!(first["greeting"], "hi");
    eventually("an instance is reused", async || {
        let pair = [at_load(&site).await, at_load(&site).await];
        if pair[0] == pair[1] { Ok(()) } else { Err(format!("{pair:?}")) }
    })
    .await;
    let before_crash =
        u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap();
    eventually("a crash has replaced the instance", async || {
        assert_eq!(status(&site, "/crash").await, 500);
        let next = at_load(&site).await;
        let is_fresh = next["time"].as_u64().unwrap() >= before_crash && next["random"] != first["random"];
        if is_fresh { Ok(()) } else { Err(next.to_string()) }
    })
    .await;

    compare_with_workerd(&project, &site, &[]);
    check_bodies(&site).await;
    let refusals = site.get("/inward").await;
    for advice in ["env.ASSETS.fetch", "env.MAIL.send", "cannot follow a redirect"] {
        assert!(refusals.contains(advice), "{refusals}");
    }

    assert_eq!(site.get("/later").await, "accepted");
    assert_eq!(status(&site, "/throw").await, 500);
    eventually("the log has the late work, the rejection, and the exception with its stack", async || {
        let log = project.naru(&["logs"]).ok();
        assert!(!log.contains("handled late"), "{log}");
        let lines = [
            "finished later",
            "Uncaught (in promise) Error: nobody awaits this",
            "node:child_process.spawnSync is not supported",
            "at startProgram (src/routes.js:8)",
        ];
        if lines.iter().all(|line| log.contains(line)) { Ok(()) } else { Err(log) }
    })
    .await;

    fs::rename(aside, libraries).unwrap();
    compare_with_workerd(&project, &project.deploy(&["--request-timeout", "5m"]), &["libraries"]);
}

#[tokio::test]
async fn no_request_sees_the_async_local_storage_of_another_when_memory_is_short() {
    let project = JavaScriptProject::start("pool");
    project.write("package.json", "{}");
    project.write(
        "src/index.js",
        r#"import { AsyncLocalStorage } from "node:async_hooks";
        const [visitor, waiting] = [new AsyncLocalStorage(), []];
        export default {
          fetch: (request) => visitor.run(new URL(request.url).pathname, async () => {
            const seen = new Promise((resolve) => waiting.push(() => resolve(visitor.getStore())));
            setTimeout(() => waiting.splice(0).forEach((callback) => callback()), 100);
            return new Response(await seen);
          }),
        };"#,
    );
    let site = project.deploy(&["--memory", "32Mi"]);
    let paths: Vec<_> = (0..16).map(|visitor| format!("/{visitor}")).collect();
    assert_eq!(futures::future::join_all(paths.iter().map(|path| site.get(path))).await, paths);
}
