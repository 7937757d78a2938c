//! A Deployment of the sample `hello`, whose scaling benchmarks measure.

use k8s_openapi::api::apps::v1::Deployment;
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use serde_json::json;

use crate::Cluster;

/// The Deployment `web`. Its pods have the label `app=web`, and need the image `hello:v1`.
pub struct Rollout(Api<Deployment>);

impl Rollout {
    /// Runs one pod and deletes it, so that the image is pulled and compiled, as on a node that has been up for a while.
    pub fn warm_up(cluster: &Cluster) {
        let kubectl = cluster.kubectl();
        kubectl.run(&["create", "deployment", "warm", "--image=hello:v1", "--port=8080"]).ok();
        kubectl.run(&["rollout", "status", "deployment/warm", "--timeout=60s"]).ok();
        kubectl.run(&["delete", "deployment", "warm", "--cascade=foreground"]).ok();
    }

    /// Creates the Deployment without pods.
    pub async fn create(cluster: &Cluster) -> Self {
        let kubectl = cluster.kubectl();
        kubectl.run(&["create", "deployment", "web", "--image=hello:v1", "--port=8080", "--replicas=0"]).ok();
        Self(Api::default_namespaced(cluster.client().await))
    }

    /// Sets the number of replicas, and does not wait for them.
    pub async fn scale(&self, pods: usize) {
        let patch = Patch::Merge(json!({ "spec": { "replicas": pods } }));
        self.0.patch("web", &PatchParams::default(), &patch).await.expect("a patch");
    }

    /// The number of Ready pods, according to the Deployment's status.
    pub async fn ready_pods(&self) -> usize {
        let status = self.0.get("web").await.expect("the Deployment").status;
        status.and_then(|status| status.ready_replicas).unwrap_or_default() as usize
    }
}
