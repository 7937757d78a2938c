//! Keeps an application that is slow to load in its worker after its idle timeout, with one instance.
//!
//! Such containers together get a part of the node's memory, which namespaces share. They leave before that memory is missed.

use std::{sync::LazyLock, time::Duration};

use naru_host_memory::HostMemory;
use naru_shares::{Permit, Pool};
use naru_wasi_shim::Stats;

/// The duration of an initialization from which on a visitor would notice it.
pub const SLOW_LOAD: Duration = Duration::from_millis(100);
/// Containers on standby hold at most one in this many bytes of the node, and only while as much is free.
const MEMORY_DIVISOR: u64 = 4;
/// The MiB that a container costs beside its guest's memory: code, and perhaps a worker process.
const OVERHEAD_MIB: u64 = 32;
/// Half of the worker processes that a node may have, since each container may keep one.
const MAX_CONTAINERS: u64 = 500;
/// How often the instance may be replaced between two requests: when optimized code is ready, and after a failure.
const MAX_RELOADS: u32 = 2;

/// In MiB.
static MEMORY: LazyLock<Pool> = LazyLock::new(|| {
    let bytes = HostMemory::now().map_or(0, |memory| memory.capacity / MEMORY_DIVISOR);
    Pool::new("MiB for applications on standby", (bytes >> 20).min(MAX_CONTAINERS * OVERHEAD_MIB))
});

/// The state of a container since its last request.
#[derive(Default)]
pub struct Standby {
    memory: Option<Permit>,
    reloads: u32,
}

impl Standby {
    /// Charges the container's memory to its namespace. Returns whether it may stay until the next call.
    pub fn renew(&mut self, namespace: &str, stats: &Stats, host: Option<HostMemory>) -> bool {
        self.memory = None;
        self.reloads = self.reloads.saturating_add(u32::from(stats.instances == 0));
        if self.reloads <= MAX_RELOADS
            && host.is_some_and(|host| host.spare >= host.capacity / MEMORY_DIVISOR)
        {
            let mib = (stats.memory_bytes >> 20) + OVERHEAD_MIB;
            self.memory = MEMORY.share(namespace).try_take(mib).ok();
        }
        self.memory.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_stays_while_memory_is_ample_and_its_instance_lasts() {
        let host = |spare| Some(HostMemory { capacity: 100, available: spare, spare });
        let warm = Stats { instances: 1, memory_bytes: 1 << 20, ..Stats::default() };
        let mut standby = Standby::default();
        assert!(standby.renew("shop", &warm, host(25)));
        assert!(!standby.renew("shop", &warm, host(24)));
        assert!(!standby.renew("shop", &Stats { memory_bytes: u64::MAX, ..warm }, host(100)));
        let stays = [(); 3].map(|()| standby.renew("shop", &Stats::default(), host(100)));
        assert_eq!(stays, [true, true, false]);
    }
}
