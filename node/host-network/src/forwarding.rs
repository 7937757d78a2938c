//! Accepts pod traffic in the `FORWARD` chain of iptables, whose policy Docker sets to `DROP`.
//!
//! An `accept` in one of Naru's nftables tables cannot override a `drop` in another table. The rules are appended, so an
//! administrator's explicit rules come first. They are added whatever the policy is, because Docker may start later.

use std::{io, process::Output};

use ipnet::IpNet;
use tokio::process::Command;

/// Adds the rules for a cluster's address range, unless they exist. A host without iptables needs none.
pub async fn allow(range: IpNet) {
    for rule in rules(range) {
        match ensure(range, &rule).await {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            Err(error) => {
                tracing::warn!(%error, rule, "iptables refused a FORWARD rule; with the policy DROP, Linux pods are cut off");
            }
        }
    }
}

/// Removes the rules of [`allow`], if they exist.
pub async fn remove(range: IpNet) {
    for rule in rules(range) {
        // Nodes on the same host may have restored a rule at the same time, so that it exists several times.
        while iptables(range, "--delete", &rule).await.is_ok_and(|output| output.status.success()) {}
    }
}

/// Matches packets to the cluster, packets from this host's pods, and replies from pods on other hosts to clients of a node
/// port. A source address alone is not enough, because outsiders can forge it.
fn rules(range: IpNet) -> [String; 3] {
    [
        format!("-d {range} -j ACCEPT"),
        format!("-s {range} -i naru+ -j ACCEPT"),
        format!("-s {range} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"),
    ]
}

async fn ensure(range: IpNet, rule: &str) -> io::Result<()> {
    if iptables(range, "--check", rule).await?.status.success() {
        return Ok(());
    }
    let output = iptables(range, "--append", rule).await?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()))
}

async fn iptables(range: IpNet, action: &str, rule: &str) -> io::Result<Output> {
    let mut command = Command::new(if range.addr().is_ipv4() { "iptables" } else { "ip6tables" });
    command.args(["--wait", "5", action, "FORWARD"]).args(rule.split(' ')).kill_on_drop(true).output().await
}
