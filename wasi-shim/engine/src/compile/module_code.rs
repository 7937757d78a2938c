//! A module's compiled code as an open file, which an idle container keeps without mapping it.

use std::path::PathBuf;

use tokio::sync::Mutex;

use super::{
    binary::as_written,
    linkers::Linked,
    load_error::MissingImports,
    machine_code::{MachineCode, Origin},
};

/// The code of a [`Module`](super::Module) as an open file, with its imports. It can outlive the module, which has the code
/// mapped and linked, and is enough for a worker process to load it again.
pub struct ModuleCode {
    pub(crate) machine_code: MachineCode,
    /// The wasm file.
    pub(crate) path: PathBuf,
    pub(crate) digest: String,
    pub(crate) origin: Origin,
    /// Whether the optimizing compiler failed. Locked while that compiler runs.
    pub(crate) cannot_optimize: Mutex<bool>,
    imports: Vec<String>,
    missing: MissingImports,
}

impl ModuleCode {
    pub(crate) fn new(
        machine_code: MachineCode,
        linked: &Linked,
        path: PathBuf,
        digest: String,
        origin: Origin,
    ) -> Self {
        let (imports, missing) = (linked.imports.clone(), linked.missing.clone());
        Self { machine_code, path, digest, origin, cannot_optimize: false.into(), imports, missing }
    }

    pub fn machine_code(&self) -> &MachineCode {
        &self.machine_code
    }

    pub fn digest(&self) -> &str {
        &self.digest
    }

    /// The names of a component's imports.
    pub fn imports(&self) -> &[String] {
        &self.imports
    }

    /// The imports as the component names them, each with whether all of it is provided.
    pub fn provided_imports(&self) -> impl Iterator<Item = (String, bool)> {
        self.imports.iter().map(|import| {
            let import = as_written(import);
            let is_part = |missing: &String| {
                missing.strip_prefix(&import).is_some_and(|rest| rest.is_empty() || rest.starts_with('#'))
            };
            let is_provided = !self.missing.0.iter().any(is_part);
            (import, is_provided)
        })
    }
}
