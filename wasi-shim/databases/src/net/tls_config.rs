//! Turns a guest's TLS options into a configuration of rustls.

use std::{collections::VecDeque, sync::Arc};

use naru_trust::NameCheck;
use naru_wasm_engine::{HeldMemory, MemoryAccount};
use parking_lot::Mutex;
use rustls::{
    ClientConfig, RootCertStore,
    client::Resumption,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use wasmtime::component::{ComponentType, Lift};

use super::{MAX_CHUNK, error::NetError};
use crate::interface::cases;

/// The maximum size of the CAs and the identity together, in bytes.
const MAX_PEM: usize = 2 << 20;
const MAX_PROTOCOLS: usize = 16;
/// The number of configurations that a container keeps.
const MAX_CACHED: usize = 4;
/// The bytes that are charged for a configuration's copy of the host's CAs.
const HOST_CA_BYTES: usize = 128 << 10;

cases!(enum Verification: Lift, Clone, Copy, PartialEq {
    "none" Skipped,
    "chain" Chain,
    "chain-and-name" ChainAndName,
});

/// The WIT record `options`.
#[derive(PartialEq, ComponentType, Lift)]
#[component(record)]
pub struct TlsOptions {
    pub verification: Verification,
    #[component(name = "trusts-host-cas")]
    pub trusts_host_cas: bool,
    pub cas: String,
    pub identity: String,
    pub alpn: Vec<String>,
}

/// A configuration, which counts towards the container's memory until it is dropped.
pub struct TlsConfig {
    pub client: Arc<ClientConfig>,
    options: TlsOptions,
    _memory: HeldMemory,
}

/// A container's latest configurations. Python's HTTP clients bring over a hundred CAs to each connection.
#[derive(Default)]
pub struct TlsConfigs(Mutex<VecDeque<Arc<TlsConfig>>>);

impl TlsConfigs {
    pub(super) fn get(
        &self,
        options: TlsOptions,
        memory: &Arc<MemoryAccount>,
    ) -> Result<Arc<TlsConfig>, NetError> {
        if let Some(known) = self.0.lock().iter().find(|known| known.options == options) {
            return Ok(known.clone());
        }
        let pem_bytes = options.cas.len() + options.identity.len();
        if pem_bytes > MAX_PEM || options.identity.len() > MAX_CHUNK {
            return Err(NetError::invalid(
                "the certificates may have 2 MiB, and the client's own 64 KiB of that",
            ));
        }
        // Each certificate is kept as text, in DER, and as a trust anchor.
        let held = memory.hold((HOST_CA_BYTES + 3 * pem_bytes) as u64).ok_or_else(NetError::out_of_memory)?;
        let config =
            Arc::new(TlsConfig { client: Arc::new(options.client_config()?), options, _memory: held });
        let mut cached = self.0.lock();
        cached.push_front(config.clone());
        cached.truncate(MAX_CACHED);
        Ok(config)
    }
}

impl TlsOptions {
    fn client_config(&self) -> Result<ClientConfig, NetError> {
        if self.alpn.len() > MAX_PROTOCOLS || self.alpn.iter().any(|name| !(1..=255).contains(&name.len())) {
            return Err(NetError::invalid("ALPN takes up to 16 protocols of 1 to 255 bytes"));
        }
        let trusting = |name_check: NameCheck| {
            naru_trust::client_tls_with(self.cas.as_bytes(), self.trusts_host_cas, name_check)
                .map_err(|_| NetError::invalid("the CAs are not certificates in PEM"))
        };
        let builder = match self.verification {
            Verification::Skipped => naru_trust::unverified_tls(),
            _ if self.cas.is_empty() && !self.trusts_host_cas => {
                naru_trust::tls_builder().with_root_certificates(RootCertStore::empty())
            }
            Verification::Chain => trusting(NameCheck::Skipped)?,
            Verification::ChainAndName => trusting(NameCheck::Required)?,
        };
        let mut config = if self.identity.is_empty() {
            builder.with_no_client_auth()
        } else {
            // The parser's errors can quote the key.
            let invalid =
                || NetError::invalid("the client needs a certificate and its unencrypted key, in PEM");
            let pem = self.identity.as_bytes();
            let chain =
                CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().map_err(|_| invalid())?;
            let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| invalid())?;
            builder.with_client_auth_cert(chain, key).map_err(|_| invalid())?
        };
        config.alpn_protocols = self.alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        // Servers would decide how much memory their tickets take.
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}
