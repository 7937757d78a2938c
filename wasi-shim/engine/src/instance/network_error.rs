//! Why a guest's connection or request failed.

use std::net::SocketAddr;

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
    #[error("{0}")]
    Other(String),
}

impl NetworkError {
    pub const OUT_OF_MEMORY: Self = Self::LimitReached(
        "the container's memory limit leaves nothing for more outgoing requests; they are refused",
    );
}
