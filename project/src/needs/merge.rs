//! Merges `naru.toml` and the flags into an application's current spec.
//!
//! The Application records which keys came from the file. A key that leaves the file leaves the spec; without a file, these
//! keys stay. A flag's value stays until it is unset. Where both name a key, the flag wins for that deployment.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail};
use naru_application::{
    Application, ApplicationSpec,
    names::{FILE_KEYS, RUNTIME_CONFIG_KEY},
};
use serde_json::{Value, json};

use super::{Target, inputs::Inputs, settings::Settings};

/// Each key of `naru.toml` with its flag, and its path in the spec. The values of those without a path are not merged here.
const KEYS: &[(&str, &str, &[&str])] = &[
    ("allow-missing", "--allow-missing", &[]),
    ("args", "-- ARGS", &["args"]),
    ("backup.copy", "", &["storage", "backup", "copy"]),
    ("backup.dump", "", &["storage", "backup", "dump"]),
    ("compress", "", &["compress"]),
    ("expose", "--expose", &["expose"]),
    ("first-request", "", &["firstRequest"]),
    ("health-path", "--health-path", &["healthPath"]),
    ("hosts", "--host", &["hosts"]),
    ("image-pull-secret", "--username", &["imagePullSecret"]),
    ("limits.body-size", "", &["clientLimits", "bodySize"]),
    ("limits.connections-per-client", "", &["clientLimits", "connections"]),
    ("limits.cpu", "--cpu", &["limits", "cpu"]),
    ("limits.memory", "--memory", &["limits", "memory"]),
    ("limits.request-timeout", "--request-timeout", &["limits", "requestTimeout"]),
    ("limits.requests-per-client", "", &["clientLimits", "requests"]),
    ("logins", "", &["logins"]),
    ("max-replicas", "", &["maxReplicas"]),
    ("migrations", "--migrations", &["migrations"]),
    ("pod-template-patch", "", &["podTemplatePatch"]),
    ("port", "--port", &["port"]),
    ("queues", "", &["queues"]),
    ("redirect-hosts", "", &["redirectHosts"]),
    ("release", "", &["release"]),
    ("runtime-config", "--runtime-config", &[]),
    ("scaling.idle-timeout", "--idle-timeout", &["idleTimeout"]),
    ("scaling.replicas", "--replicas", &["replicas"]),
    ("scaling.scale-to-zero", "--scale-to-zero", &["scaleToZero"]),
    ("scaling.target-requests", "", &["targetRequests"]),
    ("schedules", "", &["schedules"]),
    ("send-to", "", &["sendTo"]),
    ("storage.enabled", "--no-storage", &[]),
    ("storage.paths", "--storage-path", &[]),
    ("storage.size", "--storage", &[]),
    ("tls-secret", "--tls-secret", &["tls", "secretName"]),
];
pub const IDLING_KEYS: [&str; 2] = ["scaling.idle-timeout", "scaling.scale-to-zero"];
pub const AUTOSCALING_KEYS: [&str; 2] = ["max-replicas", "scaling.target-requests"];

/// A spec with the user's settings, and their origins.
pub struct Merged {
    pub spec: ApplicationSpec,
    /// The settings of this command, from the file or a flag.
    pub given: Settings,
    /// The keys that `--unset` names.
    pub unset: BTreeSet<String>,
    pub file_keys: BTreeSet<String>,
    pub removed_secrets: Vec<String>,
    pub notes: Vec<String>,
}

impl Merged {
    pub fn new(inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<Self> {
        let mut merged = Self {
            spec: target.current().cloned().unwrap_or_default(),
            given: Settings::new(),
            unset: BTreeSet::new(),
            file_keys: recorded_keys(target),
            removed_secrets: Vec::new(),
            notes: Vec::new(),
        };
        for name in &inputs.unset {
            let (variable, is_secret) = (format!("env.{name}"), target.has_secret(name));
            let is_variable = is_secret || merged.spec.version.env.contains_key(name);
            let is_key =
                !is_variable && (name.starts_with("stores.") || KEYS.iter().any(|(key, ..)| key == name));
            merged.unset.insert(if is_key { name.clone() } else { variable });
            merged.removed_secrets.extend(is_secret.then(|| name.clone()));
        }
        let mut removed = merged.unset.clone();
        if let Some(file) = &inputs.file {
            removed.extend(merged.file_keys.iter().filter(|key| !file.contains_key(*key)).cloned());
            merged.take_file(file, &inputs.flags);
        }
        merged.given.extend(inputs.flags.clone());
        // A flag that repeats the file's value leaves the key to the file.
        let in_file = |key: &String| inputs.file.as_ref().and_then(|file| file.get(key));
        let is_overridden =
            |key: &String| inputs.flags.get(key).is_some_and(|value| Some(value) != in_file(key));
        merged
            .file_keys
            .retain(|key| !is_overridden(key) && (merged.given.contains_key(key) || !removed.contains(key)));
        if removed.contains("runtime-config") && inputs.runtime_config.is_none() {
            merged.removed_secrets.push(RUNTIME_CONFIG_KEY.into());
        }

        let mut spec = json!(merged.spec);
        for key in &removed {
            remove(&mut spec, key);
        }
        // The spec names the migrations by their content.
        for (key, value) in merged.given.iter().filter(|(key, _)| *key != "migrations") {
            let path = spec_path(key);
            if !path.is_empty() {
                path.iter().fold(&mut spec, |parent, name| &mut parent[*name]).clone_from(value);
            }
        }
        merged.spec = serde_json::from_value(spec).context("the settings do not fit an Application")?;
        Ok(merged)
    }

    /// Takes the file's settings, except those that a flag overrides.
    fn take_file(&mut self, file: &Settings, flags: &Settings) {
        for (key, value) in file {
            let overriding = match flags.get(key) {
                Some(other) if other == value => None,
                Some(_) => Some(flag(key)),
                None => self.unset.contains(key).then_some("--unset"),
            };
            if let Some(flag) = overriding {
                self.notes.push(format!("{flag} overrides `{key}` of naru.toml this time"));
            } else {
                self.given.insert(key.clone(), value.clone());
                self.file_keys.insert(key.clone());
            }
        }
    }

    /// Fails if this command gives one of `keys`, which can have no effect for `reason`. Removes those of earlier commands.
    pub fn exclude(&mut self, keys: &[&str], reason: &str) -> anyhow::Result<()> {
        for key in keys {
            if self.given.get(*key).is_some_and(|value| *value != json!(false) && *value != json!([])) {
                bail!("{reason}: leave out {}", self.origin(key));
            }
            let mut spec = json!(self.spec);
            if remove(&mut spec, key) {
                self.spec = serde_json::from_value(spec)?;
                self.file_keys.remove(*key);
                self.notes.push(format!("{reason}, so its setting `{key}` is removed"));
            }
        }
        Ok(())
    }

    /// The flag or the key of the file by which the user has given `key`, for a message.
    pub fn origin(&self, key: &str) -> String {
        if self.file_keys.contains(key) { format!("`{key}` in naru.toml") } else { flag(key).into() }
    }

    pub fn warn(&mut self, warning: String) {
        self.notes.push(format!("warning: {warning}"));
    }
}

/// Records that the user has set or removed these variables. Returns those that came from the project's file.
pub fn claim_variables(application: &mut Application, names: &[&String]) -> Vec<String> {
    claim_keys(application, "env.", |name| names.iter().any(|given| *given == name))
}

/// Removes keys from those that came from the file, and returns their names, which follow `prefix`.
pub fn claim_keys(
    application: &mut Application,
    prefix: &str,
    is_claimed: impl Fn(&str) -> bool,
) -> Vec<String> {
    let Some(text) = application.metadata.annotations.as_mut().and_then(|all| all.get_mut(FILE_KEYS)) else {
        return Vec::new();
    };
    let keys: Vec<String> = serde_json::from_str(text).unwrap_or_default();
    let (claimed, others): (Vec<_>, Vec<_>) =
        keys.into_iter().partition(|key| key.strip_prefix(prefix).is_some_and(&is_claimed));
    *text = json!(others).to_string();
    claimed.iter().map(|key| key[prefix.len()..].to_owned()).collect()
}

pub fn recorded_keys(target: &Target<'_>) -> BTreeSet<String> {
    target.recorded(FILE_KEYS)
}

/// The flag for `key`. Only variables have none in [`KEYS`].
fn flag(key: &str) -> &'static str {
    KEYS.iter().find(|(name, ..)| *name == key).map_or("--env", |(_, flag, _)| flag)
}

fn spec_path(key: &str) -> Vec<&str> {
    match key.split_once('.') {
        Some(("env", name)) => vec!["env", name],
        Some(("stores", label)) => vec!["keyValueStores", label],
        _ => {
            KEYS.iter().find(|(name, ..)| *name == key).map(|(_, _, path)| path.to_vec()).unwrap_or_default()
        }
    }
}

/// Returns whether the spec had the key.
fn remove(spec: &mut Value, key: &str) -> bool {
    let (parent, name) = match spec_path(key)[..] {
        [name] | [name @ "tls", _] => (Some(spec), name),
        [table, name] => (spec.get_mut(table), name),
        [outer, table, name] => (spec.get_mut(outer).and_then(|outer| outer.get_mut(table)), name),
        _ => return false,
    };
    parent.and_then(Value::as_object_mut).and_then(|parent| parent.remove(name)).is_some()
}
