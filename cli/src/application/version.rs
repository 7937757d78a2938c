//! Makes the pod template of a new version from that of the previous one. What no flag names stays as it is.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use k8s_openapi::{
    api::core::v1::{ConfigMap, Container, EnvVar, LimitRangeItem, PodSpec, PodTemplateSpec, Secret, Volume},
    apimachinery::pkg::{api::resource::Quantity, util::intstr::IntOrString},
};
use naru_model::Object as _;
use serde_json::{Value, json};

use super::{
    objects::{CONTAINER, PORT_NAME, typed},
    scaling::ProgramKind,
};
use crate::args::literal;

const MIGRATIONS_VOLUME: &str = "migrations";
const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";
const REQUEST_TIMEOUT: &str = "wasm.naru.dev/request-timeout";
/// The largest CPU request that a limit brings along, in millicores. Without a request, the scheduler would reserve the
/// whole limit, twice during a rollout.
const CPU_REQUEST_MILLIS: i64 = 10;
/// The memory request that a limit brings along for a WebAssembly service, whose pods stay while they are idle.
const MEMORY_REQUEST: &str = "1Mi";

/// How a version differs from the previous one.
#[derive(Default)]
pub struct VersionChanges {
    pub image: String,
    /// The current time, which makes a version new even if its image has the same tag as before.
    pub deployed_at: String,
    /// Whether the program is known to be a `wasi:http` service. Such a container listens as soon as it runs.
    pub is_http_component: bool,
    pub variables: BTreeMap<String, String>,
    pub secret: Option<Secret>,
    pub unset: Vec<String>,
    pub migrations: Option<ConfigMap>,
    pub args: Vec<String>,
    pub port: Option<u16>,
    pub health_path: Option<String>,
    pub memory: Option<naru_model::quantity::Quantity>,
    pub cpu: Option<naru_model::quantity::Quantity>,
    pub request_timeout: Option<String>,
}

impl VersionChanges {
    pub fn apply(&self, template: &mut PodTemplateSpec) -> anyhow::Result<()> {
        let annotations = template.metadata.get_or_insert_default().annotations.get_or_insert_default();
        if !self.image.contains("@sha256:") {
            annotations.insert(RESTARTED_AT.into(), self.deployed_at.clone());
        }
        annotations.extend(self.request_timeout.clone().map(|timeout| (REQUEST_TIMEOUT.into(), timeout)));

        let pod = template.spec.get_or_insert_default();
        let container = main_container(pod)?;
        container.image = Some(self.image.clone());
        if !self.args.is_empty() {
            container.args = Some(self.args.iter().map(|arg| literal(arg)).collect());
        }
        self.set_variables(container)?;
        self.set_port_and_probe(container);
        self.set_limits(container);
        if let Some(migrations) = &self.migrations {
            mount(pod, MIGRATIONS_VOLUME, json!({ "configMap": { "name": migrations.name() } }))?;
        }
        Ok(())
    }

    fn set_variables(&self, container: &mut Container) -> anyhow::Result<()> {
        let mut env = container.env.take().unwrap_or_default();
        for name in &self.unset {
            env.retain(|variable| variable.name != *name);
        }
        let plain = self.variables.iter().map(|(name, value)| EnvVar {
            name: name.clone(),
            value: Some(literal(value)),
            value_from: None,
        });
        let mut changed: Vec<_> = plain.collect();
        if let Some(secret) = &self.secret {
            for name in secret.data.iter().flat_map(BTreeMap::keys) {
                ensure!(
                    !self.variables.contains_key(name),
                    "{name} is both a variable and a secret: give it once"
                );
                let source = json!({ "secretKeyRef": { "name": secret.name(), "key": name } });
                changed.push(typed(json!({ "name": name, "valueFrom": source })));
            }
        }
        for variable in changed {
            match env.iter_mut().find(|old| old.name == variable.name) {
                Some(old) => *old = variable,
                None => env.push(variable),
            }
        }
        container.env = Some(env).filter(|env| !env.is_empty());
        Ok(())
    }

    fn set_port_and_probe(&self, container: &mut Container) {
        if let Some(number) = self.port {
            let ports = container.ports.get_or_insert_default();
            ports.retain(|port| port.name.as_deref() != Some(PORT_NAME));
            ports.insert(0, typed(json!({ "name": PORT_NAME, "containerPort": number })));
        }
        let port = IntOrString::String(PORT_NAME.into());
        if let Some(path) = &self.health_path {
            let probe =
                json!({ "httpGet": { "path": path, "port": port }, "periodSeconds": 2, "timeoutSeconds": 2 });
            container.readiness_probe = Some(typed(probe));
        } else if !self.is_http_component {
            let probe = json!({ "tcpSocket": { "port": port }, "periodSeconds": 1 });
            container.readiness_probe.get_or_insert(typed(probe));
        }
    }

    fn set_limits(&self, container: &mut Container) {
        for (resource, limit) in [("memory", self.memory), ("cpu", self.cpu)] {
            if let Some(limit) = limit {
                let limits = container.resources.get_or_insert_default().limits.get_or_insert_default();
                limits.insert(resource.into(), Quantity(limit.to_string()));
            }
        }
        if let Some(limit) = self.cpu {
            let requests = container.resources.get_or_insert_default().requests.get_or_insert_default();
            let millis = limit.milli_value().min(CPU_REQUEST_MILLIS);
            requests.entry("cpu".into()).or_insert(Quantity(format!("{millis}m")));
        }
    }
}

/// Keeps a WebAssembly service from reserving its whole memory limit, and moves the requests into the bounds of their limits
/// and of the namespace's LimitRanges. The template must have its [`ProgramKind`].
pub fn set_requests(template: &mut PodTemplateSpec, ranges: &[LimitRangeItem]) -> anyhow::Result<()> {
    type Amount = naru_model::quantity::Quantity;
    let is_service = ProgramKind::of(template) != Some(ProgramKind::Process);
    let container = main_container(template.spec.get_or_insert_default())?;
    let Some(resources) = &mut container.resources else { return Ok(()) };
    if is_service && resources.limits.as_ref().is_some_and(|limits| limits.contains_key("memory")) {
        let requests = resources.requests.get_or_insert_default();
        requests.entry("memory".into()).or_insert_with(|| Quantity(MEMORY_REQUEST.into()));
    }
    for (name, request) in resources.requests.iter_mut().flatten() {
        let amount = |all: Option<&BTreeMap<String, Quantity>>| Amount::try_from(all?.get(name)?).ok();
        let (Ok(old), Some(limit)) = (Amount::try_from(&*request), amount(resources.limits.as_ref())) else {
            continue;
        };
        let by_ratio = |ratio: Amount| {
            let least = limit.nanos() as f64 / ratio.nanos().max(1) as f64;
            match name.as_str() {
                "cpu" => Amount::from_milli((least * 1000.0).ceil() as i64),
                _ => Amount::from_bytes(least.ceil() as i64),
            }
        };
        let ranges = ranges.iter().filter(|range| matches!(range.type_.as_str(), "Container" | "Pod"));
        let least = ranges.flat_map(|range| {
            [amount(range.min.as_ref()), amount(range.max_limit_request_ratio.as_ref()).map(by_ratio)]
        });
        let new = least.flatten().fold(old, Amount::max).min(limit);
        if new != old {
            *request = new.into();
        }
    }
    Ok(())
}

pub fn image_of(template: &PodTemplateSpec) -> &str {
    let container = containers(template).find(|container| container.name == CONTAINER);
    container.and_then(|container| container.image.as_deref()).unwrap_or_default()
}

/// Makes the containers that have no security context meet the Pod Security Standard `restricted`.
pub fn restrict(template: &mut PodTemplateSpec) {
    for container in template.spec.iter_mut().flat_map(|spec| &mut spec.containers) {
        container.security_context.get_or_insert_with(|| {
            typed(json!({
                "runAsNonRoot": true, "allowPrivilegeEscalation": false,
                "capabilities": { "drop": ["ALL"] }, "seccompProfile": { "type": "RuntimeDefault" },
            }))
        });
    }
}

/// The names of the Secrets and ConfigMaps that the template uses in the ways in which [`VersionChanges`] adds them.
pub fn references(template: &PodTemplateSpec) -> BTreeSet<&str> {
    let variables = containers(template).flat_map(|container| container.env.iter().flatten());
    let secrets = variables.filter_map(|variable| variable.value_from.as_ref()?.secret_key_ref.as_ref());
    let config_maps = volumes(template).filter_map(|volume| volume.config_map.as_ref());
    secrets.map(|secret| secret.name.as_str()).chain(config_maps.map(|map| map.name.as_str())).collect()
}

fn containers(template: &PodTemplateSpec) -> impl Iterator<Item = &Container> {
    template.spec.iter().flat_map(|pod| &pod.containers)
}

fn volumes(template: &PodTemplateSpec) -> impl Iterator<Item = &Volume> {
    template.spec.iter().flat_map(|pod| pod.volumes.iter().flatten())
}

pub fn main_container(pod: &mut PodSpec) -> anyhow::Result<&mut Container> {
    let container = pod.containers.iter_mut().find(|container| container.name == CONTAINER);
    container.with_context(|| {
        format!("the Deployment has no container {CONTAINER:?}: restore that name with kubectl")
    })
}

/// Sets the volume `name` to `source`, and mounts it where the runtime looks for it.
fn mount(pod: &mut PodSpec, name: &str, mut source: Value) -> anyhow::Result<()> {
    let mounts = main_container(pod)?.volume_mounts.get_or_insert_default();
    if mounts.iter().all(|mount| mount.name != name) {
        mounts.push(typed(json!({ "name": name, "mountPath": format!("/.naru/{name}") })));
    }
    source["name"] = name.into();
    let volumes = pod.volumes.get_or_insert_default();
    match volumes.iter_mut().find(|volume| volume.name == name) {
        Some(volume) => *volume = typed(source),
        None => volumes.push(typed(source)),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::application::objects::Application;

    fn pairs(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect()
    }

    #[test]
    fn a_version_keeps_what_no_flag_names() {
        let web = Application::new("shop", "web").unwrap();
        let mut template = web.first_deployment().spec.template;
        let first = VersionChanges {
            image: "web@sha256:1".into(),
            variables: pairs(&[("KEPT", "$(A)"), ("GONE", "1"), ("HIDDEN", "plain")]),
            secret: Some(web.secret("one", pairs(&[("TOKEN", "t")]))),
            migrations: Some(web.migrations("one", BTreeMap::new())),
            memory: "64Mi".parse().ok(),
            ..VersionChanges::default()
        };
        first.apply(&mut template).unwrap();
        let once = template.clone();
        first.apply(&mut template).unwrap();
        assert_eq!(template, once, "the same flags make no new version");

        let second = VersionChanges {
            image: "web@sha256:2".into(),
            secret: Some(web.secret("two", pairs(&[("HIDDEN", "h")]))),
            unset: vec!["GONE".into()],
            cpu: "2".parse().ok(),
            ..VersionChanges::default()
        };
        second.apply(&mut template).unwrap();
        let container = json!(containers(&template).next());
        let from = |secret, key| json!({ "name": key, "valueFrom": { "secretKeyRef": { "name": secret, "key": key } } });
        let kept = json!({ "name": "KEPT", "value": "$$(A)" });
        assert_eq!(container["env"], json!([from("web-two", "HIDDEN"), kept, from("web-one", "TOKEN")]));
        let resources = json!({ "limits": { "cpu": "2", "memory": "64Mi" }, "requests": { "cpu": "10m" } });
        assert_eq!(container["resources"], resources);
        assert_eq!(references(&template), ["web-migrations-one", "web-one", "web-two"].into());
    }

    #[test]
    fn a_service_requests_as_little_memory_as_its_namespace_allows() {
        let range =
            |name: &str, memory: &str| typed(json!({ "type": "Container", name: { "memory": memory } }));
        for (kind, limit, ranges, expected) in [
            (ProgramKind::Stateless, "128Mi", vec![], json!("1Mi")),
            (ProgramKind::Stateless, "1M", vec![], json!("1M")),
            (ProgramKind::Stateful, "128Mi", vec![range("min", "16Mi")], json!("16Mi")),
            (
                ProgramKind::Stateless,
                "128Mi",
                vec![range("min", "16Mi"), range("maxLimitRequestRatio", "4")],
                json!("32Mi"),
            ),
            (ProgramKind::Process, "128Mi", vec![], Value::Null),
        ] {
            let mut template = Application::new("shop", "web").unwrap().first_deployment().spec.template;
            VersionChanges { memory: limit.parse().ok(), ..Default::default() }.apply(&mut template).unwrap();
            kind.record(&mut template);
            set_requests(&mut template, &ranges).unwrap();
            assert_eq!(json!(containers(&template).next())["resources"]["requests"]["memory"], expected);
        }
    }

    #[test]
    fn a_tag_is_deployed_again_because_its_image_may_have_changed() {
        let web = Application::new("shop", "web").unwrap();
        let template_at = |time: &str| {
            let mut template = web.first_deployment().spec.template;
            let changes =
                VersionChanges { image: "web:v1".into(), deployed_at: time.into(), ..Default::default() };
            changes.apply(&mut template).unwrap();
            template
        };
        assert_ne!(template_at("10:00"), template_at("10:01"));
    }
}
