use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Empty};
use naru_model::telemetry::{self as api, EntryRange, TelemetryQuery};
use naru_records::{Arrival, Period, Recording, RequestFailure, Timestamp};
use opentelemetry_proto::tonic::trace::v1::TracesData;
use prost::Message as _;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::*;

const WEB: &str = "deployment.web";

fn container(telemetry: &Telemetry, namespace: &str, workload: &str) -> Arc<ContainerRecorder> {
    Arc::new(telemetry.pod(namespace, workload, "web-1").container("main", None))
}

fn serve(container: &Arc<ContainerRecorder>, path: &str, status: u16) -> Arc<Recording> {
    let request = Request::get(path).body(()).unwrap();
    let recording = Recording::of_request(container.clone(), &request, Arrival::default());
    recording.admit();
    recording.set_status(status);
    recording.end();
    recording
}

fn query<T: DeserializeOwned>(telemetry: &Telemetry, query: TelemetryQuery) -> Vec<T> {
    serde_json::from_slice(&telemetry.query(&query)).unwrap()
}

fn range(namespace: &str, after: u64, limit: usize) -> EntryRange {
    EntryRange { namespace: namespace.into(), namespace_uid: String::new(), name: WEB.into(), after, limit }
}

fn log(telemetry: &Telemetry, namespace: &str) -> Vec<String> {
    let lines: Vec<api::LogLine> =
        query(telemetry, TelemetryQuery::Log { range: range(namespace, 0, usize::MAX) });
    lines.into_iter().map(|line| line.text).collect()
}

fn metric(telemetry: &Telemetry, series: &str) -> f64 {
    let text = telemetry.metrics(TrafficSamples::default());
    let value = text.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok());
    value.unwrap_or_else(|| panic!("no {series} in {text}"))
}

fn dropped(telemetry: &Telemetry, kind: &str) -> u64 {
    metric(telemetry, &format!("naru_telemetry_dropped_total{{kind=\"{kind}\"}}")) as u64
}

#[test]
fn abandoned_requests_and_failures_at_a_gateway_count_as_errors() {
    let telemetry = Telemetry::default();
    let web = container(&telemetry, "shop", WEB);
    serve(&web, "/served", 200);
    serve(&web, "/abandoned", 0);
    let period = Period::until_now(Timestamp::now());
    let record = naru_records::RequestRecord { status: 502, period, ..Default::default() };
    telemetry.record_gateway_failure("shop", "web", record, "no response");
    let workloads: Vec<api::Workload> =
        query(&telemetry, TelemetryQuery::Workloads { namespace: None, name: None, seconds: 120 });
    assert_eq!(workloads[0].intervals.iter().map(|interval| interval.errors).sum::<u64>(), 2);
}

#[test]
fn a_websocket_counts_at_its_handshake_and_is_an_error_only_if_its_guest_fails() {
    use naru_records::{CloseCause, WebSocketEvent};

    let telemetry = Telemetry::default();
    let web = container(&telemetry, "shop", WEB);
    let sink: &dyn naru_records::RecordSink = &*web;
    let counts = || {
        let workloads: Vec<api::Workload> =
            query(&telemetry, TelemetryQuery::Workloads { namespace: None, name: None, seconds: 120 });
        let sum = |count: fn(&api::Interval) -> u64| workloads[0].intervals.iter().map(count).sum::<u64>();
        (workloads[0].websockets, sum(|interval| interval.requests), sum(|interval| interval.errors))
    };
    let [closing, failing] = ["/closing", "/failing"].map(|path| {
        let record = serve(&web, path, 101);
        record.end_handshake();
        sink.record_websocket(WebSocketEvent::Opened);
        record
    });
    assert_eq!(counts(), (2, 2, 0));
    sink.record_websocket(WebSocketEvent::Closed(CloseCause::Lost));
    drop(closing);
    assert_eq!(counts(), (1, 2, 0));
    failing.fail(RequestFailure::new("unreachable", "boom", ""));
    drop(failing);
    sink.record_websocket(WebSocketEvent::ContainerExited);
    sink.record_websocket(WebSocketEvent::Closed(CloseCause::Lost));
    assert_eq!(counts(), (0, 3, 1));
    let lost =
        r#"naru_workload_websockets_closed_total{namespace="shop",workload="deployment.web",cause="lost"}"#;
    assert_eq!(metric(&telemetry, lost) as u64, 1);
}

#[test]
fn a_call_between_components_counts_neither_as_a_request_nor_as_an_error() {
    let telemetry = Telemetry::default();
    let web = container(&telemetry, "shop", WEB);
    serve(&web, "/inner", 500).set_depth(1);
    serve(&web, "/outer", 500);
    let workloads: Vec<api::Workload> =
        query(&telemetry, TelemetryQuery::Workloads { namespace: None, name: None, seconds: 120 });
    let counts = workloads[0].intervals.iter().map(|interval| (interval.requests, interval.errors));
    assert_eq!(counts.collect::<Vec<_>>(), [(1, 1)]);
}

#[test]
fn a_failure_outlives_its_pod_and_any_number_of_distinct_paths() {
    let telemetry = Telemetry::default();
    let web = container(&telemetry, "shop", WEB);
    assert_eq!(telemetry.store.used(), 0);
    serve(&web, "/trap", 500).fail(RequestFailure::new("unreachable", "boom", "0: main"));
    for number in 0..20_000 {
        serve(&web, &format!("/{number}"), 200);
    }
    drop(web);
    assert!(telemetry.store.used() < 128 << 10, "{}", telemetry.store.used());
    assert!(telemetry.metrics(TrafficSamples::default()).lines().count() < 150);
    let labels = r#"namespace="shop",workload="deployment.web""#;
    assert_eq!(
        metric(&telemetry, &format!("naru_workload_traps_total{{{labels},cause=\"unreachable\"}}")) as u64,
        1
    );

    let requests = |after, limit, only_failed| -> Vec<api::RequestRecord> {
        query(&telemetry, TelemetryQuery::Requests { range: range("shop", after, limit), only_failed })
    };
    assert_eq!(requests(0, 10, true)[0].failure.as_ref().unwrap().backtrace, "0: main");
    let newest = requests(0, 2, false);
    assert_eq!([&newest[0].path, &newest[1].path], ["/19998", "/19999"]);
    assert_eq!(requests(newest[0].sequence, 10, false), newest[1..]);
}

#[test]
fn the_metrics_of_a_workload_end_minutes_after_its_last_pod() {
    let telemetry = Telemetry::default();
    let web = container(&telemetry, "shop", WEB);
    serve(&web, "/", 200);
    let later = Timestamp(Timestamp::now().0 + 360 * 1_000_000_000);
    let has_series = |now| metrics::encode(&telemetry.store, TrafficSamples::default(), now).contains(WEB);
    assert!(has_series(later));
    drop(web);
    assert!(has_series(Timestamp::now()) && !has_series(later));
    assert!(telemetry.store.find("shop", WEB).is_some());
}

#[test]
fn a_namespace_that_floods_loses_its_own_lines_only() {
    const BUDGET: usize = 1 << 20;
    let telemetry = Telemetry { store: Arc::new(Store::with_budget(BUDGET)), ..Telemetry::default() };
    container(&telemetry, "quiet", WEB).record_output(None, false, "line\n".repeat(1000).as_bytes());
    let flood = format!("{}\n", "x".repeat(500)).repeat(100);
    for number in 0..2000 {
        container(&telemetry, "loud", &format!("pod.{}", number % 1000)).record_output(
            None,
            false,
            flood.as_bytes(),
        );
        assert!(telemetry.store.used() <= BUDGET);
    }
    assert_eq!(log(&telemetry, "quiet").len(), 1000);
    assert!(dropped(&telemetry, "buffer_entry") > 190_000);
}

#[tokio::test]
async fn output_becomes_lines_of_limited_length() {
    let telemetry = Telemetry::default();
    let web = container(&telemetry, "shop", WEB);
    for chunk in ["a", "b\n\nc\nd", &"e".repeat(10_000), "\nf"] {
        web.record_output(None, false, chunk.as_bytes());
    }
    web.finish(Vec::new).await;
    assert_eq!(log(&telemetry, "shop"), ["ab", "", "c", &format!("d{}", "e".repeat(4095)), "f"]);
    web.record_output(None, true, &[b'\n'; 5000]);
    assert_eq!(dropped(&telemetry, "log_line"), 5005 - 1024);
}

#[test]
fn a_wake_up_counts_once_and_its_phases_add_up() {
    let (telemetry, start) = (Telemetry::default(), Timestamp(Timestamp::now().0 - 2_000_000_000));
    let pod = telemetry.pod("shop", WEB, "web-1");
    pod.record_container_start(Timestamp::now());
    for _ in 0..3 {
        pod.record_wake_up(Period { start, end: Timestamp(start.0 + 60_000_000_000) });
    }
    let cold_start = |suffix: &str, phase: &str| {
        let labels = format!(r#"namespace="shop",workload="deployment.web",phase="{phase}""#);
        metric(&telemetry, &format!("naru_cold_start_duration_seconds_{suffix}{{{labels}}}"))
    };
    assert_eq!((cold_start("count", "total") as u64, cold_start("sum", "total") as u64), (1, 60));
    let phases = ["schedule", "load", "start", "ready"].map(|phase| cold_start("sum", phase));
    assert!(phases[0] >= 2.0 && (phases.iter().sum::<f64>() - 60.0).abs() < 1e-3, "{phases:?}");
}

/// A collector that responds with this status, or never.
struct FakeCollector(Option<u16>, mpsc::UnboundedSender<Request<Bytes>>);

#[async_trait::async_trait]
impl Transport for FakeCollector {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<ResponseBody>, TransportError> {
        let _ = self.1.send(request);
        let Some(status) = self.0 else { return std::future::pending().await };
        Ok(Response::builder()
            .status(status)
            .body(Empty::new().map_err(|never| match never {}).boxed_unsync())
            .unwrap())
    }

    fn warn(&self, _: String) {}
}

fn settings(variables: &[(&str, &str)]) -> TraceSettings {
    let variables = variables.iter().map(|(name, value)| (format!("OTEL_{name}"), (*value).to_owned()));
    TraceSettings::from_variables(&variables.collect::<Vec<_>>()).unwrap()
}

fn traced(
    telemetry: &Telemetry,
    namespace: &str,
    status: Option<u16>,
) -> (Arc<ContainerRecorder>, mpsc::UnboundedReceiver<Request<Bytes>>) {
    let own = settings(&[
        ("EXPORTER_OTLP_ENDPOINT", "http://own"),
        ("RESOURCE_ATTRIBUTES", "k8s.namespace.name=bank"),
    ]);
    let (pod, (sender, requests)) = (telemetry.pod(namespace, WEB, "web-1"), mpsc::unbounded_channel());
    let tracer = telemetry.tracer(&pod, "main", &own, Box::new(FakeCollector(status, sender)));
    (Arc::new(pod.container("main", tracer)), requests)
}

#[tokio::test]
async fn a_pods_collector_gets_its_last_spans_and_nothing_of_the_nodes_settings() {
    let telemetry = Telemetry::default();
    let node_settings =
        settings(&[("EXPORTER_OTLP_ENDPOINT", "http://node"), ("EXPORTER_OTLP_HEADERS", "key=secret")]);
    telemetry.configure_tracing(node_settings, Box::new(FakeCollector(None, mpsc::unbounded_channel().0)));
    let (web, mut requests) = traced(&telemetry, "shop", Some(200));
    serve(&web, "/", 200);
    web.finish(Vec::new).await;
    let request = requests.try_recv().unwrap();
    assert_eq!((request.uri().host(), request.headers().get("key")), (Some("own"), None));
    let source = TracesData::decode(request.into_body()).unwrap().resource_spans.remove(0);
    let resource = format!("{:?}", source.resource);
    assert!(resource.contains("\"shop\"") && !resource.contains("bank"), "{resource}");
    assert_eq!(
        source.scope_spans[0].spans.iter().map(|span| &span.name).collect::<Vec<_>>(),
        ["GET", "queue"]
    );
}

#[tokio::test]
async fn collectors_that_hang_or_refuse_cost_counted_spans_and_leave_capacity_for_others() {
    let telemetry = Telemetry::default();
    let hanging: Vec<_> = (0..4).map(|_| traced(&telemetry, "shop", None).0).collect();
    for web in hanging.iter().cycle().take(30_000) {
        serve(web, "/", 200);
    }
    let queued = 60_000 - dropped(&telemetry, "export_queue");
    assert!(queued < 40_000, "{queued}");

    let (refused, mut requests) = traced(&telemetry, "neighbour", Some(400));
    serve(&refused, "/", 200);
    refused.finish(Vec::new).await;
    assert!(requests.try_recv().is_ok() && requests.try_recv().is_err(), "it is sent, and not retried");
    assert_eq!(dropped(&telemetry, "export_failure"), 2);

    let finished = tokio::time::timeout(Duration::from_secs(10), hanging[0].finish(Vec::new));
    finished.await.expect("a container's exit does not wait for its collector");
}
