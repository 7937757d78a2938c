//! The faults, and how each is injected and repaired.

use std::time::Duration;

use naru_tests::{
    damage, eventually,
    hosts::{Host, Illness, IllnessGuard},
    is_soak,
    memory_cgroup::MemoryCgroup,
    signal,
};
use rustix::process::Signal;

use super::deployment::Deployment;

/// The memory of a host under pressure, and the share of it that another program takes. The rest is below the default threshold.
const HOST_MIB: u64 = 2048;
const BALLAST_MIB: u64 = HOST_MIB - 90;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    PowerLoss,
    /// A loss of power that is over before the node counts as lost.
    QuickReboot,
    /// The host is cut off from the others. The test still reaches it.
    Partition {
        seconds: u64,
    },
    Ill(Illness),
    Kill(Process),
    Freeze(Process),
    /// Another program fills the disk.
    FullDisk,
    /// Another program takes the memory.
    MemoryPressure,
    /// The members on the other two hosts are down.
    NoMajority,
    /// Bits flip in the files of all three stores of a server.
    DamageWhileStopped,
    DamageWhileRunning,
    Drain,
    /// A new version of each busy application.
    Rollout,
    /// The loss of all hosts. It is not injected under load.
    Restore,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Process {
    Server,
    Agent,
    Runtime,
    Worker,
}

impl Process {
    fn subcommand(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Agent => "node",
            Self::Runtime => "runtime",
            Self::Worker => "worker",
        }
    }

    /// Whether systemd would restart it. The test does so in its place; Naru replaces the others.
    fn is_service(self) -> bool {
        matches!(self, Self::Server | Self::Agent)
    }
}

/// A fault that is not repaired yet.
pub struct InjectedFault {
    fault: Fault,
    victim: usize,
    /// The processes that were killed or frozen.
    pids: Vec<u32>,
    cgroup: Option<MemoryCgroup>,
    illness: Option<IllnessGuard>,
}

impl Fault {
    /// Whether the gateway of the host with the fault goes on serving.
    pub fn spares_gateway(self) -> bool {
        let affects_runtime = matches!(self, Self::Kill(Process::Runtime) | Self::Freeze(Process::Runtime));
        let loses_packets = matches!(self, Self::Ill(Illness::OneWayLoss | Illness::RandomLoss));
        !affects_runtime
            && !loses_packets
            && !matches!(self, Self::PowerLoss | Self::QuickReboot | Self::Partition { .. })
    }

    pub fn fails_no_stateless_request(self) -> bool {
        match self {
            Self::Kill(process) | Self::Freeze(process) => process.is_service(),
            Self::Ill(_) => false,
            Self::FullDisk
            | Self::MemoryPressure
            | Self::NoMajority
            | Self::Drain
            | Self::Rollout
            | Self::DamageWhileStopped
            | Self::DamageWhileRunning => true,
            Self::PowerLoss | Self::QuickReboot | Self::Partition { .. } | Self::Restore => false,
        }
    }

    /// The least time until the repair. The long ones outlast a node's grace period and the pods' toleration.
    pub fn duration(self) -> Duration {
        Duration::from_secs(match self {
            Self::Partition { seconds } => seconds,
            Self::PowerLoss | Self::NoMajority | Self::Freeze(Process::Agent) if is_soak() => 75,
            Self::FullDisk | Self::MemoryPressure | Self::Freeze(Process::Server) if is_soak() => 30,
            Self::Ill(_) if is_soak() => 30,
            Self::NoMajority => 8,
            _ => 0,
        })
    }

    /// Injects the fault into the host with the index `victim`, and calls `on_effect` as soon as it holds.
    pub async fn inject(
        self,
        deployment: &mut Deployment,
        victim: usize,
        on_effect: impl Fn(),
    ) -> InjectedFault {
        let mut injected =
            InjectedFault { fault: self, victim, pids: Vec::new(), cgroup: None, illness: None };
        let (kubectl, host) = (deployment.kubectl_beside(victim), &mut deployment.hosts[victim]);
        let node = format!("node/{}", host.name);
        match self {
            Self::PowerLoss | Self::QuickReboot => {
                // With the cable in place, the kernel would close the connections of the killed processes.
                host.unplug();
                on_effect();
                host.crash();
                if self == Self::QuickReboot {
                    boot(host);
                }
            }
            Self::Partition { .. } => {
                let hosts = &deployment.hosts;
                deployment.network.partition(&[&hosts[victim]], &others(victim).map(|index| &hosts[index]));
            }
            Self::Ill(illness) => {
                let hosts = &deployment.hosts;
                if illness == Illness::LargePacketLoss {
                    // A real link sees single packets. With segmentation offload, the bridge would see a burst as one.
                    for host in hosts {
                        shell(host, "ip link set eth0 gso_max_segs 1");
                    }
                }
                injected.illness = Some(illness.inject(&hosts[victim], &hosts[others(victim)[0]]));
            }
            Self::Kill(process) if process.is_service() => host.kill(process.subcommand()),
            Self::Kill(process) => injected.pids = signal_all(host, process, Signal::KILL),
            Self::Freeze(process) => injected.pids = signal_all(host, process, Signal::STOP),
            Self::FullDisk => {
                // The last blocks are only given to writes.
                let fill = r#"cd "$1" && fallocate -l "$(($(df --output=avail . | tail -n 1) - 4096))K" ballast &&
                    { cat /dev/zero >>ballast; true; }"#;
                shell(host, fill);
                kubectl.run(&["wait", &node, "--for=condition=DiskPressure", "--timeout=60s"]).ok();
            }
            Self::MemoryPressure => {
                let cgroup = injected.cgroup.insert(MemoryCgroup::new(HOST_MIB));
                for (pid, _) in host.processes() {
                    cgroup.add(pid);
                }
                let procs = cgroup.path().join("cgroup.procs");
                shell(
                    host,
                    &format!("echo $$ >{} && fallocate -l {BALLAST_MIB}M /dev/shm/ballast", procs.display()),
                );
                kubectl.run(&["wait", &node, "--for=condition=MemoryPressure", "--timeout=60s"]).ok();
            }
            Self::NoMajority => {
                for index in others(victim) {
                    deployment.hosts[index].kill("server");
                }
            }
            Self::DamageWhileStopped => {
                host.kill("server");
                damage_stores(host);
                host.start_again("server");
            }
            Self::DamageWhileRunning => damage_stores(host),
            Self::Drain => {
                on_effect();
                kubectl.run(&["drain", &node, "--ignore-daemonsets", "--timeout=120s"]).ok();
            }
            Self::Rollout => deployment.deploy_busy_applications(&["--env", "VERSION=2"]),
            Self::Restore => unreachable!("no gateway outlives it"),
        }
        on_effect();
        injected
    }
}

impl InjectedFault {
    pub async fn repair(self, deployment: &mut Deployment) {
        let (kubectl, host) = (deployment.kubectl_beside(self.victim), &mut deployment.hosts[self.victim]);
        match self.fault {
            Fault::PowerLoss => boot(host),
            Fault::Partition { .. } => deployment.network.heal(),
            Fault::Ill(_) => drop(self.illness),
            Fault::Kill(process) if process.is_service() => host.start_again(process.subcommand()),
            Fault::Freeze(process) if process.is_service() => host.resume(process.subcommand()),
            Fault::Kill(process) | Fault::Freeze(process) => {
                eventually(&format!("the {process:?} is replaced"), async || {
                    let pids = pids(host, process);
                    let is_replaced = !pids.is_empty() && !pids.iter().any(|pid| self.pids.contains(pid));
                    if is_replaced { Ok(()) } else { Err(format!("{pids:?} run")) }
                })
                .await;
            }
            // Freed blocks are available after the next commit of the journal.
            Fault::FullDisk => shell(host, r#"rm "$1/ballast" && sync "$1""#),
            Fault::MemoryPressure => shell(host, "rm /dev/shm/ballast"),
            Fault::NoMajority => {
                for index in others(self.victim) {
                    deployment.hosts[index].start_again("server");
                }
            }
            Fault::DamageWhileStopped | Fault::DamageWhileRunning => {
                damage::wait_until_healed(host, &damage::STORES).await;
            }
            Fault::Drain => drop(kubectl.run(&["uncordon", &host.name]).ok()),
            Fault::QuickReboot | Fault::Rollout | Fault::Restore => {}
        }
        for host in &mut deployment.hosts {
            host.server_is_ready().await;
        }
        drop(self.cgroup);
    }
}

/// The indexes of the hosts other than `victim`.
fn others(victim: usize) -> [usize; 2] {
    [(victim + 1) % 3, (victim + 2) % 3]
}

fn damage_stores(host: &Host) {
    for store in damage::STORES {
        damage::flip_bits(host, store);
    }
}

fn boot(host: &mut Host) {
    host.boot();
    host.start_again("server");
    host.start_again("node");
}

/// Runs a shell script on a host. `$1` is the host's directory.
fn shell(host: &Host, script: &str) {
    host.run("sh", &["-c", script, "sh", &host.dir().display().to_string()]).ok();
}

fn pids(host: &Host, process: Process) -> Vec<u32> {
    let is_process = |(_, arguments): &(u32, Vec<String>)| {
        arguments.get(1).is_some_and(|word| word == process.subcommand())
    };
    host.processes().into_iter().filter(is_process).map(|(pid, _)| pid).collect()
}

/// Sends a signal to all processes of one kind, and returns their pids.
fn signal_all(host: &Host, process: Process, number: Signal) -> Vec<u32> {
    let pids = pids(host, process);
    assert!(!pids.is_empty(), "{} runs no {process:?}: {:?}", host.name, host.processes());
    for pid in &pids {
        signal(*pid, number);
    }
    pids
}
