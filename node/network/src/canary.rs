//! Sends a share of guests' calls to a Service to its canary.
//!
//! Not here: requests through gateways, which follow the weights of their route.

use std::{net::SocketAddr, sync::Arc};

use super::{Frontend, Listen, Network, Protocol};

impl Network {
    /// The address and the port of the canary, if it is to get the next call to `frontend` at `address`. A canary that is
    /// unknown or would refuse the call gets none, so the order in which updates arrive does not matter.
    pub fn choose_canary(
        &self,
        frontend: &Frontend,
        address: SocketAddr,
    ) -> Option<(SocketAddr, Arc<Frontend>)> {
        let share = frontend.next_canary()?;
        let table = self.table();
        let service = table.service(&share.namespace, &share.name)?.service.as_ref()?;
        let address = SocketAddr::new(service.cluster_ips.first()?.parse().ok()?, address.port());
        let canary = table.frontend(Listen { address, protocol: Protocol::Tcp })?;
        canary.accepts().then_some((address, canary))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::tests::{endpoint, service, slice};

    #[test]
    fn a_canary_gets_its_share_only_while_it_has_an_endpoint() {
        for (percent, state, expected) in
            [(0, "ready", 0..=0), (10, "ready", 98..=102), (100, "ready", 1000..=1000), (100, "down", 0..=0)]
        {
            let network = Network::new();
            network.shared.table.write().apply(vec![
                service("web", "10.0.0.1", |web| (web.canary, web.canary_percent) = ("new".into(), percent)),
                service("new", "10.0.0.2", |_| ()),
                slice("new", "new-1", 8080, vec![endpoint("10.0.1.1", state)]),
            ]);
            let address = "10.0.0.1:80".parse().unwrap();
            let web = network.frontend(Listen { address, protocol: Protocol::Tcp }).unwrap();
            let calls = (0..1000).filter_map(|_| network.choose_canary(&web, address)).count();
            assert!(expected.contains(&calls), "{calls} calls at {percent}%");
        }
    }
}
