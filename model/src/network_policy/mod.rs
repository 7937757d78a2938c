//! Decides which connections NetworkPolicies allow. Pure.
//!
//! [`Cluster::compile`] turns policies, and the pods and namespaces that they select, into named [`Part`]s of a
//! [`PolicyTable`], which decides whether a connection is allowed. Agents compile the table; runtimes enforce it, in
//! their own process and as nftables rules.
//!
//! **Invariant:** WebAssembly and Linux containers get the same decisions, as both come from one table. Not here:
//! connections that begin or end at the pod's own node, and reply packets of allowed
//! connections.
//!
//! Specification: <https://kubernetes.io/docs/concepts/services-networking/network-policies/>

mod addresses; // Sets of addresses.
mod budget; // The limits of a namespace.
mod compile; // Compiles API objects into the table.
mod table; // The compiled policies.
mod tenants; // The default rules of tenants' pods.
#[cfg(test)]
mod tests;

pub use addresses::{AddressRange, AddressSet, is_public};
pub use budget::{MAX_CHAIN_ENTRIES, MAX_RANGES, MAX_RULES};
pub use compile::{Cluster, Compiled, Key, Labels, Names, NodeAddresses, Pod, PodTemplate};
pub use table::{Part, PodRules, PolicyTable, PortRange, Protocol, Rule, pod_part, with_twin};
