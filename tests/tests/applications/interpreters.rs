//! Guests in Python and JavaScript.

use naru_tests::applications::{Fixture, Pod, SpinApp};
use serde_json::json;

#[tokio::test]
async fn a_python_application_uses_variables_the_default_store_and_sqlite() {
    naru_test_needs::programs(&["pip3", "npm"]);
    let fixture = Fixture::start(&[]).await;
    let component = json!({
        "config": {"greeting": "{{ greeting }}"},
        "metadata": {"key_value_stores": ["default"], "databases": ["default"]},
    });
    let app = SpinApp::new("python").variable("greeting", None).component("app", "python", component);
    fixture.import("python:v1", &app.route("/...", "app").image());
    let guest = fixture.run(Pod::spin("python", "python:v1").env("SPIN_VARIABLE_GREETING", "hello")).await;
    assert_eq!([guest.call("").await, guest.call("").await], ["hello 1 1", "hello 2 2"]);

    // Python components import all of Spin's interfaces.
    let missing = fixture.event("python", "MissingImports").await;
    assert!(missing.contains("imports fermyon:spin/llm@2.0.0, which"), "{missing}");
    let planned = fixture.cluster.naru(&[
        "deploy",
        "python:v1",
        "--name",
        "planned",
        "--env",
        "GREETING=hello",
        "--dry-run",
    ]);
    assert!(planned.code == 0 && !planned.stderr.contains("import"), "{planned:?}");
}

#[tokio::test]
async fn a_javascript_component_uses_configuration_and_the_default_store() {
    naru_test_needs::programs(&["pip3", "npm"]);
    let fixture = Fixture::start(&["javascript"]).await;
    let pod = Pod::new("javascript", "javascript:v1").env("greeting", "hello");
    // With its `fetch` listener, an instance would fail its second request.
    let guest = fixture.run(pod.annotation("max-requests-per-instance", "1000")).await;
    for visits in 1..=20 {
        assert_eq!(guest.call("").await, format!("hello {visits}"));
    }
    let event = fixture.event("javascript", "InstancesNotReused").await;
    assert!(event.contains("`fetch` listener"), "{event}");
}
