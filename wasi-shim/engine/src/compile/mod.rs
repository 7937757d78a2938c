//! Turns a wasm file into a [`Module`]: machine code that is linked to the host's functions.
//!
//! 1. `binary` reads the file's imports and exports, and `engine_kind` chooses one of the engines (`pooled_engine`).
//! 2. `module_cache` has the code, or `compiler` makes it in a confined process, with the help of `function_cache`.
//!    A small service gets `spare_pages` there.
//! 3. `linkers` links it to the `extensions`, and `missing_imports` to functions that trap.
//!
//! Invariant: a file is hostile. Outside the compiler's process, a node spends only linear time and memory on it.
//!
//! Not here: which modules are loaded, and for whom (`engine`). This directory depends on `limits` and `instance`.

mod address_space;
mod binary;
mod clocks_and_random;
mod compile_cost;
mod compiled;
mod compiler;
mod engine_config;
mod engine_kind;
mod extensions;
mod function_cache;
mod inspection;
mod linkers;
mod load_error;
mod machine_code;
mod missing_imports;
mod module;
pub mod module_cache;
mod module_code;
mod module_kind;
mod pooled_engine;
mod spare_pages;

pub use binary::Binary;
pub(crate) use compiler::BACKGROUND;
pub use compiler::{Compiler, ManifestQueue, ManifestReader, confine_process, run_compiler};
pub use engine_kind::EngineKind;
pub(crate) use extensions::Registration;
pub use extensions::{ConvertError, Converter, Extensions, SettingsError};
pub use inspection::{FileFormat, Inspection, inspect};
pub use linkers::{LinkedCode, Linkers};
pub use load_error::{LoadError, MissingImports};
pub use machine_code::{MachineCode, Origin};
pub use missing_imports::{WASI_02, WASI_03};
pub use module::{Module, Reuse};
pub use module_cache::{SpaceRequest, WasmFiles};
pub use module_code::ModuleCode;
pub use module_kind::ModuleKind;
pub use pooled_engine::PooledEngine;
