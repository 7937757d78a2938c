//! Checks that a certificate and a private key belong together. Errors are in Go's words.

use rustls::{
    Error, InconsistentKeys,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::CertifiedKey,
};
use x509_parser::pem::Pem;

/// The error that a TLS server would get when loading this certificate and key. Key types that we cannot parse are
/// accepted.
pub(super) fn problem(certificate: &[u8], key: &[u8]) -> Option<String> {
    let labels = labels(certificate);
    if !labels.iter().any(|label| label == "CERTIFICATE") {
        return Some(match labels.as_slice() {
            [] => "tls: failed to find any PEM data in certificate input".into(),
            [label] if label.ends_with("PRIVATE KEY") => {
                "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may \
                 have been switched"
                    .into()
            }
            labels => format!(
                "tls: failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks of the \
                 following types: [{}]",
                labels.join(" ")
            ),
        });
    }
    let labels = self::labels(key);
    if !labels.iter().any(|label| label == "PRIVATE KEY" || label.ends_with(" PRIVATE KEY")) {
        return Some(match labels.as_slice() {
            [] => "tls: failed to find any PEM data in key input".into(),
            [label] if label == "CERTIFICATE" => {
                "tls: found a certificate rather than a key in the PEM for the private key".into()
            }
            labels => format!(
                "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping PEM blocks of \
                 the following types: [{}]",
                labels.join(" ")
            ),
        });
    }
    let chain: Vec<_> = CertificateDer::pem_slice_iter(certificate).flatten().collect();
    let key = PrivateKeyDer::from_pem_slice(key).ok()?;
    match CertifiedKey::from_der(chain, key, &naru_trust::crypto_provider()) {
        Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
            Some("tls: private key does not match public key".into())
        }
        _ => None,
    }
}

/// The types of all PEM blocks in `text`.
fn labels(text: &[u8]) -> Vec<String> {
    Pem::iter_from_buffer(text).flatten().map(|block| block.label).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tls_key_must_match_its_certificate() {
        let pair = || {
            let key = rcgen::KeyPair::generate().expect("a key");
            let certificate = rcgen::CertificateParams::default().self_signed(&key).expect("a certificate");
            (certificate.pem(), key.serialize_pem())
        };
        let ((certificate, key), (_, other)) = (pair(), pair());
        let problem = |certificate: &str, key: &str| problem(certificate.as_bytes(), key.as_bytes());
        assert_eq!(problem(&certificate, &key), None);
        let check = |certificate: &str, key: &str, expected: &str| {
            let found = problem(certificate, key).expect("a problem");
            assert!(found.starts_with(expected), "{found}");
        };
        check(&certificate, &other, "tls: private key does not match public key");
        check("", "", "tls: failed to find any PEM data in certificate input");
        check(
            &key,
            &certificate,
            "tls: failed to find certificate PEM data in certificate input, but did find a",
        );
        check(&certificate, "", "tls: failed to find any PEM data in key input");
        check(&certificate, &certificate, "tls: found a certificate rather than a key");
    }
}
