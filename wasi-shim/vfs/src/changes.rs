//! Pages in memory, and the changes of transactions.

use std::{collections::BTreeMap, sync::Arc};

use naru_data_client::databases::Page;

use crate::host::{HeldBytes, Host};

/// The bytes that a page takes apart from its data: its allocations, and its entries in maps.
const PAGE_OVERHEAD: usize = 192;

/// A page in its stored form. It counts once, however many transactions and caches have it.
pub struct CountedPage {
    pub page: Page,
    _held: HeldBytes,
}

/// The pages that one or more transactions have written, and the size of the database after them.
#[derive(Clone, Default)]
pub struct Changes {
    pub pages: BTreeMap<u32, Arc<CountedPage>>,
    pub page_count: u32,
}

impl CountedPage {
    /// `None` if the page exceeds the host's memory.
    pub fn new(host: &dyn Host, page: Page) -> Option<Arc<Self>> {
        host.hold(page.data.len() + PAGE_OVERHEAD).map(|held| Arc::new(Self { page, _held: held }))
    }

    pub fn bytes(&self) -> usize {
        self.page.data.len() + PAGE_OVERHEAD
    }
}

impl Changes {
    /// No changes to a database of this size.
    pub fn none(page_count: u32) -> Self {
        Self { pages: BTreeMap::new(), page_count }
    }

    /// Every change writes page 1, which has the size.
    pub fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// Adds the changes of a later transaction.
    pub fn merge(&mut self, later: Self) {
        self.pages.extend(later.pages);
        self.truncate(later.page_count);
    }

    pub fn truncate(&mut self, page_count: u32) {
        drop(self.pages.split_off(&page_count.saturating_add(1)));
        self.page_count = page_count;
    }
}
