//! `naru:net/tls`: rustls without I/O. Each call is short and runs on the guest's thread, so its CPU time is the guest's.

use std::{
    io::{Read as _, Write as _},
    net::IpAddr,
    sync::Arc,
};

use naru_wasm_engine::{
    Capability, ContainerContext, Environment, Guest, HeldMemory, Linkers, MemoryAccount, SettingsError,
};
use rustls::{
    ClientConnection,
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName},
    server::ParsedCertificate,
};
use wasmtime::{
    Result, StoreContextMut,
    component::{ComponentType, Lower, Resource},
};
use x509_parser::extensions::GeneralName;

use super::{
    MAX_CHUNK,
    error::NetError,
    tls_config::{TlsConfig, TlsConfigs, TlsOptions},
};
use crate::interface::define_resource;

/// The bytes that are charged for a session. rustls keeps up to 64 KiB each of an unfinished message, of the handshake's
/// transcript, and of the server's certificates.
const SESSION_BYTES: u64 = 192 << 10;

/// The client's side of TLS, on connections that the guest has.
pub struct Tls;

/// A guest's `session`. It keeps neither output nor plaintext between calls.
struct TlsSession {
    connection: ClientConnection,
    _config: Arc<TlsConfig>,
    _memory: HeldMemory,
}

#[derive(Default, ComponentType, Lower)]
#[component(record)]
struct Progress {
    plaintext: Vec<u8>,
    ciphertext: Vec<u8>,
    #[component(name = "is-established")]
    is_established: bool,
    #[component(name = "is-closed")]
    is_closed: bool,
}

#[derive(ComponentType, Lower)]
#[component(record)]
struct Handshake {
    version: String,
    cipher: String,
    alpn: Option<String>,
    certificate: Vec<u8>,
    #[component(name = "common-name")]
    common_name: Option<String>,
    #[component(name = "alt-names")]
    alt_names: Vec<(String, String)>,
}

type Store<'a> = StoreContextMut<'a, Guest>;
type Handle = Resource<TlsSession>;

impl Capability for Tls {
    type Container = TlsConfigs;
    type Instance = ();

    const IMPORTS: &'static [&'static str] = &["naru:net/tls"];

    fn link(linkers: &mut Linkers) -> Result<()> {
        let interface = &mut linkers.components.instance("naru:net/tls@0.1.0")?;
        define_resource::<TlsSession>(interface, "session")?;
        interface.func_wrap(
            "[static]session.start",
            |mut store: Store<'_>, (name, options): (String, TlsOptions)| {
                let environment = store.data().environment().clone();
                let config = environment.container_state::<Self>().get(options, &environment.memory);
                Ok((match config.and_then(|config| TlsSession::start(name, config, &environment.memory)) {
                    Ok(session) => Ok(store.data_mut().table().push(session)?),
                    Err(error) => Err(error),
                },))
            },
        )?;
        interface.func_wrap(
            "[method]session.exchange",
            |mut store: Store<'_>, (handle, ciphertext, plaintext): (Handle, Vec<u8>, Vec<u8>)| {
                Ok((store.data_mut().table().get_mut(&handle)?.exchange(&ciphertext, &plaintext),))
            },
        )?;
        interface.func_wrap("[method]session.close", |mut store: Store<'_>, (handle,): (Handle,)| {
            store.data_mut().table().get_mut(&handle)?.connection.send_close_notify();
            Ok(())
        })?;
        interface.func_wrap("[method]session.describe", |mut store: Store<'_>, (handle,): (Handle,)| {
            Ok((store.data_mut().table().get(&handle)?.describe(),))
        })?;
        interface.func_wrap("check-name", |_: Store<'_>, (certificate, name): (Vec<u8>, String)| {
            Ok((check_name(&certificate, name),))
        })
    }

    fn configure(_: &Arc<ContainerContext>) -> Result<TlsConfigs, SettingsError> {
        Ok(TlsConfigs::default())
    }

    fn instantiate(_: &Arc<TlsConfigs>, _: &Arc<Environment>) {}
}

impl TlsSession {
    fn start(name: String, config: Arc<TlsConfig>, memory: &Arc<MemoryAccount>) -> Result<Self, NetError> {
        let held = memory.hold(SESSION_BYTES).ok_or_else(NetError::out_of_memory)?;
        let mut connection = ClientConnection::new(config.client.clone(), server_name(name)?)?;
        // `exchange` bounds its input, and takes all output.
        connection.set_buffer_limit(None);
        Ok(Self { connection, _config: config, _memory: held })
    }

    fn exchange(&mut self, mut ciphertext: &[u8], plaintext: &[u8]) -> Result<Progress, NetError> {
        let connection = &mut self.connection;
        if ciphertext.len().max(plaintext.len()) > MAX_CHUNK
            || connection.is_handshaking() && !plaintext.is_empty()
        {
            return Err(NetError::invalid(
                "a TLS session takes 64 KiB at once, and no data before its handshake",
            ));
        }
        let mut progress = Progress::default();
        loop {
            let state = connection.process_new_packets()?;
            let start = progress.plaintext.len();
            progress.plaintext.resize(start + state.plaintext_bytes_to_read(), 0);
            connection.reader().read_exact(&mut progress.plaintext[start..])?;
            progress.is_closed = state.peer_has_closed();
            if ciphertext.is_empty() || connection.read_tls(&mut ciphertext)? == 0 {
                break;
            }
        }
        connection.writer().write_all(plaintext)?;
        while connection.wants_write() {
            connection.write_tls(&mut progress.ciphertext)?;
        }
        progress.is_established = !connection.is_handshaking();
        Ok(progress)
    }

    fn describe(&self) -> Option<Handshake> {
        let connection = &self.connection;
        let der: &[u8] = connection.peer_certificates().filter(|_| !connection.is_handshaking())?.first()?;
        let mut handshake = Handshake {
            version: format!("{:?}", connection.protocol_version()?).replace('_', "."),
            cipher: format!("{:?}", connection.negotiated_cipher_suite()?.suite()).replace("TLS13", "TLS"),
            alpn: connection.alpn_protocol().map(|name| String::from_utf8_lossy(name).into_owned()),
            certificate: der.to_vec(),
            common_name: None,
            alt_names: Vec::new(),
        };
        if let Ok((_, parsed)) = x509_parser::parse_x509_certificate(der) {
            handshake.common_name =
                parsed.subject().iter_common_name().find_map(|name| name.as_str().ok()).map(String::from);
            let names = parsed.subject_alternative_name().ok().flatten();
            handshake.alt_names =
                names.iter().flat_map(|names| &names.value.general_names).filter_map(alt_name).collect();
        }
        Some(handshake)
    }
}

/// The kind of a name as OpenSSL prints it, and its value.
fn alt_name(name: &GeneralName<'_>) -> Option<(String, String)> {
    match name {
        GeneralName::DNSName(name) => Some(("DNS".into(), (*name).to_owned())),
        GeneralName::IPAddress(bytes) => {
            let ipv4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = ipv4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            Some(("IP Address".into(), address.ok()?.to_string()))
        }
        _ => None,
    }
}

fn server_name(name: String) -> Result<ServerName<'static>, NetError> {
    ServerName::try_from(name).map_err(|_| NetError::invalid("the server's name is not valid for TLS"))
}

fn check_name(certificate: &[u8], name: String) -> Result<(), NetError> {
    let certificate = CertificateDer::from(certificate);
    verify_server_name(&ParsedCertificate::try_from(&certificate)?, &server_name(name)?)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{super::tls_config::Verification, *};

    fn start(configs: &TlsConfigs, memory: &Arc<MemoryAccount>, alpn: &str) -> Result<TlsSession, NetError> {
        let options = TlsOptions {
            verification: Verification::Skipped,
            trusts_host_cas: false,
            cas: String::new(),
            identity: String::new(),
            alpn: vec![alpn.into()],
        };
        TlsSession::start("db".into(), configs.get(options, memory)?, memory)
    }

    #[test]
    fn sessions_and_configurations_count_as_memory_until_they_are_dropped() {
        let (configs, memory) = (TlsConfigs::default(), Arc::new(MemoryAccount::new(1 << 20)));
        let open: Vec<_> = (0..99).map_while(|_| start(&configs, &memory, "h2").ok()).collect();
        assert_eq!(open.len(), 4);
        drop(open);
        for protocol in 0..20 {
            assert!(start(&configs, &memory, &protocol.to_string()).is_ok());
        }
        drop(configs);
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn a_session_refuses_input_that_it_would_have_to_keep() {
        let (configs, memory) = (TlsConfigs::default(), Arc::new(MemoryAccount::new(1 << 20)));
        assert!(start(&configs, &memory, "").is_err());
        let mut session = start(&configs, &memory, "h2").unwrap();
        let mut code = |ciphertext: &[u8], plaintext: &[u8]| {
            session.exchange(ciphertext, plaintext).err().map(|error| error.code).unwrap_or_default()
        };
        assert_eq!(code(b"", b""), "");
        assert_eq!(code(b"", b"early"), "EINVAL");
        assert_eq!(code(&vec![0; MAX_CHUNK + 1], b""), "EINVAL");
        assert_eq!(code(b"HTTP/1.1 400 Bad Request\r\n", b""), "EPROTO");
        assert_eq!(code(b"", b""), "EPROTO");
    }
}
