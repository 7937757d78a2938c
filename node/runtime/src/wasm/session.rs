//! The streams of the main program of a wasm container.

use std::{io, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use naru_wasi_shim::LogStream;

use super::{log::Attached, on_demand::OnDemandContainer};
use crate::{
    backend::{Input, Output, Session},
    error::PodError,
};

/// Attaches to the container's main program. `stdin_once` is `None` if it has no stdin.
pub fn attach(container: &Arc<OnDemandContainer>, stdin_once: Option<bool>, log: Attached) -> Session {
    let own = OwnProgram { container: container.clone(), log, is_over: false };
    let output = stream::unfold(own, |mut own| async { Some((own.next().await?, own)) });
    let input = stdin_once
        .map(|is_once| Box::new(ContainerInput { container: container.clone(), is_once }) as Box<dyn Input>);
    Session { input, output: output.boxed(), resize: None }
}

struct OwnProgram {
    container: Arc<OnDemandContainer>,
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
    container: Arc<OnDemandContainer>,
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
