//! Control groups of version 1, 2 and hybrid: limits of whole sandboxes, usage, and killing all processes in a cgroup.
//!
//! The limits of a single container are the OCI runtime's job.
//!
//! Specifications:
//! - <https://docs.kernel.org/admin-guide/cgroup-v2.html>
//! - <https://docs.kernel.org/admin-guide/cgroup-v1/index.html>

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};

use crate::{DiskIo, Error, Resources, error::Tried};

/// How long to wait for killed processes to exit.
const REMOVAL: Duration = Duration::from_secs(5);
/// How many times the sum of CPU weights is recomputed while it keeps changing.
const MAX_WEIGHINGS: usize = 8;

/// The cgroup hierarchies of this host.
#[derive(Debug, Clone)]
pub struct Cgroups {
    /// Controller and directory: one per controller in version 1, a single one without a name in version 2.
    hierarchies: Vec<(String, PathBuf)>,
    is_v2: bool,
}

/// One cgroup, with its directory in each hierarchy.
#[derive(Debug, Clone)]
pub struct Cgroup {
    hierarchies: Cgroups,
    path: PathBuf,
}

/// Cgroups whose CPU quota is lifted. It applies again when this value is dropped.
#[derive(Debug, Default)]
pub(crate) struct LiftedQuotas {
    /// Each quota file with its previous content, innermost cgroup first.
    files: Vec<(PathBuf, String)>,
}

/// The resource usage of a cgroup's processes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// CPU time since the cgroup was created.
    pub cpu_nanoseconds: u64,
    /// The periods of the CPU quota in which a process ran.
    pub periods: u64,
    /// The periods in which the CPU quota was used up, and the time for which the processes were throttled.
    pub throttled_periods: u64,
    pub throttled_nanoseconds: u64,
    pub memory_bytes: u64,
    /// Memory excluding the immediately reclaimable page cache.
    pub working_set_bytes: u64,
    pub anonymous_bytes: u64,
    pub cache_bytes: u64,
    pub swap_bytes: u64,
    pub page_faults: u64,
    pub major_page_faults: u64,
    /// Processes and threads.
    pub pids: u64,
    pub disks: Vec<DiskIo>,
}

impl Cgroups {
    pub fn find() -> Result<Self, Error> {
        Self::below(Path::new("/sys/fs/cgroup"))
    }

    fn below(root: &Path) -> Result<Self, Error> {
        if root.join("cgroup.controllers").exists() {
            return Ok(Self { hierarchies: vec![(String::new(), root.to_owned())], is_v2: true });
        }
        let dirs = fs::read_dir(root).into_iter().flatten().flatten();
        let hierarchies: Vec<_> = dirs
            .filter(|dir| dir.path().join("cgroup.procs").exists())
            .map(|dir| (dir.file_name().to_string_lossy().into_owned(), dir.path()))
            .collect();
        if hierarchies.is_empty() {
            return Err(Error::Unavailable(format!("no cgroups are mounted at {}", root.display())));
        }
        Ok(Self { hierarchies, is_v2: false })
    }

    /// The cgroup with this path below the root of each hierarchy, whether it exists or not.
    pub fn cgroup(&self, path: &Path) -> Cgroup {
        Cgroup { hierarchies: self.clone(), path: path.strip_prefix("/").unwrap_or(path).to_owned() }
    }

    /// Whether the host uses pure cgroup v2, not hybrid mode.
    pub fn is_v2(&self) -> bool {
        self.is_v2
    }

    /// Whether the host has this controller, such as `memory`.
    pub fn has(&self, controller: &str) -> bool {
        if self.is_v2 {
            let controllers =
                fs::read_to_string(self.hierarchies[0].1.join("cgroup.controllers")).unwrap_or_default();
            return controllers.split_whitespace().any(|name| name == controller);
        }
        self.hierarchies.iter().any(|(name, _)| name == controller)
    }
}

impl Cgroup {
    /// Creates the cgroup and its ancestors, unless they exist.
    pub fn create(&self) -> Result<(), Error> {
        for (controller, root) in &self.hierarchies.hierarchies {
            let mut dir = root.clone();
            for part in &self.path {
                if self.hierarchies.is_v2 {
                    for controller in ["cpu", "cpuset", "memory", "pids", "hugetlb", "io"] {
                        let _ = fs::write(dir.join("cgroup.subtree_control"), format!("+{controller}")); // May be missing.
                    }
                }
                let parent = dir.clone();
                dir.push(part);
                match fs::create_dir(&dir) {
                    Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                        return Err(error).tried(|| format!("create the cgroup {}", dir.display()));
                    }
                    _ => (),
                }
                if controller == "cpuset" {
                    inherit_cpuset(&parent, &dir).tried(|| format!("set up the cgroup {}", dir.display()))?;
                }
            }
        }
        Ok(())
    }

    /// Moves a process into the cgroup.
    pub fn add_process(&self, pid: u32) -> Result<(), Error> {
        self.hierarchies.hierarchies.iter().try_for_each(|(_, root)| {
            let file = root.join(&self.path).join("cgroup.procs");
            fs::write(&file, pid.to_string()).tried(|| format!("write {pid} to {}", file.display()))
        })
    }

    /// Limits all processes of the cgroup together.
    pub fn limit(&self, resources: &Resources) -> Result<(), Error> {
        for (controller, file, value) in self.limits(resources) {
            // Like other runtimes: most hosts that lack this controller have no huge pages, either.
            if controller == "hugetlb" && !self.hierarchies.has(controller) {
                continue;
            }
            let path = self.file(controller, &file);
            let path = path.ok_or_else(|| {
                Error::Unavailable(format!("this host has no cgroup controller {controller}"))
            })?;
            fs::write(&path, &value).tried(|| format!("write {value} to {}", path.display()))?;
        }
        Ok(())
    }

    /// Raises CPU quota and memory limit to those of `resources`, where these are higher.
    pub fn raise_limits(&self, resources: &Resources) -> Result<(), Error> {
        // No limit reads as `max`, -1 or a huge number.
        let if_higher = |wanted: Option<i64>, controller, v1, v2| {
            let now = self.number(controller, v1, v2)?;
            wanted.filter(|wanted| *wanted > now.cast_signed())
        };
        let cpu_quota = if_higher(resources.cpu_quota, "cpu", "cpu.cfs_quota_us", "cpu.max");
        let memory_limit = if_higher(resources.memory_limit, "memory", "memory.limit_in_bytes", "memory.max");
        let cpu_period = cpu_quota.and(resources.cpu_period);
        self.limit(&Resources { cpu_quota, cpu_period, memory_limit, ..Resources::default() })
    }

    /// Writes the limits for memory, CPU time and processes again where they differ. Returns whether one did.
    pub fn restore_limits(&self, resources: &Resources) -> Result<bool, Error> {
        // The kernel rounds a memory limit down to whole pages.
        let page = rustix::param::page_size() as u64;
        let if_other = |wanted: Option<i64>, precision, controller, v1, v2| {
            let exists = || self.dir(controller).is_some_and(|dir| dir.exists());
            let is_kept = |wanted: i64| {
                self.number(controller, v1, v2)
                    .is_some_and(|now| now.abs_diff(wanted.unsigned_abs()) < precision)
            };
            wanted.filter(|wanted| *wanted > 0 && !is_kept(*wanted) && exists())
        };
        let cpu_quota = if_other(resources.cpu_quota, 1, "cpu", "cpu.cfs_quota_us", "cpu.max");
        let memory_limit =
            if_other(resources.memory_limit, page, "memory", "memory.limit_in_bytes", "memory.max");
        let pids_limit = if_other(resources.pids_limit, 1, "pids", "pids.max", "pids.max");
        let cpu_period = cpu_quota.and(resources.cpu_period);
        self.limit(&Resources { cpu_quota, cpu_period, memory_limit, pids_limit, ..Resources::default() })?;
        Ok(cpu_quota.or(memory_limit).or(pids_limit).is_some())
    }

    /// Sets the cgroup's CPU weight to the sum of its children's weights.
    ///
    /// Other processes may do the same at the same time. The sum is checked again after it is written, so the last one is right.
    pub fn weigh_as_children(&self) -> Result<(), Error> {
        let (name, least, most) =
            if self.hierarchies.is_v2 { ("cpu.weight", 1, 10_000) } else { ("cpu.shares", 2, 262_144) };
        let Some(dir) = self.dir("cpu") else { return Ok(()) };
        let weight = |child: PathBuf| fs::read_to_string(child.join(name)).ok()?.trim().parse::<u64>().ok();
        let (file, mut written) = (dir.join(name), None);
        for _ in 0..MAX_WEIGHINGS {
            let sum = subdirs(&dir).filter_map(weight).sum::<u64>().clamp(least, most);
            if written.replace(sum) == Some(sum) {
                break;
            }
            fs::write(&file, sum.to_string()).tried(|| format!("write {sum} to {}", file.display()))?;
        }
        Ok(())
    }

    fn limits(&self, resources: &Resources) -> Vec<(&'static str, String, String)> {
        let is_v2 = self.hierarchies.is_v2;
        let mut limits = Vec::new();
        let mut add = |controller, (v1, v2): (&str, &str), value: String| {
            limits.push((controller, if is_v2 { v2 } else { v1 }.to_owned(), value));
        };
        let or_max = |limit: i64| if is_v2 && limit < 0 { "max".to_owned() } else { limit.to_string() };
        if let Some(shares) = resources.cpu_shares {
            // 2 to 262,144 shares become a weight from 1 to 10,000.
            let weight = 1 + (shares.clamp(2, 262_144) - 2) * 9999 / 262_142;
            add("cpu", ("cpu.shares", "cpu.weight"), if is_v2 { weight } else { shares }.to_string());
        }
        if is_v2 && (resources.cpu_quota.is_some() || resources.cpu_period.is_some()) {
            let period = resources.cpu_period.unwrap_or(100_000);
            add("cpu", ("", "cpu.max"), format!("{} {period}", or_max(resources.cpu_quota.unwrap_or(-1))));
        }
        if let Some(period) = resources.cpu_period.filter(|_| !is_v2) {
            add("cpu", ("cpu.cfs_period_us", ""), period.to_string());
        }
        if let Some(quota) = resources.cpu_quota.filter(|_| !is_v2) {
            add("cpu", ("cpu.cfs_quota_us", ""), quota.to_string());
        }
        if let Some(cpus) = &resources.cpuset_cpus {
            add("cpuset", ("cpuset.cpus", "cpuset.cpus"), cpus.clone());
        }
        if let Some(mems) = &resources.cpuset_mems {
            add("cpuset", ("cpuset.mems", "cpuset.mems"), mems.clone());
        }
        if let Some(limit) = resources.memory_limit {
            add("memory", ("memory.limit_in_bytes", "memory.max"), or_max(limit));
        }
        if let Some(limit) = resources.pids_limit {
            add(
                "pids",
                ("pids.max", "pids.max"),
                if limit < 0 { "max".to_owned() } else { limit.to_string() },
            );
        }
        for (size, limit) in &resources.hugepage_limits {
            let names = (format!("hugetlb.{size}.limit_in_bytes"), format!("hugetlb.{size}.max"));
            add("hugetlb", (&names.0, &names.1), limit.to_string());
        }
        if is_v2 {
            limits.extend(resources.unified.iter().map(|(file, value)| ("", file.clone(), value.clone())));
        }
        limits
    }

    /// The cgroup's usage. Values that cannot be read, for example because the cgroup is gone, are zero.
    pub fn usage(&self) -> Usage {
        let is_v2 = self.hierarchies.is_v2;
        let memory = self.read("memory", "memory.stat");
        let memory = |v1, v2| field(&memory, if is_v2 { v2 } else { v1 });
        let number = |controller, v1, v2| self.number(controller, v1, v2).unwrap_or_default();
        let memory_bytes: u64 = number("memory", "memory.usage_in_bytes", "memory.current");
        let cpu = self.read("cpu", "cpu.stat");
        let (cpu_nanoseconds, throttled_nanoseconds) = if is_v2 {
            (field(&cpu, "usage_usec") * 1000, field(&cpu, "throttled_usec") * 1000)
        } else {
            (number("cpuacct", "cpuacct.usage", ""), field(&cpu, "throttled_time"))
        };
        Usage {
            cpu_nanoseconds,
            periods: field(&cpu, "nr_periods"),
            throttled_periods: field(&cpu, "nr_throttled"),
            throttled_nanoseconds,
            memory_bytes,
            working_set_bytes: memory_bytes.saturating_sub(memory("total_inactive_file", "inactive_file")),
            anonymous_bytes: memory("total_rss", "anon"),
            cache_bytes: memory("total_cache", "file"),
            swap_bytes: if is_v2 {
                number("memory", "", "memory.swap.current")
            } else {
                memory("total_swap", "")
            },
            page_faults: memory("total_pgfault", "pgfault"),
            major_page_faults: memory("total_pgmajfault", "pgmajfault"),
            pids: number("pids", "pids.current", "pids.current"),
            disks: self.disk_io(),
        }
    }

    fn disk_io(&self) -> Vec<DiskIo> {
        if self.hierarchies.is_v2 {
            return DiskIo::of_v2(&self.read("io", "io.stat"));
        }
        let read = |name| self.read("blkio", &format!("blkio.throttle.{name}_recursive"));
        DiskIo::of_v1(&read("io_service_bytes"), &read("io_serviced"))
    }

    /// The number of OOM kills in the cgroup.
    pub(crate) fn oom_kills(&self) -> u64 {
        let file = if self.hierarchies.is_v2 { "memory.events" } else { "memory.oom_control" };
        field(&self.read("memory", file), "oom_kill")
    }

    /// Lifts the CPU quotas of this cgroup and its parent, the pod's. Killed processes need CPU time to exit, and
    /// thousands of them within a small quota would take a minute.
    pub(crate) fn lift_cpu_quota(&self) -> LiftedQuotas {
        let (name, unlimited) =
            if self.hierarchies.is_v2 { ("cpu.max", "max") } else { ("cpu.cfs_quota_us", "-1") };
        let mut lifted = LiftedQuotas::default();
        for dir in self.dir("cpu").iter().flat_map(|dir| dir.ancestors().take(2)) {
            let file = dir.join(name);
            // There is no such file at the root, or if the cgroup is gone.
            let Ok(quota) = fs::read_to_string(&file) else { continue };
            if !quota.starts_with(unlimited) && fs::write(&file, unlimited).is_ok() {
                lifted.files.push((file, quota));
            }
        }
        lifted
    }

    /// Kills all processes in the cgroup and below it, then removes it. It may be gone already.
    pub fn remove(&self) -> Result<(), Error> {
        let start = Instant::now();
        loop {
            self.kill();
            let mut result = Ok(());
            for (_, root) in &self.hierarchies.hierarchies {
                result = result.and(remove_tree(&root.join(&self.path)));
            }
            match result {
                // Killed processes need a moment to exit.
                Err(error) if error.raw_os_error() == Some(libc::EBUSY) && start.elapsed() < REMOVAL => {
                    std::thread::sleep(Duration::from_millis(5));
                }
                result => return result.tried(|| format!("remove the cgroup /{}", self.path.display())),
            }
        }
    }

    /// Kills all processes in the cgroup and below it, frozen ones too.
    pub(crate) fn kill(&self) {
        if self.hierarchies.is_v2
            && fs::write(self.dir("").unwrap_or_default().join("cgroup.kill"), "1").is_ok()
        {
            return;
        }
        // Frozen processes cannot fork faster than they are killed.
        let freezer = self.dir("freezer").filter(|dir| dir.join("freezer.state").exists());
        if self.processes().is_empty() {
            return;
        }
        let set = |dir: &Path, state| drop(fs::write(dir.join("freezer.state"), state));
        if let Some(dir) = &freezer {
            set(dir, "FROZEN");
        }
        for pid in self.processes() {
            let _ = kill_process(pid, Signal::KILL);
        }
        // In version 1, a frozen process does not exit. A privileged container may have frozen cgroups of its own.
        tree(freezer).for_each(|dir| set(&dir, "THAWED"));
    }

    pub(crate) fn processes(&self) -> Vec<Pid> {
        let dir = ["freezer", "pids", "memory", ""].iter().find_map(|controller| self.dir(controller));
        let mut pids = Vec::new();
        for dir in tree(dir) {
            let list = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
            // Processes of other PID namespaces than ours are listed as 0.
            pids.extend(list.lines().filter_map(|line| line.parse().ok().and_then(Pid::from_raw)));
        }
        pids
    }

    fn dir(&self, controller: &str) -> Option<PathBuf> {
        let is_it = |name: &String| self.hierarchies.is_v2 || name == controller;
        let found = self.hierarchies.hierarchies.iter().find(|(name, _)| is_it(name));
        found.map(|(_, root)| root.join(&self.path))
    }

    fn file(&self, controller: &str, name: &str) -> Option<PathBuf> {
        Some(self.dir(controller)?.join(name))
    }

    /// Parses the first word of a cgroup file, whose name differs between versions 1 and 2.
    fn number(&self, controller: &str, v1: &str, v2: &str) -> Option<u64> {
        let text = self.read(controller, if self.hierarchies.is_v2 { v2 } else { v1 });
        text.split_whitespace().next()?.parse().ok()
    }

    fn read(&self, controller: &str, name: &str) -> String {
        self.file(controller, name).and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default()
    }
}

impl Drop for LiftedQuotas {
    fn drop(&mut self) {
        // Outermost cgroup first: no quota may exceed its parent's.
        for (file, quota) in self.files.iter().rev() {
            let _ = fs::write(file, quota); // The cgroup may be gone.
        }
    }
}

/// Copies the parent's cpuset, because processes cannot join a cpuset without CPUs.
fn inherit_cpuset(parent: &Path, dir: &Path) -> io::Result<()> {
    for file in ["cpuset.cpus", "cpuset.mems"] {
        if fs::read_to_string(dir.join(file))?.trim().is_empty() {
            fs::write(dir.join(file), fs::read_to_string(parent.join(file))?)?;
        }
    }
    Ok(())
}

fn remove_tree(dir: &Path) -> io::Result<()> {
    subdirs(dir).try_for_each(|dir| remove_tree(&dir))?;
    match fs::remove_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// A directory and all directories below it.
fn tree(top: Option<PathBuf>) -> impl Iterator<Item = PathBuf> {
    let mut dirs: Vec<_> = top.into_iter().collect();
    std::iter::from_fn(move || dirs.pop().inspect(|dir| dirs.extend(subdirs(dir))))
}

fn subdirs(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path())
}

/// The number that follows a key at the start of a line.
fn field(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|value| value.trim().parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies limits to a cgroup in a fake hierarchy with these root files, and checks that `file` contains
    /// `expected`.
    fn check(root_files: &[&str], file: &str, expected: &str) {
        let root = tempfile::tempdir().unwrap();
        for file in root_files {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "cpu memory pids").unwrap();
        }
        let cgroup = Cgroups::below(root.path()).unwrap().cgroup("/pods/a".as_ref());
        cgroup.create().unwrap();
        let resources = Resources {
            cpu_shares: Some(1024),
            cpu_quota: Some(-1),
            memory_limit: Some(1 << 20),
            pids_limit: Some(-1),
            hugepage_limits: [("2MB".to_owned(), 0)].into(),
            ..Resources::default()
        };
        cgroup.limit(&resources).unwrap();
        assert_eq!(fs::read_to_string(root.path().join(file)).unwrap(), expected, "{file}");
    }

    #[test]
    fn limits_are_written_in_the_words_of_each_version() {
        let v1 = ["cpu/cgroup.procs", "memory/cgroup.procs", "pids/cgroup.procs", "unified/cgroup.procs"];
        check(&v1, "cpu/pods/a/cpu.shares", "1024");
        check(&v1, "cpu/pods/a/cpu.cfs_quota_us", "-1");
        check(&v1, "memory/pods/a/memory.limit_in_bytes", "1048576");
        let v2 = ["cgroup.controllers", "cgroup.procs"];
        check(&v2, "pods/a/cpu.weight", "39");
        check(&v2, "pods/a/cpu.max", "max 100000");
        check(&v2, "pods/a/memory.max", "1048576");
        check(&v2, "pods/a/pids.max", "max");
    }

    #[track_caller]
    fn check_lifted(root_file: &str, pod: &str, container: &str, quota: &str, lifted: &str) {
        let root = tempfile::tempdir().unwrap();
        let read = |file: &str| fs::read_to_string(root.path().join(file)).unwrap();
        for (file, text) in [(root_file, "cpu"), (pod, quota), (container, quota)] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let cgroup = Cgroups::below(root.path()).unwrap().cgroup("pod/container".as_ref());
        let quotas = cgroup.lift_cpu_quota();
        assert_eq!([read(pod), read(container)], [lifted, lifted]);
        drop(quotas);
        assert_eq!([read(pod), read(container)], [quota, quota]);
    }

    #[test]
    fn quotas_are_lifted_for_a_while() {
        let [pod, container] = ["cpu/pod/cpu.cfs_quota_us", "cpu/pod/container/cpu.cfs_quota_us"];
        check_lifted("cpu/cgroup.procs", pod, container, "20000", "-1");
        let [pod, container] = ["pod/cpu.max", "pod/container/cpu.max"];
        check_lifted("cgroup.controllers", pod, container, "20000 100000", "max");
    }

    #[test]
    fn limits_are_only_raised_and_weights_are_added_in_version_2() {
        let root = tempfile::tempdir().unwrap();
        let read = |file: &str| fs::read_to_string(root.path().join(file)).unwrap();
        for (file, text) in [
            ("cgroup.controllers", "cpu memory"),
            ("pods/a/cpu.max", "20000 100000\n"),
            ("pods/a/memory.max", "4096"),
            ("pods/a/cpu.weight", "39\n"),
            ("pods/b/cpu.max", "max 100000"),
            ("pods/b/memory.max", "1024"),
            ("pods/b/cpu.weight", "4\n"),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let cgroup = |path: &str| Cgroups::below(root.path()).unwrap().cgroup(path.as_ref());
        let wanted = Resources { cpu_quota: Some(50_000), memory_limit: Some(2048), ..Resources::default() };
        cgroup("pods/a").raise_limits(&wanted).unwrap();
        cgroup("pods/b").raise_limits(&wanted).unwrap();
        assert_eq!([read("pods/a/cpu.max"), read("pods/a/memory.max")], ["50000 100000", "4096"]);
        assert_eq!([read("pods/b/cpu.max"), read("pods/b/memory.max")], ["max 100000", "2048"]);
        cgroup("pods").weigh_as_children().unwrap();
        assert_eq!(read("pods/cpu.weight"), "43");
    }

    #[test]
    fn usage_is_read_in_both_versions() {
        let root = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write("cgroup.controllers", "cpu memory pids");
        write("a/cpu.stat", "usage_usec 7\nuser_usec 5\nnr_periods 9\nnr_throttled 2\nthrottled_usec 3\n");
        write("a/memory.current", "1000\n");
        write("a/memory.stat", "anon 600\nfile 400\nfile_mapped 1\ninactive_file 300\nactive_file 100\n");
        write("a/memory.events", "oom 2\noom_kill 1\n");
        let cgroup = Cgroups::below(root.path()).unwrap().cgroup("/a".as_ref());
        let usage = cgroup.usage();
        assert_eq!((usage.cpu_nanoseconds, usage.working_set_bytes, usage.anonymous_bytes), (7000, 700, 600));
        assert_eq!((usage.throttled_periods, usage.throttled_nanoseconds), (2, 3000));
        assert_eq!((usage.periods, usage.cache_bytes), (9, 400));
        assert_eq!(cgroup.oom_kills(), 1);
    }
}
