//! The messages between the runtime and a worker, in postcard's encoding.
//!
//! On the control socket, each has a header: its length, and the number of descriptors that it owns, as 32 bits in little
//! endian each. Only the runtime sends descriptors.

use std::{
    collections::BTreeSet,
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    time::Duration,
};

use naru_records::{Arrival, Backend, Period, RequestRecord, Sampler, SpanId};
use naru_wasi_shim::{
    Descriptors, EngineKind, ExitStatus, FileOwner, Limits, LogStream, NetworkError, NextTier, Protocol,
    RequestEvent, Reuse, Stats,
};
use naru_wasm_settings::{ComponentSettings, ContainerSettings, Triggers};
use parking_lot::Mutex;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::io::{AsyncRead, AsyncReadExt as _};

pub const HEADER: usize = 8;
/// The longest message from a worker, in bytes.
pub const MAX_MESSAGE: usize = 2 << 20;
/// The most bytes of the text of a [`Query`], which the runtime holds until it has the reply.
pub const MAX_QUERY: usize = 1024;
/// The most bytes of output in one message.
pub const MAX_OUTPUT: usize = 256 << 10;
/// The most descriptors in one system call. Linux allows 253.
pub const MAX_DESCRIPTORS: usize = 64;
/// The most [`FromWorker::Call`]s that wait for their replies.
pub const MAX_CALLS: usize = 4096;

pub type ContainerId = u64;

/// The argument of the worker's process, as JSON.
#[derive(Serialize, Deserialize)]
pub struct WorkerSettings {
    /// The trust group, for those who read `ps`.
    pub group: String,
    /// Its user and group. With one, it starts as root, and as the first process of its PID namespace.
    pub user: Option<u32>,
    pub is_shared: bool,
    /// As in [`EngineSettings`](naru_wasi_shim::EngineSettings).
    pub max_instances: Option<u32>,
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
    /// With a socket for requests to the container.
    Bridge {
        container: ContainerId,
    },
    /// With an accepted TCP connection.
    Connection {
        container: ContainerId,
        service: Option<Counter>,
        wake_up: Option<Period>,
    },
    /// The pod has got a network namespace.
    JoinNamespace {
        container: ContainerId,
        ports: Vec<u16>,
        is_of_node: bool,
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
    /// With descriptors, in this order: standard input, if there is one; the directories of SQLite and of blobs, if
    /// their paths are not empty; each component's code, and its mounts.
    Start(Box<Start>),
    Stop {
        grace: Duration,
    },
    SetLimits(Limits),
    /// For all containers. `T` is [`Usage`].
    Stats,
    /// With a socket for the program's [`ExecOutput`], and one for its input. `T` is `Option<ExecRefusal>`.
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

/// The plain data of a [`ContainerSpec`](naru_wasi_shim::ContainerSpec).
#[derive(Serialize, Deserialize)]
pub struct Start {
    pub name: String,
    pub namespace: String,
    pub components: Vec<Component>,
    pub triggers: Option<Triggers>,
    pub settings: ContainerSettings,
    pub limits: Limits,
    pub http_ports: Vec<u16>,
    pub reuse: Reuse,
    pub stdin: bool,
    pub address: IpAddr,
    pub ipv6: Option<Ipv6Addr>,
    pub has_network_namespace: bool,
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
    NextTier(String, NextTier),
    /// For the authority of an `http` URL. `T` is `Option<Shortcut>`.
    Shortcut(String),
    /// The reply has no meaning, except that all earlier reports are handled.
    Barrier,
}

impl Query {
    pub fn is_too_long(&self) -> bool {
        matches!(self, Self::Resolve(text) | Self::NextTier(text, _) | Self::Shortcut(text) if text.len() > MAX_QUERY)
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
    Event(Counter, RequestEvent),
    DatagramFrom(SocketAddr),
    Exited(ExitStatus, Stats),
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
pub enum ExecRefusal {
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
pub fn interned(text: &str) -> Option<&'static str> {
    static KNOWN: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut known = KNOWN.lock();
    if !known.contains(text) && known.len() < 128 && text.len() <= 200 {
        known.insert(String::leak(text.to_owned()));
    }
    known.get(text).copied()
}

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, Vec::new()).expect("messages are plain data")
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))
}

/// Appends a message with its header to `buffer`.
pub fn frame(mut buffer: Vec<u8>, message: &impl Serialize, descriptors: usize) -> Vec<u8> {
    let start = buffer.len();
    buffer.extend([0; HEADER]);
    let mut buffer = postcard::to_extend(message, buffer).expect("messages are plain data");
    let numbers = [buffer.len() - start - HEADER, descriptors].map(|number| (number as u32).to_le_bytes());
    buffer[start..start + HEADER].copy_from_slice(numbers.as_flattened());
    buffer
}

/// The length of a message, and the number of its descriptors.
pub fn parse_header(header: [u8; HEADER]) -> (usize, usize) {
    let both = u64::from_le_bytes(header);
    (both as u32 as usize, (both >> 32) as usize)
}

/// Reads a message of a worker. The kernel discards the descriptors that it may have.
pub async fn read<T: DeserializeOwned>(input: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let mut header = [0; HEADER];
    input.read_exact(&mut header).await?;
    let (length, _) = parse_header(header);
    if length > MAX_MESSAGE {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("a message of {length} bytes")));
    }
    let mut message = vec![0; length];
    input.read_exact(&mut message).await?;
    decode(&message)
}

/// Sends the start of `bytes`, with up to [`MAX_DESCRIPTORS`]. Returns the number of bytes.
pub fn send(socket: impl AsFd, bytes: &[u8], descriptors: &[OwnedFd]) -> io::Result<usize> {
    let descriptors: Vec<BorrowedFd<'_>> = descriptors.iter().map(AsFd::as_fd).collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
    }
    Ok(rustix::io::retry_on_intr(|| {
        sendmsg(&socket, &[IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL)
    })?)
}

/// Receives bytes, and passes on the descriptors that came with them. Returns the number of bytes. The kernel discards
/// descriptors beyond the limit of the process.
pub fn receive(
    socket: impl AsFd,
    buffer: &mut [u8],
    descriptors: &mut impl Extend<OwnedFd>,
) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = rustix::io::retry_on_intr(|| {
        recvmsg(&socket, &mut [IoSliceMut::new(buffer)], &mut control, RecvFlags::CMSG_CLOEXEC)
    })?;
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = message {
            descriptors.extend(rights);
        }
    }
    Ok(received.bytes)
}
