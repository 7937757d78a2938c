//! Reads the tables of a redb file that redb itself refuses, page by page. Writes nothing.
//!
//! Each page is verified by the checksum in its parent, and the root by that of a commit. So a row that is returned is the one
//! that was written. A checksum has 128 bits, which is enough to find a single flipped bit by trying each.
//! The exception are the rows below a lost page, which a search finds.
//!
//! The layout is version 3 of redb's file format, with its default sizes and values of variable length:
//! <https://github.com/cberner/redb/blob/master/docs/design.md>

mod allocation; // Tells the pages of a commit from outdated ones.
mod search; // Finds pages to which no link is left.

#[cfg(test)]
mod tests;

use std::{
    cell::{Cell, OnceCell, RefCell},
    cmp::Ordering,
    collections::HashMap,
    fs::File,
    io,
    ops::ControlFlow,
    os::unix::fs::FileExt as _,
    path::Path,
    rc::Rc,
};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use self::search::Orphan;

const PAGE_BYTES: u64 = 4096;
const REGION_BYTES: u64 = 4 << 30;
/// A page's number has three fields: the logarithm of its length in blocks, its region, and its index there.
const ORDER_SHIFT: u32 = 59;
const REGION_SHIFT: u32 = 20;
const NUMBER_FIELD: u64 = 0xF_FFFF;
/// In the file's header: the byte whose lowest bit names the current commit, and the first of two slots for commits.
const FLAGS_AT: u64 = 9;
const SLOTS_AT: u64 = 64;
const SLOT_BYTES: usize = 128;
const CHECKSUM_BYTES: usize = 16;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;
/// The search for a flipped bit takes quadratic time: a few seconds for a page of this size.
const MAX_SEARCHED_BYTES: usize = 64 << 10;
/// The bytes that may be hashed in searches that find nothing.
const SEARCH_BUDGET: u64 = 1 << 36;
const CACHED_PAGES: usize = 4096;

pub struct Pages {
    file: File,
    len: u64,
    /// Branches, and pages that fail their checksums as they are on disk.
    cache: RefCell<HashMap<Link, Rc<Page>>>,
    last_leaf: RefCell<Option<(Link, Rc<Page>)>>,
    budget: Cell<u64>,
    has_corrected: Cell<bool>,
    /// The roots of [`Commit::Found`].
    found: OnceCell<Option<Roots>>,
}

/// One of the commits that a file has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Commit {
    Current,
    /// The latest one that a search finds. It exists only if the header has lost the current one.
    Found,
    /// The one before, or one that a crash has interrupted.
    Other,
}

pub struct Table {
    root: Root,
    /// The length of each key, if that is fixed.
    key_width: Option<usize>,
    /// The commit in which to search for the leaves below lost pages.
    searched: Option<Roots>,
    /// The result of that search, in the order of the keys.
    orphans: OnceCell<Vec<Orphan>>,
}

pub enum Item<'a> {
    Row(&'a Bytes, &'a Bytes),
    /// The bytes of a page that fails its checksum, as far as they can be read.
    DamagedPage(&'a Bytes),
}

#[derive(Debug, Clone, Copy)]
enum Root {
    Empty,
    At(Link),
    Lost,
}

/// The two lists of tables that a commit has: ours, and redb's own.
#[derive(Debug, Clone, Copy)]
struct Roots {
    tables: Root,
    system: Root,
}

/// The number of a page, and the checksum that it must have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Link {
    number: u64,
    checksum: u128,
}

enum Page {
    Leaf(Vec<(Bytes, Bytes)>),
    /// No key below a child is greater than the key with the child's index.
    Branch {
        keys: Vec<Bytes>,
        children: Vec<Link>,
    },
    Damaged(Bytes),
}

impl Pages {
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        Ok(Self {
            len: file.metadata()?.len(),
            file,
            cache: RefCell::default(),
            last_leaf: RefCell::default(),
            budget: Cell::new(SEARCH_BUDGET),
            has_corrected: Cell::new(false),
            found: OnceCell::new(),
        })
    }

    /// Whether anything that was read so far has a flipped bit on disk.
    pub fn has_corrected(&self) -> bool {
        self.has_corrected.get()
    }

    /// `None` if the commit or the table's definition is unreadable.
    pub fn table(&self, commit: Commit, name: &str) -> Option<Table> {
        let roots = self.roots(commit)?;
        // A later commit may have reused the pages of the other one.
        let searched = (commit != Commit::Other).then_some(roots);
        Some(Table { searched, ..self.table_in(roots.tables, name)? })
    }

    /// As [`Pages::table`], also without a definition, for the only table of a file. Its keys must be ordered as bytes.
    pub fn only_table(&self, commit: Commit, name: &str) -> Option<Table> {
        self.table(commit, name).or_else(|| {
            let searched = Some(self.roots(commit).filter(|_| commit != Commit::Other)?);
            let table = Table { searched, ..Table::new(Root::Lost, None) };
            (!self.orphans(&table).is_empty()).then_some(table)
        })
    }

    /// `None` also if the row is unreadable. For tables whose keys are ordered as bytes.
    pub fn get(&self, table: &Table, key: &[u8]) -> Option<Bytes> {
        let value_in = |page: &Page| match page {
            Page::Leaf(rows) => rows.iter().find(|row| row.0 == key).map(|row| row.1.clone()),
            _ => None,
        };
        let mut next = table.root;
        loop {
            let page = match next {
                Root::Empty => return None,
                Root::At(link) => self.page(link, table.key_width),
                Root::Lost => {
                    let orphans = self.orphans(table);
                    let after = orphans.partition_point(|orphan| orphan.first_key[..] <= *key);
                    return value_in(&self.page(orphans[after.checked_sub(1)?].link, table.key_width));
                }
            };
            next = match &*page {
                Page::Leaf(_) => return value_in(&page),
                Page::Branch { keys, children } => {
                    Root::At(children[keys.partition_point(|last| last[..] < *key)])
                }
                Page::Damaged(_) => Root::Lost,
            };
        }
    }

    /// Visits the rows in the order of their keys, until `visit` breaks.
    pub fn walk<B>(
        &self,
        table: &Table,
        mut visit: impl FnMut(Item<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        // Each subtree comes with the greatest key that it may have.
        let (mut pending, mut used_orphans) = (vec![(table.root, None::<Bytes>)], 0);
        while let Some((subtree, last)) = pending.pop() {
            match subtree {
                Root::Empty => (),
                Root::At(link) => match &*self.page(link, table.key_width) {
                    Page::Leaf(rows) => {
                        rows.iter().try_for_each(|(key, value)| visit(Item::Row(key, value)))?;
                    }
                    Page::Branch { keys, children } => {
                        let child = |(index, link): (usize, &Link)| {
                            (Root::At(*link), keys.get(index).or(last.as_ref()).cloned())
                        };
                        pending.extend(children.iter().enumerate().map(child).rev());
                    }
                    Page::Damaged(bytes) => {
                        visit(Item::DamagedPage(bytes))?;
                        pending.push((Root::Lost, last));
                    }
                },
                Root::Lost => {
                    let orphans = &self.orphans(table)[used_orphans..];
                    let count = orphans.partition_point(|orphan| {
                        last.as_ref().is_none_or(|last| table.compare(&orphan.first_key, last).is_le())
                    });
                    used_orphans += count;
                    let leaf = |orphan: &Orphan| (Root::At(orphan.link), Some(orphan.first_key.clone()));
                    pending.extend(orphans[..count].iter().map(leaf).rev());
                }
            }
        }
        ControlFlow::Continue(())
    }

    /// `None` if they are unreadable.
    fn roots(&self, commit: Commit) -> Option<Roots> {
        if commit == Commit::Found {
            let search = || self.roots(Commit::Current).is_none().then(|| self.search_roots()).flatten();
            return *self.found.get_or_init(search);
        }
        let is_second = (self.read(FLAGS_AT, 1).first()? & 1 == 1) == (commit == Commit::Current);
        let mut slot = self.read(SLOTS_AT + u64::from(is_second) * SLOT_BYTES as u64, SLOT_BYTES as u64);
        let is_sound = |slot: &[u8]| {
            let parts = slot.split_last_chunk::<CHECKSUM_BYTES>();
            parts.is_some_and(|(content, checksum)| xxh3_128(content) == u128::from_le_bytes(*checksum))
        };
        if !is_sound(&slot) && !self.correct(&mut slot, SLOT_BYTES, is_sound) {
            return None;
        }
        Some(Roots { tables: Root::read(&slot, 1, 8)?, system: Root::read(&slot, 2, 40)? })
    }

    /// Looks a table up in a list of tables.
    fn table_in(&self, list: Root, name: &str) -> Option<Table> {
        Table::defined_by(&self.get(&Table::new(list, None), name.as_bytes())?)
    }

    fn orphans<'t>(&self, table: &'t Table) -> &'t [Orphan] {
        table.orphans.get_or_init(|| self.search_orphans(table).unwrap_or_default())
    }

    fn page(&self, link: Link, key_width: Option<usize>) -> Rc<Page> {
        let last_leaf =
            self.last_leaf.borrow().clone().filter(|(last, _)| *last == link).map(|(_, page)| page);
        if let Some(page) = last_leaf.or_else(|| self.cache.borrow().get(&link).cloned()) {
            return page;
        }
        let (offset, len) = page_range(link.number);
        let mut bytes = self.read(offset, len);
        let is_sound = |page: &[u8]| {
            let used = used_bytes(page, key_width).and_then(|len| page.get(..len));
            used.is_some_and(|used| xxh3_128(used) == link.checksum)
        };
        let is_intact = is_sound(&bytes);
        let searched = searched_bytes(&bytes, key_width);
        let is_readable = is_intact || self.correct(&mut bytes, searched, is_sound);
        let bytes = Bytes::from(bytes);
        let parsed = if is_readable { Page::parse(&bytes, key_width) } else { None };
        let page = Rc::new(parsed.unwrap_or(Page::Damaged(bytes)));
        if is_intact && matches!(*page, Page::Leaf(_)) {
            *self.last_leaf.borrow_mut() = Some((link, page.clone()));
        } else {
            let mut cache = self.cache.borrow_mut();
            if cache.len() == CACHED_PAGES {
                cache.clear();
            }
            cache.insert(link, page.clone());
        }
        page
    }

    /// Flips the one bit among the first `searched` bytes with which `bytes` are sound. Returns false if there is none.
    fn correct(&self, bytes: &mut [u8], searched: usize, is_sound: impl Fn(&[u8]) -> bool) -> bool {
        let searched = searched.min(bytes.len());
        let cost = (searched as u64).saturating_pow(2).saturating_mul(8);
        if searched > MAX_SEARCHED_BYTES || cost > self.budget.get() {
            return false;
        }
        for bit in 0..searched * 8 {
            bytes[bit / 8] ^= 1 << (bit % 8);
            if is_sound(bytes) {
                self.has_corrected.set(true);
                return true;
            }
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        self.budget.set(self.budget.get() - cost);
        false
    }

    fn read(&self, offset: u64, len: u64) -> Vec<u8> {
        read_around_errors(&self.file, offset, len.min(self.len.saturating_sub(offset)) as usize)
    }
}

/// Reads a range of a file, with zeros in place of the blocks that the disk refuses.
pub fn read_around_errors(file: &File, offset: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    if file.read_exact_at(&mut bytes, offset).is_err() {
        for (number, block) in bytes.chunks_mut(PAGE_BYTES as usize).enumerate() {
            if file.read_exact_at(block, offset + number as u64 * PAGE_BYTES).is_err() {
                block.fill(0);
            }
        }
    }
    bytes
}

impl Table {
    fn new(root: Root, key_width: Option<usize>) -> Self {
        Self { root, key_width, searched: None, orphans: OnceCell::new() }
    }

    /// The table that a row in a list of tables describes.
    fn defined_by(definition: &[u8]) -> Option<Self> {
        let key_width = if *definition.get(42)? == 0 { None } else { Some(word(definition, 43)?) };
        Some(Self::new(Root::read(definition, 9, 10)?, key_width))
    }

    /// The number of leaves that were read without a checksum, since the page with that is lost.
    pub fn unverified_leaves(&self) -> usize {
        self.orphans.get().map_or(0, Vec::len)
    }

    /// The keys of a fixed length in our tables are little-endian numbers.
    fn compare(&self, left: &[u8], right: &[u8]) -> Ordering {
        if self.key_width.is_some() { left.iter().rev().cmp(right.iter().rev()) } else { left.cmp(right) }
    }
}

impl Root {
    /// The root at the byte `at`, unless the byte `flag_at` says that the tree is empty.
    fn read(bytes: &[u8], flag_at: usize, at: usize) -> Option<Self> {
        if *bytes.get(flag_at)? == 0 {
            Some(Self::Empty)
        } else {
            Link::read(bytes, at, at + 8).map(Self::At)
        }
    }
}

impl Link {
    fn read(bytes: &[u8], number_at: usize, checksum_at: usize) -> Option<Self> {
        Some(Self {
            number: u64::from_le_bytes(*bytes.get(number_at..)?.first_chunk()?),
            checksum: u128::from_le_bytes(*bytes.get(checksum_at..)?.first_chunk()?),
        })
    }
}

/// The offset and the length of a page in the file.
fn page_range(number: u64) -> (u64, u64) {
    let order = number >> ORDER_SHIFT;
    let (region, index, len) =
        ((number >> REGION_SHIFT) & NUMBER_FIELD, number & (NUMBER_FIELD >> order), PAGE_BYTES << order);
    (PAGE_BYTES + region * REGION_BYTES + index * len, len)
}

/// The number of the page with this offset and length.
fn page_number(offset: u64, len: u64) -> u64 {
    let (region, within) = ((offset - PAGE_BYTES) / REGION_BYTES, (offset - PAGE_BYTES) % REGION_BYTES);
    (u64::from((len / PAGE_BYTES).ilog2()) << ORDER_SHIFT) | (region << REGION_SHIFT) | (within / len)
}

impl Page {
    fn parse(page: &Bytes, key_width: Option<usize>) -> Option<Self> {
        let count = key_count(page)?;
        // Keys and values follow each other without gaps, and a list has the offset of each end.
        let mut start = header_bytes(page, key_width)?;
        let mut take = |ends_at: usize, width: Option<usize>| -> Option<Vec<Bytes>> {
            let mut parts = Vec::with_capacity(count);
            for index in 0..count {
                let end = width.map(|width| start + width).or_else(|| word(page, ends_at + 4 * index))?;
                parts.push(page.slice_ref(page.get(start..end)?));
                start = end;
            }
            Some(parts)
        };
        if page[0] == LEAF {
            let keys = take(4, key_width)?;
            let values = take(4 + key_ends_bytes(count, key_width), None)?;
            return Some(Self::Leaf(keys.into_iter().zip(values).collect()));
        }
        let numbers_at = 8 + CHECKSUM_BYTES * (count + 1);
        let child = |index| Link::read(page, numbers_at + 8 * index, 8 + CHECKSUM_BYTES * index);
        let children = (0..=count).map(child).collect::<Option<Vec<_>>>()?;
        Some(Self::Branch { keys: take(numbers_at + 8 * (count + 1), key_width)?, children })
    }
}

fn key_count(page: &[u8]) -> Option<usize> {
    let count = usize::from(u16::from_le_bytes(*page.get(2..)?.first_chunk()?));
    (count > 0).then_some(count)
}

fn key_ends_bytes(count: usize, key_width: Option<usize>) -> usize {
    if key_width.is_some() { 0 } else { 4 * count }
}

/// The offset of a page's first key.
fn header_bytes(page: &[u8], key_width: Option<usize>) -> Option<usize> {
    let count = key_count(page)?;
    let rest = match page[0] {
        LEAF => 4 + 4 * count,
        BRANCH => 8 + (CHECKSUM_BYTES + 8) * (count + 1),
        _ => return None,
    };
    Some(rest + key_ends_bytes(count, key_width))
}

/// The length of the part that a page's checksum covers.
fn used_bytes(page: &[u8], key_width: Option<usize>) -> Option<usize> {
    let header = header_bytes(page, key_width)?;
    match key_width {
        Some(width) if page[0] == BRANCH => Some(header + width * key_count(page)?),
        _ => word(page, header - 4),
    }
}

/// The length of the part in which a flipped bit can be. If the page's length makes no sense, the bit is in its header.
fn searched_bytes(page: &[u8], key_width: Option<usize>) -> usize {
    let header = header_bytes(page, key_width).filter(|len| *len <= page.len()).unwrap_or(4);
    used_bytes(page, key_width).filter(|len| *len <= page.len()).unwrap_or_default().max(header)
}

fn word(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize)
}
