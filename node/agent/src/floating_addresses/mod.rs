//! Holds the cluster's floating addresses whose Leases this node wins.
//!
//! Every node's data plane serves the Services at these addresses all the time, so a node needs only the address to take over.
//! A holder that reaches no API server keeps the address, since the control plane may be down. It gives it up when it hears
//! another host announce it: then only this node is cut off.

mod election;

use std::{
    collections::{HashMap, HashSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use k8s_openapi::{
    api::{coordination::v1::Lease, core::v1::Node},
    apimachinery::pkg::apis::meta::v1::MicroTime,
    jiff::Timestamp,
};
use kube::runtime::watcher::{self, Event};
use naru_host_network::{FloatingAddress, NetworkError};
use naru_model::{Object as _, load_balancer::EXCLUDED, pod::is_node_ready};
use naru_routing::floating_address::{self, NAMESPACE};
use parking_lot::Mutex;
use rustls::client::ResolvesClientCert;
use serde_json::Value;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout},
};

use crate::{
    cluster::{ApiServers, ClusterError, ClusterResult, KubeClient, Listed},
    settings::AgentSettings,
};
use election::{Election, LEASE_DURATION, RENEW_EVERY};

/// The timeout of a write, after which the next server is tried. It is short because the server may have died with the
/// holder, and grows with each failure because all servers may be slow.
const FIRST_TIMEOUT: Duration = Duration::from_millis(600);
const MAX_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before a failed write is repeated, per failure in a row.
const RETRY_STEP: Duration = Duration::from_millis(20);
/// The time for which a node that cannot have the address leaves the Lease to others.
const ABSTENTION: Duration = LEASE_DURATION.saturating_mul(3);

/// The settings with which this node competes for floating addresses.
pub struct FloatingAddresses {
    node: String,
    /// The agent's client, for watches.
    client: KubeClient,
    servers: ApiServers,
    config: kube::Config,
    certificate: Option<Arc<dyn ResolvesClientCert>>,
    /// The cluster's floating addresses. Never locked over `.await`.
    all: Mutex<HashSet<IpAddr>>,
}

impl FloatingAddresses {
    /// `None` unless the node is in a Naru cluster of several hosts.
    pub fn new(settings: &AgentSettings, client: &KubeClient) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            node: settings.node_name.clone(),
            client: client.clone(),
            servers: settings.api_servers.clone().filter(|_| settings.has_other_hosts)?,
            config: settings.api.clone(),
            certificate: settings.client_certificate.clone(),
            all: Mutex::default(),
        }))
    }

    /// Competes for each address for as long as its Lease exists. Never returns.
    pub async fn run(self: Arc<Self>) {
        let mut events = self.client.watch_namespace::<Lease>(NAMESPACE);
        let mut leases = Listed::<String, Lease>::default();
        let mut senders = HashMap::<IpAddr, watch::Sender<Lease>>::new();
        let mut candidates = FuturesUnordered::new();
        loop {
            let event = tokio::select! {
                Some(event) = events.next() => event,
                Some(()) = candidates.next() => continue,
            };
            let Ok(event) = event.inspect_err(|error| tracing::debug!(%error, "the lease watch broke off"))
            else {
                continue;
            };
            for (name, _) in leases.apply(event, |lease| (lease.name().to_owned(), Some(lease))) {
                let Some(address) = floating_address::of_lease(&name) else { continue };
                match (leases.objects().get(&name).cloned(), senders.get(&address)) {
                    (None, _) => drop(senders.remove(&address)),
                    (Some(lease), Some(sender)) => drop(sender.send_replace(lease)),
                    (Some(lease), None) => {
                        let (sender, receiver) = watch::channel(lease.clone());
                        senders.insert(address, sender);
                        candidates.push(Candidate::new(&self, address, lease).run(receiver));
                    }
                }
                *self.all.lock() = senders.keys().copied().collect();
            }
        }
    }
}

/// This node's candidacy for one address.
struct Candidate<'a> {
    settings: &'a FloatingAddresses,
    address: IpAddr,
    election: Election,
    /// `Some` while this host has the address.
    on_host: Option<FloatingAddress>,
    /// Whether this host has given up the address although the last known version of the Lease names it.
    has_yielded: bool,
    /// The server that gets the writes. Unlike the agent's client, this one leaves a server at its first failure.
    connection: Option<(SocketAddr, KubeClient)>,
    /// The server that has handled the last write, and so gets the API's connections.
    api_server: Option<SocketAddr>,
    /// The number of failed writes in a row.
    failures: u32,
    /// The earliest time of the next write.
    retry_at: Instant,
    /// The last problem with the host's network, which is logged once.
    problem: Option<String>,
}

impl<'a> Candidate<'a> {
    fn new(settings: &'a FloatingAddresses, address: IpAddr, lease: Lease) -> Self {
        let now = Instant::now();
        Self {
            settings,
            address,
            election: Election::new(settings.node.clone(), lease, now),
            on_host: None,
            has_yielded: false,
            connection: None,
            api_server: None,
            failures: 0,
            retry_at: now,
            problem: None,
        }
    }

    /// Runs until the sender of `leases` is dropped.
    async fn run(mut self, mut leases: watch::Receiver<Lease>) {
        let own = watcher::Config::default().fields(&format!("metadata.name={}", self.settings.node));
        let mut nodes = self.settings.client.watch::<Node>(own);
        loop {
            if let Err(error) = self.update_host().await {
                self.abstain(&error).await;
            }
            let write_at = self.election.write_at().max(self.retry_at);
            tokio::select! {
                // A renewal that has arrived counts before the expiry.
                biased;
                changed = leases.changed() => {
                    if changed.is_err() {
                        return self.release().await;
                    }
                    let lease = leases.borrow_and_update().clone();
                    self.observe(lease);
                }
                Some(event) = nodes.next() => match event {
                    Ok(Event::Apply(node) | Event::InitApply(node)) => self.election.is_preferred = is_preferred(&node),
                    Ok(Event::Delete(_)) => self.election.is_preferred = false,
                    _ => {}
                },
                () = sleep_until(write_at) => {
                    if let Err(error) = self.write().await {
                        self.abstain(&error).await;
                    }
                }
                () = tokio::time::sleep(RENEW_EVERY), if self.holds() => {}
            }
        }
    }

    fn holds(&self) -> bool {
        self.election.is_holder() && !self.has_yielded
    }

    fn observe(&mut self, lease: Lease) {
        if self.election.observe(lease, Instant::now()) {
            self.has_yielded = false;
        }
    }

    /// Adds the address to the host or removes it, as the Lease says.
    async fn update_host(&mut self) -> Result<(), NetworkError> {
        let is_expired = self.election.is_expired(Instant::now());
        if self.on_host.as_ref().is_some_and(FloatingAddress::is_announced_elsewhere) && is_expired {
            self.has_yielded = true;
        }
        if !self.holds() {
            self.release().await;
            return Ok(());
        }
        let on_host = match &mut self.on_host {
            Some(on_host) => on_host,
            none => none.insert(FloatingAddress::open(self.address).await?),
        };
        // The rules come first, or the first connections after the announcement would be refused.
        if let Some(server) = self.api_server
            && let Err(error) = on_host.forward_api(server).await
        {
            tracing::warn!(%error, "a floating address does not serve the API");
        }
        on_host.hold(!is_expired).await
    }

    async fn release(&mut self) {
        if let Some(on_host) = self.on_host.take() {
            on_host.release().await;
        }
    }

    /// Lets the Lease expire, because this host cannot have the address.
    async fn abstain(&mut self, error: &NetworkError) {
        let error = error.to_string();
        if self.problem.as_ref() != Some(&error) {
            tracing::warn!(error, "a floating address is left to other nodes");
        }
        self.release().await;
        (self.problem, self.has_yielded, self.retry_at) = (Some(error), true, Instant::now() + ABSTENTION);
    }

    /// Renews or takes the Lease, if this host can have the address.
    async fn write(&mut self) -> Result<(), NetworkError> {
        if self.on_host.is_none() {
            FloatingAddress::open(self.address).await?;
        }
        let patch = self.election.patch(&MicroTime(Timestamp::now()));
        let deadline = FIRST_TIMEOUT.saturating_mul(self.failures.saturating_add(1)).min(MAX_TIMEOUT);
        let written = timeout(deadline, self.send(&patch)).await;
        match written.unwrap_or_else(|_| Err(ClusterError::Unavailable("no response in time".into()))) {
            Ok(lease) => {
                self.observe(lease);
                self.api_server = self.connection.as_ref().map(|(server, _)| *server);
                (self.failures, self.retry_at) = (0, Instant::now() + RETRY_STEP);
            }
            Err(error) => {
                self.failures = self.failures.saturating_add(1);
                if self.failures == 5 {
                    tracing::warn!(%error, address = %self.address, "cannot write the lease of a floating address");
                }
                self.retry_at = Instant::now() + RETRY_STEP.saturating_mul(self.failures).min(RENEW_EVERY);
                self.connect_to_next_server();
            }
        }
        Ok(())
    }

    /// Returns the Lease after the patch, or after the write of another node that was faster.
    async fn send(&mut self, patch: &Value) -> ClusterResult<Lease> {
        if self.connection.is_none() {
            self.connect_to_next_server();
        }
        let Some((_, client)) = &self.connection else {
            return Err(ClusterError::Unavailable("no API server's own address is known".into()));
        };
        let name = floating_address::lease_name(self.address);
        match client.merge(Some(NAMESPACE), &name, patch).await {
            Err(ClusterError::Conflict(_)) => client.get(Some(NAMESPACE), &name).await,
            written => written,
        }
    }

    /// Starts with the server that the agent uses, and goes on in the order of their addresses.
    fn connect_to_next_server(&mut self) {
        let FloatingAddresses { servers, config, certificate, all, .. } = self.settings;
        let mut servers = servers.known();
        // The kernel could not forward the API's connections to these.
        servers.retain(|server| !all.lock().contains(&server.ip()) && !server.ip().is_loopback());
        let next = match self.connection.take() {
            Some((last, _)) => servers.iter().filter(|server| **server > last).min().or(servers.iter().min()),
            None => servers.first(),
        };
        self.connection = next.and_then(|server| {
            let client = KubeClient::new(
                config,
                certificate.as_ref(),
                Some(&ApiServers::only(*server)),
                Default::default(),
            );
            Some((*server, client.ok()?))
        });
    }
}

fn is_preferred(node: &Node) -> bool {
    is_node_ready(node)
        && node.spec.as_ref().is_none_or(|spec| spec.unschedulable != Some(true))
        && node.metadata.labels.as_ref().is_none_or(|labels| !labels.contains_key(EXCLUDED))
}
