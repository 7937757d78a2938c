//! Annotations of ingress-nginx, and what an Ingress tells its author.

use std::{convert::Infallible, time::Duration};

use futures::StreamExt as _;
use naru_tests::{Kubectl, eventually};
use reqwest::{Method, RequestBuilder};
use serde_json::{Map, Value, json};

struct Fixture<'a> {
    kubectl: &'a Kubectl,
    port: u16,
    client: reqwest::Client,
}

/// Needs the echoing Services `one` and `two`, and an Ingress `wild` with the default backend `one`, which it deletes.
pub async fn check(kubectl: &Kubectl, port: u16) {
    let client = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
    let fixture =
        Fixture { kubectl, port, client: client.timeout(naru_tests::REQUEST_TIMEOUT).build().unwrap() };
    kubectl.run(&["delete", "ingress", "wild"]).ok();
    fixture.until("unknown", "/", "404").await;
    // The events of faulty Ingresses take a while, so the other checks run in between.
    add_faulty(&fixture);
    the_longest_path_wins_also_among_expressions(&fixture).await;
    a_rewrite_does_not_lead_out_of_its_directory(&fixture).await;
    a_canary_gets_its_share(&fixture).await;
    cors_protocols_and_redirects_apply(&fixture).await;
    the_read_timeout_is_for_each_pause(&fixture).await;
    faults_are_reported_and_admit_nobody(&fixture).await;
    the_default_backend_comes_last_and_is_not_rewritten(&fixture).await;
    the_status_has_the_address(kubectl).await;
}

/// An Ingress for the host `name` with one path.
fn ingress(name: &str, annotations: &[(&str, &str)], path: &str, service: &str) -> Value {
    let annotation =
        |(name, value): &(&str, &str)| (format!("nginx.ingress.kubernetes.io/{name}"), json!(value));
    let annotations: Map<_, _> = annotations.iter().map(annotation).collect();
    let path = json!({ "path": path, "pathType": "ImplementationSpecific", "backend": backend(service) });
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": { "name": name, "annotations": annotations },
        "spec": { "rules": [{ "host": name, "http": { "paths": [path] } }] },
    })
}

fn backend(service: &str) -> Value {
    json!({ "service": { "name": service, "port": { "number": 80 } } })
}

fn for_host(host: &str, mut ingress: Value) -> Value {
    ingress["spec"]["rules"][0]["host"] = host.into();
    ingress
}

impl Fixture<'_> {
    /// Applies the Ingresses, and returns the warnings.
    fn apply(&self, ingresses: &[Value]) -> String {
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": ingresses });
        let response = self.kubectl.run_with(&["apply", "-f", "-"], &list.to_string());
        response.clone().ok();
        response.stderr
    }

    fn request(&self, method: Method, host: &str, path: &str) -> RequestBuilder {
        self.client.request(method, format!("http://127.0.0.1:{}{path}", self.port)).header("host", host)
    }

    /// The backend and the path that it got, or the status if no backend responds.
    async fn outcome(&self, host: &str, path: &str) -> String {
        let response = self.request(Method::GET, host, path).send().await.unwrap();
        let status = response.status();
        match response.json::<Value>().await {
            Ok(seen) => format!("{} {}", seen["server"].as_str().unwrap(), seen["path"].as_str().unwrap()),
            Err(_) => status.as_u16().to_string(),
        }
    }

    async fn until(&self, host: &str, path: &str, expected: &str) {
        eventually(&format!("{host}{path} ends in {expected}"), async || {
            let outcome = self.outcome(host, path).await;
            if outcome == expected { Ok(()) } else { Err(outcome) }
        })
        .await;
    }
}

fn add_faulty(fixture: &Fixture<'_>) {
    fixture
        .kubectl
        .run(&["create", "service", "externalname", "outside", "--external-name=example.invalid"])
        .ok();
    let warnings = fixture.apply(&[
        ingress("typo", &[("whitelist-source-range", "10.0.0.0/33")], "/", "one"),
        ingress("blank", &[("allowlist-source-range", "")], "/", "one"),
        ingress("partly", &[("allowlist-source-range", "office, 127.0.0.1")], "/", "one"),
        ingress("pattern", &[("use-regex", "true")], "/(a", "one"),
        ingress("external", &[("proxy-buffering", "on")], "/", "outside"),
        ingress("site", &[], "/", "one"),
        for_host("site", ingress("staff", &[("auth-url", "http://login/")], "/admin", "one")),
    ]);
    assert_eq!(warnings.matches("has no effect").count(), 1, "{warnings}");
    assert!(warnings.contains("proxy-buffering") && warnings.contains("auth-url"), "{warnings}");
}

async fn faults_are_reported_and_admit_nobody(fixture: &Fixture<'_>) {
    fixture.until("typo", "/", "403").await;
    fixture.until("blank", "/", "403").await;
    fixture.until("partly", "/", "one /").await;
    fixture.until("site", "/", "one /").await;
    fixture.until("site", "/admin/users", "503").await;
    fixture.kubectl.eventually_event("staff", "auth-url restricts access").await;
    fixture.kubectl.eventually_event("typo", "\"10.0.0.0/33\" is invalid").await;
    fixture.kubectl.eventually_event("pattern", "unclosed group").await;
    fixture.kubectl.eventually_event("external", "of type ExternalName").await;
}

async fn the_longest_path_wins_also_among_expressions(fixture: &Fixture<'_>) {
    fixture.apply(&[
        ingress("shared", &[("rewrite-target", "/front")], "/", "one"),
        for_host("shared", ingress("api", &[], "/api", "two")),
        for_host("shared", ingress("versions", &[("use-regex", "true")], "/api/v[0-9]+", "one")),
    ]);
    fixture.until("shared", "/API/v2", "one /API/v2").await;
    fixture.until("shared", "/page", "one /front").await;
    fixture.until("shared", "/api/vx", "two /api/vx").await;
    assert_eq!(fixture.outcome("shared", "/api/v2/x").await, "one /api/v2/x");
}

async fn a_rewrite_does_not_lead_out_of_its_directory(fixture: &Fixture<'_>) {
    fixture.apply(&[ingress("files", &[("rewrite-target", "/public/$1")], "/static(.*)", "one")]);
    fixture.until("files", "/static.css", "one /public/.css").await;
    assert_eq!(fixture.outcome("files", "/static../secret").await, "400");
}

async fn a_canary_gets_its_share(fixture: &Fixture<'_>) {
    let canary = ingress("canary", &[("canary", "true"), ("canary-weight", "20")], "/", "two");
    fixture.apply(&[ingress("stable", &[], "/", "one"), for_host("stable", canary)]);
    fixture.until("stable", "/", "two /").await;
    let mut to_canary = 0;
    for _ in 0..200 {
        to_canary += i32::from(fixture.outcome("stable", "/").await == "two /");
    }
    assert!((38..=42).contains(&to_canary), "{to_canary}");
}

async fn cors_protocols_and_redirects_apply(fixture: &Fixture<'_>) {
    let mut with_tls = ingress("with-tls", &[("ssl-redirect", "true")], "/", "one");
    with_tls["spec"]["tls"] = json!([{ "hosts": ["with-tls"] }]);
    fixture.apply(&[
        with_tls,
        ingress("without-tls", &[("ssl-redirect", "true")], "/", "one"),
        ingress("cors", &[("enable-cors", "true"), ("cors-allow-origin", "https://site.org")], "/", "one"),
        ingress("grpc", &[("backend-protocol", "GRPC")], "/", "one"),
    ]);
    fixture.until("with-tls", "/", "308").await;
    for host in ["without-tls", "cors", "grpc"] {
        fixture.until(host, "/", "one /").await;
    }
    let seen: Value = fixture.request(Method::GET, "grpc", "/").send().await.unwrap().json().await.unwrap();
    assert_eq!(seen["version"], "HTTP/2.0");
    for (method, status) in [(Method::OPTIONS, 204), (Method::GET, 200)] {
        for (origin, is_allowed) in [("https://site.org", true), ("https://evil.org", false)] {
            let request = fixture.request(method.clone(), "cors", "/").header("origin", origin);
            let response = request.header("access-control-request-method", "PUT").send().await.unwrap();
            let allowed =
                response.headers().get("access-control-allow-origin").map(|value| value.to_str().unwrap());
            assert_eq!((response.status().as_u16(), allowed), (status, is_allowed.then_some(origin)));
        }
    }
}

async fn the_read_timeout_is_for_each_pause(fixture: &Fixture<'_>) {
    fixture.apply(&[ingress("late", &[("proxy-read-timeout", "2")], "/", "one")]);
    fixture.until("late", "/", "one /").await;
    let text = async |path| fixture.request(Method::GET, "late", path).send().await.unwrap().text().await;
    let dots = futures::stream::iter(0..30).then(|_| async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        Ok::<_, Infallible>(".")
    });
    let upload = fixture.request(Method::POST, "late", "/").body(reqwest::Body::wrap_stream(dots)).send();
    let (silent, stalled, dripping, upload) =
        tokio::join!(fixture.outcome("late", "/slow"), text("/stall"), text("/drip"), upload);
    assert_eq!(silent, "504");
    assert!(!stalled.unwrap_err().is_timeout(), "the gateway ends it");
    assert_eq!(dripping.unwrap().len(), 30);
    assert_eq!(upload.unwrap().status(), 200);
}

async fn the_default_backend_comes_last_and_is_not_rewritten(fixture: &Fixture<'_>) {
    let mut fallback = ingress("fallback", &[("rewrite-target", "/$2")], "/api(/|$)(.*)", "two");
    fallback["spec"]["defaultBackend"] = backend("one");
    fixture.apply(&[fallback]);
    fixture.until("fallback", "/api/x", "two /x").await;
    assert_eq!(fixture.outcome("fallback", "/page").await, "one /page");
    fixture.apply(&[for_host("", ingress("newer", &[], "/", "two"))]);
    fixture.until("unknown", "/page", "two /page").await;
}

async fn the_status_has_the_address(kubectl: &Kubectl) {
    let path = "jsonpath={.status.loadBalancer.ingress[*].ip}";
    eventually("the Ingress has the address of the Service", async || {
        let service_events =
            kubectl.run(&["get", "service", "ingress-naru", "-n", "kube-system", "-o", path]).ok();
        let own = kubectl.run(&["get", "ingress", "stable", "-o", path]).ok();
        if !own.is_empty() && own == service_events {
            Ok(())
        } else {
            Err(format!("{own:?}, not {service_events:?}"))
        }
    })
    .await;
}
