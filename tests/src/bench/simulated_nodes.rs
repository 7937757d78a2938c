//! Nodes that exist only in the API. Each renews its Lease, watches its pods, and reports them as ready.
//!
//! Real nodes also watch all Services, EndpointSlices and Nodes, and write events. That load is missing.

use std::{
    net::Ipv4Addr,
    pin::pin,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use futures::StreamExt as _;
use k8s_openapi::{
    api::{
        coordination::v1::Lease,
        core::v1::{Node, Pod},
    },
    apimachinery::pkg::apis::meta::v1::{MicroTime, Time},
    jiff::Timestamp,
};
use kube::{
    Api, Client, ResourceExt as _,
    api::{DeleteParams, Patch, PatchParams},
    runtime::{WatchStreamExt as _, watcher},
};
use serde_json::json;
use tokio::{task::JoinSet, time::sleep};

use super::create_with_retries;

const LEASE_NAMESPACE: &str = "kube-node-lease";
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The address of the next pod. Nothing connects to it, so it need not be in its node's range.
static NEXT_ADDRESS: AtomicU32 = AtomicU32::new(Ipv4Addr::new(172, 16, 0, 1).to_bits());

/// A growing set of nodes. They fall silent when this is dropped.
pub struct SimulatedNodes {
    client: Client,
    count: usize,
    tasks: JoinSet<()>,
}

impl SimulatedNodes {
    pub fn new(client: Client) -> Self {
        Self { client, count: 0, tasks: JoinSet::new() }
    }

    /// Adds nodes until there are `count`.
    pub async fn grow_to(&mut self, count: usize) {
        while self.count < count {
            let name = format!("node{}", self.count);
            register(&self.client, &name).await;
            self.tasks.spawn(renew_lease(self.client.clone(), name.clone()));
            self.tasks.spawn(run_pods(self.client.clone(), name));
            self.count += 1;
        }
    }
}

async fn register(client: &Client, name: &str) {
    let resources = json!({ "cpu": "8", "memory": "32Gi", "pods": "254" });
    let ready = json!({ "type": "Ready", "status": "True", "lastHeartbeatTime": Time(Timestamp::now()) });
    let node = json!({
        "metadata": { "name": name, "labels": { "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64" } },
        "status": { "capacity": resources, "allocatable": resources, "conditions": [ready] },
    });
    let node: Node = serde_json::from_value(node).expect("a Node");
    create_with_retries(&Api::<Node>::all(client.clone()), &node).await;
    let lease = json!({ "metadata": { "name": name }, "spec": { "holderIdentity": name } });
    let lease: Lease = serde_json::from_value(lease).expect("a Lease");
    let leases = Api::<Lease>::namespaced(client.clone(), LEASE_NAMESPACE);
    create_with_retries(&leases, &lease).await;
}

async fn renew_lease(client: Client, name: String) {
    let leases = Api::<Lease>::namespaced(client, LEASE_NAMESPACE);
    loop {
        let patch = Patch::Merge(json!({ "spec": { "renewTime": MicroTime(Timestamp::now()) } }));
        let is_renewed = leases.patch(&name, &PatchParams::default(), &patch).await.is_ok();
        sleep(if is_renewed { RENEW_INTERVAL } else { RETRY_DELAY }).await;
    }
}

async fn run_pods(client: Client, name: String) {
    let config = watcher::Config::default().fields(&format!("spec.nodeName={name}"));
    let mut events =
        pin!(watcher(Api::<Pod>::all(client.clone()), config).default_backoff().applied_objects());
    while let Some(event) = events.next().await {
        let Ok(pod) = event else { continue };
        while sync_pod(&client, &pod).await.is_err_and(|error| is_transient(&error)) {
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Reports a new pod as ready, and removes one that is being deleted.
async fn sync_pod(client: &Client, pod: &Pod) -> kube::Result<()> {
    let pods = Api::<Pod>::namespaced(client.clone(), &pod.namespace().unwrap_or_default());
    if pod.metadata.deletion_timestamp.is_some() {
        pods.delete(&pod.name_any(), &DeleteParams::default().grace_period(0)).await?;
    } else if pod.status.as_ref().is_none_or(|status| status.pod_ip.is_none()) {
        let address = Ipv4Addr::from_bits(NEXT_ADDRESS.fetch_add(1, Relaxed)).to_string();
        let ready =
            json!({ "type": "Ready", "status": "True", "lastTransitionTime": Time(Timestamp::now()) });
        let status = json!({ "phase": "Running", "podIP": address, "podIPs": [{ "ip": address }], "conditions": [ready] });
        pods.patch_status(
            &pod.name_any(),
            &PatchParams::default(),
            &Patch::Merge(json!({ "status": status })),
        )
        .await?;
    }
    Ok(())
}

fn is_transient(error: &kube::Error) -> bool {
    !matches!(error, kube::Error::Api(status) if matches!(status.code, 404 | 422))
}
