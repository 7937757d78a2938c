//! A pod's client: connects on first use, fails over between servers, and retries where that is safe.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use naru_tasks::{BackoffSchedule, first_success};
use parking_lot::Mutex;
use rustls::RootCertStore;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_rustls::TlsConnector;

use crate::{
    PROTOCOL,
    connection::{Connection, RESPONSE_TIMEOUT},
    error::Error,
    operation::{KeyPage, Operation, Request, Response},
    wire,
};

/// The timeout of a call in a cluster with several servers. It covers leaving a frozen one, and an election.
const FAILOVER_TIMEOUT: Duration = Duration::from_millis(4500);
/// The timeout of a call if there is one server. It covers the server's restart.
const SINGLE_SERVER_TIMEOUT: Duration = Duration::from_secs(12);
/// No attempt starts with less time left. The timeout would turn a clear error into an unknown outcome.
const LAST_ATTEMPT: Duration = Duration::from_secs(1);
const BACKOFF: BackoffSchedule = BackoffSchedule::new(Duration::from_millis(20), Duration::from_millis(250));
/// The time after which the next server is tried, too.
const CONNECT_DELAY: Duration = Duration::from_millis(500);
/// The time for connecting and authenticating.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which a server that does not respond to a ping is left for another.
const PING_TIMEOUT: Duration = Duration::from_millis(1500);
/// The size of all requests in flight. Further calls wait.
const IN_FLIGHT_BYTES: usize = 8 << 20;
/// The size that a small request counts as, which allows 256 of them in flight.
const MIN_REQUEST_BYTES: usize = 32 << 10;

/// The servers, and a pod's credentials for them.
#[derive(Clone)]
pub struct Access {
    /// As `host:port`, the preferred one first.
    pub servers: Vec<String>,
    /// In DER.
    pub ca_certificates: Vec<Vec<u8>>,
    pub token: String,
}

/// A client for all stores of one pod's namespace. Clones share one connection.
///
/// Every call checks the limits before it sends anything, has a timeout, and can be cancelled at any time.
#[derive(Clone)]
pub struct Client(Arc<ClientInner>);

struct ClientInner {
    access: Box<dyn Fn() -> BoxFuture<'static, Result<Access, String>> + Send + Sync>,
    connection: Mutex<Option<Connection>>,
    /// The server of the last connection, which is tried last. Locked while connecting, so that concurrent calls share the
    /// connection.
    last_server: tokio::sync::Mutex<String>,
    has_several_servers: AtomicBool,
    in_flight: Arc<Semaphore>,
}

impl Client {
    /// Creates a client without connecting. `access` is called for each new connection.
    pub fn new<F>(access: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Access, String>> + Send + 'static,
    {
        Self(Arc::new(ClientInner {
            access: Box::new(move || access().boxed()),
            connection: Mutex::default(),
            last_server: tokio::sync::Mutex::default(),
            has_several_servers: AtomicBool::new(false),
            in_flight: Arc::new(Semaphore::new(IN_FLIGHT_BYTES)),
        }))
    }

    pub async fn get(&self, store: &str, key: &str) -> Result<Option<Bytes>, Error> {
        Ok(self.get_many(store, vec![key.into()]).await?.pop().flatten())
    }

    /// Returns the values in the order of `keys`.
    pub async fn get_many(&self, store: &str, keys: Vec<String>) -> Result<Vec<Option<Bytes>>, Error> {
        let count = keys.len();
        match self.call(store, Operation::Get(keys)).await? {
            Response::Values(values) if values.len() == count => Ok(values),
            _ => Err(wrong_response()),
        }
    }

    pub async fn exists(&self, store: &str, key: &str) -> Result<bool, Error> {
        match self.call(store, Operation::Exists(key.into())).await? {
            Response::Flag(exists) => Ok(exists),
            _ => Err(wrong_response()),
        }
    }

    /// Lists one page of keys. `cursor` is that of the previous page.
    pub async fn list(&self, store: &str, cursor: Option<String>) -> Result<KeyPage, Error> {
        match self.call(store, Operation::List(cursor)).await? {
            Response::Keys(page) => Ok(page),
            _ => Err(wrong_response()),
        }
    }

    pub async fn set(&self, store: &str, key: &str, value: Bytes) -> Result<(), Error> {
        self.set_many(store, vec![(key.into(), value)]).await
    }

    pub async fn set_many(&self, store: &str, pairs: Vec<(String, Bytes)>) -> Result<(), Error> {
        self.call(store, Operation::Set(pairs)).await.map(drop)
    }

    pub async fn delete(&self, store: &str, key: &str) -> Result<(), Error> {
        self.delete_many(store, vec![key.into()]).await
    }

    pub async fn delete_many(&self, store: &str, keys: Vec<String>) -> Result<(), Error> {
        self.call(store, Operation::Delete(keys)).await.map(drop)
    }

    /// Returns the new value. See [`Operation::Increment`].
    pub async fn increment(&self, store: &str, key: &str, delta: i64) -> Result<i64, Error> {
        match self.call(store, Operation::Increment { key: key.into(), delta }).await? {
            Response::Counter(value) => Ok(value),
            _ => Err(Error::OutcomeUnknown),
        }
    }

    /// Executes any operation.
    pub async fn call(&self, store: &str, operation: Operation) -> Result<Response, Error> {
        let is_write = operation.is_write();
        let payload = {
            let request = Request { store: store.into(), operation };
            request.check()?;
            wire::encode(&request)
        };
        let started = Instant::now();
        let (mut failures, mut was_denied) = (0, false);
        loop {
            let error = match self.attempt(payload.clone(), started).await {
                Err(error @ Error::Unavailable(_)) => error,
                Err(Error::OutcomeUnknown) if !is_write => no_response(),
                // The connection's token may have expired. The next connection gets a new one.
                Err(error @ Error::Unauthorized(_)) if !was_denied => {
                    was_denied = true;
                    error
                }
                result => return result,
            };
            failures += 1;
            let delay = BACKOFF.after_failures(failures);
            if started.elapsed() + delay + LAST_ATTEMPT >= self.call_timeout() {
                return Err(error);
            }
            sleep(delay).await;
        }
    }

    fn call_timeout(&self) -> Duration {
        if self.0.has_several_servers.load(Relaxed) { FAILOVER_TIMEOUT } else { SINGLE_SERVER_TIMEOUT }
    }

    /// Waits for the timeout of a call. The number of servers is not known before the first connection.
    async fn timed_out(&self, started: Instant) {
        sleep_until(started + FAILOVER_TIMEOUT).await;
        sleep_until(started + self.call_timeout()).await;
    }

    async fn attempt(&self, payload: Bytes, started: Instant) -> Result<Response, Error> {
        let ready = async {
            let bytes = payload.len().max(MIN_REQUEST_BYTES) as u32;
            let permit =
                self.0.in_flight.clone().acquire_many_owned(bytes).await.expect("it is never closed");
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
        let result = tokio::select! {
            biased;
            result = connection.call(payload, permit) => result,
            () = self.timed_out(started) => Err(Error::OutcomeUnknown),
        };
        if let Err(Error::Unavailable(_) | Error::Unauthorized(_) | Error::OutcomeUnknown) = result {
            // The server may be cut off from the others. Requests in flight still get their responses.
            self.0.connection.lock().take_if(|current| current.is_same(&connection));
        }
        result
    }

    fn open_connection(&self) -> Option<Connection> {
        self.0.connection.lock().clone().filter(Connection::is_open)
    }

    async fn connect(&self) -> Result<Connection, Error> {
        let mut last_server = self.0.last_server.lock().await;
        if let Some(connection) = self.open_connection() {
            return Ok(connection);
        }
        let Access { mut servers, ca_certificates, token } =
            (self.0.access)().await.map_err(Error::Unavailable)?;
        let has_several = servers.len() > 1;
        self.0.has_several_servers.store(has_several, Relaxed);
        let next = servers.iter().position(|server| *server == *last_server).map_or(0, |last| last + 1);
        servers.rotate_left(next);
        let (tls, ping_timeout) =
            (connector(ca_certificates), if has_several { PING_TIMEOUT } else { RESPONSE_TIMEOUT });
        let attempts: Vec<_> = servers
            .into_iter()
            .map(|server| open(server, tls.clone(), token.clone(), ping_timeout))
            .collect();
        let (server, connection) = first_success(attempts, CONNECT_DELAY).await.map_err(clearest)?;
        *last_server = server;
        *self.0.connection.lock() = Some(connection.clone());
        Ok(connection)
    }
}

async fn open(
    server: String,
    tls: TlsConnector,
    token: String,
    ping_timeout: Duration,
) -> Result<(String, Connection), Error> {
    let opened = timeout(CONNECT_TIMEOUT, Connection::open(&server, &tls, token, ping_timeout)).await;
    let connection = opened
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .map_err(|error| Error::Unavailable(format!("cannot connect to {server}: {error}")))??;
    Ok((server, connection))
}

/// The error to report when no server has accepted a connection: a denial, or else the last.
fn clearest(errors: Vec<Error>) -> Error {
    let error = errors.into_iter().max_by_key(|error| matches!(error, Error::Unauthorized(_)));
    error.unwrap_or_else(|| Error::Unavailable("no server is known".into()))
}

fn connector(ca_certificates: Vec<Vec<u8>>) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(ca_certificates.into_iter().map(Into::into));
    let mut config = naru_trust::tls_builder().with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    Arc::new(config).into()
}

fn no_response() -> Error {
    Error::Unavailable("no server responded in time; the control plane may have lost its majority".into())
}

fn wrong_response() -> Error {
    Error::Unavailable("the server's response does not match the request".into())
}
