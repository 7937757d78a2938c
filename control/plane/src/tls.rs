//! TLS: the server's certificate, and the identification of clients by theirs.

use std::{io, net::IpAddr, sync::Arc};

use naru_access::auth::{
    CREDENTIAL_ID, ClientCertificate, Extra, User,
    pki::{self, Pki},
    signing::bound_node_key,
};
use naru_apiserver::api::{Caller, CertificateExpiry};
use naru_model::node_key;
use naru_trust::KeyProof;
use rustls::{
    CipherSuite, RootCertStore, ServerConfig,
    pki_types::{CertificateDer, UnixTime, pem::PemObject as _},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use sha2::{Digest as _, Sha256};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use super::members::MEMBER_PROTOCOLS;

/// The size of the plaintext write buffer, in bytes. It is four times rustls' default, so that a client that receives a
/// large list is woken less often.
const WRITE_BYTES: usize = 256 << 10;

/// Cipher suites with AES-GCM and 128-bit keys.
const HAVE_SHORT_KEYS: [CipherSuite; 3] = [
    CipherSuite::TLS13_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
];

const PLAIN_HTTP: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

/// Accepts TLS connections. A client certificate is optional.
pub struct Tls {
    acceptor: TlsAcceptor,
    /// Verifies certificates of the cluster's client CA.
    clients: Arc<dyn ClientCertVerifier>,
    /// Verifies certificates of the proxy's CA, which only members of the control plane have.
    members: Arc<dyn ClientCertVerifier>,
}

impl Tls {
    /// # Errors
    /// If the CA certificate is invalid.
    pub fn new(pki: &Pki) -> Result<Self, String> {
        let roots = |ca: &str| -> Result<Arc<RootCertStore>, String> {
            let mut roots = RootCertStore::empty();
            for certificate in CertificateDer::pem_slice_iter(ca.as_bytes()) {
                let certificate = certificate.map_err(|error| error.to_string())?;
                roots.add(certificate).map_err(|error| error.to_string())?;
            }
            Ok(Arc::new(roots))
        };
        let mut provider = naru_trust::crypto_provider();
        // Prefer 128-bit keys, as Go's servers and clients do. Encryption is most of the cost of large lists,
        // and longer keys cost a fifth more.
        provider.cipher_suites.sort_by_key(|suite| !HAVE_SHORT_KEYS.contains(&suite.suite()));
        let provider = Arc::new(provider);
        let members = WebPkiClientVerifier::builder_with_provider(roots(&pki.proxy_ca)?, provider.clone());
        let members = members.build().map_err(|error| error.to_string())?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots(pki.ca())?, provider.clone())
            .allow_unauthenticated()
            .build()
            .map_err(|error| error.to_string())?;
        // Invalid certificates are rejected later with an HTTP response, which clients understand better than a failed
        // handshake.
        let any_client = naru_trust::any_client_verifier(clients.root_hint_subjects(), KeyProof::Required);
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_client_cert_verifier(any_client)
            .with_cert_resolver(pki.server.clone());
        config.ignore_client_order = true;
        config.alpn_protocols = vec![
            b"h2".to_vec(),
            b"http/1.1".to_vec(),
            naru_keyvalue_client::PROTOCOL.to_vec(),
            naru_data_client::PROTOCOL.to_vec(),
        ];
        config.alpn_protocols.extend(MEMBER_PROTOCOLS.map(<[u8]>::to_vec));
        Ok(Self { acceptor: TlsAcceptor::from(Arc::new(config)), clients, members })
    }

    /// # Errors
    /// If the handshake fails. A client that uses HTTP without TLS gets a response that explains it.
    pub async fn accept(&self, mut stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let mut first = [0];
        // A TLS handshake never begins with a letter.
        if stream.peek(&mut first).await? == 1 && first[0].is_ascii_uppercase() {
            // Read the request first: closing a socket with unread data would discard the response.
            let _ = stream.read(&mut [0; 4096]).await?;
            stream.write_all(PLAIN_HTTP).await?;
            return Err(io::Error::new(io::ErrorKind::InvalidData, "it speaks HTTP without TLS"));
        }
        self.acceptor.accept_with(stream, |connection| connection.set_buffer_limit(Some(WRITE_BYTES))).await
    }

    /// Whether the client is another member of the control plane.
    pub fn is_member(&self, stream: &TlsStream<TcpStream>) -> bool {
        let Some([certificate, others @ ..]) = stream.get_ref().1.peer_certificates() else { return false };
        self.members.verify_client_cert(certificate, others, UnixTime::now()).is_ok()
    }

    /// The client at `address`, as its certificate identifies it.
    pub fn caller(&self, stream: &TlsStream<TcpStream>, address: IpAddr) -> Caller {
        let certificate = self.client_certificate(stream);
        let valid = stream
            .get_ref()
            .1
            .peer_certificates()
            .filter(|_| matches!(certificate, ClientCertificate::User(_)));
        let certificate_expiry =
            valid.and_then(|chain| pki::expiry(chain.first()?)).map(CertificateExpiry::new);
        Caller { certificate, certificate_expiry, address: Some(address) }
    }

    /// The user in the client's certificate, if that is valid.
    fn client_certificate(&self, stream: &TlsStream<TcpStream>) -> ClientCertificate {
        let Some([certificate, others @ ..]) = stream.get_ref().1.peer_certificates() else {
            return ClientCertificate::Missing;
        };
        let verified = self.clients.verify_client_cert(certificate, others, UnixTime::now());
        let Some((name, groups)) = verified.ok().and_then(|_| pki::subject(certificate)) else {
            return ClientCertificate::Untrusted;
        };
        let credential = format!("X509SHA256={}", hex::encode(Sha256::digest(certificate)));
        let mut extra = Extra::from([(CREDENTIAL_ID.to_owned(), vec![credential])]);
        extra.extend(bound_node_key(certificate).map(|key| (node_key::ANNOTATION.to_owned(), vec![key])));
        ClientCertificate::User(Arc::new(User { extra: Arc::new(extra), ..User::new(&name, groups) }))
    }
}

#[cfg(test)]
mod tests {
    use naru_access::trust::client_tls;
    use rustls::{client::Resumption, pki_types::ServerName};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsConnector;

    use super::*;

    #[tokio::test]
    async fn new_connections_get_the_renewed_certificate() {
        let dir = tempfile::tempdir().expect("a directory");
        let pki = Pki::open(dir.path(), &["localhost".into()]).expect("certificates");
        let tls = Tls::new(&pki).expect("usable");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let mut config = client_tls(pki.ca().as_bytes()).expect("a CA").with_no_client_auth();
        // A resumed session has no certificate of its own.
        config.resumption = Resumption::disabled();
        let client = TlsConnector::from(Arc::new(config));
        let shown = async || {
            let accept = async { tls.accept(listener.accept().await.expect("a client").0).await };
            let connect = async {
                let stream = TcpStream::connect(address).await.expect("a server");
                client.connect(ServerName::try_from("localhost").expect("a name"), stream).await
            };
            let (_server, client) = tokio::join!(accept, connect);
            client.expect("a handshake").get_ref().1.peer_certificates().expect("a certificate").to_vec()
        };
        let current = || pki.server.identity().to_rustls().expect("usable").0;

        let before = current();
        assert_eq!(shown().await, before);
        // A missing certificate is issued again, as one that expires soon.
        std::fs::remove_file(dir.path().join("server.crt")).expect("it was there");
        pki.renew().expect("renewed");
        assert_ne!(current(), before);
        assert_eq!(shown().await, current());
    }
}
