//! Node conditions for a lack of memory, disk space, threads or file descriptors. The control plane places no new pods on a node
//! with such a condition.

use std::{fs, path::Path};

use k8s_cri::v1 as cri;
use naru_protocol::DESCRIPTORS_AVAILABLE;

/// One in this many threads of the host's limit must stay free.
const LEAST_THREADS: u64 = 20;
const CGROUP: &str = "/sys/fs/cgroup";

/// A Node condition that is true while a resource is short.
pub struct Pressure {
    pub kind: &'static str,
    pub holds: bool,
    pub reason: String,
    pub message: String,
}

/// The current pressure conditions, from the host and from the runtime's own conditions. `full_disk` describes the
/// shortage of disk space, if any.
pub fn check(
    runtime: &[cri::RuntimeCondition],
    full_disk: Option<String>,
    lacks_memory: bool,
) -> [Pressure; 3] {
    let read = |path: &str| fs::read_to_string(path).ok();
    let read_cgroup = |file: &str| read(&Path::new(CGROUP).join(file).display().to_string());
    let has_threads = [
        (read("/proc/loadavg").as_deref().and_then(threads), read("/proc/sys/kernel/threads-max")),
        (read_cgroup("pids.current").as_deref().and_then(number), read_cgroup("pids.max")),
    ];
    let is_short = has_threads.into_iter().any(|(used, max)| {
        // Without a limit, the file contains "max".
        used.zip(max.as_deref().and_then(number)).is_some_and(|(used, max)| used > max - max / LEAST_THREADS)
    });
    let short =
        runtime.iter().find(|condition| condition.r#type == DESCRIPTORS_AVAILABLE && !condition.status);
    let full = full_disk
        .map(|detail| ("KubeletHasDiskPressure".into(), format!("kubelet has disk pressure: {detail}")));
    [
        memory_pressure(lacks_memory),
        pressure("DiskPressure", full, "HasNoDiskPressure", "has no disk pressure"),
        pid_pressure(is_short, short),
    ]
}

fn pressure(kind: &'static str, missing: Option<(String, String)>, reason: &str, message: &str) -> Pressure {
    let holds = missing.is_some();
    let (reason, message) = missing.unwrap_or((format!("Kubelet{reason}"), format!("kubelet {message}")));
    Pressure { kind, holds, reason, message }
}

fn memory_pressure(holds: bool) -> Pressure {
    let missing = holds
        .then(|| ("KubeletHasInsufficientMemory".into(), "kubelet has insufficient memory available".into()));
    pressure("MemoryPressure", missing, "HasSufficientMemory", "has sufficient memory available")
}

/// Also covers file descriptors: Kubernetes has no condition for them, and this one has the same effect on scheduling.
fn pid_pressure(is_short: bool, runtime: Option<&cri::RuntimeCondition>) -> Pressure {
    let missing = match runtime {
        _ if is_short => {
            Some(("KubeletHasInsufficientPID".into(), "kubelet has insufficient PID available".into()))
        }
        Some(condition) => Some((condition.reason.clone(), condition.message.clone())),
        None => None,
    };
    pressure("PIDPressure", missing, "HasSufficientPID", "has sufficient PID available")
}

fn number(text: &str) -> Option<u64> {
    text.split_whitespace().next()?.parse().ok()
}

/// The host's total thread count, from the fourth field of `/proc/loadavg`, after the slash.
fn threads(loadavg: &str) -> Option<u64> {
    loadavg.split_whitespace().nth(3)?.split_once('/')?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_memory_threads_or_descriptors_set_a_node_pressure_condition() {
        let summary = |pressure: Pressure| (pressure.kind, pressure.holds, pressure.reason);
        assert_eq!(
            summary(memory_pressure(true)),
            ("MemoryPressure", true, "KubeletHasInsufficientMemory".into())
        );
        assert_eq!(
            summary(memory_pressure(false)),
            ("MemoryPressure", false, "KubeletHasSufficientMemory".into())
        );
        let reason = "TooManyDescriptors".to_owned();
        let condition = cri::RuntimeCondition { reason: reason.clone(), ..Default::default() };
        assert_eq!(summary(pid_pressure(false, Some(&condition))), ("PIDPressure", true, reason));
        assert_eq!(summary(pid_pressure(false, None)).2, "KubeletHasSufficientPID");
        assert!(pid_pressure(true, None).holds);
    }

    #[test]
    fn the_number_of_threads_is_read_from_proc() {
        assert_eq!(threads("0.20 0.18 0.12 1/567 11206"), Some(567));
    }
}
