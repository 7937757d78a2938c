//! `naru plan`, and the same plan in `naru deploy`. Neither has a cluster or a tool here.

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf};

use naru_tests::{CommandOutput, finish, naru_command};
use serde_json::{Value, json};
use tempfile::TempDir;

/// A user's home, with the project `shop`. Each tool in `PATH` only records that it has run.
struct Fixture(TempDir);

impl Fixture {
    fn new(files: &[(&str, &str)]) -> Self {
        let fixture = Self(tempfile::tempdir().unwrap());
        fs::create_dir(fixture.home("tools")).unwrap();
        for name in ["cargo", "docker", "git", "go", "node", "npm", "python3", "sh"] {
            let tool = fixture.home("tools").join(name);
            fs::write(&tool, format!("#!/bin/sh\necho {name} >>\"$HOME/ran\"; exit 1")).unwrap();
            fs::set_permissions(tool, fs::Permissions::from_mode(0o755)).unwrap();
        }
        for (name, text) in files {
            fixture.write(name, text);
        }
        fixture
    }

    fn home(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.home("shop").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn naru(&self, line: &str) -> CommandOutput {
        let mut command = naru_command();
        command.args(line.split(' ')).current_dir(self.home("shop"));
        finish(command.env("PATH", self.home("tools")).env("HOME", self.0.path()).env_remove("KUBECONFIG"))
    }
}

#[test]
fn a_plan_needs_no_tool_and_can_be_saved_and_changed() {
    let shop = Fixture::new(&[
        (".git/HEAD", "ref: refs/heads/main"),
        ("package.json", r#"{"scripts": {"start": "node server.js"}, "dependencies": {"express": "5"}}"#),
        ("server.js", "app.listen(4000)"),
        ("node_modules/db/index.js", "require('node:sqlite')"),
    ]);
    let json = || serde_json::from_str::<Value>(&shop.naru("plan -o json").ok()).unwrap();
    let first = json();
    let origin = json!({ "type": "manifest", "file": "package.json", "key": "dependencies.express" });
    assert_eq!(first["settings"]["kind"], json!({ "value": "node", "origin": origin }));
    assert_eq!((&first["settings"]["port"]["value"], &first["advice"]), (&json!(4000), &json!([])));

    shop.write("naru.toml", &shop.naru("plan").ok().replace("node server.js", "node other.js"));
    let origin = json!({ "type": "manifest", "file": "naru.toml", "key": "start" });
    assert_eq!(json()["settings"]["start"], json!({ "value": "node other.js", "origin": origin }));
    assert!(!shop.home("ran").exists());
}

#[test]
fn a_dry_run_runs_no_filter_of_the_repository() {
    naru_test_needs::programs(&["git"]);
    let shop = Fixture::new(&[("index.html", "Hello"), (".gitattributes", "* filter=x")]);
    let script = "git init -q; git add .; git -c user.name=Kim -c user.email=kim@example.com commit -qm first
        git config filter.x.clean 'touch .git/ran; cat'; touch -d '+1 min' index.html";
    finish(
        std::process::Command::new("sh")
            .args(["-ec", script])
            .current_dir(shop.home("shop"))
            .env("HOME", shop.0.path())
            .env_remove("KUBECONFIG"),
    )
    .ok();
    finish(
        naru_command()
            .args(["deploy", "--dry-run"])
            .current_dir(shop.home("shop"))
            .env("HOME", shop.0.path())
            .env_remove("KUBECONFIG"),
    )
    .ok();
    assert!(!shop.home("shop/.git/ran").exists());
}

#[test]
fn a_deployment_begins_with_what_it_has_found_and_is_the_same_with_a_saved_plan() {
    let shop = Fixture::new(&[("index.html", "Hello")]);
    let first = shop.naru("deploy --dry-run");
    assert_eq!(
        first.stderr.lines().next(),
        Some("naru: shop is a static site (found index.html)"),
        "{first:?}"
    );
    shop.write("naru.toml", &shop.naru("plan").ok());
    assert_eq!(shop.naru("deploy --dry-run").ok(), first.ok());
}

#[test]
fn a_site_must_load_its_own_scripts_from_a_host_that_it_has() {
    let shop = Fixture::new(&[
        ("index.html", "<script src='https://example.com/shop/a.js'></script>"),
        ("a.js", ""),
    ]);
    for flags in ["", " --host example.com"] {
        let refusal = shop.naru(&format!("deploy --dry-run{flags}")).refused();
        assert!(refusal.contains("own scripts or styles from example.com/shop/"), "{refusal}");
    }
    shop.naru("deploy --dry-run --allow-missing example.com").ok();
    shop.write("naru.toml", "assets.base = '/shop/'");
    shop.naru("deploy --dry-run").refused();
    shop.naru("deploy --dry-run --host example.com").ok();
}

#[test]
fn bad_input_is_refused_before_a_build() {
    let python = ("app.py", "app = Flask(__name__)");
    for (file, expected) in [
        (("Naru.toml", "expose = 'private'"), "rename it to naru.toml"),
        (
            ("naru.toml", "\nentyr = 'app:app'"),
            "naru.toml, line 2: unknown key `entyr`: did you mean `entry`?",
        ),
        (("pyproject.toml", "[project]\nname ="), "pyproject.toml, line 2: "),
        (
            ("package.json", r#"{"dependencies": {"express": "5"}}"#),
            "`kind = \"python\"` or `kind = \"node\"`",
        ),
    ] {
        let shop = Fixture::new(&[python, file]);
        for line in ["plan", "deploy --dry-run", "dev"] {
            let stderr = shop.naru(line).refused();
            assert!(stderr.contains(expected), "{line}: {stderr}");
        }
        assert!(!shop.home("ran").exists());
    }
}
