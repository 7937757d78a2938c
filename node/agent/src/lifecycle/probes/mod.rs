//! Startup, liveness and readiness probes. Hooks send their HTTP requests through the same client.

mod counter; // Success and failure thresholds.
mod grpc; // gRPC's health protocol.
pub mod http_client;
mod prober;
mod slots; // Bounds the probes of a namespace.

pub use prober::{Prober, http_target};
pub use slots::ProbeSlots;
