//! Calls a guest's handler for one message.
//!
//! Specifications: <https://spinframework.dev/v3/redis-trigger>, <https://github.com/spinframework/spin-trigger-mqtt>,
//! <https://github.com/wasmCloud/wasmCloud/tree/main/wit/messaging>

use std::{sync::Arc, time::Duration};

use naru_records::{MessagingSystem, Recording, RequestFailure};
use naru_wasm_engine::{
    Admission, InstanceSource, Lease, Message, Metered, ModuleKind, NoInstance, failure_of,
};
use tokio::sync::oneshot;
use wasmtime::component::{ComponentType, Lift, Lower};

use crate::lifecycle::Lifecycle;

/// The delay before a message that got no instance queues again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, ComponentType, Lift)]
#[component(enum)]
#[repr(u8)]
#[allow(dead_code, reason = "guests make the values, and we only print them")]
enum RedisError {
    #[component(name = "success")]
    Success,
    #[component(name = "error")]
    Error,
}

#[derive(Debug, ComponentType, Lift)]
#[component(variant)]
#[allow(dead_code, reason = "guests make the values, and we only print them")]
enum AsyncRedisError {
    #[component(name = "invalid-address")]
    InvalidAddress,
    #[component(name = "too-many-connections")]
    TooManyConnections,
    #[component(name = "type-error")]
    TypeError,
    #[component(name = "other")]
    Other(String),
}

#[derive(ComponentType, Lift)]
#[component(variant)]
enum MqttError {
    #[component(name = "other")]
    Other(String),
}

#[derive(ComponentType, Lower)]
#[component(record)]
struct MqttMetadata {
    topic: String,
}

#[derive(ComponentType, Lower)]
#[component(record)]
struct BrokerMessage {
    subject: String,
    body: Vec<u8>,
    #[component(name = "reply-to")]
    reply_to: Option<String>,
}

/// Calls the guest, and writes its failure to the log and to the message's record.
pub async fn handle(container: Arc<Lifecycle>, source: usize, system: MessagingSystem, message: Message) {
    let name = format!("a message of {:.200}", message.topic);
    let record = container
        .context
        .host
        .records()
        .map(|sink| Recording::of_message(sink.clone(), system, &message.topic));
    // The sender of a request may be a guest of this container, which holds its memory until it has the response.
    let admission = Admission::at_depth(message.reply_to.is_some().into());
    let leased = container.killed.run_until_cancelled(instance(&container.sources[source], admission)).await;
    let Some(leased) = leased else { return end(record, Some(killed())) };
    let mut lease = match leased {
        Ok(lease) => lease,
        Err(error) => {
            let text = format!("{name} was dropped: {error}");
            container.context.log_line_for(record.as_ref(), &text);
            container.context.warn("MessageDropped", text);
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
            None => Some(killed()),
        };
        end(record, failure);
        drop(running);
    };
    run.clone().spawn(Metered::new(run, Box::pin(guest)));
    let _ = finished.await;
}

/// Waits beyond the queue's timeout while the component's other messages take the capacity.
async fn instance(source: &InstanceSource, admission: Admission) -> Result<Lease, NoInstance> {
    loop {
        match source.lease(admission).await {
            Err(_) if source.count() > 0 => {}
            leased => return leased,
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

fn killed() -> RequestFailure {
    RequestFailure::new("killed", "the container was stopped", "")
}

fn end(record: Option<Arc<Recording>>, failure: Option<RequestFailure>) {
    let Some(record) = record else { return };
    if let Some(failure) = failure {
        record.fail(failure);
    }
    record.end();
}

async fn call(lease: &mut Lease, kind: ModuleKind, message: Message) -> wasmtime::Result<Result<(), String>> {
    let Message { topic, body, reply_to, guard: _guard } = message;
    Ok(match kind {
        ModuleKind::Messaging => {
            let (result,): (Result<(), String>,) =
                lease.call(kind, (BrokerMessage { subject: topic, body, reply_to },)).await?;
            result
        }
        // From version 3 on, the function is `async`, under the same name. wasmtime calls both alike.
        ModuleKind::Mqtt => {
            let (result,): (Result<(), MqttError>,) =
                lease.call(kind, (body, MqttMetadata { topic })).await?;
            result.map_err(|MqttError::Other(text)| text)
        }
        ModuleKind::AsyncRedis => {
            let (result,): (Result<(), AsyncRedisError>,) = lease.call(kind, (body,)).await?;
            result.map_err(|error| format!("{error:?}"))
        }
        _ => {
            let (result,): (Result<(), RedisError>,) = lease.call(kind, (body,)).await?;
            result.map_err(|error| format!("{error:?}"))
        }
    })
}
