//! Detects host firewalls that keep Linux pods from their own node, and so from DNS, wasm services and the API.
//!
//! Naru does not override an administrator's firewall. It says what is blocked, and how to allow it.

use ipnet::Ipv4Net;
use tokio::process::Command;

use crate::{Tables, nft::nft};

/// A firewall that is active, and has no rule for the pods' interfaces or addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Firewall {
    Ufw,
    Firewalld,
}

impl Firewall {
    /// The firewall that blocks the pods of a cluster with this range. `None` also if its rules cannot be read.
    pub async fn blocking(range: Ipv4Net, tables: &Tables) -> Option<Self> {
        if tables.has("inet", "firewalld")
            && nft("list table inet firewalld\n").await.is_ok_and(|rules| !names_pods(&rules, range))
        {
            return Some(Self::Firewalld);
        }
        let is_closed = |input: String| input.contains("-P INPUT DROP") && input.contains("-j ufw-");
        let is_blocked =
            is_closed(rules_of("INPUT").await?) && !names_pods(&rules_of("ufw-user-input").await?, range);
        is_blocked.then_some(Self::Ufw)
    }

    /// A message for the administrator.
    pub fn advice(self) -> String {
        let (name, command) = match self {
            Self::Ufw => ("ufw", "ufw allow in on naru+"),
            Self::Firewalld => (
                "firewalld",
                "firewall-cmd --permanent --zone=trusted --add-interface=naru+ && firewall-cmd --reload",
            ),
        };
        format!(
            "{name} keeps Linux pods from reaching DNS, the API and WebAssembly services on this node. To allow that, run: {command}"
        )
    }
}

async fn rules_of(chain: &str) -> Option<String> {
    let mut command = Command::new("iptables");
    let output =
        command.args(["--wait", "5", "--list-rules", chain]).kill_on_drop(true).output().await.ok()?;
    String::from_utf8(output.stdout).ok()
}

/// Whether a rule matches the pods' interfaces, or a source range that includes theirs.
fn names_pods(rules: &str, range: Ipv4Net) -> bool {
    let mut words = rules.split([' ', '\n', '"', ',']);
    words.any(|word| {
        matches!(word, "naru+" | "naru*")
            || word.parse::<Ipv4Net>().is_ok_and(|source| source.contains(&range))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_for_the_interfaces_or_for_a_wider_range_counts() {
        let names = |rules| names_pods(rules, "10.4.0.0/14".parse().unwrap());
        assert!(names("-A ufw-user-input -i naru+ -j ACCEPT\n"));
        assert!(names("-A ufw-user-input -s 10.0.0.0/8 -j ACCEPT\n"));
        assert!(names("iifname \"naru*\" goto filter_IN_trusted"));
        assert!(!names("-A ufw-user-input -s 192.168.0.0/16 -p tcp --dport 22 -j ACCEPT\n"));
    }
}
