//! Generates keys, and reads certificates.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use k8s_openapi::{api::core::v1::Secret, jiff::Timestamp};
use naru_routing::{Cluster as _, ObjectKey};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use sha2::{Digest as _, Sha256};
use x509_parser::extensions::GeneralName;

use crate::{framework::Cache, gateway::CachedCluster};

/// The first certificate of a chain.
#[derive(Debug, Clone)]
pub struct Certificate {
    pub der: CertificateDer<'static>,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// The DNS names, in lower case.
    pub names: Vec<String>,
}

impl Certificate {
    /// Parses the first certificate in PEM.
    pub fn parse(chain: &[u8]) -> Option<Self> {
        let der = CertificateDer::from_pem_slice(chain).ok()?;
        let (_, parsed) = x509_parser::parse_x509_certificate(der.as_ref()).ok()?;
        let not_before = Timestamp::from_second(parsed.validity().not_before.timestamp()).ok()?;
        // RFC 5280's date for "never expires" is a day beyond the range of timestamps.
        let not_after =
            Timestamp::from_second(parsed.validity().not_after.timestamp()).unwrap_or(Timestamp::MAX);
        let mut names = Vec::new();
        if let Ok(Some(extension)) = parsed.subject_alternative_name() {
            for name in &extension.value.general_names {
                if let GeneralName::DNSName(name) = name {
                    names.push(name.to_ascii_lowercase());
                }
            }
        }
        Some(Self { der: der.clone(), not_before, not_after, names })
    }

    /// The certificate of a TLS Secret, whether its key fits or not.
    pub fn in_secret(secret: &Secret) -> Option<Self> {
        Self::parse(&secret.data.as_ref()?.get("tls.crt")?.0)
    }

    /// The certificate of a TLS Secret that gateways can use.
    ///
    /// # Errors
    /// Why they cannot, with the name of the Secret.
    pub fn stored(cache: &Cache, secret: &ObjectKey) -> Result<Self, String> {
        if let Some(problem) = CachedCluster(cache).certificate_problem(secret) {
            return Err(problem);
        }
        let stored = cache.get::<Secret>(&secret.namespace, &secret.name);
        let certificate = stored.and_then(|stored| Self::in_secret(&stored));
        certificate.ok_or_else(|| format!("the Secret {secret}: tls.crt is not an X.509 certificate"))
    }

    /// Whether clients accept the certificate for `host`. A wildcard stands for one label (RFC 9525 §6.3).
    pub fn covers(&self, host: &str) -> bool {
        let parent = host.split_once('.').map(|(_, parent)| parent);
        self.names.iter().any(|name| name == host || (parent.is_some() && name.strip_prefix("*.") == parent))
    }
}

/// Checks that a chain from the CA is for this key and host, and has not expired.
///
/// # Errors
/// The reason why it must not be served.
pub fn check_issued(chain: &str, private_key: &str, host: &str, now: Timestamp) -> Result<(), String> {
    naru_routing::read_certificate(chain.as_bytes(), private_key.as_bytes())
        .map_err(|error| error.to_string())?;
    match Certificate::parse(chain.as_bytes()) {
        None => Err("it is not an X.509 certificate".into()),
        Some(certificate) if !certificate.covers(host) => Err("it is for another name".into()),
        Some(certificate) if certificate.not_after <= now => Err("it has expired".into()),
        Some(_) => Ok(()),
    }
}

/// A new P-256 key, in PEM.
pub fn new_key() -> String {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
        .expect("the system has random numbers")
        .serialize_pem()
}

/// A certificate signing request for one host, in DER.
pub fn signing_request(private_key: &str, host: &str) -> Result<Vec<u8>, rcgen::Error> {
    let mut params = CertificateParams::new(vec![host.to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(&KeyPair::from_pem(private_key)?)?.der().to_vec())
}

/// The JWK thumbprint (RFC 7638) of a P-256 key in PEM. `None` for anything else.
pub fn thumbprint(private_key: &str) -> Option<String> {
    let pair = KeyPair::from_pem(private_key).ok()?;
    if !pair.is_compatible(&rcgen::PKCS_ECDSA_P256_SHA256) {
        return None;
    }
    // An uncompressed point: a tag, then both coordinates.
    let (x, y) = pair.public_key_raw().get(1..)?.split_at_checked(32)?;
    let [x, y] = [x, y].map(|coordinate| URL_SAFE_NO_PAD.encode(coordinate));
    let jwk = format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#);
    Some(URL_SAFE_NO_PAD.encode(Sha256::digest(jwk)))
}
