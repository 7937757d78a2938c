//! exec and attach: a program's standard streams and exit status, over the channels of one connection.
//!
//! Over a WebSocket a channel is a number; over SPDY the client opens a stream for each. The exit status is sent on the
//! error channel, as a `Status`: `Success`, or with the exit code among its causes.
//!
//! Specification: <https://github.com/kubernetes/enhancements/tree/master/keps/sig-api-machinery/4006-transition-spdy-to-websockets>

use std::{
    convert::Infallible,
    future::{pending, ready},
    pin::pin,
    time::Duration,
};

use futures::{StreamExt, stream::BoxStream};
use naru_protocol::dataplane::{
    StreamRequest, StreamResponse, TerminalSize, stream_request, stream_response,
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::mpsc,
};
use tonic::Status;

use super::{
    channel::{self, Gone, Input, Outgoing, Output, Queue},
    negotiation::KnownProtocols,
    spdy,
    websocket::{self, Dialect},
};

/// In version 5 a client can close its stdin; its other channels are those of version 4. Before version 4, the error
/// channel carries only the message of a failure.
pub const PROTOCOLS: KnownProtocols = KnownProtocols {
    websocket: &[
        "v5.channel.k8s.io",
        "v4.channel.k8s.io",
        "v4.base64.channel.k8s.io",
        "channel.k8s.io",
        "base64.channel.k8s.io",
    ],
    spdy: &["v5.channel.k8s.io", "v4.channel.k8s.io"],
};

const STDIN: u32 = 0;
const STDOUT: u32 = 1;
const STDERR: u32 = 2;
const ERROR: u32 = 3;
const RESIZE: u32 = 4;

/// The time limit for a client to open its streams.
const STREAMS_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that a command has to read the input which its client sent before it disconnected.
const LAST_INPUT_TIMEOUT: Duration = Duration::from_mins(5);

/// The streams that the client wants.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Options {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

/// A handle to a program in the runtime. Dropping `requests` tells the runtime that the client has disconnected.
pub struct Program {
    /// The command, for error messages: `[sh -c exit]`, as Go prints lists. None for attach, where the container's exit
    /// does not concern this connection.
    pub command: Option<String>,
    pub requests: mpsc::Sender<StreamRequest>,
    pub responses: Responses,
}

/// Messages from the runtime about a program: output, then the exit code.
pub type Responses = BoxStream<'static, Result<StreamResponse, Status>>;

impl Program {
    /// Starts a program or attaches to one, as `start` specifies. `open` sends the requests to the runtime.
    pub async fn start<F: Future<Output = Result<Responses, Status>>>(
        start: stream_request::Request,
        open: impl FnOnce(mpsc::Receiver<StreamRequest>) -> F,
    ) -> Result<Self, Status> {
        let command = match &start {
            stream_request::Request::Exec(exec) => Some(format!("[{}]", exec.command.join(" "))),
            _ => None,
        };
        let (requests, receiver) = mpsc::channel(8);
        requests.try_send(StreamRequest { request: Some(start) }).expect("a new channel has capacity");
        let responses = open(receiver).await?;
        Ok(Self { command, requests, responses })
    }
}

/// The client's streams of an exec or attach session.
struct Session {
    stdin: Option<Input>,
    /// Sizes of the client's terminal, as JSON.
    resize: Option<Input>,
    stdout: Option<Output>,
    stderr: Option<Output>,
    error: Output,
    /// Whether the error channel carries a `Status` instead of a plain error message.
    has_status: bool,
}

pub async fn over_websocket<S: AsyncRead + AsyncWrite + Unpin>(
    connection: S,
    protocol: &str,
    options: Options,
    program: Program,
) {
    let socket = websocket::accept(connection).await;
    let (queue, outgoing) = Queue::new();
    let (stdin, input) = options.stdin.then(channel::input).unzip();
    let (resize, sizes) = options.tty.then(channel::input).unzip();
    let output = |wanted: bool, channel| wanted.then(|| queue.channel(channel));
    let session = Session {
        stdin: input,
        resize: sizes,
        stdout: output(options.stdout, STDOUT),
        stderr: output(options.stderr, STDERR),
        error: queue.channel(ERROR),
        has_status: protocol.starts_with('v'),
    };
    drop(queue);
    // An empty message tells the client that it is connected; a new queue has capacity for it.
    let _ = session.stdout.as_ref().or(session.stderr.as_ref()).unwrap_or(&session.error).send("").await;
    let channels =
        websocket::channels(socket, vec![stdin, None, None, None, resize], Dialect::of(protocol), outgoing);
    // The connection closes once all output is sent.
    tokio::join!(channels, session.serve(program));
}

pub async fn over_spdy(
    reader: impl AsyncRead + Unpin,
    writer: impl AsyncWrite + Unpin,
    options: Options,
    program: Program,
) {
    let (queue, outgoing) = Queue::new();
    let (sender, streams) = mpsc::channel(8);
    let closing = queue.clone();
    let serving = async {
        if let Some(session) = Session::gather(streams, options).await {
            session.serve(program).await;
        }
        let _ = closing.push(Outgoing::Close).await; // It may be closed already.
    };
    tokio::join!(spdy::serve(reader, writer, sender, (queue, outgoing)), serving);
}

impl Session {
    /// Waits for the streams that the client's options announce.
    async fn gather(mut streams: mpsc::Receiver<channel::Stream>, options: Options) -> Option<Self> {
        let mut found: [Option<channel::Stream>; 5] = Default::default();
        let wanted = [options.stdin, options.stdout, options.stderr, true, options.tty];
        let all = async {
            while wanted.iter().zip(&found).any(|(wanted, found)| *wanted && found.is_none()) {
                let stream = streams.recv().await?;
                let index = match stream.header("streamtype") {
                    "stdin" => STDIN,
                    "stdout" => STDOUT,
                    "stderr" => STDERR,
                    "error" => ERROR,
                    "resize" => RESIZE,
                    _ => {
                        stream.output.reset().await.ok()?;
                        continue;
                    }
                };
                found[index as usize] = Some(stream);
            }
            Some(())
        };
        tokio::time::timeout(STREAMS_TIMEOUT, all).await.ok()??;
        let [stdin, stdout, stderr, error, resize] = found;
        Some(Self {
            stdin: stdin.map(|stream| stream.input),
            resize: resize.map(|stream| stream.input),
            stdout: stdout.map(|stream| stream.output),
            stderr: stderr.map(|stream| stream.output),
            error: error?.output,
            has_status: true,
        })
    }

    /// Runs until the program has exited and all output is sent, or the client disconnects. A command without a terminal
    /// still gets the input that has arrived by then.
    async fn serve(self, program: Program) {
        let Self { stdin, resize, stdout, stderr, error, has_status } = self;
        let Program { command, requests, mut responses } = program;
        let outlives_client = command.is_some() && resize.is_none();
        let (input, sizes) = (feed(stdin, requests.clone()), pass_sizes(resize, requests.clone()));
        let mut feeding = pin!(async {
            tokio::join!(input, sizes);
            pending::<Infallible>().await
        });
        let ended = async {
            while let Some(response) = responses.next().await {
                let response = match response {
                    Ok(response) => response,
                    Err(error) => return Ok(failure(error.message())),
                };
                use stream_response::Response;
                match response.response {
                    Some(Response::Stdout(bytes)) => send(stdout.as_ref(), bytes).await?,
                    Some(Response::Stderr(bytes)) => send(stderr.as_ref(), bytes).await?,
                    Some(Response::Exited(exited)) => {
                        return Ok(exit_status(command.as_deref(), exited.code));
                    }
                    None => {}
                }
            }
            Ok::<_, Gone>(success())
        };
        let status = tokio::select! {
            biased;
            () = error.closed() => Err(Gone),
            never = &mut feeding => match never {},
            status = ended => status,
        };
        let Ok(status) = status else {
            if outlives_client {
                // The runtime ends the responses after the last request. Dropping them earlier would cancel the call, and
                // with it the input that is still in flight.
                drop(requests);
                tokio::select! {
                    () = responses.for_each(|_| ready(())) => {}
                    () = tokio::time::sleep(LAST_INPUT_TIMEOUT) => {}
                    never = feeding => match never {},
                }
            }
            return;
        };
        // Whether the client still listens makes no difference any more.
        let said =
            if has_status { Some(status.to_string()) } else { status["message"].as_str().map(Into::into) };
        if let Some(said) = said {
            let _ = error.send(said).await;
        }
        for output in [stdout.as_ref(), stderr.as_ref(), Some(&error)].into_iter().flatten() {
            let _ = output.end().await;
        }
    }
}

async fn send(output: Option<&Output>, bytes: Vec<u8>) -> Result<(), Gone> {
    match output {
        Some(output) if !bytes.is_empty() => output.send(bytes).await,
        _ => Ok(()),
    }
}

/// Forwards the client's stdin, including EOF.
async fn feed(stdin: Option<Input>, requests: mpsc::Sender<StreamRequest>) {
    use stream_request::Request;
    if let Some(mut stdin) = stdin {
        while let Some(bytes) = stdin.recv().await {
            let request = StreamRequest { request: Some(Request::Stdin(bytes.to_vec())) };
            if requests.send(request).await.is_err() {
                break;
            }
        }
        let request = StreamRequest { request: Some(Request::StdinEnd(true)) };
        let _ = requests.send(request).await; // A program that has exited needs no input.
    }
}

/// Forwards the sizes of the client's terminal.
async fn pass_sizes(resize: Option<Input>, requests: mpsc::Sender<StreamRequest>) {
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Size {
        width: u16,
        height: u16,
    }
    let Some(mut resize) = resize else { return };
    while let Some(bytes) = resize.recv().await {
        // Over SPDY a message ends with a line break.
        let Ok(Size { width, height }) = serde_json::from_slice(&bytes) else { continue };
        let size = TerminalSize { width: width.into(), height: height.into() };
        let request = StreamRequest { request: Some(stream_request::Request::Resize(size)) };
        if requests.send(request).await.is_err() {
            return;
        }
    }
}

fn success() -> Value {
    json!({ "metadata": {}, "status": "Success" })
}

fn exit_status(command: Option<&str>, code: i32) -> Value {
    let Some(command) = command.filter(|_| code != 0) else { return success() };
    json!({
        "metadata": {},
        "status": "Failure",
        "message": format!(
            "command terminated with non-zero exit code: error executing command {command}, exit code {code}"
        ),
        "reason": "NonZeroExitCode",
        "details": { "causes": [{ "reason": "ExitCode", "message": code.to_string() }] },
    })
}

fn failure(message: &str) -> Value {
    let message = format!("error executing command in container: {message}");
    json!({
        "metadata": {},
        "status": "Failure",
        "message": format!("Internal error occurred: {message}"),
        "reason": "InternalError",
        "details": { "causes": [{ "message": message }] },
        "code": 500,
    })
}
