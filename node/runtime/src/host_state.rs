//! Keeps the host's nftables tables, routes and sysctls, and the interfaces and cgroups of pods, as the node needs them, in
//! network mode `host`.
//!
//! Other programs change them: a firewall reload begins with `nft flush ruleset`, which ends all Services and blocks the
//! pods that have NetworkPolicies. They are compared with the kernel's when a table is deleted or one of ours changes, and periodically. This is the runtime's
//! job because it also runs while the agent does not.

use std::{
    convert::Infallible,
    error::Error,
    future::pending,
    net::{Ipv4Addr, UdpSocket},
    time::Duration,
};

use naru_host_network::{
    ClusterTables, Firewall, HostNetwork, NetworkError, NodeRange, PathProblem, Paths, Peers, TableDeletions,
    Way,
};
use naru_model::loopback::Block;
use naru_tasks::BackoffSchedule;
use tokio::{
    sync::{Mutex, Notify},
    time::{Instant, sleep, timeout},
};

use crate::{pods::Pods, sandbox::Sandbox, warnings::Warnings};

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The shortest time between two checks. Our own updates of the rules delete tables, too.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
/// The time between two checks of the routes to other nodes.
const ROUTE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The time between two rounds of probes of the other nodes.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const BACKOFF: BackoffSchedule = BackoffSchedule::new(MIN_INTERVAL, CHECK_INTERVAL);
/// The time between reminders of a firewall that blocks pods. Events expire after an hour.
const REMINDER_INTERVAL: Duration = Duration::from_mins(30);
const RESTORED: &str = "Another program changed or deleted the node's nftables rules, probably a firewall reload. They are \
                        restored; Services and NetworkPolicies may not have worked in between";

/// The desired network state of a node's host, apart from Services and NetworkPolicies.
pub struct HostState {
    /// The node's address among those of the cluster.
    address: Ipv4Addr,
    /// The nodes, as the agent last sent them. Locked while their routes are written.
    peers: Mutex<Option<Peers>>,
    /// Notified when routes are new. They begin with the tunnel, which a firewall may block.
    rerouted: Notify,
    /// The firewall that blocks pods, and when that was last reported.
    firewall: Mutex<Option<(Firewall, Instant)>>,
    /// See [`Paths::problem`].
    path_problem: Mutex<Option<PathProblem>>,
}

impl HostState {
    pub fn new(address: Ipv4Addr) -> Self {
        Self {
            address,
            peers: Mutex::default(),
            rerouted: Notify::new(),
            firewall: Mutex::default(),
            path_problem: Mutex::default(),
        }
    }

    /// Says which nodes' pods cannot be reached, if any.
    pub async fn path_problem(&self) -> Option<PathProblem> {
        self.path_problem.lock().await.clone()
    }

    /// Removes the cluster's routes, tunnel and tables from the host. Another node of the cluster on this host restores them.
    pub async fn release(&self) -> Result<(), NetworkError> {
        let Some(cluster) = Block::of(self.address).filter(|block| block.is_on_host()) else { return Ok(()) };
        let network = HostNetwork::open(self.address).await?;
        network.disconnect_nodes(cluster).await?;
        network.release(cluster.range()).await
    }

    /// See [`HostNetwork::connect_nodes`].
    pub async fn connect_nodes(&self, peers: Peers) -> Result<(), NetworkError> {
        let mut known = self.peers.lock().await;
        self.write_routes(known.insert(peers)).await
    }

    async fn write_routes(&self, peers: &Peers) -> Result<(), NetworkError> {
        if HostNetwork::open(self.address).await?.connect_nodes(peers).await? {
            self.rerouted.notify_one();
        }
        Ok(())
    }

    /// Repairs the host's state until the future is dropped.
    pub async fn keep_repaired(&self, pods: &Pods, warnings: &Warnings) -> Infallible {
        tokio::select! {
            never = self.keep_rules(pods, warnings) => never,
            never = self.keep_routes() => never,
            never = self.keep_paths() => never,
        }
    }

    /// Probes the other nodes, and moves their routes to a way that works.
    async fn keep_paths(&self) -> Infallible {
        let mut paths = Paths::default();
        loop {
            if timeout(PROBE_INTERVAL, self.rerouted.notified()).await.is_ok() {
                paths.recheck_all();
            }
            if let Err(error) = self.check_paths(&mut paths).await {
                tracing::warn!(%error, "cannot choose the way to other nodes' pods");
            }
            *self.path_problem.lock().await = paths.problem();
        }
    }

    async fn check_paths(&self, paths: &mut Paths) -> Result<(), NetworkError> {
        // A copy, because the agent's updates must not wait for probes.
        let Some(peers) = self.peers.lock().await.clone() else { return Ok(()) };
        let changes = paths.probe(&peers).await?;
        if changes.is_empty() {
            return Ok(());
        }
        for (node, _) in changes.iter().filter(|(_, way)| *way == Way::Tunnel) {
            tracing::warn!(node = %node.address, "the direct route to another node loses pods' packets, which now take the tunnel");
        }
        let known = self.peers.lock().await;
        let Some(peers) = &*known else { return Ok(()) };
        HostNetwork::open(self.address).await?.reroute_nodes(peers, &changes).await.map(drop)
    }

    /// Restores the routes to other nodes' pods, which the kernel deletes with their interface, soon after that is up again.
    async fn keep_routes(&self) -> Infallible {
        let mut last = Vec::new();
        loop {
            sleep(ROUTE_CHECK_INTERVAL).await;
            let Some(peers) = &*self.peers.lock().await else { continue };
            // The first and the last address of a range may have routes of their own.
            let is_unrouted = |node: &NodeRange| {
                !node.pods.hosts().next().is_some_and(has_route) && has_route(node.address)
            };
            let unrouted: Vec<_> = peers.nodes().filter(is_unrouted).collect();
            // A repair that has not helped is left to the agent, which sends the nodes periodically and reports errors.
            if !unrouted.is_empty() && unrouted != last {
                let _ = self.write_routes(peers).await;
            }
            last = unrouted;
        }
    }

    async fn keep_rules(&self, pods: &Pods, warnings: &Warnings) -> Infallible {
        let warn = |error: &std::io::Error| tracing::warn!(%error, "cannot watch the nftables rules");
        let deletions = TableDeletions::subscribe().inspect_err(warn).ok();
        let cluster = Block::of(self.address).filter(|block| block.is_on_host());
        let mut tables =
            cluster.and_then(|cluster| ClusterTables::watch(cluster.range()).inspect_err(warn).ok());
        let (mut failures, mut pods_checked_at) = (0, Instant::now());
        loop {
            let delay = if failures == 0 { CHECK_INTERVAL } else { BACKOFF.after_failures(failures) };
            tokio::select! {
                () = sleep(delay) => {}
                () = or_pending(deletions.as_ref().map(TableDeletions::next)) => {}
                () = or_pending(tables.as_mut().map(ClusterTables::changed)) => {}
                // A repair that has failed may have left the change pending.
                () = pods.network.nftables_changed(), if failures == 0 => {}
            }
            match self.repair(pods, tables.as_mut(), warnings).await {
                Ok(were_changed) => {
                    failures = 0;
                    if were_changed {
                        tracing::warn!("{RESTORED}");
                        warnings.send_for_node("FirewallRulesRestored", RESTORED.into());
                    }
                }
                Err(error) => {
                    failures += 1;
                    warnings.send_for_node("NetworkRepairFailed", error.to_string());
                }
            }
            if pods_checked_at.elapsed() >= CHECK_INTERVAL {
                pods_checked_at = Instant::now();
                if let Err(error) = self.repair_pods(pods, warnings).await {
                    warnings.send_for_node("NetworkRepairFailed", error.to_string());
                }
            }
            sleep(MIN_INTERVAL).await;
        }
    }

    /// Restores the interfaces and limits of pods with Linux containers.
    async fn repair_pods(&self, pods: &Pods, warnings: &Warnings) -> Result<(), NetworkError> {
        // Listed before the routes, so that no pod is included whose route was not made yet.
        let mut sandboxes = pods.sandboxes();
        sandboxes.retain(|sandbox| sandbox.linux.initialized());
        if sandboxes.is_empty() {
            return Ok(());
        }
        let network = HostNetwork::open(self.address).await?;
        let connected = network.connected_pods().await?;
        for sandbox in sandboxes {
            let Some(_keeps_sandbox) = sandbox.begin_creation().await else { continue };
            let warn = |reason, message| warnings.send(&sandbox.metadata(), "", reason, message);
            let address = sandbox
                .own_address
                .filter(|address| !connected.contains(address) && pods.plugins().is_none());
            if let Some((address, namespace)) = address.zip(sandbox.namespace.get()) {
                let reconnect = async {
                    network.remove_pod(&sandbox.id).await?;
                    network.add_pod(&sandbox.id, namespace, address).await
                };
                match reconnect.await {
                    Ok(()) => warn(
                        "NetworkRestored",
                        "The pod had lost its interface or route, and is connected again".into(),
                    ),
                    Err(error) => warn("NetworkRepairFailed", error.to_string()),
                }
            }
            match restore_limits(pods, &sandbox).await {
                Ok(false) => {}
                Ok(true) => warn(
                    "LimitsRestored",
                    "The limits of the pod's cgroups were changed, and are restored".into(),
                ),
                Err(reason) => {
                    tracing::warn!(sandbox = sandbox.id, reason, "a pod's limits were not restored");
                }
            }
        }
        Ok(())
    }

    /// Reports a firewall that blocks pods when it is first seen, and then from time to time.
    async fn report_firewall(&self, blocking: Option<Firewall>, warnings: &Warnings) {
        let mut reported = self.firewall.lock().await;
        *reported =
            reported.filter(|(firewall, at)| Some(*firewall) == blocking && at.elapsed() < REMINDER_INTERVAL);
        if let (Some(firewall), None) = (blocking, *reported) {
            tracing::warn!("{}", firewall.advice());
            warnings.send_for_node("FirewallBlocksPods", firewall.advice());
            *reported = Some((firewall, Instant::now()));
        }
    }

    /// Returns whether nftables rules had changed.
    async fn repair(
        &self,
        pods: &Pods,
        tables: Option<&mut ClusterTables>,
        warnings: &Warnings,
    ) -> Result<bool, Box<dyn Error + Send + Sync>> {
        let Some(check) = pods.network.repair_nftables().await? else { return Ok(false) };
        if let Some(error) = &check.interlock_error {
            let message = format!(
                "A firewall reload would lift NetworkPolicies, because the kernel refuses XFRM policies: {error}"
            );
            warnings.send_for_node("FirewallReloadUnsafe", message);
        }
        // CNI plugins have rules and routes of their own.
        let cluster = Block::of(self.address).filter(|block| block.is_on_host() && pods.plugins().is_none());
        let Some(cluster) = cluster else { return Ok(check.were_changed) };
        let network = HostNetwork::open(self.address).await?;
        if let Some(peers) = &*self.peers.lock().await
            && !HostNetwork::is_tunnel_guarded(peers, &check.tables)
        {
            self.write_routes(peers).await?;
        }
        let mut were_changed = check.were_changed;
        if let Some(tables) = tables {
            were_changed |= tables.repair().await;
        }
        network.route_locally(cluster.range()).await?;
        self.report_firewall(Firewall::blocking(cluster.range(), &check.tables).await, warnings).await;
        Ok(were_changed)
    }
}

async fn or_pending(event: Option<impl Future<Output = ()>>) {
    match event {
        Some(event) => event.await,
        None => pending().await,
    }
}

/// Whether the kernel has a route to the address. Connecting a UDP socket sends nothing.
fn has_route(address: Ipv4Addr) -> bool {
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).and_then(|socket| socket.connect((address, 9))).is_ok()
}

/// Returns whether a limit of the pod or of one of its containers had changed.
async fn restore_limits(pods: &Pods, sandbox: &Sandbox) -> Result<bool, String> {
    let (Ok(linux), Some(shared)) = (&pods.linux, sandbox.linux.get()) else { return Ok(false) };
    let mut had_changed = false;
    for container in pods.members(&sandbox.id) {
        had_changed |= container.restore_resources().await?;
    }
    // Last, because in cgroup v1 a pod's CPU quota cannot be below those of its containers.
    Ok(linux.restore_pod_limits(shared)? || had_changed)
}
