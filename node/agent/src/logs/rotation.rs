//! Keeps log files within bounds: a file that has grown too large is renamed, the runtime opens a new one, and only the
//! newest few are kept.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use naru_streaming::command_log;
use tokio_util::sync::CancellationToken;

use super::is_command_log;
use crate::{identity::PodIdentity, node::NodeContext, pod::ContainerRecord};

const CHECK_EVERY: Duration = Duration::from_secs(10);
const MAX_BYTES: u64 = 10 << 20;
const MAX_FILES: usize = 5;

pub async fn run(context: Arc<NodeContext>, shutdown: CancellationToken) {
    while shutdown.run_until_cancelled(tokio::time::sleep(CHECK_EVERY)).await.is_some() {
        for (pod, observed) in context.workers.observed() {
            let running =
                observed.containers.iter().filter(|record| record.is_running() && !record.is_idle());
            for record in running {
                if let Err(error) = rotate(&context, &pod, record).await {
                    tracing::warn!(%error, container = record.id, "log file could not be rotated");
                }
            }
        }
    }
}

async fn rotate(context: &NodeContext, pod: &PodIdentity, record: &ContainerRecord) -> std::io::Result<()> {
    let path = file_of(&context.logs.of_pod(pod), &record.log_path);
    let Ok(metadata) = tokio::fs::metadata(&path).await else { return Ok(()) };
    if metadata.len() <= MAX_BYTES {
        return Ok(());
    }
    let is_command = context.workers.by_uid(&pod.uid).is_some_and(|report| is_command_log(report.pod.pod()));
    if is_command && metadata.len() <= command_log::MAX_FILE_BYTES {
        return Ok(());
    }
    let suffix = Timestamp::now().strftime("%Y%m%d-%H%M%S").to_string();
    let old = PathBuf::from(format!("{}.{suffix}", path.display()));
    tokio::fs::rename(&path, &old).await?;
    if let Err(error) = context.runtime.reopen_log(&record.id).await {
        // Without a new file the runtime goes on writing to the old one: give it its name back.
        tokio::fs::rename(&old, &path).await?;
        return Err(std::io::Error::other(error.message));
    }
    let kept = if is_command { 2 } else { MAX_FILES };
    tokio::task::spawn_blocking(move || remove_oldest(&path, kept)).await.map_err(std::io::Error::other)?
}

/// Resolves the log path, which runtimes report as absolute or relative to the pod's log directory.
pub fn file_of(directory: &Path, log_path: &str) -> PathBuf {
    directory.join(log_path) // An absolute path replaces the directory.
}

/// The rotated files of the log at `path`, the oldest first. Blocks.
pub(super) fn rotated_files(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(Vec::new()) };
    let prefix = format!("{}.", name.to_string_lossy());
    let entries = std::fs::read_dir(parent)?.flatten();
    let mut rotated: Vec<_> = entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
        .map(|entry| entry.path())
        .collect();
    rotated.sort();
    Ok(rotated)
}

/// Leaves `kept` files, with the current one.
fn remove_oldest(path: &Path, kept: usize) -> std::io::Result<()> {
    let rotated = rotated_files(path)?;
    let surplus = (rotated.len() + 1).saturating_sub(kept);
    rotated.into_iter().take(surplus).try_for_each(std::fs::remove_file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fakes::TempDir;

    #[test]
    fn log_rotation_keeps_the_newest_files() {
        let directory = TempDir::new().unwrap();
        let path = directory.path().join("0.log");
        std::fs::write(&path, "now").unwrap();
        for day in 1..=7 {
            std::fs::write(format!("{}.2026010{day}-000000", path.display()), "old").unwrap();
        }
        remove_oldest(&path, MAX_FILES).unwrap();
        let mut left: Vec<_> =
            std::fs::read_dir(directory.path()).unwrap().map(|e| e.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left.len(), MAX_FILES);
        assert_eq!(left[0], "0.log");
        assert_eq!(left[1], "0.log.20260104-000000");
    }
}
