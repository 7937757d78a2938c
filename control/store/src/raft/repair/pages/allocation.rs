//! Decides which blocks of a file a commit uses. Freed pages keep their content, so only this tells an outdated leaf from a current one.
//!
//! A commit with quick repair saves redb's allocator, and so does closing the file. Pages that an earlier commit may still need count
//! as allocated there, and are listed in two other tables.

use std::{convert::Infallible, ops::ControlFlow};

use bytes::Bytes;

use super::{Item, PAGE_BYTES, Pages, REGION_BYTES, Root, Table, page_range, word};

pub const ALLOCATOR_TABLE: &str = "allocator_state";
const PENDING_TABLES: [&str; 2] = ["data_pages_unreachable", "system_pages_unreachable"];
/// The first byte of a key in [`ALLOCATOR_TABLE`]. A region's key goes on with its number.
const REGION: u8 = 3;
const TRANSACTION: u8 = 5;

/// A set of a file's blocks.
pub struct Blocks(Vec<bool>);

impl Blocks {
    /// Removes the blocks of the page with this number.
    pub fn remove_page(&mut self, number: u64) {
        let (offset, len) = page_range(number);
        self.set(offset, len, false);
    }

    /// Removes the first block at or after `offset`, and returns its offset.
    pub fn pop_from(&mut self, offset: u64) -> Option<u64> {
        let start = (offset / PAGE_BYTES) as usize;
        let index = start + self.0.get(start..)?.iter().position(|is_in| *is_in)?;
        self.0[index] = false;
        Some(index as u64 * PAGE_BYTES)
    }

    fn set(&mut self, offset: u64, len: u64, is_in: bool) {
        let [start, end] = [offset, offset + len].map(|at| self.0.len().min((at / PAGE_BYTES) as usize));
        self.0[start..end].fill(is_in);
    }

    /// Adds the allocated blocks of the region at `offset`. Its buddy `allocator` has a bitmap for each length of pages, in which
    /// a zero stands for a free page.
    fn add_region(&mut self, offset: u64, allocator: &[u8]) -> Option<()> {
        self.set(offset, word(allocator, 4)? as u64 * PAGE_BYTES, true);
        for (order, tree) in
            sections(allocator, 8, usize::from(*allocator.first()?) + 1)?.into_iter().enumerate()
        {
            // The levels before the last one only speed up redb's searches.
            let bitmap = sections(tree, 4, word(tree, 0)?)?.pop()?;
            let len = PAGE_BYTES.checked_shl(order as u32)?;
            for index in 0..word(bitmap, 0)? {
                if bitmap.get(4 + index / 8)? & (1 << (index % 8)) == 0 {
                    self.set(offset + index as u64 * len, len, false);
                }
            }
        }
        Some(())
    }
}

impl Pages {
    /// The blocks of the commit with these `system` tables. `None` if those are damaged, or lack the allocator.
    pub(super) fn used_blocks(&self, system: Root) -> Option<Blocks> {
        let mut blocks = Blocks(vec![false; (self.len / PAGE_BYTES) as usize]);
        for (key, allocator) in self.all_rows(&self.table_in(system, ALLOCATOR_TABLE)?)? {
            if key.first() == Some(&REGION) {
                blocks.add_region(PAGE_BYTES + word(&key, 1)? as u64 * REGION_BYTES, &allocator)?;
            }
        }
        for table in PENDING_TABLES.into_iter().filter_map(|name| self.table_in(system, name)) {
            for (_, list) in self.all_rows(&table)? {
                let (count, numbers) = list.split_first_chunk()?;
                for number in numbers.as_chunks().0.get(..usize::from(u16::from_le_bytes(*count)))? {
                    blocks.remove_page(u64::from_le_bytes(*number));
                }
            }
        }
        Some(blocks)
    }

    /// The number of the commit with these `system` tables, if it has saved the allocator. Later commits have higher ones.
    pub(super) fn transaction_id(&self, system: Root) -> Option<u64> {
        let rows = self.all_rows(&self.table_in(system, ALLOCATOR_TABLE)?)?;
        let (_, id) = rows.into_iter().find(|(key, _)| key.first() == Some(&TRANSACTION))?;
        Some(u64::from_le_bytes(*id.first_chunk()?))
    }

    /// `None` if a page is damaged.
    pub(super) fn all_rows(&self, table: &Table) -> Option<Vec<(Bytes, Bytes)>> {
        let (mut rows, mut is_whole) = (Vec::new(), true);
        let ControlFlow::Continue(()) = self.walk::<Infallible>(table, |item| {
            match item {
                Item::Row(key, value) => rows.push((key.clone(), value.clone())),
                Item::DamagedPage(_) => is_whole = false,
            }
            ControlFlow::Continue(())
        });
        is_whole.then_some(rows)
    }
}

/// The `count` parts of `bytes` that follow a list of their ends at `ends_at`.
fn sections(bytes: &[u8], ends_at: usize, count: usize) -> Option<Vec<&[u8]>> {
    let mut start = ends_at + 4 * count;
    let section = |index: usize| {
        let end = word(bytes, ends_at + 4 * index)?;
        bytes.get(std::mem::replace(&mut start, end)..end)
    };
    (0..count).map(section).collect()
}
