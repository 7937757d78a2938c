//! Redis URLs.

use std::fmt;

use percent_encoding::percent_decode_str;

use crate::{DatabaseError, transport};

#[derive(Clone, PartialEq)]
pub struct RedisAddress {
    pub has_tls: bool,
    pub host: String,
    pub port: u16,
    /// The arguments of `AUTH`: none, a password, or a user and a password.
    pub credentials: Vec<Vec<u8>>,
    pub database: u32,
}

impl RedisAddress {
    pub fn parse(url: &str) -> Result<Self, DatabaseError> {
        Self::parts(url).ok_or(DatabaseError::InvalidAddress(
            "expected redis[s]://[[user]:password@]host[:port][/database], with a percent-encoded password",
        ))
    }

    fn parts(url: &str) -> Option<Self> {
        let url = transport::parse_url(url)?;
        let user = Some(url.username()).filter(|user| !user.is_empty() && url.password().is_some());
        Some(Self {
            has_tls: match url.scheme() {
                "redis" | "valkey" => false,
                "rediss" | "valkeys" => true,
                _ => return None,
            },
            host: url.host_str()?.to_owned(),
            port: url.port().unwrap_or(6379),
            credentials: user
                .into_iter()
                .chain(url.password())
                .map(|text| percent_decode_str(text).collect())
                .collect(),
            database: match url.path().trim_matches('/') {
                "" => 0,
                number => number.parse().ok()?,
            },
        })
    }

    /// The scheme in lists of allowed hosts.
    pub fn scheme(&self) -> &'static str {
        if self.has_tls { "rediss" } else { "redis" }
    }
}

impl fmt::Display for RedisAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Redis at {}:{}", self.host, self.port)
    }
}
