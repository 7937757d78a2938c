//! Tells the other hosts of a segment that an address has moved here: by gratuitous ARP (RFC 5227) for IPv4, and by
//! unsolicited neighbour advertisements (RFC 4861) for IPv6.
//!
//! Specifications:
//! - <https://www.rfc-editor.org/rfc/rfc5227>
//! - <https://www.rfc-editor.org/rfc/rfc4861#section-7.2.6>

use std::{
    io::{self, Read as _},
    net::{IpAddr, Ipv6Addr},
};

use socket2::{Domain, SockAddr, SockAddrStorage, SockFilter, Socket, Type};

const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;
const ICMPV6: u8 = 58;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// The bytes of a frame that are read. Announcements are shorter.
const FRAME_BYTES: usize = 128;
/// The most frames that are read at a time.
const MAX_FRAMES: usize = 1000;

/// A classic BPF program that passes the frames for broadcast and multicast addresses.
const ONLY_MULTICAST: [SockFilter; 4] = [
    SockFilter::new(0x30, 0, 0, 0), // Load the destination's first byte.
    SockFilter::new(0x45, 0, 1, 1), // Skip the next instruction unless its lowest bit is set.
    SockFilter::new(0x06, 0, 0, FRAME_BYTES as u32), // Accept.
    SockFilter::new(0x06, 0, 0, 0), // Drop.
];

/// Sends and receives the announcements of one address on one Ethernet interface.
pub struct Announcer {
    socket: Socket,
    address: IpAddr,
    hardware: [u8; 6],
}

impl Announcer {
    /// # Errors
    /// The process lacks `CAP_NET_RAW`, or the interface is gone.
    pub fn open(address: IpAddr, interface: u32, hardware: [u8; 6]) -> io::Result<Self> {
        let socket = Socket::new(Domain::PACKET, Type::RAW, None)?;
        socket.set_nonblocking(true)?;
        socket.attach_filter(&ONLY_MULTICAST)?;
        socket.bind(&link_address(interface, if address.is_ipv4() { ARP } else { IPV6 }))?;
        Ok(Self { socket, address, hardware })
    }

    pub fn announce(&self) -> io::Result<()> {
        self.socket.send(&announcement(self.address, self.hardware)).map(drop)
    }

    /// Whether another host has announced the address since the last call.
    pub fn has_heard_other_host(&self) -> bool {
        let (mut frame, mut has_heard) = ([0; FRAME_BYTES], false);
        for _ in 0..MAX_FRAMES {
            let Ok(length) = (&self.socket).read(&mut frame) else { break };
            has_heard |=
                announcer_of(&frame[..length], self.address).is_some_and(|sender| sender != self.hardware);
        }
        has_heard
    }
}

#[allow(unsafe_code, reason = "no library has a safe constructor for the address of a packet socket")]
fn link_address(interface: u32, protocol: u16) -> SockAddr {
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: `sockaddr_ll` is a socket address type, and valid when zeroed. Family and length are those of that type.
    unsafe {
        let address = storage.view_as::<libc::sockaddr_ll>();
        address.sll_family = libc::AF_PACKET as u16;
        address.sll_protocol = protocol.to_be();
        address.sll_ifindex = interface as i32;
        SockAddr::new(storage, size_of::<libc::sockaddr_ll>() as u32)
    }
}

/// The sender's MAC address, if `frame` is an [`announcement`] of `address`.
fn announcer_of(frame: &[u8], address: IpAddr) -> Option<[u8; 6]> {
    let sender = *frame.get(6..)?.first_chunk()?;
    frame.starts_with(&announcement(address, sender)).then_some(sender)
}

/// The Ethernet frame that maps `address` to the MAC address `hardware`.
fn announcement(address: IpAddr, hardware: [u8; 6]) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => {
            // Ethernet, IPv4, the lengths of their addresses, and the operation "request".
            let header = [0, 1, 0x08, 0, 6, 4, 0, 1];
            let ip = address.octets();
            [&[0xff; 6][..], &hardware, &ARP.to_be_bytes(), &header, &hardware, &ip, &[0; 6], &ip].concat()
        }
        IpAddr::V6(address) => {
            let (ip, all) = (address.octets(), ALL_NODES.octets());
            // Type 136 with the flag "override", the target, and the option with its link-layer address.
            let mut message = [&[136, 0, 0, 0, 0x20, 0, 0, 0][..], &ip, &[2, 1], &hardware].concat();
            let length = message.len() as u8;
            let sum = checksum(&[&ip[..], &all, &[0, 0, 0, length, 0, 0, 0, ICMPV6], &message].concat());
            message[2..4].copy_from_slice(&sum.to_be_bytes());
            // Receivers require a hop limit of 255.
            let header = [0x60, 0, 0, 0, 0, length, ICMPV6, 255];
            [&[0x33, 0x33, 0, 0, 0, 1][..], &hardware, &IPV6.to_be_bytes(), &header, &ip, &all, &message]
                .concat()
        }
    }
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let add = |sum: u16, word: &[u8; 2]| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    };
    !bytes.as_chunks().0.iter().fold(0, add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcements_are_recognised_with_padding_and_only_for_their_address() {
        let hardware = [2, 0, 0, 0, 0, 7];
        for pair in [["10.0.0.100", "10.0.0.101"], ["fd00::100", "fd00::101"]] {
            let [address, other] = pair.map(|address| address.parse().unwrap());
            let frame = [announcement(address, hardware), vec![0; 18]].concat();
            assert_eq!(announcer_of(&frame, address), Some(hardware));
            assert_eq!(announcer_of(&frame, other), None);
            assert_eq!(announcer_of(&frame[..9], address), None);
        }
    }
}
