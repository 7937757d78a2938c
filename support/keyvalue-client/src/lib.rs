//! The protocol of the cluster's key-value store, and the client with which pods reach it.
//!
//! A pod has one TLS connection to one server. It authenticates once, and its requests are pipelined.
//!
//! **Invariant:** a write is sent again only if it is certain that it was not applied. Not here: the server
//! (`naru-keyvalue`), and anything about Kubernetes or WebAssembly.

mod client;
mod error;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod operation; // Requests, responses and their limits.
mod protocol;
pub mod shared; // Connections, failover and repetition, also for the data store.
pub mod wire;

#[cfg(test)]
mod tests;

pub use client::Client;
pub use error::Error;
pub use operation::{
    Attributes, Entry, KeyPage, Listing, MAX_BATCH_BYTES, MAX_BATCH_KEYS, MAX_KEY_BYTES, MAX_METADATA_BYTES,
    MAX_VALUE_BYTES, Operation, Request, Response, check_store_name,
};
pub use protocol::KeyValueProtocol;
pub use shared::{Access, AccessError};

/// The ALPN name of the protocol, which is served on the API's port.
pub const PROTOCOL: &[u8] = b"naru-keyvalue/1";
/// The audience of the tokens with which pods authenticate.
pub const TOKEN_AUDIENCE: &str = "keyvalue.naru.dev";
