use std::fs;

use clap::Parser;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use naru_application::{Application, workerd::Workerd};
use serde_json::Value;
use tempfile::TempDir;

use super::*;
use crate::{
    build::BuildOptions,
    flags::DeploymentArgs,
    program::{Missing, Program, Trigger, WorkerdUse},
};

#[derive(Parser)]
struct CommandLine {
    source: String,
    #[command(flatten)]
    settings: DeploymentArgs,
}

/// An application `web`, and the directory of its project.
struct Fixture {
    dir: TempDir,
    data_use: DataUse,
    existing: Existing,
    notes: String,
}

impl Fixture {
    fn new(data_use: DataUse) -> Self {
        let fixture = Self {
            dir: tempfile::tempdir().unwrap(),
            data_use,
            existing: Existing::default(),
            notes: String::new(),
        };
        fs::create_dir(fixture.dir.path().join("sql")).unwrap();
        fixture.write("sql/1.sql", "SELECT 1");
        fixture.write("package.json", r#"{"scripts": {"build": "true"}}"#);
        fixture
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.dir.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Deploys the project with this `naru.toml`, if any. `@` in `flags` is its directory. Returns the spec without its
    /// image and kind.
    fn deploy(&mut self, file: Option<&str>, flags: &str) -> Result<Value, String> {
        self.deploy_source("@", file, flags)
    }

    /// As [`Self::deploy`], for any source, from the project's directory.
    fn deploy_source(&mut self, source: &str, file: Option<&str>, flags: &str) -> Result<Value, String> {
        let _ = fs::remove_file(self.dir.path().join("naru.toml"));
        if let Some(text) = file {
            self.write("naru.toml", text);
        }
        let line = format!("deploy {source} {flags}").replace('@', self.dir.path().to_str().unwrap());
        let args = CommandLine::try_parse_from(line.split_whitespace()).unwrap();
        let name = ApplicationName::new("shop", "web").unwrap();
        let target = Target {
            name: &name,
            image: "web:v1".into(),
            data_use: &self.data_use,
            existing: Some(&self.existing),
        };
        let inputs = Source::open(&args.source)
            .and_then(|source| source.with_nearby_project(self.dir.path(), None))
            .and_then(|source| Inputs::of_deployment(&source, &args.settings));
        let needs = inputs
            .and_then(|inputs| {
                inputs.check_bindings(&self.existing, &inputs.services().collect())?;
                Needs::derive(&inputs, &target)
            })
            .map_err(|error| format!("{error:#}"))?;

        let mut spec = json!(needs.spec);
        spec.as_object_mut().unwrap().retain(|key, _| key != "image" && key != "program");
        let mut application = Application::new("shop", "web", needs.spec);
        application.metadata.annotations = Some(needs.annotations);
        self.existing.application = Some(application);
        self.existing.secret_names.retain(|name| !needs.removed_secrets.contains(name));
        self.existing.secret_names.extend(needs.secrets.into_keys());
        self.existing.secret_names.extend(needs.runtime_config.map(|_| RUNTIME_CONFIG_KEY.to_owned()));
        self.notes = needs.notes.join("\n");
        Ok(spec)
    }

    #[track_caller]
    fn check(&mut self, file: Option<&str>, flags: &str, expected: Value) {
        assert_eq!(self.deploy(file, flags), Ok(expected));
    }

    #[track_caller]
    fn check_refused(&mut self, file: Option<&str>, flags: &str, expected: &str) {
        let error = self.deploy(file, flags).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }

    #[track_caller]
    fn check_note(&self, expected: &str) {
        assert!(self.notes.contains(expected), "{}", self.notes);
    }
}

fn wasm(trigger: Trigger, sqlite: bool, blobs: bool) -> DataUse {
    DataUse::Wasm {
        sqlite,
        blobs,
        is_spin: false,
        volumes: Vec::new(),
        trigger,
        crons: Vec::new(),
        needs_nats: false,
        secret_scopes: SecretScopes::default(),
        missing: Vec::new(),
    }
}

fn service() -> Fixture {
    Fixture::new(wasm(Trigger::Http, false, false))
}

fn linux(volumes: &[&str]) -> Fixture {
    Fixture::new(DataUse::Linux {
        volumes: volumes.iter().map(ToString::to_string).collect(),
        ports: Vec::new(),
    })
}

#[test]
fn a_worker_is_refused_until_each_binding_is_there_or_waived() {
    for (wrangler, refusal, flags) in [
        ("ai.binding = 'AI'", "the binding AI of `ai`", "--allow-missing AI"),
        (
            "durable_objects.bindings = [{ name = 'A', class_name = 'Room', script_name = 'game' }]\ninvented = [{ binding = 'B' }]",
            "the binding A of `durable_objects`, the binding B of `invented` (a Durable Object cannot",
            "--allow-missing A --allow-missing B",
        ),
        (
            "services = [{ binding = 'A', service = 'a', entrypoint = 'E' }]",
            "`services.entrypoint`",
            "--allow-missing A",
        ),
        ("services = [{ binding = 'A', service = 'auth' }]", "the application auth", "--allow-missing A"),
        ("secrets.required = ['KEY']", "requires secrets", "--secret KEY=VALUE"),
    ] {
        let mut web = service();
        web.write("wrangler.toml", &format!("main = 'a.js'\n{wrangler}"));
        web.check_refused(None, "", refusal);
        web.check_refused(None, "", flags);
        web.deploy(None, flags).unwrap();
        web.deploy(None, "").unwrap();
        assert!(!web.notes.contains("matches no"), "{}", web.notes);
    }
    let mut web = service();
    web.write("wrangler.toml", "main = 'a.js'\nenv.production.r2_buckets = [{ binding = 'FILES' }]");
    web.check_refused(None, "", "--environment production");
}

#[test]
fn no_deployment_hides_durable_objects_or_gives_them_to_another_class() {
    let mut web = service();
    let mut deploy = |migrations: &str, classes: &[&str]| {
        let classes = classes.iter().map(|class| class.split_once('=').unwrap_or((class, class)));
        let classes = classes.map(|(key, name)| (key.into(), name.into())).collect();
        web.data_use = DataUse::Workerd(WorkerdUse::with(Workerd { classes, ..Workerd::default() }));
        web.write("wrangler.toml", &format!("main = 'a.js'\nmigrations = [{migrations}]"));
        web.deploy(None, "")?;
        let application = web.existing.application.as_mut().unwrap();
        let record = json!({ "number": 1, "state": "Good", "version": application.spec.version });
        application.status = serde_json::from_value(json!({ "version": 1, "history": [record] })).unwrap();
        Ok::<_, String>(())
    };
    deploy("{ new_classes = ['A'] }", &["A"]).unwrap();
    let refusal = deploy("{ new_classes = ['B'] }", &["B"]).unwrap_err();
    assert!(refusal.contains("created as the class A"), "{refusal}");
    deploy("{ renamed_classes = [{ from = 'A', to = 'B' }] }", &["A=B", "C"]).unwrap();
    let refusal = deploy("{ new_classes = ['A', 'B', 'C'] }", &["A", "B", "C"]).unwrap_err();
    assert!(refusal.contains("created as the class A"), "{refusal}");
    deploy("{ deleted_classes = ['A', 'C'] }", &[]).unwrap();
    deploy("", &[]).unwrap();
    let refusal = deploy("{ new_classes = ['A'] }", &["A"]).unwrap_err();
    assert!(refusal.contains("has deleted the class A"), "{refusal}");
    deploy("{ deleted_classes = ['A'] }, { new_classes = ['A'] }", &["A~1=A"]).unwrap();
    web.write(
        "stores.toml",
        "[blob_store]\ntype = 's3'\nbucket = 'b'\nregion = 'r'\naccess_key = 'a'\nsecret_key = 's'",
    );
    web.check_refused(None, "--runtime-config @/stores.toml", "only the cluster's blobs");
}

#[test]
fn a_service_means_one_replica_that_never_idles() {
    let mut web = service();
    web.check(None, "--replicas 3", json!({ "replicas": 3 }));
    web.data_use = wasm(Trigger::WithService { and_http: true }, false, false);
    web.check_refused(None, "--replicas 2", "web has a service: leave out --replicas");
    web.check_refused(None, "--idle-timeout 1m", "web has a service: leave out --idle-timeout");
    web.check(None, "", json!({}));
    web.check_note("one replica and never idles");
}

#[test]
fn a_workloads_secret_neither_replaces_the_users_nor_reaches_other_components() {
    let mut web = service();
    fs::create_dir(web.dir.path().join(".wash")).unwrap();
    web.write(
        ".wash/config.yaml",
        "dev: {components: [{name: a, file: a, environment: {secretFrom: [a]}}]}\nsecrets: {a: {inline: {A: dev}}}",
    );
    web.check(None, "--env A=live", json!({ "env": { "A": "live" } }));
    web.check(None, "", json!({ "env": { "A": "live" } }));
    for (flags, note) in [
        ("--unset A", "sets the secrets A"),
        ("", "sets the secrets A"),
        ("--secret A=live", ""),
        ("", "A keeps the value that you set"),
        ("--unset A", "sets the secrets A"),
    ] {
        web.check(None, flags, json!({}));
        web.check_note(note);
    }
    web.write(".wash/config.yaml", "build: {command: make}");
    web.existing.application.as_mut().unwrap().spec.version.image = "web:v0".into();
    web.check_refused(None, "", "remove it with --unset A");
    web.check(None, "--unset A", json!({}));
}

#[test]
fn a_secret_stays_with_its_components_until_it_is_removed_or_given_to_all() {
    let mut web = service();
    let build = |web: &mut Fixture, manifest: Value| {
        let DataUse::Wasm { secret_scopes, .. } = &mut web.data_use else { unreachable!() };
        *secret_scopes = serde_json::from_value(manifest).unwrap();
    };
    let recorded =
        |web: &Fixture| json!(SecretScopes::of(web.existing.application.as_ref().unwrap()).restricted);
    let may_set = |web: &Fixture, key: &str| {
        check_new_secrets(web.existing.application.as_ref().unwrap(), [&key.to_owned()]).is_ok()
    };
    for flags in ["--unset A", "--secret A=2"] {
        build(&mut web, json!({ "components": ["a", "b"], "restricted": { "A": ["a"], "B": [] } }));
        web.check(None, "--secret A=1", json!({}));
        assert!(may_set(&web, "B") && may_set(&web, "NATS_URL") && !may_set(&web, "C"));

        build(&mut web, json!({ "components": ["a"] }));
        web.check(None, "", json!({}));
        assert_eq!(recorded(&web), json!({ "A": ["a"] }));
        assert!(may_set(&web, "C"));

        build(&mut web, json!({ "components": ["a", "b"] }));
        web.check_refused(None, "", "remove it with --unset A");
        web.check(None, flags, json!({}));
        assert_eq!(recorded(&web), json!({}));
    }
}

#[test]
fn a_workload_needs_its_open_values_and_its_server_once() {
    let mut web = service();
    let DataUse::Wasm { needs_nats, .. } = &mut web.data_use else { unreachable!() };
    *needs_nats = true;
    fs::create_dir(web.dir.path().join(".wash")).unwrap();
    web.write(
        ".wash/config.yaml",
        "workload: {environment: {secretFrom: [a]}}\nsecrets: {a: {fromEnv: [NARU_A, NARU_B]}}",
    );
    web.check_refused(None, "", "--secret NARU_A=VALUE --secret NARU_B=VALUE");
    web.check_refused(None, "--secret NARU_A=1 --secret NARU_B=2", "--secret NATS_URL=");
    web.check(None, "--secret NARU_A=1 --secret NARU_B=2 --secret NATS_URL=nats://a", json!({}));
    web.check_refused(None, "--secret NATS_URL=nats://localhost:4222", "names localhost");
    web.check(None, "", json!({}));
}

#[test]
fn a_workload_without_a_service_has_no_server_on_localhost() {
    let mut web = service();
    fs::create_dir(web.dir.path().join(".wash")).unwrap();
    let config = "workload: {config: {NEXT: 'http://localhost:8001/'}}";
    web.write(".wash/config.yaml", &format!("{config}\ndev: {{service_file: a.wasm}}"));
    web.check(None, "", json!({}));
    web.write(".wash/config.yaml", config);
    web.check_refused(None, "", "give --env NEXT=URL");
    web.check(None, "--env NEXT=http://next", json!({ "env": { "NEXT": "http://next" } }));
}

#[test]
fn each_key_reaches_the_spec_and_leaves_it_with_the_file() {
    let file = "
        expose = 'public'
        hosts = ['Shop.example.com']
        tls-secret = 'own'
        port = 80
        args = ['-v']
        health-path = '/healthz'
        queues = [{ name = 'mail', max-attempts = 3 }]
        schedules = [{ name = 'nightly', cron = '0 3 * * *', time-zone = 'Europe/Berlin' }]
        env = { A = 1, 'b.c' = 'x' }
        stores.cache = 'shared'
        send-to = ['orders.mail']
        limits = { memory = '64Mi', cpu = 2, request-timeout = '30s' }
        scaling = { replicas = 3, idle-timeout = '10s', scale-to-zero = true }
        pod-template-patch.spec.nodeSelector.disk = 'fast'";
    let expected = json!({
        "expose": "Public", "hosts": ["shop.example.com"], "tls": { "secretName": "own" }, "port": 80, "args": ["-v"],
        "healthPath": "/healthz", "env": { "A": "1", "b.c": "x" }, "keyValueStores": { "cache": "shared" },
        "limits": { "memory": "64Mi", "cpu": "2", "requestTimeout": "30s" },
        "queues": [{ "name": "mail", "maxAttempts": 3 }], "sendTo": { "orders.mail": "orders.mail" },
        "schedules": [{ "name": "nightly", "cron": "0 3 * * *", "timeZone": "Europe/Berlin" }],
        "replicas": 3, "idleTimeout": "10s", "scaleToZero": true,
        "podTemplatePatch": { "spec": { "nodeSelector": { "disk": "fast" } } },
    });
    let mut web = service();
    web.check(Some(file), "", expected.clone());
    web.check(None, "", expected);
    web.check(Some(""), "", json!({}));
}

#[test]
fn a_flag_wins_once_over_the_file_and_otherwise_stays_until_it_is_unset() {
    let (mut web, file) = (service(), Some("env.A = 'file'"));
    let limits = json!({ "memory": "64Mi" });
    web.check(
        file,
        "-e A=flag -e B=flag --memory 64Mi",
        json!({ "env": { "A": "flag", "B": "flag" }, "limits": limits }),
    );
    assert_eq!(web.notes, "--env overrides `env.A` of naru.toml this time");
    web.check(file, "", json!({ "env": { "A": "file", "B": "flag" }, "limits": limits }));
    assert_eq!(web.notes, "");
    web.check(file, "--unset A --unset B --unset ABSENT --unset limits.memory", json!({}));
    web.check(file, "", json!({ "env": { "A": "file" } }));
    web.check(None, "-e A=flag", json!({ "env": { "A": "flag" } }));
    web.check(Some(""), "", json!({ "env": { "A": "flag" } }));
}

#[test]
fn autoscaling_takes_effect_or_is_refused() {
    let (mut web, file) = (service(), Some("max-replicas = 4\nscaling.target-requests = 5"));
    web.check(file, "", json!({ "maxReplicas": 4, "targetRequests": 5 }));
    web.check_refused(file, "--replicas 5", "cannot have 5 replicas");
    web.check_refused(file, "--expose tcp", "no HTTP requests to scale on");
    web.check_refused(Some("scaling.target-requests = 5"), "", "has no `max-replicas`");
    web.check(Some(""), "--idle-timeout 5s", json!({ "idleTimeout": "5s" }));
    web.check(None, "--replicas 3", json!({ "replicas": 3, "idleTimeout": "5s" }));
    linux(&["/data"]).check_refused(file, "", "can have no autoscaler");
    web.check_refused(Some("replicas = 4"), "", "belongs in the table [scaling]");
    web.check_refused(Some("scaling.max-replicas = 4"), "", "belongs at the top of the file");
}

#[test]
fn the_second_replica_of_a_server_is_announced_once() {
    let announces = |web: &mut Fixture, flags: &str| {
        web.deploy(None, flags).unwrap();
        web.notes.contains("give --replicas 1")
    };
    let mut web = linux(&[]);
    assert!(announces(&mut web, "") && !announces(&mut web, ""));
    for flags in [
        "--replicas 1",
        "--scale-to-zero",
        "--idle-timeout 5s",
        "--expose tcp --no-storage",
        "--storage-path /a",
    ] {
        assert!(!announces(&mut linux(&[]), flags), "{flags}");
    }
    assert!(!announces(&mut linux(&["/data"]), "") && !announces(&mut service(), ""));
}

#[test]
fn no_secret_hides_a_variable_unnoticed() {
    let mut web = service();
    web.check_refused(None, "-e A=1 --secret A=2", "both a variable and a secret");
    web.check(None, "-e A=1", json!({ "env": { "A": "1" } }));
    web.check(None, "--secret A=2", json!({}));
    web.check_refused(None, "-e A=3", "A is a secret");
    web.check(Some("env.A = '4'"), "", json!({ "env": { "A": "4" } }));
    web.check_note("the secret A hides the variable");
    web.check(None, "-e A=5 --unset A", json!({ "env": { "A": "5" } }));
    assert!(web.existing.secret_names.is_empty());

    web.existing.named_secret_keys.insert("A".into(), "vault".into());
    web.check_refused(None, "-e A=6", "A comes from the Secret vault");
    web.check(None, "", json!({ "env": { "A": "5" } }));
    web.check_note("the Secret vault hides the variable A");
}

#[test]
fn migrations_never_go_stale() {
    service().check_refused(
        None,
        "--migrations @/sql",
        "imports no SQLite interface: leave out --migrations",
    );
    let (mut web, file) = (Fixture::new(wasm(Trigger::Http, true, false)), Some("migrations = 'sql'"));
    let first = web.deploy(None, "--migrations @/sql").unwrap();
    web.check_refused(None, "", "give --migrations again");
    web.check(file, "", first.clone());
    web.write("sql/2.sql", "SELECT 2");
    let second = web.deploy(file, "").unwrap();
    assert_ne!(second["migrations"], first["migrations"]);
    web.check(None, "", second);
    web.check_note("keeps the migrations of its last deployment");
    web.check(Some(""), "", json!({}));
}

#[test]
fn djangos_release_command_stays_until_it_is_replaced_or_declined() {
    let mut web = Fixture::new(wasm(Trigger::Http, true, false));
    fs::remove_file(web.dir.path().join("package.json")).unwrap();
    web.write("manage.py", "");
    web.write("settings.py", "DATABASES = {}");
    web.write("wsgi.py", "application = None");
    let first = web.deploy(None, "").unwrap();
    let options: Value = serde_json::from_str(first["release"][3].as_str().unwrap()).unwrap();
    assert_eq!(options, json!({ "owner": "shop/web", "entry": "wsgi:application", "manage": null }));

    let serve = |web: &mut Fixture| {
        web.existing.application.as_mut().unwrap().status =
            serde_json::from_value(json!({ "version": 1 })).unwrap();
    };
    web.write("wsgi.py", "app = None");
    serve(&mut web);
    assert!(web.deploy(None, "").unwrap()["release"][3].as_str().unwrap().contains("wsgi:app\""));

    let declined = |web: &Fixture| json!(web.existing.recorded(DECLINED));
    for flags in ["--unset release --unset migrations", ""] {
        assert_eq!(web.deploy(None, flags).unwrap()["release"], Value::Null);
        assert_eq!(declined(&web), json!(["migrations", "release"]));
    }
    assert_eq!(web.deploy(Some("release = 'own'"), "").unwrap()["release"], json!(["own"]));
    assert_eq!(declined(&web), json!(["migrations"]));
    serve(&mut web);
    assert_eq!(web.deploy(Some(""), "").unwrap()["release"], Value::Null);
}

#[test]
fn a_python_package_s_only_schema_is_found_unless_the_project_has_a_release_command() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("blog")).unwrap();
    fs::write(dir.path().join("blog/__init__.py"), "import sqlite3\ndef create_app(): pass").unwrap();
    fs::write(dir.path().join("blog/schema.sql"), "CREATE TABLE post (id)").unwrap();
    let flags = CommandLine::parse_from(["deploy", "."]).settings.program;
    let find =
        || Source::open(dir.path().to_str().unwrap()).unwrap().plan().unwrap().unapplied_schema(&flags);
    assert!(find().unwrap().only_migrations().unwrap().contains_key("schema.sql"));
    fs::write(dir.path().join("naru.toml"), "release = 'flask init-db'").unwrap();
    assert!(find().is_none());
}

#[test]
fn the_runtime_configuration_is_checked_and_leaves_with_its_key() {
    let (mut web, file) = (service(), Some("runtime-config = 'config'"));
    web.write("config", "key_value_store.cache = { type = 'spin', path = 'a.db' }");
    web.check(file, "", json!({}));
    web.check_note("key_value_store.cache.path of the runtime configuration has no effect");
    assert!(web.existing.secret_names.contains(RUNTIME_CONFIG_KEY));
    web.check(Some(""), "", json!({}));
    assert!(web.existing.secret_names.is_empty());
    web.write("config", "\nkey_value_store.cache = 'redis://:hunter2@a'");
    let error = web.deploy(file, "").unwrap_err();
    assert!(error.contains("line 2") && !error.contains("hunter2"), "{error}");
}

#[test]
fn a_program_without_http_gets_no_port_and_takes_no_site_offline() {
    let command = || wasm(Trigger::Command, false, false);
    let mut worker = Fixture::new(wasm(Trigger::Messages { and_http: false }, false, false));
    worker.check_refused(None, "--port 80", "leave out --port");
    worker.check_refused(None, "--expose public", "only subscribes to messages");
    worker.check(None, "", json!({ "expose": "None" }));
    worker.data_use = command();
    worker.check(None, "", json!({ "expose": "None" }));
    worker.check(None, "--expose tcp --port 5432", json!({ "expose": "TCP", "port": 5432 }));
    Fixture::new(command()).check(None, "--port 80", json!({ "port": 80 }));

    let mut web = service();
    web.check(None, "--host a.example", json!({ "hosts": ["a.example"] }));
    web.data_use = command();
    web.check_refused(None, "", "would take the application offline");
    web.check(None, "--expose none", json!({ "expose": "None" }));
    web.check_note("its setting `hosts` is removed");
}

#[test]
fn a_setting_without_effect_is_refused_by_its_origin() {
    service().check_refused(
        Some("hosts = ['a.example']"),
        "--expose private",
        "leave out `hosts` in naru.toml",
    );
    service().check_refused(None, "--storage 5Gi", "need no claim: name a directory with --storage-path");
    service().check_refused(
        None,
        "--storage-path /.naru",
        "need no claim: leave /.naru out of --storage-path",
    );
    service().check_refused(Some("storage.paths = ['/a']"), "--no-storage", "`storage.paths` in naru.toml");
    linux(&[]).check_refused(Some("queues = [{ name = 'a' }]"), "--expose tcp", "call an HTTP handler");
    linux(&[]).check_refused(None, "--request-timeout 1s", "Linux image: leave out --request-timeout");
    linux(&[]).check_refused(Some("stores.a = 'b'"), "", "leave out `stores.a` in naru.toml");
    linux(&[]).check_refused(Some("migrations = 'sql'"), "", "leave out `migrations` in naru.toml");
    linux(&[]).check_refused(None, "--scale-to-zero=false --idle-timeout 5s", "cannot idle in place");
    let trigger = Trigger::Messages { and_http: true };
    let mut spin = Fixture::new(DataUse::Wasm {
        sqlite: false,
        blobs: false,
        is_spin: true,
        volumes: Vec::new(),
        trigger,
        crons: Vec::new(),
        needs_nats: false,
        secret_scopes: SecretScopes::default(),
        missing: Vec::new(),
    });
    spin.check_refused(None, "--storage-path /data", "see no volumes");
    spin.check_refused(None, "--idle-timeout 5s", "never idle");
    spin.check_refused(None, "-- a", "get no arguments");
}

#[test]
fn a_hyperdrive_binding_needs_its_secret() {
    let mut web = service();
    web.write("package.json", "{}");
    web.write("index.js", "export default { fetch() {} }");
    web.write("wrangler.toml", "main = 'index.js'\nhyperdrive = [{ binding = 'PG', id = '1' }]");
    web.check_refused(None, "", "give --secret PG=postgres://");
    web.check_refused(None, "--secret PG=postgres://localhost/shop", "names localhost");
    web.check(None, "--secret PG=postgres://db/shop", json!({}));
    web.check(None, "", json!({}));
}

#[test]
fn a_redis_server_that_no_kv_namespace_would_use_is_refused() {
    let mut web = service();
    web.write("package.json", "{}");
    web.write("index.js", "export default { fetch() {} }");
    web.write("wrangler.toml", "main = 'index.js'\nkv_namespaces = [{ binding = 'NOTES', id = '1' }]");
    let file = Some("runtime-config = 'stores.toml'");
    web.write("stores.toml", "key_value_store.default = { type = 'redis', url = 'redis://db' }");
    web.check_refused(file, "", "which are NOTES");
    web.write("stores.toml", "key_value_store.NOTES = { type = 'redis', url = 'redis://db' }");
    web.check(file, "", json!({}));
}

#[test]
fn the_saved_plan_of_a_private_projects_assets_does_not_publish_them() {
    let mut web = service();
    fs::create_dir(web.dir.path().join("dist")).unwrap();
    web.write("dist/index.html", "");
    let plan = crate::Plan::detect(&web.dir.path().join("dist")).unwrap().unwrap();
    web.write("dist/naru.toml", &plan.report().unwrap().to_string());
    let file = Some("name = 'shop'\nexpose = 'private'");
    let error = web.deploy_source("@/dist", file, "").unwrap_err();
    assert!(error.contains("would be public"), "{error}");
}

#[test]
fn a_server_on_localhost_stops_a_deployment() {
    let mut web = Fixture::new(wasm(Trigger::Http, false, false));
    let mut deploy = |hosts: &str, url: &str, flags: &str| {
        let manifest =
            format!("variables.db.default = '{url}'\ncomponent.web.allowed_outbound_hosts = [{hosts}]");
        web.write("spin.toml", &manifest);
        web.deploy(None, flags).err().unwrap_or_default()
    };
    assert!(deploy("'mysql://localhost', 'https://*'", "", "").contains("mysql only on localhost"));
    for other in ["mysql://db", "*://db:3306", "{{ db }}", "mysql://localhost.example.com"] {
        assert_eq!(deploy(&format!("'mysql://localhost', '{other}'"), "http://localhost", ""), "");
    }
    assert!(deploy("'http://localhost:3000', 'redis://db'", "", "").contains("give --port 3000"));
    assert_eq!(deploy("'http://localhost:3000', 'https://example.com'", "", ""), "");
    assert_eq!(deploy("'http://localhost:3000'", "", "--port 3000"), "");
    let url = "postgresql://ada:secret@127.0.0.1:5432/shop";
    assert!(deploy("", url, "").ends_with("give --secret DB=URL"));
    assert_eq!(deploy("", url, "--secret SPIN_VARIABLE_DB=postgres://db"), "");
    assert_eq!(deploy("", url, ""), "");
    web.write("spin.toml", &format!("component.web.variables.db = '{url}'"));
    assert!(web.deploy(None, "").unwrap_err().starts_with("\"db\" in the manifest"));
}

#[test]
fn databases_and_blobs_get_no_claim() {
    let mut web = Fixture::new(wasm(Trigger::Http, true, true));
    web.check(None, "--no-storage", json!({}));
    web.check_note("web keeps its SQLite databases and blobs");
    web.check(None, "--replicas 2", json!({ "replicas": 2 }));
}

#[test]
fn a_cron_trigger_is_a_schedule_beside_those_of_the_file_until_it_leaves_the_manifest() {
    let (mut web, file) = (service(), "schedules = [{ name = 'own', cron = '@daily' }]");
    let DataUse::Wasm { crons, .. } = &mut web.data_use else { unreachable!() };
    crons.push(
        serde_json::from_value(json!({ "name": "tick", "component": "a", "cron": "@hourly" })).unwrap(),
    );
    let (own, tick) =
        (json!({ "name": "own", "cron": "@daily" }), json!({ "name": "tick", "cron": "@hourly" }));
    web.check_refused(Some(&file.replace("own", "tick")), "", "has the name of a cron trigger");
    for file in [Some(file), Some(file), None] {
        web.check(file, "", json!({ "schedules": [own, tick] }));
    }
    web.data_use = DataUse::WasmImage;
    web.check(Some(file), "", json!({ "schedules": [own, tick] }));
    web.data_use = wasm(Trigger::Http, false, false);
    web.check(None, "", json!({ "schedules": [own] }));
}

#[test]
fn volumes_and_named_directories_stay_kept() {
    let mut db = linux(&["/a", "/b/c"]);
    let kept = json!({ "storage": { "paths": ["/b", "/a"] } });
    db.check(Some("storage.paths = ['/b']"), "", kept.clone());
    db.check(Some(""), "", kept);
    db.check_note("has the only copy of the files in /b and files in /a");
    db.check(None, "--unset storage.paths --no-storage", json!({}));

    let patch =
        "pod-template-patch.spec.containers = [{ name = 'main', volumeMounts = [{ mountPath = '/b' }] }]";
    assert_eq!(db.deploy(Some(patch), "").unwrap()["storage"], json!({ "paths": ["/a"] }));
}

#[test]
fn a_left_over_claim_is_used_again_with_its_size() {
    let claim = |annotations: Value| {
        let spec = json!({ "resources": { "requests": { "storage": "2Gi" } } });
        serde_json::from_value::<PersistentVolumeClaim>(
            json!({ "metadata": { "annotations": annotations }, "spec": spec }),
        )
        .ok()
    };
    let mut db = linux(&[]);
    db.existing.claim = claim(json!({ "naru.dev/storage-paths": r#"["/data"]"# }));
    db.check_refused(None, "--storage 5Gi", "has 2Gi already");
    db.check(None, "", json!({ "storage": { "paths": ["/data"] } }));

    db.existing = Existing { claim: claim(json!({})), ..Existing::default() };
    db.check(None, "", json!({}));
    db.check_note("which this one does not use");
}

#[test]
fn a_tcp_server_without_a_volume_is_refused_until_its_storage_is_settled() {
    linux(&[]).check_refused(None, "--expose tcp", "would lose its files");
    for flags in ["--expose tcp --no-storage", "--expose tcp --storage-path /data"] {
        linux(&[]).deploy(None, flags).unwrap();
    }
    linux(&["/data"]).deploy(None, "--expose tcp").unwrap();
}

#[test]
fn an_unread_image_is_refused_until_its_storage_is_settled() {
    let mut db = Fixture::new(DataUse::Unknown { reason: "denied".into() });
    db.check_refused(None, "", "cannot read the image of web (denied)");
    db.check(None, "--no-storage", json!({}));
    db.check_note("cannot check the imports of the image (denied)");
    db.check(Some("storage.paths = ['/data']"), "", json!({ "storage": { "paths": ["/data"] } }));
    // Its VOLUME may have moved.
    db.check_refused(None, "", "--storage-path, or give --no-storage");
    db.data_use = linux(&["/v2"]).data_use;
    db.check(None, "", json!({ "storage": { "paths": ["/data", "/v2"] } }));
    db.check_note("the files in /data stay there");
    Fixture::new(DataUse::WasmImage).check_refused(None, "", "cannot be downloaded");
}

#[test]
fn an_image_or_a_file_gets_the_settings_of_its_project() {
    let file = Some("name = 'web'\nexpose = 'private'\nenv.A = '1'");
    for [own, other] in [["example.com/team/web:r1", "other:r1"], ["@/web.wasm", "@/other.wasm"]] {
        let mut web = service();
        web.write("web.wasm", "");
        web.write("other.wasm", "");
        // Naru could not build this project.
        fs::remove_file(web.dir.path().join("package.json")).unwrap();
        assert!(web.deploy_source(other, file, "").unwrap_err().contains("give --name web"));
        assert_eq!(web.deploy_source(other, file, "--expose public").unwrap()["env"], Value::Null);
        let spec = web.deploy_source(own, file, "").unwrap();
        assert_eq!(spec, json!({ "expose": naru_application::Exposure::Private, "env": { "A": "1" } }));
        assert_eq!(web.notes, "");
    }
}

#[test]
fn a_directory_of_assets_is_no_more_public_than_the_project_around_it() {
    for (name, text) in [
        ("naru.toml", "name = 'web'\nexpose = 'private'"),
        ("wrangler.toml", "name = 'web'\nmain = 'a.js'\nworkers_dev = false"),
    ] {
        let mut web = service();
        web.write(name, text);
        for dir in ["dist", "web"] {
            fs::create_dir(web.dir.path().join(dir)).unwrap();
            web.write(&format!("{dir}/index.html"), "");
        }
        let file = (name == "naru.toml").then_some(text);
        assert!(web.deploy_source("@/dist", file, "").unwrap_err().contains("give --name web"), "{name}");
        let spec = web.deploy_source("@/web", file, "").unwrap();
        assert_eq!(spec["expose"], json!(naru_application::Exposure::Private), "{name}");
    }
}

#[tokio::test]
async fn a_directory_of_assets_has_the_rules_of_other_hosts_around_it() {
    let web = service();
    fs::create_dir(web.dir.path().join("dist")).unwrap();
    web.write("dist/index.html", "");
    web.write("dist/pay.csv", "");
    web.write(".vercelignore", "dist/*.csv");
    // This would be reported if the file were published.
    web.write("vercel.json", r#"{"redirects": [{"source": "/pay.csv", "destination": "/"}]}"#);
    web.write("netlify.toml", "headers = [{ values.Basic-Auth = 'kim:word' }]");
    let source = Source::open(web.dir.path().join("dist").to_str().unwrap()).unwrap();
    let options =
        BuildOptions { mode: crate::BuildMode::LastResult, flags: &ProgramArgs::default(), linux: None };
    let program = source.build(options).await.unwrap().program;
    assert_eq!(program.access_keys.keys().collect::<Vec<_>>(), ["../netlify.toml:headers.values.Basic-Auth"]);
}

#[test]
fn a_session_uses_outside_stores_only_by_its_flag() {
    let web = service();
    let live = "key_value_store.carts = { type = 'redis', url = 'redis://live' }\nsqlite_database.other.type = 'spin'\n\
                blob_store = { type = 's3', endpoint = 'http://live', bucket = 'live', access_key = 'a', secret_key = 'b' }";
    web.write("live.toml", live);
    web.write("naru.toml", "runtime-config = 'live.toml'");
    let source = Source::open(web.dir.path().to_str().unwrap()).unwrap();
    let config = |runtime_config| {
        let flags = ProgramArgs { runtime_config, ..ProgramArgs::default() };
        Inputs::of_session(&source, &flags).unwrap().runtime_config.unwrap()
    };
    let own: Value = toml::from_str(&config(None)).unwrap();
    let stores = json!({ "key_value_store": { "carts": { "type": "spin" } }, "sqlite_database": { "other": { "type": "spin" } } });
    assert_eq!(own, stores);
    assert_eq!(config(Some(web.dir.path().join("live.toml"))), live);
}

fn service_without(imports: Option<&[&str]>) -> Fixture {
    let mut web = service();
    let DataUse::Wasm { missing, .. } = &mut web.data_use else { unreachable!() };
    let imports = imports.map(|names| names.iter().map(ToString::to_string).collect());
    missing.push(Missing { importer: "web.wasm".into(), imports });
    web
}

#[test]
fn each_missing_import_needs_a_waiver_of_its_name() {
    let mut web = service_without(Some(&["a:b/c@1.0.0#send", "env::accept with another signature"]));
    let both = "--allow-missing a:b/c --allow-missing env::accept";
    web.check_refused(None, "", "web.wasm imports a:b/c@1.0.0#send, env::accept with");
    web.check_refused(Some("allow-missing = ['a:b/c']"), "", both);
    let file = |name: &str| format!("allow-missing = ['env::accept', '{name}']");
    for name in ["a:b", "a:b/c@1", "a:b/c@2.0.0", "a:b/c@1.0.0#other", "*", ""] {
        web.check_refused(Some(&file(name)), "", &format!("names {name}, which matches no missing import"));
    }
    for name in ["a:b/c", "a:b/c@1.0.0", "a:b/c@1.0.0#send"] {
        web.check(Some(&file(name)), "", json!({}));
        web.check_note("`allow-missing` in naru.toml allows that, but such a call fails");
    }
    web.check(None, &format!("{both} --allow-missing x"), json!({}));
    web.check_note(&format!("names x, which matches no missing import: give only {both}"));

    service_without(Some(&["env::'$(id)"])).check_refused(None, "", r"--allow-missing 'env::'\''$(id)'");
    let mut late = service_without(None);
    late.check(None, "--allow-missing x", json!({}));
    late.check_note("cannot check the imports of web.wasm");
    assert!(!late.notes.contains("matches no"), "{}", late.notes);
}

#[test]
fn a_waiver_lasts_until_it_is_unset_or_leaves_the_file() {
    let mut web = service_without(Some(&["a:b/c"]));
    web.check(None, "--allow-missing a:b/c", json!({}));
    web.check(Some(""), "", json!({}));
    web.check_refused(None, "--unset allow-missing", "imports a:b/c");
    web.check(Some("allow-missing = ['a:b/c']"), "", json!({}));
    web.check(None, "", json!({}));
    web.check_refused(Some(""), "", "imports a:b/c");
}

#[test]
fn a_static_site_is_a_stateless_service_without_the_settings_of_a_handler() {
    let mut site = Fixture::new(wasm(Trigger::Http, false, false));
    site.check(None, "--env A=1", json!({ "env": { "A": "1" } }));
    site.data_use = wasm(Trigger::StaticSite, false, false);
    site.check_refused(None, "--env B=1", "is a static site, which runs no code: leave out --env");
    site.check_refused(None, "--secret B=1", "leave out --secret");
    site.check_refused(Some("migrations = 'sql'"), "", "leave out `migrations` in naru.toml");
    site.check_refused(Some("[[queues]]\nname = 'mail'"), "", "leave out `queues` in naru.toml");
    site.check(None, "", json!({}));
    site.check_note("its setting `env.A` is removed");
    let program = site.existing.application.unwrap().spec.version.program;
    assert_eq!(program, Some(naru_application::ProgramKind::Stateless));
}

#[test]
fn the_port_follows_the_image_until_the_user_chooses_one() {
    let mut web = linux(&[]);
    let mut port = |ports: &[u16], file: Option<&str>, flags: &str| {
        web.data_use = DataUse::Linux { volumes: Vec::new(), ports: ports.to_vec() };
        web.deploy(file, flags).unwrap()["port"].as_u64()
    };
    assert_eq!(port(&[80, 443], None, ""), Some(80));
    assert_eq!(port(&[3000], None, ""), Some(3000));
    assert_eq!(port(&[3000], Some("port = 81"), ""), Some(81));
    assert_eq!(port(&[3000], Some(""), ""), Some(3000));
    assert_eq!(port(&[3000], None, "--port 82"), Some(82));
    assert_eq!(port(&[3000], None, ""), Some(82));
    assert_eq!(port(&[3000], None, "--unset port"), Some(3000));
    assert_eq!(port(&[3000], None, "--expose none"), None);
}

#[test]
fn a_snapshot_of_python_cannot_get_a_variable_that_its_build_has_read() {
    let mut web = service();
    web.write("pyproject.toml", "tool.naru.build = 'componentize-py componentize app'");
    web.write("app.py", "KEY = os.environ.get('KEY', 'dev')");
    web.check(None, "", json!({}));
    assert!(!web.notes.contains("import"), "{}", web.notes);
    for (file, flags) in [(None, "--secret KEY=1"), (None, "--env KEY=1"), (Some("env.KEY = '1'"), "")] {
        web.check_refused(file, flags, "KEY would have no effect, since app.py, line 1 reads it");
    }
    web.check(None, "--secret OTHER=1", json!({}));
    web.check_note("during an import does not see OTHER");
    web.write("app.py", "os.getenv('OTHER')");
    web.check_refused(None, "", "OTHER would have no effect");
    web.check(None, "--unset OTHER", json!({}));
}

#[test]
fn a_directory_is_never_an_image() {
    // Tests run in the package's directory.
    assert!(Source::open("templates").err().unwrap().to_string().contains("has no project"));
}

#[test]
fn a_project_changes_between_webassembly_and_linux_only_with_the_flag() {
    let mut web = service();
    web.deploy(None, "").unwrap();
    let container = || DataUse::of_linux_image(&[], &[]);
    for (data_use, is_change) in [
        (container(), true),
        (container(), false),
        (wasm(Trigger::Command, false, false), true),
        (wasm(Trigger::Http, false, false), false),
    ] {
        let application = web.existing.application.as_mut().unwrap();
        let record = json!({ "number": 1, "state": "Good", "version": application.spec.version });
        application.status = serde_json::from_value(json!({ "version": 1, "history": [record] })).unwrap();
        web.data_use = data_use;
        if is_change {
            web.check_refused(None, "", "give --change-kind");
        }
        web.deploy(None, if is_change { "--change-kind" } else { "" }).unwrap();
    }
}

#[test]
fn the_port_of_a_server_and_its_variable_must_agree() {
    server(&[EXPRESS]).check_refused(None, "--port 3000 --env PORT=5000", "PORT names another");
}

const EXPRESS: (&str, &str) = ("package.json", r#"{"dependencies": {"express": "5"}}"#);
const FASTAPI: (&str, &str) = ("main.py", "from fastapi import FastAPI\napp = FastAPI()");
const NODE_SQLITE: (&str, &str) = ("db.js", "require('node:sqlite')");

fn server(files: &[(&str, &str)]) -> Fixture {
    let web = linux(&[]);
    for (name, text) in files {
        web.write(name, text);
    }
    web
}

#[test]
fn a_new_server_that_seems_to_keep_data_gets_a_volume_for_its_files() {
    let (kept, none) = (json!(["/app"]), Value::Null);
    for (files, flags, expected) in [
        (&[EXPRESS, NODE_SQLITE][..], "", &kept),
        (&[EXPRESS], "--secret DB=sqlite:///a", &kept),
        (&[EXPRESS, NODE_SQLITE, ("a.js", "new Database(':memory:')")], "", &none),
        (&[EXPRESS, NODE_SQLITE, ("a.js", "new Database(':memory:'); new Database(file)")], "", &kept),
        (&[EXPRESS, ("db.js", "fs.writeFileSync('./db.json', text)")], "", &kept),
        (&[FASTAPI, ("store.py", "open(base / 'notes.json', 'w')")], "", &kept),
        (&[EXPRESS, NODE_SQLITE], "--storage-path /app/uploads", &kept),
        (&[EXPRESS, NODE_SQLITE], "--storage-path /data", &json!(["/data"])),
        (&[EXPRESS, NODE_SQLITE], "--no-storage", &none),
        (&[EXPRESS, ("scripts/list.js", "fs.writeFileSync('list.json', text)")], "", &none),
    ] {
        let mut web = server(files);
        for _ in 0..2 {
            assert_eq!(web.deploy(None, flags).unwrap()["storage"]["paths"], *expected, "{files:?} {flags}");
        }
    }
}

#[test]
fn a_deployed_server_gets_a_volume_only_on_request() {
    let mut web = server(&[EXPRESS]);
    web.deploy(None, "").unwrap();
    web.check_note("the files in /app are read-only");
    web.write(NODE_SQLITE.0, NODE_SQLITE.1);
    web.check_refused(None, "", "db.js uses SQLite, but web was deployed without a volume");
    assert!(web.deploy(None, "--no-storage").unwrap()["storage"].is_null());
    web.deploy(None, "--storage-path /app").unwrap();
    assert_eq!(web.deploy(None, "").unwrap()["storage"]["paths"], json!(["/app"]));
}

#[test]
fn python_as_webassembly_is_refused_if_it_seems_to_keep_data_in_a_file() {
    let mut web = service();
    web.write("app.py", "from flask import Flask\napp = Flask(__name__)\nopen('notes.json', 'w')");
    web.check_refused(None, "", "app.py, line 3 seems to keep data in notes.json");
    web.check_refused(None, "", "`kind = \"python-linux\"`");
    web.deploy(None, "--no-storage").unwrap();
}

#[test]
fn no_volume_hides_a_file_of_python_as_webassembly() {
    let mut web = service();
    web.write("app.py", "from flask import Flask\napp = Flask(__name__)");
    web.write("data/cities.json", "[]");
    web.deploy(None, "--storage-path /app/uploads").unwrap();
    web.check_refused(None, "--storage-path /app/data", "would hide data/cities.json");
    web.write(".naruignore", "data");
    web.deploy(None, "--storage-path /app/data").unwrap();
}

#[test]
fn a_database_outside_the_project_is_refused_with_steps_that_settle_it() {
    let code = ("db.js", "new Database(process.env.DB || '../data/x.db')");
    server(&[EXPRESS, code]).check_refused(None, "", "db.js names the database /data/x.db");
    for flags in ["--storage-path /data", "--env DB=x.db", "--allow-missing outside-database"] {
        server(&[EXPRESS, code]).deploy(None, flags).unwrap();
    }
    let mut web = server(&[FASTAPI]);
    web.check_refused(None, "--secret URL=sqlite:///../x.db", "the variable URL names the database /x.db");
}

#[test]
fn a_worker_without_workers_dev_gets_no_url_that_the_user_has_not_chosen() {
    let mut web = Fixture::new(wasm(Trigger::Http, false, false));
    let mut exposure = |wrangler: &str, flags: &str| {
        web.write("wrangler.toml", &format!("main = 'a.js'\n{wrangler}"));
        web.deploy(None, flags).map(|spec| spec["expose"].as_str().unwrap_or("Public").to_owned())
    };
    let (private, routed) = ("workers_dev = false", "workers_dev = false\nroute = 'a.test/*'");
    assert_eq!(exposure("", "").unwrap(), "Public");
    assert_eq!(exposure(private, "").unwrap(), "Private");
    assert_eq!(exposure("", "").unwrap(), "Public");
    assert!(exposure(routed, "").unwrap_err().contains("`workers_dev = false`"));
    assert_eq!(exposure(routed, "--host a.test").unwrap(), "Public");
    assert_eq!(exposure(private, "--unset hosts").unwrap(), "Private");
    assert_eq!(exposure(private, "--expose public").unwrap(), "Public");
    assert_eq!(exposure(private, "").unwrap(), "Public");

    let mut web = Fixture::new(wasm(Trigger::Http, false, false));
    web.write("wrangler.toml", "name = 'web'\nmain = 'a.js'\nworkers_dev = false");
    assert_eq!(web.deploy_source("web:r1", None, "").unwrap()["expose"], "Private");
}

/// A project whose Compose service has these `keys`, and whose image exposes the port 8000.
fn composed(keys: &str, volumes: &[&str]) -> Fixture {
    let volumes = volumes.iter().map(ToString::to_string).collect();
    let web = Fixture::new(DataUse::Linux { volumes, ports: vec![8000] });
    web.write("Dockerfile", "FROM a");
    web.write("compose.yaml", &format!("services: {{web: {{build: ., {keys}}}}}"));
    web
}

#[test]
fn a_port_that_compose_does_not_publish_gets_no_url_that_the_user_has_not_chosen() {
    for (keys, is_private) in [
        ("ports: ['80:8000']", false),
        ("ports: [8000], expose: [8000]", false),
        ("ports: ['0.0.0.0:80:8000', '127.0.0.1:9229:9229']", false),
        ("ports: ['[::]:80:8000']", false),
        ("ports: ['${PORT}:${PORT}']", false),
        ("network_mode: host", false),
        ("ports: ['127.0.0.1:80:8000']", true),
        ("ports: ['127.0.0.1::8000', '53:53/udp']", true),
        ("ports: ['[::1]:80:8000']", true),
        ("ports: ['::1:80:8000']", true),
        ("ports: ['${BIND:-127.0.0.1}:80:8000']", true),
        ("ports: [{target: 8000, host_ip: 127.0.0.1}]", true),
        ("ports: ['22:2222', '127.0.0.1:80:8000']", true),
        ("expose: [8000]", true),
        ("restart: always", true),
    ] {
        let spec = composed(keys, &[]).deploy(None, "").unwrap();
        assert_eq!(spec["expose"] == "Private", is_private, "{keys}");
    }
    let private = || composed("expose: [8000]", &[]);
    assert_ne!(private().deploy(None, "--host a.test").unwrap()["expose"], "Private");
    assert_eq!(private().deploy_source("web:r1", Some("name = 'web'"), "").unwrap()["expose"], "Private");

    let mut web = private();
    web.deploy(None, "").unwrap();
    web.check_note("give --expose public");
    fs::remove_file(web.dir.path().join("compose.yaml")).unwrap();
    assert_eq!(web.deploy(Some(""), "").unwrap()["expose"], "Private");
    assert_ne!(web.deploy(None, "--expose public").unwrap()["expose"], "Private");
}

#[test]
fn a_new_application_needs_the_services_that_its_compose_file_starts() {
    let with = |keys: &str, db: &str| {
        let web = composed("ports: [8000]", &[]);
        let own = format!("web: {{build: ., ports: [8000], {keys}}}");
        web.write("compose.yaml", &format!("services: {{{own}, db: {{image: postgres, {db}}}}}"));
        web
    };
    let keys = "environment: {DB_HOST: db, DB_USER: shop, MODE: fast}";
    let mut web = with(keys, "environment: [POSTGRES_PASSWORD=a], volumes: ['data:/data']");
    let command = "`naru deploy postgres:latest --app db --expose tcp --storage-path /data --secret POSTGRES_PASSWORD=VALUE`";
    web.check_refused(None, "", command);
    web.check_refused(None, "", "then give --secret DB_HOST=VALUE --secret DB_USER=VALUE with");
    web.check_refused(None, "--env DB_HOST=db --env DB_USER=shop", command);
    web.deploy(None, "--env DB_HOST=db.example.com --env DB_USER=shop").unwrap();
    web.deploy(None, "").unwrap();

    let mut web = with("depends_on: [db]", "command: other");
    web.check_refused(None, "", "deploy db as an application of its own");
    web.deploy(None, "--allow-missing db").unwrap();
    assert!(!web.notes.contains("matches no"), "{}", web.notes);
    with("links: ['db:other'], env_file: .env", "restart: always").check_refused(
        None,
        "",
        "--secret NAME=VALUE",
    );
    for keys in ["environment: [DB_NAME=db]", "depends_on: {db: {condition: service_completed_successfully}}"]
    {
        with(keys, "restart: always").deploy(None, "").unwrap();
    }
}

#[test]
fn a_new_server_needs_another_database_than_that_on_localhost() {
    let with = |code: &str| {
        let web = linux(&[]);
        web.write("package.json", r#"{"dependencies": {"express": "5"}}"#);
        web.write("server.js", code);
        web
    };
    let code = "connect(process.env.DB || 'mongodb://localhost:27017/shop')";
    with(code).check_refused(None, "", "then give --secret DB=URL");
    with("connect(`postgres://a:b@127.0.0.1/shop`)").check_refused(None, "", "read its URL from a variable");
    for flags in ["--secret DB=mongodb://db/shop", "--allow-missing localhost"] {
        with(code).deploy(None, flags).unwrap();
    }
    with("console.log('http://localhost:3000')").deploy(None, "").unwrap();
}

#[test]
fn a_new_worker_does_not_send_its_visitors_to_a_route_that_it_lacks() {
    let worker = || {
        let web = service();
        let keys =
            "routes = [{ pattern = 'a.example', custom_domain = true }]\nvars.URL = 'https://a.example/'";
        web.write("wrangler.toml", &format!("main = 'index.js'\n{keys}\nvars.HELP = 'https://b.example'"));
        web.write("index.js", "export default { fetch }");
        web
    };
    worker().check_refused(None, "", "the variable URL leads to a.example");
    for flags in ["--host a.example", "--env URL=http://web.localhost", "--allow-missing URL"] {
        worker().deploy(None, flags).unwrap();
    }
}

#[test]
fn a_new_application_needs_the_variables_of_its_example_file() {
    let worker = |keys: &str| {
        let web = service();
        web.write("package.json", "{}");
        web.write("wrangler.toml", &format!("main = 'index.js'\n{keys}"));
        web.write("index.js", "export default { fetch: (_, env) => sign(env.KEY) }");
        web.write(".dev.vars.example", "KEY=");
        web
    };
    let server = || {
        let web = linux(&[]);
        web.write("package.json", r#"{"dependencies": {"express": "5"}}"#);
        web.write("server.js", "sign(process.env.KEY)");
        web.write(".env.example", "KEY=");
        web
    };
    worker("").check_refused(None, "", "give --secret KEY=VALUE");
    worker("vars.KEY = 'a'").deploy(None, "").unwrap();
    server().check_refused(None, "", ".env.example lists KEY");
    for flags in ["--secret KEY=a", "--env KEY=a", "--allow-missing KEY"] {
        let mut web = server();
        web.deploy(None, flags).unwrap();
        assert!(!web.notes.contains("matches no missing import"), "{}", web.notes);
        web.deploy(None, "").unwrap();
    }
}

#[test]
fn a_compose_file_gives_a_deployed_application_neither_another_exposure_nor_its_first_claim() {
    let (keys, flags) = ("expose: [8000], volumes: ['data:/data']", "--replicas 1 --storage-path /data");
    let deployed = || {
        let mut web = composed("ports: [8000]", &[]);
        web.check(None, "--replicas 2", json!({ "port": 8000, "replicas": 2 }));
        Fixture { existing: web.existing, ..composed(keys, &["/data"]) }
    };
    let mut web = deployed();
    web.check(None, "", json!({ "port": 8000, "replicas": 2 }));
    web.check_note("give --storage-path /data");
    assert_eq!(web.deploy(None, flags).unwrap()["storage"]["paths"], json!(["/data"]));
    assert_eq!(web.deploy(None, "").unwrap()["storage"]["paths"], json!(["/data"]));

    let mut web = deployed();
    web.write("Dockerfile", "FROM a\nVOLUME [\"/data/\"]");
    assert_eq!(web.deploy(None, "--replicas 1").unwrap()["storage"]["paths"], json!(["/data"]));
    assert_eq!(composed(keys, &["/data"]).deploy(None, "").unwrap()["storage"]["paths"], json!(["/data"]));
}

#[test]
fn an_image_follows_a_wrangler_file_that_naru_cannot_build_and_stops_for_a_broken_one() {
    let deploy = |files: &[(&str, &str)], file: Option<&str>| {
        let mut web = service();
        for (name, text) in files {
            web.write(name, text);
        }
        web.deploy_source("web:r1", file, "").map(|spec| spec["expose"].clone())
    };
    let python = ("wrangler.toml", "name = 'web'\nmain = 'a.py'\nworkers_dev = false");
    assert_eq!(deploy(&[python], None).unwrap(), "Private");
    assert_eq!(deploy(&[python, ("Dockerfile", "")], Some("name = 'web'")).unwrap(), "Private");
    for file in [None, Some("name = 'web'")] {
        let error = deploy(&[("wrangler.toml", "workers_dev = false\nmain =")], file).unwrap_err();
        assert!(error.contains("wrangler.toml, line 2"), "{error}");
    }
    let error = deploy(&[("package.json", "{")], Some("expose = 'private'")).unwrap_err();
    assert!(error.contains("package.json, line 1: this is not JSON"), "{error}");
}

#[test]
fn a_deployment_takes_no_shortened_name() {
    let web = service();
    web.write("package.json", r#"{"name": "2026-report", "scripts": {"build": "true"}}"#);
    web.write("3d.wasm", "");
    for text in ["@", "@/3d.wasm", "example.com/2048:v1"] {
        let text = text.replace('@', web.dir.path().to_str().unwrap());
        let open = |name| Source::open(&text).unwrap().with_nearby_project(web.dir.path(), name);
        assert!(open(None).err().unwrap().to_string().contains("--name"), "{text}");
        open(Some("web")).unwrap();
    }
}

#[test]
fn an_unknown_key_of_a_foreign_manifest_needs_a_waiver() {
    for (file, text, key) in [
        ("wrangler.toml", "main = 'a.js'\nfirewall = true", "firewall"),
        ("spin.toml", "application.firewall = true", "application.firewall"),
    ] {
        let mut web = Fixture::new(wasm(Trigger::Http, false, false));
        web.write(file, text);
        web.check_refused(None, "", &format!("does not support `{key}` of {file}"));
        web.deploy(Some(&format!("allow-missing = ['{key}']")), "").unwrap();
        assert!(web.notes.contains("has no effect") && !web.notes.contains("matches no"), "{}", web.notes);
    }
}

#[test]
fn a_python_that_the_project_excludes_needs_a_waiver_and_a_developer_s_pin_does_not() {
    let check = |(name, text): (&str, &str), flags: &str| {
        let web = service();
        web.write("app.py", "app = Flask()");
        web.write(name, text);
        let args = CommandLine::try_parse_from(format!("deploy . {flags}").split_whitespace()).unwrap();
        let source = Source::open(web.dir.path().to_str().unwrap()).unwrap();
        let mut inputs = Inputs::of_deployment(&source, &args.settings).unwrap();
        let artifact = Artifact::observe(Program::of_image("web").unwrap(), source.plan().unwrap(), None);
        inputs.add_artifact(&artifact.unwrap()).unwrap();
        inputs.check_bindings(&web.existing, &BTreeSet::new()).map_err(|error| error.to_string())
    };
    for file in [
        ("pyproject.toml", "project.requires-python = '>=3.10,<3.13'"),
        ("pyproject.toml", "tool.poetry.dependencies.python = '~3.12'"),
        ("Pipfile", "requires.python_version = '3.12'"),
    ] {
        let error = check(file, "").unwrap_err();
        assert!(error.contains("would run on 3.14") && error.contains("python:3.12-slim"), "{error}");
        check(file, "--allow-missing requires-python").unwrap();
    }
    check(("pyproject.toml", "project.requires-python = '>=3.10'"), "").unwrap();
    check((".python-version", "3.12"), "").unwrap();
}
