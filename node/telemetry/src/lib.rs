//! What a node remembers of requests: metrics, buffers of records and log lines that outlive pods, and exported traces.
//!
//! Containers and the data plane write through a [`PodRecorder`] or [`ContainerRecorder`]. A request takes one lock, that of
//! its workload; text is made when somebody reads it.
//!
//! Invariants: all of it together takes at most 92 MiB (40 for the buffers, 16 for spans that wait for their export, 20 for
//! log lines on their way to the disk, 8 for tenants' usage that waits for the control plane); a
//! workload without requests and log lines has no buffers; nothing here makes a request wait for a collector or a disk.
//!
//! Not here: making records (`naru-records`), and merging those of several nodes (the API server).
//!
//! The exporter uses the messages of `opentelemetry-proto`, not `opentelemetry-otlp`: each pod may have its own collector, which is
//! reached through that pod's network, and all queues share one budget in bytes. The SDK has a thread and a queue for each provider.

mod archive; // The logs of applications, on disk.
mod budget;
mod drops; // Counts what was dropped.
mod health_checks; // Their lines in access logs.
mod histogram;
mod intervals; // Requests over time.
mod meter; // What tenants use.
mod metrics; // Prometheus' text.
mod otlp; // Exports spans.
mod peers; // Who calls whom.
mod query; // The node's share of the telemetry API.
mod recorder; // The writers.
mod ring; // A buffer of the newest entries.
mod store; // All workloads, within one budget.
mod workload; // The records of one workload.

use std::{
    io,
    path::Path,
    sync::{Arc, OnceLock},
};

use archive::{Archive, ArchiveWriter};
use naru_clock::Clock;
use naru_model::telemetry::{TelemetryQuery, workload_name};
use naru_records::{RequestRecord, Timestamp};
use otlp::{ExportBudget, ExportShare, Exporter};
use store::Store;
use workload::Origin;

pub use histogram::DurationsByStatus;
pub use meter::{CpuMeter, Meter, TenantMeter, UnstoredUsage};
pub use metrics::{RequestCounts, TrafficSample, TrafficSamples};
pub use otlp::{ResponseBody, TraceSettings, TraceSettingsError, Tracer, Transport, TransportError};
pub use recorder::{ApplicationPod, ContainerRecorder, PodRecorder};

/// The telemetry of one node. Clones share it.
#[derive(Clone, Default)]
pub struct Telemetry {
    store: Arc<Store>,
    archive: Arc<OnceLock<Arc<Archive>>>,
    export_budget: Arc<ExportBudget>,
    meter: Arc<Meter>,
    node: Arc<OnceLock<NodeTracing>>,
}

/// Tracing as the variables of this process configure it.
struct NodeTracing {
    settings: TraceSettings,
    exporter: Option<Arc<Exporter>>,
    gateway: Option<Tracer>,
}

impl Telemetry {
    /// Sets the defaults for all containers, and the tracer of the gateways. To be called once, in an async runtime.
    pub fn configure_tracing(&self, settings: TraceSettings, transport: Box<dyn Transport>) {
        let exporter = self.exporter(&settings, transport, None);
        let gateway = exporter.clone().map(|exporter| Tracer::of_gateway(exporter, &settings));
        let _ = self.node.set(NodeTracing { settings, exporter, gateway });
    }

    /// Keeps the logs of applications in `dir`, on a disk of `disk_size` bytes. Blocks. To be called before there are pods.
    pub fn open_archive(&self, dir: &Path, disk_size: u64) {
        self.archive.get_or_init(|| Archive::open(dir, disk_size));
    }

    /// Writes the queued log lines of applications to the disk. Blocks. After an error, they stay queued.
    pub fn flush_archive(&self) -> io::Result<()> {
        self.archive.get().map_or(Ok(()), |archive| archive.flush(&Clock::system().history()))
    }

    pub fn meter(&self) -> &Meter {
        &self.meter
    }

    pub fn gateway_tracer(&self) -> Option<&Tracer> {
        self.node.get()?.gateway.as_ref()
    }

    /// The recorder of a pod. `workload` is the name in the telemetry API.
    pub fn pod(&self, namespace: &str, workload: &str, pod: &str) -> Arc<PodRecorder> {
        Arc::new(PodRecorder::new(self.store.clone(), self.store.workload(namespace, workload), pod))
    }

    /// As [`Self::pod`], for a pod whose log lines are also kept on disk.
    pub fn application_pod(
        &self,
        namespace: &str,
        workload: &str,
        pod: &str,
        application: ApplicationPod,
    ) -> Arc<PodRecorder> {
        let recorder = PodRecorder::new(self.store.clone(), self.store.workload(namespace, workload), pod);
        Arc::new(recorder.with_archive(application, self.archive_writer(namespace, workload)))
    }

    /// Keeps the record and the log `line` of a request that a gateway could not have served by a Service.
    ///
    /// A node does not know which workloads are behind a Service without endpoints. So they go to the Deployment of the same
    /// name if this node knows one, and otherwise to the workload `service.NAME`. The Service's metrics count the request.
    pub fn record_gateway_failure(&self, namespace: &str, service: &str, record: RequestRecord, line: &str) {
        let (name, line) = (workload_name("Deployment", service), &format!("naru: {line}"));
        if let Some(archive) = self.archive_writer(namespace, &name) {
            archive.add_line(record.period.end, &Origin::gateway(), line);
        }
        let deployment = self.store.find(namespace, &name);
        let workload =
            deployment.unwrap_or_else(|| self.store.workload(namespace, &workload_name("Service", service)));
        self.store.update(&workload, record.period.end, |records| records.add_gateway_failure(record, line));
    }

    /// The tracer of a container whose variables have these `settings`. `transport` reaches a collector that they name.
    pub fn tracer(
        &self,
        pod: &PodRecorder,
        container: &str,
        settings: &TraceSettings,
        transport: Box<dyn Transport>,
    ) -> Option<Tracer> {
        let node = self.node.get();
        let own = self.exporter(settings, transport, Some(pod.identity(container).namespace));
        let is_shared = own.is_none();
        let exporter = own.or_else(|| node?.exporter.clone().filter(|_| !settings.is_disabled))?;
        let defaults = node.filter(|_| is_shared).map(|node| &node.settings);
        Some(Tracer::of_container(exporter, settings, defaults, &pod.identity(container)))
    }

    /// The response to a query of the API server, as JSON. Imports are those of containers that have exited.
    pub fn query(&self, query: &TelemetryQuery) -> Vec<u8> {
        query::respond(&self.store, self.archive.get(), &self.meter, query, Timestamp::now())
    }

    /// The metrics of requests in the text format of OpenMetrics, without its last line.
    pub fn metrics(&self, traffic: TrafficSamples) -> String {
        metrics::encode(&self.store, traffic, Timestamp::now())
    }

    /// Exports the spans that wait for the node's collector, within a short time.
    pub async fn shut_down(&self) {
        if let Some(exporter) = self.node.get().and_then(|node| node.exporter.as_ref()) {
            exporter.shut_down().await;
        }
    }

    fn archive_writer(&self, namespace: &str, workload: &str) -> Option<ArchiveWriter> {
        self.archive.get()?.writer(namespace, workload)
    }

    /// The exporter for a pod's own collector in `namespace`, or else for the node's.
    fn exporter(
        &self,
        settings: &TraceSettings,
        transport: Box<dyn Transport>,
        namespace: Option<&str>,
    ) -> Option<Arc<Exporter>> {
        let collector = settings.collector.clone().filter(|_| !settings.is_disabled)?;
        let share = namespace.map_or_else(ExportShare::default, |name| self.export_budget.share_of(name));
        Some(Exporter::new(collector, transport, share, self.store.drops.clone()))
    }
}

#[cfg(test)]
mod tests;
