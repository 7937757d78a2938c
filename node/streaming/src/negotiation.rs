//! Chooses the protocol of a connection: the first one on the client's list that is supported.

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");
const ACCEPTED_PROTOCOLS: HeaderName = HeaderName::from_static("x-accepted-stream-protocol-versions");
const SPDY: &str = "SPDY/3.1";

/// The transport of the streams, with the negotiated subprotocol. The subprotocol is "" if a WebSocket client offers
/// none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Carrier {
    WebSocket(String),
    Spdy(String),
}

/// The supported subprotocols for one kind of streaming request.
#[derive(Debug, Clone, Copy)]
pub struct KnownProtocols {
    pub websocket: &'static [&'static str],
    pub spdy: &'static [&'static str],
}

/// Why a connection is not upgraded.
#[derive(Debug, PartialEq, Eq)]
pub struct UpgradeError {
    pub status: StatusCode,
    pub message: String,
    /// The protocols that SPDY clients may use.
    pub accepted: &'static [&'static str],
}

impl UpgradeError {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), accepted: &[] }
    }

    /// The response headers that list the supported protocols.
    pub fn headers(&self) -> HeaderMap {
        let accepted = self.accepted.iter().map(|protocol| HeaderValue::from_static(protocol));
        accepted.map(|protocol| (ACCEPTED_PROTOCOLS, protocol)).collect()
    }
}

/// An error of the runtime.
impl From<tonic::Status> for UpgradeError {
    fn from(status: tonic::Status) -> Self {
        let code = match status.code() {
            tonic::Code::InvalidArgument | tonic::Code::FailedPrecondition => StatusCode::BAD_REQUEST,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(code, status.message())
    }
}

/// Chooses the transport, and returns it with the response headers that announce it.
pub fn negotiate(headers: &HeaderMap, known: KnownProtocols) -> Result<(Carrier, HeaderMap), UpgradeError> {
    let wants = |protocol: &str| {
        list(headers, &header::UPGRADE).any(|requested| requested.eq_ignore_ascii_case(protocol))
            && list(headers, &header::CONNECTION).any(|option| option.eq_ignore_ascii_case("upgrade"))
    };
    if wants("websocket") {
        websocket(headers, known.websocket)
    } else if wants(SPDY) {
        spdy(headers, known.spdy)
    } else {
        Err(UpgradeError::new(
            StatusCode::BAD_REQUEST,
            "unable to upgrade: missing upgrade headers in request",
        ))
    }
}

fn websocket(headers: &HeaderMap, known: &[&'static str]) -> Result<(Carrier, HeaderMap), UpgradeError> {
    let version = headers.get(header::SEC_WEBSOCKET_VERSION).map(HeaderValue::as_bytes);
    let Some(key) = headers.get(header::SEC_WEBSOCKET_KEY).filter(|_| version == Some(b"13")) else {
        let text = "unable to upgrade: a WebSocket needs version 13 and a key";
        return Err(UpgradeError::new(StatusCode::BAD_REQUEST, text));
    };
    let offered: Vec<&str> = list(headers, &header::SEC_WEBSOCKET_PROTOCOL).collect();
    let chosen = choose(&offered, known).or(offered.is_empty().then_some(""));
    let chosen = chosen.ok_or_else(|| unknown(&offered, known))?;
    let mut response = HeaderMap::new();
    response.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    response.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    let accept = HeaderValue::try_from(derive_accept_key(key.as_bytes())).expect("base64 is a header value");
    response.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    if !chosen.is_empty() {
        response.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(chosen));
    }
    Ok((Carrier::WebSocket(chosen.into()), response))
}

fn spdy(headers: &HeaderMap, known: &'static [&'static str]) -> Result<(Carrier, HeaderMap), UpgradeError> {
    let offered: Vec<&str> = list(headers, &STREAM_PROTOCOL).collect();
    let chosen = choose(&offered, known)
        .ok_or_else(|| UpgradeError { accepted: known, ..unknown(&offered, known) })?;
    let mut response = HeaderMap::new();
    response.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    response.insert(header::UPGRADE, HeaderValue::from_static(SPDY));
    response.insert(STREAM_PROTOCOL, HeaderValue::from_static(chosen));
    Ok((Carrier::Spdy(chosen.into()), response))
}

fn list<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim).filter(|text| !text.is_empty())
}

/// The first protocol offered by the client that is supported.
fn choose(offered: &[&str], known: &[&'static str]) -> Option<&'static str> {
    offered.iter().find_map(|protocol| known.iter().find(|known| *known == protocol).copied())
}

fn unknown(offered: &[&str], known: &[&str]) -> UpgradeError {
    let (offered, known) = (offered.join(", "), known.join(", "));
    let text = format!("unable to upgrade: the client offers [{offered}], this server speaks [{known}]");
    UpgradeError::new(StatusCode::FORBIDDEN, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: KnownProtocols = KnownProtocols { websocket: &["v5", "v4"], spdy: &["v4"] };

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pairs = pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        pairs.collect()
    }

    #[test]
    fn the_first_supported_websocket_protocol_is_chosen() {
        let offer = |protocols: &'static str| {
            let mut requested = headers(&[
                ("connection", "keep-alive, Upgrade"),
                ("upgrade", "WebSocket"),
                ("sec-websocket-version", "13"),
                ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
            ]);
            if !protocols.is_empty() {
                requested.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocols));
            }
            negotiate(&requested, KNOWN)
        };
        let (carrier, response) = offer("v9, v4, v5").unwrap();
        assert_eq!(carrier, Carrier::WebSocket("v4".into()));
        assert_eq!(response[header::SEC_WEBSOCKET_PROTOCOL], "v4");
        // The example of RFC 6455.
        assert_eq!(response[header::SEC_WEBSOCKET_ACCEPT], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert_eq!(offer("").unwrap().0, Carrier::WebSocket(String::new()));
        assert_eq!(offer("v9").unwrap_err().status, StatusCode::FORBIDDEN);
    }

    #[test]
    fn an_spdy_upgrade_with_unknown_protocols_is_refused_with_the_supported_ones() {
        let offer = |protocol| {
            let upgrade = [("connection", "Upgrade"), ("upgrade", "SPDY/3.1")];
            negotiate(&headers(&[upgrade[0], upgrade[1], ("x-stream-protocol-version", protocol)]), KNOWN)
        };
        assert_eq!(offer("v4").unwrap().0, Carrier::Spdy("v4".into()));
        let rejection = offer("v9").unwrap_err();
        assert_eq!(rejection.headers()[ACCEPTED_PROTOCOLS], "v4");
        assert_eq!(negotiate(&HeaderMap::new(), KNOWN).unwrap_err().status, StatusCode::BAD_REQUEST);
    }
}
