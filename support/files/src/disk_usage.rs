//! Measures the disk space of all files below a directory.

use std::{
    collections::HashMap,
    fs::{self, File, Metadata},
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use rustix::{
    fs::{Mode, OFlags},
    io::Errno,
};
use tokio_util::sync::CancellationToken;

/// The size charged for a directory that is nested too deeply for any path: a pebibyte. Such nesting only serves to
/// hide files from being counted.
const TOO_DEEP: u64 = 1 << 50;

/// The disk space of files in bytes, as `du` counts it.
#[derive(Debug, Default)]
pub struct DiskUsage {
    bytes: u64,
    /// The number of files, directories and symbolic links, without those in `linked`.
    inodes: u64,
    counts_inodes: bool,
    /// Hard-linked files, by inode: the number of links not found, and the size in bytes.
    linked: HashMap<u64, (u64, u64)>,
}

impl DiskUsage {
    /// The bytes of disk space for which ext4 has one inode by default.
    pub const BYTES_PER_INODE: u64 = 16 << 10;

    /// Measures everything below `dir`, which may be missing. Unreadable files and other file systems do not count.
    /// Blocks, for a long time if there are many files; returns early when `stop` is cancelled.
    pub fn below(dir: &Path, stop: &CancellationToken) -> Self {
        let mut usage = Self::default();
        let Ok(top) = fs::symlink_metadata(dir) else { return usage };
        usage.add(&top);
        let mut dirs = vec![(dir.to_owned(), top.ino())];
        let mut pace = Pace::start();
        while let Some((dir, inode)) = dirs.pop() {
            let opened = match open_found(&dir, (top.dev(), inode)) {
                Ok(Some(opened)) => opened,
                Err(Errno::NAMETOOLONG) => return Self { bytes: TOO_DEEP, ..Self::default() },
                Ok(None) | Err(_) => continue,
            };
            let entries = fs::read_dir(format!("/proc/self/fd/{}", opened.as_raw_fd()));
            for entry in entries.into_iter().flatten().flatten() {
                if stop.is_cancelled() {
                    return usage;
                }
                pace.keep();
                let Ok(metadata) = entry.metadata() else { continue };
                if metadata.dev() != top.dev() {
                    continue;
                }
                usage.add(&metadata);
                if metadata.is_dir() {
                    dirs.push((dir.join(entry.file_name()), metadata.ino()));
                }
            }
        }
        usage
    }

    /// Sets whether the totals are at least [`Self::BYTES_PER_INODE`] times the number of files. A limit on them then bounds
    /// the inodes, too, as on a file system of that size.
    pub fn counting_inodes(self, counts_inodes: bool) -> Self {
        Self { counts_inodes, ..self }
    }

    fn add(&mut self, file: &Metadata) {
        let bytes = file.blocks() * 512;
        if file.is_dir() || file.nlink() < 2 {
            self.bytes += bytes;
            self.inodes += 1;
        } else {
            let (missing, _) = self.linked.entry(file.ino()).or_insert((file.nlink(), bytes));
            *missing = missing.saturating_sub(1);
        }
    }

    /// The space of all files. A file with several hard links counts once.
    pub fn all(&self) -> u64 {
        self.total(self.linked.values())
    }

    /// The space of all files, except those with hard links elsewhere.
    pub fn own(&self) -> u64 {
        self.total(self.linked.values().filter(|(missing, _)| *missing == 0))
    }

    fn total<'a>(&self, linked: impl Iterator<Item = &'a (u64, u64)>) -> u64 {
        let (bytes, inodes) =
            linked.fold((self.bytes, self.inodes), |(bytes, inodes), (_, size)| (bytes + size, inodes + 1));
        if self.counts_inodes { bytes.max(inodes * Self::BYTES_PER_INODE) } else { bytes }
    }
}

/// Opens a directory if it still has the device and inode that were found: a writer may have replaced it with a link to
/// anywhere on the host.
pub(crate) fn open_found(dir: &Path, found: (u64, u64)) -> Result<Option<File>, Errno> {
    let opened = rustix::fs::open(dir, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let metadata = rustix::fs::fstat(&opened)?;
    Ok(((metadata.st_dev, metadata.st_ino) == found).then(|| File::from(opened)))
}

/// Throttles the scan to a quarter of a CPU: it is not urgent, and there may be millions of files.
pub(crate) struct Pace {
    since: Instant,
}

impl Pace {
    const STRETCH: Duration = Duration::from_millis(10);

    pub(crate) fn start() -> Self {
        Self { since: Instant::now() }
    }

    pub(crate) fn keep(&mut self) {
        let worked = self.since.elapsed();
        if worked >= Self::STRETCH {
            thread::sleep(worked.min(Self::STRETCH * 10) * 3);
            self.since = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hard_links_count_once_in_disk_usage() {
        let dir = tempfile::tempdir().unwrap();
        let (inside, outside) = (dir.path().join("inside"), dir.path().join("outside"));
        fs::create_dir_all(inside.join("deep/er")).unwrap();
        let usage = || DiskUsage::below(&inside, &CancellationToken::new());
        let empty = usage().all();
        let megabyte = vec![1_u8; 1 << 20];
        // Directories and file system overhead take some space, too.
        let in_megabytes = |bytes: u64| (bytes - empty) >> 20;

        fs::write(inside.join("deep/er/one"), &megabyte).unwrap();
        fs::hard_link(inside.join("deep/er/one"), inside.join("again")).unwrap();
        assert_eq!((in_megabytes(usage().all()), in_megabytes(usage().own())), (1, 1));

        fs::write(&outside, &megabyte).unwrap();
        fs::hard_link(&outside, inside.join("mounted")).unwrap();
        std::os::unix::fs::symlink(&outside, inside.join("link")).unwrap();
        assert_eq!((in_megabytes(usage().all()), in_megabytes(usage().own())), (2, 1));

        assert_eq!(DiskUsage::below(&dir.path().join("missing"), &CancellationToken::new()).all(), 0);
    }

    #[test]
    fn deeply_nested_files_count_as_disk_usage() {
        let dir = tempfile::tempdir().unwrap();
        let name = "d".repeat(200);
        let mut inner = rustix::fs::open(dir.path(), OFlags::DIRECTORY, Mode::empty()).unwrap();
        for _ in 0..30 {
            rustix::fs::mkdirat(&inner, &name, Mode::RWXU).unwrap();
            inner = rustix::fs::openat(&inner, &name, OFlags::DIRECTORY, Mode::empty()).unwrap();
        }
        assert_eq!(DiskUsage::below(dir.path(), &CancellationToken::new()).all(), TOO_DEEP);
        crate::guest_files::remove(dir.path()).unwrap();
    }

    #[test]
    fn disk_usage_does_not_follow_links() {
        let dir = tempfile::tempdir().unwrap();
        let (inner, outside) = (dir.path().join("directory"), dir.path().join("outside"));
        fs::create_dir(&inner).unwrap();
        fs::create_dir(&outside).unwrap();
        let found = fs::metadata(&inner).unwrap();
        let opens = || open_found(&inner, (found.dev(), found.ino())).unwrap().is_some();
        assert!(opens());
        fs::rename(&inner, dir.path().join("away")).unwrap();
        std::os::unix::fs::symlink(&outside, &inner).unwrap();
        assert!(!opens());
    }
}
