//! `fermyon:spin/redis` without a version and at 2.0.0, and `spin:redis/redis@3.0.0`.
//!
//! Specification: <https://github.com/spinframework/spin/tree/main/wit>

use std::sync::Arc;

use naru_records::Backend;
use naru_wasm_engine::{
    BackendCall, Capability, ContainerContext, Environment, Guest, Linkers, SettingsError,
};
use tokio::sync::Mutex;
use wasmtime::{
    Result,
    component::{ComponentType, Lift, Lower, Resource},
};

use super::{
    address::RedisAddress,
    client::{RedisClient, RedisConnection},
    resp::{RedisCommand, RedisReply, RedisValue},
    session::RedisSession,
};
use crate::{
    DatabaseError, Reservation, by_address,
    interface::{
        Blocking, Call, Concurrent, FunctionKind, Interface, cases, completing, define_resource,
        into_resource,
    },
    pool::Pool,
};

/// Connections to Redis servers that the guest chooses.
pub struct Redis;

cases! { variant Error: Lower {
    "invalid-address" InvalidAddress, "too-many-connections" TooManyConnections, "type-error" WrongType,
    "other" Other(String),
}}
cases! { enum UnversionedError: Lower, Clone, Copy { "success" Success, "error" Failure, }}
cases! { variant Parameter: Lift { "int64" Int64(i64), "binary" Binary(Vec<u8>), }}
cases! { variant ResultItem: Lower {
    "nil" Nil, "status" Status(String), "int64" Int64(i64), "binary" Binary(Vec<u8>),
}}

/// A guest's `connection`. Guests with a garbage collector close theirs late, so it takes a real connection only for
/// each command.
struct RedisHandle {
    client: RedisClient,
    /// The connection for all commands since the first that changed its state.
    pinned: Mutex<Option<RedisConnection>>,
    _memory: Reservation,
}

/// The first parameter of every function: a `connection`, or in the unversioned interface a URL.
trait Receiver: Lift + Sized + 'static {
    type Error: From<Error> + Lower;
    type Count: FromReply;
    type Value: FromReply;

    fn handle(self, guest: &mut Guest) -> Result<Result<Arc<RedisHandle>, DatabaseError>>;

    fn run<R: FromReply>(self, guest: &mut Guest, command: RedisCommand) -> Call<Result<R, Self::Error>> {
        let handle = self.handle(guest)?;
        let result = async move {
            let reply = handle.map_err(Error::from)?.query(command).await.map_err(Error::from)?;
            Ok((R::from_reply(reply.value).ok_or(Error::WrongType)?, reply.memory))
        };
        completing(result, |_, (value, _memory)| Ok(value))
    }
}

/// The result of a function.
trait FromReply: Lower + Sized + 'static {
    fn from_reply(value: RedisValue) -> Option<Self>;
}

impl Capability for Redis {
    type Container = Pool<RedisSession>;
    type Instance = Arc<Pool<RedisSession>>;

    const IMPORTS: &'static [&'static str] = &["fermyon:spin/redis", "spin:redis/"];

    fn link(linkers: &mut Linkers) -> Result<()> {
        define_commands::<Blocking, String>(&mut linkers.components.instance("fermyon:spin/redis")?, "")?;
        define_connection::<Blocking>(&mut linkers.components.instance("fermyon:spin/redis@2.0.0")?)?;
        if linkers.is_concurrent {
            define_connection::<Concurrent>(&mut linkers.components.instance("spin:redis/redis@3.0.0")?)?;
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
    define_resource::<Arc<RedisHandle>>(interface, "connection")?;
    K::define(interface, "[static]connection.open", |guest, (url,): (String,)| {
        let handle = RedisHandle::new(guest, &url);
        let connected = async {
            let handle = handle?;
            handle.client.connection().await?;
            Ok::<_, Error>(handle)
        };
        completing(connected, into_resource)
    })?;
    define_commands::<K, Resource<Arc<RedisHandle>>>(interface, "[method]connection.")
}

fn define_commands<K: FunctionKind, T: Receiver>(interface: &mut Interface<'_>, prefix: &str) -> Result<()> {
    let name = |function: &str| format!("{prefix}{function}");
    K::define(interface, &name("publish"), |guest, (to, channel, payload): (T, String, Vec<u8>)| {
        to.run::<()>(guest, RedisCommand::new("PUBLISH").arg(channel).arg(payload))
    })?;
    K::define(interface, &name("get"), |guest, (to, key): (T, String)| {
        to.run::<T::Value>(guest, RedisCommand::new("GET").arg(key))
    })?;
    K::define(interface, &name("set"), |guest, (to, key, value): (T, String, Vec<u8>)| {
        to.run::<()>(guest, RedisCommand::new("SET").arg(key).arg(value))
    })?;
    K::define(interface, &name("incr"), |guest, (to, key): (T, String)| {
        to.run::<i64>(guest, RedisCommand::new("INCR").arg(key))
    })?;
    K::define(interface, &name("del"), |guest, (to, keys): (T, Vec<String>)| {
        to.run::<T::Count>(guest, RedisCommand::new("DEL").args(keys))
    })?;
    K::define(interface, &name("sadd"), |guest, (to, key, members): (T, String, Vec<String>)| {
        to.run::<T::Count>(guest, RedisCommand::new("SADD").arg(key).args(members))
    })?;
    K::define(interface, &name("srem"), |guest, (to, key, members): (T, String, Vec<String>)| {
        to.run::<T::Count>(guest, RedisCommand::new("SREM").arg(key).args(members))
    })?;
    K::define(interface, &name("smembers"), |guest, (to, key): (T, String)| {
        to.run::<Vec<String>>(guest, RedisCommand::new("SMEMBERS").arg(key))
    })?;
    K::define(interface, &name("execute"), |guest, (to, command, arguments): (T, String, Vec<Parameter>)| {
        let arguments = arguments.into_iter().map(|argument| match argument {
            Parameter::Int64(number) => number.to_string().into_bytes(),
            Parameter::Binary(bytes) => bytes,
        });
        to.run::<Vec<ResultItem>>(guest, RedisCommand::new(&command).args(arguments))
    })
}

impl RedisHandle {
    fn new(guest: &mut Guest, url: &str) -> Result<Arc<Self>, DatabaseError> {
        let (pool, environment) = (guest.state::<Redis>().clone(), guest.environment());
        let reported = |error: DatabaseError| error.reported(environment, &"Redis");
        let address = RedisAddress::parse(url).map_err(reported)?;
        Ok(Arc::new(Self {
            client: RedisClient { pool, egress: environment.egress.clone(), address },
            pinned: Mutex::default(),
            _memory: Reservation::new(&environment.memory, url.len()).map_err(reported)?,
        }))
    }

    async fn query(&self, command: RedisCommand) -> Result<RedisReply, DatabaseError> {
        let (operation, peer) = (command.name().into(), &self.client.to_string());
        let call = BackendCall { backend: Backend::Redis, system: "redis", operation, peer, statement: None };
        self.client.pool.context.trace(call, self.send(command)).await
    }

    async fn send(&self, command: RedisCommand) -> Result<RedisReply, DatabaseError> {
        let context = &self.client.pool.context;
        let _memory = Reservation::new(&context.memory, command.size())
            .map_err(|error| error.reported(context, &self.client.address))?;
        // The lock also keeps concurrent calls in order.
        let (mut pinned, mut borrowed) = (self.pinned.lock().await, None);
        let slot = if command.is_stateful || pinned.is_some() { &mut *pinned } else { &mut borrowed };
        let connection = match slot {
            Some(connection) => connection,
            None => slot.insert(self.client.connection().await?),
        };
        connection.query(&command).await
    }
}

impl Receiver for Resource<Arc<RedisHandle>> {
    type Error = Error;
    type Count = u32;
    type Value = Option<Vec<u8>>;

    fn handle(self, guest: &mut Guest) -> Result<Result<Arc<RedisHandle>, DatabaseError>> {
        Ok(Ok(guest.table().get(&self)?.clone()))
    }
}

impl Receiver for String {
    type Error = UnversionedError;
    type Count = i64;
    type Value = Vec<u8>;

    fn handle(self, guest: &mut Guest) -> Result<Result<Arc<RedisHandle>, DatabaseError>> {
        Ok(by_address::connection(guest, &self, |guest| RedisHandle::new(guest, &self)))
    }
}

impl From<DatabaseError> for Error {
    fn from(error: DatabaseError) -> Self {
        match error {
            DatabaseError::InvalidAddress(_) | DatabaseError::NotAllowed(_) => Self::InvalidAddress,
            DatabaseError::TooManyConnections => Self::TooManyConnections,
            _ => Self::Other(error.to_string()),
        }
    }
}

impl From<Error> for UnversionedError {
    fn from(_: Error) -> Self {
        Self::Failure
    }
}

impl FromReply for () {
    fn from_reply(_: RedisValue) -> Option<Self> {
        Some(())
    }
}

impl FromReply for i64 {
    fn from_reply(value: RedisValue) -> Option<Self> {
        if let RedisValue::Integer(number) = value { Some(number) } else { None }
    }
}

impl FromReply for u32 {
    fn from_reply(value: RedisValue) -> Option<Self> {
        i64::from_reply(value)?.try_into().ok()
    }
}

impl FromReply for Option<Vec<u8>> {
    fn from_reply(value: RedisValue) -> Option<Self> {
        match value {
            RedisValue::Nil => Some(None),
            RedisValue::Bytes(bytes) => Some(Some(bytes)),
            _ => None,
        }
    }
}

impl FromReply for Vec<u8> {
    fn from_reply(value: RedisValue) -> Option<Self> {
        Option::<Self>::from_reply(value).map(Option::unwrap_or_default)
    }
}

impl FromReply for Vec<String> {
    fn from_reply(value: RedisValue) -> Option<Self> {
        let RedisValue::Array(members) = value else { return None };
        members.into_iter().map(|member| String::from_utf8(Vec::from_reply(member)?).ok()).collect()
    }
}

impl FromReply for Vec<ResultItem> {
    fn from_reply(value: RedisValue) -> Option<Self> {
        Some(flatten(Self::new(), value))
    }
}

/// The interface has no nested arrays.
fn flatten(mut items: Vec<ResultItem>, value: RedisValue) -> Vec<ResultItem> {
    let item = match value {
        RedisValue::Array(values) => return values.into_iter().fold(items, flatten),
        RedisValue::Nil => ResultItem::Nil,
        RedisValue::Status(status) => ResultItem::Status(status),
        RedisValue::Integer(number) => ResultItem::Int64(number),
        RedisValue::Bytes(bytes) => ResultItem::Binary(bytes),
    };
    items.push(item);
    items
}
