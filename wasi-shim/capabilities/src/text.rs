//! `naru:text`: converts between strings and UTF-8, for which the JavaScript interpreter has no built-in functions.
//!
//! Its definition is in the interpreter's `text.wit`.

use std::sync::Arc;

use naru_wasm_engine::{Capability, ContainerContext, Environment, Guest, Linkers, SettingsError};
use wasmtime::{
    StoreContextMut,
    component::{WasmList, WasmStr},
};

/// The most bytes of one call. A result is in the host's memory only during its call, and counts towards no limit.
const MAX_BYTES: usize = 1 << 20;

/// UTF-8 for the JavaScript interpreter.
pub struct Text;

impl Capability for Text {
    type Container = ();
    type Instance = ();
    const IMPORTS: &[&str] = &["naru:text/"];

    fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
        let interface = &mut linkers.components.instance("naru:text/utf8@0.1.0")?;
        interface.func_wrap("encode", encode)?;
        interface.func_wrap("decode", decode)
    }

    fn configure(_: &Arc<ContainerContext>) -> Result<(), SettingsError> {
        Ok(())
    }

    fn instantiate(_: &Arc<()>, _: &Arc<Environment>) {}
}

fn encode(store: StoreContextMut<'_, Guest>, (text,): (WasmStr,)) -> wasmtime::Result<(Vec<u8>,)> {
    Ok((checked(text.to_str(&store)?.as_bytes())?.to_vec(),))
}

fn decode(
    store: StoreContextMut<'_, Guest>,
    (bytes,): (WasmList<u8>,),
) -> wasmtime::Result<(Option<String>,)> {
    Ok((str::from_utf8(checked(bytes.as_le_slice(&store))?).ok().map(str::to_owned),))
}

fn checked(bytes: &[u8]) -> wasmtime::Result<&[u8]> {
    wasmtime::ensure!(bytes.len() <= MAX_BYTES, "naru:text converts at most {MAX_BYTES} bytes at a time");
    Ok(bytes)
}
