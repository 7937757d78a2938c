//! Builds a batch that changes a database.

use bytes::Bytes;
use naru_data_client::{
    Error, Id, UnixMillis,
    databases::{Head, Page, Version},
};
use naru_store::{Condition, DataBatch, Usage};

use super::{
    database::Database,
    layout::{
        self, CATALOG, DatabaseState, Draft, EVERY_PASS, Entry, Origin, PageKey, Point, Replaced, Table,
    },
};
use crate::rows::{decode, encode};

/// A further mark makes the oldest an ordinary version.
pub const MAX_MARKS: usize = 64;
/// An import or restore has no parent, so only its receipt keeps a duplicate from being applied again.
const MAX_RECEIPTS: usize = 256;

/// A batch that applies only if the database's state, and the draft that it continues, are as they were read.
pub struct Edit<'a> {
    database: &'a Database,
    now: UnixMillis,
    state: DatabaseState,
    batch: DataBatch,
}

impl<'a> Edit<'a> {
    pub fn new(database: &'a Database, now: UnixMillis) -> Self {
        let mut batch = database.batch();
        database.expect_unchanged(&mut batch);
        Self { database, now, state: database.state, batch }
    }

    /// Continues the `stored` draft, or begins one. A new draft has no row until it is [saved](Self::save).
    pub fn draft(&mut self, stored: Option<&Draft>, commit: Id, origin: Origin) -> Draft {
        if let Some(draft) = stored {
            let key = Table::Drafts.key(&[draft.number]);
            self.batch.expect(&self.database.space, key.clone(), Condition::Equals(encode(draft)));
            self.batch.delete(&self.database.space, key);
            return Draft { touched: self.now, ..draft.clone() };
        }
        let number = self.next_number();
        Draft {
            number,
            commit,
            origin,
            generation: if origin.parent().is_some() { self.state.current.generation } else { number },
            parts: 0,
            lists: 0,
            pages: 0,
            bytes: 0,
            last_page: 0,
            truncation: None,
            touched: self.now,
            is_abandoned: false,
        }
    }

    /// Adds pages to a draft, and tombstones for the pages `truncated`.
    pub fn add(&mut self, draft: &mut Draft, pages: &[Page], truncated: &[u32]) -> Result<(), Error> {
        let (space, generation, number) = (&self.database.space, draft.generation, draft.number);
        let key = |page, is_tombstone| PageKey { generation, page, number, is_tombstone }.encode();
        for page in pages {
            let key = key(page.number, false);
            // A page that is sent again replaces its row, and must not count twice.
            if page.number <= draft.last_page {
                let old =
                    self.database.page_rows(generation, page.number, number, number)?.next().transpose()?;
                draft.bytes = draft.bytes.saturating_sub(old.map_or(0, |row| row.usage_bytes()));
            }
            draft.bytes += Usage::row_bytes(key.len(), page.data.len());
            draft.last_page = draft.last_page.max(page.number);
            self.batch.put(space, key, page.data.0.clone());
        }
        for page in truncated {
            self.batch.put(space, key(*page, true), Bytes::new());
        }
        draft.pages += pages.len() as u64;
        // The first version of a generation replaces no rows, so it needs no list.
        if draft.origin.parent().is_some() && !(pages.is_empty() && truncated.is_empty()) {
            let list: Vec<_> =
                pages.iter().map(|page| page.number).chain(truncated.iter().copied()).collect();
            self.batch.put(space, Table::Lists.key(&[generation, number, draft.lists]), encode(&list));
            draft.lists += 1;
        }
        Ok(())
    }

    /// Keeps the draft, and its pages invisible.
    pub fn save(&mut self, draft: &Draft) {
        self.batch.put(&self.database.space, Table::Drafts.key(&[draft.number]), encode(draft));
    }

    /// Makes the draft the head. `lineage` is for an import or a restore.
    pub fn publish(&mut self, draft: &Draft, page_count: u32, lineage: Id) -> Result<Head, Error> {
        let reason = match draft.origin {
            Origin::Transaction(_) => {
                let version = Version { number: draft.number, commit: draft.commit };
                let head = Head { version, page_count, lineage: self.state.current.head.lineage };
                self.move_head(head, draft.generation);
                return Ok(head);
            }
            Origin::Import => "before an import".to_owned(),
            Origin::Restore { source, .. } => format!("before the restore of version {}", source.number),
        };
        self.mark(&reason)?;
        // Transactions may have passed the draft's number.
        let head = Head {
            version: Version { number: self.next_number(), commit: draft.commit },
            page_count,
            lineage,
        };
        self.move_head(head, draft.generation);
        let mut receipts = receipts(self.database)?;
        receipts.insert(0, head);
        receipts.truncate(MAX_RECEIPTS);
        self.batch.put(&CATALOG, Entry::Receipts.key(&self.database.space), encode(&receipts));
        Ok(head)
    }

    /// Marks the head, unless it is empty.
    pub fn mark(&mut self, reason: &str) -> Result<(), Error> {
        let (space, current) = (&self.database.space, self.state.current);
        if current.head.page_count == 0 {
            return Ok(());
        }
        let mut others = self.database.marks()?;
        others.retain(|number| *number != current.number());
        for number in others.iter().rev().skip(MAX_MARKS - 1) {
            self.batch.delete(space, Table::Marks.key(&[*number]));
            self.batch.put(space, Table::Expiries.key(&[0, *number]), Bytes::new());
        }
        self.batch.put(space, Table::Marks.key(&[current.number()]), encode(&reason));
        Ok(())
    }

    /// Makes an empty version the head, and all others unreadable. The collector frees their rows.
    pub fn delete(&mut self, id: Id) {
        let number = self.next_number();
        self.move_head(Head { version: Version { number, commit: id }, page_count: 0, lineage: id }, number);
        self.state.floor = number;
    }

    pub fn reserve(&mut self, commit: Id) {
        self.state.reserve(commit, self.now);
    }

    pub fn release(&mut self) {
        self.state.reservation = None;
    }

    pub fn finish(mut self) -> Result<DataBatch, Error> {
        self.batch.put(&CATALOG, Entry::Head.key(&self.database.space), encode(&self.state));
        let key = layout::schedule_key(EVERY_PASS, &self.database.space);
        if self.database.catalog_row(&key)?.is_some() {
            self.batch.expect(&CATALOG, key, Condition::Present);
        } else {
            self.batch.put(&CATALOG, key, Bytes::new());
        }
        Ok(self.batch)
    }

    fn next_number(&mut self) -> u64 {
        self.state.last_number += 1;
        self.state.last_number
    }

    fn move_head(&mut self, head: Head, generation: u64) {
        let replaced = Replaced { point: self.state.current, next: head.version, time: self.now };
        self.batch.put(
            &self.database.space,
            Table::Versions.key(&[replaced.point.number()]),
            encode(&replaced),
        );
        self.state.current = Point { head, generation, time: self.now };
        self.release();
    }
}

/// The heads that the latest imports and restores have made, newest first.
pub fn receipts(database: &Database) -> Result<Vec<Head>, Error> {
    let stored = database.catalog_row(&Entry::Receipts.key(&database.space))?;
    stored.map_or(Ok(Vec::new()), |stored| decode(&stored))
}
