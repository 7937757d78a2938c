//! All rows of a view as batches, from which another file gets the same rows and usage.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    DataBatch, DataView,
    layout::{self, SECTION_BYTES, Section, damaged, failed},
};
use crate::StoreError;

/// The size from which a batch is full.
const BATCH_BYTES: usize = 1 << 20;

/// A cursor over all rows.
pub struct RowCopier {
    view: DataView,
    /// The catalog key of the next row's space, and that row's key.
    next_space: Vec<u8>,
    next_key: Vec<u8>,
}

impl RowCopier {
    pub fn new(view: DataView) -> Self {
        Self { view, next_space: Section::Spaces.key(""), next_key: Vec::new() }
    }

    /// Reads the next rows; `None` after the last. Blocks.
    pub fn next_batch(&mut self) -> Result<Option<DataBatch>, StoreError> {
        let end = layout::prefix_end(&Section::Spaces.key(""));
        if self.next_space == end {
            return Ok(None);
        }
        let (mut filled, mut bytes) = (None, 0);
        for record in self.view.between(&self.next_space, &end)? {
            let (key, _) = record.map_err(failed)?;
            if key.value() != self.next_space.as_slice() {
                (self.next_space, self.next_key) = (key.value().to_vec(), Vec::new());
            }
            let names = layout::name(key.value(), SECTION_BYTES)?;
            let (namespace, space) = names.split_once('\0').ok_or_else(|| damaged("a name"))?;
            let batch = filled.get_or_insert_with(|| DataBatch::new(&Arc::from(namespace), None));
            if *batch.namespace != *namespace {
                return Ok(filled);
            }
            let space = Arc::<str>::from(space);
            bytes += space.len();
            for row in self.view.range(namespace, &space, self.next_key.clone()..)? {
                let row = row?;
                if bytes >= BATCH_BYTES || batch.ops.len() == DataBatch::MAX_OPS {
                    self.next_key = row.key().to_vec();
                    return Ok(filled);
                }
                let value = row.value()?;
                bytes += row.key().len() + value.len();
                batch.put(&space, Bytes::copy_from_slice(row.key()), value);
            }
        }
        self.next_space = end;
        Ok(filled)
    }
}
