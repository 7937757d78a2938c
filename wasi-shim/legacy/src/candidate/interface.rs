//! The names of the release candidate's interfaces in a linker.

use naru_wasm_engine::Guest;
use wasmtime::component::{Linker, LinkerInstance};

/// Opens an interface such as `io/poll` for definitions.
pub fn interface<'a>(
    linker: &'a mut Linker<Guest>,
    name: &str,
) -> wasmtime::Result<LinkerInstance<'a, Guest>> {
    linker.instance(&format!("wasi:{name}@0.2.0-rc-2023-10-18"))
}
