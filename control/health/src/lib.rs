//! Judges the health of applications and hosts, and decides which alerts are due.
//!
//! `naru status`, the API server and the leader call the same functions, so the command, the console and the webhook cannot
//! disagree. Problems are derived from the state of objects, never from events, which tenants can write.
//!
//! **Invariant:** no I/O and no clock.
//! Not here: reading the objects and calling the webhook (`control/plane`, `cli`).

mod claim; // Data that is not replicated.
mod history; // Restore points that were deleted early.
mod hosts; // Problems of nodes and members.
mod ledger; // The alerts that fire, and their delivery.
mod listing; // The rows as the API serves them.
mod namespace; // Problems of applications and queues.
mod network; // Nodes whose pods do not reach each other.
mod notification; // Alertmanager's format.
mod objects;
mod problem;
mod restarts;
pub mod rollout;
mod rows; // The state of each version.
mod snapshot; // The snapshots that `naru status` names.
pub mod stored;
mod traffic; // Requests, errors and latency.
mod version_traffic; // The requests of one version.
pub mod versions;
mod warnings; // Failed calls to databases and brokers.

pub use history::{HISTORY_SHORTENED_AT, history_shortened_at};
pub use hosts::{member_findings, node_findings};
pub use ledger::AlertLedger;
pub use listing::{ListedTrack, listed_tracks};
pub use namespace::namespace_findings;
pub use network::network_findings;
pub use notification::Notification;
pub use objects::NamespaceObjects;
pub use problem::{AlertName, Findings, Problem, ProblemId};
pub use rows::{TrackStatus, rows, waiting_reason};
pub use snapshot::{NewestSnapshot, SnapshotPlace};
pub use traffic::{WorkloadList, WorkloadTraffic};
pub use warnings::{DATABASE_NOT_KEPT, FILES_NOT_KEPT, HISTORY_SHORTENED};
