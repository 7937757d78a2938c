//! `naru.toml`: its settings reach the guest, and leave the cluster with their keys.

use std::{collections::BTreeSet, fs, path::PathBuf};

use naru_tests::{CommandOutput, DEADLINE, Namespace, eventually, guest, sample};

/// A component that leaves all requests to its dependency. Its patch version of WASI is older than that of any guest.
const DELEGATING: &str = r#"(component
    (import "wasi:http/types@0.2.0" (instance $types
        (export "incoming-request" (type (sub resource)))
        (export "response-outparam" (type (sub resource)))))
    (alias export $types "incoming-request" (type $request))
    (alias export $types "response-outparam" (type $response))
    (import "shop:pages/handler" (instance $pages
        (export "incoming-request" (type $in (eq $request)))
        (export "response-outparam" (type $out (eq $response)))
        (export "handle" (func (param "request" (own $in)) (param "response-out" (own $out))))))
    (export "wasi:http/incoming-handler@0.2.0" (instance $pages)))"#;

/// A namespace, and a project's directory.
struct Fixture {
    namespace: Namespace,
    dir: PathBuf,
}

impl Fixture {
    fn start() -> Self {
        let namespace = Namespace::create();
        let dir = namespace.temp_dir().join("shop");
        fs::create_dir_all(dir.join("sql")).unwrap();
        Self { namespace, dir }
    }

    fn write(&self, path: &str, text: &str) {
        fs::write(self.dir.join(path), text).unwrap();
    }

    fn path(&self, path: &str) -> String {
        self.dir.join(path).display().to_string()
    }

    fn deploy(&self, path: &str, flags: &[&str]) -> CommandOutput {
        self.namespace.naru(&[&["deploy", self.path(path).as_str()], flags].concat())
    }
}

/// The response to `script` at the URL that a deployment has printed.
pub async fn call(url: &str, script: &str) -> String {
    let url: reqwest::Url = url.trim().parse().unwrap();
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).timeout(DEADLINE);
    let client = client.resolve(url.host_str().unwrap(), ([127, 0, 0, 1], 0).into()).build().unwrap();
    let response = client.post(url).body(script.to_owned()).send().await.unwrap();
    response.text().await.unwrap().trim_end().to_owned()
}

#[tokio::test]
async fn the_file_builds_configures_and_migrates_and_its_keys_leave_with_it() {
    let shop = Fixture::start();
    let build =
        format!("[build]\ncommand = \"cp '{}' shop.wasm\"\noutput = 'shop.wasm'", guest("spin5").display());
    shop.write("naru.toml", &format!("migrations = 'sql'\nhost = ['toml.example.com']\n{build}"));
    let error = shop.deploy(".", &[]).refused();
    assert!(error.contains("naru.toml, line 2: unknown key `host`: did you mean `hosts`?"), "{error}");

    shop.write(
        "naru.toml",
        &format!("migrations = 'sql'\nhosts = ['toml.example.com']\nenv.A = 'file'\n{build}"),
    );
    shop.write("sql/1.sql", "CREATE TABLE t AS SELECT 1 AS a");
    shop.write(".env", "export B=\"Hello there\" # note");
    let error = shop.deploy(".", &["--dry-run"]).refused();
    assert!(error.contains("is not built") && !shop.dir.join("shop.wasm").exists(), "{error}");
    fs::copy(guest("spin5"), shop.dir.join("shop.wasm")).unwrap();
    let plan = shop.deploy(".", &["--secret", "C=hunter2", "--dry-run"]);
    assert!(plan.stdout.contains("kind: ConfigMap") && !plan.stderr.contains("hunter2"), "{plan:?}");
    assert!(!plan.ok().contains("hunter2"));
    let url = shop.deploy(".", &["--env-file", &shop.path(".env"), "--secret", "C=hunter2"]).ok();
    assert!(url.starts_with("http://toml.example.com"), "{url}");
    let read =
        "env | A\nenv | B\nenv | C\nsqlite | open | default\nsqlite | query | SELECT group_concat(a) FROM t";
    assert_eq!(call(&url, read).await, "file\nHello there\nhunter2\nok\nText(\"1\")");

    shop.write("naru.toml", &format!("migrations = 'sql'\n{build}"));
    shop.write("sql/2.sql", "INSERT INTO t VALUES (2)");
    let url = shop.deploy(".", &["--unset", "C"]).ok();
    assert!(url.starts_with(&format!("http://shop.{}.localhost", shop.namespace)), "{url}");
    assert_eq!(call(&url, read).await, "none\nHello there\nnone\nok\nText(\"1,2\")");
}

#[tokio::test]
async fn a_changed_setting_is_tried_in_a_canary_promoted_and_rolled_back() {
    let shop = Fixture::start();
    fs::copy(sample("hello"), shop.dir.join("shop.wasm")).unwrap();
    let url = shop.deploy("shop.wasm", &["--env", "GREETING=old"]).ok();
    let responds = async |expected: &[&str]| {
        eventually(&format!("the greetings are {expected:?}"), async || {
            let mut greetings = BTreeSet::new();
            for _ in 0..20 {
                greetings.insert(call(&url, "").await);
            }
            if greetings.iter().eq(expected) { Ok(()) } else { Err(format!("{greetings:?}")) }
        })
        .await;
    };
    shop.deploy("shop.wasm", &["--env", "GREETING=new", "--canary", "50"]).ok();
    responds(&["new", "old"]).await;
    shop.namespace.naru(&["promote", "shop"]).ok();
    responds(&["new"]).await;
    shop.namespace.naru(&["rollback", "shop"]).ok();
    responds(&["old"]).await;
}

#[tokio::test]
async fn a_spin_application_gets_its_variables_and_named_stores() {
    let shop = Fixture::start();
    fs::copy(guest("spin5"), shop.dir.join("web.wasm")).unwrap();
    let manifest = "
        spin_manifest_version = 2
        application.name = 'shop'
        trigger.http = [{ route = '/...', component = 'web' }, { route = '/pages', component = 'pages' }]
        variables.token.required = true
        [component.pages]
        source = 'web.wasm'
        [component.web]
        source = 'web.wasm'
        variables.token = '{{ token }}'
        key_value_stores = ['cache', 'carts']
        ai_models = ['llama2-chat']
        build.command = 'false'";
    shop.write("spin-prod.toml", manifest);
    shop.write("naru.toml", "env.GREETING = 'hi'\nstores.carts = 'shared'");
    assert!(shop.deploy("spin-prod.toml", &[]).refused().contains("`false` failed"));

    let flags = ["--no-build", "--secret", "TOKEN=t", "--allow-missing", "fermyon:spin/llm"];
    let refused = shop.deploy("spin-prod.toml", &flags[..3]).refused();
    assert!(refused.contains("the component web imports fermyon:spin/llm@2.0.0"), "{refused}");
    let deployed = shop.deploy("spin-prod.toml", &flags);
    assert!(deployed.stderr.contains("no effect in Naru: component.*.ai_models"), "{deployed:?}");
    let script =
        "env | GREETING\nvariable | token\nkv | cache | set | a | own\nkv | carts | set | a | common";
    let url = deployed.ok();
    assert_eq!(call(&url, script).await, "hi\nt\nok\nok");
    let pages = format!("{}/pages", url.trim().trim_end_matches('/'));
    let seen = call(&pages, "env | GREETING\nenv | TOKEN\nvariable | token").await;
    assert!(seen.starts_with("hi\nnone\nerror"), "{seen}");
    assert_eq!(shop.namespace.naru(&["kv", "get", "a", "--store", "shop.cache"]).ok(), "own");
    assert_eq!(shop.namespace.naru(&["kv", "get", "a", "--store", "shared"]).ok(), "common");
}

#[tokio::test]
async fn a_wasmcloud_project_is_built_and_a_spin_dependency_gets_only_what_it_inherits() {
    let shop = Fixture::start();
    fs::create_dir_all(shop.dir.join("pages/.wash")).unwrap();
    let build = format!(
        "build: {{command: 'cp \"$GUEST\" out.wasm', env: {{GUEST: '{}'}}, component_path: out.wasm}}",
        guest("spin5").display()
    );
    shop.write("pages/.wash/config.yaml", &build);
    assert_eq!(call(&shop.deploy("pages", &["--env", "A=wash"]).ok(), "env | A").await, "wash");

    fs::write(shop.dir.join("web.wasm"), wat::parse_str(DELEGATING).unwrap()).unwrap();
    let manifest = "
        spin_manifest_version = 2
        application.name = 'shop'
        trigger.http = [{ route = '/...', component = 'web' }]
        [component.web]
        source = 'web.wasm'
        environment.A = 'private'
        variables.colour = 'green'
        [component.web.dependencies.'shop:pages']
        path = 'pages/out.wasm'
        export = 'wasi:http/incoming-handler@0.2.0'
        inherit_configuration = ['variables']";
    shop.write("spin.toml", manifest);
    assert_eq!(call(&shop.deploy(".", &[]).ok(), "variable | colour\nenv | A").await, "green\nnone");
}

#[tokio::test]
async fn a_program_without_http_runs_without_a_route() {
    let shop = Fixture::start();
    fs::copy(sample("worker"), shop.dir.join("worker.wasm")).unwrap();
    shop.write("naru.toml", "args = ['tick', '600']\nbuild.output = 'worker.wasm'");
    assert_eq!(shop.deploy(".", &[]).ok(), "");
    let kubectl = shop.namespace.kubectl();
    assert_eq!(kubectl.field("application/shop", ".spec.expose"), "None");
    assert_eq!(kubectl.field("deployment/shop", ".status.readyReplicas"), "1");
    assert_eq!(kubectl.run(&["get", "httproutes", "-o", "name"]).ok(), "");
}
