//! The one connection that carries a container's outgoing messages, and the responses to its requests.
//!
//! With a pool, requests could hold all connections while their handlers in the same container wait for one.

use std::{collections::VecDeque, sync::Arc};

use naru_wasm_engine::{ContainerContext, Message};
use tokio::sync::{mpsc, oneshot};
use tokio_util::task::AbortOnDropHandle;
use watermelon_proto::{MessageBase, SubscriptionId, headers::HeaderMap, proto::ClientOp};

use super::{address::NatsAddress, session::NatsSession, wire::Frame};
use crate::{
    DatabaseError, broker,
    error::with_timeout,
    messaging::{inbox::Inbox, subject},
};

/// The most messages that wait to be sent, and the most that wait for their confirmation.
const MAX_PENDING: usize = 256;

pub struct NatsClient {
    pub address: NatsAddress,
    pub inbox: Arc<Inbox>,
    queue: mpsc::Sender<Outgoing>,
    _task: AbortOnDropHandle<Option<()>>,
}

type Confirmation = oneshot::Sender<Result<(), DatabaseError>>;

struct Outgoing {
    message: Message,
    is_request: bool,
    confirmation: Confirmation,
}

/// The state of the task that owns the connection.
struct ConnectionTask {
    inbox: Arc<Inbox>,
    queue: mpsc::Receiver<Outgoing>,
    /// Each with the number of the ping that has followed its message.
    unconfirmed: VecDeque<(u64, Confirmation)>,
    /// Set by the first request: a user who only publishes may lack the permission to subscribe.
    is_inbox_subscribed: bool,
}

impl NatsClient {
    /// It connects for the first message, and for the first after a failure.
    pub fn new(context: &Arc<ContainerContext>, address: NatsAddress) -> Self {
        let ((sender, queue), inbox) = (mpsc::channel(MAX_PENDING), Arc::<Inbox>::default());
        let task = ConnectionTask {
            inbox: inbox.clone(),
            queue,
            unconfirmed: VecDeque::new(),
            is_inbox_subscribed: false,
        };
        let task =
            context.killed.clone().run_until_cancelled_owned(task.run(context.clone(), address.clone()));
        Self { address, inbox, queue: sender, _task: AbortOnDropHandle::new(tokio::spawn(task)) }
    }

    /// Returns when the server has the message.
    pub async fn publish(&self, message: Message, is_request: bool) -> Result<(), DatabaseError> {
        let (confirmation, confirmed) = oneshot::channel();
        with_timeout(async {
            // A failure drops `confirmation`.
            let _ = self.queue.send(Outgoing { message, is_request, confirmation }).await;
            confirmed.await.map_err(|_| {
                DatabaseError::Connection("the connection has failed; the outcome is unknown".into())
            })?
        })
        .await
    }
}

impl ConnectionTask {
    async fn run(mut self, context: Arc<ContainerContext>, address: NatsAddress) {
        while let Some(first) = self.queue.recv().await {
            self.is_inbox_subscribed = false;
            let result = match with_timeout(NatsSession::connect(&context, &address)).await {
                Ok(session) => self.serve(session, first).await,
                Err(error) => {
                    self.unconfirmed.push_back((0, first.confirmation));
                    Err(error)
                }
            };
            if let Err(error) = result {
                self.fail_all(&error.to_string());
            }
        }
    }

    async fn serve(&mut self, mut session: NatsSession, first: Outgoing) -> Result<(), DatabaseError> {
        self.send(&mut session, first).await?;
        loop {
            tokio::select! {
                () = session.ready() => self.receive(&mut session).await?,
                next = self.queue.recv(), if self.unconfirmed.len() < MAX_PENDING => {
                    let Some(next) = next else { return Ok(()) };
                    self.send(&mut session, next).await?;
                }
            }
        }
    }

    async fn send(&mut self, session: &mut NatsSession, outgoing: Outgoing) -> Result<(), DatabaseError> {
        let Outgoing { message, is_request, confirmation } = outgoing;
        let fits = broker::check_size(message.body.len(), session.max_payload);
        // The guest may have given up meanwhile.
        if fits.is_err() || confirmation.is_closed() {
            let _ = confirmation.send(fits);
            return Ok(());
        }
        if is_request && !std::mem::replace(&mut self.is_inbox_subscribed, true) {
            let subject = format!("{}*", self.inbox.prefix).parse().expect("the prefix is a valid subject");
            session
                .send(&ClientOp::Subscribe { id: SubscriptionId::MIN, subject, queue_group: None })
                .await?;
        }
        let message = MessageBase {
            subject: subject::literal(&message.topic)?,
            reply_subject: message.reply_to.as_deref().map(subject::literal).transpose()?,
            headers: HeaderMap::new(),
            payload: message.body.into(),
        };
        session.send(&ClientOp::Publish { message }).await?;
        self.unconfirmed.push_back((session.ping().await?, confirmation));
        Ok(())
    }

    async fn receive(&mut self, session: &mut NatsSession) -> Result<(), DatabaseError> {
        match session.receive().await? {
            Frame::Message(subject, response) => self.inbox.respond(&subject, response),
            Frame::Pong => self.confirm(session.pongs, Ok(())),
            Frame::Refused(error) => {
                // It may be about the inbox. A server ignores a repeated subscription.
                self.is_inbox_subscribed = false;
                self.confirm(session.pongs + 1, Err(error));
            }
            Frame::Info(_) | Frame::Ping => {}
        }
        Ok(())
    }

    fn confirm(&mut self, ping: u64, result: Result<(), DatabaseError>) {
        if let Some((_, confirmation)) = self.unconfirmed.pop_front_if(|(number, _)| *number <= ping) {
            let _ = confirmation.send(result);
        }
    }

    fn fail_all(&mut self, reason: &str) {
        self.inbox.fail_all(reason);
        let queued = std::iter::from_fn(|| self.queue.try_recv().ok()).map(|outgoing| outgoing.confirmation);
        let sent = self.unconfirmed.drain(..).map(|(_, confirmation)| confirmation);
        // Collected first, so that a guest's next attempt gets a new connection, and not this error.
        let failed: Vec<_> = sent.chain(queued.take(MAX_PENDING)).collect();
        for confirmation in failed {
            let _ = confirmation.send(Err(DatabaseError::Connection(reason.to_owned())));
        }
    }
}
