//! The settings of every connection, and what statements may do.

use std::{sync::LazyLock, time::Duration};

use rusqlite::{
    Connection, OpenFlags,
    config::DbConfig,
    ffi,
    functions::FunctionFlags,
    hooks::{AuthAction, AuthContext, Authorization},
    limits::Limit,
};

use super::{allocator, costly_functions, django, files, job, regexp};
use crate::DatabaseError;

const LIMITS: [(Limit, i32); 6] = [
    (Limit::SQLITE_LIMIT_LENGTH, 16 << 20),
    (Limit::SQLITE_LIMIT_SQL_LENGTH, 2 << 20),
    (Limit::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, 256),
    (Limit::SQLITE_LIMIT_TRIGGER_DEPTH, 100),
    (Limit::SQLITE_LIMIT_WORKER_THREADS, 0),
    // `VACUUM` attaches a temporary database.
    (Limit::SQLITE_LIMIT_ATTACHED, 1),
];
const COMMON_SETTINGS: &str =
    "PRAGMA temp_store = MEMORY; PRAGMA cache_size = -1024; PRAGMA cell_size_check = ON";
const DURABLE_SETTINGS: &str = "PRAGMA journal_mode = TRUNCATE; PRAGMA synchronous = FULL";
/// At most 1 GiB, since no volume limits the size.
const TEMPORARY_SETTINGS: &str = "PRAGMA synchronous = OFF; PRAGMA max_page_count = 262144";

/// Instructions of SQLite's virtual machine between checks for cancellation.
const CHECK_INTERVAL: i32 = 100;
/// A statement waits about 10 seconds for a lock.
const LOCK_ATTEMPTS: i32 = 5000;
const LOCK_DELAY: Duration = Duration::from_millis(2);

/// Pragmas that concern only the database or the connection.
const ALLOWED_PRAGMAS: &str = "analysis_limit application_id auto_vacuum automatic_index case_sensitive_like \
    collation_list compile_options data_version database_list defer_foreign_keys encoding foreign_key_check \
    foreign_key_list foreign_keys freelist_count function_list ignore_check_constraints incremental_vacuum index_info \
    index_list index_xinfo integrity_check legacy_alter_table module_list optimize page_count query_only quick_check \
    recursive_triggers secure_delete table_info table_list table_xinfo user_version wal_checkpoint";
/// Pragmas that can be read. Setting them does nothing, because many libraries do so when they connect.
const FIXED_PRAGMAS: &str = "busy_timeout cache_size journal_mode journal_size_limit locking_mode max_page_count \
    mmap_size page_size read_uncommitted schema_version synchronous temp_store trusted_schema wal_autocheckpoint";

/// Installs the allocator and the system calls. Must precede every use of SQLite.
pub fn initialize() -> Result<(), DatabaseError> {
    #[allow(unsafe_code, reason = "SQLite's global configuration is not thread-safe")]
    // SAFETY: Every use of SQLite begins here, and other threads wait for the initialisation.
    static IS_CONFINED: LazyLock<bool> =
        LazyLock::new(|| job::unlimited(|| unsafe { allocator::install() && files::install() }));
    if *IS_CONFINED {
        Ok(())
    } else {
        Err(DatabaseError::Connection("cannot initialise the SQLite library".into()))
    }
}

/// Opens a file. The caller must set an authorizer that uses [`authorize`].
pub fn open(path: &str, is_temporary: bool) -> Result<Connection, DatabaseError> {
    initialize()?;
    let mut connection =
        Connection::open_with_flags(path, OpenFlags::default() - OpenFlags::SQLITE_OPEN_URI)?;
    confine(&mut connection)?;
    connection.busy_handler(Some(|attempts| {
        std::thread::sleep(LOCK_DELAY);
        attempts < LOCK_ATTEMPTS && !job::should_stop()
    }))?;
    connection.execute_batch(COMMON_SETTINGS)?;
    connection.execute_batch(if is_temporary { TEMPORARY_SETTINGS } else { DURABLE_SETTINGS })?;
    Ok(connection)
}

/// Sets the limits and the functions of a new connection.
pub fn confine(connection: &mut Connection) -> rusqlite::Result<()> {
    for (limit, value) in LIMITS {
        connection.set_limit(limit, value)?;
    }
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    connection.progress_handler(CHECK_INTERVAL, Some(job::should_stop))?;
    let flags =
        FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_INNOCUOUS;
    connection.create_scalar_function("regexp", 2, flags, |arguments| regexp::call(arguments))?;
    for (name, count) in django::FUNCTIONS {
        connection
            .create_scalar_function(name, count, flags, move |arguments| django::call(name, arguments))?;
    }
    costly_functions::replace(connection)
}

pub fn authorize(action: AuthAction<'_>) -> Authorization {
    let is_in = |list: &str, name: &str| list.split(' ').any(|listed| listed.eq_ignore_ascii_case(name));
    match action {
        // A database without a name is temporary.
        AuthAction::Attach { filename: "" } => Authorization::Allow,
        AuthAction::Attach { .. } | AuthAction::Unknown { code: ffi::SQLITE_ATTACH, .. } => {
            Authorization::Deny
        }
        AuthAction::Function { function_name } if is_in("load_extension fts3_tokenizer", function_name) => {
            Authorization::Deny
        }
        AuthAction::Pragma { pragma_name, pragma_value } if is_in(FIXED_PRAGMAS, pragma_name) => {
            pragma_value.map_or(Authorization::Allow, |_| Authorization::Ignore)
        }
        AuthAction::Pragma { pragma_name, .. } if !is_in(ALLOWED_PRAGMAS, pragma_name) => Authorization::Deny,
        _ => Authorization::Allow,
    }
}

/// Whether an action may leave state in the connection.
pub fn is_stateful(request: &AuthContext<'_>) -> bool {
    request.database_name.is_some_and(|name| name != "main")
        || matches!(
            request.action,
            AuthAction::Attach { .. } | AuthAction::Pragma { pragma_value: Some(_), .. }
        )
}
