//! Replaces system calls of SQLite, so that it opens only databases and journals that are regular files.
//!
//! Another container may have the same volume, and replace files at any time. That also rules out WAL mode: its index is
//! mapped into memory, and truncating it would kill this process.

#![allow(unsafe_code, reason = "rusqlite has no interface for system calls")]

use std::{
    ffi::{CStr, c_char, c_int},
    os::fd::{AsRawFd as _, IntoRawFd as _, OwnedFd},
};

use rusqlite::ffi;
use rustix::{
    fs::{self, FileType, Mode, OFlags},
    io::Errno,
};

const DESCRIPTORS: &str = "/proc/self/fd/";

/// The path of a database in `dir`, which must stay open as long as the database.
pub fn database_path(dir: &OwnedFd, label: &str) -> String {
    const ESCAPED: &percent_encoding::AsciiSet =
        &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    format!("{DESCRIPTORS}{}/{}.db", dir.as_raw_fd(), percent_encoding::utf8_percent_encode(label, ESCAPED))
}

/// Initialises SQLite, and installs the system calls.
///
/// # Safety
/// No other thread may call SQLite meanwhile.
pub unsafe fn install() -> bool {
    let calls = [
        (c"open", open as *const ()),
        // SQLite rewrites a path if `lstat` finds a link in it. This way it finds none, and `open` gets the original.
        (c"lstat", libc::stat64 as *const ()),
        // SQLite reuses descriptors of the inode that `stat` returns. A link could select another container's.
        (c"stat", libc::lstat64 as *const ()),
    ];
    // SAFETY: The default VFS is static. SQLite casts each function back to the signature that it has.
    unsafe {
        let vfs = ffi::sqlite3_vfs_find(std::ptr::null());
        let Some(set) = vfs.as_ref().and_then(|vfs| vfs.xSetSystemCall) else { return false };
        calls.into_iter().all(|(name, call)| {
            set(vfs, name.as_ptr(), std::mem::transmute::<*const (), ffi::sqlite3_syscall_ptr>(call))
                == ffi::SQLITE_OK
        })
    }
}

unsafe extern "C" fn open(path: *const c_char, flags: c_int, mode: c_int) -> c_int {
    // SAFETY: SQLite passes a C string.
    let path = unsafe { CStr::from_ptr(path) }.to_str().unwrap_or_default();
    match open_allowed(path, OFlags::from_bits_retain(flags as u32), Mode::from_raw_mode(mode as u32)) {
        Ok(file) => file.into_raw_fd(),
        Err(error) => {
            // SAFETY: The thread's `errno` is always writable.
            unsafe { *libc::__errno_location() = error.raw_os_error() };
            -1
        }
    }
}

fn open_allowed(path: &str, flags: OFlags, mode: Mode) -> Result<OwnedFd, Errno> {
    let is_database =
        |name: &str| !name.contains('/') && (name.ends_with(".db") || name.ends_with(".db-journal"));
    match path.strip_prefix(DESCRIPTORS).map(|rest| rest.split_once('/')) {
        Some(Some((_, name))) if is_database(name) => open_regular(path, flags, mode),
        // The directory is opened to sync it.
        Some(None) => fs::open(path, flags | OFlags::DIRECTORY, mode),
        None if path == "/dev/urandom" => fs::open(path, flags, mode),
        _ => Err(Errno::PERM),
    }
}

/// Checks the type first, because opening a FIFO blocks and opening a device has side effects.
fn open_regular(path: &str, flags: OFlags, mode: Mode) -> Result<OwnedFd, Errno> {
    if flags.contains(OFlags::CREATE) {
        match fs::open(path, flags | OFlags::EXCL, mode) {
            Err(Errno::EXIST | Errno::ROFS) => {}
            created => return created,
        }
    }
    let found = fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    if FileType::from_raw_mode(fs::fstat(&found)?.st_mode) != FileType::RegularFile {
        return Err(Errno::PERM);
    }
    let flags = flags.difference(OFlags::NOFOLLOW | OFlags::CREATE) | OFlags::NONBLOCK;
    fs::open(format!("{DESCRIPTORS}{}", found.as_raw_fd()), flags, Mode::empty())
}
