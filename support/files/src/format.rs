//! The version of a data directory's layout. A directory with any other version is refused before anything in it changes.

use std::{
    cmp::Ordering,
    fs,
    io::{self, ErrorKind},
    num::NonZeroU32,
    path::{Path, PathBuf},
};

use crate::durable::{self, Flush};

const FILE: &str = "format";
/// The version of a directory that was used without recording one.
const UNRECORDED: u32 = 1;

/// The format of one kind of directory.
#[derive(Debug, Clone, Copy)]
pub struct Format {
    /// Increase it with every incompatible change.
    pub version: u32,
    /// A name that exists in every directory that has been used. It must be created after [`Format::record`].
    pub marker: &'static str,
}

/// Why this build cannot use a directory.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error(
        "the data directory {} was made by an older Naru (format {found}, this one reads {expected}) and cannot be \
         converted: start the version that made it, or choose an empty --data-dir (nothing was changed)",
        dir.display()
    )]
    Older { dir: PathBuf, found: u32, expected: u32 },
    #[error(
        "the data directory {} was made by a newer Naru (format {found}, this one reads {expected}): start the newer \
         version, or restore a backup from before the upgrade",
        dir.display()
    )]
    Newer { dir: PathBuf, found: u32, expected: u32 },
    #[error("{} is corrupted: it should contain a version number", .0.display())]
    Corrupted(PathBuf),
    #[error("cannot read {}: {error}", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
}

impl Format {
    /// Succeeds if `dir` has this format, or has never been used. Writes nothing.
    pub fn check(self, dir: &Path) -> Result<(), FormatError> {
        // The marker comes first, because another process may be creating both files.
        let (is_used, path) = (dir.join(self.marker).exists(), dir.join(FILE));
        let found = match fs::read(&path) {
            Ok(text) => {
                let version = String::from_utf8_lossy(&text).trim_end().parse::<NonZeroU32>();
                version.map_err(|_| FormatError::Corrupted(path))?.get()
            }
            // A directory that cannot be entered is reported by whoever tries to write to it.
            Err(_) if !is_used && !path.exists() => return Ok(()),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                if is_used {
                    UNRECORDED
                } else {
                    self.version
                }
            }
            Err(error) => return Err(FormatError::Unreadable { path, error }),
        };
        let (dir, expected) = (dir.to_owned(), self.version);
        match found.cmp(&expected) {
            Ordering::Less => Err(FormatError::Older { dir, found, expected }),
            Ordering::Equal => Ok(()),
            Ordering::Greater => Err(FormatError::Newer { dir, found, expected }),
        }
    }

    /// Records the version in an existing directory that has passed [`Format::check`].
    pub fn record(self, dir: &Path) -> io::Result<()> {
        durable::replace(&dir.join(FILE), format!("{}\n", self.version), 0o644, Flush::ToDisk)
    }
}
