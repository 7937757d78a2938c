//! Saves what is readable of the data store.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    ops::ControlFlow,
    sync::Arc,
};

use bytes::Bytes;
use openraft::{EntryPayload, LogIdOptionExt as _};
use redb::TableHandle as _;

use super::{
    Loss, Subject,
    examination::{Base, Examination},
    pages::{Commit, Item, Pages, Table},
};
use crate::{
    Change, DataBatch, DataOp, Encryptor, Op, StoreError,
    data::{
        layout::{self, Address, ID_BYTES, Record, SECTION_BYTES, Section, TABLE},
        pieces,
    },
    raft::{checkpoint::Position, data::Draft},
};

/// The size from which a batch is full.
const BATCH_BYTES: usize = 1 << 20;

/// The findings of a pass over the table so far.
#[derive(Default)]
struct Inventory {
    position: Option<Position>,
    /// The number of all rows, by the catalog.
    total: Option<u64>,
    spaces: BTreeMap<u64, Space>,
    unnamed_rows: u64,
    unverified_leaves: usize,
}

struct Space {
    namespace: Arc<str>,
    name: Arc<str>,
    expected_rows: u64,
    found_rows: u64,
}

/// Verifies all rows of a commit. `None` if it has no readable table.
pub fn examine(pages: &Pages, commit: Commit) -> Option<Base> {
    let table = pages.only_table(commit, TABLE.name())?;
    Some(Inventory::take(pages, &table, |_, _, _| Ok(())).ok()?.into_base(commit))
}

/// Copies the readable rows of the examination's base into `draft`.
pub fn copy(examination: &Examination, draft: &mut Draft, encryptor: &Encryptor) -> Result<(), StoreError> {
    let Some((pages, commit)) = examination.state() else { return Ok(()) };
    let Some(table) = pages.only_table(commit, TABLE.name()) else {
        return examination.check_unchanged(None);
    };
    let (mut batch, mut bytes) = (DataBatch::new(&Arc::from(""), None), 0);
    let mut write =
        |batch: &DataBatch| if batch.ops.is_empty() { Ok(()) } else { draft.apply(batch).map(drop) };
    let inventory = Inventory::take(pages, &table, |space, stored_key, stored| {
        if batch.namespace != space.namespace || bytes >= BATCH_BYTES || batch.ops.len() == DataBatch::MAX_OPS
        {
            write(&mem::replace(&mut batch, DataBatch::new(&space.namespace, None)))?;
            bytes = 0;
        }
        let address = Address { namespace: &space.namespace, space: &space.name, stored_key };
        batch.put(
            &space.name,
            Bytes::copy_from_slice(&stored_key[ID_BYTES..]),
            address.decode(stored, encryptor)?,
        );
        bytes += stored_key.len() + stored.len();
        Ok(())
    })?;
    write(&batch)?;
    examination.check_unchanged(Some(&inventory.into_base(commit)))
}

/// Applies the log's entries to `draft`, up to the first missing one. Returns the spaces that later entries write to.
///
/// Those are left out, because a database's commit and the collection of its old pages each take several entries.
pub fn replay(
    examination: &Examination,
    draft: &mut Draft,
    encryptor: &Encryptor,
) -> Result<Vec<Loss>, StoreError> {
    let position = examination.base.position.as_ref();
    let first = position.and_then(|position| position.applied).next_index();
    let (mut expected, mut skipped) = (position.map(|_| first), BTreeSet::new());
    for (&index, slot) in examination.log.entries.range(first..) {
        let is_next = expected == Some(index);
        expected = is_next.then_some(index + 1);
        let EntryPayload::Normal(command) = examination.files.entry(slot, encryptor)?.payload else {
            continue;
        };
        for batch in command.transactions().iter().flatten().filter_map(batch_of) {
            // A condition may have failed the first time, too. It fails only now if rows are lost.
            if !is_next || (draft.apply(batch)?.is_err() && !examination.base.losses.is_empty()) {
                skipped.extend(written(batch));
            }
        }
    }
    skipped.extend(examination.guess_lost_ops(encryptor).iter().filter_map(batch_of).flat_map(written));
    Ok(skipped.into_iter().map(Loss::Writes).collect())
}

pub fn batch_of(op: &Op) -> Option<&DataBatch> {
    if let Change::Data(write) = &op.change { Some(&*write.0) } else { None }
}

fn written(batch: &DataBatch) -> impl Iterator<Item = Subject> {
    let changes = batch.ops.iter().filter(|op| !matches!(op, DataOp::Expect { .. }));
    changes.map(|op| Subject { namespace: batch.namespace.to_string(), name: op.parts().0.to_string() })
}

impl Inventory {
    /// Passes each row that passes its checksum to `visit`, with its stored key and value.
    fn take(
        pages: &Pages,
        table: &Table,
        mut visit: impl FnMut(&Space, &[u8], &[u8]) -> Result<(), StoreError>,
    ) -> Result<Self, StoreError> {
        let mut inventory = Self::default();
        let piece = |key: &[u8]| pages.get(table, key).ok_or_else(|| layout::damaged("a piece of a row"));
        let walked = pages.walk(table, |item| {
            let Item::Row(key, row) = item else { return ControlFlow::Continue(()) };
            let id = key.first_chunk::<ID_BYTES>().map_or(0, |id| u64::from_be_bytes(*id));
            if key.first() >= Some(&pieces::EXTENT) {
                return ControlFlow::Break(Ok(()));
            }
            if id == 0 {
                inventory.add_to_catalog(key, row);
            } else if let Some(space) = inventory.spaces.get_mut(&id) {
                if let Ok(stored) = pieces::join_with(row, piece, |bytes| &bytes[..])
                    && layout::is_sound(key, &stored)
                {
                    space.found_rows += 1;
                    if let Err(error) = visit(space, key, &stored) {
                        return ControlFlow::Break(Err(error));
                    }
                }
            } else {
                inventory.unnamed_rows += 1;
            }
            ControlFlow::Continue(())
        });
        walked.break_value().unwrap_or(Ok(()))?;
        inventory.unverified_leaves = table.unverified_leaves();
        Ok(inventory)
    }

    fn add_to_catalog(&mut self, key: &[u8], row: &[u8]) {
        if key == Section::Position.key("") {
            self.position = serde_json::from_slice(row).ok();
        } else if key == Section::Total.key("") {
            self.total = Record::decode(row).ok().map(|record| record.usage.rows);
        } else if key.starts_with(&Section::Spaces.key(""))
            && let Ok(record) = Record::decode(row)
            && let Some((namespace, name)) =
                layout::name(key, SECTION_BYTES).ok().and_then(|names| names.split_once('\0'))
        {
            let (namespace, name) = (namespace.into(), name.into());
            self.spaces.insert(
                record.id,
                Space { namespace, name, expected_rows: record.usage.rows, found_rows: 0 },
            );
        }
    }

    fn into_base(self, commit: Commit) -> Base {
        let named_rows: u64 = self.spaces.values().map(|space| space.expected_rows).sum();
        // Only an unfinished copy has rows without a position.
        let position = self.position.filter(|position| *position != Position::default() || named_rows == 0);
        let mut losses = Vec::new();
        if position.is_none() || self.total.unwrap_or_default() != named_rows + self.unnamed_rows {
            losses.push(Loss::State);
        }
        losses.extend((self.unverified_leaves > 0).then_some(Loss::Index(self.unverified_leaves)));
        losses.extend((self.unnamed_rows > 0).then_some(Loss::UnnamedRows(self.unnamed_rows)));
        for space in self.spaces.values().filter(|space| space.found_rows != space.expected_rows) {
            losses.push(Loss::SpaceRows {
                subject: Subject { namespace: space.namespace.to_string(), name: space.name.to_string() },
                lost: space.expected_rows.abs_diff(space.found_rows),
                total: space.expected_rows,
            });
        }
        let namespaces = self.spaces.values().map(|space| space.namespace.to_string()).collect();
        Base { commit: Some(commit), position, losses, namespaces }
    }
}
