//! A cache of compiled functions: of a new version of a program, only functions that changed are compiled.
//!
//! - All functions are in one database file beside the compiled modules. Each has a checksum over key and code.
//!   Entries that do not match are ignored.
//! - One process at a time uses the file. Others compile without it.
//! - A file that is damaged or cannot be written is deleted, and the next save creates a new one.
//! - Functions have no owner, so they are only deleted all at once.

use std::{
    borrow::Cow,
    fmt, fs,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use ahash::AHashMap;
use parking_lot::{Mutex, MutexGuard, RwLock};
use redb::{Database, DatabaseError, ReadableDatabase, ReadableTable, StorageError, TableDefinition};
use sha2::{Digest, Sha256};
use wasmtime::CacheStore;

use super::module_cache::SpaceRequest;

const FUNCTIONS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("functions");
/// A single-row table with the number of bytes added to [`FUNCTIONS`].
const ADDED: TableDefinition<(), u64> = TableDefinition::new("added");

/// The total size of keys and code, in bytes, at which the cache is cleared. By then, most functions belong to old
/// versions. The file can be about four times as large.
const MAX_SIZE: u64 = 256 << 20;
/// The size of the database's own cache in memory, in bytes.
const MEMORY: usize = 4 << 20;
const SEAL: usize = 16;
/// The number of look-ups per latency sample.
const LOOK_UPS: u64 = 32;
/// The average duration of a look-up above which compiling is faster, in microseconds.
const MAX_LOOK_UP_MICROS: u64 = 20_000;

pub struct FunctionCache {
    path: PathBuf,
    max_size: u64,
    /// Opened for the first compilation. `None` if that fails. Locked for writing only to close it.
    database: RwLock<OnceLock<Option<Database>>>,
    is_damaged: AtomicBool,
    look_ups: AtomicU64,
    /// The duration of the look-ups of the current sample.
    look_up_micros: AtomicU64,
    /// Functions compiled since the last [`FunctionCache::save`]. Locked only briefly.
    new: Mutex<AHashMap<Vec<u8>, Vec<u8>>>,
}

impl FunctionCache {
    pub fn new(path: PathBuf) -> Self {
        Self {
            path,
            max_size: MAX_SIZE,
            database: RwLock::default(),
            is_damaged: AtomicBool::new(false),
            look_ups: AtomicU64::new(0),
            look_up_micros: AtomicU64::new(0),
            new: Mutex::default(),
        }
    }

    /// Writes the new functions to the file.
    pub fn save(&self) {
        let new = std::mem::take(&mut *self.lock());
        let size: u64 = new.iter().map(|(key, code)| (key.len() + SEAL + code.len()) as u64).sum();
        if !(1..=self.max_size).contains(&size) {
            return;
        }
        let has_failed = matches!(self.database.read().get(), Some(None));
        if has_failed || self.is_damaged.load(Relaxed) {
            self.close();
        }
        self.with_database(|database| add(database, &new, size, self.max_size));
    }

    /// Deletes all functions.
    pub fn clear(&self) {
        if fs::remove_file(&self.path).is_ok() {
            self.close();
        }
    }

    /// Deletes all functions if that frees at least a hundredth of what `request` needs.
    pub fn free_space(&self, request: SpaceRequest) {
        let helps = |file: fs::Metadata| {
            file.len() >= request.bytes / 100 && file.modified().is_ok_and(|time| request.is_old(time))
        };
        if request.bytes > 0 && self.path.metadata().is_ok_and(helps) {
            self.clear();
        }
    }

    /// Closes the file. The next use opens it again.
    fn close(&self) {
        let mut database = self.database.write();
        let closed = database.take();
        let _ = catch_unwind(AssertUnwindSafe(|| drop(closed)));
        self.is_damaged.store(false, Relaxed);
    }

    /// Returns `None` if there is no database, or if `work` fails.
    fn with_database<T>(&self, work: impl FnOnce(&Database) -> Result<T, redb::Error>) -> Option<T> {
        let database = self.database.read();
        let database = database.get_or_init(|| self.open()).as_ref();
        let database = database.filter(|_| !self.is_damaged.load(Relaxed))?;
        // redb may panic when it reads damaged pages.
        match catch_unwind(AssertUnwindSafe(|| work(database))) {
            Ok(Ok(done)) => return Some(done),
            // After an I/O error, such as a full disk, redb refuses all further work.
            Ok(Err(redb::Error::Corrupted(_) | redb::Error::Io(_))) | Err(_) => self.discard(),
            Ok(Err(error)) => tracing::debug!(%error, "the cache of compiled functions failed"),
        }
        None
    }

    /// Deletes a damaged file, which is not used until it is closed.
    fn discard(&self) {
        self.is_damaged.store(true, Relaxed);
        let removed = fs::remove_file(&self.path);
        tracing::warn!(file = %self.path.display(), ?removed, "the cache of compiled functions is damaged");
    }

    /// Records the duration of a look-up, and discards the file if look-ups take longer than compiling. With damaged
    /// pages, redb may read hundreds of megabytes for each.
    fn record_look_up(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let all = self.look_up_micros.fetch_add(micros, Relaxed) + micros;
        if self.look_ups.fetch_add(1, Relaxed) % LOOK_UPS == LOOK_UPS - 1 {
            self.look_up_micros.store(0, Relaxed);
            if all / LOOK_UPS > MAX_LOOK_UP_MICROS && !self.is_damaged.load(Relaxed) {
                self.discard();
            }
        }
    }

    fn open(&self) -> Option<Database> {
        let open = || {
            let opened = || Database::builder().set_cache_size(MEMORY).create(&self.path);
            let damaged = |_| Err(StorageError::Corrupted("it cannot even be opened".into()).into());
            catch_unwind(AssertUnwindSafe(opened)).unwrap_or_else(damaged)
        };
        let opened = open().or_else(|error| match error {
            DatabaseError::DatabaseAlreadyOpen => Err(error),
            // Start again with an empty file. A repair would take longer than it is worth.
            _ => fs::remove_file(&self.path).map_err(DatabaseError::from).and_then(|()| open()),
        });
        opened.inspect_err(|error| tracing::debug!(%error, "compiled functions are not kept")).ok()
    }

    fn lock(&self) -> MutexGuard<'_, AHashMap<Vec<u8>, Vec<u8>>> {
        self.new.lock()
    }
}

/// Adds functions with a total of `size` bytes. Deletes all others first if the capacity would be exceeded.
fn add(
    database: &Database,
    new: &AHashMap<Vec<u8>, Vec<u8>>,
    size: u64,
    max_size: u64,
) -> Result<(), redb::Error> {
    let mut write = begin_write(database)?;
    let mut added = write.open_table(ADDED)?.get(())?.map_or(0, |bytes| bytes.value());
    if added + size > max_size {
        // Space is only reused after a commit. In a single transaction, the file would grow.
        write.delete_table(FUNCTIONS)?;
        write.commit()?;
        (write, added) = (begin_write(database)?, 0);
    }
    {
        write.open_table(ADDED)?.insert((), added + size)?;
        let mut functions = write.open_table(FUNCTIONS)?;
        for (key, code) in new {
            functions.insert(key.as_slice(), [&seal_of(key, code), code.as_slice()].concat().as_slice())?;
        }
    }
    Ok(write.commit()?)
}

/// Starts a transaction that needs no long repair after a crash.
fn begin_write(database: &Database) -> Result<redb::WriteTransaction, redb::Error> {
    let mut write = database.begin_write()?;
    write.set_quick_repair(true);
    Ok(write)
}

fn find(database: &Database, key: &[u8]) -> Result<Option<Vec<u8>>, redb::Error> {
    let table = match database.begin_read()?.open_table(FUNCTIONS) {
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
        table => table?,
    };
    let entry = table.get(key)?;
    let sealed = entry.as_ref().and_then(|entry| entry.value().split_at_checked(SEAL));
    Ok(sealed.filter(|(seal, code)| **seal == seal_of(key, code)).map(|(_, code)| code.to_vec()))
}

fn seal_of(key: &[u8], code: &[u8]) -> [u8; SEAL] {
    let hash =
        Sha256::new().chain_update(key.len().to_le_bytes()).chain_update(key).chain_update(code).finalize();
    hash[..SEAL].try_into().expect("a hash is longer")
}

impl CacheStore for FunctionCache {
    fn get(&self, key: &[u8]) -> Option<Cow<'_, [u8]>> {
        let look_up = |database: &Database| {
            let began = Instant::now(); // Opening the file does not count.
            let found = find(database, key);
            self.record_look_up(began.elapsed());
            found
        };
        self.with_database(look_up).flatten().map(Cow::Owned)
    }

    fn insert(&self, key: &[u8], value: Vec<u8>) -> bool {
        self.lock().insert(key.to_vec(), value);
        true
    }
}

impl fmt::Debug for FunctionCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FunctionCache").field("path", &self.path).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "functions.redb";

    fn save(functions: &FunctionCache, entries: impl IntoIterator<Item = (u32, Vec<u8>)>) {
        for (key, code) in entries {
            functions.insert(&key.to_le_bytes(), code);
        }
        functions.save();
    }

    fn get(functions: &FunctionCache, key: u32) -> Option<Vec<u8>> {
        functions.get(&key.to_le_bytes()).map(Cow::into_owned)
    }

    fn code(key: u32) -> Vec<u8> {
        vec![key as u8; 1000]
    }

    #[test]
    fn saved_functions_are_found_by_the_next_process() {
        let dir = tempfile::tempdir().unwrap();
        let functions = FunctionCache::new(dir.path().join(FILE));
        assert!(get(&functions, 1).is_none());
        save(&functions, [(1, code(1))]);
        let beside = FunctionCache::new(dir.path().join(FILE));
        assert!(get(&beside, 1).is_none(), "the file has one owner");
        save(&beside, [(2, code(2))]);
        drop(functions);
        let next = FunctionCache::new(dir.path().join(FILE));
        assert_eq!(get(&next, 1), Some(code(1)));
        assert!(get(&next, 2).is_none());
    }

    #[test]
    fn functions_are_cleared_if_that_frees_enough_space_and_are_then_saved_again() {
        let dir = tempfile::tempdir().unwrap();
        let functions = FunctionCache::new(dir.path().join(FILE));
        let free_space = |bytes| functions.free_space(SpaceRequest { bytes, least_age: Duration::ZERO });
        save(&functions, [(1, code(1))]);
        free_space(0);
        free_space(u64::MAX);
        assert_eq!(get(&functions, 1), Some(code(1)));
        free_space(1);
        assert!(!dir.path().join(FILE).exists());
        save(&functions, [(2, code(2))]);
        assert_eq!([1, 2].map(|key| get(&functions, key)), [None, Some(code(2))]);
        functions.discard();
        save(&functions, [(3, code(3))]);
        assert_eq!([2, 3].map(|key| get(&functions, key)), [None, Some(code(3))]);
    }

    /// A crash leaves a mixture of old and new pages, and a faulty disk may leave anything.
    #[test]
    fn a_damaged_function_cache_is_discarded() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        let functions = FunctionCache::new(path.clone());
        save(&functions, (0..500).map(|key| (key, code(key))));
        let before = fs::read(&path).unwrap();
        save(&functions, (500..1000).map(|key| (key, code(key))));
        drop(functions);
        let after = fs::read(&path).unwrap();
        let pages = after.len() / 4096;
        let torn = |is_new: &dyn Fn(usize) -> bool| {
            let mut file = after.clone();
            for page in (0..before.len() / 4096).filter(|page| !is_new(*page)) {
                file[page * 4096..][..4096].copy_from_slice(&before[page * 4096..][..4096]);
            }
            file
        };
        let mut damaged = vec![b"nonsense".to_vec(), Vec::new(), after[..after.len() / 2].to_vec()];
        damaged.extend((0..8).map(|cut| torn(&|page| page < pages * cut / 8)));
        damaged.extend((2..5).map(|nth| torn(&|page| page % nth == 0)));
        damaged.extend((0..40).map(|part| {
            let mut file = after.clone();
            file[part * after.len() / 40..][..64].fill(0xa5);
            file
        }));
        for file in damaged {
            fs::write(&path, file).unwrap();
            let functions = FunctionCache::new(path.clone());
            for key in 0..1000 {
                assert!(get(&functions, key).is_none_or(|found| found == code(key)));
            }
            save(&functions, [(7, code(8))]);
            drop(functions);
            let next = FunctionCache::new(path.clone());
            save(&next, [(7, code(9))]);
            assert!(get(&next, 7).is_none_or(|found| found == code(9)));
            drop(next);
            let _ = fs::remove_file(&path);
        }
    }

    #[test]
    fn cached_functions_with_a_foreign_seal_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let functions = FunctionCache::new(dir.path().join(FILE));
        save(&functions, [(1, code(1))]);
        functions.with_database(|database| {
            let write = database.begin_write()?;
            write.open_table(FUNCTIONS)?.insert(&1_u32.to_le_bytes()[..], &[7; 40][..])?;
            Ok(write.commit()?)
        });
        assert!(get(&functions, 1).is_none());
    }

    #[test]
    fn a_full_function_cache_starts_again() {
        let dir = tempfile::tempdir().unwrap();
        let functions = FunctionCache { max_size: 4 << 20, ..FunctionCache::new(dir.path().join(FILE)) };
        for round in 0..40 {
            save(&functions, (0..1000).map(|key| (1000 * round + key, code(key))));
        }
        assert_eq!(get(&functions, 39_007), Some(code(7)));
        assert!(get(&functions, 7).is_none());
        let size = fs::metadata(dir.path().join(FILE)).unwrap().len();
        assert!(size <= 5 * functions.max_size, "{size} bytes");
        save(&functions, [(1, vec![0; 5 << 20])]);
        assert!(get(&functions, 1).is_none(), "larger than all of it");
    }
}
