//! The variables and the file that pods get from an application's Secrets.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{EnvVar, PodSpec, PodTemplateSpec, Secret};
use naru_model::Object as _;
use serde_json::json;

use crate::{
    manifest::{annotation, main_container_mut, retain, typed},
    names::{ApplicationName, RUNTIME_CONFIG_KEY},
};

/// The pod annotation with a salted hash of the Secret's values, so that new values make new pods.
pub const HASH: &str = "deploy.naru.dev/secrets";

const RUNTIME_CONFIG_VOLUME: &str = "naru-runtime-config";
const RUNTIME_CONFIG_FILE: &str = "runtime-config.toml";

/// The hash of the secrets that the template's pods start with. `None` without secrets.
pub fn hash_in(template: &PodTemplateSpec) -> Option<&str> {
    annotation(template.metadata.as_ref()?, HASH)
}

/// Each key of `secrets`, with the name of the last one that has it.
pub fn sources<'a>(secrets: impl IntoIterator<Item = &'a Secret>) -> BTreeMap<String, String> {
    let mut sources = BTreeMap::new();
    for secret in secrets {
        sources.extend(secret.data.iter().flatten().map(|(key, _)| (key.clone(), secret.name().to_owned())));
    }
    sources
}

/// Gives the program the keys of its `own` Secret and of the `named` ones, in place of variables of the same names.
///
/// References to its own Secret are optional, so that an old pod can still restart after a key was removed. The others are
/// not, so that no pod starts without its secrets while another manager replaces a Secret.
pub(crate) fn add(
    name: &ApplicationName,
    own: &BTreeSet<String>,
    named: &BTreeMap<String, String>,
    pod: &mut PodSpec,
) {
    let Some(container) = main_container_mut(pod) else { return };
    let mut keys = named.clone();
    keys.extend(own.iter().map(|key| (key.clone(), name.secrets())));
    let variable = |(key, secret): (&String, &String)| -> EnvVar {
        let reference = json!({ "name": secret, "key": key, "optional": own.contains(key) });
        typed(json!({ "name": key, "valueFrom": { "secretKeyRef": reference } }))
    };
    // Secrets come first, because a variable can refer only to earlier ones.
    let mut variables: Vec<_> =
        keys.iter().filter(|(key, _)| *key != RUNTIME_CONFIG_KEY).map(variable).collect();
    variables
        .extend(container.env.take().into_iter().flatten().filter(|other| !keys.contains_key(&other.name)));
    container.env = Some(variables).filter(|variables| !variables.is_empty());
    if let Some(secret) = keys.get(RUNTIME_CONFIG_KEY) {
        let path = format!("/{RUNTIME_CONFIG_FILE}");
        retain(&mut container.volume_mounts, |mount| mount.mount_path != path);
        container.volume_mounts.get_or_insert_default().push(typed(json!({
            "name": RUNTIME_CONFIG_VOLUME, "mountPath": path, "subPath": RUNTIME_CONFIG_FILE, "readOnly": true,
        })));
        let items = json!([{ "key": RUNTIME_CONFIG_KEY, "path": RUNTIME_CONFIG_FILE }]);
        pod.volumes.get_or_insert_default().push(typed(json!({
            "name": RUNTIME_CONFIG_VOLUME,
            "secret": { "secretName": secret, "items": items, "optional": own.contains(RUNTIME_CONFIG_KEY) },
        })));
    }
}

/// Undoes [`add`].
pub(crate) fn remove(name: &ApplicationName, named: &[String], pod: &mut PodSpec) {
    retain(&mut pod.volumes, |volume| volume.name != RUNTIME_CONFIG_VOLUME);
    let Some(container) = main_container_mut(pod) else { return };
    retain(&mut container.volume_mounts, |mount| mount.name != RUNTIME_CONFIG_VOLUME);
    let own = name.secrets();
    retain(&mut container.env, |variable| {
        source(variable).is_none_or(|secret| *secret != own && !named.contains(secret))
    });
}

/// The name of the Secret that has the variable's value under the variable's name.
fn source(variable: &EnvVar) -> Option<&String> {
    let reference = variable.value_from.as_ref()?.secret_key_ref.as_ref()?;
    (reference.key == variable.name).then_some(&reference.name)
}
