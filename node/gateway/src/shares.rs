//! Divides the capacity of a node's gateways among namespaces. The namespace of the route pays.
//!
//! A connection without a request belongs to no namespace, and is evicted in favour of a new one. So only busy connections
//! are shared out, and those that one namespace cannot have keep the gateways open for the others.

use std::{
    fmt,
    sync::{Arc, LazyLock, Weak},
};

use naru_shares::{Exhausted, Permit, Pool, Share};
use parking_lot::Mutex;

use super::{
    client_limits::ClientCounts, compression::MAX_ENCODERS, connection::MAX_CONNECTIONS, mirror::MAX_COPIES,
    stalled_streams::MAX_STALLED,
};

/// The maximum number of requests and streams in flight on a node. With HTTP/2, a connection carries many.
const MAX_REQUESTS: u64 = 32_768;
/// The maximum number of upgraded connections on a node. A namespace's share fits into Linux's default range of local ports.
const MAX_SOCKETS: u64 = 24_576;
/// The maximum number of bytes of request bodies that a node keeps for retries.
const MAX_RECORDED_BYTES: u64 = 256 << 20;

/// The capacity of a node's gateways.
pub struct GatewayPools {
    connections: Pool,
    requests: Pool,
    /// Created on first use, when the process has raised its limit of open files.
    sockets: LazyLock<Pool>,
    stalled_streams: Pool,
    copies: Pool,
    recorded_bytes: Pool,
    encoders: Pool,
    pub clients: Arc<ClientCounts>,
}

/// A namespace's accounts in the [`GatewayPools`].
pub struct NamespaceShares {
    namespace: Arc<str>,
    connections: Share,
    requests: Share,
    /// Upgraded connections, such as WebSockets. They count neither as connections nor as requests.
    pub sockets: Share,
    pub stalled_streams: Share,
    pub copies: Share,
    pub recorded_bytes: Share,
    pub encoders: Share,
}

/// The namespaces that have requests in flight on a connection. Each pays for it once. Locked for a look-up.
#[derive(Default)]
pub struct ConnectionPermits(Mutex<Vec<(Arc<str>, Weak<Permit>)>>);

/// The shares that a request or stream holds while it is in flight.
pub struct RequestPermit {
    _request: Permit,
    _connection: Arc<Permit>,
}

impl Default for GatewayPools {
    fn default() -> Self {
        Self {
            connections: Pool::new("gateway connections", MAX_CONNECTIONS as u64),
            requests: Pool::new("gateway requests", MAX_REQUESTS),
            sockets: LazyLock::new(socket_pool),
            stalled_streams: Pool::new("stalled HTTP/2 streams", MAX_STALLED),
            copies: Pool::new("mirrored requests", MAX_COPIES),
            recorded_bytes: Pool::new("bytes for retries", MAX_RECORDED_BYTES),
            encoders: Pool::new("compressed responses", MAX_ENCODERS),
            clients: Arc::default(),
        }
    }
}

/// A socket takes two descriptors, so a third of them stays for all else.
fn socket_pool() -> Pool {
    Pool::new("gateway WebSockets", MAX_SOCKETS.min(naru_connections::max_open_files() / 3))
}

impl GatewayPools {
    pub fn shares(&self, namespace: &str) -> Arc<NamespaceShares> {
        Arc::new(NamespaceShares {
            namespace: namespace.into(),
            connections: self.connections.share(namespace),
            requests: self.requests.share(namespace),
            sockets: self.sockets.share(namespace),
            stalled_streams: self.stalled_streams.share(namespace),
            copies: self.copies.share(namespace),
            recorded_bytes: self.recorded_bytes.share(namespace),
            encoders: self.encoders.share(namespace),
        })
    }
}

impl NamespaceShares {
    /// Admits a request or stream on a connection.
    ///
    /// # Errors
    /// The namespace has its share of requests, or of busy connections.
    pub fn admit(&self, connection: &ConnectionPermits) -> Result<RequestPermit, Exhausted> {
        let request = self.requests.try_take(1)?;
        let mut permits = connection.0.lock();
        permits.retain(|(_, permit)| permit.strong_count() > 0);
        let own = permits.iter().find(|(namespace, _)| *namespace == self.namespace);
        let permit = match own.and_then(|(_, permit)| permit.upgrade()) {
            Some(permit) => permit,
            None => {
                let permit = Arc::new(self.connections.try_take(1)?);
                permits.push((Arc::clone(&self.namespace), Arc::downgrade(&permit)));
                permit
            }
        };
        Ok(RequestPermit { _request: request, _connection: permit })
    }
}

impl fmt::Debug for NamespaceShares {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("NamespaceShares").field("namespace", &self.namespace).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_whose_requests_hang_leaves_connections_for_others() {
        let pools = GatewayPools::default();
        let admit = |namespace: &str| pools.shares(namespace).admit(&ConnectionPermits::default()).ok();
        let mut hanging: Vec<_> = std::iter::from_fn(|| admit("a")).collect();
        assert_eq!(hanging.len(), MAX_CONNECTIONS / 8 * 7);
        assert!(admit("b").is_some());
        hanging.pop();
        assert!(admit("a").is_some());
    }

    #[test]
    fn the_requests_on_one_connection_pay_for_it_once() {
        let (pools, connection) = (GatewayPools::default(), ConnectionPermits::default());
        let shares = pools.shares("a");
        let hanging: Vec<_> = std::iter::from_fn(|| shares.admit(&connection).ok()).collect();
        assert_eq!((hanging.len() as u64, shares.connections.held()), (MAX_REQUESTS / 8 * 7, 1));
        assert!(pools.shares("b").admit(&connection).is_ok());
        drop(hanging);
        assert_eq!(shares.connections.held(), 0);
    }
}
