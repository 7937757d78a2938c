//! The configuration of the pods' network.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::CniError;

/// The extensions of configuration files.
const ENDINGS: [&str; 3] = ["conflist", "conf", "json"];
/// The start of the name of each bridge that Podman configures, as a JSON string.
const PODMAN_BRIDGE: &str = "\"cni-podman";
/// The first CNI version whose results have a list of addresses.
const OLDEST: Version = Version(0, 3, 0);
const NEWEST: Version = Version(1, 1, 0);

/// A version of the CNI specification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Version(pub u16, pub u16, pub u16);

impl Version {
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('.').map(|number| number.parse().ok());
        let version = Self(numbers.next()??, numbers.next()??, numbers.next().unwrap_or(Some(0))?);
        numbers.next().is_none().then_some(version)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}.{}", self.0, self.1, self.2)
    }
}

/// A CNI network configuration: the chain of plugins that runs for each pod.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NetworkConfig {
    name: String,
    pub(crate) version: Version,
    /// Whether plugins may be called to verify a pod's connection (CHECK).
    pub(crate) allows_check: bool,
    /// Whether plugins may be called to release the resources of unlisted pods (GC).
    pub(crate) allows_gc: bool,
    pub(crate) plugins: Vec<Map<String, Value>>,
}

impl NetworkConfig {
    /// The first configuration in `dir`, in file name order, apart from Podman's. `None` if there is none.
    pub(crate) fn find(dir: &Path) -> Result<Option<Self>, CniError> {
        let entries = match fs::read_dir(dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(CniError::Io { path: dir.to_owned(), source }),
        };
        let is_config = |path: &PathBuf| {
            let ending = path.extension().and_then(|ending| ending.to_str());
            ending.is_some_and(|ending| ENDINGS.contains(&ending))
        };
        let configs = entries.flatten().map(|entry| entry.path()).filter(is_config);
        let first = configs.filter(|path| !is_podman_network(path)).min();
        let Some(path) = first else { return Ok(None) };
        let parsed = match fs::read(&path) {
            Ok(text) => {
                serde_json::from_slice(&text).map_err(|error| error.to_string()).and_then(Self::parse)
            }
            Err(source) => return Err(CniError::Io { path, source }),
        };
        parsed.map(Some).map_err(|reason| CniError::Config { path, reason })
    }

    /// Reads a list of plugins, or the older form with a single one.
    fn parse(mut config: Map<String, Value>) -> Result<Self, String> {
        let name = config.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
        if !is_name(&name) {
            return Err("it needs a name of letters, digits, `_`, `.` and `-`".to_owned());
        }
        let more = config.get("cniVersions").and_then(Value::as_array).into_iter().flatten();
        let versions = config.get("cniVersion").into_iter().chain(more).filter_map(Value::as_str);
        let known = versions.filter_map(Version::parse).filter(|it| (OLDEST..=NEWEST).contains(it));
        let version =
            known.max().ok_or_else(|| format!("it needs a cniVersion from {OLDEST} to {NEWEST}"))?;
        // Both booleans and strings are in use.
        let is_set = |key: &str| config.get(key).is_some_and(|value| *value == true || *value == "true");
        let (allows_check, allows_gc) = (!is_set("disableCheck"), !is_set("disableGC"));
        let plugins: Vec<Map<String, Value>> = match config.remove("plugins") {
            Some(plugins) => serde_json::from_value(plugins).map_err(|error| format!("plugins: {error}"))?,
            None => vec![config],
        };
        if plugins.is_empty() {
            return Err("it names no plugin".to_owned());
        }
        // The type is the name of a file.
        if plugins.iter().any(|plugin| !is_name(plugin_name(plugin))) {
            return Err("each plugin needs a type, such as \"bridge\"".to_owned());
        }
        Ok(Self { name, version, allows_check, allows_gc, plugins })
    }

    /// The configuration passed to a plugin. It gets those of the named `capabilities` that it supports.
    pub(crate) fn input(
        &self,
        plugin: &Map<String, Value>,
        capabilities: &Map<String, Value>,
    ) -> Map<String, Value> {
        let mut input = plugin.clone();
        input.remove("capabilities");
        input.insert("cniVersion".to_owned(), self.version.to_string().into());
        input.insert("name".to_owned(), self.name.clone().into());
        let supported = capabilities.iter().filter(|(name, _)| has_capability(plugin, name));
        let supported: Map<_, _> = supported.map(|(name, value)| (name.clone(), value.clone())).collect();
        if !supported.is_empty() {
            input.insert("runtimeConfig".to_owned(), supported.into());
        }
        input
    }
}

/// The plugin's type, which is the name of its executable.
pub(crate) fn plugin_name(plugin: &Map<String, Value>) -> &str {
    plugin.get("type").and_then(Value::as_str).unwrap_or_default()
}

pub(crate) fn has_capability(plugin: &Map<String, Value>, name: &str) -> bool {
    plugin.get("capabilities").and_then(|all| all.get(name)).is_some_and(|value| *value == true)
}

/// Podman's package installs a network with the same addresses on every host. Pods of different nodes would share an address,
/// and get each other's requests.
fn is_podman_network(path: &Path) -> bool {
    fs::read_to_string(path).is_ok_and(|text| text.contains(PODMAN_BRIDGE))
}

fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "_.-".contains(letter))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(config: Value) -> Result<NetworkConfig, String> {
        NetworkConfig::parse(serde_json::from_value(config).unwrap())
    }

    #[test]
    fn the_first_file_by_name_counts() {
        let dir = tempfile::tempdir().unwrap();
        let name = || NetworkConfig::find(dir.path()).map(|found| found.map(|network| network.name)).unwrap();
        let write = |file: &str, text: &str| fs::write(dir.path().join(file), text).unwrap();
        assert_eq!(NetworkConfig::find(&dir.path().join("missing")).unwrap(), None);
        write("00-notes.txt", "no configuration");
        assert_eq!(name(), None);
        write(
            "01-podman.conflist",
            r#"{"cniVersion": "0.4.0", "name": "podman", "plugins": [{"type": "bridge", "bridge": "cni-podman0"}]}"#,
        );
        assert_eq!(name(), None);
        write("20-single.conf", r#"{"cniVersion": "0.4.0", "name": "single", "type": "ptp"}"#);
        assert_eq!(name().as_deref(), Some("single"));
        write(
            "10-list.conflist",
            r#"{"cniVersion": "1.0.0", "name": "list", "plugins": [{"type": "bridge"}]}"#,
        );
        assert_eq!(name().as_deref(), Some("list"));
        write("05-half.conflist", r#"{"cniVersion": "1.0.0", "#);
        let error = NetworkConfig::find(dir.path()).unwrap_err().to_string();
        assert!(error.contains("05-half.conflist"), "{error}");
    }

    #[test]
    fn the_newest_version_that_both_sides_know_is_used() {
        #[track_caller]
        fn check(one: &str, all: &[&str], expected: Option<Version>) {
            let config = json!({ "cniVersion": one, "cniVersions": all, "name": "x", "type": "ptp" });
            assert_eq!(parse(config).ok().map(|network| network.version), expected);
        }
        check("0.3.1", &[], Some(Version(0, 3, 1)));
        check("1.0", &["0.4.0", "1.1.0", "9.0.0"], Some(NEWEST));
        check("0.2.0", &[], None);
        check("2.0.0", &["latest"], None);
    }

    #[test]
    fn what_cannot_be_called_is_refused() {
        for (config, expected) in [
            (json!({ "cniVersion": "1.0.0", "plugins": [{ "type": "ptp" }] }), "name"),
            (json!({ "name": "x", "plugins": [{ "type": "ptp" }] }), "cniVersion"),
            (json!({ "cniVersion": "1.0.0", "name": "x", "plugins": [] }), "names no plugin"),
            (json!({ "cniVersion": "1.0.0", "name": "x", "plugins": {} }), "plugins: "),
            (json!({ "cniVersion": "1.0.0", "name": "x" }), "type"),
            (json!({ "cniVersion": "1.0.0", "name": "x", "plugins": [{ "type": "../sh" }] }), "type"),
        ] {
            let reason = parse(config).unwrap_err();
            assert!(reason.contains(expected), "{reason}");
        }
    }

    #[test]
    fn a_plugin_gets_the_values_that_it_supports() {
        let plugins = json!([{ "type": "portmap", "snat": true, "capabilities": { "portMappings": true } }]);
        let network = parse(json!({ "cniVersion": "0.4.0", "name": "x", "plugins": plugins })).unwrap();
        let values = json!({ "portMappings": [1], "bandwidth": {} });
        let input = network.input(&network.plugins[0], values.as_object().unwrap());
        let expected = json!({
            "cniVersion": "0.4.0", "name": "x", "type": "portmap", "snat": true,
            "runtimeConfig": { "portMappings": [1] }
        });
        assert_eq!(Value::Object(input), expected);
    }
}
