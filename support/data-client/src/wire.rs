//! Requests and replies as the payloads of frames.

use bytes::Bytes;
use naru_guest_store_client::{ErrorKind, Protocol, ServiceError, wire};
use serde::de::DeserializeOwned;

use crate::{Error, MAX_MESSAGE_BYTES, PROTOCOL, Request, Response};

pub struct DataProtocol;

/// The request must have passed [`Request::check`], which keeps it below [`MAX_MESSAGE_BYTES`].
pub fn encode_request(request: &Request) -> Bytes {
    wire::encode(request)
}

/// Returns `None` if `payload` is not exactly one request. The caller must check the request.
pub fn decode_request(payload: &[u8]) -> Option<Request> {
    decode(payload)
}

/// A response beyond [`MAX_MESSAGE_BYTES`] becomes an error.
pub fn encode_reply(reply: &Result<Response, Error>) -> Bytes {
    let payload = wire::encode(reply);
    if payload.len() <= MAX_MESSAGE_BYTES {
        return payload;
    }
    encode_reply(&Err(Error::Invalid(format!(
        "the response would exceed {MAX_MESSAGE_BYTES} bytes; request less at once, such as the data of one application"
    ))))
}

/// Returns `None` if `payload` is not exactly one reply.
pub fn decode_reply(payload: &[u8]) -> Option<Result<Response, Error>> {
    decode(payload)
}

fn decode<T: DeserializeOwned>(payload: &[u8]) -> Option<T> {
    if payload.len() > MAX_MESSAGE_BYTES {
        return None;
    }
    wire::decode(payload)
}

impl Protocol for DataProtocol {
    type Response = Response;
    type Error = Error;

    const NAME: &'static [u8] = PROTOCOL;
    const MAX_PAYLOAD_BYTES: usize = MAX_MESSAGE_BYTES;
    const DONE: Response = Response::Done;

    fn ping() -> Bytes {
        encode_request(&Request::Ping)
    }

    fn encode_reply(reply: &Result<Response, Error>) -> Bytes {
        encode_reply(reply)
    }

    fn decode_reply(payload: Bytes) -> Option<Result<Response, Error>> {
        decode_reply(&payload)
    }
}

impl ServiceError for Error {
    const OUTCOME_UNKNOWN: Self = Self::OutcomeUnknown;

    fn unavailable(reason: String) -> Self {
        Self::Unavailable(reason)
    }

    fn unauthorized(reason: String) -> Self {
        Self::Unauthorized(reason)
    }

    fn kind(&self) -> ErrorKind {
        match self {
            Self::Unavailable(_) => ErrorKind::Unavailable,
            Self::Unauthorized(_) => ErrorKind::Unauthorized,
            Self::OutcomeUnknown => ErrorKind::OutcomeUnknown,
            Self::Invalid(_)
            | Self::NotFound(_)
            | Self::Conflict(_)
            | Self::Expired(_)
            | Self::Locked(_)
            | Self::QuotaExceeded(_) => ErrorKind::Final,
        }
    }
}
