//! Blocks the packets of pods with NetworkPolicies while the nftables rules for these are missing.
//!
//! A firewall reload deletes all nftables tables, or replaces them with old copies. So the table for NetworkPolicies marks the
//! packets of the pods that it knows, and an XFRM policy for each of these pods blocks packets without the mark. Firewalls leave
//! XFRM policies alone, and these outlive the runtime. `ip xfrm policy` lists them.
//!
//! A table with the flag `owner` would survive a reload, too. But it ends with its process, and a saved ruleset that contains it
//! cannot be loaded. The layouts here are those of `linux/xfrm.h` on 64-bit hosts.

use std::{
    collections::BTreeSet,
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr},
};

use rustix::net::{AddressFamily, netlink};

use crate::blocking_netlink::{open, request};

const XFRM_MSG_DELPOLICY: u16 = 0x14;
const XFRM_MSG_GETPOLICY: u16 = 0x15;
const XFRM_MSG_UPDPOLICY: u16 = 0x19;
const XFRMA_MARK: u16 = 21;
const XFRM_POLICY_BLOCK: u8 = 1;
/// `XFRM_POLICY_IN` and `XFRM_POLICY_FWD`: packets for this host's sockets, and those that it forwards.
const DIRECTIONS: [u8; 2] = [0, 2];

/// The size of `xfrm_userpolicy_info`, and the offsets of its fields.
const INFO_BYTES: usize = 168;
const FAMILY: usize = 40;
const PRIORITY: usize = 152;
const DIRECTION: usize = 160;
const ACTION: usize = 161;
/// The size of `xfrm_userpolicy_id`, and the offset of its direction.
const ID_BYTES: usize = 64;
const ID_DIRECTION: usize = 60;

/// The address of a packet that belongs to the pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PacketEnd {
    Source,
    Destination,
}

/// The XFRM policies of one node.
#[derive(Debug, Clone, Copy)]
pub struct Interlock {
    /// Stored as the priority of the policies, which tells them from those of other nodes and programs.
    pub node: Ipv4Addr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct XfrmPolicy {
    end: PacketEnd,
    address: IpAddr,
    direction: u8,
}

impl PacketEnd {
    /// The bit of the packet mark which says that nftables has the rules for this end.
    pub const fn mark(self) -> u32 {
        match self {
            Self::Source => 0x1000_0000,
            Self::Destination => 0x2000_0000,
        }
    }

    /// The offsets of the address and of its prefix length in `xfrm_selector`.
    fn offsets(self) -> (usize, usize) {
        match self {
            Self::Source => (16, 43),
            Self::Destination => (0, 42),
        }
    }
}

impl Interlock {
    /// Blocks the unmarked packets of these pods, and of no others.
    ///
    /// # Errors
    /// The kernel lacks `CONFIG_XFRM_USER`, or the process `CAP_NET_ADMIN`.
    pub async fn set(self, pods: BTreeSet<(PacketEnd, IpAddr)>) -> io::Result<()> {
        // A socket belongs to the network namespace of the thread that opens it.
        let socket = open(netlink::XFRM)?;
        tokio::task::spawn_blocking(move || self.reconcile(&socket, &pods)).await?
    }

    fn reconcile(self, socket: &File, pods: &BTreeSet<(PacketEnd, IpAddr)>) -> io::Result<()> {
        let installed = self.installed(socket)?;
        let policies = |&(end, address): &(PacketEnd, IpAddr)| {
            DIRECTIONS.map(|direction| XfrmPolicy { end, address, direction })
        };
        let wanted: BTreeSet<_> = pods.iter().flat_map(policies).collect();
        for policy in wanted.difference(&installed) {
            let mut info = policy.encode(INFO_BYTES, DIRECTION);
            info[PRIORITY..][..4].copy_from_slice(&self.priority());
            info[ACTION] = XFRM_POLICY_BLOCK;
            request(socket, XFRM_MSG_UPDPOLICY, libc::NLM_F_ACK, &info)?;
        }
        for policy in installed.difference(&wanted) {
            match request(socket, XFRM_MSG_DELPOLICY, libc::NLM_F_ACK, &policy.encode(ID_BYTES, ID_DIRECTION))
            {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Whether the node has any policy, perhaps from an earlier process.
    pub fn is_set(self) -> bool {
        open(netlink::XFRM)
            .and_then(|socket| self.installed(&socket))
            .is_ok_and(|installed| !installed.is_empty())
    }

    fn installed(self, socket: &File) -> io::Result<BTreeSet<XfrmPolicy>> {
        let all = request(socket, XFRM_MSG_GETPOLICY, libc::NLM_F_DUMP, &[0; ID_BYTES])?;
        let infos = all.iter().filter_map(|message| message.first_chunk::<INFO_BYTES>());
        let own = infos.filter(|info| {
            info[ACTION] == XFRM_POLICY_BLOCK && info[PRIORITY..].starts_with(&self.priority())
        });
        Ok(own.filter_map(XfrmPolicy::decode).collect())
    }

    fn priority(self) -> [u8; 4] {
        self.node.to_bits().to_ne_bytes()
    }
}

impl XfrmPolicy {
    /// A structure of `size` bytes that begins with the selector, followed by the attribute for the mark.
    fn encode(self, size: usize, direction_offset: usize) -> Vec<u8> {
        let (family, octets) = match self.address {
            IpAddr::V4(address) => (AddressFamily::INET, address.octets().to_vec()),
            IpAddr::V6(address) => (AddressFamily::INET6, address.octets().to_vec()),
        };
        let (mut bytes, (address, prefix)) = (vec![0; size], self.end.offsets());
        bytes[address..][..octets.len()].copy_from_slice(&octets);
        bytes[prefix] = 8 * octets.len() as u8;
        bytes[FAMILY..][..2].copy_from_slice(&family.as_raw().to_ne_bytes());
        bytes[direction_offset] = self.direction;
        // The attribute's length and type, then the mark's value and mask.
        bytes.extend([12, XFRMA_MARK].into_iter().flat_map(u16::to_ne_bytes));
        bytes.extend([0, self.end.mark()].into_iter().flat_map(u32::to_ne_bytes));
        bytes
    }

    fn decode(info: &[u8; INFO_BYTES]) -> Option<Self> {
        [PacketEnd::Source, PacketEnd::Destination].into_iter().find_map(|end| {
            let (address, prefix) = end.offsets();
            let address = match info[prefix] {
                32 => IpAddr::from(*info[address..].first_chunk::<4>()?),
                128 => IpAddr::from(*info[address..].first_chunk::<16>()?),
                _ => return None,
            };
            Some(Self { end, address, direction: info[DIRECTION] })
        })
    }
}
