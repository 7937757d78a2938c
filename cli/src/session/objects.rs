//! The Kubernetes objects of a session. Its pod is that of a deployed application, with data of its own.

use std::collections::BTreeMap;

use anyhow::{anyhow, bail};
use k8s_openapi::{
    api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, PodSpec, Secret, Service},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use kube::{Resource as _, ResourceExt as _};
use naru_application::{
    ApplicationSpec, DATA_STORE_ANNOTATIONS, ProgramKind, Storage, TemplateContext, Version, claim,
    names::{ApplicationName, Track},
    pod_template,
    queue::Queue,
    queue_specs, send_to, service_container,
    task::{Purpose, Task, release_timeout},
};
use naru_keyvalue::OWNED_STORE_PREFIX;
use naru_project::service_name;
use naru_streaming::tunnel;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::args::Volume;

/// The grace period for a program to exit after SIGTERM.
pub const GRACE_SECONDS: u32 = 5;
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
const MANAGER: &str = "naru-run";
const INSTANCE: &str = "app.kubernetes.io/instance";
const KEY_VALUE_STORE: &str = "wasm.naru.dev/key-value-store";
const KEY_VALUE_STORES: &str = "wasm.naru.dev/key-value-stores";
const DATA_VOLUME: &str = "naru-data";

/// The object that owns all others of a session, and its data. It is no Service, whose name could take the
/// calls that are meant for a deployed application.
pub fn owner(program: &str) -> ConfigMap {
    let prefix = format!("{}-run-", service_name(program));
    typed(json!({ "metadata": { "generateName": prefix, "labels": { MANAGED_BY: MANAGER } } }))
}

/// Makes the objects that belong to a session's [`owner`].
pub struct Objects {
    name: String,
    owner: Option<OwnerReference>,
    /// The store behind the label `default`, and the owner of all other data. The names of further stores begin with it.
    store: String,
}

/// The properties of a pod that are not in an application's spec.
#[derive(Default)]
pub struct PodParts<'a> {
    pub image: String,
    pub port: u16,
    /// Whether the program may run without listening. A component listens as soon as it has started.
    pub needs_probe: bool,
    pub has_stdin: bool,
    pub volumes: &'a [Volume],
    /// The node on which it must run.
    pub node: Option<&'a String>,
    /// The name of [`Objects::migrations`].
    pub migrations: Option<String>,
    /// The name of [`Objects::secret`], whose keys are in `context`.
    pub secret: Option<String>,
    /// The name of [`Objects::claim`]. Without one, files last as long as the pod.
    pub claim: Option<&'a String>,
    pub context: TemplateContext,
}

impl Objects {
    pub fn owned_by(owner: &ConfigMap) -> Self {
        let store = format!("{OWNED_STORE_PREFIX}{}", owner.uid().unwrap_or_default());
        Self { name: owner.name_any(), owner: owner.owner_ref(&()), store }
    }

    /// For a member in a cluster of its own. It has the names that a deployment would give it, so that the others find it.
    pub fn of_member(owner: &ConfigMap, name: &str) -> Self {
        Self { name: name.into(), owner: owner.owner_ref(&()), store: name.into() }
    }

    pub fn is_member(&self) -> bool {
        self.name == self.store
    }

    /// The names of the session's other objects begin with it, and a dash.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The owner of the session's data, as `--app` takes it. The cluster deletes that data with the session.
    pub fn data_owner(&self) -> &str {
        &self.store
    }

    /// The Service for deliveries. It has the session's name, which no client of a deployed application calls.
    pub fn service(&self) -> Service {
        let ports = json!([{ "name": "http", "port": 80, "targetPort": "http" }]);
        let selector = json!({ MANAGED_BY: MANAGER, INSTANCE: self.name });
        typed(json!({ "metadata": self.named(&self.name), "spec": { "selector": selector, "ports": ports } }))
    }

    pub fn queues(&self, spec: &ApplicationSpec) -> Vec<Queue> {
        let specs = queue_specs(&self.store, &self.name, spec).into_iter();
        specs.map(|(name, spec)| Queue { metadata: self.named(&name), spec, ..Queue::default() }).collect()
    }

    pub fn selector(&self) -> String {
        format!("{MANAGED_BY}={MANAGER},{INSTANCE}={}", self.name)
    }

    pub fn migrations(&self, files: &BTreeMap<String, String>) -> ConfigMap {
        typed(json!({ "metadata": self.metadata("-migrations"), "data": files }))
    }

    pub fn secret(&self, values: &BTreeMap<String, String>) -> Secret {
        typed(json!({ "metadata": self.metadata("-secrets"), "stringData": values }))
    }

    pub fn claim(&self, storage: &Storage) -> PersistentVolumeClaim {
        let size = storage.size.as_ref().map_or(claim::DEFAULT_SIZE, |size| size.0.as_str());
        typed(json!({
            "metadata": self.metadata("-data"),
            "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": size } } },
        }))
    }

    /// # Errors
    /// If the spec's patch of the pod template does not apply, or weakens the sandbox.
    pub fn pod(&self, spec: &ApplicationSpec, parts: &PodParts) -> anyhow::Result<Pod> {
        let version = Version {
            image: parts.image.clone(),
            port: Some(parts.port.into()),
            program: if parts.needs_probe { Some(ProgramKind::Process) } else { spec.version.program },
            migrations: parts.migrations.clone(),
            ..spec.version.clone()
        };
        // One pod with a port, which never idles: only a Deployment could be scaled to zero.
        let single = ApplicationSpec { scale_to_zero: true, ..ApplicationSpec::default() };
        let name = ApplicationName { namespace: String::new(), name: self.name.clone() };
        let template = pod_template(&name, &single, &version, Track::Stable, &parts.context)
            .map_err(|error| anyhow!("cannot apply pod-template-patch of naru.toml: {error}"))?;
        // The patch's labels are left out: a Service could select the pod by them.
        let mut metadata = self.metadata("");
        let mut annotations = template.metadata.and_then(|metadata| metadata.annotations).unwrap_or_default();
        annotations.remove(naru_model::pod::DRAIN_PORT); // A browser's open connection must not delay a restart.
        metadata.annotations = Some(self.annotations(annotations, &version));

        let mut pod = template.spec.unwrap_or_default();
        if let Some(field) =
            version.pod_template_patch.as_ref().and_then(|patch| host_access(&patch.0["spec"]))
        {
            bail!(
                "pod-template-patch of naru.toml has {field}, which could give the program this host: leave it out here, and \
                 show directories with --volume"
            );
        }
        pod.restart_policy = Some("Never".into());
        pod.termination_grace_period_seconds = Some(GRACE_SECONDS.into());
        let container = &mut pod.containers[0];
        (container.stdin, container.stdin_once) = (Some(parts.has_stdin), Some(parts.has_stdin));
        container.termination_message_policy = None; // The terminal has the log already.
        if let Some(secret) = &parts.secret {
            replace_secret(&mut pod, &name.secrets(), secret);
        }
        replace_shared_volumes(&mut pod);
        mount_volumes(&mut pod, parts);
        if let Some(storage) = &spec.storage {
            mount_data(&mut pod, storage, parts.claim);
        }
        if spec.version.program == Some(ProgramKind::WithService) {
            service_container::add(&mut pod);
        }
        Ok(Pod { metadata, spec: Some(pod), status: None })
    }

    /// The pod that runs the spec's release command before `pod`, if there is such a command.
    pub fn release_pod(&self, spec: &ApplicationSpec, pod: &Pod) -> Option<Pod> {
        let command = Some(spec.version.release.as_slice()).filter(|command| !command.is_empty())?;
        // The data is temporary, and needs no restore point.
        let purpose = Purpose::Requested { id: "", has_stdin: false };
        let name = ApplicationName { namespace: String::new(), name: self.name.clone() };
        let (task, mut pod) = (Task { command, timeout: release_timeout(spec), purpose }, pod.clone());
        task.adapt(&name, &mut pod.metadata, pod.spec.as_mut()?);
        Some(pod)
    }

    /// The template's annotations, with the session's own stores in place of all others.
    fn annotations(&self, mut all: BTreeMap<String, String>, version: &Version) -> BTreeMap<String, String> {
        let mut replaced = vec![KEY_VALUE_STORE, "deploy.naru.dev/"];
        // Outside the members' own cluster, these Queues are those of deployed applications.
        replaced.extend((!self.is_member()).then_some(send_to::ANNOTATION));
        all.retain(|name, _| {
            !replaced.iter().chain(&DATA_STORE_ANNOTATIONS).any(|prefix| name.starts_with(prefix))
        });
        all.extend(DATA_STORE_ANNOTATIONS.map(|name| (name.to_owned(), self.store.clone())));
        all.insert(KEY_VALUE_STORE.into(), self.store.clone());
        all.insert(tunnel::ANNOTATION.into(), "true".into());
        let shared = version.key_value_stores.iter();
        let prefix = if self.is_member() { String::new() } else { format!("{}.shared.", self.store) };
        let shared: Vec<_> = shared.map(|(label, store)| format!("{label}={prefix}{store}")).collect();
        if !shared.is_empty() {
            all.insert(KEY_VALUE_STORES.into(), shared.join(","));
        }
        all
    }

    fn named(&self, name: &str) -> ObjectMeta {
        ObjectMeta { name: Some(name.into()), generate_name: None, ..self.metadata("") }
    }

    fn metadata(&self, suffix: &str) -> ObjectMeta {
        typed(json!({
            "generateName": format!("{}{suffix}-", self.name),
            "labels": { MANAGED_BY: MANAGER, INSTANCE: self.name },
            "ownerReferences": self.owner.as_slice(),
        }))
    }
}

/// Makes the pod require the Secret `new` in place of `old`. Other values get another Secret, since a node may have cached
/// the earlier ones.
fn replace_secret(pod: &mut PodSpec, old: &str, new: &str) {
    let variables = pod.containers[0].env.iter_mut().flatten();
    for key in variables.filter_map(|variable| variable.value_from.as_mut()?.secret_key_ref.as_mut()) {
        if key.name == old {
            (key.name, key.optional) = (new.to_owned(), None);
        }
    }
    for source in pod.volumes.iter_mut().flatten().filter_map(|volume| volume.secret.as_mut()) {
        if source.secret_name.as_deref() == Some(old) {
            (source.secret_name, source.optional) = (Some(new.to_owned()), None);
        }
    }
}

/// Puts empty directories in place of the patch's writable claims and NFS shares, which have the deployed application's files.
fn replace_shared_volumes(pod: &mut PodSpec) {
    for volume in pod.volumes.iter_mut().flatten() {
        let claim = volume.persistent_volume_claim.as_ref().map(|claim| claim.read_only);
        let read_only = claim.or(volume.nfs.as_ref().map(|share| share.read_only));
        if matches!(read_only, Some(None | Some(false))) {
            *volume = typed(json!({ "name": volume.name, "emptyDir": {} }));
        }
    }
}

/// Mounts the directories of `--volume`, on the node that has them.
fn mount_volumes(pod: &mut PodSpec, parts: &PodParts) {
    for (number, volume) in (1..).zip(parts.volumes) {
        let name = format!("naru-host-{number}");
        let mount = json!({ "name": name, "mountPath": volume.path, "readOnly": volume.is_read_only });
        pod.containers[0].volume_mounts.get_or_insert_default().push(typed(mount));
        pod.volumes
            .get_or_insert_default()
            .push(typed(json!({ "name": name, "hostPath": { "path": volume.source } })));
    }
    if let Some(node) = parts.node {
        let term = json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": [node] }] });
        let required =
            json!({ "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": [term] } });
        pod.affinity.get_or_insert_default().node_affinity = Some(typed(required));
    }
}

/// Mounts the directories of `storage`, except where the pod has a mount already.
fn mount_data(pod: &mut PodSpec, storage: &Storage, claim: Option<&String>) {
    let mounts = pod.containers[0].volume_mounts.get_or_insert_default();
    let count = mounts.len();
    for path in &storage.paths {
        if mounts.iter().all(|mount| mount.mount_path != *path) {
            mounts.push(typed(
                json!({ "name": DATA_VOLUME, "mountPath": path, "subPath": format!("files{path}") }),
            ));
        }
    }
    if mounts.len() > count {
        pod.volumes.get_or_insert_default().push(typed(match claim {
            Some(name) => json!({ "name": DATA_VOLUME, "persistentVolumeClaim": { "claimName": name } }),
            None => json!({ "name": DATA_VOLUME, "emptyDir": {} }),
        }));
    }
}

fn typed<T: DeserializeOwned>(object: Value) -> T {
    naru_model::json::from_value(&object).expect("the objects above match their schemas")
}

/// The first field in a patch with which a pod can leave its sandbox. A project may be somebody else's, and the cluster's
/// node is usually the user's own host.
fn host_access(patch: &Value) -> Option<&str> {
    const FIELDS: [&str; 13] = [
        "appArmorProfile",
        "capabilities",
        "hostIPC",
        "hostNetwork",
        "hostPID",
        "hostPath",
        "privileged",
        "procMount",
        "seLinuxOptions",
        "seccompProfile",
        "serviceAccount",
        "serviceAccountName",
        "sysctls",
    ];
    // These values only confine it further.
    let confines = |value: &Value| {
        *value == false
            || value["type"] == "RuntimeDefault"
            || value.as_object().is_some_and(|fields| fields.keys().eq(["drop"]))
    };
    match patch {
        Value::Array(items) => items.iter().find_map(host_access),
        Value::Object(fields) => fields.iter().find_map(|(name, value)| {
            if FIELDS.contains(&name.as_str()) && !confines(value) {
                Some(name.as_str())
            } else {
                host_access(value)
            }
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(spec: Value, parts: &PodParts) -> Pod {
        let owner = typed(json!({ "metadata": { "name": "web-run-a", "uid": "u" } }));
        Objects::owned_by(&owner).pod(&typed(spec), parts).unwrap()
    }

    #[test]
    fn a_project_cannot_give_itself_the_host() {
        let context =
            |context: Value| json!({ "containers": [{ "name": "main", "securityContext": context }] });
        for (patch, expected) in [
            (json!({ "volumes": [{ "name": "root", "hostPath": { "path": "/" } }] }), Some("hostPath")),
            (context(json!({ "privileged": true })), Some("privileged")),
            (
                context(json!({ "capabilities": { "drop": ["ALL"], "add": ["SYS_ADMIN"] } })),
                Some("capabilities"),
            ),
            (
                context(
                    json!({ "runAsUser": 999, "privileged": false, "capabilities": { "drop": ["ALL"] } }),
                ),
                None,
            ),
        ] {
            assert_eq!(host_access(&patch), expected);
        }
    }

    #[test]
    fn a_volume_for_a_kept_directory_replaces_the_claim() {
        let claim = "claim".to_owned();
        let is_claim = |volume: &str| {
            let volumes = [volume.parse::<Volume>().unwrap()];
            let parts = PodParts { volumes: &volumes, claim: Some(&claim), ..PodParts::default() };
            let volumes =
                pod(json!({ "storage": { "paths": ["/kept"] } }), &parts).spec.unwrap().volumes.unwrap();
            volumes.iter().map(|volume| volume.persistent_volume_claim.is_some()).collect::<Vec<_>>()
        };
        assert_eq!(is_claim("/srv:/data"), [false, true]);
        assert_eq!(is_claim("/srv:/kept"), [false]);
    }

    #[test]
    fn a_claim_of_the_patch_is_only_read() {
        let claim = |name, read_only| json!({ "name": name, "persistentVolumeClaim": { "claimName": "live", "readOnly": read_only } });
        let patch = json!({ "spec": { "volumes": [claim("written", false), claim("read", true)] } });
        let pod = pod(json!({ "podTemplatePatch": patch }), &PodParts::default());
        let mut volumes = pod.spec.unwrap().volumes.unwrap();
        volumes.sort_by(|one, other| one.name.cmp(&other.name));
        assert_eq!(json!(volumes), json!([claim("read", true), { "name": "written", "emptyDir": {} }]));
    }

    #[test]
    fn no_setting_gives_the_pod_live_stores_or_the_labels_of_a_service() {
        let annotations = json!({
            "wasm.naru.dev/key-value-store.main": "live", "wasm.naru.dev/sqlite.main": "live", "wasm.naru.dev/blobs": "live",
            "example.com/kept": "1",
        });
        let spec = json!({
            "program": "Stateless",
            "idleTimeout": "5s",
            "keyValueStores": { "cache": "carts" },
            "sendTo": { "mail": "live.mail" },
            "podTemplatePatch": { "metadata": { "labels": { "app": "web" }, "annotations": annotations } },
        });
        let metadata = pod(spec, &PodParts::default()).metadata;
        assert_eq!(json!(metadata.labels), json!({ MANAGED_BY: MANAGER, INSTANCE: "web-run-a" }));
        let expected = json!({
            "example.com/kept": "1",
            "naru.dev/localhost-tunnel": "true",
            "wasm.naru.dev/sqlite": "naru-owned.u",
            "wasm.naru.dev/blobs": "naru-owned.u",
            "wasm.naru.dev/queues": "naru-owned.u",
            KEY_VALUE_STORE: "naru-owned.u",
            KEY_VALUE_STORES: "cache=naru-owned.u.shared.carts",
        });
        assert_eq!(json!(metadata.annotations), expected);
    }
}
