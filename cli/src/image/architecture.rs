//! Finds the processor architecture that a Linux image is to be built for.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Node;
use kube::{Api, api::ListParams};

use crate::cluster::Cluster;

const LABEL: &str = "kubernetes.io/arch";

/// The architecture of the nodes, as images name it. Where they differ, this host's is preferred, with a warning on stderr.
pub async fn node_architecture(cluster: &Cluster) -> Option<String> {
    let nodes = Api::<Node>::all(cluster.client.clone()).list_metadata(&ListParams::default()).await;
    let nodes = nodes.map(|list| list.items).unwrap_or_default();
    let all: BTreeSet<_> = nodes.into_iter().filter_map(|node| node.metadata.labels?.remove(LABEL)).collect();
    let Some(chosen) = all.get(&naru_oci_fallback::host_architecture()).or(all.first()) else {
        // A tenant may not list nodes. They are usually like the server, whose platform is such as `linux/amd64`.
        let version = cluster.client.apiserver_version().await.ok()?;
        return version.platform.split('/').nth(1).map(str::to_owned);
    };
    if all.len() > 1 {
        eprintln!(
            "naru: warning: the image is for {chosen}, and some nodes are not: keep it off those with \
             `pod-template-patch.spec.nodeSelector.\"{LABEL}\" = \"{chosen}\"` in naru.toml"
        );
    }
    Some(chosen.clone())
}
