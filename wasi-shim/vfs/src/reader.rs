//! Finds the pages of a snapshot.

use std::{collections::HashMap, sync::Arc};

use naru_data_client::databases::{MAX_PAGES, Page};

use crate::{Database, VfsError, cache::MAX_OUTDATED, changes::CountedPage, protocol::Snapshot};

/// The most neighbouring pages that a miss fetches.
const MAX_WINDOW: u32 = 128;
/// The pages that a scan may skip, such as those of an index, and still count as one.
const MAX_GAP: u32 = 8;

const _: () = assert!(MAX_WINDOW as usize + MAX_OUTDATED <= MAX_PAGES);

pub struct SnapshotReader {
    pub snapshot: Snapshot,
    /// The last miss, and the number of pages that were fetched around it.
    last_miss: Option<(u32, u32)>,
    /// The last response. The cache may be too small for it, and does not take the pages of an old version.
    fetched: HashMap<u32, Arc<CountedPage>>,
}

impl SnapshotReader {
    pub fn new(snapshot: Snapshot) -> Self {
        Self { snapshot, last_miss: None, fetched: HashMap::new() }
    }

    /// `None` if the page was never written. Blocks on a miss.
    pub fn page(&mut self, database: &Arc<Database>, number: u32) -> Result<Option<Page>, VfsError> {
        let Snapshot { position, unconfirmed, .. } = &self.snapshot;
        if let Some(changed) = unconfirmed.iter().rev().find_map(|changes| changes.pages.get(&number)) {
            return Ok(Some(changed.page.clone()));
        }
        if number > position.head.page_count {
            return Ok(None);
        }
        match database.cache.get(*position, number).or_else(|| self.fetched.get(&number).cloned()) {
            Some(found) => Ok(Some(found.page.clone())),
            None => self.fetch(database, number),
        }
    }

    fn fetch(&mut self, database: &Arc<Database>, number: u32) -> Result<Option<Page>, VfsError> {
        let window = match self.last_miss {
            Some((last, window)) if number.abs_diff(last) <= window + MAX_GAP => (window * 4).min(MAX_WINDOW),
            _ => 1,
        };
        self.last_miss = Some((number, window));
        self.fetched.clear();
        // Aligned windows serve scans in both directions.
        let (position, first) = (self.snapshot.position, (number - 1) / window * window + 1);
        let mut numbers = database.cache.missing(position, first..first + window);
        numbers.push(number);
        numbers.sort_unstable();
        numbers.dedup();
        let pages = database.read(position.head.version, numbers)?;
        let wanted = pages.iter().find(|page| page.number == number).cloned();
        let counted = pages.into_iter().map_while(|page| CountedPage::new(&*database.host, page));
        self.fetched.extend(counted.map(|counted| (counted.page.number, counted)));
        database.cache.fill(position, self.fetched.values());
        Ok(wanted)
    }
}
