//! A Redis or Valkey database as a backend. Keys are its keys, without a prefix.
//!
//! Each write is one command, so it is atomic and leaves no state in its connection.

mod metadata; // Its place in a value.
mod reply;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use naru_keyvalue_client::{
    Entry, Error, Listing, MAX_BATCH_BYTES, MAX_BATCH_KEYS, MAX_KEY_BYTES, Operation, Response,
};
use naru_wasm_databases::{DatabaseError, RedisClient, RedisCommand, RedisValue};
use naru_wasm_engine::ContainerContext;
use naru_wasm_settings::Secret;
use tokio::time::timeout;

use self::{
    metadata::{MAX_HEADER_BYTES, join, script, split},
    reply::store_error,
};
use super::backend::Backend;

/// Takes the new value in its stored form and, unless the key is to be absent, the expected value.
const COMPARE_AND_SWAP: &str = "local _, value = split(redis.call('GET', KEYS[1])) \
    if value ~= (ARGV[2] or false) then return 0 end \
    redis.call('SET', KEYS[1], ARGV[1]) return 1";
/// Takes the header off for `INCRBY`, and returns the sum as text: Lua's numbers have only 53 bits.
const INCREMENT: &str = "local header, value = split(redis.call('GET', KEYS[1])) \
    if header ~= '' then redis.call('SET', KEYS[1], value, 'KEEPTTL') end \
    local result = redis.pcall('INCRBY', KEYS[1], ARGV[1]) \
    value = redis.call('GET', KEYS[1]) \
    if header ~= '' then redis.call('SET', KEYS[1], header .. value, 'KEEPTTL') end \
    return type(result) == 'table' and result or value";
const GET_ENTRY: &str = "return {redis.call('GET', KEYS[1]), redis.call('EXPIRETIME', KEYS[1])}";
/// As [`GET_ENTRY`] for each key, with only the header of the value. Takes the header's size limit.
const GET_ATTRIBUTES: &str = "local entries = {} \
    for index, key in ipairs(KEYS) do \
      local start, expiry = redis.pcall('GETRANGE', key, 0, ARGV[1]), redis.call('EXPIRETIME', key) \
      entries[index] = {expiry ~= -2 and type(start) == 'string' and (split(start)), expiry} \
    end return entries";
/// The time for one page of a sorted listing, which scans the whole database.
const LISTING_TIMEOUT: Duration = Duration::from_secs(30);

pub struct RedisBackend(RedisClient);

impl RedisBackend {
    pub fn new(context: &Arc<ContainerContext>, url: &Secret) -> Result<Self, Error> {
        let client = RedisClient::new(context, context.egress.clone(), url.expose());
        client.map(Self).map_err(|error| Error::Invalid(error.to_string()))
    }

    /// Runs a command that reads. `parse` returns `None` for an unexpected reply.
    async fn read<T>(&self, command: RedisCommand, parse: fn(RedisValue) -> Option<T>) -> Result<T, Error> {
        let reply = self.0.query(&command).await.map_err(store_error)?;
        parse(reply.value)
            .ok_or_else(|| Error::Unavailable(format!("unexpected reply from Redis at {}", self.0)))
    }

    /// As [`RedisBackend::read`], for a command that writes.
    async fn write<T>(&self, command: RedisCommand, parse: fn(RedisValue) -> Option<T>) -> Result<T, Error> {
        let mut connection = self.0.connection().await.map_err(store_error)?;
        match connection.query(&command).await {
            Ok(reply) => parse(reply.value).ok_or(Error::OutcomeUnknown),
            Err(DatabaseError::Connection(_) | DatabaseError::OutOfMemory) => Err(Error::OutcomeUnknown),
            Err(error) => Err(store_error(error)),
        }
    }

    async fn get(&self, keys: Vec<String>) -> Result<Vec<Option<Bytes>>, Error> {
        let stored = self.read(RedisCommand::new("MGET").args(keys), reply::items).await?;
        let value = |stored| reply::bytes(stored).map(|stored| Bytes::from(split(stored).1));
        let values: Vec<_> = stored.into_iter().map(value).collect();
        if values.iter().flatten().map(Bytes::len).sum::<usize>() > MAX_BATCH_BYTES {
            return Err(Error::Invalid(format!(
                "the values exceed the key-value store's limit of {MAX_BATCH_BYTES} bytes in a batch"
            )));
        }
        Ok(values)
    }

    async fn increment(&self, key: &str, delta: i64) -> Result<i64, Error> {
        let delta = delta.to_string();
        let result = self.write(RedisCommand::new("INCRBY").arg(key).arg(&delta), reply::integer).await;
        if result != Err(Error::NotACounter) {
            return result;
        }
        // The value may be a counter with metadata.
        let command = script(INCREMENT).args(["1", key, &delta]);
        match self.write(command, |sum| reply::text(sum)?.parse::<i64>().ok()).await {
            // Plain counters need no permission to run scripts.
            Err(Error::Unauthorized(_)) => Err(Error::NotACounter),
            result => result,
        }
    }

    async fn listing(&self, prefix: &str, cursor: Option<&str>, limit: usize) -> Result<Listing, Error> {
        let too_slow = |_| Error::Invalid(format!("Redis at {} has too many keys to sort them", self.0));
        // One key more shows whether there is another page.
        let scanned = timeout(LISTING_TIMEOUT, self.first_keys(prefix, cursor, limit + 1)).await;
        let mut names = scanned.map_err(too_slow)??;
        let cursor = if names.len() > limit { names.pop_last().and(names.last().cloned()) } else { None };
        let command = script(GET_ATTRIBUTES).arg(names.len().to_string()).args(&names);
        let entries = self.read(command.arg(MAX_HEADER_BYTES.to_string()), reply::items).await?;
        let keys = names.into_iter().zip(entries);
        let keys =
            keys.filter_map(|(name, entry)| Some((name, reply::entry(reply::pair(entry)?)?.attributes)));
        Ok(Listing { keys: keys.collect(), cursor })
    }

    /// The `count` smallest keys that begin with `prefix` and sort `after` a key. Redis keeps its keys in no order.
    async fn first_keys(
        &self,
        prefix: &str,
        after: Option<&str>,
        count: usize,
    ) -> Result<BTreeSet<String>, Error> {
        let pattern: String = prefix.chars().flat_map(|character| ['\\', character]).chain(['*']).collect();
        let (mut first, mut cursor) = (BTreeSet::new(), None::<String>);
        loop {
            let page = self.read(scan(cursor.as_deref()).arg("MATCH").arg(&pattern), reply::page).await?;
            for key in page.keys {
                if key.len() <= MAX_KEY_BYTES && after.is_none_or(|after| key.as_str() > after) {
                    first.insert(key);
                }
                if first.len() > count {
                    first.pop_last();
                }
            }
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(first);
            }
        }
    }
}

#[async_trait::async_trait]
impl Backend for RedisBackend {
    fn name(&self) -> String {
        self.0.to_string()
    }

    async fn execute(&self, operation: Operation) -> Result<Response, Error> {
        Ok(match operation {
            // Redis rejects empty batches.
            Operation::Get(keys) if keys.is_empty() => Response::Values(Vec::new()),
            Operation::Delete(keys) if keys.is_empty() => Response::Done,
            Operation::Set(pairs) if pairs.is_empty() => Response::Done,
            Operation::Get(keys) => Response::Values(self.get(keys).await?),
            Operation::GetEntry(key) => {
                let command = RedisCommand::new("EVAL").args([GET_ENTRY, "1", &key]);
                Response::Entry(reply::entry(self.read(command, reply::pair).await?))
            }
            Operation::Exists(key) => {
                Response::Flag(self.read(RedisCommand::new("EXISTS").arg(key), reply::integer).await? > 0)
            }
            Operation::List(cursor) => Response::Keys(self.read(scan(cursor.as_deref()), reply::page).await?),
            Operation::ListEntries { prefix, cursor, limit } => {
                Response::Listing(Box::pin(self.listing(&prefix, cursor.as_deref(), limit as usize)).await?)
            }
            Operation::Set(pairs) => self.write(set(&pairs), reply::done).await?,
            Operation::SetEntry { key, entry } => self.write(set_entry(&key, &entry), reply::done).await?,
            Operation::Delete(keys) => self.write(RedisCommand::new("DEL").args(keys), reply::done).await?,
            Operation::Increment { key, delta } => Response::Counter(self.increment(&key, delta).await?),
            Operation::CompareAndSwap { key, expected, value } => {
                let command =
                    script(COMPARE_AND_SWAP).arg("1").arg(key).arg(join(None, &value)).args(expected);
                Response::Flag(self.write(command, reply::integer).await? > 0)
            }
        })
    }
}

fn scan(cursor: Option<&str>) -> RedisCommand {
    RedisCommand::new("SCAN").args([cursor.unwrap_or("0"), "COUNT", &MAX_BATCH_KEYS.to_string()])
}

fn set(pairs: &[(String, Bytes)]) -> RedisCommand {
    pairs
        .iter()
        .fold(RedisCommand::new("MSET"), |command, (key, value)| command.arg(key).arg(join(None, value)))
}

/// The command with which this backend would store an entry, in Redis' protocol.
pub fn redis_set_command(key: &str, entry: &Entry) -> Vec<u8> {
    let mut encoded = Vec::new();
    set_entry(key, entry).encode(&mut encoded);
    encoded
}

fn set_entry(key: &str, Entry { value, attributes }: &Entry) -> RedisCommand {
    let command = RedisCommand::new("SET").arg(key).arg(join(attributes.metadata.as_deref(), value));
    match attributes.expires_at {
        // Redis rejects the time 0.
        Some(time) => command.arg("EXAT").arg(time.max(1).to_string()),
        None => command,
    }
}
