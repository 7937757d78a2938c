//! A client for MQTT 3.1.1, Spin's interfaces to it, and the subscriptions of its trigger.
//!
//! Only the codec is `rumqttc`'s: its client opens its own sockets. Every connection has a new client id and a clean
//! session, so that replicas never disconnect each other, and brokers keep nothing for pods that are gone.
//!
//! Specification: <https://docs.oasis-open.org/mqtt/mqtt/v3.1.1/mqtt-v3.1.1.html>

mod address;
mod capability;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod session;
mod subscription;
#[cfg(test)]
mod tests;
mod wire;

pub use capability::Mqtt;
pub use subscription::subscribe;
