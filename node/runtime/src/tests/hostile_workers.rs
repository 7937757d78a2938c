//! All that a worker sends is hostile. The runtime ignores it or kills that worker, and a neighbour in another worker goes on.

use std::{
    fs,
    os::fd::{AsRawFd as _, OwnedFd},
    time::{Duration, SystemTime},
};

use k8s_cri::v1::ContainerState;
use naru_protocol::dataplane::{TrafficRequest, WarningsRequest};
use naru_records::{Backend, Period, RequestFailure, RequestRecord, Span, Timestamp, Trigger};
use naru_wasi_shim::{EngineKind, ExitReason, ExitStatus, LogStream, Stats};
use naru_worker_protocol::{
    self as protocol, Counter, Counts, FromWorker, MAX_CALLS, MAX_MESSAGE, MAX_OUTPUT, MAX_OUTPUT_LINES,
    MAX_QUERY, Query, Report, SocketQuery,
};
use nix::libc;
use tokio::io::AsyncReadExt as _;

use super::scripted_worker::{Fixture, frame, in_time};

fn log(bytes: Vec<u8>) -> Report {
    Report::Log { request: None, stream: LogStream::Stdout, bytes }
}

fn absurd_exit() -> Report {
    let (reason, message) = (ExitReason::WorkerLost, "x".repeat(1 << 20));
    let stats = Stats { cpu_usage: Duration::MAX, memory_bytes: u64::MAX, ..Stats::default() };
    Report::Exited(ExitStatus { code: i32::MAX, reason, message, finished_at: SystemTime::UNIX_EPOCH }, stats)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_breaks_the_protocol_is_killed() {
    let fixture = Fixture::start().await;
    let call = |query| frame(&FromWorker::Call { call: 0, container: u64::MAX, query });
    let output = |bytes| frame(&FromWorker::Report { container: u64::MAX, report: log(bytes) });
    for (pod, bytes, reason) in [
        ("oversized", (MAX_MESSAGE as u64 + 1).to_le_bytes().to_vec(), "a message of 2097153 bytes"),
        ("empty", vec![0; 8], "it has broken the protocol"),
        ("malformed", protocol::frame(Vec::new(), &[99_u8; 3], 0), "it has broken the protocol"),
        ("long-query", call(Query::Resolve("a".repeat(MAX_QUERY + 1))), "too many or too long calls"),
        // It reads none of the replies.
        ("many-calls", call(Query::Barrier).repeat(10 * MAX_CALLS), "too many or too long calls"),
        ("long-output", output(vec![b'x'; MAX_OUTPUT + 1]), "too much output"),
        ("many-lines", output(vec![b'\n'; MAX_OUTPUT_LINES + 1]), "too much output"),
    ] {
        let mut worker = fixture.worker(pod).await;
        worker.write(&bytes).await;
        fixture.assert_killed(worker, reason).await;
    }
    let worker = fixture.worker("socket-query").await;
    protocol::send(&worker.sockets, &[99], &[]).unwrap();
    fixture.assert_killed(worker, "it has broken the protocol").await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_falls_silent_within_a_message_is_killed() {
    let fixture = Fixture::start().await;
    let mut worker = fixture.worker("silent").await;
    // Until its first reply, a worker counts as starting, and has minutes.
    while worker.pings == 0 {
        worker.receive().await;
    }
    worker.write(&(MAX_MESSAGE as u64).to_le_bytes()).await;
    fixture.assert_neighbour_serves().await;
    fixture.assert_killed(worker, "it did not respond").await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_cannot_act_for_the_containers_of_another() {
    let fixture = Fixture::start().await;
    let mut worker = fixture.worker("hostile").await;
    let create = |container| SocketQuery::Create {
        container: Some(container),
        family: libc::AF_INET,
        kind: libc::SOCK_STREAM,
        protocol: 0,
    };
    // The neighbour has started earlier, so its id is lower.
    for other in (0..worker.id).chain([u64::MAX]) {
        worker.report(other, log(b"forged\n".to_vec())).await;
        worker.report(other, absurd_exit()).await;
        assert_eq!(worker.call::<()>(other, Query::Bridge).await, None);
        for (query, error) in
            [(create(other), libc::EACCES), (SocketQuery::OpenToken { container: other }, libc::ENOENT)]
        {
            assert!(matches!(worker.query(&query, &[]), (number, None) if number == error));
        }
    }
    worker.report(worker.id, log(b"forged\n".to_vec())).await;
    assert_eq!(worker.call::<()>(worker.id, Query::Bridge).await, Some(()));
    assert!(matches!(worker.query(&create(worker.id), &[]), (0, Some(_))));
    let is_forged = |pod: &str| {
        let path = fixture.node.dir.path().join(format!("logs/{pod}/main/0.log"));
        fs::read_to_string(path).is_ok_and(|log| log.contains("forged"))
    };
    // One thread writes all logs in order, so the earlier lines would be there by then.
    in_time(async {
        while !is_forged("hostile") {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    assert!(!is_forged("neighbour"));
    drop(worker);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_can_neither_plant_descriptors_nor_collect_them() {
    let fixture = Fixture::start().await;
    let mut worker = fixture.worker("hostile").await;
    let container = worker.id;

    // A message that has one descriptor, and claims a thousand.
    let (mut kept, planted) = protocol::socket_pair().unwrap();
    let planted = [planted];
    let message = protocol::frame(Vec::new(), &FromWorker::Reply { call: u64::MAX, value: Vec::new() }, 1000);
    assert_eq!(protocol::send(&worker.control, &message, &planted).unwrap(), message.len());
    for (family, kind, error) in [
        (libc::AF_UNIX, libc::SOCK_STREAM, libc::EAFNOSUPPORT),
        (libc::AF_NETLINK, libc::SOCK_DGRAM, libc::EAFNOSUPPORT),
        (libc::AF_INET, libc::SOCK_RAW, libc::EPROTONOSUPPORT),
    ] {
        let query = SocketQuery::Create { container: None, family, kind, protocol: 0 };
        assert!(matches!(worker.query(&query, &planted), (number, None) if number == error));
    }
    drop(planted);
    assert_eq!(in_time(kept.read(&mut [0])).await.unwrap(), 0, "the runtime has no copy");
    worker.barrier().await;

    // As root, each new descriptor of a directory or of code is a mount, and the host has only so many.
    let tokens = [(); 2].map(|()| worker.query(&SocketQuery::OpenToken { container }, &[]).1.unwrap());
    let describe =
        |dir: &OwnedFd| fs::read_to_string(format!("/proc/self/fdinfo/{}", dir.as_raw_fd())).unwrap();
    assert_eq!(describe(&tokens[0]), describe(&tokens[1]));
    let mut granted = 0;
    for _ in 0..20 {
        let query = Query::NextTier(worker.digest.clone());
        granted += usize::from(worker.call::<Option<EngineKind>>(container, query).await.flatten().is_some());
    }
    assert_eq!(granted, 8);
    drop(worker);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn absurd_and_damaged_reports_cause_no_panic() {
    let fixture = Fixture::start().await;
    let mut worker = fixture.worker("hostile").await;
    let (container, never) = (worker.id, Timestamp(u64::MAX));
    let backwards = Period { start: never, end: Timestamp(0) };
    let record = RequestRecord {
        trigger: Trigger::Http("GET"),
        status: u16::MAX,
        period: Period { start: Timestamp(0), end: never },
        admitted_at: Some(never),
        cpu_time: Duration::MAX,
        peak_memory_bytes: u64::MAX,
        failure: Some(Box::new(RequestFailure::new("exit", "a", "b"))),
        wake_up: Some(backwards),
        calls: vec![Span { period: backwards, ..Span::default() }],
        dropped_spans: u64::MAX,
        ..RequestRecord::default()
    };
    let unknown = Counter::Service(usize::MAX);
    let counts = || Counts { begun: u32::MAX, responses: vec![(u16::MAX, Duration::MAX)], ended: u32::MAX };
    for report in [
        Report::Request(Box::new(record)),
        Report::Counts(Counter::Pod, counts()),
        Report::Counts(unknown, counts()),
        Report::LocalCall { service: Some(unknown), host: "é".into(), is_error: true },
        Report::BackendCall { backend: Backend::Sql, peer: "é".into(), is_error: true },
        log(b"\xff\n\n\xc3".to_vec()),
    ] {
        let valid = protocol::encode(&report);
        let damaged = naru_test_needs::mutations(&valid);
        worker.report(container, report).await;
        // The others would stop the worker or the container.
        for report in damaged.iter().filter_map(|bytes| protocol::decode::<Report>(bytes).ok()) {
            if !matches!(report, Report::Exited(..)) {
                worker.report(container, report).await;
            }
        }
        worker.barrier().await;
    }
    assert_eq!(fixture.node.status(&worker.container).await.state(), ContainerState::ContainerRunning);

    worker.report(container, absurd_exit()).await;
    let status = fixture.node.wait_exited(&worker.container).await;
    assert_eq!((status.exit_code, status.reason.as_str()), (255, "Error"));
    assert!(status.message.len() <= 16 << 10 && status.started_at <= status.finished_at);
    drop(worker);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn floods_of_warnings_and_of_requests_in_flight_are_cut_off() {
    let fixture = Fixture::start().await;
    let mut worker = fixture.worker("hostile").await;
    let container = worker.id;

    // More than the queue holds in which the warnings of all pods wait for the agent.
    let invented = (0..2000).map(|number| (format!("Invented{}", number / 10), number.to_string()));
    for (reason, message) in invented.chain([("EgressDenied".into(), "last".into())]) {
        worker.report(container, Report::Warning { reason, message }).await;
    }
    worker.barrier().await;
    let mut warnings =
        fixture.node.data_plane.clone().warnings(WarningsRequest {}).await.unwrap().into_inner();
    let mut reasons = Vec::<String>::new();
    while reasons.last().is_none_or(|reason| reason != "EgressDenied") {
        reasons.push(in_time(warnings.message()).await.unwrap().unwrap().reason);
    }
    drop(warnings);
    assert_eq!(reasons.iter().filter(|reason| *reason == "WorkerWarning").count(), 10, "{reasons:?}");

    let report = |begun, ended| {
        let report = Report::Counts(Counter::Pod, Counts { begun, ended, ..Counts::default() });
        frame(&FromWorker::Report { container, report })
    };
    let flood = [report(0, 10), report(1, 0).repeat(60_000), report(u32::MAX, 0)].concat();
    let flooding = async {
        worker.write(&flood).await;
        worker.barrier().await;
    };
    tokio::join!(flooding, fixture.assert_neighbour_serves());
    let counts = async || {
        let traffic = fixture.node.data_plane.clone().traffic(TrafficRequest {}).await.unwrap().into_inner();
        traffic.pods.iter().find(|pod| pod.name == "hostile").map(|pod| (pod.requests, pod.active))
    };
    assert_eq!(counts().await, Some((65_536, 65_536)));
    let container = worker.container.clone();
    drop(worker);
    fixture.node.wait_exited(&container).await;
    assert_eq!(counts().await, Some((65_536, 0)), "requests end with their container");
    fixture.stop().await;
}
