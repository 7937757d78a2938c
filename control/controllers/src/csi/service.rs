//! Finds the node that calls a driver's controller service.
//!
//! Nodes report their own drivers, so a compromised node may claim to have any driver. Secrets are therefore only sent
//! to nodes that the administrator has named.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use k8s_openapi::api::{
    core::v1::Node,
    storage::v1::{CSIDriver, CSINode},
};
use naru_csi::ControllerRpc;
use naru_model::{
    Object,
    csi::{CONTROLLERS, Duty, SIDECARS, TRUSTED_NODES, timeout},
    pod::is_node_ready,
    storage::annotation,
};

use crate::framework::Cache;

/// A CSI driver's controller service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    pub driver: String,
    pub node: String,
    /// The timeout for a call to the driver.
    pub timeout: Duration,
    /// Whether the administrator lets this node have the driver's secrets.
    pub is_trusted: bool,
    rpcs: BTreeSet<String>,
}

impl Service {
    pub fn can(&self, rpc: ControllerRpc) -> bool {
        self.rpcs.contains(rpc.as_str_name())
    }
}

/// The component that performs a CSI sidecar's role for a driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Sidecar {
    /// The driver's own sidecars. If it has none, the role is not performed.
    External,
    /// Naru, but the driver's controller service is not available on any node now. Contains the reason, for an event.
    Unavailable(String),
    /// Naru itself, by calling this controller service.
    Naru(Service),
}

pub fn sidecar(cache: &Cache, driver: &str, duty: Duty) -> Sidecar {
    let object = cache.get::<CSIDriver>("", driver);
    let annotated = |name| object.as_ref().and_then(|object| annotation(&object.metadata, name));
    let duties = annotated(SIDECARS);
    if !duties.is_some_and(|duties| duty.is_in(duties)) {
        return Sidecar::External;
    }
    let is_ready = |name: &str| cache.get::<Node>("", name).is_some_and(|node| is_node_ready(&node));
    let trusted = annotated(TRUSTED_NODES);
    let is_trusted = |node: &str| {
        trusted.is_some_and(|nodes| nodes.split(',').map(str::trim).any(|name| name == node || name == "all"))
    };
    let timeout = timeout(object.as_deref());
    let services = cache.list::<CSINode>(None).filter_map(|node| {
        let controllers = annotation(&node.metadata, CONTROLLERS)?;
        let mut controllers: BTreeMap<String, BTreeSet<String>> = serde_json::from_str(controllers).ok()?;
        let rpcs = controllers.remove(driver)?;
        let is_trusted = is_trusted(node.name());
        Some(Service { driver: driver.into(), node: node.name().into(), timeout, is_trusted, rpcs })
    });
    let mut usable = services.filter(|service| service.is_trusted || trusted.is_none());
    // The first ready node by name, so that all calls go to the same one.
    usable.find(|service| is_ready(&service.node)).map_or_else(
        || {
            let which =
                if trusted.is_some() { format!(" of those in {TRUSTED_NODES}") } else { String::new() };
            Sidecar::Unavailable(format!(
                "the controller service of driver {driver} responds on no ready node{which}"
            ))
        },
        Sidecar::Naru,
    )
}
