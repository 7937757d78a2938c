//! What `naru run` and `naru dev` share: a program in a cluster, on a port of this host, until the command exits.
//!
//! Each version of the program is a pod. A ConfigMap owns all objects and data, so a session shares none with a deployed
//! application, and leaves none behind. Only the local port leads to the version that was published last, and only the
//! deliveries of its own queues need a Service.

mod local_port; // Forwards connections from localhost.
mod localhost; // Forwards the guest's connections to localhost.
mod named_ports;
mod notices; // Warning events, and other lines that are printed once.
mod objects; // The objects that a session creates. Pure.
mod pod; // One version: its state, log and standard input.
mod pod_state;
mod port_hint; // Finds the port on which a program really listens.
mod send_to; // The queues of other applications.
mod settings;
mod temporary_cluster;
mod workerd; // Runs workerd on this host.

use std::{
    collections::{BTreeSet, HashMap},
    path::PathBuf,
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use futures::{FutureExt as _, future::join_all};
use k8s_openapi::{
    NamespaceResourceScope,
    api::core::v1::{ConfigMap, LimitRange, Namespace, Node, Pod},
};
use kube::{
    Api, Resource, ResourceExt as _,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams},
};
use naru_application::{
    ApplicationSpec, ProgramKind, TemplateContext, names::RUNTIME_CONFIG_KEY, queue::Queue,
};
use naru_project::{Artifact, DataUse, Needs, Program, Source};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use crate::{
    cluster::{self, Cluster, NotRunning},
    image, output, signals, stdin,
};
use local_port::{LocalPort, Target};
use localhost::LocalhostTunnel;
use named_ports::NamedPorts;
use notices::{Notices, PodWarnings};
use objects::{GRACE_SECONDS, Objects, PodParts};
pub use pod::{LogEnd, ProgramPod};
pub use pod_state::Exit;
use pod_state::PodState;
pub use settings::Settings;
pub use temporary_cluster::ClusterNeeds;
use workerd::Workerd;

/// The port in the container, for programs that choose their own.
const DEFAULT_PORT: u16 = 8080;
/// The time that a replaced version gets to finish its requests.
const DRAIN_SECONDS: u32 = 30;
/// Timeout for removing the objects. The client would retry for minutes.
const REMOVE_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout for reading the last events.
const EVENTS_DEADLINE: Duration = Duration::from_secs(1);

/// Starts a session that is named like `name`, awaits `work` until Ctrl-C, and removes everything again.
///
/// The session uses a Naru cluster that is running, or else a temporary one.
pub async fn with_session(
    name: &str,
    settings: &Settings,
    needs: ClusterNeeds,
    work: impl AsyncFnOnce(&Session) -> anyhow::Result<ExitCode>,
) -> anyhow::Result<ExitCode> {
    let port = LocalPort::bind(settings.local_port).await?;
    let [shutdown, hurry] = signals::tokens()?;
    let found = shutdown.run_until_cancelled(cluster::any_running(settings.kubeconfig.as_deref())).await;
    let serve = async |cluster: Cluster, temporary_kubeconfig: Option<PathBuf>| {
        let session = Session::begin(cluster, name, settings, port, temporary_kubeconfig).await?;
        let outcome = session.attend(&shutdown, work(&session)).await;
        let removed = session.remove(&hurry).await;
        let code = outcome?;
        removed.map(|()| code)
    };
    match found {
        None => Ok(ExitCode::SUCCESS),
        Some(Ok(cluster)) => serve(cluster, None).await,
        Some(Err(error)) if error.is::<NotRunning>() => {
            let work = async |cluster: Cluster, kubeconfig: PathBuf| serve(cluster, Some(kubeconfig)).await;
            temporary_cluster::with(needs, &shutdown, &hurry, work).await
        }
        Some(Err(error)) => Err(error),
    }
}

/// Starts a session for each member in one temporary cluster, and awaits `work` until Ctrl-C. Their names could take the calls
/// and the data of deployed applications, so no other cluster is used.
pub async fn with_member_sessions(
    members: &[(String, Settings)],
    needs: ClusterNeeds,
    work: impl AsyncFnOnce(&[Session], &CancellationToken) -> anyhow::Result<ExitCode>,
) -> anyhow::Result<ExitCode> {
    let mut ports = Vec::new();
    for (_, settings) in members {
        ports.push(LocalPort::bind(settings.local_port).await?);
    }
    let [shutdown, hurry] = signals::tokens()?;
    let serve = async |_: Cluster, kubeconfig: PathBuf| {
        let mut sessions = Vec::new();
        for ((name, settings), port) in members.iter().zip(ports) {
            let cluster = cluster::open(&kubeconfig).await?;
            sessions.push(Session::begin(cluster, name, settings, port, Some(kubeconfig.clone())).await?);
        }
        let outcome = work(&sessions, &shutdown).await;
        join_all(sessions.iter().map(|session| session.remove(&hurry))).await;
        outcome
    };
    temporary_cluster::with(needs, &shutdown, &hurry, serve).await
}

/// The objects that a command has created, and its local port.
pub struct Session {
    cluster: Cluster,
    is_temporary: bool,
    /// The program's name, for messages.
    name: String,
    settings: Settings,
    objects: Objects,
    pods: Api<Pod>,
    port: LocalPort,
    /// The nodes whose pods this process can reach, and which see its files.
    local_nodes: Vec<String>,
    /// The namespace's rules for pods.
    context: TemplateContext,
    notices: Arc<Notices>,
    /// The names of ConfigMaps and Secrets that versions share, by their JSON. Never locked over an await.
    shared: Mutex<HashMap<String, String>>,
    /// The names of the Queues that may exist. Never locked over an await.
    queues: Mutex<BTreeSet<String>>,
    /// The claim that keeps files from one version to the next.
    claim: OnceCell<String>,
    /// For the versions on workerd, by the names of their pods. Never locked over an await.
    workerds: Mutex<HashMap<String, Arc<Workerd>>>,
}

/// How a version is started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Launch {
    /// It is the only one, and gets this process's standard input.
    Only,
    /// It may be replaced, and leaves its files to the next.
    Replaceable,
}

impl Session {
    async fn begin(
        cluster: Cluster,
        name: &str,
        settings: &Settings,
        port: LocalPort,
        temporary_kubeconfig: Option<PathBuf>,
    ) -> anyhow::Result<Self> {
        let (local_nodes, context) = tokio::join!(
            local_nodes(&cluster),
            template_context(&cluster.client, cluster.client.default_namespace())
        );
        ensure!(
            settings.volumes.is_empty() || !local_nodes.is_empty(),
            "--volume needs a node on this host, and the cluster shows none: leave it out, or use a cluster of `naru up`"
        );
        let config_maps: Api<ConfigMap> = Api::default_namespaced(cluster.client.clone());
        let owner = config_maps.create(&PostParams::default(), &objects::owner(name)).await;
        let owner = owner.with_context(|| format!("cannot create a ConfigMap for {name}"))?;
        Ok(Self {
            name: name.to_owned(),
            objects: if settings.is_member() {
                Objects::of_member(&owner, name)
            } else {
                Objects::owned_by(&owner)
            },
            pods: Api::default_namespaced(cluster.client.clone()),
            is_temporary: temporary_kubeconfig.is_some(),
            settings: Settings {
                kubeconfig: temporary_kubeconfig.or_else(|| settings.kubeconfig.clone()),
                ..settings.clone()
            },
            context,
            notices: Arc::default(),
            shared: Mutex::default(),
            queues: Mutex::default(),
            claim: OnceCell::new(),
            workerds: Mutex::default(),
            cluster,
            port,
            local_nodes,
        })
    }

    /// Serves the local port and prints warnings, until `work` ends or `shutdown` is cancelled.
    pub async fn attend(
        &self,
        shutdown: &CancellationToken,
        work: impl Future<Output = anyhow::Result<ExitCode>>,
    ) -> anyhow::Result<ExitCode> {
        let events = Api::default_namespaced(self.cluster.client.clone());
        let warnings = PodWarnings { events, prefix: format!("{}-", self.objects.name()) };
        let outcome = tokio::select! {
            biased;
            () = shutdown.cancelled() => Ok(ExitCode::SUCCESS),
            outcome = work => outcome,
            never = self.port.serve() => match never {},
            never = warnings.follow(&self.notices) => match never {},
        };
        let remaining = tokio::time::timeout(EVENTS_DEADLINE, warnings.print_remaining(&self.notices));
        shutdown.run_until_cancelled(remaining).await;
        outcome
    }

    /// Begins each line of the program's log, and of the messages about it, if there are several programs.
    pub fn label(&self) -> String {
        if self.settings.is_member() { format!("{}: ", self.name) } else { String::new() }
    }

    /// Creates a pod with the program, and waits until it has started. The local port does not lead to it yet.
    pub async fn launch(
        &self,
        source: &Source,
        artifact: &Artifact,
        launch: Launch,
    ) -> anyhow::Result<ProgramPod> {
        let program = &artifact.program;
        let data_use = self.data_use(source, program).await;
        let mut needs = Needs::of_session(source, artifact, &data_use, &self.settings.program)?;
        let plan = artifact.revised_plan.as_ref().or(source.plan());
        // A session's database begins empty.
        if needs.migrations.is_empty()
            && self.settings.migrations.is_empty()
            && let Some(schema) = plan.and_then(|plan| plan.unapplied_schema(&self.settings.program))
        {
            needs.migrations = schema.only_migrations().unwrap_or_default();
        }
        ensure!(
            self.settings.migrations.is_empty()
                || !matches!(data_use, DataUse::Wasm { sqlite: false, .. } | DataUse::Linux { .. }),
            "{} uses no SQLite database: leave out --sqlite",
            self.name
        );
        self.notices.set_own_probes(
            needs.spec.version.health_path.is_some() || needs.spec.version.pod_template_patch.is_some(),
        );
        for note in &needs.notes {
            self.notices.print(note);
        }
        self.resolve_queues(&mut needs.spec).await?;
        let named = named_ports(source, &needs);
        let workerd =
            artifact.local_workerd.clone().map(|files| Workerd::new(files, self.label())).transpose()?;
        needs.secrets.extend(workerd.iter().flat_map(|workerd| workerd.settings(&self.settings.members)));
        let parts = self.create_parts(program, &needs, launch).await?;
        let has_queues = self.apply_queues(&needs.spec).await?;
        let flag = self.settings.kubeconfig.as_ref().map(|path| format!(" --kubeconfig {}", path.display()));
        let data_flags = format!("--app {}{}", self.objects.data_owner(), flag.unwrap_or_default());
        if launch == Launch::Replaceable && (has_queues || needs.uses_data_store) {
            self.notices.print(&format!("`naru db` and `naru queue` reach its data with {data_flags}"));
        }
        if parts.migrations.is_none()
            && let Some(schema) = plan.and_then(|plan| plan.unapplied_schema(&self.settings.program))
        {
            let remedy = schema.remedy(&data_flags);
            self.notices.print(&format!(
                "warning: the database starts without tables, and nothing applies {schema}: {remedy}"
            ));
        }
        let tunnel = LocalhostTunnel {
            pods: self.pods.clone(),
            pod: String::new(),
            program: self.name.clone(),
            own_port: parts.port,
            named,
            workerd_port: workerd.as_ref().map(|workerd| workerd.control.port()),
            allows_all: self.is_temporary,
            has_service: needs.spec.version.program == Some(ProgramKind::WithService),
            notices: Arc::clone(&self.notices),
        };
        if matches!(data_use, DataUse::Wasm { .. }) {
            tunnel.announce();
        }
        let manifest = self.objects.pod(&needs.spec, &parts)?;
        if let Some(release) = self.objects.release_pod(&needs.spec, &manifest) {
            self.release(&release, tunnel.clone()).await?;
        }
        let pod = self.start(&manifest, tunnel, parts.has_stdin).await?;
        self.workerds.lock().extend(workerd.map(|workerd| (pod.name().to_owned(), Arc::new(workerd))));
        Ok(pod)
    }

    /// Runs a release command on the session's data, and prints its output.
    async fn release(&self, manifest: &Pod, tunnel: LocalhostTunnel) -> anyhow::Result<()> {
        let program = format!("the release command of {}", self.name);
        eprintln!("naru: running {program}");
        let pod =
            self.start(manifest, LocalhostTunnel { program, has_service: false, ..tunnel }, false).await?;
        match pod.attend(false).await? {
            LogEnd::Exited(Exit { code: 0, .. }) => Ok(()),
            LogEnd::Exited(exit) => bail!("{} {exit}", pod.program()),
            LogEnd::Deleted | LogEnd::OutputClosed => bail!("{} was interrupted", pod.program()),
        }
    }

    /// Creates the pod, gives it the tunnel, and waits until it has started.
    async fn start(
        &self,
        manifest: &Pod,
        tunnel: LocalhostTunnel,
        has_stdin: bool,
    ) -> anyhow::Result<ProgramPod> {
        let pod = ProgramPod::new(
            LocalhostTunnel { pod: self.create(manifest).await?, ..tunnel },
            has_stdin,
            self.label(),
        );
        pod.until(|state| matches!(state, PodState::Running | PodState::Ready { .. } | PodState::Exited(_)))
            .await?;
        tracing::debug!(pod = pod.name(), "started");
        Ok(pod)
    }

    /// Reading an image may take as long as pulling it, so that is done only to check settings which depend on it.
    async fn data_use(&self, source: &Source, program: &Program) -> DataUse {
        let flags = &self.settings.program;
        let is_for_wasm = flags.migrations.is_some()
            || !self.settings.migrations.is_empty()
            || flags.runtime_config.is_some()
            || flags.request_timeout.is_some();
        if program.serves_http().is_some() || source.plan().is_some() || is_for_wasm {
            image::data_use(program, Some(&self.cluster), None).await
        } else {
            DataUse::Unknown { reason: "it was not read".into() }
        }
    }

    /// Uploads the program, and creates the objects that its pod refers to.
    async fn create_parts(
        &self,
        program: &Program,
        needs: &Needs,
        launch: Launch,
    ) -> anyhow::Result<PodParts<'_>> {
        let settings = &self.settings;
        ensure!(
            needs.migrations.is_empty() || settings.migrations.is_empty(),
            "{} has migrations in naru.toml: add the SQL of --sqlite to them, or leave it out",
            self.name
        );
        let is_component = program.serves_http() == Some(true);
        let port_in_file = needs.spec.version.port.and_then(|port| u16::try_from(port).ok());
        // Naru opens any port for a component. The local one is known to be free, which matters where pods share the
        // host's ports.
        let default_port =
            if is_component { self.port.number() } else { port_in_file.unwrap_or(DEFAULT_PORT) };
        let mut secrets = needs.secrets.clone();
        secrets.extend(needs.runtime_config.clone().map(|text| (RUNTIME_CONFIG_KEY.to_owned(), text)));
        let mut parts = PodParts {
            image: image::upload_program(program, &self.cluster, self.cluster.client.default_namespace())
                .await?,
            port: settings.container_port.unwrap_or(default_port),
            needs_probe: !is_component,
            has_stdin: launch == Launch::Only && !is_component && stdin::is_readable(),
            volumes: &settings.volumes,
            node: self.local_nodes.first().filter(|_| !settings.volumes.is_empty()),
            context: TemplateContext {
                secret_keys: secrets.keys().cloned().collect(),
                ..self.context.clone()
            },
            ..PodParts::default()
        };
        tracing::debug!(image = parts.image, "uploaded");
        if let Some(files) =
            [&needs.migrations, &settings.migrations].into_iter().find(|files| !files.is_empty())
        {
            parts.migrations = Some(self.create_once(&self.objects.migrations(files)).await?);
        }
        if !secrets.is_empty() {
            parts.secret = Some(self.create_once(&self.objects.secret(&secrets)).await?);
        }
        let has_several_pods = launch == Launch::Replaceable || !needs.spec.version.release.is_empty();
        if let Some(storage) = needs.spec.storage.as_ref().filter(|_| has_several_pods) {
            let claim = self.objects.claim(storage);
            parts.claim = Some(self.claim.get_or_try_init(|| self.create(&claim)).await?);
        }
        Ok(parts)
    }

    /// Makes the session's Queues those of `spec`. Returns whether there are any.
    async fn apply_queues(&self, spec: &ApplicationSpec) -> anyhow::Result<bool> {
        let wanted = self.objects.queues(spec);
        let mut obsolete = self.queues.lock().clone();
        if !wanted.is_empty() || self.settings.is_member() {
            self.apply(&self.objects.service()).await?;
        }
        for queue in &wanted {
            obsolete.remove(&queue.name_any());
            self.queues.lock().insert(queue.name_any());
            self.apply(queue).await?;
        }
        let queues = Api::<Queue>::default_namespaced(self.cluster.client.clone());
        for name in obsolete {
            let deleted = unless_absent(queues.delete(&name, &DeleteParams::default()).await);
            deleted.with_context(|| format!("cannot delete the Queue {name}"))?;
            self.queues.lock().remove(&name);
        }
        Ok(!wanted.is_empty())
    }

    /// Creates or updates an object that has a name.
    async fn apply<K>(&self, object: &K) -> anyhow::Result<()>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
        K: Clone + Serialize + DeserializeOwned + std::fmt::Debug,
    {
        let api = Api::<K>::default_namespaced(self.cluster.client.clone());
        let applied =
            api.patch(&object.name_any(), &PatchParams::apply("naru").force(), &Patch::Apply(object)).await;
        applied.map(drop).with_context(|| format!("cannot create a {} for {}", K::kind(&()), self.name))
    }

    /// As [`Self::create`], unless an earlier version has created the same.
    async fn create_once<K>(&self, object: &K) -> anyhow::Result<String>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
        K: Clone + Serialize + DeserializeOwned + std::fmt::Debug,
    {
        let json = serde_json::to_string(object)?;
        if let Some(name) = self.shared.lock().get(&json) {
            return Ok(name.clone());
        }
        let name = self.create(object).await?;
        self.shared.lock().insert(json, name.clone());
        Ok(name)
    }

    /// Creates an object, and returns its name.
    async fn create<K>(&self, object: &K) -> anyhow::Result<String>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
        K: Clone + Serialize + DeserializeOwned + std::fmt::Debug,
    {
        let api = Api::<K>::default_namespaced(self.cluster.client.clone());
        let created = api.create(&PostParams::default(), object).await;
        let failure = || format!("cannot create a {} for {}", K::kind(&()), self.name);
        Ok(created.with_context(failure)?.name_any())
    }

    /// Waits until `pod` listens, leads the local port to it, and prints the URL. If the program exits instead, returns
    /// how.
    pub async fn publish(&self, pod: &ProgramPod) -> anyhow::Result<Option<Exit>> {
        let settled = pod.until(|state| matches!(state, PodState::Ready { .. } | PodState::Exited(_)));
        let state = tokio::select! {
            state = settled => state?,
            never = port_hint::print_once(pod, self.port.number()) => match never {},
        };
        let (node, ip) = match state {
            PodState::Ready { node, ip } => (node, ip),
            PodState::Exited(exit) => return Ok(Some(exit)),
            _ => unreachable!("no other state is awaited"),
        };
        let ip = self.local_nodes.contains(&node).then_some(ip);
        let mut target = Target {
            pods: self.pods.clone(),
            pod: pod.name().to_owned(),
            ip,
            port: pod.port(),
            opened: None,
        };
        let workerd = self.workerds.lock().get(pod.name()).cloned();
        if let Some(workerd) = workerd {
            workerd.start(target.clone()).await?;
            (target.ip, target.port) = (Some(workerd.http.ip()), workerd.http.port());
            let workerds = self.workerds.lock();
            let replaced = workerds.values().filter(|other| !Arc::ptr_eq(other, &workerd));
            target.opened = Some(join_all(replaced.map(|other| other.released())).map(drop).boxed().shared());
        }
        self.port.lead_to(target);
        let (name, port) = (&self.name, self.port.number());
        output::say(format_args!("{name} responds on http://localhost:{port}"))?;
        Ok(None)
    }

    /// Removes all versions except `kept`. They finish the requests that they have.
    pub async fn retire_all_but(&self, kept: Option<&ProgramPod>) -> anyhow::Result<()> {
        let is_kept = |name: &str| kept.is_some_and(|kept| kept.name() == name);
        // They stay in the map until they have stopped, since a change of a file cancels this.
        let workerds = self.workerds.lock().clone();
        for (name, workerd) in workerds.iter().filter(|(name, _)| !is_kept(name)) {
            workerd.stop().await;
            self.workerds.lock().remove(name);
        }
        let failure = || format!("cannot remove the old pods of {}", self.name);
        let session_pods = ListParams::default().labels(&self.objects.selector());
        for pod in self.pods.list(&session_pods).await.with_context(failure)? {
            let name = pod.name_any();
            let seconds = match PodState::of(&pod) {
                _ if is_kept(&name) => continue,
                PodState::Deleted => continue,
                PodState::Ready { .. } => DRAIN_SECONDS,
                _ => GRACE_SECONDS,
            };
            let deleted = self.pods.delete(&name, &DeleteParams::default().grace_period(seconds)).await;
            unless_absent(deleted).with_context(failure)?;
        }
        Ok(())
    }

    /// Removes the pods and the owner. The cluster removes the other objects, the stores and the images.
    async fn remove(&self, hurry: &CancellationToken) -> anyhow::Result<()> {
        let (name, params) = (self.objects.name(), DeleteParams::default().grace_period(GRACE_SECONDS));
        let config_maps: Api<ConfigMap> = Api::default_namespaced(self.cluster.client.clone());
        self.workerds.lock().clear();
        let removal = async {
            // Pods first, so that they do not write to stores that are gone.
            let session_pods = ListParams::default().labels(&self.objects.selector());
            let pods = self.pods.delete_collection(&params, &session_pods).await.map(drop);
            unless_absent(config_maps.delete(name, &params).await).and(pods)
        };
        let removed = async {
            let removed = hurry.run_until_cancelled(tokio::time::timeout(REMOVE_DEADLINE, removal)).await;
            anyhow::Ok(removed.context("interrupted")?.context("the cluster does not respond")??)
        };
        match removed.await {
            Err(error) if !self.is_temporary => bail!(
                "cannot remove {name}: {}; remove it with `kubectl delete configmap {name}`",
                output::sentence(&error)
            ),
            _ => Ok(()),
        }
    }
}

/// The ports of localhost in all that the user has written for the program.
fn named_ports(source: &Source, needs: &Needs) -> NamedPorts {
    let (version, manifest) = (&needs.spec.version, source.plan().and_then(|plan| plan.spin_manifest_text()));
    let values = version.env.values().chain(needs.secrets.values()).chain(&version.args);
    let mut ports = NamedPorts::default();
    for text in values.chain(&needs.runtime_config).chain(&manifest) {
        ports.add_from(text);
    }
    ports
}

/// The rules of the namespace that a pod must follow, as far as the user may read them.
pub async fn template_context(client: &kube::Client, namespace: &str) -> TemplateContext {
    let object = Api::<Namespace>::all(client.clone()).get(namespace).await;
    let labels = object.ok().and_then(|object| object.metadata.labels).unwrap_or_default();
    let ranges = Api::<LimitRange>::namespaced(client.clone(), namespace).list(&ListParams::default()).await;
    TemplateContext {
        host: Some("localhost".into()),
        is_restricted: naru_model::tenant::is_restricted(&labels),
        limit_ranges: ranges
            .into_iter()
            .flatten()
            .filter_map(|range| range.spec)
            .flat_map(|spec| spec.limits)
            .collect(),
        ..TemplateContext::default()
    }
}

fn unless_absent<T>(result: kube::Result<T>) -> kube::Result<()> {
    match result {
        Err(kube::Error::Api(status)) if status.reason == "NotFound" => Ok(()),
        result => result.map(drop),
    }
}

/// The cluster's nodes on this host. None if the user may not list nodes.
///
/// An API server on localhost may be a tunnel to another host, so the node must also run on this kernel.
async fn local_nodes(cluster: &Cluster) -> Vec<String> {
    let host = cluster.config.cluster_url.host().unwrap_or_default();
    if !matches!(host, "localhost" | "[::1]") && !host.starts_with("127.") {
        return Vec::new();
    }
    let Ok(boot_id) = std::fs::read_to_string("/proc/sys/kernel/random/boot_id") else { return Vec::new() };
    let is_local = |node: &Node| {
        let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
        info.is_some_and(|info| info.boot_id == boot_id.trim())
    };
    let nodes = Api::<Node>::all(cluster.client.clone()).list(&ListParams::default()).await;
    nodes.into_iter().flatten().filter(is_local).map(|node| node.name_any()).collect()
}
