//! Opens and verifies the directory of a group whose state is in memory, and the log of any group.

use std::{fs, path::Path, sync::Arc};

use super::{
    checkpoint::{Checkpoint, CheckpointError, Position},
    directory::{self, Directory},
    log::{Expectation, Log},
    reserve::Reserve,
    segments::{SegmentError, is_damage},
};
use crate::{Encryptor, Snapshot, StoreError};

/// The verified contents of a data directory.
pub struct Opened {
    pub directory: Directory,
    pub log: Log,
    pub view: Snapshot,
    pub saved: Option<Position>,
    pub checkpoint: Checkpoint,
    pub reserve: Arc<Reserve>,
}

impl Opened {
    pub fn open(dir: &Path, encryptor: Arc<Encryptor>) -> Result<Self, StoreError> {
        let directory = Directory::lock(dir)?;
        directory::flush_leftovers(dir)?;
        let reserve = Arc::new(Reserve::new(dir));
        let checkpoint =
            Checkpoint::new(dir, encryptor.clone(), reserve.clone()).reporting_to(&directory.damage);
        let loaded = checkpoint.load().map_err(|error| match error {
            CheckpointError::Corrupted(problem) => directory::unusable(dir, &problem, false),
            error => StoreError::Unusable(error.to_string()),
        })?;
        let is_configured = encryptor.is_configured();
        let (view, saved) = loaded.unzip();
        let applied = saved.as_ref().and_then(|position| position.applied);
        let log = open_log(&directory, saved.as_ref(), encryptor, reserve.clone())?;
        if saved.is_none() && log.range().1.is_some() {
            directory::check_not_restored(dir)?;
        }
        reserve.prepare();
        log.prepare(applied).map_err(|error| {
            StoreError::Unusable(format!("{error}; the store needs some free disk space to start"))
        })?;
        directory::remove_accept_loss(dir);
        if !is_configured {
            // From now on, everything is written without encryption.
            let _ = fs::remove_file(dir.join("sealed"));
        }
        // Remove an unfinished file of a crash now, since the next checkpoint may not need a new file for a
        // long time.
        let _ = checkpoint.discard_draft();
        Ok(Self { directory, log, view: view.unwrap_or_default(), saved, checkpoint, reserve })
    }
}

/// Opens a group's log, and checks that it continues the `saved` state and can be decrypted from there on.
pub fn open_log(
    directory: &Directory,
    saved: Option<&Position>,
    encryptor: Arc<Encryptor>,
    reserve: Arc<Reserve>,
) -> Result<Log, StoreError> {
    let (dir, damage) = (directory.damage.dir(), directory.damage.clone());
    let expected =
        Expectation { is_there: saved.is_some(), accepts_loss: directory::accepts_loss(dir), damage };
    let log =
        Log::open(&directory::log_dir(dir), &expected, encryptor, reserve).map_err(|error| match &error {
            SegmentError::Io { error: cause, .. } if !is_damage(cause) => {
                StoreError::Unusable(error.to_string())
            }
            _ => directory::unusable(dir, &error.to_string(), error.is_lost_end()),
        })?;
    let unusable = |reason: &str, is_loss| {
        directory::unusable(dir, &format!("{} {reason}", directory::log_dir(dir).display()), is_loss)
    };
    let applied = saved.and_then(|position| position.applied);
    let (before, last) = log.range();
    if before > applied {
        return Err(unusable("begins after what state.redb holds: files are missing", false));
    }
    let is_installed = saved.is_some_and(|position| position.is_installed);
    if last < applied && !is_installed && !expected.accepts_loss {
        return Err(unusable("ends before what state.redb holds: it was cut short", true));
    }
    log.check_decryptable(applied).map_err(|error| StoreError::Unusable(error.to_string()))?;
    Ok(log)
}
