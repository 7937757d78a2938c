//! `naru:net/login`: tries the password in a database's URL, so that a version with a wrong one does not become ready.

use std::{net::IpAddr, sync::Arc};

use naru_wasm_engine::{Capability, ContainerContext, Environment, Linkers, SettingsError};
use url::{Position, Url};

use crate::{
    DatabaseError,
    interface::{Blocking, FunctionKind as _, returning},
    logins::rejection,
    mysql::{MysqlAddress, MysqlSession},
    postgres::{PostgresAddress, PostgresSession},
    redis::{RedisAddress, RedisSession},
    transport,
};

/// With these options, a driver uses other credentials, or another server, than the rest of the URL says.
const OVERRIDES: [&str; 6] = ["user", "username", "password", "host", "port", "options"];

/// Logins at PostgreSQL, MySQL and Redis on behalf of a guest that has its own driver.
pub struct LoginCheck;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ServerKind {
    Postgres,
    Mysql,
    Redis,
}

/// A driver's URL, reduced to the parts that all drivers understand.
struct LoginTarget {
    kind: ServerKind,
    /// `user:password@host:port/path`.
    location: String,
    /// Whether the password may only go to a server with a trusted certificate.
    needs_trust: bool,
}

impl Capability for LoginCheck {
    type Container = ();
    type Instance = ();

    const IMPORTS: &'static [&'static str] = &["naru:net/login"];

    fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
        let interface = &mut linkers.components.instance("naru:net/login@0.1.0")?;
        Blocking::define(interface, "check", |guest, (variable, url, cas): (String, String, String)| {
            let (environment, target) = (guest.environment().clone(), LoginTarget::parse(&url));
            let variable = format!("{variable:.100}");
            returning(async move {
                let target = target?;
                let remedy = format!("correct it with `naru secret set {variable}`");
                rejection(&environment, &variable, &remedy, Box::pin(target.log_in(&environment, cas))).await
            })
        })
    }

    fn configure(_: &Arc<ContainerContext>) -> Result<(), SettingsError> {
        Ok(())
    }

    fn instantiate(_: &Arc<()>, _: &Arc<Environment>) {}
}

impl LoginTarget {
    /// `None` unless `text` has a password for a server that we can speak to.
    fn parse(text: &str) -> Option<Self> {
        let url = transport::parse_url(text).filter(|url| url.password().is_some())?;
        // SQLAlchemy names the driver after a plus sign.
        let kind = match url.scheme().split('+').next()? {
            "postgres" | "postgresql" => ServerKind::Postgres,
            "mysql" | "mariadb" => ServerKind::Mysql,
            "redis" | "rediss" => ServerKind::Redis,
            _ => return None,
        };
        if url.query_pairs().any(|(name, _)| OVERRIDES.contains(&&*name)) {
            return None;
        }
        // If the URL says nothing, the code may still turn TLS on, and probably does for a public server.
        let needs_trust = wants_tls(&url).unwrap_or(!is_private(url.host_str()?));
        Some(Self {
            kind,
            location: url[Position::BeforeUsername..Position::AfterPath].to_owned(),
            needs_trust,
        })
    }

    async fn log_in(&self, environment: &Environment, cas: String) -> Result<(), DatabaseError> {
        let (context, egress, location) = (&environment.context, &*environment.egress, &self.location);
        let cas = if self.needs_trust { cas } else { String::new() };
        // The certificates are kept twice as text, in DER, and as trust anchors.
        let _held = context.memory.hold(4 * cas.len() as u64).ok_or(DatabaseError::OutOfMemory)?;
        match self.kind {
            ServerKind::Postgres => {
                let mode = if self.needs_trust { "verify-full" } else { "prefer" };
                let address = PostgresAddress::parse(&format!("postgres://{location}?sslmode={mode}"), &cas)?;
                PostgresSession::connect(context, egress, &Arc::new(address)).await.map(drop)
            }
            ServerKind::Mysql => {
                let plain = MysqlAddress::parse(&format!("mysql://{location}"))?;
                let encrypted = MysqlAddress {
                    has_tls: true,
                    skips_verification: !self.needs_trust,
                    ca: cas,
                    ..plain.clone()
                };
                // Without TLS, a user who requires it gets the same error as for a wrong password. So TLS comes first.
                match MysqlSession::connect(context, egress, &Arc::new(encrypted)).await.map(drop) {
                    Err(DatabaseError::Connection(_)) if !self.needs_trust => {
                        MysqlSession::connect(context, egress, &Arc::new(plain)).await.map(drop)
                    }
                    outcome => outcome,
                }
            }
            ServerKind::Redis => {
                let plain = RedisAddress::parse(&format!("redis://{location}"))?;
                let address = RedisAddress { has_tls: self.needs_trust, ..plain };
                RedisSession::connect(context, egress, &address).await.map(drop)
            }
        }
    }
}

/// `None` if the URL does not say. Drivers have many names for these options.
fn wants_tls(url: &Url) -> Option<bool> {
    let options = url.query_pairs().map(|(name, value)| (name.to_lowercase(), value.to_lowercase()));
    options
        .filter(|(name, _)| name.contains("ssl") || name.contains("tls"))
        .map(|(name, value)| {
            !matches!((&*name, &*value), ("sslmode" | "ssl-mode", "disable" | "disabled") | ("ssl", "false"))
        })
        .chain((url.scheme() == "rediss").then_some(true))
        .max()
}

/// Whether `host` is a Service, or an address of a private network.
fn is_private(host: &str) -> bool {
    match host.trim_matches(['[', ']']).parse() {
        Ok(IpAddr::V4(address)) => address.is_private() || address.is_loopback(),
        Ok(IpAddr::V6(address)) => address.is_unique_local() || address.is_loopback(),
        Err(_) => host.rsplit_once('.').is_none_or(|(_, last)| ["svc", "local"].contains(&last)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_goes_to_an_unverified_server_only_if_that_is_private_or_the_url_says_so() {
        for (url, needs_trust) in [
            ("postgresql+pg8000://a:b@db/shop", Some(false)),
            ("mysql://a:b@db.shop.svc.cluster.local", Some(false)),
            ("redis://:b@10.0.0.1", Some(false)),
            ("postgres://a:b@db.example.com?sslmode=disable", Some(false)),
            ("postgres://a:b@db.example.com", Some(true)),
            ("postgres://a:b@[2001:db8::1]", Some(true)),
            ("postgres://a:b@db?sslmode=require", Some(true)),
            ("mysql://a:b@db?ssl_verify_cert=false", Some(true)),
            ("rediss://:b@db?ssl=false", Some(true)),
            ("postgres://a@db", None),
            ("postgres://a:b@db?password=c", None),
            ("sqlite:///shop.db", None),
        ] {
            assert_eq!(LoginTarget::parse(url).map(|target| target.needs_trust), needs_trust, "{url}");
        }
    }
}
