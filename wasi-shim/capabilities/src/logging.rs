//! `wasi:logging`. Each record is a line in the container's log: `LEVEL context: message`.
//!
//! Specification: <https://github.com/WebAssembly/wasi-logging>

use std::sync::Arc;

use naru_wasm_engine::{
    Capability, ContainerContext, Environment, Guest, Linkers, LogStream, RequestScope, SettingsError,
};
use wasmtime::{
    StoreContextMut,
    component::{ComponentType, Lift, WasmStr},
};

/// The most characters of a record's context, and of its message. The rest is dropped.
const MAX_CHARS: usize = 16 << 10;

/// Log records with levels. Warnings and worse go to standard error.
pub struct Logging;

impl Capability for Logging {
    type Container = ();
    type Instance = ();
    const IMPORTS: &[&str] = &["wasi:logging/"];

    fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
        for name in ["wasi:logging/logging@0.1.0-draft", "wasi:logging/logging"] {
            let mut logging = linkers.components.instance(name)?;
            logging.func_wrap_async("log", |store, record| Box::new(log(store, record)))?;
        }
        Ok(())
    }

    fn configure(_: &Arc<ContainerContext>) -> Result<(), SettingsError> {
        Ok(())
    }

    fn instantiate(_: &Arc<()>, _: &Arc<Environment>) {}
}

async fn log(
    mut store: StoreContextMut<'_, Guest>,
    (level, context, message): (Level, WasmStr, WasmStr),
) -> wasmtime::Result<()> {
    let span = RequestScope::of(&mut store).0.map(|request| request.context().span_id);
    let (context, message) = (context.to_str(&store)?, message.to_str(&store)?);
    let separator = if context.is_empty() { "" } else { ": " };
    let name = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR", "CRITICAL"][level as usize];
    let line = format!("{name} {context:.MAX_CHARS$}{separator}{:.MAX_CHARS$}\n", message.trim_end());
    let stream = if level >= Level::Warn { LogStream::Stderr } else { LogStream::Stdout };
    let written = store.data().environment().write_log(span, stream, line.as_bytes());
    written.await;
    Ok(())
}

#[derive(Clone, Copy, PartialEq, PartialOrd, ComponentType, Lift)]
#[component(enum)]
#[repr(u8)]
#[allow(dead_code, reason = "guests make the values")]
enum Level {
    #[component(name = "trace")]
    Trace,
    #[component(name = "debug")]
    Debug,
    #[component(name = "info")]
    Info,
    #[component(name = "warn")]
    Warn,
    #[component(name = "error")]
    Error,
    #[component(name = "critical")]
    Critical,
}
