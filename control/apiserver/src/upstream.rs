//! Connections to other servers: node agents, pods and extension API servers. Each request gets one of its own.

use std::{error::Error as StdError, io, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, Response};
use hyper::{
    body::Incoming,
    client::conn::http1::{self, SendRequest},
};
use hyper_util::rt::TokioIo;
use naru_access::{auth::pki::RenewedIdentity, dialing, trust};
use naru_connections::{enable_keepalive, real_port};
use naru_error_chain::root_cause;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A server to which requests are forwarded.
#[derive(Clone)]
pub struct Upstream {
    /// An IP address without brackets, or a name.
    pub host: String,
    pub port: u16,
    /// TLS settings and the name in the server's certificate; `None` for plain HTTP.
    pub tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
}

/// Why a server did not respond.
#[derive(Debug, thiserror::Error)]
pub enum UpstreamError {
    #[error("dial tcp {0}: i/o timeout")]
    TimedOut(String),
    #[error("{}", dialing::connect_error(.0, .1))]
    Unreachable(String, io::Error),
    #[error("{}", root_cause(.0))]
    Failed(hyper::Error),
}

impl Upstream {
    /// Sends a request whose URI is only a path. The connection closes after the response, or at `shutdown`.
    pub async fn send<B>(
        &self,
        request: Request<B>,
        shutdown: &CancellationToken,
    ) -> Result<Response<Incoming>, UpstreamError>
    where
        B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<Box<dyn StdError + Send + Sync>>,
    {
        let address = self.address();
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, self.connect(shutdown)).await;
        let mut sender = connected.map_err(|_| UpstreamError::TimedOut(address))??;
        sender.send_request(request).await.map_err(UpstreamError::Failed)
    }

    /// Host and port: `10.0.0.1:80`.
    pub fn address(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    /// Connects without TLS, and without a timeout.
    pub async fn connect_tcp(&self) -> Result<TcpStream, UpstreamError> {
        let unreachable = |error| UpstreamError::Unreachable(self.address(), error);
        let stream = TcpStream::connect((self.host.as_str(), real_port(&self.host, self.port)))
            .await
            .map_err(unreachable)?;
        let _ = stream.set_nodelay(true); // A failure here only makes the connection slower.
        // A host that loses power does not close its connections, so a followed log or a shell would hang for ever.
        enable_keepalive(&stream).map_err(|error| unreachable(error.into()))?;
        Ok(stream)
    }

    async fn connect<B>(&self, shutdown: &CancellationToken) -> Result<SendRequest<B>, UpstreamError>
    where
        B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<Box<dyn StdError + Send + Sync>>,
    {
        let unreachable = |error| UpstreamError::Unreachable(self.address(), error);
        let stream = self.connect_tcp().await?;
        match &self.tls {
            None => http_over(stream, shutdown).await,
            Some((config, name)) => {
                let connector = TlsConnector::from(config.clone());
                let stream = connector.connect(name.clone(), stream).await.map_err(unreachable)?;
                http_over(stream, shutdown).await
            }
        }
    }
}

/// Opens an HTTP/1.1 connection, as only that version supports upgrades. It also keeps clients of `nodes/proxy` from making
/// deliveries, which agents take only by HTTP/2.
async fn http_over<S, B>(stream: S, shutdown: &CancellationToken) -> Result<SendRequest<B>, UpstreamError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn StdError + Send + Sync>>,
{
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(UpstreamError::Failed)?;
    let shutdown = shutdown.clone();
    // The task must outlive `sender`, for the response's body. It stops when both are dropped.
    tokio::spawn(async move {
        if let Some(Err(error)) = shutdown.run_until_cancelled(connection.with_upgrades()).await {
            tracing::debug!(%error, "a connection to another server ended early");
        }
    });
    Ok(sender)
}

/// TLS settings that do not verify the server's certificate, as Kubernetes uses for pods and for
/// kubelets. `identity` is our client certificate, if any.
///
/// # Errors
/// `identity` cannot be used for TLS.
pub fn unverified_tls(identity: Option<&Arc<RenewedIdentity>>) -> Result<Arc<ClientConfig>, String> {
    let builder = trust::unverified_tls();
    let config = match identity {
        None => builder.with_no_client_auth(),
        Some(identity) => builder.with_client_cert_resolver(identity.clone()),
    };
    Ok(Arc::new(config))
}
