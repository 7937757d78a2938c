//! WebAssembly containers: prepares them from CRI requests, and has worker processes run them.

mod assets; // The static files of an image.
mod backends; // Settings of stores and databases.
mod blocking;
mod code_quota; // Tenants' compiled code.
mod deleted_files; // Disk space that only descriptors hold.
mod environment; // The environment, limited to what programs can hold.
mod file_warnings; // Events for volumes and working directories without effect.
mod files; // A container's own files on disk.
pub mod first_request; // The check of a new version.
mod image_mounts; // Mounts for an image's links and `VOLUME`s.
mod initialization; // The steps before a container is ready.
mod labels; // The labels `dev.naru.*` of an image.
mod lifecycle; // A container from its start to its exit.
mod listeners; // The sockets on which services listen.
mod local_containers; // Containers that requests reach without TCP.
mod log; // Log files in CRI's format.
mod lookups; // Each namespace's share of name look-ups.
mod mount_points; // Makes mounts show in listings.
mod on_demand; // Unloads idle services, and loads them again.
pub mod outgoing; // HTTP requests of guests.
mod pod_host; // A container's events and credentials.
mod pod_network; // Routes and checks a container's connections.
mod ports; // Declared and default ports.
mod program; // The module that a container runs.
mod recording;
pub mod resolver; // The names that guests look up.
mod reuse; // Components whose instances serve one request.
mod session; // Attaches to a container.
mod shared_dirs; // The directories of an image that are not copied.
mod source; // The source address of connections.
pub mod spin; // Spin applications.
mod standby; // Log lines, imports and traces, for the node's telemetry.
pub mod worker; // Processes for trust groups.
mod write_queue; // The thread that writes logs.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use async_trait::async_trait;
use backends::BackendMounts;
use blocking::blocking;
use code_quota::CodeQuota;
use files::{ContainerFiles, Root};
use first_request::FirstRequest;
use initialization::{Initialization, OnFailure};
use k8s_cri::v1::{ContainerConfig, PodSandboxConfig};
use labels::{INITIALIZE, ImageLabels};
use lifecycle::{CreatedWasm, limits};
use local_containers::LocalContainers;
use log::LogFile;
use naru_files::DiskUsage;
use naru_model::pod::SPIN_HANDLERS;
use naru_network::{Network, gateway_token};
use naru_oci_fallback::{ASSETS_LABEL, Image, ImageFiles, ImageKind, ImageStore, WasmLayout};
use naru_protocol::{CALL_CHAIN_KEY, MUST_SUBSCRIBE, WASM_OPTIONS, WasmOptions};
use naru_shares::Pool;
use naru_wasi_shim::{ComponentSpec, Engine, Limits, Module, Program, Reuse};
use naru_wasm_settings::{AssetSettings, ContainerSettings, HttpTarget, HttpTrigger, Secret, Triggers};
use on_demand::Placement;
use outgoing::{Outgoing, Proxies, Trust};
use parking_lot::Mutex;
pub(crate) use pod_host::ContainerHost;
use pod_network::PodNet;
use program::{ChosenProgram, MissingProgram};
use recording::{RecordedLog, SidecarRecords};
use spin::{SpinApplication, SpinComponent};
use tokio_util::sync::CancellationToken;
use worker::{PreparedComponent, PreparedContainer, TrustGroup, Workers};

use super::{
    backend::{Backend, CreateRequest, CreatedContainer, command_line, image_name},
    error::PodError,
    key_value::KeyValueBroker,
    mounts::{DEFAULT_MESSAGE_PATH, Mounted, TOKEN_DIR, is_message_file, make_message_file},
    warnings::Warnings,
};

/// The number of containers whose runtime configuration and migrations are read at a time, and the part of it that one
/// namespace cannot simply take. That takes linear time, and up to 100 MB.
const MAX_SETTINGS_READERS: (u64, u64) = (4, 3);
const HOSTS: &str = "/etc/hosts";
/// The maximum number of bytes read from a hosts file.
const MAX_HOSTS: u64 = 1 << 20;
/// Files that kubelet mounts for Linux programs. Guests learn the same from host functions.
const NOT_FOR_WASM: [&str; 3] = [HOSTS, "/etc/hostname", "/etc/resolv.conf"];
/// A wasi:http container does not exit by itself, and each mount adds to the cost of every request. So it gets the
/// termination log only at a non-default path.
const NOT_FOR_SERVICES: &str = DEFAULT_MESSAGE_PATH;

/// Runs WebAssembly containers.
pub struct Wasm {
    /// Has modules compiled, and checks them. It runs none.
    pub engine: Engine,
    pub workers: Arc<Workers>,
    images: ImageStore,
    network: Network,
    pub local_containers: Arc<LocalContainers>,
    /// The digests of the images of which modules other than the image's own are being loaded, or whose manifests
    /// are being read.
    loading: Mutex<Vec<Weak<str>>>,
    settings_readers: Pool,
    pub warnings: Warnings,
    pub key_value: KeyValueBroker,
    /// The parent of the per-container directories.
    dir: PathBuf,
}

impl Wasm {
    pub fn new(
        engine: Engine,
        workers: Workers,
        images: ImageStore,
        network: Network,
        key_value: KeyValueBroker,
        dir: PathBuf,
    ) -> Self {
        let local_containers = Arc::new(LocalContainers::new(network.clone()));
        let warnings = Warnings::default();
        Self {
            engine,
            workers: Arc::new(workers),
            images,
            network,
            local_containers,
            loading: Mutex::default(),
            settings_readers: Pool::with_reserve(
                "readers of settings",
                MAX_SETTINGS_READERS.0,
                MAX_SETTINGS_READERS.1,
            ),
            warnings,
            key_value,
            dir,
        }
    }

    /// The HTTP client of a container without proxies or CAs of its own.
    #[cfg(test)]
    pub fn client(&self, sandbox: &super::sandbox::Sandbox) -> Outgoing {
        let network = PodNet::new(self.network.clone(), sandbox);
        Outgoing::new(
            network,
            &sandbox.metadata().namespace,
            Arc::clone(&self.local_containers),
            Proxies::default(),
            Trust::default(),
        )
    }

    /// Reads a container's Spin application in a confined process, when it is the turn of its namespace.
    async fn read_manifest(
        &self,
        request: CreateRequest<'_>,
        files: Arc<ImageFiles>,
        file: PathBuf,
        layout: WasmLayout,
    ) -> Result<SpinApplication, String> {
        let resources = request.config.linux.as_ref().and_then(|linux| linux.resources.as_ref());
        let memory_limit = limits(resources).memory_bytes.unwrap_or(self.engine.default_memory_limit());
        let (env, namespace) = (request.env(), request.sandbox.metadata().namespace);
        let is_env_shared = spin::shares_environment(&request.sandbox.config.labels);
        let command = request.config.command.first().cloned();
        let secret_components = spin::secret_components(&request.sandbox.config.annotations);
        let container =
            spin::ContainerInputs { env, is_env_shared, secret_components, command, memory_limit };
        let read = self.engine.with_manifest_reader(&namespace, move |reader| {
            spin::read(reader, &files, &file, layout, container)
        });
        read.await.and_then(|application| application).map_err(|error| error.to_string())
    }

    async fn module(
        &self,
        file: &Path,
        digest: &str,
        request: CreateRequest<'_>,
    ) -> Result<Arc<Module>, String> {
        let (origin, namespace) =
            (TrustGroup::of(request.sandbox).origin(), request.sandbox.metadata().namespace);
        let module = self.engine.load_from(origin, file, digest, &namespace).await;
        if let Err(naru_wasi_shim::LoadError::DamagedCopy(_) | naru_wasi_shim::LoadError::Io { .. }) = module
        {
            // This discards what is damaged, so that the next attempt fetches or extracts it again.
            let (images, image) = (self.images.clone(), request.image.clone());
            let _ = blocking(move || images.verify_again(&image)).await;
        }
        let module = module.map_err(|error| error.to_string())?;
        if let Some(quota) = CodeQuota::of(request, &self.images) {
            quota.charge(&self.engine, &module).await?;
        }
        Ok(module)
    }

    /// Compiles the components of a container's image, and gives them their files.
    async fn load(
        &self,
        request: CreateRequest<'_>,
        is_task: bool,
    ) -> Result<Result<Loaded, MissingProgram>, PodError> {
        let CreateRequest { id, image, config, .. } = request;
        let failed =
            |message: String| PodError::Load { image: name_of(config), message: format!("{message:.2000}") };
        let ImageKind::Wasm { file, layout } = image.kind.clone() else {
            return Err(failed("it is no WebAssembly".into()));
        };
        let mut image_files = None;
        if layout != WasmLayout::Program || !image.is_bare_module {
            let (images, image) = (self.images.clone(), image.clone());
            image_files = Some(Arc::new(blocking(move || images.files(&image)).await.map_err(failed)?));
        }
        let files = ContainerFiles::new(self.dir.join(id));
        if image.is_static_site() && command_line(image, config).is_empty() {
            return Ok(Ok(Loaded {
                application: None,
                manifest_bytes: 0,
                components: Vec::new(),
                triggers: None,
                is_task,
                files,
                image_files,
            }));
        }
        let is_spin = matches!(layout, WasmLayout::SpinArtifact | WasmLayout::SpinSources);
        if is_task && (is_spin || image.is_static_site()) {
            let kind = if is_spin { "an application of Spin or wasmCloud" } else { "a static site" };
            return Ok(Err(MissingProgram::for_task(kind)));
        }
        let Some(spin_files) = image_files.clone().filter(|_| is_spin) else {
            let ChosenProgram { file, digest, args } =
                match program::choose(request, image_files.clone()).await.map_err(failed)? {
                    Ok(chosen) => chosen,
                    Err(missing) => return Ok(Err(missing)),
                };
            let _loading = (digest != image.content_digest).then(|| self.mark_loading(image));
            let module = self.module(&file, &digest, request).await.map_err(failed)?;
            if is_task && let Err(missing) = program::check_task(request, &module, &args[0]) {
                return Ok(Err(missing));
            }
            // An image with nothing but its program has no files to give.
            let image_files = image_files.filter(|_| layout != WasmLayout::Program);
            return Loaded::plain(request, module, args, files, image_files, is_task)
                .await
                .map(Ok)
                .map_err(PodError::Start);
        };
        // The agent then starts other containers, while this one waits for its turn.
        let _loading = self.mark_loading(image);
        let read = request.sandbox.until_stopped(self.read_manifest(request, spin_files, file, layout)).await;
        let application =
            read.ok_or_else(|| PodError::SandboxNotReady(request.sandbox.id.clone()))?.map_err(failed)?;
        let mut components = Vec::new();
        for SpinComponent { file, digest, mut program } in application.components {
            let module = self.module(&file, &digest, request).await;
            let module =
                module.map_err(|error| failed(format!("component \"{}\": {error}", program.settings.id)))?;
            if application.triggers.is_none() || application.is_workload {
                program.args.extend_from_slice(&config.args);
            }
            components.push(ComponentSpec { module, program });
        }
        let loaded = Loaded {
            application: Some(application.name),
            manifest_bytes: application.kept_bytes,
            components,
            triggers: application.triggers,
            is_task,
            files,
            image_files,
        };
        if application.is_workload {
            return loaded.into_workload(request).await.map(Ok).map_err(PodError::Start);
        }
        Ok(Ok(loaded))
    }

    /// Reports the image as being compiled until the result is dropped.
    fn mark_loading(&self, image: &Image) -> Arc<str> {
        let (digest, mut loading) = (Arc::from(image.digest.as_str()), self.loading.lock());
        loading.retain(|digest| digest.strong_count() > 0);
        loading.push(Arc::downgrade(&digest));
        digest
    }
}

/// The components of a container. A static site has none.
struct Loaded {
    /// The name of a Spin application.
    application: Option<String>,
    manifest_bytes: u64,
    components: Vec<ComponentSpec>,
    triggers: Option<Triggers>,
    /// Whether the only component's command runs, instead of its handler.
    is_task: bool,
    files: ContainerFiles,
    image_files: Option<Arc<ImageFiles>>,
}

impl Loaded {
    fn is_http(&self) -> bool {
        match &self.triggers {
            Some(triggers) => triggers.serves_http(),
            None if self.is_task => false,
            None => self.components.first().is_none_or(|only| only.module.kind().is_http()),
        }
    }

    /// Whether it has passwords of databases to try. A command runs at once, and reports a wrong one itself.
    fn has_logins(&self) -> bool {
        (self.is_http() || self.triggers.is_some())
            && self
                .components
                .iter()
                .any(|one| naru_wasi_shim::has_logins(one.module.imports(), &one.program))
    }

    /// Prepares the static files that the image's labels name.
    async fn assets(&self, labels: ImageLabels) -> Result<Option<AssetSettings>, String> {
        let Some(labels) = labels.assets.filter(|_| !self.is_task) else { return Ok(None) };
        let has_module = !self.components.is_empty();
        let reason = if self.application.is_some() {
            "a Spin application serves its files with a component"
        } else if !self.is_http() {
            "its module is not a wasi:http component"
        } else if let Some(files) = self.image_files.clone() {
            return blocking(move || assets::prepare(&files, &labels, has_module)).await.map(Some);
        } else {
            "it has no files beside its module"
        };
        Err(format!("it has the label {ASSETS_LABEL}, but {reason}; remove the label"))
    }

    /// The idle timeout that takes effect, or the reason why the container never idles.
    fn idle_timeout(&self, options: &WasmOptions, subscribes: bool) -> Result<Duration, &'static str> {
        if subscribes {
            Err("it subscribes to messages")
        } else if !self.is_http() {
            Err("it is a command, which runs until it exits")
        } else {
            options.idle_timeout.ok_or("it had no idle timeout when it was created")
        }
    }

    /// Gives the components of a wasmCloud workload the files, ports and default store that a plain module gets.
    async fn into_workload(mut self, request: CreateRequest<'_>) -> Result<Self, String> {
        let modules = self.components.iter().map(|component| &component.module);
        let module = modules.max_by_key(|module| (module.has_file_system(), module.kind().is_http()));
        let module = module.cloned().ok_or("its workload has no component")?;
        let plain = Self::plain(request, module, Vec::new(), self.files, None, false).await?;
        let shared = &plain.components[0].program;
        for ComponentSpec { program, .. } in &mut self.components {
            program.env = environment::limited(std::mem::take(&mut program.env));
            program.mounts.clone_from(&shared.mounts);
            program.working_dir.clone_from(&shared.working_dir);
            program.owner = shared.owner;
            // A service without an HTTP handler is open only if the user has given the pod a port.
            program.is_private |= request.sandbox.config.port_mappings.is_empty();
        }
        Ok(Self { application: None, files: plain.files, ..self })
    }

    /// A single module without a manifest, which gets the container's arguments, environment and mounts.
    async fn plain(
        request: CreateRequest<'_>,
        module: Arc<Module>,
        args: Vec<String>,
        mut files: ContainerFiles,
        image_files: Option<Arc<ImageFiles>>,
        is_task: bool,
    ) -> Result<Self, String> {
        let CreateRequest { image, config, .. } = request;
        let is_http = !is_task && module.kind().is_http();
        let (mounts, hosts) = mounts(config, is_http)?;
        let mut program = Program {
            args,
            env: environment::limited(request.env()),
            working_dir: working_dir(config, image).map(str::to_owned),
            ..Program::default()
        };
        let security = config.linux.as_ref().and_then(|linux| linux.security_context.as_ref());
        let read_only = security.is_some_and(|security| security.readonly_rootfs);
        program.owner = security.and_then(|security| {
            let id = |id: &Option<k8s_cri::v1::Int64Value>| u32::try_from(id.as_ref()?.value).ok();
            Some(naru_wasi_shim::FileOwner {
                user: id(&security.run_as_user)?,
                group: id(&security.run_as_group),
            })
        });
        // Components from Spin's SDKs expect its headers, also without a manifest.
        let is_spin = |name: &String| name.starts_with("fermyon:spin/") || name.starts_with("spin:");
        let triggers = (is_http && module.imports().iter().any(is_spin)).then(|| {
            let all =
                HttpTrigger { route: Some("/...".into()), target: HttpTarget::Component(String::new()) };
            Triggers { info: "{}".into(), http: vec![all], ..Triggers::default() }
        });
        let has_volumes = config.mounts.iter().any(|mount| is_volume(config, mount));
        // Each mount adds to the cost of every request. So a service has a root directory only for its image's files,
        // or, read-only, for the mount points of its volumes.
        let has_own_files = !is_http || image_files.is_some();
        let has_root = has_own_files || has_volumes && module.has_file_system();
        let read_only = read_only || !has_own_files;
        let volumes = image.volumes.clone();
        // Other images keep the meaning that they have on Linux, where every directory is writable.
        let shares_dirs = !image.naru_labels.is_empty();
        blocking(move || {
            let image = image_files.as_deref().map(|files| (files, module.digest()));
            let working_dir = program.working_dir.as_deref();
            let certificates = Trust::locations(&program.env);
            let share_except = shares_dirs.then_some(certificates.as_slice());
            let root = Root { read_only, working_dir, files: &hosts, image, volumes: &volumes, share_except };
            program.mounts = files.arrange(mounts, has_root.then_some(&root))?;
            let components = vec![ComponentSpec { module, program }];
            Ok::<_, String>(Self {
                application: None,
                manifest_bytes: 0,
                components,
                triggers,
                is_task,
                files,
                image_files,
            })
        })
        .await
    }
}

#[async_trait]
impl Backend for Wasm {
    async fn create(&self, request: CreateRequest<'_>) -> Result<Box<dyn CreatedContainer>, PodError> {
        let CreateRequest { id, image, config, sandbox, log_path } = request;

        if let Some(device) = config.devices.first() {
            let path = &device.container_path;
            return Err(PodError::Invalid(format!(
                "WebAssembly containers cannot use devices such as {path}"
            )));
        }
        let group = TrustGroup::of(sandbox);
        // Before its file gets to a compiler.
        self.workers.check(&group).map_err(PodError::Start)?;
        let log = Arc::new(LogFile::new(request.log_root(), log_path)?);
        let root = files::root_dir(&self.dir.join(id));
        let trust = Trust::new(&request.env(), &config.mounts, root).map_err(PodError::Start)?;
        let network = PodNet::new(self.network.clone(), sandbox);
        let network = match hosts(config).map_err(PodError::Start)? {
            Some(text) => network.with_hosts(&text),
            None => network,
        };
        verify(image, &self.images).await?;
        let container = config.metadata.as_ref().map(|metadata| metadata.name.as_str()).unwrap_or_default();
        let mut options = options(config, &sandbox.config, container).map_err(PodError::Invalid)?;
        let unusable = |message: String| PodError::Load { image: name_of(config), message };
        let labels = ImageLabels::parse(&image.naru_labels).map_err(unusable)?;
        options.requests.is_exclusive =
            labels.has_exclusive_requests && options.requests.concurrency_per_instance.is_none();
        if !labels.shares {
            options.requests.concurrency_per_instance.get_or_insert(std::num::NonZeroU32::MIN);
        }
        let reuse = match options.max_requests_per_instance {
            None => labels.reuse,
            Some(0 | 1) => Reuse::Never,
            Some(max_requests) => Reuse::Instances { max_requests },
        };
        let loaded = match self.load(request, options.is_task).await? {
            Ok(loaded) => loaded,
            Err(missing) => return Ok(Box::new(missing)),
        };
        let loads_application = labels.initializes && !options.is_task;
        if loads_application && (loaded.components.is_empty() || !loaded.is_http()) {
            return Err(unusable(format!(
                "it has the label {INITIALIZE}, but no wasi:http component; remove the label"
            )));
        }
        let attempt = config.metadata.as_ref().map_or(0, |metadata| metadata.attempt);
        let messaging = backends::messaging(
            &request.env(),
            &options,
            sandbox.metadata().uid,
            sandbox.recorder.workload_name(),
        );
        let subscribes =
            loaded.triggers.as_ref().is_some_and(|triggers| triggers.subscribe_to_server(&messaging));
        let serves_http = loaded.is_http();
        // Interpreters try their passwords while they load.
        let checks_logins = !loads_application && loaded.has_logins();
        let has_handler = serves_http && !loaded.components.is_empty();
        let is_sidecar = labels.is_sidecar;
        let first_request = FirstRequest::of(&config.annotations, is_sidecar).filter(|_| has_handler);
        let assets = loaded.assets(labels).await.map_err(unusable)?;
        let http_ports = if loaded.is_http() {
            let is_spin =
                loaded.application.is_some() || SPIN_HANDLERS.contains(&sandbox.runtime_handler.as_str());
            ports::http_ports(config, &request.env(), is_spin)?
        } else {
            Vec::new()
        };
        let host = Arc::new(ContainerHost::new(sandbox, container, &self.warnings, &self.key_value));
        file_warnings::send(request, &loaded, &trust, &*host);
        let reuse = reuse::limited(reuse, &loaded.components, &*host);
        let idle_timeout = loaded.idle_timeout(&options, subscribes);
        let Loaded { application, manifest_bytes, components, triggers, files, image_files, .. } = loaded;
        let backend_mounts = BackendMounts::resolve(&config.mounts).map_err(PodError::Start)?;
        let (own_dir, events) = (self.dir.join(id), Arc::clone(&host));
        let turn = if backend_mounts.is_empty() {
            None
        } else {
            Some(self.settings_readers.share(&host.pod.namespace).take(1).await)
        };
        let spin_ports = http_ports.iter().filter(|_| triggers.is_some());
        let gateway_tokens = spin_ports.filter_map(|port| gateway_token(&host.pod.uid, *port)).collect();
        let call_chain_key = config.annotations.get(CALL_CHAIN_KEY).map(Secret::new).unwrap_or_default();
        let read = blocking(move || {
            let _turn = turn;
            let settings = backend_mounts.settings(options, application.as_deref(), &own_dir, &*events);
            settings.map(|settings| {
                (
                    ContainerSettings {
                        messaging,
                        assets,
                        manifest_bytes,
                        gateway_tokens,
                        call_chain_key,
                        ..settings
                    },
                    backend_mounts,
                )
            })
        });
        let (mut settings, backend_mounts) = read.await.map_err(PodError::Invalid)?;
        settings.sqlite.is_new_version = config.annotations.contains_key(naru_protocol::FIRST_REQUEST);
        let initialization = Initialization {
            migrates: settings.sqlite.owner.is_some() && !settings.sqlite.migrations.is_empty(),
            loads_application,
            checks_logins,
            subscribes,
            serves_without_broker: serves_http && !config.annotations.contains_key(MUST_SUBSCRIBE),
            on_failure: OnFailure::of_attempt(attempt),
        };
        if settings.queue_owner.is_none() {
            spin::warn_of_crons(triggers.as_ref(), &*host);
        }
        for component in &components {
            backends::check_grants(&component.program.settings, &settings).map_err(PodError::Invalid)?;
        }
        if components
            .iter()
            .flat_map(|component| component.module.imports())
            .any(|name| backends::needs_credentials(name, &settings))
        {
            host.prepare_key_value();
        }
        let (local_containers, proxies) = (Arc::clone(&self.local_containers), Proxies::new(&config.envs));
        let outgoing =
            Arc::new(Outgoing::new(network, &host.pod.namespace, local_containers, proxies, trust));
        let recorder = recording::recorder(sandbox, &request.env(), &settings, &outgoing, &host);
        let modules = components.iter().map(|component| component.module.clone()).collect();
        let prepare =
            |ComponentSpec { module, program }| PreparedComponent { code: module.code().clone(), program };
        let spec = PreparedContainer {
            name: match &sandbox.config.metadata {
                Some(pod) => format!("{}/{}/{container}", pod.namespace, pod.name),
                None => container.to_owned(),
            },
            namespace: sandbox.metadata().namespace,
            components: components.into_iter().map(prepare).collect(),
            triggers,
            settings,
            host,
            records: if is_sidecar { Arc::new(SidecarRecords(recorder.clone())) } else { recorder.clone() },
            http_ports,
            reuse,
            limits: Limits::default(),
            outgoing,
            log: Arc::new(RecordedLog { file: log.clone(), recorder: recorder.clone() }),
            stdin: config.stdin,
            code_quota: CodeQuota::of(request, &self.images),
        };
        let (workers, engine) = (Arc::clone(&self.workers), self.engine.clone());
        Ok(Box::new(CreatedWasm {
            placement: Placement {
                workers,
                group,
                engine,
                idle_timeout,
                initialization,
                first_request,
                is_sidecar,
            },
            modules,
            local_containers: Arc::clone(&self.local_containers),
            spec,
            declared_ports: ports::declared_ports(config)?,
            files: (files, image_files, backend_mounts),
            log,
            recorder,
            stdin_once: config.stdin_once,
            is_service: config.command == ["service"],
        }))
    }

    async fn remove(&self, _container_id: &str) -> Result<(), PodError> {
        Ok(()) // The container's files were removed when it exited.
    }

    async fn disk_usage(&self, container_id: &str, counts_inodes: bool, stop: CancellationToken) -> u64 {
        let dir = self.dir.join(container_id);
        let usage = tokio::task::spawn_blocking(move || {
            DiskUsage::below(&dir, &stop).counting_inodes(counts_inodes).own()
        });
        usage.await.unwrap_or_default()
    }

    fn changes_dir(&self, container_id: &str) -> Option<PathBuf> {
        Some(files::root_dir(&self.dir.join(container_id)))
    }

    fn copies_image(&self) -> bool {
        true
    }

    async fn prepare(&self, image: &Image) {
        let ImageKind::Wasm { file, layout: WasmLayout::Program | WasmLayout::ProgramWithFiles } =
            &image.kind
        else {
            return;
        };
        if ImageLabels::parse(&image.naru_labels).is_ok()
            && verify(image, &self.images).await.is_ok()
            && let Err(error) = self.engine.prepare(file, &image.content_digest).await
        {
            tracing::debug!(digest = image.digest, %error, "this image cannot be compiled");
        }
    }

    fn is_compiling(&self, image: &Image) -> bool {
        self.engine.is_loading(&image.content_digest)
            || self.loading.lock().iter().filter_map(Weak::upgrade).any(|digest| *digest == image.digest)
    }

    fn outlives_runtime(&self) -> bool {
        false
    }
}

/// The text of the pod's own hosts file, if it has one.
fn hosts(config: &ContainerConfig) -> Result<Option<String>, String> {
    let Some(mount) = config.mounts.iter().find(|mount| mount.container_path == HOSTS) else {
        return Ok(None);
    };
    let text = Mounted::resolve(mount)?.read(MAX_HOSTS);
    text.map(Some).map_err(|error| format!("cannot read {}: {error}", mount.host_path))
}

/// The [`image_name`] of a container.
fn name_of(config: &ContainerConfig) -> String {
    config.image.as_ref().map(image_name).unwrap_or_default().to_owned()
}

async fn verify(image: &Image, images: &ImageStore) -> Result<(), PodError> {
    if images.is_verified(image) {
        return Ok(());
    }
    let (images, image) = (images.clone(), image.clone());
    let verified = tokio::task::spawn_blocking(move || images.verify(&image)).await;
    verified.map_err(|error| PodError::Start(error.to_string()))?.map_err(PodError::Image)
}

/// The container's working directory, or else the image's.
fn working_dir<'a>(config: &'a ContainerConfig, image: &'a Image) -> Option<&'a str> {
    Some(config.working_dir.as_str()).filter(|dir| !dir.is_empty()).or(image.working_dir.as_deref())
}

/// Whether a user has mounted this for the guests. Other mounts come with every pod, or are for the runtime.
fn is_volume(config: &ContainerConfig, mount: &k8s_cri::v1::Mount) -> bool {
    !([HOSTS, TOKEN_DIR, DEFAULT_MESSAGE_PATH].contains(&mount.container_path.as_str())
        || is_message_file(config, mount)
        || backends::is_for_backends(mount))
}

/// The most mounts of a container. Arranging them takes quadratic time, and each path of a guest is compared with all.
const MAX_MOUNTS: usize = 500;

/// The mounts that wasm containers get, and the hosts file.
fn mounts(config: &ContainerConfig, is_http: bool) -> Result<(Vec<Mounted>, Vec<Mounted>), String> {
    if config.mounts.len() > MAX_MOUNTS {
        return Err(format!("a WebAssembly container can have {MAX_MOUNTS} mounts; mount whole directories"));
    }
    let paths: Vec<_> = config.mounts.iter().map(|mount| files::normalized(&mount.container_path)).collect();
    let (mut mounts, mut hosts) = (Vec::new(), Vec::new());
    for (index, mount) in config.mounts.iter().enumerate() {
        let path = mount.container_path.as_str();
        let is_covered = paths[index + 1..].contains(&paths[index]);
        if is_covered || backends::is_for_backends(mount) {
            // Guests do not see it.
        } else if path == HOSTS && !is_http {
            hosts.push(Mounted::resolve(mount)?);
        } else if !(NOT_FOR_WASM.contains(&path) || is_http && path == NOT_FOR_SERVICES) {
            make_message_file(config, mount)?;
            mounts.push(Mounted::resolve(mount)?);
        }
    }
    Ok((mounts, hosts))
}

/// The options from the agent. A kubelet passes only the pod's annotations.
fn options(
    config: &ContainerConfig,
    sandbox: &PodSandboxConfig,
    container: &str,
) -> Result<WasmOptions, String> {
    match config.annotations.get(WASM_OPTIONS) {
        Some(json) => {
            serde_json::from_str(json).map_err(|error| format!("annotation {WASM_OPTIONS}: {error}"))
        }
        None => {
            WasmOptions::from_annotations(&sandbox.annotations, container).map_err(|error| error.to_string())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_mount_at_a_path_wins_and_their_number_is_bounded() {
        let mount = |host_path: &str, container_path: &str| k8s_cri::v1::Mount {
            host_path: host_path.into(),
            container_path: container_path.into(),
            ..Default::default()
        };
        let config = |mounts| ContainerConfig { mounts, ..ContainerConfig::default() };
        let (found, _) = mounts(&config(vec![mount("/one", "/a/b"), mount("/two", "/a//b/")]), true).unwrap();
        assert_eq!(found.iter().map(Mounted::path).collect::<Vec<_>>(), [PathBuf::from("/two")]);
        assert!(mounts(&config(vec![mount("/one", "/a"); MAX_MOUNTS + 1]), true).is_err());
    }
}
