//! Upgrades an HTTP request and serves the resulting connection.

use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::{
    body::Incoming,
    upgrade::{OnUpgrade, Upgraded},
};
use hyper_util::rt::TokioIo;
use tokio_util::sync::CancellationToken;

use super::{
    negotiation::{Carrier, KnownProtocols, UpgradeError, negotiate},
    port_forward::{self, Target},
    remote_command::{self, Options, Program},
    websocket::{self, Dialect},
};

/// The client's connection after the protocol upgrade.
type Connection = TokioIo<Upgraded>;

/// An upgrade request and the negotiated protocol. [`Upgrade::run`] and [`Upgrade::forward`] return the response that
/// announces the protocol, and serve the connection in the background until `shutdown`.
pub struct Upgrade {
    carrier: Carrier,
    headers: HeaderMap,
    connection: OnUpgrade,
}

impl Upgrade {
    /// Negotiates an upgrade for exec or attach.
    pub fn for_program(request: &Request<Incoming>) -> Result<Self, UpgradeError> {
        Self::new(request, remote_command::PROTOCOLS)
    }

    /// Negotiates an upgrade for port-forward.
    pub fn for_ports(request: &Request<Incoming>) -> Result<Self, UpgradeError> {
        Self::new(request, port_forward::PROTOCOLS)
    }

    fn new(request: &Request<Incoming>, known: KnownProtocols) -> Result<Self, UpgradeError> {
        if !matches!(*request.method(), Method::GET | Method::POST) {
            return Err(UpgradeError::new(StatusCode::METHOD_NOT_ALLOWED, "405: Method Not Allowed\n"));
        }
        let (carrier, headers) = negotiate(request.headers(), known)?;
        let connection = request.extensions().get::<OnUpgrade>().cloned().ok_or_else(|| {
            UpgradeError::new(StatusCode::BAD_REQUEST, "unable to upgrade: HTTP/1.1 is wanted for this\n")
        })?;
        Ok(Self { carrier, headers, connection })
    }

    /// Connects the client with a program.
    pub fn run(self, options: Options, program: Program, shutdown: CancellationToken) -> Response<String> {
        self.serve(shutdown, move |carrier, connection| async move {
            match carrier {
                Carrier::WebSocket(protocol) => {
                    remote_command::over_websocket(connection, &protocol, options, program).await;
                }
                Carrier::Spdy(_) => {
                    let (reader, writer) = tokio::io::split(connection);
                    remote_command::over_spdy(reader, writer, options, program).await;
                }
            }
        })
    }

    /// Forwards ports of a pod. A WebSocket with channels gets one connection to each of `ports`; other clients name the
    /// port of each connection themselves.
    pub fn forward(
        self,
        ports: Vec<u16>,
        target: Target,
        shutdown: CancellationToken,
    ) -> Result<Response<String>, UpgradeError> {
        let has_channels = match &self.carrier {
            Carrier::WebSocket(protocol) => protocol != port_forward::SPDY_IN_WEBSOCKET,
            Carrier::Spdy(_) => false,
        };
        if has_channels && ports.is_empty() {
            return Err(UpgradeError::new(StatusCode::BAD_REQUEST, "query parameter \"port\" is required\n"));
        }
        Ok(self.serve(shutdown, move |carrier, connection| async move {
            match carrier {
                Carrier::Spdy(_) => {
                    let (reader, writer) = tokio::io::split(connection);
                    port_forward::over_spdy(reader, writer, target).await;
                }
                Carrier::WebSocket(protocol) if protocol == port_forward::SPDY_IN_WEBSOCKET => {
                    let (reader, writer) = websocket::bytes(websocket::accept(connection).await);
                    port_forward::over_spdy(reader, writer, target).await;
                }
                Carrier::WebSocket(protocol) => {
                    port_forward::over_websocket(connection, Dialect::of(&protocol), ports, target).await;
                }
            }
        }))
    }

    fn serve<F: Future<Output = ()> + Send + 'static>(
        self,
        shutdown: CancellationToken,
        serve: impl FnOnce(Carrier, Connection) -> F + Send + 'static,
    ) -> Response<String> {
        let Self { carrier, headers, connection } = self;
        tokio::spawn(async move {
            match connection.await {
                Ok(connection) => {
                    shutdown.run_until_cancelled(serve(carrier, TokioIo::new(connection))).await;
                }
                Err(error) => tracing::debug!(%error, "a connection was not upgraded"),
            }
        });
        let mut response = Response::new(String::new());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        *response.headers_mut() = headers;
        response
    }
}

impl From<UpgradeError> for Response<String> {
    fn from(rejection: UpgradeError) -> Self {
        let headers = rejection.headers();
        let mut response = Self::new(rejection.message);
        *response.status_mut() = rejection.status;
        *response.headers_mut() = headers;
        let text = HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(header::CONTENT_TYPE, text);
        response
    }
}
