//! Blocking requests to the netlink protocols that `rtnetlink` does not speak.
//!
//! Nothing here logs a message, which may hold a private key.

use std::{
    fs::File,
    io::{self, Read as _, Write as _},
};

use rustix::net::{AddressFamily, Protocol, SocketFlags, SocketType, socket_with};

use crate::netlink::{HEADER_BYTES, messages};

const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
/// The kernel sends a list in datagrams of at most this size.
const BATCH_BYTES: usize = 32 << 10;

/// Opens a socket, which belongs to the network namespace of the calling thread.
pub fn open(protocol: Protocol) -> io::Result<File> {
    Ok(socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, Some(protocol))?.into())
}

/// Sends a netlink request. Returns the payloads of the responses before the final one.
pub fn request(mut socket: &File, kind: u16, flags: i32, payload: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let (length, flags) = ((HEADER_BYTES + payload.len()) as u32, (flags | libc::NLM_F_REQUEST) as u16);
    let message: [&[u8]; 5] =
        [&length.to_ne_bytes(), &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], payload];
    socket.write_all(&message.concat())?;
    let (mut batch, mut responses) = (vec![0; BATCH_BYTES], Vec::new());
    loop {
        let received = socket.read(&mut batch)?;
        for (kind, payload) in messages(&batch[..received]) {
            if matches!(kind, NLMSG_ERROR | NLMSG_DONE) {
                let code = payload.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code));
                return if code < 0 { Err(io::Error::from_raw_os_error(-code)) } else { Ok(responses) };
            }
            responses.push(payload.to_vec());
        }
    }
}
