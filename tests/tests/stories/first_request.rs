//! Versions whose requests fail: the first request keeps them out, and a rollback skips those that got in.

use std::fs;

use naru_tests::{CommandOutput, Namespace, eventually};
use serde_json::Value;

use crate::project_file::call;

const TRAPS: &str = "unreachable";

/// The body of a handler that responds with `status`.
fn responds(status: u16) -> String {
    format!("(i32.store (i32.const 0) (i32.const {status})) (i32.const 0)")
}

/// Deploys a service of Spin's first ABI as `shop`. `settings` are keys of its `naru.toml`.
fn deploy(namespace: &Namespace, handler: &str, settings: &str) -> CommandOutput {
    let module = format!(
        r#"(module
            (memory (export "memory") 1)
            (func (export "canonical_abi_realloc") (param i32 i32 i32 i32) (result i32) (i32.const 1024))
            (func (export "handle-http-request") (param i32 i32 i32 i32 i32 i32 i32 i32 i32 i32) (result i32)
                {handler}))"#
    );
    let dir = namespace.temp_dir().join("shop");
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("shop.wasm"), wat::parse_str(module).unwrap()).unwrap();
    let file = format!("name = 'shop'\n{settings}\n[build]\ncommand = 'true'\noutput = 'shop.wasm'");
    fs::write(dir.join("naru.toml"), file).unwrap();
    namespace.naru(&["deploy", dir.to_str().unwrap()])
}

fn json(namespace: &Namespace, command: &str) -> Value {
    serde_json::from_str(&namespace.naru(&[command, "shop", "-o", "json"]).ok()).unwrap()
}

#[tokio::test]
async fn a_version_that_traps_fails_unless_the_serving_one_does_and_a_rollback_skips_it() {
    let namespace = Namespace::create();
    deploy(&namespace, &responds(404), "").ok();
    let refusal = deploy(&namespace, TRAPS, "").refused();
    assert!(refusal.contains("GET /, has failed") && refusal.contains("unreachable"), "{refusal}");
    assert!(refusal.contains("version 1 serves instead"), "{refusal}");

    deploy(&namespace, TRAPS, "first-request = false").ok();
    let url = deploy(&namespace, TRAPS, "env.CHANGED = 'yes'").ok();

    // No first request was counted, not even the one to the serving version.
    assert!(call(&url, "").await.starts_with("the service failed"));
    eventually("the status has one request", async || {
        let status = json(&namespace, "status");
        if status[0]["requests"] == 1 { Ok(()) } else { Err(status) }
    })
    .await;

    deploy(&namespace, &responds(200), "").ok();
    eventually("the history has the failing version", async || {
        let history = json(&namespace, "history");
        let states: Vec<_> = history.as_array().unwrap().iter().map(|row| row["state"].clone()).collect();
        if states == ["good", "failed", "good", "failing", "serving"] { Ok(()) } else { Err(history) }
    })
    .await;
    let rollback = namespace.naru(&["rollback", "shop"]);
    assert!(rollback.code == 0 && rollback.stderr.contains("to version 3"), "{rollback:?}");
}

#[test]
fn a_version_that_responds_with_500_fails_unless_the_serving_one_does() {
    let namespace = Namespace::create();
    let refusal = deploy(&namespace, &responds(500), "").refused();
    assert!(refusal.contains("GET /, has failed: the response has the status 500"), "{refusal}");
    deploy(&namespace, &responds(500), "first-request = false").ok();
    deploy(&namespace, &responds(500), "env.CHANGED = 'yes'").ok();
}

#[test]
fn switching_the_first_request_off_helps_an_application_that_has_never_served() {
    let namespace = Namespace::create();
    assert!(deploy(&namespace, TRAPS, "").refused().contains("first-request = false"));
    deploy(&namespace, TRAPS, "first-request = false").ok();
}
