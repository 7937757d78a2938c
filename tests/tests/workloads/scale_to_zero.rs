//! Workloads that scale to zero replicas while idle, and scale up for the first request.

use std::time::{Duration, Instant};

use futures::future::join_all;
use naru_tests::{
    Cluster, DEADLINE, Echo, Kubectl, Namespace, Options, eventually, external_service, linux::image, web,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// [`web`], scaled to zero after two seconds without requests.
fn sleeping_web() -> String {
    web(0).replacen(
        "metadata: {name: web}",
        "metadata: {name: web, annotations: {autoscaling.naru.dev/idle-timeout: 2s}}",
        1,
    )
}

/// The sleeping web Deployment with these environment variables, as YAML.
fn sleeping_web_with(env: &str) -> String {
    sleeping_web().replacen("image: 'hello:v1'", &format!("image: 'hello:v1', env: [{env}]"), 1)
}

/// An environment variable with the pod's name.
fn pod_name(variable: &str) -> String {
    format!("{{name: {variable}, valueFrom: {{fieldRef: {{fieldPath: metadata.name}}}}}}")
}

/// `workload` is a kind and a name: `deployment/web`.
fn replicas(kubectl: &Kubectl, workload: &str) -> String {
    kubectl.run(&["get", workload, "-o", "jsonpath={.spec.replicas}"]).ok()
}

async fn goes_to_sleep(kubectl: &Kubectl, workload: &str) {
    let (_, name) = workload.split_once('/').expect("a kind and a name");
    eventually(&format!("{workload} goes back to zero, and its pods go"), async || {
        let pods = kubectl.run(&["get", "pods", "-l", &format!("app={name}"), "-o", "name"]).ok();
        match replicas(kubectl, workload).as_str() {
            "0" if pods.is_empty() => Ok(()),
            replicas => Err(format!("{replicas} replicas: {pods}")),
        }
    })
    .await;
}

/// Waits until a Service is marked to wake on connections, and returns its URL.
async fn url(kubectl: &Kubectl, service: &str) -> String {
    let selector = format!("kubernetes.io/service-name={service},autoscaling.naru.dev/wakes-up");
    eventually("the Service is known to sleep", async || {
        let slices = kubectl.run(&["get", "endpointslices", "-l", &selector, "-o", "name"]).ok();
        if slices.is_empty() { Err("no slice says so") } else { Ok(()) }
    })
    .await;
    let address = kubectl.run(&["get", "service", service, "-o", "jsonpath={.spec.clusterIP}"]).ok();
    format!("http://{address}/")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_request_wakes_a_deployment_which_then_sleeps_again() {
    naru_test_needs::privileged_ports();
    let cluster = Cluster::start();
    cluster.import_samples(&["hello"]);
    let kubectl = cluster.kubectl();
    kubectl.apply(&sleeping_web_with(&pod_name("POD_NAME")));
    let url = url(&kubectl, "web").await;
    let http = cluster.http();
    eventually("the Service accepts connections", async || http.get(&url).send().await).await;
    goes_to_sleep(&kubectl, "deployment/web").await;

    let began = Instant::now();
    let response = http.get(&url).send().await.expect("a response from zero");
    println!("the first request took {:?}", began.elapsed());
    let greeting = response.error_for_status().expect("a greeting").text().await.expect("a text");

    // Consecutive requests keep the workload awake: the same pod serves them.
    let end = Instant::now() + Duration::from_secs(5);
    while Instant::now() < end {
        let response = http.get(&url).send().await.expect("a response");
        assert_eq!(response.text().await.expect("a text"), greeting);
    }
    goes_to_sleep(&kubectl, "deployment/web").await;

    // A thousand clients at once. On a busy host, the last one waits longer than the usual timeout.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let requests = (0..1000)
        .map(async |_| http.get(&url).timeout(DEADLINE).send().await.map(|response| response.status()));
    let failed: Vec<_> = join_all(requests)
        .await
        .into_iter()
        .filter(|outcome| !matches!(outcome, Ok(code) if code.is_success()))
        .collect();
    assert!(failed.is_empty(), "{} of 1000 failed: {:?}", failed.len(), failed[0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_takes_longer_than_the_timeout_keeps_its_pod() {
    naru_test_needs::privileged_ports();
    let namespace = Namespace::create();
    namespace.import_samples(&["guest-front"]);
    let kubectl = namespace.kubectl();
    // The front end responds when its back end does, after five seconds, and includes its pod's name.
    let back = Echo::start("back").await;
    kubectl.apply(&back.service("back"));
    let env = format!("{{name: BACK_URL, value: back/slow}}, {}", pod_name("FRONT_NAME"));
    kubectl.apply(&sleeping_web_with(&env).replace("hello:v1", "guest-front:v1"));
    let url = url(&kubectl, "web").await;
    let http = namespace.http();
    let get = async || {
        let response = http.get(&url).timeout(Duration::from_mins(1)).send().await;
        let text =
            response.map_err(|error| error.to_string())?.text().await.map_err(|error| error.to_string())?;
        // `POD received: …`
        text.split_once(" received: ").map(|(pod, _)| pod.to_owned()).ok_or(text)
    };
    let first = eventually("the front responds from zero", get).await;
    assert_eq!(get().await.expect("a response"), first);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deployment_without_the_annotation_stays_at_zero() {
    naru_test_needs::privileged_ports();
    let namespace = Namespace::create();
    namespace.import_samples(&["hello"]);
    let kubectl = namespace.kubectl();
    kubectl.apply(&web(1));
    kubectl.run(&["wait", "--for=condition=Available", "deployment/web", "--timeout=60s"]).ok();
    let address = kubectl.field("service/web", ".spec.clusterIP");
    let (http, url) = (namespace.http(), format!("http://{address}/"));
    eventually("the Service responds", async || http.get(&url).send().await).await;
    kubectl.run(&["scale", "deployment/web", "--replicas=0"]).ok();
    eventually("connections are refused", async || {
        let began = Instant::now();
        match http.get(&url).send().await {
            Err(error) if error.is_connect() && began.elapsed() < Duration::from_secs(1) => Ok(()),
            response => Err(format!("{response:?}")),
        }
    })
    .await;
    assert_eq!(replicas(&kubectl, "deployment/web"), "0");
}

#[tokio::test]
async fn the_first_request_wakes_a_linux_deployment_which_then_sleeps_again() {
    let namespace = Namespace::create_with_linux();
    let kubectl = namespace.kubectl();
    // The container has no readiness probe, and listens only some time after it is ready.
    let late = format!("'{}', command: [sh, -c, 'sleep 0.4; exec nginx -g \"daemon off;\"']", image("nginx"));
    kubectl.apply(&sleeping_web().replace("'hello:v1'", &late).replace("8080", "80"));
    let url = url(&kubectl, "web").await;
    let http = namespace.http();
    let get = async || http.get(&url).send().await?.error_for_status()?.text().await;
    eventually("nginx responds from zero", get).await;
    goes_to_sleep(&kubectl, "deployment/web").await;
    assert!(get().await.expect("a response from zero").contains("Welcome to nginx!"));
    goes_to_sleep(&kubectl, "deployment/web").await;
}

#[tokio::test]
async fn an_autoscaler_follows_the_requests_of_a_linux_deployment() {
    let namespace = Namespace::create_with_linux();
    let kubectl = namespace.kubectl();
    kubectl.apply(&web(1).replace("hello:v1", &image("nginx")).replace("8080", "80"));
    kubectl.apply(
        "{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: web}, spec: {scaleTargetRef: \
         {apiVersion: apps/v1, kind: Deployment, name: web}, minReplicas: 1, maxReplicas: 3, metrics: [{type: Pods, pods: \
         {metric: {name: requests_per_second}, target: {type: AverageValue, averageValue: 100m}}}]}}",
    );
    let address = kubectl.field("service/web", ".spec.clusterIP");
    let (http, url) = (namespace.http(), format!("http://{address}/"));
    eventually("requests lead to three pods", async || {
        for _ in 0..10 {
            let _ = http.get(&url).send().await;
        }
        let replicas = replicas(&kubectl, "deployment/web");
        if replicas == "3" { Ok(()) } else { Err(kubectl.run(&["describe", "hpa", "web"]).stdout) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_autoscaler_follows_the_requests_of_a_service() {
    naru_test_needs::privileged_ports();
    let namespace = Namespace::create();
    namespace.import_samples(&["hello"]);
    let kubectl = namespace.kubectl();
    kubectl.apply(&sleeping_web().replace("idle-timeout: 2s", "idle-timeout: 1h"));
    for (name, metric) in [
        (
            "pods",
            "{type: Pods, pods: {metric: {name: requests_per_second}, target: {type: AverageValue, averageValue: 1}}}",
        ),
        (
            "object",
            "{type: Object, object: {describedObject: {apiVersion: v1, kind: Service, name: web}, metric: {name: requests_per_second}, target: {type: Value, value: 1}}}",
        ),
    ] {
        let min = i32::from(name == "pods");
        kubectl.apply(&format!(
            "{{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {{name: web}}, spec: {{scaleTargetRef: \
             {{apiVersion: apps/v1, kind: Deployment, name: web}}, minReplicas: {min}, maxReplicas: 3, metrics: [{metric}]}}}}"
        ));
        let url = url(&kubectl, "web").await;
        let http = namespace.http();
        let load = tokio::spawn(async move {
            loop {
                let _ = http.get(&url).send().await;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });
        eventually(&format!("requests by type {name} lead to three pods"), async || {
            let replicas = replicas(&kubectl, "deployment/web");
            if replicas == "3" { Ok(()) } else { Err(kubectl.run(&["describe", "hpa", "web"]).stdout) }
        })
        .await;
        load.abort();
        kubectl.run(&["delete", "hpa", "web"]).ok();
        kubectl.run(&["scale", "deployment/web", "--replicas=0"]).ok();
    }
    let path = &format!(
        "/apis/custom.metrics.k8s.io/v1beta2/namespaces/{namespace}/services/web/requests_per_second"
    );
    let list = kubectl.run(&["get", "--raw", path]).ok();
    assert!(list.contains(r#""kind":"MetricValueList""#) && list.contains(r#""name":"web""#), "{list}");
    assert!(kubectl.run(&["api-versions"]).ok().contains("custom.metrics.k8s.io/v1beta2\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_wake_workloads_and_show_in_metrics() {
    naru_test_needs::privileged_ports();
    let namespace = Namespace::create();
    namespace.import_samples(&["hello", "guest-front"]);
    a_gateway_wakes_a_stateful_set_and_counts_the_request(&namespace).await;
    an_autoscaler_follows_active_requests_down_to_zero(&namespace).await;
}

async fn a_gateway_wakes_a_stateful_set_and_counts_the_request(namespace: &Namespace) {
    let kubectl = namespace.kubectl();
    kubectl.apply(&sleeping_web_with(&pod_name("POD_NAME")).replace("kind: Deployment", "kind: StatefulSet"));
    kubectl.apply(
        "{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge}, \
         spec: {gatewayClassName: naru, listeners: [{name: http, port: 8080, protocol: HTTP}]}}\n---\n\
         {apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: web}, \
         spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}}",
    );
    kubectl.run(&["wait", "--for=condition=Programmed", "gateway/edge", "--timeout=60s"]).ok();
    let address =
        kubectl.run(&["get", "gateway", "edge", "-o", "jsonpath={.status.addresses[0].value}"]).ok();
    let (http, url) = (namespace.http(), format!("http://{address}:8080/"));
    let get = async || http.get(&url).send().await?.error_for_status()?.text().await;
    eventually("the route responds", get).await;
    goes_to_sleep(&kubectl, "statefulset/web").await;

    let counters = [
        format!(r#"naru_route_requests_total{{route="HTTPRoute {namespace}/web"}}"#),
        format!(r#"naru_service_requests_total{{namespace="{namespace}",service="web"}}"#),
        format!(r#"naru_pod_requests_total{{namespace="{namespace}",pod="web-0"}}"#),
    ];
    let counts = || {
        let metrics = kubectl.run(&["get", "--raw", "/api/v1/nodes/naru/proxy/metrics"]).ok();
        let value = |name| metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        counters.each_ref().map(|name| value(name.as_str()).unwrap_or(0_u32))
    };
    // The next pod stays, and with it its counter.
    kubectl.run(&["annotate", "--overwrite", "statefulset/web", "autoscaling.naru.dev/idle-timeout=1h"]).ok();
    let [route_count, service_count, _] = counts();
    let greeting = get().await.expect("a response from zero");
    assert!(greeting.contains("web-0"), "{greeting}");
    eventually("the request is counted once", async || match counts() {
        counts if counts == [route_count + 1, service_count + 1, 1] => Ok(()),
        counts => Err(format!("{counts:?} after {route_count} and {service_count}")),
    })
    .await;
}

async fn an_autoscaler_follows_active_requests_down_to_zero(namespace: &Namespace) {
    let kubectl = namespace.kubectl();
    // Each request takes five seconds. The idle timeout in the annotation never expires, so only the autoscaler can
    // remove pods.
    let back = Echo::start("back").await;
    kubectl.apply(&back.service("back"));
    let front = sleeping_web_with("{name: BACK_URL, value: back/slow}").replace("hello:v1", "guest-front:v1");
    kubectl.apply(&front.replace("web", "front").replace("idle-timeout: 2s", "idle-timeout: 1h"));
    let (http, url) = (namespace.http(), url(&kubectl, "front").await);
    let mut load = tokio::task::JoinSet::<()>::new();
    for _ in 0..3 {
        let (http, url) = (http.clone(), url.clone());
        load.spawn(async move {
            loop {
                let _ = http.get(&url).send().await;
            }
        });
    }
    let path = &format!(
        "/apis/external.metrics.k8s.io/v1beta1/namespaces/{namespace}/requests_active?labelSelector=service%3Dfront"
    );
    eventually("three requests are in flight", async || match kubectl.run(&["get", "--raw", path]).ok() {
        list if list.contains(r#""value":"3""#) => Ok(()),
        list => Err(list),
    })
    .await;
    kubectl.apply(
        "{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: front}, spec: {scaleTargetRef: \
         {apiVersion: apps/v1, kind: Deployment, name: front}, minReplicas: 0, maxReplicas: 2, \
         behavior: {scaleDown: {stabilizationWindowSeconds: 0}}, metrics: [{type: External, external: {metric: \
         {name: requests_active, selector: {matchLabels: {service: front}}}, target: {type: AverageValue, averageValue: 1}}}]}}",
    );
    eventually("the requests lead to two pods", async || {
        match replicas(&kubectl, "deployment/front").as_str() {
            "2" => Ok(()),
            _ => Err(kubectl.run(&["describe", "hpa", "front"]).stdout),
        }
    })
    .await;
    load.shutdown().await;
    goes_to_sleep(&kubectl, "deployment/front").await;
    let response = http.get(&url).timeout(Duration::from_mins(1)).send().await.expect("a response from zero");
    assert!(response.status().is_success(), "{response:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probes_and_scrapes_keep_no_workload_awake_and_other_ingress_controllers_get_a_warning() {
    naru_test_needs::privileged_ports();
    let namespace = Namespace::create();
    namespace.import_samples(&["hello"]);
    let kubectl = namespace.kubectl();
    let probe = "image: 'hello:v1', readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1}";
    kubectl.apply(&web(1).replacen("image: 'hello:v1'", probe, 1));
    kubectl.run(&["create", "ingress", "shop", "--class=traefik", "--rule=shop.test/*=web:80"]).ok();
    kubectl.run(&["rollout", "status", "deployment/web", "--timeout=60s"]).ok();
    let metrics = kubectl.run(&["get", "--raw", "/api/v1/nodes/naru/proxy/metrics"]).ok();
    let counter = format!(r#"naru_pod_requests_total{{namespace="{namespace}""#);
    let requests = metrics.lines().find(|line| line.starts_with(&counter));
    assert!(requests.is_some_and(|line| line.ends_with(" 0")), "the probe is counted: {requests:?}");

    let (http, pod) = (namespace.http(), kubectl.field("pods", ".items[0].status.podIP"));
    let scraper = tokio::spawn(async move {
        let mut interval = tokio::time::interval(Duration::from_millis(200));
        loop {
            interval.tick().await;
            let _ = http.get(format!("http://{pod}:8080/metrics")).send().await;
        }
    });
    kubectl.run(&["annotate", "deployment/web", "autoscaling.naru.dev/idle-timeout=3s"]).ok();
    goes_to_sleep(&kubectl, "deployment/web").await;
    scraper.abort();
    kubectl.eventually_event("shop", "BackendSleeps: The pods of the Service \"web\" sleep").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_ports_of_a_sleeping_service_leave_descriptors_for_other_namespaces() {
    let wrapper = vec!["prlimit".into(), "--nofile=2048".into()];
    let cluster = Cluster::start_with(Options { wrapper, ..Options::default() });
    let kubectl = cluster.kubectl();
    kubectl.apply(&sleeping_web());
    let ports: Vec<_> =
        (2000..4100).map(|port| serde_json::json!({ "name": format!("p{port}"), "port": port })).collect();
    let spec = serde_json::json!({ "selector": { "app": "web" }, "ports": ports });
    let many = serde_json::json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": "many" }, "spec": spec });
    kubectl.run_with(&["create", "-f", "-"], &many.to_string()).ok();
    kubectl.eventually_event("many", "has its share of the node's listening sockets").await;

    let echo = Echo::start("neighbour").await;
    let service = format!("---\n{}", external_service("echo", 8080, echo.address));
    kubectl.run(&["create", "namespace", "neighbour"]).ok();
    kubectl.run_with(&["create", "-n", "neighbour", "-f", "-"], &service).ok();
    let address =
        kubectl.run(&["get", "service", "echo", "-n", "neighbour", "-o", "jsonpath={.spec.clusterIP}"]).ok();
    eventually("the neighbour's new Service responds", async || {
        let response = cluster.http().get(format!("http://{address}:8080/")).send().await;
        response.and_then(reqwest::Response::error_for_status).map(drop).map_err(|error| error.to_string())
    })
    .await;
}
