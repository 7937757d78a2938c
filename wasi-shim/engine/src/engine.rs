//! Loads wasm files as [`Module`]s, and holds what all containers of a node share.

use std::{
    collections::VecDeque,
    ffi::OsString,
    fs, io,
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    thread,
    time::{Duration, Instant},
};

use ahash::AHashMap;
use naru_host_memory::HostMemory;
use naru_shares::Pool;
use naru_tasks::Supervisor;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::{
    compile::{
        BACKGROUND, Binary, Compiler, EngineKind, Extensions, LoadError, MachineCode, ManifestQueue,
        ManifestReader, Module, ModuleCode, ModuleKind, Origin, PooledEngine, SpaceRequest, WasmFiles,
        module_cache,
    },
    demand::{Demands, FileDemand},
    instance::Limits,
    limits::{CpuAccount, CpuScheduler, EventLoops, MemoryAccount, MemoryGuard},
};

/// Settings of a runtime's engine.
#[derive(Debug, Clone)]
pub struct EngineSettings {
    /// The directory for compiled modules. Empty in a worker process, which only calls [`Engine::load_machine_code`].
    pub cache_dir: PathBuf,
    /// The number of instances that may exist at the same time. `None` is as many as the kernel's `vm.max_map_count`
    /// permits, up to a default. Larger numbers are reduced to that, with a warning.
    pub max_instances: Option<u32>,
    /// Whether every access beyond the end of a memory must trap. Otherwise, small services get spare pages there.
    pub harden: bool,
    /// The program and the arguments of a process that calls [`run_compiler`](crate::run_compiler). With `None`, files
    /// are compiled in this process, without limits: that is only for files that are trusted.
    pub compiler: Option<Vec<OsString>>,
}

/// The wasmtime engines, loaded modules, CPU scheduler and event loops of a node. Clones share them.
#[derive(Clone)]
pub struct Engine(Arc<EngineInner>);

struct EngineInner {
    settings: EngineSettings,
    extensions: Extensions,
    standard: Arc<PooledEngine>,
    /// Created for the first module that needs it.
    concurrent: Mutex<Option<Arc<PooledEngine>>>,
    /// Created for the first module that needs it.
    baseline: Mutex<Option<Arc<PooledEngine>>>,
    compiler: Arc<Compiler>,
    manifests: ManifestQueue,
    cpu: Arc<CpuScheduler>,
    event_loops: EventLoops,
    supervisor: Supervisor,
    default_memory_limit: u64,
    memory_guard: Arc<MemoryGuard>,
    /// The inner lock is held while a module is being loaded, so that it is compiled once.
    modules: Mutex<AHashMap<ModuleKey, Arc<Loading>>>,
    /// A unit is held while a file is read to choose its engine: one per namespace, since many pods may start at the
    /// same time with the same large file.
    choosing: Pool,
    /// The most recently loaded modules. Locked only briefly.
    kept: Mutex<VecDeque<Arc<Module>>>,
    /// Held while precompiling a file that no container needs yet.
    preparing: tokio::sync::Mutex<()>,
    /// A unit is held while optimizing the module of a container that runs on baseline code: one per namespace.
    optimizing: Pool,
    demands: Demands,
    /// A unit is held for each file that is in memory, with a thread, while it is examined or waits for the compiler.
    loads: Pool,
    /// The files that have run into a limit of the compiler, oldest first, each with the time and the limit.
    over_limit: Mutex<VecDeque<(ModuleKey, Instant, String)>>,
}

/// Identifies a loaded module: a file may be compiled for several engines.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ModuleKey {
    digest: String,
    /// Whether this is baseline code, used until the optimized code is ready.
    is_baseline: bool,
    origin: Origin,
}

impl ModuleKey {
    fn optimized(digest: &str, origin: Origin) -> Self {
        Self { digest: digest.to_owned(), is_baseline: false, origin }
    }
}

type Loading = tokio::sync::Mutex<Weak<Module>>;

/// The minimum file size in bytes for a service to start with baseline code. Smaller files take one or two seconds to
/// optimize.
const MIN_BASELINE_SIZE: u64 = 1 << 20;

/// How long a compiler goes on after the last container of its file has exited. A replacement may be on its way.
const COMPILER_GRACE: Duration = Duration::from_secs(3);

/// The number of modules that stay loaded without a container.
const MAX_KEPT: usize = 16;
/// The size in bytes of the largest file whose module stays loaded without a container.
const MAX_KEPT_SIZE: u64 = 1 << 20;

/// The number of files that are loaded at the same time, and the part of it that one namespace cannot simply take.
const MAX_LOADS: (u64, u64) = (24, 20);
/// How long a file that has run into a limit of the compiler is refused without another attempt, and the number of such files.
const OVER_LIMIT: (Duration, usize) = (Duration::from_hours(1), 1000);

/// The memory limit of containers without one, in bytes. It is half of the host's memory if that is less.
const DEFAULT_MEMORY_LIMIT: u64 = 4 << 30;

impl Engine {
    /// # Errors
    /// The cache directory cannot be created, or the kernel refuses the memory for the instance pool.
    pub fn new(settings: EngineSettings, extensions: Extensions) -> Result<Self, io::Error> {
        module_cache::remove_unfinished(&settings.cache_dir);
        let functions = settings.cache_dir.join("functions.redb");
        let compiler = Arc::new(Compiler::new(settings.compiler.clone(), extensions.clone(), functions));
        let standard = PooledEngine::new(
            EngineKind::Standard,
            settings.max_instances,
            settings.harden,
            &settings.cache_dir,
            compiler.clone(),
            &extensions,
        )?;
        let cpu = CpuScheduler::new()?;
        cpu.interrupt(standard.wasmtime().clone());
        Ok(Self(Arc::new(EngineInner {
            settings,
            extensions,
            standard: Arc::new(standard),
            concurrent: Mutex::default(),
            baseline: Mutex::default(),
            compiler,
            manifests: ManifestQueue::default(),
            cpu,
            event_loops: EventLoops::default(),
            supervisor: Supervisor::default(),
            default_memory_limit: default_memory_limit(),
            memory_guard: Arc::new(MemoryGuard::new(HostMemory::now)),
            modules: Mutex::default(),
            choosing: Pool::with_reserve("choices of an engine", 2, 1),
            kept: Mutex::default(),
            preparing: tokio::sync::Mutex::default(),
            optimizing: Pool::with_reserve("optimizations", 2, 1),
            demands: Demands::default(),
            loads: Pool::with_reserve("loads of wasm files", MAX_LOADS.0, MAX_LOADS.1),
            over_limit: Mutex::default(),
        })))
    }

    /// Loads the wasm file at `path` for a container of `namespace`. `digest` is the SHA-256 of the file
    /// (`sha256:…`).
    ///
    /// The module comes from memory, from the disk cache, or from the compiler. Concurrent calls for the same file
    /// compile it once, and dropping a call does not interrupt the compiler. A large service starts with baseline code,
    /// and its containers switch to the optimized code when that is ready.
    ///
    /// # Errors
    /// The file cannot be read, or this runtime cannot run it.
    pub async fn load(&self, path: &Path, digest: &str, namespace: &str) -> Result<Arc<Module>, LoadError> {
        self.load_from(Origin::AnyCompiler, path, digest, namespace).await
    }

    /// As [`load`](Self::load), with a choice of the code's origin.
    ///
    /// # Errors
    /// The file cannot be read, or this runtime cannot run it.
    pub async fn load_from(
        &self,
        origin: Origin,
        path: &Path,
        digest: &str,
        namespace: &str,
    ) -> Result<Arc<Module>, LoadError> {
        let key = ModuleKey::optimized(digest, origin);
        if self.needs_baseline(path, &key, namespace).await {
            let baseline = ModuleKey { is_baseline: true, ..key.clone() };
            match self.load_for(path, baseline, namespace).await {
                Ok(module) => return Ok(module),
                // The baseline compiler supports fewer features. If the file is faulty, the other compiler reports
                // it, too.
                Err(error) => tracing::debug!(digest, %error, "the baseline compiler cannot compile it"),
            }
        }
        self.load_for(path, key, namespace).await
    }

    /// Runs `work`, which may block, when it is the turn of `namespace` to have a manifest read. Dropping the call gives up
    /// the turn, and kills the reader's process.
    ///
    /// # Errors
    /// No thread can be started, or `work` has panicked.
    pub async fn with_manifest_reader<T: Send + 'static>(
        &self,
        namespace: &str,
        work: impl FnOnce(&ManifestReader) -> T + Send + 'static,
    ) -> io::Result<T> {
        let (reader, _cancels) = self.0.manifests.wait(self.0.compiler.clone(), namespace).await;
        on_own_thread(move || work(&reader)).await
    }

    /// Loads the [`ModuleCode::machine_code`] that a runtime has sent to this worker process. The code is trusted. Blocks.
    ///
    /// # Errors
    /// The code is for another build, or does not fit into this engine's pool.
    pub fn load_machine_code(&self, code: MachineCode, digest: String) -> Result<Module, LoadError> {
        let engine =
            self.0.pooled_engine(code.engine).map_err(|error| LoadError::Compiler(error.to_string()))?;
        let linked = engine.load_code(&code.file)?;
        let code = Arc::new(ModuleCode::new(code, &linked, PathBuf::new(), digest, Origin::OwnCompiler));
        Ok(Module { engine, linked, code, has_fetch_listener: false })
    }

    /// Precompiles the wasm file at `path` for future containers. Does nothing if containers already use it, or if its
    /// code is in the disk cache. The parameters are as for [`load`](Self::load).
    ///
    /// # Errors
    /// The file cannot be read, or this runtime cannot run it.
    pub async fn prepare(&self, path: &Path, digest: &str) -> Result<(), LoadError> {
        // One file at a time, so that this takes little from the compilations that containers wait for.
        let _turn = self.0.preparing.lock().await;
        let is_in_use = self.lock_modules().keys().any(|key| key.digest == digest);
        if !is_in_use {
            let module = self.load(path, digest, BACKGROUND).await?;
            if module.engine.kind() == EngineKind::Baseline {
                self.load_for(path, ModuleKey::optimized(digest, module.code.origin), BACKGROUND).await?;
            }
        }
        Ok(())
    }

    /// Registers a container, which may be idle, for the wasm file with this `digest`. Without one,
    /// [`load_next_tier`](Self::load_next_tier) stops its compiler.
    pub fn demand(&self, digest: &str) -> FileDemand {
        self.0.demands.add(digest)
    }

    /// Loads the optimized module that replaces the one with this `code`. `None` if the container does not want it any more by the time of its
    /// namespace's turn, if the file's last [`demand`](Self::demand) has ended since, or if optimizing has failed before.
    ///
    /// # Errors
    /// The file cannot be read or compiled.
    pub async fn load_next_tier(
        &self,
        code: &ModuleCode,
        namespace: &str,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Option<Arc<Module>>, LoadError> {
        // All containers with this module wait here, and only the first one compiles.
        let mut cannot_optimize = code.cannot_optimize.lock().await;
        // Unlike a place in the compiler's queue, this turn can be given up. So versions that are replaced while they wait,
        // as in `naru dev`, are never optimized.
        let _turn = self.0.optimizing.share(namespace).take(1).await;
        if *cannot_optimize || !is_wanted() {
            return Ok(None);
        }
        let key = ModuleKey::optimized(&code.digest, code.origin);
        let optimized = self.load_while_needed(&code.path, key, namespace).await;
        *cannot_optimize = optimized.is_err();
        optimized
    }

    /// `None` if the compiler was stopped. The functions that it has finished stay in their cache.
    async fn load_while_needed(
        &self,
        path: &Path,
        key: ModuleKey,
        namespace: &str,
    ) -> Result<Option<Arc<Module>>, LoadError> {
        let (digest, cancelled) = (key.digest.clone(), CancellationToken::new());
        tokio::select! {
            loaded = self.load_until(path, key, namespace, cancelled.clone()) => loaded.map(Some),
            () = self.0.demands.until_unneeded(&digest, COMPILER_GRACE) => {
                tracing::debug!(digest, "stopping a compiler whose code no container needs");
                cancelled.cancel();
                Ok(None)
            }
        }
    }

    /// Deletes the compiled code of files other than `wasm_files`, and as much unused code as `request` needs. The code of
    /// files that containers use always stays. Blocks.
    pub fn prune_cache(&self, wasm_files: impl FnOnce() -> WasmFiles, request: SpaceRequest) {
        let (dir, mut has_files) = (&self.0.settings.cache_dir, true);
        if dir.is_symlink() {
            return; // Other runtimes share it.
        }
        let wasm_files = || {
            let files = wasm_files();
            has_files = !files.is_empty();
            files
        };
        let freed = module_cache::prune(dir, wasm_files, request);
        // A deleted file takes space for as long as it is open.
        let is_on_disk = |module: &Arc<Module>| {
            module.code.machine_code.file.metadata().is_ok_and(|file| file.nlink() > 0)
        };
        self.0.kept.lock().retain(is_on_disk);
        self.forget_unused();
        let functions = self.0.compiler.functions();
        if has_files {
            functions.free_space(SpaceRequest { bytes: request.bytes.saturating_sub(freed), ..request });
        } else {
            functions.clear();
        }
    }

    /// Deletes this code from the cache, unless other runtimes share that. Containers that have it keep running. Blocks.
    pub fn discard(&self, code: &ModuleCode) {
        self.0.kept.lock().retain(|module| module.code.digest != code.digest);
        let path = fs::read_link(format!("/proc/self/fd/{}", code.machine_code.file.as_raw_fd()));
        // A file that is in memory or deleted has another ending.
        if let Ok(path) = path
            && path.extension().is_some_and(|extension| extension == "cwasm")
            && !self.0.settings.cache_dir.is_symlink()
        {
            module_cache::remove(&path);
        }
    }

    /// Reads all compiled code. Damaged code is deleted, and no longer [intact](MachineCode::is_intact). Blocks.
    pub fn verify_cache(&self) {
        module_cache::verify_all(&self.0.settings.cache_dir);
    }

    async fn needs_baseline(&self, path: &Path, key: &ModuleKey, namespace: &str) -> bool {
        if let Some(known) = self.is_known_to_need_baseline(key) {
            return known;
        }
        if !tokio::fs::metadata(path).await.is_ok_and(|file| file.len() > MIN_BASELINE_SIZE) {
            return false;
        }
        let turn = self.0.choosing.share(namespace).take(1).await;
        if let Some(known) = self.is_known_to_need_baseline(key) {
            return known;
        }
        let (shared, path, key, namespace) =
            (self.0.clone(), path.to_owned(), key.clone(), namespace.to_owned());
        let choice = on_own_thread(move || (shared.needs_baseline(&path, &key, &namespace), turn));
        choice.await.is_ok_and(|(needs_baseline, _)| needs_baseline)
    }

    /// Whether the module needs the baseline compiler. `None` if the file has to be read to decide.
    fn is_known_to_need_baseline(&self, key: &ModuleKey) -> Option<bool> {
        let modules = self.lock_modules();
        let is_loaded =
            |loading: &Arc<Loading>| loading.try_lock().is_ok_and(|module| module.strong_count() > 0);
        if modules.get(key).is_some_and(is_loaded) {
            return Some(false);
        }
        let baseline = modules.get(&ModuleKey { is_baseline: true, ..key.clone() })?;
        (baseline.try_lock().is_err() || is_loaded(baseline)).then_some(true)
    }

    async fn load_for(&self, path: &Path, key: ModuleKey, namespace: &str) -> Result<Arc<Module>, LoadError> {
        self.load_until(path, key, namespace, CancellationToken::new()).await
    }

    /// `cancelled` kills the compiler. Other calls that wait for the same module then start their own.
    async fn load_until(
        &self,
        path: &Path,
        key: ModuleKey,
        namespace: &str,
        cancelled: CancellationToken,
    ) -> Result<Arc<Module>, LoadError> {
        let loading = self.lock_modules().entry(key.clone()).or_default().clone();
        if let Some(module) = loading.try_lock().ok().and_then(|module| intact(&module)) {
            return Ok(module);
        }
        // A separate task continues if the caller gives up, so that a second call waits for it instead of compiling
        // again.
        let (engine, path, namespace) = (self.clone(), path.to_owned(), namespace.to_owned());
        let task = tokio::spawn(async move {
            // Nobody waits for a permit with the lock, which other namespaces need for the same file, or the other way round.
            let (mut loaded, _permit) = loop {
                if let Some(module) = intact(&*loading.lock().await) {
                    return Ok(module);
                }
                let permit = engine.0.loads.share(&namespace).take(1).await;
                if let Some(loaded) = loading.try_lock().ok().filter(|loaded| intact(loaded).is_none()) {
                    break (loaded, permit);
                }
            };
            let shared = engine.0.clone();
            let load = move || shared.load_unless_over_limit(&path, key, &namespace, &cancelled);
            let module = on_own_thread(load).await;
            let result = module.unwrap_or_else(|error| Err(LoadError::Invalid(error.to_string())));
            if let Ok(module) = &result {
                *loaded = Arc::downgrade(module);
                engine.keep(module).await;
            }
            drop(loaded);
            drop(loading);
            engine.forget_unused();
            result
        });
        task.await.unwrap_or_else(|error| Err(LoadError::Invalid(error.to_string())))
    }

    /// Keeps a small module loaded for containers that start after its last one has exited.
    async fn keep(&self, module: &Arc<Module>) {
        let is_small = |file: fs::Metadata| file.len() <= MAX_KEPT_SIZE;
        if tokio::fs::metadata(&module.code.path).await.is_ok_and(is_small) {
            let mut kept = self.0.kept.lock();
            kept.push_front(Arc::clone(module));
            kept.truncate(MAX_KEPT);
        }
    }

    /// Supervises the listeners of containers, and other long-running tasks of the runtime.
    pub fn supervisor(&self) -> &Supervisor {
        &self.0.supervisor
    }

    /// Whether the module with this `digest` is being loaded. That takes longer than a moment only if it is compiled,
    /// or waits for the compiler.
    pub fn is_loading(&self, digest: &str) -> bool {
        let modules = self.lock_modules();
        modules.iter().any(|(key, loading)| key.digest == digest && Arc::strong_count(loading) > 1)
    }

    /// The threads for long computations, and for all commands.
    pub fn guest_threads(&self) -> &tokio::runtime::Handle {
        self.0.cpu.threads()
    }

    pub fn extensions(&self) -> &Extensions {
        &self.0.extensions
    }

    /// The accounts of a new container.
    pub fn accounts(&self, namespace: &str, limits: Limits) -> (MemoryAccount, CpuAccount) {
        (
            MemoryAccount::new(limits.memory_bytes.unwrap_or(self.0.default_memory_limit))
                .guarded_by(self.0.memory_guard.clone(), limits.memory_request_bytes),
            CpuAccount::new(self.0.cpu.clone(), namespace, limits.cpu_shares, limits.cpu_limit_millis),
        )
    }

    pub fn memory_guard(&self) -> &MemoryGuard {
        &self.0.memory_guard
    }

    pub fn event_loops(&self) -> &EventLoops {
        &self.0.event_loops
    }

    /// The memory limit of containers without one, in bytes.
    pub fn default_memory_limit(&self) -> u64 {
        self.0.default_memory_limit
    }

    fn lock_modules(&self) -> parking_lot::MutexGuard<'_, AHashMap<ModuleKey, Arc<Loading>>> {
        self.0.modules.lock()
    }

    /// Removes entries of modules that nobody uses.
    fn forget_unused(&self) {
        self.lock_modules().retain(|_, loading| {
            Arc::strong_count(loading) > 1
                || loading.try_lock().map_or(true, |module| module.strong_count() > 0)
        });
    }
}

impl EngineInner {
    /// Whether a large file is a service that is not in the cache. Commands are excluded, because
    /// they would run the slower code until they exit.
    fn needs_baseline(&self, path: &Path, key: &ModuleKey, namespace: &str) -> bool {
        let Ok(binary) = self.read(path, &key.digest, namespace) else { return false };
        let engine = self.pooled_engine(EngineKind::of(binary.wasm()));
        let kind = ModuleKind::among(binary.exports().unwrap_or_default()).next();
        kind.is_some_and(|(kind, _)| !kind.is_command())
            && engine.is_ok_and(|engine| !engine.has(&binary, &key.digest, key.origin))
    }

    fn read(&self, path: &Path, digest: &str, namespace: &str) -> Result<Binary, LoadError> {
        let wasm = fs::read(path).map_err(|source| LoadError::Io { path: path.to_owned(), source })?;
        // The code of a damaged file would be cached under the digest of the sound one.
        let expected = digest.strip_prefix("sha256:").filter(|expected| expected.len() == 64);
        if expected.is_some_and(|expected| expected != hex::encode(Sha256::digest(&wasm))) {
            return Err(LoadError::DamagedCopy(path.to_owned()));
        }
        self.extensions.binary(wasm, |module| self.compiler.convert(module, namespace))
    }

    /// Loads a file, unless it has lately run into a limit of the compiler: its container is started again and again.
    fn load_unless_over_limit(
        &self,
        path: &Path,
        key: ModuleKey,
        namespace: &str,
        cancelled: &CancellationToken,
    ) -> Result<Arc<Module>, LoadError> {
        let (lifetime, capacity) = OVER_LIMIT;
        let is_known =
            |(known, since, _): &&(ModuleKey, Instant, String)| *known == key && since.elapsed() < lifetime;
        if let Some((.., limit)) = self.over_limit.lock().iter().find(is_known) {
            return Err(LoadError::CompilerLimit(limit.clone()));
        }
        let loaded = self.load(path, &key, namespace, cancelled);
        if let Err(LoadError::CompilerLimit(limit)) = &loaded {
            tracing::warn!(digest = key.digest, namespace, limit, "a compiler was stopped at its limit");
            let mut over_limit = self.over_limit.lock();
            if over_limit.len() == capacity {
                over_limit.pop_front();
            }
            over_limit.push_back((key, Instant::now(), limit.clone()));
        }
        loaded
    }

    fn load(
        &self,
        path: &Path,
        key: &ModuleKey,
        namespace: &str,
        cancelled: &CancellationToken,
    ) -> Result<Arc<Module>, LoadError> {
        let io = |source| LoadError::Io { path: path.to_owned(), source };
        let binary = self.read(path, &key.digest, namespace)?;
        let kind = if key.is_baseline { EngineKind::Baseline } else { EngineKind::of(binary.wasm()) };
        let engine = self.pooled_engine(kind).map_err(io)?;
        let (linked, file) = engine.load(&binary, &key.digest, key.origin, namespace, cancelled)?;
        let machine_code = MachineCode { file, engine: kind };
        let code = ModuleCode::new(machine_code, &linked, path.to_owned(), key.digest.clone(), key.origin);
        let has_fetch_listener = binary.has_fetch_listener();
        Ok(Arc::new(Module { engine, linked, code: Arc::new(code), has_fetch_listener }))
    }

    fn pooled_engine(&self, kind: EngineKind) -> Result<Arc<PooledEngine>, io::Error> {
        let made = match kind {
            EngineKind::Standard => return Ok(self.standard.clone()),
            EngineKind::Concurrent => &self.concurrent,
            EngineKind::Baseline => &self.baseline,
        };
        let mut made = made.lock();
        if let Some(engine) = &*made {
            return Ok(engine.clone());
        }
        let EngineSettings { max_instances, harden, cache_dir, .. } = &self.settings;
        let engine = Arc::new(PooledEngine::new(
            kind,
            *max_instances,
            *harden,
            cache_dir,
            self.compiler.clone(),
            &self.extensions,
        )?);
        self.cpu.interrupt(engine.wasmtime().clone());
        *made = Some(engine.clone());
        Ok(engine)
    }
}

/// The module, unless it was dropped or its code is damaged.
fn intact(module: &Weak<Module>) -> Option<Arc<Module>> {
    module.upgrade().filter(|module| module.code.machine_code.is_intact())
}

/// Runs `work`, which may take minutes, on its own thread. Tokio's blocking threads are needed for the files of
/// guests, and the process would wait for them when it exits.
async fn on_own_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (sender, done) = oneshot::channel();
    thread::Builder::new().name("naru-loader".into()).spawn(move || sender.send(work()).is_ok())?;
    done.await.map_err(|_| io::Error::other("the compiler failed; see the log of the node"))
}

fn default_memory_limit() -> u64 {
    let system = rustix::system::sysinfo();
    let total = u64::from(system.mem_unit).saturating_mul(system.totalram);
    DEFAULT_MEMORY_LIMIT.min(total / 2)
}
