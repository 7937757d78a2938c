//! Warns of files that an application's Linux container writes outside its volumes, and so loses with its pod.
//!
//! Only its author knows which files matter. The usual places of temporary files, caches, logs and generated settings do not count.

use std::{
    collections::HashMap,
    convert::Infallible,
    path::Path,
    time::{Duration, Instant},
};

use naru_model::telemetry::APPLICATION_TRACK;

use crate::{pods::Pods, warnings::Warnings};

const SEARCH_INTERVAL: Duration = Duration::from_secs(10);
/// `naru status` shows a warning for twice as long.
const REPEAT_INTERVAL: Duration = Duration::from_mins(5);
const SYSTEM_DIRS: [&str; 4] = ["etc", "run", "var/lock", "var/run"];
const SCRATCH_DIRS: [&str; 11] = [
    ".cache",
    ".config",
    ".next",
    ".npm",
    "__pycache__",
    "cache",
    "log",
    "logs",
    "node_modules",
    "temp",
    "tmp",
];
const SCRATCH_SUFFIXES: [&str; 6] = [".lock", ".log", ".pid", ".pyc", ".tmp", "_history"];

pub async fn run(pods: &Pods, warnings: &Warnings) -> Infallible {
    let mut warned = HashMap::<String, Instant>::new();
    loop {
        tokio::time::sleep(SEARCH_INTERVAL).await;
        warned.retain(|_, time| time.elapsed() < REPEAT_INTERVAL);
        for container in pods.containers() {
            let Some(dir) = container.backend.changes_dir(&container.id) else { continue };
            let is_application = container.sandbox.config.labels.contains_key(APPLICATION_TRACK);
            if !is_application || container.running().is_none() || warned.contains_key(&container.id) {
                continue;
            }
            let search = tokio::task::spawn_blocking(move || naru_files::find_file(&dir, is_scratch));
            let Ok(Some(file)) = search.await else { continue };
            let message = format!(
                "it has written /{} outside a volume, and loses such files whenever its pod is replaced: if they matter, copy \
                 them out with `naru exec`, and then deploy with their directory as --storage-path",
                file.display()
            );
            warnings.send(&container.sandbox.metadata(), &container.metadata.name, "FilesNotKept", message);
            warned.insert(container.id.clone(), Instant::now());
        }
    }
}

fn is_scratch(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    SYSTEM_DIRS.iter().any(|dir| path == Path::new(dir))
        || SCRATCH_DIRS.contains(&&*name)
        || SCRATCH_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}
