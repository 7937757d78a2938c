//! Limits for each client, trusted proxies, and slow uploads through a gateway.

use std::{
    net::IpAddr,
    sync::atomic::{AtomicU16, Ordering::Relaxed},
};

use naru_tests::{DEADLINE, Namespace, eventually, guest};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::{Entrance, GATEWAY, route};

/// Serves a guest at the host `web`, behind a trusted proxy at 127.0.0.1.
async fn start(namespace: &Namespace, annotations: &str) -> Entrance {
    namespace.import(&guest("service02"), "service02:v1");
    let kubectl = namespace.kubectl();
    kubectl.run(&["create", "deployment", "web", "--image=service02:v1"]).ok();
    kubectl.run(&["expose", "deployment", "web", "--port=80", "--target-port=8080"]).ok();
    kubectl.apply(
        &GATEWAY.replace("edge}", "edge, annotations: {gateway.naru.dev/trusted-proxies: 127.0.0.1}}"),
    );
    let manifest = route("web", "web", "[{backendRefs: [{name: web, port: 80}]}]");
    kubectl.apply(&manifest.replacen("web}", &format!("web, annotations: {{{annotations}}}}}"), 1));
    let entrance = Entrance::of(namespace, &kubectl, 80);
    // Each attempt is another client, so that none exceeds its rate.
    let attempts = AtomicU16::new(0);
    eventually("the guest is served", async || {
        let client = format!("2001:db8:{:x}::1", attempts.fetch_add(1, Relaxed));
        let response = entrance.request("GET", "web", "/").header("x-forwarded-for", client).send().await;
        response.and_then(reqwest::Response::error_for_status).map(drop).map_err(|error| error.to_string())
    })
    .await;
    entrance
}

/// Sends the beginning of a POST request. `rest` follows its first headers.
async fn post(entrance: &Entrance, client: &str, rest: &str) -> TcpStream {
    let mut stream = TcpStream::connect(&entrance.address).await.unwrap();
    let request = format!("POST /echo HTTP/1.1\r\nhost: web\r\nx-forwarded-for: {client}\r\n{rest}");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

async fn status(stream: &mut TcpStream) -> u16 {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(tokio::time::timeout(DEADLINE, stream.read_u8()).await.unwrap().unwrap());
    }
    String::from_utf8_lossy(&head[9..12]).parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_route_limits_the_client_that_a_trusted_proxy_names() {
    let namespace = Namespace::create();
    let limits = "gateway.naru.dev/max-body-size: 1Ki, gateway.naru.dev/max-requests-per-client: 3/h, \
                  gateway.naru.dev/max-connections-per-client: '2'";
    let entrance = start(&namespace, limits).await;
    let untrusted = reqwest::Client::builder()
        .no_proxy()
        .tls_certs_only([])
        .local_address("127.0.0.2".parse::<IpAddr>().ok());
    let untrusted = Entrance { address: entrance.address.clone(), client: untrusted.build().unwrap() };
    for (entrance, appended) in [(&entrance, ", 192.0.2.1"), (&untrusted, "")] {
        for (number, expected) in [200, 200, 200, 429].into_iter().enumerate() {
            let forged = format!("198.51.100.{number}{appended}");
            let response =
                entrance.request("GET", "web", "/").header("x-forwarded-for", forged).send().await.unwrap();
            let wait = response
                .headers()
                .get("retry-after")
                .map(|seconds| seconds.to_str().unwrap().parse::<u32>().unwrap());
            assert_eq!((response.status().as_u16(), wait > Some(1)), (expected, expected == 429));
            response.bytes().await.unwrap();
        }
    }
    let path = format!(
        "/apis/telemetry.naru.dev/v1alpha1/namespaces/{}/workloads/deployment.web/log",
        namespace.name
    );
    let log = namespace.kubectl().run(&["get", "--raw", &path]).ok();
    assert!(log.contains("too many requests from this client: 192.0.2.1 exceeds"), "{log}");

    let mut open = Vec::new();
    for expected in [200, 200, 429] {
        let mut stream = post(&entrance, "192.0.2.2", "transfer-encoding: chunked\r\n\r\n").await;
        assert_eq!(status(&mut stream).await, expected);
        open.push(stream);
    }
    for (rest, expected) in [
        (format!("content-length: 1024\r\n\r\n{:1024}", ""), 200),
        ("content-length: 1025\r\nexpect: 100-continue\r\n\r\n".to_owned(), 413),
        (format!("transfer-encoding: chunked\r\n\r\n401\r\n{:1025}", ""), 413),
    ] {
        assert_eq!(status(&mut post(&entrance, "192.0.2.3", &rest).await).await, expected, "{rest}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_bodies_arrive_before_they_take_an_instance() {
    let namespace = Namespace::create();
    let entrance = start(&namespace, "").await;
    let mut slow = Vec::new();
    for _ in 0..300 {
        let mut stream =
            post(&entrance, "192.0.2.1", "content-length: 2\r\nexpect: 100-continue\r\n\r\n").await;
        assert_eq!(status(&mut stream).await, 100);
        stream.write_all(b"x").await.unwrap();
        slow.push(stream);
    }
    assert_eq!(entrance.get("web", "/").await.unwrap().0, 200);
    for stream in &mut slow {
        assert!(stream.try_read(&mut [0]).is_err(), "the guest responds as soon as it runs");
        stream.write_all(b"y").await.unwrap();
        assert_eq!(status(stream).await, 200);
    }
}
