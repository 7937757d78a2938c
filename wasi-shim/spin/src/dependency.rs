//! The `dependencies` of a component in a local `spin.toml`: other components that satisfy its imports.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::source::{Package, Source};

/// An entry of `dependencies`.
#[derive(Debug)]
pub struct Dependency<'a> {
    /// A plain name, or a package with an optional interface and version.
    pub name: &'a str,
    pub source: Source<'a>,
    /// The export to use, if it is not named like the import.
    pub export: Option<&'a str>,
    pub inherits: Inheritance<'a>,
}

/// The capabilities of its component that a dependency gets.
#[derive(Debug, PartialEq, Eq)]
pub enum Inheritance<'a> {
    All,
    /// Keys of the component, such as `allowed_outbound_hosts`.
    Only(Vec<&'a str>),
}

impl<'a> Dependency<'a> {
    /// `inherits_all` is the component's `dependencies_inherit_configuration`. `sources` has those of the components that can be
    /// dependencies, by id.
    pub(crate) fn parse(
        name: &'a str,
        entry: &'a Value,
        inherits_all: Option<bool>,
        sources: &'a BTreeMap<String, Value>,
    ) -> Result<Self, String> {
        let source = match (entry["path"].as_str(), entry["component"].as_str()) {
            (Some(path), _) => Source::Path(path),
            (None, Some(id)) => Source::of(sources.get(id).ok_or_else(|| {
                format!("its dependency {name} names the component \"{id}\", which is missing or has dependencies itself")
            })?),
            // Here, a string is a version and not a path.
            (None, None) if entry["digest"].is_null() => Source::Package(Package::of(entry, parts(name)[0])),
            (None, None) => Source::of(entry),
        };
        let inherits = match (&entry["inherit_configuration"], inherits_all) {
            (Value::Null, Some(true)) | (Value::Bool(true), None) => Inheritance::All,
            (Value::Null, _) | (Value::Bool(false), None) => Inheritance::Only(Vec::new()),
            (Value::Array(keys), None) => Inheritance::Only(keys.iter().filter_map(Value::as_str).collect()),
            _ => {
                return Err(format!(
                    "inherit_configuration of its dependency {name} must be true, false or a list, and the component must \
                     not have dependencies_inherit_configuration, too"
                ));
            }
        };
        Ok(Self { name, source, export: entry["export"].as_str(), inherits })
    }

    /// Whether it satisfies this import of its component. A name without an interface or a version stands for all of them.
    pub fn satisfies(&self, import: &str) -> bool {
        let ([package, interface, version], imported) = (parts(self.name), parts(import));
        package == imported[0]
            && [(interface, imported[1]), (version, imported[2])]
                .iter()
                .all(|(own, wanted)| own.is_empty() || own == wanted)
    }
}

/// The package, interface and version in `a:b/c@1.0.0`. Missing ones are empty.
fn parts(name: &str) -> [&str; 3] {
    let (name, version) = name.split_once('@').unwrap_or((name, ""));
    let (package, interface) = name.split_once('/').unwrap_or((name, ""));
    [package, interface, version]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_name_selects_imports_by_package_interface_and_version() {
        let (entry, sources) = (json!({"path": "a.wasm"}), BTreeMap::new());
        for (name, import, expected) in [
            ("shop:tax", "shop:tax/rates@1.0.0", true),
            ("shop:tax@1.0.0", "shop:tax/rates@1.0.0", true),
            ("shop:tax/rates", "shop:tax/rates@1.0.0", true),
            ("rates", "rates", true),
            ("shop:tax", "shop:taxi/rates", false),
            ("shop:tax/rates", "shop:tax/forms", false),
            ("shop:tax@1.0.0", "shop:tax/rates", false),
        ] {
            let dependency = Dependency::parse(name, &entry, None, &sources).unwrap();
            assert_eq!(dependency.satisfies(import), expected, "{name} for {import}");
        }
    }

    #[test]
    fn a_dependency_inherits_only_what_one_of_two_keys_grants() {
        let sources = BTreeMap::new();
        for (own, inherits_all, expected) in [
            (json!(null), None, Some(Inheritance::Only(vec![]))),
            (json!(null), Some(false), Some(Inheritance::Only(vec![]))),
            (json!(null), Some(true), Some(Inheritance::All)),
            (json!(true), None, Some(Inheritance::All)),
            (json!(["files"]), None, Some(Inheritance::Only(vec!["files"]))),
            (json!(false), Some(true), None),
            (json!("yes"), None, None),
        ] {
            let entry = json!({"path": "a.wasm", "inherit_configuration": own});
            let dependency = Dependency::parse("a", &entry, inherits_all, &sources);
            assert_eq!(dependency.ok().map(|dependency| dependency.inherits), expected, "{entry}");
        }
    }
}
