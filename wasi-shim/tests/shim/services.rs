//! wasi:http containers: requests, failures, reuse of instances, listeners, drains.

use std::{net::SocketAddr, num::NonZeroU32, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::stream;
use http::Request;
use http_body::{Body, Frame};
use http_body_util::{BodyExt, StreamBody};
use hyper_util::rt::{TokioExecutor, TokioIo};
use naru_wasi_shim::{
    Container, ContainerSpec, ExitReason, HttpBody, LogStream, ModuleKind, NetworkError, Reuse,
};
use naru_wasm_settings::{HttpTarget, HttpTrigger, Triggers};
use tokio::net::TcpStream;

use crate::{
    commands::LOOPS,
    common::{Log, MIB, Node, body, eventually, get, within},
};

#[tokio::test]
async fn services_of_both_versions_respond_in_a_fresh_instance_per_request() {
    let node = Node::new();
    for (name, kind) in [("service02", ModuleKind::Http02), ("service03", ModuleKind::Http03)] {
        let module = node.guest(name).await;
        assert_eq!(module.kind(), kind);
        let (container, _) = node.start(module, |_| {}).await;
        assert_eq!(get(&container, "/").await, (200, "hello".into()), "{name}");
        assert_eq!(get(&container, "/").await, (200, "hello".into()), "{name}");
        eventually("no instance is left", || container.stats().instances == 0).await;
        assert_eq!(container.stats().requests, 2);
        assert_eq!(container.stats().memory_bytes, 0);
    }
    let (container, _) = node.start(node.guest("service02").await, |_| {}).await;
    assert_eq!(get(&container, "/count").await.1, "1");
    assert_eq!(get(&container, "/count").await.1, "1");
}

#[tokio::test]
async fn a_burst_of_callers_leaves_memory_and_slots_for_their_callees() {
    let node = Node::new();
    let module = node.guest("service02").await;
    // The first limit is for fewer than 20 instances. With the second, the container's 25 slots run out.
    for memory in [24 * MIB, 1024 * MIB] {
        let application = |spec: &mut ContainerSpec| {
            let all =
                HttpTrigger { route: Some("/...".into()), target: HttpTarget::Component(String::new()) };
            spec.triggers = Some(Triggers { http: vec![all], ..Triggers::default() });
            spec.limits.memory_bytes = Some(memory);
        };
        let (container, log) = node.start(module.clone(), application).await;
        let call = || get(&container, "/get/self.alt");
        let expected = (200, "200 hello".to_owned());
        assert_eq!(call().await, expected);
        for response in futures::future::join_all((0..30).map(|_| call())).await {
            assert_eq!(response, expected, "{}", log.text());
        }
    }
}

#[tokio::test]
async fn a_trap_is_a_500_and_a_line_in_the_log_and_the_next_request_is_served() {
    let node = Node::new();
    for name in ["service02", "service03"] {
        let (container, log) = node.start(node.guest(name).await, |_| {}).await;
        assert_eq!(get(&container, "/trap").await.0, 500, "{name}");
        let errors = log.stream(LogStream::Stderr);
        assert!(errors.contains("as asked"), "{name}: {errors}");
        assert!(errors.contains("naru: GET /trap: wasm trap: wasm `unreachable`"), "{name}: {errors}");
        assert_eq!(get(&container, "/").await.0, 200, "{name}");
        assert!(container.exit_status().is_none());
    }
}

/// A long computation runs on another thread than the one that responds.
#[tokio::test]
async fn the_client_learns_of_a_trap_after_the_log() {
    let node = Node::new();
    let (container, log) = node.start(node.guest("service03").await, |_| {}).await;
    for count in 1..=50 {
        assert_eq!(get(&container, "/trap/10000000").await.0, 500);
        let errors = log.stream(LogStream::Stderr);
        assert_eq!(errors.matches("naru: GET /trap/").count(), count, "{errors}");
    }
}

#[tokio::test]
async fn a_guest_that_never_responds_or_returns_an_error_is_a_500() {
    let node = Node::new();
    let (container, _) = node.start(node.guest("service02").await, |_| {}).await;
    assert_eq!(get(&container, "/silent").await.0, 500);
    let (container, _) = node.start(node.guest("service03").await, |_| {}).await;
    assert_eq!(get(&container, "/error").await.0, 500);
}

#[tokio::test]
async fn the_client_gets_a_request_id_and_the_log_gets_the_reason() {
    let node = Node::new();
    for (name, path, reason) in [
        ("service02", "/trap", "wasm trap"),
        ("service02", "/bomb", "out of memory"),
        ("service03", "/trap", "wasm trap"),
        ("service03", "/error", r#"the guest failed: "as asked" ("#),
    ] {
        let (container, log) = node.start(node.guest(name).await, |_| {}).await;
        let text = get(&container, &format!("{path}/?secret")).await.1;
        let id = text.strip_prefix("the service failed\nrequest id: ").expect(&text).trim_end();
        let log = log.text();
        let line = log.lines().find(|line| line.ends_with(&format!("(request id {id})"))).expect(&log);
        assert!(line.starts_with(&format!("naru: GET {path}/: ")) && line.contains(reason), "{line}");
    }
}

#[tokio::test]
async fn bodies_stream_both_ways() {
    const CHUNKS: usize = 64;
    let node = Node::new();
    for name in ["service02", "service03"] {
        let (container, _) = node.start(node.guest(name).await, |_| {}).await;
        let chunks = (0..CHUNKS).map(|_| Ok::<_, NetworkError>(Frame::data(Bytes::from(vec![b'x'; 10_000]))));
        let request =
            Request::post("http://shop/echo").body(StreamBody::new(stream::iter(chunks)).boxed_unsync());
        let response = within(container.handle(request.unwrap())).await.unwrap();
        let echoed = within(response.into_body().collect()).await.unwrap().to_bytes();
        assert_eq!(echoed.len(), CHUNKS * 10_000, "{name}");
    }
}

#[tokio::test]
async fn a_response_that_is_written_when_the_guest_returns_has_a_length() {
    let node = Node::new();
    let reuse = Reuse::Instances { max_requests: 1000 };
    let (container, _) = node.start(node.guest("service02").await, |spec| spec.reuse = reuse).await;
    let mut lengths = Vec::new();
    for _ in 0..20 {
        let request = Request::get("http://shop/").body(body("")).unwrap();
        let response = within(container.handle(request)).await.unwrap();
        lengths.push(response.body().size_hint().exact());
        assert_eq!(within(response.into_body().collect()).await.unwrap().to_bytes(), "hello");
    }
    // Depends on whether the guest was interrupted: then it is still writing.
    assert!(lengths.contains(&Some(5)), "{lengths:?}");
    assert!(lengths.iter().flatten().all(|length| *length == 5), "{lengths:?}");
}

#[tokio::test]
async fn kept_instances_serve_as_many_requests_as_allowed() {
    let node = Node::new();
    let module = node.guest("service02").await;
    let reuse = Reuse::Instances { max_requests: 2 };
    let (container, _) = node.start(module.clone(), |spec| spec.reuse = reuse).await;
    let mut counts = Vec::new();
    for _ in 0..20 {
        // Depends on whether the instance is available again before the next request.
        counts.push(get(&container, "/count").await.1);
    }
    assert!(counts.iter().all(|count| ["1", "2"].contains(&count.as_str())), "{counts:?}");
    assert!(counts.contains(&"2".to_owned()), "{counts:?}");
    within(container.stop(Duration::from_secs(5))).await;
    eventually("no instance outlives its container", || container.stats().instances == 0).await;

    let reuse = Reuse::Instances { max_requests: 1000 };
    let (container, _) = node.start(module, |spec| spec.reuse = reuse).await;
    assert_eq!(get(&container, "/trap").await.0, 500);
    assert_eq!(get(&container, "/count").await.1, "1", "what trapped is not kept");
}

#[tokio::test]
async fn a_warm_instance_goes_to_the_requests_that_wait_for_its_memory() {
    let node = Node::new();
    let configure = |spec: &mut ContainerSpec| {
        spec.reuse = Reuse::UNLIMITED;
        spec.limits.memory_bytes = Some(2 * MIB);
    };
    let (container, log) = node.start(node.guest("service02").await, configure).await;
    assert_eq!(get(&container, "/count").await.1, "1");
    let (_, count) = futures::future::join(get(&container, "/late"), get(&container, "/count")).await;
    assert_eq!(count, (200, "2".into()), "{}", log.text());
}

/// A listener on an address that no other test has.
fn bind() -> std::net::TcpListener {
    let listener = std::net::TcpListener::bind((crate::common::Pod::default().address, 0)).unwrap();
    listener.set_nonblocking(true).unwrap();
    listener
}

pub fn listen(container: &Container) -> SocketAddr {
    let listener = bind();
    let address = listener.local_addr().unwrap();
    container.listen(listener).unwrap();
    address
}

#[tokio::test]
async fn http_1_and_http_2_are_served_on_the_pods_address() {
    let node = Node::new();
    let (container, _) = node.start(node.guest("service02").await, |_| {}).await;
    let address = listen(&container);
    let request = || Request::get("http://shop/env/NOTHING").header("host", "shop").body(body("")).unwrap();

    let stream = TcpStream::connect(address).await.unwrap();
    let (mut http1, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    let http1_connection = tokio::spawn(connection);
    assert_eq!(within(http1.send_request(request())).await.unwrap().status(), 200);

    let stream = TcpStream::connect(address).await.unwrap();
    let executor = TokioExecutor::new();
    let (mut http2, connection) =
        hyper::client::conn::http2::handshake(executor, TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    assert_eq!(within(http2.send_request(request())).await.unwrap().status(), 200);

    // Idle connections must not delay the container's exit.
    let status = within(container.stop(Duration::from_secs(50))).await;
    assert_eq!((status.code, status.reason), (0, ExitReason::Completed));
    within(http1_connection).await.unwrap().unwrap();
    assert!(TcpStream::connect(address).await.is_err());
    let refused = container.handle(request()).await.err().unwrap();
    assert!(matches!(refused, NetworkError::Refused(_)), "{refused}");
}

/// Sends requests one after another until the connection is refused, and returns their count. `keeps` enables
/// keep-alive.
async fn request_until_refused(address: SocketAddr, keeps: bool) -> usize {
    let mut responded = 0;
    while let Ok(stream) = TcpStream::connect(address).await {
        let (mut client, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        while client.ready().await.is_ok() {
            let request = Request::get("/").header("host", "shop").body(body("")).unwrap();
            let response = within(client.send_request(request)).await.expect("no request is lost");
            assert_eq!(within(response.into_body().collect()).await.unwrap().to_bytes(), "hello");
            responded += 1;
            if !keeps {
                break;
            }
        }
    }
    responded
}

#[tokio::test]
async fn a_container_that_stops_loses_no_request() {
    let node = Node::new();
    let (container, _) = node.start(node.guest("service02").await, |_| {}).await;
    let address = listen(&container);
    let clients = (0..6).map(|number| tokio::spawn(request_until_refused(address, number % 2 == 0)));
    let clients: Vec<_> = clients.collect();
    eventually("they are served", || container.stats().requests > 20).await;
    let stopping = container.clone();
    let stopped = tokio::spawn(async move { stopping.stop(Duration::from_secs(50)).await });
    for client in clients {
        assert!(within(client).await.unwrap() > 0);
    }
    assert_eq!(within(stopped).await.unwrap().code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_that_exits_unused_leaves_every_connection_to_its_successor() {
    let node = Node::new();
    let (module, listener) = (node.guest("service02").await, bind());
    let client = tokio::spawn(request_until_refused(listener.local_addr().unwrap(), false));
    let (mut exits, mut requests) = (0, 0);
    while (exits < 20 || requests < 20) && !client.is_finished() {
        let (container, _) = node.start(module.clone(), |_| {}).await;
        container.listen(listener.try_clone().unwrap()).unwrap();
        tokio::time::sleep(Duration::from_millis(exits % 3)).await;
        while !container.exit_if_unused() {
            tokio::task::yield_now().await;
        }
        assert_eq!(container.exit_status().map(|status| status.code), Some(0));
        (exits, requests) = (exits + 1, requests + container.stats().requests);
    }
    client.abort();
    assert!(client.await.is_err_and(|error| error.is_cancelled()), "a request has failed");
}

#[tokio::test]
async fn a_0_3_service_sees_the_scheme_and_the_authority() {
    let node = Node::new();
    let (container, _) = node.start(node.guest("service03").await, |_| {}).await;
    let address = listen(&container);
    assert_eq!(get(&container, "/origin").await.1, r#"Some(Scheme::Http) Some("shop")"#);
    let stream = TcpStream::connect(address).await.unwrap();
    let (mut client, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get("/origin").header("host", "shop:8080").body(body("")).unwrap();
    let response = within(client.send_request(request)).await.unwrap();
    let text = within(response.into_body().collect()).await.unwrap().to_bytes();
    assert_eq!(text, r#"Some(Scheme::Http) Some("shop:8080")"#);
}

#[tokio::test]
async fn stopping_waits_for_requests_and_killing_does_not() {
    let node = Node::new();
    let (container, _) = node.start(node.guest("service02").await, |_| {}).await;
    let (stuck, at) = (container.clone(), tokio::time::Instant::now());
    let request = tokio::spawn(async move { get(&stuck, "/spin").await.0 });
    eventually("the guest spins", || container.stats().instances == 1).await;
    let status = within(container.stop(Duration::from_millis(300))).await;
    assert_eq!((status.code, status.reason), (137, ExitReason::Error));
    assert!(at.elapsed() >= Duration::from_millis(300));
    assert_eq!(within(request).await.unwrap(), 500);
    eventually("its instance is gone", || container.stats().instances == 0).await;
}

/// Sends a request, and drops it before or during the response. It waits until the guest has started, because a request
/// that is dropped in the queue never gets one.
async fn give_up(container: &Container, log: &Log, path: &str) {
    let request = Request::get(format!("http://shop{path}")).body(body("")).unwrap();
    let started = || log.stream(LogStream::Stdout).matches("started").count();
    let before = started();
    tokio::select! {
        _ = container.handle(request) => (),
        () = eventually("the guest starts", || started() > before) => (),
    }
}

#[tokio::test]
async fn a_guest_finishes_after_its_client_is_gone_and_frees_its_instance() {
    const REQUESTS: usize = 20;
    let node = Node::new();
    for name in ["service02", "service03"] {
        let (container, log) = node.start(node.guest(name).await, |_| {}).await;
        for path in ["/outlive", "/late"] {
            let before = log.stream(LogStream::Stderr).matches("done").count();
            for _ in 0..REQUESTS {
                give_up(&container, &log, path).await;
            }
            eventually("each guest has come to its end", || {
                log.stream(LogStream::Stderr).matches("done").count() == before + REQUESTS
            })
            .await;
        }
        eventually("their places are free", || container.stats().instances == 0).await;
        assert_eq!(get(&container, "/").await.0, 200, "{name}");
    }
}

#[tokio::test]
async fn a_drain_waits_for_guests_whose_clients_are_gone() {
    let node = Node::new();
    let (container, log) = node.start(node.guest("service02").await, |_| {}).await;
    give_up(&container, &log, "/late").await;
    let status = within(container.stop(Duration::from_secs(50))).await;
    assert_eq!(status.code, 0);
    assert!(log.stream(LogStream::Stderr).starts_with("done\n"));
}

#[tokio::test]
async fn an_instance_without_tasks_stays_while_its_response_is_open() {
    let node = Node::new();
    let (container, _) = node.start(node.guest("service03").await, |_| {}).await;
    let request = Request::get("http://shop/parked").body(body("")).unwrap();
    let mut stream = within(container.handle(request)).await.unwrap().into_body();
    assert_eq!(get(&container, "/late").await.0, 200);
    assert!(futures::FutureExt::now_or_never(stream.frame()).is_none(), "the stream has ended");
    drop(stream);
    eventually("the instance is released", || container.stats().instances == 0).await;
}

#[tokio::test]
async fn a_reused_instance_that_fails_returns_500_and_is_discarded() {
    let node = Node::new();
    let reuse = Reuse::Instances { max_requests: 1000 };
    let (container, log) = node.start(node.guest("service02").await, |spec| spec.reuse = reuse).await;
    for path in ["/forget", "/silent", "/trap"] {
        for _ in 0..3 {
            assert_eq!(get(&container, path).await.0, 500, "{path}");
        }
    }
    assert_eq!(get(&container, "/count").await.1, "1");
    let errors = log.stream(LogStream::Stderr);
    assert!(errors.contains("naru: GET /forget: the guest returned without a response"), "{errors}");
}

#[tokio::test]
async fn a_container_whose_reused_instances_always_fail_returns_to_new_ones() {
    let node = Node::new();
    let reuse = Reuse::Instances { max_requests: 1000 };
    let (container, log) = node.start(node.guest("service02").await, |spec| spec.reuse = reuse).await;
    let mut failures = 0;
    // A request may come before the last one's instance is available again.
    within(async {
        while !log.text().contains("event InstancesNotReused") {
            failures += u32::from(get(&container, "/once").await.0 == 500);
        }
    })
    .await;
    assert_eq!(failures, 3);
    for _ in 0..20 {
        assert_eq!(get(&container, "/once").await, (200, "first".into()));
    }
}

#[tokio::test]
async fn a_response_is_cut_off_when_its_guest_traps() {
    let node = Node::new();
    let (container, _) = node.start(node.guest("service02").await, |_| {}).await;
    let request = Request::get("http://shop/broken").body(body("")).unwrap();
    let response = within(container.handle(request)).await.unwrap();
    assert_eq!(response.status(), 200);
    assert!(within(response.into_body().collect()).await.is_err());
}

#[tokio::test]
async fn a_command_serves_no_requests() {
    let node = Node::new();
    let (container, _) = node.start(node.wat(LOOPS).await, |_| {}).await;
    let request = Request::get("http://shop/").body(body("")).unwrap();
    let error = container.handle(request).await.err().unwrap();
    assert_eq!(error.to_string(), "shop/front/web does not serve HTTP");
}

#[tokio::test]
async fn a_request_without_host_is_a_400() {
    let node = Node::new();
    let (container, _) = node.start(node.guest("service02").await, |_| {}).await;
    let response = within(container.handle(Request::get("/").body(body("")).unwrap())).await.unwrap();
    assert_eq!(response.status(), 400);
}

#[tokio::test]
async fn requests_beyond_the_pool_wait_for_an_instance() {
    let node = Node::with_instances(2);
    let (container, _) = node.start(node.guest("service02").await, |_| {}).await;
    let responses = futures::future::join_all((0..20).map(|_| get(&container, "/"))).await;
    assert!(responses.iter().all(|response| *response == (200, "hello".into())), "{responses:?}");
}

#[tokio::test]
async fn a_shared_instance_that_computes_traps_or_is_not_read_holds_up_no_later_request() {
    let node = Node::new();
    let (container, _) = start_03(&node, NonZeroU32::new(16), 64).await;
    let responses = futures::future::join_all((0..200).map(|_| get(&container, "/late"))).await;
    assert!(responses.iter().all(|response| *response == (200, "late".into())), "{responses:?}");

    let large = Request::post("http://shop/echo").body(body(vec![0; 4 << 20])).unwrap();
    let _unread = within(container.handle(large)).await.unwrap();
    assert_eq!(get(&container, "/").await.0, 200);

    let before = container.stats().cpu_usage;
    let computes = || container.stats().cpu_usage > before + Duration::from_millis(200);
    tokio::select! {
        response = get(&container, "/spin") => panic!("the guest has responded with {response:?}"),
        () = eventually("the guest computes", computes) => (),
    }
    assert_eq!(get(&container, "/").await.0, 200);
    assert_eq!(get(&container, "/trap").await.0, 500);
    assert_eq!(get(&container, "/").await.0, 200);
}

async fn start_03(node: &Node, per_instance: Option<NonZeroU32>, mebibytes: u64) -> (Container, Arc<Log>) {
    let configure = |spec: &mut ContainerSpec| {
        spec.reuse = Reuse::ByVersion;
        spec.settings.requests.concurrency_per_instance = per_instance;
        spec.limits.memory_bytes = Some(mebibytes * MIB);
    };
    node.start(node.guest("service03").await, configure).await
}

/// The endless body of a response, for which the guest waits to be read.
async fn open_stream(container: &Container) -> HttpBody {
    let request = Request::get("http://shop/outlive").body(body("")).unwrap();
    let response = within(container.handle(request)).await.unwrap();
    assert_eq!(response.status(), 200);
    response.into_body()
}

/// Whether a stream has more data than could have been buffered.
async fn is_open(stream: &mut HttpBody) -> bool {
    for _ in 0..200 {
        if !matches!(within(stream.frame()).await, Some(Ok(_))) {
            return false;
        }
    }
    true
}

#[tokio::test]
async fn a_trap_fails_no_other_request_while_there_are_enough_instances() {
    let node = Node::new();
    let (container, _) = start_03(&node, None, 64).await;
    let mut streams = futures::future::join_all((0..10).map(|_| open_stream(&container))).await;
    assert_eq!(container.stats().instances, 10);
    assert_eq!(get(&container, "/trap").await.0, 500);
    for stream in &mut streams {
        assert!(is_open(stream).await);
    }
}

#[tokio::test]
async fn a_thousand_streams_share_instances_if_slots_or_memory_are_short() {
    for (instances, mebibytes) in [(400, 4096), (1000, 128)] {
        let node = Node::with_instances(instances);
        let (container, log) = start_03(&node, None, mebibytes).await;
        let mut streams = Vec::new();
        for _ in 0..1000 {
            streams.push(open_stream(&container).await);
        }
        assert!(is_open(&mut streams[0]).await && is_open(&mut streams[999]).await);
        assert_eq!(log.text(), "");
    }
}

#[tokio::test]
async fn exclusive_requests_wait_for_an_instance_of_their_own() {
    let node = Node::with_instances(4);
    let configure = |spec: &mut ContainerSpec| {
        spec.reuse = Reuse::ByVersion;
        spec.settings.requests.is_exclusive = true;
        spec.limits.memory_bytes = Some(64 * MIB);
    };
    let (container, log) = node.start(node.guest("service03").await, configure).await;
    let responses = futures::future::join_all((0..3).map(|_| get(&container, "/late"))).await;
    assert!(responses.iter().all(|(status, _)| *status == 200), "{responses:?}");
    assert_eq!(log.text(), "started\ndone\n".repeat(3));
}

#[tokio::test]
async fn a_container_that_forbids_sharing_lets_requests_wait() {
    let node = Node::with_instances(4);
    let (container, log) = start_03(&node, NonZeroU32::new(1), 64).await;
    let responses = futures::future::join_all((0..3).map(|_| get(&container, "/late"))).await;
    assert!(responses.iter().all(|(status, _)| *status == 200), "{responses:?}");
    assert_eq!(log.text(), "started\ndone\n".repeat(3));
}
