//! Serves the runtime, which has no access to the API: writes events for its warnings, and gets tokens for pods that use
//! the key-value store.

use std::{net::IpAddr, sync::Arc, time::Duration};

use futures::TryStreamExt as _;
use naru_guest_store_client::TOKEN_AUDIENCE;
use naru_protocol::dataplane::{KeyValueGrant, PodKey, PodWarning};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use crate::{
    cluster::{ApiServers, ClusterError, ClusterResult},
    identity::PodIdentity,
    node::NodeContext,
    runtime::RuntimeResult,
    services,
    settings::AgentSettings,
    status::EventKind,
};

const RECONNECT_AFTER: Duration = Duration::from_millis(200);
/// The interval of checks whether the list of servers has changed.
const SERVERS_INTERVAL: Duration = Duration::from_secs(1);
/// The lifetime of a token. It is invalid as soon as its pod is gone.
const TOKEN_SECONDS: u32 = 24 * 3600;
/// How much earlier than the API server the runtime treats a token as expired, for clocks that differ.
const EXPIRY_MARGIN_SECONDS: u32 = 600;
const TOKEN_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_TOKENS: usize = 16;

#[derive(Clone)]
pub struct RuntimeRequests {
    node: Arc<NodeContext>,
    api_servers: Option<ApiServers>,
    /// The only server, if there is no list.
    api_address: String,
    node_address: IpAddr,
    ca_certificates: Vec<Vec<u8>>,
}

impl RuntimeRequests {
    pub fn new(settings: &AgentSettings, node: Arc<NodeContext>) -> Self {
        let (api_servers, reset) = (settings.api_servers.clone(), services::reset_of(settings));
        Self {
            node,
            api_servers,
            api_address: reset.api_address,
            node_address: settings.api_address,
            ca_certificates: reset.api_ca_certs,
        }
    }

    /// Serves the runtime, and reconnects when it restarts. Never returns.
    pub async fn run(self) {
        loop {
            let result = tokio::select! {
                result = self.record_warnings() => result,
                result = self.grant_key_value_access() => result,
            };
            tracing::trace!(?result, "the runtime's stream of requests has ended");
            sleep(RECONNECT_AFTER).await;
        }
    }

    async fn record_warnings(&self) -> RuntimeResult<()> {
        let (mut warnings, events) = (self.node.runtime.warnings().await?, &self.node.events);
        while let Some(PodWarning { pod, container, reason, message }) = warnings.try_next().await? {
            if pod.is_none() {
                events.node(&self.node.node_name, EventKind::Warning, reason, message);
                continue;
            }
            let pod = identity(pod);
            let report = self.node.workers.by_uid(&pod.uid);
            match report.and_then(|report| Some(report.pod.container(&container)?.1)) {
                Some(role) => events.container(&pod, (&container, role), EventKind::Warning, reason, message),
                None => events.pod(&pod, EventKind::Warning, reason, message),
            }
        }
        Ok(())
    }

    async fn grant_key_value_access(&self) -> RuntimeResult<()> {
        let (grants, queue) = mpsc::channel(CONCURRENT_TOKENS);
        let (grants, requests) = (&grants, self.node.runtime.key_value_requests(queue).await?);
        let served = requests.try_for_each_concurrent(CONCURRENT_TOKENS, |request| async move {
            let grant = timeout(TOKEN_TIMEOUT, self.grant(identity(request.pod)))
                .await
                .unwrap_or_else(|_| Err(ClusterError::no_response()))
                .unwrap_or_else(|error| KeyValueGrant { error: error.to_string(), ..Default::default() });
            let _ = grants.send(KeyValueGrant { id: request.id, ..grant }).await;
            Ok(())
        });
        tokio::select! {
            result = served => result,
            () = self.announce_servers(grants) => Ok(()),
        }
    }

    /// Sends the list of servers whenever it changes, since pods keep their tokens for hours. Never returns.
    async fn announce_servers(&self, grants: &mpsc::Sender<KeyValueGrant>) {
        let Some(api_servers) = &self.api_servers else { return std::future::pending().await };
        let mut sent = Vec::new();
        loop {
            let servers = api_servers.list(self.node_address);
            if servers != sent {
                sent.clone_from(&servers);
                let _ = grants.send(KeyValueGrant { servers, ..Default::default() }).await;
            }
            sleep(SERVERS_INTERVAL).await;
        }
    }

    async fn grant(&self, pod: PodIdentity) -> ClusterResult<KeyValueGrant> {
        let cluster = &self.node.cluster;
        let account = match self.node.workers.by_uid(&pod.uid) {
            Some(report) => report.pod.spec().service_account_name.clone(),
            None => cluster.pod(&pod).await?.spec.and_then(|spec| spec.service_account_name),
        };
        let account = account.as_deref().unwrap_or("default");
        Ok(KeyValueGrant {
            token: cluster.account_token(&pod, account, Some(TOKEN_AUDIENCE), TOKEN_SECONDS.into()).await?,
            valid_seconds: TOKEN_SECONDS - EXPIRY_MARGIN_SECONDS,
            servers: self
                .api_servers
                .as_ref()
                .map_or_else(|| vec![self.api_address.clone()], |servers| servers.list(self.node_address)),
            ca_certificates: self.ca_certificates.clone(),
            ..Default::default()
        })
    }
}

fn identity(pod: Option<PodKey>) -> PodIdentity {
    let PodKey { namespace, name, uid } = pod.unwrap_or_default();
    PodIdentity { namespace, name, uid }
}
