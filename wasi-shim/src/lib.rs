//! Runs containers that are WebAssembly applications. This crate knows nothing of Kubernetes.
//!
//! It joins the engine with its capabilities and triggers, which do not know each other. The crates below this one:
//!
//! | crate | what it does |
//! | --- | --- |
//! | `settings` | a container's settings as plain data; lists of allowed hosts |
//! | `records` | the record of a request, its spans and `traceparent`; the gateway uses it, too |
//! | `engine` | compiles and links modules, leases out instances, limits CPU and memory; the trait `Capability` |
//! | `capabilities` | files, sockets, outgoing HTTP, configuration, logging, `wasi:otel` |
//! | `storage`, `databases` | key-value stores and blobs; SQLite, PostgreSQL, MySQL and Redis; MQTT and `wasmcloud:messaging` |
//! | `vfs` | SQLite on the pages of the cluster's data store |
//! | `legacy` | turns core modules into components; two older ABIs |
//! | `crypto` | digests, password hashes, ciphers and signatures for the interpreters |
//! | `triggers` | containers, and what calls their guests: commands, HTTP with Spin's routes, messages |
//! | `spin` | reads Spin's manifests and runtime configuration; pure |
//!
//! A capability is configured only for containers that import it. One with several spellings and backends is a directory.
//!
//! Invariant: guests have access only to what their [`ContainerSpec`] lists, stay within its [`Limits`], and can be
//! killed at any time. They cannot stop other containers.
//!
//! Not here: pulling images, pods, restarts, probes, Service addresses.

use naru_wasm_capabilities::{
    Arguments, Config, Files, IncomingHttp, LinkNames, Logging, OpenTelemetry, OutgoingHttp, RateLimits,
    Sockets, Text,
};
use naru_wasm_crypto::Crypto;
pub use naru_wasm_databases::{
    DRIZZLE_JOURNAL, MigrationError, MigrationStatus, has_logins, migration_checksum, on_runaway_statement,
    read_migrations, rejected_login, try_migration,
};
use naru_wasm_databases::{LoginCheck, Messaging, Mqtt, Mysql, Postgres, Redis, Sqlite, Tcp, Tls};
pub use naru_wasm_engine::{
    AccessError, Backpressure, CodeSource, ConnectDeadline, ConnectionAccount, CountedConnection,
    Descriptors, Engine, EngineKind, EngineSettings, FileDemand, FileFormat, FileOwner, HostDir, HttpBody,
    Inspection, Limits, LoadError, LogStream, LogWriter, MachineCode, ManifestReader, MemoryGuard,
    MissingImports, Module, ModuleCode, ModuleKind, Mount, NetworkError, NetworkNamespace, Origin,
    PipeReader, PodHost, PodNetwork, Program, Protocol, RequestEvent, RequestObserver, Reuse, SpaceRequest,
    WasmFiles, confine_process, data_service, event_loops,
};
use naru_wasm_engine::{Capability as _, ConvertError, Converter, Extensions};
use naru_wasm_legacy::{SpinHttp, WasiCandidate, convert, needs_conversion};
use naru_wasm_storage::{Blobstore, KeyValue};
pub use naru_wasm_storage::{redis_set_command, s3_marker_key, s3_object_key};
pub use naru_wasm_triggers::{
    AdmittedCaller, Caller, ComponentSpec, Container, ContainerSpec, Exec, ExecError, ExitReason, ExitStatus,
    ListenError, SetLimitsError, StartError, Stats,
};

/// Everything that guests can import.
fn extensions() -> Extensions {
    Extensions::default()
        .with::<Arguments>()
        .with::<Files>()
        .with::<Sockets>()
        .with::<OutgoingHttp>()
        .with::<IncomingHttp>()
        .with::<Config>()
        .with::<LinkNames>()
        .with::<Logging>()
        .with::<OpenTelemetry>()
        .with::<RateLimits>()
        .with::<Text>()
        .with::<Crypto>()
        .with::<KeyValue>()
        .with::<Blobstore>()
        .with::<Sqlite>()
        .with::<Postgres>()
        .with::<Mysql>()
        .with::<Redis>()
        .with::<Tcp>()
        .with::<Tls>()
        .with::<LoginCheck>()
        .with::<Mqtt>()
        .with::<Messaging>()
        .with::<SpinHttp>()
        .with::<WasiCandidate>()
        .with_converter(Converter {
            is_needed: needs_conversion,
            convert: |module| convert(module)?.ok_or_else(|| ConvertError("it needs no conversion".into())),
        })
        .with_manifest_reader(naru_wasm_spin::respond)
}

/// Creates a node's engine, with all capabilities.
///
/// # Errors
/// The cache directory cannot be created, or the kernel refuses the memory for the instance pool.
pub fn engine(settings: EngineSettings) -> std::io::Result<Engine> {
    Engine::new(settings, extensions())
}

/// The main function of the process that [`EngineSettings::compiler`] starts. It filters its system calls if `has_seccomp`.
///
/// # Errors
/// The process cannot be confined, or the runtime is gone.
pub fn run_compiler(has_seccomp: bool) -> std::io::Result<()> {
    naru_wasm_engine::run_compiler(&extensions(), has_seccomp)
}

/// Checks whether an [`Engine`] can run `wasm`, without compiling it.
///
/// # Errors
/// The first error in the file.
pub fn check(wasm: &[u8]) -> Result<Inspection, LoadError> {
    let inspection = inspect(wasm)?;
    match (inspection.kind, inspection.format) {
        (Some(_), _) => Ok(inspection),
        (None, FileFormat::Module) => Err(LoadError::NothingToRun("module")),
        (None, _) => Err(LoadError::NothingToRun("component")),
    }
}

/// As [`check`], but also describes a library, which has nothing to run.
pub fn inspect(wasm: &[u8]) -> Result<Inspection, LoadError> {
    naru_wasm_engine::inspect(wasm, &extensions())
}

/// Whether a guest that imports this interface can open SQLite databases.
pub fn is_sqlite(import: &str) -> bool {
    Sqlite::IMPORTS.iter().any(|prefix| import.starts_with(prefix))
}

/// Whether a guest that imports this interface can open key-value stores.
pub fn is_key_value(import: &str) -> bool {
    KeyValue::IMPORTS.iter().any(|prefix| import.starts_with(prefix))
}

/// Whether a guest that imports this interface can store blobs.
pub fn is_blobstore(import: &str) -> bool {
    Blobstore::IMPORTS.iter().any(|prefix| import.starts_with(prefix))
}

/// Whether a guest that imports this interface can send messages with `wasmcloud:messaging`.
pub fn is_messaging(import: &str) -> bool {
    Messaging::IMPORTS.iter().any(|prefix| import.starts_with(prefix))
}

/// Starts a container.
pub async fn start(engine: &Engine, spec: ContainerSpec) -> Result<Container, StartError> {
    Container::start(engine, spec, |context, trigger, closing| {
        Box::pin(naru_wasm_databases::subscribe(context, trigger, closing))
    })
    .await
}
