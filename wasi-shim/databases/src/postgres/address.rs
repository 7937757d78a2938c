//! PostgreSQL connection strings.
//!
//! Specification: <https://www.postgresql.org/docs/current/libpq-connect.html#LIBPQ-CONNSTRING>

use std::{fmt, net::IpAddr};

use naru_wasm_engine::Egress;
use tokio_postgres::{Config, config::Host};

use crate::{DatabaseError, transport::MAX_ADDRESS};

/// The scheme in lists of allowed hosts.
pub const SCHEME: &str = "postgres";

#[derive(PartialEq)]
pub struct PostgresAddress {
    pub config: Config,
    /// In the order in which they are tried. Never empty.
    pub servers: Vec<Server>,
    /// Additional CA certificates, in PEM.
    pub ca: String,
}

#[derive(Clone, PartialEq)]
pub struct Server {
    /// The name or address that is checked and dialled: `hostaddr` if there is one, else `host`.
    pub host: String,
    pub port: u16,
    /// The name that the certificate must have.
    pub tls_name: String,
}

impl PostgresAddress {
    /// Parses a URL, or `key=value` pairs.
    pub fn parse(text: &str, ca: &str) -> Result<Self, DatabaseError> {
        use DatabaseError::InvalidAddress;
        if text.len() > MAX_ADDRESS {
            return Err(InvalidAddress("it is too long"));
        }
        // The rest of a password with an unescaped `@` would be taken for the host, and shown in errors.
        if text.starts_with("postgres") && text.matches('@').count() > 1 {
            return Err(InvalidAddress("it has more than one @; write those in names and passwords as %40"));
        }
        // The parser lacks these two modes, and `require` verifies certificates here. Its errors quote the input.
        let text = text
            .replace("sslmode=verify-full", "sslmode=require")
            .replace("sslmode=verify-ca", "sslmode=require");
        let config: Config =
            text.parse().map_err(|_| InvalidAddress("it is malformed, or has an unsupported option"))?;
        let (hosts, ips, ports) = (config.get_hosts(), config.get_hostaddrs(), config.get_ports());
        let mut servers = Vec::new();
        for index in 0..hosts.len().max(ips.len()) {
            let tls_name = match hosts.get(index) {
                Some(Host::Unix(_)) => return Err(InvalidAddress("Unix sockets are not available")),
                Some(Host::Tcp(name)) => name.clone(),
                None => ips[index].to_string(),
            };
            let host = ips.get(index).map_or_else(|| tls_name.clone(), IpAddr::to_string);
            let port = ports.get(index).or(ports.first()).copied().unwrap_or(5432);
            servers.push(Server { host, port, tls_name });
        }
        if servers.is_empty() {
            return Err(InvalidAddress("it has no host"));
        }
        Ok(Self { config, servers, ca: ca.to_owned() })
    }

    /// Checks all servers, since a pooled connection may lead to any of them.
    pub fn check(&self, egress: &Egress) -> Result<(), DatabaseError> {
        Ok(self.servers.iter().try_for_each(|server| egress.check(SCHEME, &server.host, server.port))?)
    }

    /// Approximate bytes of memory.
    pub fn size(&self) -> usize {
        MAX_ADDRESS + self.ca.len() + 2 * size_of_val(&self.servers[..])
    }
}

impl fmt::Display for PostgresAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let servers: Vec<_> =
            self.servers.iter().map(|server| format!("{}:{}", server.host, server.port)).collect();
        write!(formatter, "PostgreSQL at {}", servers.join(","))
    }
}
