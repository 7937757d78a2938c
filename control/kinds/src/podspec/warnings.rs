//! Warnings about pod specs that are valid, but probably not what the user meant.

use k8s_openapi::api::core::v1::{
    ContainerPort, EnvVar, NodeSelectorTerm, PersistentVolumeClaimSpec, PodSpec, PodTemplateSpec, Volume,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use naru_model::validation::{FieldErrors, Path, network::ip_warning};
use std::collections::{BTreeMap, BTreeSet};

use super::{
    OrEmpty,
    annotations::{APP_ARMOR_PREFIX, SECCOMP_POD, SECCOMP_PREFIX, app_armor_matches, app_armor_profile},
    check, overlaps, resources, visit_containers,
};

/// Renamed node labels, with a message about the new name.
const DEPRECATED_NODE_LABELS: &[(&str, &str)] = &[
    ("beta.kubernetes.io/arch", "deprecated since v1.14; use \"kubernetes.io/arch\" instead"),
    ("beta.kubernetes.io/os", "deprecated since v1.14; use \"kubernetes.io/os\" instead"),
    (
        "failure-domain.beta.kubernetes.io/region",
        "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead",
    ),
    (
        "failure-domain.beta.kubernetes.io/zone",
        "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead",
    ),
    (
        "beta.kubernetes.io/instance-type",
        "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead",
    ),
    ("app.kubernetes.io/created-by", "deprecated since v1.9"),
    (
        "scheduler.alpha.kubernetes.io/preferAvoidPods",
        "deprecated since v1.22; use Taints and Tolerations instead",
    ),
    ("node-role.kubernetes.io/master", "use \"node-role.kubernetes.io/control-plane\" instead"),
];

const USE_APP_ARMOR_FIELD: &str = "deprecated since v1.30; use the \"appArmorProfile\" field instead";

const DEPRECATED_ANNOTATIONS: &[(&str, &str)] = &[
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    ("security.alpha.kubernetes.io/sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
    (
        "security.alpha.kubernetes.io/unsafe-sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
];

/// The warnings for a pod (with an empty `path`) or for a template (`spec.template`).
pub fn warnings(meta: &ObjectMeta, spec: &PodSpec, path: &Path) -> Vec<String> {
    let is_template = !path.as_str().is_empty();
    // Building paths takes most of the time, so they are only built if there are any warnings.
    let is_fine = texts(meta, spec, &Path::unread(), is_template).is_empty();
    if is_fine { Vec::new() } else { texts(meta, spec, path, is_template) }
}

fn texts(meta: &ObjectMeta, spec: &PodSpec, path: &Path, is_template: bool) -> Vec<String> {
    let mut texts = Vec::new();
    let spec_path = path.child("spec");
    node_labels(spec, &spec_path, &mut texts);
    let annotations = path.child("metadata").child("annotations");
    for (key, message) in DEPRECATED_ANNOTATIONS {
        if meta.annotations.as_ref().is_some_and(|map| map.contains_key(*key)) {
            texts.push(format!("{}: {message}", annotations.key(key).as_str()));
        }
    }
    for (index, volume) in spec.volumes.or_empty().iter().enumerate() {
        volume_plugin(volume, &spec_path.child("volumes").index(index), &mut texts);
    }
    for volume in spec.volumes.or_empty() {
        overlaps::warnings(volume, &mut texts);
    }
    repeated_names(spec, &spec_path, &mut texts);
    for name in ["memory", "ephemeral-storage"] {
        fraction(spec.overhead.as_ref(), name, &spec_path.child("overhead"), &mut texts);
    }
    profiles(meta, spec, path, is_template, &mut texts);
    visit_containers(spec, &spec_path, |container, path| {
        if let Some(requirements) = container.resources {
            let path = path.child("resources");
            for name in ["memory", "ephemeral-storage"] {
                fraction(requirements.limits.as_ref(), name, &path.child("limits"), &mut texts);
                fraction(requirements.requests.as_ref(), name, &path.child("requests"), &mut texts);
            }
        }
        repeated_env(container.env, &path.child("env"), &mut texts);
    });
    overlapping_ports(spec, &spec_path, &mut texts);
    repeated_port_names(spec, &spec_path, &mut texts);
    if spec.termination_grace_period_seconds.is_some_and(|seconds| seconds < 0) {
        let path = spec_path.child("terminationGracePeriodSeconds");
        texts.push(format!(
            "{}: must be >= 0; negative values are invalid and will be treated as 1",
            path.as_str()
        ));
    }
    pod_affinity(spec, &spec_path.child("affinity"), &mut texts);
    addresses(spec, &spec_path, &mut texts);
    texts
}

/// The warnings about AppArmor annotations of a new pod, before they are copied to fields.
pub fn app_armor_annotations(meta: &ObjectMeta, spec: &PodSpec) -> Vec<String> {
    let mut texts = Vec::new();
    let Some(annotations) = &meta.annotations else { return texts };
    let has_any = annotations.keys().any(|key| key.starts_with(APP_ARMOR_PREFIX));
    if !has_any || spec.os.as_ref().is_some_and(|os| os.name == "windows") {
        return texts;
    }
    let pod_profile = spec.security_context.as_ref().and_then(|context| context.app_armor_profile.as_ref());
    visit_containers(spec, &Path::unread(), |container, _| {
        let has_field = container.security_context.is_some_and(|context| context.app_armor_profile.is_some());
        let key = format!("{APP_ARMOR_PREFIX}{}", container.name);
        let Some(annotation) = annotations.get(&key).filter(|_| !has_field) else { return };
        let profile = app_armor_profile(annotation);
        if profile.is_none() || profile.as_ref() != pod_profile {
            let path = Path::new("metadata").child("annotations").key(&key);
            texts.push(format!("{}: {USE_APP_ARMOR_FIELD}", path.as_str()));
        }
    });
    texts
}

fn addresses(spec: &PodSpec, path: &Path, texts: &mut Vec<String>) {
    if let Some(config) = &spec.dns_config {
        let path = path.child("dnsConfig").child("nameservers");
        for (index, server) in config.nameservers.or_empty().iter().enumerate() {
            texts.extend(ip_warning(&path.index(index), server));
        }
    }
    for (index, alias) in spec.host_aliases.or_empty().iter().enumerate() {
        texts.extend(ip_warning(&path.child("hostAliases").index(index).child("ip"), &alias.ip));
    }
}

/// The warnings for the template at `path`.
pub fn of_template(template: &PodTemplateSpec, path: &Path) -> Vec<String> {
    let empty = ObjectMeta::default();
    let Some(spec) = &template.spec else { return Vec::new() };
    warnings(template.metadata.as_ref().unwrap_or(&empty), spec, path)
}

/// The warnings about the name of an object whose pods are named after it. An update cannot change the name.
pub fn of_name(name: &str, is_new: bool) -> Vec<String> {
    let problems = check::dns_label_messages(name);
    if !is_new || problems.is_empty() {
        return Vec::new();
    }
    vec![format!(
        "metadata.name: this is used in Pod names and hostnames, which can result in surprising behavior; a DNS label is \
         recommended: [{}]",
        problems.join(" ")
    )]
}

/// The warnings about a claim that requests a fraction of a byte.
pub fn claim(spec: &PersistentVolumeClaimSpec, path: &Path, texts: &mut Vec<String>) {
    let Some(resources) = &spec.resources else { return };
    let path = path.child("resources");
    fraction(resources.requests.as_ref(), "storage", &path.child("requests"), texts);
    fraction(resources.limits.as_ref(), "storage", &path.child("limits"), texts);
}

/// Warns of annotations that have been replaced by fields, if the field is not set.
fn profiles(meta: &ObjectMeta, spec: &PodSpec, path: &Path, is_template: bool, texts: &mut Vec<String>) {
    let Some(annotations) = &meta.annotations else { return };
    let mut warn = |key: &str, message: &str| {
        let path = path.child("metadata").child("annotations").key(key);
        texts.push(format!("{}: {message}", path.as_str()));
    };
    let seccomp = "non-functional in v1.27+; use the \"seccompProfile\" field instead";
    let context = spec.security_context.as_ref();
    if annotations.contains_key(SECCOMP_POD)
        && context.is_none_or(|context| context.seccomp_profile.is_none())
    {
        warn(SECCOMP_POD, seccomp);
    }
    let pod_profile = context.and_then(|context| context.app_armor_profile.as_ref());
    visit_containers(spec, path, |container, path| {
        let context = container.security_context;
        let key = format!("{SECCOMP_PREFIX}{}", container.name);
        if annotations.contains_key(&key) && context.is_none_or(|context| context.seccomp_profile.is_none()) {
            warn(&key, seccomp);
        }
        let key = format!("{APP_ARMOR_PREFIX}{}", container.name);
        let has_field = context.is_some_and(|context| context.app_armor_profile.is_some());
        if let Some(annotation) = annotations.get(&key).filter(|_| is_template && !has_field) {
            let says_the_same = pod_profile.is_some_and(|profile| {
                let mut errors = FieldErrors::default();
                app_armor_matches(annotation, profile, path, &mut errors);
                errors.is_empty()
            });
            if !says_the_same {
                warn(&key, USE_APP_ARMOR_FIELD);
            }
        }
    });
}

/// Warns of pod affinity terms without a label selector, which match no pods rather than all.
fn pod_affinity(spec: &PodSpec, path: &Path, texts: &mut Vec<String>) {
    let Some(affinity) = &spec.affinity else { return };
    let (near, far) = (affinity.pod_affinity.as_ref(), affinity.pod_anti_affinity.as_ref());
    let mut warn = |selector: Option<&LabelSelector>, path: &Path| {
        if selector.is_none() {
            let path = path.child("labelSelector");
            texts.push(format!("{}: a null labelSelector results in matching no pod", path.as_str()));
        }
    };
    for (name, required, preferred) in [
        (
            "podAffinity",
            near.and_then(|near| near.required_during_scheduling_ignored_during_execution.as_ref()),
            near.and_then(|near| near.preferred_during_scheduling_ignored_during_execution.as_ref()),
        ),
        (
            "podAntiAffinity",
            far.and_then(|far| far.required_during_scheduling_ignored_during_execution.as_ref()),
            far.and_then(|far| far.preferred_during_scheduling_ignored_during_execution.as_ref()),
        ),
    ] {
        let terms = path.child(name).child("requiredDuringSchedulingIgnoredDuringExecution");
        for (index, term) in required.into_iter().flatten().enumerate() {
            warn(term.label_selector.as_ref(), &terms.index(index));
        }
        let terms = path.child(name).child("preferredDuringSchedulingIgnoredDuringExecution");
        for (index, term) in preferred.into_iter().flatten().enumerate() {
            let path = terms.index(index).child("podAffinityTerm");
            warn(term.pod_affinity_term.label_selector.as_ref(), &path);
        }
    }
}

pub fn deprecated(label: &str) -> Option<&'static str> {
    DEPRECATED_NODE_LABELS.iter().find(|(name, _)| *name == label).map(|(_, message)| *message)
}

fn node_labels(spec: &PodSpec, path: &Path, texts: &mut Vec<String>) {
    for (key, _) in spec.node_selector.iter().flatten() {
        if let Some(message) = deprecated(key) {
            texts.push(format!("{}: {message}", path.child("nodeSelector").key(key).as_str()));
        }
    }
    if let Some(affinity) = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref()) {
        let path = path.child("affinity").child("nodeAffinity");
        let required = affinity.required_during_scheduling_ignored_during_execution.as_ref();
        let terms_path =
            path.child("requiredDuringSchedulingIgnoredDuringExecution").child("nodeSelectorTerms");
        for (index, term) in
            required.iter().flat_map(|selector| selector.node_selector_terms.iter().enumerate())
        {
            term_labels(term, &terms_path.index(index), texts);
        }
        let preferred = affinity.preferred_during_scheduling_ignored_during_execution.or_empty();
        for (index, term) in preferred.iter().enumerate() {
            let path = path
                .child("preferredDuringSchedulingIgnoredDuringExecution")
                .index(index)
                .child("preference");
            term_labels(&term.preference, &path, texts);
            term_values(&term.preference, &path, texts);
        }
    }
    for (index, constraint) in spec.topology_spread_constraints.or_empty().iter().enumerate() {
        let path = path.child("topologySpreadConstraints").index(index);
        let key = &constraint.topology_key;
        if let Some(message) = deprecated(key) {
            texts.push(format!("{}: {key} is {message}", path.child("topologyKey").as_str()));
        }
        if constraint.label_selector.is_none() {
            let path = path.child("labelSelector");
            texts.push(format!("{}: a null labelSelector results in matching no pod", path.as_str()));
        }
    }
}

/// Warns of renamed node labels in a term.
pub fn term_labels(term: &NodeSelectorTerm, path: &Path, texts: &mut Vec<String>) {
    for (index, expression) in term.match_expressions.or_empty().iter().enumerate() {
        if let Some(message) = deprecated(&expression.key) {
            let path = path.child("matchExpressions").index(index).child("key");
            texts.push(format!("{}: {} is {message}", path.as_str(), expression.key));
        }
    }
}

/// Warns of values in a preferred term that no label can have.
fn term_values(term: &NodeSelectorTerm, path: &Path, texts: &mut Vec<String>) {
    for (index, expression) in term.match_expressions.or_empty().iter().enumerate() {
        let path = path.child("matchExpressions").index(index).child("values");
        for (index, value) in expression.values.or_empty().iter().enumerate() {
            for problem in check::label_value_messages(value) {
                texts.push(format!("{}: {value} is invalid, {problem}", path.index(index).as_str()));
            }
        }
    }
}

fn volume_plugin(volume: &Volume, path: &Path, texts: &mut Vec<String>) {
    for (name, is_set, message) in [
        (
            "photonPersistentDisk",
            volume.photon_persistent_disk.is_some(),
            "deprecated in v1.11, non-functional in v1.16+",
        ),
        ("gitRepo", volume.git_repo.is_some(), "deprecated in v1.11, and disabled by default in v1.33+"),
        ("scaleIO", volume.scale_io.is_some(), "deprecated in v1.16, non-functional in v1.22+"),
        ("flocker", volume.flocker.is_some(), "deprecated in v1.22, non-functional in v1.25+"),
        ("storageOS", volume.storageos.is_some(), "deprecated in v1.22, non-functional in v1.25+"),
        ("quobyte", volume.quobyte.is_some(), "deprecated in v1.22, non-functional in v1.25+"),
        ("glusterfs", volume.glusterfs.is_some(), "deprecated in v1.25, non-functional in v1.26+"),
        ("cephfs", volume.cephfs.is_some(), "deprecated in v1.28, non-functional in v1.31+"),
        ("rbd", volume.rbd.is_some(), "deprecated in v1.28, non-functional in v1.31+"),
    ] {
        if is_set {
            texts.push(format!("{}: {message}", path.child(name).as_str()));
        }
    }
    if let Some(template) = volume.ephemeral.as_ref().and_then(|source| source.volume_claim_template.as_ref())
    {
        let path = path.child("ephemeral").child("volumeClaimTemplate").child("spec");
        claim(&template.spec, &path, texts);
    }
}

/// Warns of repeated entries in lists that `kubectl apply` merges by a key, because they may be lost.
fn repeated_names(spec: &PodSpec, path: &Path, texts: &mut Vec<String>) {
    let mut addresses = BTreeSet::new();
    for (index, alias) in spec.host_aliases.or_empty().iter().enumerate() {
        if !addresses.insert(&alias.ip) {
            let path = path.child("hostAliases").index(index).child("ip");
            texts.push(format!("{}: duplicate ip {:?}", path.as_str(), alias.ip));
        }
    }
    let mut secrets = BTreeSet::new();
    for (index, secret) in spec.image_pull_secrets.or_empty().iter().enumerate() {
        let path = path.child("imagePullSecrets").index(index).child("name");
        if !secrets.insert(&secret.name) {
            texts.push(format!("{}: duplicate name {:?}", path.as_str(), secret.name));
        }
        if secret.name.is_empty() {
            texts.push(format!("{}: invalid empty name \"\"", path.as_str()));
        }
    }
}

fn fraction(list: Option<&resources::ResourceList>, name: &str, path: &Path, texts: &mut Vec<String>) {
    if let Some(quantity) = resources::is_fractional(list, name) {
        let path = path.key(name);
        let quantity = quantity.to_string();
        texts.push(format!(
            "{}: fractional byte value {quantity:?} is invalid, must be an integer",
            path.as_str()
        ));
    }
}

fn repeated_env(env: &[EnvVar], path: &Path, texts: &mut Vec<String>) {
    let mut names = BTreeSet::new();
    for (index, variable) in env.iter().enumerate() {
        if names.insert(&variable.name) {
            continue;
        }
        let (value, reference) = (variable.value.or_empty(), format!("$({})", variable.name));
        // A variable may extend its earlier value: `X=$(X):more`.
        if variable.value_from.is_some() || value == reference || !value.contains(&reference) {
            let path = path.index(index);
            let name = &variable.name;
            texts.push(format!(
                "{}: hides previous definition of {name:?}, which may be dropped when using apply",
                path.as_str()
            ));
        }
    }
}

fn overlapping_ports(spec: &PodSpec, path: &Path, texts: &mut Vec<String>) {
    let mut seen: BTreeMap<(i32, &str), Vec<(Path, &ContainerPort)>> = BTreeMap::new();
    visit_containers(spec, path, |container, path| {
        for (index, port) in container.ports.iter().enumerate() {
            let path = path.child("ports").index(index);
            let (host_ip, host_port) = (port.host_ip.or_empty(), port.host_port.unwrap_or_default());
            if !host_ip.is_empty() && host_port == 0 {
                texts.push(format!(
                    "{}: hostIP set without hostPort: {{Name:{} HostPort:0 ContainerPort:{} Protocol:{} HostIP:{host_ip}}}",
                    path.as_str(),
                    port.name.or_empty(),
                    port.container_port,
                    port.protocol.or_empty()
                ));
            }
            let others = seen.entry((port.container_port, port.protocol.or_empty())).or_default();
            for (other_path, other) in &*others {
                let (other_ip, other_port) = (other.host_ip.or_empty(), other.host_port.unwrap_or_default());
                let how = if host_ip == other_ip && host_port == other_port {
                    "duplicate"
                } else if host_port == 0 || other_port == 0 {
                    "overlapping"
                } else if host_port == other_port && host_ip.is_empty() != other_ip.is_empty() {
                    "dangerously ambiguous"
                } else {
                    continue;
                };
                texts.push(format!("{}: {how} port definition with {}", path.as_str(), other_path.as_str()));
            }
            others.push((path, port));
        }
    });
}

fn repeated_port_names(spec: &PodSpec, path: &Path, texts: &mut Vec<String>) {
    let mut seen: BTreeMap<&str, Path> = BTreeMap::new();
    visit_containers(spec, path, |container, path| {
        for (index, port) in container.ports.iter().enumerate() {
            let (name, path) = (port.name.or_empty(), path.child("ports").index(index));
            match seen.get(name) {
                _ if name.is_empty() => (),
                Some(first) => texts.push(format!(
                    "{}: duplicate port name {name:?} with {first}, services and probes that select ports by name will use \
                     {first}",
                    path.as_str(),
                    first = first.as_str()
                )),
                None => {
                    seen.insert(name, path);
                }
            }
        }
    });
}
