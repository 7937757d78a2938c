//! wasi:sockets 0.3.

use std::{net::SocketAddr, sync::Arc};

use futures::FutureExt;
use naru_wasm_engine::{
    Environment, Guest, NetworkError, Protocol, create_socket, create_socket_and_wait, source_address,
};
use wasmtime::{
    StoreContextMut,
    component::{Access, Accessor, HasData, Linker, LinkerInstance, Resource, ResourceType, StreamReader},
};
use wasmtime_wasi::{
    p3::{
        bindings::sockets::{
            ip_name_lookup,
            types::{
                ErrorCode, HostTcpSocket, HostTcpSocketWithStore, HostUdpSocket, HostUdpSocketWithStore,
                IpAddress, IpAddressFamily, IpSocketAddress,
            },
        },
        sockets::{SocketError, SocketResult},
    },
    sockets::{TcpSocket, UdpSocket, WasiSockets, WasiSocketsView},
};

use super::{
    AddressError, Key, Name, Sockets, any, copy_options, is_valid_name, own_address, remote_address,
};

type Context<'a> = StoreContextMut<'a, Guest>;
type HostResult<T> = wasmtime::Result<(Result<T, ErrorCode>,)>;

pub fn add_to_linker(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    ip_name_lookup::add_to_linker::<Guest, Names>(linker, |guest| {
        guest.stop_counting_inputs();
        Resolver(guest.environment())
    })?;
    let mut types = linker.instance("wasi:sockets/types@0.3.0")?;
    of_both_kinds::<TcpSocket>(&mut types, "tcp-socket")?;
    of_both_kinds::<UdpSocket>(&mut types, "udp-socket")?;
    tcp(&mut types)?;
    udp(&mut types)
}

fn to_guest<T>(result: SocketResult<T>) -> HostResult<T> {
    Ok((match result {
        Ok(value) => Ok(value),
        Err(error) => Err(error.downcast()?),
    },))
}

fn too_many<T>() -> HostResult<T> {
    Ok((Err(ErrorCode::Other(Some("the container has too many sockets open".into()))),))
}

fn code(rejection: &AddressError) -> ErrorCode {
    match rejection {
        AddressError::Invalid => ErrorCode::InvalidArgument,
        AddressError::NotOwn => ErrorCode::AddressNotBindable,
        AddressError::Reserved => ErrorCode::AddressInUse,
        AddressError::Unreachable => ErrorCode::RemoteUnreachable,
        AddressError::Network(NetworkError::Denied(_) | NetworkError::NotAllowed(_)) => {
            ErrorCode::AccessDenied
        }
        AddressError::Network(NetworkError::Refused(_)) => ErrorCode::ConnectionRefused,
        AddressError::Network(NetworkError::TimedOut(_)) => ErrorCode::Timeout,
        AddressError::Network(error) => ErrorCode::Other(Some(error.to_string())),
    }
}

fn again<T: 'static>(resource: &Resource<T>) -> Resource<T> {
    Resource::new_borrow(resource.rep())
}

/// The functions that TCP and UDP sockets have in common. Addresses are the real ones.
trait Socket: Sized + Send + 'static {
    const PROTOCOL: Protocol;
    fn key(socket: &Resource<Self>) -> Key;
    fn name(guest: &mut Guest, socket: &Resource<Self>) -> Name {
        guest.state::<Sockets>().of(Self::key(socket))
    }
    fn family(guest: &mut Guest, socket: &Resource<Self>) -> wasmtime::Result<IpAddressFamily>;
    fn local(guest: &mut Guest, socket: &Resource<Self>) -> SocketResult<IpSocketAddress>;
    fn remote(guest: &mut Guest, socket: &Resource<Self>) -> SocketResult<IpSocketAddress>;
    /// Binds the socket. Does not wait.
    fn bind(guest: &mut Guest, socket: &Resource<Self>, to: SocketAddr) -> SocketResult<()>;
    fn drop(guest: &mut Guest, socket: Resource<Self>) -> wasmtime::Result<()>;
}

impl Socket for TcpSocket {
    const PROTOCOL: Protocol = Protocol::Tcp;

    fn key(socket: &Resource<Self>) -> Key {
        Key::Tcp(socket.rep())
    }

    /// The socket's address translation. Accepted connections inherit their listener's.
    fn name(guest: &mut Guest, socket: &Resource<Self>) -> Name {
        match (guest.state::<Sockets>().of(Self::key(socket)), listener_key(guest, socket)) {
            (name, Some(listener)) if name == Name::default() => guest.state::<Sockets>().of(listener),
            (name, _) => name,
        }
    }

    fn family(guest: &mut Guest, socket: &Resource<Self>) -> wasmtime::Result<IpAddressFamily> {
        HostTcpSocket::get_address_family(&mut guest.sockets(), again(socket))
    }

    fn local(guest: &mut Guest, socket: &Resource<Self>) -> SocketResult<IpSocketAddress> {
        HostTcpSocket::get_local_address(&mut guest.sockets(), again(socket))
    }

    fn remote(guest: &mut Guest, socket: &Resource<Self>) -> SocketResult<IpSocketAddress> {
        HostTcpSocket::get_remote_address(&mut guest.sockets(), again(socket))
    }

    /// Binds a socket. If the guest has an IPv6 socket and `to` is IPv4, the socket is replaced by an IPv4 one.
    fn bind(guest: &mut Guest, socket: &Resource<Self>, to: SocketAddr) -> SocketResult<()> {
        let is_other = to.is_ipv4() && matches!(Self::family(guest, socket), Ok(IpAddressFamily::Ipv6));
        if is_other && Self::local(guest, socket).is_err() {
            let network = guest.environment().network.clone();
            let mut sockets = guest.sockets();
            let made =
                create_socket(&*network, || HostTcpSocket::create(&mut sockets, IpAddressFamily::Ipv4))
                    .map_err(SocketError::trap)??;
            copy_options!(
                &mut sockets,
                socket,
                &made,
                get_keep_alive_enabled set_keep_alive_enabled,
                get_keep_alive_idle_time set_keep_alive_idle_time,
                get_keep_alive_interval set_keep_alive_interval,
                get_keep_alive_count set_keep_alive_count,
                get_hop_limit set_hop_limit,
                get_receive_buffer_size set_receive_buffer_size,
                get_send_buffer_size set_send_buffer_size
            );
            let made = sockets.table.delete(made).map_err(SocketError::trap)?;
            *sockets.table.get_mut(socket).map_err(SocketError::trap)? = made;
            guest.state::<Sockets>().set(Self::key(socket), Name { is_ipv6: true, is_localhost: false });
        }
        let mut sockets = guest.sockets();
        HostTcpSocket::bind(&mut sockets, again(socket), to.into()).now_or_never().unwrap_or(Ok(()))?;
        // An earlier listener may have had this port.
        if let Some(listener) = listener_key(guest, socket) {
            guest.state::<Sockets>().set(listener, Name::default());
        }
        Ok(())
    }

    fn drop(guest: &mut Guest, socket: Resource<Self>) -> wasmtime::Result<()> {
        guest.state::<Sockets>().set(Self::key(&socket), Name::default());
        HostTcpSocket::drop(&mut guest.sockets(), socket)
    }
}

impl Socket for UdpSocket {
    const PROTOCOL: Protocol = Protocol::Udp;

    fn key(socket: &Resource<Self>) -> Key {
        Key::Udp(socket.rep())
    }

    fn family(guest: &mut Guest, socket: &Resource<Self>) -> wasmtime::Result<IpAddressFamily> {
        HostUdpSocket::get_address_family(&mut guest.sockets(), again(socket))
    }

    fn local(guest: &mut Guest, socket: &Resource<Self>) -> SocketResult<IpSocketAddress> {
        HostUdpSocket::get_local_address(&mut guest.sockets(), again(socket))
    }

    fn remote(guest: &mut Guest, socket: &Resource<Self>) -> SocketResult<IpSocketAddress> {
        HostUdpSocket::get_remote_address(&mut guest.sockets(), again(socket))
    }

    fn bind(guest: &mut Guest, socket: &Resource<Self>, to: SocketAddr) -> SocketResult<()> {
        let mut sockets = guest.sockets();
        let bound = HostUdpSocket::bind(&mut sockets, again(socket), to.into()).now_or_never();
        bound.unwrap_or(Ok(()))
    }

    fn drop(guest: &mut Guest, socket: Resource<Self>) -> wasmtime::Result<()> {
        guest.state::<Sockets>().set(Self::key(&socket), Name::default());
        HostUdpSocket::drop(&mut guest.sockets(), socket)
    }
}

/// The key for the port of a socket, if it has one.
fn listener_key(guest: &mut Guest, socket: &Resource<TcpSocket>) -> Option<Key> {
    let local = TcpSocket::local(guest, socket).ok()?;
    Some(Key::Listener(SocketAddr::from(local).port()))
}

fn is_ipv6<S: Socket>(guest: &mut Guest, socket: &Resource<S>) -> wasmtime::Result<bool> {
    Ok(S::name(guest, socket).is_ipv6 || matches!(S::family(guest, socket)?, IpAddressFamily::Ipv6))
}

fn bind_as<S: Socket>(
    guest: &mut Guest,
    socket: &Resource<S>,
    to: SocketAddr,
    name: Name,
) -> SocketResult<()> {
    S::bind(guest, socket, to)?;
    guest.state::<Sockets>().set(S::key(socket), name);
    Ok(())
}

fn bind<S: Socket>(guest: &mut Guest, socket: &Resource<S>, address: IpSocketAddress) -> HostResult<()> {
    let is_ipv6 = is_ipv6(guest, socket)?;
    match own_address(&*guest.environment().network, S::PROTOCOL, is_ipv6, address.into()) {
        Ok((real, name)) => to_guest(bind_as(guest, socket, real, name)),
        Err(rejection) => Ok((Err(code(&rejection)),)),
    }
}

/// Binds an unbound socket to the pod's address before it connects or sends to `remote`.
fn bind_source<S: Socket>(guest: &mut Guest, socket: &Resource<S>, remote: SocketAddr, name: Name) {
    let source = source_address(&*guest.environment().network, remote);
    if let Some(source) = source
        && S::local(guest, socket).is_err()
    {
        // If this fails, so does the connection or the datagram.
        let _ = bind_as(guest, socket, source, name);
    }
}

/// Translates an address for the guest.
fn guest_address<S: Socket>(
    guest: &mut Guest,
    socket: &Resource<S>,
    real: SocketResult<IpSocketAddress>,
) -> HostResult<IpSocketAddress> {
    let (name, pod) = (S::name(guest, socket), guest.environment().network.address());
    to_guest(real.map(|real| name.guest_address(pod, real.into()).into()))
}

fn of_both_kinds<S: Socket>(types: &mut LinkerInstance<'_, Guest>, kind: &str) -> wasmtime::Result<()> {
    let method = |name: &str| format!("[method]{kind}.{name}");
    types.func_wrap_async(
        &method("bind"),
        |mut store: Context<'_>, (socket, address): (Resource<S>, IpSocketAddress)| {
            Box::new(async move { bind(store.data_mut(), &socket, address) })
        },
    )?;
    types.func_wrap(&method("get-local-address"), |mut store: Context<'_>, (socket,): (Resource<S>,)| {
        let real = S::local(store.data_mut(), &socket);
        guest_address(store.data_mut(), &socket, real)
    })?;
    types.func_wrap(&method("get-remote-address"), |mut store: Context<'_>, (socket,): (Resource<S>,)| {
        let real = S::remote(store.data_mut(), &socket);
        guest_address(store.data_mut(), &socket, real)
    })?;
    types.func_wrap(&method("get-address-family"), |mut store: Context<'_>, (socket,): (Resource<S>,)| {
        let is_ipv6 = is_ipv6(store.data_mut(), &socket)?;
        Ok((if is_ipv6 { IpAddressFamily::Ipv6 } else { IpAddressFamily::Ipv4 },))
    })?;
    types.resource(kind, ResourceType::host::<S>(), |mut store, handle| {
        S::drop(store.data_mut(), Resource::new_own(handle))?;
        store.data_mut().close_socket();
        Ok(())
    })
}

/// Returns the address to connect or send to instead of `wanted`, and binds the socket.
async fn lead<S: Socket>(
    accessor: &Accessor<Guest>,
    socket: &Resource<S>,
    wanted: IpSocketAddress,
) -> wasmtime::Result<Result<SocketAddr, ErrorCode>> {
    let (environment, is_ipv6) = accessor.with(|mut guest| {
        let guest = guest.get();
        wasmtime::error::Ok((guest.environment().clone(), is_ipv6(guest, socket)?))
    })?;
    let led = remote_address(&environment, S::PROTOCOL, is_ipv6, wanted.into()).await;
    Ok(match led {
        Ok((remote, name)) => {
            accessor.with(|mut guest| bind_source(guest.get(), socket, remote, name));
            Ok(remote)
        }
        Err(rejection) => Err(code(&rejection)),
    })
}

fn tcp(types: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    types.func_wrap(
        "[static]tcp-socket.create",
        |mut store: Context<'_>, (family,): (IpAddressFamily,)| {
            store.data_mut().stop_counting_inputs();
            if !store.data_mut().open_socket() {
                return too_many();
            }
            let network = store.data().environment().network.clone();
            let created =
                create_socket(&*network, || HostTcpSocket::create(&mut store.data_mut().sockets(), family))?;
            if created.is_err() {
                store.data_mut().close_socket();
            }
            to_guest(created)
        },
    )?;
    types.func_wrap_concurrent(
        "[method]tcp-socket.connect",
        |accessor: &Accessor<Guest>, (socket, address): (Resource<TcpSocket>, IpSocketAddress)| {
            Box::pin(async move {
                let remote = match lead(accessor, &socket, address).await? {
                    Ok(remote) => remote,
                    Err(error) => return Ok((Err(error),)),
                };
                let sockets = accessor.with_getter::<WasiSockets>(Guest::sockets);
                to_guest(WasiSockets::connect(&sockets, socket, remote.into()).await)
            })
        },
    )?;
    type Listening = HostResult<StreamReader<Resource<TcpSocket>>>;
    types.func_wrap_async(
        "[method]tcp-socket.listen",
        |mut store: Context<'_>, (socket,): (Resource<TcpSocket>,)| {
            Box::new(async move {
                let guest = store.data_mut();
                if TcpSocket::local(guest, &socket).is_err() {
                    let network = &guest.environment().network;
                    let pod = network.address();
                    let own = SocketAddr::new(if network.namespace().is_some() { any(pod) } else { pod }, 0);
                    let name =
                        Name { is_ipv6: is_ipv6(guest, &socket)? && own.is_ipv4(), is_localhost: false };
                    // If this fails, so does listening.
                    let _ = bind_as(guest, &socket, own, name);
                }
                if let Some(listener) = listener_key(guest, &socket) {
                    let name = guest.state::<Sockets>().of(TcpSocket::key(&socket));
                    guest.state::<Sockets>().set(listener, name);
                }
                let access = Access::<Guest, WasiSockets>::new(store, Guest::sockets);
                let listening: Listening = to_guest(WasiSockets::listen(access, socket).await);
                listening
            })
        },
    )
}

fn udp(types: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    types.func_wrap_async(
        "[static]udp-socket.create",
        |mut store: Context<'_>, (family,): (IpAddressFamily,)| {
            Box::new(async move {
                let guest = store.data_mut();
                guest.stop_counting_inputs();
                if !guest.open_socket() {
                    return too_many();
                }
                let is_other = matches!(family, IpAddressFamily::Ipv6)
                    && guest.environment().network.address().is_ipv4();
                let family = if is_other { IpAddressFamily::Ipv4 } else { family };
                let network = guest.environment().network.clone();
                let created = {
                    let mut sockets = guest.sockets();
                    create_socket_and_wait(&*network, HostUdpSocket::create(&mut sockets, family)).await?
                };
                match &created {
                    Ok(socket) => {
                        let name = Name { is_ipv6: is_other, is_localhost: false };
                        guest.state::<Sockets>().set(Key::Udp(socket.rep()), name);
                    }
                    Err(_) => guest.close_socket(),
                }
                to_guest(created)
            })
        },
    )?;
    types.func_wrap_async(
        "[method]udp-socket.connect",
        |mut store: Context<'_>, (socket, address): (Resource<UdpSocket>, IpSocketAddress)| {
            Box::new(async move {
                let guest = store.data_mut();
                let (environment, is_ipv6) = (guest.environment().clone(), is_ipv6(guest, &socket)?);
                match remote_address(&environment, Protocol::Udp, is_ipv6, address.into()).await {
                    Ok((remote, name)) => {
                        bind_source(guest, &socket, remote, name);
                        if name.is_localhost {
                            let known = UdpSocket::name(guest, &socket);
                            guest
                                .state::<Sockets>()
                                .set(Key::Udp(socket.rep()), Name { is_localhost: true, ..known });
                        }
                        to_guest(HostUdpSocket::connect(&mut guest.sockets(), socket, remote.into()).await)
                    }
                    Err(rejection) => Ok((Err(code(&rejection)),)),
                }
            })
        },
    )?;
    type Send = (Resource<UdpSocket>, Vec<u8>, Option<IpSocketAddress>);
    types.func_wrap_concurrent(
        "[method]udp-socket.send",
        |accessor: &Accessor<Guest>, (socket, data, address): Send| {
            Box::pin(async move {
                let address = match address {
                    None => None,
                    Some(address) => match lead(accessor, &socket, address).await? {
                        Ok(remote) => Some(remote.into()),
                        Err(error) => return Ok((Err(error),)),
                    },
                };
                let sockets = accessor.with_getter::<WasiSockets>(Guest::sockets);
                to_guest(
                    <WasiSockets as HostUdpSocketWithStore<Guest>>::send(&sockets, socket, data, address)
                        .await,
                )
            })
        },
    )?;
    types.func_wrap_concurrent(
        "[method]udp-socket.receive",
        |accessor: &Accessor<Guest>, (socket,): (Resource<UdpSocket>,)| {
            Box::pin(async move {
                let sockets = accessor.with_getter::<WasiSockets>(Guest::sockets);
                let received =
                    <WasiSockets as HostUdpSocketWithStore<Guest>>::receive(&sockets, again(&socket)).await;
                let (data, from) = match received {
                    Ok(received) => received,
                    Err(error) => return to_guest(Err(error)),
                };
                let (from,) = accessor.with(|mut guest| guest_address(guest.get(), &socket, Ok(from)))?;
                Ok((from.map(|from| (data, from)),))
            })
        },
    )
}

/// `ip-name-lookup`, with the pod's network.
struct Names;

impl HasData for Names {
    type Data<'a> = Resolver<'a>;
}

struct Resolver<'a>(&'a Arc<Environment>);

impl ip_name_lookup::Host for Resolver<'_> {}

impl ip_name_lookup::HostWithStore<Guest> for Names {
    async fn resolve_addresses(
        accessor: &Accessor<Guest, Self>,
        name: String,
    ) -> wasmtime::Result<Result<Vec<IpAddress>, ip_name_lookup::ErrorCode>> {
        if !is_valid_name(&name) {
            return Ok(Err(ip_name_lookup::ErrorCode::InvalidArgument));
        }
        let environment = accessor.with(|mut resolver| resolver.get().0.clone());
        Ok(match environment.resolve(&name).await {
            Ok(found) => Ok(found.into_iter().map(IpAddress::from).collect()),
            Err(NetworkError::NoSuchName(_)) => Err(ip_name_lookup::ErrorCode::NameUnresolvable),
            Err(NetworkError::Denied(_) | NetworkError::NotAllowed(_)) => {
                Err(ip_name_lookup::ErrorCode::AccessDenied)
            }
            Err(NetworkError::TimedOut(_) | NetworkError::LimitReached(_)) => {
                Err(ip_name_lookup::ErrorCode::TemporaryResolverFailure)
            }
            Err(error) => Err(ip_name_lookup::ErrorCode::Other(Some(error.to_string()))),
        })
    }
}
