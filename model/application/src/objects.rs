//! The Deployment and the Service of a track. Each is made from the live object, whose other fields stay.

use k8s_openapi::{
    api::{
        apps::v1::Deployment,
        core::v1::{PodTemplateSpec, Service, ServicePort},
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use naru_model::spread;
use serde_json::json;

use crate::{
    ApplicationSpec, Exposure, ProgramKind, Version,
    address::PORT_NAME,
    claim,
    http_server::{self, is_http_server},
    manifest::typed,
    names::{ApplicationName, Track},
    scaling,
    template::{DEFAULT_PORT, TemplateContext, pod_template},
    workerd,
};

/// The port of the Services of HTTP applications.
pub(crate) const SERVICE_PORT: i32 = 80;

const TCP_PORT_NAME: &str = "tcp";
/// The Service's second port, with the number of the container's. Compose files have URLs such as `http://web:3000`.
const CONTAINER_PORT_NAME: &str = "http-container";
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
    let is_recreated = is_exclusive || live.is_some_and(|live| must_stop_first(name, live, &template));
    deployment.spec.template = template;
    scaling::apply(spec, version.program.unwrap_or_default(), &mut deployment);
    let has_service = version.program == Some(ProgramKind::WithService);
    if is_exclusive || has_service {
        deployment.spec.replicas = deployment.spec.replicas.min(Some(1));
    }

    let strategy = if is_recreated {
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

/// Whether pods of `live` may be left beside which none of `template` can run. One with the claim keeps all others off its node.
fn must_stop_first(name: &ApplicationName, live: &Deployment, template: &PodTemplateSpec) -> bool {
    let strategy = live.spec.strategy.as_ref().and_then(|strategy| strategy.type_.as_deref());
    let is_finished = live.status.as_ref().is_some_and(|status| {
        status.observed_generation >= live.metadata.generation
            && status.updated_replicas.unwrap_or(0) >= status.replicas.max(live.spec.replicas).unwrap_or(0)
    });
    (strategy == Some("Recreate") && !is_finished)
        || live.spec.template.spec.as_ref().is_some_and(|pod| claim::is_exclusive(name, pod))
        || workerd::renames_classes(&live.spec.template, template)
}

/// Whether the application gets a second replica on several nodes, although the spec names no number.
pub fn has_two_replicas_by_default(name: &ApplicationName, spec: &ApplicationSpec) -> bool {
    let template = pod_template(name, spec, &spec.version, Track::Stable, &TemplateContext::default());
    let is_spread = |template| {
        let labels = deployment(name, spec, &spec.version, Track::Stable, template, None).metadata.labels;
        labels.is_some_and(|labels| labels.contains_key(spread::LABEL))
    };
    spec.replicas.is_none() && spec.max_replicas != Some(1) && template.is_ok_and(is_spread)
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
    let is_server = is_http_server(spec, version.program.unwrap_or_default());
    let labels = service.metadata.labels.get_or_insert_default();
    labels.remove(http_server::REQUESTS);
    if is_server {
        labels.insert(http_server::REQUESTS.into(), http_server::requests_label(spec).into());
    }
    let service_spec = service.spec.get_or_insert_default();
    service_spec.selector = Some(name.pod_labels(track));
    let ports = service_spec.ports.get_or_insert_default();
    set_port(ports, &[PORT_NAME, TCP_PORT_NAME], port_name, number);
    let number = version.port.unwrap_or(DEFAULT_PORT);
    let is_other = |port: &ServicePort| port.name.as_deref() != Some(CONTAINER_PORT_NAME);
    if is_server && !ports.iter().any(|port| is_other(port) && port.port == number) {
        set_port(ports, &[CONTAINER_PORT_NAME], CONTAINER_PORT_NAME, number);
    } else {
        ports.retain(is_other);
    }
    Some(service)
}

/// Makes the port with one of the `known_names`, or else a new one, lead to the container's port.
fn set_port(ports: &mut Vec<ServicePort>, known_names: &[&str], name: &str, number: i32) {
    let known = ports.iter().position(|port| known_names.contains(&port.name.as_deref().unwrap_or_default()));
    let index = known.unwrap_or_else(|| {
        ports.push(ServicePort::default());
        ports.len() - 1
    });
    let port = &mut ports[index];
    port.name = Some(name.into());
    port.port = number;
    port.target_port = Some(IntOrString::String(PORT_NAME.into()));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_pods_stop_first_if_they_have_the_claim_or_other_names_of_classes() {
        let web = ApplicationName::new("shop", "web").unwrap();
        let derive = |spec: &serde_json::Value, live: Option<&Deployment>| {
            let spec: ApplicationSpec = typed(spec.clone());
            let template =
                pod_template(&web, &spec, &spec.version, Track::Stable, &TemplateContext::default());
            deployment(&web, &spec, &spec.version, Track::Stable, template.unwrap(), live)
        };
        let strategy = |deployment: &Deployment| json!(deployment.spec.strategy)["type"].clone();
        let classes = |classes| json!({ "workerd": { "sidecarImage": "web:2", "classes": classes } });
        for (old, new, expected) in [
            (json!({ "storage": { "paths": ["/db"] } }), json!({}), "Recreate"),
            (classes(json!({ "A": "A" })), classes(json!({ "A": "B" })), "Recreate"),
            (classes(json!({ "A": "A" })), classes(json!({ "A~1": "A" })), "Recreate"),
            (classes(json!({ "A": "B" })), classes(json!({ "A": "B", "C": "C" })), "RollingUpdate"),
        ] {
            let mut live = derive(&new, Some(&derive(&new, Some(&derive(&old, None)))));
            assert_eq!(strategy(&live), expected, "{new}");
            live.status = Some(typed(json!({ "replicas": 1, "updatedReplicas": 1 })));
            assert_eq!(strategy(&derive(&new, Some(&live))), "RollingUpdate", "{new}");
        }
    }

    #[test]
    fn the_service_of_an_http_server_has_its_port_and_counts_its_requests() {
        let (web, mut live) = (ApplicationName::new("shop", "web").unwrap(), None);
        for (spec, ports, label) in [
            (json!({ "port": 3000 }), &[80, 3000][..], Some("count")),
            (json!({ "port": 3000, "expose": "TCP" }), &[3000], None),
            (json!({ "storage": { "paths": ["/db"] } }), &[80, 8080], Some("hold")),
            (json!({ "storage": { "paths": ["/db"] }, "stopped": true }), &[80, 8080], Some("count")),
            (json!({ "port": 80 }), &[80], Some("count")),
            (json!({ "program": "Stateless" }), &[80], None),
        ] {
            let spec: ApplicationSpec = typed(spec);
            live = service(&web, &spec, &spec.version, Track::Stable, live.as_ref());
            let Service { metadata, spec, .. } = live.clone().unwrap();
            assert_eq!(spec.unwrap().ports.unwrap().iter().map(|port| port.port).collect::<Vec<_>>(), ports);
            assert_eq!(metadata.labels.unwrap().get(http_server::REQUESTS).map(String::as_str), label);
        }
    }
}
