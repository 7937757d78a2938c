//! Warns of a write of an application that was refused, and of files of a version that its volume does not get.

use std::{
    io::{self, Read as _, Seek as _, SeekFrom},
    path::Path,
};

use naru_files::guest_files;
use naru_model::telemetry::APPLICATION_TRACK;

use crate::{container::Container, refused_write::ServerDirs, warnings::Warnings};

pub const WRITE_REFUSED: &str = "WriteRefused";
const FILE_NOT_UPDATED: &str = "FileNotUpdated";
/// The most bytes of a log that one search reads.
const MAX_READ: u64 = 1 << 20;
/// Python as WebAssembly prints this and a remedy of its own, in `naru_python/volumes.py`.
const GUEST_REFUSAL: &str = "naru: cannot write /";

/// Warns of a write that the log shows after `offset`. Returns the offset for the next search.
pub async fn warn_of_refusal(container: &Container, mut offset: u64, warnings: &Warnings) -> u64 {
    let (is_linux, dirs) =
        (container.backend.working_dir(&container.id).is_some(), ServerDirs::of(container));
    if (is_linux && dirs.is_none()) || !container.sandbox.config.labels.contains_key(APPLICATION_TRACK) {
        return offset;
    }
    let log = read_log(container, &mut offset).await;
    let warning = move |line: &str| match &dirs {
        Some(dirs) => dirs.refusal(line).map(|write| dirs.describe(&write)),
        None => line.split_once(GUEST_REFUSAL).map(|(_, rest)| format!("it cannot write /{rest}")),
    };
    let search = move || log.lines().rev().find_map(warning);
    if let Ok(Some(message)) = tokio::task::spawn_blocking(search).await {
        warnings.send(&container.sandbox.metadata(), &container.metadata.name, WRITE_REFUSED, message);
    }
    offset
}

/// Warns of the files that keep the application's content, although its image has new content for them.
pub fn warn_of_conflicts(container: &Container, warnings: &Warnings) {
    let conflicts = container.backend.conflicting_files(&container.id);
    let Some((first, others)) = conflicts.split_first() else { return };
    let others = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    let message = format!(
        "the volume keeps the application's own content of {}{others}, and not this version's: if that is data, list it \
         in .naruignore; otherwise delete it with `naru task -- rm`, and run `naru restart`",
        first.display()
    );
    warnings.send(&container.sandbox.metadata(), &container.metadata.name, FILE_NOT_UPDATED, message);
}

/// The end of the container's log, from `offset` unless it was rotated. Advances `offset`. Empty if it cannot be read.
pub async fn read_log(container: &Container, offset: &mut u64) -> String {
    let pod_dir = Path::new(&container.sandbox.config.log_directory);
    let (root, path, start) =
        (pod_dir.parent().unwrap_or(pod_dir).to_owned(), container.log_path.clone(), *offset);
    let Ok(Ok((text, end))) = tokio::task::spawn_blocking(move || read_end(&root, &path, start)).await else {
        return String::new();
    };
    *offset = end;
    text
}

/// The text of a file after `offset`, and its length.
fn read_end(root: &Path, path: &Path, offset: u64) -> io::Result<(String, u64)> {
    let mut file = guest_files::open_file_below(root, path)?;
    let length = file.metadata()?.len();
    let start = if offset > length { 0 } else { offset }.max(length.saturating_sub(MAX_READ));
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(length - start).read_to_end(&mut bytes)?;
    Ok((String::from_utf8_lossy(&bytes).into_owned(), length))
}
