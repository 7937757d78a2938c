//! CRI's Exec and PortForward, as other kubelets and crictl use them: the client opens the URL in the response.

use futures::{SinkExt, StreamExt};
use k8s_cri::v1 as cri;
use tokio::net::TcpStream;
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{self, Message, client::IntoClientRequest},
};
use tonic::Code;

use super::{guests, node::Node};

/// Opens the URL from a response as a WebSocket with channels.
async fn open(url: &str, protocol: &str) -> Result<WebSocketStream<TcpStream>, tungstenite::Error> {
    let mut request = url.replacen("http", "ws", 1).into_client_request()?;
    let stream = TcpStream::connect(request.uri().authority().unwrap().as_str()).await?;
    request.headers_mut().insert("sec-websocket-protocol", protocol.parse().unwrap());
    Ok(tokio_tungstenite::client_async(request, stream).await?.0)
}

/// Sends these messages, and returns what comes on each channel until the server closes the connection.
async fn talk(mut socket: WebSocketStream<TcpStream>, messages: &[&[u8]]) -> [Vec<u8>; 4] {
    for message in messages {
        socket.send(Message::binary(message.to_vec())).await.unwrap();
    }
    let mut channels = [const { Vec::new() }; 4];
    while let Some(Ok(Message::Binary(bytes))) = socket.next().await {
        channels[usize::from(bytes[0])].extend_from_slice(&bytes[1..]);
    }
    channels
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_returns_a_url_that_runs_the_program_once() {
    let node = Node::start().await;
    node.import("sleeper", &guests::sleeps_or_copies()).await;
    let (_, container_id) = node.run("one", "sleeper").await;
    let request = cri::ExecRequest {
        container_id,
        cmd: vec!["copy".to_owned(), "it".to_owned()],
        stdin: true,
        stdout: true,
        stderr: true,
        tty: false,
    };
    let mut pods = node.pods.clone();
    let url = pods.exec(request.clone()).await.unwrap().into_inner().url;
    assert!(url.starts_with("http://127.0.0.1:"), "{url}");
    let socket = open(&url, "v5.channel.k8s.io").await.unwrap();
    // The second message ends the input.
    let [_, stdout, _, status] = talk(socket, &[b"\0hello", &[255, 0]]).await;
    assert_eq!(stdout, b"hello");
    let status = String::from_utf8(status).unwrap();
    assert!(status.contains("error executing command [copy it], exit code 2"), "{status}");

    let Err(tungstenite::Error::Http(refused)) = open(&url, "v5.channel.k8s.io").await else {
        panic!("the URL works again")
    };
    assert_eq!(refused.status(), 404);
    let invalid = pods.exec(cri::ExecRequest { tty: true, ..request }).await.unwrap_err();
    assert_eq!(invalid.code(), Code::InvalidArgument);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn port_forward_returns_a_url_that_leads_to_the_pod() {
    let node = Node::start().await;
    node.import("web", &guests::responding_with(204)).await;
    let (pod_sandbox_id, _) = node.run("web", "web").await;
    let request = cri::PortForwardRequest { pod_sandbox_id, port: vec![8080] };
    let url = node.pods.clone().port_forward(request).await.unwrap().into_inner().url;
    let socket = open(&url, "v4.channel.k8s.io").await.unwrap();
    let request = b"\0GET / HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n";
    let [data, error, ..] = talk(socket, &[request]).await;
    // Both channels begin with the port.
    assert_eq!((&data[..2], error.as_slice()), (&8080_u16.to_le_bytes()[..], &8080_u16.to_le_bytes()[..]));
    assert!(data[2..].starts_with(b"HTTP/1.1 204"), "{}", String::from_utf8_lossy(&data));
}
