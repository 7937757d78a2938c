//! The Services that expose the gateways: one for each Gateway and one for all Ingresses, with the nodes as endpoints.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use k8s_openapi::api::{
    core::v1::{Node, Service},
    discovery::v1::EndpointSlice,
};
use naru_model::{Delete, Object as _, owner::controller_reference, pod::is_node_ready};
use naru_routing::{GatewayPort, GatewayService, MANAGED_BY, Transport};
use naru_store::{Entry, Key};
use serde_json::{Value, json};

use crate::framework::{Action, Cache, Change, ClusterView, Write, decoded, key_of};

const SLICE_MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const MANAGER: &str = MANAGED_BY.1;
const GATEWAY_NAME: &str = "gateway.networking.k8s.io/gateway-name";
const SERVICES: &str = "services";
const SLICES: &str = "endpointslices.discovery.k8s.io";
/// Maximum number of endpoints per EndpointSlice.
const MAX_ENDPOINTS: usize = 1000;
const MAX_LABEL: usize = 63;

/// Whether this controller manages the slice.
pub fn is_own(slice: &Entry) -> bool {
    slice.meta.labels.get(SLICE_MANAGED_BY).is_some_and(|manager| manager == MANAGER)
}

/// Whether the change of a Node changes its endpoint. Most are heartbeats.
pub fn is_endpoint_changed(change: &Change<'_>) -> bool {
    let endpoint_in = |node: &Arc<Entry>| decoded::<Node>(node).and_then(endpoint);
    change.is_deleted || change.previous.and_then(endpoint_in) != endpoint_in(change.entry)
}

/// Creates and updates the wanted Services with their endpoints, and deletes those that nobody needs any more.
pub fn writes(wanted: &[GatewayService], view: &ClusterView<'_>) -> Vec<Write> {
    let cache = view.cache;
    let mut writes = Vec::new();
    for service in wanted {
        match cache.get::<Service>(&service.key.namespace, &service.key.name) {
            None => writes
                .push(Action::CreateResource { resource: SERVICES, object: new_service(service) }.into()),
            Some(existing) => {
                writes.extend(update(service, &existing));
                writes.extend(slices(&existing, cache));
            }
        }
    }
    let own = cache.entries(SERVICES, None).filter(|entry| {
        entry.meta.labels.get(MANAGED_BY.0).is_some_and(|manager| manager == MANAGER)
            && entry.meta.deletion_timestamp.is_none()
    });
    let gone = own.filter(|entry| {
        let is = |service: &GatewayService| {
            service.key.name == entry.key.name() && service.key.namespace == entry.key.namespace()
        };
        !wanted.iter().any(is)
    });
    writes.extend(gone.map(|entry| {
        let options = Delete { uid: Some(entry.meta.uid.clone()), ..Delete::default() };
        Write::from(Action::Delete { key: entry.key.clone(), options })
    }));
    writes
}

fn new_service(service: &GatewayService) -> Value {
    let infrastructure = service.gateway.as_ref().and_then(|gateway| gateway.spec.infrastructure.clone());
    let infrastructure = infrastructure.unwrap_or_default();
    let mut labels = infrastructure.labels;
    labels.insert(MANAGED_BY.0.to_owned(), MANAGER.to_owned());
    let mut metadata = json!({ "namespace": service.key.namespace, "name": service.key.name });
    let mut address = None;
    if let Some(gateway) = &service.gateway {
        if gateway.metadata.name.len() <= MAX_LABEL {
            labels.insert(GATEWAY_NAME.to_owned(), gateway.metadata.name.clone());
        }
        metadata["ownerReferences"] = json!([{
            "apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway",
            "name": gateway.metadata.name, "uid": gateway.metadata.uid, "controller": true, "blockOwnerDeletion": true,
        }]);
        address = gateway.wanted_addresses().find(|address| address.parse::<IpAddr>().is_ok());
    }
    metadata["labels"] = json!(labels);
    metadata["annotations"] = json!(infrastructure.annotations);
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": metadata,
        "spec": {
            "type": "LoadBalancer",
            "loadBalancerIP": address,
            // Every node runs the gateway. So the node that receives a connection serves it, and sees the client's
            // address.
            "externalTrafficPolicy": "Local",
            "internalTrafficPolicy": "Local",
            "ports": service.ports.iter().map(|port| new_port(*port)).collect::<Vec<_>>(),
        },
    })
}

fn new_port(GatewayPort { number, transport }: GatewayPort) -> Value {
    let prefix = if transport == Transport::Udp { "udp" } else { "port" };
    json!({ "name": format!("{prefix}-{number}"), "port": number, "protocol": transport.name() })
}

/// Updates the Service to match its Gateway. Labels and annotations from other sources are kept.
fn update(wanted: &GatewayService, existing: &Service) -> Option<Write> {
    let mut patch = json!({});
    if let Some(ports) = changed_ports(wanted, existing) {
        patch["spec"]["ports"] = ports;
    }
    // Users choose the address of the Ingresses' Service in the Service itself.
    if wanted.gateway.is_some() {
        let (new, old) = (new_service(wanted), json!(existing));
        let address = &new["spec"]["loadBalancerIP"];
        if *address != old["spec"]["loadBalancerIP"] {
            patch["spec"]["loadBalancerIP"] = address.clone();
        }
        for field in ["labels", "annotations"] {
            let (new, old) = (&new["metadata"][field], &old["metadata"][field]);
            if new.as_object().into_iter().flatten().any(|(name, value)| old.get(name) != Some(value)) {
                patch["metadata"][field] = new.clone();
            }
        }
    }
    let key = key_of::<Service>(existing.namespace(), existing.name());
    (patch != json!({})).then(|| Write::merge_patch(key, "", patch))
}

/// The Service's new ports, if they have changed. Remaining ports keep their node port, which identifies open
/// connections.
fn changed_ports(wanted: &GatewayService, existing: &Service) -> Option<Value> {
    let known = existing.spec.as_ref().and_then(|spec| spec.ports.clone()).unwrap_or_default();
    let find = |port: &GatewayPort| known.iter().find(|candidate| port.matches(candidate));
    if known.len() == wanted.ports.len() && wanted.ports.iter().all(|port| find(port).is_some()) {
        return None;
    }
    let port = |port: &GatewayPort| match find(port) {
        Some(known) => json!(known),
        None => new_port(*port),
    };
    Some(wanted.ports.iter().map(port).collect())
}

/// Writes the Service's EndpointSlices: the nodes, on its node ports.
fn slices(service: &Service, cache: &Cache) -> Vec<Write> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let ports: Vec<_> = ports
        .filter_map(|port| {
            Some(json!({ "name": port.name, "port": port.node_port?, "protocol": port.protocol }))
        })
        .collect();
    let endpoints: Vec<_> = cache.list::<Node>(None).filter_map(endpoint).collect();
    let chunks = endpoints.chunks(MAX_ENDPOINTS).enumerate();
    let wanted: BTreeMap<String, Value> = chunks
        .map(|(index, endpoints)| {
            let name = format!("{}-{index}", service.name());
            let slice = json!({
                "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
                "metadata": {
                    "namespace": service.namespace(), "name": name,
                    "labels": { "kubernetes.io/service-name": service.name(), SLICE_MANAGED_BY: MANAGER },
                    "ownerReferences": [controller_reference(service)],
                },
                "addressType": "IPv4", "ports": ports, "endpoints": endpoints,
            });
            (name, slice)
        })
        .collect();
    let mut writes = Vec::new();
    for (name, slice) in &wanted {
        let Some(existing) = cache.get::<EndpointSlice>(service.namespace(), name) else {
            writes.push(Action::CreateResource { resource: SLICES, object: slice.clone() }.into());
            continue;
        };
        let same = serde_json::from_value::<EndpointSlice>(slice.clone())
            .is_ok_and(|slice| slice.ports == existing.ports && slice.endpoints == existing.endpoints);
        if !same {
            let patch = json!({ "ports": ports, "endpoints": slice["endpoints"] });
            writes.push(Write::merge_patch(Key::new(SLICES, service.namespace(), name), "", patch));
        }
    }
    let own = cache.controlled_by::<EndpointSlice>(service.uid());
    writes.extend(own.filter(|slice| !wanted.contains_key(slice.name())).map(|slice| Write::delete(&*slice)));
    writes
}

fn endpoint(node: Arc<Node>) -> Option<Value> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    let address =
        addresses.iter().find(|address| address.type_ == "InternalIP" && !address.address.contains(':'))?;
    // A node that is not ready still serves the clients that reach it.
    let is_ready = is_node_ready(&node);
    Some(json!({
        "addresses": [address.address],
        "conditions": { "ready": is_ready, "serving": true, "terminating": false },
        "nodeName": node.name(),
    }))
}
