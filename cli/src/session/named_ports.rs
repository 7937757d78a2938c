//! Finds the ports of localhost that a program's settings name.

use std::collections::BTreeSet;

const HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "[::1]"];
const POSTGRES_PORT: u16 = 5432;

/// Ranges of ports, each with its first and last one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NamedPorts(BTreeSet<(u16, u16)>);

impl NamedPorts {
    /// Adds the ports in addresses such as `localhost:3000`, `redis://127.0.0.1`, `host=localhost port=5433`, and, as in
    /// `allowed_outbound_hosts`, `*://localhost:8000..9000` and `*://localhost:*`. Lines of comment do not count.
    pub fn add_from(&mut self, text: &str) {
        let is_in_name = |character: char| character.is_ascii_alphanumeric() || "-._".contains(character);
        for line in text.lines().filter(|line| !line.trim_start().starts_with('#')) {
            for (at, host) in HOSTS.into_iter().flat_map(|host| line.match_indices(host)) {
                let (before, after) = (&line[..at], &line[at + host.len()..]);
                if !before.ends_with(is_in_name) && !after.starts_with(is_in_name) {
                    self.0.extend(ports(line, before, after));
                }
            }
        }
    }

    pub fn contains(&self, port: u16) -> bool {
        self.0.iter().any(|(first, last)| (*first..=*last).contains(&port))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each range as `localhost:5432` or `localhost:8000-8009`.
    pub fn addresses(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(first, last)| {
            if first == last { format!("localhost:{first}") } else { format!("localhost:{first}-{last}") }
        })
    }
}

/// The ports of the host that stands between `before` and `after` in `line`.
fn ports(line: &str, before: &str, after: &str) -> Option<(u16, u16)> {
    if let Some(text) = after.strip_prefix(':') {
        if text.starts_with('*') {
            return Some((1, u16::MAX));
        }
        let (first, rest) = number(text)?;
        let end = rest.strip_prefix("..").and_then(number);
        return Some((first, end.map_or(first, |(end, _)| end.saturating_sub(1))));
    }
    let port = if before.ends_with("host=") {
        line.split_once("port=").and_then(|(_, text)| number(text)).map_or(POSTGRES_PORT, |(port, _)| port)
    } else {
        let (scheme, user) = before.rsplit_once("://")?;
        if !user.is_empty() && !user.ends_with('@') {
            return None;
        }
        match scheme.rsplit(|character: char| !character.is_ascii_alphabetic()).next()? {
            "http" => 80,
            "https" => 443,
            "mqtt" => 1883,
            "mqtts" => 8883,
            "nats" | "tls" => 4222,
            "mysql" => 3306,
            "postgres" | "postgresql" => POSTGRES_PORT,
            "redis" | "rediss" | "valkey" | "valkeys" => 6379,
            _ => return None,
        }
    };
    Some((port, port))
}

/// The number with which `text` begins, and the rest.
fn number(text: &str) -> Option<(u16, &str)> {
    let (digits, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    Some((digits.parse().ok()?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_found_in_urls_patterns_and_connection_strings() {
        for (text, expected) in [
            ("['postgres://localhost', 'redis://127.0.0.1:7000']", "localhost:5432, localhost:7000"),
            ("url = \"redis://:secret@localhost/1\"", "localhost:6379"),
            ("mysql://ada@localhost/shop", "localhost:3306"),
            ("host=localhost user=ada", "localhost:5432"),
            ("port=5433 host=127.0.0.1", "localhost:5433"),
            ("*://[::1]:8000..8010", "localhost:8000-8009"),
            ("*://localhost:*", "localhost:1-65535"),
            ("# http://localhost:3000", ""),
            (
                "http://shop.localhost:80 http://127.0.0.10:80 http://example.com/localhost localhost *://*:*",
                "",
            ),
        ] {
            let mut ports = NamedPorts::default();
            ports.add_from(text);
            assert_eq!(ports.addresses().collect::<Vec<_>>().join(", "), expected, "{text}");
        }
    }
}
