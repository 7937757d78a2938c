//! Chains of calls pass their trace on, and loops end.

use naru_tests::{
    eventually,
    javascript::{JavaScriptProject, Site},
};
use reqwest::{Method, Response};

const TRACEPARENT: &str = "00-0123456789abcdef0123456789abcdef-00000000000000a7-01";

/// Sends a request as if `depth` calls to different hosts had led to it.
async fn send(site: &Site, path: &str, depth: usize) -> Response {
    let request = site.request(Method::GET, path).header("traceparent", TRACEPARENT);
    request.header("naru-call-chain", "7".to_owned() + &" #1".repeat(depth)).send().await.unwrap()
}

/// `path` must take the number of calls as a further segment, and respond with the `traceparent` of the last one.
pub async fn check_client(site: &Site, path: &str) {
    let text = async |depth| send(site, &format!("{path}/2"), depth).await.text().await.unwrap();
    let (within, beyond) = (text(30).await, text(31).await);
    assert!(within.starts_with(TRACEPARENT), "{path}: {within}");
    let errors = ["loop-detected", "LoopDetected", "a loop of calls", "Network Error"];
    assert!(errors.iter().any(|error| beyond.contains(error)), "{path}: {beyond}");
}

#[tokio::test]
async fn loops_end_and_harm_no_other_request() {
    let project = JavaScriptProject::start_with_libraries("loops");
    let site = project.deploy(&[]);
    let logged = async |line: &str| {
        eventually(line, async || {
            let log = project.naru(&["logs"]).ok();
            if log.contains(line) { Ok(()) } else { Err(log) }
        })
        .await;
    };
    for client in ["/fetch", "/axios", "/forge"] {
        check_client(&site, client).await;
    }
    assert_eq!(site.get("/fetch/32").await, "null null");
    assert!(site.get("/fetch/33").await.ends_with("loop-detected"));
    logged("a loop of calls (loops -> loops) was stopped at a depth of 32").await;

    send(&site, "/afterwards/1", 32).await;
    logged("/afterwards/0 has failed: cannot fetch http://loops: loop-detected").await;

    let served = site.get("/fan/100").await;
    assert_eq!(served, (1 + 2 + 4 + 8 + 128).to_string(), "{}", project.naru(&["logs"]).ok());
    logged("was stopped after 128 recursive requests").await;

    let _forged = futures::future::join_all((0..8).map(|_| send(&site, "/hold/1", 32))).await;
    for text in futures::future::join_all((0..8).map(|_| site.get("/delayed/1"))).await {
        assert_eq!(text, "null null");
    }
}
