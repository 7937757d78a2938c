//! TLS with clients: server certificates, and reading the ClientHello before responding.

use std::{
    io::{self, Cursor},
    pin::Pin,
    sync::{Arc, LazyLock, OnceLock},
    task::{Context, Poll},
};

use naru_routing::read_certificate;
use rustls::{
    ConfigBuilder, ServerConfig, WantsVerifier,
    client::verify_server_name,
    server::{Acceptor, ParsedCertificate},
    sign::{CertifiedKey, SingleCertAndKey},
};
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf},
    net::TcpStream,
};

/// The maximum size of a ClientHello, in bytes.
const MAX_HELLO: usize = 64 << 10;
/// A TLS record with the fatal alert `unrecognized_name` (RFC 6066, section 3).
const UNRECOGNIZED_NAME: [u8; 7] = [21, 3, 3, 0, 2, 2, 112];

/// A certificate with its TLS server configurations. It owns the session resumption state, so it is kept as long as the
/// certificate.
#[derive(Debug)]
pub struct Identity {
    pub certificate: Arc<CertifiedKey>,
    /// Made at the first handshake, because of the cache of sessions: most of a thousand certificates may never have one.
    configs: OnceLock<ServerConfigs>,
}

#[derive(Debug)]
pub struct ServerConfigs {
    pub http: Arc<ServerConfig>,
    /// The TLS configuration for non-HTTP connections.
    pub stream: Arc<ServerConfig>,
}

impl Identity {
    pub fn new(certificate: Arc<CertifiedKey>) -> Self {
        Self { certificate, configs: OnceLock::new() }
    }

    pub fn configs(&self) -> &ServerConfigs {
        self.configs.get_or_init(|| {
            let resolver = Arc::new(SingleCertAndKey::from(Arc::clone(&self.certificate)));
            let stream = builder().with_no_client_auth().with_cert_resolver(resolver);
            let mut http = stream.clone();
            http.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
            ServerConfigs { http: Arc::new(http), stream: Arc::new(stream) }
        })
    }

    /// The end of the certificate's validity, in seconds since 1970.
    pub fn expiry(&self) -> Option<i64> {
        let (_, parsed) = x509_parser::parse_x509_certificate(self.certificate.cert.first()?).ok()?;
        Some(parsed.validity().not_after.timestamp())
    }

    /// The self-signed fallback for hostnames without a certificate. Each process generates it on first use.
    pub fn self_signed() -> Option<&'static Arc<Self>> {
        static OWN: LazyLock<Option<Arc<Identity>>> = LazyLock::new(|| {
            let made = self_signed_certificate();
            let made = made.inspect_err(|error| tracing::warn!(error, "no default certificate can be made"));
            made.ok().map(Identity::new).map(Arc::new)
        });
        OWN.as_ref()
    }

    pub fn has_name(&self, name: &str) -> bool {
        self.certificate.cert.first().is_some_and(|own| has_name(own, name))
    }
}

fn self_signed_certificate() -> Result<Arc<CertifiedKey>, String> {
    let make = || -> Result<_, rcgen::Error> {
        let mut params = rcgen::CertificateParams::new(["ingress.invalid".to_owned()])?;
        params.distinguished_name.push(rcgen::DnType::CommonName, "Naru default certificate");
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        Ok((params.self_signed(&key)?.pem(), key.serialize_pem()))
    };
    let (chain, key) = make().map_err(|error| error.to_string())?;
    read_certificate(chain.as_bytes(), key.as_bytes()).map_err(|error| error.to_string())
}

pub fn builder() -> ConfigBuilder<ServerConfig, WantsVerifier> {
    let builder = ServerConfig::builder_with_provider(Arc::new(naru_trust::crypto_provider()));
    builder.with_safe_default_protocol_versions().expect("ring has cipher suites for the default versions")
}

/// Whether the certificate is for this hostname, whoever has signed it.
pub fn has_name(certificate: &CertificateDer<'_>, name: &str) -> bool {
    let (Ok(parsed), Ok(name)) = (ParsedCertificate::try_from(certificate), ServerName::try_from(name))
    else {
        return false;
    };
    verify_server_name(&parsed, &name).is_ok()
}

/// A connection that replays the bytes already read from it.
pub struct Replayed {
    first: Cursor<Vec<u8>>,
    stream: TcpStream,
}

/// Reads the ClientHello, and returns the requested server name in lower case.
pub async fn read_hello(mut stream: TcpStream) -> io::Result<(String, Replayed)> {
    let (mut acceptor, mut first) = (Acceptor::default(), Vec::new());
    loop {
        let before = first.len();
        if stream.read_buf(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut new = &first[before..];
        while !new.is_empty() {
            acceptor.read_tls(&mut new)?;
        }
        match acceptor.accept() {
            Ok(Some(accepted)) => {
                let name = accepted.client_hello().server_name().unwrap_or_default().to_ascii_lowercase();
                return Ok((name, Replayed { first: Cursor::new(first), stream }));
            }
            Ok(None) if first.len() < MAX_HELLO => {}
            Ok(None) => return Err(io::Error::other("the first message is too long")),
            Err((error, _)) => return Err(io::Error::other(error)),
        }
    }
}

impl Replayed {
    /// Sends the TLS alert `unrecognized_name`, and closes the connection.
    pub async fn refuse_name(mut self) {
        // Nothing was sent before, so this does not wait for the client.
        let _ = self.stream.write_all(&UNRECOGNIZED_NAME).await;
    }
}

impl AsyncRead for Replayed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.first.position() < self.first.get_ref().len() as u64 {
            return Pin::new(&mut self.first).poll_read(context, buffer);
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Replayed {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
