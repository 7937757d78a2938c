//! The protocol between a container's clients and its monitor: one JSON line each way, with file descriptors attached.

use std::{
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
};

use rustix::io::retry_on_intr;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{ExitStatus, TerminalSize};

/// The maximum message size in bytes. Larger data is passed in files.
const MAX_MESSAGE: usize = 4096;
const MAX_FILES: usize = 3;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Starts the created container. The response is [`Reply::Done`].
    Start,
    /// The response is [`Reply::Exited`], once the container has exited.
    Wait,
    /// Carries a file descriptor for each stream that is true. The response is [`Reply::Done`]; after that, only the
    /// descriptors are used.
    Attach {
        stdin: bool,
        stdout: bool,
        stderr: bool,
    },
    Resize(TerminalSize),
    /// Reopens the log file after it was renamed.
    ReopenLog,
    /// Runs a process that is described in the file `name`.json of the container's directory. It uses the attached file
    /// descriptors, or a terminal that is sent to the socket `name`.sock. The responses are [`Reply::Done`] once it
    /// runs, then [`Reply::Exited`]. The process is killed when the connection closes.
    Exec {
        name: String,
        stdin: bool,
        terminal: bool,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    Exited(ExitStatus),
    /// The error message of the OCI runtime or the monitor.
    Failed(String),
}

/// Sends one line.
pub(crate) fn send(stream: impl AsFd, message: &impl Serialize, files: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_FILES))];
    let mut extra = SendAncillaryBuffer::new(&mut space);
    if !files.is_empty() && !extra.push(SendAncillaryMessage::ScmRights(files)) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "too many files"));
    }
    let sent = sendmsg(stream, &[IoSlice::new(&line)], &mut extra, SendFlags::NOSIGNAL)?;
    if sent < line.len() { Err(io::ErrorKind::WriteZero.into()) } else { Ok(()) }
}

/// Receives what one call of [`send`] sent.
pub(crate) fn receive<T: DeserializeOwned>(stream: &UnixStream) -> io::Result<(T, Vec<OwnedFd>)> {
    let mut line = [0; MAX_MESSAGE];
    let (length, files) = receive_bytes(stream, &mut line)?;
    Ok((serde_json::from_slice(&line[..length])?, files))
}

/// The terminal that an OCI runtime sends to a console socket.
pub(crate) fn receive_terminal(stream: &UnixStream) -> io::Result<OwnedFd> {
    let (_, files) = receive_bytes(stream, &mut [0; MAX_MESSAGE])?;
    files.into_iter().next().ok_or_else(|| io::Error::other("the OCI runtime sent no terminal"))
}

fn receive_bytes(stream: &UnixStream, bytes: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_FILES))];
    let mut extra = RecvAncillaryBuffer::new(&mut space);
    let received = retry_on_intr(|| {
        recvmsg(stream, &mut [IoSliceMut::new(bytes)], &mut extra, RecvFlags::CMSG_CLOEXEC)
    })?;
    let mut files = Vec::new();
    for message in extra.drain() {
        if let RecvAncillaryMessage::ScmRights(sent) = message {
            files.extend(sent);
        }
    }
    Ok((received.bytes, files))
}
