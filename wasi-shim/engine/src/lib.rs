//! The WebAssembly engine: compiles modules, leases out their instances, and limits their CPU time and memory.
//!
//! - [`Engine`] loads wasm files as [`Module`]s. Each file is compiled once.
//! - A [`Capability`] is something that guests import. The engine knows the trait, and no implementation.
//! - Triggers get a [`Lease`] from an [`InstanceSource`], and call its exports.
//!
//! Invariant: guests have access only to what their [`Environment`] lists, stay within their container's [`Limits`], and
//! can be killed at any time.

mod address_space;
mod binary;
mod capability;
mod compile_cost;
mod compiled;
mod compiler;
mod connection_account;
mod context;
mod cpu_clock;
mod cpu_scheduler;
mod descriptors;
mod egress;
mod engine;
mod engine_config;
mod engine_kind;
mod environment;
mod epoch_ticker;
pub mod event_loops;
mod failure;
mod fair_queue;
mod file_threads;
mod function_cache;
mod guest;
mod idle_instances;
mod inspection;
mod instance_pool;
mod instance_source;
mod lease;
mod linkers;
mod load_error;
mod long_requests;
mod memory;
mod memory_guard;
mod missing_imports;
mod module;
mod module_cache;
mod module_kind;
mod mounts;
mod network;
mod output;
mod pipe;
mod pooled_engine;
mod request_queue;
mod request_scope;
mod tiers;

pub use capability::{Capability, Converter, Extensions, SettingsError};
pub use compiler::run_compiler;
pub use connection_account::{ConnectionAccount, CountedConnection};
pub use context::{Application, ContainerContext, Limits};
pub use cpu_scheduler::{CpuAccount, GuestRun, Metered};
pub use descriptors::Descriptors;
pub use egress::{Connection, Egress};
pub use engine::{Engine, EngineSettings, Reuse};
pub use engine_kind::EngineKind;
pub use environment::{CapabilityStates, Environment, FileOwner, Program, Streams, WeighHandle};
pub use failure::{OutOfCpuTime, Termination, failure_of};
pub use file_threads::FileThreads;
pub use guest::Guest;
pub use inspection::{FileFormat, Inspection, inspect};
pub use instance_pool::NoInstance;
pub use instance_source::InstanceSource;
pub use lease::Lease;
pub use linkers::Linkers;
pub use load_error::{LoadError, MissingImports};
pub use memory::{HeldMemory, MemoryAccount, MemoryShortage, OutOfMemory};
pub use memory_guard::MemoryGuard;
pub use missing_imports::{WASI_02, WASI_03};
pub use module::{MachineCode, Module, NextTier, Origin};
pub use module_kind::ModuleKind;
pub use mounts::{HostDir, Mount, OpenDir, OpenMount};
pub use network::{
    HttpBody, NetworkError, NetworkNamespace, PodHost, PodNetwork, Protocol, RequestEvent, RequestObserver,
    create_socket, create_socket_and_wait, source_address,
};
pub use output::{Backpressure, LogStream, LogWriter};
pub use pipe::{PipeReader, PipeWriter, Stdin};
pub use request_queue::{RequestQueue, Turn};
pub use request_scope::{BackendCall, InstanceRequests, RequestScope};
pub use tiers::CodeSource;
