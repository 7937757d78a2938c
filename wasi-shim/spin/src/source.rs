//! The `source` of a component or a dependency in `spin.toml`.

use serde_json::Value;

/// Where the wasm file of a component is.
#[derive(Debug, Clone, Copy)]
pub enum Source<'a> {
    /// Relative to the manifest's directory.
    Path(&'a str),
    Url {
        url: &'a str,
        digest: &'a str,
    },
    Package(Package<'a>),
}

/// A package in a registry of components. A name or version that the manifest lacks is empty.
#[derive(Debug, Clone, Copy)]
pub struct Package<'a> {
    /// With its namespace, such as `shop:tax`.
    pub name: &'a str,
    /// A semantic version. For a dependency, it may be a requirement such as `^1.2`.
    pub version: &'a str,
    /// The registry's host. Without one, the user's configuration decides.
    pub registry: Option<&'a str>,
}

impl<'a> Package<'a> {
    /// `entry` is a table, or only a version.
    pub(crate) fn of(entry: &'a Value, default_name: &'a str) -> Self {
        Self {
            name: entry["package"].as_str().unwrap_or(default_name),
            version: entry.as_str().or(entry["version"].as_str()).unwrap_or_default(),
            registry: entry["registry"].as_str(),
        }
    }
}

impl<'a> Source<'a> {
    pub(crate) fn of(source: &'a Value) -> Self {
        match (source.as_str(), source["digest"].as_str()) {
            (Some(path), _) => Self::Path(path),
            (None, Some(digest)) => Self::Url { url: source["url"].as_str().unwrap_or_default(), digest },
            (None, None) => Self::Package(Package::of(source, "")),
        }
    }
}
