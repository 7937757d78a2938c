//! The lifecycle of pods: init containers, probes, hooks, restarts, volumes and evictions.

use naru_tests::{Cluster, Kubectl, Namespace, eventually, guest};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

const RESTARTS: &str = ".status.containerStatuses[0].restartCount";

fn namespace() -> (Namespace, Kubectl) {
    let namespace = Namespace::create();
    namespace.import(&guest("service02"), "service:v1");
    let kubectl = namespace.kubectl();
    (namespace, kubectl)
}

/// Gets `path` from the pod's service, once it responds with 200.
async fn get(namespace: &Namespace, kubectl: &Kubectl, pod: &str, path: &str) -> String {
    let http = namespace.http();
    eventually(&format!("pod {pod} serves {path}"), async || {
        let ip = kubectl.pod_field(pod, ".status.podIP");
        let response = http.get(format!("http://{ip}:8080/{path}")).send().await;
        let response = response.map_err(|error| format!("{error:?}"))?;
        let status = response.status();
        let text = response.text().await.map_err(|error| format!("{error:?}"))?;
        if status == 200 { Ok(text) } else { Err(format!("{status}: {text}")) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_startup_probe_holds_back_the_others_and_a_failed_liveness_probe_restarts() {
    let (namespace, kubectl) = namespace();
    // Each probe requests a file of the pod's volume, which outlives restarts.
    kubectl.apply(
        "\
apiVersion: v1
kind: Pod
metadata: {name: probed}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: service:v1
    volumeMounts: [{name: data, mountPath: /data}]
    startupProbe:
      {httpGet: {path: /read-file/data/started, port: 8080}, periodSeconds: 1, failureThreshold: 60}
    livenessProbe:
      {httpGet: {path: /read-file/data/alive, port: 8080}, periodSeconds: 1, failureThreshold: 2}
    readinessProbe:
      {httpGet: {path: /read-file/data/started, port: 8080}, periodSeconds: 1}
  volumes: [{name: data, emptyDir: {}}]
",
    );
    eventually("the startup probe has failed several times", async || {
        let path = "jsonpath={range .items[?(@.reason=='Unhealthy')]}{.count} {.message}{\"\\n\"}{end}";
        let events = kubectl.run(&["get", "events", "-o", path]).ok();
        let count =
            events.lines().find_map(|line| line.split_once(" Startup probe failed")?.0.parse::<u32>().ok());
        if count.is_some_and(|count| count >= 3) { Ok(()) } else { Err(events) }
    })
    .await;
    // The liveness probe, which would have failed twice by now, has not run, nor has the readiness probe.
    let events = kubectl.events("probed");
    assert!(!events.contains("Liveness") && !events.contains("Readiness"), "{events}");
    let started = ".status.containerStatuses[0].started";
    assert_eq!(kubectl.pod_field("probed", started), "false");
    assert_eq!(kubectl.pod_field("probed", RESTARTS), "0");

    for file in ["alive", "started"] {
        get(&namespace, &kubectl, "probed", &format!("write-file/data/{file}")).await;
    }
    kubectl.run(&["wait", "--for=condition=Ready", "pod/probed", "--timeout=60s"]).ok();
    assert_eq!(kubectl.pod_field("probed", started), "true");

    get(&namespace, &kubectl, "probed", "remove-file/data/alive").await;
    kubectl.eventually_event("probed", "Container web failed liveness probe, will be restarted").await;
    kubectl
        .eventually_event(
            "probed",
            "Unhealthy: Liveness probe failed: HTTP probe failed with statuscode: 404",
        )
        .await;
    eventually("it is restarted", async || {
        let count = kubectl.pod_field("probed", RESTARTS);
        if count.parse::<u32>().is_ok_and(|count| count > 0) { Ok(()) } else { Err(count) }
    })
    .await;
    get(&namespace, &kubectl, "probed", "write-file/data/alive").await;
    kubectl.run(&["wait", "--for=condition=Ready", "pod/probed", "--timeout=60s"]).ok();
    // A service that was stopped gracefully has exited successfully.
    let last = kubectl.pod_field("probed", ".status.containerStatuses[0].lastState.terminated.reason");
    assert_eq!(last, "Completed");
}

/// Responds to every request with 200 and sends its path to the returned channel.
async fn hook_server() -> (u16, tokio::sync::mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let (sender, paths) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = vec![0; 4096];
            let length = stream.read(&mut request).await.unwrap();
            let request = String::from_utf8_lossy(&request[..length]).into_owned();
            let path = request.split(' ').nth(1).unwrap_or_default().to_owned();
            let _ =
                stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n").await;
            if sender.send(path).is_err() {
                return;
            }
        }
    });
    (port, paths)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hooks_run_after_the_start_and_before_the_stop() {
    let (_namespace, kubectl) = namespace();
    let (port, mut calls) = hook_server().await;
    kubectl.apply(&format!(
        "\
apiVersion: v1
kind: Pod
metadata: {{name: hooked}}
spec:
  containers:
  - name: web
    image: service:v1
    lifecycle:
      postStart: {{httpGet: {{host: 127.0.0.1, port: {port}, path: /started}}}}
      preStop: {{httpGet: {{host: 127.0.0.1, port: {port}, path: /stopping}}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: unhooked}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: service:v1
    lifecycle:
      postStart: {{httpGet: {{port: 9}}}}
"
    ));
    kubectl.run(&["wait", "--for=condition=Ready", "pod/hooked", "--timeout=60s"]).ok();
    assert_eq!(calls.recv().await.unwrap(), "/started");
    assert!(calls.try_recv().is_err(), "it does not end yet");
    kubectl.run(&["delete", "pod", "hooked", "--timeout=60s"]).ok();
    assert_eq!(calls.recv().await.unwrap(), "/stopping");

    // A container whose postStart hook fails is killed.
    kubectl.eventually_event("unhooked", "FailedPostStartHook: PostStartHook failed: ").await;
    eventually("it is tried again", async || {
        let count = kubectl.pod_field("unhooked", RESTARTS);
        if count.parse::<u32>().is_ok_and(|count| count > 0) { Ok(()) } else { Err(count) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn init_containers_run_one_after_the_other_and_a_failed_one_fails_or_delays_the_pod() {
    let (namespace, kubectl) = namespace();
    namespace.import_samples(&["worker"]);
    // This program prints the file named by its argument, and writes that file before it exits.
    namespace.import(&guest("command02"), "reader:v1");
    let container = |name: &str| {
        format!(
            "  - {{name: {name}, image: 'reader:v1', args: [/data/new], volumeMounts: [{{name: data, mountPath: /data}}]}}\n"
        )
    };
    kubectl.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: ordered}}\nspec:\n  restartPolicy: Never\n  volumes: [{{name: data, \
         emptyDir: {{}}}}]\n  initContainers:\n{}{}  containers:\n{}",
        container("first"),
        container("second"),
        container("main")
    ));
    let failing = |name: &str, policy: &str| {
        format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  restartPolicy: {policy}\n  initContainers:\n  - {{name: \
             init, image: 'worker:v1', args: [exit, '3']}}\n  containers:\n  - {{name: main, image: 'worker:v1'}}\n"
        )
    };
    kubectl.apply(&failing("never", "Never"));
    kubectl.apply(&failing("always", "Always"));

    kubectl.eventually_field("ordered", ".status.phase", "Succeeded").await;
    let log = |container: &str| kubectl.run(&["logs", "ordered", "-c", container]).ok();
    assert!(log("first").contains("cannot read /data/new"), "{}", log("first"));
    for container in ["second", "main"] {
        assert!(log(container).contains("/data/new: new\n"), "{container}: {}", log(container));
    }
    let initialized = ".status.conditions[?(@.type==\"Initialized\")].status";
    assert_eq!(kubectl.pod_field("ordered", initialized), "True");

    kubectl.eventually_field("never", ".status.phase", "Failed").await;
    let terminated = ".status.initContainerStatuses[0].state.terminated.exitCode";
    assert_eq!(kubectl.pod_field("never", terminated), "3");
    let line = kubectl.run(&["get", "pod", "never", "--no-headers"]).ok();
    assert!(line.contains("Init:Error"), "{line}");

    eventually("the other one is tried again and again", async || {
        let line = kubectl.run(&["get", "pod", "always", "--no-headers"]).ok();
        if line.contains("Init:CrashLoopBackOff") { Ok(()) } else { Err(line) }
    })
    .await;
    assert_eq!(kubectl.pod_field("always", ".status.phase"), "Pending");
    let main = ".status.containerStatuses[0].state.waiting.reason";
    for pod in ["never", "always"] {
        let state = kubectl.pod_field(pod, ".status.containerStatuses[0].state");
        assert!(
            !state.contains("running") && !kubectl.events(pod).contains("Started container main"),
            "{pod}: {state}"
        );
    }
    assert_eq!(kubectl.pod_field("always", main), "PodInitializing");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn termination_messages_come_from_a_file_or_the_log() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    namespace.import(&guest("command02"), "reader:v1");
    let pod = |name: &str, fields: &str, env: &[(&str, &str)]| {
        let env: Vec<_> =
            env.iter().map(|(name, value)| format!("{{name: {name}, value: {value:?}}}")).collect();
        format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  restartPolicy: Never\n  containers:\n  - {{name: main, \
             image: 'reader:v1', {fields} env: [{}]}}\n---\n",
            env.join(", ")
        )
    };
    let by_log = "terminationMessagePolicy: FallbackToLogsOnError,";
    kubectl.apply(
        &[
            pod("default", "", &[("LAST_WORDS_TO", "/dev/termination-log")]),
            pod(
                "chosen",
                "terminationMessagePath: /tmp/said,",
                &[("LAST_WORDS_TO", "/tmp/said"), ("EXIT_CODE", "1")],
            ),
            pod("logged", by_log, &[("EXIT_CODE", "1")]),
            pod("well", by_log, &[]),
            pod("silent", "", &[("EXIT_CODE", "1")]),
        ]
        .concat(),
    );
    for (pod, phase) in [
        ("default", "Succeeded"),
        ("chosen", "Failed"),
        ("logged", "Failed"),
        ("well", "Succeeded"),
        ("silent", "Failed"),
    ] {
        kubectl.eventually_field(pod, ".status.phase", phase).await;
    }
    let message = |pod: &str| kubectl.pod_field(pod, ".status.containerStatuses[0].state.terminated.message");
    assert_eq!(message("default"), "that was all");
    assert_eq!(message("chosen"), "that was all");
    assert!(
        message("logged").contains("stdin: 0 bytes") && message("logged").ends_with("done\n"),
        "{}",
        message("logged")
    );
    assert_eq!(message("well"), "");
    assert_eq!(message("silent"), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_sees_its_volumes_and_later_changes_to_them() {
    let (namespace, kubectl) = namespace();
    kubectl
        .run(&["create", "configmap", "settings", "--from-literal=colour=blue", "--from-literal=size=9"])
        .ok();
    kubectl.run(&["create", "secret", "generic", "keys", "--from-literal=token=s3cret"]).ok();
    kubectl.apply(
        "\
apiVersion: v1
kind: Pod
metadata: {name: mounted, labels: {tier: front}}
spec:
  containers:
  - name: web
    image: service:v1
    resources: {limits: {memory: 64Mi}}
    volumeMounts:
    - {name: scratch, mountPath: /scratch}
    - {name: settings, mountPath: /etc/settings}
    - {name: keys, mountPath: /etc/keys}
    - {name: about, mountPath: /etc/about}
    - {name: all, mountPath: /etc/all, readOnly: true}
    - {name: settings, mountPath: /opt/app/colour.txt, subPath: colour}
  volumes:
  - {name: scratch, emptyDir: {}}
  - {name: settings, configMap: {name: settings}}
  - {name: keys, secret: {secretName: keys, items: [{key: token, path: deep/token}]}}
  - name: about
    downwardAPI:
      items:
      - {path: labels, fieldRef: {fieldPath: metadata.labels}}
      - {path: memory, resourceFieldRef: {containerName: web, resource: limits.memory}}
  - name: all
    projected:
      sources:
      - {configMap: {name: settings, items: [{key: size, path: size}]}}
      - {secret: {name: keys}}
      - {downwardAPI: {items: [{path: name, fieldRef: {fieldPath: metadata.name}}]}}
",
    );
    kubectl.run(&["wait", "--for=condition=Ready", "pod/mounted", "--timeout=60s"]).ok();
    let read = async |path: &str| get(&namespace, &kubectl, "mounted", &format!("read-file{path}")).await;
    for (path, text) in [
        ("/etc/settings/colour", "blue"),
        ("/etc/keys/deep/token", "s3cret"),
        ("/etc/about/labels", "tier=\"front\""),
        ("/etc/about/memory", "67108864"),
        ("/etc/all/size", "9"),
        ("/etc/all/token", "s3cret"),
        ("/etc/all/name", "mounted"),
        ("/opt/app/colour.txt", "blue"),
    ] {
        assert_eq!(read(path).await.trim_end(), text, "{path}");
    }
    get(&namespace, &kubectl, "mounted", "write-file/scratch/note").await;
    assert_eq!(read("/scratch/note").await, "written");

    // Volumes with text from the API are read-only, and follow changes.
    let ip = kubectl.pod_field("mounted", ".status.podIP");
    let refused = namespace
        .http()
        .get(format!("http://{ip}:8080/write-file/etc/settings/colour"))
        .send()
        .await
        .unwrap();
    assert_eq!(refused.status(), 404);
    kubectl.run(&["patch", "configmap", "settings", "-p", "{\"data\":{\"colour\":\"green\"}}"]).ok();
    kubectl.run(&["label", "pod", "mounted", "tier=back", "--overwrite"]).ok();
    for (path, text) in [("/etc/settings/colour", "green"), ("/etc/about/labels", "tier=\"back\"")] {
        eventually(&format!("{path} is {text}"), async || {
            let now = read(path).await;
            if now.trim_end() == text { Ok(()) } else { Err(now) }
        })
        .await;
    }

    // A missing ConfigMap of a volume is reported, and the pod starts once it exists.
    kubectl.apply(
        "apiVersion: v1\nkind: Pod\nmetadata: {name: waits}\nspec:\n  containers: [{name: web, image: 'service:v1', volumeMounts: \
         [{name: late, mountPath: /late}]}]\n  volumes: [{name: late, configMap: {name: late}}]\n",
    );
    kubectl.eventually_event("waits", "configmap \"late\" not found").await;
    kubectl.run(&["create", "configmap", "late", "--from-literal=a=b"]).ok();
    kubectl.run(&["wait", "--for=condition=Ready", "pod/waits", "--timeout=60s"]).ok();
    assert_eq!(get(&namespace, &kubectl, "waits", "read-file/late/a").await, "b");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_needs_an_existing_runtime_class() {
    let (namespace, kubectl) = namespace();
    let class = r#"--overrides={"spec":{"runtimeClassName":"sealed"}}"#;
    let run = ["run", "sealed", "--image=service:v1", "--port=8080", class];
    let why = kubectl.run(&run).refused();
    let expected = "pods \"sealed\" is forbidden: pod rejected: RuntimeClass \"sealed\" not found";
    assert!(why.contains(expected), "{why}");
    kubectl.apply(
        "{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: sealed}, handler: wasmtime}",
    );
    kubectl.run(&run).ok();
    get(&namespace, &kubectl, "sealed", "").await;
    // Well-known names of runtime classes need no RuntimeClass object.
    let spin = r#"--overrides={"spec":{"runtimeClassName":"wasmtime-spin-v2"}}"#;
    kubectl.run(&["run", "spin", "--image=service:v1", "--port=8080", spin]).ok();
    get(&namespace, &kubectl, "spin", "").await;

    // Errors for unknown paths are worded as in Kubernetes.
    let lost = "Error from server (NotFound): the server could not find the requested resource";
    for path in ["/nowhere", "/apis/none/v1/things", "/apis/apps/v1/things"] {
        assert_eq!(kubectl.run(&["get", "--raw", path]).refused().trim(), lost, "{path}");
    }
    let unknown = kubectl.run(&["get", "things.v1.none"]).refused();
    assert!(unknown.contains("the server doesn't have a resource type \"things\""), "{unknown}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_rule_can_restart_all_containers_in_place() {
    let (namespace, kubectl) = namespace();
    namespace.import_samples(&["worker"]);
    kubectl.apply(
        "\
apiVersion: v1
kind: Pod
metadata: {name: shifts}
spec:
  restartPolicy: Never
  initContainers: [{name: first, image: 'worker:v1', args: [primes, '10']}]
  containers:
  - {name: web, image: 'service:v1'}
  - name: shift
    image: worker:v1
    args: [tick, '2']
    restartPolicy: Never
    restartPolicyRules: [{action: RestartAllContainers, exitCodes: {operator: In, values: [0]}}]
",
    );
    kubectl.eventually_field("shifts", ".status.phase", "Running").await;
    let address = kubectl.pod_field("shifts", ".status.podIP");
    for (list, containers) in [("initContainerStatuses", 1), ("containerStatuses", 2)] {
        eventually(&format!("all of the {list} have restarted"), async || {
            let counts = kubectl.pod_field("shifts", &format!(".status.{list}[*].restartCount"));
            let restarted =
                counts.split(' ').filter(|count| count.parse::<u32>().is_ok_and(|count| count > 0));
            if restarted.count() == containers { Ok(()) } else { Err(counts) }
        })
        .await;
    }
    let why = ".status.containerStatuses[?(@.name==\"web\")].lastState.terminated.reason";
    assert_eq!(kubectl.pod_field("shifts", why), "RestartingAllContainers");
    assert_eq!(kubectl.pod_field("shifts", ".status.podIP"), address);
    get(&namespace, &kubectl, "shifts", "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_with_an_empty_dir_over_its_size_limit_is_evicted() {
    let (namespace, kubectl) = namespace();
    kubectl.apply(
        "\
apiVersion: v1
kind: Pod
metadata: {name: hoarder}
spec:
  containers: [{name: web, image: 'service:v1', volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, emptyDir: {sizeLimit: 64Ki}}]
",
    );
    get(&namespace, &kubectl, "hoarder", "write-file/data/first").await;
    let ip = kubectl.pod_field("hoarder", ".status.podIP");
    let http = namespace.http();
    let mut files = 0;
    eventually("it is evicted", async || {
        // Each file takes a disk block. In the end the pod no longer responds.
        files += 1;
        let _ = http.get(format!("http://{ip}:8080/write-file/data/{files}")).send().await;
        let reason = kubectl.pod_field("hoarder", ".status.reason");
        if reason == "Evicted" { Ok(()) } else { Err(format!("{reason:?} with {files} files")) }
    })
    .await;
    assert_eq!(kubectl.pod_field("hoarder", ".status.phase"), "Failed");
    let why = "Evicted: Usage of EmptyDir volume \"data\" exceeds the limit \"64Ki\".";
    kubectl.eventually_event("hoarder", why).await;
}

/// Pods that name their node themselves, bypassing the scheduler. NODE is replaced by its name.
const UNSCHEDULED: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: large}
spec:
  nodeName: NODE
  containers: [{name: web, image: 'service:v1', resources: {requests: {memory: 10Ti}}}]
---
apiVersion: v1
kind: Pod
metadata: {name: elsewhere}
spec:
  nodeName: NODE
  nodeSelector: {disk: floppy}
  containers: [{name: web, image: 'service:v1'}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: stubborn}
spec:
  replicas: 2
  selector: {matchLabels: {app: stubborn}}
  template:
    metadata: {labels: {app: stubborn}}
    spec:
      nodeName: NODE
      containers: [{name: web, image: 'service:v1', resources: {requests: {memory: 10Ti}}}]
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_rejects_pods_that_exceed_its_resources_or_do_not_match() {
    let cluster = Cluster::start();
    cluster.import(&guest("service02"), "service:v1");
    let kubectl = cluster.kubectl();
    let node = kubectl.run(&["get", "nodes", "-o", "jsonpath={.items[0].metadata.name}"]).ok();
    kubectl.apply(&UNSCHEDULED.replace("NODE", &node));
    for (pod, reason, message) in [
        (
            "large",
            "OutOfmemory",
            "Node didn't have enough resource: memory, requested: 10995116277760, used: 0",
        ),
        ("elsewhere", "NodeAffinity", "Predicate NodeAffinity failed: node(s) didn't match"),
    ] {
        kubectl.eventually_field(pod, ".status.reason", reason).await;
        let status = kubectl.pod_field(pod, ".status");
        assert!(status.contains(&format!("Pod was rejected: {message}")), "{status}");
        assert!(status.contains("\"phase\":\"Failed\"") && !status.contains("containerStatuses"), "{status}");
        kubectl.eventually_event(pod, &format!("{reason}: {message}")).await;
    }

    // The new label counts as soon as the API has it.
    kubectl.run(&["delete", "pod", "elsewhere"]).ok();
    kubectl.run(&["label", "node", &node, "disk=floppy"]).ok();
    kubectl.apply(&UNSCHEDULED.replace("NODE", &node));
    kubectl.run(&["wait", "--for=condition=Ready", "pod/elsewhere", "--timeout=60s"]).ok();

    // The set replaces failed pods; its pods are deleted with it.
    let pods = || kubectl.run(&["get", "pods", "-l", "app=stubborn", "--no-headers"]).stdout;
    eventually("the set has tried again and again", async || {
        let pods = pods();
        if pods.matches("OutOfmemory").count() >= 6 { Ok(()) } else { Err(pods) }
    })
    .await;
    kubectl.run(&["delete", "deploy", "stubborn"]).ok();
    eventually("all of its pods are gone", async || {
        let pods = pods();
        if pods.is_empty() { Ok(()) } else { Err(pods) }
    })
    .await;
}
