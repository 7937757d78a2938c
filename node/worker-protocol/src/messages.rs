//! The messages between the runtime and a worker.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use naru_records::{
    Arrival, Backend, Period, RequestRecord, Sampler, SpanId, SubscriptionState, WebSocketEvent,
};
use naru_wasi_shim::{
    Descriptors, EngineKind, ExitStatus, FileOwner, Limits, LogStream, NetworkError, Protocol, RequestEvent,
    Reuse, Stats,
};
use naru_wasm_settings::{ComponentSettings, ContainerSettings, Triggers};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The most bytes of the text of a [`Query`], which the runtime holds until it has the reply.
pub const MAX_QUERY: usize = 1024;
/// The most bytes of output in one message.
pub const MAX_OUTPUT: usize = 256 << 10;
/// The most lines of a [`Report::Log`]. The runtime gives each a timestamp, so an empty one grows fortyfold.
pub const MAX_OUTPUT_LINES: usize = 1024;
/// The most [`FromWorker::Call`]s that wait for their replies.
pub const MAX_CALLS: usize = 4096;
/// The most files in the reply to [`Command::DeletedFiles`]. A container can open fewer.
pub const MAX_DELETED_FILES: usize = 4096;

/// The reasons of [`Report::Warning`]s. The runtime limits a container's warnings by reason, so it accepts no others.
pub const WARNING_REASONS: [&str; 21] = [
    "BlobStoreFailed",
    "BlobStoreRejected",
    "BrokerUnavailable",
    "DatabaseDenied",
    "DatabaseLimitExceeded",
    "DatabaseUnavailable",
    "EgressDenied",
    "InstancesNotReused",
    "KeyValueDenied",
    "KeyValueQuotaExceeded",
    "KeyValueRejected",
    "KeyValueUnavailable",
    "MessageDropped",
    "MigrationEdited",
    "MissingImports",
    "QueueRejected",
    "QueueUnavailable",
    "RequestOutOfMemory",
    "SubscriptionFailed",
    "TemporaryBlobStore",
    "TemporaryDatabase",
];

pub type ContainerId = u64;

/// The argument of the worker's process, as JSON.
#[derive(Serialize, Deserialize)]
pub struct WorkerSettings {
    /// The trust group, for those who read `ps`.
    pub group: String,
    /// Its user and group. With one, it starts as root, and as the first process of its PID namespace.
    pub user: Option<u32>,
    pub is_shared: bool,
    /// Whether it sets no seccomp filter, because the host has none. It then creates its own sockets, and has no `user`.
    pub is_unconfined: bool,
    /// As in [`EngineSettings`](naru_wasi_shim::EngineSettings).
    pub max_instances: Option<u32>,
}

impl WorkerSettings {
    /// The number of the worker's event loops, and of its threads for other tasks.
    pub fn threads(&self) -> usize {
        /// Each thread costs memory in every idle worker.
        const MAX_IF_DEDICATED: usize = 2;
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        if self.is_shared { cpus } else { cpus.min(MAX_IF_DEDICATED) }
    }
}

#[derive(Serialize, Deserialize)]
pub enum ToWorker {
    /// Gets a [`FromWorker::Reply`].
    Call {
        call: u64,
        container: ContainerId,
        command: Command,
    },
    Reply {
        call: u64,
        value: Vec<u8>,
    },
    /// With a socket for requests to the container. Each of its lanes is served by another event loop.
    Bridge {
        container: ContainerId,
        lane: usize,
    },
    /// With an accepted TCP connection.
    Connection {
        container: ContainerId,
        service: Option<Counter>,
        wake_up: Option<Period>,
    },
    /// Closes the container's connections after their requests in flight.
    CloseConnections {
        container: ContainerId,
    },
    /// Undoes [`Command::Drain`] and [`Command::PauseListeners`].
    EndDrain {
        container: ContainerId,
    },
    KillForMemory {
        container: ContainerId,
        message: String,
    },
    /// Kills the container, also one that is starting.
    Remove {
        container: ContainerId,
    },
}

/// The reply to each is a `Result<T, String>`.
#[derive(Serialize, Deserialize)]
pub enum Command {
    /// With descriptors, in this order: standard input, if there is one; the directories of SQLite, of blobs and of
    /// assets, if their paths are not empty; each component's code, and its mounts; the listeners.
    Start(Box<Start>),
    /// Waits for the migrations that outlast the start. `T` is `bool`: false if the container has exited instead.
    AwaitPreparation,
    /// Tries the passwords of the container's databases. `T` is `Option<String>`: the message for a rejected one.
    CheckLogins,
    /// Makes the container exit with 0, unless it is in use. `T` is `bool`: whether it has.
    Unload,
    /// The pod has got a network namespace. With further listeners.
    JoinNamespace,
    Stop {
        grace: Duration,
    },
    Drain {
        timeout: Duration,
    },
    /// `T` is `bool`.
    PauseListeners {
        timeout: Duration,
    },
    SetLimits(Limits),
    /// For no container. The reply shows that the worker's tasks run.
    Ping,
    /// For all containers. `T` is [`Usage`].
    Stats,
    /// `T` is `Vec<DeletedFile>`, of at most [`MAX_DELETED_FILES`].
    DeletedFiles,
    /// With a socket for the program's [`ExecOutput`], and one for its input. `T` is `Option<ExecRejection>`.
    Exec {
        args: Vec<String>,
        has_stdin: bool,
    },
}

#[derive(Serialize, Deserialize)]
pub struct Usage {
    pub containers: Vec<(ContainerId, Stats)>,
    pub descriptors: Descriptors,
}

/// A deleted file that the worker holds open for a container.
#[derive(Serialize, Deserialize)]
pub struct DeletedFile {
    /// The device and the inode of the directory that the runtime has passed, and that had the file.
    pub dir: (u64, u64),
    /// The file's own device and inode.
    pub id: (u64, u64),
    /// Its disk space.
    pub bytes: u64,
}

/// The plain data of a [`ContainerSpec`](naru_wasi_shim::ContainerSpec).
#[derive(Serialize, Deserialize)]
pub struct Start {
    pub name: String,
    pub namespace: String,
    pub components: Vec<Component>,
    pub triggers: Option<Triggers>,
    pub settings: ContainerSettings,
    pub limits: Limits,
    pub reuse: Reuse,
    pub stdin: bool,
    pub address: IpAddr,
    pub ipv6: Option<Ipv6Addr>,
    pub has_network_namespace: bool,
    /// Whether [`Query::Tunnel`] can have a result.
    pub has_tunnel: bool,
    pub sampler: Option<Sampler>,
}

#[derive(Serialize, Deserialize)]
pub struct Component {
    pub digest: String,
    pub engine: EngineKind,
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    pub working_dir: Option<String>,
    pub mounts: Vec<MountPoint>,
    pub owner: Option<FileOwner>,
    pub is_private: bool,
    pub settings: ComponentSettings,
}

#[derive(Serialize, Deserialize)]
pub struct MountPoint {
    pub file: Option<String>,
    pub guest_path: String,
    pub read_only: bool,
    /// Whether its descriptor is left out, until a [`SocketQuery::OpenToken`].
    pub is_token: bool,
}

#[derive(Serialize, Deserialize)]
pub enum FromWorker {
    /// Gets a [`ToWorker::Reply`].
    Call {
        call: u64,
        container: ContainerId,
        query: Query,
    },
    Reply {
        call: u64,
        value: Vec<u8>,
    },
    Report {
        container: ContainerId,
        report: Report,
    },
}

/// The reply to each is a `Result<T, WireError>`, where `T` is as for the method of the same name.
#[derive(Serialize, Deserialize)]
pub enum Query {
    Resolve(String),
    Connect(Protocol, SocketAddr),
    KeyValueAccess,
    /// `T` is `()`, with a socket for the container's outgoing requests.
    Bridge,
    /// For a digest. `T` is `Option<EngineKind>`, with the code.
    NextTier(String),
    /// For the authority of an `http` URL. `T` is `Option<Shortcut>`.
    Shortcut(String),
    /// The reply has no meaning, except that all earlier reports are handled.
    Barrier,
    Tunnel(u16),
}

impl Query {
    pub fn is_too_long(&self) -> bool {
        matches!(self, Self::Resolve(text) | Self::NextTier(text) | Self::Shortcut(text) if text.len() > MAX_QUERY)
    }
}

/// Where a container's next requests to one authority go, if all of them stay in its worker.
#[derive(Serialize, Deserialize)]
pub struct Shortcut {
    /// To be used in turn, each with the Service as it counts there.
    pub targets: Vec<(ContainerId, Option<Counter>)>,
    /// The Service as it counts for the caller.
    pub service: Option<Counter>,
}

#[derive(Serialize, Deserialize)]
pub enum Report {
    Log {
        request: Option<SpanId>,
        stream: LogStream,
        bytes: Vec<u8>,
    },
    Warning {
        reason: String,
        message: String,
    },
    Request(Box<RequestRecord>),
    BackendCall {
        backend: Backend,
        peer: String,
        is_error: bool,
    },
    /// An outgoing request that took a [`Shortcut`].
    LocalCall {
        service: Option<Counter>,
        host: String,
        is_error: bool,
    },
    Counts(Counter, Counts),
    Subscriptions(SubscriptionState),
    DatagramFrom(SocketAddr),
    Exited(ExitStatus, Stats),
    WebSocket(WebSocketEvent),
}

impl Report {
    /// Whether this is output beyond [`MAX_OUTPUT`] or [`MAX_OUTPUT_LINES`].
    pub fn is_too_long(&self) -> bool {
        let Self::Log { bytes, .. } = self else { return false };
        bytes.len() > MAX_OUTPUT
            || bytes.split_inclusive(|byte| *byte == b'\n').nth(MAX_OUTPUT_LINES).is_some()
    }
}

/// The counter that a request is recorded in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Counter {
    Pod,
    /// The pod, without keeping it awake.
    Direct,
    /// A Service, by its index among those of the container.
    Service(usize),
}

/// The [`RequestEvent`]s of one [`Counter`] since its last report.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Counts {
    pub begun: u32,
    /// The status of each response, and the time until it began.
    pub responses: Vec<(u16, Duration)>,
    pub ended: u32,
}

impl Counts {
    pub fn add(&mut self, event: RequestEvent) {
        match event {
            RequestEvent::Began => self.begun += 1,
            RequestEvent::Responded { after, status } => self.responses.push((status, after)),
            RequestEvent::Ended => self.ended += 1,
        }
    }
}

/// The sender of a request that the runtime passes to a worker.
#[derive(Serialize, Deserialize)]
pub struct Sender {
    pub address: Option<SocketAddr>,
    pub service: Option<Counter>,
    pub arrival: Arrival,
}

#[derive(Serialize, Deserialize)]
pub enum ExecOutput {
    Stdout(Vec<u8>),
    Stderr(Vec<u8>),
    Exited(i32),
}

#[derive(Serialize, Deserialize)]
pub enum ExecRejection {
    Invalid(String),
    NoCapacity(String),
}

/// A blocking request on a worker's second socket, which keeps message boundaries. The reply is an `i32` in little endian.
#[derive(Serialize, Deserialize)]
pub enum SocketQuery {
    /// The arguments of `socket(2)`, for the network namespace of a container's pod or of the node. The reply is 0 with
    /// the descriptor, or an error number.
    Create { container: Option<ContainerId>, family: i32, kind: i32, protocol: i32 },
    /// For the mount with the token of a container's service account. The reply is as for `Create`.
    OpenToken { container: ContainerId },
    /// For the network namespace of a container's pod. Only an unconfined worker gets it. The reply is as for `Create`.
    OpenNamespace { container: ContainerId },
    /// The reply is 0 or 1.
    IsReserved { container: ContainerId, protocol: Protocol, port: u16 },
}

#[derive(Serialize, Deserialize)]
pub enum WireError {
    NoSuchName(String),
    Denied(SocketAddr),
    NotAllowed(String),
    Refused(String),
    TimedOut(String),
    Certificate(String),
    Tls(String),
    LimitReached(String),
    Other(String),
}

impl From<NetworkError> for WireError {
    fn from(error: NetworkError) -> Self {
        match error {
            NetworkError::NoSuchName(text) => Self::NoSuchName(text),
            NetworkError::Denied(address) => Self::Denied(address),
            NetworkError::NotAllowed(text) => Self::NotAllowed(text),
            NetworkError::Refused(text) => Self::Refused(text),
            NetworkError::TimedOut(text) => Self::TimedOut(text),
            NetworkError::Certificate(text) => Self::Certificate(text),
            NetworkError::Tls(text) => Self::Tls(text),
            NetworkError::LimitReached(text) => Self::LimitReached(text.to_owned()),
            NetworkError::Other(text) => Self::Other(text),
            NetworkError::TooManyRequests { .. } | NetworkError::Loop(_) => Self::Other(error.to_string()),
        }
    }
}

impl From<WireError> for NetworkError {
    fn from(error: WireError) -> Self {
        match error {
            WireError::NoSuchName(text) => Self::NoSuchName(text),
            WireError::Denied(address) => Self::Denied(address),
            WireError::NotAllowed(text) => Self::NotAllowed(text),
            WireError::Refused(text) => Self::Refused(text),
            WireError::TimedOut(text) => Self::TimedOut(text),
            WireError::Certificate(text) => Self::Certificate(text),
            WireError::Tls(text) => Self::Tls(text),
            WireError::LimitReached(text) => interned(&text).map_or(Self::Other(text), Self::LimitReached),
            WireError::Other(text) => Self::Other(text),
        }
    }
}

/// A constant of the other process. `None` if it is long, or if there have been more than honest workers have.
fn interned(text: &str) -> Option<&'static str> {
    static KNOWN: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut known = KNOWN.lock();
    if !known.contains(text) && known.len() < 128 && text.len() <= 200 {
        known.insert(String::leak(text.to_owned()));
    }
    known.get(text).copied()
}
