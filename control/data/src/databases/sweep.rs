//! Deletes the page rows that no version has, in bounded batches. No other module deletes pages.

use std::collections::BTreeSet;

use naru_data_client::Error;
use naru_store::{Condition, DataBatch};
use serde::{Deserialize, Serialize};

use super::{
    batch_sizes::SIZES,
    database::{Database, value},
    layout::{self, Draft, PageKey, Table},
};
use crate::rows::encode;

/// The work that remains after versions were dropped.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Sweep {
    /// No version of this generation is left.
    Generation(u64),
    Gap(Gap),
}

/// The numbers after one kept version, up to and with the next. Of a page's rows in a gap, only the newest is in any version.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Gap {
    pub generation: u64,
    /// 0 if the generation has no earlier version.
    pub first: u64,
    pub last: u64,
    /// The number and part of the next list. A page can have several rows only if a list after the first dropped version names
    /// it, so the lists before that are never read.
    pub next_list: (u64, u64),
}

impl Sweep {
    /// Adds the next deletions to `batch`, and returns the work that remains.
    ///
    /// *Assumptions:* the database has no doomed draft, so all rows up to the head's number are committed.
    pub fn advance(self, database: &Database, batch: &mut DataBatch) -> Result<Option<Self>, Error> {
        match self {
            Self::Generation(generation) => Ok((!purge(database, generation, batch)?).then_some(self)),
            Self::Gap(gap) => Ok(gap.compact(database, batch)?.map(Self::Gap)),
        }
    }
}

impl Gap {
    fn compact(self, database: &Database, batch: &mut DataBatch) -> Result<Option<Self>, Error> {
        let (mut lists, mut pages, mut entries, mut rest) = (Vec::new(), BTreeSet::new(), 0, None);
        let from = [self.generation, self.next_list.0, self.next_list.1];
        for row in database.rows(Table::Lists, &from, &[self.generation, self.last])? {
            let row = row?;
            let list: Vec<u32> = value(&row)?;
            entries += list.len();
            if lists.len() == SIZES.lists || (entries > SIZES.entries && !lists.is_empty()) {
                rest = Some(Self {
                    next_list: (layout::field(row.key(), 1), layout::field(row.key(), 2)),
                    ..self
                });
                break;
            }
            pages.extend(list);
            lists.push(row.key().to_vec());
        }
        let Some(last_list) = lists.last().cloned() else { return Ok(None) };
        let (limit, mut merged) = (batch.ops.len() + SIZES.deletes, Vec::new());
        for page in pages {
            let mut rows = database.page_rows(self.generation, page, self.first, self.last)?.peekable();
            while let Some(row) = rows.next() {
                let row = row?;
                let key = PageKey::decode(row.key());
                // A tombstone goes last, and only when there is no earlier row to hide.
                if rows.peek().is_some() || (key.is_tombstone && self.first == 0) {
                    if batch.ops.len() == limit {
                        return Ok(Some(self));
                    }
                    batch.delete(&database.space, row.key().to_vec());
                } else if self.first > 0 && key.number <= layout::field(&last_list, 1) {
                    merged.push(page);
                }
            }
        }
        for key in lists {
            batch.delete(&database.space, key);
        }
        if !merged.is_empty() {
            batch.put(&database.space, last_list, encode(&merged));
        }
        Ok(rest)
    }
}

/// The next batch of a draft's deletion. The first makes its commit impossible, and the last removes the row that hides its pages.
pub fn discard(database: &Database, draft: &Draft) -> Result<DataBatch, Error> {
    let (mut batch, key) = (database.batch(), Table::Drafts.key(&[draft.number]));
    batch.expect(&database.space, key.clone(), Condition::Equals(encode(draft)));
    let is_complete = if draft.origin.parent().is_some() {
        delete_listed(database, draft, &mut batch)?
    } else {
        purge(database, draft.generation, &mut batch)?
    };
    if is_complete {
        batch.delete(&database.space, key);
    } else {
        batch.put(&database.space, key, encode(&Draft { is_abandoned: true, ..draft.clone() }));
    }
    Ok(batch)
}

/// Deletes rows of a draft that has a parent. Returns whether these are the last.
fn delete_listed(database: &Database, draft: &Draft, batch: &mut DataBatch) -> Result<bool, Error> {
    let fields = [draft.generation, draft.number];
    for list in database.rows(Table::Lists, &fields, &fields)? {
        if batch.ops.len() >= SIZES.deletes / 2 {
            return Ok(false);
        }
        let list = list?;
        for page in value::<Vec<u32>>(&list)? {
            for row in database.page_rows(draft.generation, page, draft.number, draft.number)? {
                batch.delete(&database.space, row?.key().to_vec());
            }
        }
        batch.delete(&database.space, list.key().to_vec());
    }
    Ok(true)
}

/// Deletes rows of a generation. Returns whether these are the last.
fn purge(database: &Database, generation: u64, batch: &mut DataBatch) -> Result<bool, Error> {
    let rows = |table| database.rows(table, &[generation], &[generation]);
    let mut rows = rows(Table::Pages)?.chain(rows(Table::Lists)?);
    for row in rows.by_ref().take(SIZES.deletes) {
        batch.delete(&database.space, row?.key().to_vec());
    }
    Ok(rows.next().is_none())
}
