//! Tries the passwords that a guest will give to the host's clients, so that a version with a wrong one does not become ready.
//!
//! Only the server's own rejection counts. An unreachable or untrusted server proves nothing: it may be restarting, and the
//! application's code may bring a CA.
//!
//! Not here: the URLs of drivers that run in a guest (`net::login`).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::{BoxFuture, join_all};
use naru_wasm_engine::{Capability as _, Environment, Program};
use naru_wasm_settings::variable_in;

use crate::{
    DatabaseError,
    mysql::{Mysql, MysqlAddress, MysqlSession},
    postgres::{Postgres, PostgresAddress, PostgresSession},
    redis::{Redis, RedisAddress, RedisSession},
};

/// The longest time by which one check delays a container's readiness.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of addresses that are tried for one container.
const MAX_LOGINS: usize = 8;
/// Other environment variables may have addresses that are out of use, and must not keep the application from starting.
const VARIABLES: [&str; 3] = ["DATABASE_URL", "DB_URL", "REDIS_URL"];

/// An address with a password.
enum Login {
    Postgres(Arc<PostgresAddress>),
    Mysql(Arc<MysqlAddress>),
    Redis(RedisAddress),
}

/// Whether [`rejected_login`] may have anything to try for a component.
pub fn has_logins(imports: &[String], program: &Program) -> bool {
    let mut clients = [Postgres::IMPORTS, Mysql::IMPORTS, Redis::IMPORTS].into_iter().flatten();
    clients.any(|prefix| imports.iter().any(|import| import.starts_with(prefix)))
        && candidates(program).any(|(_, text)| Login::parse(text).is_some())
}

/// The message for the user, if a server rejects a password of one of a container's components.
pub async fn rejected_login(components: Vec<Arc<Environment>>) -> Option<String> {
    let (mut tried, mut checks) = (BTreeSet::new(), Vec::new());
    for environment in &components {
        for (variable, text) in candidates(&environment.program) {
            if checks.len() < MAX_LOGINS
                && let Some(login) = Login::parse(text)
                && login.is_usable_in(environment)
                && tried.insert(text)
            {
                // A manifest may compose the address from other variables.
                let remedy = "correct the secret or variable that it comes from";
                checks.push(rejection(environment, variable, remedy, Box::pin(login.log_in(environment))));
            }
        }
    }
    join_all(checks).await.into_iter().flatten().next()
}

/// The message for the user, if the server rejects `login`. Other failures go to the log.
pub async fn rejection(
    environment: &Environment,
    variable: &str,
    remedy: &str,
    login: BoxFuture<'_, Result<(), DatabaseError>>,
) -> Option<String> {
    let reason = match tokio::time::timeout(TIMEOUT, login).await {
        Ok(Ok(())) => return None,
        Ok(Err(DatabaseError::LoginRejected(message))) => {
            return Some(format!(
                "the database rejects the login in {variable:.100} ({message:.300}): {remedy}, and percent-encode the \
                 password's special characters"
            ));
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no response within {TIMEOUT:?}"),
    };
    environment.log_line(&format!("the password in {variable:.100} could not be checked: {reason:.300}"));
    None
}

/// The names and values of the variables that a manifest gives the component, and of [`VARIABLES`].
fn candidates(program: &Program) -> impl Iterator<Item = (&str, &str)> {
    let declared = program.settings.variables.iter().flatten();
    let usual = VARIABLES.into_iter().filter_map(|name| Some((name, variable_in(&program.env, name)?)));
    declared.map(|(name, value)| (name.as_str(), value.expose())).chain(usual)
}

impl Login {
    fn parse(text: &str) -> Option<Self> {
        if let Ok(address) = MysqlAddress::parse(text) {
            (!address.password.is_empty()).then(|| Self::Mysql(Arc::new(address)))
        } else if let Ok(address) = RedisAddress::parse(text) {
            (!address.credentials.is_empty()).then_some(Self::Redis(address))
        } else {
            let address = PostgresAddress::parse(text, "").ok()?;
            address.config.get_password().is_some().then(|| Self::Postgres(Arc::new(address)))
        }
    }

    /// Whether the container imports the client, and the component's manifest allows the server.
    fn is_usable_in(&self, environment: &Environment) -> bool {
        let list = environment.program.settings.allowed_hosts.as_ref();
        let allows =
            |scheme: &str, host: &str, port: u16| list.is_none_or(|list| list.allows(scheme, host, port));
        match self {
            Self::Postgres(address) => {
                environment.has_capability::<Postgres>()
                    && address.servers.iter().all(|server| allows("postgres", &server.host, server.port))
            }
            Self::Mysql(address) => {
                environment.has_capability::<Mysql>() && allows("mysql", &address.host, address.port)
            }
            Self::Redis(address) => {
                environment.has_capability::<Redis>() && allows(address.scheme(), &address.host, address.port)
            }
        }
    }

    async fn log_in(self, environment: &Environment) -> Result<(), DatabaseError> {
        let (context, egress) = (&environment.context, &*environment.egress);
        match &self {
            Self::Postgres(address) => PostgresSession::connect(context, egress, address).await.map(drop),
            Self::Mysql(address) => MysqlSession::connect(context, egress, address).await.map(drop),
            Self::Redis(address) => RedisSession::connect(context, egress, address).await.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_passwords_in_the_usual_variables_of_a_client_are_tried() {
        for (import, name, value, expected) in [
            ("spin:postgres/postgres@4.0.0", "DB_URL", "host=db user=a password=b", true),
            ("fermyon:spin/mysql", "SPIN_VARIABLE_DATABASE_URL", "mysql://a:b@db", true),
            ("fermyon:spin/redis", "REDIS_URL", "redis://:b@db", true),
            ("fermyon:spin/mysql", "DATABASE_URL", "mysql://a@db", false),
            ("fermyon:spin/mysql", "OLD_URL", "mysql://a:b@db", false),
            ("wasi:sockets/tcp@0.2.0", "DATABASE_URL", "mysql://a:b@db", false),
        ] {
            let program = Program { env: vec![(name.into(), value.into())], ..Program::default() };
            assert_eq!(has_logins(&[import.into()], &program), expected, "{import} {name}={value}");
        }
    }
}
