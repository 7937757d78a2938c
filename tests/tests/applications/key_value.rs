//! Guests' key-value stores. The same contract holds on the cluster's store and on Redis.

use std::time::SystemTime;

use futures::future::join_all;
use naru_tests::{
    Namespace, Options,
    applications::{Fixture, Guest, Pod, Redis, SpinApp, assert_matches},
    eventually, is_soak,
};
use rustix::process::Signal;
use serde_json::json;

const GUESTS: [&str; 3] = ["spin5", "spin7", "wasmcloud"];
const REDIS_CONFIG: &str =
    "[key_value_store.cache]\ntype = 'redis'\nurl = 'redis://app:hunter2@redis:6379/1'\n";
const NOT_A_COUNTER: &str = "error: *not a decimal integer*";

/// A store, through one interface of one guest.
struct Store {
    guest: Guest,
    /// The start of each command.
    prefix: String,
}

impl Store {
    fn new(guest: &Guest, interface: &str, label: &str) -> Self {
        Self { guest: guest.clone(), prefix: format!("{interface} | {label} | ") }
    }

    /// Runs operations, a line each.
    async fn call(&self, operations: &str) -> String {
        let commands: Vec<_> = operations.lines().map(|line| self.prefix.clone() + line).collect();
        self.guest.call(&commands.join("\n")).await
    }

    async fn check(&self, steps: &[(&str, &str)]) {
        let commands: Vec<_> = steps.iter().map(|step| self.prefix.clone() + step.0).collect();
        let steps: Vec<_> = commands.iter().zip(steps).map(|(command, step)| (&**command, step.1)).collect();
        self.guest.check(&steps).await;
    }
}

#[tokio::test]
async fn every_interface_keeps_the_contract_on_every_backend() {
    let redis = redis().await;
    let fixture = Fixture::shared(&GUESTS);
    fixture.apply(&redis.service("redis"));
    let pod = |name| Pod::new(name, &format!("{name}:v1")).runtime_config(REDIS_CONFIG);
    let guests = join_all(GUESTS.map(|name| fixture.run(pod(name)))).await;
    let [spin5, spin7, wasmcloud] = &guests[..] else { unreachable!() };
    spin5.eventually("kv | cache | get | a", "none").await;

    for label in ["default", "cache"] {
        let interfaces =
            [(spin5, "kv"), (spin7, "kv"), (wasmcloud, "wasi-kv"), (spin5, "wasi-kv"), (spin7, "wasi-kv")];
        let stores = interfaces.map(|(guest, interface)| Store::new(guest, interface, label));
        let [_, concurrent, draft, draft2, blocking] = &stores;

        // One instance has concurrent and blocking calls in flight while its container connects.
        let mixed = [concurrent, blocking].repeat(8).into_iter().map(|store| store.call("get | a"));
        assert_eq!(join_all(mixed).await, ["none"; 16]);

        for store in &stores {
            check_single_keys(store).await;
        }
        check_listing(draft, &stores).await;
        check_batches(draft, "none").await;
        check_batches(draft2, "missing=none").await;
        check_counters(draft, draft2).await;
        check_swaps([draft2, blocking]).await;
        let own = Store::new(wasmcloud, "naru-kv", label);
        check_attributes(&own, draft2).await;
        check_prefixes(&own).await;
        check_expiry(&own, draft2).await;
    }

    // Each label has its own keys, and the empty one is `default`.
    spin5
        .check(&[("kv | default | set | who | cluster", "ok"), ("kv | cache | set | who | redis", "ok")])
        .await;
    assert_eq!(wasmcloud.call("wasi-kv |  | get | who").await, "cluster");
    assert_eq!(redis.cli(&["-n", "1", "get", "who"]), "redis");
    assert_matches(&fixture.event("spin7", "KeyValueRejected").await, "*store \"default\": *limit of 1024*");
}

async fn check_single_keys(store: &Store) {
    store
        .check(&[
            ("get | a", "none"),
            ("exists | a", "false"),
            ("delete | a", "ok"),
            ("keys", ""),
            ("set | a | 1", "ok"),
            ("set | a | 2", "ok"),
            ("set | ü/../b c | @0", "ok"),
            ("set | @0 | empty key", "ok"),
            ("get | a", "2"),
            ("get | ü/../b c", ""),
            ("exists | ü/../b c", "true"),
            ("keys", ",a,ü/../b c"),
            ("set | @1025 | 1", "error: *1025 bytes in a key*"),
            ("get | @1025", "error: *1025 bytes in a key*"),
            ("set | @1024 | @1048576", "ok"),
            ("set | @1024 | @1048577", "error: *1048577 bytes in a value*"),
            ("get | @1024", "@1048576"),
            ("delete | @1024", "ok"),
            ("delete | @0", "ok"),
            ("delete | ü/../b c", "ok"),
            ("delete | a", "ok"),
            ("keys", ""),
        ])
        .await;
}

async fn check_listing(draft: &Store, all: &[Store]) {
    let keys: Vec<_> = (0..2100).map(|index| format!("{index:04}")).collect();
    for batch in keys.chunks(1000) {
        assert_eq!(draft.call(&format!("set-many | {} | v", batch.join(" | v | "))).await, "ok");
    }
    for store in all {
        assert_eq!(store.call("keys").await, keys.join(","));
    }
    // A cursor is also valid in a later request.
    for store in all.iter().filter(|store| store.prefix.starts_with("wasi")) {
        let (mut counts, mut command) = (Vec::new(), "page".to_owned());
        while command != "page | none" {
            let page = store.call(&command).await;
            let (count, cursor) = page.split_once(' ').unwrap();
            counts.push(count.parse::<usize>().unwrap());
            command = format!("page | {cursor}");
        }
        assert_eq!((counts.len(), counts.iter().sum()), (3, keys.len()));
    }
    assert_eq!(draft.call("page | 18446744073709551615").await, "0 none");
}

async fn check_batches(store: &Store, missing: &str) {
    store
        .check(&[
            ("set-many", "ok"),
            ("get-many", ""),
            ("delete-many", "ok"),
            ("set-many | a | 0 | b | 2 | a | 1", "ok"),
            ("get-many | b | missing | a | b", &format!("b=2,{missing},a=1,b=2")),
            // A rejected batch changes nothing.
            ("set-many | a | 3 | b | @1048577", "error: *bytes in a value*"),
            (&format!("set-many{}", " | a | @1000000".repeat(5)), "error: *bytes in a batch*"),
            (&format!("delete-many{}", " | a".repeat(1001)), "error: *1001 keys in a batch*"),
            ("get | a", "1"),
            ("set | b | @1000000", "ok"),
            ("get-many | b | b | b | b | b", "error: *limit of 4194304 bytes*"),
            ("delete-many | a | missing | b | a", "ok"),
            ("exists | b", "false"),
        ])
        .await;
}

async fn check_counters(unsigned: &Store, signed: &Store) {
    signed
        .check(&[
            ("increment | n | 5", "5"),
            ("increment | n | -7", "-2"),
            ("increment | n | -9223372036854775807", NOT_A_COUNTER),
            ("get | n", "-2"),
        ])
        .await;
    unsigned
        .check(&[
            ("increment | n | 0", "error: *negative*"),
            ("increment | n | 18446744073709551615", NOT_A_COUNTER),
            ("set | n | 9223372036854775806", "ok"),
            ("increment | n | 1", "9223372036854775807"),
            ("increment | n | 1", NOT_A_COUNTER),
        ])
        .await;
    for text in ["one", "", "+1", "01", "-0", " 1", "1.0"] {
        let set = format!("set | n | {text}");
        signed.check(&[(&set, "ok"), ("increment | n | 1", NOT_A_COUNTER), ("get | n", text)]).await;
    }
}

async fn check_swaps(stores: [&Store; 2]) {
    stores[0]
        .check(&[
            // An empty value is not an absent one.
            ("cas | c", "none"),
            ("set | c | @0", "ok"),
            ("swap | 1", "conflict: "),
            ("delete | c", "ok"),
            ("swap | 1", "conflict: none"),
            ("swap | 1", "ok"),
            ("cas | c", "1"),
            ("set | c | 2", "ok"),
            ("swap | 3", "conflict: 2"),
            ("swap | 3", "ok"),
            ("cas | c", "3"),
            ("swap | @1048577", "error: *StoreError*bytes in a value*"),
            ("get | c", "3"),
        ])
        .await;
    let race = async |index: usize| stores[index % 2].call(&format!("cas | lock\nswap | {index}")).await;
    let results = join_all((0..16).map(race)).await;
    assert_eq!(results.iter().filter(|result| *result == "none\nok").count(), 1, "{results:?}");
}

/// `own` has `naru:keyvalue`, and `plain` the second draft of `wasi:keyvalue`.
async fn check_attributes(own: &Store, plain: &Store) {
    const SET: (&str, &str) = ("set | e | 7 | 32503680000 | é", "ok");
    own.check(&[
        ("get | e", "none"),
        ("set | e | @0 | none | @0", "ok"),
        ("get | e", " none "),
        ("set | e | @1048576 | none | @1024", "ok"),
        ("set | e | 1 | none | @1025", "error: *1025 bytes of metadata*"),
        ("set | e | 1 | 1800000000000 | none", "error: *Unix time in seconds*"),
        ("get | e", "@1048576 none xxx*"),
        ("delete | e", "ok"),
        ("get | e", "none"),
        SET,
    ])
    .await;
    plain.check(&[("get | e", "7"), ("increment | e | 1", "8"), ("get-many | e", "e=8")]).await;
    own.check(&[("get | e", "8 32503680000 é"), SET]).await;
    plain.check(&[("cas | e", "7"), ("swap | 9", "ok")]).await;
    own.check(&[("get | e", "9"), SET]).await;
    plain.check(&[("set | e | 10", "ok")]).await;
    own.check(&[("get | e", "10"), ("set | e | 1 | 0 | none", "ok"), ("get | e", "none")]).await;
}

/// The store has the keys of [`check_listing`].
async fn check_prefixes(own: &Store) {
    own.check(&[
        ("set | p*b | 1 | 32503680000 | none", "ok"),
        ("set | p*é | 1 | none | note", "ok"),
        ("set | p* | 1 | none | none", "ok"),
        ("set | pq | 1 | none | none", "ok"),
        ("list | 209 | 4", "2090,2091,2092,2093;2094,2095,2096,2097;2098,2099"),
        ("list | 209 | 5", "2090,2091,2092,2093,2094;2095,2096,2097,2098,2099"),
        ("list | missing | 1", ""),
        ("list | p | 0", "error: *use 1 to 1000*"),
        ("list | p | 1001", "error: *use 1 to 1000*"),
    ])
    .await;
    assert_eq!(own.call("list | p* | 2").await, "p*,p*b 32503680000 none;p*é none note");
}

async fn check_expiry(own: &Store, plain: &Store) {
    let soon = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() + 2;
    for key in ["t1", "t2", "t3"] {
        assert_eq!(own.call(&format!("set | {key} | 5 | {soon} | note")).await, "ok");
    }
    own.guest.eventually(&format!("{}list | t | 9", own.prefix), "").await;
    plain
        .check(&[
            ("get | t1", "none"),
            ("exists | t1", "false"),
            ("increment | t2 | 1", "1"),
            ("cas | t3", "none"),
            ("swap | new", "ok"),
        ])
        .await;
    own.check(&[("list | t | 9", "t2,t3")]).await;
}

#[tokio::test]
async fn replicas_on_two_nodes_share_a_counter_that_survives_a_kill() {
    const INCREMENT: &str = "wasi-kv | default | increment | hits | 1";
    let mut fixture = Fixture::start_with(Options { nodes: 2, ..Options::default() }, &["wasmcloud"]).await;
    let pods =
        [("a", "naru-1"), ("b", "naru-2")].map(|(name, node)| Pod::new(name, "wasmcloud:v1").on_node(node));
    let replicas = join_all(pods.map(|pod| fixture.run(pod))).await;

    let counts = join_all((0..40).map(|index| replicas[index % 2].call(INCREMENT))).await;
    let mut counts: Vec<u32> = counts.iter().map(|count| count.parse().expect(count)).collect();
    counts.sort_unstable();
    assert_eq!(counts, (1..=40).collect::<Vec<_>>());

    fixture.cluster.kill();
    fixture.cluster.up();
    for (name, next) in [("a", "41"), ("b", "42")] {
        // The pod's status may still be the one from before the kill.
        let replica = eventually("the replica reaches the store", async || {
            let replica = fixture.ready(name).await;
            let value = replica.try_call("wasi-kv | default | get | hits").await?;
            if value.starts_with("error") { Err(value) } else { Ok(replica) }
        });
        assert_eq!(replica.await.call(INCREMENT).await, next);
    }
}

#[tokio::test]
async fn bad_input_and_failing_backends_give_errors_and_events() {
    let mut redis = redis().await;
    let fixture = Fixture::shared(&["spin5"]);
    let quota = "{apiVersion: v1, kind: ResourceQuota, metadata: {name: q}, spec: {hard: {naru.dev/key-value-bytes: 100k}}}";
    fixture.apply(&(redis.service("redis") + quota));
    let pod = |name| {
        let limit = json!({"resources": {"limits": {"memory": "16Mi"}}});
        Pod::new(name, "spin5:v1").runtime_config(REDIS_CONFIG).container(limit)
    };
    let guest = fixture.run(pod("a")).await;
    guest.eventually("kv | cache | set | kept | 1", "ok").await;

    guest
        .check(&[
            ("kv | nowhere | get | a", "error: *NoSuchStore"),
            ("wasi-kv | nowhere | get | a", "error: *NoSuchStore"),
            ("kv | default | set | a | @60000", "ok"),
            ("kv | default | set | b | @60000", "error: *quota of 100000 bytes*"),
            ("kv | default | get | a", "@60000"),
            ("kv | default | delete | a", "ok"),
            ("kv | default | set | b | @60000", "ok"),
        ])
        .await;
    assert_matches(&fixture.event("a", "KeyValueDenied").await, "*\"nowhere\" is not defined*");
    assert_matches(&fixture.event("a", "KeyValueQuotaExceeded").await, "*ResourceQuota*");

    check_grants(&fixture).await;
    check_memory_limit(&guest, &redis).await;
    check_redis_failures(&fixture.run(pod("b")).await, &mut redis).await;
    fixture.event("b", "KeyValueUnavailable").await;

    let wrong_password = REDIS_CONFIG.replace("hunter2", "hunter3");
    let guest = fixture.run(Pod::new("c", "spin5:v1").runtime_config(&wrong_password)).await;
    let error = guest.call("kv | cache | get | kept").await;
    assert_matches(&error, "error: *rejected the user or password*");
    fixture.event("c", "KeyValueUnavailable").await;
    for text in [error, fixture.events("b").await, fixture.events("c").await, fixture.cluster.log()] {
        assert!(!text.contains("hunter"), "{text}");
    }
}

async fn check_grants(fixture: &Fixture<Namespace>) {
    let granted = json!({"metadata": {"key_value_stores": ["cache"]}});
    let app = SpinApp::new("shop").component("front", "spin5", granted).route("/...", "front");
    fixture.import("grants:v1", &app.image());
    let shop = fixture.run(Pod::spin("shop", "grants:v1").runtime_config(REDIS_CONFIG)).await;
    shop.check(&[
        // The manifest allows no outbound host, and need not: the guest does not choose this address.
        ("kv | cache | get | kept", "1"),
        ("kv | default | get | a", "error: *AccessDenied"),
        ("wasi-kv |  | get | a", "error: *AccessDenied"),
        ("kv | nowhere | get | a", "error: *AccessDenied"),
    ])
    .await;
    assert_matches(&fixture.event("shop", "KeyValueDenied").await, "*\"default\" is not allowed*");
}

/// A value and a listing of 20 MB, for a container with 16 MiB.
async fn check_memory_limit(guest: &Guest, redis: &Redis) {
    let fill = "redis.call('SETRANGE', 'huge', 20000000, 'x') \
                for i = 1, 20000 do redis.call('SET', string.rep('k', 1000) .. i, '') end";
    redis.cli(&["-n", "1", "eval", fill, "0"]);
    guest
        .check(&[
            ("kv | cache | get | huge", "error: *memory*"),
            ("kv | cache | keys", "error: *memory*"),
            // Nothing remains counted.
            ("kv | cache | set | large | @1000000", "ok"),
            ("repeat | 20 | kv | cache | get | large", "@1000000"),
        ])
        .await;
}

async fn check_redis_failures(guest: &Guest, redis: &mut Redis) {
    const INCREMENT: &str = "wasi-kv | cache | increment | kept | 1";
    redis.cli(&["config", "set", "maxmemory", "1"]);
    assert_matches(&guest.call(INCREMENT).await, "error: *OOM*");
    redis.cli(&["config", "set", "maxmemory", "0"]);
    assert_eq!(guest.call(INCREMENT).await, "2");

    // Redis hangs on a write, which delays no other store, and then dies.
    redis.cli(&["client", "pause", "600000", "write"]);
    let (result, ()) = tokio::join!(guest.call(INCREMENT), async {
        eventually("the write has arrived", async || {
            let clients = redis.cli(&["info", "clients"]);
            if clients.contains("blocked_clients:1") { Ok(()) } else { Err(clients) }
        })
        .await;
        assert_eq!(guest.call("kv | default | exists | b").await, "true");
        redis.server.kill();
    });
    assert_matches(&result, "error: *may or may not have been applied*");
    assert_matches(&guest.call(INCREMENT).await, "error: *unavailable*");

    redis.server.start().await;
    guest.eventually("kv | cache | get | kept", "2").await;

    if is_soak() {
        // The late reply to a call that timed out must not reach the next call.
        redis.server.signal(Signal::STOP);
        assert_matches(&guest.call("kv | cache | get | large").await, "error: *unavailable*");
        redis.server.signal(Signal::CONT);
        assert_eq!(guest.call("kv | cache | get | kept").await, "2");
    }
}

async fn redis() -> Redis {
    let args = "--appendonly yes --appendfsync always --user app on >hunter2 ~* +@all";
    Redis::start(&args.split(' ').collect::<Vec<_>>()).await
}
