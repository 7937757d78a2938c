//! The wasi:http containers of this node, by the addresses that they serve on.
//!
//! Requests and connections to them are passed on to their workers, without another TCP connection. Containers are removed
//! from here when they begin to stop, so that new requests go to other endpoints. Those of pods without shortcuts
//! are never here.

use std::{net::SocketAddr, sync::Arc};

use ahash::AHashMap;
use async_trait::async_trait;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use naru_gateway::{Body, LocalServices, NoResponse, ResponseFuture};
use naru_network::{Network, ServesConnections, Traffic};
use naru_records::{Arrival, Period};
use naru_wasi_shim::{HttpBody, NetworkError};
use naru_worker_protocol::{ContainerId, Counter, bridge::CutOff};
use parking_lot::RwLock;
use tokio::net::TcpStream;

/// A running wasi:http container, as its clients see it. Requests count for `service` if they came through one.
#[async_trait]
pub trait LocalContainer: Send + Sync {
    /// Serves a request from a gateway or a guest. `client` is the address of the gateway's client, or of the guest.
    async fn handle_request(
        &self,
        service: Option<&Arc<Traffic>>,
        client: Option<SocketAddr>,
        arrival: Arrival,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError>;

    /// See [`ServesConnections::ping`].
    async fn ping(&self) -> bool;

    /// Hands a connection to the worker. Returns it if the container has exited.
    fn serve_connection(
        &self,
        service: Option<&Arc<Traffic>>,
        wake_up: Option<Period>,
        stream: TcpStream,
    ) -> Result<(), TcpStream>;

    /// The names by which the container's worker knows it and `service`. `None` while it is idle.
    fn shortcut_target(&self, service: Option<&Arc<Traffic>>) -> Option<(ContainerId, Option<Counter>)>;
}

pub struct LocalContainers {
    network: Network,
    containers: RwLock<AHashMap<SocketAddr, Arc<dyn LocalContainer>>>,
}

impl LocalContainers {
    pub fn new(network: Network) -> Self {
        Self { network, containers: RwLock::default() }
    }

    pub fn add(&self, address: SocketAddr, container: Arc<dyn LocalContainer>) {
        self.containers.write().insert(address, container.clone());
        self.network.serve_locally(address, Arc::new(Served(container)));
    }

    pub fn remove(&self, address: SocketAddr) {
        self.network.stop_serving_locally(address);
        self.containers.write().remove(&address);
    }

    pub fn get(&self, address: SocketAddr) -> Option<Arc<dyn LocalContainer>> {
        self.containers.read().get(&address).cloned()
    }
}

/// Serves requests from gateways.
impl LocalServices for LocalContainers {
    fn serves(&self, endpoint: SocketAddr) -> bool {
        self.containers.read().contains_key(&endpoint)
    }

    fn call(
        &self,
        endpoint: SocketAddr,
        service: &Arc<Traffic>,
        client: SocketAddr,
        arrival: Arrival,
        request: Request<Body>,
    ) -> Result<ResponseFuture, Request<Body>> {
        let Some(container) = self.get(endpoint) else { return Err(request) };
        let request = request.map(|body| {
            body.map_err(|error| NetworkError::Other(format!("the request was cut off: {error}")))
                .boxed_unsync()
        });
        let service = service.clone();
        Ok(Box::pin(async move {
            match container.handle_request(Some(&service), Some(client), arrival, request).await {
                // The client would only see its connection close, without a status or the request's ID.
                Ok(response) if response.extensions().get::<CutOff>().is_some() => {
                    Err(NoResponse { is_refused: false, reason: "its response was cut off at once".into() })
                }
                Ok(response) => Ok(response.map(|body| body.map_err(Into::into).boxed_unsync())),
                Err(error) => Err(NoResponse {
                    is_refused: matches!(error, NetworkError::Refused(_)),
                    reason: error.to_string(),
                }),
            }
        }))
    }
}

struct Served(Arc<dyn LocalContainer>);

impl ServesConnections for Served {
    fn serve(&self, stream: TcpStream) -> Result<(), TcpStream> {
        self.0.serve_connection(None, None, stream)
    }

    fn serve_for(
        &self,
        service: &Arc<Traffic>,
        wake_up: Option<Period>,
        stream: TcpStream,
    ) -> Result<(), TcpStream> {
        self.0.serve_connection(Some(service), wake_up, stream)
    }

    fn ping(&self) -> BoxFuture<'_, bool> {
        self.0.ping()
    }
}
