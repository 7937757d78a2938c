//! From CRI's description of a container to that of an OCI runtime.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

use k8s_cri::v1::{
    ContainerConfig, LinuxContainerResources, LinuxContainerSecurityContext, MountPropagation, NamespaceMode,
    SecurityProfile, security_profile::ProfileType,
};
use naru_files::guest_files;
use naru_linux_containers::{
    Capabilities, ContainerSpec, Device, Mount, MountSource, Namespace, ProjectMounts, Propagation,
    Resources, Rlimit, RootFs, Seccomp, Stdin, User,
};
use naru_model::pod::OCI_RUNTIMES;
use naru_oci_fallback::{Image, LinuxImage};
use naru_protocol::{KEPT_PATHS, STRICT_GROUPS};
use rustix::process::{Resource, getrlimit};

use crate::{
    backend::{CreateRequest, PROJECT_DIR, command_line},
    mounts::{BoundMount, Mounted, ROOT_ENDS, Source, is_whole_volume, make_message_file},
    sandbox::LinuxSandbox,
};

/// Files of the sandbox that every container sees, unless kubelet mounts its own.
const SANDBOX_FILES: [(&str, &str); 3] =
    [("hosts", "/etc/hosts"), ("hostname", "/etc/hostname"), ("resolv.conf", "/etc/resolv.conf")];

/// The cap on a container's `RLIMIT_NOFILE`. Some systems allow a billion, which costs minutes or gigabytes in programs
/// that close every possible descriptor or keep a table of them.
const MAX_OPEN_FILES: u64 = 1 << 20;

/// Builds the container's spec. Also returns its mounts, which must be kept until the container is created.
///
/// # Errors
/// A user-facing message.
pub fn container(
    request: &CreateRequest<'_>,
    linux: &LinuxImage,
    sandbox: &LinuxSandbox,
) -> Result<(ContainerSpec, Vec<BoundMount>), String> {
    let CreateRequest { id, image, config, log_path, .. } = *request;
    let security = config.linux.as_ref().and_then(|linux| linux.security_context.clone()).unwrap_or_default();
    let users = security.namespace_options.as_ref().and_then(|options| options.userns_options.as_ref());
    // Pod Security lets such a pod run as root, which would be this host's root.
    if users.is_some_and(|users| users.mode() != NamespaceMode::Node) {
        return Err(
            "user namespaces are not supported: a pod with Linux containers cannot have `hostUsers: false`"
                .to_owned(),
        );
    }
    let mut spec = ContainerSpec::new(id, RootFs::Layers(linux.layers.clone()));
    spec.args = args(image, config)?;
    spec.env = request.env();
    let working_dir = Some(config.working_dir.clone()).filter(|dir| !dir.is_empty());
    spec.cwd = working_dir.or_else(|| image.working_dir.clone()).unwrap_or_else(|| "/".to_owned()).into();
    spec.user = user(image, &security);
    spec.user.ignores_image_groups =
        config.annotations.get(STRICT_GROUPS).is_some_and(|value| value == "true");
    spec.image_volumes = image.volumes.iter().map(PathBuf::from).collect();
    let kept_paths = config.annotations.get(KEPT_PATHS).and_then(|paths| serde_json::from_str(paths).ok());
    spec.seeded_mounts = kept_paths.unwrap_or_default();
    spec.rlimits = vec![open_files()];
    spec.is_read_only = security.readonly_rootfs;
    spec.no_new_privileges = security.no_new_privs;
    spec.stop_signal.clone_from(&linux.stop_signal);
    spec.terminal = config.tty;
    spec.stdin = match (config.stdin, config.stdin_once) {
        (false, _) => Stdin::Closed,
        (true, false) => Stdin::Open,
        (true, true) => Stdin::Once,
    };
    spec.log = log_path.map(Into::into);
    spec.log_root = Some(request.log_root().into());
    spec.annotations = config.annotations.clone().into_iter().collect();
    let capabilities = security.capabilities.clone().unwrap_or_default();
    spec.capabilities =
        Capabilities { add: capabilities.add_capabilities, drop: capabilities.drop_capabilities };
    spec.seccomp = seccomp(security.seccomp.as_ref());
    if !security.masked_paths.is_empty() {
        spec.masked_paths.clone_from(&security.masked_paths);
    }
    if !security.readonly_paths.is_empty() {
        spec.read_only_paths.clone_from(&security.readonly_paths);
    }
    if security.privileged {
        spec = spec.privileged();
    }
    share_namespaces(&mut spec, &security, sandbox);
    spec.hostname = Some(request.sandbox.config.hostname.clone()).filter(|name| !name.is_empty());
    let given = config.linux.as_ref().and_then(|linux| linux.resources.as_ref());
    let handler = &request.sandbox.runtime_handler;
    spec.oci_runtime = OCI_RUNTIMES.contains(&handler.as_str()).then(|| handler.into());
    spec.cgroup = sandbox.cgroup.as_ref().map(|pod| pod.join(id));
    spec.resources = given.map(resources).unwrap_or_default();
    spec.oom_score_adj = given.and_then(|given| i32::try_from(given.oom_score_adj).ok());
    spec.devices = config
        .devices
        .iter()
        .map(|device| Device {
            source: device.host_path.clone().into(),
            destination: device.container_path.clone().into(),
            permissions: device.permissions.clone(),
        })
        .collect();
    let mut mounts = mounts(config, sandbox, &mut spec)?;
    if let Some((handle, kept_dirs)) = project_dir(config, &spec.seeded_mounts) {
        let place = sandbox.file(&format!("mounts-{id}")).join("project");
        let bound = handle.and_then(|handle| BoundMount::new(&handle, place));
        let bound = bound.map_err(|error| format!("cannot open the volume for {PROJECT_DIR}: {error}"))?;
        spec.project =
            Some(ProjectMounts { dir: PROJECT_DIR.into(), source: bound.path().into(), kept_dirs });
        mounts.push(bound);
    }
    Ok((spec, mounts))
}

/// The directory of the application's claim that stands for [`PROJECT_DIR`], and the relative paths below it that are mounted.
///
/// A claim has each of the `kept` directories under its own path, so `/app/data` is `data` in the directory for `/app`.
fn project_dir(config: &ContainerConfig, kept: &[PathBuf]) -> Option<(io::Result<File>, Vec<PathBuf>)> {
    let mounts = config
        .mounts
        .iter()
        .filter(|mount| kept.iter().any(|path| *path == Path::new(&mount.container_path)));
    let places = mounts.filter_map(|mount| {
        let inside = Path::new(&mount.container_path).strip_prefix(PROJECT_DIR).ok()?;
        let (root, sub_path) = mount.host_path.split_once(ROOT_ENDS)?;
        let dir = Path::new(sub_path).ancestors().nth(inside.iter().count())?;
        // A link in the volume may have led the agent elsewhere.
        (dir.join(inside) == Path::new(sub_path)).then_some(((root, dir), inside))
    });
    let places: Vec<_> = places.collect();
    let ((root, dir), _) = *places.iter().min_by_key(|(_, inside)| inside.iter().count())?;
    let kept_dirs = places.iter().filter(|(place, _)| *place == (root, dir)).map(|(_, inside)| inside.into());
    Some((guest_files::open_below(root.as_ref(), dir), kept_dirs.collect()))
}

/// The sandbox files under `dir` that the container mounts.
pub fn sandbox_files(spec: &ContainerSpec, dir: &Path) -> Vec<PathBuf> {
    let sources = spec.mounts.iter().filter_map(|mount| match &mount.source {
        MountSource::Path(path) => Some(path),
        MountSource::Tmpfs { .. } => None,
    });
    sources.filter(|path| path.ancestors().nth(2) == Some(dir)).cloned().collect()
}

/// The command line, if Linux can run it.
fn args(image: &Image, config: &ContainerConfig) -> Result<Vec<String>, String> {
    let all = command_line(image, config);
    if all.is_empty() {
        return Err("no command specified: neither the image nor the container has one".to_owned());
    }
    if all[0].ends_with(".wasm") {
        return Err(format!(
            "the image is for Linux, but its program {} is WebAssembly: build it with --platform wasi/wasm",
            all[0]
        ));
    }
    Ok(all)
}

/// The container's own user and group, or those of the image.
fn user(image: &Image, security: &LinuxContainerSecurityContext) -> User {
    let named = Some(security.run_as_username.clone()).filter(|name| !name.is_empty());
    let number = security.run_as_user.as_ref().map(|user| user.value.to_string());
    let mut name = named.or(number).or_else(|| image.user.clone()).unwrap_or_default();
    if let Some(group) = &security.run_as_group {
        let user = name.split(':').next().filter(|user| !user.is_empty()).unwrap_or("0");
        name = format!("{user}:{}", group.value);
    }
    let supplemental_groups =
        security.supplemental_groups.iter().filter_map(|group| u32::try_from(*group).ok());
    User { name, supplemental_groups: supplemental_groups.collect(), ignores_image_groups: false }
}

fn open_files() -> Rlimit {
    let most = getrlimit(Resource::Nofile).maximum.map_or(MAX_OPEN_FILES, |own| own.min(MAX_OPEN_FILES));
    Rlimit { name: "RLIMIT_NOFILE".to_owned(), soft: most, hard: most }
}

fn seccomp(profile: Option<&SecurityProfile>) -> Seccomp {
    match profile {
        Some(profile) if profile.profile_type() == ProfileType::RuntimeDefault => Seccomp::Default,
        Some(profile) if profile.profile_type() == ProfileType::Localhost => {
            Seccomp::File(profile.localhost_ref.clone().into())
        }
        // As in Kubernetes, when no profile is requested.
        _ => Seccomp::Unconfined,
    }
}

fn share_namespaces(
    spec: &mut ContainerSpec,
    security: &LinuxContainerSecurityContext,
    sandbox: &LinuxSandbox,
) {
    let options = security.namespace_options.clone().unwrap_or_default();
    let choose = |mode: NamespaceMode, shared: &Namespace| match mode {
        NamespaceMode::Node => Namespace::Host,
        _ => shared.clone(),
    };
    spec.network = choose(options.network(), &sandbox.namespaces.network);
    spec.ipc = choose(options.ipc(), &sandbox.namespaces.ipc);
    // A pod in the host's network has the host's name.
    spec.uts = choose(options.network(), &sandbox.namespaces.uts);
    spec.pid = match options.pid() {
        NamespaceMode::Node => Namespace::Host,
        NamespaceMode::Pod => sandbox.namespaces.pid.clone(),
        _ => Namespace::Private,
    };
    if let Some(shm) = &sandbox.namespaces.shm {
        spec.mounts.push(Mount::bind(shm, "/dev/shm"));
    }
}

/// Converts CRI's limits; 0 or empty means no limit.
pub fn resources(given: &LinuxContainerResources) -> Resources {
    let positive = |value: i64| (value != 0).then_some(value);
    let unsigned = |value: i64| u64::try_from(value).ok().filter(|value| *value != 0);
    let text = |text: &String| (!text.is_empty()).then(|| text.clone());
    Resources {
        cpu_shares: unsigned(given.cpu_shares),
        cpu_quota: positive(given.cpu_quota),
        cpu_period: unsigned(given.cpu_period),
        cpuset_cpus: text(&given.cpuset_cpus),
        cpuset_mems: text(&given.cpuset_mems),
        memory_limit: positive(given.memory_limit_in_bytes),
        memory_swap_limit: positive(given.memory_swap_limit_in_bytes),
        pids_limit: None,
        hugepage_limits: given
            .hugepage_limits
            .iter()
            .map(|limit| (limit.page_size.clone(), limit.limit))
            .collect(),
        unified: given.unified.clone().into_iter().collect(),
    }
}

fn mounts(
    config: &ContainerConfig,
    sandbox: &LinuxSandbox,
    spec: &mut ContainerSpec,
) -> Result<Vec<BoundMount>, String> {
    for (file, destination) in SANDBOX_FILES {
        if !config.mounts.iter().any(|mount| mount.container_path == destination) {
            let shared = Mount::bind(sandbox.file(file), destination);
            spec.mounts.push(Mount { is_read_only: spec.is_read_only, ..shared });
        }
    }
    let mut mounted = Vec::new();
    for mount in &config.mounts {
        make_message_file(config, mount)?;
        let source = Mounted::resolve(mount)?;
        let source = match source.source {
            Source::Path(path) => path,
            // A whole volume comes with all that is mounted in it, unless that could be written to against the pod's wish.
            Source::Handle(_)
                if is_whole_volume(mount) && !mount.recursive_read_only && mount.image.is_none() =>
            {
                std::fs::canonicalize(&mount.host_path)
                    .map_err(|error| format!("cannot mount {}: {error}", mount.host_path))?
            }
            // The OCI runtime mounts from a mount namespace of its own, where the handle is not usable.
            Source::Handle(handle) => {
                let place = sandbox.file(&format!("mounts-{}", spec.id)).join(mounted.len().to_string());
                let bound = BoundMount::new(&handle, place);
                let failed = |error: io::Error| format!("cannot mount {}: {error}", mount.host_path);
                let bound = bound.map_err(failed)?;
                // All pods share an image's directory, and an OCI runtime may create mount points in a mount before it
                // makes that read-only.
                if mount.image.is_some() {
                    bound.make_read_only().map_err(failed)?;
                }
                mounted.push(bound);
                mounted[mounted.len() - 1].path().to_owned()
            }
        };
        let mut new = Mount::bind(source, &mount.container_path);
        new.is_read_only = mount.readonly;
        new.propagation = match mount.propagation() {
            MountPropagation::PropagationPrivate => Propagation::Private,
            MountPropagation::PropagationHostToContainer => Propagation::HostToContainer,
            MountPropagation::PropagationBidirectional => Propagation::Bidirectional,
        };
        spec.mounts.push(new);
    }
    Ok(mounted)
}
