//! The check that gateways follow an HTTPRoute. A route's status says only what the control plane has decided.
//!
//! A client requests [`path`]. The API server sends a [`RouteQuery`] to each node, and responds with a [`RouteReport`].

use naru_model::telemetry::{GROUP, VERSION};
use serde::{Deserialize, Serialize};

use crate::{Meta, ObjectKey, client_limits, entrance::CertificateSource};

/// The route that a node's gateways should follow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteQuery {
    pub route: ObjectKey,
    /// See [`version`]. Empty if the route does not exist: a node that still has it responds with [`RouteState::Refused`].
    pub version: String,
}

/// Whether requests go where a route says, from the best state to the worst. The texts are for the route's user.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "state", content = "message")]
pub enum RouteState {
    Followed,
    /// It is followed, but a node does not serve these ports of the entrance on its host's addresses.
    FollowedExcept(Vec<ClosedPort>),
    /// Time may change this.
    Pending(String),
    /// The route is not accepted, or another one gets its requests.
    Refused(String),
}

/// The state of a route in the whole cluster.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RouteReport {
    /// The worst state among the nodes that have responded.
    #[serde(flatten)]
    pub state: RouteState,
    /// The nodes that are not ready, did not respond, or still have a deleted route. Their gateways may have an older route.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable_nodes: Vec<String>,
}

/// Port 80 or 443 of a host, if another program has it or may have it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClosedPort {
    pub port: u16,
    /// The port that leads to the same listener.
    pub node_port: u16,
}

/// The path of the API that responds with a route's [`RouteReport`].
pub fn path(route: &ObjectKey) -> String {
    format!("/apis/{GROUP}/{VERSION}/namespaces/{}/routes/{}", route.namespace, route.name)
}

/// Identifies a route's spec, and its certificate, limits and compression, whose annotations do not change the generation.
pub fn version(route: &Meta) -> String {
    let secret = match CertificateSource::new(&route.annotations) {
        Some(CertificateSource::Secret(name)) => name,
        Some(CertificateSource::Acme) | None => "",
    };
    let limits = client_limits::ANNOTATIONS
        .map(|name| route.annotations.get(name).map_or("", String::as_str))
        .join(" ");
    let compress = route.annotations.get(crate::COMPRESS).map_or("", String::as_str);
    format!("{}/{}/{secret} {limits:.128} {compress:.5}", route.uid, route.generation).trim_end().to_owned()
}
