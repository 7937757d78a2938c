//! WebSockets with real guests: handshakes, the container's limits, failures and stops. The pump's own tests have the frames.

use std::{net::SocketAddr, num::NonZeroU32, time::Duration};

use futures::{SinkExt as _, StreamExt as _, future::join_all};
use naru_wasi_shim::{ContainerSpec, Reuse};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_tungstenite::{
    WebSocketStream, client_async,
    tungstenite::{Error, Message},
};

use crate::{
    common::{MIB, Node, eventually, get, within},
    services::listen,
};

const HANDSHAKE: &str = "connection: keep-alive, Upgrade\r\nupgrade: WebSocket\r\n\
                         sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\nsec-websocket-version: 13\r\n";
const CPU_LIMIT: Duration = Duration::from_millis(300);

type Socket = WebSocketStream<TcpStream>;

/// The error is the status of a refusal.
async fn connect(address: SocketAddr) -> Result<Socket, u16> {
    let stream = TcpStream::connect(address).await.unwrap();
    match within(client_async("ws://shop/websocket", stream)).await {
        Ok((socket, _)) => Ok(socket),
        Err(Error::Http(response)) => Err(response.status().as_u16()),
        Err(error) => panic!("{error}"),
    }
}

async fn echo(socket: &mut Socket, text: &str) {
    socket.send(Message::text(text)).await.unwrap();
    assert_eq!(within(socket.next()).await.unwrap().unwrap(), Message::text(text));
}

/// Reads to the end, which also replies to the close frame.
async fn close_code(socket: Socket) -> u16 {
    let messages: Vec<_> = within(socket.collect()).await;
    let Some(Ok(Message::Close(Some(close)))) = messages.last() else { panic!("{:?}", messages.last()) };
    close.code.into()
}

/// Sends a request with `rest` in the same segment, and reads until the response has `end`.
async fn exchange(address: SocketAddr, path: &str, headers: &str, rest: &[u8], end: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let head = format!("GET {path} HTTP/1.1\r\nhost: shop\r\n{headers}\r\n");
    stream.write_all(&[head.as_bytes(), rest].concat()).await.unwrap();
    let mut response = Vec::new();
    while !String::from_utf8_lossy(&response).contains(end) {
        let read = within(stream.read_buf(&mut response)).await.unwrap();
        assert!(read > 0, "{}", String::from_utf8_lossy(&response));
    }
    String::from_utf8_lossy(&response).into_owned()
}

async fn check_handshakes(address: SocketAddr) {
    let response = exchange(address, "/websocket", HANDSHAKE, b"\x81\x85\0\0\0\0early", "early").await;
    for expected in ["HTTP/1.1 101", "sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=", "set-cookie: a=1"]
    {
        assert!(response.contains(expected), "{response}");
    }
    for unexpected in ["content-length", "transfer-encoding", "extensions"] {
        assert!(!response.contains(unexpected), "{response}");
    }
    for (path, headers, status, end) in [
        ("/websocket", "naru-upgrade: websocket\r\n".to_owned(), 200, "hello"),
        ("/websocket/unasked", String::new(), 502, "the service failed"),
        ("/websocket", HANDSHAKE.replace(": 13", ": 8"), 426, "sec-websocket-version: 13"),
        ("/websocket", HANDSHAKE.replace("==", ""), 400, "invalid"),
        ("/websocket", format!("{HANDSHAKE}content-length: 1\r\n"), 400, "invalid"),
        ("/", HANDSHAKE.to_owned(), 200, "hello"),
    ] {
        let response = exchange(address, path, &headers, b"", end).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{path} {headers}: {response}");
    }
}

#[tokio::test]
async fn a_socket_outlasts_the_limits_of_a_request_and_closes_alone_with_the_right_code() {
    let node = Node::new();
    for name in ["service02", "service03"] {
        let limited = |spec: &mut ContainerSpec| {
            let requests = &mut spec.settings.requests;
            (requests.concurrency, requests.cpu_time) = (NonZeroU32::new(1), Some(CPU_LIMIT));
        };
        let (container, log) = node.start(node.guest(name).await, limited).await;
        let address = listen(&container);
        let mut lasting = connect(address).await.unwrap();
        check_handshakes(address).await;
        let before = container.stats().cpu_usage;
        while container.stats().cpu_usage < before + 2 * CPU_LIMIT {
            echo(&mut lasting, "work").await;
        }

        for (input, code, reason) in [
            (&b"\x81\x84\0\0\0\0trap"[..], 1011, "as asked"),
            (b"\x81\x84\0\0\0\0spin", 1011, "CPU time"),
            (b"\x81\x85\0\0\0\0flood", 1008, "WebSocket /websocket is closed with 1008"),
            (b"\x81\x00", 1002, "1002: a frame is malformed"),
            (b"\x82\xff\0\0\0\0\x01\0\0\x01\0\0\0\0", 1009, "1009: a message exceeds 16 MiB"),
        ] {
            let mut socket = connect(address).await.unwrap();
            socket.get_mut().write_all(input).await.unwrap();
            eventually(reason, || log.text().contains(reason)).await;
            assert_eq!(close_code(socket).await, code, "{name}: {reason}");
        }
        eventually("one instance is left", || container.stats().instances == 1).await;
        assert!(container.stats().memory_bytes < 4 * MIB && !container.exit_if_unused());
        echo(&mut lasting, "still here").await;
        let (exit, code) = tokio::join!(container.stop(Duration::from_secs(30)), close_code(lasting));
        assert_eq!((exit.code, code), (0, 1012), "{name}");
    }
}

#[tokio::test]
async fn sockets_share_instances_where_they_can_and_leave_half_of_them_to_http() {
    // A container may have four instances.
    let node = Node::with_instances(16);
    for (name, capacity) in [("service02", 2), ("service03", 2 * 128)] {
        let reuse = |spec: &mut ContainerSpec| spec.reuse = Reuse::ByVersion;
        let (container, log) = node.start(node.guest(name).await, reuse).await;
        let (address, mut sockets) = (listen(&container), Vec::new());
        for _ in 0..capacity {
            sockets.push(connect(address).await.unwrap());
        }
        assert_eq!(connect(address).await.err(), Some(503), "{name}");
        assert!(log.text().contains("WebSockets have half of the container's instances"));
        assert_eq!(container.stats().instances, 2);
        join_all(sockets.iter_mut().map(|socket| echo(socket, "hello"))).await;
        assert_eq!(get(&container, "/").await.0, 200);

        // A closed socket leaves its place to another, whatever chain of calls that one claims.
        sockets.pop();
        let forged = format!("{HANDSHAKE}naru-call-chain: 1 x x\r\n");
        within(async {
            while !exchange(address, "/websocket", &forged, b"", "\r\n").await.starts_with("HTTP/1.1 101") {}
        })
        .await;

        drop(sockets);
        eventually("the container can idle", || container.exit_if_unused()).await;
        eventually("its memory is free", || container.stats().memory_bytes == 0).await;
    }
}
