//! The services that a container gets from the agent: events of its pod, and its credentials.

use std::{
    sync::OnceLock,
    time::{Duration, Instant},
};

use k8s_cri::v1::PodSandboxMetadata;
use naru_wasi_shim::{AccessError, PodHost};
use naru_wasm_settings::KeyValueAccess;
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    key_value::{CachedCredentials, KeyValueBroker},
    sandbox::Sandbox,
    warnings::Warnings,
};

/// The period in which a warning is not repeated.
const PERIOD: Duration = Duration::from_mins(5);
/// The reasons of warnings that are never repeated. A worker sends them again whenever it loads an idle container.
const ONCE: [&str; 4] = ["MigrationEdited", "MissingImports", "TemporaryDatabase", "TemporaryBlobStore"];
/// The most warnings of a container with one reason in a period.
const MAX_PER_REASON: usize = 10;
/// The length at which a message is cut off, in characters.
const MAX_MESSAGE: usize = 2048;

pub struct ContainerHost {
    pub pod: PodSandboxMetadata,
    pub container: String,
    pub warnings: Warnings,
    pub key_value: KeyValueBroker,
    pub credentials: CachedCredentials,
    /// The task that renews `credentials`, if the container can use them.
    pub refresh: OnceLock<AbortOnDropHandle<()>>,
    /// The warnings of the last period: time, reason and message.
    pub recent: Mutex<Vec<(Instant, &'static str, String)>>,
}

impl ContainerHost {
    /// Without the name of a `container`, warnings are about the pod.
    pub fn new(sandbox: &Sandbox, container: &str, warnings: &Warnings, key_value: &KeyValueBroker) -> Self {
        Self {
            pod: sandbox.metadata(),
            container: container.to_owned(),
            warnings: warnings.clone(),
            key_value: key_value.clone(),
            credentials: CachedCredentials::default(),
            refresh: OnceLock::new(),
            recent: Mutex::default(),
        }
    }

    /// Fetches the credentials for the key-value store before their first use, and keeps them valid.
    pub fn prepare_key_value(&self) {
        self.refresh.get_or_init(|| self.key_value.keep_fresh(self.pod.clone(), self.credentials.clone()));
    }
}

#[async_trait::async_trait]
impl PodHost for ContainerHost {
    fn warn(&self, reason: &'static str, message: String) {
        let message = format!("{message:.MAX_MESSAGE$}");
        let mut recent = self.recent.lock();
        recent.retain(|(at, reason, _)| at.elapsed() < PERIOD || ONCE.contains(reason));
        let mut alike = recent.iter().filter(|(_, earlier, _)| *earlier == reason);
        if alike.clone().count() < MAX_PER_REASON && alike.all(|(.., earlier)| *earlier != message) {
            recent.push((Instant::now(), reason, message.clone()));
            self.warnings.send(&self.pod, &self.container, reason, message);
        }
    }

    async fn key_value_access(&self) -> Result<KeyValueAccess, AccessError> {
        self.key_value.access(&self.pod, &self.credentials).await.map_err(AccessError)
    }
}
