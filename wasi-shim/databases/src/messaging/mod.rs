//! `wasmcloud:messaging` 0.2: within the pod, or through a NATS server. Both deliver a message at most once.
//!
//! Specification: <https://github.com/wasmCloud/wasmCloud/tree/main/wit/messaging>

mod capability;
mod inbox;
mod nats;
mod pod;
mod subject;

use std::sync::Arc;

pub use capability::Messaging;
use naru_wasm_engine::{ContainerContext, Messages, SubscriptionError};
use naru_wasm_settings::{MessageTrigger, MessagingBackend};
#[cfg(any(test, fuzzing))]
pub use nats::fuzzing::nats_frames;
use tokio_util::sync::CancellationToken;

/// Subscribes a handler at the container's backend. Within the pod, this never waits.
pub async fn subscribe(
    context: &Arc<ContainerContext>,
    trigger: &MessageTrigger,
    closing: CancellationToken,
) -> Result<Messages, SubscriptionError> {
    let patterns =
        subject::patterns(&trigger.channel).map_err(|error| SubscriptionError::Other(error.to_string()))?;
    match &context.settings.messaging {
        MessagingBackend::Pod { uid } => {
            Ok(pod::PodBroker::of(context, uid).subscribe(context, patterns, closing))
        }
        MessagingBackend::Nats { url, application } => {
            let group = format!("naru.{}.{application}.{}", context.namespace, trigger.component);
            nats::subscribe(context, url.expose(), patterns, &group, closing).await
        }
    }
}
