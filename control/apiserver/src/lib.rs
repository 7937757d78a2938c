//! The Kubernetes API: HTTP, and the one path that every request for an object takes.
//!
//! [`registry`] decodes, admits, validates and stores objects without knowing their kinds. [`api`] is HTTP: routing,
//! watches, tables, discovery, OpenAPI. `admission` mutates and rejects requests; [`fairness`] decides whose request is
//! next.
//!
//! # Design
//!
//! - This crate does not depend on `naru-kinds`: `naru-plane` hands it the list, so a change to one kind rebuilds little.
//! - Registry and admission have no trait between them. There is one admission chain, a trait would box its futures on every write,
//!   and quotas are written in the object's own transaction. Admission gets the store and the catalog, never the registry.
//! - `images` is the cluster's image store. A namespace's images are entries of it, told apart by their names, and the leader
//!   collects them (docs/concepts/decisions/applications.md). Their limit is an annotation of the Namespace, because a ResourceQuota
//!   would report unused images as used, although they make way for new ones.
//! - The group `telemetry.naru.dev` is not in discovery: tools that list every resource would query all nodes for nothing.
//! - Metrics have no global registry: `naru-plane` makes one, and this crate serves it.
//!
//! Specification: <https://kubernetes.io/docs/reference/using-api/api-concepts/>

mod admission;
pub mod api;
mod client; // The control plane's own requests.
mod client_metrics;
pub mod deliveries;
pub mod deployer; // Runs `naru deploy` for an upload.
pub mod fairness;
pub mod images;
mod node_client; // Requests to node agents.
mod node_verifier; // Verifies the certificates of agents.
pub mod pod_traffic;
pub mod registry;
mod removed_nodes;
pub mod resource_metrics;
mod statuses; // Judges all applications.
mod telemetry; // Merges what nodes have recorded.
#[cfg(test)]
mod testing;
mod upstream; // Connections to other servers.
pub mod usage; // The ledger of what tenants have used.
pub mod volumes; // Exports, imports, moves and backups of applications' volumes.

pub use admission::pod_security::baseline_violations;
