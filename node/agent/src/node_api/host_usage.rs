//! CPU and memory usage of the whole host, from the same sources as a kubelet's figures.
//!
//! The figures are those of the topmost cgroup that this process sees: the host, or the container in which the agent
//! runs. If several nodes share it, `node_usage` tells them apart.

use std::{fs, path::Path, time::Duration};

const CGROUP: &str = "/sys/fs/cgroup";

/// CPU and memory that a node uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// Cumulative CPU time.
    pub cpu: Duration,
    /// Memory in use, excluding page cache that can be reclaimed at once.
    pub working_set_bytes: u64,
}

impl Usage {
    /// The usage of the whole host. `None` if the kernel does not report it.
    pub fn of_host() -> Option<Self> {
        let read = |path: &Path| fs::read_to_string(path).ok();
        let read_cgroup = |file: &str| read(&Path::new(CGROUP).join(file));
        let cpu = read_cgroup("cpu.stat").and_then(|text| cpu_of_cgroup(&text)).or_else(|| {
            cpu_of_host(&read(Path::new("/proc/stat"))?, rustix::param::clock_ticks_per_second())
        })?;
        // The host's root cgroup has no such file.
        let working_set_bytes = match read_cgroup("memory.current") {
            Some(current) => memory_of_cgroup(&current, &read_cgroup("memory.stat")?)?,
            None => memory_of_host(&read(Path::new("/proc/meminfo"))?)?,
        };
        Some(Self { cpu, working_set_bytes })
    }
}

/// The number after `name` in a file with a name and a value on each line.
fn number(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix([' ', ':']))?;
    rest.split_whitespace().next()?.parse().ok()
}

fn cpu_of_cgroup(stat: &str) -> Option<Duration> {
    number(stat, "usage_usec").map(Duration::from_micros)
}

/// Parses the host's CPU time from the line `cpu USER NICE SYSTEM IDLE IOWAIT IRQ SOFTIRQ STEAL …`, which is in ticks.
/// USER includes guest time.
fn cpu_of_host(stat: &str, ticks_per_second: u64) -> Option<Duration> {
    let ticks: Vec<u64> =
        stat.lines().next()?.split_whitespace().skip(1).map_while(|field| field.parse().ok()).collect();
    let &[user, nice, system, _idle, _waiting, irq, softirq, steal, ..] = ticks.as_slice() else {
        return None;
    };
    let busy = user + nice + system + irq + softirq + steal;
    Some(Duration::from_nanos(busy.saturating_mul(1_000_000_000 / ticks_per_second.max(1))))
}

fn memory_of_cgroup(current: &str, stat: &str) -> Option<u64> {
    let current: u64 = current.trim().parse().ok()?;
    Some(current.saturating_sub(number(stat, "inactive_file")?))
}

fn memory_of_host(meminfo: &str) -> Option<u64> {
    let meminfo_value = |name| number(meminfo, name);
    let used = meminfo_value("MemTotal")?.checked_sub(meminfo_value("MemFree")?)?;
    Some(used.saturating_sub(meminfo_value("Inactive(file)")?) * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_usage_is_read_from_proc_stat_or_the_cgroup() {
        let stat = "cpu  100 20 30 5000 700 4 6 40 11 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n";
        assert_eq!(cpu_of_host(stat, 100), Some(Duration::from_secs(2)));
        assert_eq!(cpu_of_host("cpu  1 2 3\n", 100), None);
        assert_eq!(cpu_of_cgroup("usage_usec 1500\nuser_usec 1000\n"), Some(Duration::from_micros(1500)));
    }

    #[test]
    fn the_working_set_excludes_inactive_file_memory() {
        let meminfo = "MemTotal:        1000 kB\nMemFree:          400 kB\nInactive:         300 kB\nInactive(file):    50 kB\n";
        assert_eq!(memory_of_host(meminfo), Some(550 * 1024));
        assert_eq!(memory_of_cgroup("5000\n", "anon 10\ninactive_file 1000\n"), Some(4000));
    }

    #[test]
    fn cpu_and_memory_usage_of_this_host_can_be_read() {
        let one = Usage::of_host().expect("Linux reports it");
        let other = Usage::of_host().expect("Linux reports it");
        assert!(one.working_set_bytes > 0 && other.cpu >= one.cpu, "{one:?}, then {other:?}");
    }
}
