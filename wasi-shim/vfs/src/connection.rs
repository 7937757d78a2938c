//! One SQLite connection with its pager. All that calls SQLite here runs in a job.
//!
//! `changes()` and `total_changes()` are our own functions. That lets a pool reuse connections that have written, which saves
//! parsing the schema for each request.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use naru_data_client::databases::MAX_DATABASE_PAGES;
use parking_lot::Mutex;
use rusqlite::{
    Connection,
    ffi::SQLITE_ATTACH,
    hooks::{AuthAction, AuthContext, Authorization},
};

use crate::{
    Database, Host, VfsError,
    database::Grant,
    ffi,
    pager::{End, Pager},
    protocol::{Access, Snapshot},
    sql::is_among,
};

/// SQLite's own cache is small, because any commit of another connection empties it.
const SETTINGS: &str = "PRAGMA temp_store = MEMORY; PRAGMA journal_mode = MEMORY; PRAGMA cache_size = -512";
/// The cache's size also bounds the sorter's memory. Freed pages are zeroed, or a dropped table would go on filling the quota.
const MAINTENANCE_SETTINGS: &str =
    "PRAGMA temp_store = FILE; PRAGMA cache_size = -2048; PRAGMA secure_delete = ON";
/// Setting these does nothing, whatever the host allows.
const FIXED_PRAGMAS: &str =
    "busy_timeout journal_mode locking_mode max_page_count page_size schema_version temp_store threads";
/// The settings that a replacement of the connection takes over, apart from `case_sensitive_like`.
const COPIED_PRAGMAS: &str = "analysis_limit automatic_index defer_foreign_keys foreign_keys ignore_check_constraints \
    legacy_alter_table query_only recursive_triggers secure_delete";

/// The results of the SQL functions of the same names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    pub last_insert_rowid: i64,
    pub changes: u64,
    pub total_changes: u64,
}

pub struct PagedConnection {
    sqlite: Connection,
    /// Never held while SQLite is called.
    pager: Arc<Mutex<Pager>>,
    traces: Arc<Traces>,
    counter_base: Arc<Mutex<CounterBase>>,
    /// Those of the last snapshot. `None` before the first.
    epoch: Option<u64>,
    schema_cookie: Option<[u8; 4]>,
    /// Whether SQLite's caches may have state that is not in the database's history.
    pub is_tainted: bool,
}

/// The state that statements may have left, as the authorizer has seen it.
#[derive(Default)]
struct Traces {
    has_settings: AtomicBool,
    has_temporary_objects: AtomicBool,
}

/// SQLite cannot set its counters of changes, so they are taken relative to this.
#[derive(Default)]
struct CounterBase {
    counters: Counters,
    /// SQLite's own total when `counters` were set.
    own_total: u64,
}

impl PagedConnection {
    /// Needs no request: the settings are made on an empty snapshot.
    pub fn open(database: &Arc<Database>) -> Result<Self, VfsError> {
        let pager = Arc::new(Mutex::new(Pager::new(database.clone())));
        pager.lock().begin(Some(Grant { snapshot: Snapshot::default(), turn: None }));
        let mut sqlite = ffi::open_connection(pager.clone())?;
        database.host.configure(&mut sqlite)?;
        sqlite.busy_timeout(Duration::ZERO)?;
        sqlite.execute_batch(if database.maintenance.is_some() { MAINTENANCE_SETTINGS } else { SETTINGS })?;
        sqlite.execute_batch(&format!(
            "PRAGMA cell_size_check = ON; PRAGMA max_page_count = {MAX_DATABASE_PAGES}"
        ))?;
        pager.lock().abandon();

        let (traces, counter_base) = (Arc::<Traces>::default(), Arc::<Mutex<CounterBase>>::default());
        let (host, seen) = (database.host.clone(), traces.clone());
        sqlite.authorizer(Some(move |request: AuthContext<'_>| authorize(&*host, &seen, &request)))?;
        let base = counter_base.clone();
        ffi::define_counter(
            &sqlite,
            c"changes",
            Box::new(move |own, total| base.lock().changes(own, total)),
        )?;
        let base = counter_base.clone();
        ffi::define_counter(
            &sqlite,
            c"total_changes",
            Box::new(move |_, total| base.lock().total_changes(total)),
        )?;
        Ok(Self { sqlite, pager, traces, counter_base, epoch: None, schema_cookie: None, is_tainted: false })
    }

    /// A new connection with the same settings.
    pub fn reopen(&self, database: &Arc<Database>) -> Result<Self, VfsError> {
        let new = Self::open(database)?;
        if self.has_settings() {
            let value = |sql: &str| self.sqlite.query_row(sql, [], |row| row.get::<_, i64>(0));
            for name in COPIED_PRAGMAS.split(' ') {
                new.sqlite
                    .execute_batch(&format!("PRAGMA {name} = {}", value(&format!("PRAGMA {name}"))?))?;
            }
            if value("SELECT 'a' LIKE 'A'")? == 0 {
                new.sqlite.execute_batch("PRAGMA case_sensitive_like = ON")?;
            }
        }
        Ok(new)
    }

    pub fn access(&self) -> Option<Access> {
        self.pager.lock().access()
    }

    pub fn is_in_transaction(&self) -> bool {
        !self.is_tainted && !self.sqlite.is_autocommit()
    }

    pub fn has_settings(&self) -> bool {
        self.traces.has_settings.load(Relaxed)
    }

    /// Whether it has temporary objects or an attached database, which no failed commit rolls back and no new connection has.
    pub fn has_private_data(&self) -> bool {
        self.traces.has_temporary_objects.load(Relaxed) || self.sqlite.db_name(2).is_ok()
    }

    /// Whether it may be used for a snapshot of this epoch.
    pub fn suits(&self, epoch: Option<u64>) -> bool {
        !self.is_tainted && self.epoch.zip(epoch).is_none_or(|(own, other)| own == other)
    }

    pub fn abandon_transaction(&self) {
        self.pager.lock().abandon();
    }

    pub fn counters(&self) -> Counters {
        let (base, total) = (self.counter_base.lock(), self.sqlite.total_changes());
        Counters {
            last_insert_rowid: self.sqlite.last_insert_rowid(),
            changes: base.changes(self.sqlite.changes(), total),
            total_changes: base.total_changes(total),
        }
    }

    pub fn set_counters(&self, counters: Counters) {
        if self.counters() != counters {
            ffi::set_last_insert_rowid(&self.sqlite, counters.last_insert_rowid);
            *self.counter_base.lock() = CounterBase { counters, own_total: self.sqlite.total_changes() };
        }
    }

    /// Runs a statement. After an error, the transaction is rolled back.
    pub fn attempt<R>(
        &mut self,
        grant: Option<Grant>,
        work: impl FnOnce(&mut Connection) -> R,
    ) -> Result<(R, End), VfsError> {
        let epoch = grant.as_ref().map(|grant| grant.snapshot.position.epoch);
        self.epoch = epoch.or(self.epoch);
        let _scope = ffi::StatementScope::enter(&self.pager);
        self.pager.lock().begin(grant);
        let is_writer = self.access() == Some(Access::Write);
        let result = (epoch.is_none() || self.refresh_schema()).then(|| work(&mut self.sqlite));
        if is_writer {
            // The total does not show a statement that has changed no row.
            self.counter_base.lock().counters.changes = 0;
        }
        let end = self.pager.lock().end().inspect(|end| self.is_tainted = matches!(end, End::Submitted(_)));
        let end = end.inspect_err(|_| self.recover())?;
        if self.sqlite.is_autocommit() && self.access().is_some() {
            // A lock that outlived its statement would give the next one an old snapshot.
            self.abandon_transaction();
            self.is_tainted = true;
        }
        Ok((result.ok_or(VfsError::Interrupted)?, end))
    }

    /// SQLite reports some errors, such as a wrong number of values, without checking that its schema is current. It does
    /// check for a missing table, and keeps no lock then. Returns whether the header could be read.
    fn refresh_schema(&mut self) -> bool {
        let Some(cookie) = self.pager.lock().schema_cookie() else { return false };
        if self.schema_cookie.replace(cookie) != Some(cookie) {
            _ = self.sqlite.prepare("SELECT 1 FROM sqlite_absent");
        }
        true
    }

    /// Only a connection with private data is worth keeping after a failure. Its snapshots are always settled.
    fn recover(&mut self) {
        let may_be_kept = self.has_private_data() && !self.pager.lock().has_committed;
        self.is_tainted =
            !(may_be_kept && (self.sqlite.is_autocommit() || self.sqlite.execute_batch("ROLLBACK").is_ok()));
    }
}

/// Closing rolls back, which must not wait for the store.
impl Drop for PagedConnection {
    fn drop(&mut self) {
        self.abandon_transaction();
    }
}

impl CounterBase {
    fn changes(&self, own: u64, own_total: u64) -> u64 {
        if own_total == self.own_total { self.counters.changes } else { own }
    }

    fn total_changes(&self, own_total: u64) -> u64 {
        self.counters.total_changes.wrapping_add(own_total.wrapping_sub(self.own_total))
    }
}

fn authorize(host: &dyn Host, traces: &Traces, request: &AuthContext<'_>) -> Authorization {
    let decision = match request.action {
        // A database without a name is temporary. A URI could choose another VFS.
        AuthAction::Attach { filename } if !filename.is_empty() => Authorization::Deny,
        AuthAction::Unknown { code: SQLITE_ATTACH, .. } => Authorization::Deny,
        AuthAction::Pragma { pragma_name, pragma_value: Some(_) } if is_among(FIXED_PRAGMAS, pragma_name) => {
            Authorization::Ignore
        }
        action => host.authorize(action),
    };
    match request.action {
        _ if decision != Authorization::Allow => {}
        // Many programs turn foreign keys on, which they are already.
        AuthAction::Pragma { pragma_name, pragma_value: Some(value) }
            if !(is_among("foreign_keys", pragma_name) && is_among("1 on true yes", value)) =>
        {
            traces.has_settings.store(true, Relaxed);
        }
        // Creating an object inserts into the schema's table.
        AuthAction::Insert { .. } if request.database_name == Some("temp") => {
            traces.has_temporary_objects.store(true, Relaxed);
        }
        _ => {}
    }
    decision
}
