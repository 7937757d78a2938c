//! The byte stream to a database server.

use futures::FutureExt as _;
use naru_wasm_engine::Connection;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::DatabaseError;

/// The longest connection string, in bytes.
pub const MAX_ADDRESS: usize = 8 << 10;

pub trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for T {}

/// A connection with or without TLS.
pub type Transport = BufReader<Box<dyn Socket>>;

pub fn buffered(socket: impl Socket + 'static) -> Transport {
    BufReader::new(Box::new(socket))
}

/// A TLS configuration that trusts the host's CAs and those in `pem`.
pub fn verified_tls(pem: &str) -> Result<ClientConfig, DatabaseError> {
    let invalid = |error| DatabaseError::Connection(format!("the CA certificate is invalid: {error}"));
    Ok(naru_trust::client_tls_with_native(pem.as_bytes()).map_err(invalid)?.with_no_client_auth())
}

pub async fn start_tls(
    connection: Connection,
    host: &str,
    config: ClientConfig,
) -> Result<TlsStream<Connection>, DatabaseError> {
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
        .map_err(|_| DatabaseError::InvalidAddress("its host is not a valid name for TLS"))?;
    let connected = TlsConnector::from(std::sync::Arc::new(config)).connect(name, connection).await;
    connected.map_err(|error| DatabaseError::Connection(format!("the TLS handshake failed: {error}")))
}

pub async fn send(transport: &mut Transport, bytes: &[u8]) -> Result<(), DatabaseError> {
    transport.write_all(bytes).await?;
    Ok(transport.flush().await?)
}

/// Whether the server has neither closed an idle connection nor sent anything on it.
pub fn is_quiet(transport: &mut Transport) -> bool {
    tokio::task::unconstrained(transport.fill_buf()).now_or_never().is_none()
}
