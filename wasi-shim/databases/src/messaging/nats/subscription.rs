//! The messages of one component's subjects, as a member of a queue group.

use std::{collections::VecDeque, sync::Arc};

use futures::{StreamExt as _, stream};
use naru_wasm_engine::{ContainerContext, Message, Messages, SubscriptionError};
use naru_wasm_settings::NATS_URL;
use tokio_util::sync::CancellationToken;
use watermelon_proto::{QueueGroup, Subject, proto::ClientOp};

use super::{address::NatsAddress, session::NatsSession, wire::Frame};
use crate::{DatabaseError, broker, error::with_timeout};

struct Subscriber {
    session: NatsSession,
    address: NatsAddress,
    /// The subscriptions have the ids from 1 to this.
    count: u64,
    /// More than one only if they arrive before the server's confirmation.
    received: VecDeque<Message>,
    closing: CancellationToken,
    /// The number of the ping that follows the end of the subscriptions.
    last_ping: Option<u64>,
}

pub async fn subscribe(
    context: &Arc<ContainerContext>,
    url: &str,
    patterns: Vec<Subject>,
    group: &str,
    closing: CancellationToken,
) -> Result<Messages, SubscriptionError> {
    let address =
        NatsAddress::parse(url).map_err(|error| SubscriptionError::Other(format!("{NATS_URL}: {error}")))?;
    if patterns.is_empty() {
        return Err(SubscriptionError::Other(
            "a handler needs subjects with NATS: set `subscriptions` in its config".into(),
        ));
    }
    let group = group.replace(char::is_whitespace, "_").parse::<QueueGroup>();
    let group =
        group.map_err(|error| SubscriptionError::Other(format!("the queue group is invalid: {error}")))?;
    let subscribed = with_timeout(async {
        let (session, received) = (NatsSession::connect(context, &address).await?, VecDeque::new());
        let mut subscriber =
            Subscriber { session, address: address.clone(), count: 0, received, closing, last_ping: None };
        subscriber.join(patterns, group).await?;
        Ok(subscriber)
    });
    let subscriber = subscribed.await.map_err(|error| error.of_subscription(&address))?;
    let messages = stream::try_unfold(subscriber, |mut subscriber| async move {
        match subscriber.next().await {
            Ok(message) => Ok(message.map(|message| (message, subscriber))),
            Err(error) => Err(error.of_subscription(&subscriber.address)),
        }
    });
    Ok(messages.boxed())
}

impl Subscriber {
    async fn join(&mut self, patterns: Vec<Subject>, group: QueueGroup) -> Result<(), DatabaseError> {
        for subject in patterns {
            self.count += 1;
            let (id, queue_group) = (self.count.into(), Some(group.clone()));
            self.session.send(&ClientOp::Subscribe { id, subject, queue_group }).await?;
        }
        let ping = self.session.ping().await?;
        while self.session.pongs < ping {
            self.receive().await?;
        }
        Ok(())
    }

    async fn leave(&mut self) -> Result<(), DatabaseError> {
        for id in 1..=self.count {
            self.session.send(&ClientOp::Unsubscribe { id: id.into(), max_messages: None }).await?;
        }
        self.last_ping = Some(self.session.ping().await?);
        Ok(())
    }

    /// `None` after the last message that the server has sent before the subscriber left.
    async fn next(&mut self) -> Result<Option<Message>, DatabaseError> {
        while self.received.is_empty() && self.last_ping.is_none_or(|ping| self.session.pongs < ping) {
            if self.last_ping.is_none()
                && self.closing.run_until_cancelled(self.session.ready()).await.is_none()
            {
                self.leave().await?;
            }
            self.receive().await?;
        }
        Ok(self.received.pop_front())
    }

    async fn receive(&mut self) -> Result<(), DatabaseError> {
        match self.session.receive().await? {
            Frame::Message(_, Ok(message)) => self.received.push_back(message),
            Frame::Message(subject, Err(error)) => {
                broker::report_dropped(&self.session.context, &self.address, &subject, &error);
            }
            Frame::Refused(error) => return Err(error),
            Frame::Info(_) | Frame::Ping | Frame::Pong => {}
        }
        Ok(())
    }
}
