//! NATS URLs.

use std::fmt;

use crate::{DatabaseError, transport};

#[derive(Clone)]
pub struct NatsAddress {
    /// Without this, TLS is used if the server requires it.
    pub requires_tls: bool,
    pub host: String,
    pub port: u16,
    /// A token if there is no password.
    pub user: Option<String>,
    pub password: Option<String>,
}

impl NatsAddress {
    pub fn parse(url: &str) -> Result<Self, DatabaseError> {
        Self::parts(url).ok_or(DatabaseError::InvalidAddress(
            "expected one URL nats://[user:password@|token@]host[:port], or tls://…, with a percent-encoded password",
        ))
    }

    fn parts(url: &str) -> Option<Self> {
        let url = transport::parse_url(url)?;
        if !matches!((url.scheme(), &url[url::Position::AfterPort..]), ("nats" | "tls", "" | "/")) {
            return None;
        }
        let (user, password) = transport::credentials(&url);
        let (host, port) = (url.host_str()?.to_owned(), url.port().unwrap_or(4222));
        Some(Self { requires_tls: url.scheme() == "tls", host, port, user, password })
    }
}

impl fmt::Display for NatsAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "NATS at {}:{}", self.host, self.port)
    }
}
