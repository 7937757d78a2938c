//! `naru run`: runs a WebAssembly file or an image in a cluster until Ctrl-C.
//!
//! A program runs as a pod behind a Service, whose address does not change. When the file changes, a new pod replaces
//! the old one as soon as it is ready. Pods, Service and image share a name that is free in the namespace, and are
//! removed when the command exits.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fs::Metadata,
    io::{ErrorKind, Write as _},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    pin::pin,
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context as _, bail};
use futures::AsyncBufReadExt as _;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Service};
use kube::{
    Api, Client, Resource as _, ResourceExt as _,
    api::{DeleteParams, ListParams, LogParams, PostParams},
    runtime::wait::await_condition,
};
use naru_connections::real_address;
use naru_model::image_name::ImageName;
use serde_json::json;
use tokio::{net::TcpStream, sync::oneshot};
use tokio_util::sync::CancellationToken;

use crate::{
    args::{RunArgs, UpArgs},
    cluster::{self, NotRunning},
    image,
    log_text::LogText,
    output, signals, up,
};

/// The interval between checks of the file. A changed file is read once it stays the same for one interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The grace period for a program to exit after SIGTERM.
const GRACE_SECONDS: i64 = 5;
/// The time to wait for the exit code after the log has ended. Then the log is opened again.
const END_DEADLINE: Duration = Duration::from_secs(2);
/// Timeout for a new pod to listen. Then the old one is removed, since the program may not be a server.
const LISTEN_DEADLINE: Duration = Duration::from_secs(1);
const CONNECT_EVERY: Duration = Duration::from_millis(10);
/// How long to wait for a program to listen before hinting that it uses another port.
const HINT_AFTER: Duration = Duration::from_secs(3);
/// Connect timeout when probing for the port on which a program listens.
const CONNECT_DEADLINE: Duration = Duration::from_millis(200);
/// The ports on which images of well-known servers listen.
const USUAL_PORTS: [u16; 14] =
    [80, 443, 3000, 3306, 4000, 5000, 5432, 6379, 8000, 8080, 8081, 8443, 8888, 9090];
/// The label of pods and Services created by `naru run`.
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
const MANAGER: &str = "naru-run";
const INSTANCE: &str = "app.kubernetes.io/instance";
/// The number of names to try: `hello`, `hello-2`, and so on.
const NAMES: usize = 100;

/// Runs the program until it exits or the user stops it. Returns the program's exit code.
pub async fn run(args: RunArgs) -> anyhow::Result<ExitCode> {
    // Check the files first: a bad one needs no cluster.
    let mut source = Source::of(&args)?;
    read_migrations(&args.sqlite)?;
    let shutdown = signals::shutdown_token()?;
    match cluster::any_running(args.kubeconfig.as_deref()).await {
        Ok(cluster) => run_in(cluster.client, &args, &mut source, &shutdown).await,
        Err(error) if error.is::<NotRunning>() => run_in_new_cluster(&args, &mut source, &shutdown).await,
        Err(error) => Err(error),
    }
}

/// Runs the program in the cluster of `~/.naru`, which runs only as long as the program.
async fn run_in_new_cluster(
    args: &RunArgs,
    source: &mut Source,
    shutdown: &CancellationToken,
) -> anyhow::Result<ExitCode> {
    eprintln!("naru: no cluster is running; starting the one in ~/.naru for this command");
    let up = UpArgs::on_free_port();
    // A token of its own: after Ctrl-C, the cluster must run until the program's objects are removed.
    let stop = CancellationToken::new();
    let (tell, ready) = oneshot::channel();
    let hurry = CancellationToken::new(); // A second signal terminates `naru run` at once.
    let mut cluster = pin!(up::serve(&up, &stop, &hurry, |kubeconfig, _| {
        let _ = tell.send(kubeconfig.to_owned());
        Ok(())
    }));
    let work = async {
        let kubeconfig = tokio::select! {
            kubeconfig = ready => kubeconfig.context("the cluster did not start")?,
            () = shutdown.cancelled() => return Ok(ExitCode::SUCCESS),
        };
        run_in(cluster::client(&kubeconfig).await?, args, source, shutdown).await
    };
    tokio::select! {
        biased;
        ended = &mut cluster => {
            ended?;
            bail!("the cluster exited unexpectedly")
        }
        outcome = work => {
            stop.cancel();
            cluster.await?;
            outcome
        }
    }
}

async fn run_in(
    client: Client,
    args: &RunArgs,
    source: &mut Source,
    shutdown: &CancellationToken,
) -> anyhow::Result<ExitCode> {
    let session = Session::begin(client, args, source).await?;
    let outcome = tokio::select! {
        outcome = session.run(source, args) => outcome,
        () = shutdown.cancelled() => Ok(ExitCode::SUCCESS),
    };
    let removed = session.remove(source).await;
    let code = outcome?;
    removed.map(|()| code)
}

/// The SQL of each `--sqlite`, under file names that sort in the order of the flags.
fn read_migrations(values: &[String]) -> anyhow::Result<BTreeMap<String, String>> {
    let mut migrations = BTreeMap::new();
    for (number, value) in (1..).zip(values) {
        let sql = match value.strip_prefix('@') {
            Some(path) => {
                std::fs::read_to_string(path).with_context(|| format!("cannot read {path} for --sqlite"))?
            }
            None => value.clone(),
        };
        migrations.insert(format!("{number:04}.sql"), sql);
    }
    Ok(migrations)
}

/// The program to run.
enum Source {
    File { path: PathBuf, bytes: Vec<u8>, stamp: Option<Stamp> },
    Image(String),
}

impl Source {
    fn of(args: &RunArgs) -> anyhow::Result<Self> {
        let path = PathBuf::from(&args.program);
        if path.is_file() && naru_oci_fallback::is_archive(&path).unwrap_or(false) {
            let path = path.display();
            bail!(
                "{path} holds images: import them with `naru image import {path}`, and run one by its name"
            );
        }
        // `naru run web` means the image, even if a directory `web` exists.
        if path.is_dir() && args.program.contains(['/', '.']) {
            bail!("{} is a directory: give a .wasm file, or an image's name with its tag", path.display());
        }
        // A name that ends in `.wasm` is hardly an image, so a typing error gives an error about the file.
        let is_file = path.is_file() || path.extension().is_some_and(|extension| extension == "wasm");
        if !is_file {
            if args.watch {
                bail!("--watch needs a file, and {} does not exist", args.program);
            }
            return Ok(Self::Image(args.program.clone()));
        }
        let stamp = Stamp::of(&path);
        Ok(Self::File { bytes: image::read_wasm(&path)?, path, stamp })
    }

    /// The file's or image's name, changed so that it is valid for a Service.
    fn label(&self) -> String {
        let name = match self {
            Self::File { path, .. } => path.file_stem().unwrap_or_default().to_string_lossy().into_owned(),
            Self::Image(image) => ImageName::split(image).base_name().to_owned(),
        };
        let is_allowed = |character: char| character.is_ascii_alphanumeric();
        let name: String =
            name.chars().map(|c| if is_allowed(c) { c.to_ascii_lowercase() } else { '-' }).take(40).collect();
        let name = name.trim_start_matches(|c: char| !c.is_ascii_lowercase()).trim_end_matches('-');
        if name.is_empty() { "program".into() } else { name.into() }
    }

    /// Waits until the file has new content that is completely written.
    async fn changed(&mut self) {
        let Self::File { path, bytes, stamp } = self else { return std::future::pending().await };
        loop {
            let seen = Stamp::of(path);
            // Polled, because notifications get lost when a build replaces the directory, and on network file systems.
            tokio::time::sleep(POLL_INTERVAL).await;
            // The file may be missing for a moment while a compiler replaces it.
            if seen.is_none() || seen == *stamp || seen != Stamp::of(path) {
                continue;
            }
            *stamp = seen;
            match image::read_wasm(path) {
                Ok(new) if new == *bytes => {}
                Ok(new) => {
                    *bytes = new;
                    return;
                }
                Err(error) => eprintln!("naru: {}", output::sentence(&error)),
            }
        }
    }
}

/// A file's identity and modification time, which change when the file is replaced or written.
#[derive(Debug, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    size: u64,
    modified: (i64, i64),
}

impl Stamp {
    fn of(path: &Path) -> Option<Self> {
        let of =
            |of: Metadata| Self { inode: of.ino(), size: of.len(), modified: (of.mtime(), of.mtime_nsec()) };
        std::fs::metadata(path).ok().map(of)
    }
}

/// The objects that this command created and removes when it exits.
struct Session {
    client: Client,
    pods: Api<Pod>,
    services: Api<Service>,
    name: String,
    image: String,
    args: Vec<String>,
    /// The address and port of the Service.
    address: SocketAddr,
}

impl Session {
    /// Creates the Service, under the first name that is free.
    async fn begin(client: Client, args: &RunArgs, source: &Source) -> anyhow::Result<Self> {
        let services: Api<Service> = Api::default_namespaced(client.clone());
        let label = source.label();
        for number in 1..=NAMES {
            let name = if number == 1 { label.clone() } else { format!("{label}-{number}") };
            let service = json!({
                "metadata": { "name": name, "labels": labels(&name) },
                "spec": { "selector": labels(&name), "ports": [{ "port": args.port }] },
            });
            let service = services.create(&PostParams::default(), &serde_json::from_value(service)?).await;
            let service = match service {
                Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => continue,
                made => made.with_context(|| format!("cannot create the service {name}"))?,
            };
            let ip = service.spec.and_then(|spec| spec.cluster_ip).unwrap_or_default();
            let ip = ip.parse().with_context(|| format!("the service {name} has no address"))?;
            let image = match source {
                Source::File { .. } => format!("run/{name}"),
                Source::Image(image) => image.clone(),
            };
            let (pods, args, port) = (Api::default_namespaced(client.clone()), args.args.clone(), args.port);
            return Ok(Self {
                client,
                pods,
                services,
                name,
                image,
                args,
                address: SocketAddr::new(ip, port),
            });
        }
        bail!("the service names {label} to {label}-{NAMES} are all taken; remove some of these services")
    }

    /// Runs the program. With `--watch`, runs it again whenever its file changes.
    async fn run(&self, source: &mut Source, args: &RunArgs) -> anyhow::Result<ExitCode> {
        let migrations = self.create_migrations(&args.sqlite).await?;
        loop {
            let outcome = match self.launch(source, migrations.as_deref()).await {
                Ok(pod) => tokio::select! {
                    outcome = self.attend(&pod) => outcome,
                    () = source.changed(), if args.watch => continue,
                },
                Err(error) => Err(error),
            };
            if !args.watch {
                return outcome;
            }
            if let Err(error) = outcome {
                eprintln!("naru: {}", output::sentence(&error));
            }
            eprintln!("naru: waiting for the file to change");
            source.changed().await;
        }
    }

    /// Creates a ConfigMap for the values of `--sqlite`, if there are any, and returns its name. It is deleted with the
    /// Service.
    async fn create_migrations(&self, values: &[String]) -> anyhow::Result<Option<String>> {
        if values.is_empty() {
            return Ok(None);
        }
        let owner = self.services.get(&self.name).await?.owner_ref(&());
        let config_map = serde_json::from_value(json!({
            "metadata": { "generateName": format!("{}-migrations-", self.name), "ownerReferences": [owner] },
            "data": read_migrations(values)?,
        }))?;
        let config_maps = Api::<ConfigMap>::default_namespaced(self.client.clone());
        let created = config_maps.create(&PostParams::default(), &config_map).await;
        Ok(Some(created.context("cannot create a ConfigMap for --sqlite")?.name_any()))
    }

    /// Creates a pod with the current version of the program, and with the ConfigMap `migrations`.
    async fn launch(&self, source: &Source, migrations: Option<&str>) -> anyhow::Result<String> {
        if let Source::File { bytes, .. } = source {
            image::upload(&self.client, &self.image, bytes.clone()).await?;
        }
        let port = self.address.port();
        let volumes = migrations.map(|name| json!([{ "name": "migrations", "configMap": { "name": name } }]));
        let mounts = migrations.map(|_| json!([{ "name": "migrations", "mountPath": "/.naru/migrations" }]));
        let pod = json!({
            "metadata": { "generateName": format!("{}-", self.name), "labels": labels(&self.name) },
            "spec": {
                "restartPolicy": "Never",
                "terminationGracePeriodSeconds": GRACE_SECONDS,
                "volumes": volumes,
                "containers": [{
                    "name": "main",
                    "image": self.image,
                    "args": self.args,
                    "volumeMounts": mounts,
                    "ports": [{ "containerPort": port }],
                    // Sends traffic to the pod only once the program listens.
                    "readinessProbe": { "tcpSocket": { "port": port }, "periodSeconds": 1 },
                }],
            },
        });
        let pod = self.pods.create(&PostParams::default(), &serde_json::from_value(pod)?).await;
        Ok(pod.with_context(|| format!("cannot create a pod for {}", self.name))?.name_any())
    }

    /// Prints a pod's log until it ends, and the Service's address once it can be reached.
    async fn attend(&self, pod: &str) -> anyhow::Result<ExitCode> {
        self.until(pod, |state| *state != RunState::Starting).await?;
        let mut end = pin!(self.follow(pod));
        tokio::select! {
            code = &mut end => return code,
            is_over = self.take_over(pod) => is_over?,
        }
        end.await
    }

    /// Removes the older pods once `pod` listens, exits without an error or takes too long. Prints the address once the
    /// Service can be reached.
    async fn take_over(&self, pod: &str) -> anyhow::Result<()> {
        let is_settled = |state: &RunState| matches!(state, RunState::Ready | RunState::Exited { .. });
        let settled = tokio::time::timeout(LISTEN_DEADLINE, self.until(pod, is_settled)).await;
        if let Ok(Ok(RunState::Exited { code: 1.., .. })) = settled {
            return Ok(()); // The new pod failed, so the older version keeps running.
        }
        let of_session = ListParams::default().labels(&self.selector());
        for other in self.pods.list_metadata(&of_session).await?.items {
            if other.name_any() != pod && other.metadata.deletion_timestamp.is_none() {
                self.pods.delete(&other.name_any(), &DeleteParams::default()).await?;
            }
        }
        let settled = tokio::select! {
            state = self.until(pod, is_settled) => state?,
            never = self.tell_other_port(pod) => match never {},
        };
        if settled == RunState::Ready {
            // Polled: the kernel refuses connections until the Service has an endpoint. Ctrl-C ends the loop.
            while TcpStream::connect(self.address).await.is_err() {
                tokio::time::sleep(CONNECT_EVERY).await;
            }
            output::say(format_args!("{} responds on http://{}", self.name, self.address))?;
        }
        Ok(())
    }

    /// Warns the user once if the program listens on a port other than the expected one.
    async fn tell_other_port(&self, pod: &str) -> Infallible {
        loop {
            tokio::time::sleep(HINT_AFTER).await;
            let ip = self.pods.get(pod).await.ok().and_then(|pod| pod.status?.pod_ip?.parse().ok());
            let Some(ip) = ip else { continue };
            let requested = self.address.port();
            if let Some(port) = listening_port(ip).await.filter(|port| *port != requested) {
                let name = &self.name;
                eprintln!(
                    "naru: {name} listens on port {port}, not on {requested}: run it with --port {port}"
                );
                return std::future::pending().await;
            }
        }
    }

    /// Waits until a pod has the state that `is_awaited` accepts.
    ///
    /// # Errors
    /// If the pod cannot start or was deleted.
    async fn until(&self, pod: &str, is_awaited: impl Fn(&RunState) -> bool) -> anyhow::Result<RunState> {
        let is_reached = |pod: Option<&Pod>| {
            let state = pod.map(RunState::of);
            state.is_none_or(|state| matches!(state, RunState::Failed(_)) || is_awaited(&state))
        };
        let reached = await_condition(self.pods.clone(), pod, is_reached).await;
        let reached = reached.with_context(|| format!("cannot watch the pod {pod}"))?;
        match RunState::of(&reached.with_context(|| format!("the pod {pod} was deleted"))?) {
            RunState::Failed(why) => bail!("cannot run {}: {why}", self.name),
            state => Ok(state),
        }
    }

    /// Copies the pod's log to standard output, and returns the pod's exit code. Returns early if nobody reads the
    /// output (`naru run … | head`).
    async fn follow(&self, pod: &str) -> anyhow::Result<ExitCode> {
        let (mut text, mut exit) = (LogText::new(), None);
        loop {
            let since_time = text.resume();
            let params = LogParams { follow: true, timestamps: true, since_time, ..LogParams::default() };
            let log = self.pods.log_stream(pod, &params).await;
            let mut log = pin!(log.with_context(|| format!("cannot read the log of the pod {pod}"))?);
            while let Ok(bytes) = log.fill_buf().await
                && !bytes.is_empty()
            {
                let length = bytes.len();
                let mut stdout = std::io::stdout().lock();
                match stdout.write_all(&text.take(bytes)).and_then(|()| stdout.flush()) {
                    Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(ExitCode::SUCCESS),
                    written => written.context("cannot write to standard output")?,
                }
                log.consume_unpin(length);
            }
            if let Some((code, reason)) = exit {
                if code != 0 {
                    eprintln!("naru: {} exited with code {code} ({reason})", self.name);
                }
                return Ok(ExitCode::from(u8::try_from(code).unwrap_or(1)));
            }
            // The log also ends when the connection breaks. So it is read once more after the program has exited.
            let is_over = |state: &RunState| matches!(state, RunState::Exited { .. });
            let end = tokio::time::timeout(END_DEADLINE, self.until(pod, is_over)).await;
            if let Ok(Ok(RunState::Exited { code, reason })) = end {
                exit = Some((code, reason));
            }
        }
    }

    /// Removes all objects that this session created.
    async fn remove(&self, source: &Source) -> anyhow::Result<()> {
        let params = DeleteParams::default();
        let service = self.services.delete(&self.name, &params).await;
        let of_session = ListParams::default().labels(&self.selector());
        let pods = self.pods.delete_collection(&params, &of_session).await;
        let image = match source {
            Source::File { .. } => image::remove(&self.client, &self.image).await,
            Source::Image(_) => Ok(()),
        };
        service.with_context(|| format!("cannot remove the service {}", self.name))?;
        pods.with_context(|| format!("cannot remove the pods of {}", self.name))?;
        image
    }

    fn selector(&self) -> String {
        format!("{MANAGED_BY}={MANAGER},{INSTANCE}={}", self.name)
    }
}

/// A TCP port on which something listens at `ip`. Pods with a network of their own are probed at the usual ports only.
async fn listening_port(ip: IpAddr) -> Option<u16> {
    let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    for port in listeners(&sockets, ip).into_iter().chain(USUAL_PORTS) {
        let connecting = TcpStream::connect(real_address((ip, port).into()));
        if matches!(tokio::time::timeout(CONNECT_DEADLINE, connecting).await, Ok(Ok(_))) {
            return Some(port);
        }
    }
    None
}

/// The ports of the sockets in `/proc/net/tcp` that listen at `ip`.
fn listeners(sockets: &str, ip: IpAddr) -> Vec<u16> {
    const LISTENS: &str = "0A";
    let port = |line: &str| {
        // `0: 0100007F:1F90 00000000:0000 0A …`, with the address in host byte order.
        let mut words = line.split_whitespace().skip(1);
        let (address, port) = words.next()?.split_once(':')?;
        let address = Ipv4Addr::from(u32::from_str_radix(address, 16).ok()?.to_ne_bytes());
        let is_it = address == ip && words.nth(1) == Some(LISTENS);
        u16::from_str_radix(port, 16).ok().filter(|_| is_it)
    };
    sockets.lines().filter_map(port).collect()
}

fn labels(name: &str) -> serde_json::Value {
    json!({ MANAGED_BY: MANAGER, INSTANCE: name })
}

/// The state of a program's pod.
#[derive(Debug, PartialEq, Eq)]
enum RunState {
    Starting,
    Running,
    /// The program listens.
    Ready,
    Exited {
        code: i32,
        reason: String,
    },
    /// The pod cannot start, for this reason.
    Failed(String),
}

impl RunState {
    fn of(pod: &Pod) -> Self {
        let Some(status) = &pod.status else { return Self::Starting };
        let condition =
            |kind: &str| status.conditions.iter().flatten().find(|condition| condition.type_ == kind);
        let container = status.container_statuses.iter().flatten().next();
        let container = container.and_then(|container| container.state.clone()).unwrap_or_default();
        if let Some(end) = container.terminated {
            let reason = end.message.or(end.reason).unwrap_or_default();
            return Self::Exited { code: end.exit_code, reason };
        }
        if status.phase.as_deref() == Some("Failed") {
            return Self::Failed(status.message.clone().or(status.reason.clone()).unwrap_or_default());
        }
        if container.running.is_some() {
            let is_ready = condition("Ready").is_some_and(|ready| ready.status == "True");
            return if is_ready { Self::Ready } else { Self::Running };
        }
        let is_start = |reason: &str| matches!(reason, "ContainerCreating" | "PodInitializing");
        let waiting = container.waiting.filter(|waiting| !waiting.reason.as_deref().is_none_or(is_start));
        let unscheduled =
            condition("PodScheduled").filter(|of| of.reason.as_deref() == Some("Unschedulable"));
        let rejection = match (waiting, unscheduled) {
            (Some(waiting), _) => waiting.message.or(waiting.reason),
            (None, Some(condition)) => condition.message.clone(),
            (None, None) => return Self::Starting,
        };
        Self::Failed(rejection.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(path: &Path) -> Source {
        let args = RunArgs { program: path.to_str().unwrap().into(), ..RunArgs::default() };
        Source::of(&args).unwrap()
    }

    /// A minimal program that contains `text` without using it.
    fn program(text: &str) -> Vec<u8> {
        let start = b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x07\x0a\x01\x06_start\0\0\x0a\x04\x01\x02\0\x0b";
        let length = u8::try_from(text.len()).unwrap();
        [&start[..], &[0, length + 1, length], text.as_bytes()].concat()
    }

    #[test]
    fn services_are_named_like_the_file_or_image() {
        let dir = tempfile::tempdir().unwrap();
        for (file, expected) in
            [("hello_world.wasm", "hello-world"), ("3D.Shop.wasm", "d-shop"), ("7.wasm", "program")]
        {
            std::fs::write(dir.path().join(file), program("")).unwrap();
            assert_eq!(source(&dir.path().join(file)).label(), expected);
        }
        assert_eq!(Source::Image("example.com:5000/shop/web:v1".into()).label(), "web");
    }

    #[test]
    fn a_program_is_found_at_the_port_on_which_it_listens() {
        let sockets = "  sl  local_address rem_address   st tx_queue\n\
            \x20  0: 0500407F:0BB8 00000000:0000 0A 00000000:00000000\n\
            \x20  1: 0500407F:0BB9 0100007F:9999 01 00000000:00000000\n\
            \x20  2: 0100007F:1F90 00000000:0000 0A 00000000:00000000\n";
        assert_eq!(listeners(sockets, IpAddr::from([127, 64, 0, 5])), [3000]);
    }

    #[test]
    fn an_archive_of_images_has_to_be_imported() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("busybox.tar");
        let mut header = [0; 512];
        header[257..262].copy_from_slice(b"ustar");
        std::fs::write(&file, header).unwrap();
        let args = RunArgs { program: file.to_str().unwrap().into(), ..RunArgs::default() };
        let error = Source::of(&args).err().unwrap().to_string();
        assert!(error.contains("import them with `naru image import"), "{error}");
    }

    #[tokio::test]
    async fn another_content_is_another_version() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.wasm");
        std::fs::write(&path, program("one")).unwrap();
        let mut source = source(&path);
        // New modification time, but the same content: not a new version.
        std::fs::write(&path, program("one")).unwrap();
        let unchanged = tokio::time::timeout(POLL_INTERVAL * 4, source.changed()).await;
        assert!(unchanged.is_err());
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, program("two")).unwrap();
        source.changed().await;
        assert!(matches!(source, Source::File { bytes, .. } if bytes == program("two")));
    }

    #[test]
    fn a_pod_that_cannot_start_says_why() {
        let state = |status: serde_json::Value| {
            let pod: Pod = serde_json::from_value(json!({ "metadata": {}, "status": status })).unwrap();
            RunState::of(&pod)
        };
        let container = |state: serde_json::Value| {
            let of = json!({ "name": "main", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state });
            json!({ "containerStatuses": [of] })
        };
        assert_eq!(state(json!({})), RunState::Starting);
        assert_eq!(
            state(container(json!({ "waiting": { "reason": "ContainerCreating" } }))),
            RunState::Starting
        );
        let missing = json!({ "waiting": { "reason": "ErrImagePull", "message": "no such image" } });
        assert_eq!(state(container(missing)), RunState::Failed("no such image".into()));
        assert_eq!(state(container(json!({ "running": {} }))), RunState::Running);
        let end = json!({ "terminated": { "exitCode": 3, "reason": "Error" } });
        assert_eq!(state(container(end)), RunState::Exited { code: 3, reason: "Error".into() });
        let full = json!({ "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "no room" });
        assert_eq!(state(json!({ "conditions": [full] })), RunState::Failed("no room".into()));
    }
}
