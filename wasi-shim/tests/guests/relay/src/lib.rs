//! A WASI 0.2 command that serves HTTP on a socket of its own, at port 8080.
//!
//! For `/get/AUTHORITY` it sends a request there with `wasi:http`, and responds with the status. For `/trap` it traps.
//! Otherwise it greets.

use std::io::{BufRead as _, BufReader};

use wasip2::{
    http::{
        outgoing_handler,
        types::{Fields, OutgoingRequest, Scheme},
    },
    io::poll::poll,
    sockets::{
        instance_network::instance_network,
        network::{IpAddressFamily, IpSocketAddress, Ipv4SocketAddress},
        tcp::TcpSocket,
        tcp_create_socket::create_tcp_socket,
    },
};

struct Relay;

wasip2::cli::command::export!(Relay);

impl wasip2::exports::cli::run::Guest for Relay {
    fn run() -> Result<(), ()> {
        let listener = create_tcp_socket(IpAddressFamily::Ipv4).unwrap();
        let address = IpSocketAddress::Ipv4(Ipv4SocketAddress { port: 8080, address: (0, 0, 0, 0) });
        listener.start_bind(&instance_network(), address).unwrap();
        listener.finish_bind().unwrap();
        listener.start_listen().unwrap();
        listener.finish_listen().unwrap();
        loop {
            listener.subscribe().block();
            serve(&listener);
        }
    }
}

/// Serves one connection, if one is waiting.
fn serve(listener: &TcpSocket) -> Option<()> {
    let (_socket, input, output) = listener.accept().ok()?;
    let lines = BufReader::new(input).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let body = match head.first()?.strip_prefix("GET /get/") {
        Some(rest) => get(listener, rest.split(['/', ' ']).next()?),
        None if head[0].starts_with("GET /trap ") => std::arch::wasm32::unreachable(),
        None => "hello".to_owned(),
    };
    let response =
        format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    output.blocking_write_and_flush(response.as_bytes()).ok()
}

/// Keeps serving while it waits, because the request may be for this command.
fn get(listener: &TcpSocket, authority: &str) -> String {
    let request = OutgoingRequest::new(Fields::new());
    request.set_scheme(Some(&Scheme::Http)).unwrap();
    request.set_authority(Some(authority)).unwrap();
    request.set_path_with_query(Some("/")).unwrap();
    let pending = outgoing_handler::handle(request, None).unwrap();
    loop {
        poll(&[&pending.subscribe(), &listener.subscribe()]);
        if let Some(response) = pending.get() {
            return format!("{:?}", response.unwrap().map(|response| response.status()));
        }
        serve(listener);
    }
}
