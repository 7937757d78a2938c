//! The volumes, the ports and the dependencies of the service that a Compose file builds from a project's Dockerfile.
//!
//! Specification: <https://compose-spec.github.io/compose-spec/05-services.html>

use std::{
    collections::BTreeMap,
    net::IpAddr,
    path::{Path, PathBuf},
};

use naru_application::names::ApplicationName;
use regex::Regex;
use serde_yaml::Value;

use super::compose_files;
use crate::{
    checks::container_dir,
    gitignore::{GitConfig, Gitignore},
    origin::Origin,
    shell::shell_word,
    tree::{ReadError, Tree, names_in},
};

/// In Compose's order of precedence.
pub const FILE_NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"];
/// The names of directories with packages or the results of a build. A volume would keep those of the first version.
const BUILT_DIRS: [&str; 12] = [
    ".next",
    ".venv",
    "__pycache__",
    "build",
    "bundle",
    "dist",
    "node_modules",
    "static",
    "staticfiles",
    "target",
    "vendor",
    "venv",
];
/// Mounts below these have the host's devices and sockets, or nothing that lasts.
const SYSTEM_DIRS: [&str; 6] = ["/dev", "/proc", "/run", "/sys", "/tmp", "/var/run"];
/// The keys of a service that [`Dependency::deploy_command`] follows, or that it can do without.
const PLAIN_KEYS: [&str; 9] = [
    "container_name",
    "environment",
    "expose",
    "healthcheck",
    "image",
    "networks",
    "ports",
    "restart",
    "volumes",
];

#[derive(Debug, PartialEq, Eq)]
pub struct Service {
    /// One of [`FILE_NAMES`].
    pub file: &'static str,
    pub name: String,
    /// The directories of the container that have data.
    pub volumes: Vec<String>,
    /// The targets of its other mounts, such as source code and configuration files.
    pub other_mounts: Vec<String>,
    /// The container's TCP ports, in the file's order.
    pub ports: Vec<u16>,
}

/// The services that a Compose file builds from one Dockerfile.
#[derive(Debug, Default)]
pub struct Compose {
    /// The only one; of several, those with ports as one, or else all.
    pub service: Option<Service>,
    /// Whether none of them has a TCP port that is open to everyone.
    pub is_unpublished: bool,
    /// Their TCP ports that are only under `expose`, or only at one address of the host, such as 127.0.0.1.
    pub unpublished_ports: Vec<u16>,
    /// Those of `service`.
    pub dependencies: Vec<Dependency>,
}

/// A service that the project's own one connects to, such as its database.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Dependency {
    /// One of [`FILE_NAMES`].
    pub file: String,
    pub name: String,
    /// The project's variables that have its address, with their siblings, such as `DB_PASSWORD` beside `DB_HOST`.
    pub variables: Vec<String>,
    /// Whether the project has variables whose values are not in the file, and that may have its address.
    pub has_outside_variables: bool,
    /// The command that deploys it, with a placeholder for each value. `None` if that would drop a part of the service.
    pub deploy_command: Option<String>,
}

/// An entry of `volumes`.
struct Mount {
    /// A volume's name, or a path of the host. Empty for a volume without a name.
    source: String,
    target: String,
    is_writable: bool,
}

impl Compose {
    /// The default if no service is built from `dockerfile`.
    pub fn read(tree: &Tree, dockerfile: &Path) -> Result<Self, ReadError> {
        let Some(file) = FILE_NAMES.into_iter().find(|name| tree.has(name) || tree.path(name).is_symlink())
        else {
            return Ok(Self::default());
        };
        let (services, dockerfile) = (compose_files::services(tree, file)?, dockerfile.canonicalize().ok());
        let mut own: Vec<_> = services
            .iter()
            .filter(|(_, service)| dockerfile.is_some() && dockerfile_of(tree, service) == dockerfile)
            .collect();
        let entries = own.iter().flat_map(|(_, service)| items(service, "ports"));
        let published: Vec<_> = entries.filter(|entry| is_open_to_everyone(entry)).map(port).collect();
        let uses_host_network = own.iter().any(|(_, service)| text(&service["network_mode"]) == "host");
        let is_unpublished = !own.is_empty() && !uses_host_network && published.is_empty();
        let mut unpublished_ports: Vec<_> = own.iter().flat_map(|(_, service)| ports(service)).collect();
        unpublished_ports.retain(|port| !uses_host_network && !published.contains(&Some(*port)));
        if own.iter().any(|(_, service)| !ports(service).is_empty()) {
            own.retain(|(_, service)| !ports(service).is_empty());
        }
        let mut dependencies = Vec::new();
        if let Some((_, first)) = own.first() {
            for (name, other) in services.iter().filter(|(_, other)| dockerfile_of(tree, other) != dockerfile)
            {
                dependencies.extend(Dependency::find(first, &Service::new(tree, file, name, other), other));
            }
        }
        let service = own
            .into_iter()
            .map(|(name, service)| Service::new(tree, file, name, service))
            .reduce(Service::join);
        Ok(Self { service, is_unpublished, unpublished_ports, dependencies })
    }
}

impl Dependency {
    /// `None` unless the service `own` needs `other`, whose entry in the file is `entry`.
    fn find(own: &Value, other: &Service, entry: &Value) -> Option<Self> {
        let (name, environment) = (other.name.as_str(), environment(own));
        let addresses = environment.iter().filter(|(variable, value)| names_host(variable, value, name));
        let prefixes: Vec<_> = addresses.map(|(variable, _)| prefix(variable)).collect();
        let rule = &own["depends_on"][name];
        let is_listed = rule.is_mapping()
            || items(own, "depends_on")
                .chain(items(own, "links"))
                .any(|item| text(item).split(':').next() == Some(name));
        let is_no_server = rule["condition"].as_str() == Some("service_completed_successfully");
        let is_optional = rule["required"].as_bool() == Some(false);
        if is_no_server || is_optional || (!is_listed && prefixes.is_empty()) {
            return None;
        }
        let variables = environment.keys().filter(|variable| prefixes.contains(&prefix(variable)));
        Some(Self {
            file: other.file.into(),
            name: name.to_owned(),
            variables: variables.cloned().collect(),
            has_outside_variables: own.get("env_file").is_some()
                || environment.values().any(|value| value.is_empty() || value.contains('$')),
            deploy_command: deploy_command(other, entry),
        })
    }

    /// A clause for a message.
    pub fn problem(&self) -> String {
        format!(
            "in {}, the application needs the service {}, which Naru does not start",
            self.file, self.name
        )
    }
}

impl Service {
    fn new(tree: &Tree, file: &'static str, name: &Value, service: &Value) -> Self {
        let mut mounts: Vec<Mount> = Vec::new();
        // A file that extends or overrides another may repeat a target. Mounts for development must not cost it its volume.
        for mount in items(service, "volumes").filter_map(Mount::parse) {
            match mounts.iter().position(|earlier| earlier.target == mount.target) {
                Some(index) if mount.has_data(tree) => mounts[index] = mount,
                Some(_) => {}
                None => mounts.push(mount),
            }
        }
        let (data, others): (Vec<_>, Vec<_>) = mounts.into_iter().partition(|mount| mount.has_data(tree));
        Self {
            file,
            name: text(name),
            volumes: data.iter().filter_map(|mount| container_dir(&mount.target).ok()).collect(),
            other_mounts: others.into_iter().map(|mount| mount.target).collect(),
            ports: ports(service),
        }
    }

    /// The image may run as either service, so it keeps the data of both, and has only the ports that they share.
    fn join(mut self, other: Self) -> Self {
        for (own, paths) in [(&mut self.volumes, other.volumes), (&mut self.other_mounts, other.other_mounts)]
        {
            let added: Vec<_> = paths.into_iter().filter(|path| !own.contains(path)).collect();
            own.extend(added);
        }
        self.other_mounts.retain(|target| !self.volumes.contains(target));
        self.ports.retain(|port| other.ports.contains(port));
        self
    }

    pub fn origin(&self, key: &str) -> Origin {
        Origin::key(self.file, format!("services.{}.{key}", self.name))
    }

    pub fn warning(&self) -> String {
        let mounts = match &self.other_mounts[..] {
            [] => String::new(),
            targets => format!(
                "; nothing is mounted at {}: list those that have data as `storage.paths` in naru.toml",
                targets.join(", ")
            ),
        };
        format!(
            "only the volumes and the ports of the service {} in {} have an effect in Naru{mounts}",
            self.name, self.file
        )
    }
}

impl Mount {
    fn parse(entry: &Value) -> Option<Self> {
        if entry.is_mapping() {
            let is_writable =
                entry["read_only"].as_bool() != Some(true) && entry["type"].as_str() != Some("tmpfs");
            return Some(Self {
                source: text(&entry["source"]),
                target: text(&entry["target"]),
                is_writable,
            });
        }
        let short = text(entry);
        let (source, target, options) = match short.split(':').collect::<Vec<_>>()[..] {
            [target] => ("", target, ""),
            [source, target] => (source, target, ""),
            [source, target, options] => (source, target, options),
            _ => return None,
        };
        Some(Self {
            source: source.into(),
            target: target.into(),
            is_writable: options.split(',').all(|option| option != "ro"),
        })
    }

    /// Whether it is a directory for the application's data. A mount of the project's own files is for development.
    fn has_data(&self, tree: &Tree) -> bool {
        let target = Path::new(&self.target);
        let is_excluded = SYSTEM_DIRS.iter().any(|dir| target.starts_with(dir))
            || BUILT_DIRS.iter().any(|name| target.ends_with(name));
        if !self.is_writable
            || is_excluded
            || self.target.contains('$')
            || container_dir(&self.target).is_err()
        {
            return false;
        }
        if !self.source.starts_with(['.', '/', '~', '$']) {
            return true;
        }
        let source = tree.path(self.source.strip_prefix("./").unwrap_or(&self.source));
        if !self.source.starts_with('.') || !source.exists() {
            // Only the name can tell a directory from a file. `$PWD` is the project.
            return target.extension().is_none()
                && !target.starts_with("/etc")
                && !self.source.contains("PWD");
        }
        let is_ignored = |path: &Path| {
            let rules = Gitignore::read(tree.dir(), &GitConfig::default());
            let mut paths = path.ancestors().take_while(|path| *path != tree.dir());
            rules.is_ok_and(|rules| paths.any(|path| rules.ignores(path, true) == Some(true)))
        };
        let is_local =
            |name: &String| name.starts_with(".git") || name == ".keep" || is_ignored(&source.join(name));
        source.is_dir() && names_in(&source).map_or(true, |names| names.iter().all(is_local))
    }
}

/// Whether the `variable` with this `value` is an address at `host`, such as `postgres://user@db:5432/shop`.
pub fn names_host(variable: &str, value: &str, host: &str) -> bool {
    // A user, a database or a driver often has the name of its service.
    if value == host {
        let variable = variable.to_ascii_uppercase();
        return ["ADDR", "HOST", "SERVER", "URL"].into_iter().any(|word| variable.contains(word));
    }
    if !value.contains(host) {
        return false;
    }
    let host = regex::escape(host);
    let pattern = format!(r"(://|@|\(|(?i:host|server)=){host}(:[0-9$]|[/?);, ]|$)|(^|,){host}:[0-9]");
    Regex::new(&pattern).is_ok_and(|pattern| pattern.is_match(value))
}

/// `DB` for `DB_HOST`.
fn prefix(variable: &str) -> &str {
    variable.rsplit_once('_').map_or(variable, |(prefix, _)| prefix)
}

/// The variables of a service. One that comes from the shell has an empty value.
fn environment(service: &Value) -> BTreeMap<String, String> {
    let listed = items(service, "environment").map(|item| {
        let entry = text(item);
        let (name, value) = entry.split_once('=').unwrap_or((entry.as_str(), ""));
        (name.to_owned(), value.to_owned())
    });
    let mapped = service["environment"].as_mapping().into_iter().flatten().map(|(name, value)| {
        (text(name), value.as_bool().map_or_else(|| text(value), |flag| flag.to_string()))
    });
    listed.chain(mapped).collect()
}

/// See [`Dependency::deploy_command`]. `entry` is that of `service` in the file.
fn deploy_command(service: &Service, entry: &Value) -> Option<String> {
    let image = text(entry.get("image")?);
    let is_plain = entry.as_mapping()?.keys().all(|key| PLAIN_KEYS.contains(&text(key).as_str()));
    let is_usable = ApplicationName::new("default", &service.name).is_ok() && !image.contains('$');
    if !is_plain || !is_usable || !service.other_mounts.is_empty() {
        return None;
    }
    // Without a tag, `redis` could be taken for a directory.
    let image = if image.contains(':') { image } else { format!("{image}:latest") };
    let mut words = vec![format!("naru deploy {} --app {} --expose tcp", shell_word(&image), service.name)];
    words.extend(service.ports.first().map(|port| format!("--port {port}")));
    words.extend(service.volumes.iter().map(|path| format!("--storage-path {}", shell_word(path))));
    words.extend(environment(entry).keys().map(|name| format!("--secret {}=VALUE", shell_word(name))));
    Some(words.join(" "))
}

/// The canonical path of the Dockerfile that `service` builds.
fn dockerfile_of(tree: &Tree, service: &Value) -> Option<PathBuf> {
    let build = service.get("build")?;
    let context = build.as_str().or(build["context"].as_str()).unwrap_or(".");
    tree.path(context).join(build["dockerfile"].as_str().unwrap_or("Dockerfile")).canonicalize().ok()
}

fn ports(service: &Value) -> Vec<u16> {
    items(service, "ports")
        .chain(items(service, "expose"))
        .filter_map(port)
        .filter(|port| *port != 0)
        .collect()
}

/// The container's port in an entry of `ports` or `expose`. `None` for UDP, a range, and a variable without a default.
fn port(entry: &Value) -> Option<u16> {
    if entry.is_mapping() {
        return text(&entry["target"])
            .parse::<u16>()
            .ok()
            .filter(|_| entry["protocol"].as_str() != Some("udp"));
    }
    text(entry).rsplit(':').next()?.trim_end_matches("/tcp").parse().ok()
}

/// Whether an entry of `ports` is for TCP at all addresses of the host. A single address is usually loopback, or that of a VPN.
fn is_open_to_everyone(entry: &Value) -> bool {
    let (address, is_udp) = if entry.is_mapping() {
        (text(&entry["host_ip"]), entry["protocol"].as_str() == Some("udp"))
    } else {
        // The form is `[[ADDRESS:]HOST_PORT:]PORT[/PROTOCOL]`, and an IPv6 address has colons of its own.
        let short = text(entry);
        (short.rsplitn(3, ':').nth(2).unwrap_or_default().to_owned(), short.ends_with("/udp"))
    };
    let address = address.trim_matches(['[', ']']);
    !is_udp && (address.is_empty() || address.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified()))
}

fn items<'a>(service: &'a Value, key: &str) -> std::slice::Iter<'a, Value> {
    service[key].as_sequence().map(Vec::as_slice).unwrap_or_default().iter()
}

/// A string or a number. `${NAME:-default}` is its default, since this shell's variables are not those of the cluster.
fn text(value: &Value) -> String {
    let Some(text) = value.as_str() else {
        return value.as_u64().map(|number| number.to_string()).unwrap_or_default();
    };
    if !text.contains('$') {
        return text.to_owned();
    }
    let pattern = |pattern: &str| Regex::new(pattern).expect("the pattern is valid");
    let text = pattern(r"\$\{\w+:?-([^{}]*)\}").replace_all(text, "$1");
    // The message for a required variable may have colons.
    pattern(r"\$\{(\w+)[^{}]*\}").replace_all(&text, "$$$1").into_owned()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn find(services: &str) -> Result<Option<Service>, ReadError> {
        let dir = tempfile::tempdir().unwrap();
        let tree = Tree::new(dir.path());
        for name in ["Dockerfile", "app.yml", "src/a.js", "uploads/.gitkeep", "db/local.db"] {
            fs::create_dir_all(tree.path(name).parent().unwrap()).unwrap();
            fs::write(tree.path(name), "").unwrap();
        }
        fs::write(tree.path(".gitignore"), "/db").unwrap();
        fs::write(tree.path("compose.yaml"), format!("x-own: &own {{build: .}}\nservices:\n{services}"))
            .unwrap();
        Compose::read(&tree, &tree.path("Dockerfile")).map(|compose| compose.service)
    }

    #[test]
    fn a_value_names_a_host_only_in_the_place_of_one() {
        for (variable, value, expected) in [
            ("DATABASE_URL", "postgres://shop:secret@db:5432/shop", true),
            ("REDIS", "redis://db", true),
            ("DSN", "shop:secret@tcp(db:3306)/shop", true),
            ("DSN", "user=shop host=db port=5432", true),
            ("BROKERS", "other:9092,db:9092", true),
            ("DB_HOST", "db", true),
            ("DB_NAME", "db", false),
            ("DATABASE_URL", "postgres://db:secret@db.example.com/db", false),
        ] {
            assert_eq!(names_host(variable, value, "db"), expected, "{variable}={value}");
        }
    }

    #[test]
    fn only_a_directory_with_data_is_a_volume() {
        for (entry, expected) in [
            ("data:/data/", Some("/data")),
            ("/var/lib/shop", Some("/var/lib/shop")),
            ("./absent:/data:z", Some("/data")),
            ("./uploads:/app/uploads", Some("/app/uploads")),
            ("./db:/db", Some("/db")),
            ("'${DATA:?set it}:/data'", Some("/data")),
            ("{type: volume, source: data, target: /data}", Some("/data")),
            ("{type: tmpfs, target: /cache}", None),
            ("data:/data:ro", None),
            (".:/app", None),
            ("./src:/app/src", None),
            ("./app.yml:/config", None),
            ("./shop.db:/app/shop.db", None),
            ("/app/node_modules", None),
            ("/var/run/docker.sock:/var/run/docker.sock", None),
        ] {
            let service =
                find(&format!("  web:\n    <<: *own\n    volumes:\n    - {entry}")).unwrap().unwrap();
            assert_eq!(service.volumes.first().map(String::as_str), expected, "{entry}");
            assert_eq!(service.other_mounts.is_empty(), expected.is_some(), "{entry}");
        }
    }

    #[test]
    fn the_service_is_the_one_that_serves_the_dockerfile_s_image() {
        let ports = "['53:53/udp', '127.0.0.1:80:8000', '${PORT:-81}:${PORT:-81}/tcp', 82, {target: 83}]";
        let services = format!(
            "  db: {{image: postgres, ports: [5432]}}\n  job: *own\n  web: {{build: {{context: ./}}, ports: {ports}}}"
        );
        let service = find(&services).unwrap().unwrap();
        assert_eq!((service.name.as_str(), service.ports), ("web", vec![8000, 81, 82, 83]));
        assert_eq!(find("  web: {build: {dockerfile: other}}").unwrap(), None);
        assert!(matches!(find("  web: a: b"), Err(ReadError::Syntax { line: 3, .. })));
    }
}
