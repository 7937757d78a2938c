//! `fermyon:spin/postgres` without a version and at 2.0.0, and `spin:postgres/postgres` from 3.0.0 to 4.2.0.
//!
//! Specification: <https://github.com/spinframework/spin/tree/main/wit>

use std::sync::Arc;

use futures::{FutureExt as _, TryFutureExt as _, future::BoxFuture};
use naru_wasm_engine::{Capability, ContainerContext, Environment, Guest, Linkers, SettingsError};
use tokio::sync::{Mutex, OnceCell};
use wasmtime::{Result, component::Resource};

use super::{
    address::PostgresAddress,
    encode,
    older_types::{V2, V3},
    session::{PostgresSession, Response},
    types::{Error, Parameter, V4, Version},
};
use crate::{
    DatabaseError, Reservation, by_address,
    interface::{
        Blocking, Call, Concurrent, FunctionKind as _, Interface, completing, define_resource, into_resource,
        into_stream, returning,
    },
    pool::{Pool, Pooled},
    rdbms::{Column, Fetch, ParameterV2, RowSet, StatementFailed, UnversionedError},
    spans::StatementSummary,
    transport,
};

/// The most bytes of CA certificates.
const MAX_CA: usize = 256 << 10;

/// Connections to PostgreSQL servers that the guest chooses.
pub struct Postgres;

/// A guest's `connection`.
type PostgresHandle = Arc<Mutex<Pooled<PostgresSession>>>;
type Pending<T> = BoxFuture<'static, Result<T, Error>>;
/// The arguments of `query` and `execute`.
type Statement<V> = (Resource<PostgresHandle>, String, Vec<<V as Version>::Parameter>);

struct ConnectionBuilder {
    address: String,
    ca: String,
    memory: Reservation,
}

impl Capability for Postgres {
    type Container = Pool<PostgresSession>;
    type Instance = Arc<Pool<PostgresSession>>;

    const IMPORTS: &'static [&'static str] = &["fermyon:spin/postgres", "spin:postgres/"];

    fn link(linkers: &mut Linkers) -> Result<()> {
        define_unversioned(&mut linkers.components.instance("fermyon:spin/postgres")?)?;
        define_connection::<V2>(&mut linkers.components.instance("fermyon:spin/postgres@2.0.0")?)?;
        define_connection::<V3>(&mut linkers.components.instance("spin:postgres/postgres@3.0.0")?)?;
        // The linker resolves 4.0.0 and 4.1.0 to this version.
        let interface = &mut linkers.components.instance("spin:postgres/postgres@4.2.0")?;
        define_connection::<V4>(interface)?;
        define_builder(interface)?;
        if linkers.is_concurrent {
            Concurrent::define(interface, "[method]connection-builder.build-async", build)?;
            Concurrent::define(interface, "[static]connection.open-async", open::<V4>)?;
            Concurrent::define(interface, "[method]connection.execute-async", execute::<V4>)?;
            Concurrent::define(interface, "[method]connection.query-async", |guest, statement| {
                let response = run_on_handle::<V4>(guest, statement, Fetch::Rows)?;
                completing(response.map_ok(|response| response.result), into_stream::<_, _, Error>)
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

fn define_unversioned(interface: &mut Interface<'_>) -> Result<()> {
    fn run_at(
        guest: &mut Guest,
        statement: (String, String, Vec<ParameterV2>),
        fetch: Fetch,
    ) -> Pending<Response> {
        let (address, sql, parameters) = statement;
        let kept =
            by_address::connection(guest, &address, |_| Ok(Arc::<OnceCell<PostgresHandle>>::default()));
        let connecting = connect(guest, &address, "");
        let handle = Box::pin(async move { kept?.get_or_try_init(|| connecting).await.cloned() });
        run(guest, handle, &sql, converted(parameters), fetch)
    }
    Blocking::define(interface, "query", |guest, statement| {
        returning(run_at(guest, statement, Fetch::Rows).map_ok(row_set::<V2>).map_err(UnversionedError::from))
    })?;
    Blocking::define(interface, "execute", |guest, statement| {
        let response = run_at(guest, statement, Fetch::Count);
        returning(response.map_ok(|response| response.count).map_err(UnversionedError::from))
    })
}

fn define_connection<V: Version>(interface: &mut Interface<'_>) -> Result<()> {
    define_resource::<PostgresHandle>(interface, "connection")?;
    Blocking::define(interface, "[static]connection.open", open::<V>)?;
    Blocking::define(interface, "[method]connection.execute", execute::<V>)?;
    Blocking::define(interface, "[method]connection.query", |guest, statement| {
        returning(
            run_on_handle::<V>(guest, statement, Fetch::Rows)?.map_ok(row_set::<V>).map_err(V::Error::from),
        )
    })
}

fn define_builder(interface: &mut Interface<'_>) -> Result<()> {
    define_resource::<ConnectionBuilder>(interface, "connection-builder")?;
    interface.func_wrap("[constructor]connection-builder", |store, (address,): (String,)| {
        let memory = Reservation::new(&store.data().environment().memory, address.len())?;
        Ok((into_resource(store, ConnectionBuilder { address, ca: String::new(), memory })?,))
    })?;
    interface.func_wrap(
        "[method]connection-builder.set-ca-root",
        |mut store, (builder, pem): (Resource<ConnectionBuilder>, String)| {
            Ok((store.data_mut().table().get_mut(&builder)?.set_ca(pem).map_err(Error::Other),))
        },
    )?;
    Blocking::define(interface, "[method]connection-builder.build", build)
}

impl ConnectionBuilder {
    fn set_ca(&mut self, pem: String) -> Result<(), String> {
        if pem.len() > MAX_CA {
            return Err(format!("the CA certificates have more than {MAX_CA} bytes"));
        }
        transport::verified_tls(&pem)
            .and_then(|_| self.memory.grow(pem.len()))
            .map_err(|error| error.to_string())?;
        self.ca = pem;
        Ok(())
    }
}

fn build(
    guest: &mut Guest,
    (builder,): (Resource<ConnectionBuilder>,),
) -> Call<Result<Resource<PostgresHandle>, Error>> {
    let builder = guest.table().get(&builder)?;
    let (address, ca) = (builder.address.clone(), builder.ca.clone());
    completing(connect(guest, &address, &ca), into_resource)
}

fn open<V: Version>(
    guest: &mut Guest,
    (address,): (String,),
) -> Call<Result<Resource<PostgresHandle>, V::Error>> {
    completing(connect(guest, &address, "").err_into(), into_resource)
}

fn execute<V: Version>(guest: &mut Guest, statement: Statement<V>) -> Call<Result<u64, V::Error>> {
    returning(
        run_on_handle::<V>(guest, statement, Fetch::Count)?.map_ok(|response| response.count).err_into(),
    )
}

fn connect(guest: &mut Guest, address: &str, ca: &str) -> Pending<PostgresHandle> {
    let (pool, egress) = (guest.state::<Postgres>().clone(), guest.environment().egress.clone());
    let address = PostgresAddress::parse(address, ca).map(Arc::new);
    Box::pin(async move {
        let context = &pool.context;
        let address = address.map_err(|error| error.reported(context, &"PostgreSQL"))?;
        address.check(&egress)?;
        let reported = |error: DatabaseError| error.reported(context, &address);
        let _memory = Reservation::new(&context.memory, address.size()).map_err(reported)?;
        let connect = || PostgresSession::connect(context, &egress, &address);
        let session = pool.acquire(|idle| idle.address == address, connect).await.map_err(reported)?;
        Ok(Arc::new(Mutex::new(session)))
    })
}

fn run_on_handle<V: Version>(
    guest: &mut Guest,
    statement: Statement<V>,
    fetch: Fetch,
) -> Result<Pending<Response>> {
    let (handle, sql, parameters) = statement;
    let handle = futures::future::ok(guest.table().get(&handle)?.clone()).boxed();
    Ok(run(guest, handle, &sql, converted(parameters), fetch))
}

fn run(
    guest: &Guest,
    handle: Pending<PostgresHandle>,
    sql: &str,
    parameters: Vec<Parameter>,
    fetch: Fetch,
) -> Pending<Response> {
    let (context, request) = (guest.environment().context.clone(), encode::statement(sql, &parameters));
    let summary = StatementSummary::new(sql, !parameters.is_empty());
    Box::pin(async move {
        let request = request?;
        let _memory = Reservation::new(&context.memory, request.len())
            .map_err(|error| error.reported(&context, &"PostgreSQL"))?;
        let handle = handle.await?;
        let mut session = handle.lock().await;
        let server = session.server_address();
        let response = session.run(&request, fetch).map_err(StatementFailed);
        context.trace(summary.call("postgresql", &server), response).await.map_err(|failed| failed.0)
    })
}

fn row_set<V: Version>(Response { result, .. }: Response) -> RowSet<V::DataType, V::Value> {
    let columns = result
        .columns
        .into_iter()
        .map(|Column { name, data_type }| Column { name, data_type: data_type.into() });
    RowSet { columns: columns.collect(), rows: result.rows.into_iter().map(converted).collect() }
}

fn converted<T>(values: Vec<impl Into<T>>) -> Vec<T> {
    values.into_iter().map(Into::into).collect()
}
