//! Why a guest's connection or request failed.

use std::{net::SocketAddr, time::Duration};

use naru_records::CallChain;

#[derive(Debug, Clone, thiserror::Error)]
pub enum NetworkError {
    #[error("no such name: {0}")]
    NoSuchName(String),
    #[error("the pod may not connect to {0}")]
    Denied(SocketAddr),
    /// A list of allowed hosts lacks this destination.
    #[error("{0} is not among the allowed outbound hosts")]
    NotAllowed(String),
    #[error("connection refused: {0}")]
    Refused(String),
    #[error("timed out: {0}")]
    TimedOut(String),
    /// The server's certificate is not trusted, or is for another name.
    #[error("certificate refused: {0}")]
    Certificate(String),
    #[error("no TLS connection: {0}")]
    Tls(String),
    /// The container or its namespace has no more sockets or memory for this. The text says which.
    #[error("{0}")]
    LimitReached(&'static str),
    #[error(
        "the container has {limit} requests and open streams in flight, and it waited {waited:?} for one to end"
    )]
    TooManyRequests { limit: usize, waited: Duration },
    #[error(transparent)]
    Loop(#[from] CallLoop),
    #[error("{0}")]
    Other(String),
}

/// Why a chain of calls was stopped.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallLoop {
    #[error("a loop of calls ({0}) was stopped at a depth of {depth}", depth = CallChain::MAX_DEPTH)]
    TooDeep(CallChain),
    #[error("a loop of calls ({chain}) was stopped after {limit} recursive requests to this container")]
    TooWide { chain: CallChain, limit: u32 },
    #[error("a loop of calls ({0}) was stopped at the handshake of a WebSocket")]
    Handshake(CallChain),
}

impl NetworkError {
    pub const OUT_OF_MEMORY: Self = Self::LimitReached(
        "the container's memory limit leaves nothing for more outgoing requests; they are refused",
    );
}
