//! How a memory with spare pages (see `compile::spare_pages`) is counted: by the size that its guest sees.
//!
//! wasmtime tells a limiter only a memory's size, the desired size and the maximum. So the maximum marks such a memory, and
//! the guest reports the spare pages that it takes with a `memory.grow` that no memory of 32 bits could satisfy.
//!
//! A hostile guest can use its spare pages without reporting them. That is a fixed amount for each slot of the instance pool,
//! and less than its stack.

/// The pages by which a memory is declared larger than its guest sees it at first.
pub const SPARE_PAGES: u32 = 8;
/// The declared maximum of a memory with spare pages: one page less than 4 GiB.
pub const MAX_PAGES: u32 = (1 << 16) - 1;
/// A `memory.grow` by this number plus N reports N spare pages as taken.
pub const REPORT: u32 = 1 << 20;

const PAGE_BYTES: usize = 1 << 16;

/// The meaning of a call of the limiter.
pub(super) enum MemoryChange {
    /// The memory is created or grows. Its guest sees this size in bytes afterwards.
    Resize(usize),
    /// The guest takes these bytes of its spare pages. The memory stays as it is.
    SpareTaken(usize),
}

impl MemoryChange {
    pub(super) fn of(current: usize, desired: usize, maximum: Option<usize>) -> Self {
        let bytes = |pages: u32| pages as usize * PAGE_BYTES;
        if maximum != Some(bytes(MAX_PAGES)) {
            return Self::Resize(desired);
        }
        match desired.checked_sub(current + bytes(REPORT)) {
            Some(taken) if taken <= bytes(SPARE_PAGES) => Self::SpareTaken(taken),
            None if current == 0 && desired <= bytes(MAX_PAGES) => {
                Self::Resize(desired.saturating_sub(bytes(SPARE_PAGES)))
            }
            _ => Self::Resize(desired),
        }
    }
}
