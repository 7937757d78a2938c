//! Speaks the Container Storage Interface (CSI), version 1: the protocol between a cluster and its storage drivers.
//!
//! A driver serves gRPC on a Unix socket. [`Client`] calls it, with a deadline for each call; [`Driver`] has its name and
//! capabilities; [`registration`] finds the drivers of a node, as the kubelet does.
//!
//! **Invariant:** a driver's responses are validated before use, and its messages are truncated to fit an event.
//! **Deliberately absent:** Kubernetes objects, and decisions about volumes.
//!
//! Specification: <https://github.com/container-storage-interface/spec/blob/master/spec.md>

mod call; // One request with its deadline, and its failure.
mod capability; // How a volume may be used.
mod driver; // A driver's name and capabilities.
pub mod registration;

pub use call::{Call, CallError, Client, controller_method};
pub use capability::capability;
pub use driver::{ControllerRpc, Driver, NodeRpc};
pub use tonic::Code;

/// The generated messages of `proto/csi.proto`.
#[allow(clippy::pedantic, reason = "generated code")]
pub mod v1 {
    tonic::include_proto!("csi.v1");
}

/// The generated messages of `proto/registration.proto`.
#[allow(clippy::pedantic, reason = "generated code")]
pub mod plugin {
    tonic::include_proto!("pluginregistration");
}
