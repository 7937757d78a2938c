//! Services with features beyond a cluster IP: pod names in DNS, session affinity, and additional address
//! ranges.

use std::collections::BTreeSet;

use naru_tests::{Cluster, Namespace, Options, eventually};
use tokio_util::sync::CancellationToken;

/// Three pods that respond with their names, two of them with host names below the headless Service `pods`, and a
/// Service with session affinity.
const PODS: &str = "\
apiVersion: v1
kind: Service
metadata: {name: pods}
spec:
  clusterIP: None
  selector: {app: named}
  ports: [{name: http, port: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: sticky}
spec:
  selector: {app: named}
  sessionAffinity: ClientIP
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Pod
metadata: {name: one, labels: {app: named}}
spec:
  hostname: first
  subdomain: pods
  containers:
  - {name: web, image: 'hello:v1', ports: [{containerPort: 8080}], env: [{name: POD_NAME, value: one}]}
---
apiVersion: v1
kind: Pod
metadata: {name: two, labels: {app: named}}
spec:
  hostname: second
  subdomain: pods
  containers:
  - {name: web, image: 'hello:v1', ports: [{containerPort: 8080}], env: [{name: POD_NAME, value: two}]}
---
apiVersion: v1
kind: Pod
metadata: {name: three, labels: {app: named}}
spec:
  containers:
  - {name: web, image: 'hello:v1', ports: [{containerPort: 8080}], env: [{name: POD_NAME, value: three}]}
";

/// A pod that requests `authority` and prints the response.
fn client_pod(name: &str, authority: &str) -> String {
    format!(
        "\
apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  containers:
  - name: front
    image: guest-front:v1
    ports: [{{containerPort: 8080}}]
    env: [{{name: BACK_URL, value: '{authority}'}}, {{name: FRONT_NAME, value: {name}}}]
---
"
    )
}

async fn body(client: &reqwest::Client, url: &str) -> Result<String, String> {
    let response = client.get(url).send().await.map_err(|error| format!("{error:?}"))?;
    response.text().await.map_err(|error| format!("{error:?}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_headless_service_resolves_to_its_ready_pods() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    namespace.import_samples(&["hello", "guest-front"]);
    kubectl.apply(PODS);
    kubectl.run(&["wait", "--for=condition=Ready", "pod/one", "pod/two", "pod/three", "--timeout=60s"]).ok();
    assert_eq!(kubectl.field("svc/pods", ".spec.clusterIP"), "None");
    let ip = |pod: &str| kubectl.pod_field(pod, ".status.podIP");
    let dashed = format!("{}.pods.{namespace}.svc.cluster.local:8080", ip("three").replace('.', "-"));
    let second = format!("second.pods.{namespace}.svc.cluster.local:8080");
    let questions = [
        ("ask-first", "first.pods:8080", &["one"][..]),
        ("ask-second", &second, &["two"]),
        ("ask-address", &dashed, &["three"]),
        ("ask-any", "pods:8080", &["one", "two", "three"]),
    ];
    let manifest: String = questions.iter().map(|(name, authority, _)| client_pod(name, authority)).collect();
    kubectl.apply(&manifest);
    for (name, authority, expected) in questions {
        kubectl.run(&["wait", "--for=condition=Ready", &format!("pod/{name}"), "--timeout=60s"]).ok();
        let url = format!("http://{}:8080/", ip(name));
        eventually(&format!("{authority} is served by {expected:?}"), async || {
            let text = body(&namespace.http(), &url).await?;
            let is_one_of_them = expected.iter().any(|pod| text.contains(&format!("served by {pod}\n")));
            if is_one_of_them { Ok(()) } else { Err(text) }
        })
        .await;
    }
    // The name of a deleted pod is removed from DNS. The Service's name stays.
    kubectl.run(&["delete", "pod", "one", "--timeout=60s"]).ok();
    let url = format!("http://{}:8080/", ip("ask-first"));
    eventually("the name of the pod is gone", async || {
        let text = body(&namespace.http(), &url).await?;
        if text.contains("does not respond") { Ok(()) } else { Err(text) }
    })
    .await;
    let url = format!("http://{}:8080/", ip("ask-any"));
    for _ in 0..5 {
        let text = body(&namespace.http(), &url).await.unwrap();
        assert!(text.contains("served by two\n") || text.contains("served by three\n"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_affinity_keeps_a_client_on_one_pod() {
    naru_test_needs::privileged_ports();
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    namespace.import_samples(&["hello"]);
    kubectl.apply(PODS);
    kubectl.run(&["wait", "--for=condition=Ready", "pod/one", "pod/two", "pod/three", "--timeout=60s"]).ok();
    let get = |path: &str| kubectl.run(&["get", "svc", "sticky", "-o", &format!("jsonpath={path}")]).ok();
    assert_eq!(get("{.spec.sessionAffinityConfig.clientIP.timeoutSeconds}"), "10800");
    let url = format!("http://{}/", get("{.spec.clusterIP}"));
    let _ = naru_trust::crypto_provider().install_default();
    let client_at = |address: &str| {
        let address: std::net::IpAddr = address.parse().unwrap();
        reqwest::Client::builder().local_address(address).pool_max_idle_per_host(0).build().unwrap()
    };
    let servers = async |address: &str, count: usize| {
        let client = client_at(address);
        let mut servers = BTreeSet::new();
        for _ in 0..count {
            servers.insert(body(&client, &url).await.unwrap());
        }
        servers
    };
    eventually("every pod serves, each its clients", async || {
        let mut all = BTreeSet::new();
        for client in 2..10 {
            all.extend(servers(&format!("127.0.0.{client}"), 1).await);
        }
        if all.len() == 3 { Ok(()) } else { Err(format!("{all:?}")) }
    })
    .await;
    for client in 2..6 {
        let seen = servers(&format!("127.0.0.{client}"), 10).await;
        assert_eq!(seen.len(), 1, "client {client} was served by {seen:?}");
    }
    // Without affinity, the pods respond in turn.
    kubectl.run(&["patch", "svc", "sticky", "-p", r#"{"spec":{"sessionAffinity":"None"}}"#]).ok();
    assert_eq!(get("{.spec.sessionAffinityConfig}"), "", "what belongs to affinity goes with it");
    eventually("the client goes round", async || {
        let seen = servers("127.0.0.2", 6).await;
        if seen.len() == 3 { Ok(()) } else { Err(format!("{seen:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_added_service_cidr_provides_addresses_and_stays_while_in_use() {
    naru_test_needs::privileged_ports();
    let cluster = Cluster::start();
    let kubectl = cluster.kubectl();
    cluster.import_samples(&["hello"]);
    kubectl.apply(PODS);
    // The cluster's block of loopback addresses has free space between its own range and the nodes.
    let first = kubectl.field("svc/kubernetes", ".spec.clusterIP");
    let block = first.strip_suffix(".0.1").expect("the first address of a range");
    let address = format!("{block}.128.9");
    let service = |name: &str, address: &str| {
        format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {{clusterIP: {address}, \
             selector: {{app: named}}, ports: [{{port: 80, targetPort: 8080}}]}}}}"
        )
    };
    let create = |name: &str, address: &str, extra: &[&str]| {
        kubectl.run_with(&[&["create", "-f", "-"], extra].concat(), &service(name, address))
    };
    let elsewhere = "the provided network does not match the current range";
    let refused = create("early", &address, &[]).refused();
    assert!(refused.contains(&format!("failed to allocate IP {address}: {elsewhere}")), "{refused}");
    let refused = create("early", &address, &["--dry-run=server"]).refused();
    assert!(refused.contains(&format!("The range of valid IPs is {block}.0.0/17")), "{refused}");

    kubectl.apply(&format!(
        "{{apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: {{name: more}}, \
         spec: {{cidrs: [{block}.128.0/24]}}}}"
    ));
    kubectl.run(&["wait", "--for=condition=Ready", "servicecidr/more", "--timeout=60s"]).ok();
    create("new", &address, &[]).ok();
    let url = format!("http://{address}/");
    eventually("the service responds at its address", async || body(&cluster.http(), &url).await).await;

    // The deleted range stays while the Service uses it, but allocates no more addresses.
    kubectl.run(&["delete", "servicecidr", "more", "--wait=false"]).ok();
    kubectl.run(&["wait", "--for=condition=Ready=False", "servicecidr/more", "--timeout=60s"]).ok();
    let reason = ["get", "servicecidr", "more", "-o", "jsonpath={.status.conditions[0].reason}"];
    assert_eq!(kubectl.run(&reason).ok(), "Terminating");
    let refused = create("late", &format!("{block}.128.10"), &[]).refused();
    assert!(refused.contains(elsewhere), "{refused}");
    body(&cluster.http(), &url).await.expect("it still serves");

    kubectl.run(&["delete", "service", "new"]).ok();
    kubectl.run(&["wait", "--for=delete", "servicecidr/more", "--timeout=60s"]).ok();
}

/// Sends requests until `done`; each must get a response.
async fn request_until(done: CancellationToken, client: reqwest::Client, url: String) -> usize {
    let mut responded = 0;
    while !done.is_cancelled() {
        match body(&client, &url).await {
            Ok(text) => assert!(text.starts_with("Hello"), "{text}"),
            Err(error) => panic!("request {responded} was lost: {error}"),
        }
        responded += 1;
    }
    responded
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollout_loses_no_request() {
    naru_test_needs::privileged_ports();
    let _ = naru_trust::crypto_provider().install_default();
    let cluster = Cluster::start_with(Options { nodes: 2, ..Options::default() });
    let kubectl = cluster.kubectl();
    cluster.import_samples(&["hello"]);
    for (name, replicas) in [("one", "--replicas=1"), ("four", "--replicas=4")] {
        kubectl.run(&["create", "deployment", name, "--image=hello:v1", "--port=8080", replicas]).ok();
        kubectl.run(&["expose", "deployment", name, "--port=80", "--target-port=8080"]).ok();
        kubectl.run(&["rollout", "status", &format!("deploy/{name}"), "--timeout=60s"]).ok();
    }
    let kept = reqwest::Client::builder().timeout(naru_tests::REQUEST_TIMEOUT).build().unwrap();
    let done = CancellationToken::new();
    let mut clients = Vec::new();
    for name in ["one", "four"] {
        let address = kubectl.run(&["get", "svc", name, "-o", "jsonpath={.spec.clusterIP}"]).ok();
        let url = format!("http://{address}/");
        eventually("the service responds", async || body(&cluster.http(), &url).await).await;
        for client in [cluster.http(), kept.clone()] {
            clients.push(tokio::spawn(request_until(done.clone(), client, url.clone())));
        }
    }
    for round in 0..3 {
        for name in ["deploy/one", "deploy/four"] {
            // `kubectl rollout restart` refuses to run twice within a second.
            kubectl.run(&["set", "env", name, &format!("ROUND={round}")]).ok();
        }
        for name in ["deploy/one", "deploy/four"] {
            kubectl.run(&["rollout", "status", name, "--timeout=60s"]).ok();
        }
    }
    done.cancel();
    for client in clients {
        assert!(client.await.unwrap() > 0);
    }
}
