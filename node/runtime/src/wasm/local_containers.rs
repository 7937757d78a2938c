//! The wasi:http containers of this node, by the addresses that they serve on.
//!
//! Requests and connections to them are function calls, or are passed on to their workers. Containers are removed from here when they begin to stop, so
//! that new requests go to other endpoints.

use std::{net::SocketAddr, sync::Arc};

use ahash::AHashMap;
use http::Request;
use http_body_util::BodyExt as _;
use naru_gateway::{Body, LocalServices, NoResponse, ResponseFuture};
use naru_network::{Network, ServesConnections, Traffic};
use naru_records::{Arrival, Period};
use naru_wasi_shim::{Caller, NetworkError, RequestEvent, RequestObserver};
use parking_lot::RwLock;
use tokio::net::TcpStream;

use super::placement::WasmContainer;

pub struct LocalContainers {
    network: Network,
    containers: RwLock<AHashMap<SocketAddr, WasmContainer>>,
}

impl LocalContainers {
    pub fn new(network: Network) -> Self {
        Self { network, containers: RwLock::default() }
    }

    pub fn add(&self, address: SocketAddr, container: &WasmContainer) {
        self.containers.write().insert(address, container.clone());
        self.network.serve_locally(address, Arc::new(Served(container.clone())));
    }

    pub fn remove(&self, address: SocketAddr) {
        self.network.stop_serving_locally(address);
        self.containers.write().remove(&address);
    }

    pub fn get(&self, address: SocketAddr) -> Option<WasmContainer> {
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
        arrival: Arrival,
        request: Request<Body>,
    ) -> Result<ResponseFuture, Request<Body>> {
        let Some(container) = self.get(endpoint) else { return Err(request) };
        let request = request.map(|body| {
            body.map_err(|error| NetworkError::Other(format!("the request was cut off: {error}")))
                .boxed_unsync()
        });
        let (service, caller) = (service.clone(), Caller { arrival, ..Caller::default() });
        Ok(Box::pin(async move {
            match container.handle_from(Some(&service), caller, request).await {
                Ok(response) => Ok(response.map(|body| body.map_err(Into::into).boxed_unsync())),
                Err(error) => Err(NoResponse {
                    is_refused: matches!(error, NetworkError::Refused(_)),
                    reason: error.to_string(),
                }),
            }
        }))
    }
}

struct Served(WasmContainer);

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
}

/// An observer that also counts a request to a local container in the traffic of its Service.
pub fn count_for(service: &Arc<Traffic>) -> RequestObserver {
    let service = Arc::clone(service);
    Arc::new(move |event| count(&service, event))
}

/// Records a request event in the counters.
pub fn count(traffic: &Traffic, event: RequestEvent) {
    match event {
        RequestEvent::Began => traffic.begin(),
        RequestEvent::Responded { after, status } => traffic.record_response(after, Some(status)),
        RequestEvent::Ended => traffic.end(),
    }
}
