//! Compiled modules on disk, by digest and engine.
//!
//! `KEY.cwasm` is the code, which wasmtime maps into memory. `KEY.seal` contains its length and SHA-256, and its
//! modification time is that of the last use. wasmtime does not check such files, so only those that match their seal are
//! loaded, and others are deleted and compiled again.
//!
//! - The directory is private to the user.
//! - Files get their name when they are complete, and are never modified, since they may be mapped.
//! - A key is `OWNER-VARIANT-VERSION`. The owner is the wasm file, so that code can be deleted with it. The variant is the
//!   kind of engine and the origin. The version covers the engine's settings, so old files are not found after an upgrade.
//! - If the directory is a symbolic link, several runtimes share it. None knows all owners then, so only its size is limited.

use std::{
    collections::{HashMap, HashSet},
    fs::{self, File},
    hash::{DefaultHasher, Hash, Hasher},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, SystemTime},
};

use naru_files::durable::{self, Flush};
use sha2::{Digest, Sha256};

use super::{
    engine_kind::EngineKind,
    machine_code::{Origin, mark_damaged, mark_verified},
};

/// The limit for the code that no container uses, in bytes.
const MAX_UNUSED_BYTES: u64 = 16 << 30;
/// The start of the variants of baseline code.
const BASELINE: &str = "baseline";
/// Part of every version. Increase it when the same file and the same settings of wasmtime are to give other code.
const REVISION: u32 = 1;

pub struct ModuleCache {
    dir: PathBuf,
    kind: EngineKind,
    /// A hash of the engine's version, settings and target.
    engine: u64,
}

/// The wasm files of a node by digest, each with whether a container uses it.
pub type WasmFiles = HashMap<String, bool>;

/// A request to free disk space.
#[derive(Debug, Clone, Copy, Default)]
pub struct SpaceRequest {
    pub bytes: u64,
    /// Code stays if it was used within this time.
    pub least_age: Duration,
}

impl SpaceRequest {
    pub(super) fn is_old(self, used_at: SystemTime) -> bool {
        // A time in the future is from a clock that was wrong.
        used_at.elapsed().unwrap_or(Duration::MAX) >= self.least_age
    }
}

/// A file with code, as listed in the directory.
struct CachedCode {
    path: PathBuf,
    owner: String,
    variant: String,
    bytes: u64,
    used_at: SystemTime,
}

impl ModuleCache {
    pub fn open(dir: PathBuf, kind: EngineKind, engine: &wasmtime::Engine) -> io::Result<Self> {
        if dir != Path::new("") {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
            fs::set_permissions(&dir, fs::Permissions::from_mode(0o700))?;
        }
        let mut hasher = DefaultHasher::new();
        (REVISION, engine.precompile_compatibility_hash()).hash(&mut hasher);
        Ok(Self { dir, kind, engine: hasher.finish() })
    }

    /// The key for the wasm file with this `digest`. `content` identifies what is compiled, which may be a conversion of it.
    pub fn key(&self, digest: &str, content: &str, origin: Origin) -> String {
        let kind = variant(self.kind);
        let origin = if origin == Origin::OwnCompiler { "_own" } else { "" };
        let version = Sha256::new().chain_update(self.engine.to_le_bytes()).chain_update(content).finalize();
        format!("{}-{kind}{origin}-{}", owner(digest), hex::encode(&version[..8]))
    }

    /// The file with the code for `key`. `None` if it is missing, or does not match its seal (length and SHA-256).
    pub fn find(&self, key: &str) -> Option<PathBuf> {
        let code = self.code(key);
        verify(&code).ok()?;
        let _ = File::open(self.seal(key)).and_then(|seal| seal.set_modified(SystemTime::now()));
        Some(code)
    }

    /// Whether there is a file for `key`. It may turn out to be damaged.
    pub fn has(&self, key: &str) -> bool {
        self.seal(key).exists()
    }

    /// Stores `code` for `key`, durably, in place of other versions.
    pub fn put(&self, key: &str, code: &[u8]) -> io::Result<PathBuf> {
        // The seal is deleted first and written last, so that it never matches incomplete code.
        let versions = key.trim_end_matches(|character| character != '-');
        let is_version = |path: &PathBuf| stem(path).starts_with(versions);
        files(&self.dir, "cwasm").filter(is_version).for_each(|path| remove(&path));
        let path = self.code(key);
        self.write(&path, code)
            .and_then(|()| mark_verified(&File::open(&path)?))
            .and_then(|()| self.write(&self.seal(key), seal_of(code).as_bytes()))
            .inspect_err(|_| remove(&path))?;
        if self.dir.is_symlink() {
            remove_oldest(list(&self.dir), SpaceRequest::default());
        }
        Ok(path)
    }

    pub fn remove(&self, key: &str) {
        remove(&self.code(key));
    }

    fn code(&self, key: &str) -> PathBuf {
        self.dir.join(format!("{key}.cwasm"))
    }

    fn seal(&self, key: &str) -> PathBuf {
        self.dir.join(format!("{key}.seal"))
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        // Shared by all engines of the process, which write to the same directory.
        static LAST: AtomicU64 = AtomicU64::new(0);
        let number = LAST.fetch_add(1, Relaxed);
        let temporary = self.dir.join(format!("{}-{number}.tmp", std::process::id()));
        durable::replace_via(&temporary, path, 0o600, Flush::ToDisk, |file| file.write_all(bytes))
    }
}

/// The start of the variants of an engine's code.
fn variant(kind: EngineKind) -> &'static str {
    match kind {
        EngineKind::Standard => "standard",
        EngineKind::Concurrent => "concurrent",
        EngineKind::Baseline => BASELINE,
    }
}

/// Whether code of this variant is for one of the engines. Other releases may have had others.
fn has_engine(name: &str) -> bool {
    let kinds = [EngineKind::Standard, EngineKind::Concurrent, EngineKind::Baseline];
    kinds.into_iter().any(|kind| name.starts_with(variant(kind)))
}

/// Deletes incomplete files of processes that were killed. Must not be called while an engine of this process may
/// write.
pub fn remove_unfinished(dir: &Path) {
    for path in files(dir, "tmp") {
        let writer = path.file_name().and_then(|name| name.to_str()?.split('-').next()?.parse::<u32>().ok());
        let is_running =
            |pid: &u32| *pid != std::process::id() && Path::new("/proc").join(pid.to_string()).exists();
        if writer.is_none_or(|writer| !is_running(&writer)) {
            let _ = fs::remove_file(path);
        }
    }
}

/// Deletes code without a wasm file. Of the code that no container uses, also deletes baseline code that has a successor,
/// and the least recently used as far as `request` needs it. Returns the bytes that were freed.
pub fn prune(dir: &Path, wasm_files: impl FnOnce() -> WasmFiles, request: SpaceRequest) -> u64 {
    // The code is listed first, so that `wasm_files` also has the owners of the newest.
    let all = list(dir);
    let is_used: HashMap<_, _> =
        wasm_files().into_iter().map(|(digest, is_used)| (owner(&digest), is_used)).collect();
    let optimized = all.iter().filter(|code| !code.variant.starts_with(BASELINE));
    let optimized: HashSet<_> =
        optimized.map(|code| (code.owner.clone(), code.variant.contains('_'))).collect();
    let (mut unused, mut freed) = (Vec::new(), 0);
    for code in all {
        let has_successor = code.variant.starts_with(BASELINE)
            && optimized.contains(&(code.owner.clone(), code.variant.contains('_')));
        match is_used.get(&code.owner) {
            Some(true) => {}
            Some(false) if !has_successor => unused.push(code),
            _ => {
                remove(&code.path);
                freed += code.bytes;
            }
        }
    }
    freed + remove_oldest(unused, SpaceRequest { bytes: request.bytes.saturating_sub(freed), ..request })
}

/// Compares all code with its seals, and deletes what does not match.
pub fn verify_all(dir: &Path) {
    for code in list(dir) {
        let _ = verify(&code.path); // Damage is logged, and other errors are left to the next load.
    }
}

/// Deletes the least recently used of `unused`, for `request` and until the rest is within its limit. Returns the bytes
/// that were freed.
fn remove_oldest(mut unused: Vec<CachedCode>, request: SpaceRequest) -> u64 {
    unused.sort_unstable_by_key(|code| code.used_at);
    let excess = unused.iter().map(|code| code.bytes).sum::<u64>().saturating_sub(MAX_UNUSED_BYTES);
    let mut freed = 0;
    for code in unused {
        if freed < excess.max(request.bytes) && request.is_old(code.used_at) {
            remove(&code.path);
            freed += code.bytes;
        }
    }
    freed
}

/// Marks the file with code as verified if it matches its seal, and otherwise deletes it.
fn verify(path: &Path) -> io::Result<()> {
    let (seal, code) = (fs::read(path.with_extension("seal"))?, File::open(path)?);
    if seal_of_file(&code).is_ok_and(|actual| actual.as_bytes() == seal) {
        return mark_verified(&code);
    }
    tracing::warn!(file = %path.display(), "a compiled module is damaged, and will be compiled again");
    mark_damaged(&code);
    remove(path);
    Err(io::ErrorKind::InvalidData.into())
}

/// Deletes a file with code, and its seal. Processes that have it open can continue to use it.
pub fn remove(code: &Path) {
    let _ = fs::remove_file(code.with_extension("seal"));
    let _ = fs::remove_file(code);
}

/// The digest is hashed, because it comes from the caller and is used in a file name.
fn owner(digest: &str) -> String {
    hex::encode(&Sha256::digest(digest)[..20])
}

/// All code in `dir`, except behind symbolic links, which take no space.
fn list(dir: &Path) -> Vec<CachedCode> {
    let describe = |path: PathBuf| {
        let bytes = path.symlink_metadata().ok().filter(fs::Metadata::is_file)?.len();
        let used_at = path.with_extension("seal").metadata().and_then(|seal| seal.modified());
        // A file with any other name has no owner.
        let (owner, variant) = match stem(&path).split('-').collect::<Vec<_>>()[..] {
            [owner, variant, _] if has_engine(variant) => (owner.to_owned(), variant.to_owned()),
            _ => (String::new(), String::new()),
        };
        Some(CachedCode { path, owner, variant, bytes, used_at: used_at.unwrap_or(SystemTime::UNIX_EPOCH) })
    };
    files(dir, "cwasm").filter_map(describe).collect()
}

fn stem(path: &Path) -> &str {
    path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default()
}

fn files(dir: &Path, extension: &'static str) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(move |path| path.extension().is_some_and(|end| end == extension))
}

fn seal_of(code: &[u8]) -> String {
    format!("{} {}\n", code.len(), hex::encode(Sha256::digest(code)))
}

fn seal_of_file(mut file: &File) -> io::Result<String> {
    let (mut hasher, mut length, mut buffer) = (Sha256::new(), 0, vec![0; 256 << 10]);
    loop {
        let read = file.read(&mut buffer)?;
        if read == 0 {
            return Ok(format!("{length} {}\n", hex::encode(hasher.finalize())));
        }
        hasher.update(&buffer[..read]);
        length += read;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compile::MachineCode;

    fn open(dir: &tempfile::TempDir, kind: EngineKind) -> ModuleCache {
        ModuleCache::open(dir.path().join("cache"), kind, &wasmtime::Engine::default()).unwrap()
    }

    fn cache() -> (tempfile::TempDir, ModuleCache) {
        let dir = tempfile::tempdir().unwrap();
        let cache = open(&dir, EngineKind::Standard);
        (dir, cache)
    }

    fn key(cache: &ModuleCache, digest: &str) -> String {
        cache.key(digest, digest, Origin::AnyCompiler)
    }

    fn wasm_files(files: &[(&str, bool)]) -> WasmFiles {
        files.iter().map(|(digest, is_used)| ((*digest).to_owned(), *is_used)).collect()
    }

    #[test]
    fn cached_modules_are_found_in_a_private_directory() {
        let (_dir, cache) = cache();
        let first = key(&cache, "sha256:1");
        assert!(cache.find(&first).is_none());
        let path = cache.put(&first, b"code").unwrap();
        assert_eq!(cache.find(&first), Some(path));
        assert!(cache.find(&key(&cache, "../sha256:2")).is_none());
        assert_eq!(fs::metadata(&cache.dir).unwrap().permissions().mode() & 0o777, 0o700);
    }

    fn check_untrusted(damage: impl Fn(&Path, &Path)) {
        let (_dir, cache) = cache();
        let key = key(&cache, "sha256:1");
        let path = cache.put(&key, b"some code").unwrap();
        damage(&path, &cache.seal(&key));
        assert!(cache.find(&key).is_none());
        cache.put(&key, b"some code").unwrap();
        assert!(cache.find(&key).is_some());
    }

    #[test]
    fn a_new_version_replaces_the_old_one_of_its_variant() {
        let (_dir, cache) = cache();
        let keys = [("old", Origin::AnyCompiler), ("old", Origin::OwnCompiler), ("new", Origin::AnyCompiler)]
            .map(|(content, origin)| cache.key("sha256:1", content, origin));
        for key in &keys {
            cache.put(key, b"code").unwrap();
        }
        assert_eq!(keys.map(|key| cache.has(&key)), [false, true, true]);
    }

    #[test]
    fn code_goes_with_its_wasm_file_and_unused_baseline_code_with_its_successor() {
        let (dir, standard) = cache();
        let baseline = open(&dir, EngineKind::Baseline);
        let rows = [
            (&standard, "removed", false),
            (&baseline, "removed", false),
            (&standard, "used", true),
            (&baseline, "used", true),
            (&standard, "unused", true),
            (&baseline, "unused", false),
            (&baseline, "not optimized", true),
        ];
        for (cache, digest, _) in rows {
            cache.put(&key(cache, digest), &[0; 100]).unwrap();
        }
        fs::write(standard.dir.join(format!("{}-1234.cwasm", owner("used"))), [0; 5]).unwrap();
        fs::write(standard.dir.join(format!("{}-request-1234.cwasm", owner("used"))), [0; 2]).unwrap();
        let files = || wasm_files(&[("used", true), ("unused", false), ("not optimized", false)]);
        assert_eq!(prune(&standard.dir, files, SpaceRequest::default()), 307);
        for (cache, digest, stays) in rows {
            assert_eq!(cache.has(&key(cache, digest)), stays, "{:?} code of {digest}", cache.kind);
        }
        assert_eq!(fs::read_dir(&standard.dir).unwrap().count(), 8);
    }

    #[test]
    fn the_oldest_unused_code_frees_space_but_never_that_of_a_container() {
        let (_dir, cache) = cache();
        let digests = ["new", "older", "oldest", "used"];
        for (age, digest) in digests.into_iter().enumerate() {
            cache.put(&key(&cache, digest), &[0; 100]).unwrap();
            let seal = File::open(cache.seal(&key(&cache, digest))).unwrap();
            seal.set_modified(SystemTime::now() - Duration::from_hours(2 * age as u64)).unwrap();
        }
        let left_after = |bytes| {
            let files = || wasm_files(&digests.map(|digest| (digest, digest == "used")));
            prune(&cache.dir, files, SpaceRequest { bytes, least_age: Duration::from_hours(1) });
            digests.map(|digest| cache.has(&key(&cache, digest)))
        };
        assert_eq!(left_after(50), [true, true, false, true]);
        assert_eq!(left_after(u64::MAX), [true, false, false, true]);
    }

    #[test]
    fn open_code_is_not_intact_after_a_write_or_after_a_failed_verification() {
        let (_dir, cache) = cache();
        let path = cache.put(&key(&cache, "sha256:1"), b"some code").unwrap();
        let code = MachineCode { file: File::open(&path).unwrap(), engine: cache.kind };
        verify_all(&cache.dir);
        assert!(code.is_intact());
        fs::write(&path, b"same len!").unwrap();
        assert!(!code.is_intact());
        // A faulty disk changes no modification time.
        mark_verified(&code.file).unwrap();
        verify_all(&cache.dir);
        assert!(!code.is_intact() && !path.exists());
    }

    #[test]
    fn unfinished_files_are_removed_but_not_those_of_another_process_that_runs() {
        let (_dir, cache) = cache();
        let (dead, own, running) = (u32::MAX, std::process::id(), std::os::unix::process::parent_id());
        let path = |pid: u32| cache.dir.join(format!("{pid}-0.tmp"));
        for pid in [dead, own, running] {
            fs::write(path(pid), "").unwrap();
        }
        remove_unfinished(&cache.dir);
        assert_eq!([dead, own, running].map(|pid| path(pid).exists()), [false, false, true]);
    }

    #[test]
    fn a_damaged_truncated_or_unsealed_file_is_not_trusted() {
        check_untrusted(|code, _| fs::write(code, b"same len!").unwrap());
        check_untrusted(|code, _| fs::write(code, b"some").unwrap());
        check_untrusted(|code, _| fs::remove_file(code).unwrap());
        check_untrusted(|_, seal| fs::remove_file(seal).unwrap());
        check_untrusted(|_, seal| fs::write(seal, b"junk").unwrap());
    }
}
