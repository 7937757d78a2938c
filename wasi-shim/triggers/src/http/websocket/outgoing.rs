//! The sockets that a guest opens, as through a service binding.
//!
//! Each has a connection of its own, also to a container of the same worker: the bridge and the pools carry no upgrades.
//!
//! Specification: <https://www.rfc-editor.org/rfc/rfc6455#section-4.1>

use std::{pin::pin, sync::Arc};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, header, request::Parts, uri::Scheme,
};
use http_body_util::{BodyExt as _, Empty};
use hyper::{client::conn::http1, upgrade::Upgraded};
use hyper_util::rt::TokioIo;
use naru_wasm_engine::{
    ConnectDeadline, Egress, HANDSHAKE_MARKER, HeldMemory, HttpBody, NetworkError, WebSocketClient,
};
use tokio_tungstenite::tungstenite::handshake::{client::generate_key, derive_accept_key};

use super::{
    budget::SOCKET_BYTES,
    fault::SocketFault,
    link::LinkOwner,
    pump::{Closing, Pump},
    socket::Sockets,
};

/// A socket that its server has accepted.
struct OutgoingSocket {
    pump: Pump<TokioIo<Upgraded>>,
    /// For the log.
    host: String,
    _link: LinkOwner,
    _memory: HeldMemory,
}

#[async_trait::async_trait]
impl WebSocketClient for Sockets {
    async fn open(
        self: Arc<Self>,
        egress: &Egress,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let (head, frames) = request.into_parts();
        let (uri, deadline, key) = (head.uri.clone(), head.extensions.get().copied(), generate_key());
        let handshake = handshake(head, &key)?;
        let memory = self.context.memory.hold(SOCKET_BYTES).ok_or(NetworkError::OUT_OF_MEMORY)?;
        let stream = ConnectDeadline::limit(deadline, || false, pin!(egress.connect_for(&uri))).await??;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
        // It ends with the upgrade, or when the request or its response is dropped.
        tokio::spawn(connection.with_upgrades());
        let mut response = sender.send_request(handshake).await.map_err(failed)?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let cut_off = |error| NetworkError::Other(format!("the response was cut off: {error}"));
            return Ok(response.map(|body| body.map_err(cut_off).boxed_unsync()));
        }
        check_acceptance(response.headers(), &key)?;
        let stream = TokioIo::new(hyper::upgrade::on(&mut response).await.map_err(failed)?);
        let link = LinkOwner::new(self.budget.charge());
        link.0.decide(true);
        let response = response.map(|_| link.0.clone().into_body());
        let pump = Pump::outgoing(stream, frames, link.0.clone(), &self.budget);
        let host = uri.host().unwrap_or_default().to_owned();
        let socket = OutgoingSocket { pump, host, _link: link, _memory: memory };
        let killed = self.context.killed.child_token();
        tokio::spawn(killed.run_until_cancelled_owned(socket.serve(self)));
        Ok(response)
    }
}

impl OutgoingSocket {
    async fn serve(mut self, sockets: Arc<Sockets>) {
        let event = self.pump.serve().await;
        match &event {
            // This is how a guest passes on the loss of its own client.
            Closing::Host(SocketFault::HandlerEnded) => return self.pump.disconnect().await,
            Closing::Host(fault) if !fault.is_routine() => {
                let (host, code) = (&self.host, fault.close_frame().code);
                sockets.context.log_line(&format!("a WebSocket to {host} is closed with {code}: {fault}"));
            }
            _ => {}
        }
        Box::pin(self.pump.close(event)).await;
    }
}

/// The request for the server. The guest may have copied its own client's headers, so those of the protocol are replaced.
fn handshake(mut head: Parts, key: &str) -> Result<Request<Empty<Bytes>>, NetworkError> {
    let authority = head.uri.authority().filter(|_| head.uri.scheme() == Some(&Scheme::HTTP));
    let authority = authority.ok_or_else(|| failed("its URL must begin with http://"))?;
    for name in [HANDSHAKE_MARKER, header::CONTENT_LENGTH, header::SEC_WEBSOCKET_EXTENSIONS] {
        head.headers.remove(name);
    }
    for (name, value) in [
        (header::HOST, authority.as_str()),
        (header::CONNECTION, "Upgrade"),
        (header::UPGRADE, "websocket"),
        (header::SEC_WEBSOCKET_VERSION, "13"),
        (header::SEC_WEBSOCKET_KEY, key),
    ] {
        head.headers.try_insert(name, HeaderValue::from_str(value).map_err(failed)?).map_err(failed)?;
    }
    head.method = Method::GET;
    head.uri = head.uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
    Ok(Request::from_parts(head, Empty::new()))
}

fn check_acceptance(headers: &HeaderMap, key: &str) -> Result<(), NetworkError> {
    let expected = derive_accept_key(key.as_bytes());
    if headers.get(header::SEC_WEBSOCKET_ACCEPT).is_none_or(|accept| *accept != expected) {
        return Err(failed("the server's Sec-WebSocket-Accept is missing or wrong"));
    }
    if headers.contains_key(header::SEC_WEBSOCKET_EXTENSIONS) {
        return Err(failed("the server has chosen an extension that was not offered"));
    }
    Ok(())
}

fn failed(reason: impl std::fmt::Display) -> NetworkError {
    NetworkError::Other(format!("the handshake of a WebSocket failed: {reason}"))
}
