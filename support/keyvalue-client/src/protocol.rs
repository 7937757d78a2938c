//! The key-value store's messages, as the shared client and server see them.

use bytes::Bytes;
use naru_guest_store_client::{ErrorKind, Protocol, ServiceError, wire};

use crate::{
    PROTOCOL,
    error::Error,
    operation::{MAX_BATCH_BYTES, MAX_BATCH_KEYS, MAX_KEY_BYTES, Request, Response},
};

pub struct KeyValueProtocol;

impl Protocol for KeyValueProtocol {
    type Response = Response;
    type Error = Error;

    const NAME: &'static [u8] = PROTOCOL;
    /// The largest batch fits.
    const MAX_PAYLOAD_BYTES: usize = MAX_BATCH_BYTES + MAX_BATCH_KEYS * (MAX_KEY_BYTES + 16);
    const DONE: Response = Response::Done;

    fn ping() -> Bytes {
        wire::encode(&Request::PING)
    }

    fn encode_reply(reply: &Result<Response, Error>) -> Bytes {
        wire::encode(reply)
    }

    fn decode_reply(payload: Bytes) -> Option<Result<Response, Error>> {
        wire::decode(&payload)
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
            Self::Invalid(_) | Self::NotACounter | Self::QuotaExceeded(_) => ErrorKind::Final,
        }
    }
}
