//! A pod's sandbox: the address and the DNS settings that its containers share.

mod linux; // What a pod's Linux containers share.
mod records; // State records for the next process.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use k8s_cri::v1::{
    DnsConfig, NamespaceMode, PodSandboxConfig, PodSandboxMetadata, PodSandboxState, Protocol,
};
use naru_host_network::Namespace;
use naru_model::{
    pod::NAMESPACE_UID,
    telemetry::{APPLICATION_TRACK, APPLICATION_VERSION, HEALTH_PATH, workload_name},
};
use naru_network::{DnsView, HostPort, HostPortError, Network};
use naru_protocol::{USES_NODE_DNS, WORKLOAD};
use naru_streaming::tunnel;
use naru_telemetry::{ApplicationPod, PodRecorder, Telemetry, TenantMeter};
use tokio::sync::{OnceCell, RwLock, RwLockReadGuard};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{clock::now, localhost_tunnel::LocalhostTunnel};

pub(super) use linux::{LinuxSandbox, PORT_MAPPINGS};
pub(super) use records::{SandboxRecord, StateRecords};

/// Resolver libraries query no more name servers than this.
pub(super) const MAX_NAME_SERVERS: usize = 3;
/// The most bytes of a workload's name: a kind, a dot, and the name of an object.
const MAX_WORKLOAD: usize = 63 + 1 + 253;

pub(super) struct Sandbox {
    pub id: String,
    pub config: PodSandboxConfig,
    pub runtime_handler: String,
    pub created_at: i64,
    /// The pod IP, which all its containers share.
    pub address: IpAddr,
    /// The IPv6 address of all containers, if their first address is IPv4.
    pub ipv6: Option<Ipv6Addr>,
    pub dns: Arc<DnsView>,
    /// The pod's own address; none with `hostNetwork`.
    pub own_address: Option<Ipv4Addr>,
    /// The namespaces and cgroup for the pod's Linux containers. Unset while it has only WebAssembly containers, unless
    /// it uses CNI plugins.
    pub linux: OnceCell<LinuxSandbox>,
    /// The network namespace of `linux`.
    pub namespace: Arc<OnceLock<Namespace>>,
    /// Whether the pod's traffic may bypass `namespace`. False for good once the pod has a Linux container or network
    /// plugins: a service mesh or a plugin may have rules there.
    pub has_shortcuts: Arc<AtomicBool>,
    /// The total sampled CPU time of the pod's current and past containers.
    pub cpu_nanoseconds: AtomicU64,
    pub recorder: Arc<PodRecorder>,
    /// Set if the pod has the annotation for it.
    pub tunnel: Option<Arc<LocalhostTunnel>>,
    /// The task that takes the messages of its Linux containers.
    pub queue_server: OnceCell<AbortOnDropHandle<()>>,
    network: Network,
    is_ready: AtomicBool,
    stopped: CancellationToken,
    /// Held for reading while a Linux container is created.
    creations: RwLock<()>,
}

impl Sandbox {
    pub(super) fn new(
        id: String,
        config: PodSandboxConfig,
        runtime_handler: String,
        address: IpAddr,
        network: &Network,
    ) -> Self {
        let own_address = match address {
            IpAddr::V4(address) if !is_host_network(&config) => Some(address),
            _ => None,
        };
        let ipv6 = match address {
            IpAddr::V4(address) if network.is_on_host() => naru_host_network::ipv6(address),
            _ => None,
        };
        let dns = dns_view(&config, address, &network.cluster_domain());
        let has_tunnel = config.annotations.get(tunnel::ANNOTATION).is_some_and(|value| value == "true");
        Self {
            id,
            tunnel: has_tunnel.then(LocalhostTunnel::new),
            recorder: recorder(network.telemetry(), &config),
            config,
            runtime_handler,
            created_at: now(),
            address,
            ipv6,
            dns: Arc::new(dns),
            own_address,
            linux: OnceCell::new(),
            queue_server: OnceCell::new(),
            namespace: Arc::default(),
            has_shortcuts: Arc::new(AtomicBool::new(true)),
            cpu_nanoseconds: AtomicU64::default(),
            network: network.clone(),
            is_ready: AtomicBool::new(true),
            stopped: CancellationToken::new(),
            creations: RwLock::default(),
        }
    }

    /// Gives the sandbox its namespaces before it has containers.
    pub(super) fn set_linux(&mut self, linux: LinuxSandbox) {
        if let Some(namespace) = &linux.network {
            self.namespace = Arc::new(namespace.clone().into());
        }
        if let Some(attachment) = &linux.attachment {
            self.ipv6 = attachment.ipv6();
            self.end_shortcuts();
        }
        self.linux = linux.into();
    }

    pub(super) fn has_shortcuts(&self) -> bool {
        self.has_shortcuts.load(Ordering::SeqCst)
    }

    /// Sends the pod's outgoing traffic through its network namespace from now on. Returns whether it had shortcuts.
    pub(super) fn end_shortcuts(&self) -> bool {
        self.has_shortcuts.swap(false, Ordering::SeqCst)
    }

    /// Whether CNI plugins set up the pod's network.
    pub(super) fn has_plugins(&self) -> bool {
        self.linux.get().is_some_and(|linux| linux.attachment.is_some())
    }

    /// Records the sandbox for the next runtime process, if it is to outlive this one.
    pub(super) fn save_record(&self) {
        let Some(linux) = self.linux.get() else { return };
        linux.records.sandbox(&SandboxRecord {
            config: Some(self.config.clone()),
            runtime_handler: self.runtime_handler.clone(),
            address: self.address.to_string(),
            created_at: self.created_at,
            is_stopped: !self.is_ready(),
            cgroup: linux.cgroup.iter().map(|path| path.to_string_lossy()).collect(),
            has_shortcuts: self.has_shortcuts(),
        });
    }

    pub(super) fn is_tenant(&self) -> bool {
        let (key, value) = naru_model::pod::TENANT_MARK;
        self.config.annotations.get(key).is_some_and(|found| found == value)
    }

    /// `None` unless the pod is a tenant's.
    pub(super) fn tenant_meter(&self) -> Option<Arc<TenantMeter>> {
        let uid = self.config.annotations.get(NAMESPACE_UID).filter(|_| self.is_tenant())?;
        Some(self.network.telemetry().meter().tenant(uid))
    }

    pub(super) fn metadata(&self) -> PodSandboxMetadata {
        self.config.metadata.clone().unwrap_or_default()
    }

    pub(super) fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Acquire)
    }

    /// Marks the sandbox as stopped. Returns whether it was ready until now.
    pub(super) fn stop(&self) -> bool {
        let was_ready = self.is_ready.swap(false, Ordering::AcqRel);
        self.stopped.cancel();
        was_ready
    }

    /// Runs `work`, and drops it if the sandbox is stopped first.
    pub(super) async fn until_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.stopped.run_until_cancelled(work).await
    }

    /// Returns a guard that blocks the sandbox's removal. `None` if the sandbox is stopped.
    pub(super) async fn begin_creation(&self) -> Option<RwLockReadGuard<'_, ()>> {
        let guard = self.creations.read().await;
        self.is_ready().then_some(guard)
    }

    /// Waits for the guards of [`Self::begin_creation`]. A stopped sandbox gives out no new ones.
    pub(super) async fn wait_for_creations(&self) {
        drop(self.creations.write().await);
    }

    /// Opens the pod's host ports. With `hostNetwork` its ports are the host's already.
    ///
    /// # Errors
    /// A port is taken; the message names it.
    pub(super) fn open_host_ports(&self) -> Result<(), HostPortError> {
        self.host_ports().try_for_each(|(place, target)| self.network.open_host_port(place, target))
    }

    pub(super) fn close_host_ports(&self) {
        for (place, target) in self.host_ports() {
            self.network.close_host_port(place, target);
        }
    }

    /// Updates the forwarding of host ports. Call it after opening or closing any.
    pub(super) async fn forward_host_ports(&self) {
        if self.host_ports().any(|(place, _)| place.protocol == naru_network::Protocol::Sctp) {
            self.network.forward_host_ports().await;
        }
    }

    /// The host ports that this process has to forward.
    fn host_ports(&self) -> impl Iterator<Item = (HostPort, SocketAddr)> {
        let address =
            self.own_address.filter(|_| !self.linux.get().is_some_and(LinuxSandbox::plugins_map_ports));
        self.config.port_mappings.iter().filter_map(move |mapping| {
            let protocol = match mapping.protocol() {
                Protocol::Tcp => naru_network::Protocol::Tcp,
                Protocol::Udp => naru_network::Protocol::Udp,
                Protocol::Sctp => naru_network::Protocol::Sctp,
            };
            let port = u16::try_from(mapping.host_port).ok().filter(|port| *port != 0)?;
            // A missing or unspecified address means all addresses of the host.
            let ip = mapping.host_ip.parse::<IpAddr>().ok().filter(|ip| !ip.is_unspecified());
            let target = SocketAddr::new(address?.into(), u16::try_from(mapping.container_port).ok()?);
            Some((HostPort { ip, port, protocol }, target))
        })
    }

    pub(super) fn state(&self) -> PodSandboxState {
        let is_usable = self.is_ready() && self.linux.get().is_none_or(|linux| linux.namespaces.are_usable());
        if is_usable { PodSandboxState::SandboxReady } else { PodSandboxState::SandboxNotready }
    }
}

pub(super) fn is_host_network(config: &PodSandboxConfig) -> bool {
    let options =
        config.linux.as_ref().and_then(|linux| linux.security_context.as_ref()?.namespace_options.as_ref());
    options.is_some_and(|options| options.network() == NamespaceMode::Node)
}

/// The pod's host name; with `hostNetwork` it is the host's.
pub(super) fn host_name(sandbox: &PodSandboxConfig) -> String {
    match sandbox.hostname.as_str() {
        "" => rustix::system::uname().nodename().to_string_lossy().into_owned(),
        name => name.to_owned(),
    }
}

/// Whether the node's DNS server is the pod's first name server.
pub(super) fn uses_node_dns(config: &PodSandboxConfig) -> bool {
    config.dns_config.as_ref().is_none_or(|dns| dns.servers.is_empty())
        || config.annotations.get(USES_NODE_DNS).is_some_and(|value| value == "true")
}

/// The recorder of a pod. Only Naru's agent names the workload. The name comes from an owner reference, which may be any text.
fn recorder(telemetry: &Telemetry, config: &PodSandboxConfig) -> Arc<PodRecorder> {
    let pod = config.metadata.clone().unwrap_or_default();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:".contains(&byte);
    let named = config
        .annotations
        .get(WORKLOAD)
        .filter(|name| name.len() <= MAX_WORKLOAD && name.bytes().all(is_plain));
    let workload = named.cloned().unwrap_or_else(|| workload_name("Pod", &pod.name));
    if !config.labels.contains_key(APPLICATION_TRACK)
        || !workload.starts_with(&workload_name("Deployment", ""))
    {
        return telemetry.pod(&pod.namespace, &workload, &pod.name);
    }
    let annotation = |key: &str| config.annotations.get(key).filter(|value| value.len() <= MAX_WORKLOAD);
    let application = ApplicationPod {
        namespace_uid: annotation(NAMESPACE_UID).cloned(),
        version: annotation(APPLICATION_VERSION).and_then(|number| number.parse().ok()),
        health_path: annotation(HEALTH_PATH).and_then(|path| path.split('?').next()).map(str::to_owned),
    };
    telemetry.application_pod(&pod.namespace, &workload, &pod.name, application)
}

/// The name servers that guests query. Empty if the node resolves their names.
fn name_servers(config: &PodSandboxConfig) -> Vec<IpAddr> {
    let named = config.dns_config.iter().filter(|_| !uses_node_dns(config)).flat_map(|dns| &dns.servers);
    named.take(MAX_NAME_SERVERS).filter_map(|server| server.parse().ok()).collect()
}

fn dns_view(config: &PodSandboxConfig, address: IpAddr, cluster_domain: &str) -> DnsView {
    let namespace = config.metadata.as_ref().map(|metadata| metadata.namespace.as_str()).unwrap_or_default();
    let mut view = match &config.dns_config {
        Some(dns) => DnsView { searches: dns.searches.clone(), ndots: ndots(dns), ..DnsView::default() },
        None => DnsView::cluster_first(namespace, cluster_domain),
    };
    view.servers = name_servers(config);
    view.address = Some(address);
    view.hostname = config.hostname.to_ascii_lowercase();
    view
}

/// The `ndots` option, as the resolver library reads it: 1 by default, 15 at most.
fn ndots(dns: &DnsConfig) -> usize {
    let mut values =
        dns.options.iter().filter_map(|option| option.strip_prefix("ndots:")?.parse::<usize>().ok());
    values.next_back().unwrap_or(1).min(15)
}
