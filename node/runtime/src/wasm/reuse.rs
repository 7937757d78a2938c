//! Keeps a container from reusing instances that are known to fail their second request.

use naru_wasi_shim::{ComponentSpec, PodHost, Reuse};

/// Returns `wanted` if the components allow it. Otherwise it sends an event.
pub(super) fn limited(wanted: Reuse, components: &[ComponentSpec], host: &dyn PodHost) -> Reuse {
    let has_listener = components.iter().any(|component| component.module.has_fetch_listener());
    if !has_listener || !matches!(wanted, Reuse::Instances { .. }) {
        return wanted;
    }
    let message = "each request gets a new instance: one of StarlingMonkey with a `fetch` listener fails its second \
                   request; export wasi:http/incoming-handler instead, or remove max-requests-per-instance";
    host.warn("InstancesNotReused", message.into());
    Reuse::Never
}
