//! Keeps the host's nftables tables, routes and sysctls as the node needs them, in network mode `host`.
//!
//! Other programs change them: a firewall reload begins with `nft flush ruleset`, which ends all Services and opens all
//! NetworkPolicies. They are compared with the kernel's when a table is deleted, and periodically. This is the runtime's
//! job because it also runs while the agent does not.

use std::{convert::Infallible, error::Error, net::Ipv4Addr, time::Duration};

use naru_host_network::{HostNetwork, NetworkError, NodeRange, TableDeletions};
use naru_model::loopback::Block;
use naru_tasks::BackoffSchedule;
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};

use crate::{pods::Pods, warnings::Warnings};

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The shortest time between two checks. Our own updates of the rules delete tables, too.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
const BACKOFF: BackoffSchedule = BackoffSchedule::new(MIN_INTERVAL, CHECK_INTERVAL);
const RESTORED: &str = "Another program deleted the node's nftables rules, probably a firewall reload. They are restored; \
                        NetworkPolicies and Services were not in effect in between";

/// The desired network state of a node's host, apart from Services and NetworkPolicies.
pub struct HostState {
    /// The node's address among those of the cluster.
    address: Ipv4Addr,
    /// This node and all nodes, as the agent last sent them. Locked while their routes are written.
    nodes: Mutex<Option<(NodeRange, Vec<NodeRange>)>>,
}

impl HostState {
    pub fn new(address: Ipv4Addr) -> Self {
        Self { address, nodes: Mutex::default() }
    }

    /// See [`HostNetwork::connect_nodes`].
    pub async fn connect_nodes(&self, own: NodeRange, nodes: Vec<NodeRange>) -> Result<(), NetworkError> {
        let mut known = self.nodes.lock().await;
        let (own, nodes) = known.insert((own, nodes));
        HostNetwork::open(self.address).await?.connect_nodes(*own, nodes).await
    }

    /// Repairs the host's state until the future is dropped.
    pub async fn keep_repaired(&self, pods: &Pods, warnings: &Warnings) -> Infallible {
        let deletions = TableDeletions::subscribe().inspect_err(
            |error| tracing::warn!(%error, "deleted nftables rules are only noticed periodically"),
        );
        let mut failures = 0;
        loop {
            let delay = if failures == 0 { CHECK_INTERVAL } else { BACKOFF.after_failures(failures) };
            match &deletions {
                Ok(deletions) => _ = timeout(delay, deletions.next()).await,
                Err(_) => sleep(delay).await,
            }
            match self.repair(pods).await {
                Ok(were_deleted) => {
                    failures = 0;
                    if were_deleted {
                        tracing::warn!("{RESTORED}");
                        warnings.send_for_node("FirewallRulesRestored", RESTORED.into());
                    }
                }
                Err(error) => {
                    failures += 1;
                    warnings.send_for_node("NetworkRepairFailed", error.to_string());
                }
            }
            sleep(MIN_INTERVAL).await;
        }
    }

    /// Returns whether nftables tables were missing.
    async fn repair(&self, pods: &Pods) -> Result<bool, Box<dyn Error + Send + Sync>> {
        let Some(check) = pods.network.repair_nftables().await? else { return Ok(false) };
        // CNI plugins have rules and routes of their own.
        let cluster = Block::of(self.address).filter(|block| block.is_on_host() && pods.plugins().is_none());
        let Some(cluster) = cluster else { return Ok(check.were_deleted) };
        let network = HostNetwork::open(self.address).await?;
        if let Some((own, nodes)) = &*self.nodes.lock().await
            && !HostNetwork::is_tunnel_guarded(cluster, &check.tables)
        {
            network.connect_nodes(*own, nodes).await?;
        }
        Ok(network.repair_claim(cluster.range(), &check.tables).await? || check.were_deleted)
    }
}
