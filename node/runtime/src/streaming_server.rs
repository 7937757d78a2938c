//! The HTTP server behind CRI's Exec, Attach and PortForward: they return a URL, which their client opens.
//!
//! A URL is good for one connection. The server listens on 127.0.0.1 only, from the first of these calls on.
//! Not here: `Stream` of the data plane, by which Naru's own agent runs programs without a URL.

use std::{
    collections::HashMap,
    convert::Infallible,
    io,
    net::Ipv4Addr,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::StreamExt;
use http::{Request, Response, StatusCode};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use k8s_cri::v1 as cri;
use naru_protocol::dataplane::{AttachStart, ExecStart, stream_request};
use naru_streaming::{NewSocket, OpenTunnel, Options, Program, Target, Upgrade, UpgradeError};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    sync::OnceCell,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use super::{error::PodError, pods::Pods, sandbox::Sandbox};

/// How long an unused streaming URL stays valid.
const VALIDITY: Duration = Duration::from_mins(1);
/// The maximum number of unused streaming URLs.
const MAX_WAITING: usize = 1000;

pub(super) struct StreamingServer {
    pods: Arc<Pods>,
    /// Stops the server and closes its connections.
    closing: CancellationToken,
    port: OnceCell<u16>,
    /// Destinations of unused URLs with the time of their creation, by the token in the URL's path. Never locked over an await.
    waiting: Mutex<HashMap<String, (Instant, Destination)>>,
}

enum Destination {
    Program(stream_request::Request, Options),
    Ports(Vec<u16>, Target),
}

impl StreamingServer {
    pub(super) fn new(pods: Arc<Pods>, closing: CancellationToken) -> Arc<Self> {
        Arc::new(Self { pods, closing, port: OnceCell::new(), waiting: Mutex::default() })
    }

    /// Returns the streaming URL for an exec request.
    pub(super) async fn exec(self: &Arc<Self>, request: cri::ExecRequest) -> Result<String, PodError> {
        let cri::ExecRequest { container_id, cmd: command, tty, stdin, stdout, stderr } = request;
        let options = checked(Options { stdin, stdout, stderr, tty })?;
        self.pods.running(&container_id)?;
        let start = ExecStart { container_id, command, stdin, terminal: tty, kill_on_disconnect: false };
        self.url(Destination::Program(stream_request::Request::Exec(start), options)).await
    }

    /// The URL that attaches to a container's own program.
    pub(super) async fn attach(self: &Arc<Self>, request: cri::AttachRequest) -> Result<String, PodError> {
        let cri::AttachRequest { container_id, stdin, tty, stdout, stderr } = request;
        let options = checked(Options { stdin, stdout, stderr, tty })?;
        self.pods.running(&container_id)?;
        let start = AttachStart { container_id, stdin };
        self.url(Destination::Program(stream_request::Request::Attach(start), options)).await
    }

    /// The URL that forwards ports of a pod.
    pub(super) async fn port_forward(
        self: &Arc<Self>,
        request: cri::PortForwardRequest,
    ) -> Result<String, PodError> {
        let sandbox = self.pods.sandbox(&request.pod_sandbox_id)?;
        if !sandbox.is_ready() {
            return Err(PodError::SandboxNotReady(sandbox.id.clone()));
        }
        let port = |port: i32| {
            let valid = u16::try_from(port).ok().filter(|port| *port != 0);
            valid.ok_or_else(|| PodError::Invalid(format!("{port} is not a port")))
        };
        let ports = request.port.into_iter().map(port).collect::<Result<_, _>>()?;
        self.url(Destination::Ports(ports, target(&sandbox))).await
    }

    async fn url(self: &Arc<Self>, destination: Destination) -> Result<String, PodError> {
        let port = self.port.get_or_try_init(|| self.listen()).await.map_err(|error| {
            PodError::Start(format!("cannot listen on 127.0.0.1 for streaming connections: {error}"))
        })?;
        let token = hex::encode(rand::random::<[u8; 16]>());
        let mut waiting = self.waiting();
        waiting.retain(|_, (since, _)| since.elapsed() < VALIDITY);
        if waiting.len() >= MAX_WAITING {
            return Err(PodError::NoCapacity(format!(
                "{MAX_WAITING} URLs of exec, attach and port-forward wait to be opened: try again in a minute"
            )));
        }
        waiting.insert(token.clone(), (Instant::now(), destination));
        Ok(format!("http://127.0.0.1:{port}/{token}"))
    }

    async fn listen(self: &Arc<Self>) -> io::Result<u16> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let port = listener.local_addr()?.port();
        let closing = self.closing.clone();
        self.pods.tasks.spawn(closing.run_until_cancelled_owned(Arc::clone(self).accept(listener)));
        Ok(port)
    }

    async fn accept(self: Arc<Self>, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(self.pods.tasks.spawn(Arc::clone(&self).serve(stream))),
                // Most likely out of file descriptors: wait for some connections to close.
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    }

    async fn serve(self: Arc<Self>, stream: TcpStream) {
        let service = service_fn(|request| async {
            Ok::<_, Infallible>(self.handle(request).await.unwrap_or_else(Response::from))
        });
        // With a timer, clients have a limited time to send their request.
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades();
        if let Some(Err(error)) = self.closing.run_until_cancelled(connection).await {
            tracing::debug!(%error, "a streaming connection broke off");
        }
    }

    async fn handle(&self, request: Request<Incoming>) -> Result<Response<String>, UpgradeError> {
        let token = request.uri().path().trim_start_matches('/');
        let found = self.waiting().remove(token).filter(|(since, _)| since.elapsed() < VALIDITY);
        let Some((_, destination)) = found else {
            let text = "this URL has expired or was used before: request a new one from the runtime\n";
            return Err(UpgradeError::new(StatusCode::NOT_FOUND, text));
        };
        match destination {
            Destination::Program(start, options) => {
                let upgrade = Upgrade::for_program(&request)?;
                let open = |requests| async {
                    let responses = self.pods.stream(ReceiverStream::new(requests).map(Ok).boxed()).await?;
                    Ok(ReceiverStream::new(responses).boxed())
                };
                let program = Program::start(start, open).await?;
                Ok(upgrade.run(options, program, self.closing.clone()))
            }
            Destination::Ports(ports, target) => {
                Upgrade::for_ports(&request)?.forward(ports, target, self.closing.clone())
            }
        }
    }

    fn waiting(&self) -> MutexGuard<'_, HashMap<String, (Instant, Destination)>> {
        self.waiting.lock()
    }
}

/// Validates stream options as CRI requires.
fn checked(options: Options) -> Result<Options, PodError> {
    let invalid = |text: &str| Err(PodError::Invalid(text.to_owned()));
    match options {
        Options { tty: true, stderr: true, .. } => invalid("tty and stderr cannot both be true"),
        Options { stdin: false, stdout: false, stderr: false, .. } => {
            invalid("one of stdin, stdout, or stderr must be set")
        }
        _ => Ok(options),
    }
}

/// The port-forward target for a pod. With a network namespace, that is its localhost, where programs may listen that
/// other pods must not reach.
fn target(sandbox: &Sandbox) -> Target {
    let metadata = sandbox.metadata();
    let namespace = sandbox.namespace.get().cloned();
    Target {
        address: if namespace.is_some() { Ipv4Addr::LOCALHOST.into() } else { sandbox.address },
        new_socket: namespace
            .map(|namespace| Arc::new(move || namespace.within(TcpSocket::new_v4)?) as NewSocket),
        tunnel: sandbox.tunnel.clone().map(|tunnel| Arc::new(move || tunnel.open_stream()) as OpenTunnel),
        pod: format!("{}_{}", metadata.name, metadata.namespace),
        uid: metadata.uid,
    }
}
