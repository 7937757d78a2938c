//! Requests of this server itself to other API servers.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use tokio_util::sync::CancellationToken;

use super::{Remote, Unavailable, identify};
use naru_access::auth::User;
use naru_store::Store;

/// Timeout for checking whether a server is available.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_LIST_BYTES: usize = 4 << 20;

/// A request, with the limits for its response.
pub struct RemoteRequest<'a> {
    pub method: Method,
    pub path: &'a str,
    /// JSON, or empty.
    pub body: Bytes,
    pub accept: &'static str,
    /// The user that sends the request.
    pub user: User,
    /// The ETag of the response that is already known; "" for none.
    pub etag: &'a str,
    pub timeout: Duration,
    pub max_bytes: usize,
}

impl<'a> RemoteRequest<'a> {
    /// A `GET` for JSON, with the limits for checking whether a server is available.
    pub fn get(path: &'a str, user: User) -> Self {
        Self {
            method: Method::GET,
            path,
            body: Bytes::new(),
            accept: "application/json",
            user,
            etag: "",
            timeout: CHECK_TIMEOUT,
            max_bytes: MAX_LIST_BYTES,
        }
    }
}

/// A response with any status.
pub struct RemoteResponse {
    /// The URL that was requested.
    pub url: String,
    pub status: StatusCode,
    /// The ETag as it was sent, with its quotes; "" for none.
    pub etag: String,
    pub body: Bytes,
}

impl Remote {
    /// Sends a request and reads its response.
    ///
    /// # Errors
    /// No complete response arrived within the limits.
    pub(super) async fn fetch(
        &self,
        request: RemoteRequest<'_>,
        store: &Store,
        shutdown: &CancellationToken,
    ) -> Result<RemoteResponse, Unavailable> {
        let (server, authority) = self.server(store)?;
        let url = format!("https://{}{}", server.address(), request.path);
        let failed = |why: String| {
            Unavailable::new("FailedDiscoveryCheck", format!("failing or missing response from {url}: {why}"))
        };
        let mut headers = HeaderMap::new();
        identify(&mut headers, &request.user).map_err(&failed)?;
        headers.insert(header::ACCEPT, HeaderValue::from_static(request.accept));
        if !request.body.is_empty() {
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        if let Ok(authority) = HeaderValue::try_from(authority) {
            headers.insert(header::HOST, authority);
        }
        if let Some(etag) = HeaderValue::from_str(request.etag).ok().filter(|etag| !etag.is_empty()) {
            headers.insert(header::IF_NONE_MATCH, etag);
        }
        let http_request = Request::builder().method(request.method).uri(request.path);
        let mut http_request = http_request.body(Full::new(request.body));
        if let Ok(http_request) = &mut http_request {
            *http_request.headers_mut() = headers;
        }
        let http_request = http_request.map_err(|error| failed(error.to_string()))?;
        let pending = async {
            let response =
                server.send(http_request, shutdown).await.map_err(|error| failed(error.to_string()))?;
            let status = response.status();
            let etag = response.headers().get(header::ETAG).and_then(|etag| etag.to_str().ok());
            let etag = etag.unwrap_or_default().to_owned();
            let body = Limited::new(response.into_body(), request.max_bytes).collect().await;
            let body = body.map_err(|error| failed(error.to_string()))?.to_bytes();
            Ok(RemoteResponse { url: url.clone(), status, etag, body })
        };
        let timeout = |_| failed(format!("no response within {:?}", request.timeout));
        tokio::time::timeout(request.timeout, pending).await.map_err(timeout)?
    }
}
