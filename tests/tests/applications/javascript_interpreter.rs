//! The APIs of the JavaScript interpreter, and how it serves requests: the project in `tests/projects/probes`.

use std::{
    collections::BTreeMap,
    process::Command,
    time::{SystemTime, UNIX_EPOCH},
};

use naru_tests::{
    eventually, finish,
    javascript::{JavaScriptProject, Site},
};
use reqwest::Method;
use serde_json::Value;

/// The probes that fail, each with the name that its error must have. docs/reference/javascript-apis.md lists them.
const MISSING: [(&str, &str); 6] = [
    ("intl.date", "Intl is not defined"),
    ("intl.timeZone", "toLocaleTimeString with the option timeZone is not supported"),
    ("web.HTMLRewriter", "HTMLRewriter is not defined"),
    ("web.WebAssembly", "WebAssembly is not defined"),
    ("web.WebSocketPair", "WebSocketPair is not supported"),
    ("web.recursion1000", "RangeError: Maximum call stack size exceeded"),
];

async fn status(site: &Site, path: &str) -> reqwest::StatusCode {
    site.request(Method::GET, path).send().await.unwrap().status()
}

async fn check_probes(site: &Site) {
    let names: Vec<String> = serde_json::from_str(&site.get("/").await).unwrap();
    assert_eq!(names.len(), 59);
    let mut errors = BTreeMap::new();
    for name in &names {
        let result = site.get(name).await;
        if result != "ok" {
            errors.insert(name.as_str(), result);
        }
    }
    assert!(errors.keys().copied().eq(MISSING.map(|(name, _)| name)), "{errors:#?}");
    for (name, expected) in MISSING {
        assert!(errors[name].contains(expected), "{name}: {}", errors[name]);
    }
}

async fn check_bodies(site: &Site) {
    let content = "é0123456".repeat(100_000);
    let echo = site.request(Method::POST, "/echo").body(content.clone()).send().await.unwrap();
    let cookies: Vec<_> = echo.headers().get_all("set-cookie").iter().cloned().collect();
    assert_eq!(cookies, ["a=1", "b=2"]);
    assert_eq!(echo.headers()["x-url"], site.url.join("/echo").unwrap().as_str());
    let is_same = echo.text().await.unwrap() == content;
    assert!(is_same, "the body has changed");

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
async fn each_probe_passes_or_names_the_missing_api() {
    let project = JavaScriptProject::start("probes");
    project
        .write("src/keys.json", &finish(Command::new("node").arg("keys.cjs").current_dir(&project.dir)).ok());
    // The probes of `fetch` call their own application.
    let site = project.deploy(&["--env", "GREETING=hi", "--env", "UPSTREAM=http://probes"]);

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

    check_probes(&site).await;
    check_bodies(&site).await;

    assert_eq!(site.get("/later").await, "accepted");
    assert_eq!(status(&site, "/throw").await, 500);
    eventually("the log has the late work, and the exception with its stack", async || {
        let log = project.naru(&["logs"]).ok();
        let lines =
            ["finished later", "node:fs.readFileSync is not supported", "at readSettings (src/index.js:36)"];
        if lines.iter().all(|line| log.contains(line)) { Ok(()) } else { Err(log) }
    })
    .await;
}
