//! JavaScript on workerd, deployed: `tests/projects/objects`, on a stand-in for the official base image.

use std::fs;

use naru_tests::{
    CommandOutput, Namespace, checkout, eventually, finish,
    javascript::{Site, cache_home, copy_into, fetch_workerd},
    linux::{image, push},
    naru_command,
};
use reqwest::Method;

/// Reads what the project has stored, without Durable Objects.
const READER: &str = "export default { fetch: async (_, env) =>
  Response.json([await env.KV.get('key'), await env.DB.prepare('SELECT text FROM notes').first('text')]) }";
const READER_BINDINGS: &str = r#"{
  "name": "objects", "main": "src/index.js", "migrations": [{ "deleted_classes": ["Counter"] }],
  "kv_namespaces": [{ "binding": "KV" }], "d1_databases": [{ "binding": "DB" }]
}"#;

pub struct ObjectsProject(pub Namespace);

impl ObjectsProject {
    /// Call [`fetch_workerd`] first, since this leaves the host's network.
    pub fn create() -> Self {
        let project = Self(Namespace::create_with_linux());
        push(&["curl"]);
        copy_into(&checkout("tests/projects/objects"), &project.0.build_context());
        project.write("naru.toml", &format!("engine = 'workerd'\nbuild.base = '{}'", image("curl")));
        project
    }

    pub fn naru(&self, args: &[&str]) -> CommandOutput {
        let mut command = naru_command();
        command.args(args).current_dir(self.0.build_context()).envs([cache_home()]);
        finish(command.env("KUBECONFIG", self.0.kubeconfig()))
    }

    pub fn deploy(&self, flags: &[&str]) -> Site {
        // A debug build compiles the sidecar slowly.
        Site::at(&self.naru(&[&["deploy", "--timeout", "8m"], flags].concat()).ok())
    }

    fn write(&self, path: &str, text: &str) {
        fs::write(self.0.build_context().join(path), text).unwrap();
    }

    #[track_caller]
    fn check_refused(&self, flags: &[&str], expected: &str) {
        let refusal = self.naru(&[&["deploy"], flags].concat()).refused();
        assert!(refusal.contains(expected), "{refusal}");
    }
}

pub async fn wait_for(site: &Site, path: &str, expected: &str) {
    eventually(&format!("{path} is {expected}"), async || {
        let body = site.get(path).await;
        if body == expected { Ok(()) } else { Err(body) }
    })
    .await;
}

#[tokio::test]
async fn a_worker_on_workerd_has_narus_stores_and_keeps_them_on_the_interpreter() {
    naru_test_needs::programs(&["node", "npm"]);
    fetch_workerd();
    let project = ObjectsProject::create();
    let site = project.deploy(&["--secret", "TOKEN=a\"\\\né"]);
    assert_eq!(site.get("/").await, r#"["hi",3,"a\"\\\né"]"#);
    for (path, expected) in [("/add", "1"), ("/note?name=note", "1"), ("/put?name=key", "null")] {
        assert_eq!(site.get(path).await, expected, "{path}");
    }
    site.get("/send?name=mail").await;
    wait_for(&site, "/count?name=mail", "1").await;
    assert_eq!(site.get("/call?url=http://127.0.0.1:15801/config").await, r#""refused""#);
    assert_eq!(site.request(Method::GET, "/throw").send().await.unwrap().status(), 500);
    eventually("the log has the exception", async || {
        let log = project.naru(&["logs"]).ok();
        if log.contains("RangeError: out of order") { Ok(()) } else { Err(log) }
    })
    .await;

    project.check_refused(&["--no-build", "--canary", "10"], "Durable Objects");
    let script = fs::read_to_string(checkout("tests/projects/objects/src/index.js")).unwrap();
    project.write("src/index.js", &script.replace("class Counter", "class Tally"));
    project.check_refused(&[], "renamed_classes");
    project.write("src/index.js", &format!("throw new Error('no key');\n{script}"));
    project.check_refused(&[], "(Error): Uncaught Error: no key");
    assert_eq!(site.get("/add").await, "2");

    // The first request calls an object that the old version owns.
    let renamed = script
        .replace("class Counter", "class Tally")
        .replace("({ env }) => [", "async ({ env, counter }) => [await counter.add(0), ");
    project.write("src/index.js", &renamed);
    let bindings = fs::read_to_string(checkout("tests/projects/objects/wrangler.json")).unwrap();
    let migration = r#"["Counter"] }, { "renamed_classes": [{ "from": "Counter", "to": "Tally" }] }"#;
    project.write(
        "wrangler.json",
        &bindings.replace(r#": "Counter""#, r#": "Tally""#).replace(r#"["Counter"] }"#, migration),
    );
    site.get("/defer?ms=12000").await;
    assert!(project.deploy(&[]).get("/").await.starts_with("[2,"));
    for name in ["of-context", "imported"] {
        assert_eq!(site.get(&format!("/get?name={name}")).await, format!("{name:?}"));
    }

    project.write("src/index.js", READER);
    project.write("wrangler.json", READER_BINDINGS);
    project.write("naru.toml", "allow-missing = ['orders']");
    project.check_refused(&[], "--change-kind");
    assert_eq!(project.deploy(&["--change-kind"]).get("/").await, r#"["value","note"]"#);
    project.naru(&["rollback"]).ok();
    assert_eq!(site.get("/add").await, "3");

    // The objects outlive their application, and so do the names of their classes.
    project.naru(&["delete"]).ok();
    project.write("src/index.js", &script.replace("class Counter", "class Tally"));
    project.write("wrangler.json", &bindings.replace("Counter", "Tally"));
    project.write("naru.toml", &format!("engine = 'workerd'\nbuild.base = '{}'", image("curl")));
    project.check_refused(&[], &format!("naru delete objects -n {} --data", project.0.name));
}
