//! A wasi:http 0.3 service for the tests. The path of a request selects what it does.

mod life;

#[path = "../../websocket.rs"]
mod websocket;

use wasip3::{
    filesystem::{
        preopens::get_directories,
        types::{
            Advice, Descriptor, DescriptorFlags, ErrorCode as FileError, NewTimestamp, OpenFlags, PathFlags,
        },
    },
    http::{
        client,
        types::{ErrorCode, Fields, Request, Response, Scheme},
    },
    sockets::{
        ip_name_lookup::resolve_addresses,
        types::{
            ErrorCode as SocketError, IpAddress, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress,
            Ipv6SocketAddress, TcpSocket, UdpSocket,
        },
    },
    wit_bindgen, wit_future, wit_stream,
};

struct Service;

wasip3::http::service::export!(Service);

impl wasip3::exports::http::handler::Guest for Service {
    async fn handle(request: Request) -> Result<Response, ErrorCode> {
        let path = request.get_path_with_query().unwrap_or_default();
        let mut parts = path.trim_start_matches('/').split('/');
        match (parts.next().unwrap_or_default(), parts.next().unwrap_or_default()) {
            ("trap", rounds) => {
                (0..rounds.parse().unwrap_or(0_u32)).for_each(|round| _ = std::hint::black_box(round));
                panic!("as asked")
            }
            ("spin", _) => loop {
                std::hint::black_box(0);
            },
            ("error", _) => Err(ErrorCode::InternalError(Some("as asked".into()))),
            ("echo", "copy") => Ok(copy(request)),
            ("echo", _) => echo(request),
            ("websocket", mode) if mode == "unasked" || request.get_headers().has("naru-upgrade") => {
                Ok(serve_websocket(request))
            }
            ("origin", _) => text(format!("{:?} {:?}", request.get_scheme(), request.get_authority())),
            ("outlive", _) => outlive(),
            ("forward", _) => life::forward(&path, None).await,
            ("impatient", _) => life::forward(&path, Some(2_000_000_000)).await,
            ("quiet", _) => Ok(life::quiet(path.clone())),
            ("parked", _) => Ok(life::parked()),
            ("late", _) => {
                println!("started");
                wasip3::clocks::monotonic_clock::wait_for(100_000_000).await;
                eprintln!("done");
                text("late".into())
            }
            ("lookup", name) => text(lookup(name).await),
            ("connect", address) => text(connect(address).await),
            ("datagram", address) => text(datagram(address).await),
            ("bind", address) => text(bind(address)),
            ("loopback", _) => {
                loopback(IpAddressFamily::Ipv4).await;
                loopback(IpAddressFamily::Ipv6).await;
                text("as expected".into())
            }
            ("get", authority) => text(get(authority).await),
            ("open", name) => text(open(name).await),
            ("touch", name) => text(touch(name).await),
            ("list", _) => text(list(&data()).await),
            ("mounted", _) => text(mounted().await),
            ("listings", _) => text(many_listings().await),
            ("file-calls", _) => text(format!("{:?}", file_calls().await)),
            ("write", name) => text(format!("{:?}", write(name).await)),
            // Opens each of the files 0 to 14 forty times, all at once.
            ("hoard", _) => {
                for index in 0..600 {
                    wit_bindgen::spawn_local(async move { drop(open(&(index / 40).to_string()).await) });
                }
                text(open("14").await)
            }
            ("files", _) => text(many_files().await),
            _ => text("hello".into()),
        }
    }
}

fn text(text: String) -> Result<Response, ErrorCode> {
    let (mut body, body_reader) = wit_stream::new();
    let (trailers, trailers_reader) = wit_future::new(|| Ok(None));
    let (response, _sent) = Response::new(Fields::new(), Some(body_reader), trailers_reader);
    drop(trailers);
    wit_bindgen::spawn_local(async move {
        let _left_over = body.write_all(text.into_bytes()).await;
    });
    Ok(response)
}

/// Writes to the response until the client is gone, and then does some more work.
fn outlive() -> Result<Response, ErrorCode> {
    let (mut body, body_reader) = wit_stream::new();
    let (trailers, trailers_reader) = wit_future::new(|| Ok(None));
    let (response, _sent) = Response::new(Fields::new(), Some(body_reader), trailers_reader);
    drop(trailers);
    wit_bindgen::spawn_local(async move {
        while body.write_all(vec![b'x'; 4096]).await.is_empty() {}
        (0..3_000_000_u32).for_each(|round| _ = std::hint::black_box(round));
        eprintln!("done");
    });
    Ok(response)
}

fn serve_websocket(request: Request) -> Response {
    let (mut input, _) = Request::consume_body(request, wit_future::new(|| Ok(())).1);
    let (mut output, body) = wit_stream::new();
    let headers = Fields::from_list(&websocket::headers()).unwrap();
    let (response, _) = Response::new(headers, Some(body), wit_future::new(|| Ok(None)).1);
    response.set_status_code(101).unwrap();
    wit_bindgen::spawn_local(async move {
        while let (wit_bindgen::StreamResult::Complete(_), frames) =
            input.read(Vec::with_capacity(4096)).await
        {
            for bytes in websocket::reply(frames) {
                output.write_all(bytes).await;
            }
        }
    });
    response
}

fn echo(request: Request) -> Result<Response, ErrorCode> {
    let (_, result) = wit_future::new(|| Ok(()));
    let (body, trailers) = Request::consume_body(request, result);
    Ok(Response::new(Fields::new(), Some(body), trailers).0)
}

/// Unlike [`echo`], this keeps the instance busy until the body ends.
fn copy(request: Request) -> Response {
    let (mut input, _) = Request::consume_body(request, wit_future::new(|| Ok(())).1);
    let (mut output, body) = wit_stream::new();
    wit_bindgen::spawn_local(async move {
        loop {
            let (result, bytes) = input.read(Vec::with_capacity(4096)).await;
            output.write_all(bytes).await;
            if !matches!(result, wit_bindgen::StreamResult::Complete(_)) {
                break;
            }
        }
    });
    Response::new(Fields::new(), Some(body), wit_future::new(|| Ok(None)).1).0
}

fn data() -> Descriptor {
    get_directories().into_iter().find(|(_, path)| path == "/data").unwrap().0
}

/// Opens a file, and returns the result.
async fn open(name: &str) -> String {
    let file =
        data().open_at(PathFlags::empty(), name.into(), OpenFlags::empty(), DescriptorFlags::READ).await;
    format!("{:?}", file.map(drop))
}

/// Changes the timestamps of a file, and returns the result.
async fn touch(name: &str) -> String {
    let now = NewTimestamp::Now;
    let touched = data().set_times_at(PathFlags::SYMLINK_FOLLOW, name.into(), now, now).await;
    format!("{touched:?}")
}

/// The sorted names in a directory, and the result of reading it.
async fn list(dir: &Descriptor) -> String {
    let (entries, result) = dir.read_directory();
    let mut names: Vec<_> = entries.collect().await.into_iter().map(|entry| entry.name).collect();
    names.sort();
    format!("{names:?} {:?}", result.await)
}

/// The size and content of the file that is mounted at `/data/one`.
async fn mounted() -> String {
    let (dir, _) = get_directories().into_iter().find(|(_, path)| path == "/data/one").unwrap();
    let size = dir.stat_at(PathFlags::empty(), ".".into()).await.unwrap().size;
    let file = dir.open_at(PathFlags::empty(), ".".into(), OpenFlags::empty(), DescriptorFlags::READ).await;
    let (bytes, _result) = file.unwrap().read_via_stream(0);
    format!("{size} {}", String::from_utf8_lossy(&bytes.collect().await))
}

/// Starts to read a directory more often than the host has threads for files, and then reads one to its end.
async fn many_listings() -> String {
    let data = data();
    let mut listings = Vec::new();
    for _ in 0..600 {
        let (mut entries, result) = data.read_directory();
        entries.next().await;
        listings.push((entries, result));
    }
    list(&data).await
}

/// Writes at an offset, or appends.
async fn write_stream(file: &Descriptor, bytes: &[u8], offset: Option<u64>) -> Result<(), FileError> {
    let (mut writer, reader) = wit_stream::new();
    let result = match offset {
        Some(offset) => file.write_via_stream(reader, offset),
        None => file.append_via_stream(reader),
    };
    let _left_over = writer.write_all(bytes.to_vec()).await;
    drop(writer);
    result.await
}

/// Writes to a file that is open only for reading.
async fn write(name: &str) -> Result<(), FileError> {
    let file =
        data().open_at(PathFlags::empty(), name.into(), OpenFlags::empty(), DescriptorFlags::READ).await?;
    write_stream(&file, b"changed", Some(0)).await
}

/// Calls each function of `wasi:filesystem` that can block, in `/data`. Returns what it has written and read back.
async fn file_calls() -> Result<String, FileError> {
    let (data, plain, now) = (data(), PathFlags::empty(), NewTimestamp::Now);
    data.create_directory_at("dir".into()).await?;
    let flags = DescriptorFlags::READ | DescriptorFlags::WRITE;
    let file = data.open_at(plain, "a".into(), OpenFlags::CREATE, flags).await?;
    let long: Vec<u8> = (0..100_000).map(|index| (index % 251) as u8).collect();
    write_stream(&file, &long, Some(0)).await?;
    assert!(file.read_via_stream(3).0.collect().await == long[3..]);
    write_stream(&file, b"one ", Some(0)).await.and(write_stream(&file, b"two", Some(4)).await)?;
    file.set_size(7).await.and(write_stream(&file, b" three", None).await)?;
    file.advise(0, 1, Advice::Normal).await.and(file.sync().await).and(file.sync_data().await)?;
    file.set_times(now, now).await.and(file.get_flags().await).and(file.get_type().await)?;
    file.stat().await.and(file.metadata_hash().await)?;
    data.link_at(plain, "a".into(), &data, "b".into()).await?;
    data.rename_at("b".into(), &data, "c".into()).await.and(data.symlink_at("c".into(), "d".into()).await)?;
    data.set_times_at(plain, "c".into(), now, now).await.and(data.stat_at(plain, "c".into()).await)?;
    data.metadata_hash_at(plain, "c".into()).await?;
    assert!(data.readlink_at("d".into()).await? == "c" && !file.is_same_object(&data).await);
    assert!(matches!(data.read_via_stream(0).1.await, Err(FileError::IsDirectory)));
    list(&data).await;
    let (bytes, result) = file.read_via_stream(0);
    let text = bytes.collect().await;
    for name in ["a", "c", "d"] {
        data.unlink_file_at(name.into()).await?;
    }
    data.remove_directory_at("dir".into()).await.and(result.await)?;
    Ok(String::from_utf8(text).unwrap())
}

async fn many_files() -> String {
    let data = data();
    let mut files = Vec::new();
    loop {
        let flags = DescriptorFlags::READ;
        match data.open_at(PathFlags::empty(), "new".into(), OpenFlags::CREATE, flags).await {
            Ok(file) => files.push(file),
            Err(error) => return format!("{} {error:?}", files.len()),
        }
    }
}

async fn lookup(name: &str) -> String {
    match resolve_addresses(name.into()).await {
        Ok(found) => format!("{:?}", found.iter().map(address_text).collect::<Vec<_>>()),
        Err(error) => format!("{error:?}"),
    }
}

fn address_text(address: &IpAddress) -> String {
    match address {
        IpAddress::Ipv4((a, b, c, d)) => format!("{a}.{b}.{c}.{d}"),
        IpAddress::Ipv6(address) => format!("{address:?}"),
    }
}

fn parse(address: &str) -> IpSocketAddress {
    match address.parse().unwrap() {
        std::net::SocketAddr::V4(address) => {
            let [a, b, c, d] = address.ip().octets();
            IpSocketAddress::Ipv4(Ipv4SocketAddress { port: address.port(), address: (a, b, c, d) })
        }
        std::net::SocketAddr::V6(address) => {
            let [a, b, c, d, e, f, g, h] = address.ip().segments();
            let (port, address) = (address.port(), (a, b, c, d, e, f, g, h));
            IpSocketAddress::Ipv6(Ipv6SocketAddress { port, flow_info: 0, address, scope_id: 0 })
        }
    }
}

async fn connect(address: &str) -> String {
    let socket = TcpSocket::create(IpAddressFamily::Ipv4).unwrap();
    format!("{:?}", socket.connect(parse(address)).await)
}

async fn datagram(address: &str) -> String {
    let socket = UdpSocket::create(IpAddressFamily::Ipv4).unwrap();
    format!("{:?}", socket.send(b"ping".to_vec(), Some(parse(address))).await)
}

fn bind(address: &str) -> String {
    let socket = TcpSocket::create(IpAddressFamily::Ipv4).unwrap();
    match socket.bind(parse(address)) {
        Ok(()) => format!("{:?}", socket.get_local_address()),
        Err(error) => format!("{error:?}"),
    }
}

fn localhost(family: IpAddressFamily, port: u16) -> IpSocketAddress {
    match family {
        IpAddressFamily::Ipv4 => parse(&format!("127.0.0.1:{port}")),
        IpAddressFamily::Ipv6 => parse(&format!("[::1]:{port}")),
    }
}

fn port(address: &IpSocketAddress) -> u16 {
    match address {
        IpSocketAddress::Ipv4(address) => address.port,
        IpSocketAddress::Ipv6(address) => address.port,
    }
}

/// Whether the address is the localhost address of `family`, with a port.
fn is_localhost(address: IpSocketAddress, family: IpAddressFamily) -> bool {
    let port = port(&address);
    port != 0 && format!("{address:?}") == format!("{:?}", localhost(family, port))
}

/// Connects TCP and UDP sockets over localhost, and checks the errors of invalid uses.
async fn loopback(family: IpAddressFamily) {
    let (other, any, multicast) = match family {
        IpAddressFamily::Ipv4 => (IpAddressFamily::Ipv6, "0.0.0.0:0", "224.0.0.1:0"),
        IpAddressFamily::Ipv6 => (IpAddressFamily::Ipv4, "[::]:0", "[ff02::1]:0"),
    };
    let tcp = || TcpSocket::create(family).unwrap();
    assert!(matches!(tcp().bind(parse(multicast)), Err(SocketError::InvalidArgument)));
    assert!(matches!(tcp().bind(localhost(other, 0)), Err(SocketError::InvalidArgument)));
    for address in [localhost(other, 42), localhost(family, 0)] {
        assert!(matches!(tcp().connect(address).await, Err(SocketError::InvalidArgument)));
    }
    assert!(matches!(tcp().connect(localhost(family, 59999)).await, Err(SocketError::ConnectionRefused)));
    let unbound = tcp();
    assert!(unbound.listen().is_ok() && unbound.get_local_address().is_ok());

    let (listener, client) = (tcp(), tcp());
    listener.set_keep_alive_enabled(true).unwrap();
    listener.set_keep_alive_idle_time(100_000_000_000).unwrap();
    listener.set_keep_alive_interval(20_000_000_000).unwrap();
    listener.set_keep_alive_count(5).unwrap();
    listener.set_hop_limit(42).unwrap();
    listener.bind(localhost(family, 0)).unwrap();
    assert!(listener.get_keep_alive_enabled().unwrap());
    assert_eq!(listener.get_keep_alive_idle_time().unwrap(), 100_000_000_000);
    assert_eq!(listener.get_keep_alive_interval().unwrap(), 20_000_000_000);
    assert_eq!(listener.get_keep_alive_count().unwrap(), 5);
    assert_eq!(listener.get_hop_limit().unwrap(), 42);
    let served = listener.get_local_address().unwrap();
    assert!(is_localhost(served, family));
    let mut accepted = listener.listen().unwrap();
    let second = tcp();
    assert!(matches!(second.bind(served), Err(SocketError::AddressInUse)));
    second.bind(localhost(family, 0)).unwrap();
    client.connect(served).await.unwrap();
    assert!(is_localhost(client.get_local_address().unwrap(), family));
    assert!(is_localhost(client.get_remote_address().unwrap(), family));
    assert!(matches!(client.connect(served).await, Err(SocketError::InvalidState)));
    let accepted = accepted.next().await.unwrap();
    assert_eq!(format!("{:?}", accepted.get_address_family()), format!("{family:?}"));
    assert!(is_localhost(accepted.get_remote_address().unwrap(), family));

    let (receiver, sender) = (UdpSocket::create(family).unwrap(), UdpSocket::create(family).unwrap());
    assert!(matches!(receiver.bind(localhost(other, 0)), Err(SocketError::InvalidArgument)));
    receiver.bind(localhost(family, 0)).unwrap();
    assert!(matches!(receiver.bind(localhost(family, 0)), Err(SocketError::InvalidState)));
    sender.connect(receiver.get_local_address().unwrap()).unwrap();
    assert!(is_localhost(sender.get_remote_address().unwrap(), family));
    sender.send(b"ping".to_vec(), None).await.unwrap();
    let (data, from) = receiver.receive().await.unwrap();
    assert_eq!(data, b"ping");
    assert_eq!(format!("{from:?}"), format!("{:?}", sender.get_local_address().unwrap()));

    let (server, client) = (UdpSocket::create(family).unwrap(), UdpSocket::create(family).unwrap());
    server.bind(parse(any)).unwrap();
    client.bind(parse(any)).unwrap();
    client.connect(localhost(family, port(&server.get_local_address().unwrap()))).unwrap();
    assert!(is_localhost(client.get_local_address().unwrap(), family));
    client.send(b"ping".to_vec(), None).await.unwrap();
    let (_, from) = server.receive().await.unwrap();
    server.send(b"pong".to_vec(), Some(from)).await.unwrap();
    assert_eq!(client.receive().await.unwrap().0, b"pong");
}

async fn get(authority: &str) -> String {
    let (trailers, trailers_reader) = wit_future::new(|| Ok(None));
    let (request, _sent) = Request::new(Fields::new(), None, trailers_reader, None);
    drop(trailers);
    request.set_scheme(Some(&Scheme::Http)).unwrap();
    request.set_authority(Some(authority)).unwrap();
    request.set_path_with_query(Some("/from-a-guest")).unwrap();
    let response = match client::send(request).await {
        Ok(response) => response,
        Err(error) => return format!("{error:?}"),
    };
    let status = response.get_status_code();
    let (_, result) = wit_future::new(|| Ok(()));
    let (body, _trailers) = Response::consume_body(response, result);
    let bytes = body.collect().await;
    format!("{status} {}", String::from_utf8_lossy(&bytes))
}
