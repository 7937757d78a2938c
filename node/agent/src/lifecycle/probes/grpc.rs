//! Checks a program with gRPC's health protocol.
//!
//! Specification: <https://github.com/grpc/grpc/blob/master/doc/health-checking.md>

use std::time::Duration;

use http::uri::PathAndQuery;
use jiff::SignedDuration;
use naru_connections::real_address;
use naru_error_chain::with_sources;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Request, Status, client::Grpc, transport::Endpoint};
use tonic_prost::ProstCodec;

use super::prober::USER_AGENT;

const CHECK: &str = "/grpc.health.v1.Health/Check";
const SERVING: i32 = 1;
const STATUSES: [&str; 4] = ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

/// Runs a gRPC health check of `service` at `address`. The empty name checks the whole server.
///
/// # Errors
/// Why the check failed, for the event.
pub async fn check(address: &str, service: &str, timeout: Duration) -> Result<(), String> {
    let deadline = Instant::now() + timeout;
    let timeout = naru_model::duration::go(SignedDuration::try_from(timeout).unwrap_or(SignedDuration::MAX));
    let failed = |error: tonic::transport::Error| {
        format!("error: failed to connect service at {address:?}: {}", with_sources(&error))
    };
    let real =
        address.parse().map_or_else(|_| address.to_owned(), |address| real_address(address).to_string());
    let endpoint = Endpoint::from_shared(format!("http://{real}")).map_err(failed)?;
    let endpoint = endpoint.user_agent(USER_AGENT).map_err(failed)?;
    let connected = timeout_at(deadline, endpoint.connect()).await;
    let channel = connected
        .map_err(|_| format!("timeout: failed to connect service {address:?} within {timeout}"))?
        .map_err(failed)?;
    let call = async {
        let mut client = Grpc::new(channel);
        client.ready().await.map_err(|error| Status::unavailable(with_sources(&error)))?;
        let request = Request::new(HealthCheckRequest { service: service.into() });
        let codec = ProstCodec::<_, HealthCheckResponse>::default();
        client.unary(request, PathAndQuery::from_static(CHECK), codec).await
    };
    let late = || format!("timeout: health rpc did not complete within {timeout}");
    let response =
        timeout_at(deadline, call).await.map_err(|_| late())?.map_err(|error| match error.code() {
            Code::DeadlineExceeded => late(),
            Code::Unimplemented => format!(
                "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {}",
                error.message()
            ),
            _ => format!("error: health rpc probe failed: {}", error.message()),
        })?;
    let status = response.into_inner().status;
    if status == SERVING {
        return Ok(());
    }
    let name = usize::try_from(status).ok().and_then(|status| STATUSES.get(status));
    Err(format!(
        "service unhealthy (responded with {:?})",
        name.map_or(status.to_string(), ToString::to_string)
    ))
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        task::{Context, Poll},
    };

    use bytes::Bytes;
    use http::{HeaderMap, HeaderName, HeaderValue};
    use http_body::Frame;
    use http_body_util::StreamBody;
    use tokio::net::TcpListener;
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::{body::Body, server::NamedService, service::Routes, transport::Server};

    use super::*;

    /// Reports the service "shop" as serving, and all others as not serving.
    #[derive(Clone)]
    struct Health;

    impl NamedService for Health {
        const NAME: &'static str = "grpc.health.v1.Health";
    }

    impl tower::Service<http::Request<Body>> for Health {
        type Response = http::Response<Body>;
        type Error = Infallible;
        type Future = std::pin::Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, request: http::Request<Body>) -> Self::Future {
            Box::pin(async move {
                assert_eq!(request.uri().path(), CHECK);
                let requested =
                    http_body_util::BodyExt::collect(request.into_body()).await.unwrap().to_bytes();
                let status = if requested.ends_with(b"shop") { 1 } else { 2 };
                let message = Bytes::copy_from_slice(&[0, 0, 0, 0, 2, 8, status]);
                let end = HeaderMap::from_iter([(
                    HeaderName::from_static("grpc-status"),
                    HeaderValue::from_static("0"),
                )]);
                let frames = [Frame::data(message), Frame::trailers(end)].map(Ok::<_, Status>);
                let body = Body::new(StreamBody::new(futures::stream::iter(frames)));
                let response = http::Response::builder().header("content-type", "application/grpc");
                Ok(response.body(body).unwrap())
            })
        }
    }

    async fn serve(routes: Routes) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(
            Server::builder().add_routes(routes).serve_with_incoming(TcpListenerStream::new(listener)),
        );
        address
    }

    #[tokio::test]
    async fn a_grpc_probe_reads_the_health_status() {
        let second = Duration::from_secs(1);
        let healthy = serve(Routes::new(Health)).await;
        assert_eq!(check(&healthy, "shop", second).await, Ok(()));
        let error = check(&healthy, "", second).await.unwrap_err();
        assert_eq!(error, "service unhealthy (responded with \"NOT_SERVING\")");
        let other = check(&serve(Routes::default()).await, "", second).await.unwrap_err();
        assert!(
            other.starts_with("error: this server does not implement the grpc health protocol"),
            "{other}"
        );
    }

    #[tokio::test]
    async fn a_grpc_probe_fails_on_timeouts_and_closed_ports() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let late = check(&address, "", Duration::from_millis(50)).await.unwrap_err();
        assert_eq!(late, "timeout: health rpc did not complete within 50ms");
        drop(listener);
        let closed = check(&address, "", Duration::from_secs(5)).await.unwrap_err();
        assert!(closed.starts_with("error: failed to connect service at \"127.0.0.1:"), "{closed}");
    }
}
