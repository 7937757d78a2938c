//! Calls third-party network plugins through the Container Network Interface (CNI), versions 0.3 to 1.1 of its
//! specification.
//!
//! A directory has the configuration ([`Plugins::network`]): a list of plugins, which are programs that take and return
//! JSON. An [`Attachment`] is one pod's connection. It is made by [`Plugins::add`] and has to be kept until
//! [`Plugins::remove`], because the plugins must then get the same input as before, whatever the configuration says by
//! that time.
//!
//! The name servers in a result are only forwarded to later plugins: in Kubernetes, a pod's `dnsPolicy` decides. Not
//! here: network namespaces, and what pods are.
//!
//! Specification: <https://github.com/containernetworking/cni/blob/main/SPEC.md>

mod attachment; // One pod's connection.
mod config; // The network's list of plugins.
mod plugins; // Calls the plugins.

use std::{io, path::PathBuf};

pub use attachment::Attachment;
pub use config::NetworkConfig;
pub use plugins::Plugins;

/// Why a CNI operation failed.
#[derive(Debug, thiserror::Error)]
pub enum CniError {
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    /// The configuration cannot be used.
    #[error("the network configuration {path}: {reason}")]
    Config { path: PathBuf, reason: String },
    #[error("there is no network configuration in {0}")]
    NoConfig(PathBuf),
    #[error("the network plugin \"{plugin}\" is not installed in {dirs}")]
    NotInstalled { plugin: String, dirs: String },
    /// A plugin failed. The reason is its own message, if it gave one.
    #[error("the network plugin \"{plugin}\" failed: {reason}")]
    Failed { plugin: String, reason: String },
}
