//! The names in a container: the WIT resource `stream-object-names`.

use std::{collections::VecDeque, sync::Arc};

use futures::TryStreamExt as _;
use naru_wasm_engine::HeldMemory;

use super::{
    backend::{BlobError, Pages},
    store::Blobs,
};
use crate::memory::{self, size_of_names};

pub struct Listing {
    blobs: Arc<Blobs>,
    pages: Pages,
    page: VecDeque<String>,
    /// The memory of the current page, and of the earlier ones that the last result came from.
    held: Vec<HeldMemory>,
    /// Repeated by all later calls, since names were lost.
    error: Option<String>,
}

impl Listing {
    pub fn new(blobs: Arc<Blobs>, pages: Pages) -> Self {
        Self { blobs, pages, page: VecDeque::new(), held: Vec::new(), error: None }
    }

    /// Up to `count` names, and whether they are the last.
    pub async fn read(&mut self, count: u64) -> Result<(Vec<String>, bool), String> {
        self.release_earlier_pages();
        let mut names = Vec::new();
        while self.has_more().await? && (names.len() as u64) < count {
            names.extend(self.page.pop_front());
        }
        Ok((names, self.page.is_empty()))
    }

    /// The number of skipped names, and whether they were the last.
    pub async fn skip(&mut self, count: u64) -> Result<(u64, bool), String> {
        let mut skipped = 0;
        while self.has_more().await? && skipped < count {
            self.release_earlier_pages();
            self.page.pop_front();
            skipped += 1;
        }
        Ok((skipped, self.page.is_empty()))
    }

    async fn has_more(&mut self) -> Result<bool, String> {
        if self.error.is_none() {
            self.error = self.fill_page().await.err().map(|error| self.blobs.report(error));
        }
        self.error.clone().map_or(Ok(!self.page.is_empty()), Err)
    }

    async fn fill_page(&mut self) -> Result<(), BlobError> {
        while self.page.is_empty() {
            let Some(names) = self.pages.try_next().await? else { break };
            self.held.push(memory::hold(&self.blobs.context.memory, size_of_names(&names))?);
            self.page = names.into();
        }
        Ok(())
    }

    fn release_earlier_pages(&mut self) {
        self.held.drain(..self.held.len().saturating_sub(1));
    }
}
