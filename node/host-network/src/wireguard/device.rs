//! Reads and writes the keys and peers of a WireGuard interface, by generic netlink. The numbers are those of
//! `linux/wireguard.h`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr},
    time::{Duration, SystemTime},
};

use ipnet::IpNet;
use netlink_packet_core::{
    DefaultNla, Emitable, NLA_F_NESTED, NlasIterator, ParseableParametrized as _, parse_ip,
};
use netlink_packet_generic::{GenlCtrlAttr, GenlCtrlCmd, GenlCtrlMessage, GenlHeader, GenlMessage};
use rustix::net::{AddressFamily, netlink};

use super::{PrivateKey, PublicKey, WIREGUARD_PORT};
use crate::blocking_netlink::{open, request};

const GET_DEVICE: GenlHeader = GenlHeader { cmd: 0, version: 1 };
const SET_DEVICE: GenlHeader = GenlHeader { cmd: 1, version: 1 };
const DEVICE_IFINDEX: u16 = 1;
const DEVICE_PRIVATE_KEY: u16 = 3;
const DEVICE_PUBLIC_KEY: u16 = 4;
const DEVICE_LISTEN_PORT: u16 = 6;
const DEVICE_PEERS: u16 = 8;
const PEER_PUBLIC_KEY: u16 = 1;
const PEER_FLAGS: u16 = 3;
const PEER_ENDPOINT: u16 = 4;
const PEER_KEEPALIVE: u16 = 5;
const PEER_LAST_HANDSHAKE: u16 = 6;
const PEER_ALLOWED_IPS: u16 = 9;
const RANGE_FAMILY: u16 = 1;
const RANGE_ADDRESS: u16 = 2;
const RANGE_PREFIX: u16 = 3;
const REMOVE_PEER: u32 = 1;
const REPLACE_ALLOWED_IPS: u32 = 2;

/// With an interval, the kernel starts the handshake with a new peer at once.
const KEEPALIVE_SECONDS: u16 = 25;
/// WireGuard discards the keys of a session at this age.
const SESSION_LIFETIME: Duration = Duration::from_mins(3);

/// A connection to the WireGuard of the kernel, in one network namespace. Its requests block.
pub struct Control {
    socket: File,
    family: u16,
}

/// Another node, as WireGuard should know it.
pub struct WantedPeer {
    pub address: Ipv4Addr,
    /// The source addresses that the peer may use, and the destinations that it gets.
    pub ranges: BTreeSet<IpNet>,
}

/// The state of an interface in the kernel.
#[derive(Default)]
pub struct Device {
    key: Option<PublicKey>,
    pub peers: BTreeMap<PublicKey, KnownPeer>,
}

/// The state of a peer in the kernel.
#[derive(Default)]
pub struct KnownPeer {
    pub ranges: BTreeSet<IpNet>,
    /// Whether the last handshake is recent enough for packets to pass.
    pub has_session: bool,
}

impl Control {
    /// Connects for this thread's namespace, which makes the kernel load its module. `None` if it has no WireGuard.
    pub fn open() -> io::Result<Option<Self>> {
        let (socket, controller) = (open(netlink::GENERIC)?, GenlCtrlMessage::FAMILY_ID);
        let query =
            GenlCtrlMessage::new(GenlCtrlCmd::GetFamily, vec![GenlCtrlAttr::FamilyName("wireguard".into())]);
        let query = encode(&GenlMessage::from_payload(query));
        let responses = match request(&socket, controller, libc::NLM_F_ACK, &query) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            responses => responses?,
        };
        let family = responses.iter().find_map(|response| {
            let message = GenlMessage::<GenlCtrlMessage>::parse_with_param(&response[..], controller);
            message.ok()?.payload.target_family_id()
        });
        Ok(Some(Self { socket, family: family.ok_or(io::ErrorKind::InvalidData)? }))
    }

    /// Reads the interface with this index.
    pub fn read(&self, interface: u32) -> io::Result<Device> {
        let mut device = Device::default();
        // A long list of peers takes several messages.
        for message in self.send(GET_DEVICE, libc::NLM_F_DUMP, interface, Vec::new())? {
            let attributes = message.get(GenlHeader::LEN..).unwrap_or_default();
            device.key = device.key.or(key_in(attributes, DEVICE_PUBLIC_KEY));
            for peer in list_in(attributes, DEVICE_PEERS) {
                let Some(key) = key_in(peer, PEER_PUBLIC_KEY) else { continue };
                let known = device.peers.entry(key).or_default();
                known.ranges.extend(list_in(peer, PEER_ALLOWED_IPS).filter_map(decode_range));
                known.has_session |= handshake_age(peer).is_some_and(|age| age < SESSION_LIFETIME);
            }
        }
        Ok(device)
    }

    /// Gives the interface this key and exactly these peers. Sessions go on unless one of their keys changes.
    pub fn reconcile(
        &self,
        interface: u32,
        key: &PrivateKey,
        peers: &BTreeMap<PublicKey, WantedPeer>,
    ) -> io::Result<()> {
        let set = |attributes| self.send(SET_DEVICE, libc::NLM_F_ACK, interface, attributes).map(drop);
        let set_peer = |key: &PublicKey, mut attributes: Vec<DefaultNla>| {
            attributes.push(attribute(PEER_PUBLIC_KEY, key.0));
            set(vec![nested(DEVICE_PEERS, vec![nested(0, attributes)])])
        };
        let device = self.read(interface)?;
        let mut settings = vec![attribute(DEVICE_LISTEN_PORT, WIREGUARD_PORT.to_ne_bytes())];
        if device.key != Some(key.public_key()) {
            settings.push(attribute(DEVICE_PRIVATE_KEY, key.0.to_bytes()));
        }
        set(settings)?;
        for key in device.peers.keys().filter(|key| !peers.contains_key(key)) {
            set_peer(key, vec![attribute(PEER_FLAGS, REMOVE_PEER.to_ne_bytes())])?;
        }
        for (key, peer) in peers {
            let (known, mut changes) = (device.peers.get(key), Vec::new());
            if known.is_none_or(|known| known.ranges != peer.ranges) {
                changes.push(attribute(PEER_FLAGS, REPLACE_ALLOWED_IPS.to_ne_bytes()));
                changes.push(nested(PEER_ALLOWED_IPS, peer.ranges.iter().map(encode_range).collect()));
            }
            // In a session, the kernel follows the source of the peer's packets. Behind NAT, only that address works.
            if known.is_none_or(|known| !known.has_session) {
                changes.push(attribute(PEER_ENDPOINT, socket_address(peer.address)));
                changes.push(attribute(PEER_KEEPALIVE, KEEPALIVE_SECONDS.to_ne_bytes()));
            }
            if !changes.is_empty() {
                set_peer(key, changes)?;
            }
        }
        Ok(())
    }

    fn send(
        &self,
        header: GenlHeader,
        flags: i32,
        interface: u32,
        mut attributes: Vec<DefaultNla>,
    ) -> io::Result<Vec<Vec<u8>>> {
        attributes.push(attribute(DEVICE_IFINDEX, interface.to_ne_bytes()));
        request(&self.socket, self.family, flags, &[encode(&header), encode(&attributes)].concat())
    }
}

fn encode(value: &impl Emitable) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.emit(&mut bytes).expect("a request has one peer at most, so it is far below netlink's limits");
    bytes
}

fn attribute(kind: u16, value: impl Into<Vec<u8>>) -> DefaultNla {
    DefaultNla::new(kind, value.into())
}

fn nested(kind: u16, attributes: Vec<DefaultNla>) -> DefaultNla {
    attribute(kind | NLA_F_NESTED, encode(&attributes))
}

/// The `sockaddr_in` of a node's WireGuard port.
fn socket_address(address: Ipv4Addr) -> Vec<u8> {
    let family = AddressFamily::INET.as_raw().to_ne_bytes();
    [&family[..], &WIREGUARD_PORT.to_be_bytes(), &address.octets(), &[0; 8]].concat()
}

fn encode_range(range: &IpNet) -> DefaultNla {
    let (family, octets) = match range.network() {
        IpAddr::V4(address) => (AddressFamily::INET, address.octets().to_vec()),
        IpAddr::V6(address) => (AddressFamily::INET6, address.octets().to_vec()),
    };
    let family = attribute(RANGE_FAMILY, family.as_raw().to_ne_bytes());
    nested(0, vec![family, attribute(RANGE_ADDRESS, octets), attribute(RANGE_PREFIX, [range.prefix_len()])])
}

fn decode_range(range: &[u8]) -> Option<IpNet> {
    IpNet::new(parse_ip(value_in(range, RANGE_ADDRESS)?).ok()?, *value_in(range, RANGE_PREFIX)?.first()?).ok()
}

/// The time since the peer's last handshake, or since 1970 if it has had none.
fn handshake_age(peer: &[u8]) -> Option<Duration> {
    let seconds = u64::from_ne_bytes(*value_in(peer, PEER_LAST_HANDSHAKE)?.first_chunk()?);
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds))?.elapsed().ok()
}

fn key_in(attributes: &[u8], kind: u16) -> Option<PublicKey> {
    value_in(attributes, kind)?.try_into().ok().map(PublicKey)
}

fn value_in(attributes: &[u8], kind: u16) -> Option<&[u8]> {
    NlasIterator::new(attributes).ok()?.find(|found| found.kind_bare() == kind).map(|found| found.value())
}

/// The entries of a nested attribute that is a list.
fn list_in(attributes: &[u8], kind: u16) -> impl Iterator<Item = &[u8]> {
    let list = value_in(attributes, kind).and_then(|list| NlasIterator::new(list).ok());
    list.into_iter().flatten().map(|entry| entry.value())
}
