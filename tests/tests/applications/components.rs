//! Plain components: their imports, configuration, logs, files, egress and instances.

use std::time::Duration;

use futures::{StreamExt as _, stream::FuturesUnordered};
use naru_tests::{
    Echo,
    applications::{Fixture, Guest, Image, Pod, SpinApp, assert_matches, guest_bytes},
    guest,
};
use serde_json::json;

#[tokio::test]
async fn a_missing_import_is_reported_once_and_fails_only_the_requests_that_call_it() {
    const LLM: &str = "fermyon:spin/llm@2.0.0";
    // The first import gives the node the modules that other tests have compiled.
    let fixture = Fixture::start(&["wasmcloud"]).await;
    for name in ["spin5", "spin7"] {
        let image = format!("{name}:v1");
        let import =
            fixture.cluster.naru(&["image", "import", &guest(name).to_string_lossy(), "--name", &image]);
        assert_eq!((import.code, import.stderr.matches(LLM).count()), (0, 1), "{}", import.stderr);

        let guest = fixture.run(Pod::new(name, &image)).await;
        for _ in 0..2 {
            assert_matches(&guest.try_call("llm").await.unwrap_err(), "500 *");
            assert_eq!(guest.call("path").await, "/");
        }
        fixture.logged(name, &format!("{LLM}#infer")).await;
        // The LLM is the only interface that is missing.
        let events = fixture.event(name, "MissingImports").await;
        assert_eq!((events.matches(LLM).count(), events.matches('@').count()), (1, 1), "{events}");
        assert_eq!(
            fixture.cluster.kubectl().pod_field(name, ".status.containerStatuses[0].restartCount"),
            "0"
        );
    }
}

#[tokio::test]
async fn configuration_comes_from_the_environment_and_log_records_go_to_the_pods_log() {
    let fixture = Fixture::shared(&["wasmcloud", "spin5", "spin7"]);
    fixture.apply(
        "{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {colour: green}}\n---\n\
         {apiVersion: v1, kind: Secret, metadata: {name: settings}, stringData: {token: s3cret}}",
    );
    for name in ["wasmcloud", "spin5", "spin7"] {
        let sources = json!({
            "envFrom": [{"configMapRef": {"name": "settings"}}],
            "env": [{"name": "TOKEN", "valueFrom": {"secretKeyRef": {"name": "settings", "key": "token"}}}],
        });
        let pod = Pod::new(name, &format!("{name}:v1")).container(sources);
        let guest = fixture.run(pod.env("SPIN_VARIABLE_CITY", "Oslo").env("CITY", "Rome")).await;
        let config = [
            ("config | colour", "green"),
            ("config | TOKEN", "s3cret"),
            ("config | absent", "none"),
            ("config", "*CITY=Rome,*TOKEN=s3cret,*colour=green*"),
        ];
        guest.check(&config).await;
    }
    for name in ["spin5", "spin7"] {
        let variables = [
            ("variable | city", "Oslo"),
            ("variable | token", "s3cret"),
            ("variable | absent", "error: Error::Undefined(*"),
            ("variable | not a name", "error: Error::InvalidName(*"),
        ];
        fixture.ready(name).await.check(&variables).await;
    }

    let guest = fixture.ready("wasmcloud").await;
    guest.call("log | info | shop | an order\nlog | critical | till | no change").await;
    let log = fixture.logged("wasmcloud", "no change").await.to_lowercase();
    assert_matches(&log, "*info*shop*an order\n*critical*till*no change\n");
    assert!(!fixture.events("wasmcloud").await.contains("MissingImports"));
}

#[tokio::test]
async fn only_the_link_name_default_is_accepted() {
    let fixture = Fixture::shared(&["wasmcloud"]);
    let guest = fixture.run(Pod::new("links", "wasmcloud:v1")).await;
    let steps = [
        ("link | default", "ok"),
        ("link1 | default", "ok"),
        ("link | cache", "error: *no link named*cache*"),
    ];
    guest.check(&steps).await;
    assert_matches(&guest.try_call("link1 | archive").await.unwrap_err(), "500 *");
    fixture.logged("links", "there is no link named \"archive\"").await;
}

#[tokio::test]
async fn the_files_of_an_image_lie_beneath_the_writes_of_each_container() {
    let fixture = Fixture::shared(&[]);
    let files: [(&str, &[u8]); 5] = [
        ("/app.wasm", &guest_bytes("wasmcloud")),
        ("/scripts/main", b"first"),
        ("/scripts/library", b"library"),
        ("/scripts/deleted", b"deleted"),
        ("/data/hidden", b"hidden"),
    ];
    let image = Image::scratch(&files, &["/app.wasm"]);
    fixture.import("files:v1", &image.layer(&[("/scripts/main", b"second"), ("/scripts/.wh.deleted", b"")]));
    let unchanged = [("list | /scripts", "library,main"), ("read | /scripts/main", "second")];

    let writer = fixture.run(Pod::new("writer", "files:v1").mount("/data", json!({"emptyDir": {}}))).await;
    writer.check(&unchanged).await;
    let writes = [
        ("write | /scripts/main | changed", "ok"),
        ("write | /scripts/new | new", "ok"),
        ("remove | /scripts/library", "ok"),
        ("list | /data", ""),
        ("read | /scripts/../../../../../../../../../../../../etc/passwd", "error: *"),
    ];
    writer.check(&writes).await;
    writer.check(&[("list | /scripts", "main,new"), ("read | /scripts/main", "changed")]).await;

    fixture.run(Pod::new("other", "files:v1")).await.check(&unchanged).await;
    let read_only = json!({"securityContext": {"readOnlyRootFilesystem": true}});
    let reader = fixture.run(Pod::new("reader", "files:v1").container(read_only)).await;
    reader.check(&[("write | /scripts/main | x", "error: *"), ("remove | /scripts/main", "error: *")]).await;
    reader.check(&unchanged).await;
}

#[tokio::test]
async fn listings_show_mounts_and_events_name_the_settings_without_effect() {
    let fixture = Fixture::shared(&["wasmcloud", "spin7"]);
    fixture.apply("{apiVersion: v1, kind: ConfigMap, metadata: {name: extra}, data: {b.conf: b}}");
    let extra = || json!({"configMap": {"name": "extra"}});
    let with_mounts = |pod: Pod| {
        let file = json!({"name": "volume-0", "mountPath": "/app/conf.d/b.conf", "subPath": "b.conf"});
        pod.mount("/srv/extra", extra())
            .mount("/app/themes", json!({"emptyDir": {}}))
            .mount("/app/themes/dark", extra())
            .mount("/.naru/blobs", json!({"emptyDir": {}}))
            .container(json!({"volumeMounts": [file], "workingDir": "/app"}))
    };
    for name in ["wasmcloud", "spin7"] {
        let listings = [
            ("list | /", "app,srv,tmp,var"),
            ("list | /app", "conf.d,themes"),
            ("list | /app/conf.d", "b.conf"),
            ("list | /app/themes", "dark"),
            ("list | /srv", "extra"),
            ("read | /srv/extra/../../app/conf.d/b.conf", "b"),
            ("write | /srv/lost | text", "error: *"),
        ];
        fixture.run(with_mounts(Pod::new(name, &format!("{name}:v1")))).await.check(&listings).await;
        assert_matches(&fixture.event(name, "WorkingDirIgnored").await, "*not in /app (*");
        assert!(!fixture.events(name).await.contains("VolumeNotVisible"));
    }

    let files: [(&str, &[u8]); 2] = [("/app.wasm", &guest_bytes("wasmcloud")), ("/uploads/", b"")];
    fixture.import("empty-dir:v1", &Image::scratch(&files, &["/app.wasm"]));
    fixture.run(Pod::new("empty-dir", "empty-dir:v1")).await.check(&[("list | /uploads", "")]).await;

    let application = SpinApp::new("shop").component("front", "spin7", json!({})).route("/...", "front");
    fixture.import("listings:v1", &application.image());
    let pod = Pod::spin("shop", "listings:v1").runtime_config("").mount("/srv/extra", extra());
    let pod = pod.mount("/.naru/blobs", json!({"emptyDir": {}})).mount("/etc/ssl/certs", extra());
    fixture.create(pod.container(json!({"workingDir": "/app"}))).await;
    // The last of the warnings.
    assert_matches(&fixture.event("shop", "WorkingDirIgnored").await, "*Spin application*");
    let unseen = fixture.event("shop", "VolumeNotVisible").await;
    assert!(unseen.lines().all(|line| line.contains("the volume at /srv/extra: ")), "{unseen}");
}

#[tokio::test]
async fn a_guest_reads_image_volumes_and_a_pod_says_why_it_has_none() {
    let fixture = Fixture::shared(&["wasmcloud"]);
    let mut data = Image::scratch(&[("/texts/one", b"1"), ("/texts/gone", b"")], &[]);
    data = data.layer(&[("/texts/.wh.gone", b""), ("/two", b"2")]);
    data.config["os"] = "linux".into();
    data.config["architecture"] = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }.into();
    fixture.import("data:v1", &data);
    let files: [(&str, &[u8]); 2] = [("/app.wasm", &guest_bytes("wasmcloud")), ("/three", b"3")];
    fixture.import("wasm:v1", &Image::scratch(&files, &["/app.wasm"]));
    let image = |reference: &str| json!({"image": {"reference": reference, "pullPolicy": "Never"}});
    let pod = |name: &str, reference: &str, sub_path: &str| {
        let part = json!({"name": "volume-0", "mountPath": "/part", "subPath": sub_path});
        Pod::new(name, "wasmcloud:v1")
            .mount("/whole", image(reference))
            .container(json!({"volumeMounts": [part]}))
    };

    let reader = pod("reader", "data:v1", "texts").mount("/wasm", image("wasm:v1"));
    let steps = [
        ("list | /whole", "texts,two"),
        ("list | /part", "one"),
        ("read | /part/one", "1"),
        ("list | /wasm", "app.wasm,three"),
        ("list | /module", "module.wasm"),
        ("write | /whole/two | changed", "error: *"),
        ("remove | /part/one", "error: *"),
    ];
    fixture.run(reader.mount("/module", image("wasmcloud:v1"))).await.check(&steps).await;

    fixture.create(pod("no-image", "absent:v1", "texts")).await;
    fixture.create(pod("no-path", "data:v1", "absent")).await;
    let (kubectl, reason) = (fixture.cluster.kubectl(), ".status.containerStatuses[0].state.waiting.reason");
    kubectl.eventually_field("no-image", reason, "ErrImageNeverPull").await;
    kubectl.eventually_field("no-path", reason, "CreateContainerError").await;
    kubectl.eventually_event("no-path", r#"cannot mount image "data:v1" at /part: subPath "absent""#).await;
}

#[tokio::test]
async fn an_annotation_limits_the_hosts_that_a_pods_guests_reach() {
    let fixture = Fixture::shared(&["spin5", "spin7"]);
    let (allowed, other) = (Echo::start("allowed").await, Echo::start("other").await);
    fixture.apply(&[allowed.service("allowed"), other.service("other")].concat());
    let free = fixture.run(Pod::new("free", "spin5:v1")).await;
    free.eventually("fetch | http://other/", "200 *").await;
    let (connect, requests) = (format!("connect | {}", free.address), other.requests());
    free.check(&[(&connect, "ok"), ("resolve | other", "ok")]).await;

    let denied = "error: *HttpRequestDenied*";
    for name in ["spin5", "spin7"] {
        let pod = Pod::new(name, &format!("{name}:v1"));
        let guest =
            fixture.run(pod.annotation("allowed-outbound-hosts", "http://allowed, https://*.example")).await;
        guest.eventually("fetch | http://allowed/", "200 *").await;
        let attempts = [
            ("fetch | http://other/", denied),
            ("fetch | http://allowed:81/", denied),
            ("fetch | https://allowed:80/", denied),
            ("fetch | http://allowed@other/", "error: *"),
            // A service on the same node, which is called without a connection.
            ("fetch | http://free:8080/", denied),
            (&format!("fetch | http://{}/", free.address), denied),
            ("redis | open | redis://other:80", "error: Error::InvalidAddress"),
        ];
        guest.check(&attempts).await;
        assert_matches(
            &fixture.event(name, "EgressDenied").await,
            "*http://other:80*allowed-outbound-hosts*",
        );
    }
    let sockets = [(&*connect, "error: *access-denied*"), ("resolve | other", "error: *")];
    fixture.ready("spin5").await.check(&sockets).await;
    assert_eq!(other.requests(), requests);

    // A malformed list must not mean "no limit".
    let typo = "{apiVersion: v1, kind: Pod, metadata: {name: typo, annotations: {wasm.naru.dev/allowed-outbound-hosts: http//allowed}}, \
                spec: {containers: [{name: web, image: 'spin5:v1'}]}}";
    let refusal = fixture.cluster.kubectl().run_with(&["create", "-f", "-"], typo).refused();
    assert_matches(&refusal, "*http//allowed*");
}

#[tokio::test]
async fn only_wasi_03_reuses_instances_unless_an_annotation_says_otherwise() {
    let fixture = Fixture::shared(&["spin5", "spin7"]);
    let limited = |name, image, limit| Pod::new(name, image).annotation("max-requests-per-instance", limit);
    for (pod, expected) in [
        (Pod::new("default02", "spin5:v1"), 1..=1),
        (limited("reused02", "spin5:v1", "3"), 2..=3),
        (Pod::new("default03", "spin7:v1"), 4..=u32::MAX),
        (limited("reused03", "spin7:v1", "3"), 2..=3),
        (limited("fresh03", "spin7:v1", "1"), 1..=1),
    ] {
        let guest = fixture.run(pod).await;
        let mut most = 0;
        for _ in 0..40 {
            most = most.max(guest.call("requests").await.parse().unwrap());
        }
        assert!(expected.contains(&most), "an instance served {most} requests, not {expected:?}");
    }

    let shared = |name| Pod::new(name, "spin7:v1").annotation("max-concurrent-requests-per-instance", "2");
    // The first request of an instance waits for the second, so a response shows that both were in it at once.
    let guest = fixture.run(shared("concurrent")).await;
    for response in first_two_responses(&guest, "await-requests | 2").await {
        assert_eq!(response.as_deref(), Ok("ok"));
    }

    // A trap fails both requests of its instance, but not the container.
    let guest = fixture.run(shared("trapping")).await;
    for response in first_two_responses(&guest, "await-requests | 2\ntrap").await {
        assert_matches(&response.unwrap_err(), "500 *");
    }
    guest.eventually("path", "/").await;
    let api = fixture.api().await;
    naru_tests::eventually("both records blame the shared instance", async || {
        let path =
            &fixture.cluster.url("apis/telemetry.naru.dev/v1alpha1", "workloads/pod.trapping/requests");
        let page = api.get(path).await.expect(200).to_string();
        if page.matches(r#""cause":"shared_instance""#).count() >= 2 { Ok(()) } else { Err(page) }
    })
    .await;
    let restarts =
        fixture.cluster.kubectl().pod_field("trapping", ".status.containerStatuses[0].restartCount");
    assert_eq!(restarts, "0");
}

/// Adds concurrent requests until one has a response. The number that it takes for two to share an instance varies: they
/// must be on the same event loop, and the instance must not be computing.
async fn first_two_responses(guest: &Guest, script: &str) -> [Result<String, String>; 2] {
    let mut requests = FuturesUnordered::new();
    loop {
        requests.push(guest.try_call(script));
        if let Ok(first) = tokio::time::timeout(Duration::from_millis(200), requests.next()).await {
            return [first, requests.next().await].map(|response| response.expect("two requests"));
        }
    }
}

#[tokio::test]
async fn a_backtrace_has_the_files_and_lines_of_the_modules_debug_information() {
    let fixture = Fixture::shared(&["relay"]);
    let guest = fixture.run(Pod::new("relay", "relay:v1").spec(json!({"restartPolicy": "Never"}))).await;
    guest.eventually("", "hello").await;
    guest.path("/trap").try_call("").await.unwrap_err();
    let source = include_str!("../../../wasi-shim/tests/guests/relay/src/lib.rs");
    let line = source.lines().position(|line| line.contains("unreachable()")).unwrap() + 1;
    let kubectl = fixture.cluster.kubectl();
    kubectl.eventually_field("relay", ".status.phase", "Failed").await;
    let message = kubectl.pod_field("relay", ".status.containerStatuses[0].state.terminated.message");
    assert_matches(&message, &format!("*relay/src/lib.rs:{line}*"));
}
