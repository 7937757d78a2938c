//! Pages in a temporary file, in their stored form.

use std::{collections::BTreeMap, sync::Arc};

use naru_data_client::databases::{MAX_PAGES, MAX_STORED_PAGE_BYTES, Page};

use super::scratch::{Scratch, ScratchFile};
use crate::{HeldBytes, Host, VfsError};

/// The memory for an entry of the index, and the entries that are counted at once.
const SLOT_BYTES: usize = 40;
const COUNTED_SLOTS: usize = 1024;

/// Its methods block.
pub struct PageFile {
    file: ScratchFile,
    slots: BTreeMap<u32, Slot>,
    host: Arc<dyn Host>,
    held: Vec<HeldBytes>,
}

#[derive(Clone, Copy)]
struct Slot {
    offset: u64,
    capacity: u16,
    length: u16,
}

impl PageFile {
    pub fn new(scratch: Arc<Scratch>, host: Arc<dyn Host>) -> Self {
        Self { file: ScratchFile::new(scratch, host.clone()), slots: BTreeMap::new(), host, held: Vec::new() }
    }

    pub fn count(&self) -> usize {
        self.slots.len()
    }

    pub fn get(&self, number: u32) -> Result<Option<Page>, VfsError> {
        self.slots.get(&number).map(|slot| self.read(number, *slot)).transpose()
    }

    /// The pages for one request that follow the page `after`.
    pub fn part(&self, after: u32) -> Result<Vec<Page>, VfsError> {
        self.slots
            .range(after + 1..)
            .take(MAX_PAGES)
            .map(|(number, slot)| self.read(*number, *slot))
            .collect()
    }

    pub fn insert(&mut self, page: &Page) -> Result<(), VfsError> {
        if self.slots.len() >= self.held.len() * COUNTED_SLOTS {
            self.held.push(self.host.hold(COUNTED_SLOTS * SLOT_BYTES).ok_or(VfsError::OutOfMemory)?);
        }
        let (offset, length) = (self.file.size(), page.data.len() as u16);
        let slot = match self.slots.get(&page.number) {
            Some(slot) if length <= slot.capacity => Slot { length, ..*slot },
            Some(_) => {
                // With the largest size, it never moves again.
                self.file.write(&[0; MAX_STORED_PAGE_BYTES], offset)?;
                Slot { offset, capacity: MAX_STORED_PAGE_BYTES as u16, length }
            }
            None => Slot { offset, capacity: length, length },
        };
        self.file.write(&page.data, slot.offset)?;
        self.slots.insert(page.number, slot);
        Ok(())
    }

    /// Moves the pages of a later transaction into this file.
    pub fn append(&mut self, later: &mut Self) -> Result<(), VfsError> {
        if self.slots.is_empty() {
            std::mem::swap(self, later);
        }
        for (number, slot) in &later.slots {
            self.insert(&later.read(*number, *slot)?)?;
        }
        later.truncate(0);
        Ok(())
    }

    pub fn truncate(&mut self, page_count: u32) {
        drop(self.slots.split_off(&page_count.saturating_add(1)));
        if self.slots.is_empty() {
            self.file.truncate(0);
        }
    }

    fn read(&self, number: u32, slot: Slot) -> Result<Page, VfsError> {
        let mut data = vec![0; slot.length.into()];
        self.file.read(&mut data, slot.offset)?;
        Ok(Page { number, data: data.into() })
    }
}
