//! `runtime-config.toml`, in which an operator names the backends of a container.
//!
//! Specification: <https://spinframework.dev/v3/dynamic-configuration>

use std::collections::BTreeMap;

use naru_wasm_settings::{
    BlobStore, ContainerSettings, DEFAULT_LABEL, KeyValueStore, S3Settings, Secret, store_of_label,
};
use serde::{Deserialize, de::IgnoredAny};

use crate::{error::RuntimeConfigError, toml_file};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct RuntimeConfig {
    key_value_store: BTreeMap<String, StoreConfig>,
    sqlite_database: BTreeMap<String, DatabaseConfig>,
    blob_store: Option<BlobConfig>,
    #[serde(flatten)]
    others: BTreeMap<String, toml::Value>,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum StoreConfig {
    Spin {
        path: Option<IgnoredAny>,
    },
    #[serde(alias = "valkey")]
    Redis {
        url: Secret,
    },
}

#[derive(Debug, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum DatabaseConfig {
    Spin { path: Option<IgnoredAny> },
}

#[derive(Debug, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum BlobConfig {
    S3(S3Settings),
}

impl RuntimeConfig {
    pub fn parse(text: &str) -> Result<Self, RuntimeConfigError> {
        toml_file::parse("runtime-config.toml", text).map_err(RuntimeConfigError)
    }

    /// Adds the backends to `settings`, and returns the keys that have no effect here. Spin's own stores become those of
    /// the cluster: `default_store`, and `default_store.LABEL`.
    pub fn apply(
        self,
        settings: &mut ContainerSettings,
        default_store: &str,
    ) -> Result<Vec<String>, RuntimeConfigError> {
        let mut ignored: Vec<_> = self.others.into_keys().collect();
        for (label, config) in self.key_value_store {
            let store = match config {
                StoreConfig::Redis { url } => KeyValueStore::Redis { url },
                StoreConfig::Spin { path } => {
                    ignored.extend(path.map(|_| format!("key_value_store.{label}.path")));
                    KeyValueStore::Cluster { name: store_of_label(default_store, &label) }
                }
            };
            settings.key_value_stores.insert(label, store);
        }
        for (label, DatabaseConfig::Spin { path }) in self.sqlite_database {
            if path.is_some() && settings.sqlite.dir.is_temporary {
                return Err(RuntimeConfigError(format!(
                    "sqlite_database.{label} has a path, but would be temporary: mount its volume at /.naru/sqlite, with the file as {label}.db"
                )));
            }
            ignored.extend(path.map(|_| format!("sqlite_database.{label}.path")));
            if label != DEFAULT_LABEL {
                settings.sqlite.labels.push(label);
            }
        }
        if let Some(BlobConfig::S3(s3)) = self.blob_store {
            settings.blob_store = BlobStore::S3(s3);
        }
        Ok(ignored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_the_line_and_no_password() {
        for text in ["\nkey_value_store.a = 'redis://:hunter2@a'", "\nurl = 'redis://:hunter2@a"] {
            let error = RuntimeConfig::parse(text).unwrap_err().to_string();
            assert!(error.contains("line 2") && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn settings_without_effect_are_reported() {
        let config = RuntimeConfig::parse(
            "llm_compute.type = 'x'\nkey_value_store.a = { type = 'spin', path = '/a' }",
        );
        let mut settings = ContainerSettings::default();
        assert_eq!(
            config.unwrap().apply(&mut settings, "shop").unwrap(),
            ["llm_compute", "key_value_store.a.path"]
        );
        assert_eq!(settings.key_value_stores["a"], KeyValueStore::Cluster { name: "shop.a".into() });
    }

    #[test]
    fn a_database_with_a_path_is_never_temporary() {
        let config =
            RuntimeConfig::parse("sqlite_database.default = { type = 'spin', path = '/data/a.db' }").unwrap();
        let mut settings = ContainerSettings::default();
        settings.sqlite.dir.is_temporary = true;
        assert!(config.apply(&mut settings, "shop").unwrap_err().to_string().contains("/.naru/sqlite"));
    }
}
