//! Limits what the Services of one namespace may cost a node: frontends, their lists of endpoints, and nftables elements.
//!
//! A Service is charged before its frontends are derived. One that does not fit has none, until others of its namespace shrink.
//! Those that are served already come first.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use naru_protocol::dataplane::{ServiceKey, UnavailablePort};

use super::{Entry, Protocol};
use crate::rules::FIRST_INSIDE;

/// The maximum number of a namespace's ports, counted for each address of their Service.
const MAX_PORTS: usize = 50_000;
/// The maximum number of a namespace's endpoints, counted for each port and address of their Service.
const MAX_ENDPOINTS: usize = 250_000;
/// The maximum number of endpoints of one port. With more, nftables would get one key twice, and refuse all changes.
const MAX_PORT_ENDPOINTS: usize = FIRST_INSIDE;

/// Namespace and name.
type Key = (String, String);

/// The cost of one Service.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Cost {
    ports: usize,
    endpoints: usize,
    /// The endpoints of the port that has the most.
    port_endpoints: usize,
}

#[derive(Debug, Default)]
pub(super) struct Budgets {
    /// The ports and the endpoints of each namespace's admitted Services.
    used: HashMap<String, (usize, usize)>,
    admitted: HashMap<Key, Cost>,
    /// The other Services, each with the limit that it exceeds.
    refused: BTreeMap<Key, (Cost, String)>,
}

impl Cost {
    /// Takes time in proportion to the ports of the Service and of its slices.
    pub(super) fn new(entry: &Entry) -> Self {
        let mut cost = Self::default();
        let Some(service) = &entry.service else { return cost };
        let mut by_port = HashMap::<_, usize>::new();
        for slice in entry.slices.values() {
            for port in &slice.ports {
                *by_port.entry((port.name.as_str(), Protocol::parse(&port.protocol))).or_default() +=
                    slice.endpoints.len();
            }
        }
        // A headless Service has frontends for gateways.
        let addresses =
            service.cluster_ips.len().max(1) + service.external_ips.len() + service.load_balancer_ips.len();
        for port in &service.ports {
            let frontends = addresses + usize::from(port.node_port != 0);
            let endpoints =
                by_port.get(&(port.name.as_str(), Protocol::parse(&port.protocol))).copied().unwrap_or(0);
            cost.ports += frontends;
            cost.endpoints += frontends * endpoints;
            cost.port_endpoints = cost.port_endpoints.max(endpoints);
        }
        cost
    }
}

impl Budgets {
    /// Charges a Service in place of its earlier version. Returns whether it fits.
    pub(super) fn admit(&mut self, key: &Key, cost: Cost) -> bool {
        self.release(key);
        if let Some(excess) = self.excess(&key.0, cost) {
            self.refused.insert(key.clone(), (cost, excess));
            return false;
        }
        if cost.ports > 0 {
            let (ports, endpoints) = self.used.entry(key.0.clone()).or_default();
            *ports += cost.ports;
            *endpoints += cost.endpoints;
            self.admitted.insert(key.clone(), cost);
        }
        true
    }

    pub(super) fn release(&mut self, key: &Key) {
        self.refused.remove(key);
        let Some(cost) = self.admitted.remove(key) else { return };
        let Some((ports, endpoints)) = self.used.get_mut(&key.0) else { return };
        *ports -= cost.ports;
        *endpoints -= cost.endpoints;
        if *ports == 0 {
            self.used.remove(&key.0);
        }
    }

    /// The refused Services that would fit now, each on its own.
    pub(super) fn fitting(&self) -> BTreeSet<Key> {
        let fitting = self.refused.iter().filter(|(key, (cost, _))| self.excess(&key.0, *cost).is_none());
        fitting.map(|(key, _)| key.clone()).collect()
    }

    /// One report for each refused Service.
    pub(super) fn reports(&self) -> Vec<UnavailablePort> {
        let reports = self.refused.iter().map(|((namespace, name), (_, excess))| UnavailablePort {
            service: Some(ServiceKey { namespace: namespace.clone(), name: name.clone() }),
            message: format!(
                "no port is available: with this Service, the namespace has more than {excess}; remove some"
            ),
        });
        reports.collect()
    }

    fn excess(&self, namespace: &str, cost: Cost) -> Option<String> {
        let (ports, endpoints) = self.used.get(namespace).copied().unwrap_or_default();
        if ports + cost.ports > MAX_PORTS {
            Some(format!("{MAX_PORTS} ports, counted for each address"))
        } else if endpoints + cost.endpoints > MAX_ENDPOINTS {
            Some(format!("{MAX_ENDPOINTS} endpoints, counted for each port and address"))
        } else if cost.port_endpoints > MAX_PORT_ENDPOINTS {
            Some(format!("{MAX_PORT_ENDPOINTS} endpoints for one port"))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use naru_protocol::dataplane::{EndpointPort, ServicePort};

    use super::*;
    use crate::table::{
        Change, Table,
        tests::{endpoint, service, slice},
    };

    /// A Service whose ports all have the same endpoints.
    fn large(name: &str, address: &str, ports: usize, endpoints: usize) -> Vec<Change> {
        let service = service(name, address, |service| {
            let port = |port: u32| ServicePort { name: port.to_string(), port, ..ServicePort::default() };
            service.ports = (1..=ports as u32).map(port).collect();
        });
        let ready = |number: usize| endpoint(&format!("10.5.{}.{}", number / 256, number % 256), "ready");
        let mut slice = slice(name, name, 80, (0..endpoints).map(ready).collect());
        if let Change::Slice(slice) = &mut slice {
            let port = |port: u32| EndpointPort { name: port.to_string(), port, ..EndpointPort::default() };
            slice.ports = (1..=ports as u32).map(port).collect();
        }
        vec![service, slice]
    }

    /// The number of frontends, and of their endpoints. Each of the latter is an nftables element.
    fn size(table: &Table) -> (usize, usize) {
        (
            table.frontends.len(),
            table.frontends.values().map(|frontend| frontend.targets().endpoints.len()).sum(),
        )
    }

    #[test]
    fn the_largest_accepted_services_make_a_bounded_table_and_larger_ones_fail_alone() {
        for ((ports, endpoints), larger) in [
            ((MAX_PORTS, 0), (MAX_PORTS + 1, 0)),
            ((1000, MAX_ENDPOINTS / 1000), (1000, MAX_ENDPOINTS / 1000 + 1)),
            ((1, MAX_PORT_ENDPOINTS), (1, MAX_PORT_ENDPOINTS + 1)),
        ] {
            let mut table = Table::default();
            table.apply(large("large", "10.4.0.9", ports, endpoints));
            assert_eq!((size(&table), table.over_budget().len()), ((ports, ports * endpoints), 0));
            table.apply(large("large", "10.4.0.9", larger.0, larger.1));
            table.apply(large("small", "10.4.0.10", 1, 1));
            assert_eq!((size(&table), table.over_budget().len()), ((1, 1), 1));
        }
    }

    #[test]
    fn a_refused_service_is_served_once_its_namespace_has_capacity() {
        let mut table = Table::default();
        // Endpoints without an address count, too.
        let mut old = large("old", "10.4.0.9", 1000, MAX_ENDPOINTS / 1000);
        if let Change::Slice(slice) = &mut old[1] {
            for endpoint in &mut slice.endpoints {
                endpoint.addresses.clear();
            }
        }
        table.apply(old.clone());
        table.apply([large("new", "10.4.0.10", 1, 1), old].concat());
        assert_eq!(table.over_budget()[0].service.as_ref().unwrap().name, "new");
        table.apply(vec![Change::NoService(ServiceKey {
            namespace: "shop".to_owned(),
            name: "old".to_owned(),
        })]);
        assert_eq!((size(&table), table.over_budget().len()), ((1, 1), 0));
    }
}
