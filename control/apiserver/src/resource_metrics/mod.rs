//! CPU and memory use of nodes and pods, for `metrics.k8s.io`. Scraped from the nodes' agents, and only while clients
//! request it.
//!
//! As in metrics-server, every ready node's `/metrics/resource` is scraped about every 15 seconds, and CPU use is the
//! difference between the last two readings. Unlike there, nothing is scraped without requests. The first request
//! starts the scraping, with two readings one second apart so that the response comes soon; five minutes after the last
//! request the scraping stops and its figures are dropped. An idle cluster pays nothing; one of 10,000 pods pays some
//! MB of traffic per node and round, and about 1 kB of memory per pod, only while dashboards or autoscalers request
//! metrics.
//!
//! **Invariant:** nothing is written to the store. Each member of the control plane that gets such requests
//! reads for itself.

mod kinds;

pub use kinds::{ContainerMetrics, NodeMetrics, PodMetrics, Usage, Window};

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::StreamExt as _;
use http_body_util::{BodyExt as _, Limited};
use k8s_openapi::{
    api::core::v1::Node,
    jiff::{SignedDuration, Timestamp},
};
use naru_apimachinery::{
    Kinds,
    resource_usage::{Reading, Usages},
};
use naru_model::{Object as _, pod::is_node_ready};
use naru_store::{Scope, Store};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::node_client::NodeClient;

/// Adds the kinds of `metrics.k8s.io`.
pub fn add_kinds(kinds: &mut Kinds) {
    kinds.add_virtual(kinds::NodeUsages);
    kinds.add_virtual(kinds::PodUsages);
}

/// The intervals at which nodes are scraped.
#[derive(Debug, Clone, Copy)]
struct ReadingSchedule {
    /// Interval between two scrapes of a node.
    resolution: Duration,
    /// Interval between the first two scrapes.
    first_window: Duration,
    /// How long scraping continues after the last request.
    interest: Duration,
}

const SCHEDULE: ReadingSchedule = ReadingSchedule {
    resolution: Duration::from_secs(15),
    first_window: Duration::from_secs(1),
    interest: Duration::from_mins(5),
};
/// Timeout for one agent's response.
const AGENT_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a request waits for the first metrics.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum age of the earlier sample from which a rate is computed; a node may miss a scrape or two.
const MAX_WINDOW: SignedDuration = SignedDuration::from_secs(60);
/// Number of agents that are scraped concurrently.
const CONCURRENT_READINGS: usize = 16;
const MAX_READING_BYTES: usize = 64 << 20;
const PATH: &str = "/metrics/resource";

/// The resource usage of all nodes and pods, kept current while clients request it.
pub struct ResourceMetrics {
    store: Store,
    nodes: NodeClient,
    schedule: ReadingSchedule,
    /// The time of the last client request. Locked for one statement.
    requested_at: Mutex<Option<Instant>>,
    wanted: Notify,
    /// The latest usage; `None` while nodes are not being scraped.
    usages: watch::Sender<Option<Arc<Usages>>>,
}

impl ResourceMetrics {
    /// Metrics of the nodes in `store`, read through `nodes`. They need [`run`](Self::run) to be running.
    pub fn new(store: Store, nodes: NodeClient) -> Self {
        Self {
            store,
            nodes,
            schedule: SCHEDULE,
            requested_at: Mutex::default(),
            wanted: Notify::new(),
            usages: watch::Sender::new(None),
        }
    }

    /// The newest figures. They are available at once if there was a request in the last minutes, else after about a
    /// second; empty if no node responds in time.
    pub async fn usages(&self) -> Arc<Usages> {
        *self.requested_at.lock() = Some(Instant::now());
        let mut usages = self.usages.subscribe();
        if usages.borrow().is_none() {
            self.wanted.notify_one();
        }
        let known = tokio::time::timeout(TIMEOUT, usages.wait_for(Option::is_some)).await;
        known.ok().and_then(Result::ok).and_then(|usages| usages.clone()).unwrap_or_default()
    }

    /// Scrapes the nodes while clients request figures, until `shutdown`.
    pub async fn run(self: Arc<Self>, shutdown: CancellationToken) {
        let rounds = async {
            loop {
                self.wanted.notified().await;
                self.read_while_wanted(&shutdown).await;
                self.usages.send_replace(None);
            }
        };
        shutdown.run_until_cancelled(rounds).await;
    }

    async fn read_while_wanted(&self, shutdown: &CancellationToken) {
        let mut readings = HashMap::new();
        let mut delay = self.schedule.first_window;
        let mut is_first = true;
        while self.is_wanted() {
            let last = self.read(shutdown).await;
            if !std::mem::take(&mut is_first) {
                let usages = Usages::between(&readings, &last);
                self.usages.send_replace(Some(Arc::new(usages)));
            }
            keep(&mut readings, last, Timestamp::now());
            tokio::time::sleep(std::mem::replace(&mut delay, self.schedule.resolution)).await;
        }
    }

    fn is_wanted(&self) -> bool {
        let requested_at = *self.requested_at.lock();
        requested_at.is_some_and(|requested_at| requested_at.elapsed() < self.schedule.interest)
    }

    /// Scrapes all ready nodes; returns the readings by node name. A node that does not respond is left out.
    async fn read(&self, shutdown: &CancellationToken) -> HashMap<String, Reading> {
        let nodes = self.store.snapshot().list::<Node>(&Scope::all("nodes"));
        let ready = nodes.into_iter().filter(|node| is_node_ready(node));
        let names: Vec<String> = ready.map(|node| node.name().to_owned()).collect();
        let readings = names.into_iter().map(|name| self.try_node(name, shutdown));
        let readings = futures::stream::iter(readings).buffer_unordered(CONCURRENT_READINGS);
        readings.filter_map(std::future::ready).collect().await
    }

    async fn try_node(&self, name: String, shutdown: &CancellationToken) -> Option<(String, Reading)> {
        let read = tokio::time::timeout(AGENT_TIMEOUT, self.read_node(&name, shutdown)).await;
        match read.unwrap_or_else(|_| Err(format!("no response within {AGENT_TIMEOUT:?}"))) {
            Ok(reading) => Some((name, reading)),
            Err(why) => {
                tracing::debug!(node = name, why, "cannot read a node's resource metrics");
                None
            }
        }
    }

    async fn read_node(&self, node: &str, shutdown: &CancellationToken) -> Result<Reading, String> {
        let response =
            self.nodes.get(&self.store, node, PATH, shutdown).await.map_err(|error| error.to_string())?;
        let status = response.status();
        if !status.is_success() {
            return Err(format!("{PATH} returns {status}"));
        }
        let body = Limited::new(response.into_body(), MAX_READING_BYTES).collect().await;
        let body = body.map_err(|error| error.to_string())?.to_bytes();
        let now = Timestamp::now();
        // A full node's response is large: parsing it here would block a thread that serves other requests.
        let parsed =
            tokio::task::spawn_blocking(move || Reading::parse(&String::from_utf8_lossy(&body), now)).await;
        parsed.map_err(|error| error.to_string())
    }
}

/// Adds the `newer` readings, and drops those that are too old to be compared with the next ones.
fn keep(readings: &mut HashMap<String, Reading>, newer: HashMap<String, Reading>, now: Timestamp) {
    readings.extend(newer);
    readings.retain(|_, reading| now.duration_since(reading.taken_at) < MAX_WINDOW);
}

#[cfg(test)]
mod tests {
    use super::*;
    use naru_access::auth::pki::Pki;

    #[tokio::test]
    async fn nodes_are_scraped_only_while_metrics_are_requested() {
        let dir = tempfile::tempdir().expect("a temp dir");
        let pki = Pki::open(dir.path(), &["localhost".into()]).expect("certificates");
        let nodes = NodeClient::new(&pki).expect("a client");
        let metrics = ResourceMetrics::new(Store::in_memory(), nodes);
        let delay = Duration::from_millis(2);
        let schedule =
            ReadingSchedule { resolution: delay, first_window: delay, interest: Duration::from_millis(50) };
        let metrics = Arc::new(ResourceMetrics { schedule, ..metrics });
        let shutdown = CancellationToken::new();
        let running = tokio::spawn(metrics.clone().run(shutdown.clone()));
        let mut seen = metrics.usages.subscribe();
        assert!(seen.borrow_and_update().is_none());

        for _ in 0..2 {
            assert_eq!(*metrics.usages().await, Usages::default());
            // Scraping stops by itself, and starts again with the next request.
            let stopped = tokio::time::timeout(TIMEOUT, seen.wait_for(Option::is_none)).await;
            stopped.expect("in time").expect("it runs");
        }
        shutdown.cancel();
        running.await.expect("it ended");
    }
}
