//! Compares this member's blobs with their digests: when they are requested, for a snapshot, and daily.
//!
//! A damaged blob is deleted. It is then missing, and is copied from another member like any other. One that cannot be
//! read stays: the error may pass, as on network storage, and this may be the only copy.

use std::{
    collections::HashMap,
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::sync::{Notify, oneshot};

/// The directory of the blobs, below that of the image store.
pub const BLOBS_DIR: &str = "blobs/sha256";
/// How long a verification holds for an unchanged file, so that many nodes that fetch a blob cost only one.
const VALIDITY: Duration = Duration::from_mins(1);

/// Verifies blobs, whose file names are their digests. Clones share their state.
#[derive(Clone, Default)]
pub struct Verifier(Arc<VerifierInner>);

#[derive(Default)]
struct VerifierInner {
    /// The verifications in flight and the recent ones. Locked only briefly.
    recent: Mutex<HashMap<PathBuf, Verification>>,
    /// Notified when a blob was deleted.
    deleted: Notify,
}

#[derive(Clone, Copy)]
struct Verification {
    /// The modification time of the file.
    modified: Option<SystemTime>,
    /// `None` while it is in flight.
    finished_at: Option<Instant>,
}

impl Verifier {
    /// Deletes the blob at `path` if it is damaged. Goes on if the call is dropped. Returns at once if another call is
    /// verifying the file, or has just done so.
    pub async fn verify(&self, path: PathBuf) {
        let Ok(file) = File::open(&path) else { return };
        let modified = file.metadata().and_then(|file| file.modified()).ok();
        {
            let mut recent = self.0.recent.lock();
            recent.retain(|_, known| known.finished_at.is_none_or(|at| at.elapsed() < VALIDITY));
            if recent.get(&path).is_some_and(|known| known.modified == modified) {
                return;
            }
            recent.insert(path.clone(), Verification { modified, finished_at: None });
        }
        let ((done, finished), shared, blob) = (oneshot::channel(), self.0.clone(), path.clone());
        // A process waits for tokio's blocking threads when it exits, and a blob may have gigabytes.
        let spawned = std::thread::Builder::new().name("naru-verify".into()).spawn(move || {
            match delete_if_damaged(&file, &blob) {
                Ok(true) => shared.deleted.notify_one(),
                Ok(false) => (),
                Err(error) => tracing::warn!(path = %blob.display(), %error, "cannot verify an image"),
            }
            shared.recent.lock().insert(blob, Verification { modified, finished_at: Some(Instant::now()) });
            let _ = done.send(());
        });
        if spawned.is_err() {
            self.0.recent.lock().remove(&path);
        }
        let _ = finished.await;
    }

    /// Waits until a damaged blob is deleted. For one task.
    pub async fn deleted(&self) {
        self.0.deleted.notified().await;
    }
}

/// The blobs of the image store in `dir` that are damaged or unreadable. Changes nothing, and blocks.
pub fn damaged_blobs(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir.join(BLOBS_DIR)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| {
        !File::open(path).and_then(|file| digest_of(&file)).is_ok_and(|digest| path.ends_with(digest))
    });
    paths.sort();
    Ok(paths)
}

/// Returns whether `file`, which was opened at `path`, was damaged.
fn delete_if_damaged(file: &File, path: &Path) -> io::Result<bool> {
    if path.ends_with(digest_of(file)?) {
        return Ok(false);
    }
    // An upload may have replaced the file meanwhile.
    if path.metadata()?.ino() == file.metadata()?.ino() {
        fs::remove_file(path)?;
        tracing::warn!(
            path = %path.display(),
            "deleted the damaged content of an image; if no other member has a copy, deploy or import it again"
        );
    }
    Ok(true)
}

/// The SHA-256 of a file, in hexadecimal digits.
fn digest_of(mut file: &File) -> io::Result<String> {
    let (mut hash, mut buffer) = (Sha256::new(), vec![0; 256 << 10]);
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hex::encode(hash.finalize())),
            length => hash.update(&buffer[..length]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_blob_that_cannot_be_read_stays() {
        let dir = tempfile::tempdir().unwrap();
        let blob = dir.path().join("0".repeat(64));
        // Reading this file at its start fails with EIO.
        std::os::unix::fs::symlink("/proc/self/mem", &blob).unwrap();
        Verifier::default().verify(blob.clone()).await;
        assert!(blob.is_symlink());
    }
}
