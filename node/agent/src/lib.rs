//! The node agent. It does the kubelet's job: it keeps the pods that are bound to its node running, and reports on them.
//!
//! The agent speaks the public Kubernetes API to the control plane, and CRI v1 with our data plane service to the runtime.
//! So restarting it harms no workload: everything it knows is read back from those two.
//!
//! Each pod has a task of its own (`lifecycle`). All pods share one watch, one stream of runtime events, one image puller and one
//! writer of statuses.
//!
//! Not here: running containers (the runtime), routing traffic (the data plane), choosing nodes (the scheduler).
//!
//! # Design
//!
//! - The modules form layers, without cycles: `pod` is the pure model; `cluster` and `runtime` are the two connections; `status`,
//!   `images`, `volumes` and `services` build on these; `lifecycle`, `node_api` and `node_status` are on top.
//! - Before it makes a sandbox, a pod's task pulls the images that decide whether the pod needs a network namespace.
//! - The agent provides the volumes of the class `local`, and needs no more permissions for that than an external provisioner.
//! - `shutdown` stops the pods with `naru up` or the host. Unlike the kubelet, it does not fail those that restart, because the same
//!   cluster resumes. It needs no inhibitor lock of logind: the agent's unit stops before the network does.
//! - `floating_addresses` alone changes the host's network without the runtime, because such an address must not outlive the process
//!   that has its Lease.
//! - `node_api` has the API server review tokens and rights. A path that its `access` does not list is for the control plane alone.

// The check that a pod worker's future is `Send` descends into the HTTP client of its hooks, past the default of 128 levels.
#![recursion_limit = "256"]

mod cluster; // The Kubernetes API.
mod container_config; // CRI configurations.
mod csi; // Storage drivers.
#[cfg(test)]
mod expansion_tests;
#[cfg(test)]
mod fakes; // A runtime and a cluster in memory.
mod floating_addresses; // Addresses that move to a live node.
mod identity; // Names: labels, directories, references.
mod images;
mod lifecycle; // Keeps pods running.
mod log_dirs; // Where the logs of pods are.
mod logs;
mod memory_pressure; // Evicts pods when the node is short of memory.
mod metrics; // Measurements of the agent's own work.
mod node; // Handles that most tasks share.
mod node_api; // The node's own HTTPS server.
mod node_status; // Registers the node, and renews its Lease.
mod pod; // The model of a pod, and pure decisions.
mod pod_encryption; // The node's WireGuard key, and those of others.
mod runtime; // The container runtime.
mod runtime_requests; // Events and tokens for the runtime.
mod runtime_upgrade; // Replaces a runtime of another build.
mod services;
mod settings;
mod shutdown; // Stops all pods before the node stops.
mod status; // Statuses and events.
mod volumes;

use std::{fs::Permissions, os::unix::fs::PermissionsExt as _, path::Path, sync::Arc};

use futures::future::BoxFuture;
use naru_files::memory_dir;
use naru_tasks::Supervisor;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use cluster::KubeClient;
pub use cluster::{ApiServers, CertificateRequestError, certificate_outcome};
use csi::{Announcer, KubeletDir};
use identity::Directories;
use lifecycle::{PodManager, WorkerContext};
use log_dirs::LogDirs;
use logs::rotation;
use memory_pressure::MemoryPolicy;
use metrics::AgentMetrics;
use node::NodeContext;
use node_api::NodeApi;
use node_status::{NodeStatus, host_allocatable};
pub use pod_encryption::{PODS_UNREACHABLE, PodEncryption};
use runtime::{GrpcRuntime, Runtime};
use runtime_requests::RuntimeRequests;
use runtime_upgrade::RuntimeUpgrade;
pub use runtime_upgrade::{RuntimeBuild, UpgradableRuntime};
pub use services::agent_address;
use services::{DataPlaneFeed, GatewayFeed, NetworkState, NodeFeed};
pub use settings::{AgentError, AgentSettings, NodeApiPort, PublishedGateways, Reserved};
pub use shutdown::PodShutdown;
use volumes::{NodeStorage, bursts, disk_pressure, provisioner, storage_limits};

/// Runs a node's agent as tasks of `supervisor`, until their shutdown. Workloads keep running after it returns.
///
/// Registers the node, adopts the pods that the runtime already runs, and then watches the API. Lost connections to the
/// API or the runtime are retried.
///
/// # Errors
/// Only errors that retrying cannot fix: an unusable kubeconfig, data directory or listen address. Tasks that have
/// already started stop with the shutdown of `supervisor`.
pub fn run(settings: AgentSettings, supervisor: Supervisor) -> BoxFuture<'static, Result<(), AgentError>> {
    // Boxed, because an `async fn` is compiled again in each crate that awaits it.
    Box::pin(run_node(settings, supervisor))
}

async fn run_node(settings: AgentSettings, supervisor: Supervisor) -> Result<(), AgentError> {
    make_directories(&settings.data_dir)?;
    KubeletDir::new(settings.kubelet_dir.clone())
        .create()
        .map_err(|source| AgentError::DataDir { path: settings.kubelet_dir.clone(), source })?;
    let metrics = Arc::new(AgentMetrics::default());
    let connect = || {
        let (certificate, servers) = (settings.client_certificate.as_ref(), settings.api_servers.as_ref());
        KubeClient::new(&settings.api, certificate, servers, metrics.api_calls.clone())
            .map_err(AgentError::ApiAccess)
    };
    let client = connect()?;
    // Connects only in clusters whose gateways have certificates.
    let single_object_client = connect()?;
    let runtime: Arc<dyn Runtime> =
        Arc::new(GrpcRuntime::new(&settings.runtime_socket, metrics.runtime_calls.clone())?);
    let in_memory = memory_dir::open(&settings.data_dir);
    let directories = Directories::new(&settings.data_dir)
        .with_texts_in(in_memory.as_ref().map(|memory| memory.path.clone()));
    let cluster = Arc::new(client.clone());
    let node = Arc::new(NodeContext {
        workers: settings.pod_shutdown.workers.clone(),
        logs: LogDirs::new(&directories, settings.log_dir.clone()),
        metrics,
        ..NodeContext::new(&settings.node_name, directories, runtime, cluster, &supervisor)
    });
    let storage = Arc::new(NodeStorage::new(&settings, &node));
    let network = Arc::new(NetworkState::default());
    let api = NodeApi::bind(&settings, node.clone(), storage.clone())?;

    if let Some(servers) = settings.api_servers.clone() {
        let client = client.clone();
        supervisor.keep_endless("API servers", move || servers.clone().follow(client.clone()));
    }
    if let Some(addresses) = floating_addresses::FloatingAddresses::new(&settings, &client) {
        supervisor.keep_endless("floating addresses", move || addresses.clone().run());
    }
    start_feeds(&settings, &node, &network, &client, single_object_client);
    let requests = RuntimeRequests::new(&settings, node.clone());
    supervisor.keep_endless("runtime requests", move || requests.clone().run());
    if let Some(process) = settings.own_runtime.clone() {
        let (node, client) = (node.clone(), client.clone());
        supervisor.keep_endless("runtime upgrade", move || {
            RuntimeUpgrade::new(node.clone(), process.clone(), client.clone()).run()
        });
    }
    start_storage(&node, &storage, &client);
    start_memory_eviction(&settings, node.clone());
    let workers =
        WorkerContext::new(&settings, host_allocatable(&settings), node.clone(), network, storage.clone());
    start_pods(Arc::new(workers), client.clone());
    let (port, certificate, requester) = (api.port(), api.certificate(), client.clone());
    supervisor
        .keep_endless("serving certificate", move || certificate.clone().keep_current(requester.clone()));
    supervisor.keep("node API", move |shutdown| api.clone().run(shutdown));
    supervisor.keep("node status", move |shutdown| {
        NodeStatus::new(&settings, client.clone(), node.clone(), storage.clone(), port).run(shutdown)
    });
    supervisor.shutdown().cancelled().await;
    supervisor.stopped().await;
    Ok(())
}

/// Starts the tasks that keep the runtime's data plane up to date.
fn start_feeds(
    settings: &AgentSettings,
    node: &Arc<NodeContext>,
    network: &Arc<NetworkState>,
    client: &KubeClient,
    single_object_client: KubeClient,
) {
    let supervisor = &node.supervisor;
    let handles = || (node.clone(), network.clone(), client.clone());
    // On a single host, agents listen on addresses of the cluster, which no Service can claim.
    let (agent_addresses, agents) = watch::channel((!settings.has_other_hosts).then(Default::default));
    if let Some(address) = settings.node_addresses.first().filter(|_| settings.has_other_hosts).cloned() {
        let ((node, _, client), encryption) = (handles(), settings.pod_encryption.clone());
        supervisor.keep("node feed", move |shutdown| {
            NodeFeed::new(node.clone(), address.clone(), encryption.clone(), agent_addresses.clone())
                .run(client.clone(), shutdown)
        });
    }
    let (reset, is_host_shared, published) =
        (services::reset_of(settings), settings.is_host_shared, settings.published);
    let (node, network, client) = handles();
    let feed = move |more_addresses: Vec<String>| {
        let (node, network, client, mut reset) =
            (node.clone(), network.clone(), client.clone(), reset.clone());
        reset.node_addresses.extend_from_slice(&more_addresses);
        reset.optional_addresses = more_addresses;
        DataPlaneFeed::new(node, network, reset, client, agents.clone(), is_host_shared, published)
    };
    let more_addresses = settings.more_node_port_addresses.clone();
    supervisor.keep("data plane feed", move |shutdown| {
        let (feed, mut more_addresses) = (feed.clone(), more_addresses.clone());
        async move {
            loop {
                let feed = feed(more_addresses.borrow_and_update().clone());
                tokio::select! {
                    () = feed.run(shutdown.clone()) => return,
                    Ok(()) = more_addresses.changed() => {}
                }
            }
        }
    });
    let (node, network, client) = handles();
    supervisor.keep("gateway feed", move |shutdown| {
        GatewayFeed::new(node.clone(), network.clone(), client.clone(), single_object_client.clone())
            .run(shutdown)
    });
}

/// Starts the tasks that provide volumes and watch disk usage.
fn start_storage(node: &Arc<NodeContext>, storage: &Arc<NodeStorage>, client: &KubeClient) {
    let supervisor = &node.supervisor;
    let handles = || (node.clone(), storage.clone(), client.clone());
    let (node, storage, client) = handles();
    supervisor.keep("storage drivers", move |shutdown| {
        storage.drivers.clone().run(Announcer::new(client.clone(), node.node_name.clone()), shutdown)
    });
    let (node, storage, client) = handles();
    supervisor.keep("volume provisioner", move |shutdown| {
        provisioner::run(node.clone(), storage.volumes.clone(), client.clone(), shutdown)
    });
    let (node, storage, _) = handles();
    supervisor.keep("storage limits", move |shutdown| {
        let (node, storage) = (node.clone(), storage.clone());
        async move {
            let periodic = storage_limits::run(&node, &storage.limits, &storage.volumes, shutdown.clone());
            tokio::join!(periodic, bursts::run(&node, &storage, &shutdown));
        }
    });
    let (node, storage, _) = handles();
    supervisor.keep("disk pressure", move |shutdown| {
        let (node, storage) = (node.clone(), storage.clone());
        async move { disk_pressure::run(&node, &storage.disk, &storage.volumes, shutdown).await }
    });
}

fn start_memory_eviction(settings: &AgentSettings, node: Arc<NodeContext>) {
    let policy =
        MemoryPolicy { threshold: settings.eviction.memory, reserved_bytes: settings.reserved.memory_bytes };
    node.supervisor.clone().keep_endless("memory pressure", move || {
        let node = node.clone();
        async move { memory_pressure::run(&node, policy).await }
    });
}

/// Starts the pod manager, and the tasks that serve its workers.
fn start_pods(context: Arc<WorkerContext>, client: KubeClient) {
    let supervisor = context.node.supervisor.clone();
    let (statuses, node, for_images) = (context.statuses.clone(), context.node.clone(), context.clone());
    supervisor.keep("pod statuses", move |shutdown| statuses.clone().run(shutdown));
    supervisor.keep("log rotation", move |shutdown| rotation::run(node.clone(), shutdown));
    supervisor.keep("images", move |shutdown| follow_images(for_images.clone(), shutdown));
    supervisor
        .keep("pod manager", move |shutdown| PodManager::new(context.clone()).run(client.clone(), shutdown));
}

/// Wakes waiting pods when their images are imported, until `shutdown`.
async fn follow_images(context: Arc<WorkerContext>, shutdown: CancellationToken) {
    let following = context.puller.follow(|uid| context.node.workers.retry(uid));
    let _ = shutdown.run_until_cancelled(following).await;
}

fn make_directories(data_dir: &Path) -> Result<(), AgentError> {
    let directories = Directories::new(data_dir);
    std::fs::create_dir_all(directories.private_logs())
        .map_err(|source| AgentError::DataDir { path: data_dir.to_owned(), source })?;
    // Containers can leave setuid programs and world-readable files in this directory.
    let pods = directories.pods();
    std::fs::create_dir_all(&pods)
        .and_then(|()| std::fs::set_permissions(&pods, Permissions::from_mode(0o700)))
        .map_err(|source| AgentError::DataDir { path: data_dir.to_owned(), source })
}
