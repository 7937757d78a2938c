//! The records of workloads. Nodes keep them; each request queries all nodes, and merges their shares.

mod archive;
mod merge;
mod routes; // Whether the gateways follow a route.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use naru_model::{
    Object as _,
    pod::is_node_ready,
    telemetry::{ArchivePage, ArchiveQuery, ComponentImports, EntryRange, Page, TelemetryQuery, Workload},
};
use naru_store::{Key, Scope, Store};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;

pub use self::merge::{Cursor, Sequenced};
use self::{
    archive::MergedArchive,
    merge::{NewestEntries, Workloads},
};
use crate::node_client::NodeClient;

/// Timeout for one node's share.
const TIMEOUT: Duration = Duration::from_secs(3);
const CONCURRENT_QUERIES: usize = 16;
const MAX_SHARE_BYTES: usize = 16 << 20;

/// The telemetry of all nodes.
pub struct NodeTelemetry<'a> {
    pub store: &'a Store,
    pub nodes: &'a NodeClient,
    pub shutdown: &'a CancellationToken,
}

impl NodeTelemetry<'_> {
    /// The workloads with their intervals of the last `seconds`, in order of namespace and name, and the nodes that
    /// did not respond.
    pub async fn workloads(
        &self,
        namespace: Option<&str>,
        name: Option<&str>,
        seconds: i64,
    ) -> (Vec<Workload>, Vec<String>) {
        let (namespace, name) = (namespace.map(str::to_owned), name.map(str::to_owned));
        let query = TelemetryQuery::Workloads { namespace: namespace.clone(), name, seconds };
        let mut merged = Workloads::default();
        let add = |_: &str, share: Vec<Workload>| {
            for workload in share {
                if namespace.as_ref().is_none_or(|namespace| *namespace == workload.namespace)
                    && let Some(since) = self.created_at(&workload.namespace)
                {
                    merged.add(workload, since);
                }
            }
        };
        let unreachable = self.gather(|_| query.clone(), add).await;
        (merged.into_sorted(), unreachable)
    }

    /// The newest `limit` entries of a workload's buffer after `cursor`. `query` selects the buffer.
    pub async fn entries<T: Sequenced + DeserializeOwned>(
        &self,
        (namespace, name): (&str, &str),
        cursor: Cursor,
        limit: usize,
        query: impl Fn(EntryRange) -> TelemetryQuery,
    ) -> Page<T> {
        let range = self.range(namespace, name, limit);
        let query = |node: &str| query(after_cursor(&range, &cursor, node));
        let mut newest = NewestEntries::new(cursor.clone(), limit);
        let unreachable = self.gather(query, |node, share| newest.add(node, share)).await;
        newest.into_page(unreachable)
    }

    /// The oldest `limit` lines of an application's archived log after `cursor` and from `since` on, or the newest for a tail.
    pub async fn archive(
        &self,
        (namespace, name): (&str, &str),
        cursor: Cursor,
        limit: usize,
        since: Timestamp,
        is_tail: bool,
    ) -> ArchivePage {
        let range = self.range(namespace, name, limit);
        let since = u64::try_from(since.as_microsecond()).unwrap_or(0);
        // The time of creation is rounded down to a second.
        let namespace_since = range.after.saturating_add(1_000_000);
        let query = |node: &str| {
            let range = after_cursor(&range, &cursor, node);
            TelemetryQuery::Archive(ArchiveQuery { range, since, namespace_since, is_tail })
        };
        let mut merged = MergedArchive::new(cursor.clone(), limit, is_tail);
        let unreachable = self.gather(query, |node, share| merged.add(node, share)).await;
        merged.into_page(unreachable)
    }

    /// The imports of a workload's components. Where nodes differ, as in a rollout, one of them decides.
    pub async fn imports(&self, namespace: &str, name: &str) -> Page<ComponentImports> {
        let query = TelemetryQuery::Imports { namespace: namespace.into(), name: name.into() };
        let mut chosen: Option<(String, Vec<ComponentImports>)> = None;
        let add = |node: &str, share: Vec<ComponentImports>| {
            if !share.is_empty() && chosen.as_ref().is_none_or(|(other, _)| node < other.as_str()) {
                chosen = Some((node.into(), share));
            }
        };
        let unreachable_nodes = self.gather(|_| query.clone(), add).await;
        Page { items: chosen.unwrap_or_default().1, cursor: String::new(), unreachable_nodes }
    }

    /// When the namespace was created, if it exists. Older records are those of another namespace of the same name.
    pub fn created_at(&self, namespace: &str) -> Option<Timestamp> {
        self.store.snapshot().get(&Key::new("namespaces", "", namespace))?.meta.creation_timestamp
    }

    /// The entries of a workload since its namespace was created. None, if that does not exist.
    fn range(&self, namespace: &str, name: &str, limit: usize) -> EntryRange {
        let snapshot = self.store.snapshot();
        let object = snapshot.get(&Key::new("namespaces", "", namespace));
        let created_at = object.as_ref().and_then(|object| object.meta.creation_timestamp);
        EntryRange {
            namespace: namespace.into(),
            namespace_uid: object.map(|object| String::from(&*object.meta.uid)).unwrap_or_default(),
            name: name.into(),
            after: created_at.map_or(i64::MAX, Timestamp::as_microsecond).unsigned_abs(),
            limit,
        }
    }

    /// Passes each node's share to `add` as it arrives. Returns the nodes that are not ready or did not respond.
    async fn gather<T: DeserializeOwned>(
        &self,
        query: impl Fn(&str) -> TelemetryQuery,
        mut add: impl FnMut(&str, T),
    ) -> Vec<String> {
        let (mut unreachable, mut paths) = (Vec::new(), Vec::new());
        for node in self.store.snapshot().list::<Node>(&Scope::all("nodes")) {
            if is_node_ready(&node) {
                paths.push((node.name().to_owned(), query_path(&query(node.name()))));
            } else {
                unreachable.push(node.name().to_owned());
            }
        }
        let share = |(node, path): (String, String)| async move {
            let share = self.nodes.get_json(self.store, &node, &path, MAX_SHARE_BYTES, self.shutdown);
            let share = tokio::time::timeout(TIMEOUT, share).await;
            (node, share.unwrap_or_else(|_| Err(format!("no response within {TIMEOUT:?}"))))
        };
        let mut shares = stream::iter(paths).map(share).buffer_unordered(CONCURRENT_QUERIES);
        while let Some((node, share)) = shares.next().await {
            match share {
                Ok(share) => add(&node, share),
                Err(error) => {
                    tracing::debug!(node, error, "cannot read a node's telemetry");
                    unreachable.push(node);
                }
            }
        }
        unreachable.sort();
        unreachable
    }
}

/// The path at which an agent responds to `query`.
pub fn query_path(query: &TelemetryQuery) -> String {
    let query = serde_json::to_string(query).expect("a query is plain data");
    format!("/telemetry?query={}", utf8_percent_encode(&query, NON_ALPHANUMERIC))
}

fn after_cursor(range: &EntryRange, cursor: &Cursor, node: &str) -> EntryRange {
    EntryRange { after: range.after.max(cursor.of(node)), ..range.clone() }
}
