//! A wasi:http 0.2 service for the tests. The path of a request selects what it does, including malicious things.

mod life;

#[path = "../../websocket.rs"]
mod websocket;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use wasip2::{
    filesystem::{
        preopens::get_directories,
        types::{NewTimestamp, PathFlags},
    },
    http::{
        outgoing_handler,
        types::{
            Fields, FutureIncomingResponse, IncomingBody, IncomingRequest, OutgoingBody, OutgoingRequest,
            OutgoingResponse, RequestOptions, ResponseOutparam, Scheme,
        },
    },
    io::streams::{InputStream, OutputStream, StreamError},
    sockets::{
        instance_network::instance_network,
        ip_name_lookup::resolve_addresses,
        network::{
            ErrorCode, IpAddress, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress, Ipv6SocketAddress,
        },
        tcp::TcpSocket,
        tcp_create_socket::create_tcp_socket,
        udp::{
            IncomingDatagram, IncomingDatagramStream, OutgoingDatagram, OutgoingDatagramStream, UdpSocket,
        },
        udp_create_socket::create_udp_socket,
    },
};

struct Service;

wasip2::http::proxy::export!(Service);

impl wasip2::exports::http::incoming_handler::Guest for Service {
    fn handle(request: IncomingRequest, out: ResponseOutparam) {
        let path = request.path_with_query().unwrap_or_default();
        if let Some((task, file)) = path.trim_start_matches('/').split_once("-file/") {
            return on_file(out, task, &format!("/{file}"));
        }
        let mut parts = path.trim_start_matches('/').split('/');
        match (parts.next().unwrap_or_default(), parts.next().unwrap_or_default()) {
            ("echo", _) => echo(request, out),
            ("websocket", mode) if mode == "unasked" || request.headers().has("naru-upgrade") => {
                serve_websocket(&request, out)
            }
            ("trap", _) => panic!("as asked"),
            ("spin", _) => loop {
                std::hint::black_box(0);
            },
            ("bomb", _) => bomb(),
            ("headers", _) => many_headers(),
            ("silent", _) => {}
            // Returns without dropping the response handle, as the runtimes of some languages do.
            ("forget", _) => std::mem::forget(out),
            ("outlive", _) => outlive(out),
            ("forward", _) => life::forward(out, &path, None),
            ("impatient", _) => life::forward(out, &path, Some(2_000_000_000)),
            ("quiet", _) => life::quiet(out, &path),
            ("late", _) => late(out),
            ("broken", _) => broken(out),
            ("compute", rounds) => respond(out, &compute(rounds.parse().unwrap()).to_string()),
            ("fill", bytes) => respond(out, &fill(bytes.parse().unwrap()).to_string()),
            // Keeps the memory until the request's body ends.
            ("hold", bytes) => {
                let hoard = vec![0xab_u8; bytes.parse().unwrap()];
                echo(request, out);
                std::hint::black_box(hoard);
            }
            // Touches its memory only when the request's body has ended.
            ("touch-later", bytes) => {
                let mut hoard = std::hint::black_box(Vec::<u8>::with_capacity(bytes.parse().unwrap()));
                echo(request, out);
                while hoard.len() < hoard.capacity() {
                    hoard.resize(hoard.capacity().min(hoard.len() + (64 << 10)), 0xab);
                    std::hint::black_box(&hoard);
                }
            }
            ("grow", bytes) => respond(out, &grow(bytes.parse().unwrap()).to_string()),
            ("read", address) => respond(out, &read(address.parse().unwrap()).to_string()),
            ("call", index) => call(index.parse().unwrap()),
            ("recurse", _) => respond(out, &recurse(u64::MAX).to_string()),
            // Fails in a reused instance, as the runtimes of some languages do.
            ("once", _) => {
                assert_eq!(count(), 1);
                respond(out, "first");
            }
            ("count", _) => respond(out, &count().to_string()),
            ("env", name) => respond(out, &std::env::var(name).unwrap_or_default()),
            ("get", authority) => respond(out, &get(Scheme::Http, authority, &[])),
            ("get-tls", authority) => respond(out, &get(Scheme::Https, authority, &[])),
            ("get-tls-impatiently", authority) => {
                let options = RequestOptions::new();
                options.set_connect_timeout(Some(100_000_000)).unwrap();
                respond(out, &get_with(Some(options), Scheme::Https, authority, &[]));
            }
            ("get-grpc", authority) => {
                respond(out, &get(Scheme::Http, authority, &[("content-type", "application/grpc")]));
            }
            ("get-trailers", authority) => respond(out, &get(Scheme::Http, authority, &[("te", "trailers")])),
            ("lookup", name) => respond(out, &format!("{:?}", lookup(name))),
            ("connect", address) => respond(out, &format!("{:?}", connect(address).map(|_| ()))),
            ("datagram", address) => respond(out, &format!("{:?}", datagram(address))),
            ("bind", address) => respond(out, &format!("{:?}", bind(address))),
            ("loopback", _) => {
                loopback("127.0.0.1", "0.0.0.0", "224.0.0.1");
                loopback("[::1]", "[::]", "[ff02::1]");
                respond(out, "as expected");
            }
            ("sockets", _) => respond(out, &many_sockets()),
            ("requests", _) => respond(out, &many_requests()),
            ("flood", _) => loop {
                print!("{}", "\n".repeat(1000));
            },
            ("hoard", "sockets") => {
                println!("waits");
                request.consume().unwrap().stream().unwrap().blocking_read(1).unwrap();
                hoard("sockets", std::iter::from_fn(|| create_tcp_socket(IpAddressFamily::Ipv4).ok()));
            }
            ("hoard", "lookups") => loop {
                let start = |_| resolve_addresses(&instance_network(), "outside.invalid").ok();
                let lookups: Vec<_> = (0..16).filter_map(start).collect();
                for lookup in &lookups {
                    lookup.subscribe().block();
                    let _ = lookup.resolve_next_address();
                }
            },
            ("hoard", "requests") => hoard("requests", (0..400).map(|_| send_to_mute())),
            ("hoard", _) => hoard("nothing", std::iter::empty::<()>()),
            ("everything", _) => respond(out, &everything()),
            ("file-calls", _) => respond(out, &format!("{:?}", file_calls())),
            ("files", _) => respond(out, &many_files()),
            _ => respond(out, "hello"),
        }
    }
}

/// The number of calls to this instance.
fn count() -> u32 {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
    static CALLS: AtomicU32 = AtomicU32::new(0);
    CALLS.fetch_add(1, Relaxed) + 1
}

fn compute(rounds: u64) -> u64 {
    (0..rounds).fold(1, |sum, round| std::hint::black_box(sum ^ round).rotate_left(7))
}

/// Fills the memory up to `bytes`, and returns its size.
fn fill(bytes: usize) -> usize {
    let hoard = vec![0xab_u8; bytes];
    std::hint::black_box(&hoard);
    core::arch::wasm32::memory_size(0) << 16
}

/// Adds new memory, and returns how many of its bytes are not zero.
fn grow(bytes: usize) -> usize {
    let page = core::arch::wasm32::memory_grow(0, bytes >> 16);
    // SAFETY: the pages are new, so nothing else refers to them.
    let new = unsafe { std::slice::from_raw_parts((page << 16) as *const u8, bytes) };
    new.iter().filter(|byte| **byte != 0).count()
}

/// Reads an address that may be outside of the memory.
fn read(address: usize) -> u8 {
    unsafe { std::ptr::read_volatile(address as *const u8) }
}

/// Calls a function that may not exist.
fn call(index: usize) {
    let function: extern "C" fn() = unsafe { std::mem::transmute(std::hint::black_box(index)) };
    function();
}

fn recurse(depth: u64) -> u64 {
    if depth == 0 { 0 } else { std::hint::black_box(recurse(depth - 1)) + 1 }
}

fn bomb() -> ! {
    let mut hoard: Vec<Vec<u8>> = Vec::new();
    loop {
        hoard.push(vec![1; 1 << 20]);
    }
}

/// Accumulates headers in host memory, while using little guest memory.
fn many_headers() -> ! {
    let value = vec![b'x'; 100 << 10];
    let mut hoard = Vec::new();
    loop {
        let fields = Fields::new();
        fields.append("x", &value).unwrap();
        hoard.push(fields);
    }
}

/// Handles `read-file/PATH`, and the equivalent paths for `write`, `remove`, `swap` and `touch`. Responds with 404 on
/// errors.
fn on_file(out: ResponseOutparam, task: &str, path: &str) {
    let result = match task {
        "write" => std::fs::write(path, "written").map(|()| String::new()),
        "remove" => std::fs::remove_file(path).map(|()| String::new()),
        "swap" => swap(path).map(|()| String::new()),
        "touch" => touch(path).map(|()| String::new()),
        _ => std::fs::read_to_string(path),
    };
    match result {
        Ok(text) => respond(out, &text),
        Err(error) => respond_with(out, 404, &error.to_string()),
    }
}

/// Replaces the directory `/data/d` by a link to a directory of the host.
fn swap(dir: &str) -> std::io::Result<()> {
    std::fs::rename("/data/d", "/data/was")?;
    let (data, _) = get_directories().into_iter().find(|(_, path)| path == "/data").unwrap();
    let linked = data.symlink_at(&format!("{}{dir}", "/..".repeat(30).trim_start_matches('/')), "d");
    linked.map_err(|error| std::io::Error::other(format!("{error:?}")))
}

/// Changes the timestamps of a file in `/data`.
fn touch(path: &str) -> std::io::Result<()> {
    let (data, _) = get_directories().into_iter().find(|(_, path)| path == "/data").unwrap();
    let (flags, name) = (PathFlags::SYMLINK_FOLLOW, path.trim_start_matches("/data/"));
    let touched = data.set_times_at(flags, name, NewTimestamp::Now, NewTimestamp::Now);
    touched.map_err(|error| std::io::Error::other(format!("{error:?}")))
}

fn respond(out: ResponseOutparam, text: &str) {
    respond_with(out, 200, text);
}

fn respond_with(out: ResponseOutparam, status: u16, text: &str) {
    let response = OutgoingResponse::new(Fields::new());
    response.set_status_code(status).unwrap();
    let body = response.body().unwrap();
    ResponseOutparam::set(out, Ok(response));
    let stream = body.write().unwrap();
    stream.blocking_write_and_flush(text.as_bytes()).unwrap();
    drop(stream);
    OutgoingBody::finish(body, None).unwrap();
}

/// Writes to the response until the client is gone, and then does some more work.
fn outlive(out: ResponseOutparam) {
    let response = OutgoingResponse::new(Fields::new());
    let body = response.body().unwrap();
    ResponseOutparam::set(out, Ok(response));
    let stream = body.write().unwrap();
    while stream.blocking_write_and_flush(&[b'x'; 4096]).is_ok() {
        compute(100_000);
    }
    drop(stream);
    let _ = OutgoingBody::finish(body, None);
    compute(3_000_000);
    eprintln!("done");
}

/// Responds after a delay, even if the client is gone.
fn late(out: ResponseOutparam) {
    println!("started");
    compute(3_000_000);
    wasip2::clocks::monotonic_clock::subscribe_duration(100_000_000).block();
    eprintln!("done");
    respond(out, "late");
}

/// Fails in the middle of the response.
fn broken(out: ResponseOutparam) {
    let response = OutgoingResponse::new(Fields::new());
    let body = response.body().unwrap();
    ResponseOutparam::set(out, Ok(response));
    body.write().unwrap().blocking_write_and_flush(b"half").unwrap();
    std::process::exit(3);
}

/// Sends the request's body back while it is still being received.
fn echo(request: IncomingRequest, out: ResponseOutparam) {
    let incoming = request.consume().unwrap();
    let response = OutgoingResponse::new(Fields::new());
    let body = response.body().unwrap();
    ResponseOutparam::set(out, Ok(response));
    let (input, output) = (incoming.stream().unwrap(), body.write().unwrap());
    loop {
        match output.blocking_splice(&input, 1 << 16) {
            Ok(_) => {}
            Err(StreamError::Closed) => break,
            Err(error) => panic!("{error:?}"),
        }
    }
    output.blocking_flush().unwrap();
    drop((input, output));
    IncomingBody::finish(incoming);
    OutgoingBody::finish(body, None).unwrap();
}

fn serve_websocket(request: &IncomingRequest, out: ResponseOutparam) {
    let response = OutgoingResponse::new(Fields::from_list(&websocket::headers()).unwrap());
    response.set_status_code(101).unwrap();
    let (incoming, body) = (request.consume().unwrap(), response.body().unwrap());
    ResponseOutparam::set(out, Ok(response));
    let (input, output) = (incoming.stream().unwrap(), body.write().unwrap());
    while let Ok(frames) = input.blocking_read(4096) {
        let _ = websocket::reply(frames).try_for_each(|bytes| output.blocking_write_and_flush(&bytes));
    }
    drop((input, output));
    let _ = OutgoingBody::finish(body, None);
}

fn get(scheme: Scheme, authority: &str, headers: &[(&str, &str)]) -> String {
    get_with(None, scheme, authority, headers)
}

fn get_with(
    options: Option<RequestOptions>,
    scheme: Scheme,
    authority: &str,
    headers: &[(&str, &str)],
) -> String {
    let fields = Fields::new();
    for (name, value) in headers {
        fields.append(name, value.as_bytes()).unwrap();
    }
    let request = OutgoingRequest::new(fields);
    request.set_scheme(Some(&scheme)).unwrap();
    request.set_authority(Some(authority)).unwrap();
    request.set_path_with_query(Some("/from-a-guest")).unwrap();
    let pending = match outgoing_handler::handle(request, options) {
        Ok(pending) => pending,
        Err(error) => return format!("{error:?}"),
    };
    pending.subscribe().block();
    let response = match pending.get().unwrap().unwrap() {
        Ok(response) => response,
        Err(error) => return format!("{error:?}"),
    };
    let body = response.consume().unwrap();
    let stream = body.stream().unwrap();
    let mut text = Vec::new();
    while let Ok(bytes) = stream.blocking_read(1 << 16) {
        text.extend(bytes);
    }
    format!("{} {}", response.status(), String::from_utf8_lossy(&text))
}

fn lookup(name: &str) -> Result<Vec<String>, ErrorCode> {
    let found = resolve_addresses(&instance_network(), name)?;
    let mut addresses = Vec::new();
    loop {
        found.subscribe().block();
        match found.resolve_next_address()? {
            Some(IpAddress::Ipv4((a, b, c, d))) => addresses.push(format!("{a}.{b}.{c}.{d}")),
            Some(IpAddress::Ipv6(address)) => addresses.push(format!("{address:?}")),
            None => return Ok(addresses),
        }
    }
}

fn parse(address: &str) -> IpSocketAddress {
    match address.parse().unwrap() {
        SocketAddr::V4(address) => {
            let [a, b, c, d] = address.ip().octets();
            IpSocketAddress::Ipv4(Ipv4SocketAddress { port: address.port(), address: (a, b, c, d) })
        }
        SocketAddr::V6(address) => {
            let [a, b, c, d, e, f, g, h] = address.ip().segments();
            let (port, address) = (address.port(), (a, b, c, d, e, f, g, h));
            IpSocketAddress::Ipv6(Ipv6SocketAddress { port, flow_info: 0, address, scope_id: 0 })
        }
    }
}

/// The opposite of `parse`.
fn shown(address: IpSocketAddress) -> SocketAddr {
    match address {
        IpSocketAddress::Ipv4(Ipv4SocketAddress { port, address: (a, b, c, d) }) => {
            (Ipv4Addr::new(a, b, c, d), port).into()
        }
        IpSocketAddress::Ipv6(Ipv6SocketAddress { port, address: (a, b, c, d, e, f, g, h), .. }) => {
            (Ipv6Addr::new(a, b, c, d, e, f, g, h), port).into()
        }
    }
}

fn family(address: &IpSocketAddress) -> IpAddressFamily {
    match address {
        IpSocketAddress::Ipv4(_) => IpAddressFamily::Ipv4,
        IpSocketAddress::Ipv6(_) => IpAddressFamily::Ipv6,
    }
}

/// The streams come first, because they must be dropped before their socket.
fn connect(address: &str) -> Result<(InputStream, OutputStream, TcpSocket), ErrorCode> {
    let socket = create_tcp_socket(family(&parse(address)))?;
    socket.start_connect(&instance_network(), parse(address))?;
    socket.subscribe().block();
    let (input, output) = socket.finish_connect()?;
    Ok((input, output, socket))
}

/// Writes single bytes without ever waiting. Returns how many times the stream had no capacity for one.
fn write_bytes(address: &str) -> Result<usize, ErrorCode> {
    let connection = connect(address)?;
    let output = &connection.1;
    let has_no_capacity = |_: &u32| output.check_write().unwrap() == 0 || output.write(b"x").is_err();
    Ok((0..500).filter(has_no_capacity).count())
}

fn datagram(address: &str) -> Result<u64, ErrorCode> {
    let socket = create_udp_socket(IpAddressFamily::Ipv4)?;
    socket.start_bind(&instance_network(), parse("0.0.0.0:0"))?;
    socket.finish_bind()?;
    let (_incoming, outgoing) = socket.stream(None)?;
    outgoing.subscribe().block();
    outgoing.check_send()?;
    outgoing.send(&[OutgoingDatagram { data: b"ping".to_vec(), remote_address: Some(parse(address)) }])
}

fn bind(address: &str) -> Result<String, ErrorCode> {
    let socket = create_tcp_socket(family(&parse(address)))?;
    Ok(bind_tcp(&socket, address)?.ip().to_string())
}

fn bind_tcp(socket: &TcpSocket, address: &str) -> Result<SocketAddr, ErrorCode> {
    socket.start_bind(&instance_network(), parse(address))?;
    socket.finish_bind()?;
    socket.local_address().map(shown)
}

fn bind_udp(address: &str) -> UdpSocket {
    let socket = create_udp_socket(family(&parse(address))).unwrap();
    socket.start_bind(&instance_network(), parse(address)).unwrap();
    socket.finish_bind().unwrap();
    socket
}

/// Binds sockets of one IP family as servers and clients do, and panics on any non-standard behaviour. The arguments
/// are IP addresses.
fn loopback(localhost: &str, any: &str, multicast: &str) {
    let free = format!("{localhost}:0");
    let tcp = || create_tcp_socket(family(&parse(&free))).unwrap();
    assert_eq!(bind_tcp(&tcp(), &format!("{multicast}:0")), Err(ErrorCode::InvalidArgument));

    let listener = tcp();
    listener.set_keep_alive_enabled(true).unwrap();
    listener.set_keep_alive_idle_time(100_000_000_000).unwrap();
    listener.set_keep_alive_interval(20_000_000_000).unwrap();
    listener.set_keep_alive_count(5).unwrap();
    listener.set_hop_limit(42).unwrap();
    let taken = bind_tcp(&listener, &free).unwrap().to_string();
    assert_eq!(listener.keep_alive_enabled(), Ok(true));
    assert_eq!(listener.keep_alive_idle_time(), Ok(100_000_000_000));
    assert_eq!(listener.keep_alive_interval(), Ok(20_000_000_000));
    assert_eq!(listener.keep_alive_count(), Ok(5));
    assert_eq!(listener.hop_limit(), Ok(42));
    listener.start_listen().unwrap();
    listener.finish_listen().unwrap();

    let second = tcp();
    assert_eq!(bind_tcp(&second, &taken), Err(ErrorCode::AddressInUse));
    assert_ne!(bind_tcp(&second, &free).unwrap().to_string(), taken);
    assert_eq!(write_bytes(&taken), Ok(0));

    let (server, client) = (bind_udp(&format!("{any}:0")), bind_udp(&format!("{any}:0")));
    let served = format!("{localhost}:{}", shown(server.local_address().unwrap()).port());
    let (requests, responses) = server.stream(None).unwrap();
    let (received, sent) = client.stream(Some(parse(&served))).unwrap();
    assert_eq!(shown(client.local_address().unwrap()).ip(), shown(parse(&free)).ip());
    send(&sent, b"ping", None);
    let request = receive(&requests);
    send(&responses, b"pong", Some(request.remote_address));
    assert_eq!(receive(&received).data, b"pong");
}

fn send(stream: &OutgoingDatagramStream, data: &[u8], remote_address: Option<IpSocketAddress>) {
    stream.subscribe().block();
    stream.check_send().unwrap();
    assert_eq!(stream.send(&[OutgoingDatagram { data: data.to_vec(), remote_address }]), Ok(1));
}

fn receive(stream: &IncomingDatagramStream) -> IncomingDatagram {
    stream.subscribe().block();
    stream.receive(1).unwrap().remove(0)
}

/// Opens `/data/new` repeatedly until that fails. For every second file, keeps only a stream.
fn many_files() -> String {
    use wasip2::filesystem::types::{DescriptorFlags, OpenFlags, PathFlags};
    let (data, _) = get_directories().into_iter().find(|(_, path)| path == "/data").unwrap();
    let (mut files, mut streams) = (Vec::new(), Vec::new());
    loop {
        match data.open_at(PathFlags::empty(), "new", OpenFlags::CREATE, DescriptorFlags::READ) {
            Ok(file) if files.len() > streams.len() => streams.push(file.read_via_stream(0).unwrap()),
            Ok(file) => files.push(file),
            Err(error) => return format!("{} {error:?}", files.len() + streams.len()),
        }
    }
}

/// Calls each function of `wasi:filesystem` that can block, in `/data`. Returns what it has written and read back.
fn file_calls() -> Result<String, wasip2::filesystem::types::ErrorCode> {
    use wasip2::filesystem::types::{Advice, DescriptorFlags, OpenFlags};
    let (data, _) = get_directories().into_iter().find(|(_, path)| path == "/data").unwrap();
    let (plain, now) = (PathFlags::empty(), NewTimestamp::Now);
    data.create_directory_at("dir")?;
    let file = data.open_at(plain, "a", OpenFlags::CREATE, DescriptorFlags::READ | DescriptorFlags::WRITE)?;
    file.write(b"one .", 0)?;
    file.write_via_stream(4)?.blocking_write_and_flush(b"two...").unwrap();
    file.set_size(7)?;
    let end = file.append_via_stream()?;
    end.check_write().and_then(|_| end.write(b" three")).and_then(|()| end.blocking_flush()).unwrap();
    file.advise(0, 1, Advice::Normal).and(file.sync()).and(file.sync_data()).and(file.set_times(now, now))?;
    file.get_flags().and(file.get_type()).and(file.stat()).and(file.metadata_hash())?;
    data.link_at(plain, "a", &data, "b")
        .and(data.rename_at("b", &data, "c"))
        .and(data.symlink_at("c", "d"))?;
    data.set_times_at(plain, "c", now, now)
        .and(data.stat_at(plain, "c"))
        .and(data.metadata_hash_at(plain, "c"))?;
    assert!(data.readlink_at("d")? == "c" && !file.is_same_object(&data));
    data.read_directory()?.read_directory_entry()?;
    file.read_via_stream(0)?.read(1).unwrap();
    file.read_via_stream(0)?.subscribe().block();
    let text = [file.read(4, 0)?.0, file.read_via_stream(4)?.blocking_read(100).unwrap()].concat();
    ["a", "c", "d"].into_iter().try_for_each(|name| data.unlink_file_at(name))?;
    data.remove_directory_at("dir")?;
    Ok(String::from_utf8(text).unwrap())
}

/// Needs a little of everything that guests share: a file, a name, a socket, an outgoing request and the log.
fn everything() -> String {
    let file = std::fs::read_to_string("/data/file");
    let connected = lookup("web").and_then(|addresses| connect(&format!("{}:80", addresses[0])).map(drop));
    println!("served");
    format!("{file:?} {connected:?} {}", &get(Scheme::Http, "web", &[])[..3])
}

fn many_sockets() -> String {
    let mut open = Vec::new();
    loop {
        match create_tcp_socket(IpAddressFamily::Ipv4) {
            Ok(socket) => open.push(socket),
            Err(error) => return format!("{} {error:?}", open.len()),
        }
    }
}

/// Sends 40 MB of headers to a server that never responds. Returns the error of the first request that fails.
fn many_requests() -> String {
    // The memory cannot grow later.
    drop(std::hint::black_box(vec![1_u8; 1 << 20]));
    let pending: Vec<_> = (0..400).map(|_| send_to_mute()).collect();
    let pollables: Vec<_> = pending.iter().map(|response| response.subscribe()).collect();
    let ready = wasip2::io::poll::poll(&pollables.iter().collect::<Vec<_>>());
    let error = pending[ready[0] as usize].get().unwrap().unwrap().err();
    format!("{error:?}")
}

/// Sends a request with 100 KiB of headers.
fn send_to_mute() -> FutureIncomingResponse {
    let fields = Fields::new();
    fields.append("x", &vec![b'x'; 100 << 10]).unwrap();
    let request = OutgoingRequest::new(fields);
    request.set_scheme(Some(&Scheme::Http)).unwrap();
    request.set_authority(Some("mute")).unwrap();
    request.set_path_with_query(Some("/")).unwrap();
    outgoing_handler::handle(request, None).unwrap()
}

/// Keeps its instance and all `items` for an hour.
fn hoard<T>(name: &str, items: impl Iterator<Item = T>) {
    let items: Vec<_> = items.collect();
    println!("{name}: {}", items.len());
    wasip2::clocks::monotonic_clock::subscribe_duration(3_600_000_000_000).block();
}
