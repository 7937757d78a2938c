//! The Gateway that every cluster offers to the routes of all namespaces.
//!
//! It exists only once a route names it, so that other clusters have no Service, watches or sockets for it.

use super::{
    INGRESS_PORTS, Objects,
    objects::{Gateway, Meta, ObjectKey, ParentReference},
    references::parent,
};

pub const NAMESPACE: &str = "kube-system";
pub const NAME: &str = "default";
/// The name of its Service.
pub const SERVICE: &str = "default-naru";
/// The name of its HTTP listener.
pub const LISTENER: &str = "http";
/// The name of that listener's entry in the table.
pub const LISTENER_PART: &str = "Gateway/kube-system/default/http";
/// The port of that listener, where it is free. Development servers rarely take it, and it needs no root.
pub const PREFERRED_PORT: u16 = 8800;

pub fn key() -> ObjectKey {
    ObjectKey::new(NAMESPACE, NAME)
}

pub(super) fn is_key(gateway: &ObjectKey) -> bool {
    gateway.namespace == NAMESPACE && gateway.name == NAME
}

/// Whether an HTTPRoute or a GRPCRoute names the Gateway as a parent.
pub fn is_wanted(objects: &Objects) -> bool {
    routes(objects).next().is_some()
}

/// The hostnames of the routes that name the Gateway, each after its route's namespace.
pub(super) fn hostnames(objects: &Objects) -> impl Iterator<Item = (&str, &str)> {
    routes(objects).flat_map(|(_, route, hostnames)| {
        hostnames.iter().map(move |host| (route.namespace.as_str(), host.as_str()))
    })
}

/// The HTTPRoutes and GRPCRoutes that name the Gateway, with their kinds and hostnames.
pub(super) fn routes(objects: &Objects) -> impl Iterator<Item = (&'static str, &Meta, &[String])> {
    let http = objects
        .http_routes
        .iter()
        .map(|route| ("HTTPRoute", &route.metadata, &route.spec.parent_refs, &route.spec.hostnames));
    let grpc = objects
        .grpc_routes
        .iter()
        .map(|route| ("GRPCRoute", &route.metadata, &route.spec.parent_refs, &route.spec.hostnames));
    http.chain(grpc).filter_map(|(kind, route, parents, hostnames)| {
        is_parent(parents, &route.namespace).then_some((kind, route, hostnames.as_slice()))
    })
}

/// Whether the Gateway is among the parents of a route of `namespace`.
pub fn is_parent(parents: &[ParentReference], namespace: &str) -> bool {
    parents
        .iter()
        .any(|reference| matches!(parent(reference, namespace), Some(("Gateway", key)) if is_key(&key)))
}

/// The port of the Gateway's HTTP listener.
pub fn port(gateway: &Gateway) -> Option<u16> {
    gateway.spec.listeners.iter().find(|listener| listener.name == LISTENER).map(|listener| listener.port)
}

/// The TCP ports of Naru's own entrances, each with its owner. `gateway` is the default Gateway, if it exists.
pub fn entrance_ports(gateway: Option<&Gateway>) -> Vec<(u16, &'static str)> {
    let listeners = gateway.into_iter().flat_map(|gateway| &gateway.spec.listeners);
    // A Gateway that is deleted comes back on the preferred port.
    let gateway_ports = listeners.map(|listener| listener.port).chain([PREFERRED_PORT]);
    let ingress_ports = INGRESS_PORTS.into_iter().map(|port| (port, "the Ingresses"));
    ingress_ports.chain(gateway_ports.map(|port| (port, "the default Gateway"))).collect()
}
