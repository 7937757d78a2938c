//! Observes the kernel's nftables ruleset, which a firewall reload empties.

use std::{collections::BTreeSet, io};

use rustix::{
    io::Errno,
    net::{AddressFamily, SocketFlags, SocketType, bind, netlink, netlink::SocketAddrNetlink, socket_with},
};
use tokio::net::UdpSocket;

use crate::nft::nft;

/// The mask of the multicast group `NFNLGRP_NFTABLES` (`linux/netfilter/nfnetlink.h`).
const NFTABLES_GROUP: u32 = 1 << (7 - 1);
/// The message type `NFT_MSG_DELTABLE` in the subsystem `NFNL_SUBSYS_NFTABLES`.
const TABLE_DELETED: u16 = (10 << 8) | 2;
const HEADER_BYTES: usize = 16;
/// The kernel sends notifications in batches of at most this size.
const BATCH_BYTES: usize = 8192;

/// The nftables tables that exist.
pub struct Tables(BTreeSet<String>);

impl Tables {
    /// # Errors
    /// `nft` is missing, or this process may not use it.
    pub async fn list() -> io::Result<Self> {
        let text = nft("list tables\n").await?;
        Ok(Self(text.lines().filter_map(|line| line.strip_prefix("table ")).map(str::to_owned).collect()))
    }

    pub fn has(&self, family: &str, name: &str) -> bool {
        self.0.contains(&format!("{family} {name}"))
    }
}

/// A subscription to the deletions of nftables tables in this network namespace.
pub struct TableDeletions(UdpSocket);

impl TableDeletions {
    /// # Errors
    /// The process lacks `CAP_NET_ADMIN`, or the kernel has no nftables.
    pub fn subscribe() -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, Some(netlink::NETFILTER))?;
        bind(&socket, &SocketAddrNetlink::new(0, NFTABLES_GROUP))?;
        // tokio has no type for netlink, and this one receives from any datagram socket.
        Ok(Self(UdpSocket::from_std(socket.into())?))
    }

    /// Waits until a table may have been deleted, by any process. Consumes all notifications that have arrived.
    pub async fn next(&self) {
        let mut batch = vec![0; BATCH_BYTES];
        let mut is_deleted = false;
        while !is_deleted {
            if self.0.readable().await.is_err() {
                return;
            }
            loop {
                match self.0.try_recv(&mut batch) {
                    Ok(length) => is_deleted |= has_deletion(&batch[..length]),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    // A large transaction has overflowed the socket's buffer, so notifications are lost.
                    Err(error) if Errno::from_io_error(&error) == Some(Errno::NOBUFS) => is_deleted = true,
                    Err(_) => return,
                }
            }
        }
    }
}

/// Whether one of these netlink messages reports a deleted table.
fn has_deletion(mut messages: &[u8]) -> bool {
    while let Some(&[a, b, c, d, e, f]) = messages.first_chunk() {
        if u16::from_ne_bytes([e, f]) == TABLE_DELETED {
            return true;
        }
        let length = (u32::from_ne_bytes([a, b, c, d]) as usize).max(HEADER_BYTES);
        messages = messages.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    false
}
