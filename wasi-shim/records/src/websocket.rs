//! The events by which a container's WebSockets are counted, and the limit that a gateway sets for them.

use http::HeaderName;
use serde::{Deserialize, Serialize};

/// In a handshake, the route's limit for the client's messages, in bytes. It can only lower the worker's own limit.
pub const MAX_MESSAGE_HEADER: HeaderName = HeaderName::from_static("naru-max-message-size");

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WebSocketEvent {
    Opened,
    Closed(CloseCause),
    /// The container has exited, with all sockets that were still open.
    ContainerExited,
}

/// The reason for which a WebSocket has closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloseCause {
    /// The client sent the first close frame.
    Client,
    /// The handler sent the first close frame.
    Handler,
    /// The connection broke, or the client did not respond to a ping.
    Lost,
    InvalidFrame,
    TooLarge,
    SlowReader,
    MemoryLimit,
    HandlerFailed,
    Stopped,
}

impl CloseCause {
    /// The value of the metric's label `cause`.
    pub fn label(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Handler => "handler",
            Self::Lost => "lost",
            Self::InvalidFrame => "invalid_frame",
            Self::TooLarge => "too_large",
            Self::SlowReader => "slow_reader",
            Self::MemoryLimit => "memory_limit",
            Self::HandlerFailed => "handler_failed",
            Self::Stopped => "stopped",
        }
    }
}
