//! Chooses the backends of UDPRoutes. The node's Service proxy keeps the flows and forwards their datagrams.

use std::sync::Arc;

use naru_network::{ActiveRequest, Frontend, Protocol, RoutesDatagrams};

use super::{
    Gateways,
    router::{Rule, Target},
};

/// A UDP listener with the rule of its oldest route.
pub struct UdpListener {
    pub gateways: Gateways,
    pub rule: Arc<Rule>,
}

impl UdpListener {
    fn frontend(&self, target: &Target) -> Option<Arc<Frontend>> {
        let service = target.service.as_ref()?;
        let (network, key) = (&self.gateways.shared.network, &service.key);
        network.service_port(&key.namespace, &key.name, service.port, Protocol::Udp)
    }
}

impl RoutesDatagrams for UdpListener {
    fn choose(&self) -> Option<Arc<Frontend>> {
        // Each flow counts as one request of the route.
        drop(ActiveRequest::begin([self.gateways.shared.routes.of(&self.rule.route)]));
        self.frontend(self.rule.choose()?.0)
    }

    fn has_backend(&self, backend: &Arc<Frontend>) -> bool {
        let targets = self.rule.backends.iter().filter(|target| target.weight > 0);
        targets.filter_map(|target| self.frontend(target)).any(|frontend| Arc::ptr_eq(&frontend, backend))
    }
}
