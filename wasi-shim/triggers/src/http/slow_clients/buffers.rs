//! Bounds the uploads of a container that have no instance yet. The oldest are evicted, so that stalled ones keep nobody out.

use std::{collections::BTreeMap, sync::Arc};

use naru_wasm_engine::{HeldMemory, MemoryAccount};
use parking_lot::Mutex;

use super::upload::{Upload, UploadError};

const MAX_UPLOADS: usize = 2048;
/// The buffers may take the container's memory limit divided by this.
const MEMORY_SHARE: u64 = 8;

/// Locked briefly, and never while an upload is locked.
#[derive(Default)]
pub struct Buffers(Mutex<BufferTable>);

#[derive(Default)]
struct BufferTable {
    /// In the order of arrival.
    entries: BTreeMap<u64, Buffer>,
    last_key: u64,
    bytes: u64,
}

struct Buffer {
    upload: Arc<Upload>,
    bytes: u64,
    _memory: HeldMemory,
}

/// An upload's entry in the [`Buffers`], from its first update until it is dropped.
pub struct BufferCharge<'a> {
    buffers: &'a Buffers,
    key: Option<u64>,
}

impl BufferTable {
    fn remove(&mut self, key: u64) -> Option<Arc<Upload>> {
        let buffer = self.entries.remove(&key)?;
        self.bytes -= buffer.bytes;
        Some(buffer.upload)
    }
}

impl<'a> BufferCharge<'a> {
    pub fn new(buffers: &'a Buffers) -> Self {
        Self { buffers, key: None }
    }

    /// Counts the upload's present size, and evicts older uploads if that does not fit.
    pub fn update(&mut self, upload: &Arc<Upload>, memory: &Arc<MemoryAccount>) -> Result<(), UploadError> {
        let (bytes, mut table) = (upload.held_bytes(), self.buffers.0.lock());
        table.last_key += 1;
        let key = *self.key.get_or_insert(table.last_key);
        table.remove(key);
        while table.entries.len() >= MAX_UPLOADS || table.bytes + bytes > memory.limit() / MEMORY_SHARE {
            let oldest = table.entries.keys().next().copied().filter(|oldest| *oldest < key);
            oldest
                .and_then(|oldest| table.remove(oldest))
                .ok_or(UploadError::TooMany)?
                .abort(UploadError::TooMany);
        }
        let held = memory.hold(bytes).ok_or(UploadError::TooMany)?;
        table.entries.insert(key, Buffer { upload: upload.clone(), bytes, _memory: held });
        table.bytes += bytes;
        Ok(())
    }
}

impl Drop for BufferCharge<'_> {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            self.buffers.0.lock().remove(key);
        }
    }
}
