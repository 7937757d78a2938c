//! The messages that brokers' clients hand to the message trigger.

use futures::stream::BoxStream;

/// A message for a guest's handler.
pub struct Message {
    /// The channel, topic or subject to which it was published.
    pub topic: String,
    pub body: Vec<u8>,
    /// The subject on which its sender waits for a response.
    pub reply_to: Option<String>,
    /// To be dropped when the message has been handled. It counts the message's memory, for example.
    pub guard: Box<dyn Send + Sync>,
}

/// The messages of one subscription. The stream ends after its first error.
pub type Messages = BoxStream<'static, Result<Message, SubscriptionError>>;

/// Why a subscription has failed, or has not begun. The message names the server.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SubscriptionError {
    /// The server does not accept the user or the password.
    #[error("{0}")]
    LoginRejected(String),
    #[error("{0}")]
    Other(String),
}
