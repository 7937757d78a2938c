//! The HTTP API of the control plane.
//!
//! Handlers turn requests into calls of the registry, and entries into bytes. **Invariant:** every request gets a
//! response, and errors under the API's paths are a `Status`. Not here: connections and TLS (`plane`), authorization
//! (`auth`), the rules for objects (`registry`).

mod aggregated; // Requests for groups that other API servers serve.
pub mod aggregation; // Groups that other API servers serve.
mod body;
mod body_piece;
mod computed;
mod connections;
mod data; // The guests' databases, blobs and messages.
mod deadline; // Time limits of requests.
mod deployments; // Deploys an uploaded program.
mod discovery;
mod document_cache;
mod documents; // Discovery and OpenAPI over HTTP.
mod encoding; // JSON, YAML, protobuf; gzip.
mod evictions;
mod exchange; // One request.
mod extra_thread; // For requests with long bodies.
mod form; // Complete objects, tables, or metadata only.
mod forwarding; // Forwards requests to other servers.
mod handler;
mod health;
mod html_links; // Links in pages that the proxy forwards.
mod images;
mod impersonation;
mod key_value; // The guests' key-value store.
mod key_value_batches;
mod list;
mod logs;
mod managers; // Names of field managers.
pub mod members; // The members of the control plane.
mod metrics;
mod not_found; // 404 for unknown paths.
mod open_requests; // A tenant's watches and unread responses.
pub(crate) mod openapi;
mod options; // Options of writes.
mod probes; // Health checks over HTTP.
mod proxy; // HTTP to pods, services and nodes.
mod query;
mod recording; // Fills the audit log.
mod request_memory; // The shares of requests in flight.
mod resource_metrics; // The group `metrics.k8s.io`.
mod resource_path; // Parses the paths of resources.
mod resources;
mod responses;
mod reviews;
mod revocation; // Ends the requests of users who have lost access.
mod seats; // Seats of priority and fairness.
mod select;
mod slis; // Metrics of health checks.
mod snapshot;
mod state;
mod status; // The results of `naru status` and `naru history`.
mod storage_drivers; // Controllers call drivers on nodes.
mod streams; // exec, attach, portforward.
mod telemetry; // The records of workloads.
#[cfg(test)]
mod tests;
mod tokens; // Tokens of service accounts.
mod traffic_metrics; // Requests to pods as metrics for autoscalers.
mod unstored; // Entries for computed objects.
mod usage; // What a tenant has used.
mod volume_backups; // This member's backups, for the others.
mod volumes; // Transfers of applications' volumes.
mod watch;
mod websocket; // Watches and logs for browsers.
mod zpages; // Pages about the server.

pub use body::Body;
pub use handler::{Caller, handle};
pub use metrics::CertificateExpiry;
pub use state::{NodeTlsError, ServerState};
pub use storage_drivers::NodeStorageDrivers;
