//! Takes over the pods that an earlier runtime process left running.
//!
//! These are the pods with Linux namespaces. Their Linux containers still run, or have exited meanwhile. Their
//! WebAssembly containers stopped with that process and are reported as lost, as the kubelet expects; it restarts them
//! in the same sandbox if the pod's restart policy says so. All other leftovers are removed: partly created objects, or
//! everything after a reboot.

use std::sync::Arc;

use k8s_cri::v1::{ContainerState, ContainerStatus};
use naru_linux_containers::Namespace;

use super::{
    backend::Backend,
    clock::now,
    container::{Container, Exited, Phase},
    image_volumes,
    linux::{Leftovers, Linux},
    pods::Pods,
    sandbox::{Sandbox, SandboxRecord},
};

/// The exit code of a container whose exit was not observed.
const LOST: i32 = 255;

impl Pods {
    pub(super) async fn adopt(self: &Arc<Self>, mut left: Leftovers) {
        let Ok(linux) = &self.linux else { return };
        for (id, record, containers) in linux.records() {
            self.adopt_pod(linux, id, record, containers, &mut left).await;
        }
        linux.remove_left(left, |id| self.sandbox(id).is_ok()).await;
        if let Some(plugins) = self.plugins() {
            let sandboxes: Vec<_> = self.sandboxes().iter().map(|sandbox| sandbox.id.clone()).collect();
            if let Err(error) = plugins.forget_others(&sandboxes).await {
                tracing::warn!(%error, "network plugins may keep addresses of pods that are gone");
            }
            self.tasks.spawn(Arc::clone(self).check_connections());
        }
    }

    /// Reports pods whose network has changed while no runtime was running.
    async fn check_connections(self: Arc<Self>) {
        let Some(plugins) = self.plugins() else { return };
        for sandbox in self.sandboxes() {
            let Some(linux) = sandbox.linux.get().filter(|_| sandbox.is_ready()) else { continue };
            let (Some(attachment), Namespace::Path(path)) = (&linux.attachment, &linux.namespaces.network)
            else {
                continue;
            };
            if let Err(error) = plugins.check(attachment, path).await {
                tracing::warn!(sandbox = sandbox.id, %error, "a pod's network is not as it was made");
            }
        }
    }

    /// Adopts a pod of an earlier runtime process. Does nothing if its sandbox no longer exists.
    async fn adopt_pod(
        self: &Arc<Self>,
        linux: &Arc<Linux>,
        id: String,
        record: SandboxRecord,
        containers: Vec<ContainerStatus>,
        left: &mut Leftovers,
    ) {
        let (Some(config), Ok(address)) = (record.config, record.address.parse()) else { return };
        let Some(shared) = linux.adopt_sandbox(&id, &record.cgroup, left) else { return };
        let mut sandbox = Sandbox::new(id, config, record.runtime_handler, address, &self.network);
        sandbox.created_at = record.created_at;
        sandbox.set_linux(shared);
        if !record.has_shortcuts {
            sandbox.end_shortcuts();
        }
        // Plugins may have given the address of a stopped pod to another one.
        if let Some(address) = sandbox.own_address.filter(|_| !(record.is_stopped && sandbox.has_plugins())) {
            self.network.keep(address);
            // Changes nothing in the kernel, which has the rules of the earlier process until the agent sends new ones.
            let _ = self.start_policies(&sandbox).await;
        }
        if record.is_stopped {
            sandbox.stop();
        } else if let Err(error) = sandbox.open_host_ports() {
            tracing::warn!(sandbox = sandbox.id, %error, "a pod lost a port of the host");
        }
        if sandbox.is_ready()
            && !sandbox.has_shortcuts()
            && let Err(error) = self.serve_queues(&sandbox).await
        {
            tracing::warn!(sandbox = sandbox.id, error, "a pod lost its queues");
        }
        let sandbox = Arc::new(sandbox);
        let mut adopted = Vec::with_capacity(containers.len());
        for status in containers {
            adopted.extend(self.adopt_container(linux, &sandbox, status, left).await.map(Arc::new));
        }
        tracing::info!(sandbox = sandbox.id, containers = adopted.len(), "a pod goes on");
        self.take_in(sandbox, adopted);
    }

    /// Adopts a container of an earlier runtime process. `None` if it was never started; kubelet then recreates it.
    async fn adopt_container(
        &self,
        linux: &Arc<Linux>,
        sandbox: &Arc<Sandbox>,
        status: ContainerStatus,
        left: &mut Leftovers,
    ) -> Option<Container> {
        let found = linux.adopt_container(&status.id, &status.image_id, left).await;
        let (backend, stdin): (Arc<dyn Backend>, _) = match &found {
            Some(found) => (Arc::clone(linux) as _, found.stdin),
            None => (Arc::clone(&self.wasm), false),
        };
        let phase = match (status.state(), found) {
            (ContainerState::ContainerExited, _) => Phase::Exited(Exited {
                started_at: status.started_at,
                finished_at: status.finished_at,
                code: status.exit_code,
                reason: status.reason.clone(),
                message: status.message.clone(),
            }),
            (_, Some(found)) => Phase::Running { since: found.started_at, running: found.running },
            (ContainerState::ContainerRunning, None) => Phase::Exited(Exited {
                started_at: status.started_at,
                finished_at: now(),
                code: LOST,
                reason: "Unknown".to_owned(),
                message: "the container runtime exited, and the container with it".to_owned(),
            }),
            _ => {
                if let Some(linux) = sandbox.linux.get() {
                    linux.records.forget_container(&status.id);
                }
                return None;
            }
        };
        let leases = image_volumes::lease_again(&self.images, &status.mounts);
        let container = Container::adopted(status, leases, Arc::clone(sandbox), backend, stdin, phase);
        container.save_record();
        Some(container)
    }
}
