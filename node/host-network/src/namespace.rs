//! Network namespaces that are kept by a file, as `ip netns` keeps them.

use std::{
    fs::{self, File},
    io,
    os::fd::{AsFd, BorrowedFd},
    path::Path,
    sync::Arc,
};

use nix::sched::{CloneFlags, setns};

use crate::NetworkError;

/// The network namespace of the calling thread.
const OWN: &str = "/proc/thread-self/ns/net";

/// An open network namespace. Clones refer to the same namespace.
#[derive(Debug, Clone)]
pub struct Namespace(Arc<File>);

impl Namespace {
    /// Opens the namespace file at `path`.
    ///
    /// # Errors
    /// The file is missing, or does not refer to a namespace (any more).
    pub fn open(path: &Path) -> Result<Self, NetworkError> {
        let open = || -> io::Result<File> {
            let file = File::open(path)?;
            // After a reboot the file is there, and empty.
            let kind = nix::sys::statfs::fstatfs(&file)?.filesystem_type();
            if kind == nix::sys::statfs::NSFS_MAGIC { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
        };
        let file = open().map_err(NetworkError::io(format!("no network namespace at {}", path.display())))?;
        Ok(Self(Arc::new(file)))
    }

    /// The namespace of this process.
    ///
    /// # Errors
    /// `/proc` is missing.
    pub fn own() -> Result<Self, NetworkError> {
        Self::open(Path::new(OWN))
    }

    /// Runs `action` inside the namespace, on this thread. Sockets that it creates stay in the namespace. It must not
    /// yield, or this thread's other tasks would run in the namespace too.
    ///
    /// # Errors
    /// The process may not enter the namespace.
    ///
    /// # Panics
    /// The thread cannot return to its original namespace.
    pub fn within<T>(&self, action: impl FnOnce() -> T) -> io::Result<T> {
        let own = File::open(OWN)?;
        setns(self.as_fd(), CloneFlags::CLONE_NEWNET)?;
        let back = Return(own);
        let result = action();
        drop(back);
        Ok(result)
    }
}

impl AsFd for Namespace {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// A guard that returns the thread to its original namespace when dropped, also after a panic.
struct Return(File);

impl Drop for Return {
    fn drop(&mut self) {
        // A thread that stayed in a pod's namespace would open the sockets of others there.
        setns(&self.0, CloneFlags::CLONE_NEWNET)
            .expect("a thread can go back to the namespace that it came from");
    }
}

/// Sets a value below `/proc/sys`, in the network namespace of this thread.
pub(crate) fn set_sysctl(name: &str, value: &str) -> Result<(), NetworkError> {
    let path = Path::new("/proc/sys").join(name);
    // In a container, the sysctl may be read-only but already have the right value.
    if fs::read_to_string(&path).is_ok_and(|now| now.trim() == value) {
        return Ok(());
    }
    fs::write(&path, value)
        .map_err(NetworkError::io(format!("cannot set {} to {value}", name.replace('/', "."))))
}
