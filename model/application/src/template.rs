//! Makes the pod template of a version.
//!
//! The version's fields come first, then its patch, and last all that belongs to the application or its namespace:
//! secrets, data and bounds. So no patch can remove those, and they take the patch's volumes and limits into account.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::{
    api::core::v1::{Container, EnvVar, LimitRangeItem, PodSpec, PodTemplateSpec, Probe},
    apimachinery::pkg::api::resource::Quantity,
};
use naru_model::{
    patch::{apply_strategic, merge_keys},
    pod::{DRAIN_PORT, SECRET_COMPONENTS},
};
use serde_json::{Value, json};

use crate::{
    ApplicationSpec, Exposure, ProgramKind, Version,
    address::{self, PORT_NAME},
    claim,
    http_server::is_http_server,
    manifest::{main_container_mut, typed},
    names::{ApplicationName, CONTAINER, Track},
    requests,
    scaling::{self, Idling, POD_IDLE_TIMEOUT},
    seccomp, secrets, send_to, service_container, workerd,
};

pub(crate) const DEFAULT_PORT: i32 = 8080;
pub(crate) const MIGRATIONS_VOLUME: &str = "migrations";
/// The pod annotation with the [`ProgramKind`].
pub(crate) const PROGRAM: &str = "deploy.naru.dev/program";
/// The pod annotation with [`Version::restarted_at`].
pub(crate) const RESTARTED_AT: &str = "deploy.naru.dev/restarted-at";
pub(crate) const REQUEST_TIMEOUT: &str = "wasm.naru.dev/request-timeout";
pub(crate) const KEY_VALUE_STORES: &str = "wasm.naru.dev/key-value-stores";
const KEY_VALUE_STORE: &str = "wasm.naru.dev/key-value-store";
/// The pod annotations whose value is the owner of the program's databases, blobs and queues in the data store.
pub const DATA_STORE_ANNOTATIONS: [&str; 3] =
    ["wasm.naru.dev/sqlite", "wasm.naru.dev/blobs", "wasm.naru.dev/queues"];

/// The state of the cluster on which a pod template depends. The default is that of an empty namespace.
#[derive(Debug, Clone, Default)]
pub struct TemplateContext {
    /// The keys of the application's Secret.
    pub secret_keys: BTreeSet<String>,
    /// The keys of the Secrets that the spec names. See [`secrets::sources`].
    pub named_secret_keys: BTreeMap<String, String>,
    /// Changes with the Secrets' values, and must not reveal them.
    pub secrets_hash: Option<String>,
    /// See [`crate::secret_scopes::SecretScopes::restricted`].
    pub restricted_secrets: BTreeMap<String, BTreeSet<String>>,
    /// The bounds of the namespace's LimitRanges.
    pub limit_ranges: Vec<LimitRangeItem>,
    /// Whether the namespace enforces the Pod Security Standard `restricted`.
    pub is_restricted: bool,
    /// The name by which clients reach the application, for the `Host` of its health check.
    pub host: Option<String>,
    /// Leaves out the default seccomp profile. See [`crate::VersionRecord::default_seccomp`].
    pub is_unconfined: bool,
}

/// Why a version's patch yields no pod template. No message names the patch's field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TemplatePatchError {
    #[error("{0}")]
    DoesNotApply(String),
    #[error("its result is no pod template: {0}")]
    NoTemplate(String),
    #[error("it removes the container {CONTAINER}")]
    RemovesContainer,
    #[error("it names the container service, which is a copy of {CONTAINER}: patch that instead")]
    NamesService,
}

/// The template of the track's pods for `version`, without the API's defaults. The version in `spec` is not used.
pub fn pod_template(
    name: &ApplicationName,
    spec: &ApplicationSpec,
    version: &Version,
    track: Track,
    context: &TemplateContext,
) -> Result<PodTemplateSpec, TemplatePatchError> {
    let mut template = unpatched(name, spec, version);
    if let Some(patch) = &version.pod_template_patch {
        template = patched(&template, &patch.0)?;
    }
    let metadata = template.metadata.get_or_insert_default();
    metadata.labels.get_or_insert_default().extend(name.pod_labels(track));
    if let Some(hash) = &context.secrets_hash {
        metadata.annotations.get_or_insert_default().insert(secrets::HASH.into(), hash.clone());
    }
    let mut restricted = context.restricted_secrets.clone();
    restricted
        .retain(|key, _| context.secret_keys.contains(key) || context.named_secret_keys.contains_key(key));
    if !restricted.is_empty() {
        metadata
            .annotations
            .get_or_insert_default()
            .insert(SECRET_COMPONENTS.into(), json!(restricted).to_string());
    }

    let pod = template.spec.get_or_insert_default();
    // A merge puts new items first, but kubectl chooses the first container, and variables refer to earlier ones.
    pod.containers.sort_by_key(|container| container.name != CONTAINER);
    let container = main_container_mut(pod).ok_or(TemplatePatchError::RemovesContainer)?;
    if let Some(variables) = &mut container.env {
        variables.sort_by_key(|variable| !version.env.contains_key(&variable.name));
    }
    address::add(container, version, context.host.as_deref());
    if matches!(Idling::of(spec, version.program.unwrap_or_default()), Idling::InPlace(_)) {
        requests::add_for_idling(container, &context.limit_ranges);
    }
    if let Some(resources) = &mut container.resources {
        requests::add(resources, version.program.unwrap_or_default(), &context.limit_ranges);
    }
    secrets::add(name, &context.secret_keys, &context.named_secret_keys, pod);
    if let Some(storage) = &spec.storage {
        claim::mount(name, storage, pod);
    }
    if version.program == Some(ProgramKind::WithService) {
        if pod.containers.iter().any(|container| container.name == service_container::NAME) {
            return Err(TemplatePatchError::NamesService);
        }
        service_container::add(pod);
    }
    if let Some(settings) = &version.workerd {
        workerd::add(settings, version.port.unwrap_or(DEFAULT_PORT), pod);
    }
    scaling::add_tolerations(pod);
    if version.program.unwrap_or_default() == ProgramKind::Process && !context.is_unconfined {
        seccomp::add(pod);
    }
    if context.is_restricted {
        restrict(pod);
    }
    Ok(template)
}

/// The template to which the version's patch applies.
pub(crate) fn unpatched(
    name: &ApplicationName,
    spec: &ApplicationSpec,
    version: &Version,
) -> PodTemplateSpec {
    let volumes = version
        .migrations
        .as_ref()
        .map(|config_map| json!([{ "name": MIGRATIONS_VOLUME, "configMap": { "name": config_map } }]));
    typed(json!({
        "metadata": { "labels": name.labels(), "annotations": annotations(name, spec, version) },
        "spec": {
            "automountServiceAccountToken": false,
            // A variable such as `DB_PORT` of a Service `db` would look like the program's configuration.
            "enableServiceLinks": false,
            "containers": [container(spec, version)],
            "volumes": volumes,
            "imagePullSecrets": version.image_pull_secret.as_ref().map(|name| json!([{ "name": name }])),
        },
    }))
}

pub(crate) fn program_name(program: ProgramKind) -> &'static str {
    match program {
        ProgramKind::Stateless => "stateless",
        ProgramKind::Stateful => "stateful",
        ProgramKind::Subscriber => "subscriber",
        ProgramKind::WithService => "with-service",
        ProgramKind::Process => "process",
    }
}

fn annotations(
    name: &ApplicationName,
    spec: &ApplicationSpec,
    version: &Version,
) -> BTreeMap<&'static str, String> {
    let program = version.program.unwrap_or_default();
    let mut annotations =
        BTreeMap::from([(KEY_VALUE_STORE, name.name.clone()), (PROGRAM, program_name(program).to_owned())]);
    // Volumes that a patch mounts below `/.naru` take precedence.
    annotations.extend(DATA_STORE_ANNOTATIONS.map(|key| (key, name.name.clone())));
    annotations.extend(version.restarted_at.clone().map(|time| (RESTARTED_AT, time)));
    annotations.extend(version.limits.request_timeout.clone().map(|timeout| (REQUEST_TIMEOUT, timeout)));
    annotations
        .extend(version.workerd.as_ref().map(|settings| (workerd::ANNOTATION, json!(settings).to_string())));
    if let Idling::InPlace(timeout) = Idling::of(spec, program) {
        annotations.insert(POD_IDLE_TIMEOUT, timeout.into());
    }
    if is_http_server(spec, program) {
        annotations.insert(DRAIN_PORT, version.port.unwrap_or(DEFAULT_PORT).to_string());
    }
    annotations.extend(send_to::to_annotation(&version.send_to).map(|queues| (send_to::ANNOTATION, queues)));
    if !version.key_value_stores.is_empty() {
        let stores = version.key_value_stores.iter();
        let stores = stores
            .map(|(label, store)| if label == store { label.clone() } else { format!("{label}={store}") });
        annotations.insert(KEY_VALUE_STORES, stores.collect::<Vec<_>>().join(","));
    }
    annotations
}

fn container(spec: &ApplicationSpec, version: &Version) -> Container {
    let variable = |(name, value): (&String, &String)| EnvVar {
        name: name.clone(),
        value: Some(literal(value)),
        value_from: None,
    };
    let mut container = Container {
        name: CONTAINER.into(),
        image: Some(version.image.clone()),
        args: (!version.args.is_empty()).then(|| version.args.iter().map(|arg| literal(arg)).collect()),
        env: (!version.env.is_empty()).then(|| version.env.iter().map(variable).collect()),
        // The pod of a failed version is deleted, so the end of its log must be in its status.
        termination_message_policy: Some("FallbackToLogsOnError".into()),
        ..Container::default()
    };
    for (resource, limit) in [("memory", &version.limits.memory), ("cpu", &version.limits.cpu)] {
        if let Some(limit) = limit {
            let limits = container.resources.get_or_insert_default().limits.get_or_insert_default();
            limits.insert(resource.into(), canonical(limit));
        }
    }
    if spec.expose != Some(Exposure::None) {
        let port = json!({ "name": PORT_NAME, "containerPort": version.port.unwrap_or(DEFAULT_PORT) });
        container.ports = Some(vec![typed(port)]);
        container.readiness_probe = probe(version);
    }
    if version.migrations.is_some() {
        let mount = json!({ "name": MIGRATIONS_VOLUME, "mountPath": "/.naru/migrations" });
        container.volume_mounts = Some(vec![typed(mount)]);
    }
    if version.workerd.is_some() {
        workerd::confine(&mut container);
    }
    container
}

/// A `wasi:http` service listens as soon as it runs, and needs no probe.
fn probe(version: &Version) -> Option<Probe> {
    let probe = match &version.health_path {
        Some(path) => {
            json!({ "httpGet": { "path": path, "port": PORT_NAME }, "periodSeconds": 2, "timeoutSeconds": 2 })
        }
        None if version.workerd.is_some() => return Some(workerd::readiness_probe()),
        None if version.program.unwrap_or_default() == ProgramKind::Process => {
            json!({ "tcpSocket": { "port": PORT_NAME }, "periodSeconds": 1 })
        }
        None => return None,
    };
    Some(typed(probe))
}

fn patched(template: &PodTemplateSpec, patch: &Value) -> Result<PodTemplateSpec, TemplatePatchError> {
    let mut document = json!(template);
    apply_strategic(&mut document, patch, &merge_keys::type_name("", "v1", "PodTemplateSpec"))
        .map_err(|error| TemplatePatchError::DoesNotApply(error.to_string()))?;
    naru_model::json::from_value(&document).map_err(|error| TemplatePatchError::NoTemplate(error.to_string()))
}

/// Makes the containers that have no security context meet the Pod Security Standard `restricted`.
fn restrict(pod: &mut PodSpec) {
    for container in pod.containers.iter_mut().chain(pod.init_containers.iter_mut().flatten()) {
        container.security_context.get_or_insert_with(|| {
            typed(json!({
                "runAsNonRoot": true, "allowPrivilegeEscalation": false,
                "capabilities": { "drop": ["ALL"] }, "seccompProfile": { "type": "RuntimeDefault" },
            }))
        });
    }
}

/// Escapes a value in which Kubernetes would expand `$(NAME)`.
pub(crate) fn literal(text: &str) -> String {
    text.replace('$', "$$")
}

/// The quantity as the API stores it.
pub(crate) fn canonical(quantity: &Quantity) -> Quantity {
    naru_model::quantity::Quantity::try_from(quantity).map_or_else(|_| quantity.clone(), Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(spec: Value, context: &TemplateContext) -> Result<Value, TemplatePatchError> {
        let (web, spec) = (ApplicationName::new("shop", "web").unwrap(), typed::<ApplicationSpec>(spec));
        pod_template(&web, &spec, &spec.version, Track::Canary, context).map(|template| json!(template))
    }

    fn main_of(spec: Value) -> Value {
        render(spec, &TemplateContext::default()).unwrap()["spec"]["containers"][0].clone()
    }

    fn port(value: &str) -> Value {
        json!({ "name": "PORT", "value": value })
    }

    #[test]
    fn a_server_is_told_its_port_and_is_checked_by_its_host() {
        assert_eq!(main_of(json!({ "port": 3000 }))["env"], json!([port("3000")]));
        assert_eq!(main_of(json!({ "env": { "PORT": "1" } }))["env"], json!([port("1")]));
        assert_eq!(main_of(json!({ "program": "Stateless" }))["env"], Value::Null);
        let context = TemplateContext { host: Some("shop.test".into()), ..TemplateContext::default() };
        let template = render(json!({ "healthPath": "/up" }), &context).unwrap();
        let request = &template["spec"]["containers"][0]["readinessProbe"]["httpGet"];
        assert_eq!(request["httpHeaders"], json!([{ "name": "Host", "value": "shop.test" }]));
    }

    #[test]
    fn secrets_replace_variables_and_the_runtime_configuration_is_a_file() {
        let context = TemplateContext {
            secret_keys: ["TOKEN", ".runtime-config.toml"].map(String::from).into(),
            secrets_hash: Some("1a".into()),
            ..TemplateContext::default()
        };
        let template = render(json!({ "env": { "KEPT": "$(A)", "TOKEN": "plain" } }), &context).unwrap();
        let container = &template["spec"]["containers"][0];
        let reference = json!({ "name": "web-secrets", "key": "TOKEN", "optional": true });
        let token = json!({ "name": "TOKEN", "valueFrom": { "secretKeyRef": reference } });
        assert_eq!(container["env"], json!([token, { "name": "KEPT", "value": "$$(A)" }, port("8080")]));
        assert_eq!(container["volumeMounts"][0]["mountPath"], "/runtime-config.toml");
        assert_eq!(template["metadata"]["annotations"][secrets::HASH], "1a");
    }

    #[test]
    fn the_probe_follows_the_program_and_the_exposure() {
        assert_eq!(main_of(json!({}))["readinessProbe"]["tcpSocket"]["port"], "http");
        assert_eq!(main_of(json!({ "program": "Stateless" }))["readinessProbe"], Value::Null);
        assert_eq!(main_of(json!({ "healthPath": "/up" }))["readinessProbe"]["httpGet"]["path"], "/up");
        let worker = main_of(json!({ "expose": "None" }));
        assert_eq!((&worker["ports"], &worker["readinessProbe"]), (&Value::Null, &Value::Null));
    }

    #[test]
    fn a_patch_adds_to_the_template_but_cannot_leave_its_track() {
        let patch = json!({
            "metadata": { "labels": { "deploy.naru.dev/track": "stable", "team": "a" } },
            "spec": { "containers": [
                { "name": "proxy", "image": "proxy" },
                { "name": "main", "env": [{ "name": "A", "value": "$(Z)" }] },
            ] },
        });
        let context = TemplateContext { is_restricted: true, ..TemplateContext::default() };
        let spec = json!({ "image": "web", "env": { "Z": "1" }, "podTemplatePatch": patch });
        let template = render(spec, &context).unwrap();
        let (labels, containers) = (&template["metadata"]["labels"], &template["spec"]["containers"]);
        assert_eq!((&labels["deploy.naru.dev/track"], &labels["team"]), (&json!("canary"), &json!("a")));
        assert_eq!(containers[0]["image"], "web");
        assert_eq!(
            containers[0]["env"],
            json!([{ "name": "Z", "value": "1" }, { "name": "A", "value": "$(Z)" }, port("8080")])
        );
        assert_eq!(containers[1]["securityContext"]["runAsNonRoot"], true);

        let removal = json!({ "spec": { "containers": [{ "name": "main", "$patch": "delete" }] } });
        let error = render(json!({ "podTemplatePatch": removal }), &context).unwrap_err();
        assert_eq!(error.to_string(), "it removes the container main");
    }

    #[test]
    fn a_linux_container_has_the_default_seccomp_profile_unless_its_patch_names_another() {
        let profile = |spec| {
            let template = render(spec, &TemplateContext::default()).unwrap();
            template["spec"]["securityContext"]["seccompProfile"]["type"].clone()
        };
        let patched = |context| json!({ "podTemplatePatch": { "spec": { "securityContext": context } } });
        assert_eq!(profile(json!({})), "RuntimeDefault");
        assert_eq!(profile(patched(json!({ "runAsUser": 7 }))), "RuntimeDefault");
        assert_eq!(profile(patched(json!({ "seccompProfile": { "type": "Unconfined" } }))), "Unconfined");
        assert_eq!(profile(json!({ "program": "Stateless" })), Value::Null);
    }

    #[test]
    fn only_a_pod_without_a_claim_leaves_a_lost_node_soon() {
        let tolerations =
            |spec| render(spec, &TemplateContext::default()).unwrap()["spec"]["tolerations"].clone();
        assert_eq!(tolerations(json!({}))[1]["tolerationSeconds"], 10);
        assert_eq!(tolerations(json!({ "storage": { "paths": ["/db"] } })), Value::Null);
    }
}
