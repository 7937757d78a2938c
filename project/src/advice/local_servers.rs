//! Finds the servers that a `spin.toml`, or the code of a server, expects on localhost.
//!
//! That suits a laptop. In a cluster, localhost is the pod, so the application would be ready and fail each query.

use std::path::Path;

use regex::Regex;
use toml::{Table, Value};

use super::code::Code;
use crate::{
    manifest::spin::{components, members},
    tree::has_extension,
};

const HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "[::1]"];
/// Other schemes of a protocol, such as `postgresql` and `rediss`, begin with these.
const PROTOCOLS: [&str; 4] = ["mqtt", "mysql", "postgres", "redis"];

/// The places in a manifest that name a server on localhost.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub struct LocalServers {
    /// A protocol for which a component's `allowed_outbound_hosts` has no other host.
    pub confined_protocol: Option<String>,
    /// The ports on localhost of the components that may send HTTP to no other host.
    pub confined_http_ports: Vec<i32>,
    /// A key in a component's `variables` or `environment` whose value is the URL of such a server.
    pub fixed_key: Option<String>,
    /// The application's variables whose default is the URL of such a server, in upper case.
    pub variables: Vec<String>,
}

/// The URL of a database on localhost, in the code of a server for Node.js or in Go.
#[derive(serde::Serialize, serde::Deserialize)]
pub struct LocalDatabase {
    pub file: String,
    /// The variable that takes precedence, as in `process.env.DATABASE_URL || "postgres://localhost/shop"`.
    pub variable: Option<String>,
}

impl LocalDatabase {
    /// The name by which `allow-missing` waives it.
    pub const WAIVER: &str = "localhost";

    /// `None` for code that also uses SQLite, since that may be its database.
    pub fn find(code: &Code) -> Option<Self> {
        let is_database = |text: &str| {
            local_protocol(text).is_some() || (text.starts_with("mongodb") && is_local_url(text))
        };
        let variable =
            Regex::new(r#"(?:env\.|env\[?\(?"|Env\(")([A-Z][A-Z0-9_]*)"#).expect("the pattern is valid");
        // Python's settings usually have such a URL for development, beside those that are deployed.
        let files = code.files().filter(|(file, _)| !has_extension(Path::new(file), &["py"]));
        let lines = files.flat_map(|(file, text)| text.lines().map(move |line| (file, line)));
        let found =
            lines.filter(|(_, line)| line.split(['"', '`']).skip(1).any(is_database)).map(|(file, line)| {
                Self {
                    file: file.to_owned(),
                    variable: variable.captures(line).map(|captures| captures[1].to_owned()),
                }
            });
        found.min_by_key(|database| database.variable.is_none()).filter(|_| code.sqlite().is_none())
    }

    /// The problem and its remedy.
    pub fn describe(&self) -> String {
        let remedy = match &self.variable {
            Some(name) => format!("give --secret {name}=URL"),
            None => "let the code read its URL from a variable, and give that as --secret NAME=URL".into(),
        };
        format!(
            "{} names a database on localhost, which in a cluster is the application's own pod: run that server \
             elsewhere, or deploy its image with --expose tcp; then {remedy}",
            self.file
        )
    }
}

impl LocalServers {
    pub fn find(manifest: &Table) -> Self {
        let variables = manifest.get("variables").and_then(Value::as_table).into_iter().flatten();
        let variables = variables.filter_map(|(name, variable)| {
            local_protocol(variable.get("default")?.as_str()?).map(|_| name.to_ascii_uppercase())
        });
        Self {
            confined_protocol: components(manifest).into_iter().find_map(confined_protocol).map(String::from),
            confined_http_ports: components(manifest)
                .into_iter()
                .filter_map(confined_http_ports)
                .flatten()
                .collect(),
            fixed_key: components(manifest).into_iter().find_map(fixed_key),
            variables: variables.collect(),
        }
    }
}

fn confined_protocol(component: &Value) -> Option<&'static str> {
    let entries = members(component.get("allowed_outbound_hosts")).into_iter().filter_map(Value::as_str);
    let (local, others): (Vec<&str>, Vec<&str>) = entries.partition(|entry| local_protocol(entry).is_some());
    // A template may expand to any scheme.
    local.into_iter().filter_map(local_protocol).find(|protocol| {
        !others.iter().any(|entry| entry.starts_with(*protocol) || entry.starts_with(['*', '{']))
    })
}

fn confined_http_ports(component: &Value) -> Option<Vec<i32>> {
    let entries = members(component.get("allowed_outbound_hosts")).into_iter().filter_map(Value::as_str);
    let local_port = |entry: &str| -> Option<i32> {
        let (host, port) = entry.strip_prefix("http://")?.trim_end_matches('/').rsplit_once(':')?;
        port.parse().ok().filter(|_| HOSTS.contains(&host))
    };
    entries
        .filter(|entry| entry.starts_with("http") || entry.starts_with(['*', '{']))
        .map(local_port)
        .collect()
}

fn fixed_key(component: &Value) -> Option<String> {
    // Version 1 of the manifest has `config` for `variables`.
    let tables =
        ["variables", "config", "environment"].into_iter().filter_map(|key| component.get(key)?.as_table());
    tables.flatten().find_map(|(key, value)| local_protocol(value.as_str()?).map(|_| key.clone()))
}

/// The protocol of `url`, if that is the address of a database or broker on localhost.
fn local_protocol(url: &str) -> Option<&'static str> {
    PROTOCOLS.into_iter().find(|protocol| url.starts_with(*protocol) && is_local_url(url))
}

/// Whether `text` is a URL, of any scheme, whose host is localhost.
pub fn is_local_url(text: &str) -> bool {
    let address =
        text.split_once("://").and_then(|(_, rest)| rest.split(['/', '?']).next()?.rsplit('@').next());
    let port = HOSTS.into_iter().find_map(|host| address?.strip_prefix(host));
    port.is_some_and(|port| port.is_empty() || port.starts_with(':'))
}
