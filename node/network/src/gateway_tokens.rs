//! The tokens with which gateways prove to a pod that they name the real client (`naru_records::CLIENT_HEADER`).
//!
//! A token is derived from the pod's UID. All nodes have that from EndpointSlices, so no key is distributed, and reading
//! it needs a role in the pod's namespace. Gateways cannot tell what kind of container serves an endpoint, and some echo
//! headers to their clients. So a token does not reveal the UID, and is valid for one port only.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use ahash::AHashMap;
use sha2::{Digest as _, Sha256};

use super::{Frontend, Network, table::Entry};

/// The tokens of a frontend's endpoints that are pods.
pub(super) type GatewayTokens = AHashMap<SocketAddr, Arc<str>>;

/// The token for one port of a pod: 32 hexadecimal digits. Nodes of different builds must agree on it. `None` if the UID
/// is empty.
pub fn gateway_token(pod_uid: &str, port: u16) -> Option<String> {
    (!pod_uid.is_empty()).then(|| {
        let digest: [u8; 32] = Sha256::digest(format!("gateway token {pod_uid} {port}")).into();
        hex::encode(&digest[..16])
    })
}

impl Network {
    /// The token for an endpoint of `port`, which belongs to the Service `namespace/name`. `None` if it is no pod.
    pub fn endpoint_token(
        &self,
        namespace: &str,
        name: &str,
        port: &Frontend,
        endpoint: SocketAddr,
    ) -> Option<Arc<str>> {
        if let Some(tokens) = &*port.gateway_tokens.read() {
            return tokens.get(&endpoint).cloned();
        }
        // The endpoints cannot change while the table is locked, so no outdated tokens are kept.
        let table = self.table();
        let service = table.service(namespace, name)?;
        let mut tokens = port.gateway_tokens.write();
        tokens.get_or_insert_with(|| derive(service, &port.targets().endpoints)).get(&endpoint).cloned()
    }
}

fn derive(service: &Entry, endpoints: &[SocketAddr]) -> GatewayTokens {
    let mut uids = AHashMap::new();
    for pod in service.endpoints() {
        let Some(address) = pod.addresses.first().and_then(|address| address.parse::<IpAddr>().ok()) else {
            continue;
        };
        let uid = uids.entry(address.to_canonical()).or_insert(pod.pod_uid.as_str());
        // A pod that is gone may still be listed with the address of a new one.
        if pod.ready {
            *uid = pod.pod_uid.as_str();
        }
    }
    let token = |endpoint: &SocketAddr| gateway_token(uids.get(&endpoint.ip())?, endpoint.port());
    endpoints.iter().filter_map(|endpoint| Some((*endpoint, Arc::from(token(endpoint)?)))).collect()
}

#[cfg(test)]
mod tests {
    use naru_protocol::dataplane::Endpoint;

    use super::*;
    use crate::{
        Protocol,
        table::tests::{endpoint, service, slice},
    };

    #[test]
    fn a_token_is_the_same_in_all_builds_and_differs_by_pod_and_port() {
        assert_eq!(gateway_token("a", 80).unwrap(), "d92bdb82d672e52754234c97f826b869");
        assert_ne!(gateway_token("a", 80), gateway_token("b", 80));
        assert_ne!(gateway_token("a", 80), gateway_token("a", 81));
        assert_eq!(gateway_token("", 80), None);
    }

    #[test]
    fn an_endpoint_has_the_token_of_the_pod_that_its_own_service_names_now() {
        let network = Network::new();
        let pod = |state, uid: &str| Endpoint { pod_uid: uid.to_owned(), ..endpoint("192.0.2.2", state) };
        let token = |name: &str, address: &str| {
            let port = network.service_port("shop", name, 80, Protocol::Tcp).unwrap();
            let token = network.endpoint_token("shop", name, &port, address.parse().unwrap());
            token.as_deref().map(str::to_owned)
        };
        network.shared.table.write().apply(vec![
            service("web", "10.4.0.9", |_| {}),
            slice("web", "web", 8080, vec![pod("ready", "old"), endpoint("192.0.2.3", "ready")]),
            service("other", "10.4.0.10", |_| {}),
            slice("other", "other", 8080, vec![endpoint("192.0.2.2", "ready")]),
        ]);
        assert_eq!(token("web", "192.0.2.2:8080"), gateway_token("old", 8080));
        assert_eq!(token("web", "192.0.2.3:8080"), None);
        assert_eq!(token("other", "192.0.2.2:8080"), None);

        let pods = vec![pod("ending", "old"), pod("ready", "new"), pod("down", "older")];
        network.shared.table.write().apply(vec![slice("web", "web", 8080, pods)]);
        assert_eq!(token("web", "192.0.2.2:8080"), gateway_token("new", 8080));
    }
}
