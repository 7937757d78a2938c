//! The pod of a version whose image runs workerd.
//!
//! A WebAssembly sidecar starts first and stops last. It applies the migrations, and gives workerd its configuration, Naru's
//! stores and the deliveries. So it has the main container's variables, and takes over the mounts that only a guest can use.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Container, EnvVar, PodSpec, PodTemplateSpec, Probe, SecurityContext, VolumeMount,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    address::PORT_NAME,
    manifest::{annotation, main_container_mut, retain, typed},
    names::CONTAINER,
    schema,
};

/// The name of the sidecar's container.
pub const SIDECAR: &str = "naru-bindings";
/// The sidecar's port, on the pod's localhost.
pub const SIDECAR_PORT: i32 = 15_801;
/// The port on localhost at which workerd gets deliveries from the sidecar.
const CONTROL_PORT: i32 = 15_802;
/// The port at which replicas with Durable Objects reach each other.
const PEER_PORT: i32 = 15_803;
pub(crate) const RESERVED_PORTS: [i32; 3] = [SIDECAR_PORT, CONTROL_PORT, PEER_PORT];
/// The prefix of the sidecar's own variables.
pub const VARIABLE_PREFIX: &str = "NARU_WORKERD_";
pub(crate) const READY_PATH: &str = "/.naru/ready";
/// The volume with workerd's cache, and its working copies of Durable Objects.
pub(crate) const VOLUME: &str = "naru-workerd";
/// The pod annotation with [`Workerd`], for adoption.
pub(crate) const ANNOTATION: &str = "deploy.naru.dev/workerd";

/// The second image of a JavaScript application on workerd, and the state that workerd keeps for it. `naru deploy` writes this.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.Workerd", transform = schema::object)]
pub struct Workerd {
    /// The image of the sidecar, which connects workerd to Naru's stores. Required.
    pub sidecar_image: String,
    /// The names of the classes of Durable Objects, by the keys under which their data is stored.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub classes: BTreeMap<String, String>,
    /// The names of the Workflows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub workflows: Vec<String>,
}

impl Workerd {
    /// Whether its replicas form a cluster. It can then have no canary, and one replica must always run, for alarms.
    pub fn has_objects(&self) -> bool {
        !self.classes.is_empty() || !self.workflows.is_empty()
    }
}

/// Whether `new` renames a class of `old`, or gives its name to another. Their pods must then not run at the same time, since
/// replicas call each other's objects by the name of the class.
pub(crate) fn renames_classes(old: &PodTemplateSpec, new: &PodTemplateSpec) -> bool {
    let [old, new] = [old, new].map(|template| {
        let text = template.metadata.as_ref().and_then(|metadata| annotation(metadata, ANNOTATION));
        text.and_then(|text| serde_json::from_str::<Workerd>(text).ok()).unwrap_or_default().classes
    });
    old.iter().any(|(key, name)| new.iter().any(|(new_key, new_name)| (key == new_key) != (name == new_name)))
}

/// The readiness probe of a version without a health path. A long request keeps workerd from responding for a while.
pub(crate) fn readiness_probe() -> Probe {
    typed(
        json!({ "httpGet": { "path": READY_PATH, "port": PORT_NAME }, "periodSeconds": 1, "timeoutSeconds": 3 }),
    )
}

/// Gives the main container, before any patch, the least rights, and probes that replace a blocked process.
pub(crate) fn confine(main: &mut Container) {
    main.security_context = Some(typed::<SecurityContext>(json!({
        "runAsNonRoot": true, "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true,
        "capabilities": { "drop": ["ALL"] },
    })));
    if main.ports.is_none() {
        return;
    }
    // It listens only after the migrations, which have their own deadline.
    main.startup_probe = Some(typed(
        json!({ "tcpSocket": { "port": PORT_NAME }, "periodSeconds": 1, "failureThreshold": 86_400 }),
    ));
    // At Cloudflare, a request may compute for 30 seconds. A blocked process ignores SIGTERM.
    main.liveness_probe = Some(typed(json!({
        "httpGet": { "path": "/.naru/alive", "port": PORT_NAME }, "timeoutSeconds": 5, "failureThreshold": 4,
        "terminationGracePeriodSeconds": 2,
    })));
}

/// Adds the sidecar, once the main container has all its variables and mounts. workerd listens on `port`.
pub(crate) fn add(workerd: &Workerd, port: i32, pod: &mut PodSpec) {
    let Some(main) = main_container_mut(pod) else { return };
    let mounts = main.volume_mounts.get_or_insert_default();
    let for_guest: Vec<_> = mounts.extract_if(.., |mount| is_for_guest(mount)).collect();
    mounts.push(typed(json!({ "name": VOLUME, "mountPath": "/data" })));
    let sidecar = Container {
        name: SIDECAR.into(),
        image: Some(workerd.sidecar_image.clone()),
        restart_policy: Some("Always".into()),
        ports: Some(vec![typed(json!({ "containerPort": SIDECAR_PORT }))]),
        env: Some(main.env.iter().flatten().cloned().chain(variables(port)).collect()),
        env_from: main.env_from.clone(),
        volume_mounts: Some(for_guest).filter(|mounts| !mounts.is_empty()),
        termination_message_policy: main.termination_message_policy.clone(),
        ..Container::default()
    };
    pod.init_containers.get_or_insert_default().push(sidecar);
    pod.volumes.get_or_insert_default().push(typed(json!({ "name": VOLUME, "emptyDir": {} })));
}

/// Undoes [`add`].
pub(crate) fn remove(pod: &mut PodSpec) {
    let sidecar = pod.init_containers.iter().flatten().find(|container| container.name == SIDECAR).cloned();
    let Some(sidecar) = sidecar else { return };
    retain(&mut pod.init_containers, |container| container.name != SIDECAR);
    retain(&mut pod.volumes, |volume| volume.name != VOLUME);
    let Some(main) = main_container_mut(pod) else { return };
    main.volume_mounts.get_or_insert_default().extend(sidecar.volume_mounts.into_iter().flatten());
    retain(&mut main.volume_mounts, |mount| mount.name != VOLUME);
}

fn is_for_guest(mount: &VolumeMount) -> bool {
    mount.mount_path.starts_with("/.naru/") || mount.mount_path == "/runtime-config.toml"
}

/// The sidecar makes workerd's configuration from these.
fn variables(port: i32) -> impl Iterator<Item = EnvVar> {
    let memory = json!({ "containerName": CONTAINER, "resource": "limits.memory", "divisor": "1Mi" });
    let variables = [
        ("HTTP", json!({ "value": format!("*:{port}") })),
        ("CONTROL", json!({ "value": format!("127.0.0.1:{CONTROL_PORT}") })),
        ("PEER_PORT", json!({ "value": PEER_PORT.to_string() })),
        (
            "ADDRESS",
            json!({ "valueFrom": { "fieldRef": { "apiVersion": "v1", "fieldPath": "status.podIP" } } }),
        ),
        ("MEMORY", json!({ "valueFrom": { "resourceFieldRef": memory } })),
    ];
    variables.into_iter().map(|(name, mut variable)| {
        variable["name"] = format!("{VARIABLE_PREFIX}{name}").into();
        typed(variable)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::{
        ApplicationSpec, TemplateContext, adopted_version,
        names::{ApplicationName, Track},
        pod_template,
    };

    #[test]
    fn the_sidecar_has_the_secrets_and_the_migrations_and_is_no_part_of_an_adopted_patch() {
        let name = ApplicationName::new("shop", "web").unwrap();
        let spec: ApplicationSpec = typed(json!({
            "image": "web:1", "program": "Process", "migrations": "web-migrations", "env": { "A": "1" },
            "workerd": { "sidecarImage": "web:2", "classes": { "Room": "Room" } },
        }));
        let secret_keys = ["TOKEN", ".runtime-config.toml"].map(String::from).into();
        let context = TemplateContext { secret_keys, ..TemplateContext::default() };
        let template = pod_template(&name, &spec, &spec.version, Track::Stable, &context).unwrap();
        assert_eq!(adopted_version(&name, &spec, &template, None), spec.version);

        let pod = json!(template.spec);
        let (main, sidecar) = (&pod["containers"][0], &pod["initContainers"][0]);
        let list = |items: &Value, field: &str| -> Vec<Value> {
            items.as_array().unwrap().iter().map(|item| item[field].clone()).collect()
        };
        assert_eq!(list(&main["env"], "name"), ["TOKEN", "A"]);
        assert_eq!(list(&sidecar["env"], "name")[..3], ["TOKEN", "A", "NARU_WORKERD_HTTP"]);
        assert_eq!(list(&main["volumeMounts"], "mountPath"), ["/data"]);
        assert_eq!(
            list(&sidecar["volumeMounts"], "mountPath"),
            ["/.naru/migrations", "/runtime-config.toml"]
        );
        assert_eq!(main["securityContext"]["capabilities"]["drop"], json!(["ALL"]));
    }
}
