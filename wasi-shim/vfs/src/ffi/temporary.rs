//! Journals, temporary databases and the sorter's files, for clients whose transactions may be large.

use std::{
    cell::RefCell,
    ffi::{c_int, c_void},
    slice,
    sync::Arc,
};

use parking_lot::Mutex;
use rusqlite::ffi::{self, sqlite3_file};

use super::{METHODS, read_into};
use crate::{VfsError, large::ScratchFile, pager::Pager};

const KINDS: c_int = ffi::SQLITE_OPEN_MAIN_JOURNAL
    | ffi::SQLITE_OPEN_SUBJOURNAL
    | ffi::SQLITE_OPEN_TEMP_DB
    | ffi::SQLITE_OPEN_TEMP_JOURNAL
    | ffi::SQLITE_OPEN_TRANSIENT_DB;

/// The methods that are taken over do not look at their file.
static TEMPORARY_METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xFileSize: Some(file_size),
    xLock: Some(ignore_lock),
    xUnlock: Some(ignore_lock),
    xFileControl: Some(file_control),
    ..METHODS
};

thread_local! {
    /// The pager of the connection whose statement this thread runs. SQLite does not say for which it opens a file.
    static RUNNING: RefCell<Option<Arc<Mutex<Pager>>>> = const { RefCell::new(None) };
}

/// While this exists, the temporary files that its thread opens belong to one pager.
pub struct StatementScope(());

#[repr(C)]
pub(super) struct TemporaryFile {
    base: sqlite3_file,
    content: ScratchFile,
    pager: Arc<Mutex<Pager>>,
}

impl StatementScope {
    pub fn enter(pager: &Arc<Mutex<Pager>>) -> Self {
        RUNNING.set(Some(pager.clone()));
        Self(())
    }
}

impl Drop for StatementScope {
    fn drop(&mut self) {
        RUNNING.set(None);
    }
}

impl TemporaryFile {
    /// `None` for any other kind of file, and if the running statement has no disk.
    pub(super) fn open(flags: c_int) -> Option<Self> {
        let pager = RUNNING.with_borrow(Clone::clone).filter(|_| flags & KINDS != 0)?;
        let content = pager.lock().temporary_file()?;
        Some(Self { base: sqlite3_file { pMethods: &raw const TEMPORARY_METHODS }, content, pager })
    }

    /// A failure ends the transaction.
    fn try_to<T>(&mut self, operation: impl FnOnce(&mut ScratchFile) -> Result<T, VfsError>) -> Option<T> {
        operation(&mut self.content).map_err(|error| self.pager.lock().fail(error)).ok()
    }
}

/// # Safety
/// `file` must be an open [`TemporaryFile`], which nothing else uses as long as the result lives.
unsafe fn temporary<'a>(file: *mut sqlite3_file) -> &'a mut TemporaryFile {
    // SAFETY: See above.
    unsafe { &mut *file.cast() }
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: SQLite closes a file once.
    unsafe { file.cast::<TemporaryFile>().drop_in_place() };
    ffi::SQLITE_OK
}

unsafe extern "C" fn read(file: *mut sqlite3_file, buffer: *mut c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: The file is open, and the buffer has `length` writable bytes.
    unsafe {
        read_into(buffer, length, |buffer| temporary(file).try_to(|file| file.read(buffer, offset as u64)))
    }
}

unsafe extern "C" fn write(
    file: *mut sqlite3_file,
    bytes: *const c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: The file is open, and there are `length` bytes.
    let (file, bytes) = unsafe { (temporary(file), slice::from_raw_parts(bytes.cast(), length as usize)) };
    file.try_to(|file| file.write(bytes, offset as u64)).map_or(ffi::SQLITE_IOERR_WRITE, |()| ffi::SQLITE_OK)
}

unsafe extern "C" fn truncate(file: *mut sqlite3_file, size: i64) -> c_int {
    // SAFETY: The file is open.
    unsafe { temporary(file) }.content.truncate(size as u64);
    ffi::SQLITE_OK
}

unsafe extern "C" fn file_size(file: *mut sqlite3_file, size: *mut i64) -> c_int {
    // SAFETY: The file is open, and SQLite passes a writable result.
    unsafe { size.write(temporary(file).content.size() as i64) };
    ffi::SQLITE_OK
}

extern "C" fn ignore_lock(_: *mut sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

extern "C" fn file_control(_: *mut sqlite3_file, _: c_int, _: *mut c_void) -> c_int {
    ffi::SQLITE_NOTFOUND
}
