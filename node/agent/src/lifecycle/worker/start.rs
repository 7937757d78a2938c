//! Starts a container: image, volumes, environment, hook.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::Container;

use super::{Worker, actions::Failed, task};
use crate::{
    cluster::recently,
    container_config::{ContainerInput, Environment, Sources, hosts_file},
    lifecycle::{hooks, termination_message},
    pod::{
        Backoff, CONTAINER_DELAYS, Role,
        reconcile::{Kill, Start, Waiting},
    },
    status::EventKind,
    volumes,
};

/// If creating a container takes longer than this, the agent checks whether the runtime is compiling the image.
const SHORT_CREATION: Duration = Duration::from_secs(1);
/// The longest time that a container waits for NetworkPolicies to learn its pod's address. After that, the API server
/// is assumed to be unavailable.
const ADDRESS_LIMIT: Duration = Duration::from_secs(5);

impl Worker {
    /// The time of the oldest read of a ConfigMap or Secret that a start may use: never one from before the pod's arrival.
    pub(super) fn not_before(&self) -> Instant {
        self.arrived_at.map_or_else(Instant::now, |arrived_at| arrived_at.max(recently()))
    }

    pub(super) async fn start_container(&mut self, start: &Start) -> Result<(), Failed> {
        if self.fail_if_repeated(&start.name) {
            return Ok(());
        }
        let Some((container, role)) = self.pod.container(&start.name) else { return Ok(()) };
        let container = container.clone();
        self.memory.linux_unavailable.remove(&start.name);
        let (image_ref, volume_images) = match self.images_for(&container, role).await {
            Ok(images) => images,
            Err(missing) => {
                self.memory.start_errors.insert(start.name.clone(), missing.waiting);
                return Err(Failed { retry_in: Some(missing.retry_in) });
            }
        };
        let not_before = self.not_before();
        self.arrived_at = None;
        // Volumes change while a pod runs only by refreshing; after an agent's restart they must be found again.
        let is_fresh = self.volumes_fresh_at.is_some_and(|at| at >= not_before);
        let has_mounts = container.volume_mounts.as_ref().is_some_and(|mounts| !mounts.is_empty())
            || container.volume_devices.as_ref().is_some_and(|devices| !devices.is_empty());
        if self.volumes.is_none() || (has_mounts && !is_fresh) {
            self.set_up_volumes(not_before).await?;
        }
        let input = self.container_input(start, image_ref, &volume_images, &container, not_before).await;
        let config =
            input.map_err(|reason| self.start_failed(start, role, "CreateContainerConfigError", &reason))?;
        if let Some(lost_at) = self.observed.latest(&start.name).and_then(|record| record.lost_worker()) {
            self.memory.worker_losses.entry(start.name.clone()).or_default().record(lost_at);
        }
        if let Some(failed_at) = start.failed_at {
            let previous = self.memory.backoff.get(&start.name).copied();
            let next = Backoff::next(previous, CONTAINER_DELAYS, failed_at, Timestamp::now());
            self.memory.backoff.insert(start.name.clone(), next);
        }
        self.wait_for_peers().await;
        let id = self.create_and_start(start, role, config).await?;
        self.memory.start_errors.remove(&start.name);
        self.memory.next_runs.remove(&start.name);
        let hook = container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.post_start.as_ref());
        let Some(hook) = hook else { return Ok(()) };
        let ip = self.pod_ip();
        let result = hooks::run(hook, &container, &id, &ip, &*self.context.node.runtime).await;
        let Err(reason) = result else { return Ok(()) };
        let message = format!("PostStartHook failed: {reason}");
        let target = (start.name.as_str(), role);
        self.context.node.events.container(
            &self.pod.identity,
            target,
            EventKind::Warning,
            "FailedPostStartHook",
            message.clone(),
        );
        let kill = Kill {
            id,
            name: start.name.clone(),
            message: "FailedPostStartHook".into(),
            grace_seconds: self.pod.grace_seconds(),
        };
        let _ = self.kill(&kill, true).await; // If the container survives, the next reconciliation sees it.
        Err(self.start_failed(start, role, "PostStartHookError", &message))
    }

    /// Waits until policies that allow connections from this pod know its address: many programs connect at once, and
    /// exit if they are refused.
    async fn wait_for_peers(&self) {
        let sandbox = self.observed.ready_sandbox();
        let address = sandbox.and_then(|sandbox| sandbox.ips.first()?.parse::<IpAddr>().ok());
        if let Some(address) = address.filter(|_| !self.pod.is_host_network()) {
            let known = self.context.network.policies.wait_for_address(&self.pod.identity.uid, address);
            let _ = tokio::time::timeout(ADDRESS_LIMIT, known).await;
        }
    }

    async fn create_and_start(
        &mut self,
        start: &Start,
        role: Role,
        config: cri::ContainerConfig,
    ) -> Result<String, Failed> {
        let context = self.context.clone();
        let mut permit = context.start_permits.acquire().await.expect("never closed");
        let log_path = config.log_path.clone();
        let image = config.image.clone().unwrap_or_default();
        let attempt = self.observed.ready_sandbox().map_or(0, |sandbox| sandbox.attempt);
        let request = cri::CreateContainerRequest {
            pod_sandbox_id: start.sandbox_id.clone(),
            config: Some(config),
            sandbox_config: Some(self.sandbox_config(attempt)),
        };
        let emit_event = |reason, message: String| {
            context.node.events.container(
                &self.pod.identity,
                (&start.name, role),
                EventKind::Normal,
                reason,
                message,
            );
        };
        self.has_containers = true;
        let mut creating = context.node.runtime.create_container(request);
        // The runtime may verify or extract the image first, so one query is not enough.
        let created = loop {
            if let Ok(created) = tokio::time::timeout(SHORT_CREATION, &mut creating).await {
                break created;
            }
            let is_compiling = context.node.runtime.is_compiling(&image.image).await.unwrap_or(false);
            if is_compiling {
                emit_event("Compiling", format!("Compiling image {:?}", image.user_specified_image));
            }
            // Compiling may take a minute, and a debugger waits for the pod's requests in flight. Other containers
            // can start meanwhile.
            if is_compiling || role == Role::Ephemeral {
                drop(permit);
                let created = creating.await;
                permit = context.start_permits.acquire().await.expect("never closed");
                break created;
            }
        };
        let id = match created {
            Ok(id) => id,
            Err(error) => {
                if error.is_linux_unavailable {
                    self.memory.linux_unavailable.insert(start.name.clone());
                }
                return Err(self.start_failed(start, role, "CreateContainerError", &error.message));
            }
        };
        let (name, linked_id) = (start.name.clone(), id.clone());
        self.change_logs("log collectors will not find a container's log", move |logs, pod| {
            logs.link(pod, &name, &linked_id, &log_path)
        })
        .await;
        emit_event("Created", format!("Created container: {}", start.name));
        if let Some(record) = self.start_record(&start.name)
            && let Err(error) = task::record_start(record).await
        {
            let message = format!("cannot record the start of the task: {error}");
            return Err(self.start_failed(start, role, "RunContainerError", &message));
        }
        if let Err(error) = context.node.runtime.start_container(&id).await {
            return Err(self.start_failed(start, role, "RunContainerError", &error.message));
        }
        drop(permit);
        emit_event("Started", format!("Started container {}", start.name));
        Ok(id)
    }

    /// Records why a container could not start, for the status, and writes an event.
    fn start_failed(&mut self, start: &Start, role: Role, reason: &str, message: &str) -> Failed {
        let waiting = Waiting { reason: reason.into(), message: message.into() };
        self.memory.start_errors.insert(start.name.clone(), waiting);
        let target = (start.name.as_str(), role);
        let message = format!("Error: {message}");
        self.context.node.events.container(&self.pod.identity, target, EventKind::Warning, "Failed", message);
        Failed { retry_in: None }
    }

    /// Enforces `runAsNonRoot`: rejects a container that would run as root.
    async fn check_user(&self, container: &Container, image_ref: &str) -> Result<(), String> {
        let pod_context = self.pod.spec().security_context.as_ref();
        let own = container.security_context.as_ref();
        let must_check = own
            .and_then(|own| own.run_as_non_root)
            .or_else(|| pod_context.and_then(|pod_context| pod_context.run_as_non_root));
        if must_check != Some(true) {
            return Ok(());
        }
        let place = format!("(pod: {:?}, container: {})", self.pod.identity.long_name(), container.name);
        let user = own
            .and_then(|own| own.run_as_user)
            .or_else(|| pod_context.and_then(|pod_context| pod_context.run_as_user));
        if let Some(user) = user {
            let refused = format!("container's runAsUser breaks non-root policy {place}");
            return if user == 0 { Err(refused) } else { Ok(()) };
        }
        let image =
            self.context.node.runtime.image_status(image_ref).await.map_err(|error| error.to_string())?;
        let Some(image) = image else { return Ok(()) }; // Creating the container will report the missing image.
        if !image.username.is_empty() {
            let user = image.username;
            return Err(format!(
                "container has runAsNonRoot and image has non-numeric user ({user}), cannot verify user is non-root {place}"
            ));
        }
        match image.uid {
            Some(user) if user.value == 0 => {
                Err(format!("container has runAsNonRoot and image will run as root {place}"))
            }
            _ => Ok(()),
        }
    }

    async fn container_input(
        &self,
        start: &Start,
        image_ref: String,
        volume_images: &volumes::VolumeImages,
        container: &Container,
        not_before: Instant,
    ) -> Result<cri::ContainerConfig, String> {
        let uses_linux_permission = self.use_linux_permission(&image_ref).await?;
        self.check_user(container, &image_ref).await?;
        self.context.network.services.wait_synced().await;
        let with_links = self.pod.spec().enable_service_links.unwrap_or(true);
        let services = self.context.network.services.environment(&self.pod.identity.namespace, with_links);
        let addresses = self.addresses();
        let sources = Sources {
            pod: &self.pod,
            objects: &self.context.objects,
            services: &services,
            addresses: &addresses,
            allocatable: self.context.allocatable.within(self.pod.spec()),
            not_before,
        };
        let environment: Environment = sources.environment(container).await?;
        if !environment.skipped.is_empty() {
            let message = format!(
                "Keys [{}] from the EnvFrom sources were skipped since they are considered invalid environment variable names.",
                environment.skipped.join(", ")
            );
            self.context.node.events.pod(
                &self.pod.identity,
                EventKind::Warning,
                "InvalidEnvironmentVariableNames",
                message,
            );
        }
        if environment.lacks_service_links {
            let message = format!(
                "Container {} gets no variables for the namespace's Services, because they exceed the size of its \
                 environment; use DNS names, and set enableServiceLinks to false",
                container.name
            );
            self.context.node.events.pod(
                &self.pod.identity,
                EventKind::Warning,
                "TooManyServiceLinks",
                message,
            );
        }
        let paths = self.volumes.clone().unwrap_or_default();
        let restart_count = start.restart_count;
        let mut mounts = volumes::mounts(&self.pod, container, &paths, volume_images, &environment)?;
        let uid = &self.pod.identity.uid;
        let message = self.context.node.directories.termination_message(uid, &container.name, restart_count);
        mounts.push(termination_message::mount(container, &message));
        let hosts = self.context.node.directories.hosts_file(uid);
        let domain = &self.context.cluster_domain;
        mounts.extend(hosts_file::mount(&self.pod, container, &addresses, domain, &hosts)?);
        let input = ContainerInput {
            pod: &self.pod,
            container,
            restart_count,
            image_ref,
            environment: &environment,
            mounts,
            devices: volumes::devices(&self.pod, container, &paths)?,
            node_memory_bytes: self.context.allocatable.memory_bytes,
            seccomp_profiles: &self.context.storage.drivers.dir.seccomp_profiles(),
        };
        let mut config = input.config()?;
        if let Some(bytes) = self.context.tenants.image_bytes(&self.pod.identity.namespace) {
            config.annotations.insert(naru_model::tenant::IMAGE_BYTES.into(), bytes.to_string());
        }
        if let Some(key) = self.context.network.services.api_uid() {
            config.annotations.insert(naru_protocol::CALL_CHAIN_KEY.into(), key);
        }
        if uses_linux_permission {
            config.annotations.insert(naru_model::tenant::ALLOW_LINUX.into(), "true".into());
        }
        Ok(config)
    }
}
