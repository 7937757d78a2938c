//! Keeps `naru node` out of a Kubernetes cluster that is not Naru.
//!
//! A node gives its pods addresses of the ranges that Naru's control plane assigns. In another cluster it would be Ready, and
//! attract pods that cannot listen on their addresses.

use std::{error::Error, fmt};

use naru_access::auth::pki::CA_COMMON_NAME;
use naru_client::cluster;

/// The error for a node whose credentials are those of another Kubernetes.
#[derive(Debug)]
pub struct NotNaru {
    url: http::Uri,
    version: String,
}

impl fmt::Display for NotNaru {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "the cluster at {} is not Naru but Kubernetes {}, where the pods of `naru node` would not serve; to run \
             WebAssembly there, give a kubelet `naru runtime` as its container runtime",
            self.url.to_string().trim_end_matches('/'),
            self.version
        )
    }
}

impl Error for NotNaru {}

/// Returns the refusal if the cluster of `config` is not Naru. It sends no request to a cluster with Naru's own CA.
///
/// # Errors
/// The server does not report its version, so the cluster may still be Naru.
pub async fn find_other(config: &kube::Config, client: &kube::Client) -> kube::Result<Option<NotNaru>> {
    if cluster::has_ca(config, CA_COMMON_NAME) {
        return Ok(None);
    }
    // Naru may be behind a load balancer with another certificate.
    let version = client.apiserver_version().await?.git_version;
    Ok((!version.contains("naru")).then(|| NotNaru { url: config.cluster_url.clone(), version }))
}
