//! Watches and logs over a WebSocket, for dashboards in browsers.
//!
//! Each message is one event of a watch or one chunk of a log. Messages from the client are ignored, except for its
//! close frame.
//!
//! Specification: <https://www.rfc-editor.org/rfc/rfc6455>

use std::{pin::pin, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::{Buf as _, Bytes};
use futures::{SinkExt as _, StreamExt as _, future, stream};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body_util::BodyDataStream;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message,
        handshake::derive_accept_key,
        protocol::{CloseFrame, Role, WebSocketConfig, frame::coding::CloseCode},
    },
};

use super::{body::Body, body_piece::Piece, encoding::Encoding, exchange::Exchange, forwarding};
use naru_model::ApiError;

const BASE64: &str = "base64.binary.k8s.io";
const PROTOCOLS: [&str; 2] = ["binary.k8s.io", BASE64];
/// Maximum size of a client's message, in bytes. Client messages are ignored.
const MAX_MESSAGE: usize = 64 << 10;
/// How long to wait for the client's close frame, so that it can still read everything that was sent.
const CLOSE_DEADLINE: Duration = Duration::from_secs(2);

/// The content of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content {
    Events(Encoding),
    Text,
}

/// Sends a long-running response over a WebSocket if the client requests one, and otherwise unchanged.
pub fn carry(
    exchange: &Exchange<'_>,
    http_response: Response<Body>,
    content: Content,
) -> Result<Response<Body>, ApiError> {
    let parts = exchange.parts;
    let protocol = parts.headers.get(header::UPGRADE);
    let is_requested = protocol.is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"websocket"));
    let Some(client) = forwarding::upgrade_of(parts).filter(|_| is_requested) else {
        return Ok(http_response);
    };
    // `passed_on` removes the token that browsers send as a protocol.
    let (protocol, headers) = agree(&forwarding::passed_on(&parts.headers), content)?;
    let format = Format { content, is_base64: protocol == BASE64 };
    exchange.spawn_upgraded(serve(client, http_response.into_body(), format));
    let mut response = Response::new(Body::Full(None));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *response.headers_mut() = headers;
    Ok(response)
}

/// Chooses a protocol; also returns the headers that accept the WebSocket.
fn agree(headers: &HeaderMap, content: Content) -> Result<(String, HeaderMap), ApiError> {
    let version = headers.get(header::SEC_WEBSOCKET_VERSION).map(HeaderValue::as_bytes);
    let Some(key) = headers.get(header::SEC_WEBSOCKET_KEY).filter(|_| version == Some(b"13")) else {
        return Err(ApiError::BadRequest("unable to upgrade: a WebSocket needs version 13 and a key".into()));
    };
    let offered = forwarding::offered_protocols(headers);
    // Events have the same format in every protocol.
    let is_known = |name: &&str| matches!(content, Content::Events(_)) || PROTOCOLS.contains(name);
    let chosen = offered.iter().copied().find(is_known).or(offered.is_empty().then_some(""));
    let Some(protocol) = chosen else {
        let (offered, known) = (offered.join(", "), PROTOCOLS.join(", "));
        return Err(ApiError::Forbidden(format!(
            "unable to upgrade: the client offers [{offered}], this server speaks [{known}]"
        )));
    };
    let mut response = HeaderMap::new();
    response.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    response.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    let accept = HeaderValue::try_from(derive_accept_key(key.as_bytes())).expect("base64 is a header value");
    response.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    if let Ok(name) = HeaderValue::from_str(protocol)
        && !protocol.is_empty()
    {
        response.insert(header::SEC_WEBSOCKET_PROTOCOL, name);
    }
    Ok((protocol.to_owned(), response))
}

/// Sends all of `body`; stops when the client disconnects.
async fn serve(client: OnUpgrade, body: Body, format: Format) {
    let connection = match client.await {
        Ok(connection) => TokioIo::new(connection),
        Err(error) => return tracing::debug!(%error, "a connection was not upgraded"),
    };
    let config = WebSocketConfig::default().max_message_size(Some(MAX_MESSAGE));
    let socket = WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await;
    let (mut sink, client_says) = socket.split();
    let client_says = client_says.take_while(|said| future::ready(said.is_ok()));
    let mut client_goes = pin!(client_says.for_each(|_| future::ready(())));
    // An error ends the body.
    let pieces = BodyDataStream::new(body).take_while(|piece| future::ready(piece.is_ok()));
    let whole = |mut piece: Piece| piece.copy_to_bytes(piece.remaining());
    let pieces = pieces.filter_map(|piece| future::ready(piece.ok().map(whole)));
    let messages = pieces.flat_map(|piece| stream::iter(format.messages(piece)));
    let mut messages = pin!(stream::iter(format.greeting()).chain(messages).map(Ok));
    let sending = async {
        // If the client has disconnected, no close frame is needed.
        if sink.send_all(&mut messages).await.is_ok() {
            let farewell = CloseFrame { code: CloseCode::Normal, reason: "".into() };
            let _ = sink.send(Message::Close(Some(farewell))).await;
        }
    };
    tokio::select! {
        () = &mut client_goes => return,
        () = sending => {}
    }
    let _ = tokio::time::timeout(CLOSE_DEADLINE, client_goes).await;
}

#[derive(Debug, Clone, Copy)]
struct Format {
    content: Content,
    is_base64: bool,
}

impl Format {
    /// An empty message at the start of a log, which tells the client that it is connected.
    fn greeting(self) -> Option<Message> {
        (self.content == Content::Text).then(|| self.text(&Bytes::new()))
    }

    fn messages(self, mut piece: Bytes) -> Vec<Message> {
        match self.content {
            Content::Text => vec![self.text(&piece)],
            Content::Events(Encoding::Protobuf) => {
                let mut messages = Vec::new();
                while piece.len() >= 4 {
                    let length = piece.get_u32() as usize;
                    messages.push(Message::Binary(piece.split_to(length.min(piece.len()))));
                }
                messages
            }
            Content::Events(_) => {
                let lines = piece.split_inclusive(|byte| *byte == b'\n');
                lines.map(|line| Message::text(String::from_utf8_lossy(line).into_owned())).collect()
            }
        }
    }

    fn text(self, piece: &Bytes) -> Message {
        if self.is_base64 {
            Message::text(BASE64_STANDARD.encode(piece))
        } else {
            Message::Binary(piece.clone())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn protocol(offered: &str, content: Content) -> Result<String, ApiError> {
        let mut headers = HeaderMap::new();
        headers.insert(header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        headers.insert(header::SEC_WEBSOCKET_KEY, HeaderValue::from_static("dGhlIHNhbXBsZSBub25jZQ=="));
        if !offered.is_empty() {
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_str(offered).unwrap());
        }
        let (protocol, response) = agree(&headers, content)?;
        // The example in RFC 6455.
        assert_eq!(response[header::SEC_WEBSOCKET_ACCEPT], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        let agreed = response.get(header::SEC_WEBSOCKET_PROTOCOL).map_or("", |name| name.to_str().unwrap());
        assert_eq!(agreed, protocol);
        Ok(protocol)
    }

    #[test]
    fn websocket_logs_have_two_protocols_and_watches_accept_any() {
        for (offered, chosen) in [("", ""), ("x, base64.binary.k8s.io, binary.k8s.io", BASE64)] {
            assert_eq!(protocol(offered, Content::Text).unwrap(), chosen);
        }
        assert_eq!(protocol("x", Content::Text).unwrap_err().code(), 403);
        assert_eq!(protocol("x", Content::Events(Encoding::Json)).unwrap(), "x");
        assert_eq!(agree(&HeaderMap::new(), Content::Text).unwrap_err().code(), 400);
    }

    #[test]
    fn websocket_messages_are_single_events_or_pieces_of_a_log() {
        let messages = |content, is_base64, piece: &'static [u8]| {
            Format { content, is_base64 }.messages(Bytes::from_static(piece))
        };
        let json = messages(Content::Events(Encoding::Json), true, b"{\"a\":1}\n{\"b\":2}\n");
        assert_eq!(json, ["{\"a\":1}\n", "{\"b\":2}\n"].map(Message::text));
        let protobuf = messages(Content::Events(Encoding::Protobuf), false, b"\0\0\0\x02ab\0\0\0\x01c");
        assert_eq!(protobuf, ["ab", "c"].map(Message::binary));
        assert_eq!(messages(Content::Text, false, b"a\nb"), [Message::binary("a\nb")]);
        assert_eq!(messages(Content::Text, true, b"hi"), [Message::text("aGk=")]);
    }
}
