//! Compiled code as a file, and where it may come from.
//!
//! Hashing takes too long for each time that a worker maps a file. So a file gets a fixed modification time once it is
//! verified, which any write replaces. Damage that the kernel does not see is left to `module_cache::verify_all`.

use std::{
    fs::File,
    io,
    os::fd::AsRawFd as _,
    time::{Duration, SystemTime},
};

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

use super::engine_kind::EngineKind;

/// The modification time of verified code, counted from 1970. All file systems can store it exactly.
const VERIFIED: Duration = Duration::from_hours(30 * 365 * 24);

/// Which compilers may have contributed to a module's code. A hostile file may take over the compiler that reads it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Origin {
    /// Functions that other files have, too, come from the function cache.
    AnyCompiler,
    /// Only the compiler of this very file.
    OwnCompiler,
}

/// Compiled code, as a runtime hands it to a worker process.
pub struct MachineCode {
    /// A file of the cache, or one in memory.
    pub file: File,
    pub engine: EngineKind,
}

impl MachineCode {
    /// Whether the file was verified, and has not been changed or found damaged since. Takes one system call.
    pub fn is_intact(&self) -> bool {
        is_verified(&self.file)
    }

    /// A copy of the file in memory, which nobody can change. Blocks.
    ///
    /// # Errors
    /// There is no memory or descriptor for it.
    pub fn sealed_copy(&self) -> io::Result<File> {
        // Opened again, because threads would share the position.
        sealed(File::open(format!("/proc/self/fd/{}", self.file.as_raw_fd()))?)
    }
}

/// A file in memory with this content, which nobody can change, whatever their privileges.
pub(crate) fn sealed(mut content: impl io::Read) -> io::Result<File> {
    let mut file = File::from(memfd_create("naru-code", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
    io::copy(&mut content, &mut file)?;
    mark_verified(&file)?;
    fcntl_add_seals(&file, SealFlags::WRITE | SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL)?;
    Ok(file)
}

pub(super) fn mark_verified(code: &File) -> io::Result<()> {
    if is_verified(code) { Ok(()) } else { code.set_modified(SystemTime::UNIX_EPOCH + VERIFIED) }
}

/// Makes the damage known to all that have the file open.
pub(super) fn mark_damaged(code: &File) {
    if let Err(error) = code.set_modified(SystemTime::now()) {
        tracing::warn!(%error, "cannot keep idle containers from loading damaged code");
    }
}

fn is_verified(code: &File) -> bool {
    code.metadata()
        .and_then(|file| file.modified())
        .is_ok_and(|time| time == SystemTime::UNIX_EPOCH + VERIFIED)
}
