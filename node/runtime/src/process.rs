//! Makes sure that this process is the only runtime of its socket and data directory.

use std::{
    fs::{self, File, TryLockError},
    io,
    os::{fd::OwnedFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    process::{Pid, PidfdFlags, Resource, Rlimit, getppid, getrlimit, pidfd_open, setrlimit},
};
use tokio::net::UnixListener;

use super::error::RuntimeError;

/// A file's lock, held until this is dropped or the process dies, however it dies.
pub(super) struct Lock {
    _file: File,
}

impl Lock {
    /// Waits until `deadline` for another holder to exit.
    ///
    /// # Errors
    /// [`RuntimeError::Taken`] if another process still holds the lock at the deadline.
    pub(super) async fn take(path: &Path, what: &Path, deadline: Instant) -> Result<Self, RuntimeError> {
        let failed = |source| RuntimeError::Io { path: path.to_owned(), source };
        let file = File::options().create(true).append(true).open(path).map_err(failed)?;
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(Self { _file: file }),
                Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                    // Poll, because nothing signals that another process has released its lock.
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
                Err(TryLockError::WouldBlock) => return Err(RuntimeError::Taken(what.to_owned())),
                Err(TryLockError::Error(source)) => return Err(failed(source)),
            }
        }
    }
}

/// The listening socket. Its file is removed on drop.
pub(super) struct Socket {
    pub listener: Option<UnixListener>,
    path: PathBuf,
    _lock: Lock,
}

impl Socket {
    /// Replaces the socket of a dead runtime, never that of a running one. Only this user may connect. Waits until
    /// `deadline` for a running one to exit.
    pub(super) async fn bind(path: &Path, deadline: Instant) -> Result<Self, RuntimeError> {
        let failed = |source| RuntimeError::Io { path: path.to_owned(), source };
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir).map_err(failed)?;
        }
        let lock = Lock::take(&beside(path, ".lock"), path, deadline).await?;
        // Bind under a temporary name until the permissions are set, then rename.
        let temporary = beside(path, ".new");
        let _ = fs::remove_file(&temporary);
        let listener = UnixListener::bind(&temporary).map_err(failed)?;
        fs::set_permissions(&temporary, fs::Permissions::from_mode(0o600)).map_err(failed)?;
        fs::rename(&temporary, path).map_err(failed)?;
        Ok(Self { listener: Some(listener), path: path.to_owned(), _lock: lock })
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

fn beside(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    PathBuf::from(name)
}

/// Returns when the parent process, which has the id `pid`, has exited.
///
/// The id is given because an orphan cannot tell that it is one: in a container, its real parent may be process 1.
///
/// Watches the process and not, as `PR_SET_PDEATHSIG` does, the thread that started it: in a parent with a thread pool,
/// threads exit while the process lives.
pub(super) async fn parent_is_gone(pid: i32) -> io::Result<()> {
    let Some(parent) = getppid().filter(|parent| Some(*parent) == Pid::from_raw(pid)) else { return Ok(()) };
    let handle: OwnedFd = match pidfd_open(parent, PidfdFlags::empty()) {
        Ok(handle) => handle,
        Err(rustix::io::Errno::SRCH) => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    // The parent may have exited between the two calls, and its pid been reused.
    if getppid() != Some(parent) {
        return Ok(());
    }
    exited(handle).await
}

/// Returns when the process `pid` on this host has exited, whoever started it.
pub async fn until_exit(pid: i32) -> io::Result<()> {
    let Some(pid) = Pid::from_raw(pid) else { return Ok(()) };
    match pidfd_open(pid, PidfdFlags::empty()) {
        Ok(handle) => exited(handle).await,
        Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

async fn exited(process: OwnedFd) -> io::Result<()> {
    let (gone, wait) = tokio::sync::oneshot::channel();
    // A thread that only waits. It does not keep this process from exiting.
    std::thread::Builder::new().name("process".to_owned()).stack_size(64 << 10).spawn(move || {
        let _ = gone.send(wait_for_exit(&process));
    })?;
    wait.await.unwrap_or_else(|_| Err(io::Error::other("the thread that watches a process died")))
}

fn wait_for_exit(process: &OwnedFd) -> io::Result<()> {
    loop {
        match poll(&mut [PollFd::new(process, PollFlags::IN)], None) {
            Ok(_) => return Ok(()),
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Keeps the descriptors that this process has inherited from its children. One of a directory would lead a worker to all
/// files of the host.
#[allow(unsafe_code, reason = "nothing owns these descriptors")]
pub(super) fn hide_inherited_descriptors() {
    let entries = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    for number in entries
        .filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok())
        .filter(|number| *number > 2)
    {
        // SAFETY: the call takes no pointers, and fails for a descriptor that is closed.
        unsafe { nix::libc::fcntl(number, nix::libc::F_SETFD, nix::libc::FD_CLOEXEC) };
    }
}

/// Raises the limit of open files as far as the system allows: each pod takes a socket or two.
pub fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum
        && let Err(error) =
            setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum })
    {
        tracing::debug!(%error, "the limit of open files stays as it is");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_socket_belongs_to_one_runtime_and_to_its_user() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run/naru.sock");
        let socket = Socket::bind(&path, Instant::now()).await.unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let error = Socket::bind(&path, Instant::now()).await.err().expect("the socket is taken");
        assert!(matches!(&error, RuntimeError::Taken(taken) if *taken == path), "{error}");
        tokio::net::UnixStream::connect(&path).await.unwrap();
        // A runtime that waits gets the lock as soon as it is free.
        let (next, ()) = tokio::join!(Socket::bind(&path, Instant::now() + Duration::from_mins(1)), async {
            drop(socket);
        });
        tokio::net::UnixStream::connect(&path).await.unwrap();
        drop(next);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn what_a_dead_runtime_left_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("naru.sock");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        assert!(path.exists() && std::os::unix::net::UnixStream::connect(&path).is_err());
        let _socket = Socket::bind(&path, Instant::now()).await.unwrap();
        tokio::net::UnixStream::connect(&path).await.unwrap();
    }
}
