//! Makes the request for a message of a Queue.
//!
//! A wasi:http container gets it over the bridge, where the runtime marks it as a delivery: its listeners refuse such
//! requests. Any other container gets it over TCP from the node, as it gets probes, so NetworkPolicies do not apply.
//!
//! **Invariant:** a request goes only to a port that is the pod's own. Not here: its headers, and the choice of the pod (the
//! control plane).

use std::{net::SocketAddr, sync::LazyLock, time::Duration};

use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use naru_connections::{BodyWith, real_address};
use naru_network::{ActiveRequest, Protocol};
use naru_protocol::dataplane::{DeliverRequest, Responded, TimedOut, deliver_response::Outcome};
use naru_records::is_reserved_path;
use naru_shares::Pool;
use naru_wasi_shim::{HttpBody, NetworkError};
use tokio::{
    net::TcpStream,
    time::{Instant, timeout, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    pods::{Pods, is_taken_on_all_addresses},
    sandbox::Sandbox,
};

/// The deliveries in flight. Each holds its message, and may hold a socket.
static IN_FLIGHT: LazyLock<Pool> = LazyLock::new(|| Pool::new("deliveries in flight", 2048));
const LONGEST_TIMEOUT: Duration = Duration::from_hours(24);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time beyond the timeout in which a worker terminates the guest, and records why.
const WORKER_TIME: Duration = Duration::from_millis(500);
/// The most bytes of a response's body that are read and discarded, and the most time for that.
const MAX_DISCARDED: usize = 1 << 20;
const DISCARD_TIME: Duration = Duration::from_secs(1);
/// The most bytes of a response's head.
const MAX_HEAD: usize = 64 << 10;

pub(super) async fn deliver(pods: &Pods, delivery: DeliverRequest) -> Outcome {
    let Some(sandbox) = pods.sandbox(&delivery.sandbox_id).ok().filter(|sandbox| sandbox.is_ready()) else {
        return Outcome::Unreachable("it does not run".into());
    };
    let _permit = match IN_FLIGHT.share(sandbox.recorder.namespace()).try_take(1) {
        Ok(permit) => permit,
        Err(error) => return Outcome::Unreachable(error.to_string()),
    };
    let (port, limit) =
        (delivery.port as u16, Duration::from_millis(delivery.timeout_millis).min(LONGEST_TIMEOUT));
    let request = match http_request(delivery) {
        Ok(request) => request,
        Err(error) => return Outcome::Failed(format!("the request is invalid: {error}")),
    };
    let deadline = Instant::now() + limit;
    let response = match timeout_at(deadline + WORKER_TIME, send(pods, &sandbox, port, limit, request)).await
    {
        Ok(Ok(response)) => response,
        Ok(Err(NetworkError::Refused(reason))) => return Outcome::Unreachable(reason),
        Ok(Err(error)) => return Outcome::Failed(error.to_string()),
        Err(_) => return Outcome::TimedOut(TimedOut {}),
    };
    let (head, body) = response.into_parts();
    if !head.status.is_success() && Instant::now() >= deadline {
        return Outcome::TimedOut(TimedOut {}); // The worker has responded in place of its guest.
    }
    let _ = timeout_at(deadline.min(Instant::now() + DISCARD_TIME), discard(body)).await;
    let retry_after = head.headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok());
    let retry_after = format!("{:.64}", retry_after.unwrap_or_default());
    Outcome::Responded(Responded { status: head.status.as_u16().into(), retry_after })
}

fn http_request(delivery: DeliverRequest) -> http::Result<Request<HttpBody>> {
    let DeliverRequest { host, path, headers, body, .. } = delivery;
    let head = Request::post(path).header(header::HOST, host).header(header::CONTENT_LENGTH, body.len());
    let head = headers.into_iter().fold(head, |head, (name, value)| head.header(name, value));
    head.body(Full::new(Bytes::from(body)).map_err(|never| match never {}).boxed_unsync())
}

/// # Errors
/// [`NetworkError::Refused`] if the handler has not seen the request.
async fn send(
    pods: &Pods,
    sandbox: &Sandbox,
    port: u16,
    limit: Duration,
    request: Request<HttpBody>,
) -> Result<Response<HttpBody>, NetworkError> {
    let is_reserved = is_reserved_path(request.uri().path());
    let service = pods.running_members(sandbox).into_iter().find(|running| {
        running.http_ports().contains(&port) || (is_reserved && running.takes_pod_deliveries())
    });
    match service {
        Some(service) => service.deliver(request, limit).await,
        None => send_over_tcp(pods, own_port(pods, sandbox, port)?, request).await,
    }
}

/// The address of a pod's port, unless another program or pod could be listening there.
fn own_port(pods: &Pods, sandbox: &Sandbox, port: u16) -> Result<SocketAddr, NetworkError> {
    let refused = |reason: &str| Err(NetworkError::Refused(format!("port {port} {reason}")));
    if sandbox.own_address.is_none() {
        return refused("could be another program's, since the pod has hostNetwork; give it its own network");
    }
    let address = real_address(SocketAddr::new(sandbox.address, port));
    if sandbox.namespace.get().is_some() {
        return Ok(address);
    }
    if pods.network.is_reserved(Protocol::Tcp, port) || is_taken_on_all_addresses(address.port()) {
        return refused("belongs to a program of the host");
    }
    Ok(address)
}

/// Each request has its own connection. On a reused one, a server that closes it would cost the message an attempt.
async fn send_over_tcp(
    pods: &Pods,
    address: SocketAddr,
    mut request: Request<HttpBody>,
) -> Result<Response<HttpBody>, NetworkError> {
    let refused = |reason: String| NetworkError::Refused(format!("cannot connect to {address}: {reason}"));
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let stream =
        connected.map_err(|_| refused("timed out".into()))?.map_err(|error| refused(error.to_string()))?;
    let _ = stream.set_nodelay(true);
    let active = ActiveRequest::begin([pods.network.traffic(address.ip())]);
    active.expect_response();
    let failed = |error: hyper::Error| NetworkError::Other(format!("no valid response: {error}"));
    let mut builder = http1::Builder::new();
    builder.max_buf_size(MAX_HEAD);
    let (mut sender, connection) =
        builder.handshake::<_, HttpBody>(TokioIo::new(stream)).await.map_err(failed)?;
    let connection = AbortOnDropHandle::new(tokio::spawn(connection));
    request.headers_mut().insert(header::CONNECTION, http::HeaderValue::from_static("close"));
    let response = sender.send_request(request).await.map_err(failed)?;
    active.record_response(Some(response.status().as_u16()), None);
    Ok(response.map(|body| BodyWith::new(body.map_err(failed), (active, connection)).boxed_unsync()))
}

/// Reads a body, so that its writer finishes without an error.
async fn discard(mut body: HttpBody) {
    let mut bytes = 0;
    while bytes < MAX_DISCARDED {
        let Some(Ok(frame)) = body.frame().await else { return };
        bytes += frame.data_ref().map_or(0, Bytes::len);
    }
}
