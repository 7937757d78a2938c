//! The metrics of requests. Each request is counted by one node only, so that sums over all nodes are correct.
//!
//! No label comes from a request, and a scrape has histograms of a limited number of objects.

use std::{cmp::Reverse, fmt, sync::atomic::Ordering::Relaxed};

use naru_records::Timestamp;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, NoLabelSet, text::encode_registry},
    metrics::MetricType,
    registry::Registry,
};

use crate::{
    drops::{Dropped, Drops},
    histogram::{BYTES, Histogram, SECONDS, STATUS_CLASSES, Scale},
    store::Store,
    workload::{PHASES, Workload, WorkloadMetrics},
};

/// The most workloads, Services and routes that have histograms in a scrape, each: those with the most requests.
const MAX_OBJECTS: usize = 1000;

type Labels = Vec<(&'static str, String)>;

/// They only grow while the runtime lives, except for `active`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestCounts {
    pub requests: u64,
    /// Responses with a status from 500 on.
    pub errors: u64,
    /// In flight now.
    pub active: u64,
    /// Until the responses began, of all requests together.
    pub response_micros: u64,
}

/// The counters of one pod, Service or route.
#[derive(Debug, Default)]
pub struct TrafficSample {
    pub labels: Labels,
    pub counts: RequestCounts,
    /// By status class. Pods have none.
    pub durations: Vec<(&'static str, Histogram)>,
}

/// What the data plane has counted.
#[derive(Debug, Default)]
pub struct TrafficSamples {
    pub pods: Vec<TrafficSample>,
    pub services: Vec<TrafficSample>,
    pub routes: Vec<TrafficSample>,
}

/// The values of one scrape.
#[derive(Debug, Default)]
struct Scrape(Vec<Family>);

#[derive(Debug)]
struct Family {
    name: String,
    help: String,
    kind: MetricType,
    series: Vec<(Labels, Sample)>,
}

#[derive(Debug)]
enum Sample {
    Count(u64),
    Seconds(f64),
    Gauge(u64),
    Histogram { sum: f64, count: u64, buckets: Vec<(f64, u64)> },
}

pub fn encode(store: &Store, traffic: TrafficSamples, now: Timestamp) -> String {
    let mut scrape = Scrape::default();
    let TrafficSamples { pods, services, routes } = traffic;
    scrape.add_counts("pod", &pods);
    let seconds =
        pods.iter().map(|pod| (pod.labels.clone(), Sample::Seconds(pod.counts.response_micros as f64 / 1e6)));
    let help = "Time until the responses began, of all requests, by pod.";
    scrape.add("naru_pod_request_duration_seconds", help, MetricType::Counter, seconds);
    for (kind, mut samples) in [("service", services), ("route", routes)] {
        scrape.add_counts(kind, &samples);
        keep_busiest(&mut samples, &store.drops, |sample| sample.counts.requests);
        let series = samples.iter().flat_map(|entry| {
            entry
                .durations
                .iter()
                .map(|(class, histogram)| (with(&entry.labels, "status_class", class), histogram))
        });
        let (name, help) =
            (format!("naru_{kind}_request_duration_seconds"), "Time until the response began.");
        scrape.add_histograms(&name, help, &SECONDS, series);
    }
    let workloads = store.current(now);
    scrape.add_websockets(workloads.iter().map(|workload| &**workload));
    let workloads = workloads.into_iter().filter_map(|workload| {
        let metrics = workload.records.lock().as_ref()?.metrics.clone();
        let labels = labels_of(&workload);
        (metrics.requests() > 0 || metrics.cold_starts.is_some()).then_some((labels, metrics))
    });
    let mut workloads: Vec<_> = workloads.collect();
    keep_busiest(&mut workloads, &store.drops, |(_, metrics)| metrics.requests());
    scrape.add_workloads(&workloads);
    let drops = store.drops.counts().map(|(kind, count)| (with(&[], "kind", kind), Sample::Count(count)));
    scrape.add(
        "naru_telemetry_dropped",
        "Telemetry that was dropped at a limit.",
        MetricType::Counter,
        drops,
    );
    let used = [(with(&[], "buffer", "records"), Sample::Gauge(store.used() as u64))];
    scrape.add(
        "naru_telemetry_buffer_bytes",
        "Memory of recent requests and log lines.",
        MetricType::Gauge,
        used,
    );

    let (mut registry, mut text) = (Registry::default(), String::new());
    registry.register_collector(Box::new(scrape));
    encode_registry(&mut text, &registry).expect("writing to a String cannot fail");
    text
}

fn keep_busiest<T>(objects: &mut Vec<T>, drops: &Drops, requests: fn(&T) -> u64) {
    if objects.len() > MAX_OBJECTS {
        objects.sort_by_cached_key(|object| Reverse(requests(object)));
        drops.count(Dropped::Series, objects.drain(MAX_OBJECTS..).len());
    }
}

fn labels_of(workload: &Workload) -> Labels {
    vec![("namespace", workload.namespace.clone()), ("workload", workload.name.clone())]
}

fn with(labels: &[(&'static str, String)], name: &'static str, value: &str) -> Labels {
    labels.iter().cloned().chain([(name, value.to_owned())]).collect()
}

impl Scrape {
    fn add(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        series: impl IntoIterator<Item = (Labels, Sample)>,
    ) {
        self.0.push(Family {
            name: name.into(),
            help: help.into(),
            kind,
            series: series.into_iter().collect(),
        });
    }

    fn add_histograms<'a>(
        &mut self,
        name: &str,
        help: &str,
        scale: &Scale,
        series: impl Iterator<Item = (Labels, &'a Histogram)>,
    ) {
        let series = series.filter(|(_, histogram)| histogram.count() > 0).map(|(labels, histogram)| {
            (
                labels,
                Sample::Histogram {
                    sum: histogram.sum(scale),
                    count: histogram.count(),
                    buckets: histogram.buckets(scale),
                },
            )
        });
        self.add(name, help, MetricType::Histogram, series);
    }

    fn add_counts(&mut self, kind: &str, samples: &[TrafficSample]) {
        let mut add = |name: &str, help: &str, metric_type, sample: fn(&RequestCounts) -> Sample| {
            let series = samples.iter().map(|entry| (entry.labels.clone(), sample(&entry.counts)));
            self.add(&format!("naru_{kind}_{name}"), &format!("{help}, by {kind}."), metric_type, series);
        };
        add("requests", "Requests", MetricType::Counter, |counts| Sample::Count(counts.requests));
        let help = "Requests with a response status from 500 on";
        add("request_errors", help, MetricType::Counter, |counts| Sample::Count(counts.errors));
        add("requests_active", "Requests in flight", MetricType::Gauge, |counts| {
            Sample::Gauge(counts.active)
        });
    }

    fn add_websockets<'a>(&mut self, workloads: impl Iterator<Item = &'a Workload>) {
        let (mut open, mut closed) = (Vec::new(), Vec::new());
        for workload in workloads {
            let causes =
                workload.records.lock().as_ref().map(|records| records.metrics.closed_websockets.clone());
            let (causes, count) = (causes.unwrap_or_default(), workload.websockets.load(Relaxed));
            if count > 0 || !causes.is_empty() {
                let labels = labels_of(workload);
                closed.extend(
                    causes
                        .iter()
                        .map(|(cause, count)| (with(&labels, "cause", cause), Sample::Count(*count))),
                );
                open.push((labels, Sample::Gauge(count)));
            }
        }
        self.add("naru_workload_websockets_open", "Open WebSockets of handlers.", MetricType::Gauge, open);
        self.add(
            "naru_workload_websockets_closed",
            "Closed WebSockets of handlers.",
            MetricType::Counter,
            closed,
        );
    }

    fn add_workloads(&mut self, workloads: &[(Labels, WorkloadMetrics)]) {
        let durations = workloads.iter().flat_map(|(labels, metrics)| {
            let classes = STATUS_CLASSES.iter().zip(&metrics.durations);
            classes.filter_map(|(class, histogram)| {
                Some((with(labels, "status_class", class), histogram.as_deref()?))
            })
        });
        self.add_histograms(
            "naru_workload_request_duration_seconds",
            "Duration of requests.",
            &SECONDS,
            durations,
        );
        let mut add = |name, help, scale, histogram: fn(&WorkloadMetrics) -> &Histogram| {
            let series = workloads.iter().map(|(labels, metrics)| (labels.clone(), histogram(metrics)));
            self.add_histograms(name, help, scale, series);
        };
        add(
            "naru_workload_queue_duration_seconds",
            "Time that requests waited for an instance.",
            &SECONDS,
            |metrics| &metrics.queue,
        );
        add("naru_workload_request_cpu_seconds", "CPU time of guests per request.", &SECONDS, |metrics| {
            &metrics.cpu
        });
        add(
            "naru_workload_request_peak_memory_bytes",
            "Memory of the request's instance.",
            &BYTES,
            |metrics| &metrics.peak_memory,
        );
        let phases = workloads.iter().flat_map(|(labels, metrics)| {
            let phases = PHASES.iter().zip(metrics.cold_starts.as_deref().into_iter().flatten());
            phases.map(|(phase, histogram)| (with(labels, "phase", phase), histogram))
        });
        self.add_histograms(
            "naru_cold_start_duration_seconds",
            "Wake-ups from zero replicas.",
            &SECONDS,
            phases,
        );
        let traps = workloads.iter().flat_map(|(labels, metrics)| {
            metrics.traps.iter().map(|(cause, count)| (with(labels, "cause", cause), Sample::Count(*count)))
        });
        self.add(
            "naru_workload_traps",
            "Requests that failed by a trap or at a limit.",
            MetricType::Counter,
            traps,
        );
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for Family { name, help, kind, series } in &self.0 {
            let mut family = encoder.encode_descriptor(name, help, None, *kind)?;
            for (labels, sample) in series {
                let mut encoder = family.encode_family(labels)?;
                match sample {
                    Sample::Count(count) => encoder.encode_counter::<NoLabelSet, _, u64>(count, None),
                    Sample::Seconds(seconds) => encoder.encode_counter::<NoLabelSet, _, u64>(seconds, None),
                    Sample::Gauge(value) => encoder.encode_gauge(value),
                    Sample::Histogram { sum, count, buckets } => {
                        encoder.encode_histogram::<NoLabelSet>(*sum, *count, buckets, None)
                    }
                }?;
            }
        }
        Ok(())
    }
}
