//! Buffers that count towards a container's memory limit.

use std::sync::Arc;

use bytes::Bytes;
use naru_wasm_engine::{HeldMemory, MemoryAccount};

/// The bytes that each item of a list takes beside its content.
pub const ITEM_BYTES: usize = 64;

#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the data does not fit into the container's memory limit")]
pub struct MemoryLimitError;

pub fn hold(account: &Arc<MemoryAccount>, bytes: usize) -> Result<HeldMemory, MemoryLimitError> {
    account.hold(bytes as u64).ok_or(MemoryLimitError)
}

/// The memory of a list. It is never 0, so that endless empty pages also reach the limit.
pub fn size_of_names(names: &[String]) -> usize {
    ITEM_BYTES + names.iter().map(|name| ITEM_BYTES + name.len()).sum::<usize>()
}

/// Counts `bytes` until the last clone of the result is dropped.
pub fn counted(account: &Arc<MemoryAccount>, bytes: Bytes) -> Result<Bytes, MemoryLimitError> {
    Ok(Bytes::from_owner(Counted { held: Some(hold(account, bytes.len())?), bytes }))
}

/// Bytes with their share of the limit.
#[derive(Default)]
pub struct Counted<T> {
    bytes: T,
    held: Option<HeldMemory>,
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for Counted<T> {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

/// A growing buffer. It loses its content if it cannot grow.
pub type Buffer = Counted<Vec<u8>>;

impl Buffer {
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn grow_to(&mut self, account: &Arc<MemoryAccount>, capacity: usize) -> Result<(), MemoryLimitError> {
        self.held = None;
        let mut bytes = std::mem::take(&mut self.bytes);
        let held = Some(hold(account, capacity)?);
        bytes.try_reserve_exact(capacity - bytes.len()).map_err(|_| MemoryLimitError)?;
        *self = Self { bytes, held };
        Ok(())
    }

    pub fn append(&mut self, account: &Arc<MemoryAccount>, bytes: &[u8]) -> Result<(), MemoryLimitError> {
        let length = self.len() + bytes.len();
        if length > self.bytes.capacity() {
            self.grow_to(account, length.next_power_of_two())?;
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }
}
