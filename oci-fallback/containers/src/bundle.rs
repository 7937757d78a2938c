//! Translates a container's spec into the OCI runtime specification.
//!
//! Specification: <https://github.com/opencontainers/runtime-spec/blob/main/config.md>

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use oci_spec::runtime::{
    self as oci, Capability, Linux, LinuxCapabilities, LinuxCpu, LinuxDevice, LinuxDeviceCgroup,
    LinuxDeviceType, LinuxHugepageLimit, LinuxMemory, LinuxNamespace, LinuxNamespaceType, LinuxPids,
    LinuxResources, PosixRlimitBuilder, PosixRlimitType, Process, Root, Spec,
};

use crate::{
    Capabilities, Cgroups, ContainerSpec, Error, Identity, Mount, MountSource, Namespace, Propagation,
    Resources, Seccomp,
    error::Tried,
    oci_runtime::{PATH, is_gvisor},
    seccomp,
};

/// All capabilities, ordered by number.
#[rustfmt::skip] // One capability per line would fill a page.
const CAPABILITIES: [Capability; 41] = {
    use Capability::*;
    [
        Chown, DacOverride, DacReadSearch, Fowner, Fsetid, Kill, Setgid, Setuid, Setpcap, LinuxImmutable, NetBindService,
        NetBroadcast, NetAdmin, NetRaw, IpcLock, IpcOwner, SysModule, SysRawio, SysChroot, SysPtrace, SysPacct, SysAdmin,
        SysBoot, SysNice, SysResource, SysTime, SysTtyConfig, Mknod, Lease, AuditWrite, AuditControl, Setfcap, MacOverride,
        MacAdmin, Syslog, WakeAlarm, BlockSuspend, AuditRead, Perfmon, Bpf, CheckpointRestore,
    ]
};

/// The capabilities of root in an ordinary container.
#[rustfmt::skip]
const USUAL_CAPABILITIES: [Capability; 14] = {
    use Capability::*;
    [
        AuditWrite, Chown, DacOverride, Fowner, Fsetid, Kill, Mknod, NetBindService, NetRaw, Setfcap, Setgid, Setpcap,
        Setuid, SysChroot,
    ]
};

/// The capabilities of this process: the most that it can give to containers.
pub(crate) struct Privileges {
    status: String,
}

impl Privileges {
    pub fn of_this_process() -> Self {
        Self { status: fs::read_to_string("/proc/self/status").unwrap_or_default() }
    }

    pub fn has(&self, capability: Capability) -> bool {
        let bits = self.status.lines().find_map(|line| line.strip_prefix("CapEff:"));
        let bits = bits.and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok()).unwrap_or_default();
        CAPABILITIES
            .iter()
            .position(|known| *known == capability)
            .is_some_and(|number| bits >> number & 1 == 1)
    }
}

/// Whether this process is root only within a user namespace, as in an unprivileged container.
pub fn is_in_user_namespace() -> bool {
    // A kernel without user namespaces has no such file.
    let map = fs::read_to_string("/proc/self/uid_map");
    map.is_ok_and(|map| !map.split_whitespace().eq(["0", "0", "4294967295"]))
}

/// The content of `config.json`.
pub(crate) fn config(
    spec: &ContainerSpec,
    identity: &Identity,
    rootfs: &Path,
    cgroup: &Path,
    cgroups: &Cgroups,
) -> Result<Spec, Error> {
    let privileges = Privileges::of_this_process();
    let capabilities = capabilities(&spec.capabilities, &privileges)?;
    let mut root = Root::default();
    root.set_path(rootfs.to_owned()).set_readonly(Some(spec.is_read_only));
    let mut config = Spec::default();
    config
        .set_version("1.0.2".to_owned())
        .set_root(Some(root))
        .set_process(Some(process(spec, identity, &capabilities, &privileges)?))
        .set_hostname(hostname(spec))
        .set_mounts(Some(mounts(spec)))
        .set_annotations(Some(spec.annotations.clone().into_iter().collect()))
        .set_linux(Some(linux(spec, &capabilities, cgroup, cgroups)?));
    Ok(config)
}

fn has_gvisor(spec: &ContainerSpec) -> bool {
    spec.oci_runtime.as_deref().is_some_and(is_gvisor)
}

fn hostname(spec: &ContainerSpec) -> Option<String> {
    match (&spec.uts, has_gvisor(spec)) {
        (Namespace::Private, _) | (Namespace::Path(_), true) => spec.hostname.clone(),
        (Namespace::Host, true) => Some(rustix::system::uname().nodename().to_string_lossy().into_owned()),
        (_, false) => None,
    }
}

fn process(
    spec: &ContainerSpec,
    identity: &Identity,
    capabilities: &BTreeSet<String>,
    privileges: &Privileges,
) -> Result<Process, Error> {
    let mut process = Process::default();
    let mut limits = Vec::new();
    for limit in &spec.rlimits {
        let kind = limit.name.parse::<PosixRlimitType>();
        let kind = kind.map_err(|_| Error::Invalid(format!("there is no resource limit {}", limit.name)))?;
        let limit = PosixRlimitBuilder::default().typ(kind).soft(limit.soft).hard(limit.hard).build();
        limits.push(limit.expect("all fields are set"));
    }
    let granted: oci::Capabilities = capabilities.iter().filter_map(|name| name.parse().ok()).collect();
    let mut sets = LinuxCapabilities::default();
    // Without inheritable capabilities, a program with file capabilities gets no more than its user has.
    sets.set_bounding(Some(granted.clone()))
        .set_permitted(Some(granted.clone()))
        .set_effective(Some(granted))
        .set_inheritable(None)
        .set_ambient(None);
    process
        .set_terminal(Some(spec.terminal))
        .set_user(user(identity))
        .set_args(Some(spec.args.clone()))
        .set_env(Some(environment(&spec.env, identity, spec.terminal)))
        .set_cwd(if spec.cwd.as_os_str().is_empty() { "/".into() } else { spec.cwd.clone() })
        .set_capabilities(Some(sets))
        .set_rlimits(Some(limits))
        .set_no_new_privileges(spec.no_new_privileges.then_some(true)) // youki treats `false` as `true` in places.
        .set_apparmor_profile(spec.apparmor_profile.clone())
        .set_oom_score_adj(spec.oom_score_adj.map(|score| permitted_oom_score(score, privileges)));
    Ok(process)
}

/// Raises the requested OOM score to the lowest that this process may assign, if necessary.
fn permitted_oom_score(score: i32, privileges: &Privileges) -> i32 {
    if privileges.has(Capability::SysResource) && !is_in_user_namespace() {
        return score;
    }
    let own = fs::read_to_string("/proc/self/oom_score_adj").ok().and_then(|own| own.trim().parse().ok());
    score.max(own.unwrap_or_default())
}

pub(crate) fn user(identity: &Identity) -> oci::User {
    let mut user = oci::User::default();
    user.set_uid(identity.uid)
        .set_gid(identity.gid)
        .set_additional_gids(Some(identity.supplemental_groups.clone()));
    user
}

/// The container's environment, plus the variables that every program expects.
pub(crate) fn environment(
    variables: &[(String, String)],
    identity: &Identity,
    has_terminal: bool,
) -> Vec<String> {
    let home = identity.home.as_deref().unwrap_or("/");
    let usual = [("PATH", Some(PATH)), ("HOME", Some(home)), ("TERM", has_terminal.then_some("xterm"))];
    let is_missing = |name: &str| !variables.iter().any(|(known, _)| known == name);
    let usual = usual
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .filter(|(name, _)| is_missing(name));
    let given = variables.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    usual.chain(given).map(|(name, value)| format!("{name}={value}")).collect()
}

/// The names of the container's capabilities, without `CAP_`.
fn capabilities(changes: &Capabilities, privileges: &Privileges) -> Result<BTreeSet<String>, Error> {
    let plain = |name: &String| {
        let name = name.to_uppercase();
        name.strip_prefix("CAP_").map(str::to_owned).unwrap_or(name)
    };
    let (add, drop): (Vec<_>, Vec<_>) =
        (changes.add.iter().map(plain).collect(), changes.drop.iter().map(plain).collect());
    let has_all = |names: &[String]| names.iter().any(|name| name == "ALL");
    let start: &[Capability] = match (has_all(&add), has_all(&drop)) {
        (true, _) => &CAPABILITIES,
        (_, true) => &[],
        _ => &USUAL_CAPABILITIES,
    };
    let start = start.iter().filter(|capability| privileges.has(**capability));
    let mut granted: BTreeSet<_> = start.map(ToString::to_string).collect();
    for name in add.into_iter().filter(|name| name != "ALL") {
        let capability = name
            .parse::<Capability>()
            .map_err(|_| Error::Invalid(format!("there is no capability {name}")))?;
        if !privileges.has(capability) {
            return Err(Error::Invalid(format!(
                "the container requests the capability {name}, which Naru itself lacks"
            )));
        }
        granted.insert(name);
    }
    for name in &drop {
        granted.remove(name);
    }
    Ok(granted)
}

fn linux(
    spec: &ContainerSpec,
    capabilities: &BTreeSet<String>,
    cgroup: &Path,
    cgroups: &Cgroups,
) -> Result<Linux, Error> {
    let mut namespaces = vec![namespace(LinuxNamespaceType::Mount, None)];
    let shared = [
        (LinuxNamespaceType::Network, &spec.network),
        (LinuxNamespaceType::Ipc, &spec.ipc),
        (LinuxNamespaceType::Uts, &spec.uts),
        (LinuxNamespaceType::Pid, &spec.pid),
    ];
    namespaces.extend(shared.into_iter().filter_map(|(kind, wanted)| match wanted {
        Namespace::Private => Some(namespace(kind, None)),
        Namespace::Path(path) => Some(namespace(kind, Some(path.clone()))),
        Namespace::Host => None,
    }));
    // With cgroup v1, programs expect the paths listed in /proc/self/cgroup to exist.
    if cgroups.is_v2() {
        namespaces.push(namespace(LinuxNamespaceType::Cgroup, None));
    }

    let mut devices = if spec.has_all_devices { all_devices() } else { Vec::new() };
    let mut rules = vec![rule(spec.has_all_devices, None, "rwm")];
    for device in &spec.devices {
        let node = node(&device.source, &device.destination)?;
        rules.push(rule(true, Some(&node), &device.permissions));
        devices.retain(|known| known.path() != &device.destination);
        devices.push(node);
    }
    let mut resources = resources(&spec.resources, cgroups);
    resources.set_devices(Some(rules));

    let has = |propagation| spec.mounts.iter().any(|mount| mount.propagation == propagation);
    let propagation = match (has(Propagation::Bidirectional), has(Propagation::HostToContainer)) {
        (true, _) => Some("rshared"),
        (_, true) => Some("rslave"),
        _ => None,
    };
    // gVisor is a filter itself. It would fail `clone3` with EPERM, not with ENOSYS, and then glibc starts no threads.
    let filter = match &spec.seccomp {
        Seccomp::Default if has_gvisor(spec) => None,
        wanted => seccomp::profile(wanted, capabilities)?,
    };
    let mut linux = Linux::default();
    linux
        .set_namespaces(Some(namespaces))
        .set_cgroups_path(Some(cgroup.to_owned()))
        .set_resources(Some(resources))
        .set_devices(Some(devices))
        .set_sysctl(Some(spec.sysctls.clone().into_iter().collect()))
        .set_seccomp(filter)
        .set_masked_paths(Some(spec.masked_paths.clone()))
        .set_readonly_paths(Some(spec.read_only_paths.clone()))
        .set_rootfs_propagation(propagation.map(str::to_owned));
    Ok(linux)
}

fn namespace(kind: LinuxNamespaceType, path: Option<PathBuf>) -> LinuxNamespace {
    let mut namespace = LinuxNamespace::default();
    namespace.set_typ(kind).set_path(path);
    namespace
}

pub(crate) fn resources(wanted: &Resources, cgroups: &Cgroups) -> LinuxResources {
    let (mut cpu, mut memory) = (LinuxCpu::default(), LinuxMemory::default());
    cpu.set_shares(wanted.cpu_shares)
        .set_quota(wanted.cpu_quota)
        .set_period(wanted.cpu_period)
        .set_cpus(wanted.cpuset_cpus.clone())
        .set_mems(wanted.cpuset_mems.clone());
    memory.set_limit(wanted.memory_limit).set_swap(wanted.memory_swap_limit);
    let pids = wanted.pids_limit.map(|limit| {
        let mut pids = LinuxPids::default();
        pids.set_limit(limit);
        pids
    });
    // Most hosts that lack this controller have no huge pages, either.
    let pages = wanted.hugepage_limits.iter().filter(|_| cgroups.has("hugetlb")).map(|(size, bytes)| {
        let mut limit = LinuxHugepageLimit::default();
        limit.set_page_size(size.clone()).set_limit(*bytes as i64);
        limit
    });
    let mut resources = LinuxResources::default();
    resources
        .set_cpu(Some(cpu))
        .set_memory(Some(memory))
        .set_pids(pids)
        .set_hugepage_limits(Some(pages.collect()));
    if cgroups.is_v2() {
        resources.set_unified(Some(wanted.unified.clone().into_iter().collect()));
    }
    resources
}

fn rule(is_allowed: bool, device: Option<&LinuxDevice>, permissions: &str) -> LinuxDeviceCgroup {
    let mut rule = LinuxDeviceCgroup::default();
    rule.set_allow(is_allowed).set_access(Some(permissions.to_owned()));
    if let Some(device) = device {
        rule.set_typ(Some(device.typ())).set_major(Some(device.major())).set_minor(Some(device.minor()));
    }
    rule
}

fn node(source: &Path, destination: &Path) -> Result<LinuxDevice, Error> {
    let metadata = fs::metadata(source).tried(|| format!("find the device {}", source.display()))?;
    let kind = match metadata.file_type() {
        kind if kind.is_block_device() => LinuxDeviceType::B,
        kind if kind.is_char_device() => LinuxDeviceType::C,
        _ => return Err(Error::Invalid(format!("{} is not a device", source.display()))),
    };
    let mut device = LinuxDevice::default();
    device
        .set_path(destination.to_owned())
        .set_typ(kind)
        .set_major(i64::from(libc::major(metadata.rdev())))
        .set_minor(i64::from(libc::minor(metadata.rdev())))
        .set_file_mode(Some(metadata.mode() & 0o7777))
        .set_uid(Some(metadata.uid()))
        .set_gid(Some(metadata.gid()));
    Ok(device)
}

/// The host's devices under `/dev`, except those that every container gets separately.
fn all_devices() -> Vec<LinuxDevice> {
    const OWN: [&str; 12] =
        ["console", "fd", "full", "mqueue", "null", "ptmx", "pts", "random", "shm", "tty", "urandom", "zero"];
    let mut devices = Vec::new();
    let mut dirs = vec![PathBuf::from("/dev")];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let is_own = dir == Path::new("/dev") && OWN.iter().any(|own| entry.file_name() == *own);
            match entry.file_type() {
                _ if is_own => (),
                Ok(kind) if kind.is_dir() => dirs.push(entry.path()),
                Ok(kind) if kind.is_symlink() => (),
                _ => devices.extend(node(&entry.path(), &entry.path())),
            }
        }
    }
    devices
}

fn mounts(spec: &ContainerSpec) -> Vec<oci::Mount> {
    let access = if spec.is_system_writable { "rw" } else { "ro" };
    let usual: [(&str, &str, &str, &str); 7] = [
        ("/proc", "proc", "proc", "nosuid,noexec,nodev"),
        ("/dev", "tmpfs", "tmpfs", "nosuid,strictatime,mode=755,size=65536k"),
        ("/dev/pts", "devpts", "devpts", "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,gid=5"),
        ("/dev/mqueue", "mqueue", "mqueue", "nosuid,noexec,nodev"),
        ("/dev/shm", "tmpfs", "shm", "nosuid,noexec,nodev,mode=1777,size=65536k"),
        ("/sys", "sysfs", "sysfs", "nosuid,noexec,nodev"),
        ("/sys/fs/cgroup", "cgroup", "cgroup", "nosuid,noexec,nodev,relatime"),
    ];
    let is_replaced =
        |destination: &str| spec.mounts.iter().any(|mount| mount.destination == Path::new(destination));
    let usual = usual.into_iter().filter(|(destination, ..)| !is_replaced(destination));
    let mut mounts: Vec<_> = usual
        .map(|(destination, kind, source, options)| {
            let mut options: Vec<_> = options.split(',').map(str::to_owned).collect();
            options.extend(destination.starts_with("/sys").then(|| access.to_owned()));
            mount(destination.into(), kind, source.into(), options)
        })
        .collect();
    // A mount below another one comes after it.
    let mut wanted: Vec<_> = spec.mounts.iter().collect();
    wanted.sort_by_key(|mount| mount.destination.components().count());
    mounts.extend(wanted.into_iter().map(wanted_mount));
    mounts
}

fn wanted_mount(wanted: &Mount) -> oci::Mount {
    let mut options = vec![if wanted.is_read_only { "ro" } else { "rw" }.to_owned()];
    options.extend(wanted.options.iter().cloned());
    match &wanted.source {
        MountSource::Path(source) => {
            let propagation = match wanted.propagation {
                Propagation::Private => "rprivate",
                Propagation::HostToContainer => "rslave",
                Propagation::Bidirectional => "rshared",
            };
            options.extend(["rbind".to_owned(), propagation.to_owned()]);
            mount(wanted.destination.clone(), "bind", source.clone(), options)
        }
        MountSource::Tmpfs { size } => {
            options.extend(["nosuid".to_owned(), "nodev".to_owned()]);
            options.extend(size.map(|size| format!("size={size}")));
            mount(wanted.destination.clone(), "tmpfs", "tmpfs".into(), options)
        }
    }
}

fn mount(destination: PathBuf, kind: &str, source: PathBuf, options: Vec<String>) -> oci::Mount {
    let mut mount = oci::Mount::default();
    mount
        .set_destination(destination)
        .set_typ(Some(kind.to_owned()))
        .set_source(Some(source))
        .set_options(Some(options));
    mount
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(add: &[&str], drop: &[&str], expected: Option<&[&str]>) {
        let privileges = Privileges { status: "CapEff:\t000001fffeffffff\n".into() };
        let own = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        let granted = capabilities(&Capabilities { add: own(add), drop: own(drop) }, &privileges).ok();
        assert_eq!(granted, expected.map(|names| own(names).into_iter().collect()), "{add:?} {drop:?}");
    }

    #[test]
    fn capabilities_are_those_that_naru_has() {
        check(&["NET_ADMIN"], &["ALL"], Some(&["NET_ADMIN"]));
        check(&["CAP_net_admin", "CHOWN"], &["all", "CHOWN"], Some(&["NET_ADMIN"]));
        check(&["SYS_RESOURCE"], &[], None);
        check(&["FLY"], &[], None);
        let privileges = Privileges { status: "CapEff:\t000001fffeffffff\n".into() };
        let all =
            capabilities(&Capabilities { add: vec!["ALL".into()], drop: vec!["CHOWN".into()] }, &privileges);
        assert_eq!(all.unwrap().len(), CAPABILITIES.len() - 2);
        assert_eq!(
            capabilities(&Capabilities::default(), &privileges).unwrap().len(),
            USUAL_CAPABILITIES.len()
        );
    }
}
