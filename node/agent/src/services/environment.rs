//! Services as the agent last saw them: for environment variables of new containers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::core::v1::Service;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

/// The number of variables after which no more are made. No container's environment has the capacity for that many.
const MAX_VARIABLES: usize = 50_000;
/// The maximum number of changed Services whose keys are kept.
pub const MAX_CHANGED: usize = 1000;

/// All Services of the cluster; the data plane feed keeps it up to date.
pub struct Services {
    /// Services by namespace and name. The lock is held only briefly.
    by_key: RwLock<BTreeMap<(String, String), Arc<Service>>>,
    /// Whether the first list is complete.
    synced: watch::Sender<bool>,
    /// Notifies receivers whenever a Service changes.
    changes: watch::Sender<()>,
    /// See [`Self::take_changed`]. The lock is held only briefly.
    changed: Mutex<Option<BTreeSet<(String, String)>>>,
}

impl Default for Services {
    fn default() -> Self {
        Self {
            by_key: RwLock::default(),
            synced: watch::Sender::new(false),
            changes: watch::Sender::new(()),
            changed: Mutex::default(),
        }
    }
}

pub fn key_of(service: &Service) -> (String, String) {
    let metadata = &service.metadata;
    (metadata.namespace.clone().unwrap_or_default(), metadata.name.clone().unwrap_or_default())
}

impl Services {
    pub fn upsert(&self, service: Arc<Service>) {
        let key = key_of(&service);
        self.by_key.write().insert(key.clone(), service);
        self.record_change(key);
    }

    pub fn remove(&self, key: &(String, String)) {
        self.by_key.write().remove(key);
        self.record_change(key.clone());
    }

    fn record_change(&self, key: (String, String)) {
        self.changed.lock().take_if(|keys| {
            keys.insert(key);
            keys.len() > MAX_CHANGED
        });
        self.changes.send_replace(());
    }

    /// The keys of the Services that have changed since the last call, so there can be only one caller. `None` if any may have.
    pub fn take_changed(&self) -> Option<BTreeSet<(String, String)>> {
        self.changed.lock().replace(BTreeSet::new())
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        let by_key = self.by_key.read();
        by_key.get(&(namespace.to_owned(), name.to_owned())).cloned()
    }

    /// Subscribes to future changes; several may be coalesced into one notification.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Marks the initial list as complete. From now on, a Service that is not cached does not exist.
    pub fn set_synced(&self) {
        self.synced.send_replace(true);
    }

    pub async fn wait_synced(&self) {
        let _ = self.synced.subscribe().wait_for(|synced| *synced).await; // The sender lives as long as `self`.
    }

    /// The UID of the API server's Service. All nodes have it before they start a container, so it serves as a key that
    /// nobody has to distribute, and that only the cluster's users can read.
    pub fn api_uid(&self) -> Option<String> {
        self.by_key.read().get(&("default".into(), "kubernetes".into()))?.metadata.uid.clone()
    }

    /// The Service environment variables of a container: for the API server and, with `with_links`, for the namespace's
    /// Services.
    pub fn environment(&self, namespace: &str, with_links: bool) -> BTreeMap<String, String> {
        let by_key = self.by_key.read();
        let mut chosen = BTreeMap::new();
        if let Some(api) = by_key.get(&("default".into(), "kubernetes".into())) {
            chosen.insert("kubernetes", api);
        }
        if with_links {
            let range = by_key.range((namespace.to_owned(), String::new())..);
            let own = range.take_while(|((service_namespace, _), _)| service_namespace == namespace);
            chosen.extend(own.map(|((_, name), service)| (name.as_str(), service)));
        }
        let mut variables = BTreeMap::new();
        for (name, service) in chosen {
            if variables.len() < MAX_VARIABLES || name == "kubernetes" {
                add_variables(name, service, &mut variables);
            }
        }
        variables
    }
}

fn add_variables(name: &str, service: &Service, variables: &mut BTreeMap<String, String>) {
    let Some(spec) = &service.spec else { return };
    let address = spec.cluster_ip.as_deref().filter(|ip| !ip.is_empty() && *ip != "None");
    let (Some(address), Some(ports)) = (address, &spec.ports) else { return };
    let Some(first) = ports.first() else { return };
    let prefix = variable_name(name);
    variables.insert(format!("{prefix}_SERVICE_HOST"), address.into());
    variables.insert(format!("{prefix}_SERVICE_PORT"), first.port.to_string());
    for (index, port) in ports.iter().enumerate() {
        if let Some(port_name) = port.name.as_deref().filter(|name| !name.is_empty()) {
            variables
                .insert(format!("{prefix}_SERVICE_PORT_{}", variable_name(port_name)), port.port.to_string());
        }
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        let scheme = protocol.to_lowercase();
        let url = format!("{scheme}://{}", join_host_port(address, port.port));
        if index == 0 {
            variables.insert(format!("{prefix}_PORT"), url.clone());
        }
        let port_prefix = format!("{prefix}_PORT_{}_{}", port.port, protocol.to_uppercase());
        variables.insert(format!("{port_prefix}_PROTO"), scheme);
        variables.insert(format!("{port_prefix}_PORT"), port.port.to_string());
        variables.insert(format!("{port_prefix}_ADDR"), address.into());
        variables.insert(port_prefix, url);
    }
}

fn variable_name(name: &str) -> String {
    name.to_uppercase().replace('-', "_")
}

/// `host:port`, with brackets around an IPv6 address.
pub fn join_host_port(host: &str, port: i32) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn services() -> Services {
        let services = Services::default();
        let service = |namespace: &str, name: &str, ip: &str| {
            let value = json!({
                "metadata": { "namespace": namespace, "name": name },
                "spec": { "clusterIP": ip, "ports": [{ "name": "http", "port": 80 }, { "port": 53, "protocol": "UDP" }] }
            });
            Arc::new(serde_json::from_value(value).unwrap())
        };
        services.upsert(service("default", "kubernetes", "127.4.0.1"));
        services.upsert(service("shop", "my-back", "127.4.0.9"));
        services.upsert(service("shop", "headless", "None"));
        services.upsert(service("other", "hidden", "127.4.0.8"));
        services
    }

    #[test]
    fn the_environment_has_variables_for_services_of_the_namespace() {
        let variables = services().environment("shop", true);
        for (name, value) in [
            ("KUBERNETES_SERVICE_HOST", "127.4.0.1"),
            ("MY_BACK_SERVICE_HOST", "127.4.0.9"),
            ("MY_BACK_SERVICE_PORT", "80"),
            ("MY_BACK_SERVICE_PORT_HTTP", "80"),
            ("MY_BACK_PORT", "tcp://127.4.0.9:80"),
            ("MY_BACK_PORT_53_UDP", "udp://127.4.0.9:53"),
            ("MY_BACK_PORT_53_UDP_PROTO", "udp"),
            ("MY_BACK_PORT_80_TCP_ADDR", "127.4.0.9"),
        ] {
            assert_eq!(variables.get(name).map(String::as_str), Some(value), "{name}");
        }
        assert!(!variables.keys().any(|name| name.starts_with("HEADLESS") || name.starts_with("HIDDEN")));
    }

    #[test]
    fn without_service_links_the_environment_has_only_the_kubernetes_service() {
        let variables = services().environment("shop", false);
        assert!(variables.keys().all(|name| name.starts_with("KUBERNETES_")));
        assert_eq!(variables["KUBERNETES_SERVICE_PORT"], "80");
    }
}
