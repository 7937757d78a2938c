//! A Service's `externalIPs` need a right of their own: they take the traffic to any address (CVE-2020-8554).

use k8s_openapi::api::core::v1::Service;
use naru_access::auth::{Attributes, Authorizer};
use naru_apimachinery::AnyObject;
use naru_model::ApiError;

use super::refused;
use crate::registry::ApiCall;

/// Everybody may remove addresses, and change what does not lead to more traffic.
pub(super) fn admit(
    authorizer: &Authorizer,
    call: &ApiCall<'_>,
    new: &dyn AnyObject,
    old: Option<&dyn AnyObject>,
) -> Result<(), ApiError> {
    let Some(service) = new.get::<Service>() else { return Ok(()) };
    let old = old.and_then(|old| old.get::<Service>());
    let is_known = |address: &String| old.is_some_and(|old| addresses(old).any(|known| known == address));
    let has_known_ports =
        || ports(service).all(|port| old.is_some_and(|old| ports(old).any(|known| known == port)));
    if addresses(service).next().is_none() || addresses(service).all(is_known) && has_known_ports() {
        return Ok(());
    }
    let attributes = Attributes {
        verb: "use",
        resource: "services",
        subresource: "externalips",
        namespace: service.metadata.namespace.as_deref().unwrap_or_default(),
        name: new.name(),
        ..Attributes::default()
    };
    if authorizer.is_allowed(call.user, &attributes) {
        return Ok(());
    }
    let message = "spec.externalIPs needs the right to use services/externalips: use the type LoadBalancer, or have an \
                   administrator bind the ClusterRole naru:external-ips";
    Err(refused(call, new.name(), message.into()))
}

fn addresses(service: &Service) -> impl Iterator<Item = &String> {
    service.spec.iter().flat_map(|spec| spec.external_ips.iter().flatten())
}

fn ports(service: &Service) -> impl Iterator<Item = (i32, Option<&str>)> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.map(|port| (port.port, port.protocol.as_deref()))
}
