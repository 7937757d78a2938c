//! The files and directories of the `export` commands. They appear only when they are complete, and only their owner can read them.

use std::{
    fs::{File, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use anyhow::{Context as _, ensure};
use naru_files::durable::{self, Flush};
use tempfile::{Builder, NamedTempFile, TempDir};

const DRAFT_PREFIX: &str = ".naru-export-";

/// The data has changed during an export that reads it piece by piece, so the pieces may not fit together.
#[derive(Debug, thiserror::Error)]
#[error(
    "the data has changed meanwhile, so nothing was saved: stop its writers, such as with `naru stop`, and try again"
)]
pub struct DataChanged;

pub fn check_absent(path: &Path) -> anyhow::Result<()> {
    ensure!(path.symlink_metadata().is_err(), "{} exists: choose another name", path.display());
    Ok(())
}

/// A file beside `path`, which is deleted unless it is published.
pub fn draft_file(path: &Path) -> anyhow::Result<NamedTempFile> {
    Builder::new().prefix(DRAFT_PREFIX).tempfile_in(parent(path)).with_context(|| unwritable(path))
}

pub fn publish_file(draft: NamedTempFile, path: &Path, replaces: bool) -> anyhow::Result<()> {
    draft.as_file().sync_all().with_context(|| unwritable(path))?;
    let renamed = if replaces { draft.persist(path) } else { draft.persist_noclobber(path) };
    renamed
        .map_err(io::Error::from)
        .and_then(|_| durable::flush_parent(path))
        .with_context(|| unwritable(path))
}

/// A directory beside `path`, which is deleted unless it is published.
pub fn draft_dir(path: &Path) -> anyhow::Result<TempDir> {
    let private = Permissions::from_mode(0o700);
    Builder::new()
        .prefix(DRAFT_PREFIX)
        .permissions(private)
        .tempdir_in(parent(path))
        .with_context(|| unwritable(path))
}

pub fn publish_dir(mut draft: TempDir, path: &Path) -> anyhow::Result<()> {
    // One flush of the file system is much faster than one for each of many files.
    File::open(draft.path())
        .and_then(|dir| rustix::fs::syncfs(dir).map_err(io::Error::from))
        .and_then(|()| durable::rename(draft.path(), path, Flush::ToDisk))
        .with_context(|| unwritable(path))?;
    draft.disable_cleanup(true);
    Ok(())
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn unwritable(path: &Path) -> String {
    format!("cannot write {}", path.display())
}
