//! Lists of hosts that guests may connect to, in the notation of Spin's `allowed_outbound_hosts`.
//!
//! Specification: <https://spinframework.dev/v3/http-outbound#granting-http-permissions-to-components>

use std::{net::IpAddr, ops::Range};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The most entries of a list. Each connection is compared with all of them.
const MAX_ENTRIES: usize = 1000;

/// Entries of the form `scheme://host:port`. An empty list allows nothing.
///
/// - The scheme may be `*`.
/// - The host is a name, `*.suffix`, an address, an address range such as `10.0.0.0/8`, `*`, or `self`.
/// - The port is a number, a range such as `8000..9000` (without its end), or `*`. Well-known schemes need none.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Vec<String>", into = "Vec<String>")]
pub struct AllowedHosts(Vec<Entry>);

#[derive(Debug, thiserror::Error)]
#[error("\"{entry}\" is not of the form scheme://host:port: {reason}")]
pub struct InvalidHost {
    /// Without user name and password.
    entry: String,
    reason: &'static str,
}

#[derive(Debug, Clone, PartialEq)]
struct Entry {
    text: String,
    /// `None` is any scheme.
    scheme: Option<String>,
    host: HostPattern,
    ports: Range<u32>,
}

#[derive(Debug, Clone, PartialEq)]
enum HostPattern {
    Any,
    /// The application's own routes.
    Application,
    Name(String),
    /// With its leading dot.
    Suffix(String),
    Addresses(IpNet),
}

impl InvalidHost {
    /// The same error, for the text that the entry was made from.
    pub fn about(self, template: &str) -> Self {
        Self { entry: without_credentials(template), ..self }
    }
}

impl AllowedHosts {
    /// Parses a list. Empty entries are ignored, since a variable may expand to nothing.
    pub fn parse(entries: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, InvalidHost> {
        let mut parsed = Vec::new();
        for entry in entries {
            let text = without_credentials(entry.as_ref().trim());
            if parsed.len() == MAX_ENTRIES {
                return Err(InvalidHost {
                    entry: "…".into(), reason: "the list has more than 1000 entries"
                });
            }
            if !text.is_empty() {
                parsed.push(Entry::parse(&text).map_err(|reason| InvalidHost { entry: text, reason })?);
            }
        }
        Ok(Self(parsed))
    }

    /// Whether a connection is allowed. `host` is a name or an address; names never match an address range.
    pub fn allows(&self, scheme: &str, host: &str, port: u16) -> bool {
        let host = normalized(host);
        self.0.iter().any(|entry| {
            entry.has_scheme(scheme) && entry.ports.contains(&port.into()) && entry.host.matches(&host)
        })
    }

    /// Whether HTTP requests to the application's own routes are allowed.
    pub fn allows_self(&self) -> bool {
        self.0.iter().any(|entry| {
            (entry.has_scheme("http") || entry.has_scheme("https"))
                && matches!(entry.host, HostPattern::Any | HostPattern::Application)
        })
    }

    /// Whether a guest may look up `name`, which by itself sends data to that name's DNS server. That is allowed for
    /// listed names, and for all names if sockets may connect to listed addresses.
    pub fn allows_lookup(&self, name: &str) -> bool {
        let name = normalized(name);
        self.0.iter().any(|entry| match entry.host {
            HostPattern::Addresses(_) => entry.has_scheme("tcp") || entry.has_scheme("udp"),
            _ => entry.host.matches(&name),
        })
    }
}

impl TryFrom<Vec<String>> for AllowedHosts {
    type Error = InvalidHost;

    fn try_from(entries: Vec<String>) -> Result<Self, InvalidHost> {
        Self::parse(entries)
    }
}

impl From<AllowedHosts> for Vec<String> {
    fn from(hosts: AllowedHosts) -> Self {
        hosts.0.into_iter().map(|entry| entry.text).collect()
    }
}

impl Entry {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let lowercase = text.to_ascii_lowercase();
        let (scheme, rest) =
            lowercase.split_once("://").ok_or("it has no scheme, such as https:// or *://")?;
        if scheme != "*" && (scheme.is_empty() || !scheme.bytes().all(|byte| byte.is_ascii_alphanumeric())) {
            return Err("its scheme is invalid");
        }
        let scheme = match scheme {
            "postgresql" => "postgres",
            "valkey" => "redis",
            "valkeys" => "rediss",
            other => other,
        };
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if !port.contains(']') => (host, Some(port)),
            _ => (rest, None),
        };
        let host = HostPattern::parse(host)?;
        let ports = match port {
            Some(port) => ports(port).ok_or("its port is invalid, or it has a path")?,
            None if host == HostPattern::Application => 0..0,
            None => default_port(scheme).map(|port| port..port + 1).ok_or("its scheme needs a port")?,
        };
        Ok(Self { text: text.to_owned(), scheme: (scheme != "*").then(|| scheme.to_owned()), host, ports })
    }

    fn has_scheme(&self, scheme: &str) -> bool {
        self.scheme.as_ref().is_none_or(|own| own.eq_ignore_ascii_case(scheme))
    }
}

impl HostPattern {
    fn parse(host: &str) -> Result<Self, &'static str> {
        let host = normalized(host);
        let is_name = |name: &str| {
            !name.is_empty()
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        };
        if let Some(range) = host.parse().ok().or_else(|| host.parse::<IpAddr>().ok().map(IpNet::from)) {
            return Ok(Self::Addresses(range));
        }
        match host.as_str() {
            "*" => Ok(Self::Any),
            "self" | "self.alt" => Ok(Self::Application),
            _ if host.strip_prefix("*.").is_some_and(is_name) => Ok(Self::Suffix(host[1..].to_owned())),
            _ if is_name(&host) => Ok(Self::Name(host)),
            _ => Err("its host is invalid, or it has a path"),
        }
    }

    fn matches(&self, host: &str) -> bool {
        match (self, host.parse::<IpAddr>()) {
            (Self::Any, _) => true,
            (Self::Addresses(range), Ok(address)) => range.contains(&address.to_canonical()),
            (Self::Name(name), Err(_)) => name == host,
            (Self::Suffix(suffix), Err(_)) => host.ends_with(suffix),
            _ => false,
        }
    }
}

/// A host in lower case, without brackets or a final dot.
fn normalized(host: &str) -> String {
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase()
}

fn without_credentials(entry: &str) -> String {
    let Some((before, address)) = entry.rsplit_once('@') else { return entry.to_owned() };
    before.split_once("://").map_or_else(|| address.to_owned(), |(scheme, _)| format!("{scheme}://{address}"))
}

fn ports(text: &str) -> Option<Range<u32>> {
    let number = |text: &str| text.parse::<u16>().ok().map(u32::from);
    match text.split_once("..") {
        Some((first, end)) => Some(number(first)?..number(end)?),
        None if text == "*" => Some(0..1 << 16),
        None => number(text).map(|port| port..port + 1),
    }
}

fn default_port(scheme: &str) -> Option<u32> {
    match scheme {
        "http" => Some(80),
        "https" => Some(443),
        "mqtt" => Some(1883),
        "mqtts" => Some(8883),
        "mysql" => Some(3306),
        "nats" => Some(4222),
        "postgres" => Some(5432),
        "redis" | "rediss" => Some(6379),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(entry: &str) -> AllowedHosts {
        AllowedHosts::parse([entry]).unwrap()
    }

    #[test]
    fn scheme_host_and_port_must_all_match() {
        for (entry, scheme, host, port, expected) in [
            ("https://a.example/", "https", "A.Example.", 443, true),
            ("https://a.example", "http", "a.example", 443, false),
            ("https://a.example", "https", "a.example", 444, false),
            ("https://a.example", "https", "a.example.evil", 443, false),
            ("*://*.example:*", "tcp", "a.b.example", 65535, true),
            ("*://*.example:*", "tcp", "example", 1, false),
            ("*://*.example:*", "tcp", "anexample", 1, false),
            ("*://*.0.1:*", "tcp", "10.0.0.1", 1, false),
            ("tcp://10.0.0.0/8:10..20", "tcp", "10.1.2.3", 10, true),
            ("tcp://10.0.0.0/8:10..20", "tcp", "10.1.2.3", 20, false),
            ("tcp://10.0.0.0/8:*", "tcp", "10.1.2.3.evil", 1, false),
            ("http://[::1]", "http", "[::1]", 80, true),
            ("redis://user:pass@cache", "redis", "cache", 6379, true),
            ("postgresql://db", "postgres", "db", 5432, true),
            ("http://self", "http", "self", 80, false),
            (" ", "http", "", 80, false),
        ] {
            assert_eq!(list(entry).allows(scheme, host, port), expected, "{entry}: {scheme}://{host}:{port}");
        }
    }

    #[test]
    fn own_routes_and_lookups_need_an_entry() {
        assert!(list("http://self").allows_self() && list("https://*:*").allows_self());
        assert!(!list("redis://*").allows_self() && !list("http://a").allows_self());
        assert!(list("tcp://db:1").allows_lookup("db") && list("tcp://10.0.0.0/8:1").allows_lookup("db"));
        assert!(!list("tcp://db:1").allows_lookup("evil") && !list("http://10.0.0.1").allows_lookup("evil"));
    }

    #[test]
    fn invalid_entries_are_reported_without_their_password() {
        for entry in ["a.example", "*://a", "http://a/path", "http://a*b", "http://a:x", "x://u:secret@a"] {
            assert!(!AllowedHosts::parse([entry]).unwrap_err().to_string().contains("secret"));
        }
    }
}
