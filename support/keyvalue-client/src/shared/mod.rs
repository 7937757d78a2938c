//! The parts of the client that the protocols of the key-value store and of the data store share.

mod attempts; // The rule for repetitions.
mod client; // Failover between servers.
mod connection; // Pipelined requests to one server.
mod protocol;
mod window; // The bound on requests in flight.

pub use attempts::{Attempts, Call};
pub use client::{Access, AccessError, FAILOVER_TIMEOUT, FailoverClient};
pub use connection::{Connection, RESPONSE_TIMEOUT};
pub use protocol::{ErrorKind, Protocol, Reply, ServiceError};
pub use window::Window;
