//! The one `GET /` that a new version of an application gets before it serves.
//!
//! It fails the container only if the handler throws, traps or responds with 500, and the serving version's does not. Any other
//! status passes, and so does a handler that is slow. As probes, neither request is counted or recorded.

use std::{collections::HashMap, net::SocketAddr, sync::Arc, time::Duration};

use futures::{
    FutureExt as _, StreamExt as _,
    future::{self, Either},
};
use http::{Request, Response, StatusCode, Uri, header};
use http_body_util::BodyExt as _;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use naru_network::Network;
use naru_protocol::FIRST_REQUEST;
use naru_records::{Arrival, FIRST_REQUEST_AGENT, GUEST_FAILED, REQUEST_ID, SERVICE_FAILED};
use naru_wasi_shim::{ExitStatus, HttpBody, NetworkError};
use serde::Deserialize;
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use super::{
    initialization::{back_off, exit_with_log},
    local_containers::LocalContainers,
    outgoing::{Outgoing, Proxies, Trust},
    pod_network::PodNet,
    worker::RemoteContainer,
};
use crate::sandbox::Sandbox;

/// The time in which a handler must begin its response.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The most that is added to it for loading the application.
const MAX_LOAD_ALLOWANCE: Duration = Duration::from_mins(1);
/// The time for the serving version, whose pod may have to wake and load its application.
const SERVING_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The time for which a body is read. It may be a stream without an end.
const BODY_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_TEXT: usize = 1024;
/// The time after which a Linux server gets a second chance. It may listen before it has connected to its database.
const SERVER_RETRY_DELAY: Duration = Duration::from_secs(2);
/// See `naru_application::first_request::server_annotation`.
const SERVER_KEY: &str = "server";
const OWN_ERROR: &str = "the response has the status 500";

#[derive(Debug, Clone, Deserialize)]
pub struct FirstRequest {
    host: String,
    /// The Service of the version that serves meanwhile.
    serving: Option<String>,
    /// Whether a sidecar passes it on, which responds with 503 until the application's container listens.
    #[serde(skip)]
    is_forwarded: bool,
}

/// What a response says about its handler.
#[derive(Debug, PartialEq, Eq)]
enum HandlerOutcome {
    Passed,
    /// It has thrown, trapped or responded with 500. The text says which.
    Failed(String),
    /// The worker had no capacity for an instance.
    NotRun,
}

impl FirstRequest {
    /// The request that a container's annotations call for.
    pub fn of(annotations: &HashMap<String, String>, is_forwarded: bool) -> Option<Self> {
        let request: Self = serde_json::from_str(annotations.get(FIRST_REQUEST)?).ok()?;
        request.request().is_ok().then_some(Self { is_forwarded, ..request })
    }

    /// As [`Self::of`], for a Linux server.
    pub fn of_server(annotations: &HashMap<String, String>) -> Option<Self> {
        let mut all: HashMap<String, Self> = serde_json::from_str(annotations.get(FIRST_REQUEST)?).ok()?;
        all.remove(SERVER_KEY).filter(|request| request.request().is_ok())
    }

    /// `load_time` is the time that the container's first instance took to load the application.
    ///
    /// # Errors
    /// The status with which the container has exited instead.
    pub async fn send(
        &self,
        container: &RemoteContainer,
        outgoing: &Outgoing,
        load_time: Duration,
    ) -> Result<(), ExitStatus> {
        // That instance is dropped if optimized code has become ready. The next one must not use up the handler's time.
        let limit = TIMEOUT + (2 * load_time).min(MAX_LOAD_ALLOWANCE);
        let Some(reason) = self.exception(container, limit).await? else { return Ok(()) };
        if timeout(SERVING_TIMEOUT, self.does_serving_version_fail(outgoing)).await == Ok(true) {
            container.log_line("GET / fails in the serving version, too, so this one may replace it");
            return Ok(());
        }
        Err(exit_with_log(container, &failure_message(&reason)).await)
    }

    /// As [`Self::send`], to the Linux server that listens at `address`.
    ///
    /// # Errors
    /// The message with which its container must exit.
    pub async fn send_to_server(
        &self,
        address: SocketAddr,
        network: &Network,
        sandbox: &Sandbox,
    ) -> Result<(), String> {
        for delay in [Duration::ZERO, SERVER_RETRY_DELAY] {
            sleep(delay).await;
            if timeout(TIMEOUT, self.status_at(address)).await != Ok(Some(StatusCode::INTERNAL_SERVER_ERROR))
            {
                return Ok(());
            }
        }
        let (pod, namespace) = (PodNet::new(network.clone(), sandbox), &sandbox.metadata().namespace);
        let containers = Arc::new(LocalContainers::new(network.clone()));
        let outgoing = Outgoing::new(pod, namespace, containers, Proxies::default(), Trust::default());
        if timeout(SERVING_TIMEOUT, self.does_serving_version_fail(&outgoing)).await == Ok(true) {
            return Ok(());
        }
        Err(failure_message(OWN_ERROR))
    }

    /// `None` without an HTTP response.
    async fn status_at(&self, address: SocketAddr) -> Option<StatusCode> {
        let stream = TcpStream::connect(address).await.ok()?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
        let mut request = self.request().expect("it was built before");
        *request.uri_mut() = Uri::from_static("/");
        let exchange = async move {
            let response = sender.send_request(request).await.ok()?;
            let status = response.status();
            // The server's writer gets no error.
            let _ = timeout(BODY_TIMEOUT, response.into_body().into_data_stream().count()).await;
            Some(status)
        };
        match future::select(exchange.boxed(), connection).await {
            Either::Left((status, _)) => status,
            Either::Right((_, exchange)) => exchange.await,
        }
    }

    /// The exception or trap of the container's handler, in one line.
    async fn exception(
        &self,
        container: &RemoteContainer,
        limit: Duration,
    ) -> Result<Option<String>, ExitStatus> {
        let mut failures: u32 = 0;
        loop {
            let request = self.request().expect("it was built before");
            let arrival = Arrival { delivery_timeout: Some(limit), ..Arrival::default() };
            // Without a response, the container is exiting.
            if let Ok(response) = container.handle_request(None, None, arrival, request).await
                && !(self.is_forwarded && response.status() == StatusCode::SERVICE_UNAVAILABLE)
            {
                match HandlerOutcome::of(response).await {
                    HandlerOutcome::Passed => return Ok(None),
                    HandlerOutcome::Failed(reason) => return Ok(Some(reason)),
                    HandlerOutcome::NotRun => {}
                }
            }
            failures = failures.saturating_add(1);
            back_off(container, failures).await?;
        }
    }

    /// Waits for a response of the serving version, and returns whether it is a failure.
    async fn does_serving_version_fail(&self, outgoing: &Outgoing) -> bool {
        let Some(service) = &self.serving else { return false };
        loop {
            match outgoing.send_probe(service, self.request().expect("it was built before")).await {
                Ok(response) => match HandlerOutcome::of(response).await {
                    HandlerOutcome::Passed => return false,
                    HandlerOutcome::Failed(_) => return true,
                    HandlerOutcome::NotRun => {}
                },
                Err(NetworkError::Refused(_)) => {}
                Err(_) => return false,
            }
            sleep(RETRY_DELAY).await;
        }
    }

    fn request(&self) -> http::Result<Request<HttpBody>> {
        Request::get(format!("http://{}/", self.host))
            .header(header::HOST, &self.host)
            .header(header::USER_AGENT, FIRST_REQUEST_AGENT)
            .header(header::ACCEPT, "*/*")
            .body(HttpBody::default())
    }
}

impl HandlerOutcome {
    async fn of(response: Response<HttpBody>) -> Self {
        let (status, headers) = (response.status(), response.headers().clone());
        let text = beginning(response).await;
        let has_failed = match headers.get(GUEST_FAILED) {
            Some(value) => value == "true",
            // Nodes of earlier builds lack the header, so the form of their own response must do.
            None => {
                headers.contains_key(REQUEST_ID)
                    && text.starts_with(&format!("{SERVICE_FAILED}\nrequest id: "))
            }
        };
        match status {
            StatusCode::SERVICE_UNAVAILABLE if has_failed => Self::NotRun,
            StatusCode::INTERNAL_SERVER_ERROR if has_failed => {
                Self::Failed(text.lines().next().unwrap_or_default().to_owned())
            }
            // Frameworks catch their handlers' exceptions. The body may be a debug page with secrets.
            StatusCode::INTERNAL_SERVER_ERROR => Self::Failed(OWN_ERROR.into()),
            _ => Self::Passed,
        }
    }
}

fn failure_message(reason: &str) -> String {
    format!(
        "its first request, GET /, has failed: {reason} (if that is intended, set `first-request = false` in naru.toml)"
    )
}

/// The first bytes of the body. The rest is read, too, so that its writer gets no error.
async fn beginning(response: Response<HttpBody>) -> String {
    let (mut body, mut text) = (response.into_body(), Vec::<u8>::new());
    let read = async {
        while let Some(Ok(frame)) = body.frame().await {
            let data = frame.into_data().unwrap_or_default();
            text.extend_from_slice(&data[..data.len().min(MAX_TEXT - text.len())]);
        }
    };
    let _ = timeout(BODY_TIMEOUT, read).await;
    String::from_utf8_lossy(&text).into_owned()
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;

    use super::*;

    #[tokio::test]
    async fn the_header_decides_and_the_body_only_for_a_node_without_it() {
        let (of_host, failed) =
            ("the service failed\nrequest id: 1\n", || HandlerOutcome::Failed(SERVICE_FAILED.into()));
        for (status, header, text, expected) in [
            (500, Some("true"), of_host, failed()),
            (500, Some("false"), of_host, HandlerOutcome::Failed(OWN_ERROR.into())),
            (404, Some("false"), "", HandlerOutcome::Passed),
            (503, Some("true"), "", HandlerOutcome::NotRun),
            (503, Some("false"), "", HandlerOutcome::Passed),
            (500, None, of_host, failed()),
            (500, None, "Internal Server Error\n", HandlerOutcome::Failed(OWN_ERROR.into())),
        ] {
            let mut head = Response::builder().status(status).header(REQUEST_ID, "1");
            if let Some(value) = header {
                head = head.header(GUEST_FAILED, value);
            }
            let body: HttpBody = Full::from(text).map_err(|never| match never {}).boxed_unsync();
            assert_eq!(
                HandlerOutcome::of(head.body(body).unwrap()).await,
                expected,
                "{status} {header:?} {text}"
            );
        }
    }
}
