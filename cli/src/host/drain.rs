//! Moves a node's pods to other nodes.
//!
//! Pods are evicted, so PodDisruptionBudgets hold. A Deployment without a ready pod elsewhere is restarted instead, because its
//! rollout starts a new pod before it stops the old one. Jobs may finish.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{Node, Pod},
};
use kube::{
    Api, Client,
    api::{EvictParams, ListParams, Patch, PatchParams},
};
use naru_application::KUBECTL_RESTARTED_AT;
use naru_model::{
    Object as _, condition,
    owner::controller_of,
    pod::{is_active, is_ready, is_terminal, node_name},
};
use serde_json::json;

use super::listing::is_lost;
use crate::output;

/// The time without a pod leaving the node, after which a drain fails.
const PROGRESS_TIMEOUT: Duration = Duration::from_mins(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The controller of a pod. A Deployment stands for its ReplicaSets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Workload {
    namespace: String,
    kind: String,
    name: String,
}

impl Workload {
    fn of(pod: &Pod) -> Option<Self> {
        let owner = controller_of(&pod.metadata)?;
        let hash = pod.metadata.labels.as_ref().and_then(|labels| labels.get("pod-template-hash"));
        let deployment = hash.and_then(|hash| owner.name.strip_suffix(hash.as_str())?.strip_suffix('-'));
        Some(Self {
            namespace: pod.namespace().into(),
            kind: deployment.map_or(owner.kind.as_str(), |_| "Deployment").into(),
            name: deployment.unwrap_or(&owner.name).into(),
        })
    }
}

struct Drain<'a> {
    client: &'a Client,
    node: &'a str,
    /// The workloads that had a ready pod on the node, and so must get one elsewhere.
    serving: BTreeSet<Workload>,
    restarted: BTreeSet<Workload>,
}

/// Returns when the cordoned node's pods have moved, or the node is lost.
pub async fn run(client: &Client, node: &str) -> anyhow::Result<()> {
    let mut drain = Drain { client, node, serving: BTreeSet::new(), restarted: BTreeSet::new() };
    let (mut reported, mut fewest, mut progress_at) = (BTreeSet::new(), usize::MAX, Instant::now());
    while !is_lost(&Api::<Node>::all(client.clone()).get(node).await?) {
        let awaited = drain.step().await?;
        let Some(first) = awaited.first() else { break };
        if awaited.len() < fewest {
            (fewest, progress_at) = (awaited.len(), Instant::now());
        }
        ensure!(progress_at.elapsed() < PROGRESS_TIMEOUT, "timed out waiting for {first}");
        if reported.insert(first.clone()) {
            eprintln!("naru: waiting for {}", output::printable(first, &[]));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

pub async fn pods_on(client: &Client, node: &str) -> anyhow::Result<Vec<Pod>> {
    let params = ListParams::default().fields(&format!("spec.nodeName={node}"));
    Ok(Api::<Pod>::all(client.clone()).list(&params).await.context("cannot list the pods")?.items)
}

/// Whether the pod is a DaemonSet's or a static one, which stops with its node.
pub fn belongs_to_node(pod: &Pod) -> bool {
    controller_of(&pod.metadata).is_some_and(|owner| matches!(owner.kind.as_str(), "DaemonSet" | "Node"))
}

impl Drain<'_> {
    /// Moves the pods that may move now. Returns descriptions of the events that the drain waits for.
    async fn step(&mut self) -> anyhow::Result<Vec<String>> {
        let pods = Api::<Pod>::all(self.client.clone()).list(&ListParams::default()).await?.items;
        let movable = pods.iter().filter(|pod| !is_terminal(pod) && !belongs_to_node(pod));
        let (here, mut elsewhere): (Vec<_>, Vec<_>) =
            movable.partition(|pod| node_name(pod) == Some(self.node));
        elsewhere.retain(|pod| is_active(pod));
        let covered: BTreeSet<_> =
            elsewhere.iter().copied().filter(|pod| is_ready(pod)).filter_map(Workload::of).collect();
        let is_awaited = |pod: &&Pod| {
            Workload::of(pod)
                .is_some_and(|workload| self.serving.contains(&workload) && !covered.contains(&workload))
        };
        let mut awaited: Vec<_> = elsewhere.into_iter().filter(is_awaited).map(describe_start).collect();
        for pod in here {
            let name = format!("the pod {}/{}", pod.namespace(), pod.name());
            let event = self.move_pod(pod, &covered).await.with_context(|| format!("cannot move {name}"))?;
            awaited.push(format!("{name} {event}"));
        }
        Ok(awaited)
    }

    /// `covered` are the workloads with a ready pod on another node.
    async fn move_pod(&mut self, pod: &Pod, covered: &BTreeSet<Workload>) -> anyhow::Result<&'static str> {
        if !is_active(pod) {
            return Ok("to stop");
        }
        let Some(workload) = Workload::of(pod).filter(|workload| workload.kind != "Job") else {
            return Ok("to finish");
        };
        let is_last = is_ready(pod) && !covered.contains(&workload);
        if is_ready(pod) {
            self.serving.insert(workload.clone());
        }
        if self.restarted.contains(&workload) || (is_last && self.restart(&workload).await?) {
            return Ok("to be replaced");
        }
        let pods = Api::<Pod>::namespaced(self.client.clone(), pod.namespace());
        match pods.evict(pod.name(), &EvictParams::default()).await {
            Err(kube::Error::Api(status)) if status.code == 429 => {
                return Ok("to be released by its PodDisruptionBudget");
            }
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => (),
            Err(error) => return Err(error.into()),
            Ok(_) if is_last => {
                let Workload { namespace, kind, name } = workload;
                let subject = output::printable(&format!("{kind} {namespace}/{name}"), &[]);
                eprintln!("naru: warning: the {subject} is down until its pod has started on another node");
            }
            Ok(_) => (),
        }
        Ok("to stop")
    }

    /// Starts a rolling restart. Returns false if the workload has none.
    async fn restart(&mut self, workload: &Workload) -> anyhow::Result<bool> {
        let deployments = Api::<Deployment>::namespaced(self.client.clone(), &workload.namespace);
        let can_roll = |deployment: Deployment| {
            let strategy = deployment.spec.strategy.and_then(|strategy| strategy.type_);
            strategy.as_deref() != Some("Recreate") && deployment.spec.paused != Some(true)
        };
        if workload.kind != "Deployment" || !deployments.get_opt(&workload.name).await?.is_some_and(can_roll)
        {
            return Ok(false);
        }
        let metadata = json!({ "annotations": { KUBECTL_RESTARTED_AT: Timestamp::now().to_string() } });
        let patch = Patch::Merge(json!({ "spec": { "template": { "metadata": metadata } } }));
        deployments.patch(&workload.name, &PatchParams::default(), &patch).await?;
        self.restarted.insert(workload.clone());
        Ok(true)
    }
}

fn describe_start(pod: &Pod) -> String {
    let scheduled =
        condition::find(pod.status.as_ref().and_then(|status| status.conditions.as_ref()), "PodScheduled");
    let reason =
        scheduled.and_then(|scheduled| scheduled.message.as_ref()).map(|message| format!(": {message}"));
    format!("the pod {}/{} to become ready{}", pod.namespace(), pod.name(), reason.unwrap_or_default())
}
