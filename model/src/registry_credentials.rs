//! Credentials for registries, as pull secrets and Docker's `config.json` hold them.

use std::collections::HashMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::Deserialize;

use crate::image_name;

/// Credentials for one registry. Missing fields are empty strings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegistryCredentials {
    pub registry: String,
    pub username: String,
    pub password: String,
    pub identity_token: String,
    pub registry_token: String,
}

/// A `config.json`, or the older `.dockercfg`, which has only the registries.
#[derive(Deserialize)]
#[serde(untagged)]
enum Config {
    Current { auths: HashMap<String, Auth> },
    Old(HashMap<String, Auth>),
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Auth {
    username: String,
    password: String,
    auth: String,
    identitytoken: String,
    registrytoken: String,
}

impl RegistryCredentials {
    /// The credentials for the image's registry. If several entries match, the longest path wins.
    pub fn find(config: &[u8], image: &str) -> Option<Self> {
        let (Config::Current { auths } | Config::Old(auths)) = serde_json::from_slice(config).ok()?;
        let name = image.split('@').next().unwrap_or_default();
        let (host, path) = match image_name::registry(name) {
            Some(host) => (host, &name[host.len() + 1..]),
            None => ("docker.io", name),
        };
        let matching =
            auths.iter().filter_map(|(registry, auth)| Some((match_length(registry, host, path)?, auth)));
        let (_, auth) = matching.max_by_key(|(length, _)| *length)?;
        Some(auth.credentials(host))
    }
}

impl Auth {
    fn credentials(&self, registry: &str) -> RegistryCredentials {
        let (mut username, mut password) = (self.username.clone(), self.password.clone());
        let decoded = BASE64_STANDARD.decode(&self.auth).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        if let Some((user, pass)) = decoded.as_deref().and_then(|pair| pair.split_once(':')) {
            (username, password) = (user.into(), pass.trim_end_matches('\0').into());
        }
        RegistryCredentials {
            registry: registry.into(),
            username,
            password,
            identity_token: self.identitytoken.clone(),
            registry_token: self.registrytoken.clone(),
        }
    }
}

/// The number of characters of host and path that a registry entry matches. `None` if it is for another registry.
fn match_length(entry: &str, host: &str, path: &str) -> Option<usize> {
    let entry = entry.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
    let entry = entry.strip_suffix("/v1").or(entry.strip_suffix("/v2")).unwrap_or(entry);
    let (entry_host, entry_path) = entry.split_once('/').unwrap_or((entry, ""));
    let is_docker_hub = matches!(entry_host, "index.docker.io" | "registry-1.docker.io" | "docker.io");
    let is_same = match entry_host.strip_prefix("*.") {
        Some(suffix) => host.strip_suffix(suffix).is_some_and(|rest| rest.ends_with('.')),
        None => entry_host == host || (is_docker_hub && host == "docker.io"),
    };
    (is_same && path.starts_with(entry_path)).then_some(entry_host.len() + entry_path.len())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn registries_match_as_docker_configurations_name_them() {
        for (entry, host, matches) in [
            ("example.com", "example.com", true),
            ("https://example.com/v2/", "example.com", true),
            ("https://index.docker.io/v1/", "docker.io", true),
            ("*.example.com", "eu.example.com", true),
            ("*.example.com", "example.com", false),
            ("example.com", "example.org", false),
        ] {
            assert_eq!(match_length(entry, host, "library/x").is_some(), matches, "{entry} {host}");
        }
    }

    #[test]
    fn both_forms_of_the_configuration_are_read() {
        let auths = json!({
            "https://index.docker.io/v1/": { "auth": BASE64_STANDARD.encode("ann:p:w") },
            "example.com": { "username": "eve", "password": "x" }
        });
        for config in [json!({ "auths": auths, "credsStore": "secretservice" }), auths] {
            let find = |image| RegistryCredentials::find(config.to_string().as_bytes(), image);
            let found = find("web:v1").unwrap();
            assert_eq!((found.username.as_str(), found.password.as_str()), ("ann", "p:w"));
            assert_eq!(find("example.com/web").unwrap().username, "eve");
            assert_eq!(find("example.org/web"), None);
        }
        assert_eq!(RegistryCredentials::find(br#"{"credsStore":"secretservice"}"#, "web"), None);
    }
}
