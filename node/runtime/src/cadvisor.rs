//! The usage of containers as metrics with cAdvisor's names and labels, so that dashboards for these work.
//!
//! A kubelet gets them through CRI (KEP-2371), which has whole numbers only, so its times are whole seconds. Naru's agent
//! gets them with fractions, and one family at a time: all of them at once would take much memory with 10,000 pods.
//!
//! Specification: <https://github.com/google/cadvisor/blob/master/docs/storage/prometheus.md>

use std::sync::Arc;

use futures::future::join_all;
use k8s_cri::v1::{self as cri, MetricType};
use naru_linux_containers::DiskIo;
use naru_protocol::dataplane::{ContainerMetricFamily, ContainerMetricSeries};

use super::{
    backend::image_name,
    clock::now,
    metrics::{Interface, Sample, interfaces, positive},
    pods::Pods,
    sandbox::Sandbox,
};

/// The labels of all metrics. Network metrics also have `interface`, and those of disk I/O `device`.
const LABELS: [&str; 6] = ["container", "id", "image", "name", "namespace", "pod"];

/// The state of a pod at one moment.
pub(super) struct PodSample {
    sandbox: Arc<Sandbox>,
    containers: Vec<Sample>,
    interfaces: Vec<Interface>,
}

/// A metric. Names of counters end in `_total`.
struct Definition {
    name: &'static str,
    help: &'static str,
    value: Value,
}

/// How a metric's value is read; `None` where it does not apply.
#[derive(Clone, Copy)]
enum Value {
    Container(fn(&Sample) -> Option<f64>),
    Disk(fn(&DiskIo) -> u64),
    Interface(fn(&Interface) -> u64),
}

const DEFINITIONS: &[Definition] = &[
    container("container_cpu_usage_seconds_total", "CPU time used, in seconds", |sample| {
        Some(sample.usage.cpu_time.as_secs_f64())
    }),
    container(
        "container_cpu_cfs_periods_total",
        "Periods of the CPU limit in which the container was active",
        |sample| with_cpu_limit(sample, sample.usage.cpu_periods as f64),
    ),
    container(
        "container_cpu_cfs_throttled_periods_total",
        "Periods in which the CPU limit was reached",
        |sample| with_cpu_limit(sample, sample.usage.throttled_periods as f64),
    ),
    container(
        "container_cpu_cfs_throttled_seconds_total",
        "Time paused by the CPU limit, in seconds",
        |sample| with_cpu_limit(sample, sample.usage.throttled.as_secs_f64()),
    ),
    container("container_memory_usage_bytes", "Memory in use, with all file cache", |sample| {
        Some(sample.usage.total_bytes as f64)
    }),
    container("container_memory_working_set_bytes", "Memory in use, without inactive file cache", |sample| {
        Some(sample.usage.working_set_bytes as f64)
    }),
    container("container_memory_rss", "Anonymous memory, in bytes", |sample| {
        Some(sample.usage.anonymous_bytes as f64)
    }),
    container("container_memory_cache", "File cache, in bytes", |sample| {
        Some(sample.usage.cache_bytes as f64)
    }),
    container("container_memory_swap", "Swap in use, in bytes", |sample| {
        Some(sample.usage.swap_bytes? as f64)
    }),
    container("container_threads", "Processes and threads", |sample| Some(sample.usage.threads? as f64)),
    container("container_fs_usage_bytes", "Disk space of the files written outside of volumes", |sample| {
        Some(sample.container.written()?.1 as f64)
    }),
    disk("container_fs_reads_total", "Read operations", |io| io.reads),
    disk("container_fs_reads_bytes_total", "Bytes read", |io| io.read_bytes),
    disk("container_fs_writes_total", "Write operations", |io| io.writes),
    disk("container_fs_writes_bytes_total", "Bytes written", |io| io.written_bytes),
    container("container_spec_memory_limit_bytes", "The memory limit; 0 for none", |sample| {
        Some(sample.memory_limit().unwrap_or(0) as f64)
    }),
    container("container_spec_cpu_quota", "CPU time allowed per period, in microseconds", |sample| {
        Some(positive(sample.limits.cpu_quota)? as f64)
    }),
    container("container_spec_cpu_period", "The period of the CPU quota, in microseconds", |sample| {
        Some(positive(sample.limits.cpu_period)? as f64)
    }),
    container("container_spec_cpu_shares", "The CPU weight; 1024 for a whole core", |sample| {
        Some(positive(sample.limits.cpu_shares)? as f64)
    }),
    container("container_start_time_seconds", "The time of the start, in seconds since 1970", |sample| {
        whole_seconds(sample.container.history().0)
    }),
    container("container_last_seen", "The time of this sample, in seconds since 1970", |_| {
        whole_seconds(now())
    }),
    network("container_network_receive_bytes_total", "Bytes received", |interface| interface.received.bytes),
    network("container_network_receive_packets_total", "Packets received", |interface| {
        interface.received.packets
    }),
    network("container_network_receive_errors_total", "Errors in receiving", |interface| {
        interface.received.errors
    }),
    network("container_network_receive_packets_dropped_total", "Incoming packets dropped", |interface| {
        interface.received.dropped
    }),
    network("container_network_transmit_bytes_total", "Bytes sent", |interface| interface.sent.bytes),
    network("container_network_transmit_packets_total", "Packets sent", |interface| interface.sent.packets),
    network("container_network_transmit_errors_total", "Errors in sending", |interface| {
        interface.sent.errors
    }),
    network("container_network_transmit_packets_dropped_total", "Outgoing packets dropped", |interface| {
        interface.sent.dropped
    }),
];

/// Samples all pods that are ready.
pub(super) async fn sample(pods: &Pods) -> Vec<PodSample> {
    let ready = pods.sandboxes().into_iter().filter(|sandbox| sandbox.is_ready());
    join_all(ready.map(|sandbox| PodSample::of(pods, sandbox))).await
}

/// The metrics of `pods`, for Naru's agent. Each family is made when it is needed.
pub(super) fn families(pods: Vec<PodSample>) -> impl Iterator<Item = ContainerMetricFamily> + Send {
    DEFINITIONS.iter().map(move |definition| {
        let pod_series = |pod: &PodSample| {
            let containers =
                pod.containers.iter().flat_map(|sample| definition.container_series(pod, sample));
            containers.chain(definition.network_series(pod)).collect::<Vec<_>>()
        };
        let cri::MetricDescriptor { name, help, label_keys } = definition.descriptor();
        ContainerMetricFamily { name, help, label_keys, series: pods.iter().flat_map(pod_series).collect() }
    })
}

/// All metrics that [`PodSample::to_cri`] may return.
pub(super) fn descriptors() -> Vec<cri::MetricDescriptor> {
    DEFINITIONS.iter().map(Definition::descriptor).collect()
}

impl PodSample {
    async fn of(pods: &Pods, sandbox: Arc<Sandbox>) -> Self {
        Self { containers: Sample::all(pods, &sandbox).await, interfaces: interfaces(&sandbox), sandbox }
    }

    /// The metrics of the pod's network and of its running containers.
    pub fn to_cri(&self) -> cri::PodSandboxMetrics {
        let container_series = |sample: &Sample| cri::ContainerMetrics {
            container_id: sample.container.id.clone(),
            metrics: cri_metrics(|definition| definition.container_series(self, sample)),
        };
        cri::PodSandboxMetrics {
            pod_sandbox_id: self.sandbox.id.clone(),
            container_metrics: self.containers.iter().map(container_series).collect(),
            metrics: cri_metrics(|definition| definition.network_series(self)),
        }
    }

    /// A series of one container, or of the whole pod. `more` is the value of the metric's own label.
    fn series(&self, sample: Option<&Sample>, more: Option<&str>, value: f64) -> ContainerMetricSeries {
        let cgroup = self.sandbox.config.linux.as_ref().map_or("", |linux| &linux.cgroup_parent);
        let own = match sample.map(|sample| &sample.container) {
            Some(container) => [
                container.metadata.name.clone(),
                format!("{cgroup}/{}", container.id),
                image_name(&container.image).to_owned(),
                container.id.clone(),
            ],
            None => [String::new(), cgroup.to_owned(), String::new(), self.sandbox.id.clone()],
        };
        let pod = self.sandbox.metadata();
        let labels = own.into_iter().chain([pod.namespace, pod.name]).chain(more.map(str::to_owned));
        ContainerMetricSeries { label_values: labels.collect(), value }
    }
}

impl Definition {
    fn descriptor(&self) -> cri::MetricDescriptor {
        let more = match self.value {
            Value::Container(_) => None,
            Value::Disk(_) => Some("device"),
            Value::Interface(_) => Some("interface"),
        };
        let label_keys = LABELS.into_iter().chain(more).map(str::to_owned).collect();
        cri::MetricDescriptor { name: self.name.to_owned(), help: self.help.to_owned(), label_keys }
    }

    fn container_series(&self, pod: &PodSample, sample: &Sample) -> Vec<ContainerMetricSeries> {
        match self.value {
            Value::Container(value) => {
                value(sample).map(|value| pod.series(Some(sample), None, value)).into_iter().collect()
            }
            Value::Disk(value) => {
                let disks = sample.usage.disks.iter();
                disks.map(|disk| pod.series(Some(sample), Some(&disk.device), value(disk) as f64)).collect()
            }
            Value::Interface(_) => Vec::new(),
        }
    }

    fn network_series(&self, pod: &PodSample) -> Vec<ContainerMetricSeries> {
        let Value::Interface(value) = self.value else { return Vec::new() };
        pod.interfaces
            .iter()
            .map(|interface| pod.series(None, Some(&interface.name), value(interface) as f64))
            .collect()
    }
}

fn cri_metrics(series_of: impl Fn(&Definition) -> Vec<ContainerMetricSeries>) -> Vec<cri::Metric> {
    let describe = |definition: &'static Definition| {
        let kind = if definition.name.ends_with("_total") { MetricType::Counter } else { MetricType::Gauge };
        series_of(definition).into_iter().map(move |series| cri::Metric {
            name: definition.name.to_owned(),
            timestamp: 0, // It was measured just now.
            metric_type: kind.into(),
            label_values: series.label_values,
            value: Some(cri::UInt64Value { value: series.value as u64 }),
        })
    };
    DEFINITIONS.iter().flat_map(describe).collect()
}

const fn container(name: &'static str, help: &'static str, value: fn(&Sample) -> Option<f64>) -> Definition {
    Definition { name, help, value: Value::Container(value) }
}

const fn disk(name: &'static str, help: &'static str, value: fn(&DiskIo) -> u64) -> Definition {
    Definition { name, help, value: Value::Disk(value) }
}

const fn network(name: &'static str, help: &'static str, value: fn(&Interface) -> u64) -> Definition {
    Definition { name, help, value: Value::Interface(value) }
}

/// As in cAdvisor, only containers with a CPU limit have metrics of it. Others would have the ratio 0/0.
fn with_cpu_limit(sample: &Sample, value: f64) -> Option<f64> {
    positive(sample.limits.cpu_quota).map(|_| value)
}

fn whole_seconds(nanoseconds: i64) -> Option<f64> {
    Some((positive(nanoseconds)? / 1_000_000_000) as f64)
}
