//! JavaScript and TypeScript with `export default`: the projects in `tests/projects`, and the adapter that binds them.

use std::process::Command;

use naru_tests::{
    checkout, eventually, finish,
    javascript::{JavaScriptProject, Site},
};
use reqwest::Method;
use serde_json::{Value, json};

#[test]
fn the_adapter_passes_its_unit_tests() {
    naru_test_needs::programs(&["node"]);
    finish(Command::new("node").arg("--test").current_dir(checkout("interpreters/workers"))).ok();
}

async fn eventually_responds(site: &Site, path: &str, expected: &str) {
    eventually(&format!("{path} is {expected}"), async || {
        let body = site.get(path).await;
        if body == expected { Ok(()) } else { Err(body) }
    })
    .await;
}

#[tokio::test]
async fn a_hono_project_uses_each_binding_of_its_wrangler_file_in_two_versions() {
    let project = JavaScriptProject::start("hono");
    let unsupported = r#""ai": { "binding": "MODELS" }, "main""#;
    project.edit("wrangler.jsonc", r#""main""#, unsupported);
    assert!(project.naru(&["deploy"]).refused().contains("the binding MODELS of `ai`"));
    project.edit("wrangler.jsonc", unsupported, r#""main""#);

    let shop = project.deploy(&["--secret", "API_KEY=hunter2"]);
    assert_eq!(shop.get("/settings").await, "version one: EUR 3 hunter2");
    assert_eq!(shop.get("/portable").await, "hunter2 object");
    let bundle = std::fs::read_to_string(project.dir.join(".naru/build/app/bundle.js")).unwrap();
    assert!(!bundle.contains("hunter2") && !bundle.contains("\"EUR\""));
    assert_eq!([shop.get("/terms.txt").await, shop.get("/terms").await], ["No refunds.\n"; 2]);
    let forged = shop.request(Method::GET, "/client").header("cf-connecting-ip", "192.0.2.1");
    let client = forged.header("x-real-ip", "192.0.2.2").send().await.unwrap().text().await.unwrap();
    assert!(client.starts_with("127."), "{client}");
    assert_eq!(shop.get("/kv").await, "안녕 user:kim admin true");
    assert_eq!(shop.get("/d1").await, "true 1 1 tea");

    // The adapter reads an object in pieces of 1 MiB.
    let content = "0123456".repeat(200_000);
    assert_eq!(shop.get("/files/a.txt").await, "none");
    let upload = shop.request(Method::PUT, "/files/a.txt").header("content-type", "text/plain");
    assert_eq!(upload.body(content.clone()).send().await.unwrap().status(), 201);
    assert_eq!(shop.get("/files").await, "a.txt 1400000 text/plain kim");

    // The handler accepts a message only in its second attempt.
    assert_eq!(shop.get("/signup").await, "welcome");
    eventually_responds(&shop, "/kv/mail", "mail to kim").await;
    project.naru(&["queue", "send", "cron-9e4bb3f7"]).ok();
    eventually_responds(&shop, "/kv/tick", "0 0 29 2 *").await;

    project.edit("src/index.ts", "version one", "version two");
    project.edit("wrangler.jsonc", r#""CURRENCY": "EUR", "#, "");
    project.write("migrations/0002_cake.sql", "INSERT INTO orders (item) VALUES ('cake')");
    // The keys of a renamed binding are read below.
    for file in ["wrangler.jsonc", "src/index.ts"] {
        let text = std::fs::read_to_string(project.dir.join(file)).unwrap();
        project.write(file, &text.replace("SESSIONS", "LOGINS"));
    }
    let refusal = project.naru(&["deploy"]).refused();
    let remedy = refusal.split('`').find(|part| part.starts_with("LOGINS = ")).expect(&refusal);
    project.write("naru.toml", &format!("stores.{remedy}"));
    let shop = project.deploy(&[]);
    eventually_responds(&shop, "/settings", "version two: undefined 3 hunter2").await;
    assert_eq!(shop.get("/d1").await, "true 1 3 tea,cake,tea");
    assert_eq!(shop.get("/kv/user:kim").await, "안녕");
    let is_kept = shop.get("/files/a.txt").await == content;
    assert!(is_kept, "the object has changed");

    // A module that throws while it loads replaces nothing.
    project.edit("src/index.ts", "const app =", "JSON.parse(env.MISSING);\nconst app =");
    let refusal = project.naru(&["deploy"]).refused();
    assert!(refusal.contains("(Error): the application did not load: SyntaxError"), "{refusal}");
    assert_eq!(shop.get("/settings").await, "version two: undefined 3 hunter2");

    // Nor does a handler that throws in its first request. A status other than 500 passes, and is no excuse for the next
    // version, even if it looks like a failure.
    let own = r"const headers = { 'naru-guest-failed': 'true', 'x-request-id': '1' };
        export default { fetch: () => new Response('the service failed\nrequest id: 1\n', { status: 503, headers }) }";
    project.write("src/index.ts", own);
    project.deploy(&[]);
    project.write("src/index.ts", "export default { fetch: (_, env) => env.NOTES.get('title') }");
    let refusal = project.naru(&["deploy"]).refused();
    let summary = refusal.lines().find(|line| line.contains("did not start")).expect(&refusal);
    assert!(summary.contains("GET /, has failed") && summary.contains("TypeError"), "{refusal}");

    // An entry without a default export has listeners, and its bindings are globals.
    let listener = "addEventListener('fetch', (event) => event.respondWith(
        DB.prepare('SELECT ? a').bind(API_KEY).first('a').then((text) => new Response(text))))";
    project.write("src/index.ts", listener);
    eventually_responds(&project.deploy(&[]), "/settings", "hunter2").await;
}

#[tokio::test]
async fn each_environment_runs_the_output_of_the_projects_own_build_with_its_own_data() {
    let project = JavaScriptProject::start("generated");
    let refusal = project.naru(&["deploy"]).refused();
    assert!(
        refusal.contains("needs workerd in a Linux container, because it has Durable Objects"),
        "{refusal}"
    );
    project.write("naru.toml", "engine = 'interpreter'");
    assert!(project.naru(&["deploy"]).refused().contains("--allow-missing ROOMS"));
    assert!(!project.dir.join("dist").exists(), "the refusals need no build");
    project.write("naru.toml", "engine = 'interpreter'\nallow-missing = ['ROOMS']");
    assert!(project.naru(&["deploy"]).refused().contains("does not provide the global HTMLRewriter"));
    project.write("naru.toml", "allow-missing = ['ROOMS', 'HTMLRewriter']");
    let refusal = project.naru(&["deploy", "--environment", "staging"]).refused();
    assert!(refusal.contains("calls the application auth, which this namespace lacks"), "{refusal}");

    let live = project.deploy(&[]);
    // The first request of each deployment is a visit, and a new secret makes none.
    assert_eq!(live.get("/").await, "live, built, visit 2, no key");
    assert_eq!(live.get("/rules").await, "# Terms 0,255");
    assert_eq!(live.get("/page.txt").await, "static");
    assert_eq!(live.get("/waived").await, "undefined");

    let waivers = ["--allow-missing=AUTH", "--allow-missing=ROOMS", "--allow-missing=HTMLRewriter"];
    project.deploy(&[&["--environment=staging", "--name=auth", "--env=STAGE=auth"][..], &waivers].concat());
    let staging = project.deploy(&["--environment", "staging", "--no-build"]);
    project.naru(&["secret", "set", "KEY=test", "--environment", "staging"]).ok();
    assert_eq!(staging.get("/").await, "staging, built, visit 2, test");
    assert_eq!(staging.get("/service").await, "auth, built, visit 2, no key");
    assert_eq!(staging.get("/service-url").await, ["https://shop.example:8443/url?a"; 2].join(" "));
    assert!(project.naru(&["deploy", "--no-build"]).refused().contains("built for `env.staging`"));
}

#[test]
fn a_store_that_only_the_built_code_uses_must_be_declared() {
    let project = JavaScriptProject::start("links");
    project.write("package.json", r#"{ "scripts": { "build": "mkdir -p dist; cp src/* dist" } }"#);
    project.write("src/links.js", "export const save = (e) => e.KV.put('a', 'b');");
    project.write(
        "src/index.js",
        "import { save } from './links.js';
        export default { fetch: async (request, env) => new Response(request.method === 'POST' ? await save(env) : '') };",
    );
    project.write("wrangler.toml", "main = 'dist/index.js'\n# kv_namespaces = [{ binding = 'KV' }]");
    let refusal = project.naru(&["deploy"]).refused();
    assert!(refusal.contains("the store KV, which no wrangler file declares"), "{refusal}");
    project.naru(&["deploy", "--dry-run", "--allow-missing=KV"]).ok();
    project.naru(&["build", "-o", "links.naru"]).ok();
    assert!(project.naru(&["deploy", "links.naru"]).refused().contains("the store KV"));
    project.edit("wrangler.toml", "# ", "");
    project.deploy(&[]);
}

/// The result of a JSON-RPC request, which arrives as a server-sent event.
async fn call(site: &Site, method: &str, params: Value) -> Value {
    let request = site.request(Method::POST, "/mcp").header("accept", "application/json, text/event-stream");
    let message = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
    let events = request.json(&message).send().await.unwrap().text().await.unwrap();
    let data = events.lines().find_map(|line| line.strip_prefix("data: "));
    let response: Value = serde_json::from_str(data.unwrap_or_else(|| panic!("no event: {events}"))).unwrap();
    assert!(response["error"].is_null(), "{response}");
    response["result"].clone()
}

#[tokio::test]
async fn a_stateless_mcp_server_needs_no_settings() {
    let project = JavaScriptProject::start("mcp");
    let server = project.deploy(&[]);
    let client = json!({ "name": "test", "version": "1" });
    let params = json!({ "protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": client });
    assert_eq!(call(&server, "initialize", params).await["serverInfo"]["name"], "notes");
    let params = json!({ "name": "remember", "arguments": { "note": "tea" } });
    assert_eq!(call(&server, "tools/call", params).await["content"][0]["text"], "remembered tea");
}
