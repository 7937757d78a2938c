//! Connects the data store to its clients.
//!
//! Any member accepts a request, from a pod or through the API, and passes it to the group's leader. A member has one
//! connection to the leader for each namespace, which the leader serves like that of a pod. So one budget bounds all requests
//! of a namespace there, and no namespace waits behind another's bytes.
//!
//! So a request costs a round trip between hosts for each hop: from a node without a member to any member, from a follower to the
//! leader, and from the leader to a majority.
//!
//! **Invariant:** [`naru_data_client::Error::Unavailable`] means that a request has had no effect.

mod data;
mod follower_reads; // The one request that needs no leader.
mod forwarder; // The connections to another member that leads.
mod group;
mod orphans; // The rows of deleted namespaces and owners.
mod rate; // The write rate of a namespace.
mod received; // A request and its cost.
mod router; // The current leader.
mod server; // The connections of pods and of other members.
#[cfg(test)]
mod tests;
mod upkeep; // Collection, and the start for Queues.

pub use data::{Admission, Data, DataSettings};
pub use server::DataServer;
