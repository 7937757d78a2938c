//! The rows of a database. Stored values follow postcard's rules: variants may be appended, and fields never change.
//!
//! The space `sqlite/OWNER/LABEL` has a [`Table`] for each kind of row, and is empty after a deletion. Rows that must outlive a
//! deletion are in the namespace's [`CATALOG`]: a head that returned to its default would let an old commit apply again.

use std::sync::{Arc, LazyLock};

use naru_data_client::{
    Id, UnixMillis,
    databases::{DatabaseName, Head, Version},
};
use serde::{Deserialize, Serialize};

/// The space with each database's [`Entry`] rows, and with the collector's schedule. No owner has its name.
pub static CATALOG: LazyLock<Arc<str>> = LazyLock::new(|| "sqlite/.all/catalog".into());
/// The time in the schedule of a database that the collector visits in every pass.
pub const EVERY_PASS: UnixMillis = 0;
const SCHEDULE: u8 = b's';

/// A kind of row in a database's space. A key is this byte, followed by numbers.
#[derive(Debug, Clone, Copy)]
#[repr(u8)]
pub enum Table {
    /// (number) → [`Draft`].
    Drafts = b'd',
    /// (time, number) → nothing. The version is examined again at that time.
    Expiries = b'e',
    /// (generation, number, part) → page numbers. Each page row after a kept version is named by a list whose number is at
    /// least the row's, and at most that of the next kept version.
    Lists = b'l',
    /// (number) → the reason.
    Marks = b'm',
    /// [`PageKey`] → the stored page.
    Pages = b'p',
    /// (number) → [`Replaced`]. A version other than the head can be read only while it has this row.
    Versions = b'v',
}

/// A kind of row in the [`CATALOG`]. A key is this byte, followed by the name of the database's space.
#[derive(Debug, Clone, Copy)]
#[repr(u8)]
pub enum Entry {
    /// The collector's position.
    Collector = b'c',
    /// [`DatabaseState`].
    Head = b'h',
    /// The heads that the latest imports and restores have made.
    Receipts = b'r',
}

/// A version has, of each page, the row of its generation with the highest number up to its own.
#[derive(Debug, Clone, Copy)]
pub struct PageKey {
    pub generation: u64,
    pub page: u32,
    /// The number of the version or draft that wrote the row.
    pub number: u64,
    /// Whether the row says that the page was truncated.
    pub is_tombstone: bool,
}

/// The row on which every change of a database has a condition. It never has the same value again after a change.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct DatabaseState {
    pub current: Point,
    /// The highest number of any version or draft.
    pub last_number: u64,
    /// Versions and drafts with lower numbers were deleted.
    pub floor: u64,
    pub reservation: Option<Reservation>,
}

/// The claim of a large transaction to be the head's successor.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Reservation {
    pub commit: Id,
    pub since: UnixMillis,
    pub renewed: UnixMillis,
}

/// A version, with the place of its pages.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Point {
    pub head: Head,
    /// Each import and deletion begins a generation, which shares no page rows with others.
    pub generation: u64,
    pub time: UnixMillis,
}

/// A version that was the head.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Replaced {
    pub point: Point,
    /// Its only successor, which settles every commit that has this version as its parent.
    pub next: Version,
    pub time: UnixMillis,
}

/// A commit of several batches. While this row exists, readers skip the page rows with its number.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Draft {
    pub number: u64,
    pub commit: Id,
    pub origin: Origin,
    pub generation: u64,
    /// The numbers of parts, list rows and pages so far.
    pub parts: u32,
    pub lists: u64,
    pub pages: u64,
    /// A lower bound for the bytes that its pages count towards the quota.
    pub bytes: u64,
    /// The highest page that was written, or that a restore has looked at.
    pub last_page: u32,
    /// The new page count of a long truncation, and the page up to which tombstones are written.
    pub truncation: Option<(u32, u32)>,
    pub touched: UnixMillis,
    /// Whether the deletion of its rows has begun.
    pub is_abandoned: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// Has the parent.
    Transaction(Version),
    Import,
    Restore {
        source: Version,
        parent: Version,
    },
}

impl Table {
    pub fn key(self, fields: &[u64]) -> Vec<u8> {
        let mut key = Vec::with_capacity(1 + size_of_val(fields));
        key.push(self as u8);
        key.extend(fields.iter().flat_map(|field| field.to_be_bytes()));
        key
    }
}

impl Entry {
    pub fn key(self, space: &str) -> Vec<u8> {
        [&[self as u8][..], space.as_bytes()].concat()
    }
}

impl PageKey {
    pub const BYTES: usize = 25;

    pub fn encode(self) -> Vec<u8> {
        Table::Pages.key(&[self.generation, self.page.into(), 2 * self.number + u64::from(self.is_tombstone)])
    }

    pub fn decode(key: &[u8]) -> Self {
        let last = field(key, 2);
        Self {
            generation: field(key, 0),
            page: field(key, 1) as u32,
            number: last / 2,
            is_tombstone: last % 2 == 1,
        }
    }
}

impl Point {
    pub fn number(&self) -> u64 {
        self.head.version.number
    }
}

impl Origin {
    pub fn from_parent(parent: Option<Version>) -> Self {
        parent.map_or(Self::Import, Self::Transaction)
    }

    /// The version whose other pages the draft keeps.
    pub fn parent(self) -> Option<Version> {
        match self {
            Self::Transaction(parent) | Self::Restore { parent, .. } => Some(parent),
            Self::Import => None,
        }
    }

    pub fn is_transaction(self) -> bool {
        matches!(self, Self::Transaction(_))
    }
}

/// The number at this position of a key that [`Table::key`] has made.
pub fn field(key: &[u8], index: usize) -> u64 {
    let bytes = key[1 + 8 * index..].first_chunk().expect("the keys of a table have the same fields");
    u64::from_be_bytes(*bytes)
}

/// The key in the [`CATALOG`] that makes the collector visit a database from `time` on.
pub fn schedule_key(time: UnixMillis, space: &str) -> Vec<u8> {
    [&[SCHEDULE][..], &time.to_be_bytes(), space.as_bytes()].concat()
}

/// The space in a [`schedule_key`].
pub fn scheduled_space(key: &[u8]) -> Arc<str> {
    String::from_utf8_lossy(&key[9..]).into()
}

pub fn space(name: &DatabaseName) -> Arc<str> {
    format!("sqlite/{name}").into()
}

/// The start of the names of an owner's spaces, or of all.
pub fn space_prefix(owner: Option<&str>) -> String {
    owner.map_or_else(|| "sqlite/".into(), |owner| format!("sqlite/{owner}/"))
}

/// Undoes [`space`]. `None` for the [`CATALOG`].
pub fn name(space: &str) -> Option<DatabaseName> {
    let (owner, label) = space.strip_prefix("sqlite/")?.split_once('/')?;
    (!owner.starts_with('.')).then(|| DatabaseName { owner: owner.into(), label: label.into() })
}
