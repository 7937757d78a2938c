//! Hands the messages of queues to the nodes of their handlers.
//!
//! The node's runtime makes the request, so it needs no credentials, and no node sees messages for pods that it does not run.
//! **Invariant:** a message goes only to a ready pod of its Queue's namespace. EndpointSlices never choose the pod, since
//! tenants can write them.
//!
//! Not here: when a message is due, and what its outcome means (`naru_data`).

mod agents; // Connections to nodes.
mod interruption;
mod pods; // The pods behind a target.
mod request; // The request, its token and its outcome.

use std::{collections::HashMap, convert::Infallible, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Limited};
use k8s_openapi::api::core::v1::Node;
use naru_access::auth::TokenIssuer;
use naru_application::queue::Target;
use naru_data::{Consumer, Consumers, Delivery, DeliveryOutcome, NoConsumerError};
use naru_model::{Object as _, pod::is_node_ready};
use naru_store::{Scope, Store};
use naru_tasks::Supervisor;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::{
    agents::{Agents, Sender},
    interruption::{is_pod_deleted, may_be_interruption},
    pods::{ReadyPods, TargetPods},
    request::Tokens,
};
use crate::node_client::NodeClient;

/// How long [`Consumers::choose`] waits for a ready pod.
const POD_TIMEOUT: Duration = Duration::from_secs(3);
/// The time between two requests to wake a Service. A node may learn late that the Service sleeps.
const WAKE_INTERVAL: Duration = Duration::from_millis(500);
/// The most nodes that one [`Consumers::choose`] tries.
const MAX_NODES: usize = 3;
/// How long other pods are preferred to one that was unreachable.
const AVOID_POD: Duration = Duration::from_secs(5);
/// The time that a node gets beyond a delivery's timeout, to report that it has passed.
const REPORT_TIME: Duration = Duration::from_millis(900);
/// The most bytes of a node's response.
const MAX_RESPONSE: usize = 16 << 10;

/// The handlers of all Queues, as their nodes reach them.
pub struct NodeConsumers {
    store: Store,
    agents: Agents,
    pods: TargetPods,
    tokens: Tokens,
    /// The uids of pods that were unreachable, with the time. Locked only briefly.
    unreachable_pods: Mutex<HashMap<String, Instant>>,
}

impl NodeConsumers {
    pub(crate) fn new(
        store: Store,
        nodes: NodeClient,
        issuer: Arc<TokenIssuer>,
        supervisor: Supervisor,
    ) -> Self {
        Self {
            agents: Agents::new(store.clone(), nodes, supervisor),
            store,
            pods: TargetPods::default(),
            tokens: Tokens::new(issuer),
            unreachable_pods: Mutex::default(),
        }
    }

    /// Returns only a pod whose node has just responded, so that a lost node costs no message an attempt.
    async fn choose_reachable(&self, namespace: &str, target: &Target) -> Result<Consumer, String> {
        let mut pods = self.pods.find(&self.store.snapshot(), namespace, target)?;
        if pods.is_empty() {
            let waited = timeout(POD_TIMEOUT, async {
                tokio::select! {
                    found = self.wait_for_pods(namespace, target) => found,
                    never = self.keep_waking(namespace, target) => match never {},
                }
            });
            pods =
                waited.await.map_err(|_| format!("the Service {:?} has no ready pod", target.service))??;
        }
        let (mut tried, mut error) = (Vec::<String>::new(), String::new());
        while tried.len() < MAX_NODES {
            let is_untried = |pod: &Consumer| !tried.contains(&pod.node);
            let preferred = pods.next(|pod| is_untried(pod) && !self.is_avoided(pod));
            let Some(pod) = preferred.or_else(|| pods.next(is_untried)) else { break };
            match self.agents.connect(&pod.node).await {
                Ok(_) => return Ok(pod),
                Err(reason) => error = reason,
            }
            tried.push(pod.node);
        }
        Err(error)
    }

    fn is_avoided(&self, pod: &Consumer) -> bool {
        let failed_at = self.unreachable_pods.lock().get(&pod.pod_uid).copied();
        failed_at.is_some_and(|time| time.elapsed() < AVOID_POD) || self.agents.is_avoided(&pod.node)
    }

    async fn wait_for_pods(&self, namespace: &str, target: &Target) -> Result<Arc<ReadyPods>, String> {
        loop {
            let revision = {
                let view = self.store.snapshot();
                let pods = self.pods.find(&view, namespace, target)?;
                if !pods.is_empty() {
                    return Ok(pods);
                }
                view.revision()
            };
            if let Ok(mut watch) = self.store.watch(Scope::namespace("pods", namespace), revision) {
                let _ = watch.next().await;
            }
            // The pods of a large namespace can change faster than they are scanned.
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Wakes a sleeping Service through any node, as a connection does. The controllers may run on another member.
    async fn keep_waking(&self, namespace: &str, target: &Target) -> Infallible {
        loop {
            let port = pods::port_to_wake(&self.store.snapshot(), namespace, target);
            if let Some(port) = port
                && let Some(node) = self.any_node()
                && let Ok(mut sender) = self.agents.connect(&node).await
                && let Ok(request) = request::wake(namespace, &target.service, port)
            {
                let _ = timeout(WAKE_INTERVAL, sender.send_request(request)).await; // The next round tries again.
            }
            sleep(WAKE_INTERVAL).await;
        }
    }

    /// A ready node, preferably one that has not failed lately.
    fn any_node(&self) -> Option<String> {
        let nodes = self.store.snapshot().list::<Node>(&Scope::all("nodes"));
        let ready = nodes.iter().filter(|node| is_node_ready(node)).map(|node| node.name());
        ready.min_by_key(|node| (self.agents.is_avoided(node), rand::random::<u32>())).map(str::to_owned)
    }

    async fn send(&self, consumer: &Consumer, delivery: &Delivery) -> DeliveryOutcome {
        let (node, deadline) = (&consumer.node, Instant::now() + delivery.timeout);
        let sender = match timeout_at(deadline, self.agents.connect(node)).await {
            Ok(Ok(sender)) => sender,
            Ok(Err(reason)) => return DeliveryOutcome::Unreachable(reason),
            Err(_) => return DeliveryOutcome::Unreachable(format!("node {node} does not respond")),
        };
        let remaining = deadline.saturating_duration_since(Instant::now());
        let exchange = self.exchange(sender, consumer, delivery, remaining);
        let outcome = timeout_at(deadline + REPORT_TIME, exchange).await;
        outcome.unwrap_or_else(|_| request::timed_out(delivery.timeout))
    }

    async fn exchange(
        &self,
        mut sender: Sender,
        consumer: &Consumer,
        delivery: &Delivery,
        remaining: Duration,
    ) -> DeliveryOutcome {
        let (node, token) = (&consumer.node, self.tokens.get(&delivery.namespace, &delivery.queue));
        let request = match request::deliver(consumer, delivery, &token, remaining) {
            Ok(request) => request,
            // No later attempt would fare better, so this one must count.
            Err(error) => return DeliveryOutcome::Failed(format!("the request is invalid: {error}")),
        };
        let lost = |error: String| {
            self.agents.avoid(node);
            DeliveryOutcome::Failed(format!("the connection to node {node} was lost: {error}"))
        };
        let response = match sender.try_send_request(request).await {
            Ok(response) => response,
            Err(error) if error.message().is_some() => {
                return DeliveryOutcome::Unreachable(format!("the connection to node {node} has closed"));
            }
            Err(error) => return lost(error.into_error().to_string()),
        };
        let status = response.status();
        if !status.is_success() {
            return DeliveryOutcome::Unreachable(format!("node {node} refused the delivery with {status}"));
        }
        match Limited::new(response.into_body(), MAX_RESPONSE).collect().await {
            Ok(body) => request::outcome(&body.to_bytes(), consumer, delivery.timeout),
            Err(error) => lost(error.to_string()),
        }
    }
}

impl Consumers for NodeConsumers {
    fn choose<'a>(
        &'a self,
        namespace: &'a str,
        target: &'a Target,
    ) -> BoxFuture<'a, Result<Consumer, NoConsumerError>> {
        Box::pin(async move { self.choose_reachable(namespace, target).await.map_err(NoConsumerError) })
    }

    fn deliver<'a>(&'a self, consumer: &'a Consumer, delivery: Delivery) -> BoxFuture<'a, DeliveryOutcome> {
        Box::pin(async move {
            let began = Instant::now();
            let outcome = self.send(consumer, &delivery).await;
            if may_be_interruption(&outcome)
                && began.elapsed() < delivery.timeout
                && is_pod_deleted(&self.store.snapshot(), &delivery.namespace, consumer)
            {
                return DeliveryOutcome::Unreachable(format!(
                    "pod {} was stopped during a delivery",
                    consumer.pod
                ));
            }
            if matches!(outcome, DeliveryOutcome::Unreachable(_)) {
                let mut pods = self.unreachable_pods.lock();
                pods.retain(|_, time| time.elapsed() < AVOID_POD);
                pods.insert(consumer.pod_uid.clone(), Instant::now());
            }
            outcome
        })
    }
}
