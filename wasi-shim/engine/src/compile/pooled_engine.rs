//! A wasmtime engine with its linkers, compiled modules and instance pool.
//!
//! A node has up to three of them. All but the first are created when a module needs them:
//! - WASI 0.3 needs wasmtime's support for concurrent tasks. That slows down every instance, whether it uses them or
//!   not, by a fifth of a short request. It is only enabled in engines for WASI 0.3.
//! - Optimizing a service that contains an interpreter takes a minute. Until that is done, it runs on an engine with
//!   a faster compiler (see [`EngineKind::Baseline`]).

use std::{fs::File, io, os::fd::AsRawFd as _, path::Path, sync::Arc};

use tokio_util::sync::CancellationToken;

use super::{
    binary::Binary,
    compiled::Compiled,
    compiler::{CompileOptions, Compiler},
    engine_config::{self, Target},
    engine_kind::EngineKind,
    extensions::Extensions,
    linkers::{Linked, Linkers},
    load_error::LoadError,
    machine_code::{Origin, sealed},
    module_cache::ModuleCache,
};
use crate::limits::InstancePool;

pub struct PooledEngine {
    target: Target,
    /// Whether the compiler adds `spare_pages`.
    adds_spare_pages: bool,
    wasmtime: wasmtime::Engine,
    linkers: Linkers,
    cache: ModuleCache,
    pool: InstancePool,
    compiler: Arc<Compiler>,
}

impl PooledEngine {
    /// # Errors
    /// The cache directory cannot be created, or the kernel refuses the memory for the instance pool.
    pub fn new(
        kind: EngineKind,
        max_instances: Option<u32>,
        has_exact_bounds: bool,
        cache_dir: &Path,
        compiler: Arc<Compiler>,
        extensions: &Extensions,
    ) -> Result<Self, io::Error> {
        let (wasmtime, target, instances) = engine_config::engine(kind, max_instances)
            .map_err(|error| io::Error::other(format!("cannot set up the wasm engine: {error:#}")))?;
        let linkers = extensions
            .linkers(&wasmtime, kind.is_concurrent())
            .map_err(|error| io::Error::other(format!("cannot set up the wasm linkers: {error:#}")))?;
        Ok(Self {
            target,
            // Elsewhere, moving the guard pages is a small part of the cost of an instance.
            adds_spare_pages: !has_exact_bounds && target.is_pooled && kind == EngineKind::Standard,
            linkers,
            cache: ModuleCache::open(cache_dir.to_owned(), kind, &wasmtime)?,
            pool: InstancePool::new(instances),
            compiler,
            wasmtime,
        })
    }

    pub fn kind(&self) -> EngineKind {
        self.target.kind
    }

    pub fn wasmtime(&self) -> &wasmtime::Engine {
        &self.wasmtime
    }

    pub fn pool(&self) -> &InstancePool {
        &self.pool
    }

    /// Loads a module from the cache on disk, or compiles it, and also returns the file with its code. `digest` is that of
    /// the file that `binary` was read from. `namespace` waits for the compiler, and `cancelled` kills it.
    pub fn load(
        &self,
        binary: &Binary,
        digest: &str,
        origin: Origin,
        namespace: &str,
        cancelled: &CancellationToken,
    ) -> Result<(Linked, File), LoadError> {
        let key = self.key(binary, digest, origin);
        let (compiled, file) = match self.load_cached(&key) {
            Some(found) => found,
            None => self.compile(binary, &key, origin, namespace, cancelled)?,
        };
        let linked = self.link(&compiled);
        // A tenant's quota counts only the code that loads.
        if linked.is_err() && origin == Origin::OwnCompiler {
            self.cache.remove(&key);
        }
        Ok((linked?, file))
    }

    /// Loads a file that [`PooledEngine::load`] has returned in another process.
    pub fn load_code(&self, code: &File) -> Result<Linked, LoadError> {
        self.link(&self.map_open(code)?)
    }

    fn map_open(&self, code: &File) -> Result<Compiled, LoadError> {
        Compiled::map(&self.wasmtime, format!("/proc/self/fd/{}", code.as_raw_fd()).as_ref())
            .map_err(|error| LoadError::Compiler(format!("its code cannot be loaded: {error:#}")))
    }

    fn map(&self, file: &Path) -> wasmtime::Result<(Compiled, File)> {
        Ok((Compiled::map(&self.wasmtime, file)?, File::open(file)?))
    }

    fn link(&self, compiled: &Compiled) -> Result<Linked, LoadError> {
        let slots = compiled.slots();
        if slots > self.pool.max_instance_slots() {
            return Err(LoadError::TooLarge(format!(
                "an instance takes {slots} slots of the instance pool, for its memories and tables; it may use {}",
                self.pool.max_instance_slots()
            )));
        }
        self.linkers.link(compiled)
    }

    /// Whether [`PooledEngine::load`] finds the module in the cache.
    pub fn has(&self, binary: &Binary, digest: &str, origin: Origin) -> bool {
        self.cache.has(&self.key(binary, digest, origin))
    }

    fn key(&self, binary: &Binary, digest: &str, origin: Origin) -> String {
        let bounds = if self.adds_spare_pages { "spare" } else { "exact" };
        self.cache.key(digest, &format!("{} {bounds}", binary.key(digest)), origin)
    }

    fn load_cached(&self, key: &str) -> Option<(Compiled, File)> {
        let file = self.cache.find(key)?;
        match self.map(&file) {
            Ok(found) => Some(found),
            Err(error) => {
                tracing::warn!(file = %file.display(), %error, "cannot load a compiled module: compiling it again");
                self.cache.remove(key);
                None
            }
        }
    }

    fn compile(
        &self,
        binary: &Binary,
        key: &str,
        origin: Origin,
        namespace: &str,
        cancelled: &CancellationToken,
    ) -> Result<(Compiled, File), LoadError> {
        let options = CompileOptions {
            target: self.target,
            shares_functions: origin == Origin::AnyCompiler,
            adds_spare_pages: self.adds_spare_pages,
        };
        let code = self.compiler.compile(binary.wasm(), options, namespace, cancelled)?;
        // All pods share the memory of a mapped file, and the kernel can free it. If that fails, the code is used
        // from memory.
        let kept = self.cache.put(key, &code.bytes).map_err(wasmtime::Error::from);
        kept.and_then(|file| self.map(&file)).or_else(|error| {
            tracing::warn!(%error, "cannot store a compiled module: it will be compiled again after a restart");
            let file = sealed(&code.bytes[..])
                .map_err(|error| LoadError::Compiler(format!("its code cannot be kept: {error}")))?;
            Ok((self.map_open(&file)?, file))
        })
    }
}
