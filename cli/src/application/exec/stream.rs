//! Connects a remote command to the standard streams, by `v5.channel.k8s.io`.
//!
//! The client of `kube` reads nothing while a send is blocked. It would deadlock with a filter of much data, and lose the
//! exit code of a command that leaves input unread.

use std::{
    convert::Infallible,
    io::{self, Write},
    time::Duration,
};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use futures::{
    Stream, StreamExt as _,
    stream::{self, BoxStream},
};
use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::Status};
use kube::{api::AttachParams, core::Request};
use naru_application::names::CONTAINER;
use naru_model::Object as _;
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::{self, Message};

use super::terminal::{self, RawMode};
use crate::{output::ProgramOutput, stdin};

// The first byte of a message is its channel.
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const STATUS: u8 = 3;
const RESIZE: u8 = 4;
const CLOSE: u8 = 255;
/// Keeps load balancers from closing an idle shell.
const PING_INTERVAL: Duration = Duration::from_secs(20);

/// Returns the command's exit code.
pub async fn run(
    client: &kube::Client,
    pod: &Pod,
    command: &[String],
    has_terminal: bool,
) -> anyhow::Result<u8> {
    let has_stdin = stdin::is_readable() && !stdin::is_null();
    let params =
        AttachParams::default().container(CONTAINER).stdin(has_stdin).stderr(!has_terminal).tty(has_terminal);
    let pods = Request::new(format!("/api/v1/namespaces/{}/pods", pod.namespace()));
    let connection = client.connect(pods.exec(pod.name(), command, &params)?).await;
    let connection = connection.with_context(|| format!("cannot run a command in the pod {}", pod.name()))?;
    let (sink, messages) = connection.into_stream().split();

    let _raw_mode = has_terminal.then(RawMode::enter).transpose()?;
    let mut outgoing = vec![pings()];
    if has_terminal {
        outgoing.push(terminal::sizes()?.map(|size| message(RESIZE, size.as_bytes())).boxed());
    }
    let (failed, mut input_errors) = mpsc::channel(1);
    outgoing.extend(has_stdin.then(|| input(failed)));
    let send = async {
        // After a failure, the other direction has either the exit code or an error of its own.
        let _ = stream::select_all(outgoing).map(Ok).forward(sink).await;
        std::future::pending::<Infallible>().await
    };
    tokio::select! {
        biased;
        Some(error) = input_errors.recv() => {
            Err(error).context("cannot read standard input, so the command has got only a part of it")
        }
        code = receive(messages, has_terminal) => code,
        never = send => match never {},
    }
}

fn message(channel: u8, data: &[u8]) -> Message {
    Message::binary([&[channel][..], data].concat())
}

fn input(failed: mpsc::Sender<io::Error>) -> BoxStream<'static, Message> {
    let mut chunks = stdin::chunks();
    let data = stream::poll_fn(move |context| chunks.poll_recv(context));
    let data = data.filter_map(move |chunk| {
        let chunk = chunk.map_err(|error| failed.try_send(error)).ok();
        std::future::ready(chunk.map(|chunk| message(STDIN, &chunk)))
    });
    data.chain(stream::iter([message(CLOSE, &[STDIN])])).boxed()
}

fn pings() -> BoxStream<'static, Message> {
    let ticks = stream::repeat(PING_INTERVAL).then(tokio::time::sleep);
    ticks.map(|()| Message::Ping(Bytes::new())).boxed()
}

async fn receive(
    mut messages: impl Stream<Item = Result<Message, tungstenite::Error>> + Unpin,
    has_terminal: bool,
) -> anyhow::Result<u8> {
    const BROKEN: &str = "the connection broke before the command's exit, so its outcome is unknown";
    // An interactive session is there to let the program control the terminal.
    let mut stdout =
        if has_terminal { ProgramOutput::exact(io::stdout()) } else { ProgramOutput::data(io::stdout()) };
    let mut stderr = ProgramOutput::text(io::stderr());
    loop {
        let Message::Binary(data) = messages.next().await.context(BROKEN)?.context(BROKEN)? else { continue };
        match data[..] {
            [STDOUT, _, ..] => stdout = write(stdout, data.slice(1..)).await?,
            [STDERR, _, ..] => stderr = write(stderr, data.slice(1..)).await?,
            [STATUS, _, ..] => return exit_code(serde_json::from_slice(&data[1..])?),
            _ => {}
        }
    }
}

/// A slow reader must not hold up the input or the signals.
async fn write<W: Write + Send + 'static>(
    mut output: ProgramOutput<W>,
    data: Bytes,
) -> anyhow::Result<ProgramOutput<W>> {
    let written = tokio::task::spawn_blocking(move || output.print(&data).map(|()| output)).await?;
    written.context("cannot write the command's output")
}

fn exit_code(status: Status) -> anyhow::Result<u8> {
    if status.status.as_deref() == Some("Success") {
        return Ok(0);
    }
    let mut causes = status.details.into_iter().flat_map(|details| details.causes.unwrap_or_default());
    let cause = causes.find(|cause| cause.reason.as_deref() == Some("ExitCode"));
    match cause.and_then(|cause| cause.message?.parse().ok()) {
        Some(code) => Ok(code),
        None => bail!("{}", status.message.as_deref().unwrap_or("the command has failed")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_that_ends_without_a_status_is_an_error() {
        let messages = [message(STATUS, b""), Message::Close(None)];
        assert!(
            receive(stream::iter(messages).map(Ok), false).await.unwrap_err().to_string().contains("unknown")
        );
    }
}
