//! The Kubernetes API: HTTP, and the one path that every request for an object takes.
//!
//! [`registry`] decodes, admits, validates and stores objects without knowing their kinds. [`api`] is HTTP: routing,
//! watches, tables, discovery, OpenAPI. `admission` mutates and rejects requests; [`fairness`] decides whose request is
//! next. [`backup`] saves the whole cluster while it runs, and restores it.

mod admission;
pub mod api;
pub mod backup;
mod client; // The control plane's own requests.
mod client_metrics;
pub mod fairness;
pub mod images;
mod node_client; // Requests to node agents.
mod node_verifier; // Verifies the certificates of agents.
pub mod pod_traffic;
pub mod registry;
pub mod resource_metrics;
mod telemetry; // Merges what nodes have recorded.
#[cfg(test)]
mod testing;
mod upstream; // Connections to other servers.
