//! DaemonSets and StatefulSets of running wasm pods, with two versions of stock kubectl.

use naru_tests::{Cluster, Kubectl, Options, eventually};

const LOGS: &str = "\
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: logs}
spec:
  selector: {matchLabels: {app: logs}}
  template:
    metadata: {labels: {app: logs}}
    spec:
      containers:
      - {name: logs, image: 'hello:v1', ports: [{containerPort: 8080}]}
";

/// A pod on `NODE` that tolerates the taint `team` for a quarter of an hour.
const TOLERANT: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: tolerant}
spec:
  nodeName: NODE
  tolerations: [{key: team, operator: Exists, effect: NoExecute, tolerationSeconds: 900}]
  containers:
  - {name: web, image: 'hello:v1', ports: [{containerPort: 8080}]}
";

/// Each pod responds with its name.
const DB: &str = "\
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  clusterIP: None
  selector: {app: db}
  ports: [{name: http, port: 8080}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  replicas: 2
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
      - name: db
        image: hello:v1
        ports: [{containerPort: 8080}]
        env: [{name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
";

/// A cluster with `hello:v1` and `hello:v2`.
fn cluster(nodes: u32) -> Cluster {
    let cluster = Cluster::start_with(Options { nodes, ..Options::default() });
    cluster.import_samples(&["hello", "guest-front"]);
    cluster.import(&naru_tests::sample("hello"), "hello:v2");
    cluster
}

fn settled(kubectl: &Kubectl, set: &str) {
    let status = kubectl.run(&["rollout", "status", set, "--timeout=60s"]).ok();
    let is_over = |text| status.contains(text);
    assert!(is_over("successfully rolled out") || is_over("partitioned roll out complete"), "{status}");
}

/// A field of each pod with the label, sorted.
fn pods(kubectl: &Kubectl, app: &str, field: &str) -> Vec<String> {
    let path = format!("jsonpath={{range .items[*]}}{{{field}}}{{\"\\n\"}}{{end}}");
    let text = kubectl.run(&["get", "pods", "-l", &format!("app={app}"), "-o", &path]).ok();
    let mut fields: Vec<_> = text.lines().map(ToOwned::to_owned).collect();
    fields.sort();
    fields
}

/// Rolls `hello:v2` out, checks the history and rolls back.
fn there_and_back(kubectl: &Kubectl, set: &str, app: &str) {
    const IMAGE: &str = ".spec.containers[0].image";
    let count = pods(kubectl, app, IMAGE).len();
    kubectl.run(&["set", "image", set, &format!("{app}=hello:v2")]).ok();
    settled(kubectl, set);
    assert_eq!(pods(kubectl, app, IMAGE), vec!["hello:v2"; count]);
    let history = kubectl.run(&["rollout", "history", set]).ok();
    assert!(history.lines().any(|line| line.starts_with("2 ")), "{history}");
    let first = kubectl.run(&["rollout", "history", set, "--revision=1"]).ok();
    assert!(first.contains("hello:v1"), "{first}");

    kubectl.run(&["rollout", "undo", set]).ok();
    settled(kubectl, set);
    assert_eq!(pods(kubectl, app, IMAGE), vec!["hello:v1"; count]);
    let generation = kubectl.field(set, ".metadata.generation");
    let skipped = kubectl.run(&["rollout", "undo", set, "--to-revision=3"]).ok();
    assert_eq!(kubectl.field(set, ".metadata.generation"), generation, "the template is that of revision 3");
    // kubectl compares bytes, and before 1.34 it adds `creationTimestamp: null` to its side.
    let is_old = kubectl.run(&["version", "--client"]).ok().contains("v1.33");
    assert!(is_old || skipped.contains("skipped rollback"), "{skipped}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_daemon_set_runs_on_every_matching_node() {
    let cluster = cluster(3);
    let nodes = cluster.kubectl().run(&["get", "nodes", "-o", "jsonpath={.items[*].metadata.name}"]).ok();
    let nodes: Vec<_> = nodes.split(' ').collect();
    for kubectl in cluster.kubectls() {
        kubectl.apply(LOGS);
        settled(&kubectl, "ds/logs");
        assert_eq!(pods(&kubectl, "logs", ".spec.nodeName"), nodes);
        there_and_back(&kubectl, "ds/logs", "logs");

        // A cordoned node keeps its daemon, and a drained one, too.
        kubectl.run(&["drain", nodes[0], "--ignore-daemonsets", "--timeout=60s"]).ok();
        assert_eq!(pods(&kubectl, "logs", ".spec.nodeName"), nodes);
        kubectl.run(&["uncordon", nodes[0]]).ok();

        kubectl.apply(&TOLERANT.replace("NODE", nodes[1]));
        kubectl.run(&["taint", "node", nodes[1], "team=other:NoExecute"]).ok();
        eventually("the pod leaves the node that it does not tolerate", async || {
            let left = pods(&kubectl, "logs", ".spec.nodeName");
            if left == [nodes[0], nodes[2]] { Ok(()) } else { Err(format!("{left:?}")) }
        })
        .await;
        kubectl.run(&["taint", "node", nodes[1], "team-"]).ok();
        settled(&kubectl, "ds/logs");
        // kubectl writes no `timeAdded`, and the toleration holds all the same.
        assert_eq!(kubectl.field("pod/tolerant", ".metadata.deletionTimestamp"), "");
        kubectl.run(&["delete", "pod", "tolerant", "--grace-period=1", "--timeout=60s"]).ok();
        kubectl.run(&["delete", "ds", "logs", "--cascade=foreground", "--timeout=60s"]).ok();
        let left = kubectl.run(&["get", "pods,controllerrevisions", "-o", "name"]).ok();
        assert_eq!(left, "", "nothing is left behind");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_of_a_stateful_set_keep_their_names() {
    let cluster = cluster(1);
    for kubectl in cluster.kubectls() {
        kubectl.apply(DB);
        settled(&kubectl, "sts/db");
        assert_eq!(pods(&kubectl, "db", ".metadata.name"), ["db-0", "db-1"]);
        kubectl.run(&["scale", "sts/db", "--replicas=3"]).ok();
        settled(&kubectl, "sts/db");
        let created = pods(&kubectl, "db", ".status.conditions[?(@.type==\"Ready\")].lastTransitionTime");
        assert_eq!(created.len(), 3);
        for ordinal in 0..3 {
            responds(&cluster, &kubectl, &format!("db-{ordinal}")).await;
        }

        there_and_back(&kubectl, "sts/db", "db");
        let before = pods(&kubectl, "db", ".metadata.uid");
        kubectl.run(&["delete", "pod", "db-1", "--timeout=60s"]).ok();
        eventually("the pod is made anew", async || {
            let ready = kubectl.run(&["get", "sts", "db", "--no-headers"]).ok();
            let is_new = pods(&kubectl, "db", ".metadata.uid") != before;
            if is_new && ready.contains("3/3") { Ok(()) } else { Err(ready) }
        })
        .await;
        responds(&cluster, &kubectl, "db-1").await;

        kubectl.run(&["scale", "sts/db", "--replicas=1"]).ok();
        kubectl.run(&["wait", "--for=delete", "pod/db-1", "pod/db-2", "--timeout=60s"]).ok();
        assert_eq!(pods(&kubectl, "db", ".metadata.name"), ["db-0"]);
        kubectl.run(&["delete", "sts/db", "svc/db", "--cascade=foreground", "--timeout=60s"]).ok();
    }
}

/// Waits until another pod gets a response from this pod under its stable name.
async fn responds(cluster: &Cluster, kubectl: &Kubectl, pod: &str) {
    let name = format!("ask-{pod}");
    kubectl.apply(&format!(
        "\
apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  containers:
  - name: front
    image: guest-front:v1
    ports: [{{containerPort: 8080}}]
    env: [{{name: BACK_URL, value: '{pod}.db:8080'}}]
"
    ));
    kubectl.run(&["wait", "--for=condition=Ready", &format!("pod/{name}"), "--timeout=60s"]).ok();
    let url = format!("http://{}:8080/", kubectl.pod_field(&name, ".status.podIP"));
    eventually(&format!("{pod} responds by its name"), async || {
        let response = cluster.http().get(&url).send().await.map_err(|error| format!("{error:?}"))?;
        let text = response.text().await.map_err(|error| format!("{error:?}"))?;
        if text.contains(&format!("served by {pod}\n")) { Ok(()) } else { Err(text) }
    })
    .await;
    kubectl.run(&["delete", "pod", &name, "--timeout=60s"]).ok();
}
