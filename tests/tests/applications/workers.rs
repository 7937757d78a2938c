//! Worker processes: which pods share one, what it is confined to, and what its end takes along.

use std::collections::BTreeSet;

use naru_tests::{
    Cluster, Options,
    applications::{Fixture, Guest, Pod},
    bench, eventually, linux, signal, write_guest,
};
use rustix::process::Signal;
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};
use serde_json::json;

fn isolated(pod: Pod) -> Pod {
    pod.spec(json!({ "runtimeClassName": "naru-isolated" }))
}

fn runtime_of(cluster: &Cluster) -> u32 {
    let pid = std::fs::read_to_string(cluster.data_dir().join("nodes/naru/runtime/runtime.pid"));
    pid.unwrap().trim().parse().unwrap()
}

/// The dedicated workers.
fn workers_of(cluster: &Cluster) -> BTreeSet<u32> {
    workers(cluster, false)
}

fn workers(cluster: &Cluster, is_shared: bool) -> BTreeSet<u32> {
    let is_worker = |pid: &u32| {
        let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.starts_with("naru\0worker\0") && line.contains(&format!(r#""is_shared":{is_shared}"#))
    };
    bench::children(runtime_of(cluster)).into_iter().filter(is_worker).collect()
}

fn status_of(pid: u32, name: &str) -> String {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    status.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().to_owned()
}

/// Makes the host look like one without seccomp, to this thread and to the processes that it starts.
fn deny_seccomp() {
    let (calls, denied) = ([(libc::SYS_seccomp, Vec::new())], SeccompAction::Errno(libc::ENOSYS as u32));
    let filter = SeccompFilter::new(
        calls.into(),
        SeccompAction::Allow,
        denied,
        std::env::consts::ARCH.try_into().unwrap(),
    );
    seccompiler::apply_filter(&BpfProgram::try_from(filter.unwrap()).unwrap()).unwrap();
}

/// Starts a node without seccomp. It has to compile its image `done:v1` itself, which is a command that exits at once.
async fn node_without_seccomp(args: Vec<String>) -> Fixture {
    deny_seccomp();
    let fixture = Fixture::start_with(Options { args, is_cold: true, ..Options::default() }, &[]).await;
    let wasm = wat::parse_str(r#"(module (memory (export "memory") 1) (func (export "_start")))"#).unwrap();
    fixture.cluster.import(&write_guest(fixture.cluster.temp_dir(), "done.wasm", &wasm), "done:v1");
    fixture
}

/// Creates a pod that must not start, and returns the reason, which is both in its events and in its status.
async fn refusal(fixture: &Fixture, pod: Pod, name: &str) -> String {
    fixture.create(pod).await;
    let kubectl = fixture.cluster.kubectl();
    kubectl
        .eventually_field(name, ".status.containerStatuses[0].state.waiting.reason", "CreateContainerError")
        .await;
    let message = kubectl.pod_field(name, ".status.containerStatuses[0].state.waiting.message");
    assert!(message.contains("seccomp is not available"), "{message}");
    kubectl.eventually_event(name, "seccomp is not available").await;
    message
}

#[tokio::test]
async fn a_worker_that_is_killed_or_hangs_takes_only_its_own_pods_along() {
    let fixture = Fixture::start(&["spin5"]).await;
    let (cluster, kubectl) = (&fixture.cluster, fixture.cluster.kubectl());
    kubectl.run(&["label", "namespace", "default", "naru.dev/isolation=process"]).ok();
    let pod = |name: &str| Pod::new(name, "spin5:v1").env("NAME", name);
    let (first, _) = (fixture.run(pod("first")).await, fixture.run(pod("second")).await);
    let namespace_workers = Vec::from_iter(workers_of(cluster));
    assert_eq!(namespace_workers.len(), 1);
    let alone = fixture.run(isolated(pod("alone"))).await;
    assert_eq!(workers_of(cluster).len(), 2);
    first.eventually("fetch | http://second:8080/ | env | NAME", "200 second").await;
    alone.eventually("fetch | http://first:8080/ | env | NAME", "200 first").await;

    kubectl.run(&["annotate", "pod", "first", "naru.dev/isolation-"]).ok();
    assert_eq!(kubectl.pod_field("first", r".metadata.annotations.naru\.dev/isolation"), "process");

    signal(namespace_workers[0], Signal::KILL);
    for name in ["first", "second"] {
        kubectl.eventually_field(name, ".status.containerStatuses[0].restartCount", "1").await;
        let terminated = kubectl.pod_field(name, ".status.containerStatuses[0].lastState.terminated");
        assert!(
            terminated.contains("worker process has ended: signal: 9") && terminated.contains("137"),
            "{terminated}"
        );
    }
    alone.eventually("fetch | http://first:8080/ | env | NAME", "200 first").await;
    assert_eq!(kubectl.pod_field("alone", ".status.containerStatuses[0].restartCount"), "0");

    for worker in workers_of(cluster) {
        signal(worker, Signal::STOP);
    }
    for (name, restarts) in [("first", "2"), ("alone", "1")] {
        kubectl.eventually_field(name, ".status.containerStatuses[0].restartCount", restarts).await;
        let terminated = kubectl.pod_field(name, ".status.containerStatuses[0].lastState.terminated");
        assert!(
            terminated.contains("stopped by a signal") && terminated.contains("WorkerLost"),
            "{terminated}"
        );
    }
    alone.eventually("fetch | http://first:8080/ | env | NAME", "200 first").await;

    let workers = workers_of(cluster);
    let mut cluster = fixture.cluster;
    cluster.stop();
    let is_gone = |pid: &u32| !std::fs::exists(format!("/proc/{pid}")).unwrap();
    eventually("the workers end with the runtime", async || {
        workers.iter().all(is_gone).then_some(()).ok_or("no")
    })
    .await;
}

#[tokio::test]
async fn a_guest_that_escapes_into_its_worker_gets_nothing_of_others() {
    linux::leave_network();
    naru_test_needs::programs(&["python3"]);
    // Naru's parent process may leave descriptors open.
    let wrapper = ["sh", "-c", r#"exec "$@" 9</"#, "sh"].map(String::from).to_vec();
    let fixture = Fixture::start_with(Options { wrapper, ..Options::default() }, &["spin5"]).await;
    let (cluster, kubectl) = (&fixture.cluster, fixture.cluster.kubectl());
    kubectl.run(&["create", "secret", "generic", "theirs", "--from-literal=password=secret"]).ok();
    let secret = json!({ "secret": { "secretName": "theirs" } });
    let neighbour = fixture.run(isolated(Pod::new("neighbour", "spin5:v1")).mount("/secret", secret)).await;
    assert_eq!(neighbour.call("read | /secret/password").await, "secret");

    let uid = kubectl.pod_field("neighbour", ".metadata.uid");
    let find = |dir: &std::path::Path, tests: &[&str]| {
        let found = std::process::Command::new("find").arg(dir).args(tests).output().unwrap().stdout;
        let found = String::from_utf8(found).unwrap();
        found.lines().next().unwrap_or_else(|| panic!("no {tests:?} in {}", dir.display())).to_owned()
    };
    let files = [
        find("/dev/shm".as_ref(), &["-path", &format!("*{uid}*"), "-name", "password"]),
        find(&cluster.data_dir(), &["-name", "*ca*.key"]),
        "/etc/passwd".to_owned(),
    ];
    let socket = find(&cluster.data_dir(), &["-name", "runtime.sock"]);
    let neighbour_workers = workers_of(cluster);
    let attacker = |name: &str| Pod::new(name, "spin5:v1").mount("/own", json!({ "emptyDir": {} }));
    for pod in [isolated(attacker("alone")), attacker("shares")] {
        let guest = fixture.run(pod).await;
        guest.check(&[("write | /own/marker | text", "ok")]).await;
        // The worker gets the token's directory at its first use.
        guest.call("read | /var/run/secrets/kubernetes.io/serviceaccount/namespace").await;
    }

    let all = &workers_of(cluster) | &workers(cluster, true);
    let users: BTreeSet<_> = all.iter().map(|pid| status_of(*pid, "Uid:")).collect();
    assert!(users.len() == 3 && users.iter().all(|ids| !ids.starts_with("0\t")), "{users:?}");
    assert!(all.iter().all(|pid| status_of(*pid, "Seccomp:") == "2"));
    for pid in workers_of(cluster) {
        let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
        assert!(cgroups.contains("/naru/workers/"), "{cgroups}");
    }
    if !cfg!(target_arch = "x86_64") {
        return naru_test_needs::skip_checks("an x86-64 processor");
    }
    for worker in all.difference(&neighbour_workers) {
        let mut python = std::process::Command::new("python3");
        python.args(["-c", include_str!("escape.py"), &worker.to_string(), &runtime_of(cluster).to_string()]);
        let output = python.arg(&socket).args(&files).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let outcomes = String::from_utf8(output.stdout).unwrap();
        let successes: Vec<_> = outcomes.lines().filter(|line| !line.starts_with("could not ")).collect();
        assert_eq!(successes, ["could read its volume", "could write to its volume"], "{outcomes}");
    }
}

#[tokio::test]
async fn the_sockets_of_a_guest_in_a_worker_belong_to_its_pods_network() {
    linux::leave_network();
    check_sockets(Vec::new(), isolated(Pod::new("moves", "service02:v1"))).await;
}

#[tokio::test]
async fn the_sockets_of_a_guest_in_an_unconfined_worker_belong_to_its_pods_network() {
    linux::leave_network();
    deny_seccomp();
    check_sockets(vec!["--allow-unconfined-worker".into()], Pod::new("moves", "service02:v1")).await;
}

async fn check_sockets(args: Vec<String>, pod: Pod) {
    let _program = std::net::TcpListener::bind("0.0.0.0:8080").unwrap();
    let fixture =
        Fixture::start_with(Options { args, is_on_host: true, ..Options::default() }, &["service02"]).await;
    // The port is taken on the host, so the pod gets a network namespace.
    fixture.run(pod).await;
    let address = fixture.cluster.kubectl().pod_field("moves", ".status.podIP");
    let task = |path: &str| linux::get(&format!("http://{address}:8080/{path}"));
    assert_eq!(task("connect/127.0.0.1:8080"), "Ok(())");
    assert_eq!(task("get/localhost:8080").trim(), "200 hello");
    assert_eq!(task("loopback"), "as expected");
}

#[tokio::test]
async fn a_worker_needs_no_root() {
    let wrapper = ["unshare", "--user", "--map-user=1000", "--map-group=1000"].map(String::from).to_vec();
    let fixture = Fixture::start_with(Options { wrapper, ..Options::default() }, &["spin5"]).await;
    let guest =
        fixture.run(isolated(Pod::new("app", "spin5:v1")).mount("/data", json!({ "emptyDir": {} }))).await;
    guest.check(&[("write | /data/file | text", "ok"), ("read | /data/file", "text")]).await;
    let filters: Vec<_> =
        workers_of(&fixture.cluster).into_iter().map(|pid| status_of(pid, "Seccomp:")).collect();
    assert_eq!(filters, ["2"]);
}

#[tokio::test]
async fn the_shared_worker_returns_with_its_pods() {
    let fixture = Fixture::start(&["spin5"]).await;
    let (cluster, kubectl) = (&fixture.cluster, fixture.cluster.kubectl());
    fixture.run(Pod::new("shares", "spin5:v1")).await;
    // The mount of an unread token would halve the number of pods that a node can have.
    let open = std::fs::read_dir(format!("/proc/{}/fd", workers(cluster, true).pop_first().unwrap()));
    assert!(
        !open
            .into_iter()
            .flatten()
            .flatten()
            .any(|descriptor| descriptor.path().is_dir() && descriptor.path().join("token").exists())
    );
    let alone = fixture.run(isolated(Pod::new("alone", "spin5:v1"))).await;
    signal(workers(cluster, true).pop_first().unwrap(), Signal::KILL);
    kubectl.eventually_field("shares", ".status.containerStatuses[0].restartCount", "1").await;
    alone.eventually("fetch | http://shares:8080/ | path", "200 /").await;
    assert_eq!(kubectl.pod_field("alone", ".status.containerStatuses[0].restartCount"), "0");
}

#[tokio::test]
async fn a_host_without_seccomp_refuses_guests_and_says_why() {
    let fixture = node_without_seccomp(Vec::new()).await;
    let message = refusal(&fixture, Pod::new("plain", "done:v1"), "plain").await;
    assert!(message.contains("--allow-unconfined-worker"), "{message}");
    assert!(workers(&fixture.cluster, true).is_empty());

    let dir = fixture.cluster.data_dir();
    let findings =
        fixture.cluster.naru(&["doctor", "--data-dir", dir.to_str().unwrap(), "-o", "json"]).stdout;
    let findings: Vec<serde_json::Value> = serde_json::from_str(&findings).unwrap();
    let finding = findings.iter().find(|finding| finding["check"] == "seccomp").unwrap();
    assert_eq!(finding["status"], "warning");
    assert!(finding["advice"].to_string().contains("--allow-unconfined-worker"), "{finding}");
}

#[tokio::test]
async fn an_unconfined_worker_runs_no_pod_that_demands_isolation() {
    let fixture = node_without_seccomp(vec!["--allow-unconfined-worker".into()]).await;
    let (cluster, kubectl) = (&fixture.cluster, fixture.cluster.kubectl());
    fixture.create(Pod::new("plain", "done:v1").spec(json!({ "restartPolicy": "Never" }))).await;
    kubectl.eventually_field("plain", ".status.phase", "Succeeded").await;

    let by_class = refusal(&fixture, isolated(Pod::new("alone", "done:v1")), "alone").await;
    kubectl.run(&["label", "namespace", "default", "naru.dev/isolation=process"]).ok();
    let by_label = refusal(&fixture, Pod::new("tenant", "done:v1"), "tenant").await;
    for message in [by_class, by_label] {
        assert!(message.contains("the pod demands isolation"), "{message}");
    }
    assert_eq!([true, false].map(|is_shared| workers(cluster, is_shared).len()), [1, 0]);
}

#[tokio::test]
async fn a_host_with_seccomp_confines_its_worker_even_if_it_need_not() {
    let args = vec!["--allow-unconfined-worker".into()];
    let fixture = Fixture::start_with(Options { args, ..Options::default() }, &["spin5"]).await;
    fixture.run(Pod::new("shares", "spin5:v1")).await;
    assert_eq!(status_of(workers(&fixture.cluster, true).pop_first().unwrap(), "Seccomp:"), "2");
}

#[tokio::test]
async fn frequent_calls_within_a_worker_follow_network_policies() {
    let fixture = Fixture::shared(&["spin5"]);
    let caller = fixture.run(Pod::new("caller", "spin5:v1")).await;
    fixture.run(Pod::new("callee", "spin5:v1").env("NAME", "callee")).await;
    caller.eventually("fetch | http://callee:8080/ | env | NAME", "200 callee").await;
    let often = "repeat | 300 | fetch | http://callee:8080/ | env | NAME";
    for _ in 0..3 {
        assert_eq!(caller.call(often).await, "200 callee");
    }
    fixture.apply("{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny}, spec: {podSelector: {}, policyTypes: [Egress]}}");
    caller.eventually(often, "error: *").await;
}

#[tokio::test]
async fn a_pod_that_outlives_its_namespace_keeps_its_rules_and_shares_no_worker_with_the_next() {
    let fixture = Fixture::start(&["spin5"]).await;
    let (cluster, kubectl) = (&fixture.cluster, fixture.cluster.kubectl());
    fixture.run(Pod::new("callee", "spin5:v1").env("NAME", "callee")).await;
    let fetch = format!("fetch | http://{}:8080/ | env | NAME", kubectl.pod_field("callee", ".status.podIP"));
    let start = async || {
        kubectl.apply("{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {naru.dev/isolation: process}}}");
        kubectl.run(&["-n", "shop", "wait", "--for=create", "serviceaccount/default"]).ok();
        kubectl.apply(
            "{apiVersion: v1, kind: Pod, metadata: {name: p, namespace: shop}, spec: {terminationGracePeriodSeconds: 3600, \
             containers: [{name: c, image: 'spin5:v1', ports: [{containerPort: 8080}], \
             lifecycle: {preStop: {sleep: {seconds: 3600}}}}]}}",
        );
        kubectl.run(&["-n", "shop", "wait", "--for=condition=Ready", "pod/p", "--timeout=60s"]).ok();
        let address = kubectl.run(&["-n", "shop", "get", "pod/p", "-o", "jsonpath={.status.podIP}"]).ok();
        let guest = Guest::at(&format!("{address}:8080"));
        guest.eventually(&fetch, "200 callee").await;
        guest
    };
    let old = start().await;
    kubectl.apply(
        "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny, namespace: shop}, \
         spec: {podSelector: {}, policyTypes: [Egress]}}",
    );
    old.eventually(&fetch, "error: *").await;
    kubectl.run(&["-n", "shop", "delete", "pod/p", "--force", "--grace-period=0"]).ok();
    kubectl.run(&["delete", "namespace", "shop", "--timeout=60s"]).ok();

    // Once the new pod gets a response, the node knows that the policy is gone.
    start().await;
    old.check(&[(fetch.as_str(), "error: *")]).await;
    assert_eq!(workers_of(cluster).len(), 2);
}
