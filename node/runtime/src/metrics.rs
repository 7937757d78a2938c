//! The usage of pods and containers: CRI's stats, and its metrics.
//!
//! The metrics have the names and labels of cAdvisor's, so that dashboards for these work with a kubelet that serves them in their
//! place (KEP-2371). CRI has whole numbers only, so times are whole seconds.

use std::{
    collections::HashMap,
    convert::Infallible,
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::future::join_all;
use k8s_cri::v1::{self as cri, LinuxContainerResources, MetricType};
use tokio::{sync::Semaphore, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use super::{
    backend::Usage,
    container::{Container, image_name, now},
    pods::Pods,
    sandbox::Sandbox,
};

/// The delay between two measurements of all containers' files.
const DISK_PERIOD: Duration = Duration::from_secs(10);
/// The maximum number of concurrent disk usage scans. A container with millions of files must not hold up the others.
const MAX_MEASUREMENTS: usize = 4;
const NANOSECONDS: u64 = 1_000_000_000;
/// The labels of all metrics. Network metrics also have `interface`.
const LABELS: [&str; 6] = ["container", "id", "image", "name", "namespace", "pod"];
/// The network interface that has the pod's address.
const MAIN_INTERFACE: &str = "eth0";

/// The state of a running container at one moment.
struct Sample {
    container: Arc<Container>,
    usage: Usage,
    limits: LinuxContainerResources,
}

/// The counters of a network interface.
#[derive(Debug, PartialEq, Eq)]
struct Interface {
    name: String,
    received: Counters,
    sent: Counters,
}

#[derive(Debug, PartialEq, Eq)]
struct Counters {
    bytes: u64,
    packets: u64,
    errors: u64,
    dropped: u64,
}

/// A metric's name, its help text, and its value; `None` where it does not apply. Names of counters end in `_total`.
type Definition<T> = (&'static str, &'static str, fn(&T) -> Option<u64>);

const OF_CONTAINERS: [Definition<Sample>; 14] = [
    ("container_cpu_usage_seconds_total", "CPU time used, in seconds", |of| {
        Some(of.usage.cpu_time.as_secs())
    }),
    ("container_cpu_cfs_throttled_periods_total", "Periods in which the CPU limit was reached", |of| {
        Some(of.usage.throttled_periods)
    }),
    ("container_cpu_cfs_throttled_seconds_total", "Time paused by the CPU limit, in seconds", |of| {
        Some(of.usage.throttled.as_secs())
    }),
    ("container_memory_usage_bytes", "Memory in use, with all file cache", |of| Some(of.usage.total_bytes)),
    ("container_memory_working_set_bytes", "Memory in use, without inactive file cache", |of| {
        Some(of.usage.working_set_bytes)
    }),
    ("container_memory_rss", "Anonymous memory, in bytes", |of| Some(of.usage.anonymous_bytes)),
    ("container_threads", "Processes and threads", |of| of.usage.threads),
    ("container_fs_usage_bytes", "Disk space of the files written outside of volumes", |of| {
        Some(of.container.written()?.1)
    }),
    ("container_spec_memory_limit_bytes", "The memory limit; 0 for none", |of| {
        Some(of.memory_limit().unwrap_or(0))
    }),
    ("container_spec_cpu_quota", "CPU time allowed per period, in microseconds", |of| {
        positive(of.limits.cpu_quota)
    }),
    ("container_spec_cpu_period", "The period of the CPU quota, in microseconds", |of| {
        positive(of.limits.cpu_period)
    }),
    ("container_spec_cpu_shares", "The CPU weight; 1024 for a whole core", |of| {
        positive(of.limits.cpu_shares)
    }),
    ("container_start_time_seconds", "The time of the start, in seconds since 1970", |of| {
        Some(positive(of.container.history().0)? / NANOSECONDS)
    }),
    ("container_last_seen", "The time of this sample, in seconds since 1970", |_| {
        Some(positive(now())? / NANOSECONDS)
    }),
];

const OF_INTERFACES: [Definition<Interface>; 8] = [
    ("container_network_receive_bytes_total", "Bytes received", |of| Some(of.received.bytes)),
    ("container_network_receive_packets_total", "Packets received", |of| Some(of.received.packets)),
    ("container_network_receive_errors_total", "Errors in receiving", |of| Some(of.received.errors)),
    ("container_network_receive_packets_dropped_total", "Incoming packets dropped", |of| {
        Some(of.received.dropped)
    }),
    ("container_network_transmit_bytes_total", "Bytes sent", |of| Some(of.sent.bytes)),
    ("container_network_transmit_packets_total", "Packets sent", |of| Some(of.sent.packets)),
    ("container_network_transmit_errors_total", "Errors in sending", |of| Some(of.sent.errors)),
    ("container_network_transmit_packets_dropped_total", "Outgoing packets dropped", |of| {
        Some(of.sent.dropped)
    }),
];

/// Periodically measures the disk usage of all running containers. A kubelet reads it from the stats list, which cannot
/// wait for a scan.
pub(super) async fn measure_disks(pods: &Pods) -> Infallible {
    let stop = CancellationToken::new();
    let _stop_on_drop = stop.clone().drop_guard();
    let turns = Arc::new(Semaphore::new(MAX_MEASUREMENTS));
    let mut in_flight = HashMap::<String, JoinHandle<()>>::new();
    loop {
        in_flight.retain(|_, measurement| !measurement.is_finished());
        for container in pods.containers().into_iter().filter(|container| container.running().is_some()) {
            let (turns, stop) = (Arc::clone(&turns), stop.clone());
            in_flight.entry(container.id.clone()).or_insert_with(|| {
                tokio::spawn(async move {
                    let _turn = turns.acquire().await;
                    container.measure_written(stop).await;
                })
            });
        }
        tokio::time::sleep(DISK_PERIOD).await; // No event signals that a container has written a file.
    }
}

/// The container's current usage; zeros if it is not running. Disk usage is the last measured value, reported for the
/// file system of `dir`.
pub(super) async fn container_stats(container: &Arc<Container>, dir: &Path) -> cri::ContainerStats {
    Sample::of(Arc::clone(container)).await.stats(dir)
}

/// A pod's stats: the usage of each running container, their total, and network usage.
pub(super) async fn sandbox_stats(pods: &Pods, sandbox: &Sandbox, dir: &Path) -> cri::PodSandboxStats {
    let samples = Sample::all(pods, sandbox).await;
    let mut total = samples.iter().fold(Usage::default(), |total, sample| total + sample.usage);
    // A counter must not decrease when a container exits.
    total.cpu_time = Duration::from_nanos(sandbox.cpu_nanoseconds.load(Relaxed));
    // The sum of the containers' limits, if all have one. The limit in the sandbox's config does not follow resizes.
    let add = |sum: u64, sample: &Sample| Some(sum.saturating_add(sample.memory_limit()?));
    let limit = samples.iter().try_fold(0, add).filter(|sum| *sum > 0);
    let network = network_usage(&interfaces(sandbox));
    cri::PodSandboxStats {
        attributes: Some(cri::PodSandboxAttributes {
            id: sandbox.id.clone(),
            metadata: Some(sandbox.metadata()),
            labels: sandbox.config.labels.clone(),
            annotations: sandbox.config.annotations.clone(),
        }),
        linux: Some(cri::LinuxPodSandboxStats {
            cpu: Some(cpu_usage(&total)),
            memory: Some(memory_usage(&total, limit)),
            network,
            process: Some(cri::ProcessUsage { timestamp: now(), process_count: total.threads.map(number) }),
            containers: samples.iter().map(|sample| sample.stats(dir)).collect(),
        }),
        windows: None,
    }
}

/// All metrics that [`sandbox_metrics`] may return.
pub(super) fn descriptors() -> Vec<cri::MetricDescriptor> {
    let describe = |name: &str, help: &str, more: Option<&'static str>| cri::MetricDescriptor {
        name: name.to_owned(),
        help: help.to_owned(),
        label_keys: LABELS.into_iter().chain(more).map(str::to_owned).collect(),
    };
    let of_containers = OF_CONTAINERS.iter().map(|(name, help, _)| describe(name, help, None));
    let of_interfaces = OF_INTERFACES.iter().map(|(name, help, _)| describe(name, help, Some("interface")));
    of_containers.chain(of_interfaces).collect()
}

/// The metrics of a pod's network and of its running containers.
pub(super) async fn sandbox_metrics(pods: &Pods, sandbox: &Sandbox) -> cri::PodSandboxMetrics {
    let pod = sandbox.metadata();
    let cgroup = sandbox.config.linux.as_ref().map_or("", |linux| &linux.cgroup_parent);
    let of_container = |sample: &Sample| {
        let Container { id, metadata, .. } = &*sample.container;
        let (cgroup, image) = (format!("{cgroup}/{id}"), image_name(&sample.container.image));
        let labels = [&*metadata.name, &*cgroup, image, &**id, &*pod.namespace, &*pod.name];
        cri::ContainerMetrics { container_id: id.clone(), metrics: metrics(&OF_CONTAINERS, sample, &labels) }
    };
    let of_interface = |interface: &Interface| {
        let labels = ["", cgroup, "", &*sandbox.id, &*pod.namespace, &*pod.name, &*interface.name];
        metrics(&OF_INTERFACES, interface, &labels)
    };
    cri::PodSandboxMetrics {
        pod_sandbox_id: sandbox.id.clone(),
        container_metrics: Sample::all(pods, sandbox).await.iter().map(of_container).collect(),
        metrics: interfaces(sandbox).iter().flat_map(of_interface).collect(),
    }
}

impl Sample {
    async fn of(container: Arc<Container>) -> Self {
        let usage = match container.running() {
            Some(running) => running.usage().await,
            None => Usage::default(),
        };
        let used = nanoseconds(usage.cpu_time);
        let since_last = used.saturating_sub(container.cpu_nanoseconds.fetch_max(used, Relaxed));
        container.sandbox.cpu_nanoseconds.fetch_add(since_last, Relaxed);
        Self { usage, limits: container.resources().unwrap_or_default(), container }
    }

    /// One sample of each running container of a pod.
    async fn all(pods: &Pods, sandbox: &Sandbox) -> Vec<Self> {
        let members = pods.members(&sandbox.id).into_iter();
        join_all(members.filter(|container| container.running().is_some()).map(Self::of)).await
    }

    /// In bytes.
    fn memory_limit(&self) -> Option<u64> {
        positive(self.limits.memory_limit_in_bytes)
    }

    fn stats(&self, dir: &Path) -> cri::ContainerStats {
        let container = &self.container;
        cri::ContainerStats {
            attributes: Some(cri::ContainerAttributes {
                id: container.id.clone(),
                metadata: Some(container.metadata.clone()),
                labels: container.labels.clone(),
                annotations: container.annotations.clone(),
            }),
            cpu: Some(cpu_usage(&self.usage)),
            memory: Some(memory_usage(&self.usage, self.memory_limit())),
            writable_layer: container.written().map(|(timestamp, bytes)| cri::FilesystemUsage {
                timestamp,
                fs_id: Some(cri::FilesystemIdentifier { mountpoint: dir.display().to_string() }),
                used_bytes: Some(number(bytes)),
                inodes_used: None,
            }),
            swap: None,
        }
    }
}

impl Interface {
    /// Parses a line of `/proc/net/dev`: the interface name, eight receive counters and eight transmit counters.
    fn parse(line: &str) -> Option<Self> {
        let (name, numbers) = line.rsplit_once(':')?;
        let numbers: Vec<u64> = numbers.split_whitespace().map_while(|word| word.parse().ok()).collect();
        let counters = |first: usize| match *numbers.get(first..first + 4)? {
            [bytes, packets, errors, dropped] => Some(Counters { bytes, packets, errors, dropped }),
            _ => None,
        };
        Some(Self { name: name.trim().to_owned(), received: counters(0)?, sent: counters(8)? })
    }

    fn usage(&self) -> cri::NetworkInterfaceUsage {
        cri::NetworkInterfaceUsage {
            name: self.name.clone(),
            rx_bytes: Some(number(self.received.bytes)),
            rx_errors: Some(number(self.received.errors)),
            tx_bytes: Some(number(self.sent.bytes)),
            tx_errors: Some(number(self.sent.errors)),
        }
    }
}

/// The interfaces of the pod's own network namespace, without localhost. None if it has no namespace, or was stopped.
fn interfaces(sandbox: &Sandbox) -> Vec<Interface> {
    /// A pod that may change its network can create any number of interfaces.
    const MAX_INTERFACES: usize = 32;
    let has_own = sandbox.is_ready() && sandbox.own_address.is_some();
    let Some(namespace) = sandbox.namespace.get().filter(|_| has_own) else { return Vec::new() };
    // This path refers to the thread's current namespace.
    let text = namespace.within(|| std::fs::read("/proc/thread-self/net/dev"));
    let text = text.and_then(|read| read).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    // Names that are no text could all become the same label, and a kubelet would then refuse all metrics.
    let is_shown = |interface: &Interface| interface.name != "lo" && interface.name.is_ascii();
    text.lines().filter_map(Interface::parse).filter(is_shown).take(MAX_INTERFACES).collect()
}

/// A pod's network stats. `None` if the main interface is missing, because such stats crash a kubelet.
fn network_usage(interfaces: &[Interface]) -> Option<cri::NetworkUsage> {
    let (mut main, others): (Vec<_>, _) =
        interfaces.iter().map(Interface::usage).partition(|interface| interface.name == MAIN_INTERFACE);
    Some(cri::NetworkUsage { timestamp: now(), default_interface: Some(main.pop()?), interfaces: others })
}

fn metrics<T>(definitions: &[Definition<T>], of: &T, labels: &[&str]) -> Vec<cri::Metric> {
    let metric = |(name, _, value): &Definition<T>| {
        let kind = if name.ends_with("_total") { MetricType::Counter } else { MetricType::Gauge };
        Some(cri::Metric {
            name: (*name).to_owned(),
            timestamp: 0, // It was measured just now.
            metric_type: kind.into(),
            label_values: labels.iter().map(|label| (*label).to_owned()).collect(),
            value: Some(number(value(of)?)),
        })
    };
    definitions.iter().filter_map(metric).collect()
}

fn cpu_usage(usage: &Usage) -> cri::CpuUsage {
    cri::CpuUsage {
        timestamp: now(),
        usage_core_nano_seconds: Some(number(nanoseconds(usage.cpu_time))),
        usage_nano_cores: None,
    }
}

/// `limit` is in bytes.
fn memory_usage(usage: &Usage, limit: Option<u64>) -> cri::MemoryUsage {
    cri::MemoryUsage {
        timestamp: now(),
        working_set_bytes: Some(number(usage.working_set_bytes)),
        available_bytes: limit.map(|limit| number(limit.saturating_sub(usage.working_set_bytes))),
        usage_bytes: Some(number(usage.total_bytes)),
        rss_bytes: Some(number(usage.anonymous_bytes)),
        page_faults: usage.page_faults.map(number),
        major_page_faults: usage.major_page_faults.map(number),
    }
}

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

fn number(value: u64) -> cri::UInt64Value {
    cri::UInt64Value { value }
}

fn positive(value: i64) -> Option<u64> {
    u64::try_from(value).ok().filter(|value| *value > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_s_lines_about_interfaces_are_read() {
        assert_eq!(Interface::parse(" face |bytes    packets errs drop"), None);
        let expected = Interface {
            name: "eth0".to_owned(),
            received: Counters { bytes: 900, packets: 9, errors: 1, dropped: 2 },
            sent: Counters { bytes: 700, packets: 7, errors: 3, dropped: 4 },
        };
        assert_eq!(Interface::parse("  eth0:900 9 1 2 0 0 0 0  700 7 3 4 0 0 0 0"), Some(expected));
    }

    #[test]
    fn a_network_is_reported_only_with_its_main_interface() {
        let named = |name| Interface::parse(&format!("{name}:{}", " 1".repeat(16))).unwrap();
        assert_eq!(network_usage(&[]), None);
        assert_eq!(network_usage(&[named("renamed")]), None);
        let usage = network_usage(&[named("net1"), named("eth0")]).unwrap();
        assert_eq!((&*usage.default_interface.unwrap().name, usage.interfaces.len()), ("eth0", 1));
    }
}
