//! Worker processes: which pods share one, what it is confined to, and what its end takes along.

use std::collections::BTreeSet;

use naru_tests::{
    Cluster, Options,
    applications::{Fixture, Pod},
    bench, eventually, is_soak, linux, signal,
};
use rustix::process::Signal;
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

#[tokio::test]
async fn a_worker_that_is_killed_takes_only_its_own_pods_along() {
    let fixture = Fixture::start(&["spin5"]).await;
    let (cluster, kubectl) = (&fixture.cluster, fixture.cluster.kubectl());
    kubectl.run(&["label", "namespace", "default", "naru.dev/isolation=process"]).ok();
    let pod = |name: &str| Pod::new(name, "spin5:v1").env("NAME", name);
    let (first, _) = (fixture.run(pod("first")).await, fixture.run(pod("second")).await);
    let of_namespace = Vec::from_iter(workers_of(cluster));
    assert_eq!(of_namespace.len(), 1);
    let alone = fixture.run(isolated(pod("alone"))).await;
    assert_eq!(workers_of(cluster).len(), 2);
    first.eventually("fetch | http://second:8080/ | env | NAME", "200 second").await;
    alone.eventually("fetch | http://first:8080/ | env | NAME", "200 first").await;

    kubectl.run(&["annotate", "pod", "first", "naru.dev/isolation-"]).ok();
    assert_eq!(kubectl.pod_field("first", r".metadata.annotations.naru\.dev/isolation"), "process");

    signal(of_namespace[0], Signal::KILL);
    for name in ["first", "second"] {
        kubectl.eventually_field(name, ".status.containerStatuses[0].restartCount", "1").await;
        let ended = kubectl.pod_field(name, ".status.containerStatuses[0].lastState.terminated");
        assert!(ended.contains("worker process has ended: signal: 9") && ended.contains("137"), "{ended}");
    }
    alone.eventually("fetch | http://first:8080/ | env | NAME", "200 first").await;
    assert_eq!(kubectl.pod_field("alone", ".status.containerStatuses[0].restartCount"), "0");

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
    let targets = format!("{} {socket} {}", runtime_of(cluster), files.join(" "));
    let attacker = |name: &str| {
        Pod::new(name, "spin5:v1").env("NARU_TEST_ESCAPE", &targets).mount("/own", json!({ "emptyDir": {} }))
    };
    fixture.run(isolated(attacker("alone"))).await;
    fixture.run(attacker("shares")).await;

    let all = &workers_of(cluster) | &workers(cluster, true);
    let users: BTreeSet<_> = all.iter().map(|pid| status_of(*pid, "Uid:")).collect();
    assert!(users.len() == 3 && users.iter().all(|ids| !ids.starts_with("0\t")), "{users:?}");
    assert!(all.iter().all(|pid| status_of(*pid, "Seccomp:") == "2"));
    for pid in workers_of(cluster) {
        let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
        assert!(cgroups.contains("/naru/workers/"), "{cgroups}");
    }
    // A release build has no code that attempts an escape.
    if is_soak() {
        return;
    }
    for attacker in ["alone", "shares"] {
        let log = fixture.logged(attacker, "set the user id bit in /own").await;
        let successes: Vec<_> = log.lines().filter(|line| !line.starts_with("could not ")).collect();
        assert_eq!(successes, ["could write to the writable /own"], "{log}");
        assert!(files.iter().all(|file| log.contains(&format!("could not read {file}"))), "{log}");
    }
}

#[tokio::test]
async fn the_sockets_of_a_guest_in_a_worker_belong_to_its_pods_network() {
    linux::leave_network();
    let _program = std::net::TcpListener::bind("0.0.0.0:8080").unwrap();
    let fixture =
        Fixture::start_with(Options { is_on_host: true, ..Options::default() }, &["service02"]).await;
    // The port is taken on the host, so the pod gets a network namespace.
    fixture.run(isolated(Pod::new("moves", "service02:v1"))).await;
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
async fn the_shared_worker_returns_with_its_pods_and_a_node_can_do_without_it() {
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

    let args = vec!["--no-shared-worker".into()];
    let fixture = Fixture::start_with(Options { args, ..Options::default() }, &["spin5"]).await;
    let inside = fixture.run(Pod::new("inside", "spin5:v1")).await;
    fixture.run(isolated(Pod::new("alone", "spin5:v1"))).await;
    inside.eventually("fetch | http://alone:8080/ | path", "200 /").await;
    assert_eq!([true, false].map(|is_shared| workers(&fixture.cluster, is_shared).len()), [0, 1]);
}

#[tokio::test]
async fn frequent_calls_within_a_worker_follow_network_policies() {
    let fixture = Fixture::start(&["spin5"]).await;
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
