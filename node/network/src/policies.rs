//! NetworkPolicies: which connections of pods are allowed.
//!
//! Connections that this process makes for a pod, or hands to a container by a function call, are checked here. In network mode
//! `host`, the kernel checks all others by the same table (`policy_rules`). In mode `loopback` there are no others: every pod
//! is WebAssembly, and the table has the pods of all nodes.
//!
//! **Invariant:** a pod's rules hold for its address before anything of it runs ([`Network::start_policies`]), and until
//! it has stopped, even if it leaves the API earlier.
//!
//! Specification: <https://kubernetes.io/docs/concepts/services-networking/network-policies/>

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use naru_connections::real_address;
use naru_host_network::Namespace;
use naru_model::{
    loopback::{self, Block},
    network_policy::{self, Part, PodRules, PolicyTable, pod_part},
};
use naru_protocol::dataplane::PolicyPart;

use super::{
    Listen, Network, Protocol, is_localhost,
    policy_rules::Ruleset,
    rules::Family,
    stale_tables::StaleCause,
    tenant_access::{TenantAccess, has_wildcard_listener, is_on_this_host},
};

/// A pod has NetworkPolicies, and their nftables rules cannot be written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PolicyError(String);

#[derive(Default)]
pub(super) struct Policies {
    pub(super) table: PolicyTable,
    tenant_access: TenantAccess,
    /// Whether an agent has sent the policies. Until then, the nftables rules of an earlier process stay.
    is_synced: bool,
    /// Whether every pod has a network namespace, as is the case with CNI plugins.
    has_namespaces: bool,
    /// Whether the table has changed since the nftables rules were generated.
    is_changed: bool,
    /// The entries whose last change was from a later version.
    unreadable: BTreeSet<String>,
}

/// Changes that the agent has sent.
#[derive(Default)]
pub(super) struct PolicyChanges {
    /// Whether these changes replace the whole table.
    is_whole: bool,
    parts: Vec<(String, PartChange)>,
    /// The chunks received so far of an incomplete table entry.
    begun: Vec<u8>,
}

enum PartChange {
    Set(Part),
    Remove,
    /// The entry is from a later version.
    Unreadable,
}

impl PartChange {
    /// The entry after this change. An unreadable one stays as it is in `table`. If it is new, it allows nothing.
    fn resolve(self, name: &str, table: &PolicyTable) -> Option<Part> {
        let strictest = || match name.strip_prefix(pod_part("").as_str()) {
            Some(uid) => Part::Pod(PodRules::isolated(uid)),
            None => Part::Rules(Vec::new()),
        };
        match self {
            Self::Set(part) => Some(part),
            Self::Remove => None,
            Self::Unreadable => Some(table.part(name).cloned().unwrap_or_else(strictest)),
        }
    }
}

impl From<Protocol> for network_policy::Protocol {
    fn from(protocol: Protocol) -> Self {
        match protocol {
            Protocol::Tcp => Self::Tcp,
            Protocol::Udp => Self::Udp,
            Protocol::Sctp => Self::Sctp,
        }
    }
}

impl PolicyChanges {
    pub(super) fn is_empty(&self) -> bool {
        !self.is_whole && self.parts.is_empty()
    }

    pub(super) fn append(&mut self, later: Self) {
        if later.is_whole {
            *self = later;
        } else {
            self.parts.extend(later.parts);
        }
    }

    pub(super) fn reset(&mut self) {
        *self = Self { is_whole: true, ..Self::default() };
    }

    pub(super) fn upsert(&mut self, part: PolicyPart) {
        self.begun.extend(part.json);
        if part.has_more {
            return;
        }
        let change = match serde_json::from_slice(&std::mem::take(&mut self.begun)) {
            Ok(decoded) => PartChange::Set(decoded),
            Err(error) => {
                tracing::warn!(entry = part.name, %error, "this runtime cannot read a change of NetworkPolicies");
                PartChange::Unreadable
            }
        };
        self.parts.push((part.name, change));
    }

    pub(super) fn delete(&mut self, name: String) {
        self.parts.push((name, PartChange::Remove));
    }
}

impl Network {
    /// Whether the NetworkPolicies of both pods allow a connection or first datagram from `client` to `endpoint` (a
    /// pod's address, not a Service's). Traffic from the node itself is always allowed, and so is traffic to it unless it is a tenant's.
    pub fn may_connect(&self, client: IpAddr, protocol: Protocol, endpoint: SocketAddr) -> bool {
        let is_known = self.are_policies_known();
        if is_known && !self.has_policies() || self.is_node(client) {
            return true;
        }
        let rules_allow = || is_known && self.policies().table.allows(client, protocol.into(), endpoint);
        if !self.may_be_tenant(client) {
            return self.is_node(endpoint.ip()) || rules_allow();
        }
        let listen =
            Listen { address: SocketAddr::new(endpoint.ip().to_canonical(), endpoint.port()), protocol };
        if self.policies().tenant_access.open.contains(&listen) {
            // A guest's socket of the other family has the node's address, which a gateway would trust.
            return client.to_canonical().is_ipv4() == listen.address.is_ipv4();
        }
        rules_allow() && !self.leads_to_host(listen)
    }

    /// Whether a tenant's pod has this address. While the policies are unknown, every pod counts as one.
    pub fn may_be_tenant(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        if self.are_policies_known() {
            self.policies().table.is_tenant_pod(address)
        } else {
            self.is_pod(address)
        }
    }

    /// Whether a connection to this address would reach a node, or another program of its host.
    fn leads_to_host(&self, listen: Listen) -> bool {
        let address = listen.address.ip();
        if self.policies().tenant_access.hosts.contains(&address) {
            return true;
        }
        if !self.is_pod(address) {
            return self.is_node(address) || is_on_this_host(address);
        }
        let has_namespace =
            || loopback::ipv4(address).is_some_and(|pod| self.namespaces().contains_key(&pod));
        let is_tcp = listen.protocol == Protocol::Tcp;
        let is_served = is_tcp && self.local(listen.address).is_some();
        let real = if is_tcp { Listen { address: real_address(listen.address), ..listen } } else { listen };
        let is_here = || {
            address.is_loopback()
                || self.recorder(address).is_some()
                || self.policies().table.tenant_of(address).is_some()
        };
        !is_served && is_here() && !has_namespace() && has_wildcard_listener(real)
    }

    /// Finds the ports that are open to tenants, after a change of Services or nodes. Returns whether they have changed.
    pub(super) fn update_tenant_access(&self) -> bool {
        let nodes = self.policies().table.nodes().cloned();
        let access = if nodes.is_some() || !self.are_policies_known() {
            let listeners = self.listeners();
            TenantAccess::new(&self.table(), nodes.as_ref(), |listen| listeners.is_open(listen))
        } else {
            TenantAccess::default()
        };
        let mut policies = self.policies_mut();
        let is_changed = policies.tenant_access != access;
        policies.is_changed |= is_changed;
        policies.tenant_access = access;
        is_changed
    }

    /// False after a restart in a cluster with policies, until the agent has sent them: pods of the earlier process are
    /// still running.
    pub(super) fn are_policies_known(&self) -> bool {
        self.policies().is_synced || !self.shared.nftables.get().is_some_and(|nftables| nftables.had_policies)
    }

    /// Whether there are policies in the cluster, for pods of any node.
    pub fn has_policies(&self) -> bool {
        self.policies().table.is_in_use()
    }

    /// Applies the policies for the pod `uid` to its address. To be called before the pod can send or receive anything.
    ///
    /// # Errors
    /// There are policies for the pod, and the kernel does not enforce them.
    pub async fn start_policies(&self, uid: &str, address: Ipv4Addr) -> Result<(), PolicyError> {
        self.change_policies(|table| table.start_pod(uid, address));
        match self.enforce_policies().await {
            Some(error) if self.policies().table.has_rules(uid) => Err(PolicyError(error)),
            _ => Ok(()),
        }
    }

    /// Records that all containers of the pod with this address have exited for good.
    pub fn stop_policies(&self, address: Ipv4Addr) {
        self.policies_mut().table.stop_pod(address);
    }

    /// Expects every pod to have a network namespace from now on: packets from or to the host itself are the node's,
    /// even if it has an address in the pod range.
    pub fn expect_namespaces(&self) {
        self.stop_serving_probes(); // Plugins choose the addresses of pods.
        let mut policies = self.policies_mut();
        policies.is_changed |= !policies.has_namespaces;
        policies.has_namespaces = true;
    }

    pub(super) fn end_policies(&self, address: Ipv4Addr) {
        self.namespaces().remove(&address);
        if let Some(nftables) = self.shared.nftables.get().filter(|_| self.has_policies()) {
            nftables.forget_pod(address);
        }
        self.change_policies(|table| table.end_pod(address));
    }

    /// Registers the network namespace of the pod with this address.
    pub fn set_namespace(&self, address: Ipv4Addr, namespace: Namespace) {
        self.namespaces().insert(address, namespace);
    }

    /// Creates the socket for proxying a client's traffic to an endpoint. `create` gets the source address. For a pod,
    /// that is its own, so that the server, the kernel and other nodes can identify it.
    pub(super) fn socket_for<T>(
        &self,
        client: IpAddr,
        endpoint: IpAddr,
        create: impl Fn(IpAddr) -> io::Result<T>,
    ) -> io::Result<T> {
        let (client, is_ipv4) = (client.to_canonical(), endpoint.is_ipv4());
        let any: IpAddr = if is_ipv4 { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let is_on_loopback = client.is_loopback() || endpoint.is_loopback();
        let is_watched = !is_on_loopback && self.has_policies();
        if client.is_ipv4() != is_ipv4 || !(is_watched || self.is_between_pods(client, endpoint)) {
            return create(any);
        }
        let namespace = loopback::ipv4(client).and_then(|address| self.namespaces().get(&address).cloned());
        match namespace {
            Some(namespace) => namespace.within(|| create(any))?,
            // Binding fails if the client's address belongs to another host.
            None => create(client).or_else(|_| create(any)),
        }
    }

    /// Whether a pod connects to another pod. Over IPv6, only this node's clients count: binding to the address of
    /// another host would succeed.
    fn is_between_pods(&self, client: IpAddr, endpoint: IpAddr) -> bool {
        let may_bind = client.is_ipv4() || self.recorder(client).is_some();
        client != endpoint && may_bind && self.is_pod(client) && self.is_pod(endpoint)
    }

    fn is_pod(&self, address: IpAddr) -> bool {
        let cluster = self.pods().sample().and_then(Block::of);
        let pool = cluster.map(Block::pod_pool).zip(loopback::ipv4(address));
        pool.is_some_and(|(pool, address)| pool.iter().any(|pods| pods.contains(&address)))
            || self.recorder(address).is_some()
    }

    fn namespaces(&self) -> parking_lot::MutexGuard<'_, HashMap<Ipv4Addr, Namespace>> {
        self.shared.namespaces.lock()
    }

    /// Applies policy changes; returns the error, if any.
    pub(super) async fn apply_policies(&self, changes: PolicyChanges) -> Option<String> {
        if !changes.is_empty() {
            self.record_unreadable_policies(&changes);
            self.change_policies(|table| {
                let resolve = |(name, change): (String, PartChange)| {
                    let part = change.resolve(&name, table);
                    (name, part)
                };
                let parts: Vec<_> = changes.parts.into_iter().map(resolve).collect();
                if changes.is_whole {
                    table.replace(parts);
                } else {
                    table.change(parts);
                }
            });
            self.policies_mut().is_synced = true;
        }
        self.enforce_policies().await
    }

    fn record_unreadable_policies(&self, changes: &PolicyChanges) {
        let mut policies = self.policies_mut();
        if changes.is_whole {
            policies.unreadable.clear();
        }
        for (name, change) in &changes.parts {
            if matches!(change, PartChange::Unreadable) {
                policies.unreadable.insert(name.clone());
            } else {
                policies.unreadable.remove(name);
            }
        }
        self.shared.stale_tables.set_unreadable(
            StaleCause::UnreadablePolicies,
            "NetworkPolicies",
            &policies.unreadable,
        );
    }

    /// Writes changed policies to nftables; returns the error, if any.
    pub(super) async fn enforce_policies(&self) -> Option<String> {
        let error = self.write_policy_rules().await;
        self.shared.stale_tables.set(StaleCause::PolicyRules, error.as_deref());
        error
    }

    async fn write_policy_rules(&self) -> Option<String> {
        if self.shared.nftables.get().is_none()
            && self.has_policies()
            && let Some((node, families)) = self.shared.host.get()
        {
            if let Err(error) = self.forward_by_nftables(*node, families.clone()).await {
                return Some(format!("NetworkPolicies need nftables, which cannot be used: {error}"));
            }
            // Until now, listeners did the kernel's work.
            self.shared.table.write().mark_all_pending();
        }
        let nftables = self.shared.nftables.get()?;
        let take = |families: &[Family], is_written: bool| {
            let (table, access, has_namespaces) = {
                let mut policies = self.policies_mut();
                let is_due = policies.is_synced && (policies.is_changed || !is_written);
                policies.is_changed &= !is_due;
                // Without policies there are no rules, but the table has the address of every pod. A copy at each
                // start of a pod would make a rollout quadratic.
                let table = || {
                    if policies.table.is_in_use() { policies.table.clone() } else { PolicyTable::default() }
                };
                is_due.then(|| (table(), policies.tenant_access.clone(), policies.has_namespaces))?
            };
            // Connections need the lock, and generating the rules for many pods takes a while.
            Some(
                families
                    .iter()
                    .map(|family| Ruleset::new(*family, &table, &access, has_namespaces))
                    .collect(),
            )
        };
        let error = nftables.enforce(take).await.err()?;
        let message = format!("NetworkPolicies are out of date, because nftables refuses: {error}");
        tracing::warn!("{message}");
        Some(message)
    }

    /// Whether the address is this node's own, or one that host programs have when they connect to a Service.
    fn is_node(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        if is_localhost(address) || self.table().settings.node_addresses.contains(&address) {
            return true;
        }
        let cluster = self.pods().sample().and_then(Block::of);
        let (Some(cluster), Some(address)) = (cluster, loopback::ipv4(address)) else { return false };
        cluster.range().contains(&address) && !cluster.pod_pool().iter().any(|pods| pods.contains(&address))
    }

    fn change_policies(&self, change: impl FnOnce(&mut PolicyTable)) {
        let mut policies = self.policies_mut();
        change(&mut policies.table);
        policies.is_changed = true;
    }

    pub(super) fn policies(&self) -> parking_lot::RwLockReadGuard<'_, Policies> {
        self.shared.policies.read()
    }

    fn policies_mut(&self) -> parking_lot::RwLockWriteGuard<'_, Policies> {
        self.shared.policies.write()
    }
}
