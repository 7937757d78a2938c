//! The commit protocol: from a view, a request and the time to a response or a batch.
//!
//! A batch is safe whatever view it was planned on, because of its conditions. A response or an error without a batch holds
//! only if the view was taken after a read index.

use std::sync::Arc;

use naru_data_client::{
    Error, Id, UnixMillis,
    databases::{
        Commit, DatabaseResponse, Head, MAX_DATABASE_PAGES, MAX_TRANSACTION_PAGES, PAGE_BYTES, Page, Version,
    },
};
use naru_store::DataBatch;

use super::{
    batch_sizes::SIZES,
    database::{Database, Difference},
    edit::{Edit, receipts},
    layout::{self, Draft, Origin},
    retention::DRAFT_SILENCE,
    sweep,
};
use crate::rows::unavailable;

/// With this many in a namespace, their list still fits into a response.
pub const MAX_DATABASES: usize = 3000;
/// Drafts of one database. Readers load all of them.
pub const MAX_DRAFTS: usize = 8;
/// The most pages that a commit truncates without counting as bulk work.
const FEW_PAGES: u32 = 16;

/// A request that writes.
pub enum Change {
    Stage {
        commit: Id,
        parent: Option<Version>,
        part: u32,
        pages: Vec<Page>,
    },
    Commit(Commit),
    Mark(String),
    /// `source` is the space that has `version`.
    Restore {
        commit: Id,
        source: Arc<str>,
        version: Version,
    },
    Delete,
    Reserve {
        commit: Id,
        parent: Version,
    },
    Release(Id),
}

/// All that a plan depends on apart from the view and the request.
#[derive(Clone, Copy)]
pub struct Circumstances {
    pub now: UnixMillis,
    /// The lineage after an import, a restore or a deletion.
    pub random: Id,
    /// Whether [`MAX_DATABASES`] applies. The restore of a cluster takes all that the snapshot has.
    pub is_limited: bool,
}

pub enum Plan {
    Respond(DatabaseResponse),
    /// Without a response, the request is planned again after the batch.
    Write {
        batch: DataBatch,
        charge: Charge,
        response: Option<DatabaseResponse>,
    },
}

/// How the quota applies to a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Charge {
    Growth,
    /// The database does not grow, so the rows that the batch replaces can be freed afterwards. It may overdraw the quota.
    Rewrite,
    Free,
}

impl Change {
    /// Whether planning reads only a few small rows.
    pub fn is_light(&self, database: &Database) -> bool {
        let is_small = matches!(self, Self::Commit(commit) if commit.parts == 0 && commit.parent.is_some());
        is_small && !self.is_bulk(database)
    }

    /// Whether the work is far larger than the request, so that a namespace's write rate does not bound it.
    pub fn is_bulk(&self, database: &Database) -> bool {
        match self {
            Self::Commit(commit) => {
                commit.parent.is_some() && commit.page_count + FEW_PAGES < database.head().page_count
            }
            Self::Restore { .. } => true,
            _ => false,
        }
    }

    pub fn is_import(&self) -> bool {
        matches!(self, Self::Stage { parent: None, .. } | Self::Commit(Commit { parent: None, .. }))
    }

    /// See [`Database::may_overdraw`].
    pub fn may_overdraw(&self, database: &Database) -> bool {
        let is_reserved = self.commit_id().is_some_and(|commit| database.state.is_reserved_for(commit));
        is_reserved || self.is_import() || matches!(self, Self::Restore { .. })
    }

    pub fn commit_id(&self) -> Option<Id> {
        match self {
            Self::Stage { commit, .. } | Self::Restore { commit, .. } => Some(*commit),
            Self::Commit(commit) => Some(commit.id),
            Self::Mark(_) | Self::Delete | Self::Reserve { .. } | Self::Release(_) => None,
        }
    }

    pub fn plan(&self, database: &Database, circumstances: Circumstances) -> Result<Plan, Error> {
        let planner = Planner { database, now: circumstances.now, random: circumstances.random };
        let plan = match self {
            Self::Stage { commit, parent, part, pages } => planner.stage(*commit, *parent, *part, pages),
            Self::Commit(commit) => planner.commit(commit),
            Self::Mark(reason) => planner.mark(reason),
            Self::Restore { commit, source, version } => planner.restore(*commit, source, *version),
            Self::Reserve { commit, parent } => planner.reserve(*commit, *parent),
            Self::Release(commit) => return planner.release(*commit),
            Self::Delete => return planner.delete(),
        }?;
        if circumstances.is_limited && matches!(plan, Plan::Write { .. }) {
            check_count(database)?;
        }
        Ok(plan)
    }
}

struct Planner<'a> {
    database: &'a Database,
    now: UnixMillis,
    random: Id,
}

impl Planner<'_> {
    fn stage(&self, commit: Id, parent: Option<Version>, part: u32, pages: &[Page]) -> Result<Plan, Error> {
        match parent {
            Some(parent) if parent != self.database.head().version => return Err(self.conflict()),
            None if self.receipt(commit)?.is_some() => return Ok(Plan::Respond(DatabaseResponse::Done)),
            _ => {}
        }
        let origin = Origin::from_parent(parent);
        let stored = self.draft(commit, origin)?;
        let staged = stored.as_ref().map_or(0, |draft| draft.parts);
        if part < staged {
            return Ok(Plan::Respond(DatabaseResponse::Done));
        }
        if part > staged {
            return Err(self.parts_are_missing());
        }
        if let Some(eviction) = self.eviction(stored.as_ref())? {
            return Ok(eviction);
        }
        let mut edit = Edit::new(self.database, self.now);
        let mut draft = edit.draft(stored.as_ref(), commit, origin);
        edit.add(&mut draft, pages, &[])?;
        self.check_transaction(&draft)?;
        draft.parts += 1;
        edit.save(&draft);
        write(edit, self.charge(origin, draft.last_page), Some(DatabaseResponse::Done))
    }

    fn commit(&self, commit: &Commit) -> Result<Plan, Error> {
        let head = self.database.head();
        match commit.parent {
            Some(parent) if parent != head.version => return self.settle(commit, parent).map(committed),
            Some(_) => {}
            None => {
                if let Some(head) = self.receipt(commit.id)? {
                    return Ok(committed(head));
                }
            }
        }
        let origin = Origin::from_parent(commit.parent);
        let truncates = origin.is_transaction() && commit.page_count < head.page_count;
        let stored = if commit.parts > 0 || truncates { self.draft(commit.id, origin)? } else { None };
        if stored.as_ref().map_or(0, |draft| draft.parts) != commit.parts {
            return Err(self.parts_are_missing());
        }
        let mut edit = Edit::new(self.database, self.now);
        let mut draft = edit.draft(stored.as_ref(), commit.id, origin);
        let (page_count, after) = draft.truncation.unwrap_or((commit.page_count, commit.page_count));
        let last_page = commit.pages.last().map_or(0, |page| page.number).max(draft.last_page);
        if page_count != commit.page_count || last_page > page_count {
            return Err(Error::Invalid("the commit's pages do not match its page count".into()));
        }
        // Without tombstones, truncated pages would be back when the database grows again.
        let (truncated, rest) = if truncates {
            self.database.reader(self.database.state.current)?.numbers_after(after, SIZES.tombstones)?
        } else {
            (Vec::new(), None)
        };
        let charge = self.charge(origin, page_count);
        if let Some(after) = rest {
            if let Some(eviction) = self.eviction(stored.as_ref())? {
                return Ok(eviction);
            }
            edit.add(&mut draft, &[], &truncated)?;
            draft.truncation = Some((page_count, after));
            edit.save(&draft);
            return write(edit, charge, None);
        }
        edit.add(&mut draft, &commit.pages, &truncated)?;
        self.check_transaction(&draft)?;
        let head = edit.publish(&draft, page_count, self.random)?;
        write(edit, charge, Some(DatabaseResponse::Committed { head, is_contended: false }))
    }

    /// The head that a commit has made whose parent is not the head now.
    ///
    /// History is one chain whose numbers grow, so a version has one successor, and is never the head again.
    fn settle(&self, commit: &Commit, parent: Version) -> Result<Head, Error> {
        let head = self.database.head();
        if parent.number > head.version.number {
            // The cluster was restored. The parent's number is yet to be used, so this is no proof of a conflict.
            return Err(self.database.expired(parent));
        }
        match self.database.replaced(parent.number)? {
            Some(kept) if kept.point.head.version == parent && kept.next.commit == commit.id => Ok(Head {
                version: kept.next,
                page_count: commit.page_count,
                lineage: kept.point.head.lineage,
            }),
            Some(_) => Err(self.conflict()),
            None if parent.number == head.version.number => Err(self.conflict()),
            None if head.version.commit == commit.id => Ok(head),
            None => Err(Error::OutcomeUnknown),
        }
    }

    /// Copies the next pages that differ from the head's. It reserves the head, or every writer would make it start again.
    fn restore(&self, commit: Id, source: &Arc<str>, version: Version) -> Result<Plan, Error> {
        if let Some(head) = self.receipt(commit)? {
            return Ok(committed(head));
        }
        let source = Database::load(self.database.view.clone(), &self.database.namespace, source)?;
        let (point, _) = source.find(version)?.ok_or_else(|| source.expired(version))?;
        let origin = Origin::Restore { source: version, parent: self.database.head().version };
        let stored = self.draft(commit, origin)?;
        let mut edit = Edit::new(self.database, self.now);
        let mut draft = edit.draft(stored.as_ref(), commit, origin);
        let (wanted, present) = (source.reader(point)?, self.database.reader(self.database.state.current)?);
        let total_pages = point.head.page_count.max(self.database.head().page_count);
        let (mut pages, mut absent, mut done_pages) = (Vec::new(), Vec::new(), draft.last_page);
        let end = total_pages.min(done_pages + SIZES.comparisons as u32);
        while done_pages < end && pages.len() < SIZES.copies {
            done_pages += 1;
            match wanted.difference(&present, done_pages)? {
                Difference::None => {}
                Difference::Absent => absent.push(done_pages),
                Difference::Page(page) => pages.push(page),
            }
        }
        edit.add(&mut draft, &pages, &absent)?;
        let response = if done_pages < total_pages {
            if let Some(eviction) = self.eviction(stored.as_ref())? {
                return Ok(eviction);
            }
            draft.last_page = done_pages;
            edit.reserve(commit);
            edit.save(&draft);
            DatabaseResponse::Progress { done_pages, total_pages }
        } else {
            let head = edit.publish(&draft, point.head.page_count, self.random)?;
            DatabaseResponse::Committed { head, is_contended: false }
        };
        write(edit, Charge::Growth, Some(response))
    }

    fn mark(&self, reason: &str) -> Result<Plan, Error> {
        if self.database.head().page_count == 0 {
            return Ok(Plan::Respond(DatabaseResponse::Done));
        }
        let mut edit = Edit::new(self.database, self.now);
        edit.mark(reason)?;
        write(edit, Charge::Rewrite, Some(DatabaseResponse::Done))
    }

    fn delete(&self) -> Result<Plan, Error> {
        // Nothing was written since the last deletion, or ever.
        if self.database.state.last_number == self.database.state.floor {
            return Ok(Plan::Respond(DatabaseResponse::Done));
        }
        let mut edit = Edit::new(self.database, self.now);
        edit.delete(self.random);
        let mut batch = edit.finish()?;
        // The loan was for this database's history. Other databases must not fill it with data that stays.
        if self.database.loan()?.is_some() {
            self.database.set_loan(&mut batch, None)?;
        }
        Ok(Plan::Write { batch, charge: Charge::Free, response: Some(DatabaseResponse::Done) })
    }

    fn reserve(&self, commit: Id, parent: Version) -> Result<Plan, Error> {
        if parent != self.database.head().version {
            return Err(self.conflict());
        }
        self.database.check_reservation(commit, self.now)?;
        let mut edit = Edit::new(self.database, self.now);
        edit.reserve(commit);
        // A database that has pages has the rows of this batch already.
        let charge = if self.database.head().page_count == 0 { Charge::Growth } else { Charge::Free };
        write(edit, charge, Some(DatabaseResponse::Done))
    }

    fn release(&self, commit: Id) -> Result<Plan, Error> {
        if !self.database.state.is_reserved_for(commit) {
            return Ok(Plan::Respond(DatabaseResponse::Done));
        }
        let mut edit = Edit::new(self.database, self.now);
        edit.release();
        write(edit, Charge::Free, Some(DatabaseResponse::Done))
    }

    /// Imports and restores pass a reservation, so that a transaction that runs wild cannot prevent them.
    fn check_transaction(&self, draft: &Draft) -> Result<(), Error> {
        if !draft.origin.is_transaction() {
            return Ok(());
        }
        self.database.check_reservation(draft.commit, self.now)?;
        let is_reserved = self.database.state.is_reserved_for(draft.commit);
        let limit = if is_reserved { MAX_DATABASE_PAGES.into() } else { MAX_TRANSACTION_PAGES as u64 };
        if draft.pages > limit {
            let mebibytes = (limit * PAGE_BYTES as u64) >> 20;
            return Err(Error::Invalid(format!("this transaction can change at most {mebibytes} MiB")));
        }
        Ok(())
    }

    fn receipt(&self, commit: Id) -> Result<Option<Head>, Error> {
        Ok(receipts(self.database)?.into_iter().find(|head| head.version.commit == commit))
    }

    fn draft(&self, commit: Id, origin: Origin) -> Result<Option<Draft>, Error> {
        let is_it = |draft: &Draft| {
            draft.commit == commit && draft.origin == origin && !self.database.is_doomed(draft)
        };
        Ok(self.database.drafts()?.into_iter().find(is_it))
    }

    /// The batch that must come before a new draft is saved, if the database has too many.
    fn eviction(&self, stored: Option<&Draft>) -> Result<Option<Plan>, Error> {
        let drafts = if stored.is_some() { Vec::new() } else { self.database.drafts()? };
        if drafts.len() < MAX_DRAFTS {
            return Ok(None);
        }
        let doomed = drafts.iter().find(|draft| self.database.is_doomed(draft));
        let silence = |draft: &&Draft| self.now.abs_diff(draft.touched);
        let silent = drafts.iter().max_by_key(silence).filter(|draft| silence(draft) > DRAFT_SILENCE);
        let Some(draft) = doomed.or(silent) else {
            return Err(Error::Unavailable(format!(
                "the database {} has {MAX_DRAFTS} large transactions, imports and restores in flight; try again later",
                self.database.name()
            )));
        };
        let batch = sweep::discard(self.database, draft)?;
        Ok(Some(Plan::Write { batch, charge: Charge::Free, response: None }))
    }

    fn charge(&self, origin: Origin, last_page: u32) -> Charge {
        let is_rewrite = origin.is_transaction() && last_page <= self.database.head().page_count;
        if is_rewrite { Charge::Rewrite } else { Charge::Growth }
    }

    fn conflict(&self) -> Error {
        Error::Conflict(format!(
            "another transaction has changed the database {} first",
            self.database.name()
        ))
    }

    /// This is no [`Error::Conflict`]: delayed duplicates of the parts could still complete the commit.
    fn parts_are_missing(&self) -> Error {
        Error::Expired(format!(
            "the earlier parts of this write to the database {} were discarded after a pause; try again",
            self.database.name()
        ))
    }
}

fn write(edit: Edit<'_>, charge: Charge, response: Option<DatabaseResponse>) -> Result<Plan, Error> {
    Ok(Plan::Write { batch: edit.finish()?, charge, response })
}

fn committed(head: Head) -> Plan {
    Plan::Respond(DatabaseResponse::Committed { head, is_contended: false })
}

fn check_count(database: &Database) -> Result<(), Error> {
    if database.usage()?.rows > 0 {
        return Ok(());
    }
    let spaces =
        database.view.spaces(&database.namespace, &layout::space_prefix(None)).map_err(unavailable)?;
    // One of the spaces is the catalog.
    if spaces.len() > MAX_DATABASES {
        return Err(Error::QuotaExceeded(format!(
            "cannot create the database {}: a namespace can have {MAX_DATABASES}; delete some with `naru db rm`",
            database.name()
        )));
    }
    Ok(())
}
