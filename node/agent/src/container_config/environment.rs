//! A container's environment, command and arguments, with every reference resolved.
//!
//! **Invariant:** a value is charged to the container's limit before it is copied. A few bytes of a pod can name a
//! ConfigMap of a megabyte, and do so thousands of times.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Instant,
};

use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{ConfigMap, Container, EnvFromSource, EnvVar, EnvVarSource, Secret};

use super::{
    expansion::expand,
    field_path::{self, Addresses},
};
use crate::{
    cluster::{ClusterError, Objects},
    pod::{
        PodView,
        resources::{self, Allocatable},
    },
};

/// The maximum size of a container's environment, command and arguments, in bytes: Linux's limit for all together.
const MAX_BYTES: usize = 2 << 20;
/// The same for all containers of a pod, in equal parts. The runtime holds them for as long as the containers exist.
const MAX_POD_BYTES: usize = 16 << 20;
/// The bytes that a variable or an argument costs beside its text, so that tiny ones are limited, too.
const OVERHEAD: usize = 32;
/// The prefix of the variables for the API server's Service, which every container gets.
const API_PREFIX: &str = "KUBERNETES_";

/// A container's environment variables, in order of first definition.
#[derive(Debug, Default)]
pub struct Environment {
    order: Vec<String>,
    values: HashMap<String, String>,
    /// The maximum of `bytes`.
    limit: usize,
    /// The cost of all variables, replaced and skipped ones included.
    bytes: usize,
    /// Keys of `envFrom` sources that cannot be variable names.
    pub skipped: Vec<String>,
    /// Whether the variables for the namespace's Services were left out, because they exceed the limit.
    pub lacks_service_links: bool,
}

impl Environment {
    fn charge(&mut self, bytes: usize) -> Result<(), String> {
        if bytes + OVERHEAD > self.remaining() {
            return Err(self.too_long());
        }
        self.bytes += bytes + OVERHEAD;
        Ok(())
    }

    fn too_long(&self) -> String {
        format!(
            "environment and arguments are longer than {} bytes once references are resolved; mount large values as files",
            self.limit
        )
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        self.charge(name.len() + value.len())?;
        if self.values.insert(name.to_owned(), value.to_owned()).is_none() {
            self.order.push(name.to_owned());
        }
        Ok(())
    }

    /// Sets the variable for one key of an `envFrom` source, or skips it if its name is invalid.
    fn set_from_key(&mut self, prefix: &str, key: &str, value: &str) -> Result<(), String> {
        let name = format!("{prefix}{key}");
        if name.is_empty() || name.contains('=') || name.bytes().any(|byte| !(32..127).contains(&byte)) {
            self.charge(name.len())?;
            self.skipped.push(name);
            return Ok(());
        }
        self.set(&name, value)
    }

    /// Adds the variables for Services. The pod's author does not choose how many Services there are, so the container
    /// starts without their variables if these do not fit.
    fn add_services(&mut self, services: &BTreeMap<String, String>) -> Result<(), String> {
        let bytes: usize = services.iter().map(|(name, value)| name.len() + value.len() + OVERHEAD).sum();
        self.lacks_service_links = bytes > self.remaining();
        for (name, value) in services {
            if self.get(name).is_none() && (!self.lacks_service_links || name.starts_with(API_PREFIX)) {
                self.set(name, value)?;
            }
        }
        Ok(())
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    pub fn to_cri(&self) -> Vec<cri::KeyValue> {
        let pair = |name: &String| cri::KeyValue { key: name.clone(), value: self.values[name].clone() };
        self.order.iter().map(pair).collect()
    }

    /// The number of bytes left for further variables or arguments.
    fn remaining(&self) -> usize {
        self.limit - self.bytes
    }

    /// The container's `command` and `args`, with `$(VAR)` replaced.
    ///
    /// # Errors
    /// The message for `CreateContainerConfigError`, if the result is too long.
    pub fn command_line(&self, container: &Container) -> Result<[Vec<String>; 2], String> {
        let mut remaining = self.remaining();
        let mut lists = [Vec::new(), Vec::new()];
        for (list, texts) in lists.iter_mut().zip([&container.command, &container.args]) {
            for text in texts.iter().flatten() {
                remaining = remaining.checked_sub(OVERHEAD).ok_or_else(|| self.too_long())?;
                let text = expand(text, remaining, |name| self.get(name)).ok_or_else(|| self.too_long())?;
                remaining -= text.len();
                list.push(text);
            }
        }
        Ok(lists)
    }
}

/// The sources of a container's environment.
pub struct Sources<'a> {
    pub pod: &'a PodView,
    pub objects: &'a Objects,
    pub services: &'a BTreeMap<String, String>,
    pub addresses: &'a Addresses,
    pub allocatable: Allocatable,
    /// ConfigMaps and Secrets must have been read at this time or later.
    pub not_before: Instant,
}

impl Sources<'_> {
    /// # Errors
    /// A text for `CreateContainerConfigError`.
    pub async fn environment(&self, container: &Container) -> Result<Environment, String> {
        let limit = MAX_BYTES.min(MAX_POD_BYTES / self.pod.all_containers().count().max(1));
        let mut environment = Environment { limit, ..Environment::default() };
        for source in container.env_from.iter().flatten() {
            self.add_all(source, &mut environment).await?;
        }
        for variable in container.env.iter().flatten() {
            if let Some(value) = self.value(variable, container, &environment).await? {
                environment.set(&variable.name, &value)?;
            }
        }
        environment.add_services(self.services)?;
        Ok(environment)
    }

    async fn add_all(&self, source: &EnvFromSource, environment: &mut Environment) -> Result<(), String> {
        let prefix = source.prefix.as_deref().unwrap_or_default();
        if let Some(reference) = &source.config_map_ref {
            let Some(config_map) = self.config_map(&reference.name, reference.optional).await? else {
                return Ok(());
            };
            for (key, value) in config_map.data.iter().flatten() {
                environment.set_from_key(prefix, key, value)?;
            }
        } else if let Some(reference) = &source.secret_ref {
            let Some(secret) = self.secret(&reference.name, reference.optional).await? else { return Ok(()) };
            for (key, value) in secret.data.iter().flatten() {
                environment.set_from_key(prefix, key, &String::from_utf8_lossy(&value.0))?;
            }
        }
        Ok(())
    }

    async fn value(
        &self,
        variable: &EnvVar,
        container: &Container,
        environment: &Environment,
    ) -> Result<Option<String>, String> {
        let Some(source) = &variable.value_from else {
            let text = variable.value.as_deref().unwrap_or_default();
            let lookup =
                |name: &str| environment.get(name).or_else(|| self.services.get(name).map(String::as_str));
            return expand(text, environment.remaining(), lookup)
                .map(Some)
                .ok_or_else(|| environment.too_long());
        };
        self.referenced(source, container).await
    }

    /// `None` if the target of an optional reference does not exist.
    async fn referenced(
        &self,
        source: &EnvVarSource,
        container: &Container,
    ) -> Result<Option<String>, String> {
        let namespace = &self.pod.identity.namespace;
        if let Some(field) = &source.field_ref {
            field_path::value(self.pod.pod(), &field.field_path, self.addresses).map(Some)
        } else if let Some(field) = &source.resource_field_ref {
            let named = field.container_name.as_deref().filter(|name| !name.is_empty());
            let target =
                named.and_then(|name| self.pod.container(name)).map_or(container, |(target, _)| target);
            let requirements = target.resources.as_ref();
            resources::field_value(&field.resource, field.divisor.as_ref(), requirements, self.allocatable)
                .map(Some)
        } else if let Some(reference) = &source.config_map_key_ref {
            let Some(config_map) = self.config_map(&reference.name, reference.optional).await? else {
                return Ok(None);
            };
            let value = config_map.data.as_ref().and_then(|data| data.get(&reference.key)).cloned();
            let missing =
                format!("couldn't find key {} in ConfigMap {namespace}/{}", reference.key, reference.name);
            required(value, reference.optional, missing)
        } else if let Some(reference) = &source.secret_key_ref {
            let Some(secret) = self.secret(&reference.name, reference.optional).await? else {
                return Ok(None);
            };
            let value = secret.data.as_ref().and_then(|data| data.get(&reference.key));
            let value = value.map(|value| String::from_utf8_lossy(&value.0).into_owned());
            let missing =
                format!("couldn't find key {} in Secret {namespace}/{}", reference.key, reference.name);
            required(value, reference.optional, missing)
        } else {
            Err("this kind of valueFrom is not supported by this node".into())
        }
    }

    async fn config_map(&self, name: &str, optional: Option<bool>) -> Result<Option<Arc<ConfigMap>>, String> {
        match self.objects.config_map(&self.pod.identity.namespace, name, self.not_before).await {
            Ok(config_map) => Ok(Some(config_map)),
            Err(ClusterError::NotFound(_)) if optional == Some(true) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn secret(&self, name: &str, optional: Option<bool>) -> Result<Option<Arc<Secret>>, String> {
        match self.objects.secret(&self.pod.identity.namespace, name, self.not_before).await {
            Ok(secret) => Ok(Some(secret)),
            Err(ClusterError::NotFound(_)) if optional == Some(true) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// Turns a missing value into the error `missing`, unless the reference is optional.
fn required(
    value: Option<String>,
    optional: Option<bool>,
    missing: String,
) -> Result<Option<String>, String> {
    if value.is_some() || optional == Some(true) { Ok(value) } else { Err(missing) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fakes::FakeCluster;

    async fn environment_of(container: serde_json::Value) -> Result<Environment, String> {
        let cluster = Arc::new(FakeCluster::default());
        cluster.add_config_map("shop", "settings", &[("GREETING", "hi"), ("bad=key", "x")]);
        cluster.add_secret("shop", "login", &[("password", "s3cret")]);
        let objects = Objects::new(cluster);
        let pod = json!({ "metadata": { "name": "web", "namespace": "shop", "uid": "u" }, "spec": { "containers": [container] } });
        let pod = PodView::new(Arc::new(serde_json::from_value(pod).unwrap())).unwrap();
        let services = BTreeMap::from([("BACK_SERVICE_HOST".to_owned(), "127.4.0.9".to_owned())]);
        let addresses = Addresses { pod_ips: vec!["127.5.0.2".into()], host_ips: vec![] };
        let sources = Sources {
            pod: &pod,
            objects: &objects,
            services: &services,
            addresses: &addresses,
            allocatable: Allocatable::default(),
            not_before: Instant::now(),
        };
        sources.environment(&pod.containers()[0]).await
    }

    #[tokio::test]
    async fn environment_values_have_all_sources_and_later_ones_win() {
        let environment = environment_of(json!({
            "name": "c",
            "envFrom": [{ "prefix": "P_", "configMapRef": { "name": "settings" } }],
            "env": [
                { "name": "P_GREETING", "value": "hello" },
                { "name": "URL", "value": "http://$(BACK_SERVICE_HOST)/$(P_GREETING)/$(NOPE)" },
                { "name": "IP", "valueFrom": { "fieldRef": { "fieldPath": "status.podIP" } } },
                { "name": "PASSWORD", "valueFrom": { "secretKeyRef": { "name": "login", "key": "password" } } },
                { "name": "GONE", "valueFrom": { "configMapKeyRef": { "name": "no", "key": "k", "optional": true } } }
            ]
        }))
        .await
        .unwrap();
        assert_eq!(environment.get("P_GREETING"), Some("hello"));
        assert_eq!(environment.get("URL"), Some("http://127.4.0.9/hello/$(NOPE)"));
        assert_eq!(environment.get("IP"), Some("127.5.0.2"));
        assert_eq!(environment.get("PASSWORD"), Some("s3cret"));
        assert_eq!(environment.get("GONE"), None);
        assert_eq!(environment.get("BACK_SERVICE_HOST"), Some("127.4.0.9"));
        assert_eq!(environment.skipped, ["P_bad=key"]);
    }

    #[tokio::test]
    async fn nested_variable_references_are_limited_in_size() {
        let value = |number: usize| "$(A)".replace('A', &format!("A{number}")).repeat(10);
        let mut env = vec![json!({ "name": "A0", "value": "x".repeat(100) })];
        env.extend(
            (0..12).map(|number| json!({ "name": format!("A{}", number + 1), "value": value(number) })),
        );
        let error = environment_of(json!({ "name": "c", "env": env })).await.unwrap_err();
        assert!(error.contains("longer than"), "{error}");
    }

    #[test]
    fn service_links_that_do_not_fit_are_left_out_except_for_the_api_server() {
        let names = ["BACK_SERVICE_HOST", "KUBERNETES_SERVICE_HOST"];
        let services = BTreeMap::from(names.map(|name| (name.to_owned(), "127.4.0.9".to_owned())));
        for (limit, expected) in [(200, [true, true]), (100, [false, true])] {
            let mut environment = Environment { limit, ..Environment::default() };
            environment.add_services(&services).unwrap();
            assert_eq!(names.map(|name| environment.get(name).is_some()), expected);
            assert_eq!(environment.lacks_service_links, !expected[0]);
        }
    }

    #[tokio::test]
    async fn missing_config_maps_secrets_and_keys_have_the_errors_of_the_kubelet() {
        for (source, expected) in [
            (json!({ "configMapKeyRef": { "name": "no", "key": "k" } }), "configmap \"no\" not found"),
            (json!({ "secretKeyRef": { "name": "no", "key": "k" } }), "secret \"no\" not found"),
            (
                json!({ "configMapKeyRef": { "name": "settings", "key": "k" } }),
                "couldn't find key k in ConfigMap shop/settings",
            ),
        ] {
            let error =
                environment_of(json!({ "name": "c", "env": [{ "name": "X", "valueFrom": source }] })).await;
            assert_eq!(error.unwrap_err(), expected);
        }
    }
}
