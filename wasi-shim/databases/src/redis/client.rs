//! Pooled connections to one Redis server, with timeouts and events.

use std::{fmt, sync::Arc};

use naru_wasm_engine::{ContainerContext, Egress};

use super::{
    address::RedisAddress,
    resp::{RedisCommand, RedisReply, RedisValue},
    session::RedisSession,
};
use crate::{
    DatabaseError,
    error::with_timeout,
    pool::{Pool, Pooled},
};

/// A client of one server. It is displayed as `host:port`.
pub struct RedisClient {
    pub(super) pool: Arc<Pool<RedisSession>>,
    pub(super) egress: Arc<Egress>,
    pub(super) address: RedisAddress,
}

/// A connection in exclusive use. It is reused afterwards, unless a command changed its state or did not finish.
pub struct RedisConnection(Pooled<RedisSession>);

impl RedisClient {
    /// A client with a pool of its own. It does not connect yet.
    pub fn new(
        context: &Arc<ContainerContext>,
        egress: Arc<Egress>,
        url: &str,
    ) -> Result<Self, DatabaseError> {
        Ok(Self { pool: Arc::new(Pool::new(context)), egress, address: RedisAddress::parse(url)? })
    }

    pub async fn connection(&self) -> Result<RedisConnection, DatabaseError> {
        let Self { pool, egress, address } = self;
        // An idle connection may come from a component with other rights.
        egress.check(address.scheme(), &address.host, address.port)?;
        let connect = || RedisSession::connect(&pool.context, egress, address);
        let session = pool.acquire(|idle| idle.address == *address, connect).await;
        session.map(RedisConnection).map_err(|error| error.reported(&pool.context, address))
    }

    /// Runs a command on any connection.
    pub async fn query(&self, command: &RedisCommand) -> Result<RedisReply, DatabaseError> {
        self.connection().await?.query(command).await
    }
}

impl fmt::Display for RedisClient {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", self.address.host, self.address.port)
    }
}

impl RedisConnection {
    pub async fn query(&mut self, command: &RedisCommand) -> Result<RedisReply, DatabaseError> {
        let mut reply = self.pipeline(std::slice::from_ref(command)).await?;
        if let RedisValue::Array(values) = &mut reply.value {
            reply.value = values.pop().expect("each command has a reply");
        }
        Ok(reply)
    }

    /// Sends all commands at once. Returns an array of their replies, or the first error among them.
    pub async fn pipeline(&mut self, commands: &[RedisCommand]) -> Result<RedisReply, DatabaseError> {
        let reply = with_timeout(self.0.exchange(commands)).await;
        reply.map_err(|error| error.reported(&self.0.context, &self.0.address))
    }
}
