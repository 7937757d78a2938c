use std::time::{Duration, Instant};

use naru_model::Threshold;
use naru_tasks::Supervisor;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::{
    fakes::{FakeCluster, FakeRuntime, TempDir},
    identity::{ANNOTATION_IMAGES, Directories},
    node::NodeContext,
    pod::resources::Allocatable,
    runtime::Runtime as _,
    services::RuledPods,
    settings::AgentSettings,
    volumes::{NodeStorage, disk_pressure, storage_limits},
};

struct Fixture {
    runtime: Arc<FakeRuntime>,
    cluster: Arc<FakeCluster>,
    context: Arc<WorkerContext>,
    inbox: Arc<Inbox>,
    task: Option<JoinHandle<()>>,
    pod: Value,
    shutdown: CancellationToken,
    _directory: TempDir,
}

fn fixture(spec: Value) -> Fixture {
    let (runtime, cluster) = (Arc::new(FakeRuntime::with_image("x")), Arc::new(FakeCluster::default()));
    let directory = TempDir::new().unwrap();
    let shutdown = CancellationToken::new();
    let api = kube::Config::new("https://127.0.0.1:1".parse().unwrap());
    let mut settings =
        AgentSettings::new(api, "n1", directory.path().into(), directory.path().join("cri.sock"));
    settings.node_addresses = vec!["127.7.255.1".into()];
    settings.eviction.disk = Threshold::Percent(0.0);
    let (directories, supervisor) = (Directories::new(directory.path()), Supervisor::new(shutdown.clone()));
    let node = Arc::new(NodeContext::new("n1", directories, runtime.clone(), cluster.clone(), &supervisor));
    let storage = Arc::new(NodeStorage::new(&settings, &node));
    let allocatable = Allocatable { cpu_millis: 1000, ..Allocatable::default() };
    let context = Arc::new(WorkerContext::new(&settings, allocatable, node, Arc::default(), storage));
    context.network.services.set_synced();
    context.network.policies.open_for(RuledPods::All(Arc::new(["ns".to_owned()].into())));
    tokio::spawn(context.statuses.clone().run(shutdown.clone()));
    let mut spec = spec;
    let containers = json!([{ "name": "web", "image": "x" }]);
    spec.as_object_mut().unwrap().entry("containers").or_insert(containers);
    let pod = json!({ "metadata": { "name": "p", "namespace": "ns", "uid": "u" }, "spec": spec });
    let inbox = Arc::new(Inbox::default());
    Fixture { runtime, cluster, context, inbox, task: None, pod, shutdown, _directory: directory }
}

impl Fixture {
    fn start(mut self) -> Self {
        let worker = Worker::new(self.context.clone(), self.inbox.clone(), self.view(), Vec::new());
        self.task = Some(tokio::spawn(worker.run()));
        self
    }

    /// Starts the worker as the manager does for a new pod.
    fn start_new(mut self) -> Self {
        let mut worker = Worker::new(self.context.clone(), self.inbox.clone(), self.view(), Vec::new());
        worker.request_admission();
        self.task = Some(tokio::spawn(worker.run()));
        self
    }

    /// Sets the CPU of the Node object.
    fn set_cpu(&self, cpu: &str) {
        let node = json!({ "status": { "allocatable": { "cpu": cpu, "pods": "10" } } });
        *self.cluster.node.lock() = serde_json::from_value(node).unwrap();
    }

    fn view(&self) -> PodView {
        PodView::new(Arc::new(serde_json::from_value(self.pod.clone()).unwrap())).unwrap()
    }

    fn exit(&self, container: &str, exit_code: i32) {
        self.runtime.exit(container, exit_code);
        self.inbox.push_dirty(0);
    }

    fn delete(&mut self, grace_seconds: i64) {
        self.pod["metadata"]["deletionTimestamp"] = json!("2026-11-21T10:00:00Z");
        self.pod["metadata"]["deletionGracePeriodSeconds"] = json!(grace_seconds);
        self.inbox.push_pod(self.view());
    }

    async fn until(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(10);
        while !condition(self) {
            let (calls, status) = (self.runtime.calls(), self.cluster.last_status());
            assert!(Instant::now() < deadline, "{what} never came: {calls:?} {status}");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    async fn until_status(&self, pointer: &str, expected: &str) {
        let has = |fixture: &Self| {
            fixture.cluster.last_status().pointer(pointer).and_then(Value::as_str) == Some(expected)
        };
        self.until(&format!("{pointer} {expected}"), has).await;
    }

    async fn until_event(&self, line: &str) {
        self.until(line, |fixture| fixture.cluster.event_lines().iter().any(|event| event == line)).await;
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.shutdown.cancel();
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

#[tokio::test]
async fn a_pod_that_starts_quickly_costs_one_status_write() {
    let fixture = fixture(json!({})).start();
    fixture.until_status("/phase", "Running").await;
    assert_eq!(fixture.cluster.statuses.lock().len(), 1);
    assert_eq!(fixture.runtime.calls(), ["sandbox", "create web", "start web"]);
    for line in [
        "Pulled: Container image \"x\" already present on machine",
        "Created: Created container: web",
        "Started: Started container web",
    ] {
        fixture.until_event(line).await;
    }
}

#[tokio::test]
async fn the_sandbox_is_prepared_for_images_that_may_not_be_webassembly() {
    let containers = json!([{ "name": "web", "image": "x" }, { "name": "proxy", "image": "nginx" }]);
    let fixture = fixture(json!({ "containers": containers }));
    fixture.cluster.offer_image("x", "sha256:aa");
    fixture.cluster.offer_archive("nginx", "sha256:bb", "sha256:0b");
    let fixture = fixture.start();
    fixture.until_status("/phase", "Running").await;
    let sandbox = &fixture.runtime.list_sandboxes(None).await.unwrap()[0];
    let status = fixture.runtime.sandbox_status(&sandbox.id).await.unwrap().status.unwrap();
    assert_eq!(status.annotations[ANNOTATION_IMAGES], "nginx");
}

#[tokio::test]
async fn images_are_pulled_before_the_sandbox_until_one_is_not_webassembly() {
    let container = |name: &str| json!({ "name": name, "image": format!("example.com/{name}") });
    let fixture = fixture(json!({ "containers": (["web", "nginx", "cache"].map(container)) })).start();
    fixture.until_status("/phase", "Running").await;
    let mut calls = fixture.runtime.calls();
    calls.retain(|call| call == "sandbox" || call.starts_with("pull"));
    assert_eq!(
        calls,
        ["pull example.com/web", "pull example.com/nginx", "sandbox", "pull example.com/cache"]
    );
}

#[tokio::test]
async fn an_application_runs_again_with_the_digest_that_its_tag_had() {
    let pinned = format!("example.com/web:1@sha256:{}", "1".repeat(64));
    for (annotation, expected) in
        [("deploy.naru.dev/version", pinned.as_str()), ("other", "example.com/web:1")]
    {
        let main = json!({ "name": "main", "image": "example.com/web:1", "imagePullPolicy": "Always" });
        let mut fixture = fixture(json!({ "containers": [main] }));
        fixture.pod["metadata"]["annotations"] = json!({ annotation: "1" });
        let status =
            json!({ "name": "main", "image": "", "imageID": pinned, "ready": false, "restartCount": 0 });
        fixture.pod["status"] = json!({ "containerStatuses": [status] });
        let fixture = fixture.start();
        fixture.until_status("/phase", "Running").await;
        let mut calls = fixture.runtime.calls();
        calls.retain(|call| call.starts_with("pull"));
        assert_eq!(calls, [format!("pull {expected}")]);
    }
}

#[tokio::test]
async fn a_pull_that_fails_before_the_sandbox_is_reported_for_its_container() {
    let fixture = fixture(json!({ "containers": [{ "name": "web", "image": "example.com/web" }] }));
    fixture.runtime.fail_pull("example.com/web", "connection refused");
    let fixture = fixture.start();
    fixture.until_status("/containerStatuses/0/state/waiting/reason", "ErrImagePull").await;
    assert_eq!(fixture.runtime.calls(), ["pull example.com/web", "sandbox"]);
}

#[tokio::test]
async fn a_long_compilation_writes_an_event_and_blocks_no_other_pod() {
    let fixture = fixture(json!({}));
    let places = fixture.context.start_permits.available_permits();
    fixture.runtime.compiling.send_replace(true);
    let fixture = fixture.start();
    fixture.until_event("Compiling: Compiling image \"x\"").await;
    fixture.until("its place", |fixture| fixture.context.start_permits.available_permits() == places).await;
    fixture.runtime.compiling.send_replace(false);
    fixture.until_status("/phase", "Running").await;
}

#[tokio::test]
async fn a_deleted_pod_is_stopped_reported_and_removed() {
    let mut fixture = fixture(json!({})).start();
    fixture.until_status("/phase", "Running").await;
    fixture.delete(5);
    fixture.until("the deletion", |fixture| fixture.cluster.deleted.lock().len() == 1).await;
    assert_eq!(fixture.runtime.count("stop web 5"), 1);
    assert_eq!(fixture.cluster.last_status()["phase"], "Failed");
    let terminated = fixture.cluster.last_status()["containerStatuses"][0]["state"]["terminated"].clone();
    assert_eq!(terminated["exitCode"], 143);
    assert_eq!(fixture.runtime.count("remove sandbox"), 0);
    fixture.inbox.push_gone();
    tokio::time::timeout(Duration::from_secs(10), fixture.task.take().unwrap()).await.unwrap().unwrap();
    assert_eq!(fixture.runtime.count("remove sandbox"), 1);
}

#[tokio::test]
async fn a_deleted_pod_keeps_running_until_services_no_longer_route_to_it() {
    let mut fixture = fixture(json!({})).start();
    let mut requests = fixture.context.network.draining.requests();
    fixture.until_status("/phase", "Running").await;
    fixture.delete(300);
    let request = requests.recv().await.unwrap();
    assert_eq!(fixture.runtime.count("stop web 300"), 0);
    drop(request);
    fixture.until("the exit of the container", |fixture| fixture.runtime.count("stop web 300") == 1).await;
}

#[tokio::test]
async fn a_container_that_exits_is_restarted_at_once_and_then_backs_off() {
    let fixture = fixture(json!({ "restartPolicy": "Always" })).start();
    fixture.until_status("/phase", "Running").await;
    fixture.exit("web", 1);
    fixture.until("the restart", |fixture| fixture.runtime.count("start web") == 2).await;
    fixture.exit("web", 1);
    fixture.until_status("/containerStatuses/0/state/waiting/reason", "CrashLoopBackOff").await;
    let message = "back-off 10s restarting failed container=web pod=p_ns(u)";
    fixture.until_status("/containerStatuses/0/state/waiting/message", message).await;
    fixture.until_event("BackOff: Back-off restarting failed container web in pod p_ns(u)").await;
    assert_eq!(fixture.cluster.last_status()["containerStatuses"][0]["restartCount"], 1);
    assert_eq!(fixture.runtime.count("start web"), 2);
}

#[tokio::test]
async fn a_succeeded_pod_stops_its_sandbox_and_keeps_its_object() {
    let fixture = fixture(json!({ "restartPolicy": "Never" })).start();
    fixture.until_status("/phase", "Running").await;
    fixture.exit("web", 0);
    fixture.until_status("/phase", "Succeeded").await;
    fixture.until("the end of the sandbox", |fixture| fixture.runtime.count("stop sandbox") == 1).await;
    assert_eq!(fixture.cluster.last_status()["podIP"], "127.5.0.1");
    assert!(fixture.cluster.deleted.lock().is_empty());
}

#[tokio::test]
async fn init_containers_run_before_the_others() {
    let spec = json!({ "initContainers": [{ "name": "i", "image": "x" }, { "name": "s", "image": "x", "restartPolicy": "Always" }] });
    let fixture = fixture(spec).start();
    fixture.until("the first", |fixture| fixture.runtime.running("i").is_some()).await;
    assert_eq!(fixture.runtime.count("start s"), 0);
    fixture.exit("i", 0);
    fixture.until_status("/phase", "Running").await;
    let starts: Vec<_> =
        fixture.runtime.calls().into_iter().filter(|call| call.starts_with("start")).collect();
    assert_eq!(starts, ["start i", "start s", "start web"]);
}

#[tokio::test]
async fn a_container_waits_for_a_missing_config_map() {
    let env =
        json!([{ "name": "X", "valueFrom": { "configMapKeyRef": { "name": "settings", "key": "x" } } }]);
    let fixture = fixture(json!({ "containers": [{ "name": "web", "image": "x", "env": env }] })).start();
    fixture.until_status("/containerStatuses/0/state/waiting/reason", "CreateContainerConfigError").await;
    fixture
        .until_status("/containerStatuses/0/state/waiting/message", "configmap \"settings\" not found")
        .await;
    fixture.until_event("Failed: Error: configmap \"settings\" not found").await;
    fixture.cluster.add_config_map("ns", "settings", &[("x", "1")]);
    fixture.until_status("/phase", "Running").await;
}

#[tokio::test]
async fn a_failed_mount_writes_an_event_and_is_retried() {
    let spec = json!({
        "volumes": [{ "name": "v", "configMap": { "name": "settings" } }],
        "containers": [{ "name": "web", "image": "x", "volumeMounts": [{ "name": "v", "mountPath": "/v" }] }]
    });
    let fixture = fixture(spec).start();
    let line = "FailedMount: MountVolume.SetUp failed for volume \"v\" : configmap \"settings\" not found";
    fixture.until_event(line).await;
    assert_eq!(fixture.runtime.count("sandbox"), 0);
    fixture.cluster.add_config_map("ns", "settings", &[("x", "1")]);
    fixture.until_status("/phase", "Running").await;
}

#[tokio::test]
async fn a_pod_that_claims_a_device_stays_pending_and_says_why() {
    let fixture =
        fixture(json!({ "resourceClaims": [{ "name": "gpu", "resourceClaimName": "gpu" }] })).start();
    let is_reason = |line: &String| line.starts_with("FailedPrepareDynamicResources: resource claim \"gpu\"");
    fixture.until("the event", |fixture| fixture.cluster.event_lines().iter().any(is_reason)).await;
    fixture.until_status("/phase", "Pending").await;
    assert_eq!(fixture.runtime.count("sandbox"), 0);
}

#[tokio::test]
async fn a_container_that_cannot_start_says_why_and_backs_off() {
    let fixture = fixture(json!({}));
    fixture.runtime.fail_start("web", "the component imports a:b/c, which this runtime does not provide");
    let fixture = fixture.start();
    fixture
        .until_event("Failed: Error: the component imports a:b/c, which this runtime does not provide")
        .await;
    fixture.until_status("/containerStatuses/0/state/waiting/reason", "CrashLoopBackOff").await;
    assert_eq!(
        fixture.cluster.last_status()["containerStatuses"][0]["lastState"]["terminated"]["exitCode"],
        128
    );
}

#[tokio::test]
async fn deletion_interrupts_a_start_that_hangs() {
    let hook = json!({ "postStart": { "sleep": { "seconds": 3600 } } });
    let mut fixture =
        fixture(json!({ "containers": [{ "name": "web", "image": "x", "lifecycle": hook }] })).start();
    fixture.until("the start", |fixture| fixture.runtime.running("web").is_some()).await;
    fixture.delete(1);
    fixture.until("the deletion", |fixture| fixture.cluster.deleted.lock().len() == 1).await;
}

#[tokio::test]
async fn a_pre_stop_hook_runs_once_and_within_the_grace_period() {
    let hook = json!({ "preStop": { "sleep": { "seconds": 1 } } });
    let mut fixture =
        fixture(json!({ "containers": [{ "name": "web", "image": "x", "lifecycle": hook }] })).start();
    fixture.until_status("/phase", "Running").await;
    let since = Instant::now();
    fixture.delete(30);
    fixture.until("the deletion", |fixture| fixture.cluster.deleted.lock().len() == 1).await;
    assert!(since.elapsed() >= Duration::from_secs(1));
    assert_eq!(fixture.runtime.count("stop web 29"), 1);
}

#[tokio::test]
async fn readiness_follows_a_real_server() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let probe = json!({ "tcpSocket": { "host": "127.0.0.1", "port": port }, "periodSeconds": 1, "failureThreshold": 1 });
    let fixture =
        fixture(json!({ "containers": [{ "name": "web", "image": "x", "readinessProbe": probe }] })).start();
    let ready =
        |fixture: &Fixture| fixture.cluster.last_status()["containerStatuses"][0]["ready"] == json!(true);
    fixture.until("readiness", ready).await;
    drop(listener);
    fixture.until("unreadiness", |fixture| !ready(fixture)).await;
    let refused =
        format!("Unhealthy: Readiness probe failed: dial tcp 127.0.0.1:{port}: connect: connection refused");
    fixture.until_event(&refused).await;
}

#[tokio::test]
async fn a_failed_liveness_probe_restarts_the_container() {
    let probe =
        json!({ "tcpSocket": { "host": "127.0.0.1", "port": 1 }, "periodSeconds": 1, "failureThreshold": 1 });
    let fixture =
        fixture(json!({ "containers": [{ "name": "web", "image": "x", "livenessProbe": probe }] })).start();
    fixture.until("the restart", |fixture| fixture.runtime.count("start web") == 2).await;
    fixture.until_event("Killing: Container web failed liveness probe, will be restarted").await;
}

#[tokio::test]
async fn a_restarted_agent_adopts_running_containers() {
    let mut fixture = fixture(json!({})).start();
    fixture.until_status("/phase", "Running").await;
    fixture.task.take().unwrap().abort();
    fixture.pod["status"] = fixture.cluster.last_status();
    let writes = fixture.cluster.statuses.lock().len();
    fixture.inbox = Arc::new(Inbox::default());
    let worker =
        Worker::new(fixture.context.clone(), fixture.inbox.clone(), fixture.view(), vec!["s1".into()]);
    fixture.task = Some(tokio::spawn(worker.run()));
    fixture.until("a report", |fixture| fixture.inbox.report().is_some()).await;
    assert_eq!(fixture.runtime.calls(), ["sandbox", "create web", "start web"]);
    assert_eq!(fixture.cluster.statuses.lock().len(), writes);
    let report = fixture.inbox.report().unwrap();
    assert_eq!(report.status.container_statuses.as_ref().unwrap()[0].restart_count, 0);
}

#[tokio::test]
async fn a_task_that_was_lost_before_its_first_report_does_not_start_again() {
    let mut fixture =
        fixture(json!({ "restartPolicy": "Never", "containers": [{ "name": "main", "image": "x" }] }));
    fixture.pod["metadata"]["labels"] =
        json!({ "app.kubernetes.io/managed-by": "naru-task", "app.kubernetes.io/instance": "web" });
    let mut fixture = fixture.start();
    fixture.until_status("/phase", "Running").await;
    fixture.task.take().unwrap().abort();
    fixture.runtime.stop_sandbox("s1").await.unwrap();
    fixture.runtime.remove_sandbox("s1").await.unwrap();
    fixture.inbox = Arc::new(Inbox::default());
    let fixture = fixture.start();
    fixture.until_status("/reason", "ContainerLost").await;
    assert_eq!(fixture.runtime.count("start main"), 1);
}

#[tokio::test]
async fn the_state_of_an_idle_pod_is_packed_and_restored() {
    let fixture = fixture(json!({ "restartPolicy": "Always" })).start();
    fixture.until_status("/phase", "Running").await;
    fixture
        .until("a report of what runs", |fixture| {
            fixture.inbox.report().is_some_and(|report| report.observed.has_running())
        })
        .await;
    let before = fixture.inbox.report().unwrap();
    fixture.until("rest", |fixture| fixture.inbox.is_packed()).await;
    let at_rest = fixture.inbox.report().unwrap();
    assert_eq!(at_rest.pod.pod(), before.pod.pod());
    assert_eq!((&at_rest.status, &at_rest.observed), (&before.status, &before.observed));
    fixture.exit("web", 1);
    fixture.until("the restart", |fixture| fixture.runtime.count("start web") == 2).await;
    let restarts =
        |fixture: &Fixture| fixture.cluster.last_status()["containerStatuses"][0]["restartCount"] == json!(1);
    fixture.until("the status of the second run", restarts).await;
}

#[tokio::test]
async fn a_pod_that_lost_its_sandbox_gets_another_and_says_so() {
    let fixture = fixture(json!({})).start();
    fixture.until_status("/phase", "Running").await;
    fixture.runtime.stop_sandbox("s1").await.unwrap();
    fixture.inbox.push_dirty(0);
    fixture.until("the second run", |fixture| fixture.runtime.count("start web") == 2).await;
    fixture.until_event("SandboxChanged: Pod sandbox changed, it will be killed and re-created.").await;
}

#[tokio::test]
async fn two_pods_cannot_reserve_the_same_resources() {
    let fixture = fixture(json!({}));
    let sized = |name: &str, cpu: &str| {
        let resources = json!({ "requests": { "cpu": cpu } });
        let pod = json!({
            "metadata": { "name": name, "namespace": "ns", "uid": name },
            "spec": { "containers": [{ "name": "web", "image": "x", "resources": resources }] },
        });
        PodView::new(Arc::new(serde_json::from_value(pod).unwrap())).unwrap()
    };
    let workers = ["a", "b"].map(|name| {
        let mut worker =
            Worker::new(fixture.context.clone(), Arc::new(Inbox::default()), sized(name, "100m"), Vec::new());
        worker.request_admission();
        worker
    });
    // Both want the node's one CPU, before either has reported.
    let refused = workers.map(|mut worker| {
        worker.set_pod(sized(&worker.pod.identity.name, "600m"));
        worker.memory.resize_pending.map(|pending| pending.reason)
    });
    assert_eq!(refused, [None, Some(resize::ResizeError::Deferred)]);
}

/// A node with one CPU and no capacity for `web`, which requests two.
fn crowded(metadata: Value) -> Fixture {
    let resources = json!({ "requests": { "cpu": "2" } });
    let mut fixture =
        fixture(json!({ "containers": [{ "name": "web", "image": "x", "resources": resources }] }));
    fixture.pod["metadata"].as_object_mut().unwrap().extend(metadata.as_object().unwrap().clone());
    fixture.set_cpu("1");
    fixture.context.node.admission.set_node(fixture.cluster.node.lock().clone());
    fixture
}

#[tokio::test]
async fn a_pod_that_exceeds_the_free_resources_fails_without_running() {
    let mut fixture = crowded(json!({})).start_new();
    fixture.until_status("/reason", "OutOfcpu").await;
    let why = "Node didn't have enough resource: cpu, requested: 2000, used: 0, capacity: 1000";
    let status = fixture.cluster.last_status();
    assert_eq!(
        (&status["phase"], &status["message"]),
        (&json!("Failed"), &json!(format!("Pod was rejected: {why}")))
    );
    fixture.until_event(&format!("OutOfcpu: {why}")).await;
    fixture.delete(0);
    fixture.until("the deletion", |fixture| fixture.cluster.deleted.lock().len() == 1).await;
    assert_eq!(fixture.runtime.calls(), Vec::<String>::new());
}

#[tokio::test]
async fn a_pod_is_admitted_if_resources_become_free_before_its_rejection_is_reported() {
    let fixture = crowded(json!({}));
    fixture.set_cpu("4");
    let fixture = fixture.start_new();
    fixture.until_status("/phase", "Running").await;
}

#[tokio::test]
async fn a_pod_that_waits_for_its_rejection_can_be_deleted() {
    let owner = json!([{ "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "r", "controller": true }]);
    let fixture = crowded(json!({ "ownerReferences": owner }));
    // Earlier pods of its ReplicaSet were rejected.
    for minutes in (0..10).rev() {
        let at = Timestamp::now() - SignedDuration::from_mins(2 * minutes);
        fixture.context.node.admission.rejection_delay(&fixture.view(), at);
    }
    let mut fixture = fixture.start_new();
    fixture.delete(30);
    fixture.until("the deletion", |fixture| fixture.cluster.deleted.lock().len() == 1).await;
}

#[tokio::test]
async fn a_finished_pod_frees_its_resources_before_its_status_is_written() {
    let fixture = fixture(json!({ "restartPolicy": "Never" }));
    let node = json!({ "status": { "allocatable": { "pods": "1" } } });
    fixture.context.node.admission.set_node(serde_json::from_value(node).unwrap());
    let fixture = fixture.start_new();
    fixture.until_status("/phase", "Running").await;
    let mut other = fixture.pod.clone();
    other["metadata"]["uid"] = json!("other");
    let other = PodView::new(Arc::new(serde_json::from_value(other).unwrap())).unwrap();
    assert!(fixture.context.node.admission.admit(&other).is_err());
    fixture.exit("web", 0);
    fixture.until_status("/phase", "Succeeded").await;
    assert_eq!(fixture.context.node.admission.admit(&other), Ok(()));
}

#[tokio::test]
async fn each_event_of_a_resize_is_written_once() {
    let sized =
        |cpu: &str| json!([{ "name": "web", "image": "x", "resources": { "requests": { "cpu": cpu } } }]);
    let mut fixture = fixture(json!({ "containers": sized("100m") })).start();
    fixture.until_status("/phase", "Running").await;
    let mut generation = 1;
    let mut request_cpu = |fixture: &mut Fixture, cpu: &str| {
        generation += 1;
        fixture.pod["metadata"]["generation"] = json!(generation);
        fixture.pod["spec"]["containers"] = sized(cpu);
        fixture.inbox.push_pod(fixture.view());
    };
    let line = |reason: &str, what: &str, cpu: &str, generation: i64, error: &str| {
        let error = if error.is_empty() { String::new() } else { format!(r#","error":"{error}""#) };
        format!(
            r#"{reason}: Pod resize {what}: {{"containers":[{{"name":"web","resources":{{"requests":{{"cpu":"{cpu}"}}}}}}],"generation":{generation}{error}}}"#
        )
    };
    // Warnings overtake normal events, so the order is not checked.
    let mut expected = Vec::new();
    let mut until = async |fixture: &Fixture, next: &[String]| {
        expected.extend_from_slice(next);
        expected.sort_unstable();
        let has_events = |fixture: &Fixture| {
            let mut events = fixture.cluster.event_lines();
            events.retain(|line| line.contains("Pod resize"));
            events.sort_unstable();
            events == expected
        };
        fixture.until(&next.join(" and "), has_events).await;
    };
    let started = |cpu, generation| line("ResizeStarted", "started", cpu, generation, "");
    let completed = |cpu, generation| line("ResizeCompleted", "completed", cpu, generation, "");
    request_cpu(&mut fixture, "200m");
    until(&fixture, &[started("200m", 2), completed("200m", 2)]).await;

    // More than the node has: reported once, with no event when the request is reverted.
    request_cpu(&mut fixture, "5");
    let why = "Node didn't have enough capacity: cpu, requested: 5000, capacity: 1000";
    until(&fixture, &[line("ResizeInfeasible", "Infeasible", "5", 3, why)]).await;
    fixture.inbox.push_dirty(0);
    fixture.inbox.nudge();
    request_cpu(&mut fixture, "200m");
    let is_settled = |fixture: &Fixture| {
        let status = fixture.cluster.last_status();
        status["conditions"][0]["observedGeneration"] == json!(4)
    };
    fixture.until("the old size again", is_settled).await;

    // The runtime's error for a size is reported, too, and forgotten with that size.
    fixture.runtime.fail_resizes(Some("no capacity"));
    for (cpu, generation) in [("300m", 5), ("400m", 6)] {
        request_cpu(&mut fixture, cpu);
        let failed = line("ResizeError", "error", cpu, generation, "no capacity");
        until(&fixture, &[started(cpu, generation), failed]).await;
    }
    fixture.runtime.fail_resizes(None);
    request_cpu(&mut fixture, "100m");
    until(&fixture, &[started("100m", 7), completed("100m", 7)]).await;
}

#[tokio::test]
async fn a_pod_past_its_deadline_is_stopped_as_failed() {
    let fixture = fixture(json!({ "activeDeadlineSeconds": 1 })).start();
    fixture.until_status("/reason", "DeadlineExceeded").await;
    assert_eq!(fixture.runtime.running("web"), None);
    assert_eq!(fixture.cluster.last_status()["phase"], "Failed");
}

#[tokio::test]
async fn the_exit_of_one_container_restarts_all_of_them() {
    let rule = json!({ "action": "RestartAllContainers", "exitCodes": { "operator": "In", "values": [42] } });
    let job = json!({ "name": "job", "image": "x", "restartPolicy": "Never", "restartPolicyRules": [rule] });
    let fixture = fixture(json!({
        "restartPolicy": "Never",
        "initContainers": [{ "name": "i", "image": "x" }],
        "containers": [{ "name": "web", "image": "x" }, job],
    }))
    .start();
    let is_first_running = |fixture: &Fixture| fixture.runtime.running("i").is_some();
    fixture.until("the first", is_first_running).await;
    fixture.exit("i", 0);
    fixture.until_status("/phase", "Running").await;
    let message = fixture.context.node.directories.termination_message("u", "web", 0);
    std::fs::create_dir_all(message.parent().unwrap()).unwrap();
    std::fs::write(&message, "last words").unwrap();
    let before = fixture.runtime.calls().len();
    fixture.exit("job", 42);
    fixture.until("the first again", is_first_running).await;
    let expected = ["stop web 0", "remove web", "remove i", "remove job", "create i", "start i"];
    assert_eq!(fixture.runtime.calls()[before..], expected);
    assert!(!message.exists());

    fixture.exit("i", 0);
    let has_restarted = |fixture: &Fixture| {
        let status = fixture.cluster.last_status();
        let containers = status["containerStatuses"].as_array().into_iter().flatten();
        status["phase"] == "Running"
            && status["initContainerStatuses"][0]["restartCount"] == 1
            && containers.filter(|container| container["restartCount"] == 1).count() == 2
    };
    fixture.until("the status of the second runs", has_restarted).await;
    let last = fixture.cluster.last_status()["containerStatuses"][0]["lastState"]["terminated"].clone();
    assert_eq!(last["reason"], "RestartingAllContainers");
}

#[tokio::test]
async fn a_pod_over_its_storage_limit_is_evicted() {
    let fixture = fixture(json!({
        "volumes": [{ "name": "v", "emptyDir": { "sizeLimit": "1Mi" } }],
        "containers": [{ "name": "web", "image": "x", "volumeMounts": [{ "name": "v", "mountPath": "/v" }] }],
    }))
    .start();
    fixture.context.storage.limits.watch(&fixture.view(), &fixture.inbox);
    fixture.until_status("/phase", "Running").await;
    let reports = |fixture: &Fixture| fixture.inbox.observed().is_some_and(|(_, seen)| seen.has_running());
    fixture.until("a report of what runs", reports).await;
    storage_limits::check(&fixture.context.node, &fixture.context.storage.limits, &fixture.shutdown).await;

    let volume = fixture.context.node.directories.volume("u", "empty-dir", "v");
    std::fs::write(volume.join("large"), vec![1_u8; 2 << 20]).unwrap();
    assert!(!fixture.cluster.event_lines().iter().any(|line| line.starts_with("Evicted")));
    storage_limits::check(&fixture.context.node, &fixture.context.storage.limits, &fixture.shutdown).await;
    let why = "Usage of EmptyDir volume \"v\" exceeds the limit \"1Mi\". ";
    fixture.until_status("/reason", "Evicted").await;
    let status = fixture.cluster.last_status();
    assert_eq!((&status["phase"], &status["message"]), (&json!("Failed"), &json!(why)));
    fixture.until_event(&format!("Evicted: {why}")).await;
    fixture.until("the end of its volumes", |_| !volume.exists()).await;
}

#[tokio::test]
async fn deleted_files_that_are_open_count_against_the_limit_of_their_own_empty_dir() {
    let volume = |name: &str| json!({ "name": name, "emptyDir": { "sizeLimit": "1Mi" } });
    let mount = |name: &str| json!({ "name": name, "mountPath": format!("/{name}") });
    let container = json!({ "name": "web", "image": "x", "volumeMounts": [mount("v"), mount("vv")] });
    let fixture =
        fixture(json!({ "volumes": [volume("v"), volume("vv")], "containers": [container] })).start();
    fixture.context.storage.limits.watch(&fixture.view(), &fixture.inbox);
    fixture.until_status("/phase", "Running").await;
    let reports = |fixture: &Fixture| fixture.inbox.observed().is_some_and(|(_, seen)| seen.has_running());
    fixture.until("a report of what runs", reports).await;

    fixture.runtime.add_deleted("/volumes/claim/v", 2 << 20);
    fixture.runtime.add_deleted("/pods/u/volumes/kubernetes.io~empty-dir/vv/sub/path", 2 << 20);
    storage_limits::check(&fixture.context.node, &fixture.context.storage.limits, &fixture.shutdown).await;
    fixture.until_status("/message", "Usage of EmptyDir volume \"vv\" exceeds the limit \"1Mi\". ").await;
}

#[tokio::test]
async fn files_written_by_a_container_and_its_hosts_file_count_against_the_storage_limit_of_its_pod() {
    let in_container = |fixture: &Fixture| fixture.runtime.set_written("web", 2 << 20);
    let to_hosts_file = |fixture: &Fixture| {
        // A Linux container can write to it.
        let hosts = fixture.context.node.directories.hosts_file("u");
        std::fs::create_dir_all(hosts.parent().unwrap()).unwrap();
        std::fs::write(hosts, vec![1_u8; 2 << 20]).unwrap();
    };
    for write in [&in_container as &dyn Fn(&Fixture), &to_hosts_file] {
        let resources = json!({ "limits": { "ephemeral-storage": "1Mi" } });
        let container = json!({ "name": "web", "image": "x", "resources": resources });
        let fixture = fixture(json!({ "containers": [container] })).start();
        fixture.context.storage.limits.watch(&fixture.view(), &fixture.inbox);
        fixture.until_status("/phase", "Running").await;
        let reports =
            |fixture: &Fixture| fixture.inbox.observed().is_some_and(|(_, seen)| seen.has_running());
        fixture.until("a report of what runs", reports).await;
        write(&fixture);
        storage_limits::check(&fixture.context.node, &fixture.context.storage.limits, &fixture.shutdown)
            .await;
        let why = "Pod ephemeral local storage usage exceeds the total limit of containers 1Mi. ";
        fixture.until_status("/message", why).await;
    }
}

#[tokio::test]
async fn on_a_full_disk_only_the_status_of_a_terminated_pod_stays() {
    let fixture = fixture(json!({ "restartPolicy": "Never" })).start();
    let (pod, context) = (fixture.view().identity, &fixture.context);
    context.node.workers.insert(pod.clone(), fixture.inbox.clone());
    let logs = context.node.logs.of_pod(&pod);
    std::fs::create_dir_all(&logs).unwrap();
    fixture.until_status("/phase", "Running").await;
    disk_pressure::remove_terminated(&context.node).await;
    assert!(logs.exists(), "it still runs");

    fixture.exit("web", 0);
    fixture.until_status("/phase", "Succeeded").await;
    disk_pressure::remove_terminated(&context.node).await;
    assert_eq!((logs.exists(), fixture.runtime.count("remove sandbox")), (false, 1));
    fixture.inbox.push_dirty(0);
    let is_known =
        |fixture: &Fixture| fixture.inbox.observed().is_some_and(|(_, seen)| seen.sandboxes.is_empty());
    fixture.until("a check of what is left", is_known).await;
    let status = fixture.inbox.report().unwrap().status.clone();
    assert_eq!(status.phase.as_deref(), Some("Succeeded"));
    let state = status.container_statuses.as_ref().unwrap()[0].state.clone().unwrap();
    assert_eq!(state.terminated.unwrap().exit_code, 0);
}

/// A deleted pod whose preStop hook sleeps for an hour.
async fn terminating_slowly(annotations: Value) -> Fixture {
    let hook = json!({ "preStop": { "sleep": { "seconds": 3600 } } });
    let mut fixture = fixture(json!({ "containers": [{ "name": "web", "image": "x", "lifecycle": hook }] }));
    fixture.pod["metadata"]["annotations"] = annotations;
    let mut fixture = fixture.start();
    fixture.until_status("/phase", "Running").await;
    fixture.delete(3600);
    fixture.until_event("Killing: Stopping container web").await;
    fixture
}

#[tokio::test]
async fn an_eviction_shortens_a_termination_in_progress() {
    let fixture = terminating_slowly(json!({})).await;
    fixture.inbox.push_eviction(Eviction::OverLimit("too much".into()));
    fixture.until("the stop", |fixture| fixture.runtime.count("stop web 2") == 1).await;
    fixture.until_event("Evicted: too much").await;
}

#[tokio::test]
async fn a_tenant_s_terminating_pod_is_killed_when_it_leaves_the_api() {
    let fixture = terminating_slowly(json!({ "naru.dev/tenant": "true" })).await;
    fixture.inbox.push_gone();
    fixture.until("the stop", |fixture| fixture.runtime.count("stop web 2") == 1).await;
}

#[tokio::test]
async fn only_a_tenant_s_pod_loses_its_grace_period_when_it_is_deleted_by_force() {
    for is_tenant in [true, false] {
        let mut fixture = fixture(json!({ "terminationGracePeriodSeconds": 300 }));
        fixture.pod["metadata"]["annotations"] = json!({ "naru.dev/tenant": is_tenant.to_string() });
        let fixture = fixture.start();
        fixture.until_status("/phase", "Running").await;
        fixture.inbox.push_gone();
        fixture.until("the stop", |fixture| fixture.runtime.running("web").is_none()).await;
        assert_eq!(fixture.runtime.calls().contains(&"stop web 2".to_owned()), is_tenant);
    }
}

#[tokio::test]
async fn a_node_starts_nothing_of_a_pod_outside_the_tenant_profile() {
    let mut fixture = fixture(json!({ "hostPID": true }));
    fixture.pod["metadata"]["annotations"] = json!({ "naru.dev/tenant": "true" });
    let namespace = json!({ "metadata": { "name": "ns", "labels": { "naru.dev/tenant": "true" } } });
    let event = kube::runtime::watcher::Event::Apply(serde_json::from_value(namespace).unwrap());
    fixture.context.tenants.apply(Ok(event), &fixture.context.node.workers);
    let fixture = fixture.start();
    fixture.until_status("/phase", "Failed").await;
    fixture.until_event("Evicted: in a tenant's namespace, spec.hostPID must not be set").await;
    assert_eq!(fixture.runtime.count("sandbox"), 0);
}

#[test]
fn a_shorter_grace_period_never_postpones_the_deadline() {
    let since = Timestamp::UNIX_EPOCH;
    let mut termination = Termination { cause: Cause::Deleted, since, grace_seconds: 300 };
    let now = since + SignedDuration::from_secs(290);
    termination.shorten(299, now, &naru_clock::ClockHistory::steady(290_000));
    assert_eq!((termination.since, termination.grace_seconds), (now, 10));
}

#[tokio::test]
async fn certificate_keys_of_a_deleted_pod_are_dropped() {
    let source = json!({
        "signerName": "example.com/signer", "keyType": "ED25519", "credentialBundlePath": "all.pem",
    });
    let volume = json!({ "name": "v", "projected": { "sources": [{ "podCertificate": source }] } });
    let fixture = fixture(json!({ "volumes": [volume] }));
    fixture.cluster.judge_certificates(json!({
        "conditions": [{
            "type": "Issued", "status": "True", "reason": "Issued", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        }],
        "beginRefreshAt": "2126-01-01T00:00:00Z",
    }));
    let mut fixture = fixture.start();
    fixture.until_status("/phase", "Running").await;
    fixture.inbox.push_gone();
    tokio::time::timeout(Duration::from_secs(10), fixture.task.take().unwrap()).await.unwrap().unwrap();

    let source = serde_json::from_value(source).unwrap();
    let certificates = &fixture.context.storage.certificates;
    certificates.credential(&fixture.view(), ("v", 0), &source, &fixture.context.node.events).await.unwrap();
    assert_eq!(fixture.cluster.certificate_requests.lock().len(), 2);
}

#[tokio::test]
async fn a_retry_signal_ends_the_backoff_of_failed_steps() {
    let fixture = fixture(json!({}));
    let mut worker = Worker::new(fixture.context.clone(), fixture.inbox.clone(), fixture.view(), Vec::new());
    let now = Timestamp::now();
    let backoff = Backoff::next(None, crate::pod::CONTAINER_DELAYS, now, now);
    worker.holds.insert("web".into(), (backoff, now + SignedDuration::from_mins(5)));
    worker.take_updates();
    assert_eq!(worker.holds.len(), 1);
    fixture.inbox.push_retry();
    worker.take_updates();
    assert!(worker.holds.is_empty());
}

#[tokio::test]
async fn a_container_starts_and_restarts_with_a_secret_that_has_just_changed() {
    let fixture = fixture(json!({
        "volumes": [{ "name": "v", "secret": { "secretName": "login" } }],
        "containers": [{
            "name": "web", "image": "x",
            "envFrom": [{ "secretRef": { "name": "login" } }],
            "volumeMounts": [{ "name": "v", "mountPath": "/v" }],
        }],
    }));
    let check = |fixture: &Fixture, expected: &str| {
        let config = fixture.runtime.last_config();
        let variable = config.envs.iter().find(|variable| variable.key == "KEY").unwrap();
        assert_eq!(AsRef::<[u8]>::as_ref(&variable.value), expected.as_bytes());
        let mount = config.mounts.iter().find(|mount| mount.container_path == "/v").unwrap();
        assert_eq!(std::fs::read_to_string(format!("{}/KEY", mount.host_path)).unwrap(), expected);
    };
    // Another pod has just read the old value.
    fixture.cluster.add_secret("ns", "login", &[("KEY", "leaked")]);
    fixture.context.objects.secret("ns", "login", Instant::now()).await.unwrap();
    fixture.cluster.add_secret("ns", "login", &[("KEY", "second")]);
    let fixture = fixture.start();
    fixture.until_status("/phase", "Running").await;
    check(&fixture, "second");

    fixture.cluster.add_secret("ns", "login", &[("KEY", "third")]);
    fixture.exit("web", 1);
    fixture.until("the restart", |fixture| fixture.runtime.count("start web") == 2).await;
    check(&fixture, "third");
}
