//! The ledger of what tenants have used, by the hour (docs/reference/usage.md).
//!
//! The ledger is in the cluster's store, under resources that the API does not serve, so no client can write it. The leader fetches
//! each node's counts over a connection that has verified the node, and takes the sizes of storage from the ResourceQuotas.
//!
//! **Invariants:** a node's batch and its id are stored in one transaction, so no batch counts twice. A tenant whose counts and sizes
//! do not change causes no write.
//!
//! Members of earlier builds store these records without reading them. While one of them leads, nodes keep their counts.
//! Not here: counting (`naru-telemetry`).

mod batches; // Adds the counts of nodes.
mod collector; // The leader's task.
mod records; // The stored form.
mod report;
mod retention;
mod storage; // Follows the sizes of storage.
#[cfg(test)]
mod tests;

pub use collector::UsageCollector;
pub(crate) use report::report;
