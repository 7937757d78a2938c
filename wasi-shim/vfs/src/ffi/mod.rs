//! All calls of and from SQLite's C interface: the VFS, and the functions that return a connection's counters.
//!
//! Specification: <https://www.sqlite.org/vfs.html>

#![allow(unsafe_code, reason = "rusqlite has no interface for file systems")]

mod temporary;

use std::{
    cell::Cell,
    ffi::{CStr, CString, c_char, c_int, c_void},
    ptr, slice,
    sync::{Arc, LazyLock},
};

use parking_lot::{Mutex, MutexGuard};
use rusqlite::{
    Connection, OpenFlags,
    ffi::{self, sqlite3_context, sqlite3_file, sqlite3_value, sqlite3_vfs},
};

use self::temporary::TemporaryFile;
use crate::pager::{FileLock, Pager};

pub use temporary::StatementScope;

const VFS_NAME: &CStr = c"naru";
/// The name of every file.
const FILE_NAME: &CStr = c"replicated";

/// Version 1 has no shared memory, which rules out WAL mode, and no mapped files.
static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 1,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xSync: Some(sync),
    xFileSize: Some(file_size),
    xLock: Some(lock),
    xUnlock: Some(unlock),
    xCheckReservedLock: Some(check_reserved_lock),
    xFileControl: Some(file_control),
    xSectorSize: Some(sector_size),
    xDeviceCharacteristics: Some(device_characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: None,
    xUnfetch: None,
};

thread_local! {
    /// The pager of the connection that this thread is opening. Without one, the VFS opens no database.
    static OPENING: Cell<Option<Arc<Mutex<Pager>>>> = const { Cell::new(None) };
}

/// The content of the `szOsFile` bytes that SQLite allocates for a file.
#[repr(C)]
struct File {
    base: sqlite3_file,
    pager: Arc<Mutex<Pager>>,
}

/// Computes a function's result from SQLite's own `changes` and `total_changes`.
type CounterFunction = Box<dyn Fn(u64, u64) -> u64 + Send>;

/// Opens a connection to the pager's file. The first call initialises SQLite.
pub fn open_connection(pager: Arc<Mutex<Pager>>) -> rusqlite::Result<Connection> {
    static REGISTERED: LazyLock<c_int> = LazyLock::new(register);
    check(*REGISTERED)?;
    OPENING.set(Some(pager));
    let flags =
        OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags_and_vfs(&*FILE_NAME.to_string_lossy(), flags, VFS_NAME);
    OPENING.set(None);
    connection
}

/// Whether `sql` ends with a complete statement, and not within a trigger.
pub fn is_complete(sql: &str) -> bool {
    // SAFETY: The string is terminated, and outlives the call.
    CString::new(sql).is_ok_and(|sql| unsafe { ffi::sqlite3_complete(sql.as_ptr()) } != 0)
}

pub fn set_last_insert_rowid(connection: &Connection, rowid: i64) {
    // SAFETY: The connection is open.
    unsafe { ffi::sqlite3_set_last_insert_rowid(connection.handle(), rowid) };
}

/// Defines or replaces an SQL function without arguments.
pub fn define_counter(
    connection: &Connection,
    name: &CStr,
    function: CounterFunction,
) -> rusqlite::Result<()> {
    // SAFETY: The connection is open. SQLite copies the name, and passes the box to `drop_counter` once, also after an error.
    check(unsafe {
        ffi::sqlite3_create_function_v2(
            connection.handle(),
            name.as_ptr(),
            0,
            ffi::SQLITE_UTF8 | ffi::SQLITE_INNOCUOUS,
            Box::into_raw(Box::new(function)).cast(),
            Some(call_counter),
            None,
            None,
            Some(drop_counter),
        )
    })
}

unsafe extern "C" fn call_counter(context: *mut sqlite3_context, _: c_int, _: *mut *mut sqlite3_value) {
    // SAFETY: The context is live, and its user data is the box from `define_counter`.
    unsafe {
        let function = &*ffi::sqlite3_user_data(context).cast::<CounterFunction>();
        let connection = ffi::sqlite3_context_db_handle(context);
        let (changes, total) = (ffi::sqlite3_changes64(connection), ffi::sqlite3_total_changes64(connection));
        ffi::sqlite3_result_int64(context, function(changes as u64, total as u64) as i64);
    }
}

unsafe extern "C" fn drop_counter(function: *mut c_void) {
    // SAFETY: This is the box from `define_counter`, which SQLite does not use again.
    drop(unsafe { Box::from_raw(function.cast::<CounterFunction>()) });
}

fn check(code: c_int) -> rusqlite::Result<()> {
    if code == ffi::SQLITE_OK {
        Ok(())
    } else {
        Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None))
    }
}

/// Time and randomness come from the default VFS.
fn register() -> c_int {
    // SAFETY: The default VFS is static, and the functions that are taken over ignore their VFS. The new one is never freed.
    unsafe {
        let Some(default) = ffi::sqlite3_vfs_find(ptr::null()).as_ref() else { return ffi::SQLITE_ERROR };
        let vfs = sqlite3_vfs {
            iVersion: 2,
            szOsFile: size_of::<File>().max(size_of::<TemporaryFile>()) as c_int,
            pNext: ptr::null_mut(),
            zName: VFS_NAME.as_ptr(),
            pAppData: ptr::null_mut(),
            xOpen: Some(open),
            xDelete: Some(delete),
            xAccess: Some(access),
            xFullPathname: Some(full_pathname),
            ..*default
        };
        ffi::sqlite3_vfs_register(Box::into_raw(Box::new(vfs)), 0)
    }
}

unsafe extern "C" fn open(
    _: *mut sqlite3_vfs,
    _: *const c_char,
    file: *mut sqlite3_file,
    flags: c_int,
    granted_flags: *mut c_int,
) -> c_int {
    // SAFETY: `file` points to `szOsFile` aligned bytes, and `granted_flags` is null or writable. Without methods, SQLite does
    // not close the file.
    unsafe {
        if let Some(pager) = OPENING.take().filter(|_| flags & ffi::SQLITE_OPEN_MAIN_DB != 0) {
            file.cast::<File>().write(File { base: sqlite3_file { pMethods: &raw const METHODS }, pager });
        } else if let Some(temporary) = TemporaryFile::open(flags) {
            file.cast::<TemporaryFile>().write(temporary);
        } else {
            file.write(sqlite3_file { pMethods: ptr::null() });
            return ffi::SQLITE_CANTOPEN;
        }
        if !granted_flags.is_null() {
            granted_flags.write(flags);
        }
    }
    ffi::SQLITE_OK
}

extern "C" fn delete(_: *mut sqlite3_vfs, _: *const c_char, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

/// No journal outlives its transaction.
unsafe extern "C" fn access(_: *mut sqlite3_vfs, _: *const c_char, _: c_int, exists: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a writable result.
    unsafe { exists.write(0) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn full_pathname(
    _: *mut sqlite3_vfs,
    _: *const c_char,
    size: c_int,
    path: *mut c_char,
) -> c_int {
    let length = FILE_NAME.count_bytes() + 1;
    if size < length as c_int {
        return ffi::SQLITE_CANTOPEN;
    }
    // SAFETY: `path` has `size` writable bytes.
    unsafe { ptr::copy_nonoverlapping(FILE_NAME.as_ptr(), path, length) };
    ffi::SQLITE_OK
}

/// # Safety
/// `open` must have filled `file`, which must stay open as long as the result lives.
unsafe fn pager<'a>(file: *mut sqlite3_file) -> MutexGuard<'a, Pager> {
    // SAFETY: See above.
    let file = unsafe { &*file.cast::<File>() };
    file.pager.lock()
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: SQLite closes a file once.
    unsafe { file.cast::<File>().drop_in_place() };
    ffi::SQLITE_OK
}

unsafe extern "C" fn read(file: *mut sqlite3_file, buffer: *mut c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: The file is open, and the buffer has `length` writable bytes.
    unsafe { read_into(buffer, length, |buffer| pager(file).read(buffer, offset as u64)) }
}

/// `fill` gets zeros, and returns whether all of them are within the file.
///
/// # Safety
/// `buffer` must have `length` writable bytes.
unsafe fn read_into(
    buffer: *mut c_void,
    length: c_int,
    fill: impl FnOnce(&mut [u8]) -> Option<bool>,
) -> c_int {
    // SAFETY: The bytes are initialised before they are borrowed.
    let buffer = unsafe {
        buffer.cast::<u8>().write_bytes(0, length as usize);
        slice::from_raw_parts_mut(buffer.cast(), length as usize)
    };
    match fill(buffer) {
        Some(true) => ffi::SQLITE_OK,
        Some(false) => ffi::SQLITE_IOERR_SHORT_READ,
        None => ffi::SQLITE_IOERR_READ,
    }
}

unsafe extern "C" fn write(
    file: *mut sqlite3_file,
    content: *const c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: The file is open, and `content` has `length` bytes.
    let result =
        unsafe { pager(file).write(slice::from_raw_parts(content.cast(), length as usize), offset as u64) };
    result.map_or(ffi::SQLITE_IOERR_WRITE, |()| ffi::SQLITE_OK)
}

unsafe extern "C" fn truncate(file: *mut sqlite3_file, size: i64) -> c_int {
    // SAFETY: The file is open.
    unsafe { pager(file) }.truncate(size as u64).map_or(ffi::SQLITE_IOERR_TRUNCATE, |()| ffi::SQLITE_OK)
}

extern "C" fn sync(_: *mut sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

unsafe extern "C" fn file_size(file: *mut sqlite3_file, size: *mut i64) -> c_int {
    // SAFETY: The file is open, and SQLite passes a writable result.
    unsafe {
        let Some(bytes) = pager(file).size() else { return ffi::SQLITE_IOERR_FSTAT };
        size.write(bytes as i64);
    }
    ffi::SQLITE_OK
}

unsafe extern "C" fn lock(file: *mut sqlite3_file, level: c_int) -> c_int {
    // SAFETY: The file is open.
    let is_granted = unsafe { pager(file) }.lock(file_lock(level));
    if is_granted { ffi::SQLITE_OK } else { ffi::SQLITE_BUSY }
}

unsafe extern "C" fn unlock(file: *mut sqlite3_file, level: c_int) -> c_int {
    // SAFETY: The file is open.
    unsafe { pager(file) }.unlock(file_lock(level));
    ffi::SQLITE_OK
}

fn file_lock(level: c_int) -> FileLock {
    match level {
        ffi::SQLITE_LOCK_NONE => FileLock::None,
        ffi::SQLITE_LOCK_SHARED => FileLock::Read,
        _ => FileLock::Write,
    }
}

unsafe extern "C" fn check_reserved_lock(_: *mut sqlite3_file, is_reserved: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a writable result.
    unsafe { is_reserved.write(0) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn file_control(file: *mut sqlite3_file, operation: c_int, _: *mut c_void) -> c_int {
    if operation != ffi::SQLITE_FCNTL_COMMIT_PHASETWO {
        return ffi::SQLITE_NOTFOUND;
    }
    // SAFETY: The file is open.
    unsafe { pager(file) }.commit().map_or(ffi::SQLITE_IOERR_WRITE, |()| ffi::SQLITE_OK)
}

extern "C" fn sector_size(_: *mut sqlite3_file) -> c_int {
    512
}

extern "C" fn device_characteristics(_: *mut sqlite3_file) -> c_int {
    ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE
}
