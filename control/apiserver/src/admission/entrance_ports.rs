//! Marks the load balancers of tenants, which get no port of the Ingresses or of the default Gateway.
//!
//! Only admission knows who wrote a Service. The mark is independent of the ports, because the default Gateway's can change.

use k8s_openapi::api::core::v1::Service;
use naru_access::auth::{Attributes, Authorizer};
use naru_apimachinery::AnyObject;
use naru_model::load_balancer::{NO_ENTRANCE_PORTS, is_of_tenant};
use naru_routing::INGRESS_SERVICE;

use crate::registry::ApiCall;

/// Marks a load balancer whose spec a tenant writes, and restores a mark that a tenant removes.
pub(super) fn mark(
    authorizer: &Authorizer,
    call: &ApiCall<'_>,
    new: &mut dyn AnyObject,
    old: Option<&dyn AnyObject>,
) {
    let Some(service) = new.get_mut::<Service>() else { return };
    let is_balancer = service.spec.as_ref().is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer"));
    let old = old.and_then(|old| old.get::<Service>());
    let stays_unmarked = old.is_some_and(|old| !is_of_tenant(old) && old.spec == service.spec);
    if !is_balancer || stays_unmarked || call.user.is_own {
        return;
    }
    // A user with the right to change the Service of the Ingresses is no tenant: that right gives their ports anyway.
    let (namespace, name) = INGRESS_SERVICE;
    let is_allowed = |verb: &'static str| {
        let attributes = Attributes { verb, resource: "services", namespace, name, ..Attributes::default() };
        authorizer.is_allowed(call.user, &attributes)
    };
    if !is_allowed("update") && !is_allowed("patch") {
        service.metadata.annotations.get_or_insert_default().insert(NO_ENTRANCE_PORTS.into(), "true".into());
    }
}
