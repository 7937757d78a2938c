//! One member of the control plane: starts store, API server, controllers and scheduler, and shuts them down.
//!
//! The first start and a restart take the same path: open what exists, create what is missing, serve.

mod alerts; // The webhook for failures.
mod api_level; // Tells the other members that this one is upgraded.
mod bootstrap;
mod built_in_images; // The programs of controllers.
mod certificates; // Renews the control plane's certificates.
mod clocks; // The history of the members' clocks.
mod endpoint; // The address at which pods reach this member.
mod guest_data; // The guests' stores, for controllers.
mod history_events; // Events about lost restore points.
mod image_copies; // The content of images on all members.
mod leading; // The leader's tasks.
mod member_events; // Events about lost members.
mod members; // Connections to other members.
mod metrics;
mod restart; // After damage to a store.
mod serve;
mod snapshots; // Scheduled snapshots.
mod stores;
mod tls;

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use naru_access::{
    audit::{Audit, AuditSettings, OpenAuditError},
    auth::{
        AuthenticationConfigError, AuthenticationSettings, Authenticator, AuthorizationConfigError,
        Authorizer, TokenIssuer,
        pki::{Pki, PkiError},
    },
};
use naru_apimachinery::ApiClient;
pub use naru_apiserver::api::members::{Candidate, NETWORK_FILE, Welcome};
use naru_apiserver::{
    api::{
        ServerState,
        aggregation::{Aggregator, Follower, Metrics, RemoteNamespaces},
    },
    deployer::Deployer,
    fairness::Fairness,
    images::ImageLibrary,
    registry::Registry,
};
pub use naru_apiserver::{baseline_violations, images::damaged_blobs};
pub use naru_backup::{BackupSources, finish_restore};
use naru_controllers::ControllerSettings;
use naru_data::{Data, DataSettings, QueueMetrics};
use naru_files::durable::{self, Flush};
use naru_keyvalue::KeyValue;
use naru_kinds::CustomResources;
use naru_model::{ApiError, ClusterSettings, version::Build};
use naru_routing::{EXCLUSIVE_HOSTS, entrance::Entrance};
use naru_store::{EncryptionConfigError, Encryptor, MemberSettings, Store, StoreError};

use naru_tasks::Supervisor;
use tokio::net::TcpListener;

pub use alerts::{ClusterObjects, InvalidWebhookUrl, WebhookUrl};
use image_copies::OtherMembers;
use members::{
    DATA_FORWARDING_PROTOCOL, DATA_MEMBER_PROTOCOL, KEY_VALUE_MEMBER_PROTOCOL, MemberTransport,
    ProtocolTransport,
};
use metrics::MemberCollector;
pub use naru_controllers::DefaultGatewayPort;
use snapshots::ScheduledSnapshots;
pub use snapshots::{NewestSnapshot, SnapshotDestination, SnapshotPlace, SnapshotSchedule};

/// The marker file in the data directory that records that there has been another member.
const HAS_OTHERS: &str = "has-others";

/// Whether the member in `data_dir` has ever had peers.
pub fn has_others(data_dir: &std::path::Path) -> bool {
    data_dir.join(HAS_OTHERS).exists()
}

/// Removes the record that the member in `data_dir` has had peers.
pub fn forget_others(data_dir: &std::path::Path) -> io::Result<()> {
    match std::fs::remove_file(data_dir.join(HAS_OTHERS)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => durable::flush_dir(data_dir),
    }
}

/// The settings of one control plane member.
#[derive(Debug, Clone)]
pub struct PlaneSettings {
    /// The member's name, unique in the cluster.
    pub name: String,
    /// The address for clients and members on other hosts, if it is not that of `listen`.
    pub advertised: Option<IpAddr>,
    /// An address of this host that pods reach. It is the API's endpoint if the member has none for other hosts.
    pub local_address: std::net::Ipv4Addr,
    /// The directory of store, certificates and images; created if missing.
    pub data_dir: PathBuf,
    /// The files that a cluster snapshot includes beside the objects and images.
    pub backup: BackupSources,
    /// `None` if this member saves no snapshots by itself.
    pub snapshots: Option<SnapshotSchedule>,
    /// Further host names and IP addresses for the serving certificate.
    pub tls_sans: Vec<String>,
    /// The file for the administrator's kubeconfig. It is written at start, and when the certificate in it is
    /// renewed.
    pub admin_kubeconfig: PathBuf,
    /// The file for the kubeconfig with which a node on this host requests its own certificate. It is written likewise.
    pub bootstrap_kubeconfig: PathBuf,
    /// The address for HTTPS; port 0 picks a free one.
    pub listen: SocketAddr,
    pub cluster: ClusterSettings,
    pub authentication: AuthenticationSettings,
    /// A file with an `AuthorizationConfiguration`; without one, the RBAC and Node authorizers are used.
    pub authorization: Option<PathBuf>,
    /// The cluster CIDRs from which each node's pod CIDR is allocated.
    pub pod_cidrs: Vec<ipnet::Ipv4Net>,
    /// Prefix length of a node's pod range.
    pub node_cidr_prefix: u8,
    /// The addresses for Services of the type `LoadBalancer`.
    pub load_balancer_range: ipnet::Ipv4Net,
    /// The port of the default Gateway, if the cluster has only this host.
    pub default_gateway_port: Option<Arc<dyn DefaultGatewayPort>>,
    /// The maximum number of requests in flight.
    pub max_requests_inflight: u32,
    /// The size limit of the guests' key-value store, for all namespaces together.
    pub max_key_value_bytes: u64,
    /// The size limit of the guests' data store, for all namespaces together.
    pub max_data_bytes: u64,
    /// The directory of the data store, if it is not in `data_dir`.
    pub data_store_dir: Option<PathBuf>,
    /// Deadline of a request; watches and other long-running requests have none.
    pub request_timeout: Duration,
    /// The file with the keys for encryption at rest, if the store is encrypted.
    pub encryption: Option<PathBuf>,
    /// The audit policy and log, if requests are recorded.
    pub audit: Option<AuditSettings>,
    /// The flags of this process and their values, for `/flagz`.
    pub flags: BTreeMap<String, String>,
    /// Version and origin of this binary, for `/version`.
    pub build: Build,
    /// How long a node may go without a heartbeat before it is considered unreachable; `None` for Kubernetes' default.
    pub node_monitor_grace_period: Option<Duration>,
}

/// Why a member did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot use the data directory {path}: {source}")]
    DataDir { path: PathBuf, source: io::Error },
    #[error("cannot serve the API on {address}: {source}; choose another address with --listen")]
    Listen { address: SocketAddr, source: io::Error },
    #[error("the store does not start: {0}")]
    Store(#[from] StoreError),
    /// The other members refuse this one's name or address.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error(transparent)]
    Authentication(#[from] AuthenticationConfigError),
    #[error(transparent)]
    Authorization(#[from] AuthorizationConfigError),
    #[error(transparent)]
    Audit(#[from] OpenAuditError),
    #[error(transparent)]
    Encryption(#[from] EncryptionConfigError),
    #[error("TLS cannot be set up: {0}")]
    Tls(String),
    #[error("cannot write the first objects of the cluster: {0}")]
    Bootstrap(#[source] ApiError),
}

/// A running member of the control plane.
pub struct ControlPlane {
    address: SocketAddr,
    pki: Arc<Pki>,
    client: ApiClient,
    audit: Option<Arc<Audit>>,
    supervisor: Supervisor,
    /// For a restart.
    settings: PlaneSettings,
}

impl ControlPlane {
    /// Starts all tasks; the API is serving once this returns.
    pub fn start(settings: PlaneSettings) -> BoxFuture<'static, Result<Self, StartError>> {
        // Boxed, because an `async fn` is compiled again in each crate that awaits it.
        Box::pin(Self::start_despite_damage(settings))
    }

    /// `None` if a store has found damage meanwhile, which another start repairs.
    async fn start_tasks(
        settings: &PlaneSettings,
        transport: Arc<MemberTransport>,
    ) -> Result<Option<Self>, StartError> {
        let data_dir = &settings.data_dir;
        let audit = settings.audit.as_ref().map(Audit::open).transpose()?;
        let encryptor =
            settings.encryption.as_deref().map_or_else(|| Ok(Encryptor::default()), Encryptor::open)?;
        naru_files::data_dir::create(data_dir)
            .map_err(|source| StartError::DataDir { path: data_dir.clone(), source })?;
        // Opening the store takes its lock, so that a second process fails before it changes anything.
        let has_others = has_others(data_dir);
        let member = MemberSettings { name: settings.name.clone(), transport: transport.clone(), has_others };
        let store = Store::open_member(&data_dir.join("store"), encryptor, member).await?;
        let supervisor = Supervisor::default();
        match Self::start_on(store.clone(), settings, audit, transport, supervisor.clone()).await {
            Ok(plane) => Ok(Some(plane)),
            Err(error) => {
                store.close().await;
                if !store.heals_on_restart() {
                    return Err(error);
                }
                supervisor.stopped().await;
                // A task may have opened another group meanwhile.
                store.close().await;
                Ok(None)
            }
        }
    }

    async fn start_on(
        store: Store,
        settings: &PlaneSettings,
        audit: Option<Audit>,
        transport: Arc<MemberTransport>,
        supervisor: Supervisor,
    ) -> Result<Self, StartError> {
        // The store flushes its files, but not the name of its directory.
        durable::flush_dir(&settings.data_dir)
            .map_err(|source| StartError::DataDir { path: settings.data_dir.clone(), source })?;
        clocks::start(&settings.data_dir, &supervisor);
        let refused = |source| StartError::Listen { address: settings.listen, source };
        let listener = TcpListener::bind(settings.listen).await.map_err(refused)?;
        let address = listener.local_addr().map_err(refused)?;
        let pki_dir = settings.data_dir.join("pki");
        if store.members().len() > 1 || (has_others(&settings.data_dir) && pki_dir.exists()) {
            Pki::require_shared_keys(&pki_dir)?;
        }
        let pki = Arc::new(Pki::open(&pki_dir, &server_names(settings))?);
        let issuer = TokenIssuer::open(&pki_dir, &settings.cluster.domain)?;
        let issuer = Arc::new(issuer);
        let authenticator = Authenticator::new(&settings.authentication, issuer.clone())?;
        transport.use_certificates(&pki).map_err(StartError::Tls)?;
        let tls = Arc::new(tls::Tls::new(&pki).map_err(StartError::Tls)?);
        let speaking = |protocol: &'static [u8]| Arc::new(ProtocolTransport(transport.clone(), protocol));
        let key_value =
            KeyValue::new(store.clone(), speaking(KEY_VALUE_MEMBER_PROTOCOL), settings.max_key_value_bytes);
        let data_settings = DataSettings {
            replication: speaking(DATA_MEMBER_PROTOCOL),
            forwarding: speaking(DATA_FORWARDING_PROTOCOL),
            max_bytes: settings.max_data_bytes,
            dir: settings.data_store_dir.clone(),
        };
        let data = Data::new(store.clone(), data_settings);
        let stores = stores::Stores::new(store.clone(), key_value.clone(), data.clone(), &issuer);
        // Serve other members first: this member may need them to get the latest state.
        let own =
            settings.advertised.map_or_else(|| reachable(address), |ip| SocketAddr::new(ip, address.port()));
        let (endpoint, for_pods) = endpoint::choose(address, own, settings.local_address);
        let listeners = std::iter::once(listener).chain(for_pods).collect();
        let server = Arc::new(serve::Server::new(listeners, tls, stores));
        // If the start fails, this stops the tasks started so far.
        let unless_started = supervisor.shutdown().clone().drop_guard();
        let serving_all = server.clone();
        supervisor.keep("API server", move |shutdown| serving_all.clone().serve(shutdown));
        let (marker_store, marker) = (store.clone(), settings.data_dir.join(HAS_OTHERS));
        supervisor.keep_endless("record of other members", move || {
            record_others(marker_store.clone(), marker.clone())
        });
        // Started before the wait for a majority, whose absence it reports.
        let (member, name, dir) = (store.clone(), settings.name.clone(), settings.data_dir.clone());
        supervisor.keep_endless("alert without a leader", move || {
            alerts::report_missing_leader(member.clone(), name.clone(), dir.clone(), url(own))
        });
        tokio::try_join!(announce(&store, own), catch_up_unless_dismissed(&store))?;
        key_value.start(&supervisor).await?;
        data.start(&supervisor).await?;
        let others = Arc::new(OtherMembers {
            store: store.clone(),
            transport,
            own_name: settings.name.clone(),
            lost_images: parking_lot::Mutex::default(),
        });
        let images = ImageLibrary::open(&settings.data_dir.join("images"), store.clone()).await;
        let images = Arc::new(images.with_copies(others.clone()));
        let backup_peers = others.clone();

        let authorizer = Authorizer::new(store.clone()).configured_by(settings.authorization.as_deref());
        let authorizer = Arc::new(authorizer?);
        let mut kinds = naru_kinds::builtin();
        naru_apiserver::resource_metrics::add_kinds(&mut kinds);
        let registry = Registry::new(store.clone(), kinds, settings.cluster.clone(), authorizer.clone());
        let audit = audit.map(Arc::new);
        if let Some(audit) = &audit {
            registry.record_to(audit.clone());
        }
        let client = registry.client("system:apiserver");
        // If another member is the leader, it has written the bootstrap objects.
        let prepared = store.term();
        if prepared.is_some() {
            let ca_certs = bootstrap::CaCerts { clients: pki.ca(), proxy: &pki.proxy_ca };
            bootstrap::write(&client, &settings.cluster, &bootstrap::addresses(&store, endpoint), ca_certs)
                .await
                .map_err(StartError::Bootstrap)?;
        }
        let restored = settings.data_dir.join(naru_backup::RESTORED_MARKER);
        if restored.exists() {
            alerts::suspend_webhook(&client).await.map_err(StartError::Bootstrap)?;
            let marked = naru_apiserver::volumes::mark_restored(&store).await;
            marked.map_err(|error| StartError::Bootstrap(ApiError::Internal(error.to_string())))?;
            std::fs::remove_file(&restored)
                .and_then(|()| durable::flush_parent(&restored))
                .map_err(|source| StartError::DataDir { path: settings.data_dir.clone(), source })?;
        }
        // Load the roles that were just written: everything from here on is authorized by them.
        authorizer.rbac.refresh(&store.snapshot());

        let watched = store.clone();
        supervisor.rely_on("store", async move { watched.stopped().await });
        let cache = store.clone();
        supervisor.keep_endless("idle objects", move || {
            let cache = cache.clone();
            async move { cache.drop_idle_objects().await }
        });
        let encrypted = store.clone();
        supervisor.keep_endless("encryption at rest", move || {
            let encrypted = encrypted.clone();
            async move { encrypted.reencrypt_on_key_change().await }
        });
        let (library, sources) = (images.clone(), others.clone());
        supervisor
            .keep_endless("images of other members", move || sources.clone().copy_images(library.clone()));
        let library = images.clone();
        supervisor.keep_endless("verification of images", move || library.clone().keep_verified());
        let rbac = authorizer.rbac.clone();
        supervisor.keep("access rules", move |shutdown| {
            let (rbac, store) = (rbac.clone(), store.clone());
            async move { rbac.follow(&store, shutdown).await }
        });
        let (providers, deciders) = (authenticator.providers().clone(), authorizer.clone());
        supervisor.keep_endless("files about users", move || {
            let (providers, deciders) = (providers.clone(), deciders.clone());
            async move {
                tokio::join!(providers.follow(), deciders.follow_file());
                // Without such files both futures complete at once, but this task must keep running.
                std::future::pending::<()>().await;
            }
        });
        let mut serving = CustomResources::new(client.store().clone(), client.catalog().clone());
        serving.refresh();
        let aggregator = Arc::new(Aggregator::new(pki.proxy_client.clone()));
        let fairness = Arc::new(Fairness::new(settings.max_requests_inflight, &client.store().snapshot()));
        let mut exported = prometheus_client::registry::Registry::default();
        let member = MemberCollector {
            store: client.store().clone(),
            key_value: key_value.clone(),
            data: data.clone(),
            pki: pki.clone(),
        };
        let leader_metrics = metrics::register(&mut exported, member);
        let queue_metrics = QueueMetrics::register(&mut exported);
        let schedule = settings.snapshots.clone();
        let snapshots = schedule
            .map(|schedule| ScheduledSnapshots::new(schedule, &settings.name, pki.ca(), &mut exported));
        let state = ServerState::new(
            registry.clone(),
            authenticator,
            fairness.clone(),
            images.clone(),
            aggregator.clone(),
            &pki,
            supervisor.clone(),
        )
        .map_err(|error| StartError::Tls(error.to_string()))?
        .with_backup(settings.backup.clone())
        .with_snapshots_in(settings.snapshots.as_ref().map(|schedule| schedule.destination.clone()))
        .with_snapshot_finder(ClusterObjects::stored_snapshots)
        .with_backup_peers(backup_peers)
        .with_key_value(key_value.clone())
        .with_data(data.clone())
        .with_deployer(Deployer::new(
            "/proc/self/exe".into(),
            settings.data_dir.join("deployments"),
            url(address),
            pki.ca().into(),
        ))
        .with_request_timeout(settings.request_timeout)
        .with_flags(settings.flags.clone())
        .with_metrics(exported)
        .with_build(settings.build.clone());
        let usages = state.resource_metrics().clone();
        let storage_drivers = state.storage_drivers();
        let traffic = state.traffic().clone();
        data.start_dispatcher(&supervisor, Arc::new(state.consumers()), client.clone(), queue_metrics);
        clocks::share(&client, &settings.name, &supervisor);
        api_level::publish(&client, &settings.name, &supervisor);
        history_events::start(&data, &client, &supervisor);
        let search = state.newer_volume_search();
        supervisor.keep_endless("volumes after a restore", move || search.clone().run());
        let state = Arc::new(state);
        server.open(state.clone());
        let checks = Arc::new(alerts::MemberChecks {
            name: settings.name.clone(),
            dirs: std::iter::once(&settings.data_dir).chain(&settings.data_store_dir).cloned().collect(),
            pki: pki.clone(),
            others,
            snapshots: snapshots.map(|snapshots| snapshots.start(state.clone(), client.clone(), &supervisor)),
        });
        let alerts = Arc::new(alerts::LeaderAlerts { state, member: checks.clone(), own_url: url(own) });
        let reporter = client.clone();
        supervisor.keep_endless("problems of this member", move || checks.clone().publish(reporter.clone()));
        let figures = usages.clone();
        supervisor.keep("resource metrics", move |shutdown| figures.clone().run(shutdown));
        let upkeep = client.clone();
        supervisor.keep("priority and fairness", move |shutdown| {
            let (fairness, upkeep) = (fairness.clone(), upkeep.clone());
            async move { fairness.follow(&upkeep, shutdown).await }
        });
        let anew = serving.anew();
        let mut serving = Some(serving);
        supervisor.keep("custom resources", move |shutdown| {
            serving.take().unwrap_or_else(|| anew.anew()).run(shutdown)
        });
        let shutdown = supervisor.shutdown().clone();
        let contents = RemoteNamespaces::new(aggregator.clone(), client.store().clone(), shutdown.clone());
        let metrics = Metrics {
            usages,
            traffic: traffic.clone(),
            registry: registry.clone(),
            aggregator: aggregator.clone(),
            shutdown: shutdown.clone(),
        };
        let follower = client.clone();
        supervisor.keep("API services", move |shutdown| {
            Follower::new(aggregator.clone(), follower.clone(), shutdown).run()
        });
        let defaults = ControllerSettings::default();
        let controller_settings = ControllerSettings {
            pod_cidrs: settings.pod_cidrs.clone(),
            node_cidr_prefix: settings.node_cidr_prefix,
            load_balancer_range: Some(settings.load_balancer_range),
            default_gateway_port: settings.default_gateway_port.clone(),
            node_monitor_grace_period: settings
                .node_monitor_grace_period
                .unwrap_or(defaults.node_monitor_grace_period),
            root_ca: pki.ca().to_owned(),
            token_issuer: Some(issuer),
            certificates: Some(naru_controllers::Certificates {
                ca: pki.signer(),
                authorizer: authorizer.clone(),
                store: client.store().clone(),
                api_addresses: settings.tls_sans.iter().filter_map(|name| name.parse().ok()).collect(),
            }),
            other_servers: Some(Arc::new(contents)),
            metrics: Some(Arc::new(metrics)),
            traffic: Some(Arc::new(traffic)),
            storage_drivers: Some(Arc::new(storage_drivers)),
            images: Some(Arc::new(built_in_images::ImageStore(images.clone()))),
            guest_data: Some(Arc::new(guest_data::GuestStores {
                key_value: key_value.clone(),
                data: data.clone(),
            })),
            queue_metrics: leader_metrics.queues.clone(),
        };
        let duties = Arc::new(leading::Duties {
            alerts,
            registry,
            key_value,
            data,
            images,
            cluster: settings.cluster.clone(),
            controllers: controller_settings,
            metrics: leader_metrics,
            ca_certs: [pki.ca().to_owned(), pki.proxy_ca.clone()],
            address: endpoint,
            prepared,
        });
        let root_supervisor = supervisor.clone();
        supervisor.keep("work of the leader", move |shutdown| {
            duties.clone().run(root_supervisor.clone(), shutdown)
        });
        let kubeconfigs = Arc::new(certificates::Kubeconfigs {
            pki: pki.clone(),
            url: url(address),
            admin: settings.admin_kubeconfig.clone(),
            node_bootstrap: settings.bootstrap_kubeconfig.clone(),
        });
        kubeconfigs.write()?;
        supervisor.keep_endless("certificates", move || certificates::keep_renewed(kubeconfigs.clone()));
        unless_started.disarm();
        let settings = PlaneSettings { listen: address, ..settings.clone() };
        Ok(Self { address, pki, client, audit, supervisor, settings })
    }

    /// The URL for clients on this host: `https://127.0.0.1:6443`.
    pub fn url(&self) -> String {
        url(self.address)
    }

    /// An in-process API client.
    pub fn client(&self) -> &ApiClient {
        &self.client
    }

    /// Makes `address` a floating address of the cluster, unless it is one.
    pub async fn add_floating_address(&self, address: IpAddr) -> Result<(), ApiError> {
        bootstrap::add_floating_address(&self.client, address).await
    }

    /// Gives each host name of Ingresses and of the default Gateway to the first namespace that uses it, from now on.
    pub async fn make_hosts_exclusive(&self) -> Result<(), ApiError> {
        self.annotate_ingress_class(&[(EXCLUSIVE_HOSTS, "true".to_owned())]).await
    }

    /// Sets annotations of Naru's IngressClass, and keeps the others. An empty value removes one.
    pub async fn annotate_ingress_class(&self, values: &[(&str, String)]) -> Result<(), ApiError> {
        bootstrap::annotate_ingress_class(&self.client, values).await
    }

    /// Sets or removes the webhook that gets the cluster's alerts.
    pub async fn set_alert_webhook(&self, url: &WebhookUrl) -> Result<(), ApiError> {
        alerts::set_webhook(&self.client, url).await
    }

    /// The cluster's domain and its settings for HTTPS.
    pub fn entrance(&self) -> Entrance {
        bootstrap::entrance(self.client.store())
    }

    /// A kubeconfig for the agent of node `name`, which runs in this process.
    pub fn node_kubeconfig(&self, name: &str) -> Result<String, PkiError> {
        let identity = self.pki.issue_node(name)?;
        Ok(self.pki.kubeconfig(&self.url(), &format!("system:node:{name}"), &identity))
    }

    /// Waits until a task fails that cannot be restarted, or the control plane continues without this member, and
    /// returns the reason. The caller should then shut down the member and exit.
    pub async fn failed(&self) -> String {
        tokio::select! {
            failure = self.supervisor.failed() => failure,
            reason = self.client.store().dismissed() => reason,
        }
    }

    /// Stops serving, then everything else, and closes the store.
    pub async fn shutdown(self) {
        // Requests that arrive here meanwhile are forwarded to the new leader.
        self.client.store().hand_over().await;
        self.supervisor.shutdown().cancel();
        self.supervisor.stopped().await;
        self.client.store().checkpoint_before_stop().await;
        self.client.store().close().await;
        if let Some(audit) = &self.audit {
            audit.flush().await;
        }
    }
}

async fn catch_up_unless_dismissed(store: &Store) -> Result<(), StartError> {
    tokio::select! {
        () = catch_up(store) => Ok(()),
        reason = store.dismissed() => Err(StartError::Refused(reason)),
        reason = store.stopped() => Err(StoreError::Unusable(reason).into()),
    }
}

/// Waits for the latest state, and for a quorum if there is none: a stale state would take clients back in time.
async fn catch_up(store: &Store) {
    let mut is_logged = false;
    while let Err(error) = store.read_index().await {
        if !std::mem::replace(&mut is_logged, true) {
            tracing::warn!(%error, "waiting for the other members of the control plane");
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Records on disk that there is another member. Never returns.
async fn record_others(store: Store, path: PathBuf) {
    store.has_others().await;
    if let Err(error) = durable::replace(&path, "", 0o600, Flush::ToDisk) {
        tracing::error!(%error, path = %path.display(), "cannot record that there are other members");
    }
    std::future::pending::<()>().await;
}

/// Announces this member's address to the others. If it has changed, waits until they have a leader.
async fn announce(store: &Store, own: SocketAddr) -> Result<(), StartError> {
    let address = if own.ip().is_loopback() { String::new() } else { own.to_string() };
    let mut is_logged = false;
    loop {
        match store.announce(address.clone()).await {
            Ok(()) => return Ok(()),
            Err(StoreError::Refused(reason)) => return Err(StartError::Refused(reason)),
            Err(error) if !std::mem::replace(&mut is_logged, true) => tracing::warn!(
                %error,
                "the other members do not know this one's new address or name yet; if they have moved, too, give them \
                 their old addresses, and move one at a time"
            ),
            Err(_) => (),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// The subject alternative names of the serving certificate.
fn server_names(settings: &PlaneSettings) -> Vec<String> {
    let domain = &settings.cluster.domain;
    let mut names: Vec<String> =
        ["localhost", "127.0.0.1", "kubernetes", "kubernetes.default", "kubernetes.default.svc"]
            .map(str::to_owned)
            .into();
    names.push(format!("kubernetes.default.svc.{domain}"));
    names.push(settings.cluster.kubernetes_service().to_string());
    if !settings.listen.ip().is_unspecified() {
        names.push(settings.listen.ip().to_string());
    }
    names.push(settings.local_address.to_string());
    names.extend(settings.advertised.map(|address| address.to_string()));
    let host = rustix::system::uname().nodename().to_string_lossy().to_lowercase();
    if !host.is_empty() {
        names.push(host);
    }
    names.extend_from_slice(&settings.tls_sans);
    names.sort_unstable();
    names.dedup();
    names
}

fn url(address: SocketAddr) -> String {
    format!("https://{}", reachable(address))
}

/// The address at which clients on this host reach a listener.
fn reachable(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        ip if !ip.is_unspecified() => ip,
        IpAddr::V4(_) => IpAddr::from([127, 0, 0, 1]),
        IpAddr::V6(_) => IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1]),
    };
    SocketAddr::new(ip, address.port())
}
