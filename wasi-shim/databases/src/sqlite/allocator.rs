//! SQLite's allocator, which counts each block for the container whose job requests it.
//!
//! SQLite's own heap limit is for the whole process, so one container could use it up for all.

#![allow(unsafe_code, reason = "rusqlite has no interface for allocators")]

use std::{
    alloc::{self, Layout},
    ffi::{c_int, c_void},
    ptr,
};

use naru_wasm_engine::HeldMemory;
use rusqlite::ffi;

use super::job::{self, Job};

/// The largest block that a cancelled job gets, in bytes. That is enough to roll back, and it stops sequences of
/// functions on large values, between which SQLite does not check for interrupts.
const MAX_WHEN_CANCELLED: usize = 80 << 10;

/// Precedes each block.
#[repr(align(8))]
struct BlockHeader {
    /// Of the header and the block together.
    layout: Layout,
    _held: Option<HeldMemory>,
}

/// Installs the allocator. Fails if SQLite is initialised already.
///
/// # Safety
/// No other thread may call SQLite meanwhile.
pub unsafe fn install() -> bool {
    let methods = ffi::sqlite3_mem_methods {
        xMalloc: Some(allocate),
        xFree: Some(free),
        xRealloc: Some(reallocate),
        xSize: Some(size),
        xRoundup: Some(round_up),
        xInit: Some(initialize),
        xShutdown: None,
        pAppData: ptr::null_mut(),
    };
    // SAFETY: The arguments have the types that the options require, and SQLite copies the methods.
    unsafe {
        // Statistics would take a global lock for each allocation.
        ffi::sqlite3_config(ffi::SQLITE_CONFIG_MEMSTATUS, 0) == ffi::SQLITE_OK
            && ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw const methods) == ffi::SQLITE_OK
    }
}

fn hold(job: &Job, bytes: usize) -> Option<HeldMemory> {
    if job.is_stack_exhausted() || bytes > MAX_WHEN_CANCELLED && job.cancelled.is_cancelled() {
        return None;
    }
    job.context.memory.hold(bytes as u64)
}

extern "C" fn allocate(bytes: c_int) -> *mut c_void {
    let total = size_of::<BlockHeader>() + bytes.unsigned_abs() as usize;
    let Ok(layout) = Layout::from_size_align(total, align_of::<BlockHeader>()) else {
        return ptr::null_mut();
    };
    let held = match job::with_current(|job| hold(job, total)) {
        Some(None) => return ptr::null_mut(),
        held => held.flatten(),
    };
    // SAFETY: The layout is not empty, and has the size and alignment for a header at its start.
    unsafe {
        let Some(header) = ptr::NonNull::new(alloc::alloc(layout)) else { return ptr::null_mut() };
        let header = header.cast::<BlockHeader>();
        header.write(BlockHeader { layout, _held: held });
        header.add(1).as_ptr().cast()
    }
}

unsafe extern "C" fn free(block: *mut c_void) {
    // SAFETY: SQLite passes a live block from `allocate`, never null, and does not use it again.
    unsafe {
        let header = block.cast::<BlockHeader>().sub(1);
        alloc::dealloc(header.cast(), header.read().layout);
    }
}

unsafe extern "C" fn size(block: *mut c_void) -> c_int {
    // SAFETY: SQLite passes a live block from `allocate`.
    let layout = unsafe { (*block.cast::<BlockHeader>().sub(1)).layout };
    (layout.size() - size_of::<BlockHeader>()) as c_int
}

unsafe extern "C" fn reallocate(old: *mut c_void, bytes: c_int) -> *mut c_void {
    let new = allocate(bytes);
    if !new.is_null() {
        // SAFETY: Both are live, distinct blocks from `allocate`, and have at least the copied size.
        unsafe {
            ptr::copy_nonoverlapping(old.cast::<u8>(), new.cast(), size(old).min(bytes) as usize);
            free(old);
        }
    }
    new
}

extern "C" fn round_up(bytes: c_int) -> c_int {
    bytes.saturating_add(7) & !7
}

extern "C" fn initialize(_: *mut c_void) -> c_int {
    ffi::SQLITE_OK
}
