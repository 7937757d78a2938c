//! Checks of the routes that the network mode `host` needs, and of the network between hosts.

use std::{collections::BTreeMap, path::Path};

use naru_host_network::{RoutedNode, WIREGUARD_PORT, probe_routed_nodes};

use super::finding::Finding;
use crate::{
    loopback::{self, NARROW_ROUTES},
    routes::Routes,
};

const OTHER_HOSTS: &str = "other hosts";
pub const ENCRYPTION: &str = "encryption";

pub fn routes(data_dir: &Path) -> Finding {
    const CHECK: &str = "routes";
    let routes = Routes::read();
    let Some(block) = loopback::saved_block(data_dir) else {
        return match routes.shortage() {
            None => Finding::ok(CHECK, "they leave addresses for a cluster"),
            // An earlier start has chosen the mode `host`, and failed.
            Some(shortage) if loopback::saved_mode(data_dir).is_some() => {
                Finding::failed(CHECK, shortage, format!("{NARROW_ROUTES}, or start with --network loopback"))
            }
            Some(shortage) => Finding::warning(
                CHECK,
                shortage,
                format!("{NARROW_ROUTES}; a cluster that is created before that runs only WebAssembly"),
            ),
        };
    };
    let range = block.on_host().range();
    match routes.overlapping(range) {
        None => Finding::ok(CHECK, format!("no other network has addresses of {range}")),
        Some(route) => Finding::warning(
            CHECK,
            format!("the route to {route} overlaps the cluster's addresses, {range}"),
            "unless it is that of a network plugin, narrow or remove it: the cluster hides those addresses of the other network",
        ),
    }
}

/// Probes the other nodes with full-sized packets, which tests routes, firewalls, handshakes and the MTU. Empty if there are
/// none.
pub async fn pod_paths() -> Vec<Finding> {
    match probe_routed_nodes().await {
        Ok(nodes) => path_findings(&nodes),
        Err(error) => vec![Finding::skipped(OTHER_HOSTS, error.to_string())],
    }
}

fn path_findings(nodes: &[RoutedNode]) -> Vec<Finding> {
    let mut faults = BTreeMap::<_, Vec<_>>::new();
    for (fault, address) in nodes.iter().filter_map(|node| Some((node.fault?, node.address))) {
        faults.entry(fault).or_default().push(address);
    }
    let warnings = faults
        .iter()
        .map(|(fault, nodes)| Finding::warning(OTHER_HOSTS, fault.describe(nodes), fault.advice()));
    let mut findings: Vec<_> = warnings.collect();
    let list = |is_meant: fn(&RoutedNode) -> bool| {
        let addresses: Vec<_> =
            nodes.iter().filter(|node| is_meant(node)).map(|node| node.address.to_string()).collect();
        (!addresses.is_empty()).then(|| addresses.join(", "))
    };
    findings.extend(
        list(|node| node.fault.is_none())
            .filter(|_| faults.is_empty())
            .map(|nodes| Finding::ok(OTHER_HOSTS, format!("pods' packets reach {nodes}, and fit the MTU"))),
    );
    findings.extend(list(|node| node.is_encrypted && node.fault.is_none()).map(|nodes| {
        Finding::ok(
            ENCRYPTION,
            format!("WireGuard carries pods' packets to {nodes}, on UDP port {WIREGUARD_PORT}"),
        )
    }));
    findings.extend(list(|node| node.is_public && !node.is_encrypted).map(|nodes| {
        Finding::warning(
            ENCRYPTION,
            format!("pods' packets to and from {nodes} cross a public network in the clear"),
            format!("open UDP port {WIREGUARD_PORT} between the hosts, and upgrade Naru on all of them"),
        )
    }));
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Severity;

    #[test]
    fn cleartext_to_a_public_address_is_a_warning() {
        let encryption = |is_public, is_encrypted| {
            let node = RoutedNode { address: [11, 0, 0, 2].into(), fault: None, is_encrypted, is_public };
            path_findings(&[node])
                .into_iter()
                .find(|finding| finding.check == ENCRYPTION)
                .map(|found| found.status)
        };
        assert_eq!(encryption(false, false), None);
        assert_eq!(encryption(true, false), Some(Severity::Warning));
        assert_eq!(encryption(true, true), Some(Severity::Ok));
    }
}
