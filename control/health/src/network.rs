//! The problems of the network between nodes.
//!
//! A node also loses its probes of a host that is down, which has an alert of its own. So the network is to blame only if two
//! ready nodes name each other. They do for any fault between them, because a probe needs both directions. A node
//! that blocks a ready one for lack of encryption needs no such confirmation, which a node of an older release would never give.

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use naru_model::{Object as _, pod::is_node_ready};

use super::problem::{AlertName, Findings};

/// The node condition whose message lists the addresses of the nodes that do not respond to probes.
const CONDITION: &str = "RemotePodsUnreachable";
/// Its reason if the node blocks the packets itself.
const BLOCKED: &str = "EncryptionUnavailable";

pub fn network_findings(nodes: &[Node]) -> Findings {
    let ready = nodes.iter().filter(|node| is_node_ready(node));
    let reports: Vec<_> = ready.clone().filter_map(|node| Some((node, report(node)?))).collect();
    let mut findings = Findings::default();
    for &(node, report) in &reports {
        let (name, id) = (node.name(), AlertName::PodsUnreachable.of_host(node.name()));
        let is_blocking =
            report.reason.as_deref() == Some(BLOCKED) && ready.clone().any(|other| names(report, other));
        if is_blocking || reports.iter().any(|&(other, reply)| names(report, other) && names(reply, node)) {
            let message = report.message.as_deref().unwrap_or_default();
            findings.problems.push(id.because(format!("on the node {name}, {message}")));
        } else {
            findings.undecided.insert(id);
        }
    }
    let unready = nodes.iter().filter(|node| !is_node_ready(node));
    findings.undecided.extend(unready.map(|node| AlertName::PodsUnreachable.of_host(node.name())));
    findings
}

fn report(node: &Node) -> Option<&NodeCondition> {
    let mut conditions = node.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == CONDITION && condition.status == "True")
}

fn names(report: &NodeCondition, node: &Node) -> bool {
    let message = report.message.as_deref().unwrap_or_default();
    let mut addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    addresses.any(|entry| {
        entry.type_ == "InternalIP" && message.split([' ', ',', ':']).any(|word| word == entry.address)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    /// The nodes with a problem. Each node has the last byte of its address, its readiness, and the addresses that it names.
    fn blamed(nodes: &[(u8, &str, &str)]) -> Vec<String> {
        blamed_with("ProbesLost", nodes)
    }

    fn blamed_with(reason: &str, nodes: &[(u8, &str, &str)]) -> Vec<String> {
        let node = |&(number, ready, lost): &(u8, &str, &str)| -> Node {
            let status = json!({
                "addresses": [{ "type": "InternalIP", "address": format!("10.0.0.{number}") }],
                "conditions": [
                    { "type": "Ready", "status": ready },
                    { "type": CONDITION, "status": "True", "reason": reason, "message": format!("lost to {lost}: open the port") },
                ],
            });
            from_value(json!({ "metadata": { "name": format!("node-{number}") }, "status": status })).unwrap()
        };
        let nodes: Vec<_> = nodes.iter().map(node).collect();
        network_findings(&nodes).problems.into_iter().filter_map(|problem| problem.id.host).collect()
    }

    #[test]
    fn the_network_is_blamed_only_if_two_ready_nodes_name_each_other() {
        let first = (1, "True", "10.0.0.2, 10.0.0.3");
        assert_eq!(blamed(&[first, (2, "True", "10.0.0.1")]), ["node-1", "node-2"]);
        assert!(blamed(&[first, (2, "Unknown", "10.0.0.1")]).is_empty());
        assert!(blamed(&[first, (2, "True", "10.0.0.3, 10.0.0.11")]).is_empty());
    }

    #[test]
    fn a_node_that_cannot_encrypt_for_a_ready_one_needs_no_confirmation() {
        assert_eq!(blamed_with(BLOCKED, &[(1, "True", "10.0.0.2"), (2, "True", "")]), ["node-1"]);
        assert!(blamed_with(BLOCKED, &[(1, "True", "10.0.0.2"), (2, "Unknown", "")]).is_empty());
    }
}
