//! The messages of a Redis channel.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use naru_wasm_engine::{ContainerContext, Message, Messages, SubscriptionError};
use tokio::{io::AsyncBufReadExt as _, time::timeout};

use super::{
    address::RedisAddress,
    resp::{RedisCommand, RedisValue},
    session::RedisSession,
};
use crate::{DatabaseError, error::with_timeout, transport::PING_AFTER};

pub async fn subscribe(
    context: &Arc<ContainerContext>,
    url: &str,
    channel: &str,
) -> Result<Messages, SubscriptionError> {
    let address =
        RedisAddress::parse(url).map_err(|error| SubscriptionError::Other(format!("Redis: {error}")))?;
    let subscribed = with_timeout(async {
        let mut session = RedisSession::connect(context, &context.egress, &address).await?;
        session.exchange(&[RedisCommand::new("SUBSCRIBE").arg(channel)]).await?;
        Ok(session)
    });
    let session = subscribed.await.map_err(|error| error.of_subscription(&address))?;
    let messages = stream::try_unfold(session, |mut session| async move {
        match next_message(&mut session).await {
            Ok(message) => Ok(Some((message, session))),
            Err(error) => Err(error.of_subscription(&session.address)),
        }
    });
    Ok(messages.boxed())
}

async fn next_message(session: &mut RedisSession) -> Result<Message, DatabaseError> {
    use RedisValue::{Array, Bytes};
    loop {
        if timeout(PING_AFTER, session.transport.fill_buf()).await.is_err() {
            with_timeout(session.send(&[RedisCommand::new("PING")])).await?;
        }
        let mut reply = match with_timeout(session.receive(1)).await {
            // A server whose ACL forbids `PING` is alive, too.
            Err(DatabaseError::Server(_)) => continue,
            reply => reply?,
        };
        if let Array(replies) = &mut reply.value
            && let [Array(fields)] = &mut replies[..]
            && let [Bytes(kind), Bytes(channel), Bytes(payload)] = &mut fields[..]
            && kind == b"message"
        {
            let (topic, body) = (String::from_utf8_lossy(channel).into_owned(), std::mem::take(payload));
            return Ok(Message { topic, body, reply_to: None, guard: Box::new(reply.memory) });
        }
    }
}
