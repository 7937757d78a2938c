//! TCPRoutes and UDPRoutes, on the same port of a Gateway.

use std::{collections::BTreeMap, time::Duration};

use naru_tests::{Kubectl, eventually, external_service};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream, UdpSocket},
    task::JoinSet,
};

const GATEWAY: &str = "\
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: raw}
spec:
  gatewayClassName: naru
  listeners: [{name: tcp, port: 5300, protocol: TCP}, {name: udp, port: 5300, protocol: UDP}]
---
";

fn route(kind: &str, backends: &str) -> String {
    format!(
        "{{apiVersion: gateway.networking.k8s.io/v1, kind: {kind}, metadata: {{name: raw}}, \
         spec: {{parentRefs: [{{name: raw}}], rules: [{{backendRefs: [{backends}]}}]}}}}\n---\n"
    )
}

/// Starts a server that responds to each datagram with its name, and returns its Service.
async fn udp_server(name: &'static str, servers: &mut JoinSet<()>) -> String {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let service = external_service(name, 53, socket.local_addr().unwrap());
    servers.spawn(async move {
        while let Ok((_, client)) = socket.recv_from(&mut [0; 16]).await {
            socket.send_to(name.as_bytes(), client).await.unwrap();
        }
    });
    service.replace("[{port:", "[{protocol: UDP, port:")
}

async fn udp_client(address: &str) -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(address).await.unwrap();
    socket
}

async fn query(client: &UdpSocket) -> Result<String, String> {
    let mut response = [0; 16];
    client.send(b"who").await.map_err(|error| error.to_string())?;
    let received = tokio::time::timeout(Duration::from_secs(1), client.recv(&mut response)).await;
    let length = received.map_err(|_| "no response")?.map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&response[..length]).into_owned())
}

async fn until_response(client: &UdpSocket, expected: &str) {
    eventually(&format!("{expected} responds"), async || {
        let name = query(client).await?;
        if name == expected { Ok(()) } else { Err(name) }
    })
    .await;
}

async fn until_greeting(address: &str, expected: &str) {
    eventually(&format!("the connection ends after {expected:?}"), async || {
        let mut stream = TcpStream::connect(address).await.map_err(|error| error.to_string())?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await.map_err(|error| error.to_string())?;
        if text == expected { Ok(()) } else { Err(text) }
    })
    .await;
}

pub async fn check(kubectl: &Kubectl) {
    let mut servers = JoinSet::new();
    // This server speaks first, as those of SMTP and MySQL do.
    let greeter = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let greeter_service = external_service("greeter", 25, greeter.local_addr().unwrap());
    servers.spawn(async move {
        while let Ok((mut stream, _)) = greeter.accept().await {
            let _ = stream.write_all(b"hello").await;
        }
    });
    let (blue, green) = (udp_server("blue", &mut servers).await, udp_server("green", &mut servers).await);
    let to_greeter = route("TCPRoute", "{name: greeter, port: 25}");
    let to_blue = route("UDPRoute", "{name: blue, port: 53}");
    kubectl.apply(&[GATEWAY, &greeter_service, &blue, &green, &to_greeter, &to_blue].concat());
    kubectl
        .eventually_is("gateway/raw", ".status.conditions[?(@.type==\"Programmed\")].status", "True")
        .await;
    let address = kubectl.field("gateway/raw", ".status.addresses[0].value") + ":5300";
    until_greeting(&address, "hello").await;
    let client = udp_client(&address).await;
    until_response(&client, "blue").await;
    let node_port = kubectl.field("service/raw-naru", ".spec.ports[?(@.protocol==\"UDP\")].nodePort");
    until_response(&udp_client(&format!("127.0.0.1:{node_port}")).await, "blue").await;
    for kind in ["tcproute", "udproute"] {
        kubectl
            .eventually_is(&format!("{kind}/raw"), ".status.parents[0].conditions[*].status", "True True")
            .await;
    }

    // An open flow leaves a backend that its route no longer has.
    kubectl.apply(&route("UDPRoute", "{name: blue, port: 53, weight: 0}, {name: green, port: 53}"));
    until_response(&client, "green").await;

    // New flows follow the weights, and each keeps its backend.
    kubectl.apply(&route("UDPRoute", "{name: blue, port: 53, weight: 3}, {name: green, port: 53}"));
    eventually("three of four flows go to blue", async || {
        let mut counts = BTreeMap::new();
        for _ in 0..40 {
            let client = udp_client(&address).await;
            let name = query(&client).await?;
            assert_eq!(query(&client).await?, name);
            *counts.entry(name).or_insert(0) += 1;
        }
        if matches!(counts.get("blue"), Some(28..=32)) { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;

    kubectl.apply(&route("TCPRoute", "{name: nowhere, port: 25}"));
    until_greeting(&address, "").await;
}
