//! A Redis or Valkey database as a backend. Keys are its keys, without a prefix.
//!
//! Each operation is one command, so it is atomic and leaves no state in its connection.

use std::sync::Arc;

use bytes::Bytes;
use naru_keyvalue_client::{Error, KeyPage, MAX_BATCH_BYTES, MAX_BATCH_KEYS, Operation, Response};
use naru_wasm_databases::{DatabaseError, RedisClient, RedisCommand, RedisValue};
use naru_wasm_engine::ContainerContext;
use naru_wasm_settings::Secret;

use super::backend::Backend;

/// Takes the new value and, unless the key is to be absent, the expected one. `GET` returns `false` for an absent key.
const COMPARE_AND_SWAP: &str = "if redis.call('GET', KEYS[1]) ~= (ARGV[2] or false) then return 0 end \
                                redis.call('SET', KEYS[1], ARGV[1]) return 1";

pub struct RedisBackend(RedisClient);

impl RedisBackend {
    pub fn new(context: &Arc<ContainerContext>, url: &Secret) -> Result<Self, Error> {
        let client = RedisClient::new(context, context.egress.clone(), url.expose());
        client.map(Self).map_err(|error| Error::Invalid(error.to_string()))
    }
}

#[async_trait::async_trait]
impl Backend for RedisBackend {
    fn name(&self) -> String {
        self.0.to_string()
    }

    async fn execute(&self, operation: Operation) -> Result<Response, Error> {
        // Redis rejects empty batches.
        match &operation {
            Operation::Get(keys) if keys.is_empty() => return Ok(Response::Values(Vec::new())),
            Operation::Delete(keys) if keys.is_empty() => return Ok(Response::Done),
            Operation::Set(pairs) if pairs.is_empty() => return Ok(Response::Done),
            _ => {}
        }
        let mut connection = self.0.connection().await.map_err(store_error)?;
        let reply = match connection.query(&command(&operation)).await {
            Err(DatabaseError::Connection(_) | DatabaseError::OutOfMemory) if operation.is_write() => {
                return Err(Error::OutcomeUnknown);
            }
            reply => reply.map_err(store_error)?,
        };
        match response(&operation, reply.value) {
            Some(Response::Values(values))
                if values.iter().flatten().map(Bytes::len).sum::<usize>() > MAX_BATCH_BYTES =>
            {
                Err(Error::Invalid(format!(
                    "the values exceed the key-value store's limit of {MAX_BATCH_BYTES} bytes in a batch"
                )))
            }
            Some(response) => Ok(response),
            None if operation.is_write() => Err(Error::OutcomeUnknown),
            None => Err(Error::Unavailable(format!("unexpected reply from Redis at {}", self.0))),
        }
    }
}

fn command(operation: &Operation) -> RedisCommand {
    match operation {
        Operation::Get(keys) => RedisCommand::new("MGET").args(keys),
        Operation::Exists(key) => RedisCommand::new("EXISTS").arg(key),
        Operation::List(cursor) => RedisCommand::new("SCAN").args([
            cursor.as_deref().unwrap_or("0"),
            "COUNT",
            &MAX_BATCH_KEYS.to_string(),
        ]),
        Operation::Set(pairs) => {
            pairs.iter().fold(RedisCommand::new("MSET"), |command, (key, value)| command.arg(key).arg(value))
        }
        Operation::Delete(keys) => RedisCommand::new("DEL").args(keys),
        Operation::Increment { key, delta } => RedisCommand::new("INCRBY").arg(key).arg(delta.to_string()),
        Operation::CompareAndSwap { key, expected, value } => {
            RedisCommand::new("EVAL").args([COMPARE_AND_SWAP, "1", key]).arg(value).args(expected)
        }
    }
}

/// `None` if the reply does not match the operation.
fn response(operation: &Operation, reply: RedisValue) -> Option<Response> {
    Some(match (operation, reply) {
        (Operation::Get(_), RedisValue::Array(values)) => {
            Response::Values(values.into_iter().map(|value| bytes(value).map(Bytes::from)).collect())
        }
        (Operation::Exists(_) | Operation::CompareAndSwap { .. }, RedisValue::Integer(count)) => {
            Response::Flag(count > 0)
        }
        (Operation::Set(_), RedisValue::Status(_)) | (Operation::Delete(_), RedisValue::Integer(_)) => {
            Response::Done
        }
        (Operation::Increment { .. }, RedisValue::Integer(value)) => Response::Counter(value),
        (Operation::List(_), RedisValue::Array(page)) => {
            let [cursor, RedisValue::Array(keys)] = <[_; 2]>::try_from(page).ok()? else { return None };
            let cursor: u64 = text(cursor)?.parse().ok()?;
            // Other clients may have written keys that are not text.
            let keys = keys.into_iter().filter_map(text).collect();
            Response::Keys(KeyPage { keys, cursor: (cursor != 0).then(|| cursor.to_string()) })
        }
        _ => return None,
    })
}

fn bytes(value: RedisValue) -> Option<Vec<u8>> {
    if let RedisValue::Bytes(bytes) = value { Some(bytes) } else { None }
}

fn text(value: RedisValue) -> Option<String> {
    String::from_utf8(bytes(value)?).ok()
}

/// The error of an operation that was not applied.
fn store_error(error: DatabaseError) -> Error {
    match error {
        DatabaseError::Server(reply) => rejection(&reply),
        DatabaseError::NotAllowed(_) => Error::Unauthorized(error.to_string()),
        DatabaseError::OutOfMemory => Error::Invalid(error.to_string()),
        _ => Error::Unavailable(error.to_string()),
    }
}

fn rejection(reply: &str) -> Error {
    // The reply to a disabled command repeats its arguments, which must not get into events.
    let reply = reply.split(", with args").next().unwrap_or_default();
    let message = format!("Redis responded: {reply:.500}");
    match reply.split(' ').next() {
        Some("OOM") => Error::QuotaExceeded(message),
        Some("NOAUTH" | "NOPERM") => Error::Unauthorized(message),
        Some("ERR") if reply.contains("not an integer") || reply.contains("overflow") => Error::NotACounter,
        Some("ERR" | "WRONGTYPE") => Error::Invalid(message),
        _ => Error::Unavailable(message),
    }
}
