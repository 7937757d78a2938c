//! An HTTPS server for tests, which plays identity providers and webhooks.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::TokioIo;
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// The address and certificate of a server that runs as long as its test.
pub struct Server {
    /// `https://localhost:1234`
    pub url: String,
    /// The server's certificate as PEM.
    pub ca: String,
}

impl Server {
    /// Starts a server. `handler` gets the path and the JSON body and returns the JSON response, or null for status 400.
    /// The text `SERVER` in a response is replaced by the server's address.
    pub async fn start(handler: impl Fn(&str, &Value) -> Value + Send + Sync + 'static) -> Self {
        let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let params = CertificateParams::new(vec!["localhost".into()]).expect("a name");
        let certificate = params.self_signed(&pair).expect("a certificate");
        let tls = rustls::ServerConfig::builder_with_provider(naru_trust::crypto_provider().into())
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_no_client_auth()
            .with_single_cert(
                vec![certificate.der().clone()],
                rustls::pki_types::PrivateKeyDer::try_from(pair.serialize_der()).expect("a key"),
            )
            .expect("an identity");
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("https://localhost:{}", listener.local_addr().expect("an address").port());
        let (handler, own) = (Arc::new(handler), url.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(stream) = acceptor.accept(stream).await else { continue };
                let (handler, own) = (handler.clone(), own.clone());
                let service = service_fn(move |request: Request<Incoming>| {
                    let (handler, own) = (handler.clone(), own.clone());
                    async move {
                        let path = request.uri().path().to_owned();
                        let sent = request.into_body().collect().await?.to_bytes();
                        let said = handler(&path, &serde_json::from_slice(&sent).unwrap_or_default());
                        let status = if said.is_null() { StatusCode::BAD_REQUEST } else { StatusCode::OK };
                        let mut response =
                            Response::new(Full::new(Bytes::from(said.to_string().replace("SERVER", &own))));
                        *response.status_mut() = status;
                        Ok::<_, hyper::Error>(response)
                    }
                });
                let builder = hyper::server::conn::http1::Builder::new();
                tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
            }
        });
        Self { url, ca: certificate.pem() }
    }

    /// Writes a kubeconfig to `dir` that points to `path` of the server.
    pub fn kubeconfig(&self, dir: &Path, path: &str) -> PathBuf {
        let ca = dir.join("authority.pem");
        std::fs::write(&ca, &self.ca).expect("written");
        let config = json!({
            "current-context": "x",
            "contexts": [{ "name": "x", "context": { "cluster": "x" } }],
            "clusters": [{ "name": "x", "cluster": {
                "server": format!("{}{path}", self.url),
                "certificate-authority": ca,
            } }],
        });
        let file = dir.join("kubeconfig");
        std::fs::write(&file, config.to_string()).expect("written");
        file
    }
}
