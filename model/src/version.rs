//! The version of Kubernetes that `/version` reports, and the versions of Naru itself.

use k8s_openapi::api::core::v1::Node;

/// The minor version of Kubernetes whose API is served.
pub const MINOR: &str = "37";

/// The Lease in `kube-node-lease` that all nodes share. Its holder may replace its runtime by one of another version.
pub const RUNTIME_UPGRADE_LEASE: &str = "runtime-upgrade.naru.dev";

/// How a binary was built. Unknown fields are "".
#[derive(Debug, Clone, Default)]
pub struct Build {
    /// The hash of the Git commit.
    pub commit: String,
    /// `clean` or `dirty`, or `archive` if the source was not a Git repository.
    pub tree_state: String,
    /// The build time: `2026-11-21T10:00:00Z`.
    pub date: String,
    /// The compiler's version: `rustc 1.95.0 (…)`.
    pub compiler: String,
}

/// The version string that Naru reports, such as `v1.37.0+naru0.1.0`.
pub fn git_version() -> String {
    format!("v1.{MINOR}.0+naru{}", env!("CARGO_PKG_VERSION"))
}

/// Whether the node runs a kubelet instead of Naru's agent. Only the node itself and administrators can write the version.
pub fn is_stock_kubelet(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    info.is_some_and(|info| info.kubelet_version.starts_with('v') && !info.kubelet_version.contains("naru"))
}
