//! Events for the settings about files that would take effect in a Linux container, and have none in this one.

use std::path::Path;

use k8s_cri::v1::MountPropagation;
use naru_wasi_shim::{ModuleKind, PodHost};

use super::{Loaded, NOT_FOR_WASM, is_volume, outgoing::Trust, working_dir};
use crate::backend::CreateRequest;

/// Warns of volumes that no guest can see, of mount propagation, and of a working directory that no guest uses.
pub(super) fn send(request: CreateRequest<'_>, loaded: &Loaded, trust: &Trust, host: &dyn PodHost) {
    let CreateRequest { image, config, .. } = request;
    let has_file_system = loaded.components.iter().any(|component| component.module.has_file_system());
    let volumes = config.mounts.iter().filter(|mount| is_volume(config, mount) && !trust.reads(mount));
    for path in volumes.map(|mount| mount.container_path.as_str()) {
        let reason = if NOT_FOR_WASM.contains(&path) {
            "the node resolves names for WebAssembly guests; set dnsConfig or hostname in the pod instead"
        } else if loaded.application.is_some() {
            "the components of a Spin application have only the files that its manifest names; add the files there, \
             or pass values as variables"
        } else if loaded.components.is_empty() {
            "a static site has no guest, and serves only the files of its image"
        } else if !has_file_system {
            "the component does not import wasi:filesystem"
        } else {
            continue;
        };
        host.warn("VolumeNotVisible", format!("no guest can see the volume at {path}: {reason}"));
    }
    for mount in
        config.mounts.iter().filter(|mount| mount.propagation() != MountPropagation::PropagationPrivate)
    {
        let message = format!(
            "mountPropagation has no effect on the volume at {:.500}: a guest may not see file systems that the host mounts \
             there later, and can unmount them by removing their mount points; mount them before the container starts",
            mount.container_path
        );
        host.warn("MountPropagationIgnored", message);
    }
    let dir = working_dir(config, image).filter(|dir| has_file_system && Path::new(dir) != Path::new("/"));
    if let Some(dir) = dir
        && let Some(reason) = why_working_dir_is_ignored(loaded)
    {
        let message = format!(
            "relative paths begin at /, not in {dir:.500} (workingDir, or the image's WORKDIR): {reason}; use absolute \
             paths, or change the directory in the program"
        );
        host.warn("WorkingDirIgnored", message);
    }
}

fn why_working_dir_is_ignored(loaded: &Loaded) -> Option<&'static str> {
    let module = &loaded.components.first()?.module;
    if loaded.application.is_some() {
        Some("the components of a Spin application have none")
    } else if module.reads_working_dir() {
        None
    } else if module.kind() == ModuleKind::Preview1Command {
        Some("WASI 0.1 has none, and C and Rust do not read the variable PWD")
    } else {
        Some("the component does not import the initial-cwd of wasi:cli/environment")
    }
}
