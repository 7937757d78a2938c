//! Gateways, routes and the objects that they refer to, read from the cache.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret, Service};
use naru_routing::{Cluster, GATEWAY_GROUP, ObjectKey, Objects, Passwords, PasswordsError, read_certificate};
use serde::{Deserialize, Deserializer, de::DeserializeOwned};

use crate::framework::{Cache, key_of};

pub fn from_cache(cache: &Cache) -> Objects {
    Objects {
        http_routes: all(cache, "httproutes"),
        grpc_routes: all(cache, "grpcroutes"),
        tls_routes: all(cache, "tlsroutes"),
        tcp_routes: all(cache, "tcproutes"),
        udp_routes: all(cache, "udproutes"),
        ingresses: cache.list(None).collect(),
        ..without_routes(cache)
    }
}

/// All objects but the routes and the Ingresses.
pub fn without_routes(cache: &Cache) -> Objects {
    Objects {
        gateway_classes: all(cache, "gatewayclasses"),
        gateways: all(cache, "gateways"),
        listener_sets: all(cache, "listenersets"),
        reference_grants: all(cache, "referencegrants"),
        backend_tls_policies: all(cache, "backendtlspolicies"),
        ingress_classes: cache.list(None).collect(),
        namespaces: cache.list(None).collect(),
        ..Objects::default()
    }
}

/// All objects of a kind of the Gateway API. They are decoded once.
fn all<T: DeserializeOwned + Send + Sync + 'static>(cache: &Cache, plural: &str) -> Vec<Arc<T>> {
    let entries = cache.entries(&format!("{plural}.{GATEWAY_GROUP}"), None);
    let decoded = entries.filter_map(|entry| {
        let decoded = entry.brief::<T>();
        decoded.inspect_err(|error| tracing::warn!(key = entry.key.as_str(), %error, "it has no effect")).ok()
    });
    decoded.collect()
}

/// Looks up the objects that routes refer to in the cache.
pub struct CachedCluster<'a>(pub &'a Cache);

impl Cluster for CachedCluster<'_> {
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        self.0.get(namespace, name)
    }

    fn namespace_labels(&self, name: &str) -> BTreeMap<String, String> {
        let namespace = self.0.get::<Namespace>("", name);
        namespace.and_then(|namespace| namespace.metadata.labels.clone()).unwrap_or_default()
    }

    fn certificate_problem(&self, key: &ObjectKey) -> Option<String> {
        let Some(secret) = self.0.entry(&key_of::<Secret>(&key.namespace, &key.name)) else {
            return Some(format!("the Secret {key} does not exist"));
        };
        let checked = secret.brief::<Checked>().map_err(|error| error.to_string());
        let problem = checked.map_or_else(Some, |checked| checked.problem.clone());
        problem.map(|problem| format!("the Secret {key}: {problem}"))
    }

    fn passwords(&self, key: &ObjectKey) -> Result<Passwords, PasswordsError> {
        let secret = self.0.get::<Secret>(&key.namespace, &key.name).ok_or(PasswordsError::NoSecret)?;
        Passwords::from_secret(&secret)
    }

    fn ca_certs(&self, key: &ObjectKey) -> Option<String> {
        let config_map = self.0.get::<ConfigMap>(&key.namespace, &key.name)?;
        config_map.data.as_ref()?.get("ca.crt").filter(|text| text.contains("BEGIN CERTIFICATE")).cloned()
    }
}

/// Why a Secret is not a valid certificate. Computed once for each change of the Secret.
struct Checked {
    problem: Option<String>,
}

impl<'de> Deserialize<'de> for Checked {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let data = Secret::deserialize(deserializer)?.data.unwrap_or_default();
        let problem = match (data.get("tls.crt"), data.get("tls.key")) {
            (Some(chain), Some(key)) => {
                read_certificate(&chain.0, &key.0).err().map(|error| error.to_string())
            }
            _ => Some("it has no tls.crt and tls.key".to_owned()),
        };
        Ok(Self { problem })
    }
}
