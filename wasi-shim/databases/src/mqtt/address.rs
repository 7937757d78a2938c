//! MQTT URLs, with the other settings of a connection.

use std::fmt;

use uuid::Uuid;

use crate::{
    DatabaseError,
    transport::{self, MAX_ADDRESS},
};

#[derive(Clone, PartialEq)]
pub struct MqttAddress {
    /// As it is written, for lists of allowed hosts.
    pub scheme: String,
    pub has_tls: bool,
    pub host: String,
    pub port: u16,
    pub username: String,
    pub password: String,
    pub keep_alive_seconds: u16,
    client_id_prefix: String,
}

impl MqttAddress {
    /// The URL's own credentials apply if `username` is empty.
    pub fn parse(
        url: &str,
        username: &str,
        password: &str,
        keep_alive_seconds: u16,
    ) -> Result<Self, DatabaseError> {
        let invalid = || DatabaseError::InvalidAddress("expected mqtt[s]://host[:port][?client_id=prefix]");
        let url = transport::parse_url(url).ok_or_else(invalid)?;
        let has_tls = match url.scheme() {
            "mqtt" | "tcp" => false,
            "mqtts" | "ssl" => true,
            _ => return Err(invalid()),
        };
        let mut client_id_prefix = "naru".to_owned();
        for (name, value) in url.query_pairs() {
            if name != "client_id" {
                return Err(invalid());
            }
            client_id_prefix = value.into_owned();
        }
        if username.len() + password.len() > MAX_ADDRESS {
            return Err(DatabaseError::InvalidAddress("its user and password are too long"));
        }
        let (username, password) = match transport::credentials(&url) {
            (Some(user), password) if username.is_empty() => (user, password.unwrap_or_default()),
            _ => (username.to_owned(), password.to_owned()),
        };
        Ok(Self {
            scheme: url.scheme().to_owned(),
            has_tls,
            host: url.host_str().ok_or_else(invalid)?.to_owned(),
            port: url.port().unwrap_or(if has_tls { 8883 } else { 1883 }),
            username,
            password,
            keep_alive_seconds,
            client_id_prefix,
        })
    }

    /// With a prefix of up to eight letters, this is within the 23 characters that every broker must accept.
    pub fn new_client_id(&self) -> String {
        let (_, random) = Uuid::new_v4().as_u64_pair();
        format!("{}{:015x}", self.client_id_prefix, random % (1 << 60))
    }
}

impl fmt::Display for MqttAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "MQTT at {}:{}", self.host, self.port)
    }
}
