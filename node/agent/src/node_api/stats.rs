//! CPU and memory of the node, its pods and their containers, in the kubelet's formats: `/metrics/resource`, which
//! servers of `metrics.k8s.io` read, `/stats/summary` and `/metrics`.
//!
//! All figures are read on request.

use std::{collections::BTreeMap, fmt::Write as _, sync::Arc};

use http::{Response, StatusCode};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{Body, Context, host_usage::Usage, json_body, node_usage::NodeUsage, text, traffic};
use crate::{
    identity::{LABEL_CONTAINER_NAME, PodIdentity},
    volumes::{Space, VolumeUse},
};

/// CPU and memory of a running container.
struct Sample {
    id: String,
    pod: PodIdentity,
    container: String,
    cpu_nanos: u64,
    memory_bytes: u64,
    /// The container's start time in Unix nanoseconds; `None` if no pod worker knows it.
    started_at: Option<i64>,
    /// The sample time in Unix milliseconds.
    taken_at: i64,
}

/// Usage samples of all running containers, grouped by pod.
async fn samples(context: &Context) -> Result<Vec<Sample>, String> {
    let stats = context.node.runtime.container_stats().await.map_err(|error| error.message)?;
    let now = Timestamp::now().as_millisecond();
    let sample = |stats: k8s_cri::v1::ContainerStats| {
        let attributes = stats.attributes?;
        let (cpu, memory) = (stats.cpu?, stats.memory?);
        let pod = PodIdentity::from_labels(&attributes.labels)?;
        let report = context.node.workers.by_uid(&pod.uid);
        let record = report.as_ref().and_then(|report| report.observed.container(&attributes.id));
        Some(Sample {
            id: attributes.id,
            container: attributes.labels.get(LABEL_CONTAINER_NAME)?.clone(),
            cpu_nanos: cpu.usage_core_nano_seconds?.value,
            memory_bytes: memory.working_set_bytes?.value,
            started_at: record.map(|record| record.started_at).filter(|time| *time > 0),
            taken_at: if cpu.timestamp > 0 { cpu.timestamp / 1_000_000 } else { now },
            pod,
        })
    };
    let mut samples: Vec<Sample> = stats.into_iter().filter_map(sample).collect();
    samples.sort_unstable_by(|one, other| (&one.pod, &one.container).cmp(&(&other.pod, &other.container)));
    Ok(samples)
}

/// Usage samples of all running containers, and the node's usage if known.
async fn read(context: &Context) -> Result<(Vec<Sample>, Option<Usage>), String> {
    match &context.usage {
        NodeUsage::Host => Ok((samples(context).await?, Usage::of_host())),
        NodeUsage::Containers(usage) => {
            let mut usage = usage.lock().await;
            let samples = samples(context).await?;
            let running =
                samples.iter().map(|sample| (sample.id.as_str(), sample.cpu_nanos, sample.memory_bytes));
            let usage = usage.with(running);
            Ok((samples, Some(usage)))
        }
    }
}

/// Serves `/metrics/resource` with the kubelet's metric names, labels and order.
pub(super) async fn resource(context: &Context) -> Response<Body> {
    match read(context).await {
        Ok((samples, node)) => {
            let node = node.map(|usage| (usage, Timestamp::now().as_millisecond()));
            text(StatusCode::OK, exposition(&samples, node))
        }
        Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}

/// Formats nanoseconds as seconds, without rounding: `4.710169000`.
fn seconds(nanos: u64) -> String {
    format!("{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000)
}

/// Renders the samples in the Prometheus text format. Pod and container names never need escaping.
fn exposition(samples: &[Sample], node: Option<(Usage, i64)>) -> String {
    let mut out = String::with_capacity(512 + samples.len() * 640);
    let mut family = |name: &str, kind: &str, help: &str, lines: &mut dyn FnMut(&mut String)| {
        let _ = writeln!(out, "# HELP {name} [STABLE] {help}\n# TYPE {name} {kind}"); // Writing to a String cannot fail.
        lines(&mut out);
    };
    let of_container = |out: &mut String, name: &str, sample: &Sample, value: &dyn std::fmt::Display| {
        let (pod, container, at) = (&sample.pod, &sample.container, sample.taken_at);
        let _ = writeln!(
            out,
            "{name}{{container=\"{container}\",namespace=\"{}\",pod=\"{}\"}} {value} {at}",
            pod.namespace, pod.name
        );
    };
    let name = "container_cpu_usage_seconds_total";
    family(name, "counter", "Cumulative cpu time consumed by the container in core-seconds", &mut |out| {
        for sample in samples {
            of_container(out, name, sample, &seconds(sample.cpu_nanos));
        }
    });
    let name = "container_memory_working_set_bytes";
    family(name, "gauge", "Current working set of the container in bytes", &mut |out| {
        for sample in samples {
            of_container(out, name, sample, &sample.memory_bytes);
        }
    });
    let name = "container_start_time_seconds";
    family(name, "gauge", "Start time of the container since unix epoch in seconds", &mut |out| {
        for sample in samples {
            if let Some(started_at) = sample.started_at {
                of_container(out, name, sample, &seconds(started_at.unsigned_abs()));
            }
        }
    });
    if let Some((usage, at)) = node {
        let name = "node_cpu_usage_seconds_total";
        family(name, "counter", "Cumulative cpu time consumed by the node in core-seconds", &mut |out| {
            let nanos = u64::try_from(usage.cpu.as_nanos()).unwrap_or(u64::MAX);
            let _ = writeln!(out, "{name} {} {at}", seconds(nanos));
        });
        let name = "node_memory_working_set_bytes";
        family(name, "gauge", "Current working set of the node in bytes", &mut |out| {
            let _ = writeln!(out, "{name} {} {at}", usage.working_set_bytes);
        });
    }
    let of_pod = |out: &mut String, name: &str, value: fn(&Sample) -> u64, print: fn(u64) -> String| {
        for pod in samples.chunk_by(|one, other| one.pod == other.pod) {
            let (first, sum) = (&pod[0], pod.iter().map(value).sum());
            let _ = writeln!(
                out,
                "{name}{{namespace=\"{}\",pod=\"{}\"}} {} {}",
                first.pod.namespace,
                first.pod.name,
                print(sum),
                first.taken_at
            );
        }
    };
    let name = "pod_cpu_usage_seconds_total";
    family(name, "counter", "Cumulative cpu time consumed by the pod in core-seconds", &mut |out| {
        of_pod(out, name, |sample| sample.cpu_nanos, seconds);
    });
    let name = "pod_memory_working_set_bytes";
    family(name, "gauge", "Current working set of the pod in bytes", &mut |out| {
        of_pod(out, name, |sample| sample.memory_bytes, |bytes| bytes.to_string());
    });
    let failed = u8::from(node.is_none());
    let name = "resource_scrape_error";
    family(
        name,
        "gauge",
        "1 if there was an error while getting container metrics, 0 otherwise",
        &mut |out| {
            let _ = writeln!(out, "{name} {failed}");
        },
    );
    out
}

/// Serves `/stats/summary` with the statistics that are available.
pub(super) async fn summary(context: &Context) -> Response<Body> {
    let (samples, usage) = match read(context).await {
        Ok(read) => read,
        Err(reason) => return text(StatusCode::SERVICE_UNAVAILABLE, reason),
    };
    let spaces = context.storage.volumes.space().await;
    let now = Timestamp::now().to_string();
    let cpu = |nanos: u64| json!({ "time": now, "usageCoreNanoSeconds": nanos });
    let memory = |bytes: u64| json!({ "time": now, "workingSetBytes": bytes, "usageBytes": bytes });
    let pods = samples.chunk_by(|one, other| one.pod == other.pod).map(|samples| {
        let containers = samples.iter().map(|sample| {
            json!({
                "name": sample.container,
                "startTime": sample.started_at.and_then(time),
                "cpu": cpu(sample.cpu_nanos),
                "memory": memory(sample.memory_bytes),
            })
        });
        let pod = &samples[0].pod;
        json!({
            "podRef": { "name": pod.name, "namespace": pod.namespace, "uid": pod.uid },
            "containers": containers.collect::<Vec<_>>(),
            "cpu": cpu(samples.iter().map(|sample| sample.cpu_nanos).sum()),
            "memory": memory(samples.iter().map(|sample| sample.memory_bytes).sum()),
            "volume": spaces.iter().filter(|(of, _)| of.pod == *pod).map(|of| volume(of, &now)).collect::<Vec<_>>(),
        })
    });
    let mut node = BTreeMap::from([("nodeName", Value::from(context.node.node_name.as_str()))]);
    if let Some(usage) = usage {
        node.insert("cpu", cpu(u64::try_from(usage.cpu.as_nanos()).unwrap_or(u64::MAX)));
        node.insert("memory", memory(usage.working_set_bytes));
    }
    json_body(&json!({ "node": node, "pods": pods.collect::<Vec<_>>() }))
}

/// A volume's usage statistics in the format of `/stats/summary`.
fn volume((of, space): &(Arc<VolumeUse>, Space), now: &str) -> Value {
    let mut volume = json!({ "time": now, "name": of.name });
    if let Some(claim) = of.claim() {
        volume["pvcRef"] = json!({ "name": claim, "namespace": of.pod.namespace });
    }
    if let Some(bytes) = space.bytes {
        volume["capacityBytes"] = bytes.total.into();
        volume["usedBytes"] = bytes.used.into();
        volume["availableBytes"] = bytes.available.into();
    }
    if let Some(inodes) = space.inodes {
        volume["inodes"] = inodes.total.into();
        volume["inodesUsed"] = inodes.used.into();
        volume["inodesFree"] = inodes.available.into();
    }
    volume
}

/// Writes the Prometheus metrics for the volume usage of PersistentVolumeClaims.
fn claims(out: &mut String, spaces: &[(Arc<VolumeUse>, Space)]) {
    type Figure = fn(&Space) -> Option<i64>;
    let figures: [(&str, &str, Figure); 6] = [
        ("capacity_bytes", "Capacity in bytes of the volume", |of| Some(of.bytes?.total)),
        ("available_bytes", "Number of available bytes in the volume", |of| Some(of.bytes?.available)),
        ("used_bytes", "Number of used bytes in the volume", |of| Some(of.bytes?.used)),
        ("inodes", "Maximum number of inodes in the volume", |of| Some(of.inodes?.total)),
        ("inodes_free", "Number of free inodes in the volume", |of| Some(of.inodes?.available)),
        ("inodes_used", "Number of used inodes in the volume", |of| Some(of.inodes?.used)),
    ];
    // Several pods may use the same claim.
    let claims: BTreeMap<_, _> =
        spaces.iter().filter_map(|(of, space)| Some(((&of.pod.namespace, of.claim()?), space))).collect();
    for (name, help, figure) in figures {
        let lines = claims.iter().filter_map(|(claim, space)| Some((claim, figure(space)?)));
        for (index, ((namespace, claim), value)) in lines.enumerate() {
            let name = format!("kubelet_volume_stats_{name}");
            if index == 0 {
                let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} gauge"); // Writing to a String cannot fail.
            }
            let _ = writeln!(
                out,
                "{name}{{namespace=\"{namespace}\",persistentvolumeclaim=\"{claim}\"}} {value}"
            );
        }
    }
}

fn time(nanos: i64) -> Option<String> {
    Timestamp::from_nanosecond(nanos.into()).ok().map(|time| time.to_string())
}

/// `/metrics`: the numbers of pods and containers, and the task failures of agent and runtime.
pub(super) async fn metrics(context: &Context) -> Response<Body> {
    let pods = context.node.workers.observed();
    let running =
        pods.iter().flat_map(|(_, observed)| &observed.containers).filter(|record| record.is_running());
    let mut output = String::new();
    let mut gauge = |name: &str, help: &str, value: usize| {
        let _ = writeln!(output, "# HELP {name} {help}\n# TYPE {name} gauge\n{name} {value}"); // Writing to a String cannot fail.
    };
    gauge("kubelet_running_pods", "Number of pods that have a worker.", pods.len());
    gauge("kubelet_running_containers", "Number of containers that run.", running.count());
    let name = "naru_task_failures_total";
    let help = "Panics and early exits of long-running tasks, which were started again.";
    let _ = writeln!(output, "# HELP {name} {help}\n# TYPE {name} counter"); // Writing to a String cannot fail.
    // If the runtime does not respond, its failures are left out.
    let of_runtime = context.node.runtime.task_failures().await.unwrap_or_default();
    for (process, failures) in [("agent", context.node.supervisor.failures()), ("runtime", of_runtime)] {
        for (task, count) in failures {
            let _ = writeln!(output, "{name}{{task=\"{task}\",process=\"{process}\"}} {count}");
        }
    }
    claims(&mut output, &context.storage.volumes.space().await);
    traffic::exposition(&mut output, &context.node.runtime.traffic().await.unwrap_or_default());
    text(StatusCode::OK, output)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn sample(pod: &str, container: &str, cpu_nanos: u64) -> Sample {
        let pod = PodIdentity { namespace: "shop".into(), name: pod.into(), uid: pod.into() };
        let started_at = Some(1_700_000_000_500_000_000).filter(|_| container != "new");
        Sample {
            id: container.into(),
            pod,
            container: container.into(),
            cpu_nanos,
            memory_bytes: 65_536,
            started_at,
            taken_at: 1_700_000_015_012,
        }
    }

    #[test]
    fn resource_metrics_have_the_names_of_the_kubelet() {
        let samples =
            [sample("web", "front", 4_710_169_000), sample("web", "new", 1), sample("worker", "c", 20)];
        let node = Usage { cpu: Duration::from_millis(1500), working_set_bytes: 1024 };
        let text = exposition(&samples, Some((node, 1_700_000_015_013)));
        let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(
            lines,
            [
                r#"container_cpu_usage_seconds_total{container="front",namespace="shop",pod="web"} 4.710169000 1700000015012"#,
                r#"container_cpu_usage_seconds_total{container="new",namespace="shop",pod="web"} 0.000000001 1700000015012"#,
                r#"container_cpu_usage_seconds_total{container="c",namespace="shop",pod="worker"} 0.000000020 1700000015012"#,
                r#"container_memory_working_set_bytes{container="front",namespace="shop",pod="web"} 65536 1700000015012"#,
                r#"container_memory_working_set_bytes{container="new",namespace="shop",pod="web"} 65536 1700000015012"#,
                r#"container_memory_working_set_bytes{container="c",namespace="shop",pod="worker"} 65536 1700000015012"#,
                r#"container_start_time_seconds{container="front",namespace="shop",pod="web"} 1700000000.500000000 1700000015012"#,
                r#"container_start_time_seconds{container="c",namespace="shop",pod="worker"} 1700000000.500000000 1700000015012"#,
                "node_cpu_usage_seconds_total 1.500000000 1700000015013",
                "node_memory_working_set_bytes 1024 1700000015013",
                r#"pod_cpu_usage_seconds_total{namespace="shop",pod="web"} 4.710169001 1700000015012"#,
                r#"pod_cpu_usage_seconds_total{namespace="shop",pod="worker"} 0.000000020 1700000015012"#,
                r#"pod_memory_working_set_bytes{namespace="shop",pod="web"} 131072 1700000015012"#,
                r#"pod_memory_working_set_bytes{namespace="shop",pod="worker"} 65536 1700000015012"#,
                "resource_scrape_error 0",
            ]
        );
        assert!(
            text.starts_with("# HELP container_cpu_usage_seconds_total [STABLE] Cumulative cpu time"),
            "{text}"
        );
    }
}
