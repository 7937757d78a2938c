//! Reads objects through the API client, for tests that only observe them. Starting kubectl takes 130 ms of CPU time.

use std::path::Path;

use jsonpath_rust::JsonPath as _;
use serde_json::Value;

/// The URL path of `pod/web` and the like. `None` for kinds that tests seldom read.
pub(crate) fn url_of(namespace: &str, object: &str) -> Option<String> {
    let (kind, name) = object.split_once('/')?;
    let collection = match kind {
        "pod" => "api/v1/namespaces/NAMESPACE/pods",
        "service" | "svc" => "api/v1/namespaces/NAMESPACE/services",
        "pvc" => "api/v1/namespaces/NAMESPACE/persistentvolumeclaims",
        "pv" => "api/v1/persistentvolumes",
        "node" => "api/v1/nodes",
        "deployment" | "deploy" => "apis/apps/v1/namespaces/NAMESPACE/deployments",
        "job" => "apis/batch/v1/namespaces/NAMESPACE/jobs",
        _ => return None,
    };
    Some(format!("/{}/{name}", collection.replace("NAMESPACE", namespace)))
}

/// Sends a GET request.
pub(crate) fn get(kubeconfig: &Path, url: &str) -> Result<Value, String> {
    let request = http::Request::get(url).body(Vec::new()).expect("a valid URL");
    let response = with_client(kubeconfig, async |client| client.request(request).await);
    response.map_err(|error| format!("GET {url}: {error}"))
}

/// Runs `work` with a client. It blocks like kubectl, on a thread that inherits the test's network namespace.
pub(crate) fn with_client<T: Send>(kubeconfig: &Path, work: impl AsyncFnOnce(kube::Client) -> T + Send) -> T {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let mut config = crate::cluster::client_config(kubeconfig).await;
            config.proxy_url = None;
            work(kube::Client::try_from(config).expect("a client")).await
        })
    };
    std::thread::scope(|scope| {
        scope.spawn(run).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// The values at a JSONPath such as `.status.phase`, as kubectl prints them. `None` for paths in kubectl's own dialect.
pub(crate) fn select(object: &Value, path: &str) -> Option<String> {
    if path.contains(['\\', '{']) {
        return None;
    }
    let values = object.query(&format!("${path}")).ok()?;
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    Some(values.into_iter().map(text).collect::<Vec<_>>().join(" "))
}
