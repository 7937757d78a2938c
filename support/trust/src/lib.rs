//! Verifies the certificates of other servers.
//!
//! As in Go, a server is also trusted if its own certificate is among the given CAs. Webhooks and registries often have
//! such a certificate: self-signed in one step and marked as a CA.
//!
//! Crates with another rule of trust implement [`ServerTrust`], and never check a handshake's signature themselves.

mod verifiers;

use std::sync::{Arc, OnceLock};

use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, Error, RootCertStore, WantsVerifier,
    client::{WantsClientCert, WebPkiServerVerifier, danger::ServerCertVerifier as _, verify_server_name},
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
};
pub use verifiers::{KeyProof, ServerTrust, any_client_verifier, server_verifier, signature_algorithms};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// The problem with the first CA certificate that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TrustError(String);

/// Whether a server's certificate must be for the name in the handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameCheck {
    Required,
    /// Any certificate of a trusted CA is accepted, as with PostgreSQL's `verify-ca`.
    Skipped,
}

/// A TLS client configuration that trusts the CAs in `pem`, or the host's CAs if `pem` is empty.
pub fn client_tls(pem: &[u8]) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, TrustError> {
    client_tls_with(pem, false, NameCheck::Required)
}

/// A TLS client configuration that trusts both the given CAs and the host's.
pub fn client_tls_with_native(
    pem: &[u8],
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, TrustError> {
    client_tls_with(pem, true, NameCheck::Required)
}

/// A TLS client configuration that trusts the CAs in `pem`, and the host's if `has_native` or if `pem` is empty.
pub fn client_tls_with(
    pem: &[u8],
    has_native: bool,
    name_check: NameCheck,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, TrustError> {
    let mut roots = ca_certs(pem)?;
    if has_native && !pem.is_empty() {
        roots.add_parsable_certificates(native().iter().cloned());
    }
    trusting(roots, pem, name_check)
}

/// A TLS client configuration that accepts every certificate.
pub fn unverified_tls() -> ConfigBuilder<ClientConfig, WantsClientCert> {
    tls_builder().dangerous().with_custom_certificate_verifier(server_verifier(AnyServer))
}

/// The crypto provider of every TLS client and server in Naru.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but aws-lc would add minutes to every first build"
)]
pub fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}

/// The start of every TLS client configuration: ring, with TLS 1.2 and 1.3.
pub fn tls_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(Arc::new(crypto_provider()));
    builder.with_safe_default_protocol_versions().expect("ring has the usual versions")
}

fn trusting(
    roots: RootCertStore,
    pem: &[u8],
    name_check: NameCheck,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, TrustError> {
    let builder = tls_builder();
    if pem.is_empty() && name_check == NameCheck::Required {
        return Ok(builder.with_root_certificates(roots));
    }
    let issued =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), builder.crypto_provider().clone())
            .build()
            .map_err(|error| TrustError(error.to_string()))?;
    let given = CertificateDer::pem_slice_iter(pem).filter_map(Result::ok).collect();
    let verifier = server_verifier(GivenOrIssued { issued, given, name_check });
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier))
}

/// Accepts certificates that chain to a CA, and the given certificates themselves.
#[derive(Debug)]
struct GivenOrIssued {
    issued: Arc<WebPkiServerVerifier>,
    given: Vec<CertificateDer<'static>>,
    name_check: NameCheck,
}

impl ServerTrust for GivenOrIssued {
    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let verified = self.issued.verify_server_cert(certificate, intermediates, name, &[], now);
        // rustls returns `Other` for a CA certificate that a server uses as its own. Expired certificates and wrong
        // names have errors of their own, and are still rejected.
        let verified = match verified {
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self.given.contains(certificate) =>
            {
                verify_given(certificate, name, now)
            }
            verified => verified.map(drop),
        };
        // The name is checked last, so this error means that all else is in order.
        match verified {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if self.name_check == NameCheck::Skipped => Ok(()),
            verified => verified,
        }
    }
}

#[derive(Debug)]
struct AnyServer;

impl ServerTrust for AnyServer {
    fn verify(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: UnixTime,
    ) -> Result<(), Error> {
        Ok(())
    }
}

/// Checks a certificate that is itself trusted: whether it is valid now, meant for servers, and for this
/// name.
fn verify_given(certificate: &CertificateDer<'_>, name: &ServerName<'_>, now: UnixTime) -> Result<(), Error> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let (validity, now) = (parsed.validity(), now.as_secs().cast_signed());
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > validity.not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    let usage = parsed.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    if usage.is_some_and(|usage| !usage.value.server_auth && !usage.value.any) {
        return Err(CertificateError::InvalidPurpose.into());
    }
    verify_server_name(&ParsedCertificate::try_from(certificate)?, name)
}

/// The CAs in `pem`, or the host's if it is empty.
fn ca_certs(pem: &[u8]) -> Result<RootCertStore, TrustError> {
    let mut roots = RootCertStore::empty();
    if pem.is_empty() {
        roots.add_parsable_certificates(native().iter().cloned());
        return Ok(roots);
    }
    for certificate in CertificateDer::pem_slice_iter(pem) {
        let certificate = certificate.map_err(|error| TrustError(format!("it is not PEM: {error}")))?;
        roots.add(certificate).map_err(|error| TrustError(format!("it holds no certificate: {error}")))?;
    }
    if roots.is_empty() {
        return Err(TrustError("unable to parse bytes as PEM block".into()));
    }
    Ok(roots)
}

/// The host's CA certificates. They are hundreds of files, so they are read only once, as in Go.
fn native() -> &'static [CertificateDer<'static>] {
    static NATIVE: OnceLock<Vec<CertificateDer<'static>>> = OnceLock::new();
    NATIVE.get_or_init(|| rustls_native_certs::load_native_certs().certs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_configured_ca_certs_are_trusted() {
        let pair = rcgen::KeyPair::generate().expect("a key");
        let params = rcgen::CertificateParams::new(vec!["localhost".into()]).expect("a name");
        let pem = params.self_signed(&pair).expect("a certificate").pem();
        assert_eq!(ca_certs(pem.repeat(2).as_bytes()).map(|roots| roots.len()), Ok(2));
        let broken = "-----BEGIN CERTIFICATE-----\n%\n-----END CERTIFICATE-----\n";
        assert!(ca_certs(broken.as_bytes()).is_err());
        let nothing = ca_certs(b"hello").map(|roots| roots.len());
        assert_eq!(nothing, Err(TrustError("unable to parse bytes as PEM block".into())));
        assert_eq!(ca_certs(&[]).map(|roots| roots.len()).ok(), Some(native_len()));
    }

    /// A self-signed certificate for `localhost` that is marked as a CA, valid in 2026.
    fn self_signed_ca() -> rcgen::Certificate {
        let mut params = rcgen::CertificateParams::new(vec!["localhost".into()]).expect("a name");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_before = rcgen::date_time_ymd(2026, 1, 1);
        params.not_after = rcgen::date_time_ymd(2027, 1, 1);
        params.self_signed(&rcgen::KeyPair::generate().expect("a key")).expect("a certificate")
    }

    #[test]
    fn a_server_may_use_a_trusted_ca_certificate_as_its_own() {
        const IN_2026: u64 = 1_780_000_000;
        let (ours, other) = (self_signed_ca(), self_signed_ca());
        let verify = |shown: &rcgen::Certificate, name: &'static str, seconds: u64| {
            let roots = Arc::new(ca_certs(ours.pem().as_bytes()).expect("CA certificates"));
            let provider = Arc::new(crypto_provider());
            let issued =
                WebPkiServerVerifier::builder_with_provider(roots, provider).build().expect("usable");
            let verifier =
                GivenOrIssued { issued, given: vec![ours.der().clone()], name_check: NameCheck::Required };
            let name = ServerName::try_from(name).expect("a name");
            let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds));
            match verifier.verify(shown.der(), &[], &name, now) {
                Ok(()) => "accepted".to_owned(),
                Err(error) => format!("{error:?}").split([' ', '{']).next().unwrap_or_default().to_owned(),
            }
        };
        assert_eq!(verify(&ours, "localhost", IN_2026), "accepted");
        for (name, seconds, problem) in [
            ("localhost", 2 * IN_2026, "Expired"),
            ("localhost", IN_2026 / 2, "NotValidYet"),
            ("elsewhere", IN_2026, "NotValidForName"),
        ] {
            let said = verify(&ours, name, seconds);
            assert!(said.starts_with(&format!("InvalidCertificate({problem}")), "{said}");
        }
        assert_ne!(verify(&other, "localhost", IN_2026), "accepted");
    }

    fn native_len() -> usize {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(native().iter().cloned());
        roots.len()
    }
}
