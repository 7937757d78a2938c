//! Connects a message trigger to its broker.

use std::sync::Arc;

use futures::StreamExt as _;
use naru_wasm_engine::{ContainerContext, Messages, SubscriptionError};
use naru_wasm_settings::{Broker, MessageTrigger};
use tokio_util::sync::CancellationToken;

use crate::{messaging, mqtt, redis};

/// Subscribes, and returns once the broker has confirmed that.
///
/// A stream reads from its socket only while it is polled, so a backlog stays on the server. It ends after `closing` is
/// cancelled. That of `wasmcloud:messaging` first yields the messages that are on their way, since no replica has them.
pub async fn subscribe(
    context: &Arc<ContainerContext>,
    trigger: &MessageTrigger,
    closing: CancellationToken,
) -> Result<Messages, SubscriptionError> {
    let messages = match &trigger.broker {
        Broker::Redis { url } => redis::subscribe(context, url.expose(), &trigger.channel).await?,
        Broker::Mqtt(settings) => mqtt::subscribe(context, settings, &trigger.channel).await?,
        Broker::Messaging => return messaging::subscribe(context, trigger, closing).await,
    };
    Ok(messages.take_until(closing.cancelled_owned()).boxed())
}
