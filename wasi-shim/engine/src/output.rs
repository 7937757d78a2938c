//! Sends a guest's stdout and stderr to the container's [`LogWriter`].
//!
//! The output of a command is forwarded at once, because somebody may be waiting for its prompt. The instances of a
//! service write at the same time and often in small chunks (stderr is not buffered in Rust), so each instance collects
//! its output until a line is complete. Lines longer than [`MAX_LINE`] are split. The rest is written when the instance
//! exits. Nothing else is buffered: if the log is slow, the guest has to wait.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use naru_records::SpanId;
use parking_lot::Mutex;
use tokio::io::AsyncWrite;
use wasmtime_wasi::{
    cli::{IsTerminal, StdoutStream},
    p2::{OutputStream, Pollable, StreamResult},
};

use crate::request_scope::InstanceRequests;

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum LogStream {
    Stdout,
    Stderr,
}

/// Receives a guest's output. Called from many threads, and must not block for long.
pub trait LogWriter: Send + Sync + 'static {
    fn write(&self, stream: LogStream, bytes: &[u8]);

    /// As [`LogWriter::write`], with the span of the request that writes, if it is known.
    fn write_for(&self, _request: Option<SpanId>, stream: LogStream, bytes: &[u8]) {
        self.write(stream, bytes);
    }
}

/// The maximum line length in bytes. Container runtimes usually split lines at this length.
const MAX_LINE: usize = 16 << 10;
/// The most bytes that a guest can write in one call.
const MAX_WRITE: usize = 64 << 10;

/// An output stream of an instance. Clones share the incomplete line.
#[derive(Clone)]
pub struct Output(Arc<Lines>);

struct Lines {
    stream: LogStream,
    log: Arc<dyn LogWriter>,
    requests: Arc<InstanceRequests>,
    /// Whether other instances write to the same log.
    is_shared: bool,
    /// The incomplete line. Locked only briefly, never across `.await`.
    unfinished: Mutex<Vec<u8>>,
}

impl Output {
    pub fn new(
        log: Arc<dyn LogWriter>,
        is_shared: bool,
        stream: LogStream,
        requests: Arc<InstanceRequests>,
    ) -> Self {
        Self(Arc::new(Lines { stream, log, requests, is_shared, unfinished: Mutex::default() }))
    }

    fn take(&self, bytes: &[u8]) {
        if !self.0.is_shared {
            self.0.log.write(self.0.stream, bytes);
            return;
        }
        let mut unfinished = self.0.unfinished.lock();
        let whole = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        if whole > 0 {
            if unfinished.is_empty() {
                self.0.write(&bytes[..whole]);
            } else {
                unfinished.extend_from_slice(&bytes[..whole]);
                self.0.write(&unfinished);
                unfinished.clear();
            }
        }
        unfinished.extend_from_slice(&bytes[whole..]);
        if unfinished.len() >= MAX_LINE {
            self.0.write(&unfinished);
            unfinished.clear();
        }
    }
}

impl Lines {
    /// A stream is not told which task writes to it, so a line has its request only while the instance has no other.
    fn write(&self, bytes: &[u8]) {
        let request = self.requests.only().map(|request| request.context().span_id);
        self.log.write_for(request, self.stream, bytes);
    }
}

impl Drop for Lines {
    fn drop(&mut self) {
        let unfinished = std::mem::take(self.unfinished.get_mut());
        if !unfinished.is_empty() {
            self.write(&unfinished);
        }
    }
}

impl IsTerminal for Output {
    fn is_terminal(&self) -> bool {
        false
    }
}

impl StdoutStream for Output {
    fn p2_stream(&self) -> Box<dyn OutputStream> {
        Box::new(self.clone())
    }

    fn async_stream(&self) -> Box<dyn AsyncWrite + Send + Sync> {
        Box::new(self.clone())
    }
}

#[async_trait::async_trait]
impl Pollable for Output {
    async fn ready(&mut self) {}
}

impl OutputStream for Output {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.take(&bytes);
        Ok(())
    }

    fn flush(&mut self) -> StreamResult<()> {
        Ok(())
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        Ok(MAX_WRITE)
    }
}

impl AsyncWrite for Output {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<std::io::Result<usize>> {
        let accepted = bytes.len().min(MAX_WRITE);
        self.take(&bytes[..accepted]);
        Poll::Ready(Ok(accepted))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Written(Mutex<Vec<String>>);

    impl LogWriter for Written {
        fn write(&self, _: LogStream, bytes: &[u8]) {
            self.0.lock().push(String::from_utf8_lossy(bytes).into_owned());
        }
    }

    fn check(pieces: &[&str], expected: &[&str]) {
        check_with(true, pieces, expected);
    }

    fn check_with(is_shared: bool, pieces: &[&str], expected: &[&str]) {
        let written = Arc::new(Written::default());
        let output = Output::new(written.clone(), is_shared, LogStream::Stdout, Arc::default());
        for piece in pieces {
            output.take(piece.as_bytes());
        }
        drop(output);
        assert_eq!(*written.0.lock(), expected);
    }

    #[test]
    fn lines_are_passed_on_whole_and_the_last_one_when_the_instance_exits() {
        check(&["a", "b\n", "c\nd\ne", "f"], &["ab\n", "c\nd\n", "ef"]);
        check(&[""], &[]);
    }

    #[test]
    fn unfinished_lines_are_passed_on_if_the_log_has_one_writer() {
        check_with(false, &["name? ", "b\n"], &["name? ", "b\n"]);
    }

    #[test]
    fn an_overlong_output_line_is_split() {
        let half = "x".repeat(MAX_LINE / 2);
        check(&[&half, &half, "y"], &[&"x".repeat(MAX_LINE), "y"]);
    }
}
