//! A driver's name, capabilities and node, as it reports them.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use tonic::Code;

use crate::{CallError, Client, v1};

pub use v1::{
    controller_service_capability::rpc::Type as ControllerRpc, node_service_capability::rpc::Type as NodeRpc,
};

/// The timeout of inspection calls, which only read the driver's state.
const DEADLINE: Duration = Duration::from_secs(10);
const MAX_NAME: usize = 63;
const MAX_NODE_ID: usize = 256;
const MAX_LABEL: usize = 63;

/// A driver that is reachable on this node.
#[derive(Debug, Clone)]
pub struct Driver {
    pub name: String,
    pub client: Client,
    /// The driver's name for this node.
    pub node_id: String,
    /// The maximum number of volumes attached to the node. `None` if unlimited.
    pub max_volumes: Option<i32>,
    /// The node's topology, by keys such as `topology.example.com/zone`.
    pub topology: BTreeMap<String, String>,
    /// The capabilities of the driver's node service.
    pub node: BTreeSet<NodeRpc>,
    /// The capabilities of the driver's controller service. `None` if that does not run here.
    pub controller: Option<BTreeSet<ControllerRpc>>,
}

impl Driver {
    /// Queries the driver behind `socket`, which must have the expected name.
    ///
    /// # Errors
    /// The driver does not respond, is not ready, or returns invalid data.
    pub async fn inspect(name: &str, socket: &Path) -> Result<Self, CallError> {
        let refused = |reason: String| CallError::new(Code::FailedPrecondition, &reason);
        if !is_driver_name(name) {
            return Err(refused(format!("{name:?} cannot be the name of a driver")));
        }
        let client = Client::new(socket)?;
        let own = client.call(&v1::GetPluginInfoRequest {}, DEADLINE).await?.name;
        if own != name {
            return Err(refused(format!("driver {name} calls itself {own:?} on {}", socket.display())));
        }
        let ready = client.call(&v1::ProbeRequest {}, DEADLINE).await?.ready;
        if ready.is_some_and(|ready| !ready.value) {
            return Err(CallError::new(Code::Unavailable, &format!("driver {name} is not ready yet")));
        }
        let info = client.call(&v1::NodeGetInfoRequest {}, DEADLINE).await?;
        if info.node_id.is_empty() || info.node_id.len() > MAX_NODE_ID {
            return Err(refused(format!("driver {name} needs a node ID of 1 to {MAX_NODE_ID} bytes")));
        }
        let topology = info.accessible_topology.unwrap_or_default().segments;
        if let Some((key, value)) = topology.iter().find(|(key, value)| !is_label(key, value)) {
            return Err(refused(format!("driver {name}: topology {key}={value} cannot be a label")));
        }
        let node = client.call(&v1::NodeGetCapabilitiesRequest {}, DEADLINE).await?.capabilities;
        let node = node.into_iter().filter_map(|capability| match capability.r#type? {
            v1::node_service_capability::Type::Rpc(rpc) => Some(rpc.r#type()),
        });
        Ok(Self {
            name: own,
            node_id: info.node_id,
            max_volumes: i32::try_from(info.max_volumes_per_node).ok().filter(|limit| *limit > 0),
            topology,
            node: node.collect(),
            controller: controller(&client).await?,
            client,
        })
    }

    pub fn can(&self, rpc: NodeRpc) -> bool {
        self.node.contains(&rpc)
    }
}

async fn controller(client: &Client) -> Result<Option<BTreeSet<ControllerRpc>>, CallError> {
    let plugin = client.call(&v1::GetPluginCapabilitiesRequest {}, DEADLINE).await?.capabilities;
    let is_controller = |capability: &v1::PluginCapability| {
        use v1::plugin_capability::{Type, service};
        matches!(&capability.r#type, Some(Type::Service(plugin)) if plugin.r#type() == service::Type::ControllerService)
    };
    if !plugin.iter().any(is_controller) {
        return Ok(None);
    }
    // Drivers advertise all their services, even where only their node service runs.
    let capabilities = match client.call(&v1::ControllerGetCapabilitiesRequest {}, DEADLINE).await {
        Ok(response) => response.capabilities,
        Err(error) if error.code == Code::Unimplemented => return Ok(None),
        Err(error) => return Err(error),
    };
    let rpcs = capabilities.into_iter().filter_map(|capability| match capability.r#type? {
        v1::controller_service_capability::Type::Rpc(rpc) => Some(rpc.r#type()),
    });
    Ok(Some(rpcs.collect()))
}

/// Whether the driver name is valid: letters and digits, with dots and dashes between them. Names are used in paths and
/// labels.
fn is_driver_name(name: &str) -> bool {
    is_word(name, MAX_NAME, ".-") && !name.contains("..")
}

fn is_label(key: &str, value: &str) -> bool {
    let (prefix, name) = key.split_once('/').unwrap_or(("", key));
    (prefix.is_empty() || is_driver_name(prefix))
        && is_word(name, MAX_LABEL, "._-")
        && is_word(value, MAX_LABEL, "._-")
}

fn is_word(text: &str, max: usize, between: &str) -> bool {
    let is_edge = |letter: Option<char>| letter.is_some_and(|letter| letter.is_ascii_alphanumeric());
    text.len() <= max
        && is_edge(text.chars().next())
        && is_edge(text.chars().next_back())
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || between.contains(letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_could_leave_their_directory_are_refused() {
        for name in ["hostpath.csi.k8s.io", "a", "Disk-1.example"] {
            assert!(is_driver_name(name), "{name}");
        }
        let long = "a".repeat(64);
        for name in ["", ".", "..", "a/b", "../a", "a..b", "-a", "a b", "a\n", &long] {
            assert!(!is_driver_name(name), "{name}");
        }
        assert!(is_label("topology.example.com/zone", "z1") && is_label("zone", "Z_1"));
        assert!(!is_label("a/b/c", "z") && !is_label("zone", "") && !is_label("zone", "a=b"));
    }
}
