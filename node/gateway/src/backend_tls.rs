//! TLS with backends: the check of their certificates, and the gateway's own.
//!
//! Specification: <https://gateway-api.sigs.k8s.io/geps/gep-1897/>

use std::{
    hash::{Hash, Hasher},
    sync::Arc,
};

use naru_routing::{BackendTls, read_ca_certs};
use naru_trust::ServerTrust;
use rustls::{
    CertificateError, ClientConfig, RootCertStore,
    client::verify_server_cert_signed_by_trust_anchor,
    server::ParsedCertificate,
    sign::{CertifiedKey, SingleCertAndKey},
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::extensions::GeneralName;

use super::tls::has_name;

/// The client certificate that a Gateway presents to backends, stored as a request extension. Only requests with the
/// same certificate share a connection.
#[derive(Debug, Clone)]
pub struct GatewayCertificate(pub Arc<CertifiedKey>);

impl PartialEq for GatewayCertificate {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for GatewayCertificate {}

impl Hash for GatewayCertificate {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(&self.0).hash(state);
    }
}

/// The TLS client configuration for a backend. Without `tls`, it trusts no certificate.
pub fn config(tls: Option<&BackendTls>, own: Option<&GatewayCertificate>) -> Result<ClientConfig, String> {
    let builder = naru_trust::tls_builder();
    let builder = match tls {
        None => return Ok(builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth()),
        Some(tls) if tls.is_unchecked => naru_trust::unverified_tls(),
        Some(tls) => {
            let verifier = naru_trust::server_verifier(Expected::new(tls)?);
            builder.dangerous().with_custom_certificate_verifier(verifier)
        }
    };
    Ok(match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&own.0)))),
        None => builder.with_no_client_auth(),
    })
}

/// The CAs that the host trusts.
fn host_roots() -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() { Err("this host trusts no certificate authorities".to_owned()) } else { Ok(roots) }
}

/// Requirements for a backend's certificate: it must be signed by one of `roots`, and name one of `hostnames` or
/// `uris`.
#[derive(Debug)]
struct Expected {
    roots: RootCertStore,
    hostnames: Vec<String>,
    uris: Vec<String>,
}

impl Expected {
    fn new(tls: &BackendTls) -> Result<Self, String> {
        let roots = tls.ca_certs.as_ref().map_or_else(host_roots, |bundle| {
            read_ca_certs(&bundle.to_pem()).map_err(|error| error.to_string())
        })?;
        let has_others = !tls.alternative_names.is_empty() || !tls.uris.is_empty();
        let hostnames = if has_others { tls.alternative_names.clone() } else { vec![tls.hostname.clone()] };
        Ok(Self { roots, hostnames, uris: tls.uris.clone() })
    }

    fn is_named_by(&self, certificate: &CertificateDer<'_>) -> bool {
        self.hostnames.iter().any(|hostname| has_name(certificate, hostname))
            || self.is_listed_in(certificate)
    }

    /// Compares literally, as needed for URIs and for expected names such as `*.example.com`.
    fn is_listed_in(&self, certificate: &CertificateDer<'_>) -> bool {
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else { return false };
        let Ok(Some(names)) = parsed.subject_alternative_name() else { return false };
        names.value.general_names.iter().any(|name| match name {
            GeneralName::URI(uri) => self.uris.iter().any(|expected| expected == uri),
            GeneralName::DNSName(name) => {
                self.hostnames.iter().any(|expected| expected.eq_ignore_ascii_case(name))
            }
            _ => false,
        })
    }
}

impl ServerTrust for Expected {
    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let algorithms = naru_trust::signature_algorithms().all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, chain, now, algorithms)?;
        if self.is_named_by(certificate) { Ok(()) } else { Err(CertificateError::NotValidForName.into()) }
    }
}
