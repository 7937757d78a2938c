//! `fermyon:spin/sqlite` without a version and at 2.0.0, `spin:sqlite/sqlite` at 3.0.0 and 3.1.0, and `naru:sqlite`.
//!
//! Specifications: <https://github.com/spinframework/spin/tree/main/wit>, and `wit/sqlite.wit` in this crate.
//!
//! No function here changes `Guest::input_count`. `shared_reads` decides which of their results are inputs.

use std::{collections::HashMap, sync::Arc, time::Instant};

use futures::{TryFutureExt as _, future::BoxFuture};
use naru_sqlite_vfs::Freshness;
use naru_wasm_engine::{
    Capability, ContainerContext, Environment, Guest, Linkers, SettingsError, data_service,
};
use tokio::{runtime::Handle, sync::Mutex};
use wasmtime::{Result, component::Resource};

use super::{
    batch::BatchResults,
    databases::Databases,
    json,
    session::SqliteSession,
    shared_reads::SharedReads,
    types::{BatchResult, BatchStatement, CodedError, Column, Error, QueryResult, Row, TypedResult, Value},
};
use crate::{
    DatabaseError, Reservation,
    interface::{
        Async, Blocking, FunctionKind, Interface, Rows, completing, define_resource, into_resource,
        into_stream, returning,
    },
    pool::Pooled,
    spans::StatementSummary,
};

/// The container's SQLite databases.
pub struct Sqlite;

pub struct SqliteInstance {
    databases: Arc<Databases>,
    /// The connections of the unversioned interface, which has numbers instead of resources.
    numbered: HashMap<u32, SqliteHandle>,
    last_number: u32,
    /// Never held over `.await`.
    reads: Arc<parking_lot::Mutex<SharedReads>>,
}

type Concurrent = Async<false>;
/// A guest's `connection`.
type SqliteHandle = Arc<Mutex<Pooled<SqliteSession>>>;
type Pending<T, E = Error> = BoxFuture<'static, Result<T, E>>;
/// The arguments of `execute`.
type Statement = (Resource<SqliteHandle>, String, Vec<Value>);

impl Capability for Sqlite {
    type Container = Databases;
    type Instance = SqliteInstance;

    const IMPORTS: &'static [&'static str] = &["fermyon:spin/sqlite", "spin:sqlite/", "naru:sqlite/"];

    /// Another container, or `naru db`, may use the tables.
    fn is_required(context: &ContainerContext) -> bool {
        !context.settings.sqlite.migrations.is_empty()
    }

    fn link(linkers: &mut Linkers) -> Result<()> {
        define_unversioned(&mut linkers.components.instance("fermyon:spin/sqlite")?)?;
        define_connection(&mut linkers.components.instance("fermyon:spin/sqlite@2.0.0")?)?;
        // The linker resolves 3.0.0 to this version.
        let interface = &mut linkers.components.instance("spin:sqlite/sqlite@3.1.0")?;
        define_connection(interface)?;
        define_counters::<Blocking>(interface, "")?;
        if linkers.is_concurrent {
            define_counters::<Concurrent>(interface, "-async")?;
            Concurrent::define(interface, "[static]connection.open-async", |guest, (label,)| {
                completing(open(guest, label), into_resource)
            })?;
            Concurrent::define(interface, "[method]connection.execute-async", |guest, statement| {
                completing(execute_on_resource(guest, statement)?, into_stream::<_, _, Error>)
            })?;
        }
        link_own(linkers)
    }

    fn configure(context: &Arc<ContainerContext>) -> Result<Databases, SettingsError> {
        Handle::current().block_on(Databases::new(context, data_service(context.host.clone())))
    }

    fn instantiate(databases: &Arc<Databases>, _: &Arc<Environment>) -> SqliteInstance {
        SqliteInstance {
            databases: databases.clone(),
            numbered: HashMap::new(),
            last_number: 0,
            reads: Arc::default(),
        }
    }
}

fn link_own(linkers: &mut Linkers) -> Result<()> {
    let interface = &mut linkers.components.instance("naru:sqlite/database@0.1.0")?;
    define_own::<Blocking>(interface, "[static]connection.open", "[method]connection.")?;
    Blocking::define(interface, "[method]connection.status", |guest, (handle,)| {
        let handle = connection(guest, &handle)?;
        returning(async move { handle.lock().await.status })
    })?;
    link_json(interface)?;
    if linkers.is_concurrent {
        let interface = &mut linkers.components.instance("naru:sqlite/concurrent@0.1.0")?;
        define_own::<Concurrent>(interface, "open", "")?;
    }
    Ok(())
}

fn link_json(interface: &mut Interface<'_>) -> Result<()> {
    Blocking::define(
        interface,
        "[method]connection.execute-json",
        |guest, (handle, sql, parameters): Statement| {
            let handle = connection(guest, &handle)?;
            let executing = execute_typed(guest, handle, sql, parameters);
            returning(async move {
                let Rows { columns, rows, memory } = executing.await?;
                let result = BatchResult { columns, rows, changes: 0, last_insert_rowid: 0 };
                json::encode(&[result], memory).map_err(CodedError::from)
            })
        },
    )?;
    Blocking::define(interface, "[method]connection.batch-json", |guest, (handle, statements)| {
        let handle = connection(guest, &handle)?;
        let executing = batch(guest, handle, statements);
        returning(async move {
            let (results, memory) = executing.await?;
            json::encode(&results, memory).map_err(CodedError::from)
        })
    })
}

fn define_own<K: FunctionKind>(
    interface: &mut Interface<'_>,
    open_name: &str,
    method_prefix: &str,
) -> Result<()> {
    define_resource::<SqliteHandle>(interface, "connection")?;
    K::define(interface, open_name, |guest, (label,)| {
        completing(open(guest, label).map_err(CodedError::cannot_open), into_resource)
    })?;
    K::define(
        interface,
        &format!("{method_prefix}execute"),
        |guest, (handle, sql, parameters): Statement| {
            let handle = connection(guest, &handle)?;
            let executing = execute_typed(guest, handle, sql, parameters).map_err(CodedError::from);
            returning(executing.map_ok(|Rows { columns, rows, .. }| TypedResult { columns, rows }))
        },
    )?;
    K::define(interface, &format!("{method_prefix}batch"), |guest, (handle, statements)| {
        let handle = connection(guest, &handle)?;
        returning(batch(guest, handle, statements).map_ok(|(results, _)| results).map_err(CodedError::from))
    })
}

fn define_unversioned(interface: &mut Interface<'_>) -> Result<()> {
    Blocking::define(interface, "open", |guest, (label,)| {
        completing(open(guest, label), |mut store, handle| {
            with_state(store.data_mut(), |state| {
                state.last_number = state.last_number.wrapping_add(1);
                state.numbered.insert(state.last_number, handle);
                Ok(state.last_number)
            })
        })
    })?;
    Blocking::define(
        interface,
        "execute",
        |guest, (number, sql, parameters): (u32, _, _)| match with_state(guest, |state| {
            state.numbered.get(&number).cloned()
        }) {
            Some(handle) => returning(execute(guest, handle, sql, parameters).map_ok(query_result)),
            None => returning(async { Err(Error::InvalidConnection) }),
        },
    )?;
    interface.func_wrap("close", |mut store, (number,): (u32,)| {
        with_state(store.data_mut(), |state| state.numbered.remove(&number));
        Ok(())
    })
}

fn define_connection(interface: &mut Interface<'_>) -> Result<()> {
    define_resource::<SqliteHandle>(interface, "connection")?;
    Blocking::define(interface, "[static]connection.open", |guest, (label,)| {
        completing(open(guest, label), into_resource)
    })?;
    Blocking::define(interface, "[method]connection.execute", |guest, statement| {
        returning(execute_on_resource(guest, statement)?.map_ok(query_result))
    })
}

fn define_counters<K: FunctionKind>(interface: &mut Interface<'_>, suffix: &str) -> Result<()> {
    K::define(interface, &format!("[method]connection.changes{suffix}"), |guest, (handle,)| {
        let handle = connection(guest, &handle)?;
        returning(async move { handle.lock().await.status.changes })
    })?;
    K::define(interface, &format!("[method]connection.last-insert-rowid{suffix}"), |guest, (handle,)| {
        let handle = connection(guest, &handle)?;
        returning(async move { handle.lock().await.status.last_insert_rowid })
    })
}

fn with_state<T>(guest: &mut Guest, access: impl FnOnce(&mut SqliteInstance) -> T) -> T {
    guest.without_input(|guest| access(guest.state::<Sqlite>()))
}

fn connection(guest: &mut Guest, handle: &Resource<SqliteHandle>) -> Result<SqliteHandle> {
    Ok(guest.without_input(|guest| guest.table().get(handle).cloned())?)
}

fn open(guest: &mut Guest, label: String) -> Pending<SqliteHandle> {
    let (databases, environment) =
        guest.without_input(|guest| (guest.state::<Sqlite>().databases.clone(), guest.environment().clone()));
    Box::pin(async move {
        Ok(Arc::new(Mutex::new(databases.open(&label, &environment.program.settings.databases).await?)))
    })
}

fn execute_on_resource(
    guest: &mut Guest,
    (handle, sql, parameters): Statement,
) -> Result<Pending<Rows<String, Row>>> {
    let handle = connection(guest, &handle)?;
    Ok(execute(guest, handle, sql, parameters))
}

fn execute(
    guest: &mut Guest,
    handle: SqliteHandle,
    sql: String,
    parameters: Vec<Value>,
) -> Pending<Rows<String, Row>> {
    let executing = execute_typed(guest, handle, sql, parameters);
    Box::pin(async move {
        let Rows { columns, rows, memory } = executing.await?;
        Ok(Rows { columns: columns.into_iter().map(|column| column.name).collect(), rows, memory })
    })
}

fn execute_typed(
    guest: &mut Guest,
    handle: SqliteHandle,
    sql: String,
    parameters: Vec<Value>,
) -> Pending<Rows<Column, Row>, DatabaseError> {
    let (bytes, summary) =
        (statement_bytes(&sql, &parameters), StatementSummary::new(&sql, !parameters.is_empty()));
    call(guest, handle, bytes, summary, |session, memory, may_share| {
        Box::pin(session.execute(sql, parameters, memory, may_share))
    })
}

fn batch(
    guest: &mut Guest,
    handle: SqliteHandle,
    statements: Vec<BatchStatement>,
) -> Pending<BatchResults, DatabaseError> {
    let bytes = statements.iter().map(|one| statement_bytes(&one.sql, &one.parameters)).sum();
    let summary = match &statements[..] {
        [only] => StatementSummary::new(&only.sql, !only.parameters.is_empty()),
        _ => StatementSummary::new("BATCH", false),
    };
    call(guest, handle, bytes, summary, |session, memory, _| Box::pin(session.batch(statements, memory)))
}

/// Runs `work` as a span. It gets the connection, the memory for `bytes` of arguments, and whether a read may share a
/// confirmation.
fn call<T, F>(
    guest: &mut Guest,
    handle: SqliteHandle,
    bytes: usize,
    summary: StatementSummary,
    work: F,
) -> Pending<T, DatabaseError>
where
    T: Send + 'static,
    F: FnOnce(&mut SqliteSession, Reservation, bool) -> BoxFuture<'_, Result<T, DatabaseError>>
        + Send
        + 'static,
{
    let context = guest.without_input(|guest| guest.environment().context.clone());
    let memory =
        Reservation::new(&context.memory, bytes).map_err(|error| error.reported(&context, &"SQLite"));
    let (reads, input_count) = (with_state(guest, |state| state.reads.clone()), guest.input_count());
    Box::pin(async move {
        let memory = memory?;
        let mut session = handle.lock().await;
        let label = session.label.clone();
        let inputs = reads.lock().begin(&label, input_count);
        let may_share = reads.lock().may_share(inputs, Instant::now());
        let result =
            context.trace(summary.call("sqlite", &label), work(&mut session, memory, may_share)).await;
        let freshness = if result.is_ok() { session.freshness() } else { Freshness::Unknown };
        reads.lock().end(&label, inputs, freshness, Instant::now());
        result
    })
}

fn statement_bytes(sql: &str, parameters: &[Value]) -> usize {
    size_of::<BatchStatement>() + sql.len() + parameters.iter().map(Value::size).sum::<usize>()
}

fn query_result(Rows { columns, rows, .. }: Rows<String, Row>) -> QueryResult {
    QueryResult { columns, rows }
}
