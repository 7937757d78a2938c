//! Finds the certificate authority of a cluster that this host joins.
//!
//! The host knows nothing of the cluster but its token, which has the digest of the CA certificate. So it requests that
//! certificate from the server and compares the digest before it sends anything else. Later connections trust the CA as
//! usual.

use std::sync::Arc;

use naru_trust::ServerTrust;
use rustls::{
    CertificateError, Error, RootCertStore,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier as _},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::{
    auth::{JoinToken, pki::CA_NAME},
    dialing,
};

/// Why the CA certificate was not fetched.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FindCaError {
    #[error("{0:?} is not a host name")]
    InvalidHost(String),
    /// The TCP connection or the TLS handshake failed.
    #[error("{0}")]
    Connection(String),
    #[error(
        "the server belongs to another cluster than the token; copy the whole command that `naru token create` prints"
    )]
    OtherCluster,
    #[error("the server's certificate is not valid yet: the clocks of the two hosts differ")]
    NotValidYet,
}

/// Fetches the CA certificate that `token` names from the server at `host`. The server's own certificate must be issued
/// by that CA, and valid for `host`.
///
/// # Errors
/// If the server is unreachable or not trusted.
pub async fn find(host: &str, port: u16, token: &JoinToken) -> Result<CertificateDer<'static>, FindCaError> {
    let server = ServerName::try_from(host.to_owned()).map_err(|_| FindCaError::InvalidHost(host.into()))?;
    let connected = TcpStream::connect((host, port)).await;
    let stream = connected
        .map_err(|error| FindCaError::Connection(dialing::tcp_error(&format!("{host}:{port}"), &error)))?;
    let verifier = naru_trust::server_verifier(IssuedByTokenCa { token: token.clone(), server });
    let config = naru_trust::tls_builder()
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    let requested = ServerName::try_from(CA_NAME).expect("it is a host name");
    let stream = TlsConnector::from(Arc::new(config)).connect(requested, stream).await;
    let stream = stream.map_err(|error| explain(&error))?;
    let shown = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let ca = shown.iter().find(|certificate| token.is_of(certificate));
    ca.cloned().ok_or(FindCaError::OtherCluster)
}

fn explain(error: &std::io::Error) -> FindCaError {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
    match cause {
        Some(Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure)) => {
            FindCaError::OtherCluster
        }
        Some(Error::InvalidCertificate(
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. },
        )) => FindCaError::NotValidYet,
        _ => FindCaError::Connection(dialing::tls_error(error)),
    }
}

/// Accepts a server that presents the token's CA certificate, and a certificate issued by that CA.
#[derive(Debug)]
struct IssuedByTokenCa {
    token: JoinToken,
    /// The server's real name or address, used instead of the server name in the TLS handshake.
    server: ServerName<'static>,
}

impl ServerTrust for IssuedByTokenCa {
    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let ca = others.iter().find(|certificate| self.token.is_of(certificate));
        let ca = ca.ok_or(CertificateError::ApplicationVerificationFailure)?;
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone())?;
        let provider = Arc::new(naru_trust::crypto_provider());
        let issued = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
            .build()
            .map_err(|error| Error::General(error.to_string()))?;
        issued.verify_server_cert(certificate, &[], &self.server, &[], now).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use rustls::{ServerConfig, pki_types::pem::PemObject as _};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::auth::pki::Pki;

    /// Connects to a server whose certificate is for `name`, with a token for `ca` or else for the server's own
    /// CA.
    async fn handshake(name: &str, ca: Option<&[u8]>) -> Result<(), FindCaError> {
        let dir = tempfile::tempdir().expect("a directory");
        let pki = Pki::open(dir.path(), &[name.to_owned()]).expect("certificates");
        let own = CertificateDer::from_pem_slice(pki.ca().as_bytes()).expect("a certificate");
        let config = ServerConfig::builder_with_provider(Arc::new(naru_trust::crypto_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_no_client_auth()
            .with_cert_resolver(pki.server.clone());
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let serve = async { acceptor.accept(listener.accept().await.expect("a client").0).await };
        let token = JoinToken::random(ca.unwrap_or(&own));
        let (_server, found) = tokio::join!(serve, find("127.0.0.1", port, &token));
        found.map(|found| assert_eq!(found, own))
    }

    #[tokio::test]
    async fn a_server_is_trusted_if_its_ca_is_that_of_the_token() {
        assert_eq!(handshake("127.0.0.1", None).await, Ok(()));
        assert_eq!(handshake("127.0.0.1", Some(b"another")).await, Err(FindCaError::OtherCluster));
        let refused = handshake("localhost", None).await.expect_err("it has another name").to_string();
        assert!(refused.ends_with("certificate is valid for localhost, not 127.0.0.1"), "{refused}");
    }
}
