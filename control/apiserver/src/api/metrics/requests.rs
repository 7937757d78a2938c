//! The metrics of HTTP requests. A request costs one look-up by its labels, and allocates nothing here.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use http::Method;
use parking_lot::RwLock;
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::{Registry, Unit},
};

/// The number of label combinations after which new ones keep only verb and code. Any client can make up combinations,
/// also with requests that are forbidden.
const MAX_COMBINATIONS: usize = 2048;
/// The label `resource` of requests beyond [`MAX_COMBINATIONS`].
const OTHER: &str = "other";
const DURATION_BUCKETS: [f64; 16] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0];
/// The rules of kubernetes-mixin select the buckets of 1, 5 and 30 seconds by name.
const SLI_BUCKETS: [f64; 11] = [0.001, 0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 30.0, 60.0];

/// The labels of a request. Labels that do not apply are "", as for non-resource URLs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct RequestKind {
    /// `All` for dry runs; "" for other requests.
    pub dry_run: &'static str,
    pub group: &'static str,
    pub resource: &'static str,
    /// `cluster`, `namespace` or, for a single object, `resource`.
    pub scope: &'static str,
    pub subresource: String,
    pub verb: &'static str,
    pub version: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResponseLabels {
    code: u16,
    #[prometheus(flatten)]
    kind: RequestKind,
}

/// The outcome of a request.
#[derive(Debug, Default)]
pub struct RequestEnd {
    pub code: u16,
    /// The time spent waiting for a seat and for admission webhooks.
    pub waited: Duration,
    /// Whether the server gave the request up to protect itself: it got no seat, or passed its deadline.
    pub is_terminated: bool,
}

/// A request that counts as in flight until this is dropped, as it is also when the client hangs up.
pub struct InFlight<'a> {
    pub began: Instant,
    gauge: &'a Gauge,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.gauge.dec();
    }
}

type Histograms = Family<RequestKind, Histogram, fn() -> Histogram>;

pub struct RequestMetrics {
    requests: Family<ResponseLabels, Counter>,
    terminations: Family<ResponseLabels, Counter>,
    durations: Histograms,
    sli_durations: Histograms,
    /// The series of each label combination, so that a request needs one look-up instead of one per metric.
    known: RwLock<HashMap<ResponseLabels, Series, ahash::RandomState>>,
    reads_in_flight: Gauge,
    writes_in_flight: Gauge,
}

/// The series for one combination of labels.
struct Series {
    requests: Counter,
    /// With and without waits; `None` for watches and other long-running requests.
    durations: Option<(Histogram, Histogram)>,
}

impl RequestMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let in_flight = Family::<[(&str, &str); 1], Gauge>::default();
        let metrics = Self {
            requests: Family::default(),
            terminations: Family::default(),
            durations: Histograms::new_with_constructor(|| Histogram::new(DURATION_BUCKETS)),
            sli_durations: Histograms::new_with_constructor(|| Histogram::new(SLI_BUCKETS)),
            known: RwLock::default(),
            reads_in_flight: in_flight.get_or_create_owned(&[("request_kind", "readOnly")]),
            writes_in_flight: in_flight.get_or_create_owned(&[("request_kind", "mutating")]),
        };
        registry.register("apiserver_current_inflight_requests", "Requests being served", in_flight);
        let own = registry.sub_registry_with_label(("component".into(), "apiserver".into()));
        own.register("apiserver_request", "Requests by verb, resource and code", metrics.requests.clone());
        own.register(
            "apiserver_request_terminations",
            "Requests that got no seat, or passed their deadline",
            metrics.terminations.clone(),
        );
        own.register_with_unit(
            "apiserver_request_duration",
            "Time from request to response, watches and streams left out",
            Unit::Seconds,
            metrics.durations.clone(),
        );
        own.register_with_unit(
            "apiserver_request_sli_duration",
            "Time from request to response, without the waits for a seat and for admission webhooks",
            Unit::Seconds,
            metrics.sli_durations.clone(),
        );
        metrics
    }

    /// Counts a request that begins; [`Self::end`] counts its response.
    pub fn begin(&self, method: &Method) -> InFlight<'_> {
        let gauge = if method.is_safe() { &self.reads_in_flight } else { &self.writes_in_flight };
        gauge.inc();
        InFlight { began: Instant::now(), gauge }
    }

    pub fn end(&self, request: InFlight<'_>, mut kind: RequestKind, method: &Method, end: RequestEnd) {
        if kind.verb.is_empty() {
            kind.verb = verb_of(method);
        }
        let (mut labels, took) = (ResponseLabels { code: end.code, kind }, request.began.elapsed());
        if let Some(series) = self.known.read().get(&labels) {
            return self.count(series, &labels, took, &end);
        }
        let mut known = self.known.write();
        if known.len() >= MAX_COMBINATIONS {
            labels.kind = RequestKind { verb: labels.kind.verb, resource: OTHER, ..RequestKind::default() };
        }
        let series = known.entry(labels.clone()).or_insert_with(|| self.series(&labels));
        self.count(series, &labels, took, &end);
    }

    /// Drops the series of resources that are no longer served, such as those of deleted definitions.
    pub fn retain(&self, is_served: impl Fn(&RequestKind) -> bool) {
        let is_gone = |labels: &&ResponseLabels| !labels.kind.version.is_empty() && !is_served(&labels.kind);
        let gone: Vec<_> = self.known.read().keys().filter(is_gone).cloned().collect();
        if gone.is_empty() {
            return;
        }
        let mut known = self.known.write();
        for labels in gone {
            known.remove(&labels);
            self.requests.remove(&labels);
            self.terminations.remove(&labels);
            self.durations.remove(&labels.kind);
            self.sli_durations.remove(&labels.kind);
        }
    }

    fn series(&self, labels: &ResponseLabels) -> Series {
        let is_timed = !matches!(labels.kind.verb, "WATCH" | "CONNECT");
        let series_in = |histograms: &Histograms| histograms.get_or_create_owned(&labels.kind);
        Series {
            requests: self.requests.get_or_create_owned(labels),
            durations: is_timed.then(|| (series_in(&self.durations), series_in(&self.sli_durations))),
        }
    }

    fn count(&self, series: &Series, labels: &ResponseLabels, took: Duration, end: &RequestEnd) {
        series.requests.inc();
        if let Some((durations, sli_durations)) = &series.durations {
            durations.observe(took.as_secs_f64());
            sli_durations.observe(took.saturating_sub(end.waited).as_secs_f64());
        }
        if end.is_terminated {
            self.terminations.get_or_create(labels).inc();
        }
    }
}

/// The label `verb` for a non-resource URL.
fn verb_of(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::HEAD => "HEAD",
        Method::POST => "POST",
        Method::PUT => "PUT",
        Method::PATCH => "PATCH",
        Method::DELETE => "DELETE",
        Method::OPTIONS => "OPTIONS",
        _ => "other",
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Format, page},
        *,
    };

    struct Fixture {
        registry: Registry,
        metrics: RequestMetrics,
    }

    impl Fixture {
        fn new() -> Self {
            let mut registry = Registry::default();
            let metrics = RequestMetrics::register(&mut registry);
            Self { registry, metrics }
        }

        fn get(&self, resource: &'static str, subresource: &str, took: Duration, end: RequestEnd) {
            let subresource = subresource.into();
            let kind = RequestKind { resource, subresource, version: "v1", ..RequestKind::default() };
            let mut request = self.metrics.begin(&Method::GET);
            request.began -= took;
            self.metrics.end(request, kind, &Method::GET, end);
        }

        /// The sum of the samples of `name` that have `label`.
        fn sum(&self, name: &str, label: &str) -> u64 {
            let page = page(&[&self.registry], Format::Classic);
            let lines = page.lines().filter(|line| line.starts_with(name) && line.contains(label));
            lines.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()).sum()
        }
    }

    fn code(code: u16) -> RequestEnd {
        RequestEnd { code, ..RequestEnd::default() }
    }

    #[test]
    fn a_request_is_counted_with_its_code() {
        let fixture = Fixture::new();
        fixture.get("pods", "", Duration::ZERO, code(404));
        fixture.get("pods", "", Duration::ZERO, RequestEnd { is_terminated: true, ..code(429) });
        let labels = r#"{component="apiserver",code="404",dry_run="",group="",resource="pods",scope="",subresource="",verb="GET",version="v1"}"#;
        assert_eq!(fixture.sum("apiserver_request_total", labels), 1);
        assert_eq!(fixture.sum("apiserver_request_terminations_total", ""), 1);
        assert_eq!(fixture.sum("apiserver_request_terminations_total", r#"code="429""#), 1);
    }

    #[test]
    fn the_service_level_indicator_leaves_out_waits() {
        let fixture = Fixture::new();
        let end = RequestEnd { waited: Duration::from_secs(6), ..code(200) };
        fixture.get("pods", "", Duration::from_secs(6), end);
        assert_eq!(fixture.sum("apiserver_request_duration_seconds_bucket", r#"le="5.0""#), 0);
        assert_eq!(fixture.sum("apiserver_request_sli_duration_seconds_bucket", r#"le="5.0""#), 1);
    }

    #[test]
    fn a_cancelled_request_is_no_longer_in_flight() {
        let fixture = Fixture::new();
        let request = fixture.metrics.begin(&Method::POST);
        assert_eq!(fixture.sum("apiserver_current_inflight_requests", "mutating"), 1);
        drop(request);
        assert_eq!(fixture.sum("apiserver_current_inflight_requests", ""), 0);
    }

    #[test]
    fn series_are_bounded_and_those_of_deleted_resources_free_capacity() {
        let fixture = Fixture::new();
        for index in 0..MAX_COMBINATIONS + 5 {
            fixture.get("coupons", &index.to_string(), Duration::ZERO, code(403));
        }
        assert_eq!(
            page(&[&fixture.registry], Format::Classic).matches("apiserver_request_total{").count(),
            MAX_COMBINATIONS + 1
        );

        fixture.metrics.retain(|kind| kind.resource == "pods");
        fixture.get("pods", "", Duration::ZERO, code(200));
        assert_eq!(fixture.sum("apiserver_request", "coupons"), 0);
        assert_eq!(fixture.sum("apiserver_request_total", r#"resource="other""#), 5);
        assert_eq!(fixture.sum("apiserver_request_total", r#"resource="pods""#), 1);
    }
}
