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

/// Among the [`FILE_KEYS`](crate::names::FILE_KEYS) of a wasmCloud workload, the prefix of a secret that only some components see.
pub const SCOPED: &str = "component-secret.";
/// The annotation of an application's own Secret with its [`Withheld`] keys, in JSON.
const WITHHELD: &str = "deploy.naru.dev/withheld-from";

const RUNTIME_CONFIG_VOLUME: &str = "naru-runtime-config";
const RUNTIME_CONFIG_FILE: &str = "runtime-config.toml";

/// For keys of an application's own Secret, the images whose versions do not get them.
///
/// The manifest in an image says which components see a secret. One that is older than the secret cannot, and would show it to
/// all. This is kept in the Secret, so that no controller sees a key without it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Withheld(BTreeMap<String, BTreeSet<String>>);

/// The images of a deployment that sets secrets.
pub struct DeployedImages {
    pub new: String,
    /// Those of earlier versions.
    pub older: BTreeSet<String>,
    /// The keys that the new image may keep from some of its components.
    pub restricted_keys: BTreeSet<String>,
}

impl Withheld {
    pub fn of(secret: &Secret) -> Self {
        let text = annotation(&secret.metadata, WITHHELD);
        Self(text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default())
    }

    pub fn is_withheld(&self, key: &str, image: &str) -> bool {
        self.0.get(key).is_some_and(|images| images.contains(image))
    }

    /// Records that a deployment sets `key`. Its own image gets the key. Older ones keep it unless it `is_new`.
    pub fn record(&mut self, key: &str, is_new: bool, images: &DeployedImages) {
        let withheld = self.0.entry(key.to_owned()).or_default();
        if is_new && images.restricted_keys.contains(key) {
            withheld.clone_from(&images.older);
        }
        withheld.remove(&images.new);
    }

    /// Writes this into `secret`, without the keys that it lacks.
    pub fn store(mut self, secret: &mut Secret) {
        let has_key = |key: &String| secret.data.as_ref().is_some_and(|data| data.contains_key(key));
        self.0.retain(|key, images| has_key(key) && !images.is_empty());
        if !self.0.is_empty() {
            secret
                .metadata
                .annotations
                .get_or_insert_default()
                .insert(WITHHELD.into(), json!(self.0).to_string());
        } else if let Some(annotations) = &mut secret.metadata.annotations {
            annotations.remove(WITHHELD);
        }
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_key_is_withheld_from_older_images_until_one_is_deployed_with_it_or_the_key_goes() {
        let mut secret: Secret =
            typed(json!({ "metadata": {}, "data": { "OLD": "YQ==", "NEW": "YQ==", "ALL": "YQ==" } }));
        let deploy = |secret: &mut Secret, image: &str, key: &str, is_new: bool| {
            let older = ["v1", "v2", "v3"].map(String::from).into();
            let images = DeployedImages {
                new: image.into(),
                older,
                restricted_keys: ["OLD", "NEW"].map(String::from).into(),
            };
            let mut withheld = Withheld::of(secret);
            withheld.record(key, is_new, &images);
            withheld.store(secret);
            ["v1", "v2", "v3"].map(|image| Withheld::of(secret).is_withheld(key, image))
        };
        assert_eq!(deploy(&mut secret, "v3", "OLD", false), [false; 3]);
        assert_eq!(deploy(&mut secret, "v3", "ALL", true), [false; 3]);
        assert_eq!(deploy(&mut secret, "v3", "NEW", true), [true, true, false]);
        assert_eq!(deploy(&mut secret, "v2", "NEW", false), [true, false, false]);
        secret.data = None;
        Withheld::of(&secret).store(&mut secret);
        assert_eq!(Withheld::of(&secret), Withheld::default());
    }
}
