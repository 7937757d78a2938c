//! Restricts wasi:sockets to the pod's network.
//!
//! We use wasmtime's sockets, and replace the functions that create them, or that take or return addresses. There is
//! one file for each version of the interface. WASI 0.1 cannot create sockets.
//!
//! - Guests always bind to the pod's address, whatever address they request.
//! - The pod's network is consulted before each connection or datagram. It may refuse, or return another address, such
//!   as that of a Service's endpoint. Responses to datagrams come from that address.
//! - Names are resolved by the pod's network.
//! - A pod has a single IPv4 address, which is also its localhost. If a guest binds to `::1`, it gets an IPv4 socket,
//!   but is shown the address it requested (see `names`). TCP connections to other hosts can use IPv6. Datagrams
//!   cannot, because their sockets are IPv4 from the start.
//! - A pod with a network namespace of its own has a real `0.0.0.0` and `127.0.0.1`, which guests get when they request
//!   them. Their sockets are created inside the namespace.
//!
//! Specification: <https://github.com/WebAssembly/WASI/tree/main/proposals/sockets>

mod names;
mod v02;
mod v03;

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use naru_wasm_engine::{
    Capability, ContainerContext, Environment, Linkers, NetworkError, PodNetwork, Protocol, SettingsError,
};

pub use self::names::{Key, Name, Names};

/// TCP and UDP sockets, and name look-ups.
pub struct Sockets;

impl Capability for Sockets {
    type Container = ();
    type Instance = Names;
    const IMPORTS: &[&str] = &[];

    fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
        v02::add_to_linker(&mut linkers.components)?;
        if linkers.is_concurrent {
            v03::add_to_linker(&mut linkers.components)?;
        }
        Ok(())
    }

    fn configure(_: &Arc<ContainerContext>) -> Result<(), SettingsError> {
        Ok(())
    }

    fn instantiate(_: &Arc<()>, _: &Arc<Environment>) -> Names {
        Names::default()
    }
}

/// Why an address cannot be used with a socket.
enum AddressError {
    /// The address is of the wrong family, or cannot be an address of this socket.
    Invalid,
    /// The address belongs to another host.
    NotOwn,
    /// The port belongs to a program of the host.
    Reserved,
    Unreachable,
    Network(NetworkError),
}

/// The address to bind to when a guest requests `wanted`, and the name that the guest knows it by.
fn own_address(
    network: &dyn PodNetwork,
    protocol: Protocol,
    is_ipv6: bool,
    wanted: SocketAddr,
) -> Result<(SocketAddr, Name), AddressError> {
    let wanted = of_family(is_ipv6, wanted)?;
    if is_for_many(wanted.ip()) {
        return Err(AddressError::Invalid);
    }
    let pod = network.address();
    let is_localhost = is_localhost(wanted.ip());
    let is_own = wanted.ip() == pod || wanted.ip().is_unspecified() || is_localhost;
    if !is_own || pod.is_ipv6() != is_ipv6 && !pod.is_ipv4() {
        return Err(AddressError::NotOwn);
    }
    if network.is_reserved(protocol, wanted.port()) {
        return Err(AddressError::Reserved);
    }
    let name = Name { is_localhost, is_ipv6: is_ipv6 && pod.is_ipv4() };
    let real = match network.namespace() {
        Some(_) if is_localhost => localhost(pod),
        Some(_) if wanted.ip().is_unspecified() => any(pod),
        _ => pod,
    };
    Ok((SocketAddr::new(real, wanted.port()), name))
}

/// The address to connect or send to when a guest requests `wanted`, and the name of the guest's own address.
async fn remote_address(
    environment: &Environment,
    protocol: Protocol,
    is_ipv6: bool,
    wanted: SocketAddr,
) -> Result<(SocketAddr, Name), AddressError> {
    let wanted = of_family(is_ipv6, wanted)?;
    let (network, is_datagram) = (&environment.network, protocol == Protocol::Udp);
    if wanted.ip().is_unspecified() || wanted.port() == 0 || !is_datagram && is_for_many(wanted.ip()) {
        return Err(AddressError::Invalid);
    }
    environment.egress.check_socket(protocol, wanted).map_err(AddressError::Network)?;
    let (is_localhost, pod) = (is_localhost(wanted.ip()), network.address());
    let requested = if is_localhost { SocketAddr::new(pod, wanted.port()) } else { wanted };
    let tunnel =
        if requested.ip() == pod && !is_datagram { network.tunnel(wanted.port()).await } else { None };
    let remote = match (tunnel, network.namespace()) {
        (Some(tunnel), _) => tunnel,
        (None, Some(_)) if is_localhost => SocketAddr::new(localhost(pod), wanted.port()),
        _ => network.connect(protocol, requested).await.map_err(AddressError::Network)?,
    };
    if is_datagram && remote.is_ipv6() && pod.is_ipv4() {
        return Err(AddressError::Unreachable);
    }
    Ok((remote, Name { is_localhost, is_ipv6: is_ipv6 && remote.is_ipv4() }))
}

/// Checks that an address matches the socket's family. IPv6 sockets see IPv4 addresses as IPv4-mapped ones (see
/// `names`), and may pass these back. A mapped `127.0.0.1` belongs to neither family.
fn of_family(is_ipv6: bool, address: SocketAddr) -> Result<SocketAddr, AddressError> {
    let mapped = match address.ip() {
        IpAddr::V6(address) => address.to_ipv4_mapped(),
        IpAddr::V4(_) => None,
    };
    match mapped {
        _ if address.is_ipv6() != is_ipv6 => Err(AddressError::Invalid),
        Some(Ipv4Addr::LOCALHOST) => Err(AddressError::Invalid),
        Some(mapped) => Ok(SocketAddr::new(mapped.into(), address.port())),
        None => Ok(address),
    }
}

fn is_for_many(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_multicast() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_multicast(),
    }
}

/// Copies the options of a TCP socket that differ from those of the new socket `$to`.
macro_rules! copy_options {
    ($sockets:expr, $from:expr, $to:expr, $($get:ident $set:ident),*) => {$(
        if let (Ok(old), Ok(new)) =
            (HostTcpSocket::$get($sockets, again($from)), HostTcpSocket::$get($sockets, again($to)))
            && old != new
        {
            HostTcpSocket::$set($sockets, again($to), old)?;
        }
    )*};
}
use copy_options;

/// `0.0.0.0` or `::`, of the family of `pod`.
fn any(pod: IpAddr) -> IpAddr {
    if pod.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// `127.0.0.1` or `::1`, of the family of `pod`.
fn localhost(pod: IpAddr) -> IpAddr {
    if pod.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() }
}

/// Whether the address is localhost. In IPv4, only 127.0.0.1 counts, because other pods may have addresses in
/// 127.0.0.0/8.
fn is_localhost(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address == Ipv4Addr::LOCALHOST,
        IpAddr::V6(address) => address == Ipv6Addr::LOCALHOST,
    }
}

fn is_valid_name(name: &str) -> bool {
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    name.len() <= 253 && name.trim_end_matches('.').split('.').all(label) || name.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use http::{Request, Response};

    use super::*;
    use naru_wasm_engine::{HttpBody, source_address};

    struct Pod(IpAddr);

    #[async_trait::async_trait]
    impl PodNetwork for Pod {
        fn address(&self) -> IpAddr {
            self.0
        }
        async fn resolve(&self, name: &str) -> Result<Vec<IpAddr>, NetworkError> {
            Err(NetworkError::NoSuchName(name.into()))
        }
        async fn connect(&self, _: Protocol, address: SocketAddr) -> Result<SocketAddr, NetworkError> {
            Err(NetworkError::Denied(address))
        }
        async fn send(&self, _: Request<HttpBody>) -> Result<Response<HttpBody>, NetworkError> {
            Err(NetworkError::Other("not here".into()))
        }
    }

    #[track_caller]
    fn check_bind(wanted: &str, expected: Option<&str>) {
        let pod = Pod("127.5.0.9".parse().unwrap());
        let wanted: SocketAddr = wanted.parse().unwrap();
        let bound = own_address(&pod, Protocol::Tcp, wanted.is_ipv6(), wanted);
        assert_eq!(bound.ok().map(|(real, _)| real), expected.map(|address| address.parse().unwrap()));
    }

    #[test]
    fn a_guest_binds_to_its_pods_address_and_to_no_other() {
        check_bind("0.0.0.0:80", Some("127.5.0.9:80"));
        check_bind("127.0.0.1:80", Some("127.5.0.9:80"));
        check_bind("127.5.0.9:0", Some("127.5.0.9:0"));
        check_bind("[::1]:80", Some("127.5.0.9:80"));
        check_bind("[::]:80", Some("127.5.0.9:80"));
        check_bind("127.5.0.8:80", None);
        check_bind("192.0.2.1:80", None);
        check_bind("[::ffff:127.0.0.1]:80", None);
        check_bind("[::ffff:127.5.0.9]:80", Some("127.5.0.9:80"));
    }

    #[test]
    fn a_connection_comes_from_the_pods_address_where_the_kernel_allows_it() {
        let pod = Pod("127.5.0.9".parse().unwrap());
        let source = |remote: &str| source_address(&pod, remote.parse().unwrap());
        assert_eq!(source("127.5.0.8:80"), Some("127.5.0.9:0".parse().unwrap()));
        assert_eq!(source("192.0.2.1:80"), None);
        assert_eq!(source("[2001:db8::1]:80"), None);
    }

    #[test]
    fn names_with_anything_but_letters_digits_and_dashes_are_not_looked_up() {
        for name in ["echo", "echo.shop.svc.cluster.local.", "_http._tcp.echo", "192.0.2.1", "::1"] {
            assert!(is_valid_name(name), "{name}");
        }
        for name in ["", "a..b", "a b", "/etc/passwd", &"a".repeat(64)] {
            assert!(!is_valid_name(name), "{name}");
        }
    }
}
