//! A project that cannot be built, or would not work, is stopped with a last line that names the remedy.
//!
//! Scripts stand in for the build tools, so that the tests depend on neither the host's versions nor a registry.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::PathBuf,
    process::Command,
};

use naru_tests::{
    CommandOutput, Foreground, Namespace, applications::assert_matches, finish, naru_command, sample,
};
use serde_json::json;

const SPIN: &str = "
    spin_manifest_version = 2
    application.name = 'shop'
    trigger.http = [{ route = '/...', component = 'web' }]
    [component.web]";
/// Knows the target's old name only beside a toolchain file.
const RUSTC: &str = r#"
    if [ -f rust-toolchain ]; then known=wasm32-wasi; else known=wasm32-wasip1; fi
    case "$2 $4" in target-list*) echo $known ;; *" $known" | *p2) echo / ;; *) exit 1 ;; esac"#;
const FAILING_CARGO: &str = r#"echo "ran cargo $*" >&2; exit 101"#;

/// A namespace, a project's directory, and the only directory in `PATH`.
struct Fixture {
    namespace: Namespace,
    dir: PathBuf,
    tools: PathBuf,
}

impl Fixture {
    fn start() -> Self {
        let namespace = Namespace::create();
        let [dir, tools] = ["shop", "tools"].map(|name| namespace.temp_dir().join(name));
        for dir in [&dir, &tools] {
            fs::create_dir(dir).unwrap();
        }
        for name in ["sh", "cp", "mkdir"] {
            symlink(format!("/bin/{name}"), tools.join(name)).unwrap();
        }
        fs::copy(sample("hello"), dir.join("hello.wasm")).unwrap();
        Self { namespace, dir, tools }
    }

    fn write(&self, path: &str, text: &str) {
        fs::create_dir_all(self.dir.join(path).parent().unwrap()).unwrap();
        fs::write(self.dir.join(path), text).unwrap();
    }

    fn install(&self, name: &str, script: &str) {
        fs::write(self.tools.join(name), format!("#!/bin/sh\n{script}")).unwrap();
        fs::set_permissions(self.tools.join(name), fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn command(&self, line: &str) -> Command {
        let mut command = naru_command();
        command.args(line.split(' ')).current_dir(&self.dir).env("PATH", &self.tools);
        command.env("KUBECONFIG", self.namespace.kubeconfig());
        command
    }

    fn naru(&self, line: &str) -> CommandOutput {
        finish(&mut self.command(line))
    }

    /// Returns all of stderr.
    #[track_caller]
    fn check_refused(&self, line: &str, last_line: &str) -> String {
        let stderr = self.naru(line).refused();
        assert_matches(stderr.lines().last().unwrap(), last_line);
        stderr
    }
}

#[test]
fn the_old_name_of_rusts_target_is_refused_unless_the_projects_rust_has_it() {
    let shop = Fixture::start();
    shop.install("rustc", RUSTC);
    shop.install("cargo", "");
    fs::create_dir_all(shop.dir.join("web/wasm32-wasi")).unwrap();
    fs::copy(sample("hello"), shop.dir.join("web/wasm32-wasi/web.wasm")).unwrap();
    let build_with = |command: &str| {
        let build = format!("build = {{ command = '{command}', workdir = 'web' }}");
        shop.write("spin.toml", &format!("{SPIN}\nsource = 'web/wasm32-wasi/web.wasm'\n{build}"));
    };
    // These would succeed, and leave the file of an earlier build.
    for command in ["cargo build --target wasm32-wasip1", "cargo component build"] {
        build_with(command);
        shop.check_refused("deploy", "*replace it with wasm32-wasip1 *spin.toml, in `source`");
    }
    shop.write("web/build.sh", "rustc --print target-libdir --target wasm32-wasi");
    build_with("sh build.sh");
    shop.check_refused("deploy", "*`sh build.sh` failed*with wasm32-wasip1 *, and in */web/build.sh");
    build_with("cargo build --target wasm32-wasi");
    for command in ["deploy", "dev"] {
        shop.check_refused(command, "*with wasm32-wasip1 *spin.toml, in both `build.command` and `source`");
    }
    shop.write("web/rust-toolchain", "1.77");
    shop.naru("build -o shop.naru").ok();
}

#[test]
fn a_rust_package_is_built_for_its_own_target_and_gets_no_advice_for_linux() {
    let shop = Fixture::start();
    shop.install("rustc", RUSTC);
    shop.install("cargo", FAILING_CARGO);
    shop.write("Cargo.toml", "package.name = 'shop'\ndependencies.tokio = '1'");
    shop.check_refused("deploy", "*has tokio*add a Dockerfile*");
    for (target, notice) in [("wasm32-wasip1", ""), ("wasm32-wasi", "in place of the project's target")] {
        shop.write(".cargo/config.toml", &format!("build.target = '{target}'"));
        let stderr = shop.check_refused("deploy", "*fix the errors above");
        assert_matches(&stderr, &format!("*{notice}*ran cargo build --release --target wasm32-wasip1 *"));
        shop.write("Dockerfile", "FROM scratch");
    }
    shop.write("Cargo.toml", "package = { name = 'shop', metadata.component.package = 'a:b' }");
    shop.write("src/lib.rs", "mod bindings;");
    shop.check_refused("deploy", "*`cargo install --locked cargo-component`");
    shop.write(
        ".cargo/config.toml",
        "build = { target = 'wasm32-wasip1', rustflags = ['--cfg', 'wasmedge'] }",
    );
    assert!(!shop.check_refused("deploy", "*Naru lacks WasmEdge's sockets*").contains("ran cargo"));
}

#[test]
fn wit_packages_are_fetched_by_an_installed_tool_which_is_otherwise_named() {
    let shop = Fixture::start();
    let build_with = |command: &str| {
        shop.write(
            ".wash/config.yaml",
            &format!("build: {{command: '{command}', component_path: hello.wasm}}"),
        );
    };
    shop.write("wit/a.wit", "package a:a; world a { import b:b/b@1.0.0; }");
    build_with("test -f wit/deps/b.wit");
    shop.check_refused("deploy", "*wit/deps lacks the package b:b@1.0.0: install wash *`wash wit fetch`*");
    shop.install("wkg", "exit 1");
    shop.check_refused("deploy", "*b:b@1.0.0: run `wkg wit fetch` in *");
    build_with("true");
    shop.naru("build -o shop.naru").ok();

    build_with("test -f wit/deps/b.wit");
    let fetch = r#"[ "$*" = 'wit fetch' ] && mkdir -p wit/deps && echo 'package b:b@1.0.0; interface b {}' > wit/deps/b.wit"#;
    shop.install("wash", fetch);
    shop.write("wit/deps/own.wit", "package local:types;");
    shop.check_refused("deploy", "*`wash wit fetch`*replaces the packages that are there");
    fs::remove_dir_all(shop.dir.join("wit/deps")).unwrap();
    shop.naru("build -o shop.naru").ok();
}

#[test]
fn spins_packages_are_fetched_by_wkg_which_is_otherwise_named() {
    let shop = Fixture::start();
    let source = "source = { registry = 'example.com', package = 'shop:web', version = '1.2.3' }";
    shop.write("spin.toml", &format!("{SPIN}\n{source}"));
    shop.check_refused("deploy", "*shop:web@1.2.3 is in a registry: install wkg *");
    let expected = "get shop:web@1.2.3 --format wasm --overwrite --registry=example.com --output $8";
    shop.install("wkg", &format!(r#"[ "$*" = "{expected}" ] && cp hello.wasm "$8""#));
    shop.naru("deploy --dry-run").ok();
    shop.write("spin.toml", &format!("{SPIN}\n{source}\ndependencies.'shop:tax/rates' = '^2.1'"));
    shop.check_refused("deploy", "*highest version of shop:tax for \"^2.1\"*");
    shop.write("spin.toml", &format!("{SPIN}\n{source}\ndependencies.'shop:tax/rates' = '=2.1.0'"));
    shop.check_refused("deploy", "*wkg did not fetch shop:tax@2.1.0 *");
}

#[test]
fn all_missing_variables_are_named_with_their_flags() {
    let shop = Fixture::start();
    let variables =
        "a.required = true\nb = { required = true, secret = true }\nc.required = true\nd.default = ''";
    shop.write("spin.toml", &format!("{SPIN}\nsource = 'hello.wasm'\n[variables]\n{variables}"));
    for command in ["run . --port 0", "deploy"] {
        shop.check_refused(&format!("{command} --env C=3"), "*give `--env A=VALUE --secret B=VALUE`*");
    }
    shop.naru("deploy --env C=3 --env A=1 --secret B=2").ok();
}

#[test]
fn the_only_schema_reaches_an_empty_database_and_never_one_with_tables() {
    let shop = Fixture::start();
    let sql = |app: &str, text: &str| shop.namespace.naru(&["db", "sql", "--app", app, text]).ok();
    shop.write("spin.toml", &format!("{SPIN}\nsource = 'hello.wasm'\nsqlite_databases = ['default']"));
    shop.write("clear.sql", "DELETE FROM visits");
    shop.write("schema.sql", "DROP TABLE IF EXISTS visits; CREATE TABLE visits AS SELECT 42 AS id");
    shop.naru("deploy").ok();
    sql("shop", "UPDATE visits SET id = id + 1");
    shop.naru("deploy --env A=1").ok();
    assert_eq!(sql("shop", "SELECT id FROM visits").trim(), "43");

    shop.naru("deploy --name older --unset migrations").ok();
    shop.naru("deploy --name older --env A=2").ok();
    sql("older", "CREATE TABLE visits AS SELECT 7 AS id");
    shop.naru("deploy --name older --env A=1").ok();
    assert_eq!(sql("older", "SELECT id FROM visits").trim(), "7");

    shop.write("schema.sql", "CREATE TABLE visits (id, time)");
    shop.check_refused("deploy", "*schema.sql was edited after it was applied*migrations/1_schema.sql*");

    fs::remove_file(shop.dir.join("schema.sql")).unwrap();
    shop.write(
        "migrations/1_schema.sql",
        "DROP TABLE IF EXISTS visits; CREATE TABLE visits AS SELECT 42 AS id",
    );
    for (number, column) in [(2, "time"), (3, "place")] {
        shop.write(
            &format!("migrations/{number}_change.sql"),
            &format!("ALTER TABLE visits ADD {column} DEFAULT 1"),
        );
        shop.naru("deploy").ok();
    }
    assert_eq!(sql("shop", "SELECT id + time + place FROM visits").trim(), "45");

    // The kept database remembers its schema.
    shop.naru("delete shop").ok();
    shop.write("migrations/4_change.sql", "ALTER TABLE visits ADD price DEFAULT 7");
    shop.naru("deploy").ok();
    assert_eq!(sql("shop", "SELECT id + price FROM visits").trim(), "50");
    shop.naru("delete shop").ok();
    fs::remove_dir_all(shop.dir.join("migrations")).unwrap();
    shop.write("other.sql", "DROP TABLE visits; CREATE TABLE visits (id)");
    shop.check_refused("deploy", "*has had migrations, and new ones would be missed*`--unset migrations`*");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_several_schemas_must_be_chosen_or_all_declined() {
    let shop = Fixture::start();
    let declare = |label: &str| {
        shop.write("spin.toml", &format!("{SPIN}\nsource = 'hello.wasm'\nsqlite_databases = ['{label}']"));
    };
    shop.write("clear.sql", "DELETE FROM visits");
    shop.write("tests.sql", "CREATE TABLE visits (id)");
    shop.write("schema.sql", "create table visits as select 41 + 1 as id");
    declare("other");
    shop.check_refused("deploy", "*`naru db sql --app shop --database other < schema.sql`*");
    shop.check_refused("deploy --migrations schema.sql", "*\"default\", which shop does not declare*");

    declare("default");
    let advice =
        "*no tables*schema.sql, tests.sql, clear.sql: give `--migrations schema.sql`*`--unset migrations`*";
    shop.check_refused("deploy", advice);
    let mut session = Foreground::start(&mut shop.command("run . --port 0"));
    session.prints("give `--migrations schema.sql`").await;
    session.stop();
    shop.naru("deploy --unset migrations").ok();
    let later = shop.naru("deploy --dry-run");
    assert!(!later.stderr.contains("nothing applies"), "{}", later.stderr);
    later.ok();

    // The component imports no SQLite, and the setting takes effect all the same.
    shop.naru("deploy --migrations schema.sql").ok();
    assert_matches(
        &shop.namespace.naru(&["db", "sql", "--app", "shop", "SELECT id FROM visits"]).ok(),
        "*42*",
    );
    // The tables outlive the application.
    shop.naru("delete shop").ok();
    shop.naru("deploy --dry-run").ok();

    shop.write("migrations/1.sql", "");
    shop.check_refused("deploy --name second", "*give `--migrations migrations`*");
    let wrangler = json!({ "main": "index.js", "d1_databases": [{ "binding": "DB" }] });
    shop.write("worker/wrangler.json", &wrangler.to_string());
    shop.write("worker/my schema.sql", "");
    shop.check_refused("deploy worker", "*give `--migrations 'worker/my schema.sql'`*");
}
