//! Derives a version from a live pod template, for an Application that was created again or has lost its status.
//!
//! **Invariant:** nothing in a pod template is lost. All that no field of the spec explains becomes the version's patch,
//! apart from secrets, which belong to the application.

use k8s_openapi::{
    api::core::v1::{Container, PodTemplateSpec},
    apimachinery::pkg::{runtime::RawExtension, util::intstr::IntOrString},
};
use naru_model::pod::{DRAIN_PORT, SECRET_COMPONENTS};
use serde_json::{Map, Value, json};

use crate::{
    ApplicationSpec, Limits, ProgramKind, Version,
    address::{self, PORT_NAME},
    claim,
    defaults::without_defaults,
    manifest::{annotation, main_container, main_container_mut, volumes},
    names::{ApplicationName, TRACK},
    requests,
    scaling::{self, Idling, POD_IDLE_TIMEOUT},
    seccomp, secrets, send_to, service_container,
    template::{
        DEFAULT_PORT, KEY_VALUE_STORES, MIGRATIONS_VOLUME, PROGRAM, REQUEST_TIMEOUT, RESTARTED_AT,
        program_name, unpatched,
    },
    workerd,
};

/// The version whose pods, with the application's settings in `spec`, are those of `template`. `host` is
/// [`crate::TemplateContext::host`].
pub fn adopted_version(
    name: &ApplicationName,
    spec: &ApplicationSpec,
    template: &PodTemplateSpec,
    host: Option<&str>,
) -> Version {
    let mut live = template.clone();
    if let Some(container) = live.spec.as_mut().and_then(main_container_mut) {
        address::remove(container, &fields_of(template), host);
    }
    let mut version = fields_of(&live);
    let base = unpatched(name, spec, &version);

    let metadata = live.metadata.get_or_insert_default();
    metadata.labels.get_or_insert_default().retain(|label, _| label != TRACK && label != "pod-template-hash");
    let annotations = metadata.annotations.get_or_insert_default();
    for derived in [
        PROGRAM,
        DRAIN_PORT,
        POD_IDLE_TIMEOUT,
        KEY_VALUE_STORES,
        SECRET_COMPONENTS,
        secrets::HASH,
        send_to::ANNOTATION,
    ] {
        match base.metadata.as_ref().and_then(|metadata| annotation(metadata, derived)) {
            Some(value) => annotations.insert(derived.into(), value.into()),
            None => annotations.remove(derived),
        };
    }
    let pod = live.spec.get_or_insert_default();
    service_container::remove(pod);
    workerd::remove(pod);
    secrets::remove(name, &spec.secrets, pod);
    claim::unmount(name, pod);
    scaling::remove_tolerations(pod);
    if version.program.unwrap_or_default() == ProgramKind::Process {
        seccomp::remove(pod);
    }
    if let (Some(container), Some(rendered)) =
        (main_container_mut(pod), base.spec.as_ref().and_then(main_container))
    {
        if matches!(Idling::of(spec, version.program.unwrap_or_default()), Idling::InPlace(_)) {
            requests::remove_for_idling(container);
        }
        align(container, rendered, &version);
    }
    let patch = difference(&without_defaults(&base), &without_defaults(&live), "");
    version.pod_template_patch = patch.map(RawExtension);
    version
}

/// The version's fields, without a patch.
fn fields_of(template: &PodTemplateSpec) -> Version {
    let annotated = |name: &str| annotation(template.metadata.as_ref()?, name).map(str::to_owned);
    let Some(pod) = &template.spec else { return Version::default() };
    let Some(container) = main_container(pod) else { return Version::default() };

    let programs = [
        ProgramKind::Stateless,
        ProgramKind::Stateful,
        ProgramKind::Subscriber,
        ProgramKind::WithService,
        ProgramKind::Process,
    ];
    let program = annotated(PROGRAM).unwrap_or_default();
    let args = container.args.iter().flatten().map(|arg| unescaped(arg));
    let plain = container.env.iter().flatten().filter(|variable| variable.value_from.is_none());
    let env = plain.filter_map(|variable| {
        Some((variable.name.clone(), unescaped(variable.value.as_deref().unwrap_or_default())?))
    });
    let limit = |name: &str| container.resources.as_ref()?.limits.as_ref()?.get(name).cloned();
    let port = container.ports.iter().flatten().find(|port| port.name.as_deref() == Some(PORT_NAME));
    let health_request = container.readiness_probe.as_ref().and_then(|probe| probe.http_get.as_ref());
    let migrations = volumes(pod).find(|volume| volume.name == MIGRATIONS_VOLUME);
    let stores = annotated(KEY_VALUE_STORES).unwrap_or_default();
    let stores = stores.split([',', ' ', '\n']).filter(|item| !item.is_empty());
    Version {
        image: container.image.clone().unwrap_or_default(),
        image_pull_secret: pod.image_pull_secrets.iter().flatten().next().map(|secret| secret.name.clone()),
        program: programs.into_iter().find(|kind| program_name(*kind) == program),
        workerd: annotated(workerd::ANNOTATION).and_then(|text| serde_json::from_str(&text).ok()),
        args: args.collect::<Option<_>>().unwrap_or_default(),
        env: env.collect(),
        limits: Limits {
            memory: limit("memory"),
            cpu: limit("cpu"),
            request_timeout: annotated(REQUEST_TIMEOUT),
        },
        port: port.map(|port| port.container_port).filter(|port| *port != DEFAULT_PORT),
        health_path: health_request
            .filter(|request| request.port == IntOrString::String(PORT_NAME.into()))
            .and_then(|request| request.path.clone())
            .filter(|path| path != workerd::READY_PATH),
        migrations: migrations.and_then(|volume| Some(volume.config_map.as_ref()?.name.clone())),
        key_value_stores: stores
            .map(|item| item.split_once('=').unwrap_or((item, item)))
            .map(|(label, store)| (label.to_owned(), store.to_owned()))
            .collect(),
        send_to: send_to::from_annotation(&annotated(send_to::ANNOTATION).unwrap_or_default()),
        restarted_at: annotated(RESTARTED_AT),
        ..Version::default()
    }
}

/// Removes differences from the `rendered` container that have no meaning. In a patch, they would override the fields of
/// all later versions.
fn align(container: &mut Container, rendered: &Container, version: &Version) {
    if let Some(resources) = &mut container.resources {
        requests::remove(resources, version.program.unwrap_or_default());
    }
    if !version.args.is_empty() {
        container.args.clone_from(&rendered.args);
    }
    for variable in container.env.iter_mut().flatten() {
        if let Some(same) = rendered.env.iter().flatten().find(|other| other.name == variable.name) {
            variable.clone_from(same);
        }
    }
    let is_own = |port: &IntOrString| *port == IntOrString::String(PORT_NAME.into());
    let probe = container.readiness_probe.as_ref();
    if probe.is_none_or(|probe| probe.tcp_socket.as_ref().is_some_and(|socket| is_own(&socket.port))) {
        container.readiness_probe.clone_from(&rendered.readiness_probe);
    }
    if rendered.ports.is_none() {
        container.ports.take_if(|ports| ports.len() == 1);
    }
}

/// The text that Kubernetes makes of an argument or a value. `None` if that depends on a variable.
fn unescaped(text: &str) -> Option<String> {
    (!text.replace("$$", "").contains("$(")).then(|| text.replace("$$", "$"))
}

/// The strategic merge patch that turns `base` into `live`, which are values of `field`. `None` if they are equal.
fn difference(base: &Value, live: &Value, field: &str) -> Option<Value> {
    // Of the lists that are merged by key, an unpatched template has only these.
    let merge_key = match field {
        "containers" | "env" | "imagePullSecrets" | "volumes" => Some("name"),
        "ports" => Some("containerPort"),
        "volumeMounts" => Some("mountPath"),
        _ => None,
    };
    match (base, live, merge_key) {
        (Value::Object(base), Value::Object(live), _) => {
            let removed = base.keys().filter(|name| !live.contains_key(*name));
            let mut patch: Map<_, _> = removed.map(|name| (name.clone(), Value::Null)).collect();
            for (name, new) in live {
                let change =
                    base.get(name).map_or_else(|| Some(new.clone()), |old| difference(old, new, name));
                patch.extend(change.map(|change| (name.clone(), change)));
            }
            (!patch.is_empty()).then_some(Value::Object(patch))
        }
        (Value::Array(base), Value::Array(live), Some(key)) => {
            let removed = base.iter().filter(|old| live.iter().all(|new| new[key] != old[key]));
            let mut patch: Vec<_> = removed.map(|old| json!({ key: old[key], "$patch": "delete" })).collect();
            patch.extend(live.iter().filter_map(|new| {
                let Some(old) = base.iter().find(|old| old[key] == new[key]) else {
                    return Some(new.clone());
                };
                let mut change = difference(old, new, "")?;
                change[key] = new[key].clone();
                Some(change)
            }));
            (!patch.is_empty()).then_some(Value::Array(patch))
        }
        _ => (base != live).then(|| live.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{TemplateContext, is_equivalent, manifest::typed, names::Track, pod_template};

    fn web() -> ApplicationName {
        ApplicationName::new("shop", "web").unwrap()
    }

    /// A pod template as the API stores it, with defaults.
    fn stored() -> Value {
        let term = json!({ "labelSelector": { "matchLabels": web().labels() }, "topologyKey": "kubernetes.io/hostname" });
        let container = json!({
            "name": "main", "image": "web:v1", "imagePullPolicy": "IfNotPresent", "args": ["$$HOME"],
            "env": [{ "name": "Z", "value": "$$(A)" }, { "name": "EMPTY" }],
            "ports": [{ "name": "http", "containerPort": 8080, "protocol": "TCP" }],
            "readinessProbe": {
                "httpGet": { "path": "/up", "port": "http", "scheme": "HTTP" },
                "periodSeconds": 2, "timeoutSeconds": 2, "successThreshold": 1, "failureThreshold": 3,
            },
            "resources": { "limits": { "cpu": "500m", "memory": "64Mi" }, "requests": { "cpu": "0", "memory": "256Ki" } },
            "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "FallbackToLogsOnError",
            "volumeMounts": [
                { "name": "migrations", "mountPath": "/.naru/migrations" },
                { "name": "naru-data", "mountPath": "/db", "subPath": "files/db" },
            ],
        });
        let pod = json!({
            "automountServiceAccountToken": false, "enableServiceLinks": false, "dnsPolicy": "ClusterFirst",
            "restartPolicy": "Always", "schedulerName": "default-scheduler", "securityContext": {},
            "terminationGracePeriodSeconds": 30, "containers": [container],
            "affinity": { "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [term] } },
            "volumes": [
                { "name": "migrations", "configMap": { "name": "web-migrations-1", "defaultMode": 420 } },
                { "name": "naru-data", "persistentVolumeClaim": { "claimName": "web-data" } },
            ],
        });
        let annotations = json!({
            "wasm.naru.dev/key-value-store": "web", "wasm.naru.dev/idle-timeout": "10m",
            "wasm.naru.dev/sqlite": "web", "wasm.naru.dev/blobs": "web", "wasm.naru.dev/queues": "web",
            "deploy.naru.dev/program": "stateful", "kubectl.kubernetes.io/restartedAt": "noon",
        });
        let metadata = json!({ "labels": web().pod_labels(Track::Stable), "annotations": annotations });
        json!({ "metadata": metadata, "spec": pod })
    }

    fn adopted(template: Value) -> ApplicationSpec {
        let spec: ApplicationSpec = typed(json!({ "idleTimeout": "10m", "storage": { "paths": ["/db"] } }));
        ApplicationSpec { version: adopted_version(&web(), &spec, &typed(template), None), ..spec }
    }

    fn rendered(spec: &ApplicationSpec) -> PodTemplateSpec {
        pod_template(&web(), spec, &spec.version, Track::Stable, &TemplateContext::default()).unwrap()
    }

    #[test]
    fn an_unchanged_template_needs_no_patch_and_keeps_its_pods() {
        let spec = adopted(stored());
        let expected = json!({
            "image": "web:v1", "program": "Stateful", "args": ["$HOME"], "env": { "EMPTY": "", "Z": "$(A)" },
            "limits": { "cpu": "500m", "memory": "64Mi" }, "healthPath": "/up", "migrations": "web-migrations-1",
            "idleTimeout": "10m", "storage": { "paths": ["/db"] },
        });
        assert_eq!(json!(spec), expected);
        assert!(is_equivalent(&rendered(&spec), &typed(stored())));

        let mut earlier = stored();
        earlier["spec"]["containers"][0]["resources"]["requests"] = json!({ "cpu": "10m", "memory": "1Mi" });
        assert_eq!(json!(adopted(earlier)), expected);
    }

    #[test]
    fn changes_with_kubectl_become_the_patch() {
        let mut changed = stored();
        let pod = &mut changed["spec"];
        pod["nodeSelector"] = json!({ "disk": "ssd" });
        pod.as_object_mut().unwrap().remove("automountServiceAccountToken");
        let own_secret =
            json!({ "name": "KEY", "valueFrom": { "secretKeyRef": { "name": "vault", "key": "KEY" } } });
        let reference = json!({ "name": "URL", "value": "http://$(Z)" });
        let container = &mut pod["containers"][0];
        container["env"].as_array_mut().unwrap().extend([own_secret.clone(), reference.clone()]);
        container["volumeMounts"][1]["readOnly"] = json!(true);
        let mount = container["volumeMounts"][1].clone();
        let volume = pod["volumes"][1].clone();

        let spec = adopted(changed);
        let main = json!({ "name": "main", "env": [own_secret, reference], "volumeMounts": [mount] });
        let expected = json!({ "spec": {
            "automountServiceAccountToken": null, "nodeSelector": { "disk": "ssd" },
            "containers": [main], "volumes": [volume],
        } });
        assert_eq!(spec.version.pod_template_patch, Some(RawExtension(expected)));
        let template = rendered(&spec);
        assert_eq!(claim::mounts(&web(), template.spec.as_ref().unwrap()).len(), 1);
        assert_eq!(adopted_version(&web(), &spec, &template, None), spec.version);
    }

    #[test]
    fn secrets_are_no_part_of_a_version() {
        let mut template = stored();
        let reference = json!({ "name": "web-secrets", "key": "TOKEN", "optional": true });
        template["spec"]["containers"][0]["env"] =
            json!([{ "name": "TOKEN", "valueFrom": { "secretKeyRef": reference } }]);
        let version = adopted(template).version;
        assert!(version.env.is_empty() && version.pod_template_patch.is_none(), "{version:?}");
    }
}
