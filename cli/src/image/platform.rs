//! Finds out whether a Linux image can run, and for which processor it is to be built.

use std::{collections::BTreeSet, net::IpAddr};

use k8s_openapi::api::core::v1::{Node, Service};
use kube::{Api, api::ListParams};

use crate::cluster::Cluster;

const LABEL: &str = "kubernetes.io/arch";

/// Whether the cluster is known to have the network mode `loopback`. Otherwise a pod reports that Linux is missing.
pub async fn is_wasm_only(cluster: &Cluster) -> bool {
    let service = Api::<Service>::namespaced(cluster.client.clone(), "default").get("kubernetes").await;
    let address = service.ok().and_then(|service| service.spec?.cluster_ip?.parse::<IpAddr>().ok());
    address.is_some_and(|address| address.is_loopback())
}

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
