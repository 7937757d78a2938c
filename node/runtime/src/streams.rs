//! Clients that run programs in containers, or watch them: exec and attach.

use std::{sync::Arc, time::Duration};

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use k8s_cri::v1 as cri;
use naru_protocol::dataplane::{
    ExecStart, Exited, StreamRequest, StreamResponse, stream_request::Request, stream_response::Response,
};
use tokio::sync::mpsc;
use tonic::Status;

use super::{
    backend::{ExecRequest, Input, Output, Resize, RunningContainer, Session},
    container::Container,
    error::PodError,
    pods::Pods,
};

/// The maximum number of bytes kept per stream when a program's whole output is requested.
const MAX_OUTPUT: usize = 16 << 20;

/// How long a program with a terminal waits for its size. Not all clients send one.
const SIZE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of messages with input that are held back while the size has not arrived.
const MAX_EARLY_INPUT: usize = 8;

/// Messages from a client: the start of a program, then its input.
type Requests = BoxStream<'static, Result<StreamRequest, Status>>;

impl Pods {
    pub(super) fn running(&self, id: &str) -> Result<(Arc<Container>, Arc<dyn RunningContainer>), PodError> {
        let container = self.container(id)?;
        let running = container.running().ok_or_else(|| PodError::NotRunning(container.id.clone()))?;
        Ok((container, running))
    }

    /// Runs a program to completion, for at most `timeout` seconds; 0 is no limit.
    pub(super) async fn exec_sync(
        &self,
        request: cri::ExecSyncRequest,
    ) -> Result<cri::ExecSyncResponse, PodError> {
        let (_, running) = self.running(&request.container_id)?;
        let session =
            running.exec(ExecRequest { command: request.cmd.clone(), stdin: false, terminal: None }).await?;
        running.check_probe_or_hook(&request.cmd);
        match u64::try_from(request.timeout).ok().filter(|seconds| *seconds > 0) {
            None => collect(session).await,
            Some(seconds) => {
                let collected = tokio::time::timeout(Duration::from_secs(seconds), collect(session)).await;
                collected
                    .unwrap_or_else(|_| Err(PodError::TimedOut { command: request.cmd.join(" "), seconds }))
            }
        }
    }

    /// Starts the session that the first of `requests` describes, and serves it in the background until it ends or its
    /// client disconnects.
    pub(super) async fn stream(
        &self,
        mut requests: Requests,
    ) -> Result<mpsc::Receiver<Result<StreamResponse, Status>>, Status> {
        let first = requests.next().await.transpose()?.and_then(|first| first.request);
        let (sender, receiver) = mpsc::channel(8);
        let session = match first {
            Some(Request::Exec(ExecStart { container_id, command, stdin, terminal })) => {
                let (_, running) = self.running(&container_id)?;
                let request = ExecRequest { command, stdin, terminal: None };
                if terminal {
                    // The client can send the size only after it has the response.
                    self.tasks.spawn(exec_with_terminal(running, request, requests, sender));
                    return Ok(receiver);
                }
                running.exec(request).await?
            }
            Some(Request::Attach(start)) => {
                let (container, running) = self.running(&start.container_id)?;
                if start.stdin && !container.stdin {
                    return Err(PodError::Invalid(
                        "the container takes no input: its spec does not say `stdin: true`".to_owned(),
                    )
                    .into());
                }
                running.attach().await?
            }
            _ => return Err(Status::invalid_argument("the first message must say what to do")),
        };
        self.tasks.spawn(serve(session, requests, sender));
        Ok(receiver)
    }
}

/// Starts a program once the size of its terminal is known, since many programs read the size only at their start.
async fn exec_with_terminal(
    running: Arc<dyn RunningContainer>,
    request: ExecRequest,
    mut requests: Requests,
    responses: mpsc::Sender<Result<StreamResponse, Status>>,
) {
    let deadline = tokio::time::Instant::now() + SIZE_TIMEOUT;
    let (mut early, mut size) = (Vec::new(), None);
    while size.is_none() && early.len() < MAX_EARLY_INPUT {
        match tokio::time::timeout_at(deadline, requests.next()).await {
            Ok(Some(Ok(StreamRequest { request: Some(Request::Resize(first)) }))) => {
                size = Some((first.width as u16, first.height as u16));
            }
            Ok(Some(Ok(input))) => early.push(input),
            Ok(_) => return, // The client has disconnected.
            Err(_) => break,
        }
    }
    let started = running.exec(ExecRequest { terminal: Some(size.unwrap_or_default()), ..request }).await;
    drop(running);
    match started {
        Ok(session) => serve(session, stream::iter(early).map(Ok).chain(requests).boxed(), responses).await,
        Err(error) => _ = responses.send(Err(error.into())).await,
    }
}

/// The whole output of a program, up to a limit for each stream.
async fn collect(mut session: Session) -> Result<cri::ExecSyncResponse, PodError> {
    let mut response = cri::ExecSyncResponse::default();
    let keep = |kept: &mut Vec<u8>, bytes: &[u8]| {
        kept.extend_from_slice(&bytes[..bytes.len().min(MAX_OUTPUT - kept.len())]);
    };
    while let Some(output) = session.output.next().await {
        match output? {
            Output::Stdout(bytes) => keep(&mut response.stdout, &bytes),
            Output::Stderr(bytes) => keep(&mut response.stderr, &bytes),
            Output::Exited(code) => response.exit_code = code,
        }
    }
    Ok(response)
}

/// Relays streams between a program and its client until the program exits or the client disconnects.
async fn serve(
    session: Session,
    requests: Requests,
    responses: mpsc::Sender<Result<StreamResponse, Status>>,
) {
    let Session { input, mut output, resize } = session;
    let mut client = std::pin::pin!(feed(input, resize, requests));
    loop {
        let output = tokio::select! {
            output = output.next() => output,
            () = &mut client => return,
            () = responses.closed() => return,
        };
        let Some(output) = output else { return };
        let response = output.map(|output| StreamResponse { response: Some(response(output)) });
        if responses.send(response.map_err(Status::from)).await.is_err() {
            return;
        }
    }
}

fn response(output: Output) -> Response {
    match output {
        Output::Stdout(bytes) => Response::Stdout(bytes.into()),
        Output::Stderr(bytes) => Response::Stderr(bytes.into()),
        Output::Exited(code) => Response::Exited(Exited { code }),
    }
}

/// Forwards the client's input. Returns when the client disconnects.
async fn feed(mut input: Option<Box<dyn Input>>, resize: Option<Resize>, mut requests: Requests) {
    while let Some(Ok(message)) = requests.next().await {
        if let (Some(Request::Resize(size)), Some(resize)) = (&message.request, &resize) {
            resize(size.width as u16, size.height as u16);
        }
        let Some(program) = &mut input else { continue };
        let is_open = match message.request {
            Some(Request::Stdin(bytes)) => program.write(&bytes).await.is_ok(),
            Some(Request::StdinEnd(_)) => {
                program.close().await;
                true
            }
            _ => true,
        };
        if !is_open {
            input = None; // A program that takes no more input keeps running.
        }
    }
}
