//! The disk space and the CPU time that a tenant takes on nodes.

use std::{fmt::Write as _, fs};

use naru_tests::{eventually, guest};

use super::{
    fixture::{Fixture, Tenant},
    profile::some_pod_has,
};

pub async fn an_image_counts_with_its_unpacked_size(fixture: &mut Fixture) {
    let tenant = fixture.tenant("unpacker", "");
    fixture.kubectl.run(&["annotate", "namespace/unpacker", "naru.dev/image-bytes=1Mi"]).ok();
    tenant.user.write("index.html", "small");
    tenant.user.write("zeros.bin", vec![0; 2 << 20]);
    let error = tenant.user.naru("deploy --name site --replicas 1").refused();
    assert!(error.contains("once unpacked"), "{error}");
    tenant.user.write("zeros.bin", vec![0; 512 << 10]);
    tenant.user.naru("deploy --name site --replicas 1").ok();
}

pub async fn compiled_code_counts_with_its_image(fixture: &mut Fixture) {
    let tenant = fixture.tenant("compiler", "");
    // An empty custom section makes this differ from the administrator's image, which is free.
    let file = [fs::read(guest("spin7")).unwrap(), vec![0, 2, 1, b'x']].concat();
    let limit = format!("naru.dev/image-bytes={}", file.len() + (64 << 10));
    fixture.kubectl.run(&["annotate", "namespace/compiler", &limit]).ok();
    tenant.user.write("web.wasm", file);
    let error = tenant.user.naru("deploy web.wasm --name web --replicas 1").refused();
    assert!(error.contains("once unpacked and compiled"), "{error}");
    fixture.kubectl.run(&["delete", "namespace/compiler", "--wait=false"]).ok();
}

pub async fn files_count_towards_the_size_of_a_claim(fixture: &mut Fixture) {
    let tenant = fixture.tenant("hoarder", "");
    tenant.deploy("--storage 1Mi --storage-path /data");
    let mut script = String::new();
    for number in 0..150 {
        writeln!(script, "write | /data/{number} | x").unwrap();
    }
    // The eviction may come before the response.
    let _ = tenant.run(fixture.hosts[0].address, &script);
    has_event(&tenant, "Evicted", "holds so many files").await;
}

async fn has_event(tenant: &Tenant, reason: &str, text: &str) {
    let selector = format!("reason={reason}");
    eventually(reason, async || {
        let events = tenant.kubectl.run(&["get", "events", "--field-selector", &selector]).ok();
        events.contains(text).then_some(()).ok_or(events)
    })
    .await;
}

pub async fn a_claim_keeps_to_its_size(fixture: &mut Fixture) {
    let (tenant, gateway) = (fixture.tenant("overfiller", ""), fixture.hosts[0].address);
    tenant.deploy("--storage 1Mi --storage-path /data");
    assert_eq!(tenant.run(gateway, "write | /data/large | @3000000").unwrap(), "ok");
    // The second event is that of the evicted pod's successor.
    for reason in ["Evicted", "FailedMount"] {
        has_event(&tenant, reason, "but its size is 1Mi").await;
    }
    let larger = r#"{"spec": {"resources": {"requests": {"storage": "8Mi"}}}}"#;
    tenant.kubectl.run(&["patch", "pvc/web-data", "-p", larger]).ok();
    let file =
        eventually("the application is back", async || tenant.run(gateway, "read | /data/large")).await;
    assert_eq!(file, "@3000000");
}

#[tokio::test]
async fn an_endless_sqlite_expression_ends_only_its_tenant_s_worker_in_soak() {
    let fixture = Fixture::start().await;
    let tenant = fixture.tenant("burner", "");
    tenant.deploy("--replicas 1 --request-timeout 2s");
    let terms = ["(text LIKE ?1)"; 500].join(" + ");
    let sql = format!("WITH t(text) AS MATERIALIZED (SELECT hex(zeroblob(4000000))) SELECT {terms} FROM t");
    let script = format!("sqlite | open | default\nsqlite | query | {sql} | text:%{}1", "0".repeat(250));
    tenant.run(fixture.hosts[0].address, &script).unwrap_err();
    some_pod_has(
        &fixture,
        "burner",
        ".status.containerStatuses",
        "a cancelled SQLite statement did not stop",
    )
    .await;
    fixture.assert_neighbour_serves();
}
