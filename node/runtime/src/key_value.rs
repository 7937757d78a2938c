//! Pods' credentials for the cluster's key-value store, which the runtime requests from the agent on first use.
//!
//! Credentials are kept until they expire, so that a pod can reconnect while no agent runs.

use std::{collections::HashMap, pin::pin, sync::Arc, time::Duration};

use futures::{Stream, StreamExt as _};
use k8s_cri::v1::PodSandboxMetadata;
use naru_protocol::dataplane::{KeyValueGrant, KeyValueRequest, PodKey};
use naru_wasm_settings::{KeyValueAccess, Secret};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout},
};
use tonic::Status;

/// The number of requests that wait for the agent, and the number that the agent works on.
const MAX_REQUESTS: usize = 64;
const AGENT_TIMEOUT: Duration = Duration::from_secs(8);
/// The age from which credentials are renewed in the background when they are used. They are only used to connect, and
/// a pod that connects again may need another list of servers.
const RENEW_AFTER: Duration = Duration::from_secs(10);

type QueuedRequest = (PodKey, oneshot::Sender<KeyValueGrant>);

/// Passes the requests of all pods to the agent. Clones share one queue.
#[derive(Clone)]
pub struct KeyValueBroker {
    sender: mpsc::Sender<QueuedRequest>,
    queue: Arc<tokio::sync::Mutex<mpsc::Receiver<QueuedRequest>>>,
}

/// The cached credentials of one pod. Empty until their first use.
#[derive(Clone, Default)]
pub struct CachedCredentials(Arc<Mutex<Option<Box<Credentials>>>>);

struct Credentials {
    access: KeyValueAccess,
    renew_at: Instant,
    expires_at: Instant,
}

impl Default for KeyValueBroker {
    fn default() -> Self {
        let (sender, queue) = mpsc::channel(MAX_REQUESTS);
        Self { sender, queue: Arc::new(queue.into()) }
    }
}

impl KeyValueBroker {
    /// Returns the pod's credentials. Waits for the agent only if `cached` has no valid ones.
    pub async fn access(
        &self,
        pod: &PodSandboxMetadata,
        cached: &CachedCredentials,
    ) -> Result<KeyValueAccess, String> {
        let (renewal, now) = (self.clone().renew(pod.clone(), cached.clone()), Instant::now());
        if let Some(valid) = cached.0.lock().as_mut().filter(|credentials| now < credentials.expires_at) {
            if valid.renew_at <= now {
                valid.renew_at = now + RENEW_AFTER;
                tokio::spawn(renewal);
            }
            return Ok(valid.access.clone());
        }
        renewal.await
    }

    async fn renew(
        self,
        pod: PodSandboxMetadata,
        cached: CachedCredentials,
    ) -> Result<KeyValueAccess, String> {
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
        let (renew_at, expires_at) = (now + RENEW_AFTER, now + Duration::from_secs(valid_seconds.into()));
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
        let refusal = KeyValueGrant { error: "no such pod".into(), ..Default::default() };
        assert!(tokio::join!(token(), agent(&broker, refusal)).0.unwrap_err().contains("no such pod"));
        for (text, valid_seconds) in [("expired", 0), ("valid", 3600)] {
            let grant = KeyValueGrant { token: text.into(), valid_seconds, ..Default::default() };
            assert_eq!(tokio::join!(token(), agent(&broker, grant)).0, Ok(Secret::new(text)));
        }
        assert_eq!(token().await, Ok(Secret::new("valid")));
    }
}
