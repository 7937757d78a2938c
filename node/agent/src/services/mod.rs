//! Services on this node: sets their addresses in the environment of containers, and keeps the data plane up
//! to date, about NetworkPolicies too.
//!
//! Not here: connections to Services (the data plane, in the runtime's process).

mod acme_certificates; // The certificates that the cluster has ordered.
mod data_plane_feed; // Sends Services and EndpointSlices to the runtime.
mod draining; // Waits until no Service routes to a pod any more.
mod entrance_addresses; // The host's further addresses for gateways.
mod environment; // `NAME_SERVICE_HOST` and the other variables.
mod gateway_feed; // Sends routes and certificates to the runtime.
mod network_state;
mod node_feed; // Sends the pod ranges of other hosts to the runtime.
mod policies; // Compiles NetworkPolicies into rules.
mod port_events; // Events for ports that cannot be served.
mod single_objects; // Secrets and ConfigMaps, watched one by one.
mod stale_feeds; // Feeds that keep failing.
mod stub_domains; // DNS servers for domains outside the cluster.
mod used_services; // The Services that the routes depend on.

pub use data_plane_feed::{DataPlaneFeed, reset_of};
pub use environment::join_host_port;
pub use gateway_feed::GatewayFeed;
pub use network_state::NetworkState;
pub use node_feed::{NodeFeed, agent_address};
#[cfg(test)]
pub use policies::RuledPods;
pub use single_objects::usable_event;
pub use stale_feeds::StaleFeeds;
