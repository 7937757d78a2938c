//! An open file with rows, and their position in the log. All methods block.

use std::{
    fs::OpenOptions,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use openraft::{Entry, EntryPayload};

use super::{backend::Backend, unwritable};
use crate::{
    Change, DataBatch, DataView, Encryptor, Op, StoreError,
    cache::Conflict,
    data::{BatchOutcome, Tables},
    raft::{
        Log, LogId, Reply, StoredMembership, Types,
        checkpoint::Position,
        reserve::{Reserve, is_full},
    },
};

/// The directory of a group's files, and the means to write them.
#[derive(Clone)]
pub struct FileSettings {
    pub dir: PathBuf,
    pub encryptor: Arc<Encryptor>,
    pub reserve: Arc<Reserve>,
}

/// After any error, the file must be opened again. That is [`StoreError::Full`] if the cause may be a full disk.
pub struct StateFile {
    tables: Tables,
    pub backend: Backend,
    position: Position,
}

/// The complete file of the group in `dir`.
pub fn state_path(dir: &Path) -> PathBuf {
    dir.join("state.redb")
}

impl StateFile {
    pub fn create(path: &Path, settings: &FileSettings) -> Result<Self, StoreError> {
        let backend = open_backend(path, true, settings)?;
        let tables = Tables::create(backend.clone(), settings.encryptor.clone());
        let tables = tables.map_err(|error| classify(&backend, error))?;
        Ok(Self { tables, backend, position: Position::default() })
    }

    pub fn open(settings: &FileSettings) -> Result<Self, StoreError> {
        let path = state_path(&settings.dir);
        let backend = open_backend(&path, false, settings)?;
        let opened = Tables::open(backend.clone(), settings.encryptor.clone());
        let (tables, position) = opened.map_err(|error| classify(&backend, error))?;
        let position = serde_json::from_slice(&position)
            .map_err(|error| StoreError::Unusable(format!("{} is corrupted: {error}", path.display())))?;
        Ok(Self { tables, backend, position })
    }

    pub fn position(&self) -> &Position {
        &self.position
    }

    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    pub fn view(&self) -> Result<DataView, StoreError> {
        self.tables.view().map_err(|error| classify(&self.backend, error))
    }

    /// Applies batches in one transaction, after which the rows are at `position`.
    pub fn write(
        &mut self,
        batches: &[&DataBatch],
        position: Position,
    ) -> Result<Vec<BatchOutcome>, StoreError> {
        let flushed = self.backend.flush_if_due();
        let applied = flushed
            .map_err(|error| StoreError::Unusable(format!("cannot flush the data store's file: {error}")))
            .and_then(|()| {
                self.tables.apply(batches, &serde_json::to_vec(&position).expect("it is plain data"))
            });
        let outcomes = applied.map_err(|error| classify(&self.backend, error))?;
        self.position = position;
        Ok(outcomes)
    }

    /// Applies log entries in one transaction.
    pub fn apply(&mut self, entries: &[Entry<Types>]) -> Result<Vec<Reply>, StoreError> {
        let mut position = Position { is_installed: false, ..self.position.clone() };
        let mut batches = Vec::new();
        for entry in entries {
            position.applied = Some(entry.log_id);
            if let EntryPayload::Membership(membership) = &entry.payload {
                position.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
            }
            for ops in transactions(entry) {
                let [Op { change: Change::Data(write), .. }] = ops.as_slice() else {
                    return Err(StoreError::Unusable(
                        "the data store's log has a write of another store".into(),
                    ));
                };
                batches.push(&*write.0);
            }
        }
        let mut outcomes = self.write(&batches, position)?.into_iter().map(|outcome| match outcome {
            Ok(()) => Ok(Vec::new()),
            Err(rejection) => Err(Conflict { index: rejection.0, current: None }),
        });
        Ok(entries
            .iter()
            .map(|entry| Reply(outcomes.by_ref().take(transactions(entry).len()).collect()))
            .collect())
    }

    /// Applies the entries of `log` that this file lacks, up to `last`.
    pub fn replay(&mut self, log: &Log, last: Option<LogId>) -> Result<(), StoreError> {
        /// Bounds redb's memory for transactions that are not durable.
        const SYNC_BYTES: u64 = 32 << 20;
        let after = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
        while self.position.applied != last {
            let next = after(self.position.applied);
            let entries = log.read_some(next, after(last));
            let entries = entries.map_err(|error| {
                StoreError::Unusable(format!("cannot read the data store's log: {error}"))
            })?;
            if entries.first().is_none_or(|first| first.log_id.index != next) {
                return Err(StoreError::Unusable(format!("the data store's log lacks the entry {next}")));
            }
            self.apply(&entries)?;
            self.sync_beyond(SYNC_BYTES)?;
        }
        Ok(())
    }

    pub fn sync(&mut self) -> Result<(), StoreError> {
        self.sync_beyond(0)
    }

    /// Syncs if more than this number of bytes is not durable.
    pub fn sync_beyond(&mut self, bytes: u64) -> Result<(), StoreError> {
        if self.tables.unsynced_bytes() <= bytes {
            return Ok(());
        }
        self.tables.sync().map_err(|error| classify(&self.backend, error))
    }

    /// See [`Tables::compact`].
    pub fn compact(&mut self) -> Result<bool, StoreError> {
        self.tables.compact().map_err(|error| classify(&self.backend, error))
    }

    /// Closes a file that has lost its name, after a `delay` for its readers. Does not block, though freeing a large file takes
    /// seconds.
    pub fn discard(self, delay: Duration) {
        self.backend.fail(ErrorKind::NotFound);
        let close = move || {
            thread::sleep(delay);
            drop(self);
        };
        // Without a thread, the file is closed here.
        let _ = thread::Builder::new().name("naru-discard".into()).spawn(close);
    }
}

fn transactions(entry: &Entry<Types>) -> &[Vec<Op>] {
    match &entry.payload {
        EntryPayload::Normal(command) => command.transactions(),
        EntryPayload::Blank | EntryPayload::Membership(_) => &[],
    }
}

fn open_backend(path: &Path, is_new: bool, settings: &FileSettings) -> Result<Backend, StoreError> {
    match OpenOptions::new().read(true).write(true).create_new(is_new).open(path) {
        Ok(file) => Ok(Backend::new(file, settings.reserve.clone())),
        Err(error) if is_full(&error) => Err(StoreError::Full(unwritable(path, &error).to_string())),
        Err(error) => Err(unwritable(path, &error)),
    }
}

fn classify(backend: &Backend, error: StoreError) -> StoreError {
    if backend.was_full() { StoreError::Full(error.to_string()) } else { error }
}
