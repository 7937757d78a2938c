//! wasi:sockets 0.2.

use std::{
    net::{IpAddr, SocketAddr},
    vec,
};

use futures::FutureExt;
use naru_wasm_engine::{
    Environment, Guest, NetworkError, Protocol, create_socket, create_socket_and_wait, source_address,
};
use wasmtime::{
    StoreContextMut,
    component::{Linker, LinkerInstance, Resource, ResourceType},
};
use wasmtime_wasi::{
    p2::{
        DynInputStream, DynOutputStream, DynPollable, Network, Pollable, SocketError, SocketResult,
        TcpSocket, UdpSocket,
        bindings::sockets::{
            network::{ErrorCode, IpAddress, IpAddressFamily, IpSocketAddress},
            tcp::HostTcpSocket,
            tcp_create_socket::Host as _,
            udp::{
                HostIncomingDatagramStream, HostOutgoingDatagramStream, HostUdpSocket, IncomingDatagram,
                IncomingDatagramStream, OutgoingDatagram, OutgoingDatagramStream,
            },
            udp_create_socket::Host as _,
        },
        subscribe,
    },
    runtime::{AbortOnDropJoinHandle, spawn},
    sockets::WasiSocketsView,
};

use super::{
    AddressError, Key, Name, Sockets, copy_options, is_localhost, is_valid_name, own_address, remote_address,
};

type Context<'a> = StoreContextMut<'a, Guest>;
/// The result of a `wasi:sockets` host function.
type HostResult<T> = wasmtime::Result<(Result<T, ErrorCode>,)>;

pub fn add_to_linker(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    tcp(&mut linker.instance("wasi:sockets/tcp@0.2.12")?)?;
    udp(&mut linker.instance("wasi:sockets/udp@0.2.12")?)?;
    let mut create = linker.instance("wasi:sockets/tcp-create-socket@0.2.12")?;
    create.func_wrap("create-tcp-socket", |mut store: Context<'_>, (family,): (IpAddressFamily,)| {
        counted(&mut store, |guest| {
            let network = guest.environment().network.clone();
            to_guest(create_socket(&*network, || guest.sockets().create_tcp_socket(family))?)
        })
    })?;
    let mut create = linker.instance("wasi:sockets/udp-create-socket@0.2.12")?;
    create.func_wrap_async(
        "create-udp-socket",
        |mut store: Context<'_>, (family,): (IpAddressFamily,)| {
            Box::new(async move {
                let guest = store.data_mut();
                if !guest.open_socket() {
                    return Ok((Err(ErrorCode::NewSocketLimit),));
                }
                let is_other = matches!(family, IpAddressFamily::Ipv6)
                    && guest.environment().network.address().is_ipv4();
                let family = if is_other { IpAddressFamily::Ipv4 } else { family };
                let network = guest.environment().network.clone();
                let created = {
                    let mut sockets = guest.sockets();
                    create_socket_and_wait(&*network, sockets.create_udp_socket(family)).await?
                };
                if let Ok(socket) = &created {
                    let name = Name { is_ipv6: is_other, is_localhost: false };
                    guest.state::<Sockets>().set(Key::Udp(socket.rep()), name);
                }
                uncount_failure(guest, to_guest(created))
            })
        },
    )?;
    name_lookup(&mut linker.instance("wasi:sockets/ip-name-lookup@0.2.12")?)
}

fn to_guest<T>(result: SocketResult<T>) -> HostResult<T> {
    Ok((match result {
        Ok(value) => Ok(value),
        Err(error) => Err(error.downcast()?),
    },))
}

/// Creates a socket, if the container may have another one.
fn counted<T>(store: &mut Context<'_>, make: impl FnOnce(&mut Guest) -> HostResult<T>) -> HostResult<T> {
    if !store.data_mut().open_socket() {
        return Ok((Err(ErrorCode::NewSocketLimit),));
    }
    let made = make(store.data_mut());
    uncount_failure(store.data_mut(), made)
}

fn uncount_failure<T>(guest: &mut Guest, made: HostResult<T>) -> HostResult<T> {
    if !matches!(made, Ok((Ok(_),))) {
        guest.close_socket();
    }
    made
}

fn code(rejection: &AddressError) -> ErrorCode {
    match rejection {
        AddressError::Invalid => ErrorCode::InvalidArgument,
        AddressError::NotOwn => ErrorCode::AddressNotBindable,
        AddressError::Reserved => ErrorCode::AddressInUse,
        AddressError::Unreachable => ErrorCode::RemoteUnreachable,
        AddressError::Network(error) => code_of(error),
    }
}

fn code_of(error: &NetworkError) -> ErrorCode {
    match error {
        NetworkError::NoSuchName(_) => ErrorCode::NameUnresolvable,
        NetworkError::Denied(_) | NetworkError::NotAllowed(_) => ErrorCode::AccessDenied,
        NetworkError::Refused(_) => ErrorCode::ConnectionRefused,
        NetworkError::TimedOut(_) => ErrorCode::Timeout,
        // Only look-ups fail like this.
        NetworkError::LimitReached(_) | NetworkError::TooManyRequests { .. } => {
            ErrorCode::TemporaryResolverFailure
        }
        NetworkError::Certificate(_)
        | NetworkError::Tls(_)
        | NetworkError::Loop(_)
        | NetworkError::Other(_) => ErrorCode::Unknown,
    }
}

/// A second handle to a resource that is borrowed from the guest for this call.
fn again<T: 'static>(resource: &Resource<T>) -> Resource<T> {
    Resource::new_borrow(resource.rep())
}

/// The functions that TCP and UDP sockets have in common. Addresses are the real ones.
trait Socket: Sized + Send + 'static {
    const PROTOCOL: Protocol;

    fn key(socket: &Resource<Self>) -> Key;
    fn family(guest: &mut Guest, socket: &Resource<Self>) -> wasmtime::Result<IpAddressFamily>;
    fn local(guest: &mut Guest, socket: &Resource<Self>) -> SocketResult<IpSocketAddress>;
    fn remote(guest: &mut Guest, socket: &Resource<Self>) -> SocketResult<IpSocketAddress>;
    /// Starts to bind. Does not wait.
    fn bind(
        guest: &mut Guest,
        socket: &Resource<Self>,
        network: &Resource<Network>,
        to: SocketAddr,
    ) -> SocketResult<()>;
    fn drop(guest: &mut Guest, socket: Resource<Self>) -> wasmtime::Result<()>;
}

impl Socket for TcpSocket {
    const PROTOCOL: Protocol = Protocol::Tcp;

    fn key(socket: &Resource<Self>) -> Key {
        Key::Tcp(socket.rep())
    }

    fn family(guest: &mut Guest, socket: &Resource<Self>) -> wasmtime::Result<IpAddressFamily> {
        HostTcpSocket::address_family(&mut guest.sockets(), again(socket))
    }

    fn local(guest: &mut Guest, socket: &Resource<Self>) -> SocketResult<IpSocketAddress> {
        HostTcpSocket::local_address(&mut guest.sockets(), again(socket))
    }

    fn remote(guest: &mut Guest, socket: &Resource<Self>) -> SocketResult<IpSocketAddress> {
        HostTcpSocket::remote_address(&mut guest.sockets(), again(socket))
    }

    /// Binds a socket. If the guest has an IPv6 socket and `to` is IPv4, the socket is replaced by an IPv4 one.
    fn bind(
        guest: &mut Guest,
        socket: &Resource<Self>,
        network: &Resource<Network>,
        to: SocketAddr,
    ) -> SocketResult<()> {
        let is_other = to.is_ipv4() && matches!(Self::family(guest, socket), Ok(IpAddressFamily::Ipv6));
        if is_other && Self::local(guest, socket).is_err() {
            let network_of_pod = guest.environment().network.clone();
            let mut sockets = guest.sockets();
            let made = create_socket(&*network_of_pod, || sockets.create_tcp_socket(IpAddressFamily::Ipv4))
                .map_err(SocketError::trap)??;
            copy_options!(
                &mut sockets,
                socket,
                &made,
                keep_alive_enabled set_keep_alive_enabled,
                keep_alive_idle_time set_keep_alive_idle_time,
                keep_alive_interval set_keep_alive_interval,
                keep_alive_count set_keep_alive_count,
                hop_limit set_hop_limit,
                receive_buffer_size set_receive_buffer_size,
                send_buffer_size set_send_buffer_size
            );
            let made = sockets.table.delete(made).map_err(SocketError::trap)?;
            *sockets.table.get_mut(socket).map_err(SocketError::trap)? = made;
            guest.state::<Sockets>().set(Self::key(socket), Name { is_ipv6: true, is_localhost: false });
        }
        let mut sockets = guest.sockets();
        let bound = HostTcpSocket::start_bind(&mut sockets, again(socket), again(network), to.into());
        bound.now_or_never().unwrap_or(Ok(()))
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
        HostUdpSocket::address_family(&mut guest.sockets(), again(socket))
    }

    fn local(guest: &mut Guest, socket: &Resource<Self>) -> SocketResult<IpSocketAddress> {
        HostUdpSocket::local_address(&mut guest.sockets(), again(socket))
    }

    fn remote(guest: &mut Guest, socket: &Resource<Self>) -> SocketResult<IpSocketAddress> {
        HostUdpSocket::remote_address(&mut guest.sockets(), again(socket))
    }

    fn bind(
        guest: &mut Guest,
        socket: &Resource<Self>,
        network: &Resource<Network>,
        to: SocketAddr,
    ) -> SocketResult<()> {
        let mut sockets = guest.sockets();
        let bound = HostUdpSocket::start_bind(&mut sockets, again(socket), again(network), to.into());
        bound.now_or_never().unwrap_or(Ok(()))
    }

    fn drop(guest: &mut Guest, socket: Resource<Self>) -> wasmtime::Result<()> {
        guest.state::<Sockets>().set(Self::key(&socket), Name::default());
        HostUdpSocket::drop(&mut guest.sockets(), socket)
    }
}

fn name_of<S: Socket>(guest: &mut Guest, socket: &Resource<S>) -> Name {
    guest.state::<Sockets>().of(S::key(socket))
}

fn is_ipv6<S: Socket>(guest: &mut Guest, socket: &Resource<S>) -> wasmtime::Result<bool> {
    Ok(name_of(guest, socket).is_ipv6 || matches!(S::family(guest, socket)?, IpAddressFamily::Ipv6))
}

fn bind_as<S: Socket>(
    guest: &mut Guest,
    socket: &Resource<S>,
    network: &Resource<Network>,
    (to, name): (SocketAddr, Name),
) -> SocketResult<()> {
    S::bind(guest, socket, network, to)?;
    guest.state::<Sockets>().set(S::key(socket), name);
    Ok(())
}

fn guest_address(name: Name, guest: &Guest, real: IpSocketAddress) -> IpSocketAddress {
    name.guest_address(guest.environment().network.address(), real.into()).into()
}

fn of_both_kinds<S: Socket>(linker: &mut LinkerInstance<'_, Guest>, kind: &str) -> wasmtime::Result<()> {
    let method = |name: &str| format!("[method]{kind}.{name}");
    type Bind<S> = (Resource<S>, Resource<Network>, IpSocketAddress);
    linker.func_wrap_async(
        &method("start-bind"),
        |mut store: Context<'_>, (socket, network, address): Bind<S>| {
            Box::new(async move {
                let guest = store.data_mut();
                let is_ipv6 = is_ipv6(guest, &socket)?;
                match own_address(&*guest.environment().network, S::PROTOCOL, is_ipv6, address.into()) {
                    Ok(own) => to_guest(bind_as(guest, &socket, &network, own)),
                    Err(rejection) => Ok((Err(code(&rejection)),)),
                }
            })
        },
    )?;
    linker.func_wrap(&method("local-address"), |mut store: Context<'_>, (socket,): (Resource<S>,)| {
        let guest = store.data_mut();
        let (name, real) = (name_of(guest, &socket), S::local(guest, &socket));
        to_guest(real.map(|real| guest_address(name, guest, real)))
    })?;
    linker.func_wrap(&method("remote-address"), |mut store: Context<'_>, (socket,): (Resource<S>,)| {
        let guest = store.data_mut();
        let (name, real) = (name_of(guest, &socket), S::remote(guest, &socket));
        to_guest(real.map(|real| guest_address(name, guest, real)))
    })?;
    linker.func_wrap(&method("address-family"), |mut store: Context<'_>, (socket,): (Resource<S>,)| {
        let is_ipv6 = is_ipv6(store.data_mut(), &socket)?;
        Ok((if is_ipv6 { IpAddressFamily::Ipv6 } else { IpAddressFamily::Ipv4 },))
    })?;
    linker.resource(kind, ResourceType::host::<S>(), |mut store, handle| {
        S::drop(store.data_mut(), Resource::new_own(handle))?;
        store.data_mut().close_socket();
        Ok(())
    })
}

fn tcp(tcp: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    of_both_kinds::<TcpSocket>(tcp, "tcp-socket")?;
    type Connect = (Resource<TcpSocket>, Resource<Network>, IpSocketAddress);
    tcp.func_wrap_async(
        "[method]tcp-socket.start-connect",
        |mut store: Context<'_>, (socket, network, address): Connect| {
            Box::new(async move {
                let guest = store.data_mut();
                // The socket's state is checked before the address.
                if HostTcpSocket::is_listening(&mut guest.sockets(), again(&socket))? {
                    return Ok((Err(ErrorCode::InvalidState),));
                }
                let (environment, is_ipv6) = (guest.environment().clone(), is_ipv6(guest, &socket)?);
                let (remote, name) =
                    match remote_address(&environment, Protocol::Tcp, is_ipv6, address.into()).await {
                        Ok(remote) => remote,
                        Err(rejection) => return Ok((Err(code(&rejection)),)),
                    };
                let is_bound = TcpSocket::local(guest, &socket).is_ok();
                if let Some(source) = source_address(&*environment.network, remote).filter(|_| !is_bound) {
                    // If this fails, so does the connection.
                    if bind_as(guest, &socket, &network, (source, name)).is_ok() {
                        let _ = HostTcpSocket::finish_bind(&mut guest.sockets(), again(&socket));
                    }
                }
                to_guest(guest.sockets().start_connect(socket, network, remote.into()))
            })
        },
    )?;
    type Accepted = (Resource<TcpSocket>, Resource<DynInputStream>, Resource<DynOutputStream>);
    tcp.func_wrap(
        "[method]tcp-socket.accept",
        |mut store: Context<'_>, (socket,): (Resource<TcpSocket>,)| -> HostResult<Accepted> {
            let guest = store.data_mut();
            let name = name_of(guest, &socket);
            // Already counted when it was accepted (see `guest`).
            let accepted = guest.sockets().accept(socket);
            if let Ok((connection, ..)) = &accepted {
                guest.state::<Sockets>().set(TcpSocket::key(connection), name);
            }
            to_guest(accepted)
        },
    )?;
    Ok(())
}

fn udp(udp: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    of_both_kinds::<UdpSocket>(udp, "udp-socket")?;
    type Stream = (Resource<UdpSocket>, Option<IpSocketAddress>);
    type Streams = (Resource<IncomingDatagramStream>, Resource<OutgoingDatagramStream>);
    udp.func_wrap_async("[method]udp-socket.stream", |mut store: Context<'_>, (socket, remote): Stream| {
        Box::new(async move {
            let guest = store.data_mut();
            let (mut name, environment) = (name_of(guest, &socket), guest.environment().clone());
            if remote.is_some_and(|remote| is_localhost(SocketAddr::from(remote).ip())) {
                name.is_localhost = true;
                guest.state::<Sockets>().set(Key::Udp(socket.rep()), name);
            }
            let remote = match remote_or_none(&environment, name, remote).await {
                Ok(remote) => remote,
                Err(rejection) => return Ok((Err(code(&rejection)),)),
            };
            let streams: SocketResult<Streams> = guest.sockets().stream(socket, remote).await;
            if let Ok((incoming, outgoing)) = &streams {
                guest.state::<Sockets>().set(Key::Datagrams(incoming.rep()), name);
                guest.state::<Sockets>().set(Key::Datagrams(outgoing.rep()), name);
            }
            to_guest(streams)
        })
    })?;
    type Receive = (Resource<IncomingDatagramStream>, u64);
    udp.func_wrap(
        "[method]incoming-datagram-stream.receive",
        |mut store: Context<'_>, (stream, most): Receive| -> HostResult<Vec<IncomingDatagram>> {
            let guest = store.data_mut();
            let name = guest.state::<Sockets>().of(Key::Datagrams(stream.rep()));
            let mut received = HostIncomingDatagramStream::receive(&mut guest.sockets(), stream, most);
            for datagram in received.iter_mut().flatten() {
                datagram.remote_address = guest_address(name, guest, datagram.remote_address);
            }
            to_guest(received)
        },
    )?;
    type Send = (Resource<OutgoingDatagramStream>, Vec<OutgoingDatagram>);
    udp.func_wrap_async(
        "[method]outgoing-datagram-stream.send",
        |mut store: Context<'_>, (stream, mut datagrams): Send| {
            Box::new(async move {
                let guest = store.data_mut();
                let name = guest.state::<Sockets>().of(Key::Datagrams(stream.rep()));
                let environment = guest.environment().clone();
                for datagram in &mut datagrams {
                    match remote_or_none(&environment, name, datagram.remote_address).await {
                        Ok(remote) => datagram.remote_address = remote,
                        Err(rejection) => return Ok((Err(code(&rejection)),)),
                    }
                }
                to_guest(HostOutgoingDatagramStream::send(&mut guest.sockets(), stream, datagrams))
            })
        },
    )?;
    Ok(())
}

/// The address to send datagrams to instead of `remote`. `name` is the sending socket's address translation.
async fn remote_or_none(
    environment: &Environment,
    name: Name,
    remote: Option<IpSocketAddress>,
) -> Result<Option<IpSocketAddress>, AddressError> {
    let Some(remote) = remote else { return Ok(None) };
    let (remote, _) = remote_address(environment, Protocol::Udp, name.is_ipv6, remote.into()).await?;
    Ok(Some(remote.into()))
}

/// A name lookup and its result.
enum Lookup {
    Pending(AbortOnDropJoinHandle<Result<Vec<IpAddr>, NetworkError>>),
    Done(Result<vec::IntoIter<IpAddr>, ErrorCode>),
}

impl Lookup {
    fn done(found: Result<Vec<IpAddr>, NetworkError>) -> Self {
        Self::Done(found.map(Vec::into_iter).map_err(|error| code_of(&error)))
    }
}

#[async_trait::async_trait]
impl Pollable for Lookup {
    async fn ready(&mut self) {
        if let Self::Pending(lookup) = self {
            *self = Self::done(lookup.await);
        }
    }
}

fn name_lookup(lookup: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    lookup.resource("resolve-address-stream", ResourceType::host::<Lookup>(), |mut store, handle| {
        store.data_mut().sockets().table.delete(Resource::<Lookup>::new_own(handle))?;
        Ok(())
    })?;
    lookup.func_wrap(
        "resolve-addresses",
        |mut store: Context<'_>,
         (_network, name): (Resource<Network>, String)|
         -> HostResult<Resource<Lookup>> {
            if !is_valid_name(&name) {
                return Ok((Err(ErrorCode::InvalidArgument),));
            }
            let environment = store.data().environment().clone();
            let lookup = Lookup::Pending(spawn(async move { environment.resolve(&name).await }));
            Ok((Ok(store.data_mut().sockets().table.push(lookup)?),))
        },
    )?;
    lookup.func_wrap(
        "[method]resolve-address-stream.resolve-next-address",
        |mut store: Context<'_>, (stream,): (Resource<Lookup>,)| -> HostResult<Option<IpAddress>> {
            let lookup = store.data_mut().sockets().table.get_mut(&stream)?;
            let _ = lookup.ready().now_or_never();
            Ok((match lookup {
                Lookup::Pending(_) => Err(ErrorCode::WouldBlock),
                Lookup::Done(Ok(found)) => Ok(found.next().map(IpAddress::from)),
                Lookup::Done(Err(error)) => Err(*error),
            },))
        },
    )?;
    lookup.func_wrap(
        "[method]resolve-address-stream.subscribe",
        |mut store: Context<'_>,
         (stream,): (Resource<Lookup>,)|
         -> wasmtime::Result<(Resource<DynPollable>,)> {
            Ok((subscribe(store.data_mut().sockets().table, stream)?,))
        },
    )
}
