//! The server side that the guests' key-value store and data store share: a Raft group that starts on first use, the
//! connections of pods, and the quotas and memory budgets of namespaces.
//!
//! Not here: the requests of either store (`naru-keyvalue`, `naru-data`), and replication (`naru-store`).

mod budget; // The memory of a namespace's requests.
mod group; // Starts a Raft group on first use.
mod namespaces; // Their quotas, and the tokens of their pods.
mod owners; // The objects with which data is deleted.
mod server; // One connection.

pub use budget::{Budget, Budgets, Permits, SMALL_BYTES};
pub use group::{Group, GroupKind};
pub use namespaces::{NAMESPACES, namespace_uid, pod_tenant, report_usage, verify_token};
pub use owners::{OWNED_STORE_PREFIX, Owners, next_sweep};
pub use server::{Service, serve};
