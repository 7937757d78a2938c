//! The connection between a runtime and the keeper of its sockets.
//!
//! The keeper sends its list first. The runtime then sends its own, and each change. A message is an address as text, padded with
//! zeros, with or without a descriptor. One without an address ends a list. Both sides may be of different versions, so this format must
//! not change.

use std::{
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    net::SocketAddr,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use socket2::Socket;
use tokio::{io::Interest, net::UnixStream};

/// The length of each message in bytes. The kernel never splits a write this small.
const LENGTH: usize = 64;

pub(super) struct Link(UnixStream);

pub(super) enum Message {
    Open(SocketAddr, Socket),
    Closed(SocketAddr),
    EndOfList,
}

impl Link {
    /// # Errors
    /// The peer is a process of another user.
    pub(super) fn new(stream: UnixStream) -> io::Result<Self> {
        if stream.peer_cred()?.uid() != rustix::process::geteuid().as_raw() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(Self(stream))
    }

    pub(super) async fn send_open(&self, address: SocketAddr, socket: &impl AsFd) -> io::Result<()> {
        self.send(&address.to_string(), &[socket.as_fd()]).await
    }

    pub(super) async fn send_closed(&self, address: SocketAddr) -> io::Result<()> {
        self.send(&address.to_string(), &[]).await
    }

    pub(super) async fn send_end(&self) -> io::Result<()> {
        self.send("", &[]).await
    }

    async fn send(&self, text: &str, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let message = format!("{text:\0<LENGTH$}");
        let send = || -> io::Result<()> {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut control = SendAncillaryBuffer::new(&mut space);
            if !descriptors.is_empty() {
                control.push(SendAncillaryMessage::ScmRights(descriptors));
            }
            sendmsg(&self.0, &[IoSlice::new(message.as_bytes())], &mut control, SendFlags::NOSIGNAL)?;
            Ok(())
        };
        self.0.async_io(Interest::WRITABLE, send).await
    }

    /// The next message. A socket for which this process has no descriptor left counts as closed. Safe to cancel.
    pub(super) async fn receive(&self) -> io::Result<Message> {
        let mut message = [0; LENGTH];
        let receive = || -> io::Result<(usize, Option<OwnedFd>)> {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let buffers = &mut [IoSliceMut::new(&mut message)];
            let length = recvmsg(&self.0, buffers, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;
            let descriptor = control.drain().find_map(|ancillary| match ancillary {
                RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
                _ => None,
            });
            Ok((length, descriptor))
        };
        let (length, descriptor) = self.0.async_io(Interest::READABLE, receive).await?;
        if length != LENGTH {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let text = String::from_utf8_lossy(&message);
        let text = text.trim_end_matches('\0');
        if text.is_empty() {
            return Ok(Message::EndOfList);
        }
        let address = text.parse::<SocketAddr>().map_err(io::Error::other)?;
        Ok(descriptor.map_or(Message::Closed(address), |socket| Message::Open(address, socket.into())))
    }
}
