//! A cgroup with a memory limit, which stands for a small host.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Dropping it moves its processes to the root cgroup.
pub struct MemoryCgroup(PathBuf);

impl MemoryCgroup {
    pub fn new(limit_mib: u64) -> Self {
        naru_test_needs::root();
        let (root, file) = if fs::exists("/sys/fs/cgroup/memory").expect("cgroups") {
            ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
        } else {
            ("/sys/fs/cgroup", "memory.max")
        };
        let dir = PathBuf::from(format!("{root}/test-host-{}", rand::random::<u32>()));
        if fs::create_dir(&dir).and_then(|()| fs::write(dir.join(file), format!("{limit_mib}M"))).is_err() {
            naru_test_needs::skip("a cgroup with a memory limit");
        }
        Self(dir)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Moves a process here, unless it has exited. The memory that it has already is not charged.
    pub fn add(&self, pid: u32) {
        let _ = fs::write(self.0.join("cgroup.procs"), pid.to_string());
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        for pid in fs::read_to_string(self.0.join("cgroup.procs")).unwrap_or_default().lines() {
            let _ = fs::write(self.0.with_file_name("cgroup.procs"), pid);
        }
        let _ = fs::remove_dir(&self.0);
    }
}
