//! The limits, spans and events that the clients of MQTT and `wasmcloud:messaging` share.

use std::{fmt::Display, sync::Arc};

use naru_records::{Backend, MessagingSystem};
use naru_wasm_engine::{BackendCall, ContainerContext, MemoryAccount, Message};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::{DatabaseError, Reservation};

/// The largest body of a message, in bytes.
pub const MAX_MESSAGE: usize = 8 << 20;

/// Checks the size of a body against a broker's `limit`. Both are in bytes.
pub fn check_size(size: usize, limit: usize) -> Result<(), DatabaseError> {
    if size > limit {
        return Err(DatabaseError::Limit(format!("a message of {size} bytes exceeds the limit of {limit}")));
    }
    Ok(())
}

/// Counts a message with a body of `size` bytes, and `overhead` more for its topic. Codecs make a copy of both.
pub fn reserve(
    account: &Arc<MemoryAccount>,
    size: usize,
    overhead: usize,
) -> Result<Reservation, DatabaseError> {
    check_size(size, MAX_MESSAGE)?;
    Reservation::new(account, 2 * (size + overhead) + size_of::<Message>()).map_err(|_| {
        DatabaseError::Limit(format!(
            "a message of {size} bytes does not fit in the container's memory limit"
        ))
    })
}

/// A message that counts towards the container's memory.
pub fn counted(
    context: &ContainerContext,
    topic: String,
    body: Vec<u8>,
    reply_to: Option<String>,
) -> Result<Message, DatabaseError> {
    let memory =
        reserve(&context.memory, body.len(), topic.len() + reply_to.as_ref().map_or(0, String::len))?;
    Ok(Message { topic, body, reply_to, guard: Box::new(memory) })
}

/// Discards `length` bytes. Closing the connection instead would lose the messages behind them.
pub async fn skip(reader: &mut (impl AsyncRead + Unpin), length: usize) -> Result<(), DatabaseError> {
    tokio::io::copy(&mut reader.take(length as u64), &mut tokio::io::sink()).await?;
    Ok(())
}

/// Reports a message that has arrived, but that no handler gets.
pub fn report_dropped(context: &ContainerContext, broker: &dyn Display, topic: &str, error: &DatabaseError) {
    let text = format!("{broker}: dropped a message of {topic:.200}: {error}");
    context.log_line(&text);
    context.warn("MessageDropped", text);
}

/// Sends the pod's event for a guest's failed call, and returns its text.
pub fn report(context: &ContainerContext, broker: &dyn Display, error: &DatabaseError) -> String {
    let text = format!("{broker}: {:.500}", error.to_string());
    match error {
        // The egress check has its own event.
        DatabaseError::NotAllowed(_) => {}
        DatabaseError::Server(_) | DatabaseError::Limit(_) => context.warn("MessageDropped", &text),
        _ => context.warn("BrokerUnavailable", &text),
    }
    text
}

pub fn call<'a>(system: MessagingSystem, operation: &'static str, peer: &'a str) -> BackendCall<'a> {
    BackendCall {
        backend: Backend::Broker,
        system: system.name(),
        operation: operation.into(),
        peer,
        statement: None,
    }
}
