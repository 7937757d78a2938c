//! A compiled wasm file, and its entry points.

use std::{fs::File, io::Read as _, sync::Arc};

use wasmtime::component::types::ComponentItem;

use super::{
    linkers::{Linked, LinkedCode},
    load_error::MissingImports,
    module_code::ModuleCode,
    module_kind::ModuleKind,
    pooled_engine::PooledEngine,
};

/// A compiled module that is linked and ready to be instantiated.
pub struct Module {
    pub(crate) engine: Arc<PooledEngine>,
    pub(crate) linked: Linked,
    pub(crate) code: Arc<ModuleCode>,
    pub(crate) has_fetch_listener: bool,
}

/// Whether an instance serves more than one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
pub enum Reuse {
    /// Instances of WASI 0.3 services are reused, and others are not.
    #[default]
    ByVersion,
    /// Each request gets a new instance.
    Never,
    /// An instance is replaced after `max_requests` requests.
    Instances { max_requests: u32 },
}

impl Reuse {
    /// For guests that are slow to start, such as interpreters. One instance stays even without requests.
    pub const UNLIMITED: Self = Self::Instances { max_requests: u32::MAX };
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

    pub fn code(&self) -> &Arc<ModuleCode> {
        &self.code
    }

    pub fn digest(&self) -> &str {
        &self.code.digest
    }

    /// The names of a component's imports.
    pub fn imports(&self) -> &[String] {
        &self.linked.imports
    }

    /// Whether this is JavaScript on StarlingMonkey with a `fetch` listener, whose instances fail their second request. False in
    /// a worker process, which never sees the wasm file.
    pub fn has_fetch_listener(&self) -> bool {
        self.has_fetch_listener
    }

    /// Whether the guest can open files. Assumed of core modules.
    pub fn has_file_system(&self) -> bool {
        matches!(self.linked.code, LinkedCode::Core(_))
            || self.imports().iter().any(|name| name.starts_with("wasi:filesystem/preopens"))
    }

    /// Whether the guest can learn its working directory. If not, its relative paths begin at `/`. May block.
    pub fn reads_working_dir(&self) -> bool {
        let LinkedCode::Component(linked) = &self.linked.code else { return self.is_built_by_go() };
        let (engine, ty) = (linked.component().engine(), linked.component().component_type());
        let mut environments = self.imports().iter().filter(|name| name.starts_with("wasi:cli/environment"));
        environments.any(|name| match ty.get_import(engine, name).map(|import| import.ty) {
            Some(ComponentItem::ComponentInstance(interface)) => ["initial-cwd", "get-initial-cwd"]
                .into_iter()
                .any(|function| interface.get_export(engine, function).is_some()),
            _ => false,
        })
    }

    /// Go's runtime reads `PWD`. Its modules begin with a custom section that has their build ID.
    fn is_built_by_go(&self) -> bool {
        const SECTION: &[u8] = b"go:buildid";
        let mut head = [0; 32];
        File::open(&self.code.path).and_then(|mut file| file.read_exact(&mut head)).is_ok()
            && head.windows(SECTION.len()).any(|bytes| bytes == SECTION)
    }

    pub fn missing_imports(&self) -> &MissingImports {
        &self.linked.missing
    }
}
