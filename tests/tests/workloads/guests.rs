//! Invalid wasm files and malicious guests: each is reported with its reason and does not affect others.

use std::{convert::Infallible, time::Instant};

use http::{Request, Response};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use naru_tests::{
    Cluster, Namespace,
    api::Api,
    bench::{children, cpu_seconds},
    eventually, guest, write_guest,
};
use tokio::net::TcpListener;

fn pod(name: &str, image: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  restartPolicy: Never\n  containers:\n  - name: c\n    \
         image: {image}\n    imagePullPolicy: IfNotPresent\n"
    )
}

#[test]
fn a_file_that_is_not_wasm_is_not_imported() {
    let namespace = Namespace::create();
    let file = write_guest(namespace.temp_dir(), "elf.wasm", b"\x7fELF and so on");
    let refused = namespace.naru(&["image", "import", &file.to_string_lossy(), "--name", "elf:v1"]).refused();
    assert!(refused.contains("not a WebAssembly file"), "{refused}");
    let refused = namespace.naru(&["image", "import", "/nonexistent.wasm"]).refused();
    assert!(refused.contains("/nonexistent.wasm"), "{refused}");
    let refused = namespace.naru(&["image", "rm", "nobody:v1"]).refused();
    assert_eq!(refused, "naru: cannot remove image nobody:v1: images \"nobody:v1\" not found\n");
}

/// `naru image import` rejects such a module; a registry, or another client of the image store, does not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_modules_and_unlinkable_imports_are_reported_at_import_and_in_events() {
    let namespace = Namespace::create();
    let (kubectl, api) = (namespace.kubectl(), Api::of(&namespace).await);
    let whole = std::fs::read(naru_tests::sample("hello")).unwrap();
    let wanting =
        br#"(module (import "acme:rockets/launch@1.0.0" "fire" (func)) (import "env" "aim" (global i32))
        (memory (export "memory") 1) (func (export "_start") (call 0)))"#;
    let missing = "the import env::aim cannot be linked";
    for (name, wasm, reason) in
        [("cut", whole[..whole.len() / 2].to_vec(), "damaged"), ("rockets", wat(wanting), missing)]
    {
        let file = write_guest(namespace.temp_dir(), name, &wasm);
        let refused = namespace.naru(&["image", "import", &file.to_string_lossy(), "--name", name]).refused();
        assert!(refused.contains(reason), "{refused}");
        let path = format!("/naru/v1/images?name={name}");
        let stored = api.send("PUT", &path, &[("content-type", "application/wasm")], wasm).await;
        assert!(stored.status < 300, "{stored:?}");
        kubectl.apply(&pod(name, name));
        kubectl.eventually_event(name, reason).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_image_pull_event_has_the_reason_of_the_registry() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    let free = naru_test_needs::closed_port();
    kubectl.apply(&pod("nowhere", &format!("localhost:{free}/nowhere:v1")));
    kubectl.eventually_event("nowhere", "nowhere:v1").await;
    kubectl.apply(&pod("never", "unknown:v1").replace("IfNotPresent", "Never"));
    eventually("a pod that may not pull says so", async || {
        let path = "jsonpath={.status.containerStatuses[0].state.waiting.reason}";
        let reason = kubectl.run(&["get", "pod", "never", "-o", path]).ok();
        if reason == "ErrImageNeverPull" { Ok(()) } else { Err(reason) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_guests_are_terminated_with_a_reason_and_do_not_affect_others() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    namespace.import_samples(&["hello"]);
    kubectl.run(&["create", "deployment", "web", "--image=hello:v1", "--port=8080"]).ok();
    kubectl.run(&["rollout", "status", "deploy/web", "--timeout=60s"]).ok();
    let guests: [(&str, &[u8], &str, &str); 3] = [
        (
            "bomb",
            br#"(module (memory (export "memory") 1) (func (export "_start")
                (loop $more (br_if $more (i32.ne (memory.grow (i32.const 64)) (i32.const -1)))) unreachable))"#,
            "OOMKilled",
            "137",
        ),
        ("deep", br#"(module (memory (export "memory") 1) (func $f (call $f)) (func (export "_start") (call $f)))"#, "Error", "134"),
        ("trap", br#"(module (memory (export "memory") 1) (func (export "_start") unreachable))"#, "Error", "134"),
    ];
    for (name, text, reason, code) in guests {
        namespace.import(
            &write_guest(namespace.temp_dir(), &format!("{name}.wasm"), &wat(text)),
            &format!("{name}:v1"),
        );
        let limited = pod(name, &format!("{name}:v1")) + "    resources: {limits: {memory: 16Mi}}\n";
        kubectl.apply(&limited);
        eventually(&format!("{name} exits with {reason}"), async || {
            let path = "jsonpath={.status.containerStatuses[0].state.terminated.reason} \
                        {.status.containerStatuses[0].state.terminated.exitCode}";
            let state = kubectl.run(&["get", "pod", name, "-o", path]).ok();
            if state == format!("{reason} {code}") { Ok(()) } else { Err(state) }
        })
        .await;
    }

    // A guest that never yields is still deleted within its grace period, while others respond.
    let spin = wat(br#"(module (memory (export "memory") 1) (func (export "_start") (loop $on (br $on))))"#);
    namespace.import(&write_guest(namespace.temp_dir(), "spin.wasm", &spin), "spin:v1");
    kubectl.apply(&pod("spin", "spin:v1"));
    kubectl.run(&["wait", "--for=jsonpath={.status.phase}=Running", "pod/spin", "--timeout=60s"]).ok();
    let ip = kubectl.run(&["get", "pods", "-l", "app=web", "-o", "jsonpath={.items[0].status.podIP}"]).ok();
    let response = namespace.http().get(format!("http://{ip}:8080/")).send().await.unwrap();
    assert_eq!(response.status(), 200);
    kubectl.run(&["delete", "pod", "spin", "--grace-period=1", "--timeout=60s"]).ok();
    let restarts = "jsonpath={.items[0].status.containerStatuses[0].restartCount}";
    assert_eq!(kubectl.run(&["get", "pods", "-l", "app=web", "-o", restarts]).ok(), "0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guests_cannot_exceed_their_sockets_files_and_addresses() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    namespace.import_samples(&["hello"]);
    namespace.import(&guest("service02"), "service:v1");
    namespace.import(&guest("command02"), "reader:v1");
    let paths =
        ["/etc/passwd", "..", "/data/..", "/data/../../../../../../../../etc/passwd", "/proc/self/environ"];
    let reader = pod("reader", "reader:v1")
        + &format!(
            "    args: {paths:?}\n    volumeMounts: [{{name: data, mountPath: /data}}]\n  volumes: [{{name: data, emptyDir: {{}}}}]\n"
        );
    kubectl.apply(&[pod("web", "hello:v1"), pod("hostile", "service:v1"), reader].join("---\n"));
    kubectl.run(&["wait", "--for=condition=Ready", "pod/web", "pod/hostile", "--timeout=60s"]).ok();
    let [web, hostile] =
        ["web", "hostile"].map(|pod| format!("http://{}:8080", kubectl.pod_field(pod, ".status.podIP")));
    let http = namespace.http();
    // Each of 1,024 sockets waits for another thread, and on a busy host for a core: 0.2 s in all when idle, 7 s at a load of 9.
    let get = async |url: &str| {
        http.get(url).timeout(naru_tests::DEADLINE).send().await.unwrap().text().await.unwrap()
    };

    // The guest is refused one socket more than its limit. Other pods can still open theirs.
    let sockets = format!("{hostile}/sockets");
    let (hoard, neighbour) = tokio::join!(get(&sockets), get(&web));
    assert!(hoard.starts_with("1024 ") && hoard.contains("new-socket-limit"), "{hoard}");
    assert!(neighbour.starts_with("Hello"), "{neighbour}");

    // A guest cannot reach services on the host's loopback address, but it can reach other pods.
    for (host, error) in [("127.0.0.1", "connection-refused"), ("127.0.0.2", "access-denied")] {
        let listener = std::net::TcpListener::bind((host, 0)).unwrap();
        let response = get(&format!("{hostile}/connect/{}", listener.local_addr().unwrap())).await;
        assert!(response.contains(error), "{host}: {response}");
    }
    let friend = web.trim_start_matches("http://");
    assert_eq!(get(&format!("{hostile}/connect/{friend}")).await, "Ok(())");
    // The guest's own sockets work as elsewhere, for both address families.
    assert_eq!(get(&format!("{hostile}/loopback")).await, "as expected");

    kubectl.eventually_field("reader", ".status.phase", "Succeeded").await;
    let log = kubectl.run(&["logs", "reader"]).ok();
    for path in paths {
        assert!(log.contains(&format!("cannot read {path}: ")), "{path}: {log}");
    }
    assert!(!log.contains("root:"), "{log}");
    for pod in ["web", "hostile"] {
        assert_eq!(kubectl.pod_field(pod, ".status.containerStatuses[0].restartCount"), "0", "{pod}");
    }

    // A request that exceeds the memory limit fails alone.
    kubectl.apply(&(pod("bomber", "service:v1") + "    resources: {limits: {memory: 32Mi}}\n"));
    kubectl.run(&["wait", "--for=condition=Ready", "pod/bomber", "--timeout=60s"]).ok();
    let bomber = format!("http://{}:8080", kubectl.pod_field("bomber", ".status.podIP"));
    assert_eq!(http.get(format!("{bomber}/bomb")).send().await.expect("a response").status(), 500);
    kubectl.eventually_event("bomber", "RequestOutOfMemory").await;
    assert_eq!(get(&bomber).await, "hello");
    assert!(get(&web).await.starts_with("Hello"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_calls_the_kubernetes_api_as_client_libraries_do() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    namespace.import(&guest("service02"), "service:v1");
    kubectl.apply(&pod("caller", "service:v1"));
    kubectl.run(&["wait", "--for=condition=Ready", "pod/caller", "--timeout=60s"]).ok();
    let caller = format!("http://{}:8080", kubectl.pod_field("caller", ".status.podIP"));
    let address =
        kubectl.run(&["get", "svc/kubernetes", "-n", "default", "-o", "jsonpath={.spec.clusterIP}"]).ok();
    for host in ["kubernetes.default.svc", "kubernetes.default.svc.cluster.local:443", &address] {
        let url = format!("{caller}/get-tls/{host}");
        let response = namespace.http().get(&url).send().await.unwrap().text().await.unwrap();
        // The request has no credentials, so the API server refuses it, not the network.
        assert!(response.starts_with("403 ") && response.contains("system:anonymous"), "{host}: {response}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_calls_grpc_in_another_pod_with_http_2() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    namespace.import_samples(&["hello"]);
    namespace.import(&guest("service02"), "service:v1");
    kubectl.apply(&[pod("caller", "service:v1"), pod("back", "hello:v1")].join("---\n"));
    kubectl.run(&["wait", "--for=condition=Ready", "pod/caller", "pod/back", "--timeout=60s"]).ok();

    // A server on another port of the pod's address, which responds with the HTTP version of the request. The pod's own
    // service would be called as a function, without a connection.
    let listener = TcpListener::bind((kubectl.pod_field("back", ".status.podIP"), 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        let version = service_fn(async |request: Request<Incoming>| {
            Ok::<_, Infallible>(Response::new(format!("{:?}", request.version())))
        });
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let _ = auto::Builder::new(TokioExecutor::new())
                    .serve_connection(TokioIo::new(stream), version)
                    .await;
            });
        }
    });
    kubectl.run(&["label", "pod", "back", "app=back"]).ok();
    kubectl.run(&["expose", "pod", "back", "--port=50051", &format!("--target-port={port}")]).ok();

    let caller = format!("http://{}:8080", kubectl.pod_field("caller", ".status.podIP"));
    for (request, expected) in
        [("get", "200 HTTP/1.1"), ("get-grpc", "200 HTTP/2.0"), ("get-trailers", "200 HTTP/2.0")]
    {
        let url = format!("{caller}/{request}/back.{namespace}.svc:50051");
        eventually(&format!("{request} returns {expected}"), async || {
            let response = namespace.http().get(&url).send().await.unwrap().text().await.unwrap();
            if response == expected { Ok(()) } else { Err(response) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_endless_loop_respects_its_cpu_limit_and_can_be_deleted() {
    let cluster = Cluster::start();
    let kubectl = cluster.kubectl();
    let spin = wat(br#"(module (memory (export "memory") 1) (func (export "_start") (loop $on (br $on))))"#);
    cluster.import(&write_guest(cluster.temp_dir(), "spin.wasm", &spin), "spin:v1");
    kubectl.apply(&(pod("limited", "spin:v1") + "    resources: {limits: {cpu: 200m}}\n"));
    kubectl.run(&["wait", "--for=jsonpath={.status.phase}=Running", "pod/limited", "--timeout=60s"]).ok();
    let [runtime] = children(cluster.pid())[..] else { panic!("one runtime") };
    let (before, started) = (cpu_seconds(runtime), Instant::now());
    eventually("it computes for a while", async || match cpu_seconds(runtime) - before {
        used if used > 0.5 => Ok(()),
        used => Err(used),
    })
    .await;
    // At a fifth of a CPU this takes 2.5 s; a busy host only makes it longer.
    let share = 0.5 / started.elapsed().as_secs_f64();
    assert!(share < 0.5, "it used {share} CPUs");
    kubectl.run(&["delete", "pod", "limited", "--grace-period=1", "--timeout=60s"]).ok();
}

/// Assembles a module or component from the WebAssembly text format.
fn wat(text: &[u8]) -> Vec<u8> {
    wat::parse_str(std::str::from_utf8(text).unwrap()).unwrap()
}
