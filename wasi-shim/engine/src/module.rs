//! A compiled wasm file, and its entry points.

use std::{fs::File, io, os::fd::AsRawFd as _, path::PathBuf, sync::Arc};

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use tokio::sync::Mutex;

use crate::{MissingImports, ModuleKind, binary::as_written, linkers::Linked, pooled_engine::PooledEngine};

/// A compiled module that is linked and ready to be instantiated.
pub struct Module {
    pub(crate) engine: Arc<PooledEngine>,
    pub(crate) linked: Linked,
    /// Whether the optimizing compiler failed. Locked while that compiler runs.
    pub(crate) cannot_optimize: Mutex<bool>,
    /// The wasm file.
    pub(crate) path: PathBuf,
    pub(crate) digest: String,
    pub(crate) origin: Origin,
    pub(crate) machine_code: MachineCode,
}

/// Which compilers may have contributed to a module's code. A hostile file may take over the compiler that reads it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Origin {
    /// Functions that other files have, too, come from the function cache.
    AnyCompiler,
    /// Only the compiler of this very file.
    OwnCompiler,
}

/// The code that replaces a module's while its container runs (see `tiers`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum NextTier {
    /// The successor of baseline code.
    Optimized(crate::Reuse),
    /// For the standard engine, on which long computations are faster.
    Standard,
}

/// Compiled code, as a runtime hands it to a worker process.
pub struct MachineCode {
    /// A file of the cache, or one in memory.
    pub file: File,
    pub engine: crate::EngineKind,
}

impl MachineCode {
    /// A copy of the file in memory, which nobody can change. Blocks.
    ///
    /// # Errors
    /// There is no memory or descriptor for it.
    pub fn sealed_copy(&self) -> io::Result<File> {
        // Opened again, because threads would share the position.
        sealed(File::open(format!("/proc/self/fd/{}", self.file.as_raw_fd()))?)
    }
}

/// A file in memory with this content, which nobody can change, whatever their privileges.
pub(crate) fn sealed(mut content: impl io::Read) -> io::Result<File> {
    let mut file = File::from(memfd_create("naru-code", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
    io::copy(&mut content, &mut file)?;
    fcntl_add_seals(&file, SealFlags::WRITE | SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL)?;
    Ok(file)
}

impl Module {
    /// The entry point that is called unless a manifest names a trigger.
    pub fn kind(&self) -> ModuleKind {
        self.kinds().next().expect("a module without an entry point is not loaded")
    }

    /// All entry points, in the order of precedence.
    pub fn kinds(&self) -> impl Iterator<Item = ModuleKind> {
        let core = self.linked.entry_points.is_empty().then_some(ModuleKind::Preview1Command);
        self.linked.entry_points.iter().map(|(kind, _)| *kind).chain(core)
    }

    pub fn machine_code(&self) -> &MachineCode {
        &self.machine_code
    }

    pub fn digest(&self) -> &str {
        &self.digest
    }

    /// The names of a component's imports.
    pub fn imports(&self) -> &[String] {
        &self.linked.imports
    }

    /// The imports as the component names them, each with whether all of it is provided.
    pub fn provided_imports(&self) -> impl Iterator<Item = (String, bool)> {
        self.imports().iter().map(|import| {
            let import = as_written(import);
            let is_part = |missing: &String| {
                missing.strip_prefix(&import).is_some_and(|rest| rest.is_empty() || rest.starts_with('#'))
            };
            let is_provided = !self.linked.missing.0.iter().any(is_part);
            (import, is_provided)
        })
    }

    pub fn missing_imports(&self) -> &MissingImports {
        &self.linked.missing
    }
}
