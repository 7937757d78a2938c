//! `naru deploy` refuses a program with an import that Naru does not provide, unless that is waived.

use std::fs;

use naru_tests::applications::{Fixture, Image, Server, SpinApp};
use serde_json::json;

/// A service of Spin's first ABI, which imports the function `name` of `module`.
fn service(module: &str, name: &str) -> Vec<u8> {
    let text = format!(
        r#"(module
            (import "{module}" "{name}" (func))
            (memory (export "memory") 1)
            (func (export "canonical_abi_realloc") (param i32 i32 i32 i32) (result i32) (i32.const 1024))
            (func (export "handle-http-request") (param i32 i32 i32 i32 i32 i32 i32 i32 i32 i32) (result i32)
                (i32.store (i32.const 0) (i32.const 200)) (i32.const 0)))"#
    );
    wat::parse_str(text).unwrap()
}

#[tokio::test]
async fn a_missing_import_stops_a_deployment_before_any_change_until_it_is_waived() {
    let namespace = Fixture::shared(&[]).cluster;
    let file = namespace.temp_dir().join("web.wasm");
    fs::write(&file, service("acme", "mail")).unwrap();
    let deploy = |flags: &[&str]| namespace.naru(&[&["deploy", file.to_str().unwrap()], flags].concat());

    let refused = deploy(&["--secret", "TOKEN=t"]).refused();
    assert!(refused.trim_end().ends_with("deploy with --allow-missing acme-mail"), "{refused}");
    assert_eq!(namespace.kubectl().run(&["get", "applications,secrets", "-o", "name"]).ok(), "");

    deploy(&["--allow-missing", "acme-mail"]).ok();
    let again = deploy(&[]);
    assert!(again.code == 0 && again.stderr.contains("--allow-missing allows that"), "{again:?}");
    assert!(deploy(&["--unset", "allow-missing"]).refused().contains("imports acme-mail"));
}

#[tokio::test]
async fn each_component_of_a_stored_or_pushed_image_is_checked() {
    let registry = Server::registry().await;
    let fixture = Fixture::shared(&[]);
    let plan = |image: &str| fixture.cluster.naru(&["deploy", image, "--dry-run"]);

    let command = wat::parse_str(r#"(module (import "env" "aim" (func)) (func (export "_start")))"#).unwrap();
    fixture.import("aiming:v1", &Image::scratch(&[("/app.wasm", command.as_slice())], &["/app.wasm"]));
    let refused = plan("aiming:v1").refused();
    assert!(refused.contains("the image imports env::aim"), "{refused}");

    // Only the component with `ai_models` means to call the LLM.
    let (llm, pushed) = (service("llm", "infer"), format!("{}/shop:v1", registry.address));
    let app = SpinApp::new("shop")
        .component_of("pages", &llm, json!({}))
        .component_of("chat", &llm, json!({"metadata": {"ai_models": ["llama2-chat"]}}))
        .component_of("mail", &service("acme", "mail"), json!({}));
    app.route("/...", "pages").route("/chat", "chat").route("/mail", "mail").image().push(&pushed).await;
    let refused = plan(&pushed).refused();
    let expected =
        "shop: the component chat imports llm-infer, and the component mail imports acme-mail, which";
    assert!(refused.contains(expected), "{refused}");

    let refused = plan(&format!("{}/absent:v1", registry.address)).refused();
    assert!(refused.contains("cannot read the image of absent"), "{refused}");
}
