//! A protocol in the frames of [`crate::wire`].

use bytes::Bytes;

/// The payload of a server's frame.
pub type Reply<P> = Result<<P as Protocol>::Response, <P as Protocol>::Error>;

/// The names, limits and encoding of a protocol.
pub trait Protocol: 'static {
    type Response: Send + Sync + 'static;
    type Error: ServiceError;

    /// The ALPN name.
    const NAME: &'static [u8];
    const MAX_PAYLOAD_BYTES: usize;
    /// The response to an accepted token.
    const DONE: Self::Response;

    /// An encoded request that needs no leader.
    fn ping() -> Bytes;
    fn encode_reply(reply: &Result<Self::Response, Self::Error>) -> Bytes;
    /// Returns `None` if `payload` is not exactly one reply.
    fn decode_reply(payload: Bytes) -> Option<Result<Self::Response, Self::Error>>;
}

/// The errors that every protocol has.
pub trait ServiceError: Clone + Send + Sync + 'static {
    const OUTCOME_UNKNOWN: Self;

    fn unavailable(reason: String) -> Self;
    fn unauthorized(reason: String) -> Self;
    fn kind(&self) -> ErrorKind;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request was not executed.
    Unavailable,
    /// The request was not executed.
    Unauthorized,
    OutcomeUnknown,
    /// The store's own response to the request. Another server would give the same.
    Final,
}
