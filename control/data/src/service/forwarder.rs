//! The connections to another member that leads: one for each namespace that is in use.
//!
//! The first frame names the namespace, in place of a token. The transport proves that both ends are members.

use std::{collections::HashMap, io, sync::Arc, time::Duration};

use naru_data_client::{Error, wire::DataProtocol};
use naru_guest_store_client::{Connection, RESPONSE_TIMEOUT, Window};
use naru_store::Transport;
use parking_lot::Mutex;
use tokio::{
    sync::{OnceCell, OwnedSemaphorePermit},
    time::timeout,
};

use super::received::Received;
use crate::tenant::Tenant;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// As much as the leader reads ahead for a namespace.
const WINDOW_BYTES: usize = 32 << 20;

pub struct Forwarder {
    transport: Arc<dyn Transport>,
    /// The leader, as `host:port`.
    address: String,
    /// By the uid of the namespace.
    links: Mutex<HashMap<Arc<str>, Arc<Link>>>,
}

struct Link {
    connection: OnceCell<Connection<DataProtocol>>,
    /// Also counts the requests whose callers were cancelled.
    window: Window,
}

impl Forwarder {
    pub fn new(transport: Arc<dyn Transport>, address: String) -> Self {
        Self { transport, address, links: Mutex::default() }
    }

    /// Waits until the request can be sent, and sends nothing.
    pub async fn prepare(
        &self,
        tenant: &Tenant,
        received: &Received,
    ) -> Result<(Connection<DataProtocol>, OwnedSemaphorePermit), Error> {
        let link = self.link(tenant);
        let connection = match link.connection.get() {
            Some(connection) => connection.clone(),
            // Boxed, because a TLS handshake would make the future of every request large.
            None => Box::pin(self.connect(&link, tenant)).await?,
        };
        let permit = link.window.enter(received.payload.len(), received.request.waits_for_lock()).await;
        Ok((connection, permit))
    }

    fn link(&self, tenant: &Tenant) -> Arc<Link> {
        let is_open = |link: &Link| link.connection.get().map(Connection::is_open);
        let mut links = self.links.lock();
        if let Some(link) = links.get(&tenant.uid).filter(|link| is_open(link).unwrap_or(true)) {
            return link.clone();
        }
        // A link without a connection stays while a request is connecting it.
        links.retain(|_, link| is_open(link).unwrap_or(Arc::strong_count(link) > 1));
        let link = Arc::new(Link { connection: OnceCell::new(), window: Window::new(WINDOW_BYTES) });
        links.insert(tenant.uid.clone(), link.clone());
        link
    }

    async fn connect(&self, link: &Link, tenant: &Tenant) -> Result<Connection<DataProtocol>, Error> {
        match timeout(CONNECT_TIMEOUT, link.connection.get_or_try_init(|| self.open(tenant))).await {
            Ok(connection) => connection.cloned(),
            Err(elapsed) => Err(self.unreachable(&io::Error::from(elapsed))),
        }
    }

    async fn open(&self, tenant: &Tenant) -> Result<Connection<DataProtocol>, Error> {
        let stream =
            self.transport.connect(self.address.clone()).await.map_err(|error| self.unreachable(&error))?;
        // Pings may wait behind the namespace's requests. Raft notices a lost leader sooner anyway.
        let opened =
            Connection::<DataProtocol>::over(stream, namespace_token(tenant), RESPONSE_TIMEOUT).await;
        opened.map_err(|error| self.unreachable(&error))?
    }

    fn unreachable(&self, error: &io::Error) -> Error {
        Error::Unavailable(format!("cannot connect to its leader at {}: {error}", self.address))
    }
}

fn namespace_token(tenant: &Tenant) -> String {
    format!("{}/{}", tenant.name, tenant.uid)
}

/// The name and the uid of the namespace in a connection's first frame.
pub fn parse_namespace_token(token: &str) -> (&str, &str) {
    token.split_once('/').unwrap_or_default()
}
