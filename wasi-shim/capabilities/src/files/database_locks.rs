//! Makes the lock of a guest's own SQLite end with its instance.
//!
//! WASI has no file locks, so SQLite locks the database `NAME` by creating the directory `NAME.lock`, which an instance that is
//! stopped leaves behind. So the host also holds an `flock` on the guest's descriptor of the database. The kernel releases that
//! after the last write through it, even if the process is killed. The next instance takes the directory over, and its SQLite
//! rolls the transaction back.
//!
//! Such directories have the sticky bit. Others may belong to a program that holds no `flock`, and are never taken over.

use std::{
    fs::{File, TryLockError},
    io,
    os::unix::fs::FileExt as _,
    sync::{Arc, Weak},
};

use rustix::{
    fs::{AtFlags, FileType, Mode, Stat, fstat, fstatfs, mkdirat, statat},
    io::Errno,
};
use tokio::sync::Mutex;

const SUFFIX: &str = ".lock";
/// Btrfs, ext4, F2FS, overlayfs, tmpfs, XFS and ZFS. On a network file system, other hosts may not see an `flock`.
const LOCAL_FILE_SYSTEMS: [u32; 7] =
    [0x9123_683e, 0xef53, 0xf2f5_2010, 0x794c_7630, 0x0102_1994, 0x5846_5342, 0x2fc1_2fc1];
/// Before 3.47, SQLite with these locks ignores the journal of an interrupted transaction.
const FIRST_VERSION_WITH_RECOVERY: u32 = 3_047_000;

/// The open files of an instance, and its locks on them.
#[derive(Clone, Default)]
pub(super) struct DatabaseLocks {
    open: Vec<Weak<File>>,
    /// At most one for each file, which counts as open meanwhile. Locked only on the file threads.
    held: Arc<Mutex<Vec<HeldLock>>>,
}

/// Dropping it does not unlock a descriptor through which a file thread is still writing.
struct HeldLock {
    parent: Stat,
    name: String,
    database: Arc<File>,
}

impl DatabaseLocks {
    pub fn add_file(&mut self, file: &Arc<File>) {
        self.open.retain(|open| open.strong_count() > 0);
        self.open.push(Arc::downgrade(file));
    }

    /// A copy for an operation on `path`, if that may be a lock.
    pub fn for_path(&self, path: &str) -> Option<Self> {
        path.ends_with(SUFFIX).then(|| self.clone())
    }

    /// Creates or takes over the directory `name`. Returns false if it is not the lock of an open database. Blocks.
    pub fn acquire(&self, parent: &File, name: &str) -> io::Result<bool> {
        let Some(file_name) = name.strip_suffix(SUFFIX) else { return Ok(false) };
        let Some(database) = self.find_open(parent, file_name) else { return Ok(false) };
        let Some(version) = sqlite_version(&database) else { return Ok(false) };
        let lock = HeldLock { parent: fstat(parent)?, name: name.to_owned(), database };
        let mut held = self.held.blocking_lock();
        if held.iter().any(|other| Arc::ptr_eq(&other.database, &lock.database)) {
            return Err(Errno::EXIST.into());
        }
        lock.database.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Errno::EXIST.into(),
            TryLockError::Error(error) => error,
        })?;
        let can_recover = || {
            !(1..FIRST_VERSION_WITH_RECOVERY).contains(&version)
                || stat_entry(parent, &format!("{file_name}-journal")).is_none()
        };
        match mkdirat(parent, name, Mode::RWXU | Mode::RWXG | Mode::RWXO | Mode::SVTX) {
            Ok(()) => {}
            Err(Errno::EXIST) if is_marked(parent, name) && can_recover() => {}
            Err(error) => return lock.database.unlock().and(Err(error.into())),
        }
        held.push(lock);
        Ok(true)
    }

    /// Ends the lock of the directory `name`, if this instance holds it. Blocks.
    pub fn release(&self, parent: &File, name: &str) -> io::Result<()> {
        let (parent, mut held) = (fstat(parent)?, self.held.blocking_lock());
        let index = held.iter().position(|lock| lock.name == name && is_same(&lock.parent, &parent));
        index.map_or(Ok(()), |index| held.swap_remove(index).database.unlock())
    }

    /// The instance's newest descriptor of a file on a local file system.
    fn find_open(&self, parent: &File, name: &str) -> Option<Arc<File>> {
        let wanted = stat_entry(parent, name)?;
        let mut open = self.open.iter().rev().filter_map(Weak::upgrade);
        let file = open.find(|file| fstat(file).is_ok_and(|found| is_same(&found, &wanted)))?;
        let file_system = u32::try_from(fstatfs(&file).ok()?.f_type).ok()?;
        LOCAL_FILE_SYSTEMS.contains(&file_system).then_some(file)
    }
}

/// The version of SQLite that last wrote the database, which is 0 before its first commit. `None` for other files.
///
/// Specification: <https://sqlite.org/fileformat2.html#the_database_header>
fn sqlite_version(file: &File) -> Option<u32> {
    let mut header = [0; 100];
    let length = file.read_at(&mut header, 0).ok()?;
    let is_new = header[..length].iter().all(|byte| *byte == 0);
    (is_new || header.starts_with(b"SQLite format 3\0")).then_some(u32::from_be_bytes(*header.last_chunk()?))
}

fn is_marked(parent: &File, name: &str) -> bool {
    stat_entry(parent, name).is_some_and(|found| {
        FileType::from_raw_mode(found.st_mode) == FileType::Directory
            && Mode::from_raw_mode(found.st_mode).contains(Mode::SVTX)
    })
}

fn stat_entry(parent: &File, name: &str) -> Option<Stat> {
    statat(parent, name, AtFlags::SYMLINK_NOFOLLOW).ok()
}

fn is_same(one: &Stat, other: &Stat) -> bool {
    (one.st_dev, one.st_ino) == (other.st_dev, other.st_ino)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_the_lock_of_a_dropped_instance_is_taken_over() {
        let dir = tempfile::tempdir().unwrap();
        let (parent, path) = (File::open(dir.path()).unwrap(), |name: &str| dir.path().join(name));
        let written_by = |version: u32| {
            let header = [b"SQLite format 3\0".as_slice(), &[0; 80], &version.to_be_bytes()].concat();
            fs::write(path("db"), header).unwrap();
        };
        let instance = || {
            let (mut locks, file) = (DatabaseLocks::default(), Arc::new(File::open(path("db")).unwrap()));
            locks.add_file(&file);
            (locks, file)
        };
        let acquire = |locks: &DatabaseLocks| locks.acquire(&parent, "db.lock").map_err(|error| error.kind());
        let busy = Err(io::ErrorKind::AlreadyExists);

        written_by(3_046_000);
        let (first, second) = (instance(), instance());
        assert_eq!([acquire(&first.0), acquire(&first.0), acquire(&second.0)], [Ok(true), busy, busy]);
        fs::write(path("db-journal"), "pages").unwrap();
        drop(first);
        assert_eq!(acquire(&second.0), busy, "this version would not roll back");
        written_by(3_047_000);
        assert_eq!(acquire(&second.0), Ok(true));
        second.0.release(&parent, "db.lock").unwrap();
        assert_eq!(acquire(&instance().0), Ok(true));

        fs::remove_dir(path("db.lock")).unwrap();
        fs::create_dir(path("db.lock")).unwrap();
        assert_eq!(acquire(&second.0), busy, "another program has the lock");
        fs::write(path("db"), "text").unwrap();
        assert_eq!(acquire(&second.0), Ok(false));
    }
}
