//! The client side that the guests' key-value store and data store share: the wire format, connections and failover.
//!
//! A pod has one TLS connection to one server for each store. It authenticates once, and its requests are pipelined.
//!
//! Not here: the messages of either store (`naru-keyvalue-client`, `naru-data-client`), and the server (`naru-guest-store`).

mod attempts; // The rule for repetitions.
pub mod bounded; // Lists in hostile messages.
mod client; // Failover between servers.
mod connection; // Pipelined requests to one server.
mod payload;
mod protocol;
mod tcp;
mod window; // The bound on requests in flight.
pub mod wire;

pub use attempts::{Attempts, Call};
pub use client::{Access, AccessError, FAILOVER_TIMEOUT, FailoverClient};
pub use connection::{Connection, RESPONSE_TIMEOUT};
pub use payload::Payload;
pub use protocol::{ErrorKind, Protocol, Reply, ServiceError};
pub use tcp::connect_with_small_packets;
pub use window::Window;

/// The audience of the tokens with which pods authenticate.
pub const TOKEN_AUDIENCE: &str = "keyvalue.naru.dev";
