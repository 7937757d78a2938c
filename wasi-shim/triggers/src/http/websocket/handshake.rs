//! The opening handshake.
//!
//! Specification: <https://www.rfc-editor.org/rfc/rfc6455#section-4.2>

use std::{mem, sync::Arc};

use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, header};
use hyper::{
    body::{Body as _, Incoming},
    upgrade::OnUpgrade,
};
use naru_records::{MAX_MESSAGE_HEADER, truncated};
use naru_wasm_engine::{HANDSHAKE_MARKER, HttpBody};
use tokio_tungstenite::tungstenite::{
    Error, error::ProtocolError, handshake::server::create_response_with_body,
};

use super::{
    link::{GuestLink, LinkOwner},
    socket::{Socket, Sockets},
};

/// The most bytes of a path in the log.
const MAX_PATH: usize = 256;

/// A valid handshake that waits for its response.
pub struct Handshake {
    upgrade: OnUpgrade,
    link: LinkOwner,
    path: Box<str>,
    max_message: Option<usize>,
    /// The headers that the host adds to a 101.
    headers: HeaderMap,
}

/// Among the extensions of a request that asks for a WebSocket, and cannot have one.
#[derive(Clone, Copy)]
pub enum InvalidHandshake {
    Version,
    Other,
}

impl Handshake {
    /// If the request asks for a WebSocket, adds a [`GuestLink`] or an [`InvalidHandshake`] to its extensions.
    pub fn begin(request: &mut Request<Incoming>, sockets: &Sockets) -> Option<Box<Self>> {
        request
            .headers()
            .get(header::UPGRADE)
            .filter(|name| name.as_bytes().eq_ignore_ascii_case(b"websocket"))?;
        let upgrade = request.extensions_mut().remove::<OnUpgrade>()?;
        let headers = match create_response_with_body(request, || ()) {
            Ok(response) if request.body().is_end_stream() => response.into_parts().0.headers,
            result => {
                let is_version =
                    matches!(result, Err(Error::Protocol(ProtocolError::MissingSecWebSocketVersionHeader)));
                request.extensions_mut().insert(if is_version {
                    InvalidHandshake::Version
                } else {
                    InvalidHandshake::Other
                });
                return None;
            }
        };
        request.headers_mut().remove(header::CONTENT_LENGTH);
        let max_message =
            request.headers_mut().remove(MAX_MESSAGE_HEADER).and_then(|max| max.to_str().ok()?.parse().ok());
        copy_head(request);
        let link = LinkOwner::new(sockets.budget.charge());
        request.extensions_mut().insert(Arc::clone(&link.0));
        Some(Box::new(Self {
            upgrade,
            link,
            path: truncated(request.uri().path(), MAX_PATH).into(),
            max_message,
            headers,
        }))
    }

    /// Completes a 101, and returns its socket.
    pub fn finish(self, response: &mut Response<HttpBody>) -> Option<Box<Socket>> {
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return None;
        }
        let Self { upgrade, link, path, max_message, mut headers } = self;
        let ignored =
            [header::CONTENT_LENGTH, header::SEC_WEBSOCKET_EXTENSIONS, header::SEC_WEBSOCKET_ACCEPT];
        for (name, value) in response.headers().iter().filter(|(name, _)| !ignored.contains(name)) {
            let _ = headers.try_append(name, value.clone()); // A full map stays as it is.
        }
        *response.headers_mut() = headers;
        Some(Box::new(Socket { upgrade, link, path, max_message, response: mem::take(response.body_mut()) }))
    }
}

impl InvalidHandshake {
    pub fn for_client(self) -> (StatusCode, &'static str) {
        match self {
            Self::Version => (StatusCode::UPGRADE_REQUIRED, "the only WebSocket version is 13"),
            Self::Other => (StatusCode::BAD_REQUEST, "the WebSocket handshake is invalid"),
        }
    }
}

/// Sets the marker of a handshake, and removes it from any other request. Returns the handshake's link.
pub fn mark_handshake<B>(request: &mut Request<B>) -> Option<Arc<GuestLink>> {
    let link = GuestLink::of(request).cloned();
    match link {
        Some(_) => request.headers_mut().insert(HANDSHAKE_MARKER, HeaderValue::from_static("websocket")),
        None => request.headers_mut().remove(HANDSHAKE_MARKER),
    };
    link
}

/// Replaces the slices of hyper's read buffer, which would otherwise stay allocated for the socket's life.
fn copy_head<B>(request: &mut Request<B>) {
    if let Ok(uri) = Uri::try_from(request.uri().to_string()) {
        *request.uri_mut() = uri;
    }
    for value in request.headers_mut().values_mut() {
        if let Ok(copy) = HeaderValue::from_bytes(value.as_bytes()) {
            *value = copy;
        }
    }
}
