//! A node whose dedicated workers do as a test says, beside a neighbour in a real worker.
//!
//! The runtime starts a process as for any worker. That passes its two sockets to the test, and sleeps until it is killed.

use std::{
    io::{self, Read as _},
    os::fd::{AsFd as _, OwnedFd},
    time::Duration,
};

use k8s_cri::v1::{self as cri, ContainerState};
use naru_model::pod::ISOLATED_HANDLER;
use naru_worker_protocol::{
    self as protocol, Command, ContainerId, FromWorker, Query, Report, ToWorker, WireError, WorkerSettings,
};
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, Interest},
    net::{UnixListener, UnixStream},
};

use super::{
    guests,
    node::{Node, get},
};
use crate::mounts::TOKEN_DIR;

pub struct Fixture {
    pub node: Node,
    listener: UnixListener,
    /// The ids of the neighbour's sandbox and container.
    neighbour: (String, String),
    /// Has the listener's socket, and is every scripted container's token directory.
    dir: tempfile::TempDir,
}

/// The worker's side of the connection to the runtime, with one running container.
pub struct ScriptedWorker {
    /// The container, as CRI knows it.
    pub container: String,
    /// The container, as the worker knows it.
    pub id: ContainerId,
    /// That of the container's module.
    pub digest: String,
    pub control: UnixStream,
    /// For [`SocketQuery`](protocol::SocketQuery)s.
    pub sockets: OwnedFd,
    /// The number of pings that have got a reply.
    pub pings: usize,
    /// Is closed when the worker's process exits.
    process: UnixStream,
}

/// The main function of the workers' processes. The test listens at `socket`.
pub fn run(socket: &str, settings: &str) -> io::Result<()> {
    if serde_json::from_str::<WorkerSettings>(settings)?.is_shared {
        return naru_worker::run_worker(settings);
    }
    let mut test = std::os::unix::net::UnixStream::connect(socket)?;
    let ends = [io::stdin().as_fd().try_clone_to_owned()?, io::stdout().as_fd().try_clone_to_owned()?];
    protocol::send(&test, &[0], &ends)?;
    test.read_to_end(&mut Vec::new()).map(drop)
}

/// Fails the test if `future` hangs.
pub async fn in_time<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_mins(2), future).await.expect("the runtime reacts")
}

impl Fixture {
    pub async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("workers.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let command = vec!["/proc/self/exe".into(), "scripted-worker".into(), socket.into_os_string()];
        let node = Node::start_with(|settings| settings.worker = command).await;
        node.import("web", &guests::responding_with(201)).await;
        node.import("sleeps", &guests::sleeps()).await;
        let neighbour = node.run("neighbour", "web").await;
        Self { node, listener, neighbour, dir }
    }

    /// Runs a pod in a new worker.
    pub async fn worker(&self, pod: &str) -> ScriptedWorker {
        let sandbox = self.node.run_sandbox_with(pod, ISOLATED_HANDLER).await;
        let token = cri::Mount {
            host_path: self.dir.path().display().to_string(),
            container_path: TOKEN_DIR.into(),
            readonly: true,
            ..cri::Mount::default()
        };
        let created = self.node.create_with(&sandbox, "main", "sleeps", |config| config.mounts = vec![token]);
        let container = created.await.unwrap();
        let started = async { self.node.start_container(&container).await.unwrap() };
        tokio::join!(started, in_time(ScriptedWorker::accept(&self.listener, container.clone()))).1
    }

    /// Waits until the runtime has killed `worker`, and checks the reason that its container gets.
    pub async fn assert_killed(&self, mut worker: ScriptedWorker, reason: &str) {
        let status = self.node.wait_exited(&worker.container).await;
        assert_eq!((status.exit_code, status.reason.as_str()), (137, "WorkerLost"));
        assert!(status.message.contains(reason), "expected {reason:?} in {:?}", status.message);
        assert_eq!(in_time(worker.process.read(&mut [0])).await.unwrap(), 0);
        self.assert_neighbour_serves().await;
    }

    pub async fn assert_neighbour_serves(&self) {
        let (sandbox, container) = &self.neighbour;
        assert_eq!(self.node.status(container).await.state(), ContainerState::ContainerRunning);
        let address = format!("{}:8080", self.node.address(sandbox).await);
        assert_eq!(in_time(get(&address)).await.unwrap(), 201);
    }

    /// Stops the node. Its scripted workers must be dropped by now, since they would not stop their containers.
    pub async fn stop(self) {
        self.assert_neighbour_serves().await;
        self.node.stop().await;
    }
}

impl ScriptedWorker {
    /// Takes over the next worker, and confirms the start of its container.
    async fn accept(listener: &UnixListener, container: String) -> Self {
        let (process, mut ends) = (listener.accept().await.unwrap().0, Vec::new());
        process
            .async_io(Interest::READABLE, || protocol::receive(&process, &mut [0], &mut ends))
            .await
            .unwrap();
        let [control, sockets] = <[OwnedFd; 2]>::try_from(ends).unwrap();
        let control = protocol::stream(control).unwrap();
        let mut worker =
            Self { container, id: 0, digest: String::new(), control, sockets, pings: 0, process };
        loop {
            if let ToWorker::Call { call, container, command: Command::Start(start) } = worker.receive().await
            {
                worker.id = container;
                worker.digest.clone_from(&start.components[0].digest);
                worker.confirm(call).await;
                return worker;
            }
        }
    }

    /// Reads the runtime's next message, and replies to it if it is a ping.
    pub async fn receive(&mut self) -> ToWorker {
        let message: ToWorker = in_time(protocol::read(&mut self.control)).await.unwrap();
        if let ToWorker::Call { call, command: Command::Ping, .. } = message {
            self.confirm(call).await;
            self.pings += 1;
        }
        message
    }

    async fn confirm(&mut self, call: u64) {
        self.write(&frame(&FromWorker::Reply { call, value: protocol::encode(&Ok::<(), String>(())) })).await;
    }

    /// Ignores errors, since the runtime may close the socket before it has read all of `bytes`.
    pub async fn write(&mut self, bytes: &[u8]) {
        let _ = in_time(self.control.write_all(bytes)).await;
    }

    pub async fn report(&mut self, container: ContainerId, report: Report) {
        self.write(&frame(&FromWorker::Report { container, report })).await;
    }

    /// Returns `None` if the runtime replies with an error.
    pub async fn call<T: DeserializeOwned>(&mut self, container: ContainerId, query: Query) -> Option<T> {
        self.write(&frame(&FromWorker::Call { call: 0, container, query })).await;
        loop {
            if let ToWorker::Reply { value, .. } = self.receive().await {
                return protocol::decode::<Result<T, WireError>>(&value).unwrap().ok();
            }
        }
    }

    /// Waits until the runtime has handled all earlier messages, and checks that it still serves the container.
    pub async fn barrier(&mut self) {
        assert_eq!(self.call::<()>(self.id, Query::Barrier).await, Some(()));
    }

    /// Sends a query on the second socket, and blocks until the reply: a number, and maybe a descriptor.
    pub fn query(&self, query: &protocol::SocketQuery, attached: &[OwnedFd]) -> (i32, Option<OwnedFd>) {
        protocol::send(&self.sockets, &protocol::encode(query), attached).unwrap();
        let (mut number, mut descriptors) = ([0; 4], Vec::new());
        assert_eq!(protocol::receive(&self.sockets, &mut number, &mut descriptors).unwrap(), 4);
        (i32::from_le_bytes(number), descriptors.pop())
    }
}

pub fn frame(message: &FromWorker) -> Vec<u8> {
    protocol::frame(Vec::new(), message, 0)
}
