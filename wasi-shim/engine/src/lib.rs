//! The WebAssembly engine: compiles modules, leases out their instances, and limits their CPU time and memory.
//!
//! - [`Engine`] loads wasm files as [`Module`]s. Each file is compiled once.
//! - A [`Capability`] is something that guests import. The engine knows the trait, and no implementation.
//! - Triggers get a [`Lease`] from an [`InstanceSource`], and call its exports.
//!
//! These build on three directories, each of which knows only those before it: `limits` (what a container may use),
//! `instance` (the host's side of a guest), and `compile` (from a file to a module).
//!
//! Invariant: guests have access only to what their [`Environment`] lists, stay within their container's [`Limits`], and
//! can be killed at any time.

mod capability;
mod compile;
mod demand;
mod engine;
mod idle_instances;
mod instance;
mod instance_source;
mod lease;
mod limits;
mod reuse_trial;
mod tiers;
mod warm_queue;

pub use capability::Capability;
pub use compile::{
    ConvertError, Converter, EngineKind, Extensions, FileFormat, Inspection, Linkers, LoadError, MachineCode,
    ManifestReader, MissingImports, Module, ModuleCode, ModuleKind, Origin, Reuse, SettingsError,
    SpaceRequest, WASI_02, WASI_03, WasmFiles, confine_process, inspect, run_compiler,
};
pub use demand::FileDemand;
pub use engine::{Engine, EngineSettings};
pub use instance::{
    Application, AssetSource, BackendCall, Backpressure, CallLoop, CapabilityStates, ConnectDeadline,
    Connection, ConnectionAccount, ContainerContext, CountedConnection, Egress, Environment, FileOwner,
    GRACE, Guest, HANDSHAKE_MARKER, HostDir, HttpBody, InputObserver, InstanceRequests, Limits, LogStream,
    LogWriter, Message, Messages, Mount, MountError, NetworkError, NetworkNamespace, OpenDir, OpenMount,
    OutOfCpuTime, PipeReader, PipeWriter, PodHost, PodNetwork, Program, Protocol, RequestEnd, RequestEvent,
    RequestLife, RequestLives, RequestObserver, RequestScope, Stdin, Streams, SubscriptionError, Termination,
    WebSocketClient, WeighHandle, create_socket, create_socket_and_wait, data_service, failure_of,
    source_address, store_access,
};
pub use instance_source::{InstanceSource, SocketInstance};
pub use lease::Lease;
pub use limits::{
    Admission, CallDepth, CpuAccount, Descriptors, FileThreads, GuestRun, HeldMemory, MemoryAccount,
    MemoryGuard, MemoryShortage, Metered, NoInstance, OutOfMemory, RequestQueue, Turn, event_loops,
};
pub use naru_data_client::AccessError;
pub use tiers::CodeSource;
