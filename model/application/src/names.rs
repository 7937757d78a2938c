//! The names, labels and annotations of an application and its objects.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use naru_model::validation::names::dns1035_label;
use naru_routing::canary::{APPLICATION_LABEL, CANARY_SUFFIX};

/// Selects the objects of all applications.
pub const MANAGED: &str = "app.kubernetes.io/managed-by=naru-deploy";
/// The name of the container that runs the program.
pub const CONTAINER: &str = "main";
/// The label of an application's pods with their [`Track`].
pub const TRACK: &str = naru_model::telemetry::APPLICATION_TRACK;
/// The Application's annotation with the user who last changed its version. Only the API server sets it.
pub const AUTHOR: &str = "deploy.naru.dev/author";
/// The Application's annotation with the versions that `naru rollback` has undone, as a JSON list.
pub const REVERTED: &str = "deploy.naru.dev/reverted";
/// The Application's annotation with the number of a version that repeats an earlier one, and undoes only the [`REVERTED`].
pub const REPEATED: &str = "deploy.naru.dev/repeated";
/// The annotation with which an Application's deletion includes its data. Its value must be the Application's uid.
pub const DELETE_DATA: &str = "deploy.naru.dev/delete-data";
/// The finalizer that the API server adds when an Application is deleted.
pub const FINALIZER: &str = "naru.dev/application-cleanup";
/// The Application's annotation with the host names that it has lost, until all gateways have confirmed that.
pub const WITHDRAWN: &str = "deploy.naru.dev/withdrawn";
/// The Application's annotation with the settings that came from `naru.toml`, as a JSON list of its keys.
pub const FILE_KEYS: &str = "deploy.naru.dev/file-keys";
/// Among the [`FILE_KEYS`], the prefix of a schedule that is from a cron trigger or a rollback. The next deployment removes it,
/// unless it has that schedule, too.
pub const TRIGGER_KEY: &str = "trigger.cron.";
/// The annotation of an Application with the missing imports that are waived, as a JSON array.
pub const ALLOW_MISSING: &str = "deploy.naru.dev/allow-missing";
/// The annotation of an Application that was deployed with `--environment`: a JSON list with the environment's name.
pub const ENVIRONMENT: &str = "deploy.naru.dev/environment";
/// The annotation of an Application whose last `Process` was a WebAssembly command: `["wasm"]`.
pub const PROCESS: &str = "deploy.naru.dev/process";
/// The annotation of an Application that has another name than its project: a JSON list with the project's name.
pub const PROJECT: &str = "deploy.naru.dev/project";
/// The annotation of an Application with the key-value stores behind its Worker's bindings, as a JSON list.
pub const BOUND_STORES: &str = "deploy.naru.dev/bound-stores";
/// The annotation of an Application with the variables that its image cannot read, as a JSON list of `IMAGE NAME`. The name
/// `*` means all.
pub const UNREAD_VARIABLES: &str = "deploy.naru.dev/unread-variables";
/// The annotation of an Application that is a server without a Dockerfile, and can write only in its volumes: `["read-only"]`.
pub const SERVER_FILES: &str = "deploy.naru.dev/server-files";
/// The annotation of an Application with the commits that have left its version as it was: a JSON list of `[COMMIT, VERSION]`.
pub const COMMITS: &str = "deploy.naru.dev/commits";
/// The annotation of an Application with the classes of Durable Objects that a migration has deleted, as a JSON list.
pub const DELETED_CLASSES: &str = "deploy.naru.dev/deleted-classes";
/// The annotation of an Application with the keys of `--unset` whose default must not come back, as a JSON list.
pub const DECLINED: &str = "deploy.naru.dev/declined";
/// The key of the [Secret](ApplicationName::secrets) with Spin's runtime configuration. It is a file, and no variable.
pub const RUNTIME_CONFIG_KEY: &str = ".runtime-config.toml";

pub(crate) const MANAGED_BY: &str = APPLICATION_LABEL.0;
const MANAGER: &str = APPLICATION_LABEL.1;
pub(crate) const INSTANCE: &str = "app.kubernetes.io/instance";
/// The canary's Service must have a valid name, too.
const MAX_NAME_LENGTH: usize = 63 - CANARY_SUFFIX.len();

/// Identifies an application.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ApplicationName {
    pub namespace: String,
    /// Also the name of its key-value store.
    pub name: String,
}

/// Why no application can have a name. No message has the name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ApplicationNameError {
    #[error(
        "a name begins with a letter, and has up to {MAX_NAME_LENGTH} lower-case letters, digits and inner '-'"
    )]
    Malformed,
    #[error("names that end in {CANARY_SUFFIX} are for canaries")]
    Canary,
    #[error("the key-value store of this name belongs to the whole namespace")]
    DefaultStore,
    #[error("the key-value stores below this name are temporary")]
    TemporaryStores,
}

/// One of the two versions that can serve an application's requests. Each has a Deployment and a Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Track {
    Stable,
    Canary,
}

impl Track {
    /// The value of the label [`TRACK`].
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stable => "stable",
            Self::Canary => "canary",
        }
    }
}

impl ApplicationName {
    pub fn new(namespace: &str, name: &str) -> Result<Self, ApplicationNameError> {
        if !dns1035_label(name).is_empty() || name.len() > MAX_NAME_LENGTH {
            return Err(ApplicationNameError::Malformed);
        }
        if name.ends_with(CANARY_SUFFIX) {
            return Err(ApplicationNameError::Canary);
        }
        if name == "default" {
            return Err(ApplicationNameError::DefaultStore);
        }
        if name == "naru-owned" {
            return Err(ApplicationNameError::TemporaryStores);
        }
        Ok(Self { namespace: namespace.into(), name: name.into() })
    }

    /// The application to which an object belongs by its labels, if any.
    pub fn of(metadata: &ObjectMeta) -> Option<Self> {
        let name = Self::in_labels(metadata.labels.as_ref()?)?;
        Some(Self { namespace: metadata.namespace.clone()?, name: name.into() })
    }

    /// The name of the application whose objects have these labels.
    pub fn in_labels(labels: &BTreeMap<String, String>) -> Option<&str> {
        labels.get(MANAGED_BY).filter(|manager| *manager == MANAGER)?;
        labels.get(INSTANCE).map(String::as_str)
    }

    /// The words that name it in a suggested command. With the namespace, since the user's default may be another.
    pub fn arguments(&self) -> String {
        format!("{} -n {}", self.name, self.namespace)
    }

    /// Selects all of its objects.
    pub fn selector(&self) -> String {
        format!("{MANAGED},{INSTANCE}={}", self.name)
    }

    /// The labels of all of its objects.
    pub fn labels(&self) -> BTreeMap<String, String> {
        [(MANAGED_BY.into(), MANAGER.into()), (INSTANCE.into(), self.name.clone())].into()
    }

    /// The labels of the track's pods.
    pub fn pod_labels(&self, track: Track) -> BTreeMap<String, String> {
        let mut labels = self.labels();
        labels.insert(TRACK.into(), track.as_str().into());
        labels
    }

    /// The metadata of its object `name`, without an owner.
    pub fn metadata(&self, name: &str) -> ObjectMeta {
        ObjectMeta {
            name: Some(name.into()),
            namespace: Some(self.namespace.clone()),
            labels: Some(self.labels()),
            ..ObjectMeta::default()
        }
    }

    /// The name of the track's Deployment and Service.
    pub fn name_of(&self, track: Track) -> String {
        match track {
            Track::Stable => self.name.clone(),
            Track::Canary => format!("{}{CANARY_SUFFIX}", self.name),
        }
    }

    /// The name of the claim, and of the ConfigMap that records a deleted application's stores.
    pub fn data_name(&self) -> String {
        format!("{}-data", self.name)
    }

    /// The name of the ConfigMap that lists the key-value stores that had keys before the application.
    pub fn older_stores(&self) -> String {
        format!("{}-older-stores", self.name)
    }

    /// Whether the key-value store is `NAME` or `NAME.LABEL`. No application's name has a dot.
    pub fn is_name_of_store(&self, store: &str) -> bool {
        store.split('.').next() == Some(self.name.as_str())
    }

    /// The name of the Secret in which `naru deploy` keeps logins for registries.
    pub fn registry_logins(&self) -> String {
        format!("{}-registry", self.name)
    }

    /// The name of the Secret whose keys are variables of all versions. It counts only with the application's labels.
    pub fn secrets(&self) -> String {
        format!("{}-secrets", self.name)
    }

    /// The name of a ConfigMap with migrations. `suffix` identifies their content.
    pub fn migrations(&self, suffix: &str) -> String {
        format!("{}-migrations-{suffix}", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_would_collide_are_refused() {
        for name in ["web-canary", "default", "naru-owned", "Web", "1st", "a.b", "", &"a".repeat(57)] {
            assert!(ApplicationName::new("shop", name).is_err(), "{name}");
        }
        let longest = ApplicationName::new("shop", &"a".repeat(56)).unwrap();
        assert!(dns1035_label(&longest.name_of(Track::Canary)).is_empty());
    }

    #[test]
    fn only_labelled_objects_belong_to_an_application() {
        let web = ApplicationName::new("shop", "web").unwrap();
        let mut metadata = web.metadata("web-canary");
        assert_eq!(ApplicationName::of(&metadata), Some(web));
        metadata.labels.as_mut().unwrap().insert(MANAGED_BY.into(), "Helm".into());
        assert_eq!(ApplicationName::of(&metadata), None);
    }
}
