//! Forwards calls of controllers to storage drivers, through the agents of their nodes.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request};
use http_body_util::{BodyExt as _, Full, Limited};
use naru_apimachinery::other_servers::{DriverCall, DriverFailure, StorageDrivers};
use naru_store::Store;
use tokio_util::sync::CancellationToken;

use crate::node_client::{NodeClient, send};

/// gRPC's maximum message size, in bytes.
const MAX_RESPONSE: usize = 4 << 20;
const DEADLINE_EXCEEDED: i32 = 4;
const UNAVAILABLE: i32 = 14;
/// The extra time that the agent gets for a call, on top of the driver's timeout.
const AGENT_TIME: Duration = Duration::from_secs(5);

/// The storage drivers of all nodes.
pub struct NodeStorageDrivers {
    pub(super) nodes: NodeClient,
    pub(super) store: Store,
    pub(super) shutdown: CancellationToken,
}

impl NodeStorageDrivers {
    /// The driver's response. The outer error says why there is none.
    async fn forward(&self, call: DriverCall<'_>) -> Result<Result<Bytes, DriverFailure>, String> {
        let DriverCall { node, driver, method, request, limit } = call;
        let agent = self.nodes.agent(&self.store, node).map_err(|error| error.to_string())?;
        let request = Request::builder()
            .method(Method::POST)
            .uri(format!("/csi/{driver}/{method}"))
            .header("grpc-timeout", format!("{}S", limit.as_secs()))
            .body(Full::<Bytes>::from(request));
        let request = request.map_err(|error| error.to_string())?;
        let response = send(&agent, request, &self.shutdown).await.map_err(|error| error.to_string())?;
        let is_success = response.status().is_success();
        let code = response.headers().get("grpc-status").and_then(|code| code.to_str().ok()?.parse().ok());
        let body = Limited::new(response.into_body(), MAX_RESPONSE).collect().await;
        let body = body.map_err(|error| error.to_string())?.to_bytes();
        if is_success {
            return Ok(Ok(body));
        }
        let message = String::from_utf8_lossy(&body).into_owned();
        Ok(Err(DriverFailure { code: code.unwrap_or(UNAVAILABLE), message }))
    }
}

impl StorageDrivers for NodeStorageDrivers {
    fn call<'a>(&'a self, call: DriverCall<'a>) -> BoxFuture<'a, Result<Bytes, DriverFailure>> {
        Box::pin(async move {
            let (node, limit) = (call.node, call.limit);
            match tokio::time::timeout(limit + AGENT_TIME, self.forward(call)).await {
                Ok(response) => {
                    response.unwrap_or_else(|message| Err(DriverFailure { code: UNAVAILABLE, message }))
                }
                Err(_) => {
                    let message = format!("node {node:?} did not respond within {:?}", limit + AGENT_TIME);
                    Err(DriverFailure { code: DEADLINE_EXCEEDED, message })
                }
            }
        })
    }
}
