//! Turns a pod's spec into the CRI configurations of its sandbox and containers.
//!
//! Every reference is resolved here: environment variables, the downward API, `$(VAR)`, requests and limits.
//! Not here: mounts of volumes (`volumes`), and creating anything (`lifecycle`).

mod dns; // Name servers and search domains.
mod environment; // Environment variables, command and arguments.
pub mod expansion; // `$(VAR)` in commands and values.
pub mod field_path; // The downward API: fields of the pod.
pub mod hosts_file; // `/etc/hosts` for pods that need one of their own.
mod workload; // The workload that a pod belongs to.

pub use environment::{Environment, Sources};

use std::{collections::HashMap, path::Path};

use dns::PodDns;
use k8s_cri::v1::{self as cri, security_profile::ProfileType};
use k8s_openapi::api::core::v1::{Container, SeccompProfile, SecurityContext};
use naru_protocol::{
    FIRST_REQUEST, KEPT_PATHS, MUST_SUBSCRIBE, STRICT_GROUPS, USES_NODE_DNS, WASM_OPTIONS, WORKLOAD,
    WasmOptions,
};
use serde_json::json;

use crate::{
    identity::{
        ANNOTATION_HASH, ANNOTATION_IMAGES, ANNOTATION_MESSAGE_PATH, ANNOTATION_MESSAGE_POLICY,
        ANNOTATION_POD_GRACE, ANNOTATION_PORTS, ANNOTATION_RESTART_COUNT, LABEL_CONTAINER_NAME,
        LABEL_POD_NAME, LABEL_POD_NAMESPACE, LABEL_POD_UID, log_path,
    },
    pod::{PodView, definition_hash, resources},
};

const MAX_HOSTNAME: usize = 63;
/// The longest host name that the kernel takes.
const MAX_FULL_HOSTNAME: usize = 64;

fn pod_labels(pod: &PodView) -> HashMap<String, String> {
    let identity = &pod.identity;
    [
        (LABEL_POD_NAME.to_owned(), identity.name.clone()),
        (LABEL_POD_NAMESPACE.to_owned(), identity.namespace.clone()),
        (LABEL_POD_UID.to_owned(), identity.uid.clone()),
    ]
    .into()
}

/// The pod's host name: the one in its spec, or else the pod's name, truncated to a valid length.
pub fn hostname(pod: &PodView) -> String {
    let spec = pod.spec();
    let own = spec.hostname_override.as_ref().or(spec.hostname.as_ref()).filter(|name| !name.is_empty());
    let name = own.unwrap_or(&pod.identity.name);
    let cut = &name[..name.len().min(MAX_HOSTNAME)];
    cut.trim_end_matches(['-', '.']).to_owned()
}

/// The host name with the pod's subdomain, if it has one: `db-0.db.shop.svc.cluster.local`.
fn full_hostname(pod: &PodView, cluster_domain: &str) -> Option<String> {
    let subdomain = pod.spec().subdomain.as_deref().filter(|name| !name.is_empty())?;
    Some(format!("{}.{subdomain}.{}.svc.{cluster_domain}", hostname(pod), pod.identity.namespace))
}

/// The name that `hostname` prints in the pod. Empty if the pod uses the host's name.
fn sandbox_hostname(pod: &PodView, cluster_domain: &str) -> String {
    if pod.is_host_network() {
        return String::new();
    }
    let full = full_hostname(pod, cluster_domain).filter(|_| pod.spec().set_hostname_as_fqdn == Some(true));
    full.unwrap_or_else(|| hostname(pod))
}

/// Refuses a sandbox whose host name is too long, as it can be with `setHostnameAsFQDN`.
pub fn check_hostname(sandbox: &cri::PodSandboxConfig) -> Result<(), String> {
    let (name, length) = (&sandbox.hostname, sandbox.hostname.len());
    if length > MAX_FULL_HOSTNAME {
        return Err(format!(
            "FQDN {name} is too long: {length} characters, and a host name has {MAX_FULL_HOSTNAME} at most"
        ));
    }
    Ok(())
}

/// The configuration of the pod's sandbox. `is_wasm` returns whether an image is known to be WebAssembly.
pub fn sandbox_config(
    pod: &PodView,
    attempt: u32,
    log_directory: &Path,
    cluster_domain: &str,
    is_wasm: impl Fn(&str) -> bool,
) -> cri::PodSandboxConfig {
    let identity = &pod.identity;
    let mut labels: HashMap<_, _> =
        pod.pod().metadata.labels.clone().unwrap_or_default().into_iter().collect();
    labels.extend(pod_labels(pod));
    let mut annotations: HashMap<_, _> =
        pod.pod().metadata.annotations.clone().unwrap_or_default().into_iter().collect();
    annotations.insert(
        ANNOTATION_POD_GRACE.into(),
        pod.spec().termination_grace_period_seconds.unwrap_or(30).to_string(),
    );
    let images = pod.all_containers().filter_map(|(container, _)| container.image.as_deref());
    let images: Vec<&str> = images.filter(|image| !is_wasm(image)).collect();
    annotations.insert(ANNOTATION_IMAGES.into(), images.join(" "));
    // Read each time: it changes when a laptop joins another network.
    let dns =
        PodDns::new(pod, cluster_domain, &std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default());
    annotations.insert(WORKLOAD.into(), workload::name_of(&pod.pod().metadata));
    let probe = pod.spec().containers.first().and_then(|container| container.readiness_probe.as_ref());
    if let Some(path) = probe.and_then(|probe| probe.http_get.as_ref()?.path.clone()) {
        annotations.insert(naru_model::telemetry::HEALTH_PATH.into(), path);
    }
    annotations.insert(USES_NODE_DNS.into(), dns.uses_node_server.to_string());
    cri::PodSandboxConfig {
        metadata: Some(cri::PodSandboxMetadata {
            name: identity.name.clone(),
            uid: identity.uid.clone(),
            namespace: identity.namespace.clone(),
            attempt,
        }),
        hostname: sandbox_hostname(pod, cluster_domain),
        log_directory: log_directory.display().to_string(),
        dns_config: Some(dns.config),
        port_mappings: port_mappings(pod),
        labels,
        annotations,
        linux: Some(linux_sandbox(pod)),
        windows: None,
    }
}

fn namespaces(pod: &PodView) -> cri::NamespaceOption {
    let spec = pod.spec();
    let mode = |on_node: Option<bool>, otherwise: cri::NamespaceMode| {
        if on_node == Some(true) { cri::NamespaceMode::Node as i32 } else { otherwise as i32 }
    };
    let pid = match spec.share_process_namespace {
        Some(true) => cri::NamespaceMode::Pod,
        _ => cri::NamespaceMode::Container,
    };
    cri::NamespaceOption {
        network: mode(spec.host_network, cri::NamespaceMode::Pod),
        pid: mode(spec.host_pid, pid),
        ipc: mode(spec.host_ipc, cri::NamespaceMode::Pod),
        userns_options: (spec.host_users == Some(false))
            .then(|| cri::UserNamespace { mode: cri::NamespaceMode::Pod.into(), ..Default::default() }),
        ..Default::default()
    }
}

/// The cgroup of the pod's containers, below the cgroup of its QoS class.
fn cgroup_parent(pod: &PodView) -> String {
    let class = pod.status().and_then(|status| status.qos_class.as_deref()).unwrap_or("Guaranteed");
    let class = match class {
        "Burstable" => "/burstable",
        "BestEffort" => "/besteffort",
        _ => "",
    };
    format!("/naru{class}/pod{}", pod.identity.uid)
}

fn linux_sandbox(pod: &PodView) -> cri::LinuxPodSandboxConfig {
    let context = pod.spec().security_context.clone().unwrap_or_default();
    let id = |value: Option<i64>| value.map(|value| cri::Int64Value { value });
    cri::LinuxPodSandboxConfig {
        security_context: Some(cri::LinuxSandboxSecurityContext {
            namespace_options: Some(namespaces(pod)),
            run_as_user: id(context.run_as_user),
            run_as_group: id(context.run_as_group),
            supplemental_groups: context.supplemental_groups.unwrap_or_default(),
            ..Default::default()
        }),
        cgroup_parent: cgroup_parent(pod),
        resources: Some(resources::pod_resources(pod.spec())),
        sysctls: context.sysctls.into_iter().flatten().map(|sysctl| (sysctl.name, sysctl.value)).collect(),
        ..Default::default()
    }
}

fn protocol(name: Option<&str>) -> i32 {
    match name {
        Some("UDP") => cri::Protocol::Udp as i32,
        Some("SCTP") => cri::Protocol::Sctp as i32,
        _ => cri::Protocol::Tcp as i32,
    }
}

fn port_mappings(pod: &PodView) -> Vec<cri::PortMapping> {
    let ports = pod.all_containers().flat_map(|(container, _)| container.ports.iter().flatten());
    ports
        .map(|port| cri::PortMapping {
            protocol: protocol(port.protocol.as_deref()),
            container_port: port.container_port,
            host_port: port.host_port.unwrap_or(0),
            host_ip: port.host_ip.clone().unwrap_or_default(),
        })
        .collect()
}

/// A container to create, with everything that was resolved for it.
pub struct ContainerInput<'a> {
    pub pod: &'a PodView,
    pub container: &'a Container,
    pub restart_count: u32,
    pub image_ref: String,
    pub environment: &'a Environment,
    pub mounts: Vec<cri::Mount>,
    pub devices: Vec<cri::Device>,
    pub node_memory_bytes: i64,
    /// The directory of seccomp profiles of the type `Localhost`.
    pub seccomp_profiles: &'a Path,
}

impl ContainerInput<'_> {
    /// # Errors
    /// A text for `CreateContainerConfigError`.
    pub fn config(self) -> Result<cri::ContainerConfig, String> {
        let container = self.container;
        let mut labels = pod_labels(self.pod);
        labels.insert(LABEL_CONTAINER_NAME.into(), container.name.clone());
        let image = container.image.clone().unwrap_or_default();
        let mut annotations = annotations(self.pod, container, self.restart_count);
        let pod_annotations = self.pod.pod().metadata.annotations.iter().flatten();
        WasmOptions::check_suffixes(pod_annotations.clone().map(|(name, _)| name), |name| {
            self.pod.container(name).is_some()
        })
        .map_err(|error| error.to_string())?;
        let options = WasmOptions::from_annotations(pod_annotations, &container.name)
            .map_err(|error| error.to_string())?;
        if options != WasmOptions::default() {
            annotations.insert(WASM_OPTIONS.into(), json!(options).to_string());
        }
        let [command, args] = self.environment.command_line(container)?;
        Ok(cri::ContainerConfig {
            metadata: Some(cri::ContainerMetadata {
                name: container.name.clone(),
                attempt: self.restart_count,
            }),
            image: Some(cri::ImageSpec {
                image: self.image_ref.clone(),
                user_specified_image: image,
                ..Default::default()
            }),
            command,
            args,
            working_dir: container.working_dir.clone().unwrap_or_default(),
            envs: self.environment.to_cri(),
            labels,
            annotations,
            log_path: log_path(&container.name, self.restart_count),
            stdin: container.stdin.unwrap_or(false),
            stdin_once: container.stdin_once.unwrap_or(false),
            tty: container.tty.unwrap_or(false),
            linux: Some(cri::LinuxContainerConfig {
                resources: Some(resources::container_resources(
                    self.pod.spec(),
                    container,
                    self.node_memory_bytes,
                )),
                security_context: Some(security_context(self.pod, container, self.seccomp_profiles)),
            }),
            mounts: self.mounts,
            devices: self.devices,
            ..Default::default()
        })
    }
}

fn annotations(pod: &PodView, container: &Container, restart_count: u32) -> HashMap<String, String> {
    let text = |value: &Option<String>, default: &str| value.clone().unwrap_or_else(|| default.into());
    let mut annotations = HashMap::from([
        (ANNOTATION_HASH.to_owned(), definition_hash(container)),
        (ANNOTATION_RESTART_COUNT.to_owned(), restart_count.to_string()),
        (
            ANNOTATION_MESSAGE_PATH.to_owned(),
            text(&container.termination_message_path, "/dev/termination-log"),
        ),
        (ANNOTATION_MESSAGE_POLICY.to_owned(), text(&container.termination_message_policy, "File")),
        (
            ANNOTATION_POD_GRACE.to_owned(),
            pod.spec().termination_grace_period_seconds.unwrap_or(30).to_string(),
        ),
    ]);
    if let Some(ports) = container.ports.as_ref().filter(|ports| !ports.is_empty()) {
        annotations.insert(ANNOTATION_PORTS.into(), json!(ports).to_string());
    }
    let kept_paths = naru_application::claim::kept_paths(pod.spec(), container);
    if !kept_paths.is_empty() {
        annotations.insert(KEPT_PATHS.into(), json!(kept_paths).to_string());
    }
    // The sandbox's copy of the pod's annotations would keep these after the pod has lost them.
    let of_pod = pod.pod().metadata.annotations.as_ref();
    if let Some(request) = of_pod.and_then(|all| all.get(naru_application::first_request::FIRST_REQUEST))
        && [naru_application::names::CONTAINER, naru_application::workerd::SIDECAR]
            .contains(&container.name.as_str())
    {
        annotations.insert(FIRST_REQUEST.into(), request.clone());
    }
    if of_pod.is_some_and(|all| all.contains_key(naru_application::subscription_check::MUST_SUBSCRIBE)) {
        annotations.insert(MUST_SUBSCRIBE.into(), "true".into());
    }

    let context = pod.spec().security_context.as_ref();
    if context.and_then(|context| context.supplemental_groups_policy.as_deref()) == Some("Strict") {
        annotations.insert(STRICT_GROUPS.into(), "true".into());
    }
    annotations
}

/// The ID of an ephemeral container's running target container (`targetContainerName`).
fn target(pod: &PodView, container: &Container) -> Option<String> {
    let mut ephemeral = pod.spec().ephemeral_containers.iter().flatten();
    let name =
        ephemeral.find(|ephemeral| ephemeral.name == container.name)?.target_container_name.as_ref()?;
    let status = pod.status()?.container_statuses.iter().flatten().find(|status| status.name == *name)?;
    let (_, id) = status.container_id.as_deref()?.split_once("://")?;
    Some(id.to_owned())
}

fn seccomp(profile: &SeccompProfile, dir: &Path) -> cri::SecurityProfile {
    let profile_type = match profile.type_.as_str() {
        "RuntimeDefault" => ProfileType::RuntimeDefault,
        "Localhost" => ProfileType::Localhost,
        _ => ProfileType::Unconfined,
    };
    let file = profile.localhost_profile.as_ref().map(|path| format!("{}/{path}", dir.display()));
    cri::SecurityProfile { profile_type: profile_type.into(), localhost_ref: file.unwrap_or_default() }
}

fn security_context(
    pod: &PodView,
    container: &Container,
    seccomp_profiles: &Path,
) -> cri::LinuxContainerSecurityContext {
    let pod_context = pod.spec().security_context.clone().unwrap_or_default();
    let own: SecurityContext = container.security_context.clone().unwrap_or_default();
    let id = |value: Option<i64>| value.map(|value| cri::Int64Value { value });
    let capabilities = own.capabilities.unwrap_or_default();
    cri::LinuxContainerSecurityContext {
        capabilities: Some(cri::Capability {
            add_capabilities: capabilities.add.unwrap_or_default(),
            drop_capabilities: capabilities.drop.unwrap_or_default(),
            ..Default::default()
        }),
        privileged: own.privileged.unwrap_or(false),
        namespace_options: Some(match target(pod, container) {
            Some(target_id) => {
                cri::NamespaceOption { pid: cri::NamespaceMode::Target.into(), target_id, ..namespaces(pod) }
            }
            None => namespaces(pod),
        }),
        run_as_user: id(own.run_as_user.or(pod_context.run_as_user)),
        run_as_group: id(own.run_as_group.or(pod_context.run_as_group)),
        readonly_rootfs: own.read_only_root_filesystem.unwrap_or(false),
        supplemental_groups: pod_context
            .supplemental_groups
            .into_iter()
            .flatten()
            .chain(pod_context.fs_group)
            .collect(),
        no_new_privs: own.allow_privilege_escalation == Some(false),
        seccomp: own
            .seccomp_profile
            .or(pod_context.seccomp_profile)
            .map(|profile| seccomp(&profile, seccomp_profiles)),
        ..Default::default()
    }
}
