//! Faults that leave a host running.

use std::{
    io::Read as _,
    os::unix::process::CommandExt as _,
    process::{Child, Command, Stdio},
};

use super::Host;
use crate::linux::run;

/// Freezes the file system at `$1` until standard input is closed. A process that waits for a frozen one cannot be killed.
const FREEZE: &str = r#"cd "$1" && fsfreeze -f . && { echo; cat; fsfreeze -u .; }"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Illness {
    StalledDisk,
    /// The host cannot reach one other host.
    CutLink,
    /// The host sends to the other hosts, and receives nothing from them.
    OneWayLoss,
    /// 15 % of the host's packets are lost.
    RandomLoss,
    /// As with a wrong MTU, but harder: with segmentation offload, a burst of small packets counts as a large one.
    LargePacketLoss,
}

/// Ends the illness when it is dropped. There can be one at a time.
pub struct IllnessGuard {
    /// `None` for a fault of the network.
    freezer: Option<Child>,
}

impl Illness {
    pub const ALL: [Self; 5] =
        [Self::StalledDisk, Self::CutLink, Self::OneWayLoss, Self::RandomLoss, Self::LargePacketLoss];

    /// `other` is the far end of a cut link. The test itself goes on reaching both hosts.
    pub fn inject(self, host: &Host, other: &Host) -> IllnessGuard {
        let (link, other) = (host.link(), other.link());
        let both_ways =
            |filter: &str| vec![format!("iifname {link} {filter}"), format!("oifname {link} {filter}")];
        let filters = match self {
            Self::StalledDisk => return IllnessGuard { freezer: Some(freeze(host)) },
            Self::CutLink => vec![format!("iifname {{ {link}, {other} }} oifname {{ {link}, {other} }}")],
            Self::OneWayLoss => vec![format!("oifname {link} ip protocol {{ tcp, udp }}")],
            Self::RandomLoss => both_ways("numgen random mod 100 < 15"),
            Self::LargePacketLoss => both_ways("meta length > 1400"),
        };
        let chain = "add chain bridge illness forward { type filter hook forward priority 0; }";
        let mut commands = vec!["add table bridge illness".to_owned(), chain.to_owned()];
        commands
            .extend(filters.iter().map(|filter| format!("add rule bridge illness forward {filter} drop")));
        run("nft", &[&commands.join("; ")]);
        IllnessGuard { freezer: None }
    }
}

fn freeze(host: &Host) -> Child {
    assert!(host.disk.is_some(), "the real disk must never be frozen");
    let mut command = Command::new("sh");
    // In a group of its own, it outlives a test that is killed.
    command.args(["-c", FREEZE, "sh"]).arg(host.dir()).process_group(0);
    let mut freezer = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a shell");
    freezer.stdout.as_mut().expect("it is piped").read_exact(&mut [0]).expect("the disk is frozen");
    freezer
}

impl Drop for IllnessGuard {
    fn drop(&mut self) {
        if let Some(freezer) = &mut self.freezer {
            let _ = freezer.wait(); // This closes its standard input.
        } else {
            run("nft", &["delete table bridge illness"]);
        }
    }
}
