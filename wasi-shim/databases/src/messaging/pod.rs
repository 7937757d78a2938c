//! The broker of a pod without a NATS server. All WebAssembly containers of a pod run in one process.
//!
//! A message that waits counts towards the memory of the container that handles it.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt as _, stream};
use naru_shares::PerNamespace;
use naru_wasm_engine::{ContainerContext, Message, Messages};
use naru_wasm_settings::NATS_URL;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;
use watermelon_proto::Subject;

use super::{
    inbox::{Inbox, no_responders},
    subject,
};
use crate::{
    DatabaseError,
    broker::{self, MAX_MESSAGE},
};

/// The most bytes of one component's messages that are not handled yet.
const MAX_BACKLOG: usize = 2 * MAX_MESSAGE;
/// The bytes of a backlog that a message takes beside its body.
const OVERHEAD: usize = 1024;
/// How long a message waits in a pod without handlers. A service can start before the container that has them.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// By `NAMESPACE/UID` of the pod.
static BROKERS: PerNamespace<PodBroker> = PerNamespace::new();

#[derive(Default)]
pub struct PodBroker {
    pub inbox: Inbox,
    handlers: watch::Sender<Vec<Handler>>,
}

#[derive(Clone)]
struct Handler {
    context: Arc<ContainerContext>,
    /// Without any, it gets all messages, as in `wash dev`.
    patterns: Arc<[Subject]>,
    /// Bounded by `backlog`, which has a permit for each byte.
    queue: mpsc::UnboundedSender<Message>,
    backlog: Arc<Semaphore>,
}

/// The receiving end of a [`Handler`], which it removes when dropped.
struct Subscriber {
    broker: Arc<PodBroker>,
    queue: mpsc::UnboundedReceiver<Message>,
    closing: CancellationToken,
}

impl PodBroker {
    pub fn of(context: &ContainerContext, uid: &str) -> Arc<Self> {
        BROKERS.get_or_insert_with(&format!("{}/{uid}", context.namespace), Self::default)
    }

    pub fn subscribe(
        self: Arc<Self>,
        context: &Arc<ContainerContext>,
        patterns: Vec<Subject>,
        closing: CancellationToken,
    ) -> Messages {
        let (sender, queue) = mpsc::unbounded_channel();
        let backlog = Arc::new(Semaphore::new(MAX_BACKLOG));
        let handler = Handler { context: context.clone(), patterns: patterns.into(), queue: sender, backlog };
        self.handlers.send_modify(|handlers| handlers.push(handler));
        let messages =
            stream::unfold(Subscriber { broker: self, queue, closing }, |mut subscriber| async move {
                let message = subscriber.next().await?;
                Some((Ok(message), subscriber))
            });
        messages.boxed()
    }

    /// Queues a message from the container `sender` for all handlers that subscribe to it, or for none if one lacks capacity.
    pub async fn publish(
        &self,
        sender: &ContainerContext,
        message: Message,
        is_request: bool,
    ) -> Result<(), DatabaseError> {
        if message.topic.starts_with(&self.inbox.prefix) {
            self.inbox.respond(&message.topic.clone(), Ok(message));
            return Ok(());
        }
        let handlers = self.handlers_of(&message.topic).await?;
        if handlers.is_empty() {
            if is_request {
                return Err(no_responders());
            }
            let topic = &message.topic;
            sender.warn(
                "MessageDropped",
                format!("nothing in the pod subscribes to {topic:.200}, and {NATS_URL} names no server"),
            );
        }
        let copies = handlers.iter().map(|handler| handler.admit(&message)).collect::<Result<Vec<_>, _>>()?;
        for (handler, copy) in handlers.iter().zip(copies) {
            handler
                .queue
                .send(copy)
                .map_err(|_| DatabaseError::Connection("the handler has stopped".into()))?;
        }
        Ok(())
    }

    async fn handlers_of(&self, topic: &str) -> Result<Vec<Handler>, DatabaseError> {
        let mut all = self.handlers.subscribe();
        if all.borrow().is_empty() {
            let started = all.wait_for(|all| all.iter().any(|handler| handler.wants(topic)));
            let _ = tokio::time::timeout(START_TIMEOUT, started).await;
        }
        let all = all.borrow();
        if all.is_empty() {
            return Err(DatabaseError::Connection(format!(
                "no handler runs here: add one, or name a server in the secret {NATS_URL}"
            )));
        }
        Ok(all.iter().filter(|handler| handler.wants(topic)).cloned().collect())
    }
}

impl Handler {
    fn wants(&self, topic: &str) -> bool {
        self.patterns.is_empty()
            || self.patterns.iter().any(|pattern| subject::matches(pattern.as_str(), topic))
    }

    /// A copy that has its place in the backlog, and keeps the handler's container from exiting.
    fn admit(&self, message: &Message) -> Result<Message, DatabaseError> {
        let place = self.backlog.clone().try_acquire_many_owned((message.body.len() + OVERHEAD) as u32);
        let place = place
            .map_err(|_| DatabaseError::Limit("the handler's queue is full: send more slowly".into()))?;
        let copy = broker::counted(
            &self.context,
            message.topic.clone(),
            message.body.clone(),
            message.reply_to.clone(),
        )?;
        Ok(Message { guard: Box::new((copy.guard, place, self.context.pod_messages.token())), ..copy })
    }
}

impl Subscriber {
    async fn next(&mut self) -> Option<Message> {
        if let Some(message) = self.closing.run_until_cancelled(self.queue.recv()).await {
            return message;
        }
        self.queue.close();
        self.queue.recv().await
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.queue.close();
        self.broker.handlers.send_modify(|handlers| handlers.retain(|handler| !handler.queue.is_closed()));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::testing::{Fixture, assert_contains};

    fn message(size: usize) -> Message {
        Message { topic: "a.b".into(), body: vec![0; size], reply_to: None, guard: Box::new(()) }
    }

    fn subscribe(fixture: &Fixture, uid: &str, patterns: &str, closing: &CancellationToken) -> Messages {
        PodBroker::of(&fixture.context, uid).subscribe(
            &fixture.context,
            subject::patterns(patterns).unwrap(),
            closing.clone(),
        )
    }

    #[tokio::test]
    async fn a_message_reaches_each_matching_handler_of_its_pod_once() {
        let (fixture, closing) = (Fixture::new(), CancellationToken::new());
        let handlers = [("web", "a.*, a.b", 1), ("web", "", 1), ("web", "c", 0), ("other", "", 0)]
            .map(|(uid, patterns, expected)| (subscribe(&fixture, uid, patterns, &closing), expected));
        PodBroker::of(&fixture.context, "web").publish(&fixture.context, message(1), false).await.unwrap();
        assert_eq!(fixture.context.pod_messages.len(), 2);
        closing.cancel();
        for (messages, expected) in handlers {
            assert_eq!(messages.count().await, expected);
        }
    }

    #[tokio::test]
    async fn a_message_waits_for_the_first_handler_and_a_backlog_is_bounded() {
        let (service, handler) = (Fixture::new(), Fixture::new());
        let broker = PodBroker::of(&service.context, "late");
        let publish = || broker.publish(&service.context, message(5 << 20), false);
        let mut early = Box::pin(publish());
        assert!((&mut early).now_or_never().is_none());
        let messages = subscribe(&handler, "late", "a.b", &CancellationToken::new());
        early.await.unwrap();
        assert_contains(&publish().await.unwrap_err().to_string(), "memory limit");
        drop(messages);
        assert_eq!((handler.context.memory.used(), handler.context.pod_messages.len()), (0, 0));
    }
}
