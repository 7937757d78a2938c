//! Runs containers that are WASI modules, in wasmtime. This crate knows nothing of Kubernetes.
//!
//! - [`Engine`] loads wasm files as [`Module`]s. Each file is compiled once.
//! - [`Container`] runs a module with arguments, mounts, limits and a network.
//! - [`PodNetwork`] is implemented by the caller, and decides what guests can connect to.
//!
//! Invariant: guests have access only to what their [`ContainerSpec`] lists, stay within its [`Limits`], and can be
//! killed at any time. They cannot stop other containers.
//!
//! Not here: pulling images, pods, restarts, probes, Service addresses.

mod binary;
mod command;
mod compile_cost;
mod compile_queue;
mod container;
mod cpu_clock;
mod cpu_scheduler;
mod descriptors;
mod engine;
mod engine_config;
mod epoch_ticker;
mod event_loops;
mod exec;
mod failure;
mod fair_queue;
mod files;
mod function_cache;
mod guest;
mod guest_task;
mod host_memory;
mod idle_instances;
mod instances;
mod listen;
mod memory;
mod module;
mod module_cache;
mod network;
mod outgoing;
mod output;
mod pipe;
mod pooled_engine;
mod response_body;
mod serve;
mod sockets;
mod tiers;
mod worlds;

pub use container::{
    Container, ContainerSpec, ExitReason, ExitStatus, Limits, LogStream, LogWriter, Mount, Reuse, Stats,
};
pub use descriptors::Descriptors;
pub use engine::{Engine, EngineSettings, LoadError, check};
pub use exec::{Exec, ExecError};
pub use files::{HostDir, OpenDir};
pub use module::{Module, ModuleKind};
pub use network::{
    HttpBody, NetworkError, NetworkNamespace, PodNetwork, Protocol, RequestEvent, RequestObserver,
    create_socket,
};
pub use pipe::PipeReader;
