//! The WASI worlds. Each file links modules of one world, and calls their instances.
//!
//! All components are linked to all of WASI, because standard libraries import functions that they never call. The
//! context of an instance (see `guest`) decides what it may do.

mod command02;
mod command03;
mod environment;
pub mod http02;
pub mod http03;
mod missing_imports;
mod preview1;

use wasmtime::{Engine, component::Component};

pub use self::{
    command02::Command02, command03::Command03, http02::Http02, http03::Http03, preview1::Preview1,
};
use crate::{
    LoadError, ModuleKind,
    binary::{Binary, Format},
    files,
    guest::Guest,
    module::Compiled,
    pooled_engine::EngineKind,
    sockets,
};

/// A module that is linked to its world.
pub enum World {
    Preview1(Preview1),
    Command02(Command02),
    Command03(Command03),
    Http02(Http02),
    Http03(Http03),
}

impl World {
    pub fn is_http(&self) -> bool {
        matches!(self, Self::Http02(_) | Self::Http03(_))
    }
}

/// The linkers of an engine. Created once, because that takes longer than creating an instance.
pub struct Linkers {
    engine: Engine,
    core: wasmtime::Linker<Guest>,
    components: wasmtime::component::Linker<Guest>,
}

impl Linkers {
    pub fn new(engine: &Engine, engine_kind: EngineKind) -> wasmtime::Result<Self> {
        let mut core = wasmtime::Linker::new(engine);
        wasmtime_wasi::p1::add_to_linker_async(&mut core, Guest::preview1)?;
        let mut components = wasmtime::component::Linker::new(engine);
        wasmtime_wasi::p2::add_to_linker_async(&mut components)?;
        wasmtime_wasi_http::p2::add_only_http_to_linker_async(&mut components)?;
        if engine_kind.is_concurrent() {
            wasmtime_wasi::p3::add_to_linker(&mut components)?;
            wasmtime_wasi_http::p3::add_to_linker(&mut components)?;
        }
        // Our functions replace those of wasmtime.
        components.allow_shadowing(true);
        environment::add_to_linker(&mut components, engine_kind)?;
        core.allow_shadowing(true);
        files::add_to_linkers(&mut core, &mut components, engine_kind)?;
        sockets::add_to_linker(&mut components, engine_kind)?;
        Ok(Self { engine: engine.clone(), core, components })
    }

    pub fn link(&self, compiled: Compiled) -> Result<(World, ModuleKind), LoadError> {
        match compiled {
            Compiled::Core(module) => self.link_core(&module),
            Compiled::Component(component) => self.link_component(&component),
        }
    }

    /// Checks that `binary` exports something to run, and that its imports can be linked. Ignores its code.
    pub fn check(&self, binary: &Binary) -> Result<(), LoadError> {
        if let Some(exports) = binary.exports() {
            let mut exports = exports.iter().map(String::as_str);
            let nothing = match binary.format() {
                Format::Core => exports.all(|name| name != START).then_some("module"),
                Format::Component => kind(exports).is_none().then_some("component"),
            };
            if let Some(what) = nothing {
                return Err(LoadError::NothingToRun(what));
            }
        }
        match Compiled::head(&self.engine, binary)? {
            Some(Compiled::Core(module)) => self.link_imports(&module).map(drop),
            Some(Compiled::Component(component)) => self.link_component_imports(&component).map(drop),
            None => Ok(()),
        }
    }

    /// Whether `binary` serves HTTP, judging by the names of its exports.
    pub fn is_service(binary: &Binary) -> bool {
        let exports = binary.exports().unwrap_or_default();
        matches!(kind(exports.iter().map(String::as_str)), Some(ModuleKind::Http02 | ModuleKind::Http03))
    }

    fn link_core(&self, module: &wasmtime::Module) -> Result<(World, ModuleKind), LoadError> {
        if !module.exports().any(|export| export.name() == START && export.ty().func().is_some()) {
            return Err(LoadError::NothingToRun("module"));
        }
        let linked = self.link_imports(module)?;
        Ok((World::Preview1(Preview1::new(linked)), ModuleKind::Preview1Command))
    }

    fn link_component(&self, component: &Component) -> Result<(World, ModuleKind), LoadError> {
        let ty = component.component_type();
        let kind = kind(ty.exports(&self.engine).map(|(name, _)| name))
            .ok_or(LoadError::NothingToRun("component"))?;
        let linked = self.link_component_imports(component)?;
        let world = match kind {
            ModuleKind::Http02 => Http02::new(linked).map(World::Http02),
            ModuleKind::Http03 => Http03::new(linked).map(World::Http03),
            ModuleKind::Command02 => Command02::new(linked).map(World::Command02),
            ModuleKind::Command03 => Command03::new(linked).map(World::Command03),
            ModuleKind::Preview1Command => unreachable!("a component is no core module"),
        };
        let world = world.map_err(|error| LoadError::Invalid(format!("{error:#}")))?;
        Ok((world, kind))
    }

    fn link_imports(&self, module: &wasmtime::Module) -> Result<wasmtime::InstancePre<Guest>, LoadError> {
        self.core.instantiate_pre(module).map_err(|error| missing_imports::in_module(module, &error))
    }

    fn link_component_imports(
        &self,
        component: &Component,
    ) -> Result<wasmtime::component::InstancePre<Guest>, LoadError> {
        let linked = self.components.instantiate_pre(component);
        linked.map_err(|error| missing_imports::in_component(&self.components, component, error))
    }
}

const START: &str = "_start";

/// Polls a WASI 0.2 guest without tokio's budget, which is a number of operations per poll. When the budget is used up,
/// a socket that is ready looks as if it were not, which misleads guests that poll without blocking. Guests yield at
/// the end of their slices in any case (see `cpu_scheduler`).
fn without_budget<F: Future>(guest: F) -> impl Future<Output = F::Output> {
    tokio::task::unconstrained(guest)
}

/// The kind of a component, from the names of its exports. Services take precedence over commands, and newer versions
/// over older ones.
fn kind<'a>(exports: impl Iterator<Item = &'a str>) -> Option<ModuleKind> {
    const KINDS: [(&str, ModuleKind); 4] = [
        ("wasi:http/handler@0.3.", ModuleKind::Http03),
        ("wasi:http/incoming-handler@0.2.", ModuleKind::Http02),
        ("wasi:cli/run@0.3.", ModuleKind::Command03),
        ("wasi:cli/run@0.2.", ModuleKind::Command02),
    ];
    let place = |name: &str| KINDS.iter().position(|(prefix, _)| name.starts_with(prefix));
    exports.filter_map(place).min().map(|place| KINDS[place].1)
}
