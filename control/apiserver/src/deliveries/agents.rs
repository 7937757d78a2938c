//! One HTTP/2 connection to the agent of each node that gets deliveries.
//!
//! A host that loses power does not close its connections. So a connection is checked before it is used, at most once a
//! second, and is pinged while it has requests in flight. An unused one costs no CPU time.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use naru_store::Store;
use naru_tasks::Supervisor;
use parking_lot::Mutex;
use tokio::{
    sync::OnceCell,
    time::{Instant, timeout},
};

use super::request;
use crate::node_client::NodeClient;

/// How long the result of a check is used.
const CHECK_LIFETIME: Duration = Duration::from_secs(1);
/// The time for a check, with a new connection.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// The silence after which an agent is pinged, and the time for its reply. Then its deliveries fail.
const PING_INTERVAL: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// How long other nodes are preferred to one that has failed. A lost node counts as ready for most of a minute.
const AVOID_NODE: Duration = Duration::from_secs(30);
/// The age of its last check at which a connection is closed, when another one is opened.
const UNUSED: Duration = Duration::from_mins(5);

pub type Sender = http2::SendRequest<Full<Bytes>>;

pub struct Agents {
    store: Store,
    nodes: NodeClient,
    supervisor: Supervisor,
    /// The latest check of each node. This lock and the next are held only briefly.
    checks: Mutex<HashMap<String, Arc<Check>>>,
    failed_at: Mutex<HashMap<String, Instant>>,
}

/// One check of a node. Concurrent callers share it.
struct Check {
    /// The connection of the check before.
    reused: Option<Sender>,
    result: OnceCell<(Instant, Result<Sender, String>)>,
}

impl Check {
    fn is_older_than(&self, age: Duration) -> bool {
        self.result.get().is_some_and(|(time, _)| time.elapsed() >= age)
    }

    fn sender(&self) -> Option<&Sender> {
        self.result.get()?.1.as_ref().ok()
    }
}

impl Agents {
    pub fn new(store: Store, nodes: NodeClient, supervisor: Supervisor) -> Self {
        Self { store, nodes, supervisor, checks: Mutex::default(), failed_at: Mutex::default() }
    }

    /// The connection to a node whose agent and runtime have responded within the last second.
    ///
    /// # Errors
    /// A sentence for the Queue's status.
    pub async fn connect(&self, node: &str) -> Result<Sender, String> {
        let check = self.current_check(node);
        let run = || async {
            let result = timeout(CHECK_TIMEOUT, self.check(node, check.reused.clone())).await;
            let result = result.unwrap_or_else(|_| Err(format!("no response within {CHECK_TIMEOUT:?}")));
            if result.is_ok() {
                self.failed_at.lock().remove(node);
            } else {
                self.avoid(node);
            }
            (Instant::now(), result.map_err(|reason| format!("node {node} takes no deliveries: {reason}")))
        };
        check.result.get_or_init(run).await.1.clone()
    }

    pub fn avoid(&self, node: &str) {
        let mut failed_at = self.failed_at.lock();
        failed_at.retain(|_, time| time.elapsed() < AVOID_NODE);
        failed_at.insert(node.to_owned(), Instant::now());
    }

    pub fn is_avoided(&self, node: &str) -> bool {
        self.failed_at.lock().get(node).is_some_and(|time| time.elapsed() < AVOID_NODE)
    }

    fn current_check(&self, node: &str) -> Arc<Check> {
        let mut checks = self.checks.lock();
        let last = checks.get(node).cloned();
        if let Some(last) = &last
            && !last.is_older_than(CHECK_LIFETIME)
            && !last.sender().is_some_and(Sender::is_closed)
        {
            return last.clone();
        }
        let reused = last.and_then(|last| last.sender().filter(|sender| !sender.is_closed()).cloned());
        if reused.is_none() {
            checks.retain(|_, check| !check.is_older_than(UNUSED));
        }
        let check = Arc::new(Check { reused, result: OnceCell::new() });
        checks.insert(node.to_owned(), check.clone());
        check
    }

    async fn check(&self, node: &str, reused: Option<Sender>) -> Result<Sender, String> {
        // A host that has rebooted resets the old connection.
        if let Some(sender) = reused
            && let Ok(sender) = confirm(sender).await
        {
            return Ok(sender);
        }
        confirm(self.open(node).await?).await
    }

    async fn open(&self, node: &str) -> Result<Sender, String> {
        let stream = self.nodes.connect_http2(&self.store, node).await?;
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_TIMEOUT);
        let opened = builder.handshake::<_, Full<Bytes>>(TokioIo::new(stream)).await;
        let (sender, connection) = opened.map_err(|error| error.to_string())?;
        self.supervisor.spawn_until_shutdown(async move {
            // Requests on the connection report its failure.
            let _ = connection.await;
        });
        Ok(sender)
    }
}

async fn confirm(mut sender: Sender) -> Result<Sender, String> {
    let response = sender.send_request(request::check()).await.map_err(|error| error.to_string())?;
    match response.status().as_u16() {
        204 => Ok(sender),
        404 | 501 => Err("its agent or runtime takes no deliveries".into()),
        503 => Err("its runtime does not respond".into()),
        status => Err(format!("it responded with {status}")),
    }
}
