//! The interface between the CRI server and the backends that run containers.
//!
//! A [`Backend`] runs containers of one kind, such as WebAssembly. The image decides about the kind, so one pod may have
//! containers of several kinds. Each container goes through [`Backend::create`], [`CreatedContainer::start`],
//! [`RunningContainer::wait`] and [`Backend::remove`].
//!
//! Containers are described in CRI's own types. These have everything that an OCI runtime needs, too: user,
//! capabilities, devices, terminal, cgroup, and the namespaces that a pod's containers share.
//!
//! Not here: sandboxes, names and records of containers (`pods`).

use std::{
    collections::HashSet,
    io, iter,
    ops::Add,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use http::{Request, Response};
use k8s_cri::v1::{ContainerConfig, ImageSpec, KeyValue, LinuxContainerResources};
use naru_files::deleted_files::DeletedFile;
use naru_linux_containers::DiskIo;
use naru_model::telemetry::ComponentImports;
use naru_oci_fallback::Image;
use naru_wasi_shim::{HttpBody, NetworkError};
use tokio_util::sync::CancellationToken;

use super::{
    error::PodError,
    sandbox::{Sandbox, host_name},
};

/// The directory with an application's own files. A volume of its claim at or below it gets the files of a Linux image.
pub(super) const PROJECT_DIR: &str = "/app";

/// Runs containers of one kind.
#[async_trait]
pub(super) trait Backend: Send + Sync + 'static {
    /// Prepares a container so that it can start at once. If this fails, or the result is dropped, nothing is left of it.
    async fn create(&self, request: CreateRequest<'_>) -> Result<Box<dyn CreatedContainer>, PodError>;

    /// Removes a stopped or never-started container's files, except its log.
    async fn remove(&self, container_id: &str) -> Result<(), PodError>;

    /// A container's disk usage in bytes, excluding mounts and its log. Slow if it has many files; returns early when
    /// `stop` is cancelled. See [`naru_files::DiskUsage::counting_inodes`].
    async fn disk_usage(&self, container_id: &str, counts_inodes: bool, stop: CancellationToken) -> u64;

    /// The directory with the files that the container writes outside its volumes.
    fn changes_dir(&self, container_id: &str) -> Option<PathBuf>;

    /// Whether [`Self::create`] copies the image's files to [`Self::changes_dir`].
    fn copies_image(&self) -> bool {
        false
    }

    /// The working directory of a Linux container.
    fn working_dir(&self, _container_id: &str) -> Option<PathBuf> {
        None
    }

    /// The files in a volume at [`PROJECT_DIR`] that keep the application's content, and not the image's new one.
    fn conflicting_files(&self, _container_id: &str) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Does the slow work of creating this image's first container ahead of time. Failures are left for that container
    /// to report.
    async fn prepare(&self, _image: &Image) {}

    /// Whether containers wait for this image to be compiled.
    fn is_compiling(&self, image: &Image) -> bool;

    /// Whether containers keep running when this process exits.
    fn outlives_runtime(&self) -> bool;
}

/// The description of a new container.
#[derive(Clone, Copy)]
pub(super) struct CreateRequest<'a> {
    /// Unique on this node.
    pub id: &'a str,
    pub image: &'a Image,
    pub config: &'a ContainerConfig,
    pub sandbox: &'a Sandbox,
    /// The log file, in CRI's format. Without one, the output is dropped.
    pub log_path: Option<&'a Path>,
}

impl CreateRequest<'_> {
    /// The container's environment.
    pub fn env(&self) -> Vec<(String, String)> {
        env(&self.image.env, &host_name(&self.sandbox.config), &self.config.envs)
    }

    /// The directory with the logs of all pods. A pod may have it mounted, and put links there.
    pub fn log_root(&self) -> &Path {
        let pod_dir = Path::new(&self.sandbox.config.log_directory);
        pod_dir.parent().unwrap_or(pod_dir)
    }
}

/// The image's name as the user wrote it. A kubelet requests the image by its digest.
pub(super) fn image_name(spec: &ImageSpec) -> &str {
    if spec.user_specified_image.is_empty() { &spec.image } else { &spec.user_specified_image }
}

/// A container's command line: `command` replaces the image's entrypoint and, as in Kubernetes, also its cmd; `args`
/// replaces only the cmd.
pub(super) fn command_line(image: &Image, config: &ContainerConfig) -> Vec<String> {
    let mut line = if config.command.is_empty() { image.entrypoint.clone() } else { config.command.clone() };
    if !config.args.is_empty() {
        line.extend_from_slice(&config.args);
    } else if config.command.is_empty() {
        line.extend_from_slice(&image.cmd);
    }
    line
}

/// The environment: the host name, overridden by the image's variables, overridden by the container's.
fn env(image_env: &[String], host_name: &str, container_env: &[KeyValue]) -> Vec<(String, String)> {
    let image_env = image_env.iter().filter_map(|variable| variable.split_once('='));
    let container_env = container_env.iter().map(|variable| (&*variable.key, &*variable.value));
    let all = iter::once(("HOSTNAME", host_name)).chain(image_env).chain(container_env);
    // The last value of each name counts.
    let mut seen = HashSet::new();
    let last = all.rev().filter(|(name, _)| seen.insert(*name));
    let mut env: Vec<_> = last.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    env.reverse();
    env
}

/// A container that can start now.
#[async_trait]
pub(super) trait CreatedContainer: Send {
    /// Starts the container with these limits.
    ///
    /// # Errors
    /// A user-facing message.
    async fn start(
        self: Box<Self>,
        resources: Option<&LinuxContainerResources>,
    ) -> Result<Arc<dyn RunningContainer>, String>;

    /// The TCP ports on which the container is known to listen, if it is WebAssembly.
    fn ports(&self) -> &[u16] {
        &[]
    }

    /// Sets the size in bytes at which its log is rotated, if the backend does that itself.
    fn set_max_log_file(&self, _bytes: u64) {}
}

/// A container that was started. It may have exited since.
#[async_trait]
pub(super) trait RunningContainer: Send + Sync + 'static {
    /// Waits for the container to exit. Its log is complete then.
    async fn wait(&self) -> ExitStatus;

    /// Stops the container gracefully, kills it after `grace`, and returns when it has exited.
    async fn stop(&self, grace: Duration);

    /// Changes the limits.
    ///
    /// # Errors
    /// A user-facing message. The limits stay unchanged.
    async fn set_resources(&self, resources: &LinuxContainerResources) -> Result<(), String>;

    async fn usage(&self) -> Usage;

    /// The deleted files that it holds open. For those outside its volumes, the source has the container's ID as a component.
    /// May be slow; returns early when `stop` is cancelled.
    async fn deleted_files(&self, stop: CancellationToken) -> Vec<DeletedFile>;

    /// What its WebAssembly components import.
    fn imports(&self) -> Vec<ComponentImports> {
        Vec::new()
    }

    /// Sets whether the container may become idle: unloaded until its next request, while it still counts as running.
    ///
    /// # Errors
    /// The reason why it never idles.
    fn allow_idling(&self, _is_allowed: bool) -> Result<(), &'static str> {
        Err("it is a Linux container")
    }

    /// Begins to make the container idle before its timeout, if it may idle and is not in use. Returns whether it tries.
    fn unload_early(&self) -> bool {
        false
    }

    /// Whether the container's application has yet to load. It stays true if that fails.
    fn is_initializing(&self) -> bool {
        false
    }

    /// Completes when [`Self::is_initializing`] has become false, and never if it was so from the start.
    async fn wait_until_initialized(&self) {
        std::future::pending::<()>().await;
    }

    fn is_idle(&self) -> bool {
        false
    }

    /// Completes when [`Self::is_idle`] returns this, and never after the container's exit.
    async fn wait_until_idle_is(&self, _is_idle: bool) {
        std::future::pending::<()>().await;
    }

    /// Kills the container because the node has no memory left, unless the kernel can do that itself.
    fn kill_for_memory(&self, _message: String) {}

    /// Writes these limits again where another program has changed them. Returns whether one had.
    async fn restore_resources(&self, _resources: &LinuxContainerResources) -> Result<bool, String> {
        Ok(false)
    }

    /// Saves the container's memory and files. The container keeps running.
    async fn checkpoint(&self, request: CheckpointRequest<'_>) -> Result<(), PodError>;

    /// Listens in the pod's network namespace, which was created after the container started. `is_host_network` means that
    /// the container is already in that namespace. Failures become events of the pod.
    fn join_namespace(&self, _is_host_network: bool) {}

    /// Takes requests only through the pod's network namespace from now on. Idempotent.
    fn end_shortcuts(&self) {}

    /// Closes each connection as soon as it has no request in flight, until [`Self::end_drain`]. Waits up to `timeout`
    /// for the requests that are in flight now, incoming and outgoing.
    async fn drain(&self, _timeout: Duration) {}

    /// Makes new clients wait, until [`Self::end_drain`]. Returns whether all connections have closed within `timeout`.
    async fn pause_listeners(&self, _timeout: Duration) -> bool {
        true
    }

    fn end_drain(&self) {}

    /// The ports on which the runtime listens for the container.
    fn http_ports(&self) -> Vec<u16> {
        Vec::new()
    }

    /// Whether it gets the deliveries to paths below `/.naru`, whichever port of its pod they are for.
    fn takes_pod_deliveries(&self) -> bool {
        false
    }

    /// Serves the delivery of a Queue to one of [`Self::http_ports`]. The guest has `timeout` to respond.
    ///
    /// # Errors
    /// [`NetworkError::Refused`] if the container has not seen the request.
    async fn deliver(
        &self,
        _request: Request<HttpBody>,
        _timeout: Duration,
    ) -> Result<Response<HttpBody>, NetworkError> {
        Err(NetworkError::Refused("the runtime does not listen for the container".into()))
    }

    /// Reports a warning event of the container, if it is WebAssembly.
    fn warn(&self, _reason: &'static str, _message: String) {}

    /// Whether the container counts all requests that it gets. Otherwise they are only counted where they are
    /// forwarded.
    fn counts_requests(&self) -> bool {
        false
    }

    /// Starts another program in the container.
    async fn exec(&self, request: ExecRequest) -> Result<Session, PodError>;

    /// Reports a warning event if the exec probe or hook that was just started runs another program than it names.
    fn check_probe_or_hook(&self, _command: &[String]) {}

    /// Attaches to the streams of the container's main process. Output begins with the current line.
    async fn attach(&self) -> Result<Session, PodError>;

    /// Continues in a new log file, after the old one was renamed.
    async fn reopen_log(&self) -> io::Result<()>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExitReason {
    /// Exit code 0.
    Completed,
    /// A non-zero exit code, or a signal.
    Error,
    /// The container needed more memory than its limit.
    OutOfMemory,
    /// The container's worker process was killed, has crashed or hung.
    WorkerLost,
    /// The runtime has stopped a new server, because its start was refused a write.
    WriteRefused,
    /// The container exited while no runtime was running.
    Unknown,
}

#[derive(Debug, Clone)]
pub(super) struct ExitStatus {
    /// 0 to 255. 128 plus the signal's number if a signal terminated the container.
    pub code: i32,
    pub reason: ExitReason,
    /// Details for the user, such as a backtrace.
    pub message: String,
    pub finished_at: SystemTime,
    /// Whether some of the container's output could not be written to its log.
    pub has_lost_output: bool,
    /// The container's CPU time since its start. Zero if it is unknown.
    pub cpu_time: Duration,
}

/// The resource usage of a container. Times and counts are cumulative since its start. Values that its backend does not
/// measure are `None`.
#[derive(Debug, Clone, Default)]
pub(super) struct Usage {
    pub cpu_time: Duration,
    /// The periods in which the container was active under a CPU limit.
    pub cpu_periods: u64,
    /// The periods in which the container reached its CPU limit, and the time for which it was throttled.
    pub throttled_periods: u64,
    pub throttled: Duration,
    /// Total memory, including the page cache.
    pub total_bytes: u64,
    /// Memory excluding the immediately reclaimable page cache.
    pub working_set_bytes: u64,
    pub anonymous_bytes: u64,
    pub cache_bytes: u64,
    pub swap_bytes: Option<u64>,
    pub page_faults: Option<u64>,
    pub major_page_faults: Option<u64>,
    /// Processes and threads.
    pub threads: Option<u64>,
    pub disks: Vec<DiskIo>,
}

impl Add<&Self> for Usage {
    type Output = Self;

    /// Adds the figures that CRI has for a whole pod.
    fn add(self, other: &Self) -> Self {
        let sum = |one: Option<u64>, other: Option<u64>| one.into_iter().chain(other).reduce(u64::add);
        Self {
            cpu_time: self.cpu_time + other.cpu_time,
            total_bytes: self.total_bytes + other.total_bytes,
            working_set_bytes: self.working_set_bytes + other.working_set_bytes,
            anonymous_bytes: self.anonymous_bytes + other.anonymous_bytes,
            page_faults: sum(self.page_faults, other.page_faults),
            major_page_faults: sum(self.major_page_faults, other.major_page_faults),
            threads: sum(self.threads, other.threads),
            ..Self::default()
        }
    }
}

pub(super) struct CheckpointRequest<'a> {
    pub sandbox: &'a Sandbox,
    /// The container's name in its pod.
    pub name: &'a str,
    pub image: &'a ImageSpec,
    /// The image's name with its digest.
    pub image_ref: &'a str,
    /// The file to create.
    pub archive: &'a Path,
    pub timeout: Duration,
}

#[derive(Debug)]
pub(super) struct ExecRequest {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Whether the program's stdin is connected. Otherwise it is empty.
    pub stdin: bool,
    /// The columns and rows of a TTY to allocate, if the backend supports it.
    pub terminal: Option<(u16, u16)>,
}

/// The streams of a program. Dropping them terminates a program that was started with [`RunningContainer::exec`].
pub(super) struct Session {
    pub input: Option<Box<dyn Input>>,
    /// Ends after [`Output::Exited`] or an error.
    pub output: BoxStream<'static, Result<Output, PodError>>,
    /// Changes width and height of the terminal, if there is one.
    pub resize: Option<Resize>,
}

/// Resizes a terminal to the given columns and rows.
pub(super) type Resize = Box<dyn Fn(u16, u16) + Send>;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Output {
    Stdout(Bytes),
    Stderr(Bytes),
    /// The program has exited with this code.
    Exited(i32),
}

/// The standard input of a program.
#[async_trait]
pub(super) trait Input: Send {
    /// Writes to the input. Waits while the program is not reading.
    ///
    /// # Errors
    /// The program takes no more input.
    async fn write(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Signals the end of the client's input. With `stdin` but not `stdinOnce`, the main process's input stays open for
    /// the next client.
    async fn close(&mut self);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pod_s_environment_goes_over_the_image_s() {
        #[track_caller]
        fn check(image_env: &[&str], pod_env: &[(&str, &str)], expected: &[(&str, &str)]) {
            let image_env: Vec<_> =
                ["A=image", "B=image"].iter().chain(image_env).map(ToString::to_string).collect();
            let variable = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
            let pod_env: Vec<_> =
                pod_env.iter().map(variable).map(|(key, value)| KeyValue { key, value }).collect();
            let expected: Vec<_> = expected.iter().map(variable).collect();
            assert_eq!(env(&image_env, "web-0", &pod_env), expected);
        }
        check(&[], &[("B", "pod")], &[("HOSTNAME", "web-0"), ("A", "image"), ("B", "pod")]);
        check(&["HOSTNAME=x"], &[], &[("A", "image"), ("B", "image"), ("HOSTNAME", "x")]);
        check(&[], &[("HOSTNAME", "y")], &[("A", "image"), ("B", "image"), ("HOSTNAME", "y")]);
    }
}
