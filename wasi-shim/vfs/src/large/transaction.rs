//! The pages of a transaction that writes, and may become large.

use std::{collections::HashSet, sync::Arc};

use naru_data_client::databases::{MAX_PAGES, Page, Version};

use super::{committer::Committer, page_file::PageFile};
use crate::{
    Database, VfsError,
    changes::{Changes, CountedPage},
    database::{Submission, Turn},
    reader::SnapshotReader,
};

/// After this many reads, a transaction downloads whole windows, and keeps them. It then needs at most one request for each
/// MiB, however often and in whichever order it reads. Rebuilding a fragmented table would need one for each page.
const MAX_CACHED_READS: usize = 4096;
const WINDOW: u32 = MAX_PAGES as u32;

/// Dropping it rolls back.
pub struct LargeTransaction {
    database: Arc<Database>,
    /// As those of the pager.
    committed: PageFile,
    written: PageFile,
    cached_reads: usize,
    downloaded: PageFile,
    /// The first page of each window in `downloaded`.
    windows: HashSet<u32>,
    committer: Committer,
}

impl LargeTransaction {
    /// `None` if the client has no [`super::Maintenance`]. The snapshot of `parent` must be settled.
    pub fn begin(database: &Arc<Database>, parent: Version) -> Option<Box<Self>> {
        let scratch = &database.maintenance.as_ref()?.scratch;
        let file = || PageFile::new(scratch.clone(), database.host.clone());
        Some(Box::new(Self {
            database: database.clone(),
            committed: file(),
            written: file(),
            cached_reads: 0,
            downloaded: file(),
            windows: HashSet::new(),
            committer: Committer::start(database, parent),
        }))
    }

    /// `None` if the page was never written.
    pub fn read(&mut self, reader: &mut SnapshotReader, number: u32) -> Result<Option<Page>, VfsError> {
        for changes in [&self.written, &self.committed] {
            if let Some(page) = changes.get(number)? {
                return Ok(Some(page));
            }
        }
        self.record_progress()?;
        if self.cached_reads < MAX_CACHED_READS {
            self.cached_reads += 1;
            return reader.page(&self.database, number);
        }
        let (head, first) = (reader.snapshot.position.head, (number - 1) / WINDOW * WINDOW + 1);
        if number <= head.page_count && !self.windows.contains(&first) {
            for page in
                self.database.read(head.version, (first..=head.page_count).take(MAX_PAGES).collect())?
            {
                self.downloaded.insert(&page)?;
            }
            self.windows.insert(first);
        }
        self.downloaded.get(number)
    }

    pub fn write(&mut self, page: &Page) -> Result<(), VfsError> {
        self.written.insert(page)?;
        self.record_progress()
    }

    /// Drops the uncommitted pages after this one.
    pub fn truncate(&mut self, page_count: u32) {
        self.written.truncate(page_count);
    }

    pub fn has_written(&self) -> bool {
        self.written.count() > 0
    }

    pub fn has_committed(&self) -> bool {
        self.committed.count() > 0
    }

    /// Takes SQLite's commit.
    pub fn commit(&mut self, page_count: u32) -> Result<(), VfsError> {
        self.committed.append(&mut self.written)?;
        self.committed.truncate(page_count);
        Ok(())
    }

    /// Reports whether the transaction is between two statements.
    pub fn set_paused(&self, is_paused: bool) {
        self.committer.set_paused(is_paused);
    }

    /// Sends the committed pages to the store.
    pub fn submit(self, turn: Turn, page_count: u32) -> Result<Submission, VfsError> {
        if self.committer.decide_to_reserve(self.committed.count() > MAX_PAGES) {
            return Ok(self.committer.upload(turn, self.committed, page_count));
        }
        let mut changes = Changes::none(page_count);
        for page in self.committed.part(0)? {
            let counted = CountedPage::new(&*self.database.host, page).ok_or(VfsError::OutOfMemory)?;
            changes.pages.insert(counted.page.number, counted);
        }
        Ok(turn.submit(changes))
    }

    fn record_progress(&self) -> Result<(), VfsError> {
        let read = self.cached_reads.max(self.downloaded.count());
        self.committer.record(read, self.committed.count() + self.written.count())
    }
}
