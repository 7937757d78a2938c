//! HTTP applications whose program listens by itself, such as a Linux container.
//!
//! Naru's host counts and finishes the requests of a `wasi:http` service. For these programs, the nodes' proxies count, and
//! the runtime delays the stop signal.

use crate::{ApplicationSpec, Exposure, ProgramKind};

/// The label of such an application's Services, and so of their EndpointSlices. Each node records the requests that it
/// forwards for the Deployment of the Service's name.
pub const REQUESTS: &str = "deploy.naru.dev/requests";
/// The value of [`REQUESTS`] with which requests also wait while there is no ready pod.
pub const HOLD: &str = "hold";
const COUNT: &str = "count";

pub(crate) fn is_http_server(spec: &ApplicationSpec, program: ProgramKind) -> bool {
    program == ProgramKind::Process
        && matches!(spec.expose.unwrap_or_default(), Exposure::Public | Exposure::Private)
}

/// The value of [`REQUESTS`]. With a claim, the old pod exits before the new one starts, so requests must wait.
pub(crate) fn requests_label(spec: &ApplicationSpec) -> &'static str {
    let has_claim = spec.storage.as_ref().is_some_and(|storage| !storage.paths.is_empty());
    if has_claim && !spec.stopped && spec.replicas != Some(0) { HOLD } else { COUNT }
}
