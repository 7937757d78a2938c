//! The memory of pods, including their emptyDirs with the medium `Memory`.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::{PodSpec, Volume};

use crate::{
    identity::{Directories, PodIdentity},
    node::NodeContext,
};

/// One measurement of all running containers, added up by pod uid.
pub struct PodMemory(HashMap<String, Containers>);

/// The memory of a pod's containers, in bytes.
#[derive(Default)]
struct Containers {
    working_set: u64,
    /// Excludes files, also those in memory.
    anonymous: u64,
}

impl PodMemory {
    /// Has no pods if the runtime does not respond.
    pub async fn measure(context: &NodeContext) -> Self {
        let mut pods = HashMap::<_, Containers>::new();
        for stats in context.runtime.container_stats().await.unwrap_or_default() {
            let pod = stats.attributes.and_then(|attributes| PodIdentity::from_labels(&attributes.labels));
            let Some((pod, memory)) = pod.zip(stats.memory) else { continue };
            let sum = pods.entry(pod.uid).or_default();
            sum.working_set += memory.working_set_bytes.map_or(0, |bytes| bytes.value);
            sum.anonymous += memory.rss_bytes.map_or(0, |bytes| bytes.value);
        }
        Self(pods)
    }

    /// The names of a pod's volumes in memory.
    pub fn volumes(spec: &PodSpec) -> impl Iterator<Item = &String> {
        let is_in_memory = |volume: &&Volume| {
            volume.empty_dir.as_ref().is_some_and(|source| source.medium.as_deref() == Some("Memory"))
        };
        spec.volumes.iter().flatten().filter(is_in_memory).map(|volume| &volume.name)
    }

    /// The bytes that a pod with these volumes in memory uses. `None` if nothing of it runs, and those are empty.
    pub fn of<'a>(
        &self,
        uid: &str,
        volumes: impl IntoIterator<Item = &'a String>,
        directories: &Directories,
    ) -> Option<u64> {
        let used = |name: &String| {
            let dir = directories.volume(uid, "empty-dir", name);
            // Without root, the volume is a directory on disk.
            naru_files::is_mount_point(&dir).ok().filter(|is_mounted| *is_mounted)?;
            rustix::fs::statvfs(&dir).ok().map(|space| (space.f_blocks - space.f_bfree) * space.f_frsize)
        };
        let in_volumes: u64 = volumes.into_iter().filter_map(used).sum();
        let Some(containers) = self.0.get(uid) else { return (in_volumes > 0).then_some(in_volumes) };
        // The kernel charges these files to the process that wrote them. That may be a running container, an exited one, or
        // the runtime for a WebAssembly container.
        Some(containers.working_set.max(containers.anonymous + in_volumes))
    }
}
