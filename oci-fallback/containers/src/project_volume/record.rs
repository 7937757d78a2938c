//! The record of the files that images have put into a volume. It tells them from those that the program has written.
//!
//! It is in the volume, so that exports, backups and moves include it. So it is not to be trusted.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, ErrorKind, Read as _, Write as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use naru_files::guest_files;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

pub(crate) const RECORD_FILE: &str = ".naru-files.json";
const MAX_RECORD_BYTES: u64 = 64 << 20;

/// The content of a path. Times are left out, since archives round them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Content {
    Absent,
    Directory,
    Link(String),
    File { size: u64, executable: bool, sha256: String },
}

/// The contents that each relative path has, unless the program has changed it. There are several during an update.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record(BTreeMap<String, BTreeSet<Content>>);

impl Content {
    pub fn link(target: &Path) -> Self {
        Self::Link(target.to_string_lossy().into_owned())
    }

    pub fn file(file: &File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        let (mut reader, mut digest, mut buffer) =
            (file.take(metadata.len()), Sha256::new(), vec![0; 64 << 10]);
        while let length @ 1.. = reader.read(&mut buffer)? {
            digest.update(&buffer[..length]);
        }
        let sha256 = hex::encode(digest.finalize());
        Ok(Self::File { size: metadata.len(), executable: metadata.mode() & 0o100 != 0, sha256 })
    }
}

impl Record {
    /// Empty for a new volume.
    pub fn read(volume: &Path) -> io::Result<Self> {
        let mut bytes = Vec::new();
        match guest_files::open_file_below(volume, &volume.join(RECORD_FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            opened => opened?.take(MAX_RECORD_BYTES).read_to_end(&mut bytes)?,
        };
        serde_json::from_slice(&bytes).map_err(|error| {
            io::Error::other(format!(
                "{RECORD_FILE} is damaged ({error}): restore the volume, or delete that file"
            ))
        })
    }

    /// Replaces the record durably. `draft` is a new path on the volume's file system.
    pub fn write(&self, volume: &Path, draft: &Path) -> io::Result<()> {
        let mut file = File::create_new(draft)?;
        file.write_all(&serde_json::to_vec(self)?)?;
        // The record must not be on disk before the files that it lists.
        rustix::fs::syncfs(&file)?;
        fs::rename(draft, volume.join(RECORD_FILE))?;
        File::open(volume)?.sync_all()
    }

    pub fn paths(&self) -> impl Iterator<Item = PathBuf> {
        self.0.keys().map(PathBuf::from)
    }

    pub fn contents(&self, path: &Path) -> BTreeSet<Content> {
        self.0.get(&*path.to_string_lossy()).cloned().unwrap_or_else(|| [Content::Absent].into())
    }

    pub fn set(&mut self, path: &Path, contents: BTreeSet<Content>) {
        let key = path.to_string_lossy().into_owned();
        if contents.iter().all(|content| *content == Content::Absent) {
            self.0.remove(&key);
        } else {
            self.0.insert(key, contents);
        }
    }
}
