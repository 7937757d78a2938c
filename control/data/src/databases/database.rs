//! One database in one view of the store.

use std::sync::Arc;

use bytes::Bytes;
use naru_data_client::{
    Error, UnixMillis,
    databases::{Head, Page, Version},
};
use naru_store::{DataBatch, DataRow, DataView, Usage};
use serde::de::DeserializeOwned;

use super::layout::{self, CATALOG, DatabaseState, Draft, Entry, PageKey, Point, Replaced, Table};
use crate::rows::{decode, unavailable};

/// All methods read from the same state of the store, which may be stale.
pub struct Database {
    pub view: DataView,
    pub namespace: Arc<str>,
    pub space: Arc<str>,
    pub state: DatabaseState,
    stored_state: Option<Bytes>,
}

/// Reads the pages of one version.
pub struct PageReader<'a> {
    database: &'a Database,
    point: Point,
    /// The numbers of drafts, whose rows belong to no version.
    hidden: Vec<u64>,
}

/// A page of one version, compared with that of another.
pub enum Difference {
    None,
    Absent,
    Page(Page),
}

impl Database {
    pub fn load(view: DataView, namespace: &Arc<str>, space: &Arc<str>) -> Result<Self, Error> {
        let stored_state = view.get(namespace, &CATALOG, &Entry::Head.key(space)).map_err(unavailable)?;
        let state = stored_state.as_deref().map(decode).transpose()?.unwrap_or_default();
        Ok(Self { view, namespace: namespace.clone(), space: space.clone(), state, stored_state })
    }

    /// `OWNER/LABEL`, for messages.
    pub fn name(&self) -> &str {
        self.space.split_once('/').map_or("", |(_, name)| name)
    }

    pub fn head(&self) -> Head {
        self.state.current.head
    }

    /// An empty batch without a quota.
    pub fn batch(&self) -> DataBatch {
        DataBatch::new(&self.namespace, None)
    }

    /// Makes `batch` fail if the head has moved, or a draft was begun.
    pub fn expect_unchanged(&self, batch: &mut DataBatch) {
        batch.expect_unchanged(&CATALOG, Entry::Head.key(&self.space), self.stored_state.clone());
    }

    pub fn usage(&self) -> Result<Usage, Error> {
        self.view.usage(&self.namespace, &self.space).map_err(unavailable)
    }

    pub fn catalog_row(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.view.get(&self.namespace, &CATALOG, key).map_err(unavailable)
    }

    /// The rows whose keys begin with fields between `from` and `through`, inclusive.
    pub fn rows(
        &self,
        table: Table,
        from: &[u64],
        through: &[u64],
    ) -> Result<impl DoubleEndedIterator<Item = Result<DataRow, Error>> + use<>, Error> {
        let (start, mut end) = (table.key(from), table.key(through));
        // This is longer than the fields of any key.
        end.extend([u8::MAX; 25]);
        if end < start {
            end.clone_from(&start);
        }
        let rows = self.view.range(&self.namespace, &self.space, start..end).map_err(unavailable)?;
        Ok(rows.map(|row| row.map_err(unavailable)))
    }

    /// The rows of a page that have numbers between `from` and `through`, inclusive.
    pub fn page_rows(
        &self,
        generation: u64,
        page: u32,
        from: u64,
        through: u64,
    ) -> Result<impl DoubleEndedIterator<Item = Result<DataRow, Error>> + use<>, Error> {
        let page = page.into();
        self.rows(Table::Pages, &[generation, page, 2 * from], &[generation, page, 2 * through + 1])
    }

    /// The replaced versions that have numbers between `from` and `through`, inclusive.
    pub fn versions(
        &self,
        from: u64,
        through: u64,
    ) -> Result<impl DoubleEndedIterator<Item = Result<Replaced, Error>> + use<>, Error> {
        Ok(self.rows(Table::Versions, &[from], &[through])?.map(|row| value(&row?)))
    }

    pub fn replaced(&self, number: u64) -> Result<Option<Replaced>, Error> {
        let stored = self.view.get(&self.namespace, &self.space, &Table::Versions.key(&[number]));
        stored.map_err(unavailable)?.as_deref().map(decode).transpose()
    }

    /// A version that can be read, and the time at which it was replaced.
    pub fn find(&self, version: Version) -> Result<Option<(Point, Option<UnixMillis>)>, Error> {
        if version == self.head().version {
            return Ok(Some((self.state.current, None)));
        }
        let is_it =
            |kept: &Replaced| kept.point.head.version == version && version.number >= self.state.floor;
        Ok(self.replaced(version.number)?.filter(is_it).map(|kept| (kept.point, Some(kept.time))))
    }

    /// The error for a version that [`Self::find`] does not find.
    pub fn expired(&self, version: Version) -> Error {
        Error::Expired(format!("version {} of the database {} is not kept", version.number, self.name()))
    }

    pub fn drafts(&self) -> Result<Vec<Draft>, Error> {
        self.rows(Table::Drafts, &[], &[])?.map(|row| value(&row?)).collect()
    }

    /// Whether a draft can never be committed.
    pub fn is_doomed(&self, draft: &Draft) -> bool {
        draft.is_abandoned
            || draft.number < self.state.floor
            || draft.origin.parent().is_some_and(|parent| parent != self.head().version)
    }

    /// Whether a draft is that of an import, a restore or a large transaction.
    pub fn may_overdraw(&self, draft: &Draft) -> bool {
        let is_reserved =
            self.state.reservation.is_some_and(|reservation| reservation.commit == draft.commit);
        !self.is_doomed(draft) && (is_reserved || !draft.origin.is_transaction())
    }

    /// The numbers of the marked versions, in ascending order.
    pub fn marks(&self) -> Result<Vec<u64>, Error> {
        self.rows(Table::Marks, &[], &[])?.map(|row| Ok(layout::field(row?.key(), 0))).collect()
    }

    /// `point` must be a version of this view.
    pub fn reader(&self, point: Point) -> Result<PageReader<'_>, Error> {
        let hidden = self.rows(Table::Drafts, &[], &[])?.map(|row| Ok(layout::field(row?.key(), 0)));
        Ok(PageReader { database: self, point, hidden: hidden.collect::<Result<_, Error>>()? })
    }
}

impl PageReader<'_> {
    /// The pages among `numbers` that the version has.
    pub fn read(&self, numbers: impl IntoIterator<Item = u32>) -> Result<Vec<Page>, Error> {
        let mut pages = Vec::new();
        for number in numbers {
            if let Some(row) = self.row(number)? {
                pages.push(Page { number, data: row.value().map_err(unavailable)?.into() });
            }
        }
        Ok(pages)
    }

    /// The version's pages after the page `after`. It looks at up to `limit` pages that have rows, and also returns the last
    /// of these if there may be more.
    pub fn numbers_after(&self, mut after: u32, limit: usize) -> Result<(Vec<u32>, Option<u32>), Error> {
        let (generation, end) = (self.point.generation, self.point.head.page_count.into());
        let mut numbers = Vec::new();
        for _ in 0..limit {
            let from = [generation, u64::from(after) + 1];
            let Some(row) = self.database.rows(Table::Pages, &from, &[generation, end])?.next() else {
                return Ok((numbers, None));
            };
            after = PageKey::decode(row?.key()).page;
            numbers.extend(self.row(after)?.map(|_| after));
        }
        Ok((numbers, Some(after)))
    }

    /// Compares a page with that of `other`.
    pub fn difference(&self, other: &Self, number: u32) -> Result<Difference, Error> {
        let (row, other_row) = match (self.row(number)?, other.row(number)?) {
            (None, None) => return Ok(Difference::None),
            (None, Some(_)) => return Ok(Difference::Absent),
            (Some(row), other_row) => (row, other_row),
        };
        let is_shared = other_row.as_ref().is_some_and(|other_row| other_row.key() == row.key());
        if is_shared && self.database.space == other.database.space {
            return Ok(Difference::None);
        }
        let data = row.value().map_err(unavailable)?;
        if other_row.map(|row| row.value()).transpose().map_err(unavailable)?.as_ref() == Some(&data) {
            return Ok(Difference::None);
        }
        Ok(Difference::Page(Page { number, data: data.into() }))
    }

    fn row(&self, page: u32) -> Result<Option<DataRow>, Error> {
        if page > self.point.head.page_count {
            return Ok(None);
        }
        for row in self.database.page_rows(self.point.generation, page, 0, self.point.number())?.rev() {
            let row = row?;
            let key = PageKey::decode(row.key());
            if !self.hidden.contains(&key.number) {
                return Ok((!key.is_tombstone).then_some(row));
            }
        }
        Ok(None)
    }
}

pub fn value<T: DeserializeOwned>(row: &DataRow) -> Result<T, Error> {
    decode(&row.value().map_err(unavailable)?)
}
