//! Signs certificate signing requests with the cluster's CA.
//!
//! Specification: <https://www.rfc-editor.org/rfc/rfc2986>

use std::{sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use k8s_openapi::jiff::{SignedDuration, Timestamp, tz::TimeZone};
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SubjectPublicKeyInfo,
};
use rustls::pki_types::{CertificateSigningRequestDer, pem::PemObject as _};
use sha2::{Digest as _, Sha256};
use x509_parser::prelude::{
    AttributeTypeAndValue, FromDer, GeneralName, ParsedExtension, X509Certificate, X509CertificationRequest,
};

use super::der;

/// How far certificates are backdated, to allow for clock skew.
const BACKDATED: SignedDuration = SignedDuration::from_mins(5);
/// The start of the alternative name that binds a certificate to a node key. Nodes cannot request such names, whereas they
/// choose the subject.
const NODE_KEY_URI: &str = "urn:naru:node-key:";

/// Why a signing request is malformed or forged, worded as in Kubernetes.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidRequestError(String);

/// Why no certificate is issued for a [`SigningRequest`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct SignError(String);

/// A parsed signing request with a valid signature.
pub struct SigningRequest {
    pub name: String,
    pub groups: Vec<String>,
    /// The subject in DER, copied unchanged into the certificate.
    subject: Vec<u8>,
    names: Vec<SanType>,
    key: SubjectPublicKeyInfo,
}

impl SigningRequest {
    /// Parses a request; `None` if it is invalid or has a name that cannot be parsed. Such a name must not be signed,
    /// as it might have a meaning for others who trust this CA.
    pub fn parse(pem: &[u8]) -> Option<Self> {
        let der = CertificateSigningRequestDer::from_pem_slice(pem).ok()?;
        let (_, request) = X509CertificationRequest::from_der(&der).ok()?;
        request.verify_signature().ok()?;
        let info = &request.certification_request_info;
        let text = |attribute: &AttributeTypeAndValue<'_>| attribute.as_str().ok().map(str::to_owned);
        let name: Vec<String> = info.subject.iter_common_name().map(text).collect::<Option<_>>()?;
        let groups = info.subject.iter_organization().map(text).collect::<Option<_>>()?;
        let name = match <[String; 1]>::try_from(name) {
            Ok([name]) => name,
            Err(none) if none.is_empty() => String::new(),
            Err(_) => return None,
        };
        let mut names = Vec::new();
        for extension in request.requested_extensions().into_iter().flatten() {
            if let ParsedExtension::SubjectAlternativeName(alternatives) = extension {
                for name in &alternatives.general_names {
                    names.push(alternative(name)?);
                }
            }
        }
        let key = SubjectPublicKeyInfo::from_der(info.subject_pki.raw).ok()?;
        Some(Self { name, groups, subject: info.subject.as_raw().to_vec(), names, key })
    }

    /// The digest of the key that has signed the request, as in [`naru_model::node_key::ANNOTATION`].
    pub fn key_digest(&self) -> String {
        key_digest(&self.key)
    }

    /// Binds the certificate to the key with this digest; see [`naru_model::node_key`].
    ///
    /// # Errors
    /// If the digest is not ASCII.
    pub fn bind_to_node_key(&mut self, digest: &str) -> Result<(), SignError> {
        let uri = format!("{NODE_KEY_URI}{digest}");
        let name = alternative(&GeneralName::URI(&uri));
        let name = name.ok_or_else(|| SignError("the digest of the node's key is invalid".into()))?;
        self.names.push(name);
        Ok(())
    }

    /// Whether the request has any subject alternative names.
    pub fn has_names(&self) -> bool {
        !self.names.is_empty()
    }

    /// The request's only alternative name, if that is an IP address.
    pub fn only_address(&self) -> Option<std::net::IpAddr> {
        match self.names[..] {
            [SanType::IpAddress(address)] => Some(address),
            _ => None,
        }
    }

    /// Whether the alternative names are host names and IP addresses only, and there is at least one.
    pub fn has_only_hosts(&self) -> bool {
        self.has_names()
            && self.names.iter().all(|name| matches!(name, SanType::DnsName(_) | SanType::IpAddress(_)))
    }
}

/// Checks that `der` is a signing request, signed with its own key. Its contents are checked by the signer.
///
/// # Errors
/// The problem with the request.
pub fn check_request(der: &[u8]) -> Result<(), InvalidRequestError> {
    let (_, request) = X509CertificationRequest::from_der(der)
        .map_err(|error| InvalidRequestError(format!("asn1: {error}")))?;
    request.verify_signature().map_err(|error| InvalidRequestError(format!("x509: {error}")))
}

/// The digest of the node key to which a certificate (in DER) is bound, if any.
pub fn bound_node_key(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let names = certificate.subject_alternative_name().ok()??;
    names.value.general_names.iter().find_map(|name| match name {
        GeneralName::URI(uri) => uri.strip_prefix(NODE_KEY_URI).map(str::to_owned),
        _ => None,
    })
}

pub(super) fn key_digest(key: &impl PublicKeyData) -> String {
    BASE64.encode(Sha256::digest(key.subject_public_key_info()))
}

fn alternative(name: &GeneralName<'_>) -> Option<SanType> {
    Some(match name {
        GeneralName::DNSName(name) => SanType::DnsName((*name).try_into().ok()?),
        GeneralName::RFC822Name(name) => SanType::Rfc822Name((*name).try_into().ok()?),
        GeneralName::URI(name) => SanType::URI((*name).try_into().ok()?),
        GeneralName::IPAddress(bytes) => SanType::IpAddress(match bytes.len() {
            4 => <[u8; 4]>::try_from(*bytes).ok()?.into(),
            _ => <[u8; 16]>::try_from(*bytes).ok()?.into(),
        }),
        _ => return None,
    })
}

/// The cluster's certificate authority, for signing requests.
pub struct CertificateAuthority(pub(super) Arc<Issuer<'static, KeyPair>>);

impl CertificateAuthority {
    /// Issues a certificate as PEM. `usages` are spelled as in the API.
    ///
    /// # Errors
    /// If a key usage is not supported.
    pub fn sign(
        &self,
        requested: SigningRequest,
        usages: &[String],
        now: Timestamp,
        validity: SignedDuration,
    ) -> Result<String, SignError> {
        // A subject may have several groups, but rcgen allows only one value per type. So the certificate is
        // made for a unique placeholder, which is then replaced by the real subject.
        let placeholder = uuid::Uuid::new_v4().to_string();
        let mut params = CertificateParams::default();
        params.subject_alt_names = requested.names;
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, placeholder);
        params.is_ca = IsCa::ExplicitNoCa;
        for usage in usages {
            match usage.as_str() {
                "digital signature" | "signing" => params.key_usages.push(KeyUsagePurpose::DigitalSignature),
                "key encipherment" => params.key_usages.push(KeyUsagePurpose::KeyEncipherment),
                "client auth" => params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth),
                "server auth" => params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth),
                other => return Err(SignError(format!("the usage {other:?} is not granted"))),
            }
        }
        params.use_authority_key_identifier_extension = true;
        let (first, last) = (RcgenTime::of(now - BACKDATED), RcgenTime::of(now + validity));
        params.not_before = rcgen::date_time_ymd(first.year, first.month, first.day) + first.within;
        params.not_after = rcgen::date_time_ymd(last.year, last.month, last.day) + last.within;
        let certificate =
            params.signed_by(&requested.key, &*self.0).map_err(|error| SignError(error.to_string()))?;
        let (_, parsed) =
            X509Certificate::from_der(certificate.der()).map_err(|error| SignError(error.to_string()))?;
        let placeholder = parsed.subject().as_raw();
        let der = der::signed_anew(certificate.der(), placeholder, &requested.subject, self.0.key())
            .map_err(SignError)?;
        Ok(der::to_pem("CERTIFICATE", &der))
    }
}

/// A time in the form that rcgen takes: a day, and the time since its start.
struct RcgenTime {
    year: i32,
    month: u8,
    day: u8,
    within: Duration,
}

impl RcgenTime {
    fn of(time: Timestamp) -> Self {
        let zoned = time.to_zoned(TimeZone::UTC);
        let date = zoned.date();
        let seconds = time.as_second().rem_euclid(24 * 3600);
        Self {
            year: i32::from(date.year()),
            month: date.month().unsigned_abs(),
            day: date.day().unsigned_abs(),
            within: Duration::from_secs(seconds.unsigned_abs()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::pki::{Pki, subject};

    /// Encodes several values of one type in one set, as Go's library does: `SET { SEQUENCE { OID, UTF8String
    /// } … }`.
    fn together(oid: &[u8], values: &[&str]) -> Vec<u8> {
        let value = |text: &&str| {
            let pair = [der::element(0x06, &[oid]), der::element(0x0c, &[text.as_bytes()])].concat();
            der::element(0x30, &[&pair])
        };
        der::element(0x31, &[&values.iter().flat_map(value).collect::<Vec<u8>>()])
    }

    /// A signing request for this subject as PEM.
    fn request(subject: &[Vec<u8>], names: &[&str]) -> String {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).expect("names");
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "placeholder");
        let key = KeyPair::generate().expect("a key");
        let request = params.serialize_request(&key).expect("a request");
        let (_, parsed) = X509CertificationRequest::from_der(request.der()).expect("it is one");
        let old = parsed.certification_request_info.subject.as_raw();
        let subject = der::element(0x30, &[&subject.concat()]);
        let der = der::signed_anew(request.der(), old, &subject, &key).expect("signed");
        der::to_pem("CERTIFICATE REQUEST", &der)
    }

    const COMMON_NAME: &[u8] = &[0x55, 4, 3];
    const ORGANIZATION: &[u8] = &[0x55, 4, 10];

    #[test]
    fn an_issued_certificate_has_all_organizations_of_the_request() {
        let dir = tempfile::tempdir().expect("a directory");
        let pki = Pki::open(dir.path(), &["localhost".into()]).expect("a CA");
        let long = "x".repeat(200);
        let jane = together(COMMON_NAME, &["jane"]);
        let cases = [
            (vec![together(ORGANIZATION, &["devs", "ops"]), jane.clone()], vec!["devs", "ops"]),
            (
                vec![
                    together(ORGANIZATION, &["devs"]),
                    together(ORGANIZATION, &["ops", &long]),
                    jane.clone(),
                ],
                vec!["devs", "ops", &long],
            ),
            (vec![jane.clone()], vec![]),
        ];
        for (wanted, groups) in cases {
            let pem = request(&wanted, &["jane.example.com"]);
            let requested = SigningRequest::parse(pem.as_bytes()).expect("it can be read");
            assert_eq!(requested.name, "jane");
            assert_eq!(requested.groups, groups);
            let usages = ["client auth".to_owned(), "digital signature".to_owned()];
            let validity = SignedDuration::from_hours(1);
            let signed = pki.signer().sign(requested, &usages, Timestamp::now(), validity).expect("signed");
            let pem = rustls::pki_types::CertificateDer::from_pem_slice(signed.as_bytes()).expect("PEM");
            let expected = groups.iter().map(|group| (*group).to_owned()).collect();
            assert_eq!(subject(&pem), Some(("jane".into(), expected)));
            // The signature is valid although the subject was replaced.
            let (_, certificate) = X509Certificate::from_der(&pem).expect("a certificate");
            let ca = pki.ca();
            let ca = rustls::pki_types::CertificateDer::from_pem_slice(ca.as_bytes()).expect("PEM");
            let (_, ca) = X509Certificate::from_der(&ca).expect("a certificate");
            certificate.verify_signature(Some(ca.public_key())).expect("it is the CA's");
            let names = certificate.subject_alternative_name().expect("readable").expect("there are some");
            assert!(matches!(names.value.general_names[..], [GeneralName::DNSName("jane.example.com")]));
        }
    }

    #[test]
    fn an_ambiguous_or_forged_signing_request_is_refused() {
        let two = vec![together(COMMON_NAME, &["jane"]), together(COMMON_NAME, &["system:node:a"])];
        let two = request(&two, &[]);
        assert!(SigningRequest::parse(two.as_bytes()).is_none());
        let der = CertificateSigningRequestDer::from_pem_slice(two.as_bytes()).expect("PEM");
        assert_eq!(check_request(&der), Ok(()), "another signer may understand it");
        let mut forged = der.to_vec();
        *forged.last_mut().expect("it is not empty") ^= 1;
        assert!(check_request(&forged).is_err() && check_request(b"").is_err());
        // A `BMPString`, which is not supported.
        let value = [der::element(0x06, &[ORGANIZATION]), der::element(0x1e, &[&[0, b'a']])].concat();
        let odd = der::element(0x31, &[&der::element(0x30, &[&value])]);
        assert!(SigningRequest::parse(request(&[odd], &[]).as_bytes()).is_none());
        let good = request(&[together(COMMON_NAME, &["jane"])], &[]);
        assert!(SigningRequest::parse(good.as_bytes()).is_some());
    }

    #[test]
    fn malformed_signing_requests_cause_no_panic() {
        let pem = request(&[together(COMMON_NAME, &["jane"]), together(ORGANIZATION, &["a", "b"])], &["a.b"]);
        let der = CertificateSigningRequestDer::from_pem_slice(pem.as_bytes()).expect("PEM");
        naru_testing::fuzz::run(|fuzz| {
            let broken = der::to_pem("CERTIFICATE REQUEST", &fuzz.bytes(&der));
            let _ = SigningRequest::parse(broken.as_bytes());
        });
    }
}
