//! Carries HTTP requests between the runtime and a worker, over a Unix socket.
//!
//! HTTP/2 provides streams, flow control and cancellation. The real head travels in one field, so that HTTP/2's rules for
//! targets and headers change nothing of it.

use std::{
    convert::Infallible,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Version};
use http_body_util::{BodyExt as _, Empty};
use hyper::{
    body::Incoming, client::conn::http2 as client, server::conn::http2 as server, service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use naru_connections::BodyWith;
use naru_records::TraceContext;
use naru_wasi_shim::{HttpBody, NetworkError};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{io::Interest, net::UnixStream};

use crate::{
    framing::{decode, encode},
    messages::WireError,
};

pub(crate) const HEAD: HeaderName = HeaderName::from_static("head");
/// The longest head, in bytes of base64.
const MAX_HEAD: u32 = 640 << 10;
/// The most fields of a head. A short field takes thirty times its size in a [`HeaderMap`], and adding to a full map panics.
pub(crate) const MAX_FIELDS: usize = 4096;
/// The bytes of one body that are sent ahead of its reader.
const STREAM_WINDOW: u32 = 64 << 10;
/// So large that bodies which nobody reads hold up no others.
const CONNECTION_WINDOW: u32 = 1 << 30;
/// A connection without requests is closed after this time, or twice that. A node has thousands of idle containers.
const IDLE: Duration = Duration::from_secs(15);

type Fields = Vec<(String, Vec<u8>)>;
type ResponseHead = Result<(u16, Fields), WireError>;

#[derive(Serialize, Deserialize)]
struct RequestHead<S> {
    method: String,
    uri: String,
    is_http2: bool,
    fields: Fields,
    trace: Option<TraceContext>,
    sender: S,
}

/// The end of a bridge that sends requests. It connects on demand.
#[derive(Default)]
pub struct Client {
    current: Arc<CurrentConnection>,
    /// Held while connecting.
    connecting: tokio::sync::Mutex<()>,
}

/// Locked only briefly.
type CurrentConnection = Mutex<Option<Arc<Connection>>>;

/// Each request holds a reference until its response is dropped.
struct Connection {
    sender: client::SendRequest<HttpBody>,
    was_used: AtomicBool,
}

impl Client {
    /// Sends a request. The handler of [`serve`] gets `sender` with it. `connect` is awaited if a socket is needed.
    pub async fn send(
        &self,
        connect: impl Future<Output = Result<UnixStream, NetworkError>>,
        sender: impl Serialize,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let connection = match self.connection() {
            Some(connection) => connection,
            // Boxed, so that all other requests stay small.
            None => Box::pin(self.connect(connect)).await?,
        };
        let response = connection.send(sender, request).await?;
        Ok(response.map(|body| BodyWith::new(body, connection).boxed_unsync()))
    }

    /// Whether a request is in flight.
    pub fn is_in_use(&self) -> bool {
        self.current.lock().as_ref().is_some_and(|connection| Arc::strong_count(connection) > 1)
    }

    /// Closes the connection when its requests have ended.
    pub fn close(&self) {
        *self.current.lock() = None;
    }

    fn connection(&self) -> Option<Arc<Connection>> {
        let connection = self.current.lock().clone().filter(|connection| !connection.sender.is_closed())?;
        connection.was_used.store(true, Relaxed);
        Some(connection)
    }

    async fn connect(
        &self,
        socket: impl Future<Output = Result<UnixStream, NetworkError>>,
    ) -> Result<Arc<Connection>, NetworkError> {
        let _turn = self.connecting.lock().await;
        if let Some(connection) = self.connection() {
            return Ok(connection);
        }
        let connection = Arc::new(Connection::new(socket.await?).await?);
        *self.current.lock() = Some(connection.clone());
        tokio::spawn(close_when_idle(Arc::downgrade(&self.current)));
        Ok(connection)
    }
}

async fn close_when_idle(current: Weak<CurrentConnection>) {
    loop {
        tokio::time::sleep(IDLE).await;
        let Some(current) = current.upgrade() else { return };
        let mut current = current.lock();
        current.take_if(|connection| {
            !connection.was_used.swap(false, Relaxed) && Arc::strong_count(connection) == 1
        });
        if current.is_none() {
            return;
        }
    }
}

impl Connection {
    async fn new(socket: UnixStream) -> Result<Self, NetworkError> {
        // The server speaks first. Until it has, a request can still go elsewhere if that process ends.
        if socket.ready(Interest::READABLE).await.map_err(broken)?.is_read_closed() {
            return Err(closed());
        }
        let mut builder = client::Builder::new(TokioExecutor::new());
        builder
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_send_buf_size(STREAM_WINDOW as usize)
            .max_header_list_size(MAX_HEAD);
        let (sender, connection) = builder.handshake(TokioIo::new(socket)).await.map_err(broken)?;
        tokio::spawn(connection);
        Ok(Self { sender, was_used: AtomicBool::new(true) })
    }

    async fn send(
        &self,
        sender: impl Serialize,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let (parts, body) = request.into_parts();
        let head = RequestHead {
            method: parts.method.to_string(),
            uri: parts.uri.to_string(),
            is_http2: parts.version == Version::HTTP_2,
            fields: fields(&parts.headers),
            trace: parts.extensions.get().copied(),
            sender,
        };
        let head = pack(&head);
        // The other end would close the whole connection.
        if head.len() > MAX_HEAD as usize - 1024 {
            return Err(NetworkError::Other("the request's headers are too large".into()));
        }
        let outer = Request::post("http://worker/").header(HEAD, head).body(body).map_err(broken)?;
        let response = self.sender.clone().try_send_request(outer).await;
        let response = response.map_err(|mut error| match error.take_message() {
            Some(_) => closed(),
            None => broken(error.into_error()),
        });
        let (outer, body) = response?.into_parts();
        inner_response(&outer.headers, received(body))
    }
}

/// Serves up to `max_requests` at a time, until the other end is closed.
pub async fn serve<S, F>(
    socket: UnixStream,
    max_requests: u32,
    handle: impl Fn(S, Request<HttpBody>) -> F + Send + 'static,
) where
    S: DeserializeOwned + 'static,
    F: Future<Output = Result<Response<HttpBody>, NetworkError>> + Send + 'static,
{
    let service = service_fn(move |outer: Request<Incoming>| {
        let (outer, body) = outer.into_parts();
        let handled =
            inner_request(&outer.headers, received(body)).map(|(sender, request)| handle(sender, request));
        async move {
            let result = match handled {
                Ok(response) => response.await,
                Err(error) => Err(error),
            };
            Ok::<_, Infallible>(outer_response(result))
        }
    });
    let mut builder = server::Builder::new(TokioExecutor::new());
    builder
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buf_size(STREAM_WINDOW as usize)
        .max_header_list_size(MAX_HEAD)
        .max_concurrent_streams(max_requests)
        // Many requests are cancelled at once when their client leaves.
        .max_pending_accept_reset_streams(max_requests as usize)
        .max_local_error_reset_streams(None)
        .auto_date_header(false);
    if let Err(error) = builder.serve_connection(TokioIo::new(socket), service).await {
        tracing::debug!(%error, "a bridge to a worker is closed");
    }
}

pub(crate) fn inner_request<S: DeserializeOwned>(
    outer: &HeaderMap,
    body: HttpBody,
) -> Result<(S, Request<HttpBody>), NetworkError> {
    let head: RequestHead<S> = unpack(outer)?;
    let version = if head.is_http2 { Version::HTTP_2 } else { Version::HTTP_11 };
    let builder = Request::builder().method(head.method.as_str()).uri(head.uri).version(version);
    let mut request = builder.body(body).map_err(broken)?;
    *request.headers_mut() = headers(head.fields)?;
    if let Some(trace) = head.trace {
        request.extensions_mut().insert(trace);
    }
    Ok((head.sender, request))
}

pub(crate) fn inner_response(outer: &HeaderMap, body: HttpBody) -> Result<Response<HttpBody>, NetworkError> {
    let (status, fields) = unpack::<ResponseHead>(outer)??;
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::from_u16(status).map_err(broken)?;
    *response.headers_mut() = headers(fields)?;
    Ok(response)
}

fn outer_response(result: Result<Response<HttpBody>, NetworkError>) -> Response<HttpBody> {
    let empty = || Empty::new().map_err(|never| match never {}).boxed_unsync();
    let (head, body) = match result {
        Ok(response) => (
            pack::<ResponseHead>(&Ok((response.status().as_u16(), fields(response.headers())))),
            response.into_body(),
        ),
        Err(error) => (pack::<ResponseHead>(&Err(error.into())), empty()),
    };
    if head.len() > MAX_HEAD as usize - 1024 {
        return outer_response(Err(NetworkError::Other("the response's headers are too large".into())));
    }
    let mut response = Response::new(body);
    response.headers_mut().insert(HEAD, head);
    response
}

fn received(body: Incoming) -> HttpBody {
    body.map_err(|error| NetworkError::Other(format!("the body was cut off: {error}"))).boxed_unsync()
}

fn fields(headers: &HeaderMap) -> Fields {
    headers.iter().map(|(name, value)| (name.as_str().to_owned(), value.as_bytes().to_vec())).collect()
}

fn headers(fields: Fields) -> Result<HeaderMap, NetworkError> {
    if fields.len() > MAX_FIELDS {
        return Err(NetworkError::Other(format!("the message has more than {MAX_FIELDS} headers")));
    }
    let mut headers = HeaderMap::new();
    for (name, value) in fields {
        let name = HeaderName::try_from(name).map_err(broken)?;
        headers.try_append(name, HeaderValue::try_from(value).map_err(broken)?).map_err(broken)?;
    }
    Ok(headers)
}

fn pack<T: Serialize>(head: &T) -> HeaderValue {
    let mut value =
        HeaderValue::try_from(STANDARD_NO_PAD.encode(encode(head))).expect("base64 is a valid value");
    // Keeps it out of HPACK's table.
    value.set_sensitive(true);
    value
}

fn unpack<T: DeserializeOwned>(headers: &HeaderMap) -> Result<T, NetworkError> {
    let text = headers.get(HEAD).map(HeaderValue::as_bytes).unwrap_or_default();
    decode(&STANDARD_NO_PAD.decode(text).map_err(broken)?).map_err(broken)
}

/// The error for a request that has not left this process.
fn closed() -> NetworkError {
    NetworkError::Refused("the bridge between the runtime and a worker process is closed".into())
}

#[allow(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub fn broken(error: impl std::fmt::Display) -> NetworkError {
    NetworkError::Other(format!("the request failed between the runtime and a worker process: {error}"))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http_body_util::Full;

    use super::*;

    #[tokio::test]
    async fn heads_bodies_and_errors_arrive_as_they_were_sent() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        tokio::spawn(serve(theirs, 4, async |refuses: bool, request: Request<HttpBody>| {
            if refuses {
                return Err(NetworkError::Refused("closed".into()));
            }
            let (parts, body) = request.into_parts();
            let mut response =
                Response::builder().status(418).header("line", format!("{} {}", parts.method, parts.uri));
            response.headers_mut().unwrap().extend(parts.headers);
            Ok(response.body(body).unwrap())
        }));
        let client = Client::default();
        let content = Bytes::from(vec![7; 1 << 20]);
        let request = || {
            let body = Full::new(content.clone()).map_err(|never| match never {}).boxed_unsync();
            Request::head("/a?b").header("connection", "close").header("head", "own").body(body).unwrap()
        };
        let (parts, body) = client.send(async { Ok(ours) }, false, request()).await.unwrap().into_parts();
        assert_eq!(parts.status, 418);
        assert_eq!(
            ["line", "connection", "head"].map(|name| &parts.headers[name]),
            ["HEAD /a?b", "close", "own"]
        );
        assert_eq!(body.collect().await.unwrap().to_bytes(), content);
        assert!(matches!(
            client.send(std::future::pending(), true, request()).await,
            Err(NetworkError::Refused(_))
        ));

        let (ours, _) = UnixStream::pair().unwrap();
        let error = Client::default().send(async { Ok(ours) }, false, request()).await.err();
        assert!(matches!(error, Some(NetworkError::Refused(_))), "to a process that has ended: {error:?}");
    }
}
