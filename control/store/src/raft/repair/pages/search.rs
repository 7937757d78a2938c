//! Finds the pages to which no link is left, because the file's header or an inner page is lost.
//!
//! Such a page has lost its checksum, too. Its link gets that of its content, so it verifies nothing.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::{
    LEAF, Link, PAGE_BYTES, Page, Pages, Root, Roots, Table,
    allocation::{ALLOCATOR_TABLE, Blocks},
    page_number, page_range, used_bytes,
};

/// The longest leaf that a search accepts. It is above the size of any row.
const MAX_LEAF_BYTES: usize = 64 << 20;
/// In a table's definition: its type, which is the same for all of ours.
const PLAIN_TABLE: u8 = 3;

/// A leaf of a commit that none of the commit's readable pages links to.
pub struct Orphan {
    pub link: Link,
    pub first_key: Bytes,
}

impl Pages {
    /// The roots of the latest commit that has saved the allocator. Reads the whole file.
    pub(super) fn search_roots(&self) -> Option<Roots> {
        let offsets = (1..self.len / PAGE_BYTES).map(|block| block * PAGE_BYTES);
        let lists = offsets.filter_map(|offset| self.list_of_tables_at(offset));
        let numbered = lists.filter_map(|list| Some((self.transaction_id(list)?, list)));
        let (_, system) = numbered.max_by_key(|(id, _)| *id)?;
        let mut unlinked = self.unlinked_blocks(Roots { tables: Root::Lost, system })?;
        let mut offset = 0;
        while let Some(found) = unlinked.pop_from(offset) {
            let list = self.list_of_tables_at(found);
            if let Some(tables) = list.filter(|list| self.table_in(*list, ALLOCATOR_TABLE).is_none()) {
                return Some(Roots { tables, system });
            }
            offset = found;
        }
        Some(Roots { tables: Root::Lost, system })
    }

    /// The leaves of `table` below lost pages, in the order of their keys. `None` if they cannot be told from outdated ones.
    pub(super) fn search_orphans(&self, table: &Table) -> Option<Vec<Orphan>> {
        let mut unlinked = self.unlinked_blocks(table.searched?)?;
        let (mut orphans, mut offset) = (Vec::new(), 0);
        while let Some(found) = unlinked.pop_from(offset) {
            if let Some((link, rows)) = self.leaf_at(found, table.key_width, MAX_LEAF_BYTES)
                && rows.is_sorted_by(|left, right| table.compare(&left.0, &right.0).is_lt())
            {
                // The rest of a long leaf has values, which may look like anything.
                unlinked.remove_page(link.number);
                orphans.push(Orphan { link, first_key: Bytes::copy_from_slice(&rows[0].0) });
            }
            offset = found;
        }
        orphans.sort_by(|left, right| table.compare(&left.first_key, &right.first_key));
        Some(orphans)
    }

    /// The blocks of a commit that its roots do not lead to.
    fn unlinked_blocks(&self, roots: Roots) -> Option<Blocks> {
        let mut blocks = self.used_blocks(roots.system)?;
        let mut pending = Vec::new();
        for list in [roots.tables, roots.system].map(|root| Table::new(root, None)) {
            let definitions = self.all_rows(&list).unwrap_or_default();
            let tables = definitions.iter().filter_map(|(_, definition)| Table::defined_by(definition));
            pending.extend(tables.chain([list]).map(|table| (table.root, table.key_width)));
        }
        while let Some((subtree, key_width)) = pending.pop() {
            let Root::At(link) = subtree else { continue };
            blocks.remove_page(link.number);
            if let Page::Branch { children, .. } = &*self.page(link, key_width) {
                pending.extend(children.iter().map(|child| (Root::At(*child), key_width)));
            }
        }
        Some(blocks)
    }

    /// The leaf at `offset`, if it has nothing but the names and definitions of tables. Each list of ours fits into one block.
    fn list_of_tables_at(&self, offset: u64) -> Option<Root> {
        let (link, rows) = self.leaf_at(offset, None, PAGE_BYTES as usize)?;
        let is_table = |(name, definition): &(Bytes, Bytes)| {
            !name.is_empty()
                && name.iter().all(|byte| byte.is_ascii_lowercase() || *byte == b'_')
                && definition.first() == Some(&PLAIN_TABLE)
                && Table::defined_by(definition).is_some()
        };
        rows.iter().all(is_table).then_some(Root::At(link))
    }

    /// The link to the bytes at `offset` and their rows, if they have the form of a leaf of at most `max_bytes`.
    fn leaf_at(
        &self,
        offset: u64,
        key_width: Option<usize>,
        max_bytes: usize,
    ) -> Option<(Link, Vec<(Bytes, Bytes)>)> {
        let first_block = self.read(offset, PAGE_BYTES);
        if first_block.first() != Some(&LEAF) {
            return None;
        }
        // Only a leaf with few rows is longer than a block, so the header is within the first.
        let used = used_bytes(&first_block, key_width).filter(|used| *used <= max_bytes)?;
        let number = page_number(offset, (used as u64).next_power_of_two().max(PAGE_BYTES));
        let (start, len) = page_range(number);
        if start != offset {
            return None;
        }
        let bytes = Bytes::from(if len == PAGE_BYTES { first_block } else { self.read(offset, len) });
        let link = Link { number, checksum: xxh3_128(bytes.get(..used)?) };
        match Page::parse(&bytes, key_width)? {
            Page::Leaf(rows) => Some((link, rows)),
            _ => None,
        }
    }
}
