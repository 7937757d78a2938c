//! The requests to the kernel that pods and tunnels need: interfaces, addresses, neighbours, routes.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::{AsFd as _, AsRawFd as _},
};

use futures::{FutureExt as _, Stream, TryStreamExt as _};
use ipnet::{IpNet, Ipv6Net};
use rtnetlink::{
    AddressMessageBuilder, Handle, LinkGetRequest, LinkMessageBuilder, LinkUnspec, LinkVeth, LinkVxlan,
    LinkWireguard, NeighbourMessageBuilder, RouteMessageBuilder,
    packet_route::{
        AddressFamily,
        address::{AddressAttribute, AddressHeaderFlags, AddressMessage},
        link::{InfoData, InfoKind, InfoVeth, InfoVxlan, LinkAttribute, LinkInfo, LinkMessage},
        neighbour::{NeighbourFlags, NeighbourState},
        route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteScope, RouteType},
    },
};
use tokio_util::task::AbortOnDropHandle;

use crate::{Namespace, NetworkError};

/// The routing table `local`, which the kernel reads first.
const LOCAL: u32 = 255;
/// Marks the routes to other hosts, so that the next process recognises them. No routing daemon uses this number.
const TO_HOSTS: RouteProtocol = RouteProtocol::Other(110);
/// The metric of fallback routes. Other routes have 0, or 1024 for IPv6.
const LAST: u32 = 65_536;
/// The port of VXLAN (RFC 7348). The kernel's default is an older one.
pub const VXLAN_PORT: u16 = 4789;
/// The size of a netlink message's header.
pub const HEADER_BYTES: usize = 16;
/// The attempts at a list that changes while the kernel sends it.
const DUMP_ATTEMPTS: usize = 10;
const EXISTS: i32 = -17;
const NO_DEVICE: i32 = -19;
const NO_SUCH: i32 = -3;

/// A netlink connection for one network namespace.
pub struct Netlink {
    handle: Handle,
    /// The task that reads and writes the socket. If it fails, each request gets its error.
    _connection: AbortOnDropHandle<()>,
}

/// A network interface.
pub struct Interface {
    pub index: u32,
    /// The MAC address. Empty for interfaces without one, such as VPNs.
    pub hardware_address: Vec<u8>,
    pub mtu: u32,
    /// Set if the interface is a VXLAN tunnel.
    pub tunnel: Option<Tunnel>,
    pub is_wireguard: bool,
}

/// An address of an interface.
pub struct InterfaceAddress {
    /// The index of the interface.
    pub interface: u32,
    /// The address, with the prefix length of its subnet.
    pub network: IpNet,
    /// The time until the kernel removes the address; `u32::MAX` for never.
    pub valid_seconds: u32,
}

/// A VXLAN tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tunnel {
    /// The VNI. Packets with another VNI are not accepted.
    pub number: u32,
    /// This host's end of the tunnel.
    pub address: Ipv4Addr,
}

/// A route to a range of pods on another host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostRoute {
    pub range: IpNet,
    /// `None` for the fallback route, which applies when the kernel has removed the main route with its interface.
    pub hop: Option<Hop>,
}

/// The next hop on the route to another host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hop {
    /// The next hop, of the same family as the range.
    pub gateway: IpAddr,
    /// The index of the interface.
    pub interface: u32,
}

impl HostRoute {
    /// `RANGE via GATEWAY dev INTERFACE onlink table local`, or `unreachable RANGE metric LAST table local`
    fn message(&self) -> RouteMessage {
        let route = RouteMessageBuilder::<IpAddr>::new_static()
            .destination_prefix(self.range.network(), self.range.prefix_len());
        let route = match self.hop {
            Some(Hop { gateway, interface }) => route.gateway(gateway).output_interface(interface).onlink(),
            None => route.kind(RouteType::Unreachable).priority(LAST),
        };
        route.protocol(TO_HOSTS).table_id(LOCAL).build()
    }

    /// Parses one of Naru's routes to other hosts. `None` for any other route.
    fn read(message: &RouteMessage) -> Option<Self> {
        let header = &message.header;
        if header.protocol != TO_HOSTS || u32::from(header.table) != LOCAL {
            return None;
        }
        let (mut destination, mut gateway, mut interface) = (None, None, None);
        for attribute in &message.attributes {
            match attribute {
                RouteAttribute::Destination(address) => destination = ip_address(address),
                RouteAttribute::Gateway(address) => gateway = ip_address(address),
                RouteAttribute::Oif(index) => interface = Some(*index),
                _ => {}
            }
        }
        let range = IpNet::new(destination?, header.destination_prefix_length).ok()?;
        if header.kind == RouteType::Unreachable {
            return Some(Self { range, hop: None });
        }
        Some(Self { range, hop: Some(Hop { gateway: gateway?, interface: interface? }) })
    }
}

impl Netlink {
    /// Opens a connection for this thread's namespace. Must be called in a tokio runtime.
    pub fn open() -> Result<Self, NetworkError> {
        let (connection, handle, _) = rtnetlink::new_connection()
            .map_err(NetworkError::io("cannot speak to the kernel about its network"))?;
        Ok(Self { handle, _connection: AbortOnDropHandle::new(tokio::spawn(connection.map(drop))) })
    }

    /// Opens a connection for `namespace`.
    pub fn inside(namespace: &Namespace) -> Result<Self, NetworkError> {
        namespace.within(Self::open).map_err(NetworkError::io("cannot enter a pod's network namespace"))?
    }

    /// The interface `name`, if there is one.
    pub async fn find(&self, name: &str) -> Result<Option<Interface>, NetworkError> {
        let request = self.handle.link().dump().match_name(name);
        find(request).await.map_err(failed(format!("cannot look for the interface {name}")))
    }

    /// The interface that has this address.
    pub async fn find_by_address(&self, address: Ipv4Addr) -> Result<Interface, NetworkError> {
        let failed = || failed(format!("cannot look for the interface with the address {address}"));
        let found = self.address_messages().await?;
        let own = AddressAttribute::Local(address.into());
        let interface = match found.iter().find(|message| message.attributes.contains(&own)) {
            Some(message) => self.find_by_index(message.header.index).await.map_err(failed())?,
            None => None,
        };
        interface.ok_or_else(|| NetworkError::Io {
            action: format!("no interface of this host has the address {address}"),
            source: std::io::ErrorKind::AddrNotAvailable.into(),
        })
    }

    /// The addresses of all interfaces.
    pub async fn addresses(&self) -> Result<Vec<IpAddr>, NetworkError> {
        let found = self.address_messages().await?;
        let attributes = found.into_iter().flat_map(|message| message.attributes);
        // On a point-to-point link, `Address` is the peer's address.
        let own = attributes.filter_map(|attribute| match attribute {
            AddressAttribute::Local(address) => Some(address),
            _ => None,
        });
        Ok(own.collect())
    }

    async fn address_messages(&self) -> Result<Vec<AddressMessage>, NetworkError> {
        let found = dump(|| self.handle.address().dump().execute()).await;
        found.map_err(failed("cannot list this host's addresses"))
    }

    async fn routes(&self, family: AddressFamily) -> Result<Vec<RouteMessage>, NetworkError> {
        let found = dump(|| self.handle.route().dump().match_family(family).execute()).await;
        found.map_err(failed("cannot list the routes"))
    }

    pub async fn find_by_index(&self, index: u32) -> Result<Option<Interface>, rtnetlink::Error> {
        find(self.handle.link().dump().match_ifindex(index)).await
    }

    /// The interface on which `address` is on-link. Excludes VPNs, because most carry only their configured addresses.
    pub async fn segment_of(&self, address: Ipv4Addr) -> Option<u32> {
        let query = RouteMessageBuilder::<Ipv4Addr>::new().destination_prefix(address, 32).build();
        let mut found = std::pin::pin!(self.handle.route().lookup(query).ok()?.execute());
        let index = direct_interface(&found.try_next().await.ok()??)?;
        let interface = self.find_by_index(index).await.ok()??;
        (!interface.hardware_address.is_empty()).then_some(index)
    }

    async fn get(&self, name: &str) -> Result<Interface, NetworkError> {
        let source = std::io::Error::from(std::io::ErrorKind::NotFound);
        let action = || format!("there is no interface {name}");
        self.find(name).await?.ok_or_else(|| NetworkError::Io { action: action(), source })
    }

    /// Brings an interface up.
    pub async fn set_up(&self, name: &str) -> Result<Interface, NetworkError> {
        let interface = self.get(name).await?;
        let message = LinkUnspec::new_with_ifindex(interface.index).up().build();
        let done = self.handle.link().set(message).execute().await;
        done.map_err(failed(format!("cannot switch the interface {name} on")))?;
        Ok(interface)
    }

    /// Creates a veth pair: `name` here, `peer` in `namespace`. Without `mtu`, both use the kernel's default.
    pub async fn add_veth(
        &self,
        name: &str,
        peer: &str,
        namespace: &Namespace,
        mtu: Option<u32>,
    ) -> Result<(), NetworkError> {
        let mut inner = LinkMessageBuilder::<LinkUnspec>::new()
            .name(peer)
            .address(random_hardware_address())
            .setns_by_fd(namespace.as_fd().as_raw_fd());
        let mut outer = LinkVeth::new(name, peer).address(random_hardware_address());
        if let Some(mtu) = mtu {
            (inner, outer) = (inner.mtu(mtu), outer.mtu(mtu));
        }
        let message = outer.set_info_data(InfoData::Veth(vec![InfoVeth::Peer(inner.build())])).build();
        let done = self.handle.link().add(message).execute().await;
        done.map_err(failed(format!("cannot make the interface {name}")))
    }

    /// Creates the tunnel `name`, without MAC learning: [`Self::add_tunnel_end`] adds the remote ends.
    pub async fn add_tunnel(&self, name: &str, tunnel: Tunnel, hardware: &[u8]) -> Result<(), NetworkError> {
        let message = LinkVxlan::new(name, tunnel.number)
            .port(VXLAN_PORT)
            .local(tunnel.address)
            .learning(false)
            .address(hardware.to_vec())
            .build();
        let done = self.handle.link().add(message).execute().await;
        done.map_err(failed(format!("cannot make the VXLAN interface {name}")))
    }

    pub async fn add_wireguard(&self, name: &str) -> Result<(), NetworkError> {
        let done = self.handle.link().add(LinkWireguard::new(name).build()).execute().await;
        done.map_err(failed(format!("cannot make the WireGuard interface {name}")))
    }

    /// Tells a tunnel which host has the hardware address `hardware`.
    pub async fn add_tunnel_end(
        &self,
        index: u32,
        hardware: &[u8],
        host: Ipv4Addr,
    ) -> Result<(), NetworkError> {
        let entry = NeighbourMessageBuilder::new()
            .family(AddressFamily::Bridge)
            .ifindex(index)
            .link_layer_address(hardware)
            .destination(host.into())
            .flags(NeighbourFlags::Own);
        let done = self.handle.neighbour().replace(entry.build()).execute().await;
        done.map_err(failed(format!("cannot lead the tunnel to {host}")))
    }

    pub async fn set_mtu(&self, index: u32, mtu: u32) -> Result<(), NetworkError> {
        let message = LinkUnspec::new_with_ifindex(index).mtu(mtu).build();
        let done = self.handle.link().set(message).execute().await;
        done.map_err(failed(format!("cannot set an interface's MTU to {mtu}")))
    }

    pub async fn remove(&self, index: u32) -> Result<(), NetworkError> {
        match self.handle.link().del_ifindex(index).execute().await {
            Err(error) if !is(&error, NO_DEVICE) => Err(failed("cannot remove an interface")(error)),
            _ => Ok(()),
        }
    }

    pub async fn add_address(&self, index: u32, address: IpAddr) -> Result<(), NetworkError> {
        let length = if address.is_ipv4() { 32 } else { 128 };
        let mut request = self.handle.address().replace_ip(index, address, length);
        // The address is unique, so skip duplicate address detection.
        request.message_mut().header.flags |= AddressHeaderFlags::NoDad;
        request.execute().await.map_err(failed(format!("cannot set the address {address}")))
    }

    /// The addresses of all interfaces, with their subnets.
    pub async fn interface_addresses(&self) -> Result<Vec<InterfaceAddress>, NetworkError> {
        let found = self.address_messages().await?;
        let addresses = found.into_iter().filter_map(|message| {
            let (mut address, mut valid_seconds) = (None, u32::MAX);
            for attribute in message.attributes {
                match attribute {
                    AddressAttribute::Address(found) => address = Some(found),
                    AddressAttribute::CacheInfo(times) => valid_seconds = times.ifa_valid,
                    _ => {}
                }
            }
            let network = IpNet::new(address?, message.header.prefix_len).ok()?;
            Some(InterfaceAddress { interface: message.header.index, network, valid_seconds })
        });
        Ok(addresses.collect())
    }

    /// Adds an address that expires, or extends its lifetime. It is deprecated from the start, so that the kernel does not
    /// choose it as a source address for IPv6.
    pub async fn add_expiring_address(&self, address: &InterfaceAddress) -> Result<(), NetworkError> {
        let network = address.network;
        let mut message = AddressMessageBuilder::<IpAddr>::new()
            .ifindex(address.interface)
            .address(network.addr(), network.prefix_len())
            .lifetimes(0, address.valid_seconds)
            .build();
        message.header.flags |= AddressHeaderFlags::NoDad;
        let done = self.handle.address().replace(message).execute().await;
        done.map_err(failed(format!("cannot set the address {network}")))
    }

    /// Removes the addresses of `range` from an interface, except for `kept`.
    pub async fn remove_addresses(
        &self,
        index: u32,
        range: IpNet,
        kept: Option<IpAddr>,
    ) -> Result<(), NetworkError> {
        let failed = || failed(format!("cannot remove the addresses of {range}"));
        let found = self.address_messages().await?;
        for message in found.into_iter().filter(|message| message.header.index == index) {
            let is_old = |attribute: &AddressAttribute| matches!(attribute, AddressAttribute::Address(address) if range.contains(address) && Some(*address) != kept);
            if message.attributes.iter().any(is_old) {
                self.handle.address().del(message).execute().await.map_err(failed())?;
            }
        }
        Ok(())
    }

    /// Adds a permanent neighbour entry for `address`.
    pub async fn add_neighbour(
        &self,
        index: u32,
        address: IpAddr,
        hardware: &[u8],
    ) -> Result<(), NetworkError> {
        let entry = NeighbourMessageBuilder::new().ifindex(index).destination(address);
        let entry = entry.link_layer_address(hardware).state(NeighbourState::Permanent);
        let done = self.handle.neighbour().replace(entry.build()).execute().await;
        done.map_err(failed(format!("cannot add the neighbour {address}")))
    }

    /// Adds a default route via `gateway`, which is on-link although it is in none of the interface's subnets.
    pub async fn add_default_route(&self, index: u32, gateway: Ipv4Addr) -> Result<(), NetworkError> {
        let hop = RouteMessageBuilder::<Ipv4Addr>::new_static()
            .destination_prefix(gateway, 32)
            .output_interface(index);
        self.add_route(hop.scope(RouteScope::Link).build(), "to its gateway").await?;
        let default = RouteMessageBuilder::<Ipv4Addr>::new_static().gateway(gateway).output_interface(index);
        self.add_route(default.build(), "to the world").await
    }

    /// Routes `address` to a pod's interface, although its whole range is local.
    pub async fn add_pod_route(
        &self,
        index: u32,
        address: Ipv4Addr,
        source: Ipv4Addr,
    ) -> Result<(), NetworkError> {
        let route = RouteMessageBuilder::<Ipv4Addr>::new_static()
            .destination_prefix(address, 32)
            .output_interface(index)
            .pref_source(source)
            .scope(RouteScope::Link)
            .table_id(LOCAL);
        self.add_route(route.build(), &format!("to {address}")).await
    }

    /// As [`Self::add_pod_route`]. Without `source`, the kernel would choose the tunnel's address, which is in the range of pods.
    pub async fn add_pod_route_v6(
        &self,
        index: u32,
        address: Ipv6Addr,
        source: Ipv6Addr,
    ) -> Result<(), NetworkError> {
        let route = RouteMessageBuilder::<Ipv6Addr>::new_static()
            .destination_prefix(address, 128)
            .output_interface(index)
            .pref_source(source)
            .table_id(LOCAL);
        self.add_route(route.build(), &format!("to {address}")).await
    }

    /// Routes the cluster's range via `gateway`.
    pub async fn add_cluster_route(
        &self,
        index: u32,
        range: Ipv6Net,
        gateway: Ipv6Addr,
    ) -> Result<(), NetworkError> {
        let route = RouteMessageBuilder::<Ipv6Addr>::new_static()
            .destination_prefix(range.network(), range.prefix_len())
            .gateway(gateway)
            .output_interface(index);
        self.add_route(route.build(), "to the cluster").await
    }

    pub async fn add_local_range(&self, range: IpNet) -> Result<(), NetworkError> {
        let route = self.local_range(range).await?;
        self.add_route(route, &format!("for {range}")).await
    }

    pub async fn remove_local_range(&self, range: IpNet) -> Result<(), NetworkError> {
        let route = self.local_range(range).await?;
        self.remove_route(route, range).await
    }

    /// The routes to other hosts, whichever process has created them.
    pub async fn host_routes(&self) -> Result<Vec<HostRoute>, NetworkError> {
        let mut routes = Vec::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            routes.extend(self.routes(family).await?.iter().filter_map(HostRoute::read));
        }
        Ok(routes)
    }

    /// The addresses that have a route of [`Self::add_pod_route`].
    pub async fn routed_pods(&self) -> Result<BTreeSet<Ipv4Addr>, NetworkError> {
        let found = self.routes(AddressFamily::Inet).await?;
        let is_pod_route = |route: &&RouteMessage| {
            let header = &route.header;
            (u32::from(header.table), header.kind, header.destination_prefix_length)
                == (LOCAL, RouteType::Unicast, 32)
        };
        let destination = |attribute: &RouteAttribute| match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(address)) => Some(*address),
            _ => None,
        };
        Ok(found
            .iter()
            .filter(is_pod_route)
            .flat_map(|route| &route.attributes)
            .filter_map(destination)
            .collect())
    }

    /// Adds a route, or replaces the existing route to the same destination.
    pub async fn set_host_route(&self, route: &HostRoute) -> Result<(), NetworkError> {
        let done = self.handle.route().replace(route.message()).execute().await;
        done.map_err(failed(format!("cannot set the route to {}", route.range)))
    }

    pub async fn remove_host_route(&self, route: &HostRoute) -> Result<(), NetworkError> {
        self.remove_route(route.message(), route.range).await
    }

    /// `local RANGE dev lo`
    async fn local_range(&self, range: IpNet) -> Result<RouteMessage, NetworkError> {
        let index = self.get("lo").await?.index;
        let length = range.prefix_len();
        Ok(match range {
            IpNet::V4(range) => RouteMessageBuilder::<Ipv4Addr>::new_static()
                .destination_prefix(range.network(), length)
                .output_interface(index)
                .kind(RouteType::Local)
                .scope(RouteScope::Host)
                .table_id(LOCAL)
                .build(),
            IpNet::V6(range) => RouteMessageBuilder::<Ipv6Addr>::new_static()
                .destination_prefix(range.network(), length)
                .output_interface(index)
                .kind(RouteType::Local)
                .table_id(LOCAL)
                .build(),
        })
    }

    async fn remove_route(&self, route: RouteMessage, range: IpNet) -> Result<(), NetworkError> {
        match self.handle.route().del(route).execute().await {
            Err(error) if !is(&error, NO_SUCH) => {
                Err(failed(format!("cannot remove the route for {range}"))(error))
            }
            _ => Ok(()),
        }
    }

    async fn add_route(&self, route: RouteMessage, what: &str) -> Result<(), NetworkError> {
        match self.handle.route().add(route).execute().await {
            Err(error) if !is(&error, EXISTS) => Err(failed(format!("cannot add the route {what}"))(error)),
            _ => Ok(()),
        }
    }
}

/// The addresses of all interfaces of this thread's namespace, as the kernel describes them.
pub async fn list_addresses() -> Result<Vec<AddressMessage>, NetworkError> {
    Netlink::open()?.address_messages().await
}

/// The type and the payload of each netlink message in a datagram.
pub fn messages(mut datagram: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let (length, rest) = datagram.split_first_chunk()?;
        let length = (u32::from_ne_bytes(*length) as usize).max(HEADER_BYTES);
        let payload = datagram.get(HEADER_BYTES..length).unwrap_or_default();
        datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes(*rest.first_chunk()?), payload))
    })
}

/// Collects a list from the kernel. Starts again if the list changes meanwhile, as it does whenever a pod starts or stops.
async fn dump<T, S>(request: impl Fn() -> S) -> Result<Vec<T>, rtnetlink::Error>
where
    S: Stream<Item = Result<T, rtnetlink::Error>>,
{
    let mut attempts = 1;
    loop {
        match request().try_collect().await {
            Err(rtnetlink::Error::IncompleteDump) if attempts < DUMP_ATTEMPTS => attempts += 1,
            result => return result,
        }
    }
}

async fn find(request: LinkGetRequest) -> Result<Option<Interface>, rtnetlink::Error> {
    let mut found = std::pin::pin!(request.execute());
    match found.try_next().await {
        Ok(message) => Ok(message.as_ref().map(interface)),
        Err(error) if is(&error, NO_DEVICE) => Ok(None),
        Err(error) => Err(error),
    }
}

fn interface(message: &LinkMessage) -> Interface {
    let mut interface = Interface {
        index: message.header.index,
        hardware_address: Vec::new(),
        mtu: 0,
        tunnel: None,
        is_wireguard: false,
    };
    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::Address(address) => interface.hardware_address.clone_from(address),
            LinkAttribute::Mtu(mtu) => interface.mtu = *mtu,
            LinkAttribute::LinkInfo(infos) => {
                interface.tunnel = infos.iter().find_map(tunnel);
                interface.is_wireguard = infos.contains(&LinkInfo::Kind(InfoKind::Wireguard));
            }
            _ => {}
        }
    }
    interface
}

fn tunnel(info: &LinkInfo) -> Option<Tunnel> {
    let LinkInfo::Data(InfoData::Vxlan(settings)) = info else { return None };
    let mut tunnel = Tunnel { number: 0, address: Ipv4Addr::UNSPECIFIED };
    for setting in settings {
        match setting {
            InfoVxlan::Id(number) => tunnel.number = *number,
            InfoVxlan::Local(address) => tunnel.address = *address,
            _ => {}
        }
    }
    Some(tunnel)
}

/// The interface of a route that has no gateway, and is not local to this host.
fn direct_interface(route: &RouteMessage) -> Option<u32> {
    let has_gateway = route
        .attributes
        .iter()
        .any(|attribute| matches!(attribute, RouteAttribute::Gateway(_) | RouteAttribute::Via(_)));
    let interface = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(*index),
        _ => None,
    });
    interface.filter(|_| !has_gateway && route.header.kind == RouteType::Unicast)
}

fn ip_address(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(address) => Some((*address).into()),
        RouteAddress::Inet6(address) => Some((*address).into()),
        _ => None,
    }
}

fn failed(action: impl Into<String>) -> impl FnOnce(rtnetlink::Error) -> NetworkError {
    let action = action.into();
    move |source| NetworkError::Kernel { action, source }
}

/// Whether the error has this errno (negative, as netlink reports it).
fn is(error: &rtnetlink::Error, code: i32) -> bool {
    matches!(error, rtnetlink::Error::NetlinkError(message) if message.code == code)
}

/// A locally administered unicast address for a new interface. udev (`MACAddressPolicy=persistent`) replaces an address
/// that the kernel chose, which would invalidate our permanent neighbour entries. It keeps one that was set explicitly.
fn random_hardware_address() -> Vec<u8> {
    [&[0x02][..], &rand::random::<[u8; 5]>()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_process_knows_the_routes_to_other_hosts() {
        for (range, gateway) in [("10.5.64.0/18", "10.0.0.3"), ("fd6e::a05:4000/114", "fe80::a00:3")] {
            let (range, gateway) = (range.parse().unwrap(), gateway.parse().unwrap());
            for hop in [Some(Hop { gateway, interface: 7 }), None] {
                let route = HostRoute { range, hop };
                assert_eq!(HostRoute::read(&route.message()), Some(route));
            }
        }
        // The route to a pod.
        let other =
            RouteMessageBuilder::<Ipv4Addr>::new_static().destination_prefix([10, 5, 0, 7].into(), 32);
        assert_eq!(HostRoute::read(&other.output_interface(7).table_id(LOCAL).build()), None);
    }

    #[tokio::test]
    async fn an_interrupted_list_is_requested_again() {
        for (interruptions, expected) in [(DUMP_ATTEMPTS - 1, Some(vec![1, 2])), (DUMP_ATTEMPTS, None)] {
            let requests = std::cell::Cell::new(0);
            let request = || {
                let is_interrupted = requests.replace(requests.get() + 1) < interruptions;
                let last = if is_interrupted { Err(rtnetlink::Error::IncompleteDump) } else { Ok(2) };
                futures::stream::iter([Ok(1), last])
            };
            assert_eq!(dump(request).await.ok(), expected);
        }
    }

    #[test]
    fn only_a_route_without_a_router_stays_on_the_segment() {
        let route = || RouteMessageBuilder::<Ipv4Addr>::new_static().output_interface(7);
        assert_eq!(direct_interface(&route().build()), Some(7));
        assert_eq!(direct_interface(&route().gateway([10, 0, 0, 1].into()).build()), None);
        assert_eq!(direct_interface(&route().kind(RouteType::Local).build()), None);
    }
}
