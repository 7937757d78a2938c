//! Endpoints: one object per Service with all its addresses, for clients that do not use EndpointSlices.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use k8s_openapi::{
    api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

use super::{
    backend::{Backend, BackendPort, backends, concerned_services, is_headless, selects_pods},
    slices::HEADLESS,
};
use naru_store::Key;

use crate::framework::{Cache, Change, ClusterView, Controller, Plan, Write, key_of};

const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const MANAGER: &str = "endpoint-controller";
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
const MAX_ADDRESSES: usize = 1000;

/// Keeps the Endpoints of Services up to date. The key is a Service, or Endpoints whose Service was just
/// deleted.
pub struct LegacyEndpoints;

impl Controller for LegacyEndpoints {
    fn name(&self) -> &'static str {
        "endpoint-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        concerned_services(change, cache, enqueue);
        let key = &change.entry.key;
        if change.is::<Service>() || change.is::<Endpoints>() {
            enqueue(key_of::<Service>(key.namespace(), key.name()));
        }
        if change.is::<Service>() && change.is_deleted {
            enqueue(key_of::<Endpoints>(key.namespace(), key.name()));
        }
    }

    fn reconcile(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let endpoints = view.cache.get::<Endpoints>(key.namespace(), key.name());
        match (view.cache.get::<Service>(key.namespace(), key.name()), endpoints) {
            // There is no owner reference, because users may create Endpoints before the Service. They are
            // deleted with it all the same.
            (None, Some(endpoints)) if key.resource() == "endpoints" || is_ours(&endpoints) => {
                plan.then([Write::delete(&*endpoints)]);
            }
            (None, _) => (),
            (Some(service), _) if !selects_pods(&service) => (),
            (Some(service), None) => plan.then([Write::create(wanted(&service, view.cache, None))]),
            (Some(service), Some(endpoints)) => {
                let new = wanted(&service, view.cache, Some(&*endpoints));
                if new != *endpoints {
                    plan.then([Write::update(new)]);
                }
            }
        }
        plan
    }

    fn pace(&self) -> Duration {
        // Each update writes all addresses, and the clients of this API need not see changes immediately.
        Duration::from_millis(250)
    }

    fn lag(&self, key: &Key) -> Duration {
        // The same changes update the EndpointSlices, which nodes wait for, so those go first. But the Endpoints of a
        // deleted Service are deleted at once: it may be recreated in a moment, with other endpoints.
        if key.resource() == "endpoints" { Duration::ZERO } else { Duration::from_millis(20) }
    }
}

fn is_ours(endpoints: &Endpoints) -> bool {
    let labels = endpoints.metadata.labels.as_ref();
    labels.and_then(|labels| labels.get(MANAGED_BY)).is_some_and(|manager| manager == MANAGER)
}

fn wanted(service: &Service, cache: &Cache, existing: Option<&Endpoints>) -> Endpoints {
    let mut endpoints = existing.cloned().unwrap_or_else(|| Endpoints {
        metadata: ObjectMeta {
            name: service.metadata.name.clone(),
            namespace: service.metadata.namespace.clone(),
            ..Default::default()
        },
        subsets: None,
    });
    let Some(spec) = &service.spec else { return endpoints };
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.insert(MANAGED_BY.into(), MANAGER.into());
    if is_headless(spec) {
        labels.insert(HEADLESS.into(), String::new());
    } else {
        labels.remove(HEADLESS);
    }
    endpoints.metadata.labels = Some(labels);
    let is_ipv6 = spec.ip_families.iter().flatten().next().is_some_and(|family| family == "IPv6");
    let mut backends = backends(service, spec, is_ipv6, cache);
    // Endpoints have no terminating state, only ready and not ready.
    backends.retain(|backend| !backend.is_terminating || spec.publish_not_ready_addresses == Some(true));
    // Leave out pods without any of the Service's ports. Headless Services may have no ports at all.
    let has_ports = spec.ports.as_ref().is_some_and(|ports| !ports.is_empty());
    backends.retain(|backend| !has_ports || !backend.ports.is_empty());
    let annotations = endpoints.metadata.annotations.get_or_insert_default();
    if backends.len() > MAX_ADDRESSES {
        backends.sort_by_key(|backend| !backend.is_ready);
        backends.truncate(MAX_ADDRESSES);
        annotations.insert(OVER_CAPACITY.into(), "truncated".into());
    } else {
        annotations.remove(OVER_CAPACITY);
    }
    endpoints.metadata.annotations.take_if(|annotations| annotations.is_empty());
    let subsets = subsets(backends);
    endpoints.subsets = (!subsets.is_empty()).then_some(subsets);
    endpoints
}

fn subsets(backends: Vec<Backend>) -> Vec<EndpointSubset> {
    let mut groups = BTreeMap::<Arc<[BackendPort]>, (Vec<EndpointAddress>, Vec<EndpointAddress>)>::new();
    for backend in backends {
        let (ready, not_ready) = groups.entry(backend.ports).or_default();
        let list = if backend.is_ready { ready } else { not_ready };
        list.push(EndpointAddress {
            ip: backend.address,
            hostname: backend.hostname,
            node_name: backend.node_name,
            target_ref: Some(backend.target),
        });
    }
    let subset = |(ports, (ready, not_ready)): (Arc<[BackendPort]>, (Vec<_>, Vec<_>))| {
        let sorted = |mut list: Vec<EndpointAddress>| {
            list.sort_by(|left, right| left.ip.cmp(&right.ip));
            (!list.is_empty()).then_some(list)
        };
        let ports = ports.iter().cloned().map(endpoint_port).collect::<Vec<_>>();
        EndpointSubset {
            addresses: sorted(ready),
            not_ready_addresses: sorted(not_ready),
            ports: (!ports.is_empty()).then_some(ports),
        }
    };
    groups.into_iter().map(subset).collect()
}

fn endpoint_port(port: BackendPort) -> EndpointPort {
    EndpointPort {
        name: Some(port.name).filter(|name| !name.is_empty()),
        port: port.port,
        protocol: Some(port.protocol),
        app_protocol: port.app_protocol,
    }
}
