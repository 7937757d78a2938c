//! The guests' key-value store: a second Raft group on the members of the control plane.
//!
//! The group starts with its first use. Pods reach it through [`PodServer`], and everybody else through the API server,
//! which calls [`KeyValue`]. **Invariant:** a write whose outcome is unknown is never proposed again.
//!
//! Not here: replication, and applying writes and quotas (`naru-store`); the protocol (`naru-keyvalue-client`).

mod client_clock; // Expiries by the clock of a pod's host.
mod corrections; // Of the expiries that a wrong clock has set.
mod entries; // Batches for exports and restores.
mod error;
mod expiry; // Hides and deletes expired keys.
mod group;
mod key_locks;
mod listing;
mod operations; // Requests as reads and transactions.
mod pod_server; // The connections of pods.
mod service;
mod tenant; // A namespace's keys and quota.
mod upkeep; // The leader's tasks.

#[cfg(test)]
mod tests;

pub use entries::{EntryPage, JsonEntry};
pub use naru_guest_store::OWNED_STORE_PREFIX;
pub use pod_server::PodServer;
pub use service::{KeyValue, StoreList, StoreUsage};
pub use tenant::Tenant;

/// The API group under which RBAC rules name the stores.
pub const API_GROUP: &str = "keyvalue.naru.dev";
