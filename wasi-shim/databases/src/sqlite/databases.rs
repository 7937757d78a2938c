//! The SQLite databases of a container.

use std::sync::{Arc, Once};

use naru_wasm_engine::{ContainerContext, SettingsError};
use naru_wasm_settings::Grant;

use super::{
    job, migrations,
    session::{SqliteHost, SqliteSession, display_name},
    types::Error,
};
use crate::{
    error::with_timeout,
    pool::{Pool, Pooled},
};

pub struct Databases {
    host: Arc<SqliteHost>,
    pool: Arc<Pool<SqliteSession>>,
    temporary_warning: Once,
}

impl Databases {
    /// Applies the migrations. Without any, it touches no file.
    pub async fn new(context: &Arc<ContainerContext>) -> Result<Self, SettingsError> {
        let (host, settings) = (Arc::new(SqliteHost::new(context)), &context.settings.sqlite);
        for migration in &settings.migrations {
            let failed = |reason: String| {
                let database = display_name(&migration.database);
                SettingsError(format!(
                    "cannot apply the migration {} to {database}: {reason:.500}",
                    migration.name
                ))
            };
            if !settings.labels.contains(&migration.database) {
                return Err(failed("runtime-config.toml does not declare the database".into()));
            }
            let (host, migration) = (host.clone(), migration.clone());
            let thread = host.threads.take(1).await;
            let applied = job::run(context, move || {
                let _thread = thread;
                migrations::apply(host.open(&migration.database)?, &migration)
            });
            with_timeout(applied).await.map_err(|error| failed(error.to_string()))?;
        }
        Ok(Self { host, pool: Arc::new(Pool::new(context)), temporary_warning: Once::new() })
    }

    /// Connects to a database, for a component with this `grant`.
    pub async fn open(&self, label: &str, grant: &Grant) -> Result<Pooled<SqliteSession>, Error> {
        let context = &self.pool.context;
        let warn = |reason, text: &str| context.warn(reason, format!("{} {text}", display_name(label)));
        if !grant.allows(label) {
            warn("DatabaseDenied", "was denied: add it to the component's sqlite_databases");
            return Err(Error::AccessDenied);
        }
        if !context.settings.sqlite.labels.iter().any(|known| known == label) {
            warn("DatabaseDenied", "does not exist: declare it in runtime-config.toml");
            return Err(Error::NoSuchDatabase);
        }
        if context.settings.sqlite.dir.is_temporary {
            self.temporary_warning.call_once(|| {
                warn(
                    "TemporaryDatabase",
                    "is lost when the container exits: mount a claim at /.naru/sqlite to keep it",
                );
            });
        }
        let session =
            self.pool.acquire(|idle| idle.label == label, || SqliteSession::open(&self.host, label)).await;
        Ok(session.map_err(|error| error.reported(context, &display_name(label)))?)
    }
}
