//! Records as CRI messages, and CRI's filters over them.

use std::collections::HashMap;

use k8s_cri::v1 as cri;
use naru_model::image_name::ImageName;
use naru_oci_fallback::{Image, ImageKind};

use super::{container::Container, error::shortened, sandbox::Sandbox};

type Map = HashMap<String, String>;

pub(super) fn sandbox(sandbox: &Sandbox) -> cri::PodSandbox {
    cri::PodSandbox {
        id: sandbox.id.clone(),
        metadata: Some(sandbox.metadata()),
        state: sandbox.state().into(),
        created_at: sandbox.created_at,
        labels: sandbox.config.labels.clone(),
        annotations: sandbox.config.annotations.clone(),
        runtime_handler: sandbox.runtime_handler.clone(),
    }
}

pub(super) fn sandbox_status(sandbox: &Sandbox) -> cri::PodSandboxStatus {
    let options = sandbox
        .config
        .linux
        .as_ref()
        .and_then(|linux| linux.security_context.as_ref()?.namespace_options.clone());
    cri::PodSandboxStatus {
        id: sandbox.id.clone(),
        metadata: Some(sandbox.metadata()),
        state: sandbox.state().into(),
        created_at: sandbox.created_at,
        // As other runtimes do, nothing for a pod that has no address of its own.
        network: Some(cri::PodSandboxNetworkStatus {
            ip: sandbox.own_address.map(|address| address.to_string()).unwrap_or_default(),
            additional_ips: (sandbox.own_address.and(sandbox.ipv6).into_iter())
                .map(|address| cri::PodIp { ip: address.to_string() })
                .collect(),
        }),
        linux: Some(cri::LinuxPodSandboxStatus { namespaces: Some(cri::Namespace { options }) }),
        labels: sandbox.config.labels.clone(),
        annotations: sandbox.config.annotations.clone(),
        runtime_handler: sandbox.runtime_handler.clone(),
    }
}

pub(super) fn container(container: &Container) -> cri::Container {
    cri::Container {
        id: container.id.clone(),
        pod_sandbox_id: container.sandbox.id.clone(),
        metadata: Some(container.metadata.clone()),
        image: Some(container.image.clone()),
        image_ref: container.image_ref.clone(),
        state: container.state().into(),
        created_at: container.created_at,
        labels: container.labels.clone(),
        annotations: container.annotations.clone(),
        image_id: container.image_id.clone(),
    }
}

pub(super) fn image(image: &Image) -> cri::Image {
    // WebAssembly has no users.
    let user = matches!(image.kind, ImageKind::Linux(_)).then(|| {
        let user = image.user.as_deref().and_then(|user| user.split(':').next()).unwrap_or_default();
        if user.is_empty() { "0".to_owned() } else { user.to_owned() }
    });
    let repo_tags = image.names.iter().filter(|name| !name.contains('@')).cloned().collect();
    let namespaced = image.names.iter().filter(|name| naru_model::image_name::namespace(name).is_some());
    cri::Image {
        id: image.digest.clone(),
        repo_tags,
        repo_digests: image.repo_digests.iter().chain(namespaced).cloned().collect(),
        size: image.size,
        uid: user.as_ref().and_then(|user| user.parse().ok()).map(|value| cri::Int64Value { value }),
        username: user.filter(|user| user.parse::<i64>().is_err()).map(shortened).unwrap_or_default(),
        ..cri::Image::default()
    }
}

/// The name of the image in a container's status: with its registry if it has one. Only the repository of the `requested`
/// name counts, since the same image may have another digest elsewhere.
pub(super) fn image_ref(image: &Image, requested: &str) -> String {
    let location = ImageName::split(requested).location();
    let is_requested = |name: &&String| requested.is_empty() || ImageName::split(name).location() == location;
    image.repo_digests.iter().find(is_requested).unwrap_or(&image.digest).clone()
}

pub(super) fn matches_sandbox(sandbox: &Sandbox, filter: Option<&cri::PodSandboxFilter>) -> bool {
    filter.is_none_or(|filter| {
        sandbox.id.starts_with(&filter.id)
            && filter.state.is_none_or(|state| state.state() == sandbox.state())
            && has_labels(&sandbox.config.labels, &filter.label_selector)
    })
}

pub(super) fn matches_container(container: &Container, filter: Option<&cri::ContainerFilter>) -> bool {
    filter.is_none_or(|filter| {
        container.id.starts_with(&filter.id)
            && container.sandbox.id.starts_with(&filter.pod_sandbox_id)
            && filter.state.is_none_or(|state| state.state() == container.state())
            && has_labels(&container.labels, &filter.label_selector)
    })
}

pub(super) fn has_labels(labels: &Map, selector: &Map) -> bool {
    selector.iter().all(|(key, value)| labels.get(key) == Some(value))
}
