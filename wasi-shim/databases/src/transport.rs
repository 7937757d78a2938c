//! The byte stream to a database server.

use std::time::Duration;

use futures::FutureExt as _;
use naru_wasm_engine::Connection;
use percent_encoding::percent_decode_str;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio_rustls::{TlsConnector, client::TlsStream};
use url::Url;

use crate::DatabaseError;

/// The longest connection string, in bytes.
pub const MAX_ADDRESS: usize = 8 << 10;

/// The time without messages after which a broker must respond to a ping.
pub const PING_AFTER: Duration = Duration::from_secs(10);

pub trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for T {}

/// A connection with or without TLS.
pub type Transport = BufReader<Box<dyn Socket>>;

/// Parses a server's URL. `None` also if it is too long or ambiguous.
pub fn parse_url(text: &str) -> Option<Url> {
    let url = Url::parse(Some(text).filter(|text| text.len() <= MAX_ADDRESS)?).ok()?;
    // After an unescaped `#` or `?` in a password, the parsed host is a part of the credentials.
    (!url[url::Position::AfterPort..].contains('@')).then_some(url)
}

/// The decoded user and password of a URL.
pub fn credentials(url: &Url) -> (Option<String>, Option<String>) {
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    (Some(url.username()).filter(|user| !user.is_empty()).map(decode), url.password().map(decode))
}

/// If `has_tls`, the server must have a certificate for `host` from one of the node's CAs.
pub async fn with_tls_if(
    has_tls: bool,
    connection: Connection,
    host: &str,
) -> Result<Transport, DatabaseError> {
    Ok(if has_tls {
        buffered(start_tls(connection, host, verified_tls("")?).await?)
    } else {
        buffered(connection)
    })
}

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
