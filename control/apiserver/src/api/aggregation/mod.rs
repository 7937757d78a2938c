//! API aggregation: forwards requests for groups and versions that other API servers serve, as their APIServices say.
//!
//! Requests are authenticated and authorized here. They are forwarded with headers that name the user, which the other
//! server trusts because of our client certificate. [`Follower`] keeps the list of servers, and checks which are
//! available. Other requests only pay for one check of an empty list.
//!
//! Specification: <https://kubernetes.io/docs/concepts/extend-kubernetes/api-extension/apiserver-aggregation/>

mod discovery; // Adds other servers to discovery.
mod documents; // OpenAPI v2 documents.
mod fetch; // Requests to other servers.
mod follower; // Follows the APIServices.
mod local; // APIServices of this server itself.
mod metrics; // Metrics for autoscalers.
mod namespaces; // Empties namespaces.

use std::{collections::BTreeMap, sync::Arc};

use arc_swap::ArcSwap;
use http::{HeaderMap, HeaderName, HeaderValue};
use k8s_openapi::{
    api::{
        core::v1::Service,
        discovery::v1::{Endpoint, EndpointSlice},
    },
    kube_aggregator::pkg::apis::apiregistration::v1::APIServiceSpec,
};
use naru_access::auth::{User, pki::RenewedIdentity};
use naru_store::{Entry, Key, Scope, Store};
use rand::seq::IndexedRandom as _;
use rustls::{ClientConfig, pki_types::ServerName};
use serde_json::Value;
use tokio::sync::Notify;

use crate::upstream::Upstream;

pub use follower::Follower;
pub use metrics::Metrics;
pub use namespaces::RemoteNamespaces;

const SERVICES: &str = "services";
const SLICES: &str = "endpointslices.discovery.k8s.io";
/// The label that names the Service of an EndpointSlice.
const SERVICE_NAME: &str = "kubernetes.io/service-name";

const USER: HeaderName = HeaderName::from_static("x-remote-user");
const UID: HeaderName = HeaderName::from_static("x-remote-uid");
const GROUP: HeaderName = HeaderName::from_static("x-remote-group");
const EXTRA: &str = "x-remote-extra-";

/// The cluster's aggregated API servers.
pub struct Aggregator {
    remotes: ArcSwap<Vec<Arc<Remote>>>,
    /// The other servers' parts of the OpenAPI v2 document.
    parts: ArcSwap<documents::Parts>,
    /// Notified when the list of servers changes.
    changed: Notify,
    /// The front-proxy client certificate, which makes aggregated API servers trust the user named in our headers.
    identity: Arc<RenewedIdentity>,
}

/// A group version served by an aggregated API server.
pub struct Remote {
    pub name: String,
    pub spec: APIServiceSpec,
    tls: Result<Arc<ClientConfig>, String>,
    /// Its `APIResourceList` from the last check, or the reason why it is not available.
    pub resources: Result<Value, Unavailable>,
    /// The hash of its OpenAPI v3 document, which changes with the document. `None` if the server has none;
    /// then one is made from its v2 document.
    pub openapi_hash: Option<String>,
    /// How often the server has become unavailable, by reason.
    pub outages: BTreeMap<&'static str, u32>,
}

/// Why a server cannot be reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unavailable {
    pub reason: &'static str,
    pub message: String,
}

impl Unavailable {
    fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

impl Aggregator {
    pub fn new(identity: Arc<RenewedIdentity>) -> Self {
        Self { remotes: ArcSwap::default(), parts: ArcSwap::default(), changed: Notify::new(), identity }
    }

    /// The server of a group and version; `None` if it is served locally or not at all.
    pub fn find(&self, group: &str, version: &str) -> Option<Arc<Remote>> {
        let remotes = self.remotes.load();
        remotes.iter().find(|remote| remote.group() == group && remote.version() == version).cloned()
    }

    /// Whether an aggregated API server serves any version of the group.
    pub fn has_group(&self, group: &str) -> bool {
        self.remotes.load().iter().any(|remote| remote.group() == group)
    }

    /// Whether another server handles requests for this path.
    pub fn is_for(&self, path: &str) -> bool {
        let mut segments = path.trim_matches('/').splitn(4, '/');
        match (segments.next(), segments.next(), segments.next()) {
            (Some("apis"), Some(group), Some(version)) => self.find(group, version).is_some(),
            _ => false,
        }
    }

    pub fn remotes(&self) -> Arc<Vec<Arc<Remote>>> {
        self.remotes.load_full()
    }
}

impl Remote {
    pub fn group(&self) -> &str {
        self.spec.group.as_deref().unwrap_or_default()
    }

    pub fn version(&self) -> &str {
        self.spec.version.as_deref().unwrap_or_default()
    }

    /// The path `apis/GROUP/VERSION`.
    fn path(&self) -> String {
        format!("apis/{}/{}", self.group(), self.version())
    }

    /// The address of the server now, and the host name for the request.
    pub(super) fn server(&self, store: &Store) -> Result<(Upstream, String), Unavailable> {
        let reference = self.spec.service.clone().unwrap_or_default();
        let (namespace, name) = (reference.namespace.unwrap_or_default(), reference.name.unwrap_or_default());
        let port = reference.port.unwrap_or(443);
        let (host, port) = endpoint(store, &namespace, &name, port)?;
        let authority = format!("{name}.{namespace}.svc");
        let failed = |why: String| Unavailable::new("FailedDiscoveryCheck", why);
        let config = self.tls.clone().map_err(failed)?;
        let server_name =
            ServerName::try_from(authority.clone()).map_err(|error| failed(error.to_string()))?;
        Ok((Upstream { host, port, tls: Some((config, server_name)) }, authority))
    }
}

/// One of the endpoints behind a port of a Service.
fn endpoint(store: &Store, namespace: &str, name: &str, port: i32) -> Result<(String, u16), Unavailable> {
    let view = store.snapshot();
    let place = format!("service/{name} in {namespace:?}");
    let service: Option<Arc<Service>> =
        view.get(&Key::new(SERVICES, namespace, name)).and_then(|entry| entry.typed().ok());
    let Some(service) = service else {
        return Err(Unavailable::new("ServiceNotFound", format!("{place} is not present")));
    };
    let spec = service.spec.clone().unwrap_or_default();
    if let Some(external) = spec.external_name.filter(|_| spec.type_.as_deref() == Some("ExternalName")) {
        return Ok((external, port as u16));
    }
    let found = spec.ports.iter().flatten().find(|offered| offered.port == port);
    let Some(found) = found else {
        let message = format!("{place} is not listening on port {port}");
        return Err(Unavailable::new("ServicePortError", message));
    };
    let port_name = found.name.clone().unwrap_or_default();
    // Filtered by labels first, since a namespace may have many slices, and every request comes here.
    let is_own = |slice: &Arc<Entry>| {
        slice.meta.labels.get(SERVICE_NAME).is_some_and(|service_name| service_name == name)
    };
    let slices = view.range(&Scope::namespace(SLICES, namespace), None).filter(is_own);
    let mut slices = slices.filter_map(|slice| slice.typed::<EndpointSlice>().ok()).peekable();
    if slices.peek().is_none() {
        let message = format!("cannot find endpointslices for {place}");
        return Err(Unavailable::new("EndpointsNotFound", message));
    }
    let candidates: Vec<(String, u16)> = slices.flat_map(|slice| ready(&slice, &port_name)).collect();
    candidates.choose(&mut rand::rng()).cloned().ok_or_else(|| {
        let message = format!("endpointslices for {place} have no addresses with port name {port_name:?}");
        Unavailable::new("MissingEndpoints", message)
    })
}

/// The ready addresses of a slice, with the port of this name.
fn ready(slice: &EndpointSlice, port_name: &str) -> Vec<(String, u16)> {
    let ports = slice.ports.iter().flatten();
    let mut ports = ports.filter(|port| port.name.as_deref().unwrap_or_default() == port_name);
    let port = ports.find_map(|port| u16::try_from(port.port?).ok());
    let Some(port) = port else { return Vec::new() };
    let is_ready = |endpoint: &&Endpoint| {
        endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true)
    };
    let endpoints = slice.endpoints.iter().flatten().filter(is_ready);
    endpoints.filter_map(|endpoint| Some((endpoint.addresses.first()?.clone(), port))).collect()
}

/// Sets the headers that identify the user, after removing any such headers sent by the client.
///
/// # Errors
/// If a value is not valid in a header. Omitting it could change the user's identity.
pub(super) fn identify(headers: &mut HeaderMap, user: &User) -> Result<(), String> {
    let claimed: Vec<HeaderName> =
        headers.keys().filter(|name| name.as_str().starts_with("x-remote-")).cloned().collect();
    for name in claimed {
        headers.remove(name);
    }
    let mut say = |name: HeaderName, value: &str| match HeaderValue::from_bytes(value.as_bytes()) {
        Ok(value) => {
            headers.append(name, value);
            Ok(())
        }
        Err(_) => Err(format!("error trying to reach service: no header can carry {name}: {value:?}")),
    };
    say(USER, &user.name)?;
    if !user.uid.is_empty() {
        say(UID, &user.uid)?;
    }
    for group in user.groups.iter() {
        say(GROUP, group)?;
    }
    let extra: &BTreeMap<_, _> = &user.extra;
    for (key, values) in extra {
        let key = percent_encoding::utf8_percent_encode(key, KEY);
        let name = HeaderName::try_from(format!("{EXTRA}{key}"));
        let name =
            name.map_err(|_| format!("error trying to reach service: no header is named {EXTRA}{key}"))?;
        for value in values {
            say(name.clone(), value)?;
        }
    }
    Ok(())
}

/// The characters of an extra key that are percent-encoded, because header names cannot contain them.
const KEY: &percent_encoding::AsciiSet =
    &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_headers_of_the_client_are_replaced_before_proxying() {
        let mut headers = HeaderMap::new();
        headers.insert(USER, HeaderValue::from_static("root"));
        headers.insert("x-remote-extra-scopes", HeaderValue::from_static("all"));
        identify(&mut headers, &User::new("jane", vec!["devs".into()])).expect("it can be said");
        assert_eq!(headers[USER], "jane");
        let groups: Vec<_> = headers.get_all(GROUP).into_iter().collect();
        assert_eq!(groups, ["devs", "system:authenticated"]);
        assert!(!headers.contains_key("x-remote-extra-scopes"));
        // Non-ASCII names must be sent, too: without them the other server would see only our certificate.
        identify(&mut headers, &User::new("jörg", vec!["böse".into()])).expect("it can be said");
        assert_eq!(
            (headers[USER].as_bytes(), headers[GROUP].as_bytes()),
            ("jörg".as_bytes(), "böse".as_bytes())
        );
        identify(&mut headers, &User::new("jane\nroot", Vec::new())).expect_err("it cannot");
    }
}
