//! CPU and memory that this node reports as its own.
//!
//! A node that is alone on its host reports the host's usage. Nodes that share a host report the usage of their
//! containers: otherwise, each would report the same, and the sum would be too large.

use std::{collections::HashMap, time::Duration};

use tokio::sync::Mutex;

use super::host_usage::Usage;

/// The source of a node's CPU and memory usage.
pub enum NodeUsage {
    Host,
    /// Held during a request to the runtime, so that responses are counted in order.
    Containers(Mutex<ContainersUsage>),
}

impl NodeUsage {
    pub fn new(is_host_shared: bool) -> Self {
        if is_host_shared { Self::Containers(Mutex::default()) } else { Self::Host }
    }
}

/// The total usage of containers, including those that have exited.
#[derive(Default)]
pub struct ContainersUsage {
    /// CPU nanoseconds of the containers that were running at the last sample, by id.
    running: HashMap<String, u64>,
    /// CPU nanoseconds of exited containers, as last sampled.
    exited: u64,
}

impl ContainersUsage {
    /// Updates and returns the total, given the running containers: id, CPU nanoseconds, memory bytes.
    pub fn with<'a>(&mut self, running: impl Iterator<Item = (&'a str, u64, u64)>) -> Usage {
        let mut before = std::mem::take(&mut self.running);
        let (mut cpu, mut memory) = (0_u64, 0_u64);
        for (id, nanos, bytes) in running {
            before.remove(id);
            self.running.insert(id.to_owned(), nanos);
            (cpu, memory) = (cpu.saturating_add(nanos), memory.saturating_add(bytes));
        }
        self.exited = before.into_values().fold(self.exited, u64::saturating_add);
        Usage { cpu: Duration::from_nanos(self.exited.saturating_add(cpu)), working_set_bytes: memory }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_usage_includes_cpu_but_not_memory_of_exited_containers() {
        let mut usage = ContainersUsage::default();
        let mut with = |running: &[(&str, u64, u64)]| {
            let usage = usage.with(running.iter().copied());
            (usage.cpu.as_nanos(), usage.working_set_bytes)
        };
        assert_eq!(with(&[("a", 100, 10), ("b", 50, 5)]), (150, 15));
        assert_eq!(with(&[("a", 120, 10)]), (170, 10));
        assert_eq!(with(&[("a", 120, 10), ("c", 1, 1)]), (171, 11));
        assert_eq!(with(&[]), (171, 0));
        assert_eq!(with(&[]), (171, 0));
    }
}
