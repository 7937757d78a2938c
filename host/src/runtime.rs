//! `naru runtime`: runs only the container runtime.
//!
//! Any CRI client can use its socket. Clients that send the socket's path as the authority, such as those in Python, get
//! `PROTOCOL_ERROR`, and must set `grpc.default_authority` to `localhost`.

use std::net::UdpSocket;

use anyhow::Context as _;
use naru_client::cluster;
use naru_cni::Plugins;
use naru_runtime::{RuntimeSettings, Shutdown, serve};
use naru_terminal::signals;
use tokio::signal::unix::{SignalKind, signal};

use crate::{
    formats, log_file,
    options::{CNI_CONF_DIR, RuntimeOptions},
};

/// Serves until a signal stops the runtime.
pub async fn run(options: RuntimeOptions) -> anyhow::Result<()> {
    let _rotation = options.log_file.map(log_file::redirect_output).transpose()?;
    let data_dir = match options.data_dir {
        Some(dir) => dir,
        None => cluster::default_data_dir()?.join("runtime"),
    };
    // Containers have other working directories.
    let data_dir = std::path::absolute(data_dir)?;
    formats::create(&data_dir, formats::RUNTIME)?;
    let socket = options.socket.unwrap_or_else(|| data_dir.join("runtime.sock"));
    let mut settings = RuntimeSettings::new(socket, data_dir);
    if let Some(commit) = options.build.commit.get(..8) {
        settings.version = format!("{}+{commit}", settings.version);
    }
    settings.exit_with_parent = options.exit_with_parent;
    settings.agent_dir = options.agent_dir;
    settings.host_address = options.host_address;
    settings.load_balancer_range = options.load_balancer_range;
    settings.kubelet_address = options.node_ip;
    if let Some(address) = options.node_ip {
        // WebAssembly containers with `hostNetwork` listen on this address.
        UdpSocket::bind((address, 0))
            .with_context(|| format!("--node-ip {address} is not an address of this host"))?;
    }
    let config_dir = options.cni_conf_dir.or_else(|| options.node_ip.map(|_| CNI_CONF_DIR.into()));
    settings.network_plugins = config_dir.map(|config_dir| Plugins::new(config_dir, options.cni_bin_dirs));
    settings.disk_threshold = options.eviction.disk;
    settings.image_limits.stall = options.image_pull_progress_timeout;
    settings.max_instances = options.guests.max_instances;
    settings.allow_unconfined_worker = options.guests.allow_unconfined_worker;
    settings.harden_guests = options.guests.harden_guests;
    settings.allow_link_local = options.guests.allow_link_local;
    settings.reserved_ports = options.guests.reserved_ports;
    settings.oci_runtime = options.oci_runtime;
    let (terminate, mut naru_down) = (signals::shutdown_token()?, signal(SignalKind::user_defined1())?);
    let mut replacement = signal(SignalKind::user_defined2())?;
    let shutdown = async move {
        tokio::select! {
            () = terminate.cancelled() => Shutdown::Process,
            _ = naru_down.recv() => Shutdown::Node,
            _ = replacement.recv() => Shutdown::Replacement,
        }
    };
    serve(settings, Box::pin(shutdown)).await.context("the runtime cannot run")
}
