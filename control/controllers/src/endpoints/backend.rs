//! The pods behind a Service, for both EndpointSlices and Endpoints.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::{
    api::core::v1::{Node, ObjectReference, Pod, Service, ServicePort, ServiceSpec},
    apimachinery::pkg::util::intstr::IntOrString,
};
use naru_model::{Object, PodBrief, pod::is_unreachable};
use naru_store::{Entry, Key};

use crate::framework::{Cache, Change, Member, Sleeper, brief, key_of};

/// A port of a Service on one pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackendPort {
    /// The port's name; "" if the Service has only one, unnamed port.
    pub name: String,
    pub port: i32,
    pub protocol: String,
    pub app_protocol: Option<String>,
}

/// A pod behind a Service, with one of its addresses.
#[derive(Debug, Clone)]
pub struct Backend {
    pub address: String,
    /// Whether it accepts new connections.
    pub is_ready: bool,
    /// Whether it responds to requests, even if it is terminating, or may do so on a node that is lost.
    pub is_serving: bool,
    pub is_terminating: bool,
    pub hostname: Option<String>,
    pub node_name: Option<String>,
    pub zone: Option<String>,
    pub target: ObjectReference,
    /// Sorted.
    pub ports: Arc<[BackendPort]>,
}

/// The lists of a Service's ports, by the numbers that a pod has for the named ones. A copy for each pod would take ports × pods.
type PortLists = BTreeMap<Vec<Option<i32>>, Arc<[BackendPort]>>;

/// Whether the Service has a selector, in which case this controller manages its endpoints.
pub fn selects_pods(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        spec.type_.as_deref() != Some("ExternalName")
            && spec.selector.as_ref().is_some_and(|selector| !selector.is_empty())
    })
}

pub fn is_headless(spec: &ServiceSpec) -> bool {
    spec.cluster_ip.as_deref() == Some("None")
}

/// The Service's pods with an address of this IP family, sorted by name.
///
/// If none is ready, those of lost nodes count as serving, which makes them the last resort of Naru's nodes. Such a node
/// may only be cut off from the control plane.
pub fn backends(service: &Service, spec: &ServiceSpec, is_ipv6: bool, cache: &Cache) -> Vec<Backend> {
    let Some(selector) = &spec.selector else { return Vec::new() };
    let pods = cache.pods_with_labels(service.namespace(), selector);
    let pods = pods.filter(|pod| !pod.brief.is_terminal);
    let mut lists = PortLists::new();
    let mut all: Vec<_> = pods
        .filter_map(|pod| Some((backend(service, spec, &pod, is_ipv6, cache, &mut lists)?, pod)))
        .collect();
    if all.iter().all(|(backend, _)| !backend.is_ready) {
        for (backend, pod) in &mut all {
            backend.is_serving |= pod.pod().is_some_and(|pod| is_unreachable(&pod));
        }
    }
    all.into_iter().map(|(backend, _)| backend).collect()
}

/// Enqueues the Services whose selector matches the pod, before or after its change.
pub fn concerned_services(change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
    // A pod without an address is not an endpoint yet. A reconcile now would delay the one that is needed when it gets
    // an address.
    let has_address = |pod: &Arc<Entry>| brief(pod).is_some_and(|brief| !brief.addresses.is_empty());
    if !change.is::<Pod>() || !change.states().any(has_address) {
        return;
    }
    let relabelled = change.previous.filter(|previous| previous.meta.labels != change.entry.meta.labels);
    for pod in std::iter::once(change.entry).chain(relabelled) {
        for service in cache.services_selecting(pod.key.namespace(), &pod.meta.labels) {
            enqueue(key_of::<Service>(service.namespace(), service.name()));
        }
    }
}

/// Enqueues the Services of a workload for which sleeping when idle is turned on or off.
pub fn services_of_sleepers(change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
    let Some(served) = cache.scaled(change.entry) else { return };
    let old = change.previous.and_then(|previous| Sleeper::of(previous, served));
    let new = Sleeper::of(change.entry, served).filter(|_| !change.is_deleted);
    let labels = |sleeper: &Option<Sleeper>| sleeper.as_ref().map(|sleeper| sleeper.pod_labels.clone());
    if labels(&old) == labels(&new) {
        return;
    }
    for sleeper in [old, new].into_iter().flatten() {
        for service in cache.services_selecting(change.entry.key.namespace(), &sleeper.pod_labels) {
            enqueue(key_of::<Service>(service.namespace(), service.name()));
        }
    }
}

fn backend(
    service: &Service,
    spec: &ServiceSpec,
    pod: &Member,
    is_ipv6: bool,
    cache: &Cache,
    lists: &mut PortLists,
) -> Option<Backend> {
    let (brief, meta) = (&*pod.brief, &*pod.entry.meta);
    let address = brief.addresses.iter().find(|address| address.contains(':') == is_ipv6)?;
    let (is_serving, is_terminating) = (brief.is_ready, pod.is_deleting());
    let publishes_all = spec.publish_not_ready_addresses == Some(true);
    let host = brief.host.as_ref().filter(|host| &*host.subdomain == service.name());
    let node_name = brief.node_name.as_deref().map(ToOwned::to_owned);
    let node = node_name.as_deref().and_then(|node| cache.get::<Node>("", node));
    let zone =
        node.and_then(|node| node.metadata.labels.as_ref()?.get("topology.kubernetes.io/zone").cloned());
    Some(Backend {
        address: address.to_string(),
        is_ready: publishes_all || (is_serving && !is_terminating),
        is_serving,
        is_terminating,
        hostname: host.map(|host| host.hostname.to_string()).filter(|hostname| !hostname.is_empty()),
        node_name,
        zone,
        target: ObjectReference {
            kind: Some("Pod".into()),
            namespace: Some(meta.namespace.clone()),
            name: Some(meta.name.clone()),
            uid: Some(meta.uid.clone()),
            ..Default::default()
        },
        ports: port_list(spec, brief, lists),
    })
}

fn port_list(spec: &ServiceSpec, pod: &PodBrief, lists: &mut PortLists) -> Arc<[BackendPort]> {
    let ports = spec.ports.as_deref().unwrap_or_default();
    let named = ports.iter().filter(|port| matches!(port.target_port, Some(IntOrString::String(_))));
    let numbers: Vec<_> = named.map(|port| backend_port(port, pod).map(|port| port.port)).collect();
    Arc::clone(lists.entry(numbers).or_insert_with(|| {
        let mut list: Vec<_> = ports.iter().filter_map(|port| backend_port(port, pod)).collect();
        list.sort();
        list.into()
    }))
}

/// The port's number on this pod; `None` if the pod has no port with that name.
fn backend_port(port: &ServicePort, pod: &PodBrief) -> Option<BackendPort> {
    let protocol = port.protocol.as_deref().unwrap_or("TCP");
    let number = match &port.target_port {
        Some(IntOrString::Int(number)) if *number != 0 => *number,
        Some(IntOrString::String(name)) if !name.is_empty() => pod.named_port(name, protocol)?,
        _ => port.port,
    };
    Some(BackendPort {
        name: port.name.clone().unwrap_or_default(),
        port: number,
        protocol: protocol.into(),
        app_protocol: port.app_protocol.clone(),
    })
}
