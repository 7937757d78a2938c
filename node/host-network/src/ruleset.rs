//! Observes the kernel's nftables ruleset, which a firewall reload empties.

use std::{collections::BTreeMap, io};

use rustix::{
    io::Errno,
    net::{AddressFamily, SocketFlags, SocketType, bind, netlink, netlink::SocketAddrNetlink, socket_with},
};
use serde_json::Value;
use tokio::net::UdpSocket;

use crate::{netlink::messages, nft};

/// The mask of the multicast group `NFNLGRP_NFTABLES` (`linux/netfilter/nfnetlink.h`).
const NFTABLES_GROUP: u32 = 1 << (7 - 1);
/// The message type `NFT_MSG_DELTABLE` in the subsystem `NFNL_SUBSYS_NFTABLES`.
const TABLE_DELETED: u16 = (10 << 8) | 2;
/// The kernel sends notifications in batches of at most this size.
const BATCH_BYTES: usize = 8192;

/// The nftables tables that exist, each with its handle.
#[derive(Default)]
pub struct Tables(BTreeMap<String, u64>);

/// Identifies some tables, or their absence. A table that is deleted and made again has another handle, so this also
/// tells a table from the stale copy that a saved ruleset has restored.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TableHandles(Vec<Option<u64>>);

impl Tables {
    /// # Errors
    /// `nft` is missing, or this process may not use it.
    pub async fn list() -> io::Result<Self> {
        // Only JSON has the handles.
        let list: Value = serde_json::from_str(&nft::run(&["--json", "list", "tables"], "").await?)?;
        let table = |entry: &Value| {
            let table = entry.get("table")?;
            let name = format!("{} {}", table["family"].as_str()?, table["name"].as_str()?);
            Some((name, table["handle"].as_u64()?))
        };
        Ok(Self(list["nftables"].as_array().into_iter().flatten().filter_map(table).collect()))
    }

    pub fn has(&self, family: &str, name: &str) -> bool {
        self.0.contains_key(&format!("{family} {name}"))
    }

    /// The handles of the tables with these families and names.
    pub fn handles<'a>(&self, tables: impl Iterator<Item = (&'static str, &'a str)>) -> TableHandles {
        TableHandles(tables.map(|(family, name)| self.0.get(&format!("{family} {name}")).copied()).collect())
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
                    Ok(length) => {
                        is_deleted |= messages(&batch[..length]).any(|(kind, _)| kind == TABLE_DELETED);
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    // A large transaction has overflowed the socket's buffer, so notifications are lost.
                    Err(error) if Errno::from_io_error(&error) == Some(Errno::NOBUFS) => is_deleted = true,
                    Err(_) => return,
                }
            }
        }
    }
}
