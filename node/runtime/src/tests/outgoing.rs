//! Requests of guests to servers that are no containers of their node.

use std::{convert::Infallible, net::SocketAddr, sync::Arc};

use http::{Request, Response};
use http_body_util::{BodyExt, Empty, Full};
use hyper::body::Incoming;
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use naru_protocol::dataplane::{
    Endpoint, EndpointPort, EndpointSlice, Reset, Service, ServiceKey, ServicePort, SliceKey, Synced,
    UpdateRequest, update_request::Update,
};
use naru_wasi_shim::{HttpBody, NetworkError};
use rustls::{ServerConfig, pki_types::PrivateKeyDer};
use tokio::{io::AsyncRead, io::AsyncWrite, net::TcpListener};
use tokio_rustls::TlsAcceptor;

use super::{
    node::{range, service_address},
    services::{reset, run, runtime},
};
use crate::{pods::Pods, wasm::outgoing::Outgoing};

/// Responds with the HTTP version and the URI authority of the request.
async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
    let service = hyper::service::service_fn(|request: Request<Incoming>| async move {
        let host = request.headers().get("host").and_then(|host| host.to_str().ok());
        let authority = request.uri().authority().map_or(host.unwrap_or_default(), |own| own.as_str());
        let text = format!("{:?} {authority}", request.version());
        Ok::<_, Infallible>(Response::new(Full::new(bytes::Bytes::from(text))))
    });
    let _ = auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await;
}

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((service_address(&range()), 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

async fn plain_server() -> SocketAddr {
    let (listener, address) = listen().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    address
}

/// A server with a self-signed certificate for `names`, which is returned, too.
async fn tls_server(names: &[&str]) -> (SocketAddr, Vec<u8>) {
    let (listener, address) = listen().await;
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    let identity = rcgen::generate_simple_self_signed(names).unwrap();
    let certificate = identity.cert.der().clone();
    let key = PrivateKeyDer::try_from(identity.signing_key.serialize_der()).unwrap();
    let provider = Arc::new(naru_trust::crypto_provider());
    let settings = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let settings = settings.unwrap().with_no_client_auth();
    let mut settings = settings.with_single_cert(vec![certificate.clone()], key).unwrap();
    settings.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(settings));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                if let Ok(stream) = acceptor.accept(stream).await {
                    serve(stream).await;
                }
            });
        }
    });
    (address, certificate.to_vec())
}

/// Configures the node with one service, on port 443, and the CA of the API's certificate.
async fn know(pods: &Pods, service: (&str, &str), address: &str, endpoint: SocketAddr, ca: Vec<u8>) {
    let key = Some(ServiceKey { namespace: service.0.to_owned(), name: service.1.to_owned() });
    let reset = Reset { api_ca_certs: vec![ca], ..reset() };
    let updates = [
        Update::Reset(reset),
        Update::UpsertService(Service {
            key: key.clone(),
            r#type: "ClusterIP".to_owned(),
            cluster_ips: vec![address.to_owned()],
            ports: vec![ServicePort { port: 443, ..ServicePort::default() }],
            ..Service::default()
        }),
        Update::UpsertSlice(EndpointSlice {
            key: Some(SliceKey { namespace: service.0.to_owned(), name: "slice".to_owned() }),
            service: key,
            ports: vec![EndpointPort { port: endpoint.port().into(), ..EndpointPort::default() }],
            endpoints: vec![Endpoint {
                addresses: vec![endpoint.ip().to_string()],
                ready: true,
                ..Endpoint::default()
            }],
            ..EndpointSlice::default()
        }),
        Update::Synced(Synced { id: 1 }),
    ];
    let (sender, mut responses) = tokio::sync::mpsc::channel(8);
    let updates = updates.into_iter().map(|update| Ok(UpdateRequest { update: Some(update) }));
    pods.network.follow(futures::stream::iter(updates), sender).await;
    assert!(responses.recv().await.unwrap().unwrap().errors.is_empty());
}

async fn send_request(client: &Outgoing, uri: &str, content_type: &str) -> Result<String, NetworkError> {
    let body: HttpBody = Empty::new().map_err(|never| match never {}).boxed_unsync();
    let request = Request::post(uri).header("content-type", content_type).body(body).unwrap();
    let body = client.send(request).await?.into_body().collect().await?;
    Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
}

mod system {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn grpc_goes_out_as_http_2() {
        naru_test_needs::privileged_ports();
        let (cidr, dir) = (range(), tempfile::tempdir().unwrap());
        let runtime = runtime(&dir, &cidr).await;
        let pods = &runtime.pods;
        let pod = run(&runtime, "one", "one").await;
        let address = service_address(&cidr);
        know(pods, ("shop", "back"), &address, plain_server().await, Vec::new()).await;
        for _ in 0..2 {
            let response = send_request(&pod, "http://back:443/", "application/grpc").await.unwrap();
            assert_eq!(response, "HTTP/2.0 back:443");
            let response = send_request(&pod, "http://back:443/", "application/json").await.unwrap();
            assert_eq!(response, "HTTP/1.1 back:443");
        }
        pods.shut_down(std::time::Duration::ZERO, false).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_early_response_reaches_a_guest_that_is_still_sending() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        naru_test_needs::privileged_ports();
        let (cidr, dir) = (range(), tempfile::tempdir().unwrap());
        let runtime = runtime(&dir, &cidr).await;
        let pod = run(&runtime, "one", "one").await;
        let (listener, endpoint) = listen().await;
        know(&runtime.pods, ("shop", "back"), &service_address(&cidr), endpoint, Vec::new()).await;
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                stream.read_exact(&mut [0; 4096]).await.unwrap();
                stream
                    .write_all(b"HTTP/1.1 413 Too Large\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")
                    .await
                    .unwrap();
            }
        });
        let upload = bytes::Bytes::from(vec![0; 16 << 20]);
        for _ in 0..50 {
            let body = Full::new(upload.clone()).map_err(|never| match never {}).boxed_unsync();
            let response = pod.send(Request::post("http://back:443/").body(body).unwrap()).await.unwrap();
            assert_eq!(response.status(), 413);
        }
        runtime.pods.shut_down(std::time::Duration::ZERO, false).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_cluster_s_ca_is_trusted_for_its_api_and_for_nothing_else() {
        naru_test_needs::privileged_ports();
        let (cidr, dir) = (range(), tempfile::tempdir().unwrap());
        let runtime = runtime(&dir, &cidr).await;
        let pods = &runtime.pods;
        let pod = run(&runtime, "one", "one").await;
        let address = service_address(&cidr);
        let names = ["kubernetes.default.svc", "back.shop.svc", address.as_str()];
        let (endpoint, certificate) = tls_server(&names).await;

        know(pods, ("default", "kubernetes"), &address, endpoint, certificate.clone()).await;
        for host in ["kubernetes.default.svc", &address] {
            let response = send_request(&pod, &format!("https://{host}/"), "application/json").await.unwrap();
            assert_eq!(response, format!("HTTP/2.0 {host}"));
        }
        // A name that the certificate is not for.
        let error = send_request(&pod, "https://kubernetes.default/", "").await.unwrap_err();
        assert!(matches!(error, NetworkError::Certificate(_)), "{error}");

        know(pods, ("shop", "back"), &address, endpoint, certificate).await;
        let error = send_request(&pod, "https://back.shop.svc/", "").await.unwrap_err();
        assert!(matches!(error, NetworkError::Certificate(_)), "{error}");

        // A server without TLS.
        know(pods, ("shop", "back"), &address, plain_server().await, Vec::new()).await;
        let error = send_request(&pod, "https://back.shop.svc/", "").await.unwrap_err();
        assert!(matches!(error, NetworkError::Tls(_)), "{error}");
        pods.shut_down(std::time::Duration::ZERO, false).await;
    }
}
