//! The commands that operate an application without building it.

use naru_tests::{Foreground, eventually, finish, sample};

use super::{Fixture, call, post};

impl Fixture {
    fn running_pods(&self) -> String {
        self.cluster.kubectl().run(&["get", "pods", "-o=name", "--field-selector=status.phase=Running"]).ok()
    }
}

#[tokio::test]
async fn a_stopped_application_stays_stopped_and_starts_with_all_changes() {
    let shop = Fixture::start();
    let url = shop.url("deploy @hello --app web --scale-to-zero --idle-timeout 1h --memory 64Mi");
    let before = shop.running_pods();
    assert_eq!(shop.naru("restart web").ok(), "restarted web\n");
    let after = shop.running_pods();
    assert!(!after.is_empty() && !after.contains(&before), "{before}{after}");
    let error = finish(shop.command("exec --app web").args(["--", "sh"])).refused();
    assert!(error.contains("no shell") && error.contains("naru task"), "{error}");

    assert_eq!(shop.naru("stop --app web").ok(), "stopped web\n");
    assert_eq!(shop.running_pods(), "");
    assert_eq!(post(&url, "").await.status(), 503);
    shop.eventually_state("web", "stopped").await;
    for line in ["restart web", "deploy @hello --name web -e A=b", "rollback web"] {
        assert!(shop.naru(line).refused().contains("web is stopped"), "{line}");
    }
    assert!(finish(shop.command("task --app web").args(["--", "x"])).refused().contains("web is stopped"));
    for line in ["secret set POD_NAME=kim --app web", "env set GREETING=Hi --app web"] {
        let output = shop.naru(line);
        assert!(output.code == 0 && output.stderr.contains("web is stopped"), "{output:?}");
    }
    assert!(shop.naru("env set POD_NAME=x --app web").refused().contains("is a secret"));
    assert_eq!(shop.running_pods(), "");

    assert_eq!(shop.url("start web"), url);
    assert_eq!(call(&url, "").await, "Hi, served by kim");
    assert_eq!(shop.naru("env --app web").ok(), "GREETING=Hi\n# secret POD_NAME\n# limits.memory = 64Mi\n");
}

#[tokio::test]
async fn a_restart_says_that_it_waits_for_a_quota() {
    let shop = Fixture::start();
    shop.url("deploy @hello");
    let kubectl = shop.cluster.kubectl();
    kubectl.run(&["create", "quota", "full", "--hard=pods=0"]).ok();
    kubectl.eventually_is("resourcequota/full", ".status.hard.pods", "0").await;
    Foreground::start(&mut shop.command("restart hello")).prints("exceeded quota: full").await;
}

#[tokio::test]
async fn commands_mean_the_project_unless_they_name_an_application() {
    let shop = Fixture::start();
    let dir = shop.cluster.temp_dir().join("project");
    std::fs::create_dir(&dir).unwrap();
    std::fs::copy(sample("hello"), dir.join("web.wasm")).unwrap();
    let file = "name = 'web'\nbuild = { command = 'true', output = 'web.wasm' }\nenv.GREETING = 'Hi'\n";
    std::fs::write(dir.join("naru.toml"), file).unwrap();
    let in_project = |line: &str| finish(shop.command(line).current_dir(&dir));
    assert!(in_project("kv put last x").refused().contains("has no application web"));
    let url = in_project("deploy").ok();
    in_project("kv put last x").ok();
    for line in ["kv get last --store web", "kv get last --app web"] {
        assert_eq!(shop.naru(line).ok(), "x");
    }
    for line in ["stop ", "delete --app=", "kv ls --app=", "env --environment=", "deploy --name="] {
        let output = in_project(line);
        assert!(output.code == 2 && output.stderr.contains("must not be empty"), "{output:?}");
    }

    let output = in_project("env unset GREETING");
    assert!(output.code == 0 && output.stderr.contains("next deployment restores"), "{output:?}");
    eventually("the variable is gone", async || {
        let body = call(url.trim(), "").await;
        if body == "Hello from WebAssembly" { Ok(()) } else { Err(body) }
    })
    .await;
    assert!(in_project("env unset GREETING").refused().contains("has no variable"));
}

#[test]
fn data_that_is_older_or_that_another_workload_uses_is_not_deleted() {
    let shop = Fixture::start();
    let job_with = |annotation: &str| {
        shop.cluster.kubectl().apply(&format!(
            "
apiVersion: batch/v1
kind: CronJob
metadata: {{ name: report }}
spec:
  schedule: '@daily'
  suspend: true
  jobTemplate:
    spec:
      template:
        metadata: {{ annotations: {{ wasm.naru.dev/{annotation} }} }}
        spec: {{ restartPolicy: Never, containers: [{{ name: report, image: report }}] }}
"
        ));
    };
    shop.naru("kv put key older --store hello.older").ok();
    let first = shop.naru("deploy @hello");
    assert!(first.code == 0 && first.stderr.contains("takes over the keys"), "{first:?}");
    shop.naru("kv put key own --store hello").ok();
    job_with("blobs: hello");
    assert!(shop.naru("delete hello --data --yes").refused().contains("CronJob report uses the blobs"));
    for annotation in ["key-value-store: hello", "key-value-stores.report: 'carts,cache=hello'"] {
        job_with(annotation);
        assert!(shop.naru("delete hello --data --yes").ok().contains("kept its key-value store"));
        assert_eq!(shop.naru("kv get key --store hello").ok(), "own");
    }
    job_with("key-value-stores: hello=other");
    assert_eq!(shop.naru("delete hello --data --yes").ok(), "deleted hello and its key-value store\n");
    assert!(shop.naru("delete hello --data --yes").refused().contains("has no application hello"));
    assert_eq!(shop.naru("kv get key --store hello.older").ok(), "older");
}
