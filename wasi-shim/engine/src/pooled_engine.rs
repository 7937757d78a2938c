//! A wasmtime engine with its linkers, compiled modules and instance pool.
//!
//! A node has up to four of them. All but the first are created when a module needs them:
//! - WASI 0.3 needs wasmtime's support for concurrent tasks. That slows down every instance, whether it uses them or
//!   not, by a fifth of a short request. It is only enabled in engines for WASI 0.3.
//! - Compiled code normally relies on guard pages instead of checking each memory access. But the kernel has to set
//!   them up whenever a memory grows, and again for the next instance, which interrupts all threads of the process.
//!   If each request gets a new instance, this is half of the CPU time. Such instances run on an engine whose code
//!   checks each access (see [`EngineKind::PerRequest`]).
//! - Optimizing a service that contains an interpreter takes a minute. Until that is done, it runs on an engine with
//!   a faster compiler (see [`EngineKind::Baseline`]).

use std::{io, path::Path, sync::Arc};

use crate::{
    Extensions, Linkers, LoadError,
    binary::Binary,
    compiled::Compiled,
    compiler::Compiler,
    engine_config::{self, Target},
    engine_kind::EngineKind,
    instance_pool::InstancePool,
    linkers::Linked,
    module_cache::ModuleCache,
};

pub struct PooledEngine {
    target: Target,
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
            linkers,
            cache: ModuleCache::open(cache_dir.to_owned(), &wasmtime)?,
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

    /// Loads a module from the cache on disk, or compiles it. `digest` is that of the file that `binary` was read from.
    /// `namespace` waits for the compiler.
    pub fn load(&self, binary: &Binary, digest: &str, namespace: &str) -> Result<Linked, LoadError> {
        let key = binary.key(digest);
        let compiled = match self.load_cached(&key) {
            Some(compiled) => compiled,
            None => self.compile(binary, &key, namespace)?,
        };
        let slots = compiled.slots();
        if slots > self.pool.max_instance_slots() {
            return Err(LoadError::TooLarge(format!(
                "an instance takes {slots} slots of the instance pool, for its memories and tables; it may use {}",
                self.pool.max_instance_slots()
            )));
        }
        self.linkers.link(&compiled)
    }

    /// Whether [`PooledEngine::load`] finds the module in the cache.
    pub fn has(&self, binary: &Binary, digest: &str) -> bool {
        self.cache.has(&binary.key(digest))
    }

    fn load_cached(&self, digest: &str) -> Option<Compiled> {
        let file = self.cache.find(digest)?;
        match Compiled::map(&self.wasmtime, &file) {
            Ok(compiled) => Some(compiled),
            Err(error) => {
                tracing::warn!(file = %file.display(), %error, "cannot load a compiled module: compiling it again");
                self.cache.remove(digest);
                None
            }
        }
    }

    fn compile(&self, binary: &Binary, digest: &str, namespace: &str) -> Result<Compiled, LoadError> {
        let code = self.compiler.compile(binary.wasm(), self.target, namespace)?;
        // All pods share the memory of a mapped file, and the kernel can free it. If that fails, the code is used
        // from memory.
        let kept = self.cache.put(digest, &code.bytes).map_err(wasmtime::Error::from);
        let mapped = kept.and_then(|file| Compiled::map(&self.wasmtime, &file));
        mapped.or_else(|error| {
            tracing::warn!(%error, "cannot store a compiled module: it will be compiled again after a restart");
            code.into_memory(&self.wasmtime).map_err(|error| LoadError::Invalid(format!("{error:#}")))
        })
    }
}
