use serde_json::json;

use super::*;
use crate::{
    Plan,
    assets::Fallback,
    build::Artifact,
    detect::{
        Recipe,
        javascript::{PACKAGE, detect, entry},
    },
    manifest::declared::DefaultUrl,
    program::Program,
    tree::Tree,
};

const HANDLER: &str = "export default { fetch() {} }";

fn directory(files: &[(&str, &str)]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    dir
}

fn javascript(dir: &Path) -> Box<JavaScript> {
    let Recipe::JavaScript(found) = detect(&Tree::new(dir), None).unwrap().unwrap().value else {
        panic!("another recipe")
    };
    found
}

#[test]
fn only_a_module_with_a_handler_is_of_this_kind() {
    let is_found =
        |files: &[(&str, &str)]| detect(&Tree::new(directory(files).path()), None).unwrap().is_some();
    let hono = ("src/index.ts", "import { Hono } from 'hono'\nexport default app");
    assert!(is_found(&[hono]));
    assert!(is_found(&[("package.json", r#"{"main": "./lib/a.js"}"#), ("lib/a.js", HANDLER)]));
    assert!(is_found(&[("wrangler.toml", "main = 'dist/a.js'")]));
    assert!(!is_found(&[("src/index.js", "export default function add() {}")]));
    assert!(!is_found(&[("index.js", "fetch(url); app.listen(80); export default app")]));
    assert!(!is_found(&[("index.js", HANDLER), ("index.html", "")]));
    assert!(!is_found(&[hono, ("package.json", r#"{"scripts": {"build": "jco -o app.wasm"}}"#)]));
    let bun = ("package.json", r#"{"devDependencies": {"@types/bun": "1"}}"#);
    assert!(is_found(&[hono, bun]) && !is_found(&[hono, bun, ("Dockerfile", "")]));
}

#[test]
fn a_script_may_name_the_entry_beside_the_assets_of_a_wrangler_file() {
    for (script, expected) in [
        ("tsc && wrangler deploy --minify 'lib/a.ts'", Some("lib/a.ts")),
        ("wrangler deploy && node notify.js", None),
        ("wrangler deploy -c other.toml other.js", None),
    ] {
        let package = json!({ "scripts": { "deploy": script } });
        assert_eq!(entry::in_scripts(&package), expected.map(PathBuf::from));
        let text = package.to_string();
        let dir = directory(&[("wrangler.toml", "assets.directory = 'web'"), (PACKAGE, text.as_str())]);
        let toolchains = javascript(dir.path()).toolchains();
        assert_eq!(toolchains.is_empty(), expected.is_none(), "only an entry is bundled: {script}");
    }
}

#[test]
fn a_wrangler_file_gives_the_defaults_of_naru_toml() {
    let wrangler = r#"{
        "name": "my_shop", "main": "src/index.js", // A comment.
        "vars": { "A": "text", "B": { "n": 1 }, "C": "replaced" },
        "d1_databases": [{ "binding": "DB", "database_id": "1", "migrations_dir": "sql" }],
        "queues": { "consumers": [{ "queue": "mail", "max_retries": 1, "max_batch_size": 5 }] },
        "triggers": { "crons": ["0 3 * * 2"] },
        "observability": { "enabled": true },
    }"#;
    let dir = directory(&[("wrangler.jsonc", wrangler), ("naru.toml", "env.C = 'own'"), ("sql/1_a.sql", "")]);
    let project = Plan::detect(dir.path()).unwrap().unwrap();
    let file = json!(project.file().unwrap());
    assert_eq!(project.name(), "my-shop");
    assert!(project.recipe().local_secrets().unwrap().ends_with(".dev.vars"));
    assert_eq!(file["env"], json!({ "A": "text", "B": r#"{"n":1}"#, "C": "own" }));
    assert_eq!(file["migrations"], "sql");
    assert_eq!((&file["queues"][0]["name"], &file["queues"][0]["maxAttempts"]), (&json!("mail"), &json!(2)));
    assert_eq!(file["schedules"][0]["cron"], "0 3 * * 1");
    assert_eq!(file["schedules"][0]["name"], "cron-7f052168");
    let keys = "observability, queues.consumers.max_batch_size";
    assert_eq!(project.warnings(), [format!("these keys of wrangler.jsonc have no effect in Naru: {keys}")]);
}

#[test]
fn a_setting_that_cannot_work_is_refused_by_name() {
    for (wrangler, file, expected) in [
        ("site.bucket = 'public'", "", "`site`"),
        ("rules = [{ type = 'Image', globs = [] }]", "", "`rules`: unknown variant `Image`"),
        ("d1_databases = [{ binding = 'A' }, { binding = 'B' }]", "", "A and B"),
        ("kv_namespaces = [{ id = '1' }]", "", "`kv_namespaces`: missing field `binding`"),
        (
            "kv_namespaces = [{ binding = 'A', id = '1' }, { binding = 'B', id = '1' }]",
            "",
            "A and B have one",
        ),
        ("queues.producers = [{ binding = 'Q', queue = 'mail' }]", "send-to = ['a.b']", "add the queue mail"),
        ("queues.producers = [{ binding = 'Q', queue = 'q' }]", "send-to = ['a.q', 'b.q']", "a.q or b.q"),
        ("queues.producers = [{ binding = 'Q', queue = 'a.b.c' }]", "", "must be APPLICATION.QUEUE"),
        ("queues.consumers = [{ queue = 'mail' }]", "queues = [{ name = 'a' }]", "add the queue mail"),
        ("triggers.crons = ['* * * * *']", "schedules = []", "`triggers.crons`"),
        ("triggers.crons = ['0 0 L * *']", "", "\"0 0 L * *\""),
        ("assets = { directory = 'a', not_found_handling = 'b' }", "", "not_found_handling"),
    ] {
        let wrangler = format!("main = 'a.js'\n{wrangler}");
        let dir = directory(&[("wrangler.toml", wrangler.as_str()), ("naru.toml", file)]);
        let error = format!("{:#}", Plan::detect(dir.path()).err().unwrap());
        assert!(error.contains(expected) && error.contains("wrangler.toml"), "{error}");
    }
}

#[test]
fn a_key_that_may_concern_access_or_data_is_followed_or_unsupported() {
    use DefaultUrl::{Allowed, Forbidden, ReplacedByHosts};
    for (text, default_url, unsupported) in [
        (
            "minify = true\npreview_urls = false\nroute = ''\nunsafe = {}\nplacement.mode = 'smart'",
            Allowed,
            "",
        ),
        ("workers_dev = false\nroutes = []", Forbidden, ""),
        ("env.qa.workers_dev = false", Forbidden, ""),
        ("workers_dev = false\nenv.qa.workers_dev = true", Allowed, ""),
        (
            "workers_dev = false\nroute = { pattern = 'a.test', custom_domain = true, enabled = false }",
            Forbidden,
            "",
        ),
        ("workers_dev = false\nroute = 'https://a.test/*'", ReplacedByHosts, ""),
        ("routes = ['a.test/api/*', { pattern = 'b.test', custom_domain = true }]", Allowed, ""),
        ("routes = [{ pattern = 'a.test/api/*', zone_name = 'a.test' }]", Allowed, "routes"),
        ("workers_dev = true\nroute = 'a.test/api/*'", Allowed, ""),
        ("access.dev.aud = 'a'", Allowed, ""),
        ("access = { dev.aud = 'a', policy = 'b' }\nworker_dev = false", Allowed, "access worker_dev"),
        ("assets = { directory = 'a', serve_directly = false }", Allowed, "assets.serve_directly"),
        ("unsafe = { metadata.a = 1, bindings = [{ name = 'A' }] }", Allowed, "unsafe.metadata"),
        (
            "env.qa.services = [{ binding = 'A', service = 'a', props.role = 'guest' }]",
            Allowed,
            "services.props",
        ),
        (
            "env.qa.d1_databases = [{ binding = 'DB', migrations_dir = 'a', migrations_pattern = 'a/*/up.sql' }]",
            Allowed,
            "d1_databases.migrations_pattern",
        ),
    ] {
        // No section inherits a table with bindings.
        let environment = (!text.starts_with("unsafe")).then_some("qa");
        let text = format!("main = 'a.js'\nenv.qa.vars = {{}}\n{text}");
        let dir = directory(&[("wrangler.toml", text.as_str())]);
        let bindings =
            Plan::detect_for(dir.path(), environment).unwrap().unwrap().declared_bindings().unwrap();
        let keys: Vec<_> = bindings.unsupported_keys.into_keys().collect();
        assert_eq!((bindings.default_url, keys.join(" ").as_str()), (default_url, unsupported), "{text}");
    }
    let dir = directory(&[("wrangler.toml", "workers_dev = false"), ("Dockerfile", "")]);
    assert_eq!(
        Plan::detect(dir.path()).unwrap().unwrap().declared_bindings().unwrap().default_url,
        Forbidden
    );
    let dir = directory(&[("wrangler.toml", "workers_dev = 'no'"), ("Dockerfile", "")]);
    assert!(Plan::detect(dir.path()).unwrap().unwrap().declared_bindings().is_err());
}

#[test]
fn an_environment_keeps_the_name_and_has_its_own_bindings() {
    let wrangler = "name = 'shop'\nmain = 'a.js'\nvars.TOP = '1'\nai.binding = 'AI'\ntriggers.crons = ['0 3 * * *']\n\
                    [env.staging]\nname = 'other'\nvars.OWN = '2'\n\
                    services = [{ binding = 'SELF', service = 'shop' }, { binding = 'AUTH', service = 'my_auth-staging' }]";
    let open = |file: &str, environment: &str| {
        let dir = directory(&[("wrangler.toml", wrangler), ("naru.toml", file)]);
        Plan::detect_for(dir.path(), Some(environment)).map(Option::unwrap)
    };
    let project = open("", "staging").unwrap();
    let (file, bindings) = (json!(project.file()), project.declared_bindings().unwrap());
    assert_eq!(project.name(), "shop");
    assert_eq!(file["env"], json!({ "OWN": "2" }));
    assert_eq!(file["schedules"][0]["cron"], "0 3 * * *");
    assert_eq!(json!([bindings.missing, bindings.services]), json!([{}, { "AUTH": "my-auth" }]));
    assert!(project.warnings()[0].ends_with("env.staging.name"));
    assert_eq!(open("hosts = ['shop.test']", "staging").unwrap().file().unwrap().hosts, None);
    assert_eq!(open("environments.staging.env.OWN = 3", "staging").unwrap().file().unwrap().env["OWN"], "3");
    assert_eq!(open("[environments.qa]", "qa").unwrap().file().unwrap().env["TOP"], "1");
    for (file, environment, expected) in
        [("", "stage", "choose one of staging"), ("env.OWN = '1'", "staging", "OWN in naru.toml")]
    {
        let error = format!("{:#}", open(file, environment).err().unwrap());
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn the_wrangler_file_of_a_build_is_used_only_for_its_environment() {
    let generated =
        r#"{"targetEnvironment": "staging", "assets": {"directory": "../client"}, "vars": {"A": "built"}}"#;
    let dir = directory(&[
        ("wrangler.toml", "assets = {}\nenv.staging = {}"),
        (wrangler::POINTER, r#"{"configPath": "../../dist/server/wrangler.json"}"#),
        ("dist/server/wrangler.json", generated),
        ("dist/client/index.html", ""),
    ]);
    let staging = Plan::detect_for(dir.path(), Some("staging")).unwrap().unwrap();
    let Built::Parts(parts) = staging.built().await.unwrap() else { panic!("no parts") };
    assert_eq!(parts.assets.unwrap().dir, staging.dir().join("dist/client"));
    assert_eq!(
        Artifact::observe(Program::of_image("web").unwrap(), &staging, None)
            .unwrap()
            .revised_plan
            .unwrap()
            .file()
            .unwrap()
            .env["A"],
        "built"
    );
    let top_level = Plan::detect(dir.path()).unwrap().unwrap();
    let error = format!("{:#}", top_level.built().await.unwrap_err());
    assert!(error.contains("built for `env.staging`, not for the top level"), "{error}");
}

#[test]
fn a_command_beside_a_wrangler_file_builds_a_component_only_if_it_names_one() {
    for (file, manifest) in [
        ("build.command = 'npm run generate'", "wrangler.toml"),
        ("build.command = 'jco componentize -o app.wasm'", "package.json"),
        ("build = { command = 'make', output = 'a.wasm' }", "package.json"),
    ] {
        let dir =
            directory(&[("wrangler.toml", "main = 'a.js'"), ("package.json", "{}"), ("naru.toml", file)]);
        let project = Plan::detect(dir.path()).unwrap().unwrap();
        assert!(project.manifest().ends_with(manifest), "{file}");
    }
}

#[tokio::test]
async fn a_wrangler_file_with_only_assets_is_a_static_site() {
    let wrangler = "build.command = 'mkdir -p dist'\n\
                    assets = { directory = './dist', not_found_handling = '404-page' }";
    let dir = directory(&[("wrangler.toml", wrangler)]);
    let root = dir.path().canonicalize().unwrap();
    let (kind, dist) = (javascript(&root), root.join("dist"));
    let assets = Assets { dir: dist.clone(), fallback: Some(Fallback::NotFoundPage), ..Assets::default() };
    let parts = ImageParts { assets: Some(assets), ..ImageParts::default() };
    assert!(kind.built().unwrap_err().to_string().contains("./dist does not exist"));
    assert_eq!(kind.build().await.unwrap(), Built::Parts(parts));
    assert_eq!(kind.outputs(), [dist]);
    assert_eq!(kind.local_secrets(), None);
}
