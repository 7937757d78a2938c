//! Flags of `naru up`.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{CommandFactory as _, Parser, error::ErrorKind};
use ipnet::Ipv4Net;

use super::{
    api::{ApiArgs, AuthenticationArgs},
    node::{EvictionArgs, GuestArgs, IngressArgs, LinuxArgs, MonitoringArgs},
    values::{NetworkMode, period},
};

#[derive(Debug, Parser)]
pub struct UpArgs {
    /// The cluster's data directory [default: ~/.naru].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The address and port of the Kubernetes API; port 0 chooses a free port [default: 127.0.0.1, with the port of the
    /// last start, else 6443 unless another of your clusters has that].
    #[arg(long, value_name = "ADDR:PORT")]
    pub listen: Option<SocketAddr>,
    /// Return when the cluster is ready, and leave it running in the background, with its log in DIR/naru.log. `naru down`
    /// stops it.
    #[arg(short, long)]
    pub detach: bool,
    /// Set for the process that --detach starts.
    #[arg(long, hide = true)]
    pub in_background: bool,
    /// The number of nodes to run on this host.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub nodes: u32,
    /// How pods are reached: `loopback` (WebAssembly only, needs no privileges) or `host` (Linux containers, too; needs
    /// root). Decided when the cluster is created [default: host as root, else loopback].
    #[arg(long, value_name = "MODE")]
    pub network: Option<NetworkMode>,
    /// The addresses for Services of the type LoadBalancer, such as 192.168.1.240/28, or 192.168.1.7/32 for the host's
    /// own. With --network host, this host accepts traffic for all of them [default: a range that only this host
    /// reaches].
    #[arg(long, value_name = "CIDR")]
    pub load_balancer_range: Option<Ipv4Net>,
    /// The port of the default Gateway, as in http://NAME.localhost:PORT [default: that of the last start, else 8800 or a
    /// free one].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub gateway_port: Option<u16>,
    /// Serve the default Gateway on this address of the host, too, such as that of the pod in which Naru runs. Other hosts then
    /// reach the applications whose names are not under .localhost. Only for the network mode `loopback` [default: only
    /// localhost].
    #[arg(long, value_name = "ADDR", value_parser = gateway_address)]
    pub gateway_address: Option<IpAddr>,
    #[command(flatten)]
    pub ingress: IngressArgs,
    /// The directory in which storage drivers (CSI) register, and mount volumes [default: /var/lib/kubelet with
    /// --network host, else inside the node's data directory]. Only for a single node: with several, each uses its own
    /// data directory.
    #[arg(long, value_name = "DIR")]
    pub kubelet_dir: Option<PathBuf>,
    #[command(flatten)]
    pub monitoring: MonitoringArgs,
    #[command(flatten)]
    pub guests: GuestArgs,
    #[command(flatten)]
    pub linux: LinuxArgs,
    #[command(flatten)]
    pub eviction: EvictionArgs,
    /// The most time that pods get to stop after Ctrl-C or SIGTERM. Within it, each has its own grace period. With 0s,
    /// hooks do not run, and containers are killed after two seconds.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = period)]
    pub shutdown_grace_period: Duration,
    /// Apply a manifest (a file, or - for standard input) as soon as the cluster is ready. May be repeated.
    #[arg(short = 'f', long = "filename", value_name = "MANIFEST")]
    pub manifests: Vec<PathBuf>,
    #[command(flatten, next_help_heading = "Authentication")]
    pub authentication: AuthenticationArgs,
    #[command(flatten, next_help_heading = "Requests")]
    pub api: ApiArgs,
}

impl UpArgs {
    /// The settings of a cluster for one command: all of it in `dir`, on free ports, and without disk-pressure eviction.
    pub fn temporary(dir: &Path) -> Self {
        let line = [
            "up",
            "--listen",
            "127.0.0.1:0",
            "--eviction-hard",
            "nodefs.available<0%",
            "--snapshot-interval=0",
        ];
        Self {
            data_dir: Some(dir.into()),
            kubelet_dir: Some(dir.join("kubelet")),
            monitoring: MonitoringArgs { node_api_port: Some(0), log_dir: Some(dir.join("log")) },
            ..Self::parse_from(line)
        }
    }

    /// Rejects invalid arguments that clap cannot detect.
    pub fn check(&self) -> Result<(), clap::Error> {
        if self.nodes > 1 && self.kubelet_dir.is_some() {
            let text = "--kubelet-dir is for a single node: leave it out, and each node uses a directory of its data";
            return Err(Self::command().bin_name("naru up").error(ErrorKind::ArgumentConflict, text));
        }
        Ok(())
    }
}

fn gateway_address(text: &str) -> Result<IpAddr, &'static str> {
    let address =
        text.parse::<IpAddr>().map_err(|_| "must be an IP address without a port, such as 10.0.0.7")?;
    let address = address.to_canonical();
    if address.is_loopback() {
        return Err("must be an address that other hosts reach; localhost is always served");
    }
    if address.is_unspecified() || address.is_multicast() || address == Ipv4Addr::BROADCAST {
        return Err("must be one address of this host; `ip address` lists them");
    }
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gateway_address_is_one_that_other_hosts_can_reach() {
        assert_eq!(gateway_address("::ffff:10.0.0.7"), Ok(IpAddr::from([10, 0, 0, 7])));
        assert!(gateway_address("fd00::7").is_ok());
        for wrong in [
            "",
            "$(POD_IP)",
            "10.0.0.7:80",
            "0.0.0.0",
            "::",
            "127.0.0.2",
            "::1",
            "224.0.0.1",
            "255.255.255.255",
        ] {
            assert!(gateway_address(wrong).is_err(), "{wrong}");
        }
    }
}
