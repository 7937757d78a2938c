//! Tells the runtime where the pods of other hosts are, and the data plane feed where their agents listen.
//!
//! The routes to them are in the kernel, and outlive agent and runtime. They are reconciled periodically, since the
//! kernel deletes routes when their interface goes down.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Node;
use kube::runtime::watcher;
use naru_model::load_balancer::EXCLUDED;
use naru_protocol::dataplane::{ConnectNodesRequest, NodeRange};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    cluster::{KubeClient, Listed},
    node::NodeContext,
    pod_encryption::{self, PodEncryption},
};

const REPEAT_AFTER: Duration = Duration::from_secs(10);

/// `None` until all nodes have been listed.
pub type AgentAddresses = Option<NodeAddresses>;

/// The addresses of the cluster's nodes that matter to Services.
#[derive(Default)]
pub struct NodeAddresses {
    /// The addresses on which the node agents listen.
    pub agents: BTreeSet<SocketAddr>,
    /// This node's address, unless load balancers must leave the node out.
    pub for_balancers: Option<String>,
}

pub struct NodeFeed {
    context: Arc<NodeContext>,
    /// The address at which other hosts reach this node.
    address: String,
    encryption: Option<PodEncryption>,
    /// The nodes that already have a pod range, by name.
    nodes: Listed<String, NodeRange>,
    /// The address of each node's agent, by node name.
    agents: Listed<String, SocketAddr>,
    agent_addresses: watch::Sender<AgentAddresses>,
    /// Whether this node has the label that keeps it out of load balancers.
    is_excluded: bool,
    /// The last error, which is logged once.
    error: Option<String>,
}

impl NodeFeed {
    pub fn new(
        context: Arc<NodeContext>,
        address: String,
        encryption: Option<PodEncryption>,
        agent_addresses: watch::Sender<AgentAddresses>,
    ) -> Self {
        Self {
            context,
            address,
            encryption,
            nodes: Listed::default(),
            agents: Listed::default(),
            agent_addresses,
            is_excluded: false,
            error: None,
        }
    }

    pub async fn run(mut self, client: KubeClient, shutdown: CancellationToken) {
        let mut events = client.watch::<Node>(watcher::Config::default().page_size(500));
        let mut repeat = tokio::time::interval(REPEAT_AFTER);
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                Some(event) = events.next() => match event {
                    Ok(event) => {
                        self.update_agents(event.clone());
                        // Most events are heartbeats.
                        if !self.nodes.apply(event, node_range).is_empty() {
                            self.connect().await;
                        }
                    }
                    Err(error) => tracing::warn!(%error, "the node watch broke off and will be resumed"),
                },
                _ = repeat.tick() => self.connect().await,
            }
        }
    }

    fn update_agents(&mut self, event: watcher::Event<Node>) {
        let is_list = matches!(event, watcher::Event::InitDone);
        let was_excluded = self.is_excluded;
        if let watcher::Event::Apply(node) | watcher::Event::InitApply(node) = &event
            && node.metadata.name.as_ref() == Some(&self.context.node_name)
        {
            self.is_excluded =
                node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(EXCLUDED));
        }
        let is_relabelled = self.is_excluded != was_excluded && self.agents.is_complete();
        let changes = self
            .agents
            .apply(event, |node| (node.metadata.name.clone().unwrap_or_default(), agent_address(node)));
        if is_list || is_relabelled || !changes.is_empty() {
            self.agent_addresses.send_replace(Some(NodeAddresses {
                agents: self.agents.objects().values().copied().collect(),
                for_balancers: (!self.is_excluded).then(|| self.address.clone()),
            }));
        }
    }

    /// Sends all nodes' addresses, pod CIDRs and keys to the runtime. Does nothing until the node list is complete, because
    /// the runtime drops nodes that are not included.
    async fn connect(&mut self) {
        let own = self.nodes.objects().get(&self.context.node_name);
        let Some(own) = own.filter(|_| self.nodes.is_complete()) else { return };
        let encryption = self.encryption.as_ref();
        let requires_encryption = encryption.is_some_and(|encryption| encryption.is_required);
        let own = NodeRange { address: self.address.clone(), requires_encryption, ..own.clone() };
        let private_key = encryption.map(|encryption| encryption.private_key.to_base64()).unwrap_or_default();
        let nodes = self.nodes.objects().values().cloned().collect();
        let connected = self
            .context
            .runtime
            .connect_nodes(ConnectNodesRequest { own: Some(own), nodes, private_key })
            .await;
        let error = connected.err().map(|error| error.message);
        if let Some(error) = error.as_ref().filter(|_| error != self.error) {
            tracing::warn!(error, "the network between hosts is incomplete");
        }
        self.error = error;
    }
}

/// The address to which the API server sends the node's `logs` and `exec` requests.
pub fn agent_address(node: Node) -> Option<SocketAddr> {
    let status = node.status?;
    let address = status.addresses?.into_iter().find(|address| address.type_ == "InternalIP")?.address;
    let port = status.daemon_endpoints?.kubelet_endpoint?.port;
    Some(SocketAddr::new(address.parse().ok()?, port.try_into().ok()?))
}

/// The node's name, and what the runtime needs to know about it. `None` while it lacks a pod CIDR or an IPv4 address.
pub(super) fn node_range(node: Node) -> (String, Option<NodeRange>) {
    let (public_key, requires_encryption) =
        (pod_encryption::public_key(&node), pod_encryption::is_required(&node));
    let name = node.metadata.name.unwrap_or_default();
    let addresses = node.status.and_then(|status| status.addresses).unwrap_or_default();
    let mut internal =
        addresses.into_iter().filter(|entry| entry.type_ == "InternalIP").map(|entry| entry.address);
    let address = internal.find(|address| address.parse::<Ipv4Addr>().is_ok());
    let pod_cidr = node.spec.and_then(|spec| spec.pod_cidr);
    (
        name,
        address.zip(pod_cidr).map(|(address, pod_cidr)| NodeRange {
            address,
            pod_cidr,
            public_key,
            requires_encryption,
        }),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_node_counts_once_it_has_an_address_and_a_range() {
        let range = |spec: Value, addresses: Value| {
            let node = json!({ "metadata": { "name": "amber" }, "spec": spec, "status": { "addresses": addresses } });
            node_range(serde_json::from_value(node).unwrap())
        };
        let addresses = json!([
            { "type": "Hostname", "address": "amber" },
            { "type": "InternalIP", "address": "fd00::3" },
            { "type": "InternalIP", "address": "10.0.0.3" },
        ]);
        let pod_cidr = "10.5.64.0/18".to_owned();
        let expected =
            NodeRange { address: "10.0.0.3".to_owned(), pod_cidr: pod_cidr.clone(), ..NodeRange::default() };
        assert_eq!(
            range(json!({ "podCIDR": pod_cidr }), addresses.clone()),
            ("amber".to_owned(), Some(expected))
        );
        assert_eq!(range(json!({}), addresses), ("amber".to_owned(), None));
        assert_eq!(range(json!({ "podCIDR": pod_cidr }), json!([])), ("amber".to_owned(), None));
    }
}
