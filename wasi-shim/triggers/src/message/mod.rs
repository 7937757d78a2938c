//! The message trigger: calls a component for each message of Redis, MQTT or `wasmcloud:messaging`.
//!
//! No message is handled twice, also if its handler fails. Those that are published while a connection is down are lost.
//! While a pod is replaced, both pods get each message of Redis and MQTT, and the old one's backlog is lost.
//!
//! Not here: the brokers' protocols. [`Subscribe`] hides them.

mod handler; // Calls the guest.

use std::{sync::Arc, time::Duration};

use futures::{TryStreamExt as _, future::BoxFuture};
use naru_records::{MessagingSystem, SubscriptionState};
use naru_tasks::BackoffSchedule;
use naru_wasm_engine::{ContainerContext, Messages, ModuleKind, RequestEvent, SubscriptionError};
use naru_wasm_settings::{Broker, MessageTrigger};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::lifecycle::Lifecycle;

const MAX_DELAY: Duration = Duration::from_secs(5);
const RECONNECT: BackoffSchedule = BackoffSchedule::new(Duration::from_millis(100), MAX_DELAY);
/// The most messages that a handler of `wasmcloud:messaging` has at once, as in wasmCloud. Spin's have one, in order.
const MAX_IN_FLIGHT: usize = 32;

/// Subscribes to a trigger's messages. Their stream ends after the token is cancelled.
pub type Subscribe = for<'a> fn(
    &'a Arc<ContainerContext>,
    &'a MessageTrigger,
    CancellationToken,
) -> BoxFuture<'a, Result<Messages, SubscriptionError>>;

struct Subscription {
    container: Arc<Lifecycle>,
    trigger: MessageTrigger,
    system: MessagingSystem,
    /// The index of the handler's instance source.
    source: usize,
    /// A permit for each message that may be in flight.
    in_flight: Arc<Semaphore>,
    closing: CancellationToken,
}

/// The state of each of a container's subscriptions to servers. Locked while a change is reported, to keep the order.
struct States(Mutex<Vec<SubscriptionState>>);

/// The name of the handler that a broker's messages need, and the test for its export.
pub fn handler_for(broker: &Broker) -> (&'static str, fn(ModuleKind) -> bool) {
    match broker {
        Broker::Redis { .. } => ("Redis", ModuleKind::is_redis),
        Broker::Mqtt(_) => ("MQTT", ModuleKind::is_mqtt),
        Broker::Messaging => ("wasmcloud:messaging", ModuleKind::is_messaging),
    }
}

/// Handles messages until the container stops. Subscriptions within the pod exist when this returns, and so before the
/// first request.
pub async fn start(
    container: &Arc<Lifecycle>,
    triggers: Vec<MessageTrigger>,
    subscribe: Subscribe,
) -> Result<(), SubscriptionError> {
    let (within_pod, to_servers): (Vec<_>, Vec<_>) = triggers
        .into_iter()
        .map(|trigger| Subscription::new(container, trigger))
        .partition(|subscription| subscription.system == MessagingSystem::Pod);
    for subscription in within_pod {
        let messages =
            subscribe(&container.context, &subscription.trigger, subscription.closing.clone()).await?;
        container.message_tasks.spawn(async move { subscription.receive(messages).await });
    }
    let states = Arc::new(States(Mutex::new(vec![SubscriptionState::Pending; to_servers.len()])));
    for (index, subscription) in to_servers.into_iter().enumerate() {
        let (states, context) = (states.clone(), container.context.clone());
        container
            .message_tasks
            .spawn(subscription.maintain(subscribe, move |state| states.set(&context, index, state)));
    }
    Ok(())
}

impl Subscription {
    fn new(container: &Arc<Lifecycle>, trigger: MessageTrigger) -> Self {
        let system = match trigger.broker {
            Broker::Redis { .. } => MessagingSystem::Redis,
            Broker::Mqtt(_) => MessagingSystem::Mqtt,
            Broker::Messaging if trigger.is_within_pod(&container.context.settings.messaging) => {
                MessagingSystem::Pod
            }
            Broker::Messaging => MessagingSystem::Nats,
        };
        // The last requests of a stopping container may still need its handlers of `wasmcloud:messaging`.
        let (in_flight, closing) = match trigger.broker {
            Broker::Messaging => (MAX_IN_FLIGHT, container.drained.clone()),
            _ => (1, container.stopping.clone()),
        };
        let (_, is_handler) = handler_for(&trigger.broker);
        let source = container.source_of(&trigger.component, is_handler).expect("each trigger has a source");
        let in_flight = Arc::new(Semaphore::new(in_flight));
        Self { container: container.clone(), trigger, system, source, in_flight, closing }
    }

    /// Subscribes to a server, and again after each failure.
    async fn maintain(self, subscribe: Subscribe, report: impl Fn(SubscriptionState)) {
        if !self.container.prepared().await {
            return;
        }
        let (context, closing) = (&self.container.context, &self.closing);
        let MessageTrigger { component, channel, .. } = &self.trigger;
        // No message could wake the pod, so a subscription counts as a request in flight.
        context.network.observe(RequestEvent::Began);
        let (mut failures, mut logged) = (0_u32, String::new());
        while let Some(subscribed) =
            closing.run_until_cancelled(subscribe(context, &self.trigger, closing.clone())).await
        {
            let started_at = Instant::now();
            let result = match subscribed {
                Ok(messages) => {
                    logged.clear();
                    context.log_line(&format!("subscribed to {channel:.200}"));
                    report(SubscriptionState::Active);
                    self.receive(messages).await
                }
                Err(error) => Err(error),
            };
            let Err(error) = result else { break };
            let text =
                format!("the component \"{component:.200}\" gets no messages: {:.500}", error.to_string());
            context.warn("SubscriptionFailed", &text);
            if text != logged {
                context.log_line(&text);
                logged.clone_from(&text);
            }
            report(match error {
                SubscriptionError::LoginRejected(_) => SubscriptionState::LoginRejected(text),
                SubscriptionError::Other(_) => SubscriptionState::Failed(text),
            });
            failures = if started_at.elapsed() > MAX_DELAY { 1 } else { failures.saturating_add(1) };
            closing.run_until_cancelled(tokio::time::sleep(RECONNECT.after_failures(failures))).await;
        }
        context.network.observe(RequestEvent::Ended);
    }

    /// Starts a handler for each message, until the stream ends or the container is killed.
    async fn receive(&self, mut messages: Messages) -> Result<(), SubscriptionError> {
        let container = &self.container;
        let all = async {
            while let Ok(permit) = self.in_flight.clone().acquire_owned().await
                && let Some(message) = messages.try_next().await?
            {
                let handled = handler::handle(container.clone(), self.source, self.system, message);
                container.message_tasks.spawn(async move {
                    handled.await;
                    drop(permit);
                });
            }
            Ok::<_, SubscriptionError>(())
        };
        container.killed.run_until_cancelled(all).await.unwrap_or(Ok(()))
    }
}

impl States {
    /// Changes one state, and reports the worst of all.
    fn set(&self, context: &ContainerContext, index: usize, state: SubscriptionState) {
        let mut states = self.0.lock();
        states[index] = state;
        if let Some((sink, worst)) = context.host.records().zip(states.iter().max()) {
            sink.record_subscriptions(worst.clone());
        }
    }
}
