//! WSGI and ASGI applications: the projects in `tests/projects`, and the template.

mod files;
mod tasks;

use std::{fs, io, path::PathBuf, process::Command};

use naru_tests::{
    Cluster, CommandOutput, checkout, finish,
    javascript::{Site, cache_home, copy_into},
    naru_command, needs_tools, tool,
};
use reqwest::{Body, Method, Response};
use serde_json::{Value, json};

/// A project's directory, and the cluster to which it is deployed.
struct PythonProject {
    cluster: Cluster,
    dir: PathBuf,
}

impl PythonProject {
    /// Copies `tests/projects/NAME`. Without that, the project is the one of `naru new`.
    fn start(name: &str) -> Self {
        naru_test_needs::programs(&["python3"]);
        needs_tools(&["wheels"]);
        let cluster = Cluster::start();
        cluster.restore_modules();
        let (source, dir) = (checkout("tests/projects").join(name), cluster.temp_dir().join(name));
        if source.exists() {
            fs::create_dir(&dir).unwrap();
            copy_into(&source, &dir);
        } else {
            cluster.naru(&["new", dir.to_str().unwrap(), "--language", "python"]).ok();
        }
        Self { cluster, dir }
    }

    fn write(&self, path: &str, text: &str) {
        fs::write(self.dir.join(path), text).unwrap();
    }

    fn deploy(&self, flags: &[&str]) -> CommandOutput {
        let mut command = naru_command();
        // A debug build compiles the interpreter slowly.
        command.args(["deploy", "--timeout", "8m"]).args(flags).current_dir(&self.dir).envs([cache_home()]);
        command.env("PIP_NO_INDEX", "1").env("PIP_FIND_LINKS", tool("wheels"));
        finish(command.env("KUBECONFIG", self.cluster.kubeconfig()))
    }
}

/// The cookies that a response sets, as `NAME=VALUE`.
fn cookies(response: &Response) -> Vec<String> {
    let headers = response.headers().get_all("set-cookie").iter();
    headers.map(|header| header.to_str().unwrap().split(';').next().unwrap().to_owned()).collect()
}

/// The body is chunked, and larger than the host's buffers.
async fn check_echo(site: &Site) {
    let chunks = ["a", "b", "c"].map(|letter| letter.repeat(700_000));
    let body = Body::wrap_stream(futures::stream::iter(chunks.clone().map(Ok::<_, io::Error>)));
    let response = site.request(Method::POST, "/echo").body(body).send().await.unwrap();
    let is_same = response.text().await.unwrap() == chunks.concat();
    assert!(is_same);
}

#[test]
fn a_dry_run_builds_no_package() {
    let project = PythonProject::start("flask");
    let (package, mark) =
        (project.cluster.temp_dir().join("package"), project.cluster.temp_dir().join("ran"));
    fs::create_dir(&package).unwrap();
    let manifest = "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']";
    fs::write(package.join("pyproject.toml"), manifest).unwrap();
    fs::write(package.join("backend.py"), format!("open('{}', 'w')", mark.display())).unwrap();
    project.write("requirements.txt", &format!("flask\nown @ file://{}", package.display()));
    let refusal = project.deploy(&["--dry-run"]).refused();
    assert!(refusal.contains("a dry run does not build own") && !mark.exists(), "{refusal}");
    project.deploy(&[]).refused();
    assert!(mark.exists());
}

#[tokio::test]
async fn flask_has_its_templates_a_session_and_a_secret_that_is_read_at_import() {
    let project = PythonProject::start("flask");
    project.write(".env", "SECRET_KEY=dev");
    project.write("settings.txt", "OTHER=1");
    let site =
        Site::at(&project.deploy(&["--secret", "SECRET_KEY=hunter2", "--env-file", "settings.txt"]).ok());

    let first = site.request(Method::GET, "/").send().await.unwrap();
    let cookies = cookies(&first);
    assert_eq!(cookies.len(), 2, "{cookies:?}");
    assert_eq!(first.text().await.unwrap(), "<p>&lt;kim&gt;: 1</p>");
    let second = site.request(Method::GET, "/").header("cookie", cookies.join("; ")).send().await.unwrap();
    assert_eq!(second.text().await.unwrap(), "<p>&lt;kim&gt;: 2</p>");

    let settings: Value = serde_json::from_str(&site.get("/settings").await).unwrap();
    let files = ["__pycache__", "app.py", "instance", "requirements.txt", "static", "templates"];
    assert_eq!(settings, json!({ "key": "hunter2", "mean": 2, "url": site.url.as_str(), "files": files }));
    assert_eq!(site.get("/static/site.css").await, "p { color: red }\n");
    assert_eq!(site.get("/sql").await, "3");
    assert!(site.get("/upload?to=static/a").await.contains("uploads in /app/static are lost"));
    assert_eq!(site.get("/upload?to=/tmp/a").await, "saved");
    let hashes = site.get("/hashes").await;
    assert!(hashes.starts_with("6083ab0f748e6271 17726a48edb64183 PBKDF2's iteration count is"), "{hashes}");
    assert_eq!(site.get("/fetch?url=http://flask/sql").await, "3");
    assert!(site.get("/fetch?url=http://flask/inward").await.starts_with("cannot follow a redirect"));
    check_echo(&site).await;

    // The import fails without the secret, so the pods that have it stay.
    let refusal = project.cluster.naru(&["secret", "rm", "SECRET_KEY", "--app", "flask"]).refused();
    assert!(refusal.contains("(Error): KeyError: 'SECRET_KEY'"), "{refusal}");
    assert!(site.get("/settings").await.contains("hunter2"));
}

#[tokio::test]
async fn starlette_has_its_lifespan_streams_synchronous_endpoints_and_databases_in_files() {
    let project = PythonProject::start("starlette");
    let site = Site::at(&project.deploy(&["--env", "GREETING=hi", "--storage-path", "/data"]).ok());

    let index = site.request(Method::GET, "/").send().await.unwrap();
    assert_eq!(cookies(&index), ["a=1", "b=2"]);
    assert_eq!(index.text().await.unwrap(), format!("hi at {}", site.url));
    assert_eq!(site.get("/count").await, "012");
    assert_eq!(site.get("/static/site.css").await, "p { color: red }\n");
    assert!(site.get("/thread").await.contains("has no threads"));
    check_echo(&site).await;

    files::check_lock_ends_with_its_instance(&project.cluster, "notes");
    let deploy = || project.deploy(&["--no-build", "--env", "A=1"]);
    files::check_loss_needs_confirmation(&project.cluster, "notes", deploy).await;
}

#[tokio::test]
async fn the_template_reads_a_variable_and_is_refused_with_native_code_or_a_missing_module() {
    let project = PythonProject::start("shop");
    project.write("requirements.txt", "flask\npydantic");
    let refusal = project.deploy(&[]).refused();
    assert!(refusal.contains("visits.py uses spin_sdk, which only WebAssembly has"), "{refusal}");
    let visits = fs::read_to_string(project.dir.join("visits.py")).unwrap();
    project.write("visits.py", "");
    let refusal = project.deploy(&[]).refused();
    assert!(
        refusal.contains("pydantic_core has native code") && refusal.contains("runs only WebAssembly"),
        "{refusal}"
    );
    fs::remove_file(project.dir.join("requirements.txt")).unwrap();

    project.write("visits.py", "import ctypes");
    let refusal = project.deploy(&[]).refused();
    assert!(refusal.contains("visits.py, line 1: Naru's Python has no ctypes"), "{refusal}");
    project.write("visits.py", "print 1");
    let refusal = project.deploy(&[]).refused();
    assert!(refusal.contains("cannot build shop") && refusal.contains("visits.py, line 1"), "{refusal}");
    assert_eq!(project.cluster.kubectl().run(&["get", "applications", "-o", "name"]).ok(), "");
    project.write("visits.py", &visits);
    project.write("unused.py", "print 1");

    let site = Site::at(&project.deploy(&["--env", "SERVICE_NAME=the shop"]).ok());
    assert_eq!(site.get("/").await, "Hello from the shop! This is visit 2.\n");

    // The first visit was the version's first request, which keeps out a handler that raises.
    project.write("app.py", "def app(environ, start_response):\n    raise KeyError('title')\n");
    let refusal = project.deploy(&[]).refused();
    assert!(refusal.contains("GET /, has failed") && refusal.contains("KeyError: 'title'"), "{refusal}");
}

#[test]
fn the_first_request_reaches_a_handler_whose_application_is_slow_to_load() {
    let project = PythonProject::start("shop");
    // The request needs an instance of its own, whose load takes longer than a handler may.
    let annotation = r#""wasm.naru.dev/max-requests-per-instance" = "1""#;
    project.write("naru.toml", &format!("[pod-template-patch.metadata.annotations]\n{annotation}"));
    let slow = "import os, time\ntime.sleep(int(os.environ.get('DELAY', 0)))\n";
    project
        .write("app.py", &format!("{slow}def app(environ, start_response):\n    raise KeyError('title')\n"));
    let refusal = project.deploy(&["--env", "DELAY=11"]).refused();
    assert!(refusal.contains("GET /, has failed") && refusal.contains("KeyError: 'title'"), "{refusal}");
}

#[tokio::test]
async fn a_new_django_project_has_the_replicated_database_which_behaves_like_cpythons() {
    let project = PythonProject::start("django");
    let mut generate = Command::new("python3");
    generate.arg("generate.py").current_dir(&project.dir);
    finish(generate.env("PIP_NO_INDEX", "1").env("PIP_FIND_LINKS", tool("wheels"))).ok();
    let urls = fs::read_to_string(project.dir.join("mysite/urls.py")).unwrap();
    project.write("mysite/urls.py", &format!("{urls}import probes\nurlpatterns += probes.urlpatterns\n"));
    let requirements = fs::read_to_string(project.dir.join("requirements.txt")).unwrap();
    project.write("requirements.txt", "django<5.2");
    let refusal = project.deploy(&[]).refused();
    assert!(refusal.contains("5.1.15 does not work on Python 3.14"), "{refusal}");
    project.write("requirements.txt", &requirements);
    let settings = fs::read_to_string(project.dir.join("mysite/settings.py")).unwrap();
    // Nobody runs `collectstatic`, so the manifest is missing.
    let storage = "STATIC_ROOT = BASE_DIR / 'collected'\nSTORAGES = {'default': {'BACKEND': 'django.core.files.storage.FileSystemStorage'}, \
                   'staticfiles': {'BACKEND': 'django.contrib.staticfiles.storage.ManifestStaticFilesStorage'}}";
    project.write(
        "mysite/settings.py",
        &format!("{settings}import os\nDEBUG = 'DEBUG' in os.environ\n{storage}\n"),
    );
    let site = Site::at(&project.deploy(&["--replicas", "2"]).ok());

    assert!(site.get("/admin/login/").await.contains("/static/admin/css/base.css"));
    assert!(site.get("/static/admin/css/base.css").await.contains("body {"));
    let outside = site.request(Method::GET, "/static//app/manage.py").send().await.unwrap();
    assert_eq!(outside.status(), 404);
    assert_eq!(site.get("/compare").await, "done");
    for _ in 0..5 {
        tokio::join!(site.get("/count"), site.get("/count"));
    }
    let users =
        project.cluster.naru(&["db", "sql", "SELECT count(*) FROM auth_user", "--app", "django"]).ok();
    assert_eq!(users.trim(), "10");
    let log = project.cluster.naru(&["logs", "django"]).ok();
    for text in ["/app/db.sqlite3 stands for", "/tmp/scratch.db are lost", "without a commit"] {
        assert!(log.contains(text), "{log}");
    }

    // The probes have written a database outside a volume.
    let refusal = project.deploy(&["--no-build", "--yes", "--host", "shop.example.com"]).refused();
    assert!(refusal.contains(r#"add "shop.example.com" to ALLOWED_HOSTS"#), "{refusal}");
    let refusal =
        project.deploy(&["--no-build", "--yes", "--env", "DEBUG=1", "--host", "shop.example.com"]).refused();
    assert!(refusal.contains("DEBUG is on"), "{refusal}");
    project.deploy(&["--no-build", "--yes", "--env", "DEBUG=1", "--unset", "hosts"]).ok();
    assert!(site.get("/admin/login/").await.contains("/static/admin/css/base.css"));

    // The database began empty, so it gets later migrations, also those of an app without migration files.
    let sql = |text: &str| project.cluster.naru(&["db", "sql", text, "--app", "django"]).ok();
    let install = |apps: &str| {
        let settings = fs::read_to_string(project.dir.join("mysite/settings.py")).unwrap();
        project.write("mysite/settings.py", &format!("{settings}INSTALLED_APPS += {apps}\nSITE_ID = 1\n"));
    };
    fs::create_dir(project.dir.join("shop")).unwrap();
    project.write("shop/__init__.py", "");
    project.write("shop/models.py", "from django.db import models\nclass Item(models.Model): pass\n");
    install("['django.contrib.sites', 'shop']");
    project.deploy(&["--yes", "--unset", "DEBUG"]).ok();
    assert_eq!(sql("SELECT count(*) FROM django_site, shop_item").trim(), "0");

    // Without the record, the tables are from elsewhere.
    sql("DELETE FROM django_migrations WHERE app = 'naru'");
    install("['django.contrib.redirects']");
    let outcome = project.deploy(&["--yes"]);
    assert!(outcome.stderr.contains("the database has tables, and lacks migrations"), "{}", outcome.stderr);
    outcome.refused();
    assert_eq!(sql("SELECT count(*) FROM sqlite_schema WHERE name = 'django_redirect'").trim(), "0");
}

#[test]
fn djangos_default_release_migrates_only_a_database_that_it_has_set_up() {
    naru_test_needs::programs(&["python3"]);
    needs_tools(&["wheels"]);
    finish(Command::new("python3").arg(checkout("tests/clients/django_tables.py")).arg(tool("wheels"))).ok();
}

#[test]
fn packages_come_from_the_sources_that_the_project_names_and_fit_the_target_s_python() {
    naru_test_needs::programs(&["git", "python3"]);
    needs_tools(&["wheels"]);
    finish(Command::new("python3").arg(checkout("tests/clients/python_packages.py")).arg(tool("wheels")))
        .ok();
}

#[tokio::test]
async fn a_package_in_src_is_found_and_imported() {
    let project = PythonProject::start("shop");
    fs::remove_file(project.dir.join("app.py")).unwrap();
    fs::create_dir_all(project.dir.join("src/shop")).unwrap();
    project.write(
        "src/shop/__init__.py",
        "def app(environ, respond):\n    respond('200 OK', [])\n    return [b'src']\n",
    );
    assert_eq!(Site::at(&project.deploy(&[]).ok()).get("/").await, "src");
}
