//! Lists and resets TCP sockets, whichever process has them, as `ss --kill` does. See sock_diag(7).

use std::{
    collections::BTreeSet,
    io::{self, Read as _},
    net::IpAddr,
};

use socket2::{Domain, Socket, Type};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCK_DESTROY: u16 = 21;
/// The bytes of `nlmsghdr`.
const HEADER: usize = 16;
/// The bytes of `inet_diag_sockid`.
const ID: usize = 48;

// The kernel's numbers of TCP states.
const ESTABLISHED: u8 = 1;
const SYN_SENT: u8 = 2;
const FIN_WAIT1: u8 = 4;
const FIN_WAIT2: u8 = 5;
const CLOSE_WAIT: u8 = 8;
const LAST_ACK: u8 = 9;
const LISTEN: u8 = 10;
const CLOSING: u8 = 11;
const STATES: [u8; 8] = [ESTABLISHED, SYN_SENT, FIN_WAIT1, FIN_WAIT2, CLOSE_WAIT, LAST_ACK, LISTEN, CLOSING];

/// A snapshot of TCP sockets in this thread's network namespace. All methods block.
pub struct TcpSockets {
    netlink: Socket,
    sockets: Vec<TcpSocket>,
}

struct TcpSocket {
    family: u8,
    state: u8,
    id: [u8; ID],
    address: IpAddr,
    port: u16,
    peer: IpAddr,
    /// Whether a process has the socket open.
    is_open: bool,
}

impl TcpSockets {
    /// The sockets whose local address is one of `addresses`.
    pub fn bound_to(addresses: &[IpAddr]) -> io::Result<Self> {
        let netlink =
            Socket::new(Domain::from(libc::AF_NETLINK), Type::DGRAM, Some(libc::NETLINK_SOCK_DIAG.into()))?;
        let mut sockets = Vec::new();
        for family in [libc::AF_INET, libc::AF_INET6] {
            netlink.send(&request(SOCK_DIAG_BY_FAMILY, libc::NLM_F_DUMP, family as u8, &[0; ID]))?;
            read_response(&netlink, |message| {
                sockets
                    .extend(TcpSocket::parse(message).filter(|socket| addresses.contains(&socket.address)));
            })?;
        }
        Ok(Self { netlink, sockets })
    }

    pub fn listening_ports(&self) -> BTreeSet<u16> {
        self.sockets.iter().filter(|socket| socket.state == LISTEN).map(|socket| socket.port).collect()
    }

    /// Whether a client of `port` may still wait for bytes.
    pub fn has_clients(&self, port: u16) -> bool {
        let is_in_use = |state| matches!(state, ESTABLISHED | CLOSE_WAIT | FIN_WAIT1);
        self.sockets.iter().any(|socket| socket.port == port && is_in_use(socket.state))
    }

    /// Whether a closed connection has bytes that its peer has not acknowledged.
    pub fn are_closing(&self) -> bool {
        self.sockets.iter().any(|socket| matches!(socket.state, FIN_WAIT1 | LAST_ACK | CLOSING))
    }

    /// Resets the connections that have not been closed in good order. Listeners stay.
    ///
    /// # Errors
    /// The process lacks `CAP_NET_ADMIN`, or the kernel `CONFIG_INET_DIAG_DESTROY`.
    pub fn reset_connections(&self) -> io::Result<()> {
        let listening = self.listening_ports();
        // A client on this host has the address that it connects to. It is to see its server's reset, or its last bytes.
        let is_local_client =
            |socket: &TcpSocket| socket.peer == socket.address && !listening.contains(&socket.port);
        let is_connected = |socket: &&TcpSocket| match socket.state {
            LISTEN => false,
            FIN_WAIT2 => socket.is_open,
            CLOSE_WAIT => !is_local_client(socket),
            _ => true,
        };
        let mut connected: Vec<_> = self.sockets.iter().filter(is_connected).collect();
        connected.sort_by_key(|socket| is_local_client(socket));
        for socket in connected {
            self.netlink.send(&request(SOCK_DESTROY, libc::NLM_F_ACK, socket.family, &socket.id))?;
            match read_response(&self.netlink, |_| {}) {
                // The socket has been closed meanwhile.
                Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESTALE)) => {}
                result => result?,
            }
        }
        Ok(())
    }
}

impl TcpSocket {
    /// Parses an `inet_diag_msg`.
    fn parse(message: &[u8]) -> Option<Self> {
        let [family, state] = field::<2>(message, 0)?;
        let id: [u8; ID] = field(message, 4)?;
        let address_at = |offset| match i32::from(family) {
            libc::AF_INET => field::<4>(&id, offset).map(IpAddr::from),
            _ => field::<16>(&id, offset).map(|bytes| IpAddr::from(bytes).to_canonical()),
        };
        let (address, peer) = (address_at(4)?, address_at(20)?);
        let (port, inode) = (u16::from_be_bytes(field(&id, 0)?), u32::from_ne_bytes(field(message, 68)?));
        Some(Self { family, state, id, address, port, peer, is_open: inode != 0 })
    }
}

/// A netlink message with an `inet_diag_req_v2`.
fn request(kind: u16, flags: i32, family: u8, id: &[u8; ID]) -> Vec<u8> {
    let states: u32 = STATES.iter().map(|state| 1_u32 << state).sum();
    let mut message = Vec::from(((HEADER + 8 + ID) as u32).to_ne_bytes());
    message.extend(kind.to_ne_bytes());
    message.extend(((libc::NLM_F_REQUEST | flags) as u16).to_ne_bytes());
    message.extend([0; 8]); // The sequence number and the sender.
    message.extend([family, libc::IPPROTO_TCP as u8, 0, 0]);
    message.extend(states.to_ne_bytes());
    message.extend(id);
    message
}

/// Passes the payload of each message to `handle`, up to the end of a dump or an acknowledgement.
fn read_response(mut netlink: &Socket, mut handle: impl FnMut(&[u8])) -> io::Result<()> {
    // The kernel sends no larger datagrams.
    let mut buffer = vec![0; 32 << 10];
    loop {
        let length = netlink.read(&mut buffer)?;
        let mut rest = &buffer[..length];
        while let (Some(length), Some(kind)) = (field(rest, 0), field(rest, 4)) {
            let length = u32::from_ne_bytes(length) as usize;
            let payload = rest.get(HEADER..length).ok_or(io::ErrorKind::InvalidData)?;
            if matches!(i32::from(u16::from_ne_bytes(kind)), libc::NLMSG_DONE | libc::NLMSG_ERROR) {
                let code = field(payload, 0).map_or(0, i32::from_ne_bytes);
                return if code < 0 { Err(io::Error::from_raw_os_error(-code)) } else { Ok(()) };
            }
            handle(payload);
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}
