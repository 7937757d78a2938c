//! A real Prometheus, set up as `docs/reference/monitoring.md` says, with the rules and the dashboard that are shipped.

use std::{collections::BTreeSet, fs, os::unix::fs::symlink, path::Path, process::Command};

use naru_tests::{
    Cluster, Options, api::Api, applications::Server, checkout, eventually, guest, needs_tools, tool,
};
use serde_json::{Value, json};

/// The packaged files, in the checkout.
const PACKAGE: &str = "packaging/monitoring";

struct Prometheus {
    server: Server,
    http: reqwest::Client,
}

impl Prometheus {
    async fn start(cluster: &Cluster) -> Self {
        let server = Server::launch("Server is ready to receive web requests", |dir, port| {
            follow_recipe(cluster, dir);
            let config = dir.join("monitoring/prometheus.yml");
            let faster = fs::read_to_string(&config).unwrap().replace("_interval: 30s", "_interval: 2s");
            fs::write(&config, faster).unwrap();
            let mut command = Command::new(tool("prometheus/bin/prometheus"));
            command.arg("--config.file").arg(config).arg(format!("--web.listen-address=127.0.0.1:{port}"));
            command
        });
        Self { server: server.await, http: cluster.http() }
    }

    async fn get(&self, path: &str, parameters: &[(&str, &str)]) -> Value {
        let url = format!("http://{}/api/v1/{path}", self.server.address);
        let request = self.http.get(reqwest::Url::parse_with_params(&url, parameters).unwrap());
        let mut response: Value = request.send().await.unwrap().json().await.unwrap();
        assert_eq!(response["status"], "success", "{parameters:?}: {response}");
        response["data"].take()
    }

    /// Removes the queries that have a result, and fails with the others.
    async fn retain_empty(&self, queries: &mut BTreeSet<String>) -> Result<(), String> {
        for query in queries.clone() {
            if self.get("query", &[("query", &query)]).await["result"] != json!([]) {
                queries.remove(&query);
            }
        }
        if queries.is_empty() { Ok(()) } else { Err(format!("no data for {queries:#?}")) }
    }
}

/// Runs the commands of the recipe in `dir`, except for the last one, which starts Prometheus.
fn follow_recipe(cluster: &Cluster, dir: &Path) {
    let page = read("docs/reference/monitoring.md");
    let block = page.split("```console\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    let mut commands: Vec<_> = block.lines().filter_map(|line| line.strip_prefix("$ ")).collect();
    assert_eq!(commands.pop(), Some("prometheus --config.file prometheus.yml"));

    let installed = dir.join(".local/share/naru/monitoring");
    fs::create_dir_all(&installed).unwrap();
    for file in fs::read_dir(checkout(PACKAGE)).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), installed.join(file.file_name())).unwrap();
    }
    fs::create_dir(dir.join("bin")).unwrap();
    symlink(tool("kubectl-1.34"), dir.join("bin/kubectl")).unwrap();
    let path = format!("{}/bin:{}", dir.display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("bash");
    shell.args(["-eo", "pipefail", "-c", &commands.join("\n")]).current_dir(dir);
    succeeds(shell.env("HOME", dir).env("PATH", path).env("KUBECONFIG", cluster.kubeconfig()));
}

#[track_caller]
fn succeeds(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

fn read(path: &str) -> String {
    fs::read_to_string(checkout(path)).unwrap()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The queries of all panels, with the dashboard's variables filled in.
fn dashboard_queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&read(&format!("{PACKAGE}/dashboard.json"))).unwrap();
    let targets = items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"]));
    let queries = targets.map(|target| target["expr"].as_str().unwrap());
    queries.map(|query| query.replace("$__rate_interval", "1m").replace("$namespace", "default")).collect()
}

/// The names of the metrics in a query: the words with an underscore that are neither functions nor labels.
fn metric_names(query: &str) -> Vec<&str> {
    let is_name = |character: char| character.is_ascii_alphanumeric() || character == '_';
    let outside_selectors = query.split('}').filter_map(|part| part.split('{').next());
    let words = outside_selectors.flat_map(|part| part.split_inclusive(|character| !is_name(character)));
    let words = words.filter(|word| word.contains('_') && !word.ends_with('('));
    words.map(|word| word.trim_end_matches(|character| !is_name(character))).collect()
}

/// A selector for each series of kubernetes-mixin that must exist.
fn mixin_selectors() -> Vec<String> {
    let (mut selectors, mut labels) = (Vec::new(), "");
    let list = read("tests/monitoring/mixin.txt");
    for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with(['#', '-', '+'])) {
        if line.starts_with('{') {
            labels = line;
        } else {
            selectors.push(format!("{line}{labels}"));
        }
    }
    selectors
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prometheus_finds_all_targets_and_what_rules_and_dashboards_query() {
    needs_tools(&["prometheus"]);
    let args = vec!["--snapshot-interval".into(), "1h".into()];
    let cluster = Cluster::start_with(Options { args, may_fail: true, ..Options::default() });
    let (kubectl, http, api) = (cluster.kubectl(), cluster.http(), Api::of(&cluster).await);
    let prometheus = Prometheus::start(&cluster).await;

    // Things happen, and go wrong, while Prometheus discovers its targets.
    cluster.fail("scheduler").await;
    cluster.import(&guest("service02"), "service02:v1");
    kubectl.apply(&read("tests/monitoring/workload.yaml"));
    // Timers have a resolution of a millisecond, within which a write may succeed.
    let late = json!({"metadata": {"generateName": "late-"}});
    eventually("a request times out", async || {
        let status = api.post("/api/v1/namespaces/default/configmaps?timeout=1ns", &late).await.status;
        if status == 504 { Ok(()) } else { Err(status) }
    })
    .await;
    let port = eventually("the Ingress has a port", async || {
        let service = api.get("/api/v1/namespaces/kube-system/services/ingress-naru").await.json();
        service["spec"]["ports"][0]["nodePort"].as_u64().ok_or(service)
    })
    .await;
    let request = async |path: &str, expected: u16| {
        let response = http.get(format!("http://127.0.0.1:{port}{path}")).send().await;
        let status = response.map_err(|error| error.to_string())?.status();
        if status == expected { Ok(()) } else { Err(format!("{path}: {status}")) }
    };
    eventually("the service wakes up", async || request("/echo", 200).await).await;

    eventually("all targets are up", async || {
        let targets = prometheus.get("targets", &[("state", "active")]).await;
        let up = items(&targets["activeTargets"]).filter(|target| target["health"] == "up");
        let mut pools: Vec<_> = up.filter_map(|target| target["scrapePool"].as_str()).collect();
        pools.sort_unstable();
        let all = ["apiserver", "cadvisor", "kube-controller-manager", "kube-scheduler", "kubelet", "probes"];
        if pools == all { Ok(()) } else { Err(format!("{targets:#}\n{}", prometheus.server.log())) }
    })
    .await;

    let groups = prometheus.get("rules", &[]).await;
    let rules = items(&groups["groups"]).flat_map(|group| items(&group["rules"]));
    let rule_metrics: Vec<_> = rules.flat_map(|rule| metric_names(rule["query"].as_str().unwrap())).collect();
    assert!(rule_metrics.contains(&"naru_member_reachable"), "{groups}");
    let mut queries: BTreeSet<_> = rule_metrics.into_iter().map(str::to_owned).collect();
    queries.extend(dashboard_queries().into_iter().chain(mixin_selectors()));
    queries.extend(
        [
            r#"ALERTS{alertname="NaruTaskFailed", task="scheduler", alertstate="firing"}"#,
            r#"ALERTS{alertname="NaruWorkloadErrors", workload="deployment.web"}"#,
            r#"aggregator_unavailable_apiservice_total{name="v1.missing.example.com"} == 1"#,
            r#"apiserver_request_terminations_total{code="504", resource="configmaps"}"#,
            r#"abs(naru_certificate_expiration_timestamp_seconds{certificate="server"} - time() - 365 * 86400) < 2 * 86400"#,
            "time() - naru_snapshot_last_success_timestamp_seconds < 600",
            // No series is in two jobs, where sums would count it twice.
            "count(count by (job) (workqueue_depth)) == 1",
            r#"count(count by (job) (rest_client_requests_total{component="kube-scheduler"})) == 1"#,
        ]
        .map(str::to_owned),
    );
    eventually("every query has data", async || {
        request("/echo", 200).await?;
        request("/trap", 500).await?;
        prometheus.retain_empty(&mut queries).await
    })
    .await;

    let groups = prometheus.get("rules", &[]).await;
    let mut rules = items(&groups["groups"]).flat_map(|group| items(&group["rules"]));
    assert!(rules.all(|rule| rule["health"] == "ok"), "{groups:#}");
}

#[test]
fn each_alert_fires_when_it_should_and_not_before() {
    naru_test_needs::programs(&["promtool"]);
    let (rules, cases) = (format!("{PACKAGE}/alerts.yml"), "tests/monitoring/alerts_test.yml");
    let tested = read(cases);
    for alert in read(&rules).lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(tested.contains(&format!("\"{alert}\"")), "{alert} has no case in {cases}");
    }
    succeeds(Command::new("promtool").args(["check", "rules"]).arg(checkout(&rules)));
    succeeds(Command::new("promtool").args(["test", "rules"]).arg(checkout(cases)));
}
