//! A client for Redis and Valkey, and Spin's interfaces to it.
//!
//! The `redis` crate buffers and expands a whole reply before its size can be checked, so replies are parsed here.

mod address;
mod capability;
mod client;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod resp;
mod session;
mod subscription;
#[cfg(test)]
mod tests;

pub use address::RedisAddress;
pub use capability::Redis;
pub use client::{RedisClient, RedisConnection};
pub use resp::{RedisCommand, RedisReply, RedisValue};
pub use session::RedisSession;
pub use subscription::subscribe;
