//! Reads a snapshot in one pass, from a file or a bucket: decrypts it, hands out its parts, and checks its checksum.

use std::{
    cell::RefCell,
    fs::File,
    io::{self, BufReader, ErrorKind, Read, Seek as _},
    path::{Component, Path, PathBuf},
};

use naru_data_client::Record;
use naru_store::{EncryptionConfigError, StoreError};
use sha2::{Digest as _, Sha256};

use crate::{
    ABOUT, About, CHECKSUM, CONTENTS, Contents, DecryptionError, FILES, FORMAT, OBJECTS, PIECE_BYTES,
    SnapshotKey, TAIL_BYTES, VALUES, WriteValuesError,
    encryption::MAGIC,
    records::{Namespace, Records},
};

const MAX_ABOUT_BYTES: u64 = 64 << 10;

/// An error from reading or restoring a snapshot. Strings are the snapshot's name, unless they say otherwise.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("cannot read {name}")]
    Unreadable { name: String, source: io::Error },
    #[error("{0} is not a snapshot of a Naru cluster")]
    Foreign(String),
    #[error(
        "{name} was made by a newer Naru (format {format}, this one reads up to {FORMAT}): use that version"
    )]
    Newer { name: String, format: u32 },
    #[error("{0} is damaged or incomplete: its checksum is wrong; use another snapshot")]
    Damaged(String),
    #[error("{0} {1}")]
    Undecryptable(String, DecryptionError),
    #[error("{0} was replaced after it was checked")]
    Replaced(String),
    #[error("{} is not empty: a cluster can only be restored into an empty or new directory", .0.display())]
    NotEmpty(PathBuf),
    #[error(
        "a restore into {} has not finished: run `naru snapshot restore` again, or remove the directory restoring in it to \
         start an empty cluster",
        .0.display()
    )]
    Unfinished(PathBuf),
    #[error("cannot write {}", path.display())]
    Unwritable { path: PathBuf, source: io::Error },
    #[error("cannot restore the cluster's state")]
    Store(#[from] StoreError),
    #[error("cannot restore the objects: {0}")]
    Encryption(EncryptionConfigError),
    #[error("cannot write the data of the namespace {namespace}")]
    Data { namespace: String, source: naru_data_client::Error },
    #[error("the snapshot's data needs {bytes} bytes more than the application has now")]
    TooLarge { bytes: u64, source: naru_data_client::Error },
    #[error("cannot write a key-value store: {0}")]
    Values(WriteValuesError),
}

/// Called with the number of bytes that were read, also with 0 while none arrive. An error aborts the work.
pub type OnProgress<'a> = &'a dyn Fn(u64) -> io::Result<()>;

/// Starts a pass over the stored bytes. The reader returns `Interrupted` now and then while it waits.
type Open = Box<dyn Fn() -> io::Result<Box<dyn Read>> + Send + Sync>;

/// A snapshot that can be read several times. All methods block.
pub struct SnapshotSource {
    /// The path or URL, for messages.
    pub name: String,
    /// In bytes, as it is stored.
    pub size: u64,
    /// With a key, only a snapshot that is encrypted with it is accepted.
    pub(crate) key: Option<SnapshotKey>,
    pub(crate) open: Open,
}

/// The description of a snapshot whose checksum is right.
#[derive(Debug, Clone)]
pub struct Summary {
    pub about: About,
    /// `None` for the first snapshots of the formats 1 and 2.
    pub contents: Option<Contents>,
}

/// A part of a snapshot. Its reader may leave any of it unread.
pub(crate) enum Part<'a> {
    /// Has a path below the data directory.
    File(&'a Path, &'a mut dyn Read),
    Objects(&'a mut dyn Read),
    Values(&'a mut dyn Read),
    Data(&'a Namespace, &'a mut dyn Iterator<Item = io::Result<Record>>),
}

impl SnapshotSource {
    /// Opens the file at `path`, without reading it.
    pub fn file(path: &Path, key: Option<SnapshotKey>) -> Result<Self, RestoreError> {
        let name = path.display().to_string();
        let unreadable = |source| RestoreError::Unreadable { name: name.clone(), source };
        let file = File::open(path).map_err(unreadable)?;
        let size = file.metadata().map_err(unreadable)?.len();
        let open = move || -> io::Result<Box<dyn Read>> {
            let mut file = file.try_clone()?;
            file.rewind()?;
            Ok(Box::new(file))
        };
        Ok(Self { name, size, key, open: Box::new(open) })
    }

    /// Whether every byte is authenticated before it is used.
    pub fn is_encrypted(&self) -> bool {
        self.key.is_some()
    }

    /// Reads the whole snapshot, and checks it.
    pub fn verify(&self, on_progress: OnProgress) -> Result<Summary, RestoreError> {
        self.read(on_progress, |_, _| Ok(()))
    }

    /// Passes each part to `visit`. The checksum is checked at the end.
    pub(crate) fn read(
        &self,
        on_progress: OnProgress,
        visit: impl FnMut(&About, Part<'_>) -> Result<(), RestoreError>,
    ) -> Result<Summary, RestoreError> {
        let plain = self.plain(on_progress).map_err(|error| self.unreadable(error))?;
        let failure = RefCell::new(None);
        let checked = Checked { plain, hash: Sha256::new(), tail: Vec::new(), failure: &failure };
        let mut bytes = BufReader::with_capacity(PIECE_BYTES, checked);
        let summary = self.read_members(&mut bytes, visit).and_then(|summary| {
            let is_right =
                io::copy(&mut bytes, &mut io::sink()).is_ok() && bytes.get_ref().has_right_checksum();
            if is_right { Ok(summary) } else { Err(self.damaged()) }
        });
        // Those who read a part would take a failure of the source for damage, or for one of their own.
        failure.take().map_or(summary, |error| Err(self.unreadable(error)))
    }

    pub(crate) fn damaged(&self) -> RestoreError {
        RestoreError::Damaged(self.name.clone())
    }

    fn unreadable(&self, error: io::Error) -> RestoreError {
        match error.downcast::<DecryptionError>() {
            Ok(error) => RestoreError::Undecryptable(self.name.clone(), error),
            Err(source) => RestoreError::Unreadable { name: self.name.clone(), source },
        }
    }

    /// The bytes of the tar archive.
    fn plain<'a>(&self, on_progress: OnProgress<'a>) -> io::Result<Box<dyn Read + 'a>> {
        let (mut stored, mut start) = (Counted { stored: (self.open)()?, on_progress }, Vec::new());
        stored.by_ref().take(MAGIC.len() as u64).read_to_end(&mut start)?;
        match (&self.key, start == MAGIC) {
            (Some(key), true) => Ok(Box::new(key.decrypt(stored)?)),
            (None, false) => Ok(Box::new(io::Cursor::new(start).chain(stored))),
            (Some(_), false) => Err(DecryptionError::NotEncrypted.into()),
            (None, true) => Err(DecryptionError::NoKey.into()),
        }
    }

    fn read_members(
        &self,
        bytes: impl Read,
        mut visit: impl FnMut(&About, Part<'_>) -> Result<(), RestoreError>,
    ) -> Result<Summary, RestoreError> {
        let mut archive = tar::Archive::new(bytes);
        let mut members = archive.entries().map_err(|_| self.damaged())?.peekable();
        let about = members.next().and_then(|first| read_about(first.ok()?));
        let about = about.ok_or_else(|| RestoreError::Foreign(self.name.clone()))?;
        if about.format > FORMAT {
            return Err(RestoreError::Newer { name: self.name.clone(), format: about.format });
        }
        let (mut contents, mut has_objects) = (None, false);
        while let Some(member) = members.next() {
            let mut member = member.map_err(|_| self.damaged())?;
            let name = member.path().map_err(|_| self.damaged())?.into_owned();
            if let Ok(path) = name.strip_prefix(FILES) {
                if !path.components().all(|part| matches!(part, Component::Normal(_))) {
                    return Err(self.damaged());
                }
                visit(&about, Part::File(path, &mut member))?;
            } else if let Some(namespace) = Namespace::of_member(&member) {
                let mut records = Records { namespace: &namespace, member, later: &mut members };
                visit(&about, Part::Data(&namespace, &mut records))?;
            } else if name == Path::new(OBJECTS) {
                visit(&about, Part::Objects(&mut member))?;
                has_objects = true;
            } else if name == Path::new(VALUES) {
                visit(&about, Part::Values(&mut member))?;
            } else if name == Path::new(CONTENTS) {
                contents = Some(serde_json::from_reader(member).map_err(|_| self.damaged())?);
            }
        }
        if has_objects { Ok(Summary { about, contents }) } else { Err(self.damaged()) }
    }
}

/// `None` if the member is not a snapshot's metadata.
fn read_about<R: Read>(member: tar::Entry<'_, R>) -> Option<About> {
    if member.path().ok()? != Path::new(ABOUT) {
        return None;
    }
    serde_json::from_reader(member.take(MAX_ABOUT_BYTES)).ok()
}

/// A reader that reports its progress.
struct Counted<'a> {
    stored: Box<dyn Read>,
    on_progress: OnProgress<'a>,
}

impl Read for Counted<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.stored.read(into) {
                Ok(length) => return (self.on_progress)(length as u64).map(|()| length),
                Err(error) if error.kind() == ErrorKind::Interrupted => (self.on_progress)(0)?,
                Err(error) => return Err(error),
            }
        }
    }
}

/// A reader that hashes all bytes but the last [`TAIL_BYTES`], and keeps its first error.
struct Checked<'a, R> {
    plain: R,
    hash: Sha256,
    /// The latest bytes, which are not hashed yet.
    tail: Vec<u8>,
    failure: &'a RefCell<Option<io::Error>>,
}

impl<R> Checked<'_, R> {
    /// To be called at the end.
    fn has_right_checksum(&self) -> bool {
        let stated = || -> Option<String> {
            let mut archive = tar::Archive::new(&self.tail[..]);
            let member = archive.entries().ok()?.next()?.ok()?;
            let is_checksum = member.path().ok()? == Path::new(CHECKSUM);
            io::read_to_string(member).ok().filter(|_| is_checksum)
        };
        stated() == Some(hex::encode(self.hash.clone().finalize()))
    }
}

impl<R: Read> Read for Checked<'_, R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let length = self.plain.read(into).map_err(|error| {
            self.failure.borrow_mut().get_or_insert(error);
            io::Error::from(ErrorKind::Other)
        })?;
        self.tail.extend_from_slice(&into[..length]);
        let before_tail = self.tail.len().saturating_sub(TAIL_BYTES as usize);
        self.hash.update(&self.tail[..before_tail]);
        self.tail.drain(..before_tail);
        Ok(length)
    }
}
