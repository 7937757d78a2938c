//! The reasons for which the host closes a socket, with their close codes.

use naru_records::CloseCause;
use tokio_tungstenite::tungstenite::{
    self,
    protocol::{CloseFrame, frame::coding::CloseCode},
};

/// The messages are for the container's log. None quotes what a peer has sent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SocketFault {
    #[error("the connection is lost")]
    Lost,
    #[error("a frame is malformed: {0}")]
    Malformed(String),
    #[error("a text is not UTF-8")]
    NotUtf8,
    #[error("a message exceeds 16 MiB, or the route's limit for bodies")]
    TooLarge,
    #[error("the client reads too slowly: 4 MiB of messages wait for it")]
    SlowReader,
    #[error("the client is slow to send or read a large message, and other sockets need the memory")]
    Stalled,
    #[error("no memory for a message: those in transit may take a quarter of the container's limit")]
    OutOfMemory,
    #[error("the handler has failed, or has ended without a close frame")]
    HandlerEnded,
    #[error("the handler's output is invalid: {0}")]
    HandlerOutput(Box<SocketFault>),
    #[error("the container stops")]
    Stopping,
}

impl SocketFault {
    pub fn close_frame(&self) -> CloseFrame {
        let (code, reason, _) = self.describe();
        CloseFrame { code, reason: reason.into() }
    }

    pub fn cause(&self) -> CloseCause {
        self.describe().2
    }

    /// Closed tabs and deployments are routine, and would flood the log.
    pub fn is_routine(&self) -> bool {
        matches!(self, Self::Lost | Self::Stopping)
    }

    /// Blames the handler for a fault in what it has written.
    pub fn of_handler(self) -> Self {
        if self == Self::OutOfMemory { self } else { Self::HandlerOutput(Box::new(self)) }
    }

    fn describe(&self) -> (CloseCode, &'static str, CloseCause) {
        match self {
            Self::Lost => (CloseCode::Abnormal, "", CloseCause::Lost),
            Self::Malformed(_) => (CloseCode::Protocol, "malformed frame", CloseCause::InvalidFrame),
            Self::NotUtf8 => (CloseCode::Invalid, "invalid UTF-8", CloseCause::InvalidFrame),
            Self::TooLarge => (CloseCode::Size, "message too large", CloseCause::TooLarge),
            Self::SlowReader => (CloseCode::Policy, "too many unread messages", CloseCause::SlowReader),
            Self::OutOfMemory | Self::Stalled => {
                (CloseCode::Again, "the service is overloaded", CloseCause::MemoryLimit)
            }
            Self::HandlerEnded | Self::HandlerOutput(_) => {
                (CloseCode::Error, "the service failed", CloseCause::HandlerFailed)
            }
            Self::Stopping => (CloseCode::Restart, "the service restarts", CloseCause::Stopped),
        }
    }
}

impl From<tungstenite::Error> for SocketFault {
    fn from(error: tungstenite::Error) -> Self {
        match error {
            tungstenite::Error::Capacity(_) => Self::TooLarge,
            tungstenite::Error::Utf8(_) => Self::NotUtf8,
            tungstenite::Error::Protocol(error) => Self::Malformed(error.to_string()),
            error => Self::Malformed(error.to_string()),
        }
    }
}
