//! Sends the table of routes, and the certificates that it names, to the runtime's gateways.
//!
//! Most clusters have neither a Gateway nor an Ingress, so all other kinds are only watched once there is one.
//!
//! While there is no agent, the gateways keep their last table. So a new agent sends nothing before it has all objects
//! that affect the table.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, pending},
    stream::{BoxStream, SelectAll},
};
use k8s_openapi::{
    api::{
        core::v1::{ConfigMap, Namespace, Secret, Service},
        networking::v1::{Ingress, IngressClass},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::{api::ApiResource, runtime::watcher};
use naru_protocol::{
    MAX_UPDATE_BYTES,
    dataplane::{self as wire, routes_request::Update},
};
use naru_routing::{
    Budgets, Cluster, GATEWAY_GROUP, ObjectKey, Objects, Part, Passwords, PasswordsError, Routing,
    entrance::is_acme_secret,
};
use serde::de::DeserializeOwned;
use tokio::{sync::mpsc, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{
    NetworkState,
    acme_certificates::{AcmeCertificates, certificate_of, secret_key},
    port_events::PortEvents,
    single_objects::{SingleObjects, apply_event},
    used_services::{Lookups, UsedServices, users},
};
use crate::{
    cluster::{self, Kind, KubeClient, WatchEvent},
    node::NodeContext,
    runtime::RuntimeResult,
};

const RECONNECT_AFTER: Duration = Duration::from_millis(200);
/// The time for which updates may wait for a watch before that counts as a failure of the feed.
const WATCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of queued updates. While the queue is full, no watch events are read.
const MAX_QUEUED_UPDATES: usize = 256;
/// The maximum number of pending events applied in one batch. The table is rebuilt once per batch.
const MAX_EVENTS_PER_UPDATE: usize = 256;
/// After a computation, changes are collected for this many times as long as it took. So a burst leaves CPU time to others.
const REST_FACTOR: u32 = 3;
const MAX_REST: Duration = Duration::from_millis(500);
/// The maximum number of watched Secrets with certificates. Each watch is a long-running request, and the API server
/// serves at most 1000 concurrent requests per connection.
const MAX_SECRETS: usize = 800;
/// The maximum number of watched ConfigMaps with CA certificates, on the same connection.
const MAX_CONFIG_MAPS: usize = 100;
/// Likewise, for Secrets with passwords.
const MAX_PASSWORD_SECRETS: usize = 100;

/// All objects of a kind.
type Listed<T> = cluster::Listed<ObjectKey, Arc<T>>;
/// Applies an event of a watch.
type ApplyEvent = Box<dyn FnOnce(&mut RouteObjects) -> Change + Send>;

/// The parts of the routing table that a watch event may have changed.
enum Change {
    Nothing,
    /// Only this HTTPRoute's entry.
    HttpRoute(ObjectKey),
    Anything,
}

/// The changes that the table does not have yet.
#[derive(Default)]
struct PendingChanges {
    http_routes: BTreeSet<ObjectKey>,
    /// Whether any Service has changed. Most are not in the table.
    has_services: bool,
    is_anything: bool,
}

impl PendingChanges {
    fn add(&mut self, change: Change) {
        match change {
            Change::Nothing => (),
            Change::HttpRoute(key) => _ = self.http_routes.insert(key),
            Change::Anything => self.is_anything = true,
        }
    }

    fn is_empty(&self) -> bool {
        !self.is_anything && !self.has_services && self.http_routes.is_empty()
    }
}

pub struct GatewayFeed {
    context: Arc<NodeContext>,
    network: Arc<NetworkState>,
    client: KubeClient,
    /// The client for watching individual Secrets and ConfigMaps. Users control the number of these watches, so they
    /// have their own connection and cannot block other requests, such as Lease renewals.
    single_object_client: KubeClient,
    objects: RouteObjects,
    certificates: SingleObjects<Secret, wire::Certificate>,
    acme_certificates: AcmeCertificates,
    /// The CA certificates for verifying backends and clients, in PEM.
    ca_certs: SingleObjects<ConfigMap, String>,
    passwords: SingleObjects<Secret, Passwords>,
    /// The routing table as last sent to the runtime.
    parts: BTreeMap<String, Part>,
    /// An upper bound of the used budgets: earlier versions of HTTPRoutes count until all routes are recomputed.
    budgets: Budgets,
    /// The HTTPRoutes that claimed host names when all routes were last computed.
    claiming_routes: BTreeSet<ObjectKey>,
    used_services: UsedServices,
    runtime: RuntimeStream,
    port_events: PortEvents,
}

/// The stream of route updates to the runtime.
#[derive(Default)]
struct RuntimeStream {
    /// `None` while the runtime is unreachable. Updates are dropped then, as a new stream starts with the full state.
    sender: Option<mpsc::Sender<wire::RoutesRequest>>,
    /// Whether a sync has been sent after the last update, so that the gateways apply all of them.
    is_synced: bool,
}

impl RuntimeStream {
    async fn send(&mut self, update: Update) {
        self.is_synced = matches!(update, Update::Synced(_));
        if let Some(sender) = &self.sender {
            // A broken stream is noticed by its end.
            let _ = sender.send(wire::RoutesRequest { update: Some(update) }).await;
        }
    }

    async fn upsert(&mut self, name: &str, part: &Part) {
        for piece in pieces(name, part) {
            self.send(Update::Upsert(piece)).await;
        }
    }
}

/// The objects that determine the routes.
#[derive(Default)]
struct RouteObjects {
    gateways: Listed<naru_routing::Gateway>,
    ingresses: Listed<Ingress>,
    gateway_classes: Listed<naru_routing::GatewayClass>,
    listener_sets: Listed<naru_routing::ListenerSet>,
    http_routes: Listed<naru_routing::HttpRoute>,
    grpc_routes: Listed<naru_routing::GrpcRoute>,
    tls_routes: Listed<naru_routing::TlsRoute>,
    tcp_routes: Listed<naru_routing::TcpRoute>,
    udp_routes: Listed<naru_routing::UdpRoute>,
    reference_grants: Listed<naru_routing::ReferenceGrant>,
    backend_tls_policies: Listed<naru_routing::BackendTlsPolicy>,
    ingress_classes: Listed<IngressClass>,
    namespaces: Listed<Namespace>,
}

impl GatewayFeed {
    pub fn new(
        context: Arc<NodeContext>,
        network: Arc<NetworkState>,
        client: KubeClient,
        single_object_client: KubeClient,
    ) -> Self {
        Self {
            context,
            network,
            client,
            single_object_client,
            objects: RouteObjects::default(),
            certificates: SingleObjects::new("Secrets", MAX_SECRETS, certificate_of),
            acme_certificates: AcmeCertificates::default(),
            ca_certs: SingleObjects::new("ConfigMaps", MAX_CONFIG_MAPS, ca_certs_of),
            passwords: SingleObjects::new("Secrets with passwords", MAX_PASSWORD_SECRETS, |_, secret| {
                Passwords::from_secret(&secret).ok()
            }),
            parts: BTreeMap::new(),
            budgets: Budgets::default(),
            claiming_routes: BTreeSet::new(),
            used_services: UsedServices::default(),
            runtime: RuntimeStream::default(),
            port_events: PortEvents::default(),
        }
    }

    pub async fn run(mut self, shutdown: CancellationToken) {
        // The node port of a gateway is that of its Service. Without the Services, the first table would have no ports, and the
        // runtime would close those that it has from an earlier agent.
        if shutdown.run_until_cancelled(self.network.services.wait_synced()).await.is_none() {
            return;
        }
        let mut service_changes = self.network.services.changes();
        let mut unavailable_ports = self.network.unavailable_ports.subscribe();
        unavailable_ports.mark_changed();
        let mut events = self.watch_gateways().ready_chunks(MAX_EVENTS_PER_UPDATE);
        let mut watches_all = false;
        let mut connection: BoxFuture<'static, RuntimeResult<()>> = pending().boxed();
        let mut connect_at = Some(Instant::now());
        let mut overdue_at: Option<Instant> = None;
        let (mut changes, mut update_at) = (PendingChanges::default(), Instant::now());
        loop {
            let is_waiting =
                !self.objects.are_complete() || self.runtime.sender.is_some() && !self.runtime.is_synced;
            if !is_waiting && self.runtime.sender.is_some() && changes.is_empty() {
                let stopped = self.objects.has_gateways().then(|| self.objects.stopped_tenants());
                self.context.unrouted_tenants.send_replace(stopped);
            }
            overdue_at = is_waiting.then(|| overdue_at.unwrap_or_else(|| Instant::now() + WATCH_TIMEOUT));
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep_until(overdue_at.unwrap_or_else(Instant::now)), if overdue_at.is_some() => {
                    self.record_failure("the API server has not listed all routes and their certificates");
                    overdue_at = None;
                }
                Some(arrived) = events.next() => {
                    for apply in arrived {
                        changes.add(apply(&mut self.objects));
                    }
                    if !watches_all && self.objects.has_gateways() {
                        watches_all = true;
                        events.get_mut().extend(self.watch_other_kinds());
                    }
                }
                () = tokio::time::sleep_until(update_at), if !changes.is_empty() => {
                    let started = Instant::now();
                    self.apply(std::mem::take(&mut changes)).await;
                    update_at = Instant::now() + (started.elapsed() * REST_FACTOR).min(MAX_REST);
                }
                Ok(()) = service_changes.changed(), if self.objects.has_gateways() => changes.has_services = true,
                Ok(()) = unavailable_ports.changed() => self.report_ports(&self.objects.to_routing()),
                Some(secret) = self.certificates.changed() => {
                    let update = certificate_update(&secret, self.certificates.get(&secret));
                    self.runtime.send(update).await;
                    self.sync().await;
                }
                Some(secrets) = self.acme_certificates.changed() => {
                    for secret in secrets {
                        let update = certificate_update(&secret, self.acme_certificates.get(&secret));
                        self.runtime.send(update).await;
                    }
                    self.sync().await;
                }
                Some(_) = self.ca_certs.changed() => self.update().await,
                Some(_) = self.passwords.changed() => self.update().await,
                result = &mut connection => {
                    if let Err(error) = result {
                        self.record_failure(&error.message);
                    }
                    self.runtime = RuntimeStream::default();
                    connection = pending().boxed();
                    connect_at = Some(Instant::now() + RECONNECT_AFTER);
                }
                () = tokio::time::sleep_until(connect_at.unwrap_or_else(Instant::now)),
                    if connect_at.is_some() && self.objects.are_complete() =>
                {
                    // The first sync removes all that the table lacks.
                    self.apply(std::mem::take(&mut changes)).await;
                    let (sender, receiver) = mpsc::channel(MAX_QUEUED_UPDATES);
                    let runtime = self.context.runtime.clone();
                    connection = tokio::spawn(async move { runtime.update_routes(receiver).await })
                        .map(|result| result.unwrap_or(Ok(())))
                        .boxed();
                    connect_at = None;
                    self.runtime = RuntimeStream { sender: Some(sender), is_synced: false };
                    self.send_all().await;
                }
            }
        }
    }

    fn record_failure(&self, error: &str) {
        self.context.stale_feeds.record_failure("routes", error, Instant::now());
    }

    fn watch_gateways(&self) -> SelectAll<BoxStream<'static, ApplyEvent>> {
        futures::stream::select_all([
            self.watch("Gateway", "gateways", |objects| &mut objects.gateways),
            self.watch_builtin(|objects| &mut objects.ingresses),
        ])
    }

    /// Watches the kinds that are needed only once a Gateway or an Ingress exists.
    fn watch_other_kinds(&self) -> Vec<BoxStream<'static, ApplyEvent>> {
        vec![
            self.watch_builtin(|objects| &mut objects.ingress_classes),
            self.watch_builtin(|objects| &mut objects.namespaces),
            self.watch("GatewayClass", "gatewayclasses", |objects| &mut objects.gateway_classes),
            self.watch("ListenerSet", "listenersets", |objects| &mut objects.listener_sets),
            self.watch_http_routes(),
            self.watch("GRPCRoute", "grpcroutes", |objects| &mut objects.grpc_routes),
            self.watch("TLSRoute", "tlsroutes", |objects| &mut objects.tls_routes),
            self.watch("TCPRoute", "tcproutes", |objects| &mut objects.tcp_routes),
            self.watch("UDPRoute", "udproutes", |objects| &mut objects.udp_routes),
            self.watch("ReferenceGrant", "referencegrants", |objects| &mut objects.reference_grants),
            self.watch("BackendTLSPolicy", "backendtlspolicies", |objects| &mut objects.backend_tls_policies),
        ]
    }

    /// Watches a kind that is part of Kubernetes.
    fn watch_builtin<K: Kind + PartialEq + Send + 'static>(
        &self,
        list: fn(&mut RouteObjects) -> &mut Listed<K>,
    ) -> BoxStream<'static, ApplyEvent> {
        let entry = |object: K| (key_of(object.meta()), object);
        apply_events(self.client.watch(config()), list, entry, |_| Change::Anything)
    }

    /// Watches a kind of the Gateway API.
    fn watch<S, T>(
        &self,
        kind: &str,
        plural: &str,
        list: fn(&mut RouteObjects) -> &mut Listed<naru_routing::Object<S, T>>,
    ) -> BoxStream<'static, ApplyEvent>
    where
        naru_routing::Object<S, T>: DeserializeOwned + PartialEq + Send + 'static,
        T: Default,
    {
        self.watch_custom(kind, plural, list, |_| Change::Anything)
    }

    /// Watches HTTPRoutes. They are the most numerous kind, and other parts of the table depend only on those that claim host names.
    fn watch_http_routes(&self) -> BoxStream<'static, ApplyEvent> {
        self.watch_custom("HTTPRoute", "httproutes", |objects| &mut objects.http_routes, Change::HttpRoute)
    }

    fn watch_custom<S, T>(
        &self,
        kind: &str,
        plural: &str,
        list: fn(&mut RouteObjects) -> &mut Listed<naru_routing::Object<S, T>>,
        change: fn(ObjectKey) -> Change,
    ) -> BoxStream<'static, ApplyEvent>
    where
        naru_routing::Object<S, T>: DeserializeOwned + PartialEq + Send + 'static,
        T: Default,
    {
        let resource = ApiResource {
            group: GATEWAY_GROUP.to_owned(),
            version: "v1".to_owned(),
            api_version: format!("{GATEWAY_GROUP}/v1"),
            kind: kind.to_owned(),
            plural: plural.to_owned(),
        };
        // A status decides nothing, and changes after each change of a route.
        let entry = |object: naru_routing::Object<S, T>| {
            (object.key(), naru_routing::Object { status: T::default(), ..object })
        };
        apply_events(self.client.watch_custom(&resource, config()), list, entry, change)
    }

    async fn apply(&mut self, mut changes: PendingChanges) {
        if changes.has_services && !changes.is_anything {
            let outdated = self.used_services.take_outdated(&self.network.services);
            changes.http_routes.extend(outdated.http_routes);
            match self.dependent_http_routes(&outdated.services) {
                Some(routes) => changes.http_routes.extend(routes),
                None => changes.is_anything = true,
            }
        }
        if changes.is_anything {
            self.update().await;
        } else if !changes.http_routes.is_empty() {
            self.update_http_routes(&changes.http_routes).await;
        }
    }

    /// The HTTPRoutes that depend on these Services. `None` if other parts of the table do, too.
    fn dependent_http_routes(&self, services: &BTreeSet<ObjectKey>) -> Option<BTreeSet<ObjectKey>> {
        if services.is_empty() {
            return Some(BTreeSet::new());
        }
        let routes = users(services, self.objects.http_routes.objects().values());
        if !self.claiming_routes.is_disjoint(&routes) {
            return None;
        }
        let (_, lookups) = self.routing(&self.objects.with_http_routes(&self.claiming_routes));
        (!services.iter().any(|service| lookups.contains_key(service))).then_some(routes)
    }

    /// Recomputes all routes, and sends the differences.
    async fn update(&mut self) {
        if !self.objects.are_complete() {
            return;
        }
        let objects = self.objects.to_routing();
        self.report_ports(&objects); // There may be a new Ingress.
        let client = &self.single_object_client;
        let config_maps = naru_routing::ca_config_maps(&objects);
        self.ca_certs.follow(config_maps, |key| client.watch_one(&key.namespace, &key.name));
        self.passwords.follow(naru_routing::password_secrets(&objects), |key| {
            client.watch_one(&key.namespace, &key.name)
        });
        let (Routing { table, budgets, .. }, lookups) = self.routing(&objects);
        self.used_services = UsedServices::new(lookups);
        self.budgets = budgets;
        self.claiming_routes = naru_routing::claiming_http_routes(&objects);
        let (ordered, secrets): (BTreeSet<_>, BTreeSet<_>) =
            table.secrets().into_iter().cloned().partition(is_acme_secret);
        if !ordered.is_empty() {
            self.acme_certificates.follow(&self.client);
        }
        let unused = self.certificates.follow(secrets, |key| client.watch_one(&key.namespace, &key.name));
        for secret in unused {
            self.runtime.send(Update::DeleteCertificate(secret_key(&secret))).await;
        }
        let old = std::mem::replace(&mut self.parts, table.parts);
        for name in old.keys().filter(|name| !self.parts.contains_key(*name)) {
            self.runtime.send(Update::Delete(name.clone())).await;
        }
        for (name, part) in self.parts.iter().filter(|(name, part)| old.get(*name) != Some(part)) {
            self.runtime.upsert(name, part).await;
        }
        self.sync().await;
    }

    /// Recomputes these routes, and sends the differences.
    async fn update_http_routes(&mut self, changed: &BTreeSet<ObjectKey>) {
        if !self.objects.are_complete() {
            return;
        }
        let objects = Objects {
            grpc_routes: Vec::new(),
            tls_routes: Vec::new(),
            tcp_routes: Vec::new(),
            udp_routes: Vec::new(),
            ingresses: Vec::new(),
            ..self.objects.with_http_routes(changed)
        };
        if !self.claiming_routes.is_disjoint(changed)
            || !naru_routing::claiming_http_routes(&objects).is_empty()
            || !naru_routing::password_secrets(&objects).is_empty()
        {
            return self.update().await;
        }
        let (Routing { mut table, budgets, .. }, lookups) = self.routing(&objects);
        self.used_services.add(lookups, changed);
        self.budgets.add(budgets);
        // Beyond its budget, the routes of a namespace depend on each other.
        if changed.iter().any(|key| self.budgets.is_exceeded(&key.namespace)) || self.used_services.is_full()
        {
            return self.update().await;
        }
        if table.secrets().into_iter().any(is_acme_secret) {
            self.acme_certificates.follow(&self.client);
        }
        for key in changed {
            let name = naru_routing::part_name("HTTPRoute", key);
            match table.parts.remove(&name) {
                Some(part) if self.parts.get(&name) == Some(&part) => (),
                Some(part) => {
                    self.runtime.upsert(&name, &part).await;
                    self.parts.insert(name, part);
                }
                None if self.parts.remove(&name).is_some() => self.runtime.send(Update::Delete(name)).await,
                None => (),
            }
        }
        self.sync().await;
    }

    fn report_ports(&mut self, objects: &Objects) {
        let ports = self.network.unavailable_ports.borrow();
        self.port_events.report(&ports, &self.network.services, objects, &self.context.events);
    }

    fn routing(&self, objects: &Objects) -> (Routing, Lookups) {
        let cluster = WatchedCluster {
            objects: &self.objects,
            ca_certs: &self.ca_certs,
            passwords: &self.passwords,
            network: &self.network,
            lookups: RefCell::default(),
        };
        let routing = naru_routing::route(objects, &cluster);
        (routing, cluster.lookups.into_inner())
    }

    /// Sends the full state at the start of a new stream.
    async fn send_all(&mut self) {
        let certificates: Vec<_> =
            self.certificates.values().chain(self.acme_certificates.values()).cloned().collect();
        for certificate in certificates {
            self.runtime.send(Update::Certificate(certificate)).await;
        }
        for (name, part) in &self.parts {
            self.runtime.upsert(name, part).await;
        }
        self.sync().await;
    }

    /// Lets the gateways apply the last updates, once all certificates and CAs are known. Until then, they keep their
    /// last table.
    async fn sync(&mut self) {
        if !self.runtime.is_synced
            && self.certificates.is_complete()
            && self.acme_certificates.is_complete()
            && self.ca_certs.is_complete()
            && self.passwords.is_complete()
        {
            self.runtime.send(Update::Synced(wire::Synced { id: 0 })).await;
        }
    }
}

/// Turns watch events into updates of `list`. `entry` extracts an object's key and relevant fields; `change` says which
/// part of the routing table an event for one object affects.
fn apply_events<K: PartialEq + Send + 'static>(
    events: BoxStream<'static, WatchEvent<K>>,
    list: fn(&mut RouteObjects) -> &mut Listed<K>,
    entry: fn(K) -> (ObjectKey, K),
    change: fn(ObjectKey) -> Change,
) -> BoxStream<'static, ApplyEvent> {
    let to_change = move |event: WatchEvent<K>| -> ApplyEvent {
        Box::new(move |objects| {
            let is_single = matches!(event, Ok(watcher::Event::Apply(_) | watcher::Event::Delete(_)));
            let mut single = None;
            // 404: the cluster does not serve this kind.
            let is_changed = apply_event(list(objects), event, &[404], |object| {
                let (key, object) = entry(object);
                single = is_single.then(|| key.clone());
                (key, Some(Arc::new(object)))
            });
            match single {
                _ if !is_changed => Change::Nothing,
                Some(key) => change(key),
                None => Change::Anything,
            }
        })
    };
    events.map(to_change).boxed()
}

impl RouteObjects {
    /// Whether there is a Gateway or an Ingress. Without them, the other objects do not matter.
    fn has_gateways(&self) -> bool {
        !self.gateways.objects().is_empty() || !self.ingresses.objects().is_empty()
    }

    /// Whether all required watches have completed their initial list.
    fn are_complete(&self) -> bool {
        let others = [
            self.gateway_classes.is_complete(),
            self.listener_sets.is_complete(),
            self.http_routes.is_complete(),
            self.grpc_routes.is_complete(),
            self.tls_routes.is_complete(),
            self.tcp_routes.is_complete(),
            self.udp_routes.is_complete(),
            self.reference_grants.is_complete(),
            self.backend_tls_policies.is_complete(),
            self.ingress_classes.is_complete(),
            self.namespaces.is_complete(),
        ];
        self.gateways.is_complete()
            && self.ingresses.is_complete()
            && (!self.has_gateways() || others.iter().all(|is_complete| *is_complete))
    }

    /// The tenants that are suspended or being deleted. Even without pods, their routes could redirect.
    fn stopped_tenants(&self) -> BTreeSet<String> {
        let stopped = self.namespaces.objects().iter().filter(|(_, namespace)| {
            let metadata = &namespace.metadata;
            naru_model::tenant::is_stopped(metadata.labels.as_ref(), metadata.deletion_timestamp.is_some())
        });
        stopped.map(|(key, _)| key.name.clone()).collect()
    }

    fn to_routing(&self) -> Objects {
        let stopped = self.stopped_tenants();
        Objects {
            http_routes: to_vec(&self.http_routes, &stopped),
            ..self.with_http_routes(&BTreeSet::new())
        }
    }

    /// These HTTPRoutes, and all objects of the other kinds.
    fn with_http_routes(&self, keys: &BTreeSet<ObjectKey>) -> Objects {
        let (known, stopped) = (self.http_routes.objects(), self.stopped_tenants());
        let keys = keys.iter().filter(|key| !stopped.contains(&key.namespace));
        Objects {
            gateway_classes: to_vec(&self.gateway_classes, &stopped),
            gateways: to_vec(&self.gateways, &stopped),
            listener_sets: to_vec(&self.listener_sets, &stopped),
            http_routes: keys.filter_map(|key| known.get(key).cloned()).collect(),
            grpc_routes: to_vec(&self.grpc_routes, &stopped),
            tls_routes: to_vec(&self.tls_routes, &stopped),
            tcp_routes: to_vec(&self.tcp_routes, &stopped),
            udp_routes: to_vec(&self.udp_routes, &stopped),
            reference_grants: to_vec(&self.reference_grants, &stopped),
            backend_tls_policies: to_vec(&self.backend_tls_policies, &stopped),
            ingress_classes: to_vec(&self.ingress_classes, &stopped),
            ingresses: to_vec(&self.ingresses, &stopped),
            namespaces: to_vec(&self.namespaces, &stopped),
        }
    }
}

/// The objects outside the `excluded` namespaces.
fn to_vec<T>(list: &Listed<T>, excluded: &BTreeSet<String>) -> Vec<Arc<T>> {
    let included = list.objects().iter().filter(|(key, _)| !excluded.contains(&key.namespace));
    included.map(|(_, object)| object.clone()).collect()
}

/// The cluster's objects, as the agent watches them.
struct WatchedCluster<'a> {
    objects: &'a RouteObjects,
    ca_certs: &'a SingleObjects<ConfigMap, String>,
    passwords: &'a SingleObjects<Secret, Passwords>,
    network: &'a NetworkState,
    lookups: RefCell<Lookups>,
}

impl Cluster for WatchedCluster<'_> {
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        let mut lookups = self.lookups.borrow_mut();
        let lookup = lookups.entry(ObjectKey::new(namespace, name));
        lookup.or_insert_with(|| self.network.services.get(namespace, name)).clone()
    }

    fn namespace_labels(&self, name: &str) -> BTreeMap<String, String> {
        let namespace = self.objects.namespaces.objects().get(&ObjectKey::new("", name));
        namespace.and_then(|namespace| namespace.metadata.labels.clone()).unwrap_or_default()
    }

    /// Certificates are checked by the runtime, which ignores those that it cannot use.
    fn certificate_problem(&self, _: &ObjectKey) -> Option<String> {
        None
    }

    fn ca_certs(&self, config_map: &ObjectKey) -> Option<String> {
        self.ca_certs.get(config_map).cloned()
    }

    /// The control plane reports the reason.
    fn passwords(&self, secret: &ObjectKey) -> Result<Passwords, PasswordsError> {
        self.passwords.get(secret).cloned().ok_or(PasswordsError::NoSecret)
    }
}

fn config() -> watcher::Config {
    watcher::Config::default().page_size(2000)
}

fn key_of(metadata: &ObjectMeta) -> ObjectKey {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    ObjectKey { namespace: text(&metadata.namespace), name: text(&metadata.name) }
}

fn certificate_update(secret: &ObjectKey, certificate: Option<&wire::Certificate>) -> Update {
    certificate.cloned().map_or_else(|| Update::DeleteCertificate(secret_key(secret)), Update::Certificate)
}

fn ca_certs_of(_: &ObjectKey, config_map: ConfigMap) -> Option<String> {
    config_map.data?.remove("ca.crt")
}

/// Splits an entry into pieces that fit into a message.
fn pieces(name: &str, part: &Part) -> Vec<wire::RoutingPart> {
    let json = serde_json::to_vec(part).expect("a part has only text keys");
    let count = json.len().div_ceil(MAX_UPDATE_BYTES);
    let piece = |(index, json): (usize, &[u8])| wire::RoutingPart {
        name: name.to_owned(),
        json: json.to_vec(),
        has_more: index + 1 < count,
    };
    json.chunks(MAX_UPDATE_BYTES).enumerate().map(piece).collect()
}
