//! The leader's task that keeps the ledger. It queries no node while the cluster has no tenant.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::Node;
use naru_clock::Clock;
use naru_error_chain::root_cause;
use naru_model::{
    Object as _,
    pod::is_node_ready,
    telemetry::TelemetryQuery,
    usage::{Hour, MAX_BATCH_ROWS, UsageBatch},
    version::is_stock_kubelet,
};
use naru_store::{Op, Scope, Store};
use naru_tasks::BackoffSchedule;
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    batches,
    records::{self, LedgerError},
    retention, storage,
};
use crate::{node_client::NodeClient, telemetry::query_path};

/// The delays between queries of nodes. The first are short, because nodes may hold the counts of a long time without a leader.
const FETCH_DELAYS: BackoffSchedule = BackoffSchedule::new(Duration::from_secs(1), Duration::from_secs(15));
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
const CONCURRENT_NODES: usize = 16;
/// The maximum number of batches of one node in a round, so that no node can hold up the next round.
const MAX_BATCHES: usize = 8;
const MAX_BATCH_BYTES: usize = 1 << 20;
const STORAGE_INTERVAL: Duration = Duration::from_mins(1);
const RETENTION_INTERVAL: Duration = Duration::from_hours(1);
/// The maximum number of independent writes in one transaction.
const CHUNK: usize = 512;

/// Keeps the ledger of tenants' usage.
#[derive(Clone)]
pub struct UsageCollector {
    pub(crate) store: Store,
    pub(crate) nodes: NodeClient,
    pub(crate) shutdown: CancellationToken,
}

impl UsageCollector {
    /// Never returns.
    pub async fn run(self) {
        let counts = async {
            let mut delay = FETCH_DELAYS.initial;
            loop {
                warn_of(self.fetch_counts().await);
                sleep(delay).await;
                delay = FETCH_DELAYS.next(delay);
            }
        };
        let sizes = async {
            loop {
                warn_of(self.sample_storage().await);
                sleep(STORAGE_INTERVAL).await;
            }
        };
        let expiries = async {
            loop {
                let deletions = retention::deletions(&self.store.snapshot(), &Clock::system().history());
                warn_of(self.write_in_chunks(deletions).await);
                sleep(RETENTION_INTERVAL).await;
            }
        };
        tokio::join!(counts, sizes, expiries);
    }

    async fn fetch_counts(&self) -> Result<(), LedgerError> {
        if records::tenants(&self.store.snapshot()).next().is_none() {
            return Ok(());
        }
        // A batch that a node makes for an outdated cursor is lost.
        self.store.read_index().await?;
        let mut nodes = self.store.snapshot().list::<Node>(&Scope::all("nodes"));
        nodes.retain(|node| is_node_ready(node) && !is_stock_kubelet(node));
        // The batches of different nodes change the same records, so their writes take turns.
        let turn = &Mutex::new(());
        let fetch = |node: Arc<Node>| async move { warn_of(self.fetch_from(node.name(), turn).await) };
        stream::iter(nodes).for_each_concurrent(CONCURRENT_NODES, fetch).await;
        Ok(())
    }

    async fn fetch_from(&self, node: &str, turn: &Mutex<()>) -> Result<(), LedgerError> {
        for _ in 0..MAX_BATCHES {
            let last_stored = batches::last_stored(&self.store.snapshot(), node)?;
            let Some(batch) = self.query(node, last_stored).await else { break };
            let _turn = turn.lock().await;
            let ops = batches::add(&self.store.snapshot(), node, &batch, &Clock::system().history())?;
            if !ops.is_empty() {
                self.store.transact(ops).await?;
            }
            if batch.rows.len() < MAX_BATCH_ROWS {
                break;
            }
        }
        Ok(())
    }

    /// `None` if the node has nothing, does not respond, or is of an earlier build.
    async fn query(&self, node: &str, last_stored: Option<u64>) -> Option<UsageBatch> {
        let path = query_path(&TelemetryQuery::Usage { last_stored });
        let batch = self.nodes.get_json(&self.store, node, &path, MAX_BATCH_BYTES, &self.shutdown);
        let batch = timeout(FETCH_TIMEOUT, batch).await.unwrap_or_else(|elapsed| Err(elapsed.to_string()));
        batch.unwrap_or_else(|error| {
            tracing::debug!(node, error, "cannot fetch the tenants' usage from a node");
            None
        })
    }

    async fn sample_storage(&self) -> Result<(), LedgerError> {
        let (view, now) = (self.store.snapshot(), Hour::of_millis(Clock::system().agreed_now()));
        let mut ops = Vec::new();
        for namespace in records::tenants(&view) {
            warn_of(storage::sample(&view, &namespace.meta, now).map(|op| ops.extend(op)));
        }
        drop(view);
        self.write_in_chunks(ops).await
    }

    async fn write_in_chunks(&self, ops: Vec<Op>) -> Result<(), LedgerError> {
        for chunk in ops.chunks(CHUNK) {
            self.store.transact(chunk.to_vec()).await?;
        }
        Ok(())
    }
}

fn warn_of(outcome: Result<(), LedgerError>) {
    if let Err(error) = outcome {
        tracing::warn!(%error, cause = %root_cause(&error), "cannot record the tenants' usage; will retry");
    }
}
