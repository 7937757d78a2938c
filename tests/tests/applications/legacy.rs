//! Spin's first ABI, and WASI 0.2.0-rc-2023-10-18.

use std::{fs::Permissions, os::unix::fs::PermissionsExt as _, process::Command};

use naru_tests::{
    Namespace,
    applications::{Fixture, Pod, Postgres, Redis, SpinApp},
};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

/// A module as older toolchains link it: each export calls the constructors, and those request the mounts. It
/// responds with the status that the constructors set.
const WITH_CONSTRUCTORS: &str = r#"(module
    (import "wasi_snapshot_preview1" "fd_prestat_get" (func $mount (param i32 i32) (result i32)))
    (memory (export "memory") 1)
    (func $constructors
        (drop (call $mount (i32.const 3) (i32.const 64)))
        (i32.store (i32.const 0) (i32.const 201)))
    (func (export "canonical_abi_realloc") (param i32 i32 i32 i32) (result i32)
        (call $constructors)
        (i32.shl (memory.grow (i32.const 1)) (i32.const 16)))
    (func (export "handle-http-request") (param i32 i32 i32 i32 i32 i32 i32 i32 i32 i32) (result i32)
        (call $constructors)
        (i32.const 0)))"#;

/// A listener behind a Service on port 8080.
async fn listen(fixture: &Fixture<Namespace>, service: &str) -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    fixture.apply(&naru_tests::external_service(service, 8080, listener.local_addr().unwrap()));
    listener
}

async fn send_endless_bodies(listener: TcpListener) {
    let chunk = vec![0; 1 << 20];
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        // Clients reject a response that precedes their request.
        stream.read_u8().await.unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        while stream.write_all(&chunk).await.is_ok() {}
    }
}

#[tokio::test]
async fn a_module_of_the_first_abi_has_all_capabilities_and_both_triggers() {
    let (redis, postgres) = (Redis::start(&[]).await, Postgres::start().await);
    let fixture = Fixture::shared(&[]);
    fixture.apply(&format!("{}\n---\n{}", redis.service("redis"), postgres.service("postgres")));
    let hosts =
        ["http://self", "http://*.spin.internal", "http://*:8080", "redis://redis", "postgres://postgres"];
    let metadata =
        json!({"allowed_outbound_hosts": hosts, "key_value_stores": ["default"], "databases": ["default"]});
    let app = SpinApp::new("old")
        .component("main", "spin1", json!({"metadata": metadata, "config": {"greeting": "hello"}}))
        .component_of("linked", &wat::parse_str(WITH_CONSTRUCTORS).unwrap(), json!({}))
        .file("main", "index.html", "home")
        .route("/main/...", "main")
        .route("/linked", "linked")
        .trigger("redis", json!({"component": "main", "address": "redis://redis:6379", "channel": "news"}));
    fixture.import("old:v1", &app.image());
    let guest = fixture.run(Pod::spin("old", "old:v1")).await.path("/main/a?b=c");

    guest.eventually("fetch | http://old:8080/main | header | host", "200 old:8080").await;
    let query =
        format!("pg | postgres://app:{}@postgres:5432/postgres | SELECT $1::text, 1", Postgres::PASSWORD);
    guest
        .check(&[
            ("path", "/main/a?b=c"),
            ("header | spin-path-info", "/a"),
            ("requests", "1"),
            ("read | /index.html", "home"),
            ("variable | greeting", "hello"),
            ("variable | other", "error: *"),
            ("kv | default | set | a | 1", "ok"),
            ("kv | default | get | a", "1"),
            ("kv | default | keys", "a"),
            ("kv | default | delete | a", "ok"),
            ("kv | default | exists | a", "false"),
            ("kv | default | get | a", "error: *NoSuchKey"),
            ("kv | other | keys", "error: *AccessDenied"),
            ("sqlite | default | SELECT ?, 1.5 | a", r#"Text("a"),Real(1.5)"#),
            (&format!("{query} | a"), r#"Str("a"),Int32(1)"#),
            ("redis | redis://redis:6379 | incr | n", "1"),
            ("redis | redis://redis:6379 | get | n", "1"),
            ("redis | redis://redis:6379 | execute | INCR | n", "Int64(2)"),
            ("fetch | /main | header | x-from", "200 spin1"),
            ("fetch | http://linked.spin.internal", "201 "),
            ("fetch | http://old:8081", "error: *NotAllowed"),
            ("fetch | ftp://old:8080", "error: *InvalidUrl"),
        ])
        .await;
    assert_eq!(guest.send("").await.unwrap().headers()["x-method"], "Method::Get");

    assert!(fixture.event("old", "MissingImports").await.contains("other-host-lookup"));
    assert_eq!(guest.send("unknown").await.unwrap().status(), 500);

    guest.eventually("redis | redis://redis:6379 | execute | PUBSUB | CHANNELS", "Binary(*)").await;
    guest.check(&[("redis | redis://redis:6379 | publish | news | extra", "ok")]).await;
    fixture.logged("old", "message: extra").await;

    tokio::select! {
        () = send_endless_bodies(listen(&fixture, "endless").await) => unreachable!(),
        () = guest.eventually("fetch | http://endless:8080", "error: *RuntimeError") => {}
    }
}

#[tokio::test]
async fn a_request_of_the_first_abi_keeps_its_connections_and_leaves_no_transaction_to_the_next() {
    let (redis, postgres) = (Redis::start(&[]).await, Postgres::start().await);
    let fixture = Fixture::shared(&["spin1"]);
    fixture.apply(&format!("{}\n---\n{}", redis.service("redis"), postgres.service("postgres")));
    let guest =
        fixture.run(Pod::new("old", "spin1:v1").annotation("max-requests-per-instance", "1000")).await;
    let pg = |sql| format!("pg | postgres://app:{}@postgres:5432/postgres | {sql}", Postgres::PASSWORD);
    let redis = |command| format!("redis | redis://redis:6379 | {command}");
    let [begin, insert, rollback, count] =
        ["BEGIN", "INSERT INTO t VALUES (1)", "ROLLBACK", "SELECT count(*) FROM t"].map(pg);
    guest.eventually(&pg("CREATE TABLE t (a int)"), "").await;
    guest.eventually(&redis("incr | n"), "1").await;

    guest
        .check(&[(&begin, ""), (&insert, ""), (&count, "Int64(1)"), (&rollback, ""), (&count, "Int64(0)")])
        .await;
    // Each request leaves its transaction open, and its second database selected.
    let (get, select) = (redis("get | n"), redis("execute | SELECT | 1"));
    while guest.call("requests").await.parse::<u32>().unwrap() < 6 {
        guest
            .check(&[
                (&count, "Int64(0)"),
                (&begin, ""),
                (&insert, ""),
                (&get, "1"),
                (&select, "*"),
                (&get, ""),
            ])
            .await;
    }
}

#[tokio::test]
async fn a_module_of_the_second_sdk_uses_the_release_candidate() {
    let fixture = Fixture::shared(&["spin2"]);
    let dir = tempfile::tempdir().unwrap();
    std::fs::set_permissions(&dir, Permissions::from_mode(0o777)).unwrap();
    std::os::unix::fs::symlink("/etc/passwd", dir.path().join("link")).unwrap();
    assert!(Command::new("mkfifo").arg(dir.path().join("fifo")).status().unwrap().success());
    let _silent = listen(&fixture, "silent").await;
    let pod = Pod::new("rc", "spin2:v1")
        .env("GREETING", "hello")
        .annotation("allowed-outbound-hosts", "http://*:8080")
        .mount("/data", json!({"hostPath": {"path": dir.path()}}));
    let guest = fixture.run(pod).await;

    guest.eventually("fetch | http://rc:8080/a?b | path", "200 /a?b").await;
    guest
        .check(&[
            ("variable | greeting", "hello"),
            ("fetch | http://rc:8080/ | write | /data/a | @600000", "200 ok"),
            ("fetch | http://rc:8081/", "error: *Denied*"),
            ("rc | fields", "a=1,a=2,c=3"),
            ("rc | trailers | rc:8080 | 600000", "0"),
            ("rc | trailers | silent:8080 | 1", "error: *TimeoutError*"),
            ("rc | env", "*GREETING=hello*"),
            ("rc | print | printed", "ok"),
            ("rc | terminal", "none"),
            ("rc | random", "true"),
            ("rc | timezone", "UTC 0"),
            ("rc | sleep", "true"),
            ("rc | /data | forward | a | b", "600000"),
            ("rc | /data | size | b", "600000"),
            ("rc | /data | blocking-splice | a | c", "3"),
            ("rc | /data | read | c", "xxx"),
            ("rc | /data | list", "a,b,c,fifo,link"),
            ("rc | /data | read | link", "error: *not-permitted*"),
            // wasmtime's own function would wait for a writer.
            ("rc | /data | read | fifo", "error: *"),
            ("rc | /data | lock", "error: *unsupported*"),
            ("rc | /data | access | a", "error: *unsupported*"),
            ("rc | /data | chmod | a", "error: *unsupported*"),
        ])
        .await;
    fixture.logged("rc", "printed").await;
    assert!(!fixture.events("rc").await.contains("MissingImports"));
}
