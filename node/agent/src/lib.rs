//! The node agent. It does the kubelet's job: it keeps the pods that are bound to its node running, and reports on them.
//!
//! The agent speaks the public Kubernetes API to the control plane, and CRI v1 with our data plane service to the runtime.
//! So it can join any conformant cluster, and restarting it harms no workload: everything it knows is read back from those
//! two.
//!
//! Each pod has a task of its own (`pod`). All pods share one watch, one stream of runtime events, one image puller and one
//! writer of statuses.
//!
//! Not here: running containers (the runtime), routing traffic (the data plane), choosing nodes (the scheduler).

mod cluster; // The Kubernetes API.
mod container_config; // CRI configurations.
mod csi; // Storage drivers.
#[cfg(test)]
mod fakes; // A runtime and a cluster in memory.
mod identity; // Names: labels, directories, references.
mod images;
mod logs;
mod node_api; // The node's own HTTPS server.
mod pod; // Keeps pods running.
mod runtime; // The container runtime.
mod services;
mod settings;
mod shared; // State that all tasks of an agent share.
mod status; // Statuses and events.
mod volumes;

use std::{fs::Permissions, os::unix::fs::PermissionsExt as _, path::Path, sync::Arc};

use naru_files::memory_dir;
use naru_tasks::Supervisor;
use tokio_util::sync::CancellationToken;

pub use cluster::ApiServers;
use cluster::KubeClient;
use csi::{Announcer, KubeletDir};
use identity::Directories;
use logs::rotation;
use node_api::NodeApi;
use pod::{PodManager, Workers};
use runtime::{GrpcRuntime, Runtime};
use services::{DataPlaneFeed, GatewayFeed, NodeFeed};
pub use settings::{AgentError, AgentSettings};
use shared::{NodeIdentity, Shared};
use status::{NodeStatus, host_allocatable};
use volumes::{NodeDisk, disk_pressure, provisioner, storage_limits};

/// Runs a node's agent as tasks of `supervisor`, until their shutdown. Workloads keep running after it returns.
///
/// Registers the node, adopts the pods that the runtime already runs, and then watches the API. Lost connections to the
/// API or the runtime are retried.
///
/// # Errors
/// Only errors that retrying cannot fix: an unusable kubeconfig, data directory or listen address. Tasks that have
/// already started stop with the shutdown of `supervisor`.
pub async fn run(settings: AgentSettings, supervisor: Supervisor) -> Result<(), AgentError> {
    make_directories(&settings.data_dir)?;
    KubeletDir::new(settings.kubelet_dir.clone())
        .create()
        .map_err(|source| AgentError::DataDir { path: settings.kubelet_dir.clone(), source })?;
    let client = KubeClient::new(&settings)?;
    // Connects only in clusters whose gateways have certificates.
    let single_object_client = KubeClient::new(&settings)?;
    let runtime: Arc<dyn Runtime> = Arc::new(GrpcRuntime::new(&settings.runtime_socket)?);
    let in_memory = memory_dir::open(&settings.data_dir);
    let node = NodeIdentity {
        node_name: settings.node_name.clone(),
        node_addresses: settings.node_addresses.clone(),
        cluster_domain: settings.cluster_domain.clone(),
        directories: Directories::new(&settings.data_dir)
            .with_texts_in(in_memory.as_ref().map(|memory| memory.path.clone())),
        kubelet_dir: KubeletDir::new(settings.kubelet_dir.clone()),
        allocatable: host_allocatable(&settings),
        disk: NodeDisk::new(settings.data_dir.clone(), settings.disk_threshold),
        is_host_shared: settings.is_host_shared,
    };
    let shared = Arc::new(Shared::new(node, runtime, Arc::new(client.clone()), &supervisor));
    let workers = shared.workers.clone();
    let api = NodeApi::bind(&settings, shared.clone(), workers.clone()).await?;
    let (reset, is_host_shared) = (services::reset_of(&settings), settings.is_host_shared);

    // On a single host, agents listen on addresses of the cluster, which no Service can claim.
    let (agent_addresses, agents) =
        tokio::sync::watch::channel((!settings.has_other_hosts).then(Default::default));
    if let Some(address) = settings.node_addresses.first().filter(|_| settings.has_other_hosts).cloned() {
        let (of, api) = (shared.clone(), client.clone());
        supervisor.keep("node feed", move |shutdown| {
            NodeFeed::new(of.clone(), address.clone(), agent_addresses.clone()).run(api.clone(), shutdown)
        });
    }
    if let Some(servers) = settings.api_servers.clone() {
        let api = client.clone();
        supervisor.keep_endless("API servers", move || servers.clone().follow(api.clone()));
    }
    let (of, api_client) = (shared.clone(), client.clone());
    supervisor.keep("storage drivers", move |shutdown| {
        let announcer = Announcer::new(api_client.clone(), of.node_name.clone());
        of.drivers.clone().run(announcer, shutdown)
    });
    let of = shared.clone();
    supervisor.keep("pod statuses", move |shutdown| of.statuses.clone().run(shutdown));
    let port = api.port();
    supervisor.keep("node API", move |shutdown| api.clone().run(shutdown));
    let (of, api) = (shared.clone(), client.clone());
    supervisor.keep("node status", move |shutdown| {
        NodeStatus::new(&settings, api.clone(), of.clone(), port).run(shutdown)
    });
    let (of, api) = (shared.clone(), client.clone());
    supervisor.keep("data plane feed", move |shutdown| {
        DataPlaneFeed::new(of.clone(), reset.clone(), api.clone(), agents.clone(), is_host_shared)
            .run(shutdown)
    });
    let (of, api) = (shared.clone(), client.clone());
    supervisor.keep("gateway feed", move |shutdown| {
        GatewayFeed::new(of.clone(), api.clone(), single_object_client.clone()).run(shutdown)
    });
    let of = shared.clone();
    supervisor.keep("log rotation", move |shutdown| rotation::run(of.clone(), of.workers.clone(), shutdown));
    let of = shared.clone();
    supervisor.keep("images", move |shutdown| follow_images(of.clone(), of.workers.clone(), shutdown));
    let of = shared.clone();
    supervisor.keep("storage limits", move |shutdown| storage_limits::run(of.clone(), shutdown));
    let of = shared.clone();
    supervisor.keep("disk pressure", move |shutdown| {
        let of = of.clone();
        async move { disk_pressure::run(&of, shutdown).await }
    });
    let (of, api) = (shared.clone(), client.clone());
    supervisor
        .keep("volume provisioner", move |shutdown| provisioner::run(of.clone(), api.clone(), shutdown));
    supervisor.keep("pod manager", move |shutdown| {
        PodManager::new(shared.clone(), workers.clone()).run(client.clone(), shutdown)
    });
    supervisor.shutdown().cancelled().await;
    supervisor.stopped().await;
    Ok(())
}

/// Wakes waiting pods when their images are imported, until `shutdown`.
async fn follow_images(shared: Arc<Shared>, workers: Workers, shutdown: CancellationToken) {
    let following = shared.puller.follow(|uid| workers.retry(uid));
    let _ = shutdown.run_until_cancelled(following).await;
}

fn make_directories(data_dir: &Path) -> Result<(), AgentError> {
    let directories = Directories::new(data_dir);
    std::fs::create_dir_all(directories.logs())
        .map_err(|source| AgentError::DataDir { path: data_dir.to_owned(), source })?;
    // Containers can leave setuid programs and world-readable files in this directory.
    let pods = directories.pods();
    std::fs::create_dir_all(&pods)
        .and_then(|()| std::fs::set_permissions(&pods, Permissions::from_mode(0o700)))
        .map_err(|source| AgentError::DataDir { path: data_dir.to_owned(), source })
}
