//! The Secrets of an application: its own, and those that its spec names.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::core::v1::Secret;
use naru_application::names::ApplicationName;
use naru_model::Object as _;
use sha2::{Digest as _, Sha256};

use crate::framework::{Cache, decoded, key_of};

pub struct SecretSet {
    /// The Secret `NAME-secrets`, if it has the application's labels.
    pub own: Option<Arc<Secret>>,
    /// Those of `spec.secrets` that exist, in that order.
    pub named: Vec<Arc<Secret>>,
    /// The first of `spec.secrets` that does not exist.
    pub missing: Option<String>,
    /// The Secret `NAME-secrets`, if it is another manager's and the spec does not name it.
    pub ignored: Option<Arc<Secret>>,
}

impl SecretSet {
    pub fn new(
        cache: &Cache,
        application: &ApplicationName,
        own: Option<Arc<Secret>>,
        names: &[String],
    ) -> Self {
        let get = |name: &String| {
            cache.entry(&key_of::<Secret>(&application.namespace, name)).and_then(decoded::<Secret>)
        };
        let usual = application.secrets();
        let is_foreign =
            |secret: &Arc<Secret>| ApplicationName::of(&secret.metadata).as_ref() != Some(application);
        Self {
            own,
            named: names.iter().filter_map(get).collect(),
            missing: names.iter().find(|name| get(name).is_none()).cloned(),
            ignored: get(&usual).filter(|secret| is_foreign(secret) && !names.contains(&usual)),
        }
    }

    /// The Secrets that the pods get, in rising order of precedence.
    pub fn used(&self) -> impl Iterator<Item = &Secret> {
        self.named.iter().chain(&self.own).map(Arc::as_ref)
    }

    /// The resource versions of the Secrets of other managers, by name. The ignored one has an empty version, so that
    /// naming it counts as a change.
    pub fn other_versions(&self) -> BTreeMap<String, String> {
        let named = self.named.iter().map(|secret| (secret, secret.metadata.resource_version.clone()));
        let all = named.chain(self.ignored.iter().map(|secret| (secret, None)));
        all.map(|(secret, version)| (secret.name().to_owned(), version.unwrap_or_default())).collect()
    }

    /// A hash of the values, if there are any. The uids are the salt, so those who can only read pods cannot test guesses.
    pub fn hash(&self) -> Option<String> {
        let mut hasher = None;
        for secret in self.used() {
            let Some(data) = secret.data.as_ref().filter(|data| !data.is_empty()) else { continue };
            let hasher = hasher.get_or_insert_with(Sha256::new);
            hasher.update(secret.uid());
            for bytes in data.iter().flat_map(|(key, value)| [key.as_bytes(), value.0.as_slice()]) {
                hasher.update((bytes.len() as u64).to_be_bytes());
                hasher.update(bytes);
            }
        }
        Some(hex::encode(&hasher?.finalize()[..8]))
    }
}
