//! Helpers of the checks: the container fields that they read, and the wording of violations.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ContainerPort, Lifecycle, PodSpec, Probe, SecurityContext};

/// A failed check: a short reason, and the offending containers or values.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Violation {
    pub reason: String,
    pub detail: String,
}

impl Violation {
    pub fn new(reason: &str, detail: String) -> Self {
        Self { reason: reason.into(), detail }
    }
}

/// A container of any kind: regular, init or ephemeral.
pub(super) struct AnyContainer<'a> {
    pub name: &'a str,
    pub image: Option<&'a str>,
    pub security: Option<&'a SecurityContext>,
    pub ports: &'a [ContainerPort],
    pub probes: [Option<&'a Probe>; 3],
    pub lifecycle: Option<&'a Lifecycle>,
}

/// Makes a [`AnyContainer`] of a container. Ephemeral containers have the same fields but another type.
macro_rules! container {
    ($container:ident) => {
        AnyContainer {
            name: &$container.name,
            image: $container.image.as_deref(),
            security: $container.security_context.as_ref(),
            ports: $container.ports.as_deref().unwrap_or_default(),
            probes: [
                $container.liveness_probe.as_ref(),
                $container.readiness_probe.as_ref(),
                $container.startup_probe.as_ref(),
            ],
            lifecycle: $container.lifecycle.as_ref(),
        }
    };
}

/// All containers of a pod: init, regular and ephemeral.
pub(super) fn containers(spec: &PodSpec) -> impl Iterator<Item = AnyContainer<'_>> {
    let ordinary =
        spec.init_containers.iter().flatten().chain(&spec.containers).map(|container| container!(container));
    let ephemeral = spec.ephemeral_containers.iter().flatten().map(|container| container!(container));
    ordinary.chain(ephemeral)
}

/// The names of the containers whose security context satisfies `is_so`.
pub(super) fn those_with(spec: &PodSpec, is_so: impl Fn(Option<&SecurityContext>) -> bool) -> Vec<&str> {
    containers(spec).filter(|container| is_so(container.security)).map(|container| container.name).collect()
}

/// `container "a"` or `containers "a", "b"`.
pub(super) fn named(names: &[&str]) -> String {
    format!("{} {}", plural("container", names.len()), quoted(names))
}

/// Describes where a field is set: `pod`, `container "a"`, or `pod and containers "a", "b"`; "" for nowhere.
pub(super) fn setters(is_pod: bool, names: &[&str]) -> String {
    match (is_pod, names) {
        (false, []) => String::new(),
        (true, []) => "pod".into(),
        (false, names) => named(names),
        (true, names) => format!("pod and {}", named(names)),
    }
}

pub(super) fn plural(word: &str, count: usize) -> String {
    if count == 1 { word.into() } else { format!("{word}s") }
}

/// The verb for `count` subjects: `uses` or `use`.
pub(super) fn uses(count: usize) -> &'static str {
    if count == 1 { "uses" } else { "use" }
}

pub(super) fn quoted<'a>(names: impl IntoIterator<Item = &'a (impl AsRef<str> + 'a)>) -> String {
    names.into_iter().map(|name| format!("\"{}\"", name.as_ref())).collect::<Vec<_>>().join(", ")
}

/// The violation of a seccomp profile other than `RuntimeDefault` or `Localhost`, in the pod or its
/// containers.
pub(super) fn bad_seccomp(spec: &PodSpec) -> Option<Violation> {
    let mut types = BTreeSet::new();
    let mut is_bad = |type_: &str| {
        let is_bad = type_ != "RuntimeDefault" && type_ != "Localhost";
        if is_bad {
            types.insert(type_.to_owned());
        }
        is_bad
    };
    let pod_profile = spec.security_context.as_ref().and_then(|context| context.seccomp_profile.as_ref());
    let is_pod = pod_profile.is_some_and(|profile| is_bad(&profile.type_));
    let mut names = Vec::new();
    for container in containers(spec) {
        let profile = container.security.and_then(|context| context.seccomp_profile.as_ref());
        if profile.is_some_and(|profile| is_bad(&profile.type_)) {
            names.push(container.name);
        }
    }
    let who = setters(is_pod, &names);
    (!who.is_empty()).then(|| {
        let detail = format!("{who} must not set securityContext.seccompProfile.type to {}", quoted(&types));
        Violation::new("seccompProfile", detail)
    })
}
