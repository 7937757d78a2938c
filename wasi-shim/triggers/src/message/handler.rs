//! The message trigger: calls a component for each message of a Redis channel.
//!
//! Messages of one channel are handled in order. Redis delivers each at most once, so those published while the connection is
//! down are lost.
//!
//! Specification: <https://spinframework.dev/v3/redis-trigger>

use std::{sync::Arc, time::Duration};

use futures::{StreamExt as _, future::BoxFuture, stream::BoxStream};
use naru_records::{MessagingSystem, Recording, RequestFailure};
use naru_tasks::BackoffSchedule;
use naru_wasm_engine::{
    Admission, ContainerContext, Lease, Metered, ModuleKind, RequestEvent, SubscriptionError, failure_of,
};
use naru_wasm_settings::MessageTrigger;
use tokio::sync::oneshot;
use wasmtime::component::{ComponentType, Lift};

use crate::lifecycle::Lifecycle;

const RECONNECT: BackoffSchedule = BackoffSchedule::new(Duration::from_millis(100), Duration::from_secs(5));

/// Subscribes to a channel.
pub type Subscribe = for<'a> fn(
    &'a Arc<ContainerContext>,
    &'a MessageTrigger,
) -> BoxFuture<'a, Result<Messages, SubscriptionError>>;

type Messages = BoxStream<'static, Result<Vec<u8>, SubscriptionError>>;

#[derive(Debug, Clone, Copy, ComponentType, Lift)]
#[component(enum)]
#[repr(u8)]
#[allow(dead_code, reason = "guests make the values, and we only print them")]
enum HandlerError {
    #[component(name = "success")]
    Success,
    #[component(name = "error")]
    Error,
}

#[derive(Debug, ComponentType, Lift)]
#[component(variant)]
#[allow(dead_code, reason = "guests make the values, and we only print them")]
enum AsyncHandlerError {
    #[component(name = "invalid-address")]
    InvalidAddress,
    #[component(name = "too-many-connections")]
    TooManyConnections,
    #[component(name = "type-error")]
    TypeError,
    #[component(name = "other")]
    Other(String),
}

/// Handles the messages of one subscription until the container stops.
pub async fn run(container: Arc<Lifecycle>, trigger: MessageTrigger, subscribe: Subscribe) {
    let source =
        container.source_of(&trigger.component, ModuleKind::is_message).expect("each trigger has a source");
    let (context, channel, stopping) = (&container.context, &trigger.channel, &container.stopping);
    // No message could wake the pod, so a subscription counts as a request in flight.
    context.network.observe(RequestEvent::Began);
    let mut failures = 0;
    while let Some(subscribed) = stopping.run_until_cancelled(subscribe(context, &trigger)).await {
        let failed = match subscribed {
            Ok(messages) => {
                failures = 0;
                context.log_line(&format!("subscribed to the channel {channel}"));
                receive(&container, source, channel, messages).await.err()
            }
            Err(error) => Some(error),
        };
        if let Some(error) = failed {
            context.warn(
                "SubscriptionFailed",
                format!("no messages from the channel {channel}, retrying: {error}"),
            );
        }
        failures += 1;
        stopping.run_until_cancelled(tokio::time::sleep(RECONNECT.after_failures(failures))).await;
    }
    context.network.observe(RequestEvent::Ended);
}

async fn receive(
    container: &Arc<Lifecycle>,
    source: usize,
    channel: &str,
    mut messages: Messages,
) -> Result<(), SubscriptionError> {
    while let Some(message) = container.stopping.run_until_cancelled(messages.next()).await {
        let message =
            message.ok_or_else(|| SubscriptionError("the server closed the connection".into()))??;
        handle(container.clone(), source, channel, message).await;
    }
    Ok(())
}

/// Calls the guest, and writes its failure to the log and to the message's record.
async fn handle(container: Arc<Lifecycle>, source: usize, channel: &str, message: Vec<u8>) {
    let name = format!("a message of {channel}");
    let record = container
        .context
        .host
        .records()
        .map(|sink| Recording::of_message(sink.clone(), MessagingSystem::Redis, channel));
    let mut lease = match container.sources[source].lease(Admission::Queued).await {
        Ok(lease) => lease,
        Err(error) => {
            container.context.log_line_for(record.as_ref(), &format!("{name} was dropped: {error}"));
            return end(record, Some(RequestFailure::new("overloaded", &error.to_string(), "")));
        }
    };
    lease.admit(record.as_ref());
    let (run, (running, finished)) = (lease.run(), oneshot::channel::<()>());
    let guest = async move {
        let source = &container.sources[source];
        let result = container.killed.run_until_cancelled(call(&mut lease, source.kind, message)).await;
        lease.store.data().record_usage(record.as_ref());
        let failure = match result {
            Some(Ok(Ok(()))) => {
                source.release(lease);
                None
            }
            Some(Ok(Err(error))) => {
                container
                    .context
                    .log_line_for(record.as_ref(), &format!("{name}: the guest failed: {error:.1000}"));
                Some(RequestFailure::new("guest_error", &error, ""))
            }
            Some(Err(error)) => {
                container.report(&error, |text| {
                    container.context.log_line_for(record.as_ref(), &format!("{name}: {text}"));
                });
                Some(failure_of(&error))
            }
            None => Some(RequestFailure::new("killed", "the container was stopped", "")),
        };
        end(record, failure);
        drop(running);
    };
    run.clone().spawn(Metered::new(run, Box::pin(guest)));
    let _ = finished.await;
}

fn end(record: Option<Arc<Recording>>, failure: Option<RequestFailure>) {
    let Some(record) = record else { return };
    if let Some(failure) = failure {
        record.fail(failure);
    }
    record.end();
}

async fn call(lease: &mut Lease, kind: ModuleKind, message: Vec<u8>) -> wasmtime::Result<Result<(), String>> {
    if kind == ModuleKind::AsyncRedis {
        let (result,): (Result<(), AsyncHandlerError>,) = lease.call(kind, (message,)).await?;
        Ok(result.map_err(|error| format!("{error:?}")))
    } else {
        let (result,): (Result<(), HandlerError>,) = lease.call(kind, (message,)).await?;
        Ok(result.map_err(|error| format!("{error:?}")))
    }
}
