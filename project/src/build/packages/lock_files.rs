//! Undoes a package manager's changes to the user's lock files.
//!
//! pnpm and Yarn 1 have no common option that reads a lock file, accepts an outdated one, and writes none.

use std::{fs, path::PathBuf};

/// Restores the content of its files when it is dropped, and so also after a failure or Ctrl-C.
pub struct SavedLockFiles(Vec<(PathBuf, Vec<u8>)>);

impl SavedLockFiles {
    /// Leaves out the `paths` that do not exist.
    pub fn read(paths: impl IntoIterator<Item = PathBuf>) -> Self {
        Self(
            paths
                .into_iter()
                .filter_map(|path| fs::read(&path).ok().map(|content| (path, content)))
                .collect(),
        )
    }
}

impl Drop for SavedLockFiles {
    fn drop(&mut self) {
        for (path, content) in &self.0 {
            if fs::read(path).is_ok_and(|now| now != *content)
                && let Err(error) = fs::write(path, content)
            {
                eprintln!(
                    "naru: warning: the package manager has changed {}, which cannot be restored: {error}",
                    path.display()
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_lock_file_is_restored() {
        let dir = tempfile::tempdir().unwrap();
        let lock = dir.path().join("yarn.lock");
        fs::write(&lock, "own").unwrap();
        let saved = SavedLockFiles::read([lock.clone(), dir.path().join("absent")]);
        fs::write(&lock, "rewritten").unwrap();
        drop(saved);
        assert_eq!(fs::read_to_string(lock).unwrap(), "own");
    }
}
