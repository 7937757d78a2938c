//! Connections to other members of the control plane, over the API's own port.
//!
//! Both sides present certificates of the cluster's CA. The protocol is chosen in the TLS handshake:
//! [`MEMBER_PROTOCOL`] for the store, HTTP for images and the backups of volumes.

use std::{io, sync::Arc};

use futures::future::BoxFuture;
use http::{Request, Response, header};
use http_body_util::Empty;
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::TokioIo;
use naru_access::auth::pki::Pki;
use naru_guest_store_client::connect_with_small_packets;
use naru_store::{MemberStream, Transport};
use parking_lot::Mutex;
use rustls::{
    AlertDescription, ClientConfig, RootCertStore,
    pki_types::{CertificateDer, ServerName, pem::PemObject as _},
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::task::AbortOnDropHandle;

/// The version of everything that members send each other, including log entries. It ends each ALPN name, so members with
/// different versions fail the TLS handshake. Increase it when a build can no longer run beside the previous one.
macro_rules! protocol_version {
    () => {
        3
    };
}

/// The ALPN name of the protocol between store members.
pub(super) const MEMBER_PROTOCOL: &[u8] = concat!("naru-member/", protocol_version!()).as_bytes();
/// The ALPN name of the same protocol for the Raft group of the key-value store.
pub(super) const KEY_VALUE_MEMBER_PROTOCOL: &[u8] =
    concat!("naru-keyvalue-member/", protocol_version!()).as_bytes();
/// The ALPN name of the same protocol for the Raft group of the data store.
pub(super) const DATA_MEMBER_PROTOCOL: &[u8] = concat!("naru-data-member/", protocol_version!()).as_bytes();
/// The ALPN name under which a member forwards requests to the leader of the data store.
pub(super) const DATA_FORWARDING_PROTOCOL: &[u8] =
    concat!("naru-data-forwarding/", protocol_version!()).as_bytes();
/// The protocols that only members may speak.
pub(super) const MEMBER_PROTOCOLS: [&[u8]; 4] =
    [MEMBER_PROTOCOL, KEY_VALUE_MEMBER_PROTOCOL, DATA_MEMBER_PROTOCOL, DATA_FORWARDING_PROTOCOL];
/// The TLS server name in every member's certificate, whatever its address.
const SERVER_NAME: &str = "kubernetes";

/// Another member's response to an HTTP request.
pub(super) struct MemberResponse {
    pub response: Response<Incoming>,
    /// The task that drives the connection. Dropping it aborts the response body.
    pub connection: AbortOnDropHandle<hyper::Result<()>>,
}

/// Connects to other members. Unusable until it is given the certificates, which are loaded after the store is opened.
#[derive(Default)]
pub(super) struct MemberTransport {
    /// Without an ALPN name, which each connection adds.
    member: Arc<Mutex<Option<ClientConfig>>>,
    http: Mutex<Option<ClientConfig>>,
}

impl MemberTransport {
    /// Replaces earlier certificates, since only those of the running member are renewed.
    pub fn use_certificates(&self, pki: &Pki) -> Result<(), String> {
        // Only members have certificates of the proxy's CA.
        for (place, certificate) in [(&*self.member, &pki.proxy_client), (&self.http, &pki.kubelet_client)] {
            let mut roots = RootCertStore::empty();
            for certificate in CertificateDer::pem_slice_iter(pki.ca().as_bytes()) {
                let certificate = certificate.map_err(|error| error.to_string())?;
                roots.add(certificate).map_err(|error| error.to_string())?;
            }
            let config = naru_trust::tls_builder()
                .with_root_certificates(roots)
                .with_client_cert_resolver(certificate.clone());
            *place.lock() = Some(config);
        }
        Ok(())
    }

    /// Sends a GET request on a new connection. The caller sets the deadline.
    pub async fn get(&self, address: &str, path: &str) -> io::Result<MemberResponse> {
        let config = self.http.lock().clone();
        let stream = dial(config, b"http/1.1", address.to_owned(), Packets::Small).await?;
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = handshake.map_err(io::Error::other)?;
        let connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let request = Request::get(path).header(header::HOST, address).body(Empty::<Bytes>::new());
        let response = sender.send_request(request.map_err(io::Error::other)?).await;
        Ok(MemberResponse { response: response.map_err(io::Error::other)?, connection })
    }
}

#[derive(Clone, Copy)]
enum Packets {
    Small,
    FullSize,
}

async fn dial(
    config: Option<ClientConfig>,
    protocol: &[u8],
    address: String,
    packets: Packets,
) -> io::Result<TlsStream<TcpStream>> {
    let mut config = config.ok_or_else(|| io::Error::other("this member is starting"))?;
    config.alpn_protocols = vec![protocol.to_vec()];
    let stream = match packets {
        Packets::Small => connect_with_small_packets(&address).await?,
        Packets::FullSize => TcpStream::connect(address).await?,
    };
    stream.set_nodelay(true)?;
    naru_connections::close_if_silent(&stream)?;
    let name = ServerName::try_from(SERVER_NAME).expect("it is a host name");
    TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(|error| {
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol)) => {
                let reason = concat!(
                    "it does not speak version ",
                    protocol_version!(),
                    " of the members' protocol: run the same release of Naru on both servers"
                );
                io::Error::new(io::ErrorKind::Unsupported, reason)
            }
            _ => error,
        }
    })
}

async fn dial_store(
    config: Option<ClientConfig>,
    protocol: &[u8],
    address: String,
    packets: Packets,
) -> io::Result<Box<dyn MemberStream>> {
    let stream = dial(config, protocol, address, packets).await?;
    naru_connections::close_if_host_is_lost(stream.get_ref().0)?;
    Ok(Box::new(stream))
}

impl Transport for MemberTransport {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn MemberStream>>> {
        Box::pin(dial_store(self.member.lock().clone(), MEMBER_PROTOCOL, address, Packets::Small))
    }

    fn with_full_size_packets(&self) -> Option<Arc<dyn Transport>> {
        Some(Arc::new(ProbeTransport(self.member.clone())))
    }
}

/// Connects as other programs of the host do, to find the links on which they lose packets.
struct ProbeTransport(Arc<Mutex<Option<ClientConfig>>>);

impl Transport for ProbeTransport {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn MemberStream>>> {
        Box::pin(dial_store(self.0.lock().clone(), MEMBER_PROTOCOL, address, Packets::FullSize))
    }
}

/// Connects to other members with one of the [`MEMBER_PROTOCOLS`].
pub(super) struct ProtocolTransport(pub Arc<MemberTransport>, pub &'static [u8]);

impl Transport for ProtocolTransport {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn MemberStream>>> {
        Box::pin(dial_store(self.0.member.lock().clone(), self.1, address, Packets::Small))
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::tls::Tls;

    #[tokio::test]
    async fn only_members_with_the_same_protocol_version_connect() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::open(dir.path(), &[SERVER_NAME.into()]).unwrap();
        let (tls, transport) = (Tls::new(&pki).unwrap(), Arc::new(MemberTransport::default()));
        transport.use_certificates(&pki).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let error = async |protocol: &'static [u8]| {
            let accept = async { tls.accept(listener.accept().await.unwrap().0).await };
            let connect = ProtocolTransport(transport.clone(), protocol)
                .connect(listener.local_addr().unwrap().to_string());
            tokio::join!(accept, connect).1.err().map(|error| error.kind())
        };
        for protocol in MEMBER_PROTOCOLS {
            assert_eq!(error(protocol).await, None);
        }
        assert_eq!(error(b"naru-member/1").await, Some(io::ErrorKind::Unsupported));
    }
}
