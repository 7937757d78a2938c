//! `fermyon:spin/mysql` without a version and at 2.0.0, and `spin:mysql/mysql` at 3.0.0.
//!
//! Specification: <https://github.com/spinframework/spin/tree/main/wit>

use std::sync::Arc;

use futures::{FutureExt as _, TryFutureExt as _, future::BoxFuture};
use naru_wasm_engine::{Capability, ContainerContext, Environment, Guest, Linkers, SettingsError};
use tokio::sync::{Mutex, OnceCell};
use wasmtime::{Result, component::Resource};

use super::{
    address::{MysqlAddress, SCHEME},
    session::MysqlSession,
    statement::{MysqlRows, Statement},
};
use crate::{
    DatabaseError, Reservation, by_address,
    interface::{
        Blocking, Concurrent, FunctionKind, Interface, completing, define_resource, into_resource,
        into_stream, returning,
    },
    pool::{Pool, Pooled},
    rdbms::{DataTypeV2, ErrorV2, Fetch, ParameterV2, RowSet, StatementFailed, UnversionedError, ValueV2},
    spans::StatementSummary,
    transport::MAX_ADDRESS,
};

/// Connections to servers of MySQL and MariaDB that the guest chooses.
pub struct Mysql;

/// A guest's `connection`.
type MysqlHandle = Arc<Mutex<Pooled<MysqlSession>>>;
type Pending<T> = BoxFuture<'static, Result<T, ErrorV2>>;
/// The arguments of `query` and `execute`: a connection or an address, SQL, and its parameters.
type Arguments<C> = (C, String, Vec<ParameterV2>);

impl Capability for Mysql {
    type Container = Pool<MysqlSession>;
    type Instance = Arc<Pool<MysqlSession>>;

    const IMPORTS: &'static [&'static str] = &["fermyon:spin/mysql", "spin:mysql/"];

    fn link(linkers: &mut Linkers) -> Result<()> {
        let interface = &mut linkers.components.instance("fermyon:spin/mysql")?;
        Blocking::define(interface, "query", |guest, arguments| {
            returning(run_at(guest, arguments, Fetch::Rows).map_ok(row_set).map_err(UnversionedError::from))
        })?;
        Blocking::define(interface, "execute", |guest, arguments| {
            returning(run_at(guest, arguments, Fetch::Count).map_ok(drop).map_err(UnversionedError::from))
        })?;

        let interface = &mut linkers.components.instance("fermyon:spin/mysql@2.0.0")?;
        define_connection::<Blocking>(interface)?;
        Blocking::define(interface, "[method]connection.query", |guest, arguments| {
            returning(run_on_handle(guest, arguments, Fetch::Rows)?.map_ok(row_set))
        })?;

        if linkers.is_concurrent {
            let interface = &mut linkers.components.instance("spin:mysql/mysql@3.0.0")?;
            define_connection::<Concurrent>(interface)?;
            Concurrent::define(interface, "[method]connection.query", |guest, arguments| {
                completing(run_on_handle(guest, arguments, Fetch::Rows)?, into_stream::<_, _, ErrorV2>)
            })?;
        }
        Ok(())
    }

    fn configure(context: &Arc<ContainerContext>) -> Result<Self::Container, SettingsError> {
        Ok(Pool::new(context))
    }

    fn instantiate(pool: &Arc<Self::Container>, _: &Arc<Environment>) -> Self::Instance {
        pool.clone()
    }
}

fn define_connection<K: FunctionKind>(interface: &mut Interface<'_>) -> Result<()> {
    define_resource::<MysqlHandle>(interface, "connection")?;
    K::define(interface, "[static]connection.open", |guest, (address,): (String,)| {
        completing(connect(guest, &address), into_resource)
    })?;
    K::define(interface, "[method]connection.execute", |guest, arguments| {
        returning(run_on_handle(guest, arguments, Fetch::Count)?.map_ok(drop))
    })
}

fn connect(guest: &mut Guest, address: &str) -> Pending<MysqlHandle> {
    let (pool, egress) = (guest.state::<Mysql>().clone(), guest.environment().egress.clone());
    let address = MysqlAddress::parse(address).map(Arc::new);
    Box::pin(async move {
        let context = &pool.context;
        let address = address.map_err(|error| error.reported(context, &"MySQL"))?;
        // An idle connection may come from a component with other rights.
        egress.check(SCHEME, &address.host, address.port).map_err(DatabaseError::from)?;
        let reported = |error: DatabaseError| error.reported(context, &address);
        let _memory = Reservation::new(&context.memory, MAX_ADDRESS).map_err(reported)?;
        let connect = || MysqlSession::connect(context, &egress, &address);
        let session = pool.acquire(|idle| *idle.address() == address, connect).await.map_err(reported)?;
        Ok(Arc::new(Mutex::new(session)))
    })
}

fn run_at(
    guest: &mut Guest,
    (address, sql, parameters): Arguments<String>,
    fetch: Fetch,
) -> Pending<MysqlRows> {
    let kept = by_address::connection(guest, &address, |_| Ok(Arc::<OnceCell<MysqlHandle>>::default()));
    let connecting = connect(guest, &address);
    let handle = async move { kept?.get_or_try_init(|| connecting).await.cloned() };
    run(guest, (handle.boxed(), sql, parameters), fetch)
}

fn run_on_handle(
    guest: &mut Guest,
    (handle, sql, parameters): Arguments<Resource<MysqlHandle>>,
    fetch: Fetch,
) -> Result<Pending<MysqlRows>> {
    let handle = futures::future::ok(guest.table().get(&handle)?.clone()).boxed();
    Ok(run(guest, (handle, sql, parameters), fetch))
}

fn run(
    guest: &Guest,
    (handle, sql, parameters): Arguments<Pending<MysqlHandle>>,
    fetch: Fetch,
) -> Pending<MysqlRows> {
    let context = guest.environment().context.clone();
    let summary = StatementSummary::new(&sql, !parameters.is_empty());
    let statement = Statement::new(&context.memory, sql, parameters, fetch);
    Box::pin(async move {
        let statement = statement.map_err(|error| error.reported(&context, &"MySQL"))?;
        let handle = handle.await?;
        let mut session = handle.lock().await;
        let server = format!("{}:{}", session.address().host, session.address().port);
        let result = session.run(&statement).map_err(StatementFailed);
        context.trace(summary.call("mysql", &server), result).await.map_err(|failed| failed.0)
    })
}

fn row_set(result: MysqlRows) -> RowSet<DataTypeV2, ValueV2> {
    RowSet { columns: result.columns, rows: result.rows }
}
