//! The problems that a wasm file can have.

use std::{fmt, io, path::PathBuf};

/// Why a file cannot be run.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("not a WebAssembly file: {0}")]
    NotWasm(String),
    #[error("the WebAssembly file is damaged or uses features that this runtime lacks: {0}")]
    Invalid(String),
    /// An import that no failing function can replace, such as a memory, or a component's function with another type.
    #[error("the import {import} cannot be linked: {reason}")]
    Unlinkable { import: String, reason: String },
    #[error("the {0} exports neither _start, wasi:cli/run nor a wasi:http handler: nothing to run")]
    NothingToRun(&'static str),
    /// One instance would take too much of the instance pool, or compiling would take too much time and memory.
    #[error("the WebAssembly file is too large to run here: {0}")]
    TooLarge(String),
    /// Compiling was stopped at a limit, such as `300 MiB of memory`.
    #[error("compiling the WebAssembly file takes more than {0}, which is the limit for a file of its size")]
    CompilerLimit(String),
    /// Not the file's fault, as far as is known.
    #[error("the compiler failed: {0}")]
    Compiler(String),
    /// The file does not match its digest.
    #[error("its copy on this node is damaged: {}", .0.display())]
    DamagedCopy(PathBuf),
    #[error("cannot read {path}: {source}")]
    Io { path: PathBuf, source: io::Error },
}

/// The imports that this runtime does not provide, each once: whole interfaces such as `fermyon:spin/llm@2.0.0`, or
/// single functions. They are linked to functions that trap. Prints as a warning.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MissingImports(pub Vec<String>);

impl fmt::Display for MissingImports {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let imports = listed(&self.0);
        write!(
            formatter,
            "imports {imports}, which this runtime does not provide: it runs, but such a call fails"
        )
    }
}

/// Joins names as `a, b and c`.
fn listed(names: &[String]) -> String {
    match names {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => names.concat(),
    }
}
