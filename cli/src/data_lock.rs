//! The lock of a data directory, so that only one server uses it.

use std::{
    fs::{File, TryLockError},
    os::unix::fs::FileExt as _,
    path::Path,
};

use anyhow::{Context as _, bail};

/// Locks the data directory until the file is dropped or the process exits.
pub fn lock(data_dir: &Path) -> anyhow::Result<File> {
    let path = data_dir.join("lock");
    let file = File::options().create(true).truncate(false).read(true).write(true).open(&path);
    let file = file.with_context(|| format!("cannot write {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => {
            // The process id, for the message below. It has a fixed length, so that it fully overwrites an earlier id.
            let _ = file.write_all_at(format!("{:<10}\n", std::process::id()).as_bytes(), 0);
            Ok(file)
        }
        Err(TryLockError::WouldBlock) => {
            let owner = std::io::read_to_string(&file).unwrap_or_default();
            let owner = match owner.trim() {
                "" => String::new(),
                id => format!(" (process {id})"),
            };
            bail!(
                "the data directory {} is in use by another naru{owner}; stop it, or choose another with --data-dir",
                data_dir.display()
            )
        }
        Err(TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("cannot lock {}", path.display()))
        }
    }
}
