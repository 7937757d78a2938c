//! Connections to the agents of nodes.
//!
//! The API server authenticates with a client certificate, and verifies the agent's. A stock kubelet signs its own by default, and
//! is not verified, as in Kubernetes.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use bytes::Bytes;
use http::{Method, Request, Response, header};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Incoming;
use k8s_openapi::api::core::v1::{Node, PodSpec};
use rustls::{ClientConfig, client::Resumption, pki_types::ServerName};
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::sync::CancellationToken;

use crate::{
    node_verifier::{NodeCa, NodeVerifier},
    upstream::{Upstream, unverified_tls},
};
use naru_access::{auth::pki::Pki, trust};
use naru_model::{ApiError, version::is_stock_kubelet};
use naru_store::{Key, Store};

const KUBELET_PORT: i32 = 10250;

/// Connects to node agents, and to other servers whose certificates are not verified.
#[derive(Clone)]
pub struct NodeClient {
    kubelets: Arc<ClientConfig>,
    ca: Arc<NodeCa>,
    others: Arc<ClientConfig>,
}

impl NodeClient {
    pub fn new(pki: &Pki) -> Result<Self, String> {
        let ca = Arc::new(NodeCa::new(pki.ca())?);
        Ok(Self { kubelets: unverified_tls(Some(&pki.kubelet_client))?, ca, others: unverified_tls(None)? })
    }

    /// The address of the agent of `node`, and how to connect to it.
    pub fn agent(&self, store: &Store, node: &str) -> Result<Upstream, ApiError> {
        let not_found = || ApiError::NotFound { resource: "nodes".into(), name: node.into() };
        let entry = store.snapshot().get(&Key::new("nodes", "", node)).ok_or_else(not_found)?;
        let object: Arc<Node> = entry.typed().map_err(|error| ApiError::Internal(error.to_string()))?;
        let (address, port) = agent_of(&object, node)?;
        let mut tls = ClientConfig::clone(&self.kubelets);
        // A resumed session is not verified, and may be that of another node at this address.
        tls.resumption = Resumption::disabled();
        if !is_stock_kubelet(&object) {
            let verifier = trust::server_verifier(NodeVerifier::new(self.ca.clone(), node));
            tls.dangerous().set_certificate_verifier(verifier);
        }
        let name = ServerName::IpAddress(address.into());
        Ok(Upstream { host: address.to_string(), port, tls: Some((Arc::new(tls), name)) })
    }

    /// Connects to the agent of `node` for HTTP/2. Requests that are forwarded for clients never use that version, and
    /// agents take deliveries by no other.
    pub async fn connect_http2(&self, store: &Store, node: &str) -> Result<TlsStream<TcpStream>, String> {
        let entry = store.snapshot().get(&Key::new("nodes", "", node));
        let object = entry.and_then(|entry| entry.typed::<Node>().ok());
        if object.is_some_and(|object| is_stock_kubelet(&object)) {
            return Err("it runs a kubelet, and not Naru's agent".into());
        }
        let agent = self.agent(store, node).map_err(|error| error.to_string())?;
        let (tls, name) = agent.tls.clone().ok_or("its agent has no TLS")?;
        let mut tls = Arc::unwrap_or_clone(tls);
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let stream = agent.connect_tcp().await.map_err(|error| error.to_string())?;
        TlsConnector::from(Arc::new(tls)).connect(name, stream).await.map_err(|error| error.to_string())
    }

    /// A server that is known only by its address.
    pub fn other(&self, host: &str, port: u16, is_tls: bool) -> Upstream {
        let name = host.parse::<IpAddr>().map(|address| ServerName::IpAddress(address.into()));
        let name = name.ok().or_else(|| ServerName::try_from(host.to_owned()).ok());
        let tls = name.filter(|_| is_tls).map(|name| (self.others.clone(), name));
        Upstream { host: host.into(), port, tls }
    }

    /// Sends `GET path` to the agent of `node`.
    pub async fn get(
        &self,
        store: &Store,
        node: &str,
        path: &str,
        shutdown: &CancellationToken,
    ) -> Result<Response<Incoming>, ApiError> {
        let request = Request::builder().method(Method::GET).uri(path).body(Empty::<Bytes>::new());
        let request = request.map_err(|error| ApiError::Internal(error.to_string()))?;
        send(&self.agent(store, node)?, request, shutdown).await
    }

    /// Gets a JSON document of at most `max_bytes` from the agent of `node`.
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        store: &Store,
        node: &str,
        path: &str,
        max_bytes: usize,
        shutdown: &CancellationToken,
    ) -> Result<T, String> {
        let response = self.get(store, node, path, shutdown).await.map_err(|error| error.to_string())?;
        if !response.status().is_success() {
            return Err(format!("responded with {}", response.status()));
        }
        let body = Limited::new(response.into_body(), max_bytes).collect().await;
        let body = body.map_err(|error| error.to_string())?.to_bytes();
        serde_json::from_slice(&body).map_err(|error| error.to_string())
    }
}

/// Sends a request to an agent. As in Kubernetes, a missing response is an internal error.
pub async fn send<B>(
    agent: &Upstream,
    mut request: Request<B>,
    shutdown: &CancellationToken,
) -> Result<Response<Incoming>, ApiError>
where
    B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    if let Ok(host) = agent.address().parse() {
        request.headers_mut().insert(header::HOST, host);
    }
    let url = format!("https://{}{}", agent.address(), request.uri());
    let response = agent.send(request, shutdown).await;
    response.map_err(|error| ApiError::Internal(format!("Get {url:?}: {error}")))
}

/// Address and port of the agent of the Node `object`, which is called `node`.
fn agent_of(object: &Node, node: &str) -> Result<(IpAddr, u16), ApiError> {
    let status = object.status.clone().unwrap_or_default();
    let address = status
        .addresses
        .iter()
        .flatten()
        .find(|address| address.type_ == "InternalIP")
        .and_then(|address| address.address.parse().ok())
        .ok_or_else(|| {
            ApiError::Internal(format!("no preferred addresses found; known addresses: [] (node {node})"))
        })?;
    let port = status
        .daemon_endpoints
        .and_then(|endpoints| endpoints.kubelet_endpoint)
        .map(|endpoint| endpoint.port);
    let port = u16::try_from(port.unwrap_or(KUBELET_PORT)).map_err(|_| {
        ApiError::Internal(format!("node {node} says that its agent listens on a port that does not exist"))
    })?;
    let address = SocketAddr::new(address, port);
    Ok((address.ip(), address.port()))
}

/// The name of the requested container. It must be given if the pod has several; init containers count if
/// `with_init`.
pub fn container(pod: &str, spec: &PodSpec, requested: &str, with_init: bool) -> Result<String, ApiError> {
    let containers: Vec<&str> = spec.containers.iter().map(|container| container.name.as_str()).collect();
    let init: Vec<&str> =
        spec.init_containers.iter().flatten().map(|container| container.name.as_str()).collect();
    if requested.is_empty() {
        return match (containers.as_slice(), init.is_empty() || !with_init) {
            ([one], true) => Ok((*one).into()),
            _ => {
                let mut text = format!(
                    "a container name must be specified for pod {pod}, choose one of: [{}]",
                    containers.join(" ")
                );
                if !init.is_empty() {
                    text.extend([" or one of the init containers: [", &init.join(" "), "]"]);
                }
                Err(ApiError::BadRequest(text))
            }
        };
    }
    let ephemeral = spec.ephemeral_containers.iter().flatten().any(|container| container.name == requested);
    if containers.contains(&requested) || init.contains(&requested) || ephemeral {
        return Ok(requested.into());
    }
    Err(ApiError::BadRequest(format!("container {requested} is not valid for pod {pod}")))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Container;

    use super::*;

    fn spec(names: &[&str]) -> PodSpec {
        let containers =
            names.iter().map(|name| Container { name: (*name).into(), ..Container::default() }).collect();
        PodSpec { containers, ..PodSpec::default() }
    }

    #[test]
    fn the_container_must_be_named_for_pods_with_several() {
        let choose = |names: &[&str], requested| {
            container("web", &spec(names), requested, true).map_err(|error| error.to_string())
        };
        assert_eq!(choose(&["a"], ""), Ok("a".into()));
        assert_eq!(
            choose(&["a", "b"], ""),
            Err("a container name must be specified for pod web, choose one of: [a b]".into())
        );
        assert_eq!(choose(&["a", "b"], "b"), Ok("b".into()));
        assert_eq!(choose(&["a"], "c"), Err("container c is not valid for pod web".into()));
    }
}
