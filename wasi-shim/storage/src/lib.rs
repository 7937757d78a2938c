//! The capabilities with which guests keep data: key-value stores and blobs.
//!
//! Invariant: data that the host holds for a guest counts towards its container's memory limit. Bad input and failures
//! of a backend give the guest the interface's error, and the pod an event.
//!
//! Not here: SQL and Redis' own interfaces (`naru-wasm-databases`), and the cluster's store itself.

mod blobs;
mod host_functions;
mod key_value;
mod memory;

pub use blobs::{Blobstore, s3_marker_key, s3_object_key};
pub use key_value::{KeyValue, redis_set_command};
