//! Finds files that are deleted but still open. They take disk space, and no walk of a directory finds them.
//!
//! Not found: files that only a message in a Unix socket or an io_uring holds, those that move to another holder during the
//! search, and those whose mount the holder does not see, as after `chroot`. Only Linux containers can arrange these.

use std::{
    collections::HashMap,
    fs,
    os::fd::{AsRawFd as _, OwnedFd},
    path::{Path, PathBuf},
    sync::Arc,
};

use rustix::fs::{AtFlags, CWD, FileType, Statx, StatxFlags, makedev, statx};
use tokio_util::sync::CancellationToken;

use crate::{disk_usage::Pace, mounts::unescaped};

const OWN_DESCRIPTORS: &str = "/proc/self/fd";
/// From `linux/kcmp.h`.
const KCMP_FILES: libc::c_int = 2;

/// The device and the inode of a file.
pub type FileId = (u64, u64);

/// A deleted file that a container holds open.
#[derive(Debug, Clone)]
pub struct DeletedFile {
    /// The directory of the host whose mount had the file. The path may lack the mount point of its file system.
    pub source: Arc<Path>,
    pub id: FileId,
    /// Its disk space.
    pub bytes: u64,
}

/// A deleted file behind a link in `/proc`.
pub struct HeldFile {
    link: PathBuf,
    mount: u64,
    pub id: FileId,
    /// Its disk space.
    pub bytes: u64,
}

/// A directory that this process has open, and through which it opens files.
pub struct HeldDir {
    mount: u64,
    /// `/` for a detached mount.
    path: PathBuf,
    pub id: FileId,
}

impl DeletedFile {
    /// The files that these processes of a container have open, mapped or as their program, each once. `root` is the source of
    /// those in its root file system. Needs root. Blocks, for a long time if there are many descriptors; returns early when
    /// `stop` is cancelled.
    pub fn of_processes(pids: &[i32], root: &Path, stop: &CancellationToken) -> Vec<Self> {
        let (mut found, mut pace) = (HashMap::new(), Pace::start());
        for thread in pids.iter().copied().flat_map(threads_with_distinct_descriptors) {
            // Unlike `/proc/PID/task/TID`, this directory has `map_files`.
            let process = PathBuf::from(format!("/proc/{thread}"));
            let mut sources = None;
            let mapped = links(process.join("map_files")).chain([process.join("exe")]);
            for link in links(process.join("fd")).chain(mapped) {
                if stop.is_cancelled() {
                    return found.into_values().collect();
                }
                pace.keep();
                let Some(HeldFile { mount, id, bytes, .. }) = HeldFile::at(link) else { continue };
                // Anonymous files in memory are in none of the mounts.
                if let Some(source) = sources.get_or_insert_with(|| mount_sources(&process, root)).get(&mount)
                {
                    found.entry(id).or_insert_with(|| Self { source: Arc::clone(source), id, bytes });
                }
            }
        }
        found.into_values().collect()
    }
}

impl HeldFile {
    /// The deleted files of this process. Blocks, for a system call per descriptor.
    pub fn all() -> Vec<Self> {
        links(OWN_DESCRIPTORS.into()).filter_map(Self::at).collect()
    }

    fn at(link: PathBuf) -> Option<Self> {
        let file = status(&link).filter(|file| file.stx_nlink == 0 && file.stx_blocks > 0)?;
        Some(Self {
            link,
            mount: file.stx_mnt_id,
            id: id_of(&file),
            bytes: file.stx_blocks.saturating_mul(512),
        })
    }

    /// The innermost of `dirs` that had the file. `None` also if the file has been closed since.
    pub fn dir_among<'a>(&self, dirs: &'a [HeldDir]) -> Option<&'a HeldDir> {
        let mut candidates = dirs.iter().filter(|dir| dir.mount == self.mount).peekable();
        candidates.peek()?;
        // A path can be too long to be read. For a detached mount, none is needed.
        let path = fs::read_link(&self.link).unwrap_or_else(|_| "/".into());
        // The descriptor's number may be that of another container's file by now.
        status(&self.link).filter(|file| id_of(file) == self.id && file.stx_mnt_id == self.mount)?;
        candidates.filter(|dir| path.starts_with(&dir.path)).max_by_key(|dir| dir.path.as_os_str().len())
    }
}

impl HeldDir {
    /// `None` if `handle` is not a directory.
    pub fn new(handle: &OwnedFd) -> Option<Self> {
        let link = Path::new(OWN_DESCRIPTORS).join(handle.as_raw_fd().to_string());
        let dir = status(&link)
            .filter(|dir| FileType::from_raw_mode(dir.stx_mode.into()) == FileType::Directory)?;
        Some(Self { mount: dir.stx_mnt_id, path: fs::read_link(&link).ok()?, id: id_of(&dir) })
    }
}

/// Follows links. `None` if there is no such file.
pub fn file_id(path: &Path) -> Option<FileId> {
    status(path).map(|file| id_of(&file))
}

/// Uses cached attributes, because the server of a network file system may not respond.
fn status(path: &Path) -> Option<Statx> {
    statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::BASIC_STATS | StatxFlags::MNT_ID).ok()
}

fn id_of(file: &Statx) -> FileId {
    (makedev(file.stx_dev_major, file.stx_dev_minor), file.stx_ino)
}

fn links(dir: PathBuf) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The ids of a process' threads, without those that share the descriptor table of their predecessor.
///
/// The main thread is not enough: another one can have a table of its own, and a main thread that has exited shows nothing.
fn threads_with_distinct_descriptors(pid: i32) -> Vec<i32> {
    let tasks = links(format!("/proc/{pid}/task").into());
    let mut threads: Vec<i32> = tasks.filter_map(|task| task.file_name()?.to_str()?.parse().ok()).collect();
    threads.dedup_by(|thread, earlier| share_descriptors(*thread, *earlier));
    threads
}

/// Whether two threads have the same descriptor table. `false` also if one has exited, or if the kernel lacks kcmp(2).
#[allow(unsafe_code, reason = "neither nix nor rustix has this system call")]
fn share_descriptors(first: i32, second: i32) -> bool {
    // SAFETY: with `KCMP_FILES`, the call takes no pointers, and ignores its last two arguments.
    unsafe { libc::syscall(libc::SYS_kcmp, first, second, KCMP_FILES, 0_usize, 0_usize) == 0 }
}

/// The directories that a process has mounted, by the ids of the mounts. See proc_pid_mountinfo(5).
fn mount_sources(process: &Path, root: &Path) -> HashMap<u64, Arc<Path>> {
    let text = fs::read(process.join("mountinfo")).unwrap_or_default();
    let mut sources = HashMap::new();
    for line in text.split(|byte| *byte == b'\n') {
        let fields: Vec<_> = line.split(|byte| *byte == b' ').take(5).collect();
        if let [id, _, _, dir, mount_point] = fields[..]
            && let Ok(id) = String::from_utf8_lossy(id).parse::<u64>()
        {
            let source = if mount_point == b"/" { root.to_owned() } else { unescaped(dir) };
            sources.insert(id, Arc::from(source));
        }
    }
    sources
}

#[cfg(test)]
mod tests {
    use std::{fs::File, io::Write as _, os::unix::fs::MetadataExt as _, process, thread};

    use super::*;

    /// Gives the calling thread a descriptor table of its own. Unlike `unshare`, the usual seccomp profiles allow this call.
    #[allow(unsafe_code, reason = "neither nix nor rustix has this system call")]
    fn unshare_descriptors() {
        // SAFETY: the call takes no pointers, and no descriptor is in its range.
        let result =
            unsafe { libc::syscall(libc::SYS_close_range, u32::MAX, u32::MAX, libc::CLOSE_RANGE_UNSHARE) };
        assert_eq!(result, 0);
    }

    #[test]
    fn a_deleted_file_is_found_in_a_thread_with_descriptors_of_its_own() {
        let holder = thread::spawn(|| {
            unshare_descriptors();
            let mut file = tempfile::tempfile().unwrap();
            file.write_all(&vec![1; 1 << 20]).unwrap();
            let inode = file.metadata().unwrap().ino();
            let files = DeletedFile::of_processes(
                &[process::id() as i32],
                Path::new("root"),
                &CancellationToken::new(),
            );
            files.iter().find(|found| found.id.1 == inode).map(|found| found.bytes >> 20)
        });
        assert_eq!(holder.join().unwrap(), Some(1));
    }

    #[test]
    fn a_deleted_file_counts_for_its_directory_until_it_is_closed() {
        let temp = tempfile::tempdir().unwrap();
        let (outer, inner, other) = (temp.path().join("a"), temp.path().join("a/b"), temp.path().join("c"));
        let dirs = [&outer, &inner, &other].map(|dir| {
            fs::create_dir(dir).unwrap();
            HeldDir::new(&File::open(dir).unwrap().into()).unwrap()
        });
        let found = |dirs: &[HeldDir]| -> Vec<_> {
            HeldFile::all()
                .iter()
                .filter_map(|file| Some((file.dir_among(dirs)?.id, file.bytes >> 20)))
                .collect()
        };
        let mut file = File::create(inner.join("file")).unwrap();
        file.write_all(&vec![1; 1 << 20]).unwrap();
        assert!(found(&dirs).is_empty());
        fs::remove_file(inner.join("file")).unwrap();
        assert_eq!(found(&dirs), [(file_id(&inner).unwrap(), 1)]);
        assert!(found(&dirs[2..]).is_empty());
        drop(file);
        assert!(found(&dirs).is_empty());
    }
}
