use std::{fs, os::unix::fs::symlink};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;

const EXPRESS: (&str, &str) = (
    "package.json",
    "{\"name\": \"@team/web\", \"scripts\": {\"start\": \"node server.js\"},\n\"dependencies\": {\"express\": \"5\"}}",
);
const FLASK: (&str, &str) = ("app.py", "import flask\napp = flask.Flask(__name__)");
const HANDLER: (&str, &str) = ("src/index.js", "export default { fetch() {} }");
const GO: [(&str, &str); 2] =
    [("go.mod", ""), ("main.go", "package main\nhttp.ListenAndServe(\":9000\", nil)")];
const INDEX: (&str, &str) = ("index.html", "");

/// A project in a directory `shop`.
struct Fixture(TempDir);

impl Fixture {
    fn new(files: &[(&str, &str)]) -> Self {
        let fixture = Self(tempfile::tempdir().unwrap());
        for (name, text) in files {
            fixture.write(name, text);
        }
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("shop").join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn plan(&self, environment: Option<&str>) -> Plan {
        Plan::detect_for(&self.path(""), environment).unwrap().unwrap()
    }

    fn error(&self) -> String {
        format!("{:#}", Plan::detect(&self.path("")).err().expect("the project is refused"))
    }

    fn text(&self, environment: Option<&str>) -> String {
        self.plan(environment).report().unwrap().to_string()
    }

    fn json(&self) -> Value {
        json!(self.plan(None).report().unwrap())
    }

    /// All of the plan but the origins.
    fn values(&self, environment: Option<&str>) -> Value {
        let plan = self.plan(environment);
        let report = json!(plan.report().unwrap());
        let settings = report["settings"].as_object().unwrap().iter();
        let settings: serde_json::Map<_, _> =
            settings.map(|(key, decided)| (key.clone(), decided["value"].clone())).collect();
        json!([settings, plan.manifest(), report["bindings"]])
    }
}

#[test]
fn each_value_is_printed_with_its_origin() {
    let shop = Fixture::new(&[
        EXPRESS,
        ("db.js", "\n\nrequire('better-sqlite3')"),
        (FILE_NAME, "[limits]\nmemory = '1Gi'"),
    ]);
    let text = shop.text(None);
    let lines: Vec<_> =
        text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    let expected = [
        "name = \"web\" # package.json: name",
        "kind = \"node\" # package.json: dependencies.express",
        "start = \"node server.js\" # package.json: scripts.start",
        "limits.memory = \"1Gi\" # naru.toml: limits.memory",
        "# port = 3000 # default",
        "# files of the image: selected by .gitignore and .naruignore; secrets such as .env are withheld",
    ];
    assert_eq!(lines[..6], expected);
    assert!(lines[6].starts_with("# warning: db.js, line 3: ") && lines.len() == 7, "{text}");
    assert_eq!(shop.json()["advice"][0]["key"], "storage.paths");
    shop.write(FILE_NAME, "storage.enabled = false");
    assert_eq!(shop.json()["advice"], json!([]));
}

#[test]
fn the_rules_for_files_are_those_of_the_recipe() {
    let rules = |destination: &str, files: &[&str], is_withheld: bool| json!([{ "destination": destination, "ignore_files": files, "withholds_secrets": is_withheld }]);
    for (file, expected) in [
        (INDEX, rules("assets", &[".gitignore", ".assetsignore"], true)),
        (("Dockerfile", ""), rules("image", &[".dockerignore"], false)),
        (HANDLER, json!([])),
    ] {
        assert_eq!(Fixture::new(&[file]).json()["files"], expected);
    }
}

#[test]
fn a_search_of_source_text_is_a_guess() {
    for (files, key, value, file, line) in [
        (&[FLASK][..], "entry", json!("app:app"), "app.py", 2),
        (
            &[("main.py", "from fastapi import FastAPI\napp = FastAPI()")],
            "kind",
            json!("python-linux"),
            "main.py",
            1,
        ),
        (&[HANDLER], "kind", json!("javascript"), "src/index.js", 1),
        (&GO, "port", json!(9000), "main.go", 2),
    ] {
        let expected = json!({ "value": value, "origin": { "type": "guess", "file": file, "line": line } });
        assert_eq!(Fixture::new(files).json()["settings"][key], expected);
    }
}

#[test]
fn the_configuration_of_a_framework_gives_a_guess_that_a_key_overrides() {
    let next = ("package.json", r#"{"scripts": {"build": "next build"}, "dependencies": {"next": "16"}}"#);
    let hono = ("package.json", r#"{"dependencies": {"hono": "4", "@hono/node-server": "1"}}"#);
    for (package, config, guessed, chosen) in [
        (next, ("next.config.js", "output: 'export'"), "npm", "node"),
        (next, ("next.config.js", "  // output: 'export'"), "node", "npm"),
        (hono, ("vite.config.ts", "import build from '@hono/vite-build/node'"), "node", "javascript"),
    ] {
        let shop = Fixture::new(&[package, config, HANDLER]);
        let report = shop.json();
        let kind = &report["settings"]["kind"];
        let found = json!([kind["value"], kind["origin"]["type"], kind["origin"]["file"]]);
        assert_eq!(found, json!([guessed, "guess", config.0]));
        shop.write(FILE_NAME, &format!("kind = '{chosen}'"));
        assert_eq!(shop.plan(None).recipe().kind().to_string(), chosen);
    }
    let svelte = Fixture::new(&[("package.json", "{}"), ("svelte.config.js", "\n'@sveltejs/adapter-auto'")]);
    assert!(svelte.error().contains("svelte.config.js, line 2"), "{}", svelte.error());
    svelte.write(FILE_NAME, "start = 'node build'");
    assert_eq!(svelte.plan(None).recipe().kind().to_string(), "node");
}

#[test]
fn a_saved_plan_is_the_same_plan() {
    let vite = ("package.json", r#"{"scripts": {"build": "vite build"}}"#);
    let own = |text| (FILE_NAME, text);
    let all = "env = { 'a.b' = \"x\\n\\\"\\\\\\u007f\", N = 1 }\nqueues = [{ name = 'mail', max-attempts = 2 }]\nassets = 'web'\n\
               pod-template-patch.metadata.labels = {}";
    for (files, kind) in [
        (&[EXPRESS][..], "node"),
        (&[("package.json", r#"{"dependencies": {"koa": "3"}}"#), ("server.js", "")], "node"),
        (&[FLASK, ("pyproject.toml", "project.name = 'Web_App'")], "python"),
        (&[FLASK, own("build.base = 'python:3'")], "python-linux"),
        (&GO, "go"),
        (&[HANDLER, own(all)], "javascript"),
        (&[("_worker.js", HANDLER.1)], "javascript"),
        (&[HANDLER, own("build.intl = false")], "javascript"),
        (&[("wrangler.toml", "main = 'a.js'\nvars.A = 'a'\ntriggers.crons = ['0 3 * * *']")], "javascript"),
        (&[("wrangler.toml", "assets.directory = 'web'")], "javascript"),
        (&[("Cargo.toml", "package.name = 'web'")], "rust"),
        (&[("spin.toml", "application.name = 'web'"), HANDLER], "spin"),
        (&[(".wash/config.yaml", "build: {command: make}\ndev: {service: true}")], "wash"),
        (&[vite, INDEX], "npm"),
        (&[("pyproject.toml", "tool.naru.build = 'make'")], "component"),
        (&[own("build.command = 'make'")], "component"),
        (&[INDEX], "site"),
        (&[("go.mod", ""), own("assets = 'web'\nbuild.command = 'hugo'")], "site"),
        (&[EXPRESS, ("Dockerfile", "")], "dockerfile"),
        (&[own("image = 'web:v1'")], "image"),
    ] {
        let shop = Fixture::new(files);
        let before = shop.values(None);
        assert_eq!(before[0]["kind"], kind, "{files:?}");
        shop.write(FILE_NAME, &shop.text(None));
        assert_eq!(shop.values(None), before, "{files:?}");
        // A saved `kind = "python"` would refuse the native packages that a build may find.
        let key = if kind == "python" { "entry" } else { "kind" };
        assert_eq!(shop.plan(None).recipe.origin, Origin::key(FILE_NAME, key), "{files:?}");
    }
}

#[test]
fn a_saved_plan_keeps_all_environments() {
    let file = "expose = 'private'\nenv.A = 1\n[environments.qa]\nenv.B = 2\nhosts = ['qa.test']\n[environments.live]\nimage = 'web:v1'";
    let wrangler = "main = 'a.js'\nenv.qa = { main = 'b.js', vars.B = '2' }\nenv.live = {}";
    let environments = [None, Some("qa"), Some("live")];
    for files in [
        &[EXPRESS, (FILE_NAME, file)][..],
        &[
            FLASK,
            (FILE_NAME, "[environments.qa]\n[environments.live]\nbuild.dockerfile = 'live'"),
            ("live", ""),
        ],
        &[("wrangler.toml", wrangler)],
    ] {
        for saved in environments {
            let shop = Fixture::new(files);
            let before = environments.map(|environment| shop.values(environment));
            shop.write(FILE_NAME, &shop.text(saved));
            assert_eq!(
                environments.map(|environment| shop.values(environment)),
                before,
                "{saved:?} of {files:?}"
            );
        }
    }
}

#[test]
fn no_text_of_a_project_becomes_a_key_and_no_secret_is_printed() {
    let wrangler = r#"{"main": "a.js", "vars": {"A\nexpose": "\u001b\nport = 1"}, "x\nhosts = []": 1}"#;
    let wash = "build: {command: make}\nworkload: {environment: {secretFrom: [s]}}\nsecrets: {s: {inline: {TOKEN: hunter2}}}";
    for files in
        [&[("wrangler.json", wrangler), (".dev.vars", "TOKEN=hunter2")][..], &[(".wash/config.yaml", wash)]]
    {
        let shop = Fixture::new(files);
        let text = shop.text(None);
        let table: toml::Table = toml::from_str(&text).unwrap();
        assert_eq!(table.keys().collect::<Vec<_>>(), ["name", "kind"], "{text}");
        assert!(!text.contains('\u{1b}') && !format!("{text}{}", shop.json()).contains("hunter2"), "{text}");
    }
}

#[test]
fn a_shortened_name_is_not_saved() {
    let shop = Fixture::new(&[("Cargo.toml", "package.name = '2026-report'")]);
    shop.write(FILE_NAME, &shop.text(None));
    assert!(shop.plan(None).check_name().is_err());
}

#[test]
fn a_lone_listener_is_a_worker_and_a_procfile_marks_a_server() {
    let kind = |files: &[(&str, &str)]| Fixture::new(files).plan(None).recipe().kind().to_string();
    assert_eq!(kind(&[("index.js", "addEventListener('fetch', handle)")]), "javascript");
    let package = ("package.json", r#"{"scripts": {"build": "node build", "start": "node index"}}"#);
    assert_ne!(kind(&[package, ("public/index.html", "")]), "node");
    assert_eq!(kind(&[package, ("public/index.html", ""), ("Procfile", "web: node index.js")]), "node");
}

#[test]
fn each_decision_has_a_key() {
    let dockerfile = ("Dockerfile", "");
    for (files, file, expected) in [
        (&[EXPRESS, dockerfile][..], "kind = 'node'", "node node server.js"),
        (&[EXPRESS], "start = 'node other.js'", "node node other.js"),
        (&[HANDLER, dockerfile], "kind = 'dockerfile'", "dockerfile "),
        (&[EXPRESS], "entry = 'lib/edge.ts'", "javascript lib/edge.ts"),
        (&[("wrangler.toml", "main = 'a.js'")], "entry = 'b.js'", "javascript b.js"),
        (&[FLASK, ("web/site.py", "")], "entry = 'web.site:make()'", "python web.site:make()"),
        (&[FLASK], "kind = 'python-linux'", "python-linux app:app"),
        (&[("go.mod", ""), ("cmd/shop/main.go", "")], "entry = 'cmd/shop'", "go cmd/shop"),
    ] {
        let plan = Fixture::new(&[files, &[(FILE_NAME, file)]].concat()).plan(None);
        let start = plan.recipe().entry().or(plan.recipe().start()).map(|decided| decided.value);
        assert_eq!(format!("{} {}", plan.recipe().kind(), start.unwrap_or_default()), expected);
    }
}

#[test]
fn bad_input_is_named_with_its_line_and_the_key_that_settles_it() {
    let own = |text| (FILE_NAME, text);
    for (files, expected) in [
        (
            &[INDEX, own("\nkind = 'rust'")][..],
            "naru.toml, line 2: `kind` is \"rust\", but the project has no Cargo.toml",
        ),
        (
            &[INDEX, own("\nkind = 'ruby'")],
            "naru.toml, line 2: unknown variant `ruby`, expected one of `javascript`",
        ),
        (&[INDEX, own("\nstrat = 'a'")], "naru.toml, line 2: unknown key `strat`: did you mean `start`?"),
        (&[FLASK, own("\nstart = 'a'")], "naru.toml, line 2: `start` would have no effect"),
        (
            &[EXPRESS, own("start = 'a'\n[build]\noutput = 'a.wasm'")],
            "line 3: `build.output` would have no effect",
        ),
        (&[INDEX, own("\nentry = 'a'")], "naru.toml, line 2: `entry` would have no effect"),
        (&[FLASK, own("\nentry = 'web:app'")], "naru.toml, line 2: the project has neither web.py nor"),
        (
            &[FLASK, own("kind = 'python'\n[build]\ntarget = 'a'")],
            "naru.toml, line 3: `build.target` would have no effect",
        ),
        (
            &[FLASK, own("kind = 'python'\n[build]\nbase = 'python:3'")],
            "naru.toml, line 3: `build.base` would have no effect",
        ),
        (&[FLASK, own("[build]\nintl = true")], "naru.toml, line 2: `build.intl` would have no effect"),
        (&[HANDLER, own("\nstores.KV = 'shared'")], "line 2: `stores.KV` would have no effect"),
        (&[("package.json", "{\n\"name\" 1}")], "package.json, line 2: this is not JSON"),
        (&[HANDLER, ("Naru.toml", "expose = 'private'")], "rename it to naru.toml"),
        (
            &[HANDLER, ("wrangler.toml", "name = 'a'\nworkers_dev = 'no'")],
            "line 2: `workers_dev`: invalid type",
        ),
        (&[HANDLER, ("Wrangler.toml", "workers_dev = false")], "rename it to wrangler.toml"),
        (
            &[FLASK, EXPRESS],
            "(app.py, line 2), and also a Node.js server (package.json, line 2): put `kind = \"python\"` or",
        ),
        (&[HANDLER, FLASK], "(app.py, line 2): put `kind = \"javascript\"` or `kind = \"python\"`"),
        (&[EXPRESS, GO[0], GO[1]], "a Go server (main.go, line 2): put `kind = \"node\"` or `kind = \"go\"`"),
    ] {
        let error = Fixture::new(files).error();
        assert!(error.contains(expected), "{error}");
    }
    let shop = Fixture::new(&[own("\nassets = 'web'")]);
    symlink("web", shop.path("web")).unwrap();
    assert!(
        shop.error().starts_with("naru.toml, line 2: `assets.directory` leads into a loop"),
        "{}",
        shop.error()
    );
}

#[test]
fn packages_that_the_build_would_not_read_stop_it() {
    let lock = ("pylock.toml", "[[packages]]\nname = 'flask'");
    for files in [
        &[lock][..],
        &[("pylock.web.toml", lock.1)],
        &[("Pipfile", "packages.flask = '*'")],
        &[lock, ("pyproject.toml", "project.dependencies = []")],
        &[lock, ("requirements.txt", "# See the lock file.\n")],
        &[lock, (FILE_NAME, "kind = 'python-linux'")],
    ] {
        let shop = Fixture::new(&[files, &[FLASK]].concat());
        assert!(shop.error().contains(&format!("only in {}, ", files[0].0)), "{}", shop.error());
        shop.write("requirements.txt", "flask");
        shop.plan(None);
    }
    for other in [
        ("pyproject.toml", "project.dependencies = ['flask']"),
        ("Dockerfile", ""),
        (lock.0, "packages = []"),
    ] {
        Fixture::new(&[FLASK, lock, other]).plan(None);
    }
    assert!(Fixture::new(&[INDEX, lock]).error().contains("pylock.toml (Python"));
}

#[test]
fn a_path_that_a_deployment_would_not_find_is_named_with_its_key() {
    for key in ["migrations", "runtime-config"] {
        let shop = Fixture::new(&[HANDLER]);
        shop.write(FILE_NAME, &format!("\n{key} = 'absent'"));
        let error = shop.plan(None).report().err().expect("the path is refused").to_string();
        assert!(error.starts_with(&format!("naru.toml, line 2: `{key}` names absent, ")), "{error}");
        shop.write("absent", "");
        shop.text(None);
    }
}

#[test]
fn a_malformed_go_mod_is_named_with_its_line() {
    for text in ["require a", "require (\na v1", ")", "go", "<<<<<<< HEAD"] {
        let shop = Fixture::new(&GO);
        shop.write("go.mod", &format!("module shop\n{text}"));
        assert!(shop.error().contains("go.mod, line 2: "), "{}", shop.error());
    }
    let valid = "// A shop.\r\nmodule \"shop\"\r\nrequire(\n\ta v1 // indirect\n\n)\nexclude ()\ntool (\na/b\n)\n\
                 replace a => \"../a (old)\"\nretract [v1, v2]\nnewer thing";
    Fixture::new(&[("go.mod", valid), GO[1]]).plan(None);
}

#[test]
fn tables_that_only_a_script_creates_are_found_in_the_module_that_entry_names() {
    let source = "import sqlite3\nsite = None\nif __name__ == '__main__':\n    sqlite3.connect('a').execute('CREATE TABLE t (a)')";
    let shop = Fixture::new(&[("web.py", source), (FILE_NAME, "entry = 'web:site'")]);
    assert_eq!(shop.plan(None).unreached_table_setup().unwrap().unwrap().file, "web.py");
}

#[test]
fn entry_and_start_choose_among_servers() {
    for (file, kind) in
        [("entry = 'app:app'", "python"), ("start = 'node a.js'", "node"), ("entry = '.'", "go")]
    {
        let shop = Fixture::new(&[FLASK, EXPRESS, GO[0], GO[1], (FILE_NAME, file)]);
        assert_eq!(shop.plan(None).recipe().kind().to_string(), kind);
    }
}

#[test]
fn a_project_that_cannot_be_built_still_has_its_name() {
    for (files, name) in [
        (&[EXPRESS, GO[0], GO[1]][..], "web"),
        (&[HANDLER, ("wrangler.example.toml", "")], "shop"),
        (&[("Dockerfile", ""), ("compose.yaml", "a: b: c")], "shop"),
        (&[("Gemfile", ""), (FILE_NAME, "name = 'blog'")], "blog"),
    ] {
        let shop = Fixture::new(files);
        shop.error();
        assert_eq!(find_name(&shop.path(""), None).unwrap().unwrap().0, name);
        assert!(find_name(&shop.path(""), Some("undeclared")).is_err());
    }
}

#[test]
fn the_key_that_a_refusal_shows_settles_it() {
    let package = ("package.json", "{}");
    for (files, key, kind) in [
        (&[package, ("server.js", "")], "start = \"node server.js\"", "node"),
        (&[package, ("src/api.ts", "")], "entry = \"src/api.ts\"", "javascript"),
        (&[("go.mod", ""), ("cmd/server/main.go", "")], "entry = \"cmd/server\"", "go"),
        (&[("requirements.txt", ""), ("shop/web.py", "")], "entry = \"shop.web:app\"", "python"),
    ] {
        let shop = Fixture::new(files);
        assert!(shop.error().contains(&format!("`{key}`")), "{}", shop.error());
        shop.write(FILE_NAME, key);
        assert_eq!(shop.plan(None).recipe().kind().to_string(), kind);
    }
}

#[test]
fn a_script_for_styles_is_no_second_server() {
    let styles = ("package.json", r#"{"scripts": {"start": "node styles.js"}}"#);
    assert_eq!(Fixture::new(&[FLASK, styles]).json()["settings"]["kind"]["value"], "python");
}

#[test]
fn manifests_may_begin_with_a_byte_order_mark() {
    let package = format!("\u{feff}{}", EXPRESS.1);
    let shop = Fixture::new(&[(EXPRESS.0, package.as_str()), (FILE_NAME, "\u{feff}port = 81")]);
    let values = shop.values(None);
    assert_eq!([&values[0]["name"], &values[0]["port"]], [&json!("web"), &json!(81)]);
}

#[test]
fn a_file_of_wrangler_1_has_its_entry_in_the_package() {
    let package = ("package.json", r#"{"main": "lib/a.js", "scripts": {"build": "wrangler build"}}"#);
    let shop =
        Fixture::new(&[("wrangler.toml", "type = 'webpack'"), package, ("lib/a.js", "import './b.js'")]);
    assert_eq!(shop.values(None)[0]["entry"], "lib/a.js");
}

#[test]
fn a_worker_lacks_its_tables_unless_some_code_may_create_them() {
    let code = ("src/index.js", "export default { fetch() { db.prepare('INSERT INTO a VALUES (1)') } }");
    let shop = Fixture::new(&[("wrangler.toml", "main = 'src/index.js'"), code]);
    let file = || shop.plan(None).query_without_tables().unwrap();
    assert_eq!(file(), None);
    shop.write("wrangler.toml", "main = 'src/index.js'\nd1_databases = [{ binding = 'DB' }]");
    assert_eq!(file().as_deref(), Some("src/index.js"));
    shop.write("src/setup.js", "db.exec('CREATE TABLE IF NOT EXISTS a (b)')");
    assert_eq!(file(), None);
}

#[test]
fn a_worker_without_its_wrangler_file_is_refused_unless_it_has_a_kind_or_an_entry() {
    let script = ("package.json", r#"{"scripts": {"deploy": "wrangler deploy"}}"#);
    for (files, expected) in [
        (&[HANDLER, INDEX, ("wrangler.example.toml", "")][..], "`cp wrangler.example.toml wrangler.toml`"),
        (
            &[HANDLER, ("wrangler.dev.json", ""), ("wrangler.jsonc.sample", "")],
            "`cp wrangler.jsonc.sample wrangler.jsonc`",
        ),
        (
            &[HANDLER, script, (FILE_NAME, "assets = 'public'")],
            "the script \"deploy\" runs `wrangler deploy`",
        ),
    ] {
        let shop = Fixture::new(files);
        assert!(shop.error().contains(expected), "{}", shop.error());
        for file in ["kind = 'javascript'", "entry = 'src/index.js'"] {
            shop.write(FILE_NAME, file);
            shop.plan(None);
        }
    }
    let client =
        Fixture::new(&[GO[0], ("cmd/main.go", "package main\nclient.Run()"), ("wrangler.example.toml", "")]);
    assert!(client.error().contains("`cp wrangler.example.toml"), "{}", client.error());
    Fixture::new(&[EXPRESS, ("wrangler.example.toml", "")]).plan(None);
    Fixture::new(&[HANDLER, ("package.json", r#"{"scripts": {"deploy": "wrangler deploy src/index.js"}}"#)])
        .plan(None);
}

#[test]
fn a_configuration_that_is_a_program_stops_the_deployment_unless_it_is_waived() {
    let shop = Fixture::new(&[HANDLER, ("cloudflare.config.ts", "")]);
    assert!(
        shop.text(None).contains("# stop: Naru does not support `cloudflare.config.ts`"),
        "{}",
        shop.text(None)
    );
    shop.write(FILE_NAME, "allow-missing = ['cloudflare.config.ts']");
    assert_eq!(shop.json()["advice"], json!([]));
    shop.write("alchemy.run.ts", "");
    assert!(shop.text(None).contains("# stop: Naru does not support `alchemy.run.ts`"));
    shop.write("wrangler.toml", "main = 'src/index.js'");
    assert!(!shop.text(None).contains("# stop"));
}

#[test]
fn the_project_chooses_the_python_of_its_base_image() {
    for (requirement, pin, expected) in [
        ("", "", "3.13"),
        (">=3.10", "", "3.13"),
        (">=3.14", "", "3.14"),
        ("<3.13", "", "3.12"),
        (">=3.10", "# For the server.\n3.11.4\n", "3.11"),
        ("==3.12.*", "3.11", "3.12"),
    ] {
        let pyproject = format!("project.requires-python = '{requirement}'");
        let files = [
            FLASK,
            ("pyproject.toml", pyproject.as_str()),
            (".python-version", pin),
            (FILE_NAME, "kind = 'python-linux'"),
        ];
        assert_eq!(Fixture::new(&files).values(None)[0]["build.base"], format!("python:{expected}-slim"));
    }
}

#[test]
fn the_port_of_a_compose_service_is_the_one_that_fits_expose() {
    let compose = ("compose.yaml", "services: {web: {build: ., ports: [5173, '127.0.0.1:80:3000']}}");
    let stages = "FROM a AS base\nEXPOSE 3000/tcp\nFROM a as Dev\nEXPOSE 5173\nFROM --platform=b base";
    for (dockerfile, file, expected) in [
        ("FROM a", "", json!([5173, null])),
        (stages, "", json!([3000, "private"])),
        (stages, "build.target = 'dev'", json!([5173, null])),
        (stages, "expose = 'public'", json!([3000, "public"])),
        ("FROM a\nEXPOSE 90 80", "", json!([80, null])),
        ("FROM a\nEXPOSE $PORT", "", json!([null, null])),
    ] {
        let values = Fixture::new(&[compose, ("Dockerfile", dockerfile), (FILE_NAME, file)]).values(None);
        assert_eq!(json!([values[0]["port"], values[0]["expose"]]), expected, "{dockerfile} {file}");
    }
}

#[test]
fn a_compose_service_keeps_its_volume_and_its_private_port_wherever_they_are_written() {
    let whole = "services: {web: {build: ., ports: ['127.0.0.1:80:81'], volumes: ['d:/data']}}";
    let below = "services: {web: {build: .., ports: ['127.0.0.1:80:81'], volumes: ['d:/data', '..:/app']}}";
    let image = "services: {web: {image: a, ports: ['127.0.0.1:80:81'], volumes: ['d:/data']}}";
    let open = "services: {web: {build: ., ports: ['81:81']}}";
    let closing = "services: {web: {ports: !override ['127.0.0.1:80:81'], volumes: ['d:/data']}}";
    let twice = "services: {a: {build: ., expose: [81], volumes: ['d:/data']}, b: {extends: a}}";
    for (main, other) in [
        ("include: [./base.yaml]", ("base.yaml", whole)),
        ("include: [{path: [docker/base.yaml]}]", ("docker/base.yaml", below)),
        ("services: {a: {extends: {file: docker/base.yaml, service: web}}}", ("docker/base.yaml", below)),
        (image, ("compose.override.yaml", open)),
        (open, ("compose.override.yaml", closing)),
        (
            whole,
            ("compose.override.yaml", "services: {web: {build: {dockerfile: dev}, volumes: ['.:/data']}}"),
        ),
        (twice, ("unused.yaml", "")),
    ] {
        let values = Fixture::new(&[("Dockerfile", ""), ("compose.yaml", main), other]).values(None);
        let found = json!([values[0]["port"], values[0]["expose"], values[0]["storage.paths"]]);
        assert_eq!(found, json!([81, "private", ["/data"]]), "{main}");
    }
    for text in ["\ninclude: [compose.yaml]", "services:\n  a: {extends: a}"] {
        let error = Fixture::new(&[("Dockerfile", ""), ("compose.yaml", text)]).error();
        assert!(error.contains("compose.yaml, line 2") && error.contains("leads into a loop"), "{error}");
    }
}

#[test]
fn naru_toml_can_take_the_place_of_a_compose_file_that_does_not_parse() {
    let shop =
        Fixture::new(&[("Dockerfile", ""), ("compose.yaml", "\nservices: a: b"), (FILE_NAME, "port = 80")]);
    let error = shop.error();
    assert!(error.contains("compose.yaml, line 2") && error.contains("`storage.enabled = false`"), "{error}");
    shop.write(FILE_NAME, "port = 80\nstorage.enabled = false");
    assert_eq!(shop.values(None)[0]["expose"], "private");
    assert!(shop.text(None).contains("# warning: the Compose file has no effect"));
}

#[test]
fn merge_keys_take_effect_also_in_a_mapping_that_is_merged() {
    let compose = "x-a: &a {build: .}\nx-b: &b {<<: *a}\nx-c: &c {ports: [81]}\nx-d: &d {<<: *c}\nservices: {web: {<<: [*b, *d]}}";
    assert_eq!(Fixture::new(&[("Dockerfile", ""), ("compose.yaml", compose)]).values(None)[0]["port"], 81);

    let wash = |value: &str| {
        let text = format!("dev: &dev {{command: make}}\nbuild: {{<<: *dev, env: {{<<: {{A: {value}}}}}}}");
        Fixture::new(&[(".wash/config.yaml", text.as_str())])
    };
    let plan = wash("'1.10'").plan(None);
    let Recipe::Wash(project) = plan.recipe() else { panic!("another recipe") };
    let build = &project.config.build;
    assert_eq!((build.command.as_deref(), build.env["A"].as_str()), (Some("make"), "1.10"));
    assert!(wash("1.10").error().contains("put quotes around"));
}

#[test]
fn a_refusal_names_the_dockerfiles_and_the_examples() {
    let others = [
        ("Dockerfile.dev", ""),
        ("docker/Dockerfile", ""),
        ("node_modules/a/Dockerfile", ""),
        (".env.example", ""),
    ];
    for own in [("Gemfile", ""), ("notes.txt", "")] {
        let shop = Fixture::new(&[&others[..], &[own]].concat());
        let error = crate::Source::open(shop.path("").to_str().unwrap()).err().unwrap().to_string();
        let hint = "has Dockerfile.dev, docker/Dockerfile: to build one, put `build.dockerfile = \"docker/Dockerfile\"` into";
        assert!(error.contains(hint) && error.ends_with("example files: .env.example"), "{error}");
        shop.write(FILE_NAME, "build.dockerfile = \"docker/Dockerfile\"");
        assert!(shop.plan(None).manifest().ends_with("docker/Dockerfile"));
    }
}

#[test]
fn a_worker_without_a_default_url_is_shown_as_private_or_needs_hosts() {
    let shop = Fixture::new(&[HANDLER, ("wrangler.toml", "main = 'src/index.js'\nworkers_dev = false")]);
    assert_eq!(shop.values(None)[0]["expose"], "private");
    shop.write("wrangler.toml", "main = 'src/index.js'\nworkers_dev = false\nroute = 'shop.test/*'");
    assert!(shop.text(None).contains("# stop: with `workers_dev = false`"));
    shop.write(FILE_NAME, "hosts = ['shop.test']");
    assert!(!shop.text(None).contains("# stop"));
}

#[test]
fn a_script_that_only_deploys_a_subdirectory_leads_to_its_worker() {
    let with_script = |line: &str| {
        let package = json!({ "scripts": { "deploy": line } }).to_string();
        Fixture::new(&[
            ("package.json", package.as_str()),
            ("api/wrangler.toml", "name = 'book'\nmain = 'index.js'"),
            ("api/index.js", HANDLER.1),
        ])
    };
    for line in ["cd api && npm install && npx wrangler deploy", "cd ./api/ && wrangler deploy --minify"] {
        let shop = with_script(line);
        assert!(shop.plan(None).dir.ends_with("shop/api"), "{line}");
        assert!(shop.text(None).starts_with("# the project and its naru.toml are in api/ "), "{line}");
        assert_eq!(find_name(&shop.path(""), None).unwrap().unwrap().0, "book");
        // Its settings would have no effect.
        shop.write("naru.toml", "expose = 'private'");
        assert!(shop.error().contains("deploys the Worker in api:"), "{line}");
    }
    for line in ["cd api && make && wrangler deploy", "cd api && wrangler deploy --env live"] {
        assert!(with_script(line).error().contains("deploys the Worker in api:"), "{line}");
    }
    assert!(with_script("cd ../shop/api && wrangler deploy").error().contains("wrangler file is missing"));
}
