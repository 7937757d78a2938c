//! The messages of a Redis channel.

use std::{sync::Arc, time::Duration};

use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use naru_wasm_engine::{ContainerContext, SubscriptionError};
use naru_wasm_settings::{Broker, MessageTrigger};
use tokio::{io::AsyncBufReadExt as _, time::timeout};

use super::{
    address::RedisAddress,
    resp::{RedisCommand, RedisValue},
    session::RedisSession,
};
use crate::{DatabaseError, error::with_timeout};

/// The time without messages after which the server must respond to a `PING`.
const PING_AFTER: Duration = Duration::from_secs(10);

/// Subscribes to a channel, and returns once the server has confirmed that.
///
/// The stream reads from the socket only while it is polled, so a backlog stays on the server. It ends after its first
/// error.
pub async fn subscribe(
    context: &Arc<ContainerContext>,
    trigger: &MessageTrigger,
) -> Result<BoxStream<'static, Result<Vec<u8>, SubscriptionError>>, SubscriptionError> {
    let MessageTrigger { broker: Broker::Redis { url }, channel, .. } = trigger else {
        return Err(SubscriptionError("this runtime subscribes only to Redis".into()));
    };
    let address =
        RedisAddress::parse(url.expose()).map_err(|error| SubscriptionError(format!("Redis: {error}")))?;
    let subscribed = with_timeout(async {
        let mut session = RedisSession::connect(context, &context.egress, &address).await?;
        session.exchange(&[RedisCommand::new("SUBSCRIBE").arg(channel)]).await?;
        Ok(session)
    });
    let session = subscribed.await.map_err(|error| SubscriptionError(format!("{address}: {error}")))?;
    let messages = stream::try_unfold(session, |mut session| async move {
        match next_message(&mut session).await {
            Ok(message) => Ok(Some((message, session))),
            Err(error) => Err(SubscriptionError(format!("{}: {error}", session.address))),
        }
    });
    Ok(messages.boxed())
}

async fn next_message(session: &mut RedisSession) -> Result<Vec<u8>, DatabaseError> {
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
            && let [Bytes(kind), _channel, Bytes(payload)] = &mut fields[..]
            && kind == b"message"
        {
            return Ok(std::mem::take(payload));
        }
    }
}
