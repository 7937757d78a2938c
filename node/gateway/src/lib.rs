//! Forwards requests from outside the cluster: Ingress and the Gateway API, on every node.
//!
//! [`Gateways`] gets the table of routes from the agent, and connections from the node's [`Network`], for which the
//! gateway is the endpoint of its Service. A request for a WebAssembly container of this node is a function call
//! ([`LocalServices`]). The last table stays in force while agent and control plane are unavailable, and a change of
//! the table closes no connection.
//!
//! **Invariant:** what clients send is bounded: headers, the time for them, streams, connections. The routes of one
//! namespace cannot take all of that.
//! Not here: which route has an effect where, and why (`naru-routing`); finding dead and frozen endpoints (`naru-network`).
//!
//! Specifications:
//! - <https://gateway-api.sigs.k8s.io/reference/api-spec/main/spec/>
//! - <https://kubernetes.io/docs/concepts/services-networking/ingress/>

mod access_log;
mod backend; // Requests to endpoints.
mod backend_stream; // One connection to an endpoint.
mod backend_tls; // TLS with backends.
mod changes; // Applies route filters.
mod client_certificates;
mod client_limits; // The requests and connections of each client.
mod compression;
mod connection; // Serves client connections.
mod cookies; // Tenants' cookies for shared domains.
mod datagrams; // UDP listeners.
mod entries; // The table, indexed by host.
mod feed; // The table, as the agent sends it.
mod forward; // Routes and forwards one request.
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod headers; // Those that are added and removed.
mod hosts; // Look-ups by hostname.
mod https; // Redirects to HTTPS, and ACME's challenges.
mod login; // Passwords, and the verdicts of other services.
mod metering; // The bytes of tenants' responses.
mod mirror; // Copies of requests.
mod paths; // Look-ups by path.
mod plain_path; // Ambiguous paths.
mod pool; // Pooled connections to endpoints.
mod proxy_protocol; // Client addresses from load balancers in front.
mod recording; // Bodies that are kept for retries.
mod relay; // Upgraded connections and streams.
mod resend; // Requests that can be sent again.
mod route_check; // Reports whether a route is in effect.
mod route_counters; // Request counts by route.
mod router; // The table, ready for look-ups.
mod shares; // The capacity of each namespace.
mod stalled_streams; // HTTP/2 clients that do not read.
#[cfg(test)]
mod tests;
mod time_limits; // Backend timeouts.
mod tls;
mod trace; // A request's span.
mod trusted_proxies; // Client addresses and URLs from HTTP proxies in front.

use std::{net::SocketAddr, path::PathBuf, sync::Arc};

use access_log::AccessLog;
use arc_swap::ArcSwap;
use backend::Backends;
use bytes::Bytes;
use feed::ReceivedTable;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use naru_connections::Connections;
use naru_network::{Network, Traffic};
use naru_records::Arrival;
use naru_tasks::event_loops::EventLoops;
use naru_telemetry::TrafficSample;
use parking_lot::Mutex;
use route_counters::RouteCounters;
use router::Router;
use shares::GatewayPools;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub use resend::{Delivery, Resendable};

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub type Body = UnsyncBoxBody<Bytes, BoxError>;
pub type ResponseFuture = BoxFuture<'static, Result<Response<Body>, NoResponse>>;

/// Why an endpoint did not respond.
#[derive(Debug)]
pub struct NoResponse {
    /// Whether the endpoint did not accept the request at all, so that another endpoint may get it.
    pub is_refused: bool,
    pub reason: String,
}

impl NoResponse {
    fn refused(reason: String) -> Self {
        Self { is_refused: true, reason }
    }

    fn failed(reason: String) -> Self {
        Self { is_refused: false, reason }
    }
}

/// The HTTP servers of this process.
pub trait LocalServices: Send + Sync + 'static {
    /// Whether a server of this process has the address.
    fn serves(&self, endpoint: SocketAddr) -> bool;

    /// Has the server at this address handle the request of `client`, without a connection, and count it for the
    /// Service that received it.
    ///
    /// # Errors
    /// Returns the request if no in-process server has the address.
    #[allow(clippy::result_large_err, reason = "the request comes back as it was")]
    fn call(
        &self,
        endpoint: SocketAddr,
        service: &Arc<Traffic>,
        client: SocketAddr,
        arrival: Arrival,
        request: Request<Body>,
    ) -> Result<ResponseFuture, Request<Body>>;
}

/// The gateways of one node. Clones share them.
#[derive(Clone)]
pub struct Gateways {
    shared: Arc<GatewayInner>,
}

struct GatewayInner {
    network: Network,
    event_loops: EventLoops,
    backends: Backends,
    router: ArcSwap<Router>,
    routes: RouteCounters,
    access_log: Arc<AccessLog>,
    connections: Connections,
    connection_tasks: TaskTracker,
    /// Cancelled when connections must close after their requests in flight.
    draining: CancellationToken,
    pools: GatewayPools,
    /// The last table that the agent sent. Locked while a change is applied, never over `.await`.
    known: Mutex<ReceivedTable>,
}

impl Gateways {
    /// Gateways without routes. Access logs go to `dir`.
    pub fn new(network: Network, local: Arc<dyn LocalServices>, dir: PathBuf) -> Self {
        let shared = GatewayInner {
            backends: Backends::new(network.clone(), local),
            network,
            event_loops: EventLoops::default(),
            router: ArcSwap::default(),
            routes: RouteCounters::default(),
            access_log: Arc::new(AccessLog::new(dir)),
            connections: Connections::with_limit(connection::MAX_CONNECTIONS),
            connection_tasks: TaskTracker::new(),
            draining: CancellationToken::new(),
            pools: GatewayPools::default(),
            known: Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Completes when each thread that serves connections has shown that it does not hang.
    pub async fn ping(&self) {
        self.shared.event_loops.ping().await;
    }

    /// Closes HTTP connections after their requests in flight, and waits until all connections are closed. It does not wait
    /// for upgraded ones, such as WebSockets.
    pub async fn drain(&self) {
        self.shared.draining.cancel();
        self.shared.connection_tasks.close();
        self.shared.connection_tasks.wait().await;
    }

    /// The request counts of each route so far.
    pub fn traffic_of_routes(&self) -> Vec<TrafficSample> {
        self.shared.routes.report()
    }
}
