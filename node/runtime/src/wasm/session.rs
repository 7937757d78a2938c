//! The streams of programs that run in wasm containers.

use std::{io, vec};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use naru_wasi_shim::{Container, Exec, ExecError, LogStream, PipeReader};
use tokio::io::{AsyncWriteExt, DuplexStream};

use super::{log::Attached, placement::WasmContainer};
use crate::{
    backend::{ExecRequest, Input, Output, Session},
    error::PodError,
};

pub fn exec(container: &Container, request: ExecRequest) -> Result<Session, PodError> {
    let exec = container.exec(request.command, request.stdin).map_err(|error| match error {
        ExecError::NoProgram => PodError::Invalid(error.to_string()),
        ExecError::Exited => PodError::Exited(error.to_string()),
        ExecError::NoCapacity => PodError::NoCapacity(error.to_string()),
    })?;
    let Exec { container, stdin, stdout, stderr } = exec;
    let program = Program { container, stdout, stderr, last: None };
    let output = stream::unfold(program, |mut program| async { Some((Ok(program.next().await?), program)) });
    let input = stdin.map(|stdin| Box::new(ProgramInput(Some(stdin))) as Box<dyn Input>);
    Ok(Session { input, output: output.boxed(), resize: None })
}

/// A program started by exec.
struct Program {
    container: Container,
    stdout: PipeReader,
    stderr: PipeReader,
    /// The remaining output of a program that has exited.
    last: Option<vec::IntoIter<Output>>,
}

impl Program {
    async fn next(&mut self) -> Option<Output> {
        if let Some(last) = &mut self.last {
            return last.next();
        }
        let code = tokio::select! {
            bytes = self.stdout.read() => return Some(Output::Stdout(bytes)),
            bytes = self.stderr.read() => return Some(Output::Stderr(bytes)),
            status = self.container.wait() => status.code,
        };
        let last =
            [Output::Stdout(self.stdout.take()), Output::Stderr(self.stderr.take()), Output::Exited(code)];
        self.last.insert(Vec::from(last).into_iter()).next()
    }
}

struct ProgramInput(Option<DuplexStream>);

#[async_trait]
impl Input for ProgramInput {
    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all(bytes).await
    }

    async fn close(&mut self) {
        self.0 = None;
    }
}

/// Attaches to the container's main program. `stdin_once` is `None` if it has no stdin.
pub fn attach(container: &WasmContainer, stdin_once: Option<bool>, log: Attached) -> Session {
    let own = OwnProgram { container: container.clone(), log, is_over: false };
    let output = stream::unfold(own, |mut own| async { Some((own.next().await?, own)) });
    let input = stdin_once
        .map(|is_once| Box::new(ContainerInput { container: container.clone(), is_once }) as Box<dyn Input>);
    Session { input, output: output.boxed(), resize: None }
}

struct OwnProgram {
    container: WasmContainer,
    log: Attached,
    is_over: bool,
}

impl OwnProgram {
    async fn next(&mut self) -> Option<Result<Output, PodError>> {
        if self.is_over {
            return None;
        }
        let code = tokio::select! {
            piece = self.log.next() => {
                self.is_over = piece.is_none();
                return Some(piece.map(output).ok_or(PodError::SlowReader));
            }
            status = self.container.wait() => status.code,
        };
        let piece = self.log.take();
        self.is_over = piece.is_none();
        Some(Ok(piece.map_or(Output::Exited(code), output)))
    }
}

fn output((stream, bytes): (LogStream, Vec<u8>)) -> Output {
    match stream {
        LogStream::Stdout => Output::Stdout(Bytes::from(bytes)),
        LogStream::Stderr => Output::Stderr(Bytes::from(bytes)),
    }
}

struct ContainerInput {
    container: WasmContainer,
    /// Whether stdin closes when the first client disconnects.
    is_once: bool,
}

#[async_trait]
impl Input for ContainerInput {
    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.container.write_stdin(bytes).await
    }

    async fn close(&mut self) {
        if self.is_once {
            self.container.close_stdin().await;
        }
    }
}
