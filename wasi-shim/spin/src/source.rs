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
    /// In a registry of components.
    Package,
}

impl<'a> Source<'a> {
    pub(crate) fn of(source: &'a Value) -> Self {
        match (source.as_str(), source["digest"].as_str()) {
            (Some(path), _) => Self::Path(path),
            (None, Some(digest)) => Self::Url { url: source["url"].as_str().unwrap_or_default(), digest },
            (None, None) => Self::Package,
        }
    }
}
