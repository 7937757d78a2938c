//! Reports to load balancers outside the cluster whether this node has endpoints of a Service.
//!
//! With `externalTrafficPolicy: Local`, a node forwards connections to its own pods only. So a load balancer probes
//! each node over HTTP, on the Service's `healthCheckNodePort`, and skips nodes that do not respond with 200. The
//! responses are the same as kube-proxy's.

use std::{convert::Infallible, future::ready};

use hyper::{
    Request, Response, StatusCode, body::Incoming, header::CONTENT_TYPE, server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use naru_protocol::dataplane::ServiceKey;
use tokio::net::TcpStream;

/// The ready endpoints of a Service on this node.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LocalEndpoints {
    pub service: ServiceKey,
    pub count: usize,
}

impl LocalEndpoints {
    /// Serves one request, and closes the connection: the next response may differ.
    pub(super) async fn serve(&self, stream: TcpStream, is_proxy_healthy: bool) {
        let service =
            service_fn(|_: Request<Incoming>| ready(Ok::<_, Infallible>(self.response(is_proxy_healthy))));
        // With a timer, clients have a limited time to send their request.
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new()).keep_alive(false);
        if let Err(error) = server.serve_connection(TokioIo::new(stream), service).await {
            tracing::debug!(%error, "a health check broke off");
        }
    }

    fn response(&self, is_proxy_healthy: bool) -> Response<String> {
        let Self { service: ServiceKey { namespace, name }, count } = self;
        let is_healthy = *count > 0 && is_proxy_healthy;
        let status = if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let text = format!(
            r#"{{"service":{{"namespace":"{namespace}","name":"{name}"}},"localEndpoints":{count},"serviceProxyHealthy":{is_proxy_healthy}}}"#
        );
        Response::builder()
            .status(status)
            .header(CONTENT_TYPE, "application/json")
            .header("x-content-type-options", "nosniff")
            .header("x-load-balancing-endpoint-weight", *count)
            .body(text)
            .expect("the headers are valid")
    }
}
