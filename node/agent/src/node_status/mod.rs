//! The Node object: registered, kept up to date, and kept alive by a Lease.

mod pressure; // Conditions for lack of memory, threads and file descriptors.

use std::{collections::BTreeMap, fs, sync::Arc, time::Duration};

use futures::StreamExt;
use jiff::Timestamp;
use k8s_cri::v1 as cri;
use k8s_openapi::{
    api::{
        coordination::v1::{Lease, LeaseSpec},
        core::v1::{
            ContainerImage, DaemonEndpoint, Node, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeSpec,
            NodeStatus as ApiNodeStatus, NodeSystemInfo,
        },
    },
    apimachinery::pkg::{
        api::resource::Quantity,
        apis::meta::v1::{MicroTime, ObjectMeta, OwnerReference, Time},
    },
};
use kube::{api::Patch, runtime::watcher};
use naru_host_memory::HostMemory;
use naru_model::node_features::RESTART_ALL;
use naru_protocol::{PODS_REACHABLE, TABLES_CURRENT};
use naru_tasks::timeout_in_ticks;
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{
    cluster::{ApiServers, ClusterError, ClusterResult, KubeClient},
    node::NodeContext,
    pod::resources::Allocatable,
    pod_encryption::{PODS_UNREACHABLE, PodEncryption, has_pods_condition},
    runtime_upgrade,
    settings::AgentSettings,
    status::EventKind,
    volumes::NodeStorage,
};

pub const KUBELET_VERSION: &str = concat!("v1.37.0+naru", env!("CARGO_PKG_VERSION"));
/// The time between reports of an unchanged status.
const REPORT_EVERY: Duration = Duration::from_mins(5);
/// The interval between status checks while the node is not ready, or its pods' images change.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const UNREADY_POLL_INTERVAL: Duration = Duration::from_millis(25);
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// The time that a report in flight may delay the shutdown.
const LAST_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after a status could not be written.
const REPORT_RETRY: Duration = Duration::from_secs(1);
const LEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for which a ready node stays so without its runtime. Otherwise each restart of the runtime would take the node out of the
/// gateways' endpoints, which closes the sockets in which connections wait for the next runtime.
const RUNTIME_RESTART_TIME: Duration = Duration::from_secs(10);
/// The condition of a node whose routes, Services or NetworkPolicies are older than those of the API. It causes no taint.
const TABLES_STALE: &str = "NetworkTablesStale";
const MAX_IMAGES: usize = 50;
/// How long Lease renewals may fail before the agent switches API servers. The node is considered unreachable after 50
/// seconds.
const SERVER_TIMEOUT: Duration = Duration::from_secs(15);
/// The Lease duration, in renewal intervals.
const LEASE_PERIODS: u64 = 4;

pub struct NodeStatus {
    client: KubeClient,
    context: Arc<NodeContext>,
    storage: Arc<NodeStorage>,
    name: String,
    addresses: Vec<String>,
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    encryption: Option<PodEncryption>,
    /// The patch that the Node needs for `encryption`.
    encryption_patch: Option<Value>,
    pod_cidr: Option<String>,
    capacity: HostCapacity,
    allocatable: HostCapacity,
    /// The number of pods that the node can have.
    pods: u32,
    /// The extended resources that others have added to the Node's capacity. `None` for one that they have removed, and that is
    /// still allocatable.
    extended: BTreeMap<String, Option<Quantity>>,
    /// The maximum number of pods, if the node's range has addresses for them.
    max_pods: u32,
    api_port: u16,
    heartbeat: Duration,
    /// The pod CIDR last sent to the runtime.
    configured_cidr: Option<String>,
    reported: Option<ApiNodeStatus>,
    was_ready: Option<bool>,
    unready_since: Option<Instant>,
    /// Cancelled when the host shuts down.
    host_shutdown: CancellationToken,
    removed: CancellationToken,
    servers: Option<ApiServers>,
}

impl NodeStatus {
    pub fn new(
        settings: &AgentSettings,
        client: KubeClient,
        context: Arc<NodeContext>,
        storage: Arc<NodeStorage>,
        api_port: u16,
    ) -> Self {
        let capacity = host_capacity(settings);
        Self {
            client,
            context,
            storage,
            name: settings.node_name.clone(),
            addresses: settings.node_addresses.clone(),
            labels: settings.labels.clone(),
            annotations: settings.annotations.clone(),
            encryption: settings.pod_encryption.clone(),
            encryption_patch: None,
            pod_cidr: settings.pod_cidr.clone(),
            capacity,
            allocatable: capacity.allocatable(settings),
            pods: settings.max_pods,
            host_shutdown: settings.pod_shutdown.announced.clone(),
            removed: settings.removed.clone(),
            extended: BTreeMap::new(),
            max_pods: settings.max_pods,
            api_port,
            heartbeat: settings.heartbeat,
            configured_cidr: None,
            reported: None,
            was_ready: None,
            unready_since: None,
            servers: settings.api_servers.clone(),
        }
    }

    /// Registers the Node, then reports its status until `shutdown`.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let Some(node) = shutdown.run_until_cancelled(self.register_until_it_works()).await else { return };
        let (supervisor, client, lease_owner, heartbeat) =
            (self.context.supervisor.clone(), self.client.clone(), node.clone(), self.heartbeat);
        let (servers, removed) = (self.servers.clone(), self.removed.clone());
        // The Lease is renewed in its own task, so that no status report delays it.
        let _lease = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move {
            supervisor
                .finish("node lease", || {
                    renew_lease(
                        client.clone(),
                        lease_owner.clone(),
                        heartbeat,
                        servers.clone(),
                        removed.clone(),
                    )
                })
                .await;
        }));
        self.on_node(&node).await;
        let config = watcher::Config::default().fields(&format!("metadata.name={}", self.name));
        let mut watch = self.client.watch::<Node>(config);
        let mut report_at = Instant::now() + REPORT_EVERY;
        let (context, storage) = (self.context.clone(), self.storage.clone());
        let (mut memory_pressure, host_shutdown) =
            (context.memory_pressure.subscribe(), self.host_shutdown.clone());
        let mut pending_upgrade = context.pending_upgrade.subscribe();
        loop {
            let was_shutting_down = host_shutdown.is_cancelled();
            let is_due = Instant::now() >= report_at;
            let abandoned = async {
                shutdown.cancelled().await;
                tokio::time::sleep(LAST_REPORT_TIMEOUT).await;
            };
            let delay = tokio::select! {
                delay = self.report(is_due) => delay,
                () = abandoned => return,
            };
            if is_due {
                report_at = Instant::now() + REPORT_EVERY;
            }
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(delay) => (),
                () = context.runtime_connected.notified() => self.configured_cidr = None,
                () = storage.volumes.changed.notified() => (),
                () = storage.disk.changed.notified() => (),
                Ok(()) = memory_pressure.changed() => (),
                Ok(()) = pending_upgrade.changed() => (),
                () = host_shutdown.cancelled(), if !was_shutting_down => (),
                Some(event) = watch.next() => match event {
                    Ok(watcher::Event::Apply(node) | watcher::Event::InitApply(node)) => self.on_node(&node).await,
                    Ok(watcher::Event::Delete(_)) => _ = shutdown.run_until_cancelled(self.register_again()).await,
                    Ok(_) | Err(_) => (), // The watch resumes by itself.
                },
            }
        }
    }

    async fn register_again(&mut self) {
        tracing::warn!(node = self.name, "the Node was deleted; registering again");
        self.reported = None;
        self.register_until_it_works().await;
    }

    async fn register_until_it_works(&mut self) -> Node {
        let mut last_reason = String::new();
        loop {
            match self.register().await {
                Ok(node) => return node,
                Err(error) => {
                    let reason = error.to_string();
                    if matches!(error, ClusterError::NodeRemoved(_)) {
                        self.removed.cancel();
                    } else if reason != last_reason {
                        tracing::warn!(node = self.name, reason, "registration failed and will be retried");
                        last_reason = reason;
                    }
                    tokio::time::sleep(RETRY_AFTER).await;
                }
            }
        }
    }

    /// Creates the Node, or adopts it with the current labels and annotations.
    async fn register(&mut self) -> ClusterResult<Node> {
        let metadata = ObjectMeta {
            name: Some(self.name.clone()),
            labels: Some(self.all_labels()),
            annotations: Some(self.annotations.clone()).filter(|all| !all.is_empty()),
            ..Default::default()
        };
        let pod_cidrs = self.pod_cidr.as_deref().map(naru_model::loopback::pod_cidrs);
        let spec = NodeSpec { pod_cidr: self.pod_cidr.clone(), pod_cidrs, ..Default::default() };
        let status = self.status().await;
        let node = Node { metadata, spec: Some(spec), status: Some(status) };
        match self.client.create(None, &node).await {
            Err(ClusterError::Conflict(_)) => {
                let patch = json!({ "metadata": node.metadata });
                self.client.patch::<Node>(None, &self.name, &Patch::Strategic(&patch)).await?;
                self.client.get(None, &self.name).await
            }
            created => created,
        }
    }

    fn all_labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.labels.clone();
        let arch = architecture();
        for (key, value) in [
            ("kubernetes.io/hostname", self.name.as_str()),
            ("kubernetes.io/os", "linux"),
            ("kubernetes.io/arch", arch),
            ("beta.kubernetes.io/os", "linux"),
            ("beta.kubernetes.io/arch", arch),
        ] {
            labels.entry(key.into()).or_insert_with(|| value.into());
        }
        labels
    }

    /// Passes the Node object to pod admission, and sends its pod CIDR to the runtime when the CIDR is first set or
    /// changes.
    async fn on_node(&mut self, node: &Node) {
        self.context.admission.set_node(node.clone());
        if let Some(reported) = &mut self.reported {
            adopt_conditions(reported, node);
            let stored = node.status.clone().unwrap_or_default();
            (reported.addresses, reported.daemon_endpoints) = (stored.addresses, stored.daemon_endpoints);
        }
        self.extended = extended_resources(node);
        self.encryption_patch = self.encryption.as_ref().and_then(|encryption| encryption.patch_for(node));
        let Some(cidr) = node.spec.as_ref().and_then(|spec| spec.pod_cidr.clone()) else { return };
        if self.configured_cidr.as_deref() == Some(&cidr) {
            return;
        }
        self.pods = pods_in(&cidr, self.max_pods);
        match self.context.runtime.set_pod_cidr(&cidr).await {
            Ok(()) => self.configured_cidr = Some(cidr),
            // Retried with the next report; until then the node is not ready.
            Err(error) => tracing::debug!(%error, cidr, "the runtime did not take the pod range"),
        }
    }

    /// Writes the Node's status if it has changed or a report is due. Returns the time until the next check.
    async fn report(&mut self, is_due: bool) -> Duration {
        if self.configured_cidr.is_none()
            && let Ok(node) = self.client.get(None, &self.name).await
        {
            self.on_node(&node).await;
        }
        let status = self.status().await;
        // Before the status, whose condition would make other nodes wait for the key.
        if has_pods_condition(status.conditions.as_deref())
            && let Some(patch) = &self.encryption_patch
        {
            if let Err(error) = self.client.patch::<Node>(None, &self.name, &Patch::Merge(patch)).await {
                tracing::warn!(%error, node = self.name, "the node's WireGuard key could not be published");
                return REPORT_RETRY;
            }
            self.encryption_patch = None;
        }
        let is_ready = is_ready(&status);
        self.unready_since = (!is_ready).then(|| self.unready_since.unwrap_or_else(Instant::now));
        let may_be_restarting =
            self.unready_since.is_some_and(|since| since.elapsed() < RUNTIME_RESTART_TIME);
        if may_be_restarting && self.was_ready == Some(true) && !self.host_shutdown.is_cancelled() {
            return UNREADY_POLL_INTERVAL;
        }
        if self.was_ready != Some(is_ready) {
            let reason = if is_ready { "NodeReady" } else { "NodeNotReady" };
            let message = format!("Node {} status is now: {reason}", self.name);
            self.context.events.node(&self.name, EventKind::Normal, reason, message);
            self.was_ready = Some(is_ready);
        }
        let is_news = !self.reported.as_ref().is_some_and(|reported| says_the_same(reported, &status));
        if is_news || is_due {
            let mut patch = json!({ "status": patch_of(&status) });
            for (name, amount) in &self.extended {
                patch["status"]["allocatable"][name] = json!(amount);
            }
            match self.client.patch_status::<Node>(None, &self.name, &patch).await {
                Ok(()) => self.reported = Some(status),
                Err(error) => {
                    tracing::warn!(%error, node = self.name, "the node's status could not be written");
                    return REPORT_RETRY;
                }
            }
        }
        if is_ready || self.host_shutdown.is_cancelled() { POLL_INTERVAL } else { UNREADY_POLL_INTERVAL }
    }

    async fn status(&self) -> ApiNodeStatus {
        // Together, so that a silent runtime costs one timeout.
        let runtime = &self.context.runtime;
        let (version, runtime_conditions, images) =
            tokio::join!(runtime.version(), runtime.conditions(), self.images());
        let runtime_version = version.as_ref().map_or_else(
            |_| "naru://unknown".to_owned(),
            |version| format!("{}://{}", version.runtime_name, version.runtime_version),
        );
        let ready = match (&version, &runtime_conditions) {
            _ if self.host_shutdown.is_cancelled() => Err("node is shutting down".to_owned()),
            (Err(error), _) => Err(format!("container runtime is down: {error}")),
            (Ok(_), Err(error)) => Err(error.message.clone()),
            (Ok(_), Ok(conditions)) => self.runtime_ready(conditions),
        };
        let internal = self.addresses.iter().map(|address| ("InternalIP", address.clone()));
        let addresses = internal.chain([("Hostname", self.name.clone())]);
        let extended =
            self.extended.iter().filter_map(|(name, amount)| Some((name.clone(), amount.clone()?)));
        let pods = [("pods".to_owned(), Quantity(self.pods.to_string()))];
        ApiNodeStatus {
            addresses: Some(
                addresses.map(|(kind, address)| NodeAddress { address, type_: kind.into() }).collect(),
            ),
            capacity: Some(self.capacity.to_api().into_iter().chain(pods.clone()).collect()),
            allocatable: Some(self.allocatable.to_api().into_iter().chain(pods).chain(extended).collect()),
            conditions: Some(self.conditions(ready, &runtime_conditions.unwrap_or_default())),
            daemon_endpoints: Some(NodeDaemonEndpoints {
                kubelet_endpoint: Some(DaemonEndpoint { port: self.api_port.into() }),
            }),
            node_info: Some(system_info(runtime_version)),
            images: Some(images),
            declared_features: Some(vec![RESTART_ALL.into()]),
            volumes_in_use: Some(self.storage.volumes.in_use()),
            ..Default::default()
        }
    }

    fn runtime_ready(&self, conditions: &[cri::RuntimeCondition]) -> Result<(), String> {
        let mut reasons = Vec::new();
        for condition in conditions.iter().filter(|condition| !condition.status) {
            let what = match condition.r#type.as_str() {
                "NetworkReady" => "container runtime network not ready",
                "RuntimeReady" => "container runtime not ready",
                _ => continue,
            };
            reasons.push(format!(
                "{what}: {}=false reason:{} message:{}",
                condition.r#type, condition.reason, condition.message
            ));
        }
        if self.configured_cidr.is_none() && reasons.is_empty() {
            reasons.push("container runtime network not ready: the node has no podCIDR yet".into());
        }
        if reasons.is_empty() { Ok(()) } else { Err(format!("[{}]", reasons.join(", "))) }
    }

    fn conditions(
        &self,
        ready: Result<(), String>,
        runtime_conditions: &[cri::RuntimeCondition],
    ) -> Vec<NodeCondition> {
        let lacks_memory = *self.context.memory_pressure.borrow();
        let mut conditions: Vec<_> =
            pressure::check(runtime_conditions, self.storage.disk.pressure(), lacks_memory)
                .iter()
                .map(|it| self.condition(it.kind, it.holds, &it.reason, &it.message))
                .collect();
        let outdated = runtime_upgrade::CONDITION;
        conditions.push(match &*self.context.pending_upgrade.borrow() {
            Some(pending) => self.condition(outdated, true, pending.reason, &pending.message),
            None => self.condition(
                outdated,
                false,
                "NoUpgradePending",
                "no upgrade of the container runtime is pending",
            ),
        });
        let unapplied = runtime_conditions
            .iter()
            .find(|condition| condition.r#type == TABLES_CURRENT && !condition.status);
        conditions.push(match (self.context.stale_feeds.message(Instant::now()), unapplied) {
            (Some(message), _) => self.condition(TABLES_STALE, true, "UpdatesNotDelivered", &message),
            (None, Some(unapplied)) => {
                self.condition(TABLES_STALE, true, &unapplied.reason, &unapplied.message)
            }
            (None, None) => self.condition(
                TABLES_STALE,
                false,
                "TablesCurrent",
                "routes, Services and NetworkPolicies are up to date",
            ),
        });
        let reachable = runtime_conditions.iter().find(|condition| condition.r#type == PODS_REACHABLE);
        conditions.extend(reachable.map(|reachable| {
            if reachable.status {
                self.condition(
                    PODS_UNREACHABLE,
                    false,
                    "NoProbesLost",
                    "no probes of other nodes are being lost",
                )
            } else {
                self.condition(PODS_UNREACHABLE, true, &reachable.reason, &reachable.message)
            }
        }));
        conditions.push(match ready {
            Ok(()) => self.condition("Ready", true, "KubeletReady", "kubelet is posting ready status"),
            Err(reason) => self.condition("Ready", false, "KubeletNotReady", &reason),
        });
        conditions
    }

    fn condition(&self, kind: &str, holds: bool, reason: &str, message: &str) -> NodeCondition {
        let now = Time(now_in_seconds());
        let status = if holds { "True" } else { "False" };
        let conditions = self.reported.as_ref().and_then(|reported| reported.conditions.as_ref());
        let unchanged =
            conditions.into_iter().flatten().find(|old| old.type_ == kind && old.status == status);
        NodeCondition {
            type_: kind.into(),
            status: status.into(),
            reason: Some(reason.into()),
            message: Some(message.into()),
            last_heartbeat_time: Some(now.clone()),
            last_transition_time: unchanged.and_then(|old| old.last_transition_time.clone()).or(Some(now)),
        }
    }

    /// The node's images, the largest first, as many as the kubelet reports.
    async fn images(&self) -> Vec<ContainerImage> {
        let mut images = self.context.runtime.list_images().await.unwrap_or_default();
        images.sort_by(|a, b| b.size.cmp(&a.size).then_with(|| a.id.cmp(&b.id)));
        let to_api = |image: k8s_cri::v1::Image| ContainerImage {
            names: Some(image.repo_digests.into_iter().chain(image.repo_tags).take(5).collect()),
            size_bytes: Some(image.size as i64),
        };
        images.into_iter().take(MAX_IMAGES).map(to_api).collect()
    }
}

/// Copies conditions that others changed into the last reported status, so that the next report corrects them. For
/// example, a node that missed heartbeats stays `Unknown` until it reports itself ready.
fn adopt_conditions(reported: &mut ApiNodeStatus, node: &Node) {
    let written = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    for old in reported.conditions.iter_mut().flatten() {
        let is_other = |now: &&NodeCondition| now.type_ == old.type_ && now.status != old.status;
        if let Some(now) = written.clone().find(is_other) {
            *old = now.clone();
        }
    }
}

/// The extended resources in the Node's status, each with its capacity.
fn extended_resources(node: &Node) -> BTreeMap<String, Option<Quantity>> {
    let Some(ApiNodeStatus { capacity, allocatable, .. }) = &node.status else { return BTreeMap::new() };
    let names = [capacity, allocatable].into_iter().flatten().flat_map(BTreeMap::keys);
    let with_capacity =
        |name: &String| (name.clone(), capacity.as_ref().and_then(|all| all.get(name)).cloned());
    names.filter(|name| name.contains('/') && !name.contains("kubernetes.io/")).map(with_capacity).collect()
}

fn is_ready(status: &ApiNodeStatus) -> bool {
    status
        .conditions
        .iter()
        .flatten()
        .any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Whether two statuses differ only in the times of heartbeats.
fn says_the_same(old: &ApiNodeStatus, new: &ApiNodeStatus) -> bool {
    let timeless = |status: &ApiNodeStatus| {
        let mut status = status.clone();
        for condition in status.conditions.iter_mut().flatten() {
            (condition.last_heartbeat_time, condition.last_transition_time) = (None, None);
        }
        status
    };
    timeless(old) == timeless(new)
}

/// The patch for a status. It replaces the whole address list, which a strategic patch would merge by type.
fn patch_of(status: &ApiNodeStatus) -> Value {
    let mut patch = serde_json::to_value(status).expect("a status is plain data");
    if let Some(addresses) = patch.get_mut("addresses").and_then(Value::as_array_mut) {
        addresses.push(json!({ "$patch": "replace" }));
    }
    patch
}

fn now_in_seconds() -> Timestamp {
    let now = Timestamp::now();
    Timestamp::from_second(now.as_second()).unwrap_or(now)
}

/// Renews the node's Lease for as long as it is polled; creates it where it is missing.
async fn renew_lease(
    client: KubeClient,
    node: Node,
    heartbeat: Duration,
    servers: Option<ApiServers>,
    removed: CancellationToken,
) {
    let namespace = Some("kube-node-lease");
    let name = node.metadata.name.clone().unwrap_or_default();
    let owner = OwnerReference {
        api_version: "v1".into(),
        kind: "Node".into(),
        name: name.clone(),
        uid: node.metadata.uid.clone().unwrap_or_default(),
        ..Default::default()
    };
    let mut renewed_at = Instant::now();
    loop {
        let now = MicroTime(Timestamp::now());
        let patch = json!({ "spec": { "renewTime": now, "holderIdentity": name } });
        let renewed =
            timeout_in_ticks(LEASE_TIMEOUT, client.patch::<Lease>(namespace, &name, &Patch::Merge(&patch)))
                .await;
        let result = match renewed.unwrap_or_else(|| Err(ClusterError::no_response())) {
            Err(ClusterError::NotFound(_)) => {
                let lease = Lease {
                    metadata: ObjectMeta {
                        name: Some(name.clone()),
                        owner_references: Some(vec![owner.clone()]),
                        ..Default::default()
                    },
                    spec: Some(LeaseSpec {
                        holder_identity: Some(name.clone()),
                        lease_duration_seconds: Some((heartbeat.as_secs().max(1) * LEASE_PERIODS) as i32),
                        renew_time: Some(now),
                        ..Default::default()
                    }),
                };
                client.create(namespace, &lease).await.map(drop)
            }
            other => other,
        };
        match result {
            Ok(()) => {
                renewed_at = Instant::now();
                tokio::time::sleep(heartbeat).await;
            }
            Err(ClusterError::NodeRemoved(_)) => return removed.cancel(),
            Err(error) => {
                tracing::warn!(%error, node = name, "the node's lease could not be renewed");
                if renewed_at.elapsed() > SERVER_TIMEOUT
                    && let Some(servers) = &servers
                {
                    servers.leave();
                    renewed_at = Instant::now();
                }
                tokio::time::sleep(RETRY_AFTER.max(heartbeat / 10)).await;
            }
        }
    }
}

fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn system_info(container_runtime_version: String) -> NodeSystemInfo {
    let uname = rustix::system::uname();
    let read = |path: &str| fs::read_to_string(path).map(|text| text.trim().to_owned()).unwrap_or_default();
    let machine_id = read("/etc/machine-id");
    NodeSystemInfo {
        architecture: architecture().into(),
        boot_id: read("/proc/sys/kernel/random/boot_id"),
        container_runtime_version,
        kernel_version: uname.release().to_string_lossy().into_owned(),
        kubelet_version: KUBELET_VERSION.into(),
        kube_proxy_version: KUBELET_VERSION.into(),
        operating_system: "linux".into(),
        os_image: os_image(&read("/etc/os-release")),
        system_uuid: machine_id.clone(),
        machine_id,
        ..Default::default()
    }
}

fn os_image(os_release: &str) -> String {
    let pretty = os_release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    pretty.map_or_else(|| "Linux".into(), |name| name.trim_matches('"').to_owned())
}

#[derive(Clone, Copy)]
pub struct HostCapacity {
    pub cpu_millis: u64,
    pub memory_bytes: u64,
    disk_bytes: u64,
}

pub fn host_capacity(settings: &AgentSettings) -> HostCapacity {
    let cpus = std::thread::available_parallelism().map_or(1, |cpus| cpus.get() as u64);
    let disk = rustix::fs::statvfs(&settings.data_dir).map_or(0, |disk| disk.f_blocks * disk.f_frsize);
    HostCapacity {
        cpu_millis: settings.cpu_millis.unwrap_or(cpus * 1000),
        memory_bytes: settings.memory_bytes.or_else(|| Some(HostMemory::now()?.capacity)).unwrap_or_default(),
        disk_bytes: disk,
    }
}

impl HostCapacity {
    /// The part for pods: without what is reserved, and without the memory that eviction keeps free.
    fn allocatable(self, settings: &AgentSettings) -> Self {
        let kept =
            settings.reserved.memory_bytes.saturating_add(settings.eviction.memory.on(self.memory_bytes));
        Self {
            cpu_millis: self.cpu_millis.saturating_sub(settings.reserved.cpu_millis),
            memory_bytes: self.memory_bytes.saturating_sub(kept),
            ..self
        }
    }

    fn to_api(self) -> BTreeMap<String, Quantity> {
        let cpu = if self.cpu_millis.is_multiple_of(1000) {
            (self.cpu_millis / 1000).to_string()
        } else {
            format!("{}m", self.cpu_millis)
        };
        let [memory, disk] = [self.memory_bytes, self.disk_bytes].map(|bytes| format!("{}Ki", bytes / 1024));
        let amounts = [("cpu", cpu), ("memory", memory), ("ephemeral-storage", disk)];
        amounts.into_iter().map(|(name, amount)| (name.to_owned(), Quantity(amount))).collect()
    }
}

/// The number of pod addresses in a CIDR, capped at `most`. The first and last address are not used.
fn pods_in(cidr: &str, most: u32) -> u32 {
    let prefix = cidr.split_once('/').and_then(|(_, prefix)| prefix.parse::<u32>().ok());
    let addresses = prefix.and_then(|prefix| 1u32.checked_shl(32u32.checked_sub(prefix)?));
    addresses.map_or(most, |addresses| addresses.saturating_sub(2).min(most))
}

/// The resources for pods: those of the host, or this node's share of them.
pub fn host_allocatable(settings: &AgentSettings) -> Allocatable {
    let host = host_capacity(settings).allocatable(settings);
    Allocatable {
        cpu_millis: host.cpu_millis as i64,
        memory_bytes: host.memory_bytes as i64,
        ephemeral_storage_bytes: host.disk_bytes as i64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_takes_no_more_pods_than_it_has_addresses() {
        let pods = ["10.5.0.0/24", "10.5.0.0/18", "fd00::/64"].map(|cidr| pods_in(cidr, 10_000));
        assert_eq!(pods, [254, 10_000, 10_000]);
    }

    #[test]
    fn a_node_that_was_taken_for_lost_has_news() {
        let status = |ready: &str| ApiNodeStatus {
            conditions: Some(
                [("DiskPressure", "False"), ("Ready", ready)]
                    .map(|(kind, status)| NodeCondition {
                        type_: kind.into(),
                        status: status.into(),
                        ..Default::default()
                    })
                    .into(),
            ),
            ..Default::default()
        };
        let node = |ready| Node { status: Some(status(ready)), ..Default::default() };
        let mut reported = status("True");
        adopt_conditions(&mut reported, &node("True"));
        assert!(says_the_same(&reported, &status("True")));
        adopt_conditions(&mut reported, &node("Unknown"));
        assert!(!says_the_same(&reported, &status("True")));
    }
}
