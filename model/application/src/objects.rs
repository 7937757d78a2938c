//! The Deployment and the Service of a track. Each is made from the live object, whose other fields stay.

use k8s_openapi::{
    api::{
        apps::v1::Deployment,
        core::v1::{PodTemplateSpec, Service, ServicePort},
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use serde_json::json;

use crate::{
    ApplicationSpec, Exposure, ProgramKind, Version,
    address::PORT_NAME,
    claim,
    manifest::typed,
    names::{ApplicationName, Track},
    scaling,
    template::DEFAULT_PORT,
};

/// The port of the Services of HTTP applications.
pub(crate) const SERVICE_PORT: i32 = 80;

const TCP_PORT_NAME: &str = "tcp";
/// The number of old ReplicaSets that are kept. Rollbacks do not need them.
const KEPT_SETS: i32 = 5;
/// The time for which a service or a program without a port must run before it counts as ready. It has no probe.
const WORKER_READY_SECONDS: i32 = 3;

/// The track's Deployment with `template`, which is that of `version`.
pub fn deployment(
    name: &ApplicationName,
    spec: &ApplicationSpec,
    version: &Version,
    track: Track,
    template: PodTemplateSpec,
    live: Option<&Deployment>,
) -> Deployment {
    let mut deployment = live.cloned().unwrap_or_else(|| {
        typed(json!({
            "metadata": name.metadata(&name.name_of(track)),
            "spec": {
                "selector": { "matchLabels": name.pod_labels(track) },
                "revisionHistoryLimit": KEPT_SETS,
                "template": {},
            },
        }))
    });
    let is_exclusive = template.spec.as_ref().is_some_and(|pod| claim::is_exclusive(name, pod));
    deployment.spec.template = template;
    scaling::apply(spec, version.program.unwrap_or_default(), &mut deployment);
    let has_service = version.program == Some(ProgramKind::WithService);
    if is_exclusive || has_service {
        deployment.spec.replicas = deployment.spec.replicas.min(Some(1));
    }

    let strategy = if is_exclusive {
        json!({ "type": "Recreate" })
    } else {
        // An old pod stays until a new one is ready.
        json!({ "type": "RollingUpdate", "rollingUpdate": { "maxUnavailable": 0, "maxSurge": "25%" } })
    };
    let live_type = deployment.spec.strategy.as_ref().and_then(|strategy| strategy.type_.as_deref());
    if live_type != strategy["type"].as_str() {
        deployment.spec.strategy = Some(typed(strategy));
    }
    let min_ready_seconds = &mut deployment.spec.min_ready_seconds;
    if has_service || spec.expose == Some(Exposure::None) {
        *min_ready_seconds = (*min_ready_seconds).max(Some(WORKER_READY_SECONDS));
    } else if *min_ready_seconds == Some(WORKER_READY_SECONDS) {
        *min_ready_seconds = None;
    }
    deployment
}

/// The track's Service while `version` serves. `None` for an application without a port.
pub fn service(
    name: &ApplicationName,
    spec: &ApplicationSpec,
    version: &Version,
    track: Track,
    live: Option<&Service>,
) -> Option<Service> {
    let (port_name, number) = match spec.expose.unwrap_or_default() {
        Exposure::Public | Exposure::Private => (PORT_NAME, SERVICE_PORT),
        Exposure::Tcp => (TCP_PORT_NAME, version.port.unwrap_or(DEFAULT_PORT)),
        Exposure::None => return None,
    };
    let mut service = live
        .cloned()
        .unwrap_or_else(|| Service { metadata: name.metadata(&name.name_of(track)), ..Service::default() });
    let service_spec = service.spec.get_or_insert_default();
    service_spec.selector = Some(name.pod_labels(track));
    let ports = service_spec.ports.get_or_insert_default();
    let own = ports.iter().position(|port| matches!(port.name.as_deref(), Some(PORT_NAME | TCP_PORT_NAME)));
    if own.is_none() {
        ports.insert(0, ServicePort::default());
    }
    let port = &mut ports[own.unwrap_or(0)];
    port.name = Some(port_name.into());
    port.port = number;
    port.target_port = Some(IntOrString::String(PORT_NAME.into()));
    Some(service)
}

/// The address at which pods reach the application while `version` serves. `None` if it has no port.
pub fn internal_address(name: &ApplicationName, spec: &ApplicationSpec, version: &Version) -> Option<String> {
    let host = format!("{}.{}", name.name, name.namespace);
    match spec.expose.unwrap_or_default() {
        Exposure::Public | Exposure::Private => Some(format!("http://{host}")),
        Exposure::Tcp => Some(format!("{host}:{}", version.port.unwrap_or(DEFAULT_PORT))),
        Exposure::None => None,
    }
}
