//! Reads Spin's runtime configuration, and finds the stores that it puts outside the cluster.

use std::path::Path;

use anyhow::{Context as _, ensure};
use naru_wasm_spin::RuntimeConfig;
use serde_json::json;

use crate::tree::read_text;

pub(super) fn read(path: &Path) -> anyhow::Result<String> {
    let context = || format!("cannot use the runtime configuration {}", path.display());
    let text = read_text(path).with_context(context)?;
    RuntimeConfig::parse(&text).with_context(context)?;
    Ok(text)
}

/// A warning if a key-value store has a `path`, by which two Spin applications would share it.
pub(super) fn ignored_paths(runtime_config: &str) -> Option<String> {
    let config: toml::Table = toml::from_str(runtime_config).ok()?;
    let (label, _) =
        config.get("key_value_store")?.as_table()?.iter().find(|(_, store)| store.get("path").is_some())?;
    Some(format!(
        "key_value_store.{label}.path of the runtime configuration has no effect, since the store is the cluster's: to \
         share a store, name it under [stores] in naru.toml"
    ))
}

/// Whether a runtime configuration, in TOML, names a bucket or a Redis server.
pub fn names_outside_stores(runtime_config: &str) -> bool {
    names_bucket(runtime_config) || !redis_labels(runtime_config).is_empty()
}

pub(super) fn names_bucket(runtime_config: &str) -> bool {
    toml::from_str::<toml::Table>(runtime_config).is_ok_and(|config| config.contains_key("blob_store"))
}

/// The labels of the key-value stores that a runtime configuration puts into Redis.
pub fn redis_labels(runtime_config: &str) -> Vec<String> {
    let config: toml::Table = toml::from_str(runtime_config).unwrap_or_default();
    let stores = config.get("key_value_store").and_then(toml::Value::as_table).into_iter().flatten();
    stores.filter(|(_, store)| store.get("url").is_some()).map(|(label, _)| label.clone()).collect()
}

/// Refuses a Redis server that no binding of a Worker would use. `bound` is empty for other projects.
pub(super) fn check_redis_labels(runtime_config: &str, bound: &[String]) -> anyhow::Result<()> {
    for label in redis_labels(runtime_config) {
        ensure!(
            bound.is_empty() || bound.contains(&label),
            "key_value_store.{label} of the runtime configuration would have no effect: use the label of one of the \
             Worker's KV namespaces, which are {}",
            bound.join(", ")
        );
    }
    Ok(())
}

/// A configuration with the same labels, all of which are the cluster's own stores and databases. No other key has an effect.
pub(super) fn without_outside_stores(runtime_config: &str) -> String {
    let config: toml::Table = toml::from_str(runtime_config).unwrap_or_default();
    let mut lines = Vec::new();
    for kind in ["key_value_store", "sqlite_database"] {
        let labels = config.get(kind).and_then(toml::Value::as_table).into_iter().flat_map(toml::Table::keys);
        // TOML has all of JSON's escapes.
        lines.extend(labels.map(|label| format!("{kind}.{}.type = \"spin\"\n", json!(label))));
    }
    lines.concat()
}
