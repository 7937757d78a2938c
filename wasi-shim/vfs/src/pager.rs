//! The database file of one connection: a snapshot, with the transaction's changes on top.
//!
//! Its locks never wait. They fail if the transaction lacks the access, and the session then gets that and begins again.

use std::{sync::Arc, time::Instant};

use naru_data_client::{
    databases::{MAX_TRANSACTION_PAGES, PAGE_BYTES, TRANSACTION_TIMEOUT},
    page,
};

use crate::{
    Database, VfsError,
    changes::{Changes, CountedPage},
    database::{Grant, Submission, Turn},
    large::{LargeTransaction, MAINTENANCE_TIMEOUT, ScratchFile},
    protocol::Access,
    reader::SnapshotReader,
};

/// The offset of the schema cookie in the file's header.
const SCHEMA_COOKIE: u64 = 40;

/// SQLite's lock on the file. `Write` is `RESERVED` and above.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileLock {
    None,
    Read,
    Write,
}

/// The state after a statement.
pub enum End {
    /// The result depends on settled state only.
    Complete,
    /// SQLite was refused a lock.
    Lacked(Access),
    /// The result counts only if the submission succeeds.
    Submitted(Submission),
}

/// The operations that SQLite calls return `None` for a failure, and [`Pager::end`] returns its cause.
pub struct Pager {
    database: Arc<Database>,
    transaction: Option<Transaction>,
    lock: FileLock,
    lacked: Option<Access>,
    failure: Option<VfsError>,
    /// Whether SQLite has committed during this statement, or has tried to.
    pub has_committed: bool,
}

struct Transaction {
    reader: SnapshotReader,
    turn: Option<Turn>,
    started: Instant,
    /// The changes that SQLite has committed during this statement.
    committed: Changes,
    /// The writes since then. They include those of rollbacks.
    written: Changes,
    /// If this is set, it has the pages, and the changes above have only the sizes.
    large: Option<Box<LargeTransaction>>,
}

impl Pager {
    pub fn new(database: Arc<Database>) -> Self {
        Self {
            database,
            transaction: None,
            lock: FileLock::None,
            lacked: None,
            failure: None,
            has_committed: false,
        }
    }

    /// The access that the open transaction has.
    pub fn access(&self) -> Option<Access> {
        self.transaction.as_ref().map(|open| if open.turn.is_some() { Access::Write } else { Access::Read })
    }

    /// Begins a statement.
    pub fn begin(&mut self, grant: Option<Grant>) {
        (self.lacked, self.failure, self.has_committed) = (None, None, false);
        self.resume(grant);
        let Some(open) = self.transaction.as_mut().filter(|open| open.turn.is_some()) else { return };
        match &open.large {
            Some(large) => large.set_paused(false),
            None => {
                open.large =
                    LargeTransaction::begin(&self.database, open.reader.snapshot.position.head.version);
            }
        }
    }

    fn resume(&mut self, grant: Option<Grant>) {
        let Some(open) = &mut self.transaction else {
            self.transaction = grant.map(Transaction::new);
            return;
        };
        if let Some(turn) = &open.turn {
            turn.set_paused(false);
        } else {
            // A transaction that has read can write only if nothing has changed since.
            let position = open.reader.snapshot.position;
            open.turn =
                grant.filter(|grant| grant.snapshot.position == position).and_then(|grant| grant.turn);
        }
    }

    /// Ends a statement. After an error, the transaction is abandoned.
    pub fn end(&mut self) -> Result<End, VfsError> {
        let (transaction, end) = (self.transaction.take(), self.lacked.map_or(End::Complete, End::Lacked));
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let Some(mut open) = transaction else { return Ok(end) };
        let large = open.large.take_if(|large| large.has_committed());
        let must_submit = large.is_some() || !open.committed.is_empty() || !open.reader.snapshot.is_settled;
        if self.lock == FileLock::None {
            // The next batch can be changed in place once no snapshot has it.
            drop(open.reader);
            return Ok(match (open.turn.filter(|_| must_submit), large) {
                (Some(turn), Some(large)) => End::Submitted(large.submit(turn, open.committed.page_count)?),
                (Some(turn), None) => End::Submitted(turn.submit(open.committed)),
                (None, _) => end,
            });
        }
        if must_submit {
            return Err(VfsError::Invalid("a call cannot both end a transaction and begin one".into()));
        }
        if self.lock == FileLock::Read {
            (open.turn, open.large) = (None, None);
        }
        if let Some(large) = &open.large {
            large.set_paused(true);
        }
        if let Some(turn) = &open.turn {
            turn.set_paused(true);
        }
        self.transaction = Some(open);
        Ok(end)
    }

    /// Gives up the turn and the changes. All further reads and writes of the transaction fail at once.
    pub fn abandon(&mut self) {
        self.transaction = None;
    }

    /// `None` if the client keeps all in memory.
    pub fn temporary_file(&self) -> Option<ScratchFile> {
        Some(ScratchFile::new(
            self.database.maintenance.as_ref()?.scratch.clone(),
            self.database.host.clone(),
        ))
    }

    /// Makes the statement fail, and abandons its transaction then.
    pub fn fail(&mut self, error: VfsError) {
        self.failure.get_or_insert(error);
    }

    pub fn schema_cookie(&mut self) -> Option<[u8; 4]> {
        let mut cookie = [0; 4];
        self.read(&mut cookie, SCHEMA_COOKIE).map(|_| cookie)
    }

    /// Returns whether the lock was granted.
    pub fn lock(&mut self, lock: FileLock) -> bool {
        let needed = if lock == FileLock::Write { Access::Write } else { Access::Read };
        if self.access() < Some(needed) {
            self.lacked = self.lacked.max(Some(needed));
            return false;
        }
        self.lock = self.lock.max(lock);
        true
    }

    /// Writes that were not committed have been rolled back.
    pub fn unlock(&mut self, lock: FileLock) {
        self.lock = self.lock.min(lock);
        if let Some(open) = self.transaction.as_mut().filter(|_| lock < FileLock::Write) {
            open.truncate(0);
            open.written.page_count = open.committed.page_count;
        }
    }

    /// In bytes.
    pub fn size(&self) -> Option<u64> {
        self.transaction.as_ref().map(|open| u64::from(open.written.page_count) * PAGE_BYTES as u64)
    }

    /// Fills `buffer`, with zeros beyond the end. Returns whether all of it is within the file.
    pub fn read(&mut self, buffer: &mut [u8], offset: u64) -> Option<bool> {
        let is_complete = offset + buffer.len() as u64 <= self.size()?;
        self.try_to(|open, database| {
            let (mut content, mut done) = ([0; PAGE_BYTES], 0);
            while done < buffer.len() {
                let (number, start) = locate(offset + done as u64);
                let length = (PAGE_BYTES - start).min(buffer.len() - done);
                open.read(database, number, &mut content)?;
                buffer[done..done + length].copy_from_slice(&content[start..start + length]);
                done += length;
            }
            Ok(is_complete)
        })
    }

    pub fn write(&mut self, content: &[u8], offset: u64) -> Option<()> {
        self.try_to(|open, database| {
            let (Ok(content), (number, 0)) = (<&[u8; PAGE_BYTES]>::try_from(content), locate(offset)) else {
                return Err(wrong_page_size());
            };
            open.write(database, number, content)
        })
    }

    pub fn truncate(&mut self, size: u64) -> Option<()> {
        self.try_to(|open, _| {
            let (next, 0) = locate(size) else { return Err(wrong_page_size()) };
            open.truncate(next - 1);
            Ok(())
        })
    }

    /// For `SQLITE_FCNTL_COMMIT_PHASETWO`. A sync would not do: a rollback syncs, too, and `VACUUM` truncates afterwards.
    pub fn commit(&mut self) -> Option<()> {
        self.has_committed = true;
        self.try_to(|open, database| {
            if !open.written.is_empty() || open.large.as_ref().is_some_and(|large| large.has_written()) {
                open.check_time(database)?;
                if let Some(large) = &mut open.large {
                    large.commit(open.written.page_count)?;
                }
                let next = Changes::none(open.written.page_count);
                open.committed.merge(std::mem::replace(&mut open.written, next));
            }
            Ok(())
        })
    }

    fn try_to<T>(
        &mut self,
        operation: impl FnOnce(&mut Transaction, &Arc<Database>) -> Result<T, VfsError>,
    ) -> Option<T> {
        let open = self.transaction.as_mut().filter(|_| self.failure.is_none())?;
        operation(open, &self.database).map_err(|error| self.failure = Some(error)).ok()
    }
}

impl Transaction {
    fn new(Grant { snapshot, turn }: Grant) -> Self {
        let none = Changes::none(snapshot.page_count());
        let (reader, started) = (SnapshotReader::new(snapshot), Instant::now());
        Self { reader, turn, started, committed: none.clone(), written: none, large: None }
    }

    fn read(
        &mut self,
        database: &Arc<Database>,
        number: u32,
        content: &mut [u8; PAGE_BYTES],
    ) -> Result<(), VfsError> {
        self.check_time(database)?;
        let stored = match self.written.pages.get(&number).or_else(|| self.committed.pages.get(&number)) {
            Some(changed) => Some(changed.page.clone()),
            None if number > self.written.page_count => None,
            None => match &mut self.large {
                Some(large) => large.read(&mut self.reader, number)?,
                None => self.reader.page(database, number)?,
            },
        };
        match stored {
            // The store's copy may be intact.
            Some(stored) => page::decode(&stored, content).inspect_err(|_| database.cache.clear_all())?,
            None => content.fill(0),
        }
        Ok(())
    }

    fn write(
        &mut self,
        database: &Database,
        number: u32,
        content: &[u8; PAGE_BYTES],
    ) -> Result<(), VfsError> {
        let page = page::encode(number, content);
        self.written.page_count = self.written.page_count.max(number);
        if let Some(large) = &mut self.large {
            return large.write(&page);
        }
        let counted = CountedPage::new(&*database.host, page.clone()).or_else(|| {
            database.cache.clear_all();
            CountedPage::new(&*database.host, page)
        });
        self.written.pages.insert(number, counted.ok_or(VfsError::OutOfMemory)?);
        if self.written.pages.len() + self.committed.pages.len() > MAX_TRANSACTION_PAGES {
            return Err(VfsError::TooLarge);
        }
        Ok(())
    }

    fn truncate(&mut self, page_count: u32) {
        self.written.truncate(page_count);
        if let Some(large) = &mut self.large {
            large.truncate(page_count);
        }
    }

    fn check_time(&self, database: &Database) -> Result<(), VfsError> {
        let limit = if database.maintenance.is_some() { MAINTENANCE_TIMEOUT } else { TRANSACTION_TIMEOUT };
        if self.started.elapsed() > limit { Err(VfsError::TooLong(limit)) } else { Ok(()) }
    }
}

/// The page that has the byte at `offset`, and the byte's offset in it.
fn locate(offset: u64) -> (u32, usize) {
    let number = u32::try_from(offset / PAGE_BYTES as u64 + 1).unwrap_or(u32::MAX);
    (number, (offset % PAGE_BYTES as u64) as usize)
}

fn wrong_page_size() -> VfsError {
    VfsError::Invalid(format!("the database does not have pages of {PAGE_BYTES} bytes; export and import it"))
}
