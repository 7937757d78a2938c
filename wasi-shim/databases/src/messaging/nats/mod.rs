//! A client for NATS, without JetStream. It connects to one address, and ignores those that the server announces.
//!
//! Specification: <https://docs.nats.io/reference/reference-protocols/nats-protocol>

mod address;
mod client;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod session;
mod subscription;
#[cfg(test)]
mod tests;
mod wire;

pub use address::NatsAddress;
pub use client::NatsClient;
pub use subscription::subscribe;
