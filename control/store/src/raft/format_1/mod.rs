//! Converts a store's directory of format 1, with all three groups, before it is opened.
//!
//! 1. Each group's new files are written into its subdirectory [`STAGING`]. The old ones keep their content.
//! 2. The store's file `format` gets the current version. From then on, the old Naru refuses the directory.
//! 3. The new files replace the old ones.
//!
//! After a crash before step 2, the next start begins again. After a later one, it finishes step 3.
//!
//! Each member converts alone, and none knows how much of its log is committed. So its state stays at its position, and the
//! entries after that stay in the log, for Raft to commit or discard (`log`).

mod checkpoint; // The state of objects and keys.
mod log;
mod rows; // The state of the data store.
mod values; // The rows of SQLite databases whose encoding has changed.

#[cfg(test)]
mod tests;

use std::{
    ffi::OsString,
    fs,
    io::{self, ErrorKind},
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use naru_files::{durable, format::FormatError};
use serde_json::Value;

use self::rows::OldRows;
use super::{
    checked_file::STATE_FILE,
    checkpoint::CheckpointError,
    data::{blocking, location, unwritable},
    directory::{self, Directory, FORMAT, MEMBER_FILE},
    opened::open_log,
    twin_file,
};
use crate::{Encryptor, StoreError, StoreKind};

const STAGING: &str = "converted";

/// Why the new files cannot be written.
#[derive(Debug, thiserror::Error)]
enum ConversionError {
    #[error("it has files of format {}; if its file `format` is damaged or lost, write that number into it", FORMAT.version)]
    AlreadyConverted,
    #[error("the data store is missing from {}; mount its disk", .0.display())]
    DataMissing(PathBuf),
    #[error("{0} is invalid")]
    Invalid(&'static str),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Database(#[from] redb::Error),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Refuses a store's directory that this build can neither open nor convert. Changes nothing.
pub fn check_format(dir: &Path) -> Result<(), StoreError> {
    if has_format_1(dir) { Ok(()) } else { directory::check_format(dir) }
}

/// Brings the store in `dir` to the current format, if it has format 1 or its conversion was interrupted.
pub async fn convert(dir: &Path, encryptor: &Arc<Encryptor>) -> Result<(), StoreError> {
    let (dir, encryptor) = (dir.to_owned(), encryptor.clone());
    blocking(move || {
        if has_format_1(&dir) {
            let locked = Directory::lock_unchecked(&dir)?;
            // Another process may have converted it before this one got the lock.
            if has_format_1(&dir) {
                tracing::warn!(dir = %dir.display(), "converting the store from format 1");
                stage(&locked, &encryptor)?;
                FORMAT.record(&dir).map_err(|error| unwritable(&dir, &error))?;
            }
        }
        if FORMAT.check(&dir).is_ok() {
            while publish_next(&dir)? {}
        }
        Ok(())
    })
    .await
}

fn has_format_1(dir: &Path) -> bool {
    matches!(FORMAT.check(dir), Err(FormatError::Older { found: 1, .. }))
}

/// Step 1. A failure leaves no new files.
fn stage(store: &Directory, encryptor: &Arc<Encryptor>) -> Result<(), StoreError> {
    let (dir, mut begun) = (store.damage.dir(), Vec::new());
    let staged = find_groups(dir).and_then(|groups| {
        groups.into_iter().try_for_each(|(kind, group_dir)| {
            begun.push(group_dir.join(STAGING));
            if kind == StoreKind::Objects {
                stage_group(store, kind, encryptor)
            } else {
                stage_group(&Directory::lock_unchecked(&group_dir)?, kind, encryptor)
            }
        })
    });
    staged.map_err(|error| {
        for staging in begun {
            let _ = fs::remove_dir_all(staging);
        }
        StoreError::Unusable(format!(
            "cannot convert {} from format 1, so it stays as the previous Naru left it: {error}",
            dir.display()
        ))
    })
}

/// The directories of the groups that the store in `dir` has.
fn find_groups(dir: &Path) -> Result<Vec<(StoreKind, PathBuf)>, ConversionError> {
    if [MEMBER_FILE, location::LOCATION_FILE].iter().any(|name| twin_file::read_copy(&dir.join(name)).is_ok())
    {
        return Err(ConversionError::AlreadyConverted);
    }
    let data_dir = read_if_present(&dir.join(location::LOCATION_FILE))?
        .map_or_else(|| location::default_dir(dir), |path| OsString::from_vec(path).into());
    if location::has_joined(dir) && !data_dir.join(STATE_FILE).exists() {
        return Err(ConversionError::DataMissing(data_dir));
    }
    let mut groups = vec![
        (StoreKind::Objects, dir.to_owned()),
        (StoreKind::KeyValue, directory::secondary_dir(dir)),
        (StoreKind::Data, data_dir),
    ];
    // A restored data store has only its state until its first start.
    groups.retain(|(_, dir)| directory::was_used(dir) || dir.join(STATE_FILE).exists());
    Ok(groups)
}

fn stage_group(
    group: &Directory,
    kind: StoreKind,
    encryptor: &Arc<Encryptor>,
) -> Result<(), ConversionError> {
    let dir = group.damage.dir();
    let (staging, state) = (dir.join(STAGING), dir.join(STATE_FILE));
    if staging.exists() {
        fs::remove_dir_all(&staging)?;
    }
    durable::create_dirs(&staging, 0o700)?;
    let mut rows = None;
    let saved = if !state.exists() {
        None
    } else if kind == StoreKind::Data {
        let position = rows.insert(OldRows::open(&state, encryptor.clone())?).copy_to(&staging)?;
        Some(position).filter(|position| position.applied.is_some())
    } else {
        Some(checkpoint::copy(&state, &staging, encryptor)?)
    };
    if saved.is_none() && kind == StoreKind::Data {
        fs::create_dir_all(directory::log_dir(dir))?;
    }
    let old_log = open_log(group, saved.as_ref(), encryptor.clone(), Arc::default())?;
    let applied = saved.and_then(|position| position.applied);
    log::copy(&old_log, applied, rows, &directory::log_dir(&staging), encryptor)?;
    for name in [MEMBER_FILE, location::LOCATION_FILE] {
        if let Some(content) = read_if_present(&dir.join(name))? {
            twin_file::write(&staging.join(name), &content)?;
        }
    }
    if kind != StoreKind::Objects {
        FORMAT.record(&staging)?;
    }
    Ok(durable::flush_dir(&staging)?)
}

/// Makes one change of step 3 to the store in `dir`. Returns false if none is left.
fn publish_next(dir: &Path) -> Result<bool, StoreError> {
    let is_staged = |dir: &PathBuf| dir.join(STAGING).exists();
    // The store's own files come first, because they name the data store's directory.
    let group = [dir.to_owned(), directory::secondary_dir(dir)].into_iter().find(is_staged);
    let Some(group) = group.or_else(|| location::current_dir(dir).ok().filter(is_staged)) else {
        return Ok(false);
    };
    let _locked = Directory::lock_unchecked(dir)?;
    move_next(&group.join(STAGING), &group).map_err(|error| unwritable(&group, &error))?;
    Ok(true)
}

fn move_next(staging: &Path, dir: &Path) -> io::Result<()> {
    match fs::read_dir(staging)?.next().transpose()? {
        Some(entry) if dir.join(entry.file_name()).is_dir() => {
            fs::remove_dir_all(dir.join(entry.file_name()))?;
        }
        Some(entry) => {
            fs::rename(entry.path(), dir.join(entry.file_name()))?;
            durable::flush_dir(staging)?;
        }
        None => fs::remove_dir(staging)?,
    }
    durable::flush_dir(dir)
}

/// Gives the JSON of a position the digest with which all members begin.
fn add_digest(position: &mut Value) -> Result<(), ConversionError> {
    let fields = position.as_object_mut().ok_or(ConversionError::Invalid("the position of a state"))?;
    match fields.insert("digest".into(), 0.into()) {
        None => Ok(()),
        Some(_) => Err(ConversionError::AlreadyConverted),
    }
}

fn read_if_present(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}
