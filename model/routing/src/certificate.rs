//! Certificates with their keys, as Secrets of the type `kubernetes.io/tls` have them, and certificate authorities.

use std::sync::Arc;

use rustls::{CertificateError, Error, RootCertStore, crypto::ring, sign::CertifiedKey};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};

/// Why certificates or a key cannot be used. The message names the key in the Secret or ConfigMap.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ReadCertificateError(String);

/// Reads a certificate with its chain, and its key, both in PEM.
///
/// # Errors
/// The certificate or the key cannot be read, or they do not match.
pub fn read_certificate(chain: &[u8], key: &[u8]) -> Result<Arc<CertifiedKey>, ReadCertificateError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
    let chain = chain.map_err(|error| ReadCertificateError(format!("tls.crt cannot be read: {error}")))?;
    if chain.is_empty() {
        return Err(ReadCertificateError("tls.crt has no certificate in PEM".to_owned()));
    }
    let key = PrivateKeyDer::from_pem_slice(key)
        .map_err(|error| ReadCertificateError(format!("tls.key cannot be read: {error}")))?;
    #[expect(
        deprecated,
        reason = "see `naru_trust::crypto_provider`; that crate does I/O, and this one must not"
    )]
    let read = CertifiedKey::from_der(chain, key, &ring::default_provider());
    read.map(Arc::new)
        .map_err(|error| ReadCertificateError(format!("the certificate cannot be used: {}", reason(&error))))
}

fn reason(error: &Error) -> String {
    match error {
        // rustls has no variant for this error.
        Error::InvalidCertificate(CertificateError::Other(other)) if other.to_string() == "UnsupportedCertVersion" => {
            "it is not in version 3 of X.509; sign it again with a subjectAltName, such as by `openssl x509 -req -extfile FILE` \
             with the line `subjectAltName=DNS:HOST` in FILE"
                .to_owned()
        }
        error => error.to_string(),
    }
}

/// Parses CA certificates in PEM.
///
/// # Errors
/// There is no certificate, or one cannot be read.
pub fn read_ca_certs(pem: &str) -> Result<RootCertStore, ReadCertificateError> {
    let mut roots = RootCertStore::empty();
    for ca in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        let ca = ca.map_err(|error| ReadCertificateError(format!("ca.crt cannot be read: {error}")))?;
        roots.add(ca).map_err(|error| ReadCertificateError(format!("ca.crt cannot be read: {error}")))?;
    }
    if roots.is_empty() {
        Err(ReadCertificateError("ca.crt has no certificate in PEM".to_owned()))
    } else {
        Ok(roots)
    }
}
