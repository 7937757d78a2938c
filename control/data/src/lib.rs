//! The guests' data: SQLite's pages, blobs and messages, as rows of the data store.
//!
//! The leader of the store's Raft group executes all requests, so locks and rates are in one memory. Safety never depends on
//! that: every write is a batch with conditions.
//!
//! Every space is named `KIND/OWNER/REST`, such as `blobs/shop/index`. The owner of a queue's spaces is the Queue's name.
//!
//! Not here: replication and quotas (`naru-store`); the protocol (`naru-data-client`); SQL, which members never run.

mod blobs;
mod consumers;
mod databases;
mod executor; // Requests, on the leader.
mod queues;
mod rows; // Access to the store, for all kinds of data.
mod service; // Pods, the API and other members as clients; the leader's tasks.
mod tenant;

pub use consumers::{Consumer, Consumers, Delivery, DeliveryOutcome, NoConsumerError};
pub use executor::{Executor, LocalService, export, usage_bytes};
pub use queues::QueueMetrics;
pub use rows::Clock;
pub use service::{Admission, Data, DataServer, DataSettings};
pub use tenant::Tenant;
