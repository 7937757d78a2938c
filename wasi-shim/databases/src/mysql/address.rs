//! MySQL URLs, with the options of Spin.

use std::fmt;

use percent_encoding::percent_decode_str;
use url::Url;

use crate::{
    DatabaseError::{self, InvalidAddress},
    transport::MAX_ADDRESS,
};

/// The scheme in URLs, and in lists of allowed hosts.
pub const SCHEME: &str = "mysql";

/// Spin accepts these options, but they have no effect there either: it makes a pool for each connection.
const POOL_OPTIONS: [&str; 8] = [
    "pool_min",
    "pool_max",
    "conn_ttl",
    "abs_conn_ttl",
    "abs_conn_ttl_jitter",
    "inactive_connection_ttl",
    "ttl_check_interval",
    "reset_connection",
];

#[derive(Clone, Default, PartialEq)]
pub struct MysqlAddress {
    pub host: String,
    pub port: u16,
    pub user: Vec<u8>,
    pub password: Vec<u8>,
    pub database: Option<Vec<u8>>,
    pub has_tls: bool,
    /// Whether any certificate is accepted. No URL can set this.
    pub skips_verification: bool,
    /// Additional CA certificates, in PEM.
    pub ca: String,
    /// Whether the server may request the password with `mysql_clear_password`.
    pub allows_cleartext: bool,
    /// Whether `ROW_COUNT()` includes the rows that an update leaves as they are.
    pub counts_found_rows: bool,
}

impl MysqlAddress {
    /// Parses `mysql://[USER[:PASSWORD]@]HOST[:PORT][/DATABASE][?OPTIONS]`. Errors do not quote it.
    pub fn parse(text: &str) -> Result<Self, DatabaseError> {
        let malformed = || {
            InvalidAddress(
                "expected mysql://user[:password]@host[:port][/database], with a percent-encoded password",
            )
        };
        if text.len() > MAX_ADDRESS {
            return Err(InvalidAddress("it is too long"));
        }
        let url = Url::parse(text).map_err(|_| malformed())?;
        // After an unescaped `/`, `#` or `?` in a password, the parsed host is a part of the credentials.
        if url.scheme() != SCHEME || url[url::Position::AfterPort..].contains('@') {
            return Err(malformed());
        }
        let decoded = |text: &str| percent_decode_str(text).collect::<Vec<u8>>();
        let mut address = Self {
            host: url.host_str().ok_or_else(malformed)?.to_owned(),
            port: url.port().unwrap_or(3306),
            user: decoded(url.username()),
            password: decoded(url.password().unwrap_or_default()),
            database: url.path().split('/').nth(1).filter(|name| !name.is_empty()).map(decoded),
            ..Self::default()
        };
        for (name, value) in url.query_pairs() {
            address.set_option(&name.to_ascii_lowercase(), &value.to_ascii_lowercase())?;
        }
        Ok(address)
    }

    fn set_option(&mut self, name: &str, value: &str) -> Result<(), DatabaseError> {
        match (name, value.parse::<bool>()) {
            ("ssl-mode" | "sslmode", _) => self.has_tls |= value != "disabled",
            ("require_ssl", Ok(is_on)) => self.has_tls |= is_on,
            ("enable_cleartext_plugin", Ok(is_on)) => self.allows_cleartext = is_on,
            ("client_found_rows", Ok(is_on)) => self.counts_found_rows = is_on,
            // These values describe every connection.
            ("verify_ca" | "verify_identity" | "secure_auth" | "tcp_nodelay", Ok(true))
            | ("prefer_socket", Ok(false)) => {}
            _ if POOL_OPTIONS.contains(&name) => {}
            ("socket", _) => return Err(InvalidAddress("Unix sockets are not available")),
            _ => {
                return Err(InvalidAddress(
                    "it has an unsupported option; use only ssl-mode, require_ssl, enable_cleartext_plugin and \
                     client_found_rows",
                ));
            }
        }
        Ok(())
    }
}

impl fmt::Display for MysqlAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "MySQL at {}:{}", self.host, self.port)
    }
}
