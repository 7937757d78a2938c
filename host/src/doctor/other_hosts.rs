//! Checks of the other hosts that need the cluster's lists of them: their TCP ports, and whether this node blocks their pods.

use std::{
    collections::BTreeSet,
    fs,
    net::{SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    time::Duration,
};

use futures::future::join_all;
use k8s_openapi::api::core::v1::Node;
use kube::{Api, api::ListParams};
use naru_agent::{PODS_UNREACHABLE, agent_address};
use naru_client::{cluster, membership};
use naru_host_network::ENCRYPTION_UNAVAILABLE;
use naru_terminal::output;
use tokio::{net::TcpStream, time::timeout};

use super::{finding::Finding, network::ENCRYPTION};
use crate::{node_credentials::SERVERS_FILE, node_dir};

const API_TIMEOUT: Duration = Duration::from_secs(10);
/// Long enough for a second SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The hosts of a cluster, as far as this one can learn them.
#[derive(Default)]
struct Hosts {
    servers: BTreeSet<SocketAddr>,
    nodes: Vec<Node>,
}

/// `data_dir` is the directory of a cluster or of a node. Empty if there are no other hosts.
pub async fn check(data_dir: &Path) -> Vec<Finding> {
    let dirs: Vec<_> = std::iter::once(data_dir.to_owned()).chain(node_dir::all(data_dir)).collect();
    let hosts = Hosts::find(&dirs).await;
    let servers = hosts.servers.iter().copied().filter(|server| !is_own(server));
    let mut findings = Vec::from_iter(check_ports("servers' ports", "server", servers).await);
    // Only servers connect to nodes.
    if data_dir.join("server").is_dir() {
        let agents = hosts.nodes.iter().cloned().filter_map(agent_address).filter(|agent| !is_own(agent));
        findings.extend(check_ports("nodes' ports", "node", agents).await);
    }
    let own = hosts
        .nodes
        .into_iter()
        .filter(|node| agent_address(node.clone()).is_some_and(|agent| is_own(&agent)));
    findings.extend(own.filter_map(blocked_pods));
    findings
}

impl Hosts {
    /// Reads the servers that nodes have stored, which works while none responds, and then queries the API.
    async fn find(dirs: &[PathBuf]) -> Self {
        let mut hosts = Self::default();
        for stored in dirs.iter().filter_map(|dir| fs::read_to_string(dir.join(SERVERS_FILE)).ok()) {
            hosts.servers.extend(stored.lines().filter_map(|line| line.parse::<SocketAddr>().ok()));
        }
        for kubeconfig in dirs.iter().map(|dir| dir.join("kubeconfig")).filter(|file| file.exists()) {
            if let Ok(Ok(())) = timeout(API_TIMEOUT, hosts.query(&kubeconfig)).await {
                break;
            }
        }
        hosts
    }

    async fn query(&mut self, kubeconfig: &Path) -> anyhow::Result<()> {
        let config = cluster::client_config(cluster::read(kubeconfig)?).await?;
        self.servers
            .extend(config.cluster_url.authority().and_then(|url| url.as_str().parse::<SocketAddr>().ok()));
        let client = cluster::client(kubeconfig).await?;
        self.nodes = Api::<Node>::all(client.clone()).list(&ListParams::default().match_any()).await?.items;
        // A node may not list the members.
        let members = membership::list(&client).await.unwrap_or_default();
        self.servers.extend(members.iter().filter_map(|member| member.address.parse::<SocketAddr>().ok()));
        Ok(())
    }
}

/// Whether the address is on this host. IPv6 would let any address be bound, since nodes set `ip_nonlocal_bind`.
fn is_own(address: &SocketAddr) -> bool {
    address.ip().is_loopback() || address.is_ipv4() && UdpSocket::bind((address.ip(), 0)).is_ok()
}

/// Connects to each address. `role` is the command that should listen there. `None` if there are no addresses.
async fn check_ports(
    check: &str,
    role: &str,
    addresses: impl Iterator<Item = SocketAddr>,
) -> Option<Finding> {
    let addresses: Vec<_> = addresses.collect();
    let attempt =
        async |address: SocketAddr| match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(_)) => None,
            Ok(Err(error)) => Some(format!("{address} ({})", error.kind())),
            Err(_) => Some(format!("{address} (no response)")),
        };
    let failures: Vec<_> =
        join_all(addresses.iter().copied().map(attempt)).await.into_iter().flatten().collect();
    if !failures.is_empty() {
        return Some(Finding::warning(
            check,
            format!("this host cannot connect to {}", failures.join(", ")),
            format!("check that `naru {role}` runs there, and let that TCP port through between the hosts"),
        ));
    }
    let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    (!addresses.is_empty())
        .then(|| Finding::ok(check, format!("this host connects to {}", addresses.join(", "))))
}

/// The node's own report of other nodes to which it has no route, and which no probe can therefore find.
fn blocked_pods(node: Node) -> Option<Finding> {
    let mut conditions = node.status?.conditions?.into_iter();
    let condition = conditions.find(|condition| {
        condition.type_ == PODS_UNREACHABLE && condition.reason.as_deref() == Some(ENCRYPTION_UNAVAILABLE)
    })?;
    let advice = "fix that, and the node connects the pods within ten seconds";
    Some(Finding::warning(ENCRYPTION, output::printable(&condition.message?, &[]), advice))
}
