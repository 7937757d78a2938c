//! Turns core modules that need more than WASI 0.1 into components.
//!
//! wit-component does that, given metadata with the WIT types of all imports and exports. Newer binding generators
//! leave it in the module. For everything else, we add it.

mod constructors; // Keeps them out of the allocator.
mod core_module; // Reading and rewriting.
mod metadata; // Its limits.
#[cfg(test)]
mod tests;
mod world; // The metadata that we add.

use std::thread;

use anyhow::{Result, ensure};
use naru_wasm_engine::ConvertError;
use wasi_preview1_component_adapter_provider::{
    WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME as PREVIEW1,
    WASI_SNAPSHOT_PREVIEW1_COMMAND_ADAPTER as COMMAND_ADAPTER,
    WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER as REACTOR_ADAPTER,
};
use wit_component::ComponentEncoder;

use self::{core_module::CoreModule, world::FIRST_ABI_HANDLERS};

/// The interfaces whose exports take precedence over `_start`.
const ENTRY_POINTS: [&str; 5] = [
    "wasi:http/",
    "wasi:cli/run",
    "fermyon:spin/inbound-",
    "spin:redis/inbound-",
    "wasmcloud:messaging/handler",
];
/// The same for the functions that worlds export without an interface.
const BARE_ENTRY_POINTS: [&str; 2] = ["handle-message", "handle-cron-event"];
const ALLOCATORS: [&str; 3] = ["cabi_realloc", "canonical_abi_realloc", "cm32p2_realloc"];

/// The most imports of a module. wit-component searches the whole world for each import and each export.
const MAX_IMPORTS: usize = 2000;
const MAX_EXPORTS: usize = 10_000;
/// Bytes of stack. wit-component follows type aliases recursively, and [`metadata`] allows some thousands.
const STACK: usize = 64 << 20;

/// Whether [`convert`] returns more than `None`. This only reads the module once.
pub fn needs_conversion(wasm: &[u8]) -> bool {
    CoreModule::parse(wasm).is_ok_and(|module| adapter_for(&module).is_some())
}

/// Converts a core module. Equal modules give equal components.
///
/// Returns `None` for a command of WASI 0.1. Also for a module that is damaged or has nothing to run, since the engine
/// reports those.
pub fn convert(wasm: &[u8]) -> Result<Option<Vec<u8>>, ConvertError> {
    let Ok(module) = CoreModule::parse(wasm) else { return Ok(None) };
    let Some(adapter) = adapter_for(&module) else { return Ok(None) };
    // wit-component trusts its input, and panics on some.
    let converted = thread::scope(|scope| {
        let thread = thread::Builder::new().name("wasm-convert".into()).stack_size(STACK);
        let joined = thread.spawn_scoped(scope, || encode(&module, adapter))?.join();
        joined.unwrap_or_else(|_| anyhow::bail!("its imports, exports or component metadata are malformed"))
    });
    converted.map(Some).map_err(|error| {
        let reason = format!("{error:#}").replace('\n', " ");
        ConvertError(format!("the core module cannot be turned into a component: {reason:.500}"))
    })
}

/// The implementation of WASI 0.1 to add to `module`. `None` if that stays a core module.
fn adapter_for(module: &CoreModule<'_>) -> Option<&'static [u8]> {
    let is_entry_point = |name: &str| {
        FIRST_ABI_HANDLERS.iter().any(|handler| handler.export == name)
            || BARE_ENTRY_POINTS.iter().any(|function| name.rsplit(']').next() == Some(*function))
            || ENTRY_POINTS.iter().any(|interface| name.contains(interface))
    };
    if module.exports.iter().any(|export| is_entry_point(export.name)) {
        return Some(REACTOR_ADAPTER);
    }
    let imports_interface =
        !module.metadata.is_empty() && module.imports.iter().any(|import| import.module.contains(':'));
    (imports_interface && module.function("_start").is_some()).then_some(COMMAND_ADAPTER)
}

fn encode(module: &CoreModule<'_>, adapter: &[u8]) -> Result<Vec<u8>> {
    ensure!(module.imports.len() <= MAX_IMPORTS, "it has more than {MAX_IMPORTS} imports");
    ensure!(module.exports.len() <= MAX_EXPORTS, "it has more than {MAX_EXPORTS} exports");
    ensure!(
        !module.metadata.is_empty()
            || FIRST_ABI_HANDLERS.iter().any(|handler| module.function(handler.export).is_some()),
        "it has no component metadata; do not strip its `component-type` sections"
    );
    // Without an allocator, the adapter would grow the memory for its state. TinyGo, and wasi-sdk before version 19,
    // would use those pages, too.
    ensure!(
        ALLOCATORS.iter().any(|name| module.function(name).is_some())
            || module.imports.iter().all(|import| import.module != PREVIEW1),
        "it exports no allocator (`cabi_realloc`); export one, or build it as a component"
    );
    metadata::check_size(&module.metadata)?;
    let mut wasm = world::complete(module, &CoreModule::parse(adapter)?)?;
    constructors::remove_from_allocator(&mut wasm)?;
    ComponentEncoder::default().module(&wasm)?.adapter(PREVIEW1, adapter)?.encode()
}
