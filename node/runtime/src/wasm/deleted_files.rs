//! Finds the host's directories for the deleted files that a worker reports. A worker knows them only by their inodes.

use std::{collections::HashMap, fs, path::Path, sync::Arc};

use naru_files::deleted_files::{DeletedFile, FileId, file_id};
use naru_wasm_settings::BlobStore;
use naru_worker_protocol as protocol;

use super::worker::PreparedContainer;

/// The most bytes that a file counts, so that no report of a worker makes a sum overflow: 16 TiB.
const MAX_BYTES: u64 = 1 << 44;

/// Leaves out the files of directories that are not the container's. Blocks.
pub(super) fn with_sources(
    files: &[protocol::DeletedFile],
    container: &PreparedContainer,
) -> Vec<DeletedFile> {
    let mounts = container.components.iter().flat_map(|component| &component.program.mounts);
    let mut dirs: Vec<_> = mounts.map(|mount| mount.dir.path()).collect();
    if let BlobStore::Directory(dir) = &container.settings.blob_store {
        dirs.push(dir.path.clone());
    }
    let mut sources = HashMap::<FileId, Arc<Path>>::new();
    for dir in dirs {
        if let Some(id) = file_id(&dir) {
            // The path of a directory that the runtime holds open is a link in `/proc`.
            sources.insert(id, fs::read_link(&dir).unwrap_or(dir).into());
        }
    }
    let locate = |file: &protocol::DeletedFile| {
        Some(DeletedFile {
            source: Arc::clone(sources.get(&file.dir)?),
            id: file.id,
            bytes: file.bytes.min(MAX_BYTES),
        })
    };
    files.iter().filter_map(locate).collect()
}
