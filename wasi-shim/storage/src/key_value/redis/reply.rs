//! Redis' replies and errors, in the terms of the key-value store.

use naru_keyvalue_client::{Attributes, Entry, Error, KeyPage, Response};
use naru_wasm_databases::{DatabaseError, RedisValue};

use super::metadata;

pub fn bytes(value: RedisValue) -> Option<Vec<u8>> {
    if let RedisValue::Bytes(bytes) = value { Some(bytes) } else { None }
}

pub fn text(value: RedisValue) -> Option<String> {
    String::from_utf8(bytes(value)?).ok()
}

/// Reads the reply to `SCAN`.
pub fn page(reply: RedisValue) -> Option<KeyPage> {
    let [cursor, RedisValue::Array(keys)] = pair(reply)? else { return None };
    let cursor: u64 = text(cursor)?.parse().ok()?;
    // Other clients may have written keys that are not text.
    let keys = keys.into_iter().filter_map(text).collect();
    Some(KeyPage { keys, cursor: (cursor != 0).then(|| cursor.to_string()) })
}

/// Reads the replies to `GET` and `EXPIRETIME`. `None` if the key is absent.
pub fn entry([stored, expiry]: [RedisValue; 2]) -> Option<Entry> {
    let (metadata, value) = metadata::split(bytes(stored)?);
    // A key without an expiry has -1.
    let expires_at = if let RedisValue::Integer(time) = expiry { u64::try_from(time).ok() } else { None };
    Some(Entry { value: value.into(), attributes: Attributes { expires_at, metadata } })
}

pub fn pair(reply: RedisValue) -> Option<[RedisValue; 2]> {
    items(reply)?.try_into().ok()
}

pub fn items(reply: RedisValue) -> Option<Vec<RedisValue>> {
    if let RedisValue::Array(items) = reply { Some(items) } else { None }
}

pub fn integer(reply: RedisValue) -> Option<i64> {
    if let RedisValue::Integer(number) = reply { Some(number) } else { None }
}

/// Reads the reply to a command that sets or deletes keys.
pub fn done(reply: RedisValue) -> Option<Response> {
    matches!(reply, RedisValue::Status(_) | RedisValue::Integer(_)).then_some(Response::Done)
}

/// The error of an operation that was not applied.
pub fn store_error(error: DatabaseError) -> Error {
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
