//! `naru new` and `naru dev`.

use std::{
    fs,
    path::Path,
    process::Command,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use naru_tests::{
    Cluster, Foreground, Namespace,
    applications::{Guest, assert_matches},
    eventually, guest, is_soak, javascript, naru_binary, naru_command, rust_template,
};

/// Its build copies `version.txt` to the file that the guest reads, unless that says `broken` or `endless`.
const MANIFEST: &str = r#"
spin_manifest_version = 2
application.name = "notes"
trigger.http = [{ route = "/...", component = "notes" }]

[component.notes]
source = "notes.wasm"
files = [{ source = "site", destination = "/site" }]
sqlite_databases = ["default"]
key_value_stores = ["default"]
build.command = """
case $(cat version.txt) in
  broken) echo 'error: it is broken' >&2; exit 1 ;;
  endless) sleep 600 & echo "compiler $!"; wait ;;
esac
mkdir -p site && cp version.txt site/"""
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn naru_dev_swaps_versions_without_losing_a_request_or_data() {
    let namespace = Namespace::create();
    let project = namespace.temp_dir().join("project");
    fs::create_dir(&project).unwrap();
    fs::write(project.join("spin.toml"), MANIFEST).unwrap();
    fs::write(project.join(".gitignore"), "/site\n").unwrap();
    fs::copy(guest("spin5"), project.join("notes.wasm")).unwrap();
    let save = |version: &str| fs::write(project.join("version.txt"), version).unwrap();
    save("one");
    // The store that the application has when it is deployed.
    namespace.naru(&["kv", "put", "key", "live", "--store", "notes"]).ok();
    let mut command = naru_command();
    command.args(["dev", "--port", "0", "--sqlite", "CREATE TABLE t (a)"]).current_dir(&project);
    let mut dev = Foreground::start(command.env("KUBECONFIG", namespace.kubeconfig()));
    let notes = Guest::at(&dev.address().await);
    let version = "read | /site/version.txt";
    let open = ("sqlite2 | open | default", "ok");
    notes.check(&[(version, "one"), open, ("sqlite2 | query | INSERT INTO t VALUES (7)", "*")]).await;
    notes.check(&[("kv | default | set | key | trial", "ok")]).await;
    assert_eq!(namespace.naru(&["kv", "get", "key", "--store", "notes"]).ok(), "live");
    assert_eq!(namespace.kubectl().run(&["get", "services", "-o", "name"]).ok(), "");

    let is_done = AtomicBool::new(false);
    let load = async |client: reqwest::Client| {
        while !is_done.load(Relaxed) {
            let request = client.post(format!("http://{}/", notes.address)).body("sleep | 20");
            request.send().await.unwrap().error_for_status().unwrap().text().await.unwrap();
        }
    };
    let edit = async {
        for text in ["two", "three"] {
            save(text);
            dev.address().await;
            notes.check(&[(version, text), (&format!("print | this is {text}"), "ok")]).await;
            dev.prints(&format!("this is {text}")).await;
        }
        save("broken");
        dev.prints("error: it is broken").await;
        dev.prints("the last version keeps running").await;
        let kubectl = namespace.kubectl();
        eventually("the old versions are gone", async || {
            let pods = kubectl.run(&["get", "pods", "-o", "name"]).ok();
            if pods.lines().count() == 1 { Ok(()) } else { Err(pods) }
        })
        .await;
        is_done.store(true, Relaxed);
    };
    // One client keeps its connection, and one does not.
    let keeping = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    tokio::join!(load(keeping), load(namespace.http()), edit);
    notes.check(&[(version, "three"), open, ("sqlite2 | query | SELECT a FROM t", "Integer(7)")]).await;
    notes.check(&[("kv | default | get | key", "trial")]).await;

    save("endless");
    let compiler = dev.prints("compiler ").await;
    assert_eq!(dev.stop(), Some(0), "{}", dev.output());
    eventually("nothing is left", async || {
        let kinds = "pods,services,configmaps,persistentvolumeclaims";
        let left =
            namespace.kubectl().run(&["get", kinds, "-l", "app.kubernetes.io/managed-by", "-o", "name"]).ok();
        // A process that has exited has no command line, even if nobody has waited for it.
        let left = left + &fs::read_to_string(format!("/proc/{compiler}/cmdline")).unwrap_or_default();
        let stores = namespace.naru(&["kv", "ls", "--stores"]).ok();
        if left.is_empty() && !stores.contains("naru-owned") { Ok(()) } else { Err(left + &stores) }
    })
    .await;
}

const SHOP_MANIFEST: &str = r#"
spin_manifest_version = 2
application.name = "shop"
trigger.http = [{ route = "/...", component = "shop" }]
component.shop = { source = "shop.wasm", sqlite_databases = ["default"], key_value_stores = ["cache", "carts"] }
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn naru_dev_follows_the_project_file_and_stays_off_live_stores() {
    let namespace = Namespace::create();
    let project = namespace.temp_dir().join("project");
    fs::create_dir_all(project.join("migrations")).unwrap();
    fs::copy(guest("spin5"), project.join("shop.wasm")).unwrap();
    let write = |name: &str, text: &str| {
        // The watcher must not see half a file.
        fs::write(project.join(".new"), text).unwrap();
        fs::rename(project.join(".new"), project.join(name)).unwrap();
    };
    let settings = |currency: &str| {
        let rest = "migrations = 'migrations'\nruntime-config = 'runtime.toml'\nstores.carts = 'shared'";
        write("naru.toml", &format!("env.CURRENCY = '{currency}'\n{rest}"));
    };
    settings("EUR");
    write("spin.toml", SHOP_MANIFEST);
    write("runtime.toml", "llm_compute.type = 'spin'");
    write("migrations/1_table.sql", "CREATE TABLE t (a)");
    for store in ["shop.cache", "shared"] {
        namespace.naru(&["kv", "put", "key", "live", "--store", store]).ok();
    }
    let mut command = naru_command();
    command.args(["dev", "--port", "0", "--secret", "API_KEY=hunter2", "--env", "SPIN_VARIABLE_HIDDEN=1"]);
    let mut dev = Foreground::start(command.current_dir(&project).env("KUBECONFIG", namespace.kubeconfig()));
    let shop = Guest::at(&dev.address().await);
    shop.check(&[
        ("env | CURRENCY", "EUR"),
        ("variable | currency", "EUR"),
        ("env | API_KEY", "hunter2"),
        ("variable | api_key", "hunter2"),
        ("env | SPIN_VARIABLE_HIDDEN", "none"),
        ("kv | cache | get | key", "none"),
        ("kv | carts | get | key", "none"),
        ("kv | cache | set | key | trial", "ok"),
        ("kv | carts | get | key", "none"),
        ("kv | carts | set | key | trial", "ok"),
    ])
    .await;
    assert!(!namespace.kubectl().run(&["get", "pods", "-o", "yaml"]).ok().contains("hunter2"));
    eventually("the pod's warning is printed", async || {
        if dev.output().contains("no effect here: llm_compute") { Ok(()) } else { Err(dev.output()) }
    })
    .await;

    settings("KRW");
    dev.address().await;
    shop.check(&[("env | CURRENCY", "KRW"), ("kv | carts | get | key", "trial")]).await;
    write("migrations/2_row.sql", "INSERT INTO t VALUES (7)");
    dev.address().await;
    shop.check(&[("sqlite2 | open | default", "ok"), ("sqlite2 | query | SELECT a FROM t", "Integer(7)")])
        .await;

    assert_eq!(dev.stop(), Some(0), "{}", dev.output());
    assert_eq!(dev.output().matches("no effect here: llm_compute").count(), 1, "{}", dev.output());
    for store in ["shop.cache", "shared"] {
        assert_eq!(namespace.naru(&["kv", "get", "key", "--store", store]).ok(), "live");
    }
    eventually("the session's Secret and stores are gone", async || {
        let left = namespace
            .kubectl()
            .run(&["get", "secrets", "-l", "app.kubernetes.io/managed-by", "-o", "name"])
            .ok();
        let stores = namespace.naru(&["kv", "ls", "--stores"]).ok();
        if left.is_empty() && !stores.contains("naru-owned") { Ok(()) } else { Err(left + &stores) }
    })
    .await;
}

const JOBS: &str = r#"
name = "jobs"
build.output = "jobs.wasm"
[[queues]]
name = "mail"
[[schedules]]
name = "tick"
cron = "* * * * * *"
body = "sqlite | open | default\nsqlite | query | CREATE TABLE IF NOT EXISTS ticks AS SELECT 'ran'\nprint | the schedule has run"
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn naru_dev_has_schedules_queues_and_databases_of_its_own() {
    let namespace = Namespace::create();
    let project = namespace.temp_dir().join("project");
    fs::create_dir(&project).unwrap();
    fs::copy(guest("spin5"), project.join("jobs.wasm")).unwrap();
    fs::write(project.join("naru.toml"), JOBS).unwrap();
    let mut command = naru_command();
    command.args(["dev", "--port", "0"]).current_dir(&project);
    let mut dev = Foreground::start(command.env("KUBECONFIG", namespace.kubeconfig()));
    let owner = dev.prints("reach its data with --app ").await;
    dev.prints("the schedule has run").await;

    assert!(namespace.naru(&["db", "sql", "SELECT * FROM ticks", "--app", &owner]).ok().contains("ran"));
    assert!(!namespace.naru(&["db", "ls", "--app", "jobs"]).ok().contains("default"));
    let queues = || {
        namespace.kubectl().run(&["get", "queues.naru.dev", "-o", "jsonpath={.items[*].metadata.name}"]).ok()
    };
    assert_eq!(queues(), format!("{owner}.mail {owner}.schedule.tick"));

    assert_eq!(dev.stop(), Some(0), "{}", dev.output());
    eventually("the Queues are gone", async || {
        let left = queues();
        if left.is_empty() { Ok(()) } else { Err(left) }
    })
    .await;
}

#[test]
fn a_missing_toolchain_is_named_with_the_command_that_installs_it() {
    let dir = tempfile::tempdir().unwrap();
    for (language, hint) in
        [("rust", "*rustup*--target wasm32-wasip2`\n"), ("js", "*install npm`*"), ("python", "*-venv`*")]
    {
        let naru = |args: &[&str]| {
            let output = naru_command().args(args).current_dir(&dir).env("PATH", "").output().unwrap();
            assert_matches(&String::from_utf8_lossy(&output.stderr), hint);
            output.status.code()
        };
        assert_eq!(naru(&["new", language, "--language", language]), Some(0));
        assert_eq!(naru(&["dev", language]), Some(1));
    }
}

/// A template, and what a user does with it.
struct Template<'a> {
    language: &'a str,
    /// The file with the greeting.
    source: &'a str,
    test: &'a str,
    variables: Vec<(String, String)>,
}

/// Creates a project and runs it, then edits it, breaks it, and runs its tests.
async fn develop(template: Template<'_>, prepare: impl FnOnce(&Path)) {
    let cluster = Cluster::start();
    let name = format!("new-{}", template.language);
    let project = cluster.temp_dir().join(&name);
    cluster.naru(&["new", project.to_str().unwrap(), "--language", template.language]).ok();
    prepare(&project);
    let command = |program: &Path, args: &[&str]| {
        let mut command = Command::new(program);
        command.args(args).current_dir(&project).envs(template.variables.clone());
        command.env("KUBECONFIG", cluster.kubeconfig());
        command
    };
    let mut dev = Foreground::start(&mut command(&naru_binary(), &["dev", "--port", "0"]));
    // The first build of a template other than Rust's downloads its tools.
    dev.deadline = Duration::from_mins(if is_soak() { 10 } else { 2 });
    let service = Guest::at(&dev.address().await);
    assert_eq!(service.call("").await, format!("Hello from {name}! This is visit 1.\n"));
    dev.prints("GET /").await;

    let source = project.join(template.source);
    let edited = fs::read_to_string(&source).unwrap().replace("Hello from", "Howdy from");
    fs::write(&source, &edited).unwrap();
    dev.address().await;
    assert_eq!(service.call("").await, format!("Howdy from {name}! This is visit 2.\n"));

    fs::write(&source, format!("{edited}\n(((")).unwrap();
    dev.prints(template.source.trim_start_matches("src/")).await; // The compiler's error.
    dev.prints("the last version keeps running").await;
    assert_eq!(service.call("").await, format!("Howdy from {name}! This is visit 3.\n"));
    assert_eq!(dev.stop(), Some(0));
    assert!(!dev.output().contains("naru: warning"), "{}", dev.output());

    fs::write(&source, edited).unwrap();
    assert!(fs::read_to_string(project.join("README.md")).unwrap().contains(template.test));
    if is_soak() {
        let tested = command(Path::new("sh"), &["-c", template.test]).output().unwrap();
        assert!(tested.status.success(), "{tested:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rust_template_builds_and_runs() {
    let variables = rust_template::variables();
    let template = Template { language: "rust", source: "src/lib.rs", test: "cargo test", variables };
    develop(template, rust_template::lock_versions).await;
}

// The following tests take minutes, and download their tools. The gate leaves out tests whose names end in `_in_soak`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_javascript_template_builds_and_runs_in_soak() {
    develop_with_npm("js", "src/index.js").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_typescript_template_builds_and_runs_in_soak() {
    develop_with_npm("ts", "src/index.ts").await;
}

async fn develop_with_npm(language: &str, source: &str) {
    naru_test_needs::programs(&["npm"]);
    let (name, cache) = javascript::cache_home();
    let variables = vec![(name.into(), cache.display().to_string())];
    develop(Template { language, source, test: "npm test", variables }, |_| ()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_python_template_builds_and_runs_in_soak() {
    naru_test_needs::programs(&["python3"]);
    let (name, cache) = javascript::cache_home();
    let variables = vec![(name.into(), cache.display().to_string())];
    let test = "python3 -m venv .venv && .venv/bin/pip install flask && .venv/bin/python -m unittest";
    develop(Template { language: "python", source: "app.py", test, variables }, |_| ()).await;
}
