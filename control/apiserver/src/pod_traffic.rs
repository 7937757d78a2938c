//! Requests of each pod, and the sleeping Services for which connections wait, as nodes report them.
//!
//! Counts are fetched on demand. Waiting connections are reported at once, in a streamed response from each node's
//! agent.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use http_body_util::BodyExt as _;
use k8s_openapi::{api::core::v1::Node, jiff::Timestamp};
use naru_apimachinery::{
    other_servers::{TrafficReports, WantedServices},
    pod_traffic::{PodTraffic, TrafficCounts},
};
use naru_model::{Object as _, pod::is_node_ready};
use naru_store::{Scope, Store};
use tokio::{
    sync::{Mutex, mpsc},
    task::JoinSet,
    time::timeout,
};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::node_client::NodeClient;

/// How long counts are cached.
const MAX_AGE: Duration = Duration::from_secs(1);
/// The longest time over which rates are computed.
const WINDOW: Duration = Duration::from_mins(1);
/// Timeout for fetching one agent's traffic counts. It must be below the maximum age of counts used for scaling to zero
/// (3 s in `idle_workloads`), or one hanging agent would make all counts stale.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before reconnecting to an agent.
const RETRY: Duration = Duration::from_millis(300);
/// The time without a line of `/wanted` after which the connection counts as dead: a host that loses power does not
/// close it. Agents repeat their last line every 3 s.
const WANTED_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT_READINGS: usize = 16;
const MAX_BYTES: usize = 64 << 20;

/// The request counts of all nodes.
#[derive(Clone)]
pub struct NodeTraffic(Arc<NodeTrafficInner>);

struct NodeTrafficInner {
    store: Store,
    nodes: NodeClient,
    shutdown: CancellationToken,
    /// Locked while the nodes are queried, so that concurrent callers share the result.
    history: Mutex<History>,
}

/// The last minute's traffic counts, each with the start time of its scrape, newest last.
type History = VecDeque<(Instant, Arc<TrafficCounts>)>;

impl NodeTraffic {
    pub fn new(store: Store, nodes: NodeClient, shutdown: CancellationToken) -> Self {
        Self(Arc::new(NodeTrafficInner { store, nodes, shutdown, history: Mutex::default() }))
    }

    /// The latest traffic counts and an older sample, for computing rates.
    pub async fn window(&self) -> (Arc<TrafficCounts>, Arc<TrafficCounts>) {
        loop {
            let newest = self.0.counts().await;
            let oldest = oldest_comparable(&*self.0.history.lock().await, &newest);
            match oldest {
                Some(oldest) => return (newest, oldest),
                None => tokio::time::sleep(MAX_AGE).await, // There was no query for a while, or a different set of nodes has responded.
            }
        }
    }
}

/// The oldest counts from the same set of nodes. With a different set, everything that an additional node has ever
/// counted would seem new.
fn oldest_comparable(history: &History, newest: &TrafficCounts) -> Option<Arc<TrafficCounts>> {
    let mut older = history.iter().map(|(_, counts)| counts).filter(|old| old.taken_at < newest.taken_at);
    older.find(|old| old.nodes == newest.nodes).cloned()
}

impl TrafficReports for NodeTraffic {
    fn wanted(&self) -> BoxStream<'static, WantedServices> {
        let (sender, mut changes) = mpsc::channel(64);
        let following = stream::once(self.0.clone().follow_nodes(sender)).filter_map(async |()| None);
        stream::select(stream::poll_fn(move |context| changes.poll_recv(context)), following).boxed()
    }

    fn counts(&self) -> BoxFuture<'_, Arc<TrafficCounts>> {
        Box::pin(self.0.counts())
    }
}

impl NodeTrafficInner {
    async fn counts(&self) -> Arc<TrafficCounts> {
        let requested_at = Instant::now();
        let mut history = self.history.lock().await;
        if let Some((_, counts)) = history.back().filter(|(began_at, _)| *began_at + MAX_AGE > requested_at) {
            return counts.clone();
        }
        let began_at = Instant::now();
        let counts = Arc::new(self.read().await);
        history.retain(|(began_at, _)| began_at.elapsed() < WINDOW);
        history.push_back((began_at, counts.clone()));
        counts
    }

    fn ready_nodes(&self) -> Vec<String> {
        let nodes = self.store.snapshot().list::<Node>(&Scope::all("nodes"));
        let ready = nodes.into_iter().filter(|node| is_node_ready(node));
        ready.map(|node| node.name().to_owned()).collect()
    }

    async fn read(&self) -> TrafficCounts {
        let taken_at = Timestamp::now();
        let readings = self.ready_nodes().into_iter().map(async |node| {
            let read = timeout(TIMEOUT, self.read_node(&node)).await;
            match read.unwrap_or_else(|_| Err(format!("no response within {TIMEOUT:?}"))) {
                Ok(pods) => Some((node, pods)),
                Err(why) => {
                    tracing::debug!(node, why, "cannot read the requests of a node's pods");
                    None
                }
            }
        });
        let readings = stream::iter(readings).buffer_unordered(CONCURRENT_READINGS);
        TrafficCounts::new(taken_at, readings.filter_map(std::future::ready).collect::<Vec<_>>().await)
    }

    async fn read_node(&self, node: &str) -> Result<Vec<PodTraffic>, String> {
        self.nodes.get_json(&self.store, node, "/traffic", MAX_BYTES, &self.shutdown).await
    }

    /// Watches each ready node for Services with pending connections, one task per node. Never returns.
    async fn follow_nodes(self: Arc<Self>, changes: mpsc::Sender<WantedServices>) {
        let (mut tasks, mut followed) = (JoinSet::new(), HashMap::<String, DropGuard>::new());
        loop {
            let from = self.store.snapshot().revision();
            let ready = self.ready_nodes();
            followed.retain(|node, _| ready.contains(node));
            for node in ready {
                followed.entry(node.clone()).or_insert_with(|| {
                    let gone = CancellationToken::new();
                    tasks.spawn(self.clone().follow_node(node, changes.clone(), gone.clone()));
                    gone.drop_guard()
                });
            }
            while tasks.try_join_next().is_some() {} // Reap the tasks of nodes that are gone.
            if let Ok(mut watch) = self.store.watch(Scope::all("nodes"), from) {
                let _ = watch.next().await;
            }
        }
    }

    /// Watches one node for Services with pending connections, until `gone` is cancelled.
    async fn follow_node(
        self: Arc<Self>,
        node: String,
        changes: mpsc::Sender<WantedServices>,
        gone: CancellationToken,
    ) {
        while !gone.is_cancelled() {
            let response = self.follow_response(&node, &changes);
            if let Some(Err(why)) = gone.run_until_cancelled(response).await {
                tracing::debug!(node, why, "a node does not tell which services are wanted");
            }
            // No connections wait at a node or runtime that is gone.
            let _ = changes.send(WantedServices { node: node.clone(), services: Vec::new() }).await;
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Forwards each line, until the response ends or the agent falls silent.
    async fn follow_response(
        &self,
        node: &str,
        changes: &mpsc::Sender<WantedServices>,
    ) -> Result<(), String> {
        let silent = |_| format!("sent nothing for {WANTED_TIMEOUT:?}");
        let response = self.nodes.get(&self.store, node, "/wanted", &self.shutdown);
        let response = timeout(WANTED_TIMEOUT, response).await.map_err(silent)?;
        let mut response = response.map_err(|error| error.to_string())?;
        if !response.status().is_success() {
            return Err(format!("responded with {}", response.status()));
        }
        let mut text = Vec::new();
        while let Some(frame) = timeout(WANTED_TIMEOUT, response.body_mut().frame()).await.map_err(silent)? {
            let Ok(data) = frame.map_err(|error| error.to_string())?.into_data() else { continue };
            text.extend_from_slice(&data);
            if text.len() > MAX_BYTES {
                return Err("a line is too long".into());
            }
            // Each line is the whole list, so only the last complete one counts.
            let Some(end) = text.iter().rposition(|byte| *byte == b'\n') else { continue };
            let start = text[..end].iter().rposition(|byte| *byte == b'\n').map_or(0, |before| before + 1);
            let services = serde_json::from_slice(&text[start..end]).map_err(|error| error.to_string())?;
            text.drain(..=end);
            let _ = changes.send(WantedServices { node: node.to_owned(), services }).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_compared_with_the_oldest_of_the_same_nodes() {
        let counts = |second, nodes: &[&str]| {
            let nodes = nodes.iter().map(|node| ((*node).to_owned(), Vec::new()));
            Arc::new(TrafficCounts::new(Timestamp::from_second(second).unwrap(), nodes))
        };
        // The node `b` sometimes responds late.
        let readings = [counts(1, &["a"]), counts(2, &["a", "b"]), counts(3, &["a", "b"]), counts(4, &["a"])];
        let history: History = readings.into_iter().map(|counts| (Instant::now(), counts)).collect();
        let check = |newest: &TrafficCounts, second: Option<i64>| {
            let oldest = oldest_comparable(&history, newest);
            assert_eq!(oldest.map(|counts| counts.taken_at.as_second()), second);
        };
        check(&counts(5, &["a", "b"]), Some(2));
        check(&counts(5, &["a"]), Some(1));
        check(&counts(5, &["a", "b", "c"]), None);
        check(&counts(1, &["a"]), None);
    }
}
