//! Requests about the messages of a Queue.

pub mod http;
pub mod sender;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Error, Id, Payload, UnixMillis};

pub const MAX_BODY_BYTES: usize = 128 << 10;
pub const MAX_DELAY: Duration = Duration::from_hours(14 * 24);
/// The limit of a message's content type, trace context and idempotency key.
pub const MAX_HEADER_BYTES: usize = 256;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum QueueOperation {
    /// Responds with [`QueueResponse::Accepted`] once the message is durable. [`Error::NotFound`] without the Queue.
    Send {
        message: Message,
        delay: Duration,
        /// For ten minutes, further messages with this key are accepted and dropped.
        idempotency_key: Option<String>,
    },
    /// Responds with [`QueueResponse::Failed`]: a page of the messages that have used up their attempts.
    Failed { after: Option<Id> },
    /// Gives this failed message, or a batch of all, new attempts. Responds with [`QueueResponse::Count`], which is 0 when none
    /// is left.
    Retry(Option<Id>),
    /// Deletes a batch of messages, and responds as [`QueueOperation::Retry`].
    Purge { only_failed: bool },
    /// Adds a message of a snapshot, unless the queue has one with its id. The Queue need not exist.
    Import(StoredMessage),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    pub id: Id,
    pub body: Payload,
    pub content_type: Option<String>,
    /// The sender's header `traceparent` (W3C Trace Context).
    pub traceparent: Option<String>,
}

/// A message with its state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredMessage {
    pub message: Message,
    /// The name of the schedule whose tick this is.
    pub schedule: Option<String>,
    /// The time at which it was accepted, or that of the tick.
    pub sent: UnixMillis,
    /// The time of the next attempt, or that of the last one if it has failed.
    pub due: UnixMillis,
    /// The number of attempts that have begun.
    pub attempts: u32,
    /// Whether it has used up its attempts.
    pub has_failed: bool,
    /// The outcome of the last attempt, such as `status 500`.
    pub last_error: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum QueueResponse {
    Done,
    /// Has the id of the message, or that of the first one with the same idempotency key.
    Accepted(Id),
    /// Empty after the last page.
    Failed(Vec<StoredMessage>),
    Count(u64),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueSummary {
    pub name: String,
    /// The messages that are neither confirmed nor failed.
    pub backlog: u64,
    pub failed: u64,
}

/// The error for a body of more than [`MAX_BODY_BYTES`].
pub fn body_too_large() -> Error {
    Error::Invalid(format!("a message can have at most {MAX_BODY_BYTES} bytes"))
}

impl QueueOperation {
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self {
            Self::Send { delay, .. } if *delay > MAX_DELAY => {
                Err(Error::Invalid("a message can be delayed by at most 14 days".into()))
            }
            Self::Send { message, idempotency_key, .. } => message.check(&[idempotency_key]),
            Self::Import(stored) => stored.message.check(&[&stored.schedule, &stored.last_error]),
            Self::Failed { .. } | Self::Retry(_) | Self::Purge { .. } => Ok(()),
        }
    }

    pub(crate) fn is_write(&self) -> bool {
        !matches!(self, Self::Failed { .. })
    }

    /// A repeated message may be delivered twice, as any message may.
    pub(crate) fn is_repeatable(&self) -> bool {
        !matches!(self, Self::Retry(_) | Self::Purge { .. })
    }
}

impl Message {
    fn check(&self, other_texts: &[&Option<String>]) -> Result<(), Error> {
        if self.body.len() > MAX_BODY_BYTES {
            return Err(body_too_large());
        }
        let is_valid = |text: &String| text.len() <= MAX_HEADER_BYTES && !text.contains(char::is_control);
        let texts = [&self.content_type, &self.traceparent];
        if texts.iter().chain(other_texts).all(|text| text.as_ref().is_none_or(is_valid)) {
            return Ok(());
        }
        Err(Error::Invalid(format!(
            "a message's headers can have at most {MAX_HEADER_BYTES} bytes each, without control characters"
        )))
    }
}
