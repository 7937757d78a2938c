//! Servers without a Dockerfile, on stand-ins for the official base images.

use std::{fs, path::PathBuf};

use naru_tests::{
    CommandOutput, Namespace, eventually, finish,
    javascript::Site,
    linux::{image, push, run},
    naru_command, needs_tools, tool,
};
use reqwest::Method;

/// It listens on localhost, at a fixed port. It is stopped in the middle of its response to `/stop`.
const FIXED_PORT: &str = "require('http').createServer((request, response) => {
  if (request.url !== '/stop') return response.end('second');
  process.kill(process.pid);
  const check = () => request.socket.server.listening ? setImmediate(check) : response.end(`drained ${process.pid}`);
  check();
}).listen(5123, 'localhost');";

/// Its source does not show that it keeps data. A request for `/FILE?TEXT` appends to that file, and gets its content.
const APPENDER: &str = "const fs = require('fs');
const log = fs.openSync('access.log', 'a');
fs.mkdirSync('logs/old', { recursive: true });
fs.mkdirSync('node_modules/.cache', { recursive: true });
require('http').createServer((request, response) => {
  const [file, text] = request.url.slice(1).split('?');
  fs.writeSync(log, file);
  try {
    if (text) fs.writeSync(fs.openSync(file, 'a'), text);
    response.end(fs.readFileSync(file));
  } catch (error) {
    console.error(error);
    response.end(error.code);
  }
}).listen(process.env.PORT);";

/// It logs its messages. A request for `/QUEUE/BYTES` sends one of that size, and gets the status and the text of the response.
const SENDER: &str = "require('http').createServer(async (request, response) => {
  if (request.method === 'POST') return request.on('data', (body) => console.log(`got ${body}`)).on('end', () => response.end());
  const [, queue, bytes] = request.url.split('/');
  if (!queue) return response.end();
  const sent = await fetch(`http://queue.naru.internal/${queue}`, { method: 'POST', body: 'x'.repeat(bytes) });
  response.end(`${sent.status} ${await sent.text()}`);
}).listen(process.env.PORT);";

const FASTAPI: &str = "import sqlite3, subprocess
from fastapi import FastAPI
from fastapi.middleware.trustedhost import TrustedHostMiddleware
app = FastAPI()
app.add_middleware(TrustedHostMiddleware, allowed_hosts=['*.localhost'])
@app.get('/double')
def double(n: int = 0):
    return 2 * n
@app.get('/write')
def write(file: str):
    try:
        sqlite3.connect(file).execute('CREATE TABLE t (a)')
    except sqlite3.Error as error:
        return str(error)
@app.get('/count')
def count():
    db = sqlite3.connect(':memory:', isolation_level=None)
    db.executescript('ATTACH \"b.db\" AS b; CREATE TABLE IF NOT EXISTS b.t (a); INSERT INTO b.t VALUES (1)')
    lines = subprocess.check_output('echo >>visits.log.txt; wc -l <visits.log.txt', shell=True)
    return [db.execute('SELECT count(*) FROM b.t').fetchone()[0], int(lines)]
";

const GO: &str = r#"package main
import "net/http"
func main() { panic(http.ListenAndServe(":8123", http.FileServer(http.Dir(".")))) }
"#;

struct ServerProject {
    namespace: Namespace,
    dir: PathBuf,
}

impl ServerProject {
    /// `base` is an image of `samples/build-linux.sh`.
    fn create(base: &str) -> Self {
        let namespace = Namespace::create_with_linux();
        push(&[base]);
        let project = Self { dir: namespace.build_context(), namespace };
        project.write("naru.toml", &format!("name = 'shop'\nbuild.base = '{}'", image(base)));
        project
    }

    fn write(&self, path: &str, text: &str) {
        fs::write(self.dir.join(path), text).unwrap();
    }

    fn deploy(&self, flags: &[&str]) -> CommandOutput {
        self.naru(&[&["deploy"], flags].concat())
    }

    async fn wait_for_status(&self, text: &str) {
        eventually(&format!("the status has {text:?}"), async || {
            let status = self.naru(&["status"]).ok();
            if status.contains(text) { Ok(()) } else { Err(status) }
        })
        .await;
    }

    fn naru(&self, args: &[&str]) -> CommandOutput {
        let mut command = naru_command();
        command.args(args).current_dir(&self.dir).env("KUBECONFIG", self.namespace.kubeconfig());
        command
            .env("PIP_NO_INDEX", "1")
            .env(
                "PIP_FIND_LINKS",
                format!("{} {}", tool("server-wheels").display(), tool("wheels").display()),
            )
            .env("npm_config_offline", "true");
        finish(command.env("XDG_CACHE_HOME", self.namespace.temp_dir().join("cache")))
    }
}

#[tokio::test]
async fn the_starter_of_express_runs_without_its_secrets_and_shares_its_packages_with_the_next_version() {
    naru_test_needs::programs(&["npm"]);
    needs_tools(&["express"]);
    let project = ServerProject::create("node");
    let (tools, dir) = (tool("express").display().to_string(), project.dir.to_str().unwrap());
    run(&format!("{tools}/node_modules/.bin/express"), &["--force", "--no-view", dir]);
    run("cp", &["-a", &format!("{tools}/node_modules"), dir]);
    // With this record of an installation, Naru takes the packages as they are.
    fs::copy(project.dir.join("package.json"), project.dir.join("node_modules/.naru-installed")).unwrap();
    for name in [".env", ".npmrc", "settings.txt"] {
        project.write(name, "TOKEN=hunter2");
    }
    let first = project.deploy(&["--env-file", "settings.txt", "--port", "4000", "--replicas", "1"]);
    assert!(first.stderr.contains("shop runs as a Linux container, because"), "{}", first.stderr);
    let site = Site::at(&first.ok());
    assert!(site.get("/").await.contains("Welcome to Express"));
    let kubectl = project.namespace.kubectl();
    let script = "grep -rl hunter2 /app; ls node_modules | grep express; id -u";
    assert_eq!(kubectl.run(&["exec", "deployment/shop", "--", "sh", "-c", script]).ok(), "express\n1000\n");

    project.write("bin/www", "require('../server.js')");
    project.write("server.js", FIXED_PORT);
    let second = project.deploy(&["--unset", "port"]);
    assert!(second.stderr.contains("the namespace has 2 of 2 large layers"), "{}", second.stderr);
    second.ok();
    eventually("the second version responds", async || {
        let text = site.get("/").await;
        if text == "second" { Ok(()) } else { Err(text) }
    })
    .await;
    assert_eq!(site.get("/stop").await, "drained 1");

    project.write("naru.toml", "name = 'shop'\nassets = 'public'");
    let refusal = project.deploy(&[]).refused();
    assert!(refusal.contains("--change-kind"), "{refusal}");
}

#[tokio::test]
async fn fastapi_has_its_native_code_is_checked_by_its_host_name_and_keeps_its_databases() {
    needs_tools(&["server-wheels", "wheels"]);
    let project = ServerProject::create("python");
    project.write("main.py", FASTAPI);
    project.write("requirements.txt", "fastapi");
    fs::create_dir(project.dir.join("data")).unwrap();
    project.write("data/README", "");
    let site = Site::at(&project.deploy(&["--health-path", "/double", "--storage-path", "/app/data"]).ok());
    assert_eq!(site.get("/double?n=21").await, "42");
    assert_eq!(site.get("/write?file=data/a.db").await, "null");
    assert_eq!(site.get("/write?file=a.db").await, "null");
    assert_eq!(site.get("/count").await, "[1,1]");

    project.write("data/README", "changed");
    project.deploy(&["--storage-path", "/app/data"]).ok();
    for file in ["data/a.db", "a.db"] {
        assert_eq!(site.get(&format!("/write?file={file}")).await, r#""table t already exists""#);
    }
    assert_eq!(site.get("/count").await, "[2,2]");
}

#[tokio::test]
async fn a_server_at_port_80_sends_only_to_its_own_queues_and_those_that_it_names() {
    naru_test_needs::programs(&["npm"]);
    let project = ServerProject::create("node");
    project.write("package.json", r#"{"scripts": {"start": "node server.js"}}"#);
    project.write("server.js", SENDER);
    let deploy = |name: &str, settings: &str| {
        let base = image("node");
        project.write("naru.toml", &format!("name = '{name}'\nbuild.base = '{base}'\n{settings}"));
        Site::at(&project.deploy(&["--replicas", "1"]).ok())
    };
    deploy("mailer", "queues = [{ name = 'mail' }, { name = 'other' }]");
    let shop = deploy("shop", "port = 80\nqueues = [{ name = 'own' }]\nsend-to = ['mailer.mail']");
    for (path, expected) in [
        ("/mailer.mail/3", "202"),
        ("/own/2", "202"),
        ("/mailer.other/1", "400 cannot send a message to the queue \"mailer.other\""),
        ("/mail/1", "404"),
        ("/mailer.mail/5000000", "413"),
    ] {
        let response = shop.get(path).await;
        assert!(response.starts_with(expected), "{path}: {response}");
    }
    for (name, message) in [("mailer", "got xxx"), ("shop", "got xx")] {
        eventually(&format!("{name} has its message"), async || {
            let log = project.naru(&["logs", "--app", name]).ok();
            if log.contains(message) { Ok(()) } else { Err(log) }
        })
        .await;
    }
}

#[tokio::test]
async fn a_write_among_the_project_s_files_is_refused_with_a_step_that_keeps_it() {
    naru_test_needs::programs(&["npm"]);
    let project = ServerProject::create("node");
    fs::create_dir_all(project.dir.join("node_modules/greeting")).unwrap();
    let package = r#"{"scripts": {"start": "node server.js"}, "dependencies": {"greeting": "1"}}"#;
    for (path, text) in [
        ("package.json", package),
        ("node_modules/.naru-installed", package),
        ("node_modules/greeting/package.json", r#"{"name": "greeting", "version": "1.0.0"}"#),
        ("server.js", APPENDER),
        ("page", "first"),
        ("shipped", "a"),
    ] {
        project.write(path, text);
    }
    let site = Site::at(&project.deploy(&[]).ok());
    for file in ["shipped", "notes"] {
        assert_eq!(site.get(&format!("/{file}?b")).await, "EACCES");
    }
    project.wait_for_status("cannot write /app/notes").await;
    project.wait_for_status("--storage-path /app").await;

    project.deploy(&["--storage-path", "/app"]).ok();
    assert_eq!([site.get("/shipped?b").await, site.get("/notes?b").await], ["ab", "b"]);
    assert!(site.get("/node_modules/greeting/package.json").await.contains("greeting"));

    // A release command has its own version's files, and a failed one leaves none behind.
    let settings = fs::read_to_string(project.dir.join("naru.toml")).unwrap();
    project.write("naru.toml", &format!("release = 'grep -q third page'\n{settings}"));
    project.write("page", "second");
    assert!(project.deploy(&[]).refused().contains("its release command exited"));
    assert_eq!(site.get("/page").await, "first");
    project.write("page", "third");
    project.write("shipped", "c");
    project.deploy(&[]).ok();
    assert_eq!([site.get("/page").await, site.get("/shipped").await], ["third", "ab"]);
    project.wait_for_status("own content of /app/shipped").await;

    project.naru(&["task", "--", "sh", "-c", "printf c >>notes"]).ok();
    project.naru(&["rollback"]).ok();
    assert_eq!([site.get("/page").await, site.get("/notes").await], ["first", "bc"]);
}

#[tokio::test]
async fn a_server_that_writes_at_its_start_fails_with_the_path_unless_the_loss_is_accepted() {
    naru_test_needs::programs(&["npm"]);
    let project = ServerProject::create("node");
    project.write("package.json", r#"{"scripts": {"start": "node server.js"}}"#);
    project.write("server.js", &format!("require('fs').mkdirSync('uploads');\n{FIXED_PORT}"));
    let refusal = project.deploy(&[]).refused();
    assert!(refusal.contains("cannot write /app/uploads") && refusal.contains("--no-storage"), "{refusal}");
    assert_eq!(Site::at(&project.deploy(&["--no-storage"]).ok()).get("/").await, "second");
}

#[tokio::test]
async fn a_server_that_catches_a_refused_write_fails_and_the_last_version_still_reaches_its_own_url() {
    naru_test_needs::programs(&["npm"]);
    let project = ServerProject::create("node");
    project.write("package.json", r#"{"scripts": {"start": "node server.js"}}"#);
    project.write("server.js", &FIXED_PORT.replace("second", "first"));
    let url = project.deploy(&[]).ok();
    let site = Site::at(&url);
    let write = "try { require('fs').mkdirSync('uploads') } catch (error) { console.error(error.message) }";
    project.write("server.js", &format!("{write}\n{FIXED_PORT}"));
    let refusal = project.deploy(&[]).refused();
    let reason = refusal.lines().last().unwrap();
    assert!(reason.contains("cannot write /app/uploads") && reason.contains("first-request"), "{refusal}");
    assert_eq!(site.get("/").await, "first");
    assert_eq!(
        project
            .naru(&[
                "exec",
                "--",
                "node",
                "-e",
                &format!("fetch('{}').then(r => r.text()).then(console.log)", url.trim())
            ])
            .ok(),
        "first\n"
    );

    let settings = fs::read_to_string(project.dir.join("naru.toml")).unwrap();
    project.write("naru.toml", &format!("first-request = false\n{settings}"));
    project.deploy(&[]).ok();
}

#[tokio::test]
async fn a_server_that_responds_with_500_fails_unless_the_serving_one_does() {
    naru_test_needs::programs(&["npm"]);
    let project = ServerProject::create("node");
    project.write("package.json", r#"{"scripts": {"start": "node server.js"}}"#);
    project.write("server.js", FIXED_PORT);
    let site = Site::at(&project.deploy(&[]).ok());
    let failure = "{ console.error('no such table'); response.statusCode = 500; return response.end() }";
    project.write("server.js", &FIXED_PORT.replace("return response.end('second');", failure));
    let refusal = project.deploy(&[]).refused();
    assert!(refusal.contains("no such table"), "{refusal}");
    assert!(refusal.lines().last().unwrap().contains("the response has the status 500"), "{refusal}");
    assert_eq!(site.get("/").await, "second");

    let settings = fs::read_to_string(project.dir.join("naru.toml")).unwrap();
    project.write("naru.toml", &format!("first-request = false\n{settings}"));
    project.deploy(&[]).ok();
    project.write("naru.toml", &settings);
    project.deploy(&["--env", "CHANGED=yes"]).ok();
}

#[tokio::test]
async fn a_server_is_told_of_each_place_and_limit_that_would_cost_its_data() {
    naru_test_needs::programs(&["npm"]);
    let project = ServerProject::create("node");
    project.write("package.json", r#"{"scripts": {"start": "node server.js"}}"#);
    for (start, expected) in [
        (
            "const FILE = '../x.db';\nnew (require('node:sqlite').DatabaseSync)(FILE);",
            ["names the database /x.db", "a path in the project"],
        ),
        ("require('fs').mkdirSync('/etc/todos');", ["cannot write /etc/todos", "--storage-path /etc/todos"]),
    ] {
        project.write("server.js", &format!("{start}\n{FIXED_PORT}"));
        let refusal = project.deploy(&[]).refused();
        assert!(expected.iter().all(|text| refusal.contains(text)), "{refusal}");
    }
    let hog = "const all = []; for (;;) all.push(Buffer.alloc(1 << 24, 1));";
    project.write("server.js", &FIXED_PORT.replace("process.kill(process.pid);", hog));
    project.deploy(&["--storage-path", "/data", "--memory", "128Mi"]).ok();
    let refusal = project.naru(&["secret", "set", "DB_PATH=../x.db"]).refused();
    assert!(refusal.contains("DB_PATH names the database /x.db"), "{refusal}");

    let site = Site::at(&project.deploy(&["--unset", "storage.paths"]).ok());
    assert_eq!(site.request(Method::GET, "/stop").send().await.unwrap().status(), 502);
    project.wait_for_status("it ran out of memory").await;
}

#[tokio::test]
async fn a_kept_directory_has_the_project_s_files_also_when_the_whole_project_is_kept_later() {
    naru_test_needs::programs(&["npm"]);
    let project = ServerProject::create("node");
    fs::create_dir(project.dir.join("data")).unwrap();
    project.write("package.json", r#"{"scripts": {"start": "node server.js"}}"#);
    for (path, text) in [("server.js", APPENDER), ("data/own", "a"), ("data/page", "first")] {
        project.write(path, text);
    }
    let site = Site::at(&project.deploy(&["--storage-path", "/app/data"]).ok());
    assert_eq!([site.get("/data/own?b").await, site.get("/data/page").await], ["ab", "first"]);
    assert_eq!(project.naru(&["exec", "--", "ls", "-A", "data"]).ok(), "own\npage\n");

    project.write("data/own", "c");
    project.write("data/page", "second");
    project.deploy(&["--storage-path", "/app"]).ok();
    assert_eq!([site.get("/data/own").await, site.get("/data/page").await], ["ab", "second"]);
    assert_eq!(site.get("/notes?a").await, "a");
}

#[tokio::test]
async fn a_go_server_has_its_files_but_not_its_sources_in_soak() {
    naru_test_needs::programs(&["go"]);
    let project = ServerProject::create("busybox");
    for (path, text) in [("go.mod", "module shop\ngo 1.19\n"), ("main.go", GO), ("index.html", "hello")] {
        project.write(path, text);
    }
    let site = Site::at(&project.deploy(&[]).ok());
    assert_eq!(site.get("/").await, "hello");
    assert_eq!(site.request(Method::GET, "/main.go").send().await.unwrap().status(), 404);
}
