//! Sends Services, EndpointSlices, stub domains and the rules of NetworkPolicies to the runtime's data plane.
//!
//! A new stream starts with a Reset and everything that is known, so that a restart on either side leaves no gap. After that,
//! only changes are sent.

use std::{
    collections::{BTreeSet, VecDeque},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream::BoxStream};
use k8s_openapi::api::{
    core::v1::{ConfigMap, Service},
    discovery::v1::EndpointSlice,
};
use kube::{Resource as _, runtime::watcher};
use naru_application::{
    canary_share, http_server,
    names::{ApplicationName, Track},
};
use naru_model::{
    load_balancer::{is_of_tenant, is_on_all_nodes},
    sleep::{COUNTS_REQUESTS, WAKES_UP},
};
use naru_protocol::{
    MAX_UPDATE_BYTES,
    dataplane::{self as wire, update_request::Update},
};
use naru_routing::{GatewayPort, INGRESS_PORTS, INGRESS_SERVICE, default_gateway, leads_to_gateway};
use prost::Message as _;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, MissedTickBehavior},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    NetworkState,
    draining::{DrainRequest, PendingDrains, PodKey},
    entrance_addresses::EntranceAddresses,
    environment::key_of,
    node_feed::AgentAddresses,
    policies::{Policies, RuledPods, Scope},
    single_objects::apply_event,
    stub_domains,
};
use crate::{
    cluster::{KubeClient, Listed, WatchEvent},
    node::NodeContext,
    runtime::RuntimeResult,
    settings::{AgentSettings, PublishedGateways},
    status::EventKind,
};

const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";
const RECONNECT_AFTER: Duration = Duration::from_millis(200);
/// The time between checks of the host's addresses.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of queued updates. While the queue is full, no watch events are read.
const MAX_QUEUED_UPDATES: usize = 256;

/// Namespace and name.
type Key = (String, String);

pub struct DataPlaneFeed {
    context: Arc<NodeContext>,
    network: Arc<NetworkState>,
    client: KubeClient,
    /// The first message of every stream, with the node and cluster settings for the data plane.
    reset: wire::Reset,
    published: PublishedGateways,
    host_addresses: EntranceAddresses,
    services: Listed<Key, Arc<Service>>,
    agents: watch::Receiver<AgentAddresses>,
    /// The EndpointSlices that belong to a Service.
    slices: Listed<Key, wire::EndpointSlice>,
    /// The parsed ConfigMap `kube-dns`.
    dns_config: Listed<(), Result<wire::StubDomains, String>>,
    /// The latest valid stub domains. While there are none, the data plane keeps those that it has.
    stub_domains: Option<wire::StubDomains>,
    /// `None` while the data plane cannot be reached.
    stream: Option<mpsc::Sender<wire::UpdateRequest>>,
    /// The id of the last `Synced` sent. The data plane acknowledges it once it has applied all earlier updates.
    sync_id: u64,
    /// The errors in the data plane's last response.
    errors: BTreeSet<String>,
    policies: Policies,
    /// Pods waiting for their NetworkPolicy rules, with the sync id that the data plane must acknowledge before they
    /// start.
    pending_pods: VecDeque<(u64, RuledPods)>,
    drain_requests: mpsc::Receiver<DrainRequest>,
    pending_drains: PendingDrains,
}

impl DataPlaneFeed {
    pub fn new(
        context: Arc<NodeContext>,
        network: Arc<NetworkState>,
        reset: wire::Reset,
        client: KubeClient,
        agents: watch::Receiver<AgentAddresses>,
        is_host_shared: bool,
        published: PublishedGateways,
    ) -> Self {
        let address = reset.node_addresses.first().and_then(|address| address.parse::<IpAddr>().ok());
        let scope = Scope {
            node_name: context.node_name.clone(),
            has_all_pods: is_host_shared || address.is_some_and(|address| address.is_loopback()),
        };
        Self {
            policies: Policies::new(client.clone(), scope, context.events.clone()),
            pending_pods: VecDeque::new(),
            client,
            drain_requests: network.draining.requests(),
            pending_drains: PendingDrains::default(),
            host_addresses: EntranceAddresses::new(&reset, published.address),
            context,
            network,
            reset,
            published,
            services: Listed::default(),
            agents,
            slices: Listed::default(),
            dns_config: Listed::default(),
            stub_domains: None,
            stream: None,
            sync_id: 0,
            errors: BTreeSet::new(),
        }
    }

    pub async fn run(mut self, shutdown: CancellationToken) {
        let config = || watcher::Config::default().page_size(2000);
        let mut services = self.client.watch::<Service>(config());
        let mut slices = self.client.watch::<EndpointSlice>(config());
        let mut dns_config = self.client.watch_one::<ConfigMap>("kube-system", "kube-dns");
        let mut responses: BoxStream<'static, RuntimeResult<wire::UpdateResponse>> =
            futures::stream::pending().boxed();
        // A first stream without the addresses would close the sockets that the runtime has there.
        self.host_addresses.refresh().await;
        let mut address_check = tokio::time::interval(ADDRESS_INTERVAL);
        address_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut connect_at = Some(Instant::now());
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                Some(event) = services.next() => match event {
                    Ok(event) => self.on_service(event).await,
                    Err(error) => tracing::warn!(%error, "the service watch broke off and will be resumed"),
                },
                Some(event) = slices.next() => match event {
                    Ok(event) => self.on_slice(event).await,
                    Err(error) => tracing::warn!(%error, "the endpoint watch broke off and will be resumed"),
                },
                Some(event) = dns_config.next() => self.on_dns_config(event).await,
                Ok(()) = self.agents.changed() => self.resend_external_services().await,
                _ = address_check.tick() => self.update_host_addresses().await,
                updates = self.policies.changed() => self.update_policies(updates).await,
                Some(request) = self.drain_requests.recv() => {
                    let pod = self.pending_drains.add(request);
                    self.check_drains(&[pod]);
                }
                response = responses.next() => match response {
                    Some(Ok(response)) => {
                        self.log_errors(response.errors);
                        if *self.network.unavailable_ports.borrow() != response.unavailable_ports {
                            self.network.unavailable_ports.send_replace(response.unavailable_ports);
                        }
                        self.pending_drains.on_applied(response.synced);
                        self.start_pods(response.synced);
                    }
                    end => {
                        let error = end.and_then(Result::err);
                        self.record_failure(error.as_ref().map_or("the stream has ended", |error| error.message.as_str()));
                        self.stream = None;
                        // The next runtime may know no policies.
                        self.hold_pods();
                        responses = futures::stream::pending().boxed();
                        connect_at = Some(Instant::now() + RECONNECT_AFTER);
                    }
                },
                () = tokio::time::sleep_until(connect_at.unwrap_or_else(Instant::now)),
                    if connect_at.is_some() && self.has_listed_everything() =>
                {
                    match self.connect().await {
                        Some(stream) => (responses, connect_at) = (stream, None),
                        None => connect_at = Some(Instant::now() + RECONNECT_AFTER),
                    }
                }
            }
        }
    }

    fn record_failure(&self, error: &str) {
        self.context.stale_feeds.record_failure("Services and NetworkPolicies", error, Instant::now());
    }

    fn has_listed_everything(&self) -> bool {
        self.services.is_complete() && self.slices.is_complete() && self.agents.borrow().is_some()
    }

    /// Whether a node agent or an API server listens on this TCP address. A Service there would receive every tenant's `logs`
    /// and `exec` requests, or cut this node off so that it never learns of the Service's deletion.
    fn is_reserved(&self, address: SocketAddr) -> bool {
        let is_in = |slice: &wire::EndpointSlice| {
            let mut hosts = slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
            slice.ports.iter().any(|port| port.port == u32::from(address.port()))
                && hosts.any(|host| host.parse() == Ok(address.ip()))
        };
        self.agents.borrow().as_ref().is_some_and(|nodes| nodes.agents.contains(&address))
            || self.reset.api_address.parse() == Ok(address)
            || self.slices.objects().get(&api_slice()).is_some_and(is_in)
    }

    /// Whether the Service is served on localhost and the optional addresses. Among other hosts, Ingresses have the node's
    /// address instead, as all load balancers do.
    fn is_published(&self, service: &Service) -> bool {
        let ingresses = self.published.ingresses && !self.reset.optional_addresses.is_empty();
        is_among(service, PublishedGateways { ingresses, ..self.published })
    }

    /// Converts a Service, without the external addresses at which one of its ports is reserved.
    fn to_wire(&self, service: &Service) -> wire::Service {
        // DNS records and outside load balancers may still have the address of a node that the status leaves out.
        let own = self.agents.borrow().as_ref().and_then(|nodes| nodes.for_balancers.clone());
        let own = own.filter(|_| is_on_all_nodes(service));
        let is_kept_from_nodes = is_tenant_on_entrance_port(service);
        let is_entrance = is_among(service, self.published);
        let mut service =
            wire::Service { is_published: self.is_published(service), ..service_to_wire(service) };
        let addresses = &mut service.load_balancer_ips;
        if let Some(own) = own.as_ref().filter(|own| !addresses.is_empty() && !addresses.contains(own)) {
            addresses.push(own.clone());
        }
        let has_reserved_port = |address: IpAddr| {
            let mut ports = service.ports.iter().filter(|port| port.protocol == "TCP");
            ports.any(|port| self.is_reserved((address.to_canonical(), port.port as u16).into()))
        };
        for addresses in [&mut service.external_ips, &mut service.load_balancer_ips] {
            addresses.retain(|address| !address.parse().is_ok_and(has_reserved_port));
        }
        // Only that node knows which of its ports belong to programs of its host.
        let is_on_other_node = |address: &String| {
            !self.reset.node_addresses.contains(address)
                && self
                    .agents
                    .borrow()
                    .iter()
                    .flat_map(|nodes| &nodes.agents)
                    .any(|agent| address.parse() == Ok(agent.ip()))
        };
        service.load_balancer_ips.retain(|address| !is_on_other_node(address));
        if is_kept_from_nodes {
            service.load_balancer_ips.retain(|address| !self.reset.node_addresses.contains(address));
        }
        let is_on_host_ipv4 = service.is_published && !self.reset.optional_addresses.is_empty()
            || own.is_some_and(|own| service.load_balancer_ips.contains(&own));
        if is_entrance && is_on_host_ipv4 {
            service.host_addresses = self.host_addresses.addresses();
        }
        service
    }

    /// Sends the entrance's Services again if the host's addresses have changed.
    async fn update_host_addresses(&mut self) {
        if !self.host_addresses.refresh().await {
            return;
        }
        let entrances = self.services.objects().values().filter(|service| is_among(service, self.published));
        let updates = entrances.map(|service| Update::UpsertService(self.to_wire(service))).collect();
        self.send_and_sync(updates).await;
    }

    /// Sends the Services with external addresses again, after a reserved address has changed.
    async fn resend_external_services(&mut self) {
        let is_external = |service: wire::Service| {
            !service.external_ips.is_empty() || !service.load_balancer_ips.is_empty()
        };
        let external =
            self.services.objects().values().filter(|service| is_external(service_to_wire(service)));
        let updates = external.map(|service| Update::UpsertService(self.to_wire(service))).collect();
        self.send_and_sync(updates).await;
    }

    /// Opens a stream and sends all Services and EndpointSlices.
    async fn connect(&mut self) -> Option<BoxStream<'static, RuntimeResult<wire::UpdateResponse>>> {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_UPDATES);
        let runtime = self.context.runtime.clone();
        // The runtime may respond only after the first updates, so opening and sending must run concurrently.
        let opening =
            AbortOnDropHandle::new(tokio::spawn(async move { runtime.update_data_plane(receiver).await }));
        self.stream = Some(sender);
        self.send(Update::Reset(self.reset.clone())).await;
        let services = self.services.objects().values();
        let services = services.map(|service| Update::UpsertService(self.to_wire(service)));
        let slices = self.slices.objects().values().cloned().map(Update::UpsertSlice);
        let stub_domains = self.stub_domains.clone().map(Update::StubDomains);
        let updates: Vec<_> = services.chain(slices).chain(stub_domains).chain(self.policies.all()).collect();
        self.send_and_sync(updates).await;
        self.hold_pods();
        self.pending_pods.push_back((self.sync_id, self.policies.ruled_pods()));
        match opening.await {
            Ok(Ok(responses)) => Some(responses),
            Ok(Err(error)) => {
                self.record_failure(&error.message);
                self.stream = None;
                None
            }
            Err(_) => None,
        }
    }

    /// Sends an update if the data plane is connected. A broken stream is detected when responses are read.
    async fn send(&mut self, mut update: Update) {
        if let Some((deletion, key)) = deletion_if_oversized(&update) {
            if let Some(service) = self.network.services.get(&key.namespace, &key.name) {
                let message = "the Service or one of its EndpointSlices has no effect: it is larger than 4 MiB; split it";
                self.context.events.object(service.object_ref(&()), EventKind::Warning, "TooLarge", message);
            }
            update = deletion;
        }
        if let Some(stream) = &self.stream
            && stream.send(wire::UpdateRequest { update: Some(update) }).await.is_err()
        {
            self.stream = None;
        }
    }

    /// Sends a sync marker, which makes the data plane apply the updates sent so far.
    async fn sync(&mut self) {
        self.sync_id += 1;
        self.send(Update::Synced(wire::Synced { id: self.sync_id })).await;
    }

    /// Logs each error once. Every response lists all current errors.
    fn log_errors(&mut self, errors: Vec<String>) {
        let errors = BTreeSet::from_iter(errors);
        for error in errors.difference(&self.errors) {
            tracing::warn!("{error}");
        }
        self.errors = errors;
    }

    async fn on_service(&mut self, event: watcher::Event<Service>) {
        let is_list = matches!(event, watcher::Event::InitDone);
        let changes = self.services.apply(event, |service| (key_of(&service), Some(Arc::new(service))));
        let mut updates = Vec::new();
        for (key, old) in changes {
            let Some(service) = self.services.objects().get(&key) else {
                self.network.services.remove(&key);
                updates.push(Update::DeleteService(service_key(&key)));
                continue;
            };
            self.network.services.upsert(service.clone());
            // Changes of labels or status do not matter to the data plane.
            let compared = |service: &Service| (service_to_wire(service), is_on_all_nodes(service));
            if old.is_none_or(|old| compared(&old) != compared(service)) {
                updates.push(Update::UpsertService(self.to_wire(service)));
            }
        }
        if is_list {
            self.network.services.set_synced();
        }
        if !updates.is_empty() {
            self.send_and_sync(updates).await;
        }
    }

    async fn on_slice(&mut self, event: watcher::Event<EndpointSlice>) {
        let is_list = matches!(event, watcher::Event::InitDone);
        let changes = self.slices.apply(event, |slice| (slice_key(&slice), slice_to_wire(&slice)));
        if changes.is_empty() && !is_list {
            return;
        }
        if changes.iter().any(|(key, _)| *key == api_slice()) {
            self.resend_external_services().await;
        }
        let update = |(key, _): &(Key, _)| match self.slices.objects().get(key) {
            Some(slice) => Update::UpsertSlice(slice.clone()),
            None => Update::DeleteSlice(wire::SliceKey { namespace: key.0.clone(), name: key.1.clone() }),
        };
        let updates = changes.iter().map(update).collect();
        // Also after a list without changes: the data plane may have older endpoints until it has acknowledged a sync.
        self.send_and_sync(updates).await;
        if is_list {
            self.check_drains(&self.pending_drains.pods());
        } else {
            self.check_drains_of(changes.into_iter().filter_map(|(_, old)| old));
        }
    }

    async fn on_dns_config(&mut self, event: WatchEvent<ConfigMap>) {
        // Nodes of other control planes may not read it.
        if !apply_event(&mut self.dns_config, event, &[403], |config| {
            ((), Some(stub_domains::parse(&config)))
        }) {
            return;
        }
        match self.dns_config.objects().get(&()).cloned().transpose() {
            Ok(domains) => {
                let domains = self.stub_domains.insert(domains.unwrap_or_default()).clone();
                self.send_and_sync(vec![Update::StubDomains(domains)]).await;
            }
            Err(error) => {
                tracing::warn!("the ConfigMap kube-system/kube-dns is ignored until it is fixed: {error}");
            }
        }
    }

    async fn update_policies(&mut self, updates: Option<Vec<Update>>) {
        let Some(updates) = updates else { return self.hold_pods() };
        self.send_and_sync(updates).await;
        self.pending_pods.push_back((self.sync_id, self.policies.ruled_pods()));
    }

    /// Unblocks the pods whose NetworkPolicy rules were applied up to the sync id `synced`.
    fn start_pods(&mut self, synced: u64) {
        let is_acknowledged = |(sync_id, _): &(u64, _)| *sync_id <= synced;
        while self.pending_pods.front().is_some_and(is_acknowledged)
            && let Some((_, pods)) = self.pending_pods.pop_front()
        {
            self.network.policies.open_for(pods);
        }
    }

    /// Lets no pod start until the data plane has responded again.
    fn hold_pods(&mut self) {
        self.pending_pods.clear();
        self.network.policies.open_for(RuledPods::None);
    }

    async fn send_and_sync(&mut self, updates: Vec<Update>) {
        for update in updates {
            self.send(update).await;
        }
        self.sync().await;
    }

    /// Rechecks the pending drain requests of pods that were endpoints in the `old` slices.
    fn check_drains_of(&mut self, old: impl Iterator<Item = wire::EndpointSlice>) {
        if self.pending_drains.is_empty() {
            return;
        }
        let pods = old.flat_map(|slice| slice.endpoints);
        let pods = pods.map(|endpoint| (endpoint.pod_namespace, endpoint.pod_name));
        let pods: Vec<_> = pods.filter(|pod| self.pending_drains.contains(pod)).collect();
        self.check_drains(&pods);
    }

    /// Completes the drains of pods that are no longer ready endpoints. Before the first list, that is unknown.
    fn check_drains(&mut self, pods: &[PodKey]) {
        for pod in pods {
            if self.slices.is_complete() && !self.is_ready_endpoint(pod) {
                self.pending_drains.on_removed(pod, self.sync_id);
            }
        }
    }

    /// Whether any slice has the pod as a ready endpoint. Slices are in the namespace of their pods.
    fn is_ready_endpoint(&self, (namespace, name): &PodKey) -> bool {
        let slices = self.slices.objects().range((namespace.clone(), String::new())..);
        slices
            .take_while(|((slice_namespace, _), _)| slice_namespace == namespace)
            .flat_map(|(_, slice)| &slice.endpoints)
            .any(|endpoint| endpoint.ready && !endpoint.terminating && endpoint.pod_name == *name)
    }
}

/// The settings of a node's data plane, without the extra addresses for node ports.
pub fn reset_of(settings: &AgentSettings) -> wire::Reset {
    let api = &settings.api.cluster_url;
    let port = api.port_u16().unwrap_or(443);
    wire::Reset {
        cluster_domain: settings.cluster_domain.clone(),
        node_name: settings.node_name.clone(),
        node_addresses: settings.node_addresses.clone(),
        optional_addresses: Vec::new(),
        api_ca_certs: settings.api.root_cert.clone().unwrap_or_default(),
        api_address: api.host().map(|host| format!("{host}:{port}")).unwrap_or_default(),
    }
}

/// The update to send in place of one that would end the stream by its size, and the Service concerned.
fn deletion_if_oversized(update: &Update) -> Option<(Update, wire::ServiceKey)> {
    match update {
        Update::UpsertService(service) if service.encoded_len() > MAX_UPDATE_BYTES => {
            Some((Update::DeleteService(service.key.clone()?), service.key.clone()?))
        }
        Update::UpsertSlice(slice) if slice.encoded_len() > MAX_UPDATE_BYTES => {
            Some((Update::DeleteSlice(slice.key.clone()?), slice.service.clone()?))
        }
        _ => None,
    }
}

/// Whether this is the Service of one of the `gateways`.
fn is_among(service: &Service, gateways: PublishedGateways) -> bool {
    let (namespace, name) = key_of(service);
    let is_chosen = match (namespace.as_str(), name.as_str()) {
        (default_gateway::NAMESPACE, default_gateway::SERVICE) => gateways.default_gateway,
        key => key == INGRESS_SERVICE && gateways.ingresses,
    };
    is_chosen && leads_to_gateway(service)
}

/// Whether a tenant's Service names a port of the Ingresses or the usual one of the default Gateway. After a change of its ports,
/// its status has the nodes' addresses until the controller has seen that.
fn is_tenant_on_entrance_port(service: &Service) -> bool {
    let entrances = INGRESS_PORTS.into_iter().chain([default_gateway::PREFERRED_PORT]).map(GatewayPort::tcp);
    let mut ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    is_of_tenant(service) && ports.any(|port| entrances.clone().any(|entrance| entrance.matches(port)))
}

/// The key of the EndpointSlice that lists the API servers.
fn api_slice() -> Key {
    ("default".into(), "kubernetes".into())
}

fn service_key(key: &Key) -> wire::ServiceKey {
    wire::ServiceKey { namespace: key.0.clone(), name: key.1.clone() }
}

fn slice_key(slice: &EndpointSlice) -> Key {
    let metadata = &slice.metadata;
    (metadata.namespace.clone().unwrap_or_default(), metadata.name.clone().unwrap_or_default())
}

fn service_to_wire(service: &Service) -> wire::Service {
    let spec = service.spec.clone().unwrap_or_default();
    let single = spec.cluster_ip.clone().into_iter();
    let ips = spec.cluster_ips.clone().unwrap_or_else(|| single.collect());
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let ingress = balancer.into_iter().flat_map(|balancer| balancer.ingress.iter().flatten());
    // Behind a balancer with the mode Proxy, connections arrive for other addresses.
    let balanced = ingress.filter(|ingress| ingress.ip_mode.as_deref() != Some("Proxy"));
    let text = |value: Option<String>, default: &str| value.unwrap_or_else(|| default.into());
    let port = |port: k8s_openapi::api::core::v1::ServicePort| wire::ServicePort {
        name: port.name.unwrap_or_default(),
        protocol: text(port.protocol, "TCP"),
        port: port.port as u32,
        node_port: port.node_port.unwrap_or(0) as u32,
        app_protocol: port.app_protocol.unwrap_or_default(),
    };
    let client_ip = spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref());
    let (canary, canary_percent) = canary_of(service).unwrap_or_default();
    wire::Service {
        key: Some(service_key(&key_of(service))),
        r#type: text(spec.type_, "ClusterIP"),
        cluster_ips: ips.into_iter().filter(|ip| !ip.is_empty() && ip != "None").collect(),
        external_name: spec.external_name.unwrap_or_default(),
        session_affinity_seconds: client_ip.and_then(|config| config.timeout_seconds).unwrap_or(10_800),
        session_affinity: text(spec.session_affinity, "None"),
        publish_not_ready_addresses: spec.publish_not_ready_addresses.unwrap_or(false),
        internal_traffic_policy: text(spec.internal_traffic_policy, "Cluster"),
        external_traffic_policy: text(spec.external_traffic_policy, "Cluster"),
        load_balancer_ips: balanced.filter_map(|ingress| ingress.ip.clone()).collect(),
        load_balancer_source_ranges: spec.load_balancer_source_ranges.unwrap_or_default(),
        external_ips: spec.external_ips.unwrap_or_default(),
        health_check_node_port: spec.health_check_node_port.unwrap_or(0) as u32,
        ports: spec.ports.into_iter().flatten().map(port).collect(),
        is_published: false,
        canary,
        canary_percent,
        host_addresses: Vec::new(),
    }
}

/// The name and the share of the canary, for the Service of an application that has one.
fn canary_of(service: &Service) -> Option<(String, u32)> {
    let percent = canary_share::percent(service)?.unsigned_abs();
    Some((ApplicationName::of(&service.metadata)?.name_of(Track::Canary), percent))
}

/// `None` for a slice that belongs to no Service.
fn slice_to_wire(slice: &EndpointSlice) -> Option<wire::EndpointSlice> {
    let labels = slice.metadata.labels.as_ref()?;
    let service = labels.get(SERVICE_NAME_LABEL)?;
    let key = slice_key(slice);
    let ports = slice.ports.iter().flatten().map(|port| wire::EndpointPort {
        name: port.name.clone().unwrap_or_default(),
        protocol: port.protocol.clone().unwrap_or_else(|| "TCP".into()),
        // The API accepts any number. One that is out of range must not wrap around to another port.
        port: port.port.and_then(|number| u16::try_from(number).ok()).unwrap_or(0).into(),
    });
    let endpoints = slice.endpoints.iter().flatten().map(|endpoint| {
        let conditions = endpoint.conditions.clone().unwrap_or_default();
        let target = endpoint.target_ref.clone().unwrap_or_default();
        let ready = conditions.ready.unwrap_or(true);
        wire::Endpoint {
            addresses: endpoint.addresses.clone(),
            ready,
            serving: conditions.serving.unwrap_or(ready),
            terminating: conditions.terminating.unwrap_or(false),
            hostname: endpoint.hostname.clone().unwrap_or_default(),
            node_name: endpoint.node_name.clone().unwrap_or_default(),
            pod_namespace: target.namespace.unwrap_or_default(),
            pod_name: target.name.unwrap_or_default(),
            pod_uid: target.uid.unwrap_or_default(),
        }
    });
    let requests = labels.get(http_server::REQUESTS);
    Some(wire::EndpointSlice {
        service: Some(wire::ServiceKey { namespace: key.0.clone(), name: service.clone() }),
        key: Some(wire::SliceKey { namespace: key.0, name: key.1 }),
        ports: ports.collect(),
        endpoints: endpoints.collect(),
        wakes_up: labels.contains_key(WAKES_UP) || requests.is_some_and(|value| value == http_server::HOLD),
        counts_requests: labels.contains_key(COUNTS_REQUESTS) || requests.is_some(),
        records_requests: requests.is_some(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_headless_service_has_no_addresses_and_defaults_are_filled_in() {
        let service: Service = serde_json::from_value(json!({
            "metadata": { "namespace": "shop", "name": "db" },
            "spec": { "clusterIP": "None", "clusterIPs": ["None"], "ports": [{ "port": 5432 }] }
        }))
        .unwrap();
        let converted = service_to_wire(&service);
        assert!(converted.cluster_ips.is_empty());
        assert_eq!(converted.r#type, "ClusterIP");
        assert_eq!(converted.ports[0].protocol, "TCP");
    }

    #[test]
    fn a_service_that_fits_into_no_message_is_removed_from_the_data_plane() {
        let key = service_key(&("shop".to_owned(), "db".to_owned()));
        let replacement = |bytes: usize| {
            let service = wire::Service {
                key: Some(key.clone()),
                external_name: "a".repeat(bytes),
                ..Default::default()
            };
            deletion_if_oversized(&Update::UpsertService(service)).map(|(deletion, _)| deletion)
        };
        assert_eq!(replacement(3 << 20), None);
        assert_eq!(replacement(4 << 20), Some(Update::DeleteService(key.clone())));
    }

    #[test]
    fn an_endpoint_without_conditions_is_ready() {
        let slice: EndpointSlice = serde_json::from_value(json!({
            "metadata": { "namespace": "shop", "name": "back-x", "labels": { "kubernetes.io/service-name": "back" } },
            "addressType": "IPv4", "ports": [{ "port": 8080 }, { "name": "odd", "port": 65558 }],
            "endpoints": [{ "addresses": ["127.5.0.2"] }, { "addresses": ["127.5.0.3"], "conditions": { "ready": false, "serving": true, "terminating": true } }]
        }))
        .unwrap();
        let converted = slice_to_wire(&slice).unwrap();
        assert_eq!((converted.ports[0].port, converted.ports[1].port), (8080, 0));
        assert_eq!(converted.service.unwrap().name, "back");
        assert!(converted.endpoints[0].ready && converted.endpoints[0].serving);
        assert!(!converted.endpoints[1].ready && converted.endpoints[1].terminating);
    }

    #[test]
    fn an_endpoint_slice_without_service_label_is_ignored() {
        let slice: EndpointSlice = serde_json::from_value(
            json!({ "metadata": { "name": "x" }, "addressType": "IPv4", "endpoints": [] }),
        )
        .unwrap();
        assert!(slice_to_wire(&slice).is_none());
    }
}
