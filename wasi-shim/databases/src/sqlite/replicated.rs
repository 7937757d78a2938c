//! A container's databases in the cluster's data store, and their migrations.
//!
//! **Invariant:** no guest gets a database before its migrations are applied. A container starts without them only if the store
//! is unavailable, or when it wakes.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use naru_data_client::{DataService, Error, databases::DatabaseName};
use naru_sqlite_vfs::{BEFORE_MIGRATION, Database, Intent, PageCache, Session, VfsError};
use naru_wasm_engine::SettingsError;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{
    host::{SqliteHost, display_name},
    migrations,
};
use crate::{DatabaseError, error::TIMEOUT};

/// The cache takes this part of the container's memory limit, up to the maximum.
const CACHE_DIVISOR: u64 = 8;
const MAX_CACHE_BYTES: u64 = 64 << 20;
/// The time that a start waits to learn which migrations are pending.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which a deferred migration that has failed is tried again. It holds the lock while it runs.
const RETRY_DELAY: Duration = Duration::from_secs(10);

pub struct ReplicatedDatabases {
    host: Arc<SqliteHost>,
    service: Arc<dyn DataService>,
    owner: String,
    cache: Arc<PageCache>,
    /// By declared label. Never held over `.await`.
    opened: Mutex<HashMap<String, Arc<OpenedDatabase>>>,
}

struct OpenedDatabase {
    database: Arc<Database>,
    has_migrations: bool,
    /// The epoch in which all migrations were found applied. A restored database may lack some again.
    migrated_epoch: AtomicU64,
    /// Held while migrating. Has the last failure, which is that of all calls that begin before its time.
    migrating: tokio::sync::Mutex<Option<(Instant, MigrationError)>>,
}

#[derive(Clone)]
enum MigrationError {
    /// Has the store's error.
    Unavailable(String),
    /// Has a whole message.
    Failed(String),
}

impl ReplicatedDatabases {
    pub fn new(host: Arc<SqliteHost>, service: Arc<dyn DataService>, owner: String) -> Self {
        let cache =
            PageCache::new((host.context.memory.limit() / CACHE_DIVISOR).min(MAX_CACHE_BYTES) as usize);
        Self { host, service, owner, cache, opened: Mutex::default() }
    }

    /// Gives each database that has content the restore point of the container's settings, if they name one.
    pub async fn mark_all(&self) -> Result<(), SettingsError> {
        let settings = &self.host.context.settings.sqlite;
        let Some(reason) = &settings.restore_point else { return Ok(()) };
        for label in &settings.labels {
            self.opened(label).database.mark(reason.clone()).await.map_err(|error| {
                SettingsError(format!("cannot make a restore point of {}: {error}", display_name(label)))
            })?;
        }
        Ok(())
    }

    /// Applies the migrations before the container starts, if the store is available.
    pub async fn migrate_all(&self) -> Result<(), SettingsError> {
        let context = &self.host.context;
        for migration in &context.settings.sqlite.migrations {
            match self.migrated(&migration.database, START_TIMEOUT).await {
                Ok(_) => {}
                Err(MigrationError::Failed(message)) => return Err(SettingsError(message)),
                Err(MigrationError::Unavailable(reason)) => {
                    let database = display_name(&migration.database);
                    let message = format!("{database} gets its migrations when it is first opened: {reason}");
                    context.warn("DatabaseUnavailable", message);
                    break;
                }
            }
        }
        Ok(())
    }

    /// The database with this declared label. Sends no request, unless its migrations are unchecked.
    pub async fn open(&self, label: &str) -> Result<Arc<Database>, DatabaseError> {
        self.migrated(label, TIMEOUT).await.map_err(|error| match error {
            MigrationError::Unavailable(text) | MigrationError::Failed(text) => {
                DatabaseError::Connection(text)
            }
        })
    }

    async fn migrated(&self, label: &str, check_timeout: Duration) -> Result<Arc<Database>, MigrationError> {
        let opened = self.opened(label);
        if !opened.is_migrated() {
            // Boxed, so that all other calls stay small.
            Box::pin(self.migrate_once(&opened, label, check_timeout)).await?;
        }
        Ok(opened.database.clone())
    }

    fn opened(&self, label: &str) -> Arc<OpenedDatabase> {
        let mut opened = self.opened.lock();
        if let Some(known) = opened.get(label) {
            return known.clone();
        }
        let name = DatabaseName { owner: self.owner.clone(), label: label.into() };
        let database = Database::with_host(self.service.clone(), name, self.host.clone(), self.cache.clone());
        let migrations = &self.host.context.settings.sqlite.migrations;
        let has_migrations = migrations.iter().any(|migration| migration.database == label);
        let new = Arc::new(OpenedDatabase {
            database,
            has_migrations,
            migrated_epoch: u64::MAX.into(),
            migrating: tokio::sync::Mutex::default(),
        });
        opened.insert(label.into(), new.clone());
        new
    }

    /// Concurrent calls share one attempt.
    async fn migrate_once(
        &self,
        opened: &OpenedDatabase,
        label: &str,
        check_timeout: Duration,
    ) -> Result<(), MigrationError> {
        let called = Instant::now();
        let mut failure = opened.migrating.lock().await;
        if opened.is_migrated() {
            return Ok(());
        }
        if let Some((_, error)) = failure.as_ref().filter(|(until, _)| called < *until) {
            return Err(error.clone());
        }
        let result = self.migrate(&opened.database, label, check_timeout).await;
        opened.migrated_epoch.store(if result.is_ok() { opened.database.epoch() } else { u64::MAX }, Relaxed);
        *failure = result.clone().err().map(|error| {
            let delay = if matches!(error, MigrationError::Failed(_)) { RETRY_DELAY } else { Duration::ZERO };
            (Instant::now() + delay, error)
        });
        result
    }

    async fn migrate(
        &self,
        database: &Arc<Database>,
        label: &str,
        check_timeout: Duration,
    ) -> Result<(), MigrationError> {
        let (context, name, mut session) =
            (self.host.context.clone(), label.to_owned(), Session::new(database.clone()));
        let checking = session.execute(Intent::Read, move |connection| {
            migrations::MigrationStatus::read(connection, &context.settings.sqlite.migrations, &name)
        });
        let silent = Error::Unavailable(format!("it did not respond within {check_timeout:?}"));
        let checked = timeout(check_timeout, checking).await.unwrap_or_else(|_| Err(silent.into()));
        let status = checked.and_then(|status| status.map_err(VfsError::from)).map_err(|error| {
            MigrationError::new(error, |reason| {
                format!("cannot check the migrations of {}: {reason}", display_name(label))
            })
        })?;
        status.warn_of_edits(&self.host.context);
        for index in status.pending {
            let migration = &self.host.context.settings.sqlite.migrations[index];
            let failure = |reason: &str| migrations::failure(migration, reason);
            let reason = match timeout(TIMEOUT, self.apply(database, index)).await {
                Ok(Ok(Ok(()))) => continue,
                Ok(Ok(Err(error))) => error.to_string(),
                Ok(Err(error)) => return Err(MigrationError::new(error, failure)),
                Err(_) => format!("it, or that of another replica, took more than {TIMEOUT:?}"),
            };
            return Err(MigrationError::Failed(failure(&reason)));
        }
        Ok(())
    }

    /// Tries until the migration is applied, by this replica or another. The inner error is that of its SQL.
    async fn apply(
        &self,
        database: &Arc<Database>,
        index: usize,
    ) -> Result<Result<(), DatabaseError>, VfsError> {
        loop {
            match self.try_to_apply(database, index).await {
                Err(VfsError::Busy | VfsError::Refused) => {}
                result => return result,
            }
        }
    }

    async fn try_to_apply(
        &self,
        database: &Arc<Database>,
        index: usize,
    ) -> Result<Result<(), DatabaseError>, VfsError> {
        let (context, mut session) = (self.host.context.clone(), Session::new(database.clone()));
        let running = session.execute(Intent::Transaction, move |connection| {
            migrations::begin(connection, &context.settings.sqlite.migrations, index)
        });
        match running.await? {
            Ok(true) => {}
            applied_or_failed => return Ok(applied_or_failed.map(drop)),
        }
        // The head is the commit's parent now, and a migration that fails at every start uses up no restore points.
        let name = &self.host.context.settings.sqlite.migrations[index].name;
        database.mark(format!("{BEFORE_MIGRATION}{name:.120}")).await?;
        session.query("COMMIT").await?;
        Ok(Ok(()))
    }
}

impl OpenedDatabase {
    fn is_migrated(&self) -> bool {
        !self.has_migrations || self.migrated_epoch.load(Relaxed) == self.database.epoch()
    }
}

impl MigrationError {
    fn new(error: VfsError, message: impl Fn(&str) -> String) -> Self {
        match error {
            VfsError::Store(Error::Unavailable(_) | Error::OutcomeUnknown | Error::Unauthorized(_)) => {
                Self::Unavailable(error.to_string())
            }
            error => Self::Failed(message(&error.to_string())),
        }
    }
}
