//! Port-forward as clients speak it, in memory up to the pod's port.

use std::time::Duration;

use futures::{SinkExt, StreamExt};
use naru_protocol::dataplane::{Exited, StreamResponse, stream_request::Request, stream_response::Response};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    net::TcpListener,
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Message, protocol::Role},
};

use super::{
    port_forward::{self, Target},
    remote_command::{self, Options, Program},
    spdy::client::{Client, Received},
    websocket::{self, Dialect},
};

const TIMEOUT: Duration = Duration::from_mins(1);

fn target() -> Target {
    Target {
        address: [127, 0, 0, 1].into(),
        new_socket: None,
        tunnel: None,
        pod: "web_default".into(),
        uid: "u".into(),
    }
}

/// A server that reads until EOF and then echoes what it received.
async fn echo() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut said = Vec::new();
            stream.read_to_end(&mut said).await.unwrap();
            stream.write_all(&said).await.unwrap();
        }
    });
    port
}

fn spdy_client() -> Client<DuplexStream> {
    let (ours, theirs) = tokio::io::duplex(1 << 20);
    let (reader, writer) = tokio::io::split(theirs);
    tokio::spawn(port_forward::over_spdy(reader, writer, target()));
    Client::new(ours)
}

#[tokio::test]
async fn spdy_forwards_connections_one_beside_the_other() {
    let port = echo().await.to_string();
    let mut client = spdy_client();
    for request in ["0", "1"] {
        let stream = |kind| [("streamtype", kind), ("port", port.as_str()), ("requestid", request)];
        let error = client.open(&stream("error"), true).await;
        let data = client.open(&stream("data"), false).await;
        client.send(data, b"hello ", false).await;
        client.send(data, request.as_bytes(), true).await;
        assert_eq!(client.received(data).await, Received::Ended(format!("hello {request}").into()));
        assert_eq!(client.received(error).await, Received::Ended(Vec::new()));
    }
    assert!(client.ping(3).await);
}

#[tokio::test]
async fn forwarding_to_a_closed_port_is_reported_on_the_spdy_error_stream() {
    let port = naru_test_needs::closed_port().to_string();
    let mut client = spdy_client();
    let stream = |kind| [("streamtype", kind), ("port", port.as_str()), ("requestid", "7")];
    let error = client.open(&stream("error"), true).await;
    client.open(&stream("data"), false).await;
    let Received::Ended(message) = client.received(error).await else { panic!("reset") };
    let message = String::from_utf8(message).unwrap();
    let expected =
        format!("error forwarding port {port} to pod web_default, uid u: dial tcp4 127.0.0.1:{port}");
    assert!(message.starts_with(&expected), "{message}");
}

#[tokio::test]
async fn spdy_streams_with_invalid_headers_are_reset() {
    let mut client = spdy_client();
    for headers in [
        [("streamtype", "data"), ("port", "0"), ("requestid", "1")],
        [("streamtype", "other"), ("port", "80"), ("requestid", "1")],
        [("streamtype", "data"), ("port", "80"), ("requestid", "")],
    ] {
        let stream = client.open(&headers, false).await;
        assert_eq!(client.received(stream).await, Received::Reset);
    }
}

#[tokio::test]
async fn a_websocket_has_two_channels_per_port() {
    let (good, bad) = (echo_per_line().await, naru_test_needs::closed_port());
    let (ours, theirs) = tokio::io::duplex(1 << 20);
    tokio::spawn(port_forward::over_websocket(theirs, Dialect::Binary, vec![good, bad], target()));
    let mut socket = WebSocketStream::from_raw_socket(ours, Role::Client, None).await;
    socket.send(Message::binary(b"\0hello\n".to_vec())).await.unwrap();
    let mut channels = vec![Vec::new(); 4];
    while channels[0].len() < 2 + 6 || channels[3].len() < 3 {
        let message = tokio::time::timeout(TIMEOUT, socket.next()).await.expect("in time").unwrap().unwrap();
        let bytes = message.into_data();
        channels[usize::from(bytes[0])].extend_from_slice(&bytes[1..]);
    }
    assert_eq!(channels[0], [&good.to_le_bytes()[..], b"hello\n"].concat());
    assert_eq!(channels[1], good.to_le_bytes());
    assert_eq!(channels[2], bad.to_le_bytes());
    assert!(String::from_utf8_lossy(&channels[3][2..]).contains("connection refused"));
}

async fn echo_per_line() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let (mut reader, mut writer) = stream.split();
        tokio::io::copy(&mut reader, &mut writer).await.unwrap();
    });
    port
}

#[tokio::test]
async fn a_websocket_can_tunnel_spdy() {
    let (ours, theirs) = tokio::io::duplex(1 << 20);
    let (mut reader, mut writer) = websocket::bytes(websocket::accept(theirs).await);
    let mut socket = WebSocketStream::from_raw_socket(ours, Role::Client, None).await;
    for piece in ["a", "bc"] {
        socket.send(Message::binary(piece.as_bytes().to_vec())).await.unwrap();
    }
    let mut read = [0; 3];
    reader.read_exact(&mut read).await.unwrap();
    assert_eq!(&read, b"abc");
    writer.write_all(b"defg").await.unwrap();
    writer.flush().await.unwrap();
    assert_eq!(socket.next().await.unwrap().unwrap().into_data(), "defg");
}

/// Runs a program that says hello and exits with 7, for a client of this protocol that sends `input`. Returns the
/// messages to the client, and the input of the program.
async fn remote_command_in(protocol: &'static str, input: Message) -> (Vec<Message>, Vec<u8>) {
    let (ours, theirs) = tokio::io::duplex(1 << 20);
    let (requests, mut requested) = tokio::sync::mpsc::channel(8);
    let (respond, responses) = futures::channel::mpsc::unbounded();
    let command = Some("[greet]".to_owned());
    let program = Program { command, requests, responses: responses.map(Ok).boxed() };
    let options = Options { stdin: true, stdout: true, stderr: true, tty: false };
    tokio::spawn(remote_command::over_websocket(theirs, protocol, options, program));
    let mut socket = WebSocketStream::from_raw_socket(ours, Role::Client, None).await;
    socket.send(input).await.unwrap();
    let Some(Request::Stdin(received)) = requested.recv().await.unwrap().request else { panic!("no input") };
    for response in [Response::Stdout(b"hello".into()), Response::Exited(Exited { code: 7 })] {
        respond.unbounded_send(StreamResponse { response: Some(response) }).unwrap();
    }
    let all = socket.map(Result::unwrap).take_while(|message| std::future::ready(!message.is_close()));
    (tokio::time::timeout(TIMEOUT, all.collect()).await.expect("in time"), received)
}

#[tokio::test]
async fn exec_works_in_all_older_protocol_versions() {
    let failure = "command terminated with non-zero exit code: error executing command [greet], exit code 7";
    let input = Message::binary(b"\0hi".to_vec());
    for protocol in ["", "channel.k8s.io"] {
        let (messages, received) = remote_command_in(protocol, input.clone()).await;
        // The first message signals that the connection is established.
        let expected = ["\x01".to_owned(), "\x01hello".to_owned(), format!("\x03{failure}")];
        assert_eq!(messages, expected.map(|text| Message::binary(text.into_bytes())));
        assert_eq!(received, b"hi");
    }
    let (messages, received) = remote_command_in("base64.channel.k8s.io", Message::text("0aGk=")).await;
    assert_eq!(messages[..2], ["1", "1aGVsbG8="].map(Message::text));
    assert_eq!((messages.len(), received.as_slice()), (3, &b"hi"[..]));
    let (messages, _) = remote_command_in("v4.channel.k8s.io", input).await;
    let status = String::from_utf8(messages[2].clone().into_data().into()).unwrap();
    assert!(status.starts_with("\x03{") && status.contains("\"NonZeroExitCode\""), "{status}");
}

#[tokio::test]
async fn a_command_gets_all_input_of_a_client_that_has_disconnected() {
    let (ours, theirs) = tokio::io::duplex(1 << 20);
    let mut socket = WebSocketStream::from_raw_socket(ours, Role::Client, None).await;
    for byte in 0..10 {
        socket.send(Message::binary(vec![0, byte])).await.unwrap();
    }
    drop(socket);
    let (requests, mut requested) = tokio::sync::mpsc::channel(1);
    let (respond, responses) = futures::channel::mpsc::unbounded();
    let program = Program { command: Some("[tar]".into()), requests, responses: responses.boxed() };
    let options = Options { stdin: true, stdout: true, stderr: true, tty: false };
    let session = tokio::spawn(remote_command::over_websocket(theirs, "v4.channel.k8s.io", options, program));
    for expected in (0..10).map(|byte| Request::Stdin(vec![byte])).chain([Request::StdinEnd(true)]) {
        assert_eq!(requested.recv().await.unwrap().request, Some(expected));
    }
    assert_eq!(requested.recv().await, None);
    assert!(!respond.is_closed(), "the call is not cancelled");
    drop(respond);
    session.await.unwrap();
}
