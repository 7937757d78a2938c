//! Clients that run programs in containers, or watch them: exec and attach.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use futures::{
    FutureExt as _, StreamExt,
    stream::{self, BoxStream},
};
use k8s_cri::v1 as cri;
use naru_protocol::dataplane::{
    ExecStart, Exited, StreamRequest, StreamResponse, stream_request::Request, stream_response::Response,
};
use naru_shares::{Pool, Share};
use naru_streaming::FIND_UNKEPT_FILES;
use tokio::sync::mpsc;
use tonic::Status;

use super::{
    backend::{ExecRequest, Input, Output, Resize, RunningContainer, Session},
    container::Container,
    error::PodError,
    pods::Pods,
    unkept_files,
};

/// The maximum number of bytes kept per stream when a program's whole output is requested.
const MAX_OUTPUT: usize = 16 << 20;

/// How long a program with a terminal waits for its size. Not all clients send one.
const SIZE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of messages with input that are held back while the size has not arrived.
const MAX_EARLY_INPUT: usize = 8;

/// Each of these commands holds a few descriptors of the runtime.
static DETACHED: LazyLock<Pool> = LazyLock::new(|| Pool::new("commands without a client", 512));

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

    /// Starts the session that the first of `requests` describes, and serves it in the background.
    pub(super) async fn stream(
        &self,
        mut requests: Requests,
    ) -> Result<mpsc::Receiver<Result<StreamResponse, Status>>, Status> {
        let first = requests.next().await.transpose()?.and_then(|first| first.request);
        let (sender, receiver) = mpsc::channel(8);
        let (session, detached) = match first {
            Some(Request::Exec(ExecStart { container_id, command, stdin, terminal, kill_on_disconnect })) => {
                let (container, running) = self.running(&container_id)?;
                if command == [FIND_UNKEPT_FILES] {
                    self.tasks.spawn(serve(report_unkept_files(&container).await, requests, sender, None));
                    return Ok(receiver);
                }
                let request = ExecRequest { command, stdin, terminal: None };
                if terminal {
                    // The client can send the size only after it has the response.
                    self.tasks.spawn(exec_with_terminal(running, request, requests, sender));
                    return Ok(receiver);
                }
                let pod = container.sandbox.config.metadata.as_ref();
                let share = DETACHED.share(pod.map_or("", |pod| pod.namespace.as_str()));
                (running.exec(request).await?, (!kill_on_disconnect).then_some(share))
            }
            Some(Request::Attach(start)) => {
                let (container, running) = self.running(&start.container_id)?;
                if start.stdin && !container.stdin {
                    return Err(PodError::Invalid(
                        "the container takes no input: its spec does not say `stdin: true`".to_owned(),
                    )
                    .into());
                }
                (running.attach().await?, None)
            }
            _ => return Err(Status::invalid_argument("the first message must say what to do")),
        };
        self.tasks.spawn(serve(session, requests, sender, detached));
        Ok(receiver)
    }
}

/// The session of [`FIND_UNKEPT_FILES`]. An idle container stays unloaded.
async fn report_unkept_files(container: &Container) -> Session {
    let found = unkept_files::find(container).await;
    let report =
        found.map(|(reason, message)| Output::Stdout(format!("{reason} {message}").into_bytes().into()));
    let output = stream::iter(report.into_iter().chain([Output::Exited(0)]).map(Ok));
    Session { input: None, output: output.boxed(), resize: None }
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
        Ok(session) => {
            serve(session, stream::iter(early).map(Ok).chain(requests).boxed(), responses, None).await;
        }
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
///
/// With a share of [`DETACHED`], the program outlives its client: it gets the rest of its input, and its output is discarded.
async fn serve(
    session: Session,
    requests: Requests,
    responses: mpsc::Sender<Result<StreamResponse, Status>>,
    detached: Option<Share>,
) {
    let Session { input, mut output, resize } = session;
    let mut client = std::pin::pin!(feed(input, resize, requests).fuse());
    loop {
        let output = tokio::select! {
            output = output.next() => output,
            () = &mut client => break,
            () = responses.closed() => break,
        };
        let Some(output) = output else { return };
        let response = output.map(|output| StreamResponse { response: Some(response(output)) });
        if responses.send(response.map_err(Status::from)).await.is_err() {
            break;
        }
    }
    drop(responses);
    let _permit = match detached.map(|share| share.try_take(1)) {
        Some(Ok(permit)) => permit,
        Some(Err(error)) => {
            tracing::warn!(%error, "killing a command whose client has disconnected");
            return;
        }
        None => return,
    };
    tokio::select! {
        () = output.for_each(|_| std::future::ready(())) => {}
        () = client.then(|()| std::future::pending::<()>()) => {}
    }
}

fn response(output: Output) -> Response {
    match output {
        Output::Stdout(bytes) => Response::Stdout(bytes.into()),
        Output::Stderr(bytes) => Response::Stderr(bytes.into()),
        Output::Exited(code) => Response::Exited(Exited { code }),
    }
}

/// Forwards the client's input. Returns when the client disconnects, and drops `input`, which closes a command's.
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

#[cfg(test)]
mod tests {
    use futures::channel::mpsc::{UnboundedSender, unbounded};

    use super::*;

    struct RecordedInput(UnboundedSender<Vec<u8>>);

    #[async_trait::async_trait]
    impl Input for RecordedInput {
        async fn write(&mut self, bytes: &[u8]) -> std::io::Result<()> {
            self.0.unbounded_send(bytes.to_vec()).map_err(std::io::Error::other)
        }

        async fn close(&mut self) {
            self.0.disconnect();
        }
    }

    #[tokio::test]
    async fn a_command_outlives_its_client_within_the_share_of_its_namespace() {
        let share = |capacity| Some(Pool::new("commands", capacity).share("shop"));
        for (detached, runs_on) in [(share(8), true), (share(0), false), (None, false)] {
            let ((input, received), (program, output)) = (unbounded(), unbounded());
            let session =
                Session { input: Some(Box::new(RecordedInput(input))), output: output.boxed(), resize: None };
            let requests = stream::iter([Ok(StreamRequest { request: Some(Request::Stdin(b"sql".into())) })]);
            let (responses, mut client) = mpsc::channel(1);
            let serving = tokio::spawn(serve(session, requests.boxed(), responses, detached));
            assert!(client.recv().await.is_none());
            assert_eq!(received.collect::<Vec<_>>().await, [b"sql"]);
            assert_eq!(program.unbounded_send(Ok(Output::Exited(0))).is_ok(), runs_on);
            drop(program);
            serving.await.unwrap();
        }
    }
}
