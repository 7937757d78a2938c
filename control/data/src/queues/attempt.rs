//! The steps of an attempt that wait: for capacity and a pod before the claim, and for the handler after it.

use std::sync::Arc;

use futures::FutureExt as _;
use naru_data_client::Error;
use naru_shares::Permit;
use naru_store::Key;

use super::{
    context::{Context, MIN_DELIVERY_BYTES},
    layout::{Claim, Content, MessageState, QueueView},
    step::Settings,
};
use crate::{
    consumers::{Consumer, Delivery, DeliveryOutcome},
    rows::blocking,
};

/// A waiting message that can be delivered as soon as it is claimed.
pub struct Prepared {
    pub state: MessageState,
    consumer: Consumer,
    permit: Permit,
}

/// Waits until the first of the `due` messages can be delivered, and adds those for which there is capacity at once.
///
/// # Errors
/// The reason for which the target has no ready pod.
pub async fn prepare(
    context: Arc<Context>,
    key: Key,
    settings: Arc<Settings>,
    due: Vec<MessageState>,
) -> Result<Vec<Prepared>, String> {
    let share = context.bytes_in_flight.share(key.namespace());
    let mut prepared = Vec::new();
    for state in due {
        // Unlike `try_take`, this does not pass the namespace's other queues.
        let permit = share.take(state.body_bytes.max(MIN_DELIVERY_BYTES).into());
        let permit = if prepared.is_empty() { Some(permit.await) } else { permit.now_or_never() };
        let Some(permit) = permit else { break };
        let consumer = context.consumers.choose(key.namespace(), &settings.spec.target).await;
        let consumer = consumer.map_err(|error| error.to_string())?;
        prepared.push(Prepared { state, consumer, permit });
    }
    Ok(prepared)
}

/// Delivers a message whose claim is durable.
pub async fn deliver(
    context: Arc<Context>,
    key: Key,
    settings: Arc<Settings>,
    view: Arc<QueueView>,
    prepared: Prepared,
    claim: Claim,
) -> (Claim, DeliveryOutcome) {
    let Ok(Some(Content { message, schedule, sent })) = content(view, &claim.state).await else {
        return (claim, DeliveryOutcome::Failed("the data store cannot read the message".into()));
    };
    let delivery = Delivery {
        namespace: key.namespace().into(),
        queue: key.name().into(),
        service: settings.spec.target.service.clone(),
        path: settings.path.clone(),
        message,
        schedule,
        sent,
        attempt: claim.state.attempts,
        timeout: settings.timeout,
    };
    let outcome = context.consumers.deliver(&prepared.consumer, delivery).await;
    drop(prepared.permit);
    (claim, outcome)
}

/// Consumes the view, which would keep the store from reusing pages for as long as the handler runs.
async fn content(view: Arc<QueueView>, state: &MessageState) -> Result<Option<Content>, Error> {
    let id = state.id;
    if state.body_bytes <= MIN_DELIVERY_BYTES {
        view.content(id)
    } else {
        blocking(move || view.content(id)).await
    }
}
