//! The errors that all backends share, and their events.

use std::{fmt::Display, io, time::Duration};

use naru_wasm_engine::{ContainerContext, NetworkError, SubscriptionError};

/// The timeout for connecting, and for one statement or command.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Why a call to a database failed. The text contains no password.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    #[error("the address is invalid: {0}")]
    InvalidAddress(&'static str),
    /// A list of allowed hosts lacks the server.
    #[error("{0}")]
    NotAllowed(String),
    #[error("all connections that the container may have are in use; close those that are no longer needed")]
    TooManyConnections,
    /// The database rejected the request. The connection is still usable.
    #[error("{0}")]
    Server(String),
    /// SQLite rejected the statement, with this extended result code. The connection is still usable.
    #[error("{message}")]
    Sqlite { code: i32, message: String },
    #[error("the request or its result exceeds the container's memory limit")]
    OutOfMemory,
    #[error("the database or its volume is full")]
    Full,
    /// A quota, or a limit of the data store.
    #[error("{0}")]
    Limit(String),
    /// The database is unreachable or broken. A write may still have been applied.
    #[error("{0}")]
    Connection(String),
    /// The server does not accept the user or the password.
    #[error("{0}")]
    LoginRejected(String),
    /// Nothing was sent. This causes no event, which would hide that of the earlier call in `naru status`.
    #[error("an earlier call on this connection did not finish; open a new connection")]
    Interrupted,
}

impl DatabaseError {
    pub(crate) fn protocol() -> Self {
        Self::Connection("the server's response violates the protocol".into())
    }

    /// This error as the failure of a subscription at `server`.
    pub(crate) fn of_subscription(&self, server: &dyn Display) -> SubscriptionError {
        let message = format!("{server}: {self}");
        match self {
            Self::LoginRejected(_) => SubscriptionError::LoginRejected(message),
            _ => SubscriptionError::Other(message),
        }
    }

    /// Sends the pod's event, if the error concerns its operator, and adds the database's name to the message.
    pub(crate) fn reported(self, context: &ContainerContext, database: &dyn Display) -> Self {
        let reason = match self {
            Self::NotAllowed(_) | Self::Server(_) | Self::Sqlite { .. } | Self::Interrupted => return self,
            Self::TooManyConnections | Self::OutOfMemory | Self::Full | Self::Limit(_) => {
                "DatabaseLimitExceeded"
            }
            Self::InvalidAddress(_) | Self::Connection(_) | Self::LoginRejected(_) => "DatabaseUnavailable",
        };
        let message = format!("{database}: {:.500}", self.to_string());
        context.warn(reason, &message);
        if matches!(self, Self::Connection(_) | Self::LoginRejected(_)) {
            Self::Connection(message)
        } else {
            self
        }
    }
}

impl From<io::Error> for DatabaseError {
    fn from(error: io::Error) -> Self {
        Self::Connection(match error.kind() {
            io::ErrorKind::UnexpectedEof => "the server closed the connection".into(),
            _ => error.to_string(),
        })
    }
}

impl From<NetworkError> for DatabaseError {
    fn from(error: NetworkError) -> Self {
        match error {
            NetworkError::NotAllowed(_) => Self::NotAllowed(error.to_string()),
            _ => Self::Connection(error.to_string()),
        }
    }
}

/// Cancels `work` after [`TIMEOUT`].
pub fn with_timeout<T>(
    work: impl Future<Output = Result<T, DatabaseError>>,
) -> impl Future<Output = Result<T, DatabaseError>> {
    within(TIMEOUT, work)
}

/// Cancels `work` after `limit`.
pub async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, DatabaseError>>,
) -> Result<T, DatabaseError> {
    let timed_out =
        |_| DatabaseError::Connection(format!("timed out after {limit:?}; the outcome is unknown"));
    tokio::time::timeout(limit, work).await.map_err(timed_out)?
}
