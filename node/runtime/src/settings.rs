//! The settings of the runtime process.

use std::{ffi::OsString, net::Ipv4Addr, path::PathBuf};

use ipnet::Ipv4Net;
use naru_cni::Plugins;
use naru_model::{EvictionThresholds, Threshold};
use naru_oci_fallback::Limits;

/// Settings of the runtime process.
#[derive(Debug, Clone)]
pub struct RuntimeSettings {
    /// The version that CRI reports, which shows in the node's status.
    pub version: String,
    /// The Unix socket that serves CRI v1 and the data plane.
    pub socket: PathBuf,
    /// Images and compiled modules.
    pub data_dir: PathBuf,
    /// The data directory of the agent that uses this runtime. Whichever of the two exits last removes the agent's
    /// in-memory files. The keeper of listening sockets is there, too.
    pub agent_dir: Option<PathBuf>,
    /// Exit when the parent process, which has this id, has exited.
    pub exit_with_parent: Option<i32>,
    /// The maximum number of concurrent wasm instances. `None` for as many as `vm.max_map_count` allows, up to a
    /// default.
    pub max_instances: Option<u32>,
    /// As in [`EngineSettings`](naru_wasi_shim::EngineSettings).
    pub harden_guests: bool,
    /// The program and the arguments of a process that calls [`naru_wasi_shim::run_compiler`]. `--unconfined` is appended
    /// if it is to set no seccomp filter.
    pub compiler: Vec<OsString>,
    /// The program and the arguments of a process that calls `naru_worker::run_worker` with one more argument, which is
    /// appended.
    pub worker: Vec<OsString>,
    /// Whether a host without seccomp runs the shared worker and compilers unconfined. Otherwise it runs no guests.
    pub allow_unconfined_worker: bool,
    /// Whether guests, and Linux containers of `restricted` namespaces, may connect to link-local addresses.
    pub allow_link_local: bool,
    /// Ports of the host that no pod or Service gets, beside those on which programs are seen.
    pub reserved_ports: Vec<u16>,
    /// The node's address among those of the cluster, in network mode `host`; `None` in mode `loopback`, which has no
    /// Linux containers. If other hosts reach the node at another address, only the agent knows it.
    pub host_address: Option<Ipv4Addr>,
    /// The host's address, if the runtime serves a kubelet other than Naru's agent. Pods then have Linux containers,
    /// too, and only `network_plugins` connect them. Services and DNS are left to that cluster.
    pub kubelet_address: Option<Ipv4Addr>,
    /// The OCI runtime binary, unless a RuntimeClass names another. `None` for `runc` or `crun`.
    pub oci_runtime: Option<PathBuf>,
    /// The load balancer address range in network mode `host`. `None` takes it from the cluster's address block.
    pub load_balancer_range: Option<Ipv4Net>,
    /// CNI plugins. In network mode `host`, they connect pods as soon as they have a configuration.
    pub network_plugins: Option<Plugins>,
    /// With less free disk space, the agent evicts pods. Unused images are removed first.
    pub disk_threshold: Threshold,
    /// The limits of the image store.
    pub image_limits: Limits,
}

impl RuntimeSettings {
    pub fn new(socket: impl Into<PathBuf>, data_dir: impl Into<PathBuf>) -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            socket: socket.into(),
            data_dir: data_dir.into(),
            agent_dir: None,
            exit_with_parent: None,
            max_instances: None,
            harden_guests: false,
            compiler: vec!["/proc/self/exe".into(), "wasm-compiler".into()],
            worker: vec!["/proc/self/exe".into(), "worker".into()],
            allow_unconfined_worker: false,
            allow_link_local: false,
            reserved_ports: Vec::new(),
            host_address: None,
            kubelet_address: None,
            oci_runtime: None,
            load_balancer_range: None,
            network_plugins: None,
            disk_threshold: EvictionThresholds::default().disk,
            image_limits: Limits::default(),
        }
    }
}
