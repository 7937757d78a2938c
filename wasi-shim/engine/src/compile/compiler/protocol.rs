//! The messages between the runtime and a compiler: a tag byte, a length of 32 bits in little endian, and the content.

use std::{
    io::{self, ErrorKind, Read, Write},
    os::unix::net::UnixStream,
    time::Instant,
};

use naru_tasks::{Hang, HangDetector, TICK};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::compile::{engine_config::Target, load_error::LoadError};

/// The most characters of each text in a [`JobError`].
const MAX_TEXT: usize = 2000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tag {
    /// To the compiler, first: a [`Job`] in JSON.
    Job,
    /// To the compiler, second: the file, or the request for a manifest.
    Wasm,
    /// From the compiler: a key of the function cache.
    GetFunction,
    /// The reply to [`Tag::GetFunction`]: the code, or nothing.
    Function,
    /// From the compiler: a byte with the length of a key, the key, and the code.
    PutFunction,
    /// From the compiler, last: the component, the machine code, or the response for a manifest.
    Output,
    /// From the compiler, last: a [`JobError`] in JSON.
    JobError,
}

const TAGS: [Tag; 7] =
    [Tag::Job, Tag::Wasm, Tag::GetFunction, Tag::Function, Tag::PutFunction, Tag::Output, Tag::JobError];

#[derive(Serialize, Deserialize)]
pub struct Job {
    pub task: Task,
    pub limits: ProcessLimits,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Task {
    ReadManifest,
    Convert,
    Compile(CompileOptions),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct CompileOptions {
    pub target: Target,
    /// Without this, the code depends on no other file's compiler.
    pub shares_functions: bool,
    pub adds_spare_pages: bool,
}

#[derive(Serialize, Deserialize)]
pub struct ProcessLimits {
    pub threads: usize,
    pub niceness: i32,
    /// Heap and stacks, whether they are touched or not.
    pub memory_bytes: u64,
    /// For all threads together.
    pub cpu_seconds: u64,
    /// For each message from the compiler.
    pub output_bytes: u64,
}

/// The kinds of [`LoadError`] that a compiler finds.
#[derive(Serialize, Deserialize)]
pub enum JobError {
    Invalid(String),
    Unlinkable { import: String, reason: String },
    NothingToRun { is_module: bool },
    TooLarge(String),
    CompilerLimit(String),
}

impl JobError {
    pub fn parse(json: &[u8]) -> io::Result<Self> {
        serde_json::from_slice(json).map_err(|_| malformed())
    }
}

impl From<LoadError> for JobError {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Invalid(text) => Self::Invalid(text),
            LoadError::Unlinkable { import, reason } => Self::Unlinkable { import, reason },
            LoadError::NothingToRun(format) => Self::NothingToRun { is_module: format == "module" },
            LoadError::TooLarge(text) => Self::TooLarge(text),
            LoadError::CompilerLimit(text) => Self::CompilerLimit(text),
            other => Self::Invalid(other.to_string()),
        }
    }
}

impl From<JobError> for LoadError {
    fn from(error: JobError) -> Self {
        let short = |text: String| format!("{text:.MAX_TEXT$}");
        match error {
            JobError::Invalid(text) => Self::Invalid(short(text)),
            JobError::Unlinkable { import, reason } => {
                Self::Unlinkable { import: short(import), reason: short(reason) }
            }
            JobError::NothingToRun { is_module } => {
                Self::NothingToRun(if is_module { "module" } else { "component" })
            }
            JobError::TooLarge(text) => Self::TooLarge(short(text)),
            JobError::CompilerLimit(text) => Self::CompilerLimit(short(text)),
        }
    }
}

/// The key and the code of a [`Tag::PutFunction`].
pub fn split_entry(entry: &[u8]) -> io::Result<(&[u8], &[u8])> {
    entry
        .split_first()
        .and_then(|(length, rest)| rest.split_at_checked((*length).into()))
        .ok_or_else(malformed)
}

fn malformed() -> io::Error {
    io::Error::other("it has sent a malformed message")
}

/// Whether `error` means that the other side has closed the socket.
pub fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset)
}

/// One end of the socket. After the deadline, all calls fail.
pub struct Channel {
    socket: UnixStream,
    deadline: Option<Instant>,
    /// The process at the other end, if calls are to fail when it hangs.
    peer: Option<u32>,
    /// Makes calls fail before their deadline.
    cancelled: Option<CancellationToken>,
}

impl Channel {
    pub fn new(socket: UnixStream, deadline: Option<Instant>, peer: Option<u32>) -> Self {
        Self { socket, deadline, peer, cancelled: None }
    }

    pub fn cancelled_by(self, cancelled: Option<CancellationToken>) -> Self {
        Self { cancelled, ..self }
    }

    /// Sends one message, whose content is `parts` joined.
    pub fn send(&mut self, tag: Tag, parts: &[&[u8]]) -> io::Result<()> {
        let length =
            u32::try_from(parts.iter().map(|part| part.len()).sum::<usize>()).map_err(io::Error::other)?;
        let [a, b, c, d] = length.to_le_bytes();
        self.write_all(&[tag as u8, a, b, c, d])?;
        parts.iter().try_for_each(|part| self.write_all(part))
    }

    pub fn receive(&mut self, max_bytes: u64) -> io::Result<(Tag, Vec<u8>)> {
        let mut head = [0; 5];
        self.read_exact(&mut head)?;
        let [tag, length @ ..] = head;
        let tag = TAGS.into_iter().find(|known| *known as u8 == tag);
        let tag = tag.ok_or_else(|| io::Error::other("it has sent an unknown message"))?;
        let length = u32::from_le_bytes(length);
        if u64::from(length) > max_bytes {
            return Err(io::Error::other(format!("it has sent {length} bytes, and {max_bytes} are allowed")));
        }
        let mut content = vec![0; length as usize];
        self.read_exact(&mut content)?;
        Ok((tag, content))
    }

    /// Makes one call on the socket, in the time that is left.
    fn timed<T>(
        &mut self,
        set_timeout: fn(&UnixStream, Option<std::time::Duration>) -> io::Result<()>,
        mut call: impl FnMut(&mut UnixStream) -> io::Result<T>,
    ) -> io::Result<T> {
        let Some(deadline) = self.deadline else { return call(&mut self.socket) };
        set_timeout(&self.socket, Some(TICK))?;
        let mut detector = self.peer.map(HangDetector::new);
        while Instant::now() < deadline {
            if self.cancelled.as_ref().is_some_and(CancellationToken::is_cancelled) {
                return Err(io::Error::other("its job was cancelled"));
            }
            match call(&mut self.socket) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return result,
            }
            // A compiler may compute for minutes without sending a message. Its CPU time has a limit.
            if let Some(hang) =
                detector.as_mut().and_then(HangDetector::tick).filter(|hang| *hang != Hang::Silent)
            {
                return Err(io::Error::new(ErrorKind::TimedOut, hang.to_string()));
            }
        }
        Err(io::Error::new(ErrorKind::TimedOut, "it has not finished in time"))
    }
}

impl Read for Channel {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.timed(UnixStream::set_read_timeout, |socket| socket.read(buffer))
    }
}

impl Write for Channel {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.timed(UnixStream::set_write_timeout, |socket| socket.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
