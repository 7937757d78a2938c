//! The interface from the dispatcher of queues to the pods that handle messages.

use std::time::Duration;

use futures::future::BoxFuture;
use naru_application::queue::Target;
use naru_data_client::{UnixMillis, queues::Message};

/// A ready pod behind a Queue's target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Consumer {
    pub node: String,
    pub pod: String,
    pub pod_uid: String,
    /// The pod's port.
    pub port: u16,
}

/// One attempt to deliver a message.
#[derive(Debug, Clone)]
pub struct Delivery {
    pub namespace: String,
    pub queue: String,
    pub service: String,
    pub path: String,
    pub message: Message,
    /// The name of the schedule whose tick this is.
    pub schedule: Option<String>,
    /// The time at which the message was accepted, or that of the tick.
    pub sent: UnixMillis,
    /// Counts from 1.
    pub attempt: u32,
    pub timeout: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeliveryOutcome {
    /// `retry_after` is the response's header `Retry-After`.
    Responded { status: u16, retry_after: Option<Duration> },
    /// The handler may have seen the message, but did not respond in time. Has the reason.
    Failed(String),
    /// The handler has not seen the message, or its pod was deleted meanwhile, so the attempt does not count. Has the reason.
    Unreachable(String),
}

/// Why a target has no pod for a delivery, as a sentence for the Queue's status.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NoConsumerError(pub String);

/// The pods of all Queues' targets.
pub trait Consumers: Send + Sync + 'static {
    /// Chooses one of the target's ready pods in `namespace`, taking them in turn and avoiding those that were just
    /// unreachable. Without one, it wakes the Service and waits for a few seconds.
    fn choose<'a>(
        &'a self,
        namespace: &'a str,
        target: &'a Target,
    ) -> BoxFuture<'a, Result<Consumer, NoConsumerError>>;

    /// Makes the request on the consumer's node. Returns within the delivery's timeout and a second, and within a few seconds
    /// if that node is lost.
    fn deliver<'a>(&'a self, consumer: &'a Consumer, delivery: Delivery) -> BoxFuture<'a, DeliveryOutcome>;
}
