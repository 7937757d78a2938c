//! The ports of the Ingresses and of the default Gateway. They are kept from tenants also while these have no Service.

use k8s_openapi::api::core::v1::Service;
use naru_model::load_balancer::is_of_tenant;
use naru_routing::{GATEWAY_GROUP, Gateway, default_gateway};
use naru_store::Key;

use super::ports;
use crate::framework::{Cache, Change};

/// The TCP ports of Naru's own entrances, each with its owner.
pub struct Entrances(Vec<(i32, &'static str)>);

impl Entrances {
    pub fn new(cache: &Cache) -> Self {
        let key =
            Key::new(&format!("gateways.{GATEWAY_GROUP}"), default_gateway::NAMESPACE, default_gateway::NAME);
        let gateway = cache.entry(&key).and_then(|entry| entry.brief::<Gateway>().ok());
        let all = default_gateway::entrance_ports(gateway.as_deref());
        Self(all.into_iter().map(|(port, owner)| (i32::from(port), owner)).collect())
    }

    /// Whether the change is one of the default Gateway.
    pub fn are_changed(change: &Change<'_>) -> bool {
        let key = &change.entry.key;
        key.name() == default_gateway::NAME
            && key.namespace() == default_gateway::NAMESPACE
            && key.resource().ends_with(GATEWAY_GROUP)
    }

    /// A port of the Service that it may not have on an address of the entrances, and the owner of that port.
    pub fn conflict(&self, service: &Service) -> Option<(i32, &'static str)> {
        if !is_of_tenant(service) {
            return None;
        }
        let wanted = ports(service);
        self.0.iter().copied().find(|(port, _)| wanted.contains(&("TCP".to_owned(), *port)))
    }
}
