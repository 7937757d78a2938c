//! The bindings, keys and values that a manifest declares, and that a deployment checks.

use std::collections::{BTreeMap, BTreeSet};

use super::compose::Dependency;

/// The label of the database that gets an application's migrations.
pub const DEFAULT_DATABASE: &str = "default";

/// The values that a manifest declares, and that are no part of the image.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub struct DeclaredValues {
    /// By name.
    pub secrets: BTreeMap<String, String>,
    /// For each secret, also an unset one, whether only some components see it.
    pub is_scoped: BTreeMap<String, bool>,
    /// The names that this process's environment should have had, each with the flag that gives it instead.
    pub unset: BTreeMap<String, String>,
    /// The names whose value in the image is a URL on localhost, in a workload that has no service to listen there.
    pub local_urls: BTreeSet<String>,
}

/// The parts of a manifest that may be absent when the application runs, such as those of a Worker's `env`.
#[derive(Default, Clone, serde::Serialize, serde::Deserialize)]
pub struct DeclaredBindings {
    /// The bindings that Naru does not provide, each with its key in the wrangler file, such as `ai`.
    pub missing: BTreeMap<String, String>,
    /// The globals that a bundle uses, and that Naru does not provide. They are waived like bindings.
    pub missing_globals: Vec<String>,
    /// The bindings to other applications, each with the application's name.
    pub services: BTreeMap<String, String>,
    /// The labels of the key-value stores behind its KV namespaces.
    pub key_value_labels: Vec<String>,
    /// The missing bindings that workerd has.
    pub on_workerd: BTreeSet<String>,
    /// The keys of the classes of Durable Objects that a migration has deleted.
    pub deleted_classes: BTreeSet<String>,
    /// The former names of the classes that a migration has renamed.
    pub renamed_classes: BTreeSet<String>,
    /// The names of the required secrets.
    pub secrets: BTreeSet<String>,
    /// An error message, if bindings are only in an environment that was not selected.
    pub incomplete: Option<String>,
    /// The keys that Naru neither follows nor knows to be harmless, each with its file. They are waived like bindings.
    pub unsupported_keys: BTreeMap<String, String>,
    pub default_url: DefaultUrl,
    /// The hosts at which Cloudflare would serve it.
    pub route_hosts: BTreeSet<String>,
    /// The ports that a Compose file does not open to everyone. With one of them, [`DefaultUrl::Unpublished`] applies.
    pub unpublished_ports: Vec<u16>,
    /// The image's `VOLUME`s that come from a Compose file, and not from the Dockerfile.
    pub compose_volumes: Vec<String>,
    /// They are waived like bindings, by their names.
    pub compose_dependencies: Vec<Dependency>,
    /// An error message, if the project excludes the Python that would run it. It is waived like a binding.
    pub python_conflict: Option<String>,
}

/// A manifest's rule for a public URL that the user has not chosen.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum DefaultUrl {
    #[default]
    Allowed,
    /// Only other applications may call it.
    Forbidden,
    /// It is public, but only at hosts of its own.
    ReplacedByHosts,
    /// A Compose file does not open its port to everyone. It keeps a public URL that it has already.
    Unpublished,
}

impl DeclaredBindings {
    /// The names of the missing bindings and globals.
    pub fn missing_names(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.missing.keys().map(String::as_str).collect();
        names.extend(self.missing_globals.iter().map(String::as_str));
        names
    }

    /// A clause about those of the [`DeclaredBindings::unsupported_keys`] for which `is_meant`, if there are any.
    pub fn describe_keys(&self, is_meant: impl Fn(&str) -> bool) -> Option<String> {
        let keys = self.unsupported_keys.iter().filter(|(key, _)| is_meant(key));
        let subjects: Vec<_> = keys
            .map(|(key, file)| format!("`{}` of {file}{}", key.escape_debug(), remark(key, file)))
            .collect();
        (!subjects.is_empty()).then(|| format!("Naru does not support {}", subjects.join(", ")))
    }

    /// A clause about some of the [`DeclaredBindings::missing_names`].
    pub fn describe_missing(&self, names: &[&str]) -> String {
        let subjects = names.iter().map(|name| match self.missing.get(*name) {
            Some(key) => format!("the binding {name} of `{key}`"),
            None => format!("the global {name}"),
        });
        let subjects = subjects.collect::<Vec<_>>().join(", ");
        if names.iter().all(|name| {
            self.on_workerd.contains(*name) || self.missing_globals.iter().any(|global| global == name)
        }) {
            return format!(
                "Naru's interpreter does not provide {subjects} (`engine = \"workerd\"` in naru.toml does)"
            );
        }
        format!("Naru does not provide {subjects}")
    }
}

/// Explains a key that is refused only for some of its values.
fn remark(key: &str, file: &str) -> &'static str {
    if matches!(key, "route" | "routes") && file.starts_with("wrangler.") {
        " for only some paths (it serves all paths of the Worker)"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_routes_of_a_worker_are_explained() {
        for (file, is_explained) in [("wrangler.toml", true), ("vercel.json", false)] {
            let unsupported_keys = BTreeMap::from([("routes".to_owned(), file.to_owned())]);
            let bindings = DeclaredBindings { unsupported_keys, ..DeclaredBindings::default() };
            let text = bindings.describe_keys(|_| true).unwrap();
            assert_eq!(text.contains("all paths"), is_explained, "{text}");
        }
    }
}
