//! Pipes and terminals for async code.

use std::{
    io::{self, ErrorKind},
    os::fd::OwnedFd,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use rustix::termios::{Winsize, tcsetwinsize};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf, unix::AsyncFd},
    net::unix::pipe,
};

use crate::{TerminalSize, system};

pub type Reader = Box<dyn AsyncRead + Send + Unpin>;
pub type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// The streams of a running container. Dropping them does not stop it.
///
/// Earlier output is in the log. If output is not read, the container blocks for ten seconds; then it continues without
/// this reader.
#[derive(Default)]
pub struct Attached {
    /// `None` also if the container takes no input.
    pub stdin: Option<Writer>,
    /// With a terminal, this carries stderr, too.
    pub stdout: Option<Reader>,
    pub stderr: Option<Reader>,
}

/// Creates a pipe with an async writing end.
pub(crate) fn input() -> io::Result<(OwnedFd, Writer)> {
    let (reader, writer) = io::pipe()?;
    Ok((reader.into(), Box::new(pipe::Sender::from_owned_fd(writer.into())?)))
}

pub(crate) fn output() -> io::Result<(Reader, OwnedFd)> {
    let (reader, writer) = io::pipe()?;
    Ok((Box::new(pipe::Receiver::from_owned_fd(reader.into())?), writer.into()))
}

/// The master side of a terminal. Its processes lose the terminal when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Terminal(Arc<AsyncFd<OwnedFd>>);

impl Terminal {
    pub(crate) fn new(file: OwnedFd) -> io::Result<Self> {
        rustix::io::ioctl_fionbio(&file, true)?;
        Ok(Self(Arc::new(system::register(file)?)))
    }

    pub fn resize(&self, size: TerminalSize) -> io::Result<()> {
        let size = Winsize { ws_row: size.height, ws_col: size.width, ws_xpixel: 0, ws_ypixel: 0 };
        Ok(tcsetwinsize(self.0.get_ref(), size)?)
    }
}

impl AsyncRead for Terminal {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let mut ready = ready!(self.0.poll_read_ready(context))?;
            let read =
                |file: &AsyncFd<OwnedFd>| Ok(rustix::io::read(file.get_ref(), buffer.initialize_unfilled())?);
            match ready.try_io(read) {
                Ok(Ok(length)) => {
                    buffer.advance(length);
                    return Poll::Ready(Ok(()));
                }
                // All processes in the terminal have exited.
                Ok(Err(error)) if error.raw_os_error() == Some(libc::EIO) => return Poll::Ready(Ok(())),
                Ok(Err(error)) if error.kind() == ErrorKind::Interrupted => (),
                Ok(Err(error)) => return Poll::Ready(Err(error)),
                Err(_would_block) => (),
            }
        }
    }
}

impl AsyncWrite for Terminal {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            let mut ready = ready!(self.0.poll_write_ready(context))?;
            match ready.try_io(|file| Ok(rustix::io::write(file.get_ref(), bytes)?)) {
                Ok(Err(error)) if error.kind() == ErrorKind::Interrupted => (),
                Ok(result) => return Poll::Ready(result),
                Err(_would_block) => (),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
