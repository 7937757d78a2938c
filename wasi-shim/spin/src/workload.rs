//! A wasmCloud workload in the form of a locked application, which `metadata.workload` marks.
//!
//! Its service is the component with the trigger `command`. Unlike Spin's, its components have literal configuration, all
//! stores, and the container's environment.

use std::collections::{BTreeMap, BTreeSet};

use naru_wasm_settings::{AllowedHosts, ComponentSettings, Secret, is_injected};
use serde_json::{Value, json};

use crate::{
    error::ManifestError,
    locked::{Content, LockedApplication, LockedComponent, Rights, Trigger},
};

/// The schemes of all connections but HTTP, which `allowedHosts` does not limit.
const OTHER_SCHEMES: [&str; 10] =
    ["mqtt", "mqtts", "mysql", "nats", "postgres", "redis", "rediss", "tcp", "tls", "udp"];

/// The settings of one component of a workload. They become part of the image.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WorkloadSettings {
    /// Environment variables, which `wasi:config` has, too. Those of the container take precedence.
    pub env: BTreeMap<String, String>,
    /// Further values of `wasi:config`.
    pub config: BTreeMap<String, String>,
    /// The names of the container's variables that it must not see: the secrets of other components.
    pub withheld: BTreeSet<String>,
    /// The hosts of its HTTP requests, each as `*` or `[SCHEME://][*.]HOST[:PORT]`. `None` is no limit.
    pub allowed_hosts: Option<Vec<String>>,
}

/// A way in which the host calls a component of a workload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkloadRole {
    /// It gets all HTTP requests.
    Http,
    /// It handles the messages with these subjects, which commas separate.
    Subscriber(String),
    /// It is started once, and keeps running.
    Service,
}

impl LockedApplication {
    /// A workload without components.
    pub fn workload(name: &str) -> Self {
        let mut locked = Self::default();
        (locked.metadata.name, locked.metadata.workload) = (name.to_owned(), true);
        locked
    }

    /// Adds a component, whose file has this `digest`, to a workload.
    ///
    /// # Errors
    /// If an allowed host is invalid, the `id` is taken, or there are too many components.
    pub fn with_component(
        mut self,
        id: &str,
        digest: String,
        settings: WorkloadSettings,
        roles: &[WorkloadRole],
    ) -> Result<Self, ManifestError> {
        let WorkloadSettings { env, config, withheld, allowed_hosts } = settings;
        allowed_hosts.as_deref().map(http_limit).transpose().map_err(ManifestError)?;
        self.components.push(LockedComponent {
            id: id.to_owned(),
            source: Content { digest: Some(digest), ..Content::default() },
            env,
            config,
            metadata: Rights { allowed_http_hosts: allowed_hosts, withheld, ..Rights::default() },
            ..LockedComponent::default()
        });
        for role in roles {
            let (kind, mut trigger_config): (&str, Value) = match role {
                WorkloadRole::Http => ("http", json!({ "route": "/..." })),
                WorkloadRole::Subscriber(subjects) => ("messaging", json!({ "subscriptions": subjects })),
                WorkloadRole::Service => ("command", json!({})),
            };
            trigger_config["component"] = id.into();
            self.triggers.push(Trigger {
                trigger_type: kind.into(),
                trigger_config,
                trigger_dependencies: BTreeMap::new(),
            });
        }
        self.checked().map_err(ManifestError)
    }

    pub fn is_workload(&self) -> bool {
        self.metadata.workload
    }

    /// The id of a workload's service, if that needs a second container because there are other triggers.
    pub fn separate_service(&self) -> Option<&str> {
        let trigger = self.triggers.iter().find(|trigger| trigger.trigger_type == "command")?;
        trigger.trigger_config["component"].as_str().filter(|_| self.is_workload() && self.triggers.len() > 1)
    }

    /// Whether only messages of `wasmcloud:messaging` start the component.
    pub fn only_handles_messages(&self, id: &str) -> bool {
        let mut own = self.triggers.iter().filter(|trigger| trigger.trigger_config["component"] == id);
        own.all(|trigger| trigger.trigger_type == "messaging")
    }
}

impl LockedComponent {
    /// The environment of a workload's component, in a container that has `shared`.
    pub(crate) fn workload_env(&self, shared: &[(String, String)]) -> BTreeMap<String, String> {
        let mut env = self.env.clone();
        for (name, value) in shared.iter().filter(|(name, _)| !self.metadata.withheld.contains(name)) {
            if !(is_injected(name, value) && env.contains_key(name)) {
                env.insert(name.clone(), value.clone());
            }
        }
        env
    }

    /// The settings of a workload's component whose environment is `env`.
    pub(crate) fn workload_settings(
        &self,
        env: &BTreeMap<String, String>,
    ) -> Result<ComponentSettings, String> {
        let mut variables = BTreeMap::new();
        variables
            .extend(self.config.iter().chain(env).map(|(name, value)| (name.clone(), Secret::new(value))));
        Ok(ComponentSettings {
            id: self.id.clone(),
            variables: Some(variables),
            allowed_hosts: self.metadata.allowed_http_hosts.as_deref().map(http_limit).transpose()?,
            ..ComponentSettings::default()
        })
    }
}

/// The list that limits HTTP to `hosts`, and nothing else. An entry without a scheme or a port allows any.
fn http_limit(hosts: &[String]) -> Result<AllowedHosts, String> {
    let mut entries = OTHER_SCHEMES.map(|scheme| format!("{scheme}://*:*")).to_vec();
    for host in hosts {
        let text = host.trim().trim_end_matches('/');
        let (scheme, address) = text.split_once("://").unwrap_or(("*", text));
        let has_port = address.contains(':') && !address.ends_with(']');
        let entry = format!("{scheme}://{address}{}", if has_port { "" } else { ":*" });
        AllowedHosts::parse([&entry]).map_err(|error| format!("allowedHosts: {}", error.about(host)))?;
        entries.push(entry);
    }
    AllowedHosts::parse(entries).map_err(|error| format!("allowedHosts: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowed_hosts_limit_only_http() {
        for (entry, scheme, host, port, expected) in [
            ("a.example", "https", "a.example", 8443, true),
            ("a.example", "http", "b.example", 80, false),
            ("a.example", "tcp", "127.0.0.1", 7777, true),
            ("a.example:81", "http", "a.example", 80, false),
            ("https://*.example/", "https", "a.example", 443, true),
            ("https://*.example/", "http", "a.example", 80, false),
            ("[::1]", "http", "[::1]", 80, true),
            ("*", "http", "a.example", 80, true),
        ] {
            assert_eq!(http_limit(&[entry.into()]).unwrap().allows(scheme, host, port), expected, "{entry}");
        }
        assert!(http_limit(&["a.example/path".into()]).is_err());
    }

    #[test]
    fn each_container_runs_its_part_with_its_own_values() {
        let settings = WorkloadSettings {
            config: [("text".into(), "{{ literal }}".into())].into(),
            withheld: ["TOKEN".into()].into(),
            ..WorkloadSettings::default()
        };
        let locked = LockedApplication::workload("shop")
            .with_component("web", "a".into(), settings, &[WorkloadRole::Http])
            .and_then(|locked| {
                locked.with_component("clock", "b".into(), Default::default(), &[WorkloadRole::Service])
            });
        let locked = LockedApplication::from_json(&locked.unwrap().to_json()).unwrap();
        let part = |command| locked.resolve(&[("TOKEN".into(), "x".into())]).unwrap().part(command);
        for (command, name, value, has_triggers) in
            [("components", "text", "{{ literal }}", true), ("service", "TOKEN", "x", false)]
        {
            let application = part(Some(command)).unwrap();
            let [only] = &application.components[..] else { panic!("{application:?}") };
            assert_eq!(only.settings.variables, Some([(name.into(), Secret::new(value))].into()));
            assert_eq!(application.triggers.is_some(), has_triggers);
        }
        assert!(part(None).unwrap_err().to_string().contains("WithService"));
    }
}
