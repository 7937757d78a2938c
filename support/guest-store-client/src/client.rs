//! A pod's client for any protocol: connects on first use, fails over between servers, and retries where that is safe.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use naru_tasks::first_success;
use parking_lot::Mutex;
use rustls::RootCertStore;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_rustls::TlsConnector;

use crate::{
    attempts::{Attempts, Call, no_response},
    connection::{Connection, IDLE_TIMEOUT, RESPONSE_TIMEOUT},
    protocol::{ErrorKind, Protocol, Reply, ServiceError},
    window::Window,
};

/// The timeout of a call in a cluster with several servers. It covers leaving a frozen one, and an election.
pub const FAILOVER_TIMEOUT: Duration = Duration::from_millis(4500);
/// The timeout of a call if there is one server. It covers the server's restart.
const SINGLE_SERVER_TIMEOUT: Duration = Duration::from_secs(12);
/// The time after which the next server is tried, too.
const CONNECT_DELAY: Duration = Duration::from_millis(500);
/// The time for connecting and authenticating.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which a server that does not respond to a ping is left for another.
const PING_TIMEOUT: Duration = Duration::from_millis(1500);
/// The least time between two attempts to return to the preferred server.
const RETURN_INTERVAL: Duration = Duration::from_secs(10);
/// The size of all requests in flight, which allows 256 small ones. Further calls wait.
const IN_FLIGHT_BYTES: usize = 8 << 20;
const NO_STORE: &str = "Naru's stores need `naru node`, and this pod runs under another kubelet: name a server of your own, such \
                        as Redis, in runtime-config.toml";

/// The servers, and a pod's credentials for them.
#[derive(Clone)]
pub struct Access {
    /// As `host:port`, the preferred one first. Empty where the node has no store, so that calls fail at once.
    pub servers: Vec<String>,
    /// In DER.
    pub ca_certificates: Vec<Vec<u8>>,
    pub token: String,
}

/// Why a pod's [`Access`] is not available now. The call that needed it fails as unavailable, with this message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct AccessError(pub String);

/// A client with one connection at a time.
pub struct FailoverClient<P: Protocol> {
    access: Box<dyn Fn() -> BoxFuture<'static, Result<Access, AccessError>> + Send + Sync>,
    /// Never held over `.await`.
    current: Arc<Mutex<CurrentServer<P>>>,
    /// Locked while connecting, so that concurrent calls share the connection.
    connecting: tokio::sync::Mutex<()>,
    has_several_servers: AtomicBool,
    has_no_store: AtomicBool,
    in_flight: Window,
}

/// The server of the last connection.
struct CurrentServer<P: Protocol> {
    address: String,
    /// `None` after a failure.
    connection: Option<Connection<P>>,
    is_preferred: bool,
    used: Instant,
    next_return: Instant,
}

impl<P: Protocol> FailoverClient<P> {
    /// Creates a client without connecting. `access` is called for each new connection.
    pub fn new<F>(access: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Access, AccessError>> + Send + 'static,
    {
        let now = Instant::now();
        let current = CurrentServer {
            address: String::new(),
            connection: None,
            is_preferred: true,
            used: now,
            next_return: now,
        };
        Self {
            access: Box::new(move || access().boxed()),
            current: Arc::new(Mutex::new(current)),
            connecting: tokio::sync::Mutex::default(),
            has_several_servers: AtomicBool::new(false),
            has_no_store: AtomicBool::new(false),
            in_flight: Window::new(IN_FLIGHT_BYTES),
        }
    }

    /// Sends `payload`, which is the encoded `call`. Has a timeout, and can be cancelled at any time.
    pub async fn call<C: Call<Error = P::Error>>(&self, call: &C, payload: Bytes) -> Reply<P> {
        let mut attempts = Attempts::start();
        loop {
            let delay = match self.attempt(payload.clone(), attempts.started, call.lock_wait()).await {
                Ok(response) => {
                    if !call.is_write() && call.lock_wait().is_none() {
                        self.return_if_due(payload);
                    }
                    return Ok(response);
                }
                Err(error) if self.has_no_store.load(Relaxed) && attempts.is_first() => return Err(error),
                Err(error) => attempts.delay_after(call, error, self.call_timeout())?,
            };
            sleep(delay).await;
        }
    }

    fn call_timeout(&self) -> Duration {
        if self.has_several_servers.load(Relaxed) { FAILOVER_TIMEOUT } else { SINGLE_SERVER_TIMEOUT }
    }

    /// Waits for the timeout of a call. The number of servers is not known before the first connection.
    async fn timed_out(&self, started: Instant) {
        sleep_until(started + FAILOVER_TIMEOUT).await;
        sleep_until(started + self.call_timeout()).await;
    }

    async fn attempt(&self, payload: Bytes, started: Instant, lock_wait: Option<Duration>) -> Reply<P> {
        let ready = async {
            let permit = self.in_flight.enter(payload.len(), lock_wait.is_some()).await;
            match self.open_connection() {
                Some(connection) => Ok((connection, permit)),
                // Boxed, because a TLS handshake would make the future of every call large.
                None => Box::pin(self.connect()).await.map(|connection| (connection, permit)),
            }
        };
        let (connection, permit) = tokio::select! {
            biased;
            ready = ready => ready?,
            () = self.timed_out(started) => return Err(no_response()),
        };
        let result: Reply<P> = tokio::select! {
            biased;
            result = connection.call(payload, permit) => result,
            () = self.timed_out(started + lock_wait.unwrap_or_default()) => Err(ServiceError::OUTCOME_UNKNOWN),
        };
        if result.as_ref().is_err_and(|error| error.kind() != ErrorKind::Final) {
            // The server may be cut off from the others. Requests in flight still get their responses.
            self.current.lock().connection.take_if(|current| current.is_same(&connection));
        }
        result
    }

    fn open_connection(&self) -> Option<Connection<P>> {
        let mut current = self.current.lock();
        let connection = current.connection.clone().filter(Connection::is_open)?;
        current.used = Instant::now();
        Some(connection)
    }

    /// After a failover, sends a copy of `read` to the preferred server, and changes to that server if it succeeds there. The
    /// preferred one is mostly on this host, so any other costs each call a round trip. No call waits for this.
    fn return_if_due(&self, read: Bytes) {
        {
            let mut current = self.current.lock();
            if current.is_preferred || Instant::now() < current.next_return {
                return;
            }
            current.next_return = Instant::now() + RETURN_INTERVAL;
        }
        let (access, current) = ((self.access)(), self.current.clone());
        tokio::spawn(timeout(RETURN_INTERVAL, async move {
            let Access { servers, ca_certificates, token } = access.await.ok()?;
            let (tls, ping_timeout) = (connector(ca_certificates, P::NAME), ping_timeout(&servers));
            let preferred = servers.into_iter().next()?;
            let (address, connection) = open::<P>(preferred, tls, token, ping_timeout).await.ok()?;
            let permit = Window::new(IN_FLIGHT_BYTES).enter(read.len(), false).await;
            timeout(PING_TIMEOUT, connection.call(read, permit)).await.ok()?.ok()?;
            current.lock().replace(address, connection, true);
            Some(())
        }));
    }

    async fn connect(&self) -> Result<Connection<P>, P::Error> {
        let _connecting = self.connecting.lock().await;
        if let Some(connection) = self.open_connection() {
            return Ok(connection);
        }
        let Access { mut servers, ca_certificates, token } =
            (self.access)().await.map_err(|AccessError(reason)| P::Error::unavailable(reason))?;
        self.has_several_servers.store(servers.len() > 1, Relaxed);
        self.has_no_store.store(servers.is_empty(), Relaxed);
        let (preferred, next) = (servers.first().cloned(), self.current.lock().successor(&servers));
        servers.rotate_left(next);
        let (tls, ping_timeout) = (connector(ca_certificates, P::NAME), ping_timeout(&servers));
        let attempts: Vec<_> = servers
            .into_iter()
            .map(|server| open::<P>(server, tls.clone(), token.clone(), ping_timeout))
            .collect();
        let (server, connection) = first_success(attempts, CONNECT_DELAY).await.map_err(clearest)?;
        let is_preferred = preferred.as_ref() == Some(&server);
        self.current.lock().replace(server, connection.clone(), is_preferred);
        Ok(connection)
    }
}

impl<P: Protocol> CurrentServer<P> {
    /// Requests in flight still get their responses.
    fn replace(&mut self, address: String, connection: Connection<P>, is_preferred: bool) {
        (self.address, self.connection) = (address, Some(connection));
        (self.is_preferred, self.used) = (is_preferred, Instant::now());
    }

    /// The index of the server to try first. This one comes last, unless its connection was just closed for being idle.
    fn successor(&self, servers: &[String]) -> usize {
        let own = servers.iter().position(|server| *server == self.address);
        own.filter(|_| self.used.elapsed() < IDLE_TIMEOUT).map_or(0, |own| own + 1)
    }
}

fn ping_timeout(servers: &[String]) -> Duration {
    if servers.len() > 1 { PING_TIMEOUT } else { RESPONSE_TIMEOUT }
}

async fn open<P: Protocol>(
    server: String,
    tls: TlsConnector,
    token: String,
    ping_timeout: Duration,
) -> Result<(String, Connection<P>), P::Error> {
    let opened = timeout(CONNECT_TIMEOUT, Connection::<P>::open(&server, &tls, token, ping_timeout)).await;
    let connection = opened
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .map_err(|error| P::Error::unavailable(format!("cannot connect to {server}: {error}")))??;
    Ok((server, connection))
}

/// The error to report when no server has accepted a connection: a denial, or else the last.
fn clearest<E: ServiceError>(errors: Vec<E>) -> E {
    let error = errors.into_iter().max_by_key(|error| error.kind() == ErrorKind::Unauthorized);
    error.unwrap_or_else(|| E::unavailable(NO_STORE.into()))
}

fn connector(ca_certificates: Vec<Vec<u8>>, protocol: &[u8]) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(ca_certificates.into_iter().map(Into::into));
    let mut config = naru_trust::tls_builder().with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    Arc::new(config).into()
}
