//! Flags of `naru node` and `naru runtime`. `naru up` shares some of them.

use std::{net::Ipv4Addr, path::PathBuf, time::Duration};

use clap::Args;
use ipnet::Ipv4Net;
use naru_agent::Reserved;
use naru_host::options::CNI_CONF_DIR;
use naru_model::EvictionThresholds;

use super::values::{byte_size, duration, name, period};

#[derive(Debug, Clone, Args)]
pub struct NodeArgs {
    #[command(flatten)]
    pub credentials: CredentialArgs,
    /// The node's name, which its data directory keeps [default: the host's name].
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub name: Option<String>,
    /// The directory with the node's images, logs and volumes [default: ~/.naru/nodes/NAME, or that of the node that
    /// ~/.naru has already].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The Unix socket of the container runtime, which is started if it does not respond [default: DIR/runtime.sock].
    #[arg(long, value_name = "PATH")]
    pub runtime_socket: Option<PathBuf>,
    /// The node's IP address [default: in network mode `host`, the address from which this host reaches the API server;
    /// one of the cluster's addresses if that is 127.0.0.1, and in mode `loopback`].
    #[arg(long, value_name = "ADDR")]
    pub address: Option<std::net::IpAddr>,
    /// Encrypt pods' traffic between this node and all others with the kernel's WireGuard, on UDP port 10272. Without this flag,
    /// it is encrypted between two nodes if either has a public address.
    #[arg(long)]
    pub wireguard: bool,
    /// Seconds between the node's heartbeats. The servers' --node-monitor-grace-period must be several times as long [default: 10].
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub heartbeat_interval: Option<u64>,
    /// The directory in which storage drivers (CSI) register, and mount volumes [default: /var/lib/kubelet in clusters
    /// with Linux containers, else DIR/kubelet].
    #[arg(long, value_name = "DIR")]
    pub kubelet_dir: Option<PathBuf>,
    #[command(flatten)]
    pub monitoring: MonitoringArgs,
    /// The configuration directory of network plugins (CNI), in clusters with Linux containers. If it contains a
    /// configuration, these plugins connect the node's pods.
    #[arg(long, value_name = "DIR", default_value = CNI_CONF_DIR)]
    pub cni_conf_dir: PathBuf,
    #[command(flatten)]
    pub cni: CniArgs,
    #[command(flatten)]
    pub ingress: IngressArgs,
    #[command(flatten)]
    pub guests: GuestArgs,
    #[command(flatten)]
    pub linux: LinuxArgs,
    #[command(flatten)]
    pub eviction: EvictionArgs,
    /// The most time that pods get to stop after `naru down`, or when systemd shuts the host down.
    /// Within it, each has its own grace period.
    /// Pods keep running when only this command is stopped.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = period)]
    pub shutdown_grace_period: Duration,
}

/// The cluster that a node joins, and its credentials there.
#[derive(Debug, Clone, Args)]
pub struct CredentialArgs {
    /// A kubeconfig with the node's credentials. Its certificate and server are read again when they change.
    #[arg(long, value_name = "FILE", required_unless_present_any = ["join", "bootstrap_kubeconfig"])]
    pub kubeconfig: Option<PathBuf>,
    /// The URL of a server of the cluster, such as https://10.0.0.1:6443. The node keeps its credentials in --data-dir.
    #[arg(long, value_name = "URL", conflicts_with = "kubeconfig")]
    pub join: Option<String>,
    /// A token for nodes, from `naru token create`. Only needed until the node has joined.
    #[arg(
        long,
        value_name = "TOKEN",
        requires = "join",
        conflicts_with = "kubeconfig",
        env = "NARU_TOKEN",
        hide_env_values = true
    )]
    pub token: Option<String>,
    /// A kubeconfig with which the node requests a certificate of its own, which it keeps in --data-dir. A server writes
    /// one for its host: `bootstrap-kubeconfig` in its data directory. Ignored with --join or --kubeconfig.
    #[arg(long, value_name = "FILE")]
    pub bootstrap_kubeconfig: Option<PathBuf>,
}

/// Settings for a host's network plugins (CNI).
#[derive(Debug, Clone, Args)]
pub struct CniArgs {
    /// The directories with the network plugins, separated by commas.
    #[arg(long, value_name = "DIRS", value_delimiter = ',', default_value = "/opt/cni/bin,/usr/lib/cni")]
    pub cni_bin_dir: Vec<PathBuf>,
}

/// Settings for Ingresses on the host's own addresses.
#[derive(Debug, Clone, Copy, Args)]
pub struct IngressArgs {
    /// Leave the host's ports 80 and 443 to other programs. By default, Ingresses get them in network mode `host`, where
    /// they are free. Among other hosts, the node's own address serves them even so.
    #[arg(long)]
    pub no_host_ingress: bool,
}

/// Settings that confine workloads. They do not affect a runtime that is already running.
#[derive(Debug, Clone, Args)]
pub struct GuestArgs {
    /// Trap on every access beyond the end of a WebAssembly memory. Otherwise small services have up to 512 KiB of spare
    /// pages there, which save CPU time. Does not affect a runtime that is already running.
    #[arg(long)]
    pub harden_guests: bool,
    /// On a host without seccomp, run WebAssembly in an unconfined worker process instead of refusing it. A guest that
    /// escapes from its sandbox then has all that the runtime has. Pods that demand isolation are still refused.
    #[arg(long, env = "NARU_ALLOW_UNCONFINED_WORKER", value_parser = clap::builder::BoolishValueParser::new())]
    pub allow_unconfined_worker: bool,
    /// The maximum number of WebAssembly instances at a time [default: 12000, or fewer if vm.max_map_count
    /// requires it].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub max_instances: Option<u32>,
    /// Let WebAssembly containers, and Linux containers of `restricted` namespaces, connect to link-local addresses, such as a
    /// cloud's metadata service. That hands out the host's credentials to every pod.
    #[arg(long)]
    pub allow_link_local: bool,
    /// Ports of the host that no pod, load balancer or gateway gets. As root, those on which programs of the host listen are
    /// reserved anyway.
    #[arg(long, value_name = "PORTS", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..))]
    pub reserved_ports: Vec<u16>,
}

/// Settings for running Linux containers.
#[derive(Debug, Clone, Args)]
pub struct LinuxArgs {
    /// The program that runs Linux containers, by name or path, unless a pod's RuntimeClass names another. Does not affect a
    /// runtime that is already running [default: runc, else crun].
    #[arg(long, value_name = "PROGRAM", value_parser = program)]
    pub oci_runtime: Option<PathBuf>,
}

/// Parses a program's name or path. A path becomes absolute, as the program is run in other directories.
fn program(text: &str) -> std::io::Result<PathBuf> {
    if text.contains('/') { std::path::absolute(text) } else { Ok(text.into()) }
}

/// Where metrics scrapers and log collectors find a node.
#[derive(Debug, Clone, Args)]
pub struct MonitoringArgs {
    /// The port of the node API, which serves metrics, logs and exec on the node's address; 0 chooses a free one [default:
    /// 10250 if it is free].
    #[arg(long, value_name = "PORT")]
    pub node_api_port: Option<u16>,
    /// The directory for the logs of new pods, in `pods` and `containers` below it. Several nodes may share it [default:
    /// /var/log as root, else the node's data directory].
    #[arg(long, env = "NARU_LOG_DIR", value_name = "DIR")]
    pub log_dir: Option<PathBuf>,
}

/// Settings for evicting pods from a node.
#[derive(Debug, Clone, Copy, Args)]
pub struct EvictionArgs {
    /// The memory, and the space on the disk of --data-dir, that must stay free: percentages, or amounts such as 5Gi. With
    /// less, nodes get no new pods, and the pods that use most are evicted. `<0%` switches a threshold off, and one that is
    /// left out keeps its default.
    #[arg(long, value_name = "THRESHOLDS", default_value = "memory.available<100Mi,nodefs.available<10%")]
    pub eviction_hard: EvictionThresholds,
    /// The CPU and memory that pods may not request, such as cpu=500m,memory=1Gi. Pods are evicted when they use this
    /// memory.
    #[arg(long, value_name = "RESOURCES", value_parser = reserved)]
    pub system_reserved: Option<Reserved>,
}

fn reserved(text: &str) -> Result<Reserved, String> {
    let mut reserved = Reserved::default();
    for entry in text.split(',') {
        match entry.trim().split_once('=') {
            Some(("memory", amount)) => reserved.memory_bytes = byte_size(amount)?,
            Some(("cpu", amount)) => {
                let millis = amount.parse().ok().map(naru_model::quantity::Quantity::milli_value);
                let millis = millis.and_then(|millis| u64::try_from(millis).ok());
                reserved.cpu_millis = millis.ok_or("cpu must be a number of cores, such as 500m")?;
            }
            _ => return Err(format!("{entry:?} is neither cpu=AMOUNT nor memory=AMOUNT")),
        }
    }
    Ok(reserved)
}

#[derive(Debug, Args)]
pub struct RuntimeArgs {
    /// The Unix socket of the CRI server [default: DIR/runtime.sock].
    #[arg(long, value_name = "PATH")]
    pub socket: Option<PathBuf>,
    /// The directory with images and compiled modules [default: ~/.naru/runtime].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The file for the runtime's own messages, which is rotated at 10 MiB [default: standard error].
    #[arg(long, value_name = "FILE")]
    pub log_file: Option<PathBuf>,
    /// The disk space that nodes keep free, as in `naru node`. Unused images are removed before free space falls below
    /// it.
    #[arg(long, value_name = "THRESHOLD", default_value = "nodefs.available<10%")]
    pub eviction_hard: EvictionThresholds,
    /// Retry a layer's download if the registry sends less than 64 KiB within this time.
    #[arg(long, env = "NARU_IMAGE_PULL_PROGRESS_TIMEOUT", value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub image_pull_progress_timeout: Duration,
    /// Serve a Kubernetes kubelet whose node has this IPv4 address. Pods can then have Linux containers, too, and network plugins
    /// connect them. Needs root.
    #[arg(long, value_name = "ADDR", conflicts_with = "host_address")]
    pub node_ip: Option<Ipv4Addr>,
    /// The configuration directory of network plugins (CNI), as in `naru node` [default: /etc/cni/net.d with --node-ip,
    /// else none].
    #[arg(long, value_name = "DIR")]
    pub cni_conf_dir: Option<PathBuf>,
    #[command(flatten)]
    pub cni: CniArgs,
    #[command(flatten)]
    pub guests: GuestArgs,
    #[command(flatten)]
    pub linux: LinuxArgs,
    /// Exit when the parent process, which has this id, exits.
    #[arg(long, hide = true, value_name = "PID", value_parser = clap::value_parser!(i32).range(1..))]
    pub exit_with_parent: Option<i32>,
    /// The node's address in network mode `host`.
    #[arg(long, hide = true, value_name = "ADDR")]
    pub host_address: Option<Ipv4Addr>,
    /// The CIDR for load balancer IPs in network mode `host`.
    #[arg(long, hide = true, value_name = "CIDR")]
    pub load_balancer_range: Option<Ipv4Net>,
    /// The data directory of the agent that uses this runtime.
    #[arg(long, hide = true, value_name = "DIR")]
    pub agent_dir: Option<PathBuf>,
}
