//! Listeners that request client certificates.
//!
//! **Invariant:** a request passes only if the listener's current CAs have signed the certificate of its connection,
//! however old that connection is.
//!
//! Specification: <https://gateway-api.sigs.k8s.io/geps/gep-91/>

use std::sync::{Arc, Weak};

use naru_routing::{ClientValidation, read_ca_certs};
use naru_trust::KeyProof;
use parking_lot::Mutex;
use rustls::{
    ServerConfig,
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::tls::{self, Identity};

/// The maximum size of the CA names sent to clients, in bytes. The handshake allows 64 KiB; without names, clients
/// offer any certificate.
const MAX_HINTS: usize = 16 << 10;

/// Validates client certificates for one listener.
#[derive(Debug)]
pub struct Validator {
    verifier: Arc<dyn ClientCertVerifier>,
}

impl Validator {
    pub fn new(validation: &ClientValidation) -> Result<Self, String> {
        let roots = read_ca_certs(&validation.ca_certs).map_err(|error| error.to_string())?;
        let hints: usize = roots.roots.iter().map(|root| root.subject.len()).sum();
        let provider = Arc::new(naru_trust::crypto_provider());
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
        let builder = if hints > MAX_HINTS { builder.clear_root_hint_subjects() } else { builder };
        let strict = builder.build().map_err(|error| error.to_string())?;
        let verifier = if validation.is_optional {
            naru_trust::any_client_verifier(strict.root_hint_subjects(), KeyProof::Skipped)
        } else {
            strict
        };
        Ok(Self { verifier })
    }

    /// The TLS configuration for one handshake. Session resumption is disabled: it would skip validation, even of an
    /// expired certificate.
    pub fn config(&self, identity: &Identity) -> Arc<ServerConfig> {
        let builder = tls::builder().with_client_cert_verifier(Arc::clone(&self.verifier));
        let mut config = builder.with_cert_resolver(Arc::clone(&identity.configs().http.cert_resolver));
        config.alpn_protocols.clone_from(&identity.configs().http.alpn_protocols);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Arc::new(config)
    }

    fn accepts(&self, chain: &[CertificateDer<'_>]) -> bool {
        let Some((own, others)) = chain.split_first() else { return !self.verifier.client_auth_mandatory() };
        self.verifier.verify_client_cert(own, others, UnixTime::now()).is_ok()
    }
}

/// The certificate chain that a client presented.
#[derive(Debug)]
pub struct ClientChain {
    /// Empty unless the client has proven that it has the key.
    chain: Vec<CertificateDer<'static>>,
    /// The last validator that accepted the chain. Locked for one check, never over `.await`.
    accepted_by: Mutex<Weak<Validator>>,
}

impl ClientChain {
    /// Records the chain from a handshake that used the configuration of `validator`.
    pub fn new(shown: Option<&[CertificateDer<'static>]>, validator: Option<&Arc<Validator>>) -> Self {
        let is_proven = validator.is_some_and(|validator| validator.verifier.client_auth_mandatory());
        Self {
            chain: shown.filter(|_| is_proven).unwrap_or_default().to_vec(),
            accepted_by: Mutex::new(validator.map(Arc::downgrade).unwrap_or_default()),
        }
    }

    /// Whether the client may send requests. It is checked anew when its listener has changed.
    pub fn is_accepted_by(&self, validator: &Arc<Validator>) -> bool {
        let mut accepted_by = self.accepted_by.lock();
        if std::ptr::eq(accepted_by.as_ptr(), Arc::as_ptr(validator)) {
            return true;
        }
        let is_accepted = validator.accepts(&self.chain);
        if is_accepted {
            *accepted_by = Arc::downgrade(validator);
        }
        is_accepted
    }
}
