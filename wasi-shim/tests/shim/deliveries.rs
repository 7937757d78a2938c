//! The deliveries of Queues: their timeout, their forgery, and Spin's cron trigger.

use std::time::Duration;

use http::Request;
use naru_records::Arrival;
use naru_wasi_shim::{Caller, Container, ContainerSpec, ModuleKind};
use naru_wasm_settings::{CronTrigger, Triggers};

use crate::common::{DEADLINE, Node, body, get, within};

/// A component of the world `spin-cron`. With the timestamp in its first local, `code` returns the address of its result: 0 for
/// success, or 16 for an error.
fn cron(code: &str) -> String {
    format!(
        r#"(component
            (import "fermyon:spin-cron/cron-types@2.0.0" (instance $types
                (type $record (record (field "timestamp" u64)))
                (export "metadata" (type (eq $record)))
                (type $variant (variant (case "other" string)))
                (export "error" (type (eq $variant)))))
            (alias export $types "metadata" (type $their-metadata))
            (import "metadata" (type $metadata (eq $their-metadata)))
            (alias export $types "error" (type $their-error))
            (import "error" (type $error (eq $their-error)))
            (core module $code
                (memory (export "memory") 1)
                (data (i32.const 16) "\01\00\00\00\00\00\00\00\20\00\00\00\09\00\00\00")
                (data (i32.const 32) "disk full")
                (func (export "handle") (param i64) (result i32) {code}))
            (core instance $guest (instantiate $code))
            (alias core export $guest "memory" (core memory $memory))
            (func $handle (param "metadata" $metadata) (result (result (error $error)))
                (canon lift (core func $guest "handle") (memory $memory)))
            (export "handle-cron-event" (func $handle)))"#
    )
}

fn nightly(spec: &mut ContainerSpec) {
    let trigger =
        CronTrigger { name: "nightly".into(), component: String::new(), cron: "0 0 3 * * *".into() };
    spec.triggers = Some(Triggers { crons: vec![trigger], ..Triggers::default() });
}

async fn deliver(container: &Container, path: &str, timeout: Duration) -> u16 {
    let arrival = Arrival { delivery_timeout: Some(timeout), ..Arrival::default() };
    let request = Request::post(path).header("host", "shop").body(body("")).unwrap();
    let response = within(container.handle_from(Caller { arrival, ..Caller::default() }, request)).await;
    response.unwrap().status().as_u16()
}

#[tokio::test]
async fn a_cron_trigger_runs_for_deliveries_only_and_its_error_is_a_500() {
    let node = Node::new();
    // The timestamp is in seconds, and after 2020.
    let is_now = "(i64.lt_u (i64.sub (local.get 0) (i64.const 1600000000)) (i64.const 3000000000))";
    let module = node.wat(&cron(&format!("(select (i32.const 0) (i32.const 16) {is_now})"))).await;
    assert_eq!(module.kind(), ModuleKind::Cron);
    let (container, log) = node.start(module, nightly).await;
    assert_eq!(deliver(&container, "/.naru/schedules/nightly", DEADLINE).await, 204);
    assert_eq!(log.text(), "");
    assert_eq!(deliver(&container, "/.naru/schedules/other", DEADLINE).await, 404);
    assert_eq!(get(&container, "/.naru/schedules/nightly").await.0, 404);

    let (container, log) = node.start(node.wat(&cron("(i32.const 16)")).await, nightly).await;
    assert_eq!(deliver(&container, "/.naru/schedules/nightly", DEADLINE).await, 500);
    assert!(log.text().contains(r#"POST /.naru/schedules/nightly: the guest failed: Other("disk full")"#));
}

#[tokio::test]
async fn the_timeout_of_a_queue_replaces_that_of_the_container() {
    let node = Node::new();
    for name in ["service02", "service03"] {
        let module = node.guest(name).await;
        let (container, log) =
            node.start(module, |spec| spec.settings.requests.timeout = Some(DEADLINE)).await;
        assert_eq!(deliver(&container, "/get/mute", Duration::from_millis(50)).await, 504, "{name}");
        assert!(log.text().contains("the guest did not respond within 50ms"), "{}", log.text());
    }
}
