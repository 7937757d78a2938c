//! The part of the cluster's DNS zone that one client sees.
//!
//! **Invariant:** a tenant's Services exist only for its own pods. Every pod tries `example.com` as
//! `example.com.svc.cluster.local` first, so a tenant called `com` could otherwise take its traffic. A server cannot tell
//! such a query from one for the full name.

use std::net::IpAddr;

use naru_protocol::dataplane::Service;

use super::{
    Network,
    table::{Entry, Table},
};

pub(super) struct Zone<'a> {
    table: &'a Table,
    /// The client's namespace, if that is a tenant's.
    tenant: Option<&'a str>,
    is_tenant: &'a dyn Fn(&str) -> bool,
}

impl<'a> Zone<'a> {
    pub fn new(table: &'a Table, tenant: Option<&'a str>, is_tenant: &'a dyn Fn(&str) -> bool) -> Self {
        Self { table, tenant, is_tenant }
    }

    pub fn domain(&self) -> &'a str {
        &self.table.settings.cluster_domain
    }

    pub fn service(&self, namespace: &str, name: &str) -> Option<&'a Entry> {
        self.table.service(namespace, name).filter(|_| self.has_namespace(namespace))
    }

    /// Whether the client can look up a Service of this namespace.
    pub fn has_services_in(&self, namespace: &str) -> bool {
        let mut keys = self.table.services().filter_map(|service| service.key.as_ref());
        self.has_namespace(namespace) && keys.any(|key| key.namespace == namespace)
    }

    /// The Service with this address. A tenant finds only its own, or it could list all by trying the whole range.
    pub fn service_at(&self, address: IpAddr) -> Option<&'a Service> {
        let address = address.to_string();
        let service = self.table.services().find(|service| service.cluster_ips.contains(&address))?;
        let namespace = service.key.as_ref()?.namespace.as_str();
        (self.has_namespace(namespace) && self.tenant.is_none_or(|own| own == namespace)).then_some(service)
    }

    fn has_namespace(&self, namespace: &str) -> bool {
        self.tenant == Some(namespace) || !(self.is_tenant)(namespace)
    }
}

impl Network {
    /// Calls `read` with the zone of the pod at `client`. The policies and the table are locked meanwhile, in this order.
    pub(super) fn with_zone<T>(&self, client: Option<IpAddr>, read: impl FnOnce(&Zone<'_>) -> T) -> T {
        // After a restart, Services can arrive before the list of tenants.
        let is_known = self.are_policies_known();
        let policies = self.policies();
        let tenant = client.and_then(|client| policies.table.tenant_of(client.to_canonical()));
        let is_tenant = |namespace: &str| !is_known || policies.table.is_tenant(namespace);
        read(&Zone::new(&self.table(), tenant, &is_tenant))
    }
}
