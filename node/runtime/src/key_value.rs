//! Pods' credentials for the cluster's key-value store, which the runtime requests from the agent.
//!
//! Credentials are fetched when a container is created, and renewed long before they expire, also while it is idle. So a call to
//! the store needs neither the agent nor its API server.

use std::{
    collections::HashMap,
    pin::pin,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures::{Stream, StreamExt as _};
use k8s_cri::v1::PodSandboxMetadata;
use naru_protocol::dataplane::{KeyValueGrant, KeyValueRequest, PodKey};
use naru_tasks::BackoffSchedule;
use naru_wasm_settings::{KeyValueAccess, Secret};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

/// The number of requests that wait for the agent, and the number that the agent works on.
const MAX_REQUESTS: usize = 64;
const AGENT_TIMEOUT: Duration = Duration::from_secs(8);
/// The age from which credentials are renewed in the background when they are used. They are only used to connect, and
/// a pod that connects again may have been denied.
const RENEW_AFTER: Duration = Duration::from_secs(10);
/// The age at which credentials are renewed without being used: a quarter of their lifetime.
const REFRESH_AFTER: Duration = Duration::from_hours(6);
const REFRESH_BACKOFF: BackoffSchedule = BackoffSchedule::new(Duration::from_secs(1), Duration::from_mins(1));

type QueuedRequest = (PodKey, oneshot::Sender<KeyValueGrant>);

/// Passes the requests of all pods to the agent. Clones share one queue.
#[derive(Clone)]
pub struct KeyValueBroker {
    sender: mpsc::Sender<QueuedRequest>,
    queue: Arc<tokio::sync::Mutex<mpsc::Receiver<QueuedRequest>>>,
    /// The servers that the agent has named last. Locked for single statements.
    servers: Arc<Mutex<Vec<String>>>,
    /// Whether another kubelet runs the pods, which then get no servers.
    has_no_agent: bool,
}

/// The cached credentials of one pod.
#[derive(Clone, Default)]
pub struct CachedCredentials(Arc<Mutex<Option<Box<Credentials>>>>);

struct Credentials {
    access: KeyValueAccess,
    renew_at: Instant,
    /// By the wall clock, which goes on while the host is suspended.
    expires_at: SystemTime,
}

impl Default for KeyValueBroker {
    fn default() -> Self {
        let (sender, queue) = mpsc::channel(MAX_REQUESTS);
        Self { sender, queue: Arc::new(queue.into()), servers: Arc::default(), has_no_agent: false }
    }
}

impl KeyValueBroker {
    pub fn new(has_no_agent: bool) -> Self {
        Self { has_no_agent, ..Self::default() }
    }

    /// Returns the pod's credentials. Waits for the agent only if `cached` has no valid ones.
    pub async fn access(
        &self,
        pod: &PodSandboxMetadata,
        cached: &CachedCredentials,
    ) -> Result<KeyValueAccess, String> {
        let (renewal, now) = (self.clone().renew(pod.clone(), cached.clone()), Instant::now());
        if let Some(valid) =
            cached.0.lock().as_mut().filter(|credentials| SystemTime::now() < credentials.expires_at)
        {
            if valid.renew_at <= now {
                valid.renew_at = now + RENEW_AFTER;
                tokio::spawn(renewal);
            }
            return Ok(KeyValueAccess { servers: self.servers.lock().clone(), ..valid.access.clone() });
        }
        renewal.await
    }

    /// Keeps valid credentials in `cached` until the returned task is dropped.
    pub fn keep_fresh(&self, pod: PodSandboxMetadata, cached: CachedCredentials) -> AbortOnDropHandle<()> {
        let broker = self.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            let mut failures = 0;
            loop {
                // Boxed, because thousands of idle pods have this task.
                let renewed = Box::pin(broker.clone().renew(pod.clone(), cached.clone())).await.is_ok();
                failures = if renewed { 0 } else { failures + 1 };
                sleep(if renewed { REFRESH_AFTER } else { REFRESH_BACKOFF.after_failures(failures) }).await;
            }
        }))
    }

    async fn renew(
        self,
        pod: PodSandboxMetadata,
        cached: CachedCredentials,
    ) -> Result<KeyValueAccess, String> {
        if self.has_no_agent {
            return Ok(KeyValueAccess {
                servers: Vec::new(),
                ca_certificates: Vec::new(),
                token: Secret::new(""),
            });
        }
        let PodSandboxMetadata { namespace, name, uid, .. } = pod;
        let (now, (reply, grant)) = (Instant::now(), oneshot::channel());
        let grant = timeout(AGENT_TIMEOUT, async {
            self.sender.send((PodKey { namespace, name, uid }, reply)).await.ok()?;
            grant.await.ok()
        });
        let grant =
            grant.await.ok().flatten().ok_or("the pod has no token: no Naru agent responds on this node")?;
        let KeyValueGrant { error, servers, ca_certificates, token, valid_seconds, .. } = grant;
        if !error.is_empty() {
            return Err(format!("the pod has no token: {error}"));
        }
        let access = KeyValueAccess { servers, ca_certificates, token: Secret::new(token) };
        let (renew_at, expires_at) =
            (now + RENEW_AFTER, SystemTime::now() + Duration::from_secs(valid_seconds.into()));
        *cached.0.lock() = Some(Box::new(Credentials { access: access.clone(), renew_at, expires_at }));
        Ok(access)
    }

    /// Sends requests to an agent, until its stream of `grants` ends.
    pub async fn serve(
        self,
        requests: mpsc::Sender<KeyValueRequest>,
        grants: impl Stream<Item = Result<KeyValueGrant, Status>>,
    ) {
        let (mut grants, mut in_flight, mut id) = (pin!(grants), HashMap::new(), 0);
        loop {
            let queued =
                async { Some((requests.reserve().await.ok()?, self.queue.lock().await.recv().await?)) };
            tokio::select! {
                queued = queued, if in_flight.len() < MAX_REQUESTS => {
                    let Some((slot, (pod, reply))) = queued else { return };
                    if !reply.is_closed() {
                        id += 1;
                        in_flight.insert(id, reply);
                        slot.send(KeyValueRequest { id, pod: Some(pod) });
                    }
                }
                grant = grants.next() => {
                    let Some(Ok(grant)) = grant else { return };
                    if !grant.servers.is_empty() {
                        self.servers.lock().clone_from(&grant.servers);
                    }
                    if let Some(reply) = in_flight.remove(&grant.id) {
                        let _ = reply.send(grant);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;

    /// An agent that responds to one request, and exits.
    async fn agent(broker: &KeyValueBroker, grant: KeyValueGrant) {
        let (sender, requests) = mpsc::channel::<KeyValueRequest>(1);
        let grants =
            ReceiverStream::new(requests).map(|request| KeyValueGrant { id: request.id, ..grant.clone() });
        broker.clone().serve(sender, grants.map(Ok).take(1)).await;
    }

    #[tokio::test]
    async fn credentials_outlive_the_agent_until_they_expire() {
        let (broker, cached) = (KeyValueBroker::default(), CachedCredentials::default());
        let pod = PodSandboxMetadata::default();
        let token = async || broker.access(&pod, &cached).await.map(|access| access.token);
        let denial = KeyValueGrant { error: "no such pod".into(), ..Default::default() };
        assert!(tokio::join!(token(), agent(&broker, denial)).0.unwrap_err().contains("no such pod"));
        for (text, valid_seconds) in [("expired", 0), ("valid", 3600)] {
            let grant = KeyValueGrant { token: text.into(), valid_seconds, ..Default::default() };
            assert_eq!(tokio::join!(token(), agent(&broker, grant)).0, Ok(Secret::new(text)));
        }
        assert_eq!(token().await, Ok(Secret::new("valid")));
    }

    #[tokio::test]
    async fn pods_of_another_kubelet_get_no_servers() {
        let (pod, cached) = Default::default();
        assert!(KeyValueBroker::new(true).access(&pod, &cached).await.unwrap().servers.is_empty());
    }

    #[tokio::test]
    async fn the_first_use_needs_no_agent_and_has_the_latest_servers() {
        let (broker, cached) = (KeyValueBroker::default(), CachedCredentials::default());
        let _refresh = broker.keep_fresh(PodSandboxMetadata::default(), cached.clone());
        let with_server = |name: &str| KeyValueGrant { servers: vec![name.into()], ..Default::default() };
        agent(&broker, KeyValueGrant { valid_seconds: 3600, ..with_server("old") }).await;
        while cached.0.lock().is_none() {
            tokio::task::yield_now().await;
        }
        let (sender, _requests) = mpsc::channel(1);
        broker.clone().serve(sender, futures::stream::iter([Ok(with_server("new"))])).await;
        assert_eq!(broker.access(&PodSandboxMetadata::default(), &cached).await.unwrap().servers, ["new"]);
    }
}
