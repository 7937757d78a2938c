//! The locked application: the JSON in which Spin describes an application whose files are named by digest.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use naru_wasm_settings::is_variable_name;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::ManifestError;

/// Each component is compiled.
pub const MAX_COMPONENTS: usize = 200;
pub const MAX_TRIGGERS: usize = 1000;
/// The most JSON objects and arrays. Each file is one, and even a small one can take 600 bytes of memory.
const MAX_COLLECTIONS: usize = 110_000;
/// Middleware is composed into its component when the application is pushed.
const SUPPORTED_REQUIREMENTS: [&str; 2] = ["local_service_chaining", "middleware"];

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LockedApplication {
    pub(crate) spin_lock_version: u32,
    pub(crate) must_understand: Vec<String>,
    pub(crate) host_requirements: BTreeMap<String, Value>,
    pub(crate) metadata: Metadata,
    pub(crate) variables: BTreeMap<String, Variable>,
    pub(crate) triggers: Vec<Trigger>,
    pub(crate) components: Vec<LockedComponent>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Metadata {
    pub name: String,
    pub version: Option<String>,
    /// Settings by type of trigger.
    pub triggers: Value,
    /// The settings of the only type of trigger, from Spin 1.
    pub trigger: Value,
    /// Whether it is a wasmCloud workload. Spin has no such key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub workload: bool,
}

/// A variable without a default is required.
#[derive(Debug, Serialize, Deserialize)]
pub struct Variable {
    pub default: Option<String>,
    #[serde(default)]
    pub secret: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Trigger {
    pub trigger_type: String,
    pub trigger_config: Value,
    #[serde(default)]
    pub trigger_dependencies: BTreeMap<String, Value>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LockedComponent {
    pub id: String,
    pub source: Content,
    pub env: BTreeMap<String, String>,
    pub files: Vec<Content>,
    /// Templates, by the name of the variable that the guest sees.
    pub config: BTreeMap<String, String>,
    pub metadata: Rights,
    pub host_requirements: BTreeMap<String, Value>,
    pub dependencies: BTreeMap<String, Value>,
    pub trigger_dependencies: BTreeMap<String, Value>,
}

/// Older versions of Spin write `null` for empty lists.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Rights {
    /// Naru has no LLM. The list only shows that the component means to call one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ai_models: Option<Vec<String>>,
    pub allowed_outbound_hosts: Option<Vec<String>>,
    pub allowed_http_hosts: Option<Vec<String>>,
    pub key_value_stores: Option<Vec<String>>,
    #[serde(alias = "sqlite_databases")]
    pub databases: Option<Vec<String>>,
    /// In a workload, the names of the container's variables that the component does not see.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub withheld: BTreeSet<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Content {
    pub path: String,
    pub digest: Option<String>,
    /// In base64.
    pub inline: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum FileContent {
    Digest(String),
    Inline(Vec<u8>),
}

impl LockedApplication {
    pub fn from_json(json: &str) -> Result<Self, ManifestError> {
        let count = |wanted: u8| json.bytes().filter(|byte| *byte == wanted).count();
        if count(b'{') + count(b'[') > MAX_COLLECTIONS || count(b',') > 4 * MAX_COLLECTIONS {
            return Err(ManifestError("its Spin application has too many entries".into()));
        }
        let locked: Self = serde_json::from_str(json)
            .map_err(|error| ManifestError(format!("its Spin application is malformed: {error:.300}")))?;
        locked.checked().map_err(ManifestError)
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("all keys are strings")
    }

    pub fn name(&self) -> &str {
        &self.metadata.name
    }

    /// Whether it is called by HTTP requests. The ticks of cron triggers arrive as such.
    pub fn serves_http(&self) -> bool {
        self.triggers.iter().any(|trigger| matches!(trigger.trigger_type.as_str(), "http" | "cron"))
    }

    /// Whether a component handles messages of Redis, MQTT or `wasmcloud:messaging`.
    pub fn has_message_trigger(&self) -> bool {
        self.triggers
            .iter()
            .any(|trigger| matches!(trigger.trigger_type.as_str(), "redis" | "mqtt" | "messaging"))
    }

    /// Whether a component handles messages of `wasmcloud:messaging`.
    pub fn has_messaging_trigger(&self) -> bool {
        self.triggers.iter().any(|trigger| trigger.trigger_type == "messaging")
    }

    /// Whether a component may open a SQLite database.
    pub fn uses_sqlite(&self) -> bool {
        self.components.iter().any(|component| component.metadata.databases.iter().flatten().next().is_some())
    }

    pub fn components(&self) -> &[LockedComponent] {
        &self.components
    }

    /// The digests of the components' WebAssembly files.
    pub fn component_digests(&self) -> impl Iterator<Item = &str> {
        self.components.iter().filter_map(|component| component.source.digest.as_deref())
    }

    /// The digests of the files of all components, so that they can be replaced.
    pub fn file_digests_mut(&mut self) -> impl Iterator<Item = &mut String> {
        let files = self.components.iter_mut().flat_map(|component| &mut component.files);
        files.filter_map(|file| file.digest.as_mut())
    }

    /// The files of all components, each with the index of its component and its path in the guest.
    pub fn files(&self) -> impl Iterator<Item = Result<(usize, &str, FileContent), ManifestError>> {
        self.components.iter().enumerate().flat_map(|(index, component)| {
            component.files.iter().map(move |file| {
                let content = match &file.inline {
                    Some(text) => {
                        STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok().map(FileContent::Inline)
                    }
                    None => file.digest.clone().map(FileContent::Digest),
                };
                let content = content
                    .ok_or_else(|| ManifestError(format!("the file {} has no valid content", file.path)))?;
                Ok((index, file.path.as_str(), content))
            })
        })
    }

    /// Refuses a variable that no guest could read. This is for manifests: an application that is already packed keeps running.
    pub(crate) fn check_variable_names(&self) -> Result<(), ManifestError> {
        let of_components = self.components.iter().flat_map(|component| component.config.keys());
        match self.variables.keys().chain(of_components).find(|name| !is_variable_name(name)) {
            None => Ok(()),
            Some(name) => Err(ManifestError(format!(
                "its variable \"{name:.100}\" has a name that Spin refuses: use lower-case letters and digits, with single \
                 underscores between words, as in api_key"
            ))),
        }
    }

    pub(crate) fn checked(self) -> Result<Self, String> {
        if self.spin_lock_version > 1 {
            return Err(format!(
                "its spin_lock_version is {}, and 0 and 1 are known",
                self.spin_lock_version
            ));
        }
        if self.components.len() > MAX_COMPONENTS || self.triggers.len() > MAX_TRIGGERS {
            return Err(format!("it has more than {MAX_COMPONENTS} components or {MAX_TRIGGERS} triggers"));
        }
        let component_requirements =
            self.components.iter().flat_map(|component| &component.host_requirements);
        let required = self
            .host_requirements
            .iter()
            .chain(component_requirements)
            .filter(|(_, level)| *level != "optional");
        let unsupported =
            required.map(|(name, _)| name).filter(|name| !SUPPORTED_REQUIREMENTS.contains(&name.as_str()));
        let unknown = self.must_understand.iter().filter(|name| !name.ends_with("host_requirements"));
        if let Some(feature) = unsupported.chain(unknown).next() {
            return Err(format!("it requires the feature {feature}, which this runtime lacks"));
        }
        let mut ids = BTreeSet::new();
        if let Some(twice) = self.components.iter().find(|component| !ids.insert(&component.id)) {
            return Err(format!("it has two components named \"{}\"", twice.id));
        }
        // Without its middleware, a component might run without its authentication.
        let component_dependencies = self
            .components
            .iter()
            .flat_map(|component| [&component.dependencies, &component.trigger_dependencies]);
        let dependencies =
            component_dependencies.chain(self.triggers.iter().map(|trigger| &trigger.trigger_dependencies));
        if let Some((name, _)) = dependencies.flatten().next() {
            return Err(format!(
                "its dependency {name} is not composed: push it with `spin registry push` of Spin 3.2 or newer"
            ));
        }
        Ok(self)
    }
}
