//! Saves what is readable of a group whose state is in memory: the objects, or the keys.

use std::{
    collections::{BTreeSet, HashMap},
    convert::Infallible,
    ops::ControlFlow,
    sync::Arc,
};

use bytes::Bytes;
use openraft::{EntryPayload, LogIdOptionExt as _};
use redb::TableHandle as _;

use super::{
    Loss, Subject,
    examination::{Base, Examination},
    pages::{Commit, Item, Pages},
};
use crate::{
    Change, Encryptor, Key, Op, Precondition, Revision, Snapshot, StoreError, VALUES,
    cache::Cache,
    raft::checkpoint::{self, CHUNKS, POSITION, ROW, Record},
};

/// The readable rows of a checkpoint, which may be encrypted.
#[derive(Default)]
struct CheckpointRows {
    latest: HashMap<String, Bytes>,
    /// The number and the sum of the checksums of all rows, including stale ones.
    count: u64,
    sum: u64,
    /// The keys of rows that fail their checksums, unless a later row has replaced them.
    damaged: BTreeSet<String>,
}

/// Applies transactions to a state that lacks earlier ones.
///
/// Revisions are counted as writes are applied, so from there on they differ from those that the log's preconditions name. Each
/// put has the whole object, so it can do without its precondition, unless it had lost against another write to that revision.
struct Replay {
    cache: Cache,
    /// The last revision that means what it meant in the log; `None` as long as nothing is missing.
    exact_until: Option<Revision>,
    /// For each key, the latest revision on which a write has built.
    replaced: HashMap<Key, Revision>,
    /// Whether it is known which entries the state has. Otherwise, an increment could count twice.
    has_position: bool,
    incomplete: BTreeSet<Key>,
}

/// Verifies all rows of a commit. `None` if it has no readable table.
pub fn examine(pages: &Pages, commit: Commit) -> Option<Base> {
    Some(CheckpointRows::read(pages, commit)?.describe(pages, commit))
}

/// The objects of the examination's base.
pub fn load(examination: &Examination, encryptor: &Encryptor) -> Result<Snapshot, StoreError> {
    let Some((pages, commit)) = examination.state() else { return Ok(Snapshot::default()) };
    let rows = CheckpointRows::read(pages, commit).unwrap_or_default();
    examination.check_unchanged(Some(&rows.describe(pages, commit)))?;
    let revision = examination.base.position.as_ref().map_or(0, |position| position.revision);
    let mut view = Snapshot { revision: Revision(revision), ..Snapshot::default() };
    for (key, row) in rows.latest {
        let entry = checkpoint::read_row(Key::from_text(&key), &row, encryptor);
        let entry = entry.map_err(|error| StoreError::Unusable(error.to_string()))?;
        let entry = entry.ok_or_else(|| StoreError::Unusable(format!("the object {key:?} is invalid")))?;
        view.revision = view.revision.max(entry.revision);
        view.put(Arc::new(entry));
    }
    Ok(view)
}

/// The objects after all readable entries of the log, and those of them that may lack writes.
pub fn salvage(
    examination: &Examination,
    encryptor: &Encryptor,
) -> Result<(Snapshot, Vec<Loss>), StoreError> {
    let position = examination.base.position.as_ref();
    let mut replay = Replay {
        cache: Cache::new(load(examination, encryptor)?),
        exact_until: None,
        replaced: HashMap::new(),
        has_position: position.is_some(),
        incomplete: BTreeSet::new(),
    };
    let mut expected = position.and_then(|position| position.applied).next_index();
    for (&index, slot) in examination.log.entries.range(expected..) {
        if index != expected || !examination.base.losses.is_empty() {
            replay.exact_until.get_or_insert(replay.cache.revision());
        }
        expected = index + 1;
        if let EntryPayload::Normal(command) = examination.files.entry(slot, encryptor)?.payload {
            for ops in command.transactions() {
                replay.apply(ops);
            }
        }
    }
    replay.incomplete.extend(written(&examination.guess_lost_ops(encryptor)));
    let losses = replay.incomplete.iter().map(|key| Loss::Writes(subject(key))).collect();
    Ok((replay.cache.snapshot(), losses))
}

impl CheckpointRows {
    fn read(pages: &Pages, commit: Commit) -> Option<Self> {
        let mut rows = Self::default();
        let ControlFlow::Continue(()) =
            pages.walk::<Infallible>(&pages.table(commit, CHUNKS.name())?, |item| {
                match item {
                    Item::Row(_, chunk) => rows.add(chunk, true),
                    Item::DamagedPage(page) => rows.add(page, false),
                }
                ControlFlow::Continue(())
            });
        Some(rows)
    }

    fn describe(&self, pages: &Pages, commit: Commit) -> Base {
        let record = pages.table(commit, POSITION.name()).and_then(|table| pages.get(&table, ROW.as_bytes()));
        let record = record.and_then(|row| Record::decode(&row));
        // The sum also verifies the rows of leaves that a search has found.
        let mut losses = match &record {
            Some(record) if (record.count, record.sum) == (self.count, self.sum) => Vec::new(),
            Some(record) => {
                vec![Loss::Rows { lost: record.count.saturating_sub(self.count).max(1), total: record.count }]
            }
            None => vec![Loss::State],
        };
        if !losses.is_empty() {
            losses.extend(self.damaged.iter().map(|key| Loss::Writes(subject(&Key::from_text(key)))));
        }
        let namespaces = self.latest.keys().map(|key| Key::from_text(key).namespace().to_owned()).collect();
        Base { commit: Some(commit), position: record.map(|record| record.position), losses, namespaces }
    }

    /// Adds the rows of a chunk, or those that can be found in a damaged page.
    fn add(&mut self, bytes: &Bytes, is_verified: bool) {
        let (mut at, mut follows_row) = (0, is_verified);
        while at < bytes.len() {
            let mut rest = &bytes[at..];
            let found = checkpoint::next_row(&mut rest)
                .filter(|(key, _)| (is_verified && follows_row) || is_key(key));
            // A deletion has no checksum of its own.
            let sound = found.filter(|(key, row)| {
                if row.is_empty() { follows_row } else { checkpoint::verified_revision(key, row).is_some() }
            });
            follows_row = sound.is_some();
            let Some((key, row)) = sound else {
                self.damaged.extend(found.map(|(key, _)| key.to_owned()));
                at += 1;
                continue;
            };
            at = bytes.len() - rest.len();
            self.count += 1;
            self.sum = self.sum.wrapping_add(u64::from(checkpoint::checksum(key, row)));
            self.damaged.remove(key);
            let known = self.latest.get(key).and_then(|known| checkpoint::verified_revision(key, known));
            if row.is_empty() {
                self.latest.remove(key);
            } else if is_verified || known < checkpoint::verified_revision(key, row) {
                // After a lost write, a page has the rows of its earlier use.
                self.latest.insert(key.to_owned(), bytes.slice_ref(row));
            }
        }
    }
}

impl Replay {
    fn apply(&mut self, ops: &[Op]) {
        let Some(exact_until) = self.exact_until else {
            self.cache.apply([ops]);
            return;
        };
        let view = self.cache.snapshot();
        let is_outdated = |op: &Op| {
            let Precondition::At(revision) = op.precondition else { return false };
            self.replaced.get(&op.key).is_some_and(|replaced| *replaced >= revision)
                || view
                    .get(&op.key)
                    .is_some_and(|entry| revision < entry.revision && entry.revision <= exact_until)
        };
        if ops.iter().any(is_outdated) {
            return;
        }
        let is_increment = |op: &Op| matches!(&op.change, Change::Value(write) if write.is_increment);
        if !self.has_position && ops.iter().any(is_increment) {
            self.incomplete.extend(written(ops));
            return;
        }
        let mut relaxed = ops.to_vec();
        for op in relaxed.iter_mut().filter(|op| matches!(op.precondition, Precondition::At(_))) {
            op.precondition = Precondition::Any;
        }
        let outcome = self.cache.apply([relaxed.as_slice()]).pop().expect("one transaction has one outcome");
        if let Err(conflict) = outcome {
            // Clients create objects that exist all the time.
            if ops.get(conflict.index).is_none_or(|op| op.precondition != Precondition::Absent) {
                self.incomplete.extend(written(ops));
            }
            return;
        }
        for op in ops.iter().filter(|op| !matches!(op.change, Change::Check)) {
            if let Precondition::At(revision) = op.precondition {
                self.replaced.insert(op.key.clone(), revision);
            }
        }
    }
}

fn written(ops: &[Op]) -> impl Iterator<Item = Key> {
    ops.iter().filter(|op| !matches!(op.change, Change::Check)).map(|op| op.key.clone())
}

fn is_key(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_lowercase()) && text.matches('/').nth(1).is_some()
}

fn subject(key: &Key) -> Subject {
    let kind = if key.resource() == VALUES { "the key" } else { key.resource() };
    Subject { namespace: key.namespace().to_owned(), name: format!("{kind} {}", key.name()) }
}
