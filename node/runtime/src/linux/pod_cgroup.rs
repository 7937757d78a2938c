//! The cgroups above containers: one for each pod, below the cgroup of its QoS class.
//!
//! All runtimes of a host share `/naru`, `/naru/burstable` and `/naru/besteffort`. So their values follow from the host
//! and its cgroups alone, never from the pods that this process knows.

use std::{fs, path::Path};

use k8s_cri::v1::LinuxContainerResources;
use naru_linux_containers::{Cgroup, Cgroups, Error, Resources};

use super::spec;

const ALL_PODS: &str = "/naru";
const BURSTABLE: &str = "/naru/burstable";
const BEST_EFFORT: &str = "/naru/besteffort";
/// The lowest weight that a cgroup can have.
const LEAST_SHARES: u64 = 2;
/// The maximum number of processes and threads of a pod, so that a fork bomb cannot starve other pods.
const MAX_PROCESSES: i64 = 8192;

/// The cgroup that limits all Linux containers of a pod together.
pub struct PodCgroup<'a> {
    cgroups: &'a Cgroups,
    path: &'a Path,
}

/// Reserves a quarter of the host's process and thread limit for everything but pods.
pub fn limit_all_pods(cgroups: &Cgroups) -> Result<(), Error> {
    let read = |name| fs::read_to_string(format!("/proc/sys/kernel/{name}")).ok()?.trim().parse::<i64>().ok();
    let host_limit = ["pid_max", "threads-max"].into_iter().filter_map(read).min();
    let pids_limit = host_limit.map(|all| all / 4 * 3);
    cgroups.cgroup(ALL_PODS.as_ref()).limit(&Resources { pids_limit, ..Resources::default() })
}

impl<'a> PodCgroup<'a> {
    pub fn new(cgroups: &'a Cgroups, path: &'a Path) -> Self {
        Self { cgroups, path }
    }

    pub fn create(&self, limits: Option<&LinuxContainerResources>) -> Result<(), Error> {
        let mut limits = limits.map(spec::resources).unwrap_or_default();
        limits.pids_limit = Some(MAX_PROCESSES);
        let cgroup = self.cgroup();
        cgroup.create()?;
        cgroup.limit(&limits)?;
        self.weigh_class()
    }

    /// Writes the pod's limits again where another program has changed them. Returns whether one had.
    pub fn restore(&self, limits: Option<&LinuxContainerResources>) -> Result<bool, Error> {
        let limits = limits.map(spec::resources).unwrap_or_default();
        self.cgroup().restore_limits(&Resources { pids_limit: Some(MAX_PROCESSES), ..limits })
    }

    /// Raises the pod's limits before a container is resized: in cgroup v1, a container's CPU quota cannot exceed its
    /// pod's.
    pub fn raise_limits(&self, limits: &LinuxContainerResources) -> Result<(), Error> {
        self.cgroup().raise_limits(&spec::resources(limits))
    }

    /// Lowers the pod's limits as far as possible after a container was resized. Returns false if the memory limit
    /// stays higher, because it is in use.
    ///
    /// # Errors
    /// Also fails if another container still has a higher CPU quota. Resizing that container then lowers the pod's
    /// quota.
    pub fn settle(&self, limits: &LinuxContainerResources) -> Result<bool, Error> {
        let Resources { cpu_shares, cpu_quota, cpu_period, memory_limit, .. } = spec::resources(limits);
        let cgroup = self.cgroup();
        // In cgroup v2, a limit below the usage kills processes.
        let used = cgroup.usage().working_set_bytes.cast_signed();
        let fits = memory_limit.is_none_or(|limit| limit > used);
        let memory_limit = memory_limit.filter(|_| fits);
        let others = cgroup.limit(&Resources { cpu_shares, memory_limit, ..Resources::default() });
        let cpu_period = cpu_quota.and(cpu_period);
        let quota = cgroup.limit(&Resources { cpu_quota, cpu_period, ..Resources::default() });
        self.weigh_class().and(others).and(quota).map(|()| fits)
    }

    /// Kills all of the pod's processes, and removes the cgroup.
    pub fn remove(&self) -> Result<(), Error> {
        self.cgroup().remove()?;
        // After a reboot, the cgroup of the class is gone, too, and has no weight to correct.
        let _ = self.weigh_class();
        Ok(())
    }

    /// Sets the CPU weight of the pod's QoS class. Burstable gets the sum of its pods' requests; BestEffort gets only
    /// spare CPU time.
    fn weigh_class(&self) -> Result<(), Error> {
        match self.path.parent().and_then(Path::to_str) {
            Some(BURSTABLE) => self.cgroups.cgroup(BURSTABLE.as_ref()).weigh_as_children(),
            Some(BEST_EFFORT) => {
                let least = Resources { cpu_shares: Some(LEAST_SHARES), ..Resources::default() };
                self.cgroups.cgroup(BEST_EFFORT.as_ref()).limit(&least)
            }
            _ => Ok(()),
        }
    }

    fn cgroup(&self) -> Cgroup {
        self.cgroups.cgroup(self.path)
    }
}
