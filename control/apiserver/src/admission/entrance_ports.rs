//! Marks the load balancers of tenants, which get no port of the Ingresses or of the default Gateway. Keeps any
//! load balancer from adding a port that another has.
//!
//! Only admission knows who wrote a Service. The mark is independent of the ports, because the default Gateway's can change.

use std::collections::HashSet;

use k8s_openapi::api::core::v1::{Node, Service};
use naru_access::auth::{Attributes, Authorizer};
use naru_apimachinery::AnyObject;
use naru_model::load_balancer::{NO_ENTRANCE_PORTS, is_of_tenant};
use naru_routing::{GATEWAY_GROUP, Gateway, GatewayPort, INGRESS_SERVICE, default_gateway};
use naru_store::{Key, Store};

use super::ingress::all;
use crate::registry::ApiCall;

/// Marks a load balancer whose spec a tenant writes, and restores a mark that a tenant removes.
///
/// A Service to which a tenant adds a port of the entrances loses its addresses in the same write. Nodes would otherwise serve the
/// port there until the controller has seen it. So does a Service to which anybody adds a port that another has on the same address:
/// the controller could not tell which of the two has had it before.
pub(super) fn admit(
    store: &Store,
    authorizer: &Authorizer,
    call: &ApiCall<'_>,
    new: &mut dyn AnyObject,
    old: Option<&dyn AnyObject>,
) {
    let Some(service) = new.get_mut::<Service>() else { return };
    let is_balancer = service.spec.as_ref().is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer"));
    let old = old.and_then(|old| old.get::<Service>());
    if old.is_some_and(|old| adds_port_of_another(store, service, old)) {
        drop_addresses(service);
    }
    let stays_unmarked = old.is_some_and(|old| !is_of_tenant(old) && old.spec == service.spec);
    // A Service of another type still has addresses if it has just been a load balancer.
    let loses_addresses =
        old.is_some_and(|old| has_addresses(old) && adds_entrance_port(store, service, old));
    if !(is_balancer || loses_addresses) || stays_unmarked || !is_tenant(authorizer, call) {
        return;
    }
    if is_balancer {
        service.metadata.annotations.get_or_insert_default().insert(NO_ENTRANCE_PORTS.into(), "true".into());
    }
    if loses_addresses {
        drop_addresses(service);
    }
}

fn drop_addresses(service: &mut Service) {
    service.status.get_or_insert_default().load_balancer = Some(Default::default());
}

/// A user with the right to change the Service of the Ingresses is no tenant: that right gives their ports anyway.
fn is_tenant(authorizer: &Authorizer, call: &ApiCall<'_>) -> bool {
    let (namespace, name) = INGRESS_SERVICE;
    let is_allowed = |verb: &'static str| {
        let attributes = Attributes { verb, resource: "services", namespace, name, ..Attributes::default() };
        authorizer.is_allowed(call.user, &attributes)
    };
    !(call.user.is_own || is_allowed("update") || is_allowed("patch"))
}

fn addresses(service: &Service) -> impl Iterator<Item = &str> {
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    balancer
        .into_iter()
        .flat_map(|balancer| balancer.ingress.iter().flatten())
        .filter_map(|ingress| ingress.ip.as_deref())
}

fn has_addresses(service: &Service) -> bool {
    addresses(service).next().is_some()
}

/// Each port's protocol and number.
fn ports(service: &Service) -> impl Iterator<Item = (&str, i32)> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.map(|port| (port.protocol.as_deref().unwrap_or("TCP"), port.port))
}

/// The addresses of all nodes count as one, because a Service may hold its ports on more nodes than its status names.
fn adds_port_of_another(store: &Store, new: &Service, old: &Service) -> bool {
    if !has_addresses(old) {
        return false;
    }
    let known: HashSet<_> = ports(old).collect();
    let added: HashSet<_> = ports(new).filter(|port| !known.contains(port)).collect();
    if added.is_empty() {
        return false;
    }
    let view = store.snapshot();
    let nodes = all::<Node>(&view, "nodes");
    let node_addresses =
        nodes.iter().flat_map(|node| &node.status).flat_map(|status| status.addresses.iter().flatten());
    let node_addresses: HashSet<_> = node_addresses.map(|address| address.address.as_str()).collect();
    let mut own: HashSet<_> = addresses(old).collect();
    if !own.is_disjoint(&node_addresses) {
        own.extend(node_addresses);
    }
    all::<Service>(&view, "services").iter().any(|other| {
        addresses(other).any(|address| own.contains(address))
            && ports(other).any(|port| added.contains(&port))
    })
}

fn adds_entrance_port(store: &Store, new: &Service, old: &Service) -> bool {
    let key =
        Key::new(&format!("gateways.{GATEWAY_GROUP}"), default_gateway::NAMESPACE, default_gateway::NAME);
    let gateway = store.snapshot().get(&key).and_then(|entry| entry.brief::<Gateway>().ok());
    let has = |service: &Service, number: u16| {
        let mut ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
        ports.any(|port| GatewayPort::tcp(number).matches(port))
    };
    let entrances = default_gateway::entrance_ports(gateway.as_deref());
    entrances.into_iter().any(|(number, _)| has(new, number) && !has(old, number))
}
