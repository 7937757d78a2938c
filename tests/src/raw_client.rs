//! A minimal HTTPS client: one connection, one request at a time. For benchmarks, where the load generator
//! shares two cores with the server.

use std::{path::Path, sync::Arc};

use base64::Engine as _;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, client::conn::http1::SendRequest};
use hyper_util::rt::TokioIo;
use rustls::{
    CipherSuite, ClientConfig, ConfigBuilder, RootCertStore,
    client::WantsClientCert,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::https::HttpsServer;

/// How to reach a cluster, from its kubeconfig.
#[derive(Clone)]
pub struct Target {
    authority: String,
    tls: TlsConnector,
    /// The user that the kubeconfig impersonates.
    impersonated: Option<String>,
}

fn client_config(roots: RootCertStore) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    // Go's clients prefer AES with the shorter key.
    let mut provider = naru_trust::crypto_provider();
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .expect("TLS versions")
        .with_root_certificates(roots)
}

impl Target {
    pub fn from_kubeconfig(path: &Path) -> Self {
        let kubeconfig = kube::config::Kubeconfig::read_from(path).expect("a kubeconfig");
        let cluster = kubeconfig.clusters[0].cluster.clone().expect("a cluster");
        let user = kubeconfig.auth_infos[0].auth_info.clone().expect("a user");
        let pem = |text: Option<String>| {
            base64::engine::general_purpose::STANDARD.decode(text.expect("embedded data")).expect("base64")
        };
        let mut roots = RootCertStore::empty();
        let ca = CertificateDer::from_pem_slice(&pem(cluster.certificate_authority_data)).expect("a CA");
        roots.add(ca).expect("a usable CA");
        let certificates: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(&pem(user.client_certificate_data)).collect();
        let key: secrecy::SecretString = user.client_key_data.expect("a key");
        let key = pem(Some(secrecy::ExposeSecret::expose_secret(&key).to_owned()));
        let key = PrivateKeyDer::from_pem_slice(&key).expect("key");
        let config = client_config(roots)
            .with_client_auth_cert(certificates.expect("certificates"), key)
            .expect("a client identity");
        let server = cluster.server.expect("a server");
        let authority = server.trim_start_matches("https://").trim_end_matches('/').to_owned();
        Self { authority, tls: TlsConnector::from(Arc::new(config)), impersonated: None }
    }

    /// A server without client authentication.
    pub fn of_server(server: &HttpsServer) -> Self {
        let mut roots = RootCertStore::empty();
        let certificate = CertificateDer::from_pem_slice(server.certificate.as_bytes()).expect("PEM");
        roots.add(certificate).expect("a usable certificate");
        let config = client_config(roots).with_no_client_auth();
        let authority = format!("127.0.0.1:{}", server.port);
        Self { authority, tls: TlsConnector::from(Arc::new(config)), impersonated: None }
    }

    /// Impersonates `user` in all requests.
    pub fn acting_as(self, user: &str) -> Self {
        Self { impersonated: Some(user.to_owned()), ..self }
    }

    /// The host and port, such as `127.0.0.1:6443`.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// A new connection, for one of the protocols `alpn`.
    pub async fn tls(&self, alpn: &[&[u8]]) -> TlsStream<TcpStream> {
        let stream = TcpStream::connect(&self.authority).await.expect("the API server listens");
        stream.set_nodelay(true).expect("nodelay");
        let host = self.authority.rsplit_once(':').expect("a port").0.to_owned();
        let name = ServerName::try_from(host).expect("a host");
        let alpn = alpn.iter().map(|name| name.to_vec()).collect();
        self.tls.with_alpn(alpn).connect(name, stream).await.expect("TLS")
    }

    pub async fn connect(&self) -> Connection {
        let stream = self.tls(&[b"http/1.1"]).await;
        let (sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.expect("HTTP/1.1");
        tokio::spawn(connection);
        Connection { sender, authority: self.authority.clone(), impersonated: self.impersonated.clone() }
    }
}

/// One keep-alive connection.
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    authority: String,
    impersonated: Option<String>,
}

impl Connection {
    pub async fn send(
        &mut self,
        method: &str,
        path: &str,
        content_type: &str,
        body: Bytes,
    ) -> Response<Incoming> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", &self.authority)
            .header("content-type", content_type);
        if let Some(user) = &self.impersonated {
            request = request.header("impersonate-user", user);
        }
        let request = request.body(Full::new(body)).expect("a request");
        self.sender.ready().await.expect("the connection stands");
        self.sender.send_request(request).await.expect("a response")
    }

    /// Sends a request, reads the whole response, and returns its status and body.
    pub async fn read(&mut self, method: &str, path: &str, content_type: &str, body: Bytes) -> (u16, Bytes) {
        let response = self.send(method, path, content_type, body).await;
        let status = response.status().as_u16();
        (status, response.into_body().collect().await.expect("a body").to_bytes())
    }
}

/// Sends a POST that is larger than the sockets' buffers, and only then reads, as Python's clients do. Returns the status line.
pub async fn upload_then_read(address: &str, host: &str, path: &str) -> String {
    const LENGTH: usize = 32 << 20;
    let mut stream = TcpStream::connect(address).await.expect("a connection");
    let head = format!("POST {path} HTTP/1.1\r\nhost: {host}\r\ncontent-length: {LENGTH}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.expect("the head is sent");
    stream.write_all(&vec![0; LENGTH]).await.expect("the body is sent");
    let line = BufReader::new(stream).lines().next_line().await;
    line.expect("a response").unwrap_or_default()
}
