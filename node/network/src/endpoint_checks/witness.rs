//! Finds the node that can tell whether an endpoint is alive.
//!
//! A node responds to probes at the first address of its pod range, which no pod gets. Packets to that address take the
//! same route as those to its pods, and need no further opening in a firewall.

use std::net::{Ipv4Addr, SocketAddr};

use ipnet::Ipv4Net;
use naru_model::loopback::{self, Block};
use tokio_util::task::AbortOnDropHandle;

use super::server;
use crate::Network;

/// The target of the probes for an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Witness {
    ThisNode,
    /// Another node, with the address of its [`server`].
    Node(SocketAddr),
    /// The endpoint is outside the cluster, or network plugins gave it its address.
    Unknown,
}

#[derive(Default)]
pub(super) struct PodRanges {
    /// This node's range, and the server for its probes.
    own: Option<(Ipv4Net, AbortOnDropHandle<()>)>,
    /// The ranges of all nodes, in order. The agent sends them only if the cluster has other hosts.
    all: Vec<Ipv4Net>,
}

impl PodRanges {
    fn witness(&self, pod: Ipv4Addr) -> Option<Witness> {
        let (own, _) = self.own.as_ref()?;
        if own.contains(&pod) {
            return Some(Witness::ThisNode);
        }
        let range = if self.all.is_empty() {
            // The nodes of one host have ranges of one size. A wrong guess finds a node that does not know the endpoint.
            Block::of(own.network())?.pod_pool().iter().find(|pool| pool.contains(&pod))?;
            Ipv4Net::new_assert(pod, own.prefix_len())
        } else {
            let after = self.all.partition_point(|range| range.network() <= pod);
            *self.all[..after].last().filter(|range| range.contains(&pod))?
        };
        Some(Witness::Node(server::address(range)))
    }
}

impl Network {
    /// Responds to other nodes' probes of this node's pods, and probes other nodes. To be called after
    /// [`Network::set_pod_cidr`].
    pub fn serve_probes(&self) {
        let Some(range) = self.pods().cidr() else { return };
        let own = &mut self.shared.checks.ranges.write().own;
        if own.as_ref().is_none_or(|(served, _)| *served != range) {
            let task = tokio::spawn(server::run(self.clone(), range));
            *own = Some((range, AbortOnDropHandle::new(task)));
        }
    }

    /// Undoes [`Network::serve_probes`].
    pub(crate) fn stop_serving_probes(&self) {
        self.shared.checks.ranges.write().own = None;
    }

    /// Replaces the pod ranges of the cluster's nodes.
    pub fn set_node_ranges(&self, mut ranges: Vec<Ipv4Net>) {
        ranges.sort_unstable();
        self.shared.checks.ranges.write().all = ranges;
    }

    pub(super) fn witness(&self, endpoint: SocketAddr) -> Witness {
        let by_range = |pod| self.shared.checks.ranges.read().witness(pod);
        match loopback::ipv4(endpoint.ip()).and_then(by_range) {
            Some(witness) => witness,
            None if self.local(endpoint).is_some() => Witness::ThisNode,
            None => Witness::Unknown,
        }
    }
}
