//! The thread of one worker: it starts the process, creates its sockets, and reaps it.
//!
//! The thread is the process's parent, so the kernel kills the worker if the runtime dies.

use std::{
    ffi::OsString,
    io,
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::Arc,
};

use naru_linux_containers::{Cgroup, Cgroups, Resources};
use naru_worker_protocol::{self as protocol, ContainerId, SocketQuery, WorkerSettings};
use nix::{
    libc,
    sched::{CloneFlags, unshare},
};
use rustix::{
    io::Errno,
    net::{AddressFamily, RecvFlags, SocketFlags, SocketType},
};

use super::hosted::HostedContainer;

/// The most threads of a dedicated worker. Its pools for blocking calls have about a thousand.
const MAX_THREADS: i64 = 2048;

/// Finds a container among those of the worker.
type FindContainer<'a> = &'a dyn Fn(ContainerId) -> Option<Arc<dyn HostedContainer>>;

pub struct Launch {
    pub command: Vec<OsString>,
    pub settings: WorkerSettings,
    /// `None` is that of the runtime.
    pub cgroup: Option<PathBuf>,
}

/// The worker's ends of its sockets, as its standard streams.
pub struct WorkerEnds {
    pub control: OwnedFd,
    pub sockets: OwnedFd,
    pub stderr: OwnedFd,
}

/// Runs a worker until it exits or `sockets` is shut down, and returns how it exited. `started` gets its id and cgroup before
/// it may be given anything to run. The calling thread cannot start others afterwards.
pub fn run(
    launch: &Launch,
    ends: WorkerEnds,
    sockets: &OwnedFd,
    find: FindContainer<'_>,
    started: impl FnOnce(u32, Option<Cgroup>),
) -> String {
    let mut child = match spawn(launch, ends) {
        Ok(child) => child,
        Err(error) => return format!("it cannot be started: {error}"),
    };
    let cgroup = launch.cgroup.as_ref().and_then(|path| enter_cgroup(path, child.id()));
    started(child.id(), cgroup.clone());
    let served = serve_sockets(sockets, find, launch.settings.is_unconfined);
    if let Err(error) = &served {
        tracing::debug!(%error, "a worker gets no more sockets");
    }
    let _ = child.kill();
    let status = child.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
    if let Some(Err(error)) = cgroup.map(|cgroup| cgroup.remove()) {
        tracing::warn!(%error, "a worker leaves its cgroup behind");
    }
    match served {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => broken_protocol(&error),
        _ => status,
    }
}

/// The reason for killing a worker that has sent an invalid message.
pub fn broken_protocol(error: &io::Error) -> String {
    format!("it has broken the protocol: {error}")
}

fn spawn(launch: &Launch, ends: WorkerEnds) -> io::Result<Child> {
    let (program, args) = launch.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::new(program);
    command.arg0("naru").args(args).arg(serde_json::to_string(&launch.settings)?);
    let inherited =
        ["RUST_LOG", "SSL_CERT_FILE"].into_iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
    command.env_clear().envs(inherited).current_dir("/").process_group(0);
    if launch.settings.user.is_some() {
        // This affects only the children of this thread. The worker becomes the first process of the namespace.
        unshare(CloneFlags::CLONE_NEWPID)?;
    }
    command.stdin(ends.control).stdout(ends.sockets).stderr(ends.stderr).spawn()
}

/// Without a cgroup, the engine's own limits still hold for guests that stay in their sandboxes.
fn enter_cgroup(path: &Path, pid: u32) -> Option<Cgroup> {
    let entered = Cgroups::find().and_then(|cgroups| {
        let cgroup = cgroups.cgroup(path);
        cgroup.create()?;
        cgroup.limit(&Resources { pids_limit: Some(MAX_THREADS), ..Resources::default() })?;
        cgroup.add_process(pid).map(|()| cgroup)
    });
    entered.inspect_err(|error| tracing::warn!(%error, "a worker has no cgroup of its own")).ok()
}

/// Serves [`SocketQuery`]s until the socket is closed.
fn serve_sockets(sockets: &OwnedFd, find: FindContainer<'_>, is_unconfined: bool) -> io::Result<()> {
    let mut buffer = [0; 64];
    loop {
        let (length, _) =
            rustix::io::retry_on_intr(|| rustix::net::recv(sockets, &mut buffer[..], RecvFlags::empty()))?;
        if length == 0 {
            return Ok(());
        }
        let (number, socket) = match protocol::decode(&buffer[..length])? {
            SocketQuery::Create { container, family, kind, protocol } => {
                match create(find, container, family, kind, protocol) {
                    Ok(socket) => (0, Some(socket)),
                    Err(error) => (error.raw_os_error(), None),
                }
            }
            SocketQuery::OpenToken { container } => match find(container).map(|known| known.open_token()) {
                Some(Ok(dir)) => (0, Some(dir)),
                failed => {
                    (failed.and_then(|result| result.err()?.raw_os_error()).unwrap_or(libc::ENOENT), None)
                }
            },
            SocketQuery::OpenNamespace { container } => {
                let known = find(container).filter(|_| is_unconfined);
                match known
                    .and_then(|known| known.network().namespace.get()?.as_fd().try_clone_to_owned().ok())
                {
                    Some(namespace) => (0, Some(namespace)),
                    None => (libc::EACCES, None),
                }
            }
            SocketQuery::IsReserved { container, protocol, port } => {
                (find(container).is_none_or(|known| known.network().is_reserved(protocol, port)).into(), None)
            }
        };
        protocol::send(sockets, &i32::to_le_bytes(number), socket.as_slice())?;
    }
}

/// Creates a TCP or UDP socket, and no other kind.
fn create(
    find: FindContainer<'_>,
    container: Option<ContainerId>,
    family: i32,
    kind: i32,
    protocol: i32,
) -> Result<OwnedFd, Errno> {
    let family = match family {
        libc::AF_INET => AddressFamily::INET,
        libc::AF_INET6 => AddressFamily::INET6,
        _ => return Err(Errno::AFNOSUPPORT),
    };
    let flags = if kind & libc::SOCK_NONBLOCK == 0 { SocketFlags::empty() } else { SocketFlags::NONBLOCK };
    let kind = match (kind & !(libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC), protocol) {
        (libc::SOCK_STREAM, 0 | libc::IPPROTO_TCP) => SocketType::STREAM,
        (libc::SOCK_DGRAM, 0 | libc::IPPROTO_UDP) => SocketType::DGRAM,
        _ => return Err(Errno::PROTONOSUPPORT),
    };
    let create = || rustix::net::socket_with(family, kind, flags | SocketFlags::CLOEXEC, None);
    let Some(container) = container else { return create() };
    let container = find(container).ok_or(Errno::ACCESS)?;
    match container.network().namespace.get() {
        Some(namespace) => namespace.within(create).unwrap_or(Err(Errno::NETDOWN)),
        None => create(),
    }
}
