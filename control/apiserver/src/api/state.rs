//! The state that all requests to one API server share.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use naru_access::auth::{Authenticator, pki::Pki};
use naru_backup::{BackupSources, SnapshotDestination};
use naru_data::Data;
use naru_keyvalue::KeyValue;
use naru_model::{
    telemetry::{LIST_SECONDS, Workload},
    version::Build,
};
use naru_store::Store;
use naru_tasks::Supervisor;
use prometheus_client::registry::Registry as MetricsRegistry;
use tokio_util::sync::CancellationToken;

use super::{
    aggregation::Aggregator, deadline, document_cache::Documents, metrics::Metrics,
    open_requests::OpenRequests, request_memory::RequestMemory, slis::Indicators, status::SnapshotFinder,
    storage_drivers::NodeStorageDrivers, zpages::ProcessInfo,
};
use crate::{
    deliveries::NodeConsumers,
    deployer::Deployer,
    fairness::Fairness,
    images::ImageLibrary,
    node_client::NodeClient,
    pod_traffic::NodeTraffic,
    registry::Registry,
    resource_metrics::ResourceMetrics,
    telemetry::NodeTelemetry,
    usage::UsageCollector,
    volumes::{BackupPeers, NewerVolumeSearch, Volumes},
};

/// Everything that the handlers of all requests share.
pub struct ServerState {
    pub(super) registry: Registry,
    pub(super) authenticator: Authenticator,
    pub(super) images: Arc<ImageLibrary>,
    /// The files that a cluster snapshot includes besides the objects.
    pub(super) backup: BackupSources,
    pub(super) snapshot_finder: Option<SnapshotFinder>,
    pub(super) key_value: Option<KeyValue>,
    pub(super) data: Option<Data>,
    pub(super) deployer: Option<Arc<Deployer>>,
    pub(super) nodes: NodeClient,
    pub(super) volumes: Volumes,
    pub(super) resource_metrics: Arc<ResourceMetrics>,
    pub(super) traffic: NodeTraffic,
    pub(super) aggregator: Arc<Aggregator>,
    pub(super) documents: Documents,
    pub(super) metrics: Metrics,
    pub(super) indicators: Indicators,
    pub(super) fairness: Arc<Fairness>,
    pub(super) open_requests: OpenRequests,
    pub(super) request_memory: RequestMemory,
    pub(super) process: ProcessInfo,
    pub(super) build: Build,
    /// The maximum duration of a request.
    pub(super) request_timeout: Duration,
    /// Cancelled when the server shuts down; ends watches and other long-running responses.
    pub(super) shutdown: CancellationToken,
    /// The supervised tasks of the process, for their health and metrics.
    pub(super) supervisor: Supervisor,
}

/// Why the cluster's certificates cannot be used for connections to node agents.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NodeTlsError(String);

impl ServerState {
    /// `fairness` gives requests their seats. `pki` secures the connections to node agents. The shutdown
    /// of `supervisor` ends long-running responses.
    ///
    /// # Errors
    /// The certificate cannot be used for TLS.
    pub fn new(
        registry: Registry,
        authenticator: Authenticator,
        fairness: Arc<Fairness>,
        images: Arc<ImageLibrary>,
        aggregator: Arc<Aggregator>,
        pki: &Pki,
        supervisor: Supervisor,
    ) -> Result<Self, NodeTlsError> {
        let nodes = NodeClient::new(pki).map_err(NodeTlsError)?;
        let resource_metrics = ResourceMetrics::new(registry.store().clone(), nodes.clone());
        let shutdown = supervisor.shutdown().clone();
        let traffic = NodeTraffic::new(registry.store().clone(), nodes.clone(), shutdown.clone());
        Ok(Self {
            volumes: Volumes::new(registry.client("system:apiserver"), nodes.clone(), supervisor.clone()),
            registry,
            authenticator,
            images,
            backup: BackupSources::default(),
            snapshot_finder: None,
            key_value: None,
            data: None,
            deployer: None,
            nodes,
            resource_metrics: Arc::new(resource_metrics),
            traffic,
            aggregator,
            documents: Documents::default(),
            metrics: Metrics::new(MetricsRegistry::default()),
            indicators: Indicators::default(),
            fairness,
            open_requests: OpenRequests::default(),
            request_memory: RequestMemory::default(),
            process: ProcessInfo::new(BTreeMap::new()),
            build: Build::default(),
            request_timeout: deadline::DEFAULT,
            shutdown,
            supervisor,
        })
    }

    /// Sets the request timeout.
    #[must_use]
    pub fn with_request_timeout(self, request_timeout: Duration) -> Self {
        Self { request_timeout, ..self }
    }

    /// Sets the files to include in cluster snapshots.
    #[must_use]
    pub fn with_backup(self, backup: BackupSources) -> Self {
        Self { backup, ..self }
    }

    /// Sets the place of this member's scheduled snapshots, which has the backups of volumes, too.
    #[must_use]
    pub fn with_snapshots_in(mut self, destination: Option<SnapshotDestination>) -> Self {
        self.volumes.destination = destination;
        self
    }

    /// Serves the newest scheduled snapshots.
    #[must_use]
    pub fn with_snapshot_finder(self, finder: SnapshotFinder) -> Self {
        Self { snapshot_finder: Some(finder), ..self }
    }

    /// Sets the access to the backups in other members' directories.
    #[must_use]
    pub fn with_backup_peers(mut self, peers: Arc<dyn BackupPeers>) -> Self {
        self.volumes.peers = Some(peers);
        self
    }

    pub fn volumes(&self) -> &Volumes {
        &self.volumes
    }

    pub fn newer_volume_search(&self) -> NewerVolumeSearch {
        NewerVolumeSearch { store: self.registry.store().clone(), nodes: self.nodes.clone() }
    }

    /// Serves the guests' key-value store, and includes it in snapshots.
    #[must_use]
    pub fn with_key_value(self, key_value: KeyValue) -> Self {
        Self { key_value: Some(key_value), ..self }
    }

    /// Serves the guests' data store, and includes it in snapshots.
    #[must_use]
    pub fn with_data(self, data: Data) -> Self {
        Self { data: Some(data), ..self }
    }

    /// Deploys uploaded programs.
    #[must_use]
    pub fn with_deployer(self, deployer: Deployer) -> Self {
        Self { deployer: Some(Arc::new(deployer)), ..self }
    }

    /// Sets the process's flags and their values, for `/flagz`.
    #[must_use]
    pub fn with_flags(self, flags: BTreeMap<String, String>) -> Self {
        Self { process: ProcessInfo::new(flags), ..self }
    }

    /// Sets the version and origin of the binary, for `/version`.
    #[must_use]
    pub fn with_build(self, build: Build) -> Self {
        Self { build, ..self }
    }

    /// Adds the metrics of the process's other parts to `/metrics`.
    #[must_use]
    pub fn with_metrics(self, others: MetricsRegistry) -> Self {
        Self { metrics: Metrics::new(others), ..self }
    }

    /// The storage drivers of all nodes, for controllers.
    pub fn storage_drivers(&self) -> NodeStorageDrivers {
        let (nodes, store) = (self.nodes.clone(), self.registry.store().clone());
        NodeStorageDrivers { nodes, store, shutdown: self.shutdown.clone() }
    }

    /// The handlers of Queues, for the dispatcher. Each result has its own connections to nodes.
    pub fn consumers(&self) -> NodeConsumers {
        let (store, issuer) = (self.registry.store().clone(), self.authenticator.issuer().clone());
        NodeConsumers::new(store, self.nodes.clone(), issuer, self.supervisor.clone())
    }

    /// The recent traffic of all workloads, and the nodes that did not report theirs.
    pub fn workloads(&self) -> BoxFuture<'_, (Vec<Workload>, Vec<String>)> {
        let telemetry =
            NodeTelemetry { store: self.registry.store(), nodes: &self.nodes, shutdown: &self.shutdown };
        Box::pin(async move { telemetry.workloads(None, None, LIST_SECONDS).await })
    }

    /// The leader's task that records what tenants use. It writes to `store`.
    pub fn usage_collector(&self, store: Store) -> UsageCollector {
        UsageCollector { store, nodes: self.nodes.clone(), shutdown: self.shutdown.clone() }
    }

    /// The request counts of pods and Services, as reported by nodes.
    pub fn traffic(&self) -> &NodeTraffic {
        &self.traffic
    }

    /// CPU and memory usage of nodes and pods. It has no data unless its task is running.
    pub fn resource_metrics(&self) -> &Arc<ResourceMetrics> {
        &self.resource_metrics
    }
}
