//! An HTTPS server in the test's own process, as webhooks and extension API servers are.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD as BASE64, URL_SAFE_NO_PAD},
};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rcgen::SigningKey as _;
use rustls::{
    RootCertStore, ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::WebPkiClientVerifier,
};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::Kubectl;

/// The manifest of a Secret with a certificate and its key.
pub fn tls_secret(name: &str, identity: &rcgen::CertifiedKey<rcgen::KeyPair>) -> String {
    let indent = |pem: String| pem.trim().replace('\n', "\n    ");
    let (chain, key) = (indent(identity.cert.pem()), indent(identity.signing_key.serialize_pem()));
    format!(
        "apiVersion: v1\nkind: Secret\nmetadata: {{name: {name}}}\ntype: kubernetes.io/tls\nstringData:\n  tls.crt: |\n    {chain}\n  tls.key: |\n    {key}\n"
    )
}

/// A JSON Web Token signed with ES256. `header` identifies the key.
pub fn signed_token(key: &rcgen::KeyPair, mut header: Value, claims: &Value) -> String {
    header["alg"] = "ES256".into();
    let part = |json: &Value| URL_SAFE_NO_PAD.encode(json.to_string());
    let text = format!("{}.{}", part(&header), part(claims));
    // The signature has two integers of variable length, but a JWT needs 32 bytes for each.
    let signature = key.sign(text.as_bytes()).expect("a signature");
    let (first, second) = signature[4..].split_at(signature[3].into());
    let numbers = [first, &second[2..]].map(|number| {
        let digits = &number[number.len().saturating_sub(32)..];
        [vec![0; 32 - digits.len()].as_slice(), digits].concat()
    });
    format!("{text}.{}", URL_SAFE_NO_PAD.encode(numbers.concat()))
}

/// A server that runs for as long as the test does.
pub struct HttpsServer {
    pub port: u16,
    /// The server's certificate, in PEM.
    pub certificate: String,
    accepted: Arc<AtomicUsize>,
}

impl HttpsServer {
    /// Serves under `name`. Given a CA in PEM, only clients with certificates from that CA are served.
    pub async fn start<A>(
        name: &str,
        ca: Option<&str>,
        handler: impl Fn(Request<Incoming>) -> A + Clone + Send + Sync + 'static,
    ) -> Self
    where
        A: Future<Output = Response<Full<Bytes>>> + Send + 'static,
    {
        let identity = rcgen::generate_simple_self_signed(vec![name.to_owned()]).expect("a certificate");
        Self::start_as(&identity, ca, handler).await
    }

    /// Starts a server with the caller's certificate.
    pub async fn start_as<A>(
        identity: &rcgen::CertifiedKey<rcgen::KeyPair>,
        ca: Option<&str>,
        handler: impl Fn(Request<Incoming>) -> A + Clone + Send + Sync + 'static,
    ) -> Self
    where
        A: Future<Output = Response<Full<Bytes>>> + Send + 'static,
    {
        let key = PrivateKeyDer::try_from(identity.signing_key.serialize_der()).expect("a key");
        let provider = Arc::new(naru_trust::crypto_provider());
        let config = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .expect("versions");
        let config = match ca {
            None => config.with_no_client_auth(),
            Some(ca) => {
                let mut roots = RootCertStore::empty();
                let ca = CertificateDer::from_pem_slice(ca.as_bytes()).expect("a certificate");
                roots.add(ca).expect("an authority");
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
                config.with_client_cert_verifier(verifier.build().expect("a verifier"))
            }
        };
        let config =
            config.with_single_cert(vec![identity.cert.der().clone()], key).expect("a configuration");
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let accepted = Arc::<AtomicUsize>::default();
        let counter = accepted.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                counter.fetch_add(1, Relaxed);
                let _ = stream.set_nodelay(true);
                let (acceptor, handler) = (acceptor.clone(), handler.clone());
                tokio::spawn(async move {
                    let Ok(stream) = acceptor.accept(stream).await else { return };
                    let service = hyper::service::service_fn(move |request| {
                        let response = handler(request);
                        async move { Ok::<_, Infallible>(response.await) }
                    });
                    let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
                    let _ = builder.serve_connection(TokioIo::new(stream), service).await;
                });
            }
        });
        Self { port, certificate: identity.cert.pem(), accepted }
    }

    /// The number of connections so far.
    pub fn connections(&self) -> usize {
        self.accepted.load(Relaxed)
    }

    /// The certificate, encoded for `caBundle`.
    pub fn bundle(&self) -> String {
        BASE64.encode(&self.certificate)
    }

    /// Makes this server a backend of Service `name`, which listens on `port`.
    pub fn behind_service(&self, kubectl: &Kubectl, namespace: &str, name: &str, port: u16) {
        let target = self.port;
        kubectl.apply(&format!(
            "\
apiVersion: v1
kind: Service
metadata: {{name: {name}, namespace: {namespace}}}
spec: {{ports: [{{name: https, port: {port}, targetPort: {target}}}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {{name: {name}-1, namespace: {namespace}, labels: {{kubernetes.io/service-name: {name}}}}}
addressType: IPv4
ports: [{{name: https, port: {target}}}]
endpoints: [{{addresses: [127.0.0.1], conditions: {{ready: true}}}}]
"
        ));
    }
}
