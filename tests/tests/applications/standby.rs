//! Applications that are slow to load.

use std::collections::BTreeSet;

use futures::future::join_all;
use naru_tests::{eventually, javascript::JavaScriptProject};

const SLOW_TO_LOAD: &str = "\
for (const until = Date.now() + 2000; Date.now() < until; );
let instance;
export default {
  async fetch() {
    await new Promise((resolve) => setTimeout(resolve, 5));
    return new Response((instance ??= crypto.randomUUID()));
  },
};
";

#[tokio::test]
async fn a_slow_application_serves_a_burst_with_warm_instances_and_outlasts_its_idle_timeout() {
    let project = JavaScriptProject::start("slow");
    project.write("src/index.js", SLOW_TO_LOAD);
    let site = project.deploy(&["--idle-timeout=1s"]);
    let instances: BTreeSet<_> = join_all((0..20).map(|_| site.get("/"))).await.into_iter().collect();
    // Optimized code may replace the first instance meanwhile.
    assert!(instances.len() < 10, "{instances:?}");
    drop(site);

    // This site's idle timeout begins later, and outlasts the gateway's connections.
    project.write("quick/index.html", "hello");
    project.naru(&["deploy", "quick", "--name=quick", "--idle-timeout=8s"]).ok();
    let state = |name| {
        let status = project.naru(&["status", name, "-o", "json"]).ok();
        serde_json::from_str::<serde_json::Value>(&status).unwrap()[0]["state"].take()
    };
    eventually("the site is idle", async || (state("quick") == "idle").then_some(()).ok_or("it is loaded"))
        .await;
    assert_eq!(state("slow"), "running");
}
