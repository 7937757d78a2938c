//! Requests about a SQLite database, which the store knows as a chain of versions of opaque pages.
//!
//! A transaction fetches the head, reads pages at that version, and commits its changed pages if the head is still the same.
//! **Invariant:** safety depends on that check alone, never on a clock or on the lock.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{Error, Id, Payload, UnixMillis, check_name};

/// The page size of every database.
pub const PAGE_BYTES: usize = 4096;
/// The largest stored form of a page: see [`crate::page`].
pub const MAX_STORED_PAGE_BYTES: usize = PAGE_BYTES + 8;
/// The most pages in one request or response, which is about 1 MiB.
pub const MAX_PAGES: usize = 256;
/// The most pages of a database: 1 GiB.
pub const MAX_DATABASE_PAGES: u32 = 1 << 18;
/// The most pages that a transaction changes without a reservation: 64 MiB.
pub const MAX_TRANSACTION_PAGES: usize = 1 << 14;
/// The longest ordinary transaction. Every version can be read for this long after the next one was committed.
pub const TRANSACTION_TIMEOUT: Duration = Duration::from_mins(1);
/// The time without a request of the holder after which a waiting writer gets the lock.
pub const LOCK_SILENCE: Duration = Duration::from_secs(1);
/// The time that one request waits for the lock.
pub const LOCK_WAIT: Duration = Duration::from_millis(1500);
/// The time without a renewal after which a reservation no longer keeps writers away. It covers a change of the leader.
pub const RESERVATION_SILENCE: Duration = Duration::from_secs(20);
const MAX_REASON_BYTES: usize = 512;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DatabaseName {
    /// The application, or the value of a pod's annotation `wasm.naru.dev/sqlite`.
    pub owner: String,
    /// The label with which guests open the database.
    pub label: String,
}

/// A state of a database. The default is that of a database that was never written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Version {
    /// Grows with each commit, not always by one. A restored cluster may use a number again, with another `commit`.
    pub number: u64,
    pub commit: Id,
}

/// The latest version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub version: Version,
    /// 0 for a database that was never written, or was deleted.
    pub page_count: u32,
    /// Changes with every import, restore and deletion, and with nothing else. SQLite's change counter may go back then, so
    /// a client must close all connections that have seen another lineage.
    pub lineage: Id,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// Counts from 1.
    pub number: u32,
    /// The stored form, which servers never look into.
    pub data: Payload,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum DatabaseOperation {
    /// Responds with [`DatabaseResponse::Began`]. With `lock`, it first takes or renews the writers' lock for this holder, in
    /// the order of arrival. After [`LOCK_WAIT`] it fails with [`Error::Conflict`]; a holder that tries again at once keeps
    /// its place.
    Begin { since: Version, lock: Option<Id> },
    /// As `Begin` with a lock, but the leader need not hear from a majority, so the head may be outdated. For writers that
    /// withhold their results until a commit or a `Begin` has proved that head.
    Lock { since: Version, holder: Id },
    /// Responds with [`DatabaseResponse::Pages`], in the order of the request, without those that were never written or are
    /// beyond the end. [`Error::Expired`] if the version is not kept: a read never gets a page of another version.
    Read { version: Version, pages: Vec<u32> },
    /// Releases the lock, if this is its holder.
    Unlock(Id),
    /// Stores the next part of a large commit; parts count from 0, and are sent one after another. Their pages have ascending
    /// numbers. `parent` and `holder` are those of the commit. Abandoned parts are collected, which makes their commit fail.
    Stage {
        commit: Id,
        parent: Option<Version>,
        holder: Id,
        part: u32,
        #[serde(deserialize_with = "naru_guest_store_client::bounded::list")]
        pages: Vec<Page>,
    },
    /// Responds with [`DatabaseResponse::Committed`], also if it is repeated within a minute. [`Error::Conflict`] means that
    /// this commit is not applied, and never will be.
    Commit(Commit),
    /// Keeps the head as a restore point, with a reason such as `before the migration 002_orders.sql`.
    Mark(String),
    /// Responds with [`DatabaseResponse::History`]: the restore points before this version number, newest first.
    History { before: Option<u64> },
    /// Makes the content of a restore point the new head of this database, or of the one named `to`. The head that it
    /// replaces becomes a restore point. It may take long: the response is [`DatabaseResponse::Progress`] until it is
    /// [`DatabaseResponse::Committed`], and the client repeats the request meanwhile. It reserves the head.
    Restore { commit: Id, version: Version, to: Option<DatabaseName> },
    /// Deletes the database with its history.
    Delete,
    /// Fails with [`Error::QuotaExceeded`] unless the data of the database's owner can grow by this many bytes. Reserves nothing.
    CheckGrowth(u64),
    /// Reserves the head for a large transaction, or renews that. Its commit may then have any size, and other transactions fail
    /// with [`Error::Locked`]. [`Error::Conflict`] if `parent` is not the head. Any new head ends the reservation.
    Reserve { commit: Id, parent: Version },
    /// Ends the reservation, if it is for this commit.
    Release(Id),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Commit {
    pub id: Id,
    /// The head that the transaction has read. `None` is an import: the pages replace the whole database, whatever its head
    /// is, and that head becomes a restore point.
    pub parent: Option<Version>,
    /// The number of parts that were staged before.
    pub parts: u32,
    /// The remaining pages, with ascending numbers.
    #[serde(deserialize_with = "naru_guest_store_client::bounded::list")]
    pub pages: Vec<Page>,
    pub page_count: u32,
    /// The writer, whether it holds the lock or not.
    pub holder: Id,
    /// Whether the holder has further transactions, and wants to keep the lock.
    pub keeps_lock: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum DatabaseResponse {
    Done,
    /// `changed` has the pages that may differ between `since` and the head, apart from those beyond the head's end. `None`
    /// means any page. `pages` has the content of some of them at the head.
    Began {
        head: Head,
        changed: Option<Vec<u32>>,
        #[serde(deserialize_with = "naru_guest_store_client::bounded::list")]
        pages: Vec<Page>,
    },
    Pages(#[serde(deserialize_with = "naru_guest_store_client::bounded::list")] Vec<Page>),
    /// `head` is the one that this commit has made. With `is_contended`, another writer waits, so a holder that has kept the
    /// lock must release it with its next commit.
    Committed {
        head: Head,
        is_contended: bool,
    },
    /// At most 1,000.
    History(Vec<RestorePoint>),
    Progress {
        done_pages: u32,
        total_pages: u32,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePoint {
    pub version: Version,
    /// The time of its commit.
    pub time: UnixMillis,
    pub page_count: u32,
    /// See [`DatabaseOperation::Mark`].
    pub reason: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DatabaseSummary {
    pub name: DatabaseName,
    pub page_count: u32,
    /// With its history, as the quota counts it.
    pub stored_bytes: u64,
    /// The time of the last commit.
    pub written: UnixMillis,
}

impl DatabaseName {
    pub fn check(&self) -> Result<(), Error> {
        check_name("database's owner", &self.owner).and_then(|()| check_name("database", &self.label))
    }
}

impl fmt::Display for DatabaseName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.owner, self.label)
    }
}

impl DatabaseOperation {
    pub(crate) fn check(&self) -> Result<(), Error> {
        let invalid = |text: String| Err(Error::Invalid(text));
        match self {
            Self::Read { pages, .. } if pages.len() > MAX_PAGES => {
                invalid(format!("a request can read at most {MAX_PAGES} pages"))
            }
            Self::Commit(commit) if commit.page_count > MAX_DATABASE_PAGES => {
                invalid("the database would exceed the limit of 1 GiB".into())
            }
            Self::Stage { pages, .. } | Self::Commit(Commit { pages, .. }) => check_pages(pages),
            Self::Mark(reason) if reason.len() > MAX_REASON_BYTES => {
                invalid(format!("the reason of a restore point can have at most {MAX_REASON_BYTES} bytes"))
            }
            Self::Restore { to: Some(to), .. } => to.check(),
            _ => Ok(()),
        }
    }

    pub(crate) fn is_write(&self) -> bool {
        !matches!(
            self,
            Self::Begin { .. }
                | Self::Lock { .. }
                | Self::Read { .. }
                | Self::Unlock(_)
                | Self::History { .. }
                | Self::CheckGrowth(_)
        )
    }

    pub(crate) fn is_repeatable(&self) -> bool {
        !matches!(self, Self::Delete)
    }
}

fn check_pages(pages: &[Page]) -> Result<(), Error> {
    let is_valid = |page: &Page| {
        (1..=MAX_DATABASE_PAGES).contains(&page.number) && page.data.len() <= MAX_STORED_PAGE_BYTES
    };
    if pages.len() <= MAX_PAGES
        && pages.iter().all(is_valid)
        && pages.is_sorted_by(|a, b| a.number < b.number)
    {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "a request can have {MAX_PAGES} pages of {MAX_STORED_PAGE_BYTES} bytes, with ascending numbers up to {MAX_DATABASE_PAGES}"
    )))
}
