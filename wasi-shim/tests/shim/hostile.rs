//! Malicious guests. Each exits with the right reason, and its neighbours are served.

use std::time::{Duration, Instant};

use http::Request;
use naru_wasi_shim::{Container, ContainerSpec, ExitReason, ExitStatus, LogStream};
use naru_wasm_settings::RequestLimits;

use crate::{
    commands::{LOOPS, SLEEPS},
    common::{Log, MIB, Node, body, eventually, get, mount, spec, within},
};

/// Runs a malicious command, and sends requests to another container meanwhile.
async fn check(
    text: &str,
    change: impl FnOnce(&mut ContainerSpec),
    end: impl AsyncFnOnce(&Container) -> ExitStatus,
) -> ExitStatus {
    let node = Node::new();
    let (neighbour, _) = node.start(node.guest("service02").await, |_| {}).await;
    let (hostile, _) = node.start(node.wat(text).await, change).await;
    let status = {
        let mut exit = std::pin::pin!(end(&hostile));
        loop {
            tokio::select! {
                biased;
                status = &mut exit => break status,
                response = get(&neighbour, "/") => assert_eq!(response, (200, "hello".into())),
            }
        }
    };
    assert_eq!(get(&neighbour, "/").await.0, 200);
    eventually("nothing of the hostile guest is left", || {
        hostile.stats().instances == 0 && hostile.stats().memory_bytes == 0
    })
    .await;
    status
}

#[tokio::test]
async fn an_endless_loop_is_killed() {
    let status = check(LOOPS, |_| {}, async |hostile| hostile.stop(Duration::from_millis(300)).await).await;
    assert_eq!((status.code, status.reason), (137, ExitReason::Error));
}

#[tokio::test]
async fn a_guest_over_its_memory_limit_is_oom_killed() {
    let bomb = r#"(module (memory (export "memory") 1)
        (func (export "_start") (loop (drop (memory.grow (i32.const 16))) (br 0))))"#;
    let status = check(bomb, |_| {}, async |hostile| hostile.wait().await).await;
    assert_eq!((status.code, status.reason), (137, ExitReason::OomKilled));
    assert!(status.message.contains("the container may use 67108864 bytes"), "{}", status.message);
}

#[tokio::test]
async fn a_module_with_initial_memory_over_the_limit_is_oom_killed() {
    let big = r#"(module (memory (export "memory") 4096) (func (export "_start")))"#;
    let status = check(big, |_| {}, async |hostile| hostile.wait().await).await;
    assert_eq!((status.code, status.reason), (137, ExitReason::OomKilled));
}

#[tokio::test]
async fn endless_output_can_be_stopped() {
    let floods = r#"(module
        (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
        (memory (export "memory") 1)
        (func (export "_start")
            (i32.store (i32.const 4) (i32.const 60000))
            (loop (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8))) (br 0))))"#;
    let status = check(floods, |_| {}, async |hostile| hostile.stop(Duration::from_millis(300)).await).await;
    assert_eq!(status.code, 137);
}

#[tokio::test]
async fn deep_recursion_is_a_trap() {
    let deep = r#"(module (func $down (export "_start") (call $down)))"#;
    let status = check(deep, |_| {}, async |hostile| hostile.wait().await).await;
    assert_eq!((status.code, status.reason), (134, ExitReason::Error));
    assert!(status.message.starts_with("wasm trap: call stack exhausted"), "{}", status.message);
}

#[tokio::test]
async fn a_request_that_exceeds_the_memory_fails_alone() {
    let node = Node::new();
    let (container, log) = node.start(node.guest("service02").await, |_| {}).await;
    // The second path makes the host hold the memory.
    for path in ["/bomb", "/headers"] {
        assert_eq!(get(&container, path).await.0, 500);
        assert!(log.stream(LogStream::Stderr).contains(&format!("naru: GET {path}: out of memory")));
        assert_eq!(get(&container, "/").await.0, 200);
    }
}

#[tokio::test]
async fn a_service_whose_limit_fits_no_instance_is_oom_killed() {
    let node = Node::new();
    for name in ["service02", "service03"] {
        let (container, _) =
            node.start(node.guest(name).await, |spec| spec.limits.memory_bytes = Some(MIB / 2)).await;
        let _response = within(container.handle(Request::get("http://shop/").body(body("")).unwrap())).await;
        assert_eq!(within(container.wait()).await.reason, ExitReason::OomKilled);
    }
}

#[tokio::test]
async fn requests_that_do_not_fit_together_wait_for_each_other() {
    let node = Node::new();
    // Each instance takes more than one MiB.
    let (container, _) =
        node.start(node.guest("service02").await, |spec| spec.limits.memory_bytes = Some(4 * MIB)).await;
    let responses = futures::future::join_all((0..8).map(|_| get(&container, "/late"))).await;
    assert!(responses.iter().all(|(status, _)| *status == 200), "{responses:?}");
}

#[tokio::test]
async fn a_request_is_terminated_at_its_limit_of_cpu_time_or_at_its_timeout() {
    let node = Node::new();
    let limit = Some(Duration::from_millis(500));
    let cases = [
        (RequestLimits { cpu_time: limit, ..RequestLimits::default() }, 500, "used up its CPU time of 500ms"),
        (RequestLimits { timeout: limit, ..RequestLimits::default() }, 504, "did not respond within 500ms"),
    ];
    for name in ["service02", "service03"] {
        for (limits, status, message) in cases {
            let (container, log) =
                node.start(node.guest(name).await, |spec| spec.settings.requests = limits).await;
            assert_eq!(get(&container, "/spin").await.0, status, "{name}");
            assert!(log.text().contains(message), "{name}: {}", log.text());
            eventually("the instance is gone", || container.stats().instances == 0).await;
            assert!(container.exit_status().is_none());
        }
    }
}

#[tokio::test]
async fn thousands_of_sockets_are_refused_at_the_limit_and_closed_with_the_instance() {
    let node = Node::new();
    let (container, _) = node.start(node.guest("service02").await, |_| {}).await;
    for _ in 0..2 {
        let (status, response) = get(&container, "/sockets").await;
        assert!(
            status == 200 && response.starts_with("1024 ") && response.contains("new-socket-limit"),
            "{response}"
        );
    }
}

#[tokio::test]
async fn files_outside_the_mounts_do_not_exist_for_a_guest() {
    let node = Node::new();
    let volume = node.dir.path().join("volume");
    std::fs::create_dir(&volume).unwrap();
    std::fs::write(node.dir.path().join("secret"), "secret").unwrap();
    std::os::unix::fs::symlink("/etc/passwd", volume.join("link")).unwrap();
    std::os::unix::fs::symlink("../secret", volume.join("up")).unwrap();
    let paths = [
        "/etc/passwd",
        "..",
        "/data/..",
        "/data/../secret",
        "/data/../../../../../../etc/passwd",
        "/data/link",
        "/data/up",
        "/proc/self/environ",
    ];
    let (container, log) = node
        .start(node.guest("command02").await, |spec| {
            spec.components[0].program.args.extend(paths.map(str::to_owned));
            spec.components[0].program.mounts = vec![mount(&volume, "/data", false)];
        })
        .await;
    within(container.wait()).await;
    let out = log.stream(LogStream::Stdout);
    for path in paths {
        assert!(out.contains(&format!("cannot read {path}: ")), "{path}: {out}");
    }
    assert!(!out.contains("secret\n") && !out.contains("root:"), "{out}");
}

#[tokio::test]
async fn a_guest_that_spins_does_not_slow_down_others_requests() {
    let node = Node::new();
    let (neighbour, _) = node.start(node.guest("service02").await, |_| {}).await;
    let module = node.wat(LOOPS).await;
    let mut hostile = Vec::new();
    for _ in 0..16 {
        hostile.push(node.start(module.clone(), |_| {}).await);
    }
    eventually("they all compute", || hostile.iter().all(|(guest, _)| !guest.stats().cpu_usage.is_zero()))
        .await;
    let started = Instant::now();
    for _ in 0..20 {
        assert_eq!(get(&neighbour, "/").await.0, 200);
    }
    // If requests had to wait for a slice of each of the 16 loops, they would take longer than this.
    assert!(started.elapsed() < Duration::from_secs(8), "{:?}", started.elapsed());
}

#[tokio::test]
async fn requests_that_never_end_leave_instances_to_other_containers() {
    let node = Node::with_instances(8);
    let module = node.guest("service02").await;
    let (neighbour, _) = node.start(module.clone(), |_| {}).await;
    let (hostile, log) = node.start(module, |_| {}).await;
    let spin = || async {
        let request = Request::get("http://shop/spin").body(body("")).unwrap();
        within(hostile.handle(request)).await.map(|response| response.status().as_u16())
    };
    let mut requests = std::pin::pin!(futures::future::join_all((0..12).map(|_| spin())));
    let mut refused = std::pin::pin!(eventually("more are refused", || log.text().contains("as it may")));
    loop {
        tokio::select! {
            biased;
            _ = &mut requests => unreachable!("some never end"),
            () = &mut refused => break,
            response = get(&neighbour, "/") => assert_eq!(response, (200, "hello".into())),
        }
    }
    assert!(hostile.stats().instances <= 2, "a quarter of the pool");
}

#[tokio::test]
async fn the_containers_of_one_namespace_leave_instances_to_other_namespaces() {
    let node = Node::with_instances(16);
    let module = node.wat(SLEEPS).await;
    let greedy =
        || ContainerSpec { namespace: "greedy".into(), ..spec(module.clone(), Log::default().into()) };
    let mut sleeping = Vec::new();
    while let Ok(container) = naru_wasi_shim::start(&node.engine, greedy()).await {
        sleeping.push(container);
    }
    assert_eq!(sleeping.len(), 14);
    let (neighbour, _) = node.start(module.clone(), |_| {}).await;
    assert_eq!(neighbour.stats().instances, 1);
}

#[tokio::test]
async fn outgoing_requests_that_wait_count_as_memory_of_their_container() {
    let node = Node::new();
    let (container, log) = node.start(node.guest("service02").await, |_| {}).await;
    for _ in 0..2 {
        let (status, response) = get(&container, "/requests").await;
        assert!(status == 200 && response.contains("ConnectionLimitReached"), "{response}");
        eventually("the memory is returned", || container.stats().memory_bytes == 0).await;
    }
    assert_eq!(log.text().matches("more outgoing requests").count(), 1, "{}", log.text());
}
