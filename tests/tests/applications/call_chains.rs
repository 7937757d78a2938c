//! Chains of calls pass their trace on, and loops end.

use naru_records::{CALL_CHAIN, CallChain};
use naru_tests::{
    Cluster, eventually,
    javascript::{JavaScriptProject, Site},
};
use reqwest::{Method, Response};

const TRACEPARENT: &str = "00-0123456789abcdef0123456789abcdef-00000000000000a7-01";

/// The key with which the cluster's containers sign their chains.
fn key_of(cluster: &Cluster) -> String {
    let args = ["get", "service", "kubernetes", "-n", "default", "-o", "jsonpath={.metadata.uid}"];
    cluster.kubectl().run(&args).ok().trim().to_owned()
}

/// Sends a request as if `depth` calls to different hosts had led to it.
async fn send(site: &Site, key: &str, path: &str, depth: usize) -> Response {
    let chain = (0..depth).fold(CallChain::begin(), |chain, host| chain.with_call(&host.to_string()));
    let request = site.request(Method::GET, path).header("traceparent", TRACEPARENT);
    request.header(CALL_CHAIN, chain.header_value(key)).send().await.unwrap()
}

/// `path` must take the number of calls as a further segment, and respond with the `traceparent` of the last one.
pub async fn check_client(cluster: &Cluster, site: &Site, path: &str) {
    let key = key_of(cluster);
    let text = async |depth| send(site, &key, &format!("{path}/2"), depth).await.text().await.unwrap();
    let (within, beyond) = (text(30).await, text(31).await);
    assert!(within.starts_with(TRACEPARENT), "{path}: {within}");
    let errors = ["loop-detected", "LoopDetected", "a loop of calls", "Network Error"];
    assert!(errors.iter().any(|error| beyond.contains(error)), "{path}: {beyond}");
}

#[tokio::test]
async fn loops_end_and_harm_no_other_request() {
    let project = JavaScriptProject::start_with_libraries("loops");
    let (site, key) = (project.deploy(&[]), key_of(&project.cluster));
    let logged = async |line: &str| {
        eventually(line, async || {
            let log = project.naru(&["logs"]).ok();
            if log.contains(line) { Ok(()) } else { Err(log) }
        })
        .await;
    };
    for client in ["/fetch", "/axios", "/forge"] {
        check_client(&project.cluster, &site, client).await;
    }
    let forged = send(&site, "", "/fetch/2", 32).await.text().await.unwrap();
    assert!(forged.starts_with(TRACEPARENT), "{forged}");
    assert_eq!(site.get("/fetch/32").await, "null null");
    assert!(site.get("/fetch/33").await.ends_with("loop-detected"));
    logged("a loop of calls (loops -> loops) was stopped at a depth of 32").await;

    send(&site, &key, "/afterwards/1", 32).await;
    logged("/afterwards/0 has failed: cannot fetch http://loops: loop-detected").await;

    let served = site.get("/fan/100").await;
    assert_eq!(served, (1 + 2 + 4 + 8 + 128).to_string(), "{}", project.naru(&["logs"]).ok());
    logged("was stopped after 128 recursive requests").await;

    let _deepest = futures::future::join_all((0..8).map(|_| send(&site, &key, "/hold/1", 32))).await;
    for text in futures::future::join_all((0..8).map(|_| site.get("/delayed/1"))).await {
        assert_eq!(text, "null null");
    }
}
