//! The idle connections of one container.
//!
//! There is one hyper client per endpoint and name. A single one would pool by name alone, and so keep all requests to a
//! Service on the endpoint that got the first.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use ahash::AHashMap;
use http::uri::Authority;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use naru_wasi_shim::{ConnectionAccount, Descriptors, HttpBody};
use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio_util::task::TaskTracker;

use super::connector::Connector;
use crate::wasm::source::SourceKind;

/// A connection is closed after this idle time, so that endpoints can shut down.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The idle timeout with TLS, where a new connection costs much more.
const TLS_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long short-lived connections accept new requests. The kernel checks NetworkPolicies and chooses an endpoint only
/// when a connection opens, and a guest cannot close a pooled one: without this limit, a busy client would see no change.
const MAX_REUSE: Duration = Duration::from_secs(5);
/// The maximum number of idle connections per client.
const MAX_IDLE: usize = 32;
/// The maximum number of clients that keep their connections.
const MAX_CLIENTS: usize = 64;
/// The bytes of one HTTP/2 response that a server may send before the guest reads them.
const HTTP2_WINDOW: u32 = 1 << 20;

pub type HttpClient = Client<HttpsConnector<Connector>, HttpBody>;

#[derive(Default)]
pub struct Pool {
    /// Locked for a look-up or a change, never over `.await`.
    clients: Mutex<AHashMap<PoolKey, PooledClient>>,
    /// Tracks the connections: the last one those since the last drain. Locked only briefly.
    open: Mutex<Vec<TaskTracker>>,
}

/// Requests with equal keys can share connections.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct PoolKey {
    pub endpoint: SocketAddr,
    pub source: SourceKind,
    /// Whether [`MAX_REUSE`] applies.
    pub is_short_lived: bool,
    pub authority: Authority,
    pub is_tls: bool,
    /// Whether HTTP/2 is used with prior knowledge.
    pub is_http2_only: bool,
    /// The only CAs that are trusted, if the endpoint is the cluster's API.
    pub api_ca_certs: Option<Arc<Vec<Vec<u8>>>>,
}

struct PooledClient {
    client: HttpClient,
    created: Instant,
    last_used: Instant,
}

impl Pool {
    pub fn get(&self, key: &PoolKey) -> Option<HttpClient> {
        let (mut clients, now) = (self.clients.lock(), Instant::now());
        let pooled = clients.get_mut(key).filter(|pooled| !pooled.is_too_old(key, now))?;
        pooled.last_used = now;
        Some(pooled.client.clone())
    }

    /// Creates the client for `key`, and keeps it if there is capacity. Clients in use are not evicted: with more endpoints than
    /// that, round-robin would always evict the next one.
    pub fn insert(&self, key: PoolKey, connector: Connector, tls: ClientConfig) -> HttpClient {
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_or_http()
            .enable_all_versions()
            .wrap_connector(connector);
        let client = naru_http_client::proxy_builder(key.idle_timeout(), MAX_IDLE)
            .http1_max_buf_size(ConnectionAccount::BUFFER_BYTES)
            .http2_initial_stream_window_size(HTTP2_WINDOW)
            .http2_only(key.is_http2_only)
            .build(connector);
        let (has_descriptors, now) = (!Descriptors::now().are_short(), Instant::now());
        let mut clients = self.clients.lock();
        // Requests in flight keep their connections.
        clients.retain(|key, pooled| {
            !pooled.is_too_old(key, now) && now - pooled.last_used < key.idle_timeout()
        });
        if clients.len() >= MAX_CLIENTS || !has_descriptors {
            return client;
        }
        clients.entry(key).or_insert(PooledClient { client, created: now, last_used: now }).client.clone()
    }

    /// Closes the idle connections. Requests in flight keep theirs.
    pub fn clear(&self) {
        self.clients.lock().clear();
    }

    /// As [`Self::clear`], for one endpoint.
    pub fn close(&self, endpoint: SocketAddr) {
        self.clients.lock().retain(|key, _| key.endpoint != endpoint);
    }

    /// The tracker for the connections of a new client.
    pub fn open(&self) -> TaskTracker {
        let mut open = self.open.lock();
        if let Some(current) = open.last().filter(|last| !last.is_closed()) {
            return current.clone();
        }
        open.retain(|earlier| !earlier.is_empty());
        let current = TaskTracker::new();
        open.push(current.clone());
        current
    }

    /// Closes the idle connections, and waits until the others have closed after their requests.
    pub async fn drain(&self) {
        let open = self.open.lock().clone();
        for tracker in &open {
            tracker.close();
        }
        self.clear();
        futures::future::join_all(open.iter().map(TaskTracker::wait)).await;
    }
}

impl PoolKey {
    fn idle_timeout(&self) -> Duration {
        if self.is_tls { TLS_IDLE_TIMEOUT } else { IDLE_TIMEOUT }
    }
}

impl PooledClient {
    fn is_too_old(&self, key: &PoolKey, now: Instant) -> bool {
        key.is_short_lived && now - self.created >= MAX_REUSE
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wasm::{outgoing::trust, source::Source};

    #[test]
    fn a_full_pool_replaces_only_unused_clients() {
        let pool = Pool::default();
        let is_kept = |port: u16| {
            let (endpoint, authority) = (([127, 0, 0, 1], port).into(), Authority::from_static("back"));
            let key = PoolKey {
                endpoint,
                source: SourceKind::Node,
                is_short_lived: false,
                authority,
                is_tls: true,
                is_http2_only: false,
                api_ca_certs: None,
            };
            pool.insert(
                key.clone(),
                Connector {
                    endpoint,
                    source: Source::Node,
                    tunnel: None,
                    proxy: None,
                    account: ConnectionAccount::of_worker("shop"),
                    open: pool.open(),
                },
                trust::only(&[]),
            );
            pool.get(&key).is_some()
        };
        assert_eq!((1..=100).filter(|port| is_kept(*port)).count(), MAX_CLIENTS);
        pool.clients.lock().values_mut().next().unwrap().last_used -= TLS_IDLE_TIMEOUT;
        assert_eq!([is_kept(101), is_kept(102)], [true, false]);
    }
}
