//! The streams of programs in Linux containers.

use std::{io, pin::Pin};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, stream};
use naru_linux_containers::{Container, ExecProcess, ExecSpec, Reader, TerminalSize, Writer};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::watch,
};

use crate::{
    backend::{ExecRequest, Input, Output, Resize, Session},
    error::PodError,
};

/// The read buffer size in bytes.
const CHUNK: usize = 32 << 10;

/// Starts an exec session in the container.
pub async fn exec(container: &Container, request: ExecRequest) -> Result<Session, PodError> {
    let mut spec = ExecSpec::new(request.command);
    spec.stdin = request.stdin;
    spec.terminal = request.terminal.map(|(width, height)| TerminalSize { width, height });
    let mut process = container.exec(spec).await.map_err(|error| PodError::Invalid(error.to_reason()))?;
    let terminal = process.terminal.clone();
    let input = process.stdin.take().map(|writer| Box::new(Stdin(Some(writer))) as Box<dyn Input>);
    let streams = Streams { stdout: process.stdout.take(), stderr: process.stderr.take() };
    let program = (Some(process), streams);
    let output = stream::unfold(program, |(mut process, mut streams)| async move {
        if let Some(output) = streams.next().await {
            return Some((Ok(output), (process, streams)));
        }
        let code = exit_code(process.as_mut()?).await;
        Some((Ok(Output::Exited(code)), (None, streams)))
    });
    let resize = terminal.map(|terminal| {
        Box::new(move |width, height| drop(terminal.resize(TerminalSize { width, height }))) as Resize
    });
    Ok(Session { input, output: output.boxed(), resize })
}

async fn exit_code(process: &mut ExecProcess) -> i32 {
    process.wait().await.map_or(255, |status| status.code)
}

/// Attaches to the container's main process.
pub async fn attach(container: &Container) -> Result<Session, PodError> {
    let failed = |error: naru_linux_containers::Error| PodError::Invalid(error.to_reason());
    let mut attached = container.attach(true, true, true).await.map_err(failed)?;
    let input = attached.stdin.take().map(|writer| Box::new(Stdin(Some(writer))) as Box<dyn Input>);
    let streams = Streams { stdout: attached.stdout.take(), stderr: attached.stderr.take() };
    let program = (Some(container.clone()), streams);
    let output = stream::unfold(program, |(container, mut streams)| async move {
        if let Some(output) = streams.next().await {
            return Some((Ok(output), (container, streams)));
        }
        let code = container?.wait().await.map_or(255, |status| status.code);
        Some((Ok(Output::Exited(code)), (None, streams)))
    });
    let resize = container.spec().terminal.then(|| resizer(container.clone()));
    Ok(Session { input, output: output.boxed(), resize })
}

/// Applies terminal resizes in order, so that the last one wins: `kubectl attach` first sends a wrong size to make the
/// prompt redraw.
fn resizer(container: Container) -> Resize {
    let (sender, mut sizes) = watch::channel(TerminalSize::default());
    // The task stops when the sender is dropped.
    tokio::spawn(async move {
        while sizes.changed().await.is_ok() {
            let size = *sizes.borrow_and_update();
            let _ = container.resize(size).await; // The container may have exited.
        }
    });
    Box::new(move |width, height| _ = sender.send(TerminalSize { width, height }))
}

struct Streams {
    stdout: Option<Reader>,
    stderr: Option<Reader>,
}

impl Streams {
    /// The next output of either stream; `None` when both have ended.
    async fn next(&mut self) -> Option<Output> {
        while self.stdout.is_some() || self.stderr.is_some() {
            let (read, is_stdout) = tokio::select! {
                read = read(&mut self.stdout) => (read, true),
                read = read(&mut self.stderr) => (read, false),
            };
            match (read, is_stdout) {
                (Some(bytes), true) => return Some(Output::Stdout(bytes)),
                (Some(bytes), false) => return Some(Output::Stderr(bytes)),
                (None, true) => self.stdout = None,
                (None, false) => self.stderr = None,
            }
        }
        None
    }
}

/// Reads the next chunk, or `None` at EOF. Never completes if `stream` is already `None`.
async fn read(stream: &mut Option<Reader>) -> Option<Bytes> {
    let Some(stream) = stream else { return std::future::pending().await };
    let mut buffer = BytesMut::with_capacity(CHUNK);
    match Pin::new(stream).read_buf(&mut buffer).await {
        Ok(1..) => Some(buffer.freeze()),
        Ok(0) | Err(_) => None,
    }
}

struct Stdin(Option<Writer>);

#[async_trait]
impl Input for Stdin {
    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let writer = self.0.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        writer.write_all(bytes).await?;
        writer.flush().await
    }

    async fn close(&mut self) {
        self.0 = None;
    }
}
